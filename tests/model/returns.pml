/*
 * A model of the return of three servers after a power failure (rules 9 and 13 of crates/syncset/src/lib.rs). check.sh runs it.
 *
 * Server 0 begins as the only voter, and the others join. Each log is a prefix of its log, so a length describes it. Then the power
 * fails, and one of two stories follows: any two hosts return, or all three, and server 0 with its disk from the beginning.
 * sync-set.pml has the elections, so here one is a single step. BUG removes a rule.
 */

#define NONE 0
#define BLOCKED_BY_OUTSIDER 1
#define FOLLOWS_OLDER_MEMBERSHIP 2
#define LEADS_WITH_OLD_MEMBERSHIP 3
#define COUNTS_LONE_ELECTIONS 4
#define SENDS_UNSAVED 5

#define WRITES 2
#define VERSIONS 6
#define TERMS 5

#define BIT(s) (1 << (s))
#define IN(s, set) (((set) >> (s)) & 1)
#define COUNT(set) (IN(0, set) + IN(1, set) + IN(2, set))
#define STEP(guard, effect) :: d_step { guard -> effect }

/* The memberships of server 0 before the failure, by version. `holds` is the last one that a majority has stored. */
byte members[VERSIONS + 1], voters[VERSIONS + 1];
byte newest = 1, holds = 1;
/* On each disk: the version of the stored membership, and the length of the log. */
byte stored[3], length[3];
byte acknowledged;

/* ---- before the failure ---- */

#define NEEDED (members[newest] | members[holds])
#define HAS(s, n) (!IN(s, NEEDED) || length[s] >= n)
#define HAS_STORED(s) (IN(s, voters[newest]) && stored[s] == newest)
#define MAY_CHANGE (holds == newest && newest < VERSIONS)

inline propose(new_members, new_voters) {
    members[newest + 1] = new_members; voters[newest + 1] = new_voters;
    /* An only voter stores a membership before it sends it. */
    if :: voters[newest] == 1 && BUG != SENDS_UNSAVED -> stored[0] = newest + 1 :: else fi;
    newest++
}

#define STEPS_OF_REPLICA(s) \
    STEP(length[s] < length[0], length[s]++) \
    STEP(IN(s, voters[newest]), stored[s] = newest) \
    STEP(MAY_CHANGE && IN(s, members[newest]), propose(members[newest] & ~BIT(s), voters[newest])) \
    STEP(MAY_CHANGE && !IN(s, members[newest]) && length[s] >= acknowledged, \
        propose(members[newest] | BIT(s), voters[newest] | BIT(s)))

/* ---- any two hosts return ---- */

#define IS_MEMBER(s, m) IN(s, members[m])
/* Rule 13: a member yields to a longer log, unless another member's log agrees with its own. */
#define LEADS_AS_MEMBER(s, o, m) (IS_MEMBER(s, m) && length[s] >= length[o])
/* Rule 9: another server has all that a member has. */
#define LEADS_BY_COMPARISON(s, o, m) (BUG != BLOCKED_BY_OUTSIDER && IS_MEMBER(o, m) && length[s] > length[o])
#define LEADS(s, o, m) (LEADS_AS_MEMBER(s, o, m) || LEADS_BY_COMPARISON(s, o, m))

inline return_with(s, o) {
    base = (stored[s] > stored[o] -> stored[s] : stored[o]);
    assert(LEADS(s, o, base) || LEADS(o, s, base)); /* One of them leads. */
    assert(!LEADS(s, o, base) || length[s] >= acknowledged); /* It has each acknowledged write. */
    assert(!LEADS(o, s, base) || length[o] >= acknowledged)
}

/* ---- server 0 returns as the only voter ---- */

byte base, elections;
bool is_old, leads, has_yielded;

#define IS_OUTGROWN_AT(s) (stored[0] < stored[s])

/* The leader hears the membership of `s`. */
inline hear(s) {
    if
    :: IS_OUTGROWN_AT(s) && BUG != LEADS_WITH_OLD_MEMBERSHIP ->
        assert(is_old); /* A good disk never yields. */
        leads = false; has_yielded = true
    :: else
    fi;
    assert(!is_old || !leads || stored[s] <= 1) /* An old disk leads only until a later voter answers. */
}

/* The replica `s` asks for a snapshot, perhaps before the leader has heard it. */
inline replace(s) {
    if
    :: !IS_OUTGROWN_AT(s) || BUG == FOLLOWS_OLDER_MEMBERSHIP ->
        /* No voter gives up an acknowledged write. */
        assert(stored[s] <= 1 || length[0] >= acknowledged || length[s] < acknowledged)
    :: else
    fi
}

init {
    members[1] = 1; voters[1] = 1; stored[0] = 1;
    do
    STEP(length[0] < WRITES, length[0]++)
    STEP(true, stored[0] = newest)
    STEP(2 * (HAS_STORED(0) + HAS_STORED(1) + HAS_STORED(2)) > COUNT(voters[newest]), holds = newest)
    STEP(HAS(0, acknowledged + 1) && HAS(1, acknowledged + 1) && HAS(2, acknowledged + 1), acknowledged++)
    STEPS_OF_REPLICA(1) STEPS_OF_REPLICA(2)
    /* A store has three voters, and keeps a second copy of each write in its sync set. */
    STEP(voters[holds] == 7 && COUNT(members[holds]) > 1 && COUNT(members[newest]) > 1,
        return_with(0, 1); return_with(0, 2); return_with(1, 2); base = 0)
    :: stored[0] == 1 -> break
    :: atomic { stored[0] > 1 -> is_old = true; stored[0] = 1; length[0] = 0 }; break
    od;
    /* Any time may pass, and server 0 may restart, before the others reach it. */
    do
    STEP(!has_yielded && elections < TERMS, elections++; leads = true; stored[0] = stored[0] + (BUG == COUNTS_LONE_ELECTIONS))
    STEP(leads, hear(1)) STEP(leads, hear(2))
    STEP(leads, replace(1)) STEP(leads, replace(2))
    od
}
