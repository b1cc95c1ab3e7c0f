/*
 * A model of reads that don't wait (crates/node/src/reads.rs, and rule 14 of the sync set) for spin. check.sh runs it.
 *
 * It follows one key at a leader and at one member. The key's state only grows: absent, set with an expiry, deleted or expired, and
 * changed elsewhere (by the next leader, or at another shard). A read is right if it shows at least what any earlier reply has
 * shown, and nothing that can still be lost. Timers count down together. sync-set.pml covers elections and memberships.
 *
 * BUG names the rule that is removed.
 */

#define NONE 0
#define LEASES_TO_ANY_REPLICA 1
#define READS_FROM_ARRIVAL 2
#define OUTLASTS_LEADER 3
#define FORGETS_READERS 4
#define RESIGNS_WITH_READERS 5
#define READS_UNCOMMITTED 6
#define CHECKS_LEASE_EARLY 7
#define OVERTAKES_OWN_WRITE 8
#define IGNORES_EXPIRY 9
#define FORGETS_DELETIONS 10
#define KEEPS_LEASES_IN_MIGRATION 11
#define TAKES_RECALLED_GRANT 12

#define PROMISE 3
#define SET 1
#define GONE 2
#define ELSEWHERE 3
#define MAX(a, b) (a > b -> a : b)
#define COUNT_DOWN(timer) timer = (timer > 0 -> timer - 1 : 0)

/* Offsets. Each write adds 1, so the state of the key at an offset is that offset. A recall may follow the last write. */
byte written, log_end, applied, acked, committed, known_committed;
#define STATE(offset) (offset > written -> written : offset)
#define LAST_WRITE(offset) (BUG == FORGETS_DELETIONS && STATE(offset) == GONE -> SET : STATE(offset))

/* The time left: of the voters' promises, of the read lease by the leader's record, and of the one that the member holds. */
byte promised, granted, held;
bool leads = true, is_member = true, is_migrating;
#define MAY_ANSWER (leads && promised > 0)
#define COUNTS (is_member || (granted > 0 && BUG != FORGETS_READERS))

/* The member's request: the time since it has asked, and the length in the answer that is under way. */
bool has_asked, is_recalled;
byte age, length;

/* The clocks of the hosts differ, so each may find the key expired once its expiry is near. */
bool is_expiry_near;
/* The reader's own write that is under way, and an earlier look at the lease. */
byte own_write;
bool had_lease;
/* The most that a reply has shown. */
byte shown;

/* No read is stale, and none shows what can be lost. */
#define REPLY(state, floor) assert(state >= floor && state <= committed); shown = state

#define HAS_LEASE (held > 0 || had_lease)
#define IS_CLEAN (LAST_WRITE(applied) <= known_committed || BUG == READS_UNCOMMITTED)
#define IS_ALONE (own_write == 0 || BUG == OVERTAKES_OWN_WRITE)
#define MAY_EXPIRE (is_expiry_near && STATE(applied) == SET)
#define MAY_READ (HAS_LEASE && IS_CLEAN && IS_ALONE && (!MAY_EXPIRE || BUG == IGNORES_EXPIRY))
#define MAY_GRANT (MAY_ANSWER && !is_migrating && (is_member || BUG == LEASES_TO_ANY_REPLICA))
#define MAY_WRITE (leads && !is_migrating && written < GONE)
#define STEP(guard, effect) :: d_step { guard -> effect }

init {
    do
    STEP(true, COUNT_DOWN(promised); COUNT_DOWN(granted); COUNT_DOWN(held); age = (has_asked && age < PROMISE -> age + 1 : age))
    STEP(leads, promised = PROMISE)
    STEP(true, is_expiry_near = true)

    /* Writes and their commit. The other member acknowledges at any time. */
    STEP(MAY_WRITE, written++; log_end++)
    STEP(MAY_WRITE && own_write == 0, written++; log_end++; own_write = written)
    STEP(applied < written, applied++)
    STEP(true, acked = applied)
    STEP(leads && committed < log_end && (committed < acked || !COUNTS), committed++)
    STEP(leads, known_committed = committed)
    STEP(MAY_ANSWER && shown < ELSEWHERE, shown = MAX(shown, STATE(committed)); own_write = (own_write > committed -> own_write : 0))
    STEP(leads, is_member = false)
    STEP(leads && acked >= committed, is_member = true)

    /* Read leases. A request or its answer may be lost. */
    STEP(true, has_asked = true; is_recalled = false; age = 0; length = 0)
    STEP(has_asked && length == 0 && MAY_GRANT, length = (BUG == OUTLASTS_LEADER -> PROMISE : promised); granted = MAX(granted, length))
    STEP(length > age && (!is_recalled || BUG == TAKES_RECALLED_GRANT), held = MAX(held, length - age))
    STEP(BUG == READS_FROM_ARRIVAL && length > 0 && !is_recalled, held = length)
    STEP(BUG == CHECKS_LEASE_EARLY, had_lease = held > 0)

    /* The next leader goes on without the member. */
    STEP(leads, leads = false)
    STEP(leads && (granted == 0 || BUG == RESIGNS_WITH_READERS), leads = false; promised = 0)
    STEP(!leads && promised == 0, shown = ELSEWHERE)

    /* The slot moves once the log is committed. */
    STEP(leads && !is_migrating, is_migrating = true; log_end = log_end + (granted > 0 && BUG != KEEPS_LEASES_IN_MIGRATION))
    STEP(applied == written && applied < log_end, applied++; held = 0; is_recalled = true)
    STEP(MAY_ANSWER && is_migrating && committed == log_end, shown = ELSEWHERE)

    /* Reads at the leader, at the member, and at a member whose clock is ahead. */
    STEP(MAY_ANSWER && !is_migrating && LAST_WRITE(log_end) <= committed, REPLY(written, shown))
    STEP(MAY_READ, REPLY(STATE(applied), MAX(shown, own_write)))
    STEP(MAY_READ && MAY_EXPIRE, REPLY(GONE, shown))
    od
}
