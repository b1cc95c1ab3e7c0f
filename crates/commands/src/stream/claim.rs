//! XCLAIM and XAUTOCLAIM: move pending entries from one consumer to another.
//!
//! Both also find pending entries that were deleted from the stream, and remove them from the pending entries of the
//! group.

use quorate_values::stream::{Group, Owner, Pending, Stream, StreamId};

use super::{Reader, STREAM, delivered_again, ids, no_group, reply, with_group};
use crate::Arity::AtLeast;
use crate::exec::as_stream;
use crate::{Access, Args, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]
pub(crate) static XAUTOCLAIM: Spec = Spec::of(STREAM, "xautoclaim", AtLeast(6), xautoclaim)
    .on_keys(Flags::FAST_WRITE.and(Flags::RETURNS_VALUES), &[(Keys::At(1), Access::DELETE)])
    .with_tips(&["nondeterministic_output"])
    .since("6.2.0")
    .complexity("O(N) for N examined entries, at most ten times the count")
    .also(Flags::ELEMENTWISE)
    .summary("Transfers pending entries that have been idle for a minimum time to a consumer.")
    .arguments("key=key#0 group consumer min-idle-time start count=integer`COUNT`? justid=token`JUSTID`?");

/// XCLAIM key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-ms] [RETRYCOUNT count] [FORCE] [JUSTID]
/// [LASTID id]
pub(crate) static XCLAIM: Spec = Spec::of(STREAM, "xclaim", AtLeast(6), xclaim)
    .on_keys(Flags::FAST_WRITE.and(Flags::RETURNS_VALUES), &[(Keys::At(1), Access::UPDATE)])
    .with_tips(&["nondeterministic_output"])
    .complexity("O(log(N)) for each ID, with N pending entries")
    .also(Flags::ELEMENTWISE)
    .summary("Transfers the given pending entries to a consumer.")
    .arguments(
        "key=key#0 group consumer min-idle-time id* ms=integer`IDLE`? unix-time-milliseconds=unix-time`TIME`? \
             count=integer`RETRYCOUNT`? force=token`FORCE`? justid=token`JUSTID`? lastid`LASTID`?",
    );

/// The arguments of XCLAIM.
#[derive(Default)]
struct Claim {
    min_idle: i64,
    ids: Vec<StreamId>,
    /// The new delivery time, in milliseconds since 1970.
    delivered: i64,
    deliveries: Option<u64>,
    /// Whether to claim also entries that are not pending.
    force: bool,
    /// Whether to reply with ids only, and to count no delivery.
    just_id: bool,
    last_id: StreamId,
}

/// Parses the integer at `at`. Errors call it `what`.
fn number(args: Args<'_>, at: usize, what: &str) -> Outcome<i64> {
    let name = || String::from_utf8_lossy(args.at(0)).to_uppercase();
    args.int(at).map_err(|_| CommandError::Text(format!("ERR Invalid {what} for {}", name()).into()))
}

impl Claim {
    fn parse(args: Args<'_>, now: i64) -> Outcome<Claim> {
        let min_idle = number(args, 4, "min-idle-time argument")?.max(0);
        let ids = args.from(5).iter().map_while(|text| ids::strict(text).ok()).collect();
        let mut claim = Claim { min_idle, ids, delivered: now, last_id: StreamId::MIN, ..Claim::default() };
        let mut at = 5 + claim.ids.len();
        while at < args.len() {
            let has_value = at + 1 < args.len();
            if args.is(at, "FORCE") {
                claim.force = true;
            } else if args.is(at, "JUSTID") {
                claim.just_id = true;
            } else if args.is(at, "IDLE") && has_value {
                at += 1;
                claim.delivered = now.saturating_sub(number(args, at, "IDLE option argument")?);
            } else if args.is(at, "TIME") && has_value {
                at += 1;
                claim.delivered = number(args, at, "TIME option argument")?;
            } else if args.is(at, "RETRYCOUNT") && has_value {
                at += 1;
                claim.deliveries = u64::try_from(number(args, at, "RETRYCOUNT option argument")?).ok();
            } else if args.is(at, "LASTID") && has_value {
                at += 1;
                claim.last_id = ids::strict(args.at(at))?;
            } else {
                return Err(CommandError::Bytes([b"ERR Unrecognized XCLAIM option '", args.at(at), b"'"].concat()));
            }
            at += 1;
        }
        // A time before 1970 or in the future is replaced by the current time.
        if !(0..=now).contains(&claim.delivered) {
            claim.delivered = now;
        }
        Ok(claim)
    }
}

/// A pending entry that was deleted from the stream.
struct Lost {
    id: StreamId,
    /// Its last pending state.
    pending: Pending,
    /// The name of its consumer.
    name: Vec<u8>,
}

/// The result of a claim.
#[derive(Default)]
struct Outcomes {
    /// The entries that are pending for the consumer now.
    claimed: Vec<(StreamId, Pending)>,
    lost: Vec<Lost>,
    /// Whether the consumer was created.
    is_new: bool,
    /// Whether the last id of the group changed.
    moved: bool,
    last_id: StreamId,
    entries_read: Option<u64>,
}

/// The decision about an entry.
enum Step {
    Skip,
    Claim(Pending),
    Lose(Pending),
}

/// Decides whether an entry is claimed, skipped, or lost because it was deleted from the stream.
fn judge(stream: &Stream, waiting: Option<Pending>, id: StreamId, min_idle: i64, now: i64) -> Step {
    match waiting {
        Some(pending) if stream.get(id).is_none() => Step::Lose(pending),
        Some(pending) if pending.idle(now).is_some_and(|idle| idle < min_idle) => Step::Skip,
        Some(pending) => Step::Claim(pending),
        None => Step::Skip,
    }
}

fn group_of<'s>(cx: &'s Exec<'_, '_>, reader: Reader<'_>) -> Outcome<(&'s Stream, &'s Group)> {
    let stream = as_stream(cx.keys.peek(cx.db, reader.key))?;
    let found = stream.and_then(|stream| Some((stream, stream.group(reader.group)?)));
    found.ok_or_else(|| no_group(reader.key, reader.group, b""))
}

/// Replies with the claimed entries, or only with their ids.
fn answer(cx: &mut Exec<'_, '_>, reader: Reader<'_>, claimed: &[(StreamId, Pending)], just_id: bool) -> Outcome {
    let stream = as_stream(cx.keys.peek(cx.db, reader.key))?;
    cx.reply.array(claimed.len());
    for (id, _) in claimed {
        match stream.and_then(|stream| stream.get(*id)).filter(|_| !just_id) {
            Some(entry) => reply::entry(&mut cx.reply, &entry),
            None => reply::id(&mut cx.reply, *id),
        }
    }
    Ok(())
}

impl Outcomes {
    /// Propagates the changes.
    fn propagate(&self, cx: &mut Exec<'_, '_>, reader: Reader<'_>) {
        cx.effects.keep_local();
        if self.is_new {
            reader.tell_made(cx);
            if self.claimed.is_empty() {
                reader.propagate_made(cx);
            }
        }
        // A replica that gets an XCLAIM for a deleted entry removes it from the pending entries too.
        for Lost { id, pending, name } in &self.lost {
            if let Owner::Released(_) = pending.owner {
                cx.changed(1);
                cx.propagate(&[b"XACK", reader.key, reader.group, &id.text()]);
                continue;
            }
            Reader { consumer: name, ..reader }.propagate_claim(cx, *id, *pending, self.last_id);
        }
        for (id, pending) in &self.claimed {
            reader.propagate_claim(cx, *id, *pending, self.last_id);
        }
        if self.moved
            && self.claimed.is_empty()
            && self.lost.iter().all(|lost| matches!(lost.pending.owner, Owner::Released(_)))
        {
            reader.propagate_position(cx, self.last_id, self.entries_read);
        }
    }
}

/// Applies `plan` to the group, and propagates the changes. `renew` returns the new state of a claimed entry.
fn apply(
    cx: &mut Exec<'_, '_>,
    reader: Reader<'_>,
    plan: &[(StreamId, Step)],
    last_id: StreamId,
    renew: impl Fn(Pending, Owner) -> Pending,
) -> Outcome<Outcomes> {
    let now = cx.now.0;
    let done = with_group(cx, reader.key, reader.group, |group| {
        let mut outcomes = Outcomes { moved: last_id > group.last_id, ..Outcomes::default() };
        group.last_id = group.last_id.max(last_id);
        outcomes.last_id = group.last_id;
        outcomes.entries_read = group.entries_read;
        let (consumer, is_new) = reader.appear(group, now);
        outcomes.is_new = is_new;
        for (id, step) in plan {
            match step {
                Step::Skip => {}
                Step::Lose(pending) => {
                    outcomes.lost.push(Lost { id: *id, pending: *pending, name: group.owner_name(*pending).to_vec() });
                    group.acknowledge(*id);
                }
                Step::Claim(pending) => {
                    let pending = renew(*pending, Owner::Consumer(consumer));
                    group.set_pending(*id, pending);
                    outcomes.claimed.push((*id, pending));
                }
            }
        }
        if !outcomes.claimed.is_empty() {
            group.consumer_mut(consumer).active = Some(now);
        }
        outcomes
    })?;
    let outcomes = done.ok_or_else(|| no_group(reader.key, reader.group, b""))?;
    outcomes.propagate(cx, reader);
    Ok(outcomes)
}

/// The number of deliveries after a claim. JUSTID delivers nothing.
fn deliveries(pending: Pending, just_id: bool) -> u64 {
    if just_id { pending.deliveries } else { delivered_again(pending.deliveries) }
}

fn xclaim(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let reader = Reader { key: args.at(1), group: args.at(2), consumer: args.at(3) };
    as_stream(cx.keys.find(cx.db, reader.key))?;
    let (stream, group) = group_of(cx, reader)?;
    let now = cx.now.0;
    let claim = Claim::parse(args, now)?;
    let mut plan: Vec<(StreamId, Step)> = Vec::with_capacity(claim.ids.len());
    for id in &claim.ids {
        let step = match group.pending(*id) {
            // The entry counts as delivered once, without a consumer.
            None if claim.force && stream.get(*id).is_some() => {
                Step::Claim(Pending { delivered: now, deliveries: 1, owner: Owner::Released(0) })
            }
            waiting => judge(stream, waiting, *id, claim.min_idle, now),
        };
        plan.push((*id, step));
    }
    let outcomes = apply(cx, reader, &plan, claim.last_id, |pending, owner| Pending {
        delivered: claim.delivered,
        deliveries: claim.deliveries.unwrap_or(deliveries(pending, claim.just_id)),
        owner,
    })?;
    answer(cx, reader, &outcomes.claimed, claim.just_id)
}

/// The arguments of XAUTOCLAIM.
struct Search {
    min_idle: i64,
    start: StreamId,
    count: usize,
    just_id: bool,
}

/// The decisions of one XAUTOCLAIM.
struct Plan {
    steps: Vec<(StreamId, Step)>,
    /// The id at which the next search starts, or 0-0 at the end.
    next: StreamId,
}

impl Search {
    fn parse(args: Args<'_>) -> Outcome<Search> {
        const COUNT: CommandError = CommandError::text("ERR COUNT must be > 0");
        const COUNT_MAX: usize = i64::MAX as usize / 16;
        let min_idle = number(args, 4, "min-idle-time argument")?.max(0);
        let mut search = Search { min_idle, start: ids::start(args.at(5))?, count: 100, just_id: false };
        let mut at = 6;
        while at < args.len() {
            if args.is(at, "COUNT") && at + 1 < args.len() {
                search.count = args.positive(at + 1).filter(|count| *count <= COUNT_MAX).ok_or(COUNT)?;
                at += 2;
            } else if args.is(at, "JUSTID") {
                search.just_id = true;
                at += 1;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(search)
    }

    /// Decides about the pending entries.
    fn plan(&self, stream: &Stream, group: &Group, now: i64) -> Plan {
        /// Maximum number of entries to look at for each entry to claim.
        const ATTEMPTS: usize = 10;
        let mut steps = Vec::new();
        let mut left = self.count;
        let mut attempts = self.count.saturating_mul(ATTEMPTS);
        for (id, pending) in group.pending_range(self.start, StreamId::MAX) {
            if left == 0 || attempts == 0 {
                return Plan { steps, next: id };
            }
            attempts -= 1;
            let step = judge(stream, Some(pending), id, self.min_idle, now);
            if !matches!(step, Step::Skip) {
                left -= 1;
                steps.push((id, step));
            }
        }
        Plan { steps, next: StreamId::MIN }
    }
}

fn xautoclaim(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let reader = Reader { key: args.at(1), group: args.at(2), consumer: args.at(3) };
    let search = Search::parse(args)?;
    let now = cx.now.0;
    as_stream(cx.keys.find(cx.db, reader.key))?;
    let (stream, group) = group_of(cx, reader)?;
    let Plan { steps, next } = search.plan(stream, group, now);
    let outcomes = apply(cx, reader, &steps, StreamId::MIN, |pending, owner| Pending {
        delivered: now,
        deliveries: deliveries(pending, search.just_id),
        owner,
    })?;
    cx.reply.array(3);
    reply::id(&mut cx.reply, next);
    answer(cx, reader, &outcomes.claimed, search.just_id)?;
    cx.reply.array(outcomes.lost.len());
    for lost in &outcomes.lost {
        reply::id(&mut cx.reply, lost.id);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    /// A stream with four entries that have been pending for alice for 100 ms.
    fn waiting() -> Bench {
        let mut bench = Bench::new();
        for number in 1..=4 {
            bench.run(&format!("XADD s {number}-0 f {number}"));
        }
        bench.check("XGROUP CREATE s g 0", "OK").run("XREADGROUP GROUP g alice STREAMS s >");
        bench.now += 100;
        bench
    }

    #[test]
    fn entries_are_claimed_from_others() {
        let mut bench = waiting();
        bench.check("XCLAIM s g bob 50 1-0 9-9", "[[1-0 [f 1]]]").notifies("xgroup-createconsumer s");
        bench.propagates("XCLAIM s g bob 0 1-0 TIME 1000100 RETRYCOUNT 2 FORCE JUSTID LASTID 4-0");
        bench.check("XCLAIM s g carol 50 1-0", "[]").propagates("XGROUP CREATECONSUMER s g carol");
        bench.check("XCLAIM s g carol 0 2-0 IDLE 30 JUSTID", "[2-0]");
        bench.check("XCLAIM s g carol 0 3-0 TIME 5 RETRYCOUNT 7", "[[3-0 [f 3]]]");
        bench.check("XPENDING s g - + 9", "[[1-0 bob 0 2] [2-0 carol 30 1] [3-0 carol 1000095 7] [4-0 alice 100 1]]");
        bench.check("XDEL s 1-0", "1").check("XCLAIM s g carol 0 1-0", "[]");
        bench.propagates("XCLAIM s g bob 0 1-0 TIME 1000100 RETRYCOUNT 2 FORCE JUSTID LASTID 4-0");
        bench.check("XPENDING s g - + 1", "[[2-0 carol 30 1]]").check("XACK s g 2-0", "1");
        bench.check("XCLAIM s g carol 0 2-0", "[]").check("XCLAIM s g carol 0 2-0 FORCE", "[[2-0 [f 2]]]");
        bench.check("XCLAIM s g carol 0 9-0 FORCE LASTID 9", "[]").propagates("XGROUP SETID s g 9-0 ENTRIESREAD 4");
        bench.script(
            "XCLAIM none g c 0 1-0 => NOGROUP No such key 'none' or consumer group 'g'
             XCLAIM s none c 0 1-0 => NOGROUP No such key 's' or consumer group 'none'
             XCLAIM s g c x 1-0 => ERR Invalid min-idle-time argument for XCLAIM
             XCLAIM s g c 0 1-0 IDLE x => ERR Invalid IDLE option argument for XCLAIM
             XCLAIM s g c 0 1-0 TIME x => ERR Invalid TIME option argument for XCLAIM
             XCLAIM s g c 0 1-0 RETRYCOUNT x => ERR Invalid RETRYCOUNT option argument for XCLAIM
             XCLAIM s g c 0 1-0 LASTID x => ERR Invalid stream ID specified as stream command argument
             XCLAIM s g c 0 1-0 foo => ERR Unrecognized XCLAIM option 'foo'",
        );
    }

    #[test]
    fn what_waited_long_is_claimed_piece_by_piece() {
        let mut bench = waiting();
        bench.check("XDEL s 2-0", "1");
        bench.check("XAUTOCLAIM s g bob 50 - COUNT 2", "[3-0 [[1-0 [f 1]]] [2-0]]").propagates(
            "XCLAIM s g alice 0 2-0 TIME 1000000 RETRYCOUNT 1 FORCE JUSTID LASTID 4-0; \
             XCLAIM s g bob 0 1-0 TIME 1000100 RETRYCOUNT 2 FORCE JUSTID LASTID 4-0",
        );
        bench.check("XAUTOCLAIM s g bob 50 3-0 JUSTID", "[0-0 [3-0 4-0] []]");
        bench.check("XPENDING s g - + 9", "[[1-0 bob 0 2] [3-0 bob 0 1] [4-0 bob 0 1]]");
        bench.check("XAUTOCLAIM s g bob 50 0", "[0-0 [] []]").propagates("");
        bench.script(
            "XAUTOCLAIM none g c 0 0 => NOGROUP No such key 'none' or consumer group 'g'
             XAUTOCLAIM s g c x 0 => ERR Invalid min-idle-time argument for XAUTOCLAIM
             XAUTOCLAIM s g c 0 x => ERR Invalid stream ID specified as stream command argument
             XAUTOCLAIM s g c 0 0 COUNT 0 => ERR COUNT must be > 0
             XAUTOCLAIM s g c 0 0 COUNT x => ERR COUNT must be > 0
             XAUTOCLAIM s g c 0 0 FOO => ERR syntax error",
        );
    }
}
