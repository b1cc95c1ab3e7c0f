//! XACK and XPENDING: acknowledge and list pending entries.

use quorate_values::stream::{Group, StreamId};

use super::{STREAM, ids, no_group, reply, with_group};
use crate::Arity::AtLeast;
use crate::exec::as_stream;
use crate::{Access, Args, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// XACK key group id [id ...]
pub(crate) static XACK: Spec = Spec::of(STREAM, "xack", AtLeast(4), xack)
    .on_keys(Flags::FAST_WRITE, &[(Keys::At(1), Access::UPDATE)])
    .complexity("O(log(N)) for each ID, with N pending entries")
    .also(Flags::ELEMENTWISE)
    .summary("Acknowledges entries, which removes them from the pending entries of a group.")
    .arguments("key=key#0 group id*");

/// XPENDING key group [[IDLE min-idle-time] start end count [consumer]]
pub(crate) static XPENDING: Spec = Spec::of(STREAM, "xpending", AtLeast(3), xpending)
    .on_keys(Flags::READONLY, &[(Keys::At(1), Access::READ)])
    .with_tips(&["nondeterministic_output"])
    .complexity("O(N) for N examined entries; without a range, for N consumers")
    .summary("Returns the pending entries of a group and their consumers.")
    .arguments("key=key#0 group filters?{ min-idle-time=integer`IDLE`@6.2.0? start end count=integer consumer? }");

fn xack(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let name = args.at(2);
    if as_stream(cx.keys.find(cx.db, key))?.and_then(|stream| stream.group(name)).is_none() {
        cx.reply.int(0);
        return Ok(());
    }
    let ids = args.from(3).iter().map(|text| ids::strict(text)).collect::<Result<Vec<StreamId>, _>>()?;
    let acknowledged = with_group(cx, key, name, |group| ids.into_iter().filter(|id| group.acknowledge(*id)).count())?;
    let acknowledged = acknowledged.unwrap_or(0);
    cx.changed(acknowledged);
    cx.reply.count(acknowledged);
    Ok(())
}

/// The range and filters of an XPENDING that lists entries.
struct Part<'a> {
    min_idle: i64,
    start: StreamId,
    end: StreamId,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> Part<'a> {
    fn parse(args: Args<'a>) -> Outcome<Option<Part<'a>>> {
        if args.len() == 3 {
            return Ok(None);
        }
        // As in Redis, there may be words behind the consumer if there is no IDLE.
        if !(6..=9).contains(&args.len()) {
            return Err(CommandError::Syntax);
        }
        let has_idle = args.is(3, "IDLE");
        let min_idle = if has_idle { args.int(4)? } else { 0 };
        let at = if has_idle { 5 } else { 3 };
        if args.len() < at + 3 {
            return Err(CommandError::Syntax);
        }
        let count = usize::try_from(args.int(at + 2)?).unwrap_or(0);
        let start = ids::start(args.at(at))?;
        let end = ids::end(args.at(at + 1))?;
        Ok(Some(Part { min_idle, start, end, count, consumer: args.get(at + 3) }))
    }
}

fn xpending(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let name = args.at(2);
    let part = Part::parse(args)?;
    let stream = as_stream(cx.keys.read(cx.db, key))?;
    let group = stream.and_then(|stream| stream.group(name)).ok_or_else(|| no_group(key, name, b""))?;
    let reply = &mut cx.reply;
    match part {
        None => summary(reply, group),
        Some(part) => list(reply, group, &part, cx.now.0),
    }
    Ok(())
}

fn summary(reply: &mut quorate_resp::ReplyWriter<'_>, group: &Group) {
    let mut waiting = group.pending_range(StreamId::MIN, StreamId::MAX);
    reply.array(4);
    reply.count(group.pending_len());
    let Some((first, _)) = waiting.next() else {
        reply.null();
        reply.null();
        reply.null_array();
        return;
    };
    let last = waiting.next_back().map_or(first, |(last, _)| last);
    reply::id(reply, first);
    reply::id(reply, last);
    let of_them = || group.consumers().filter(|consumer| consumer.pending_len() > 0);
    reply.array(of_them().count());
    for consumer in of_them() {
        reply.array(2);
        reply.bulk(consumer.name());
        reply.bulk_int(consumer.pending_len() as i64);
    }
}

fn list(reply: &mut quorate_resp::ReplyWriter<'_>, group: &Group, part: &Part<'_>, now: i64) {
    let own: Box<dyn Iterator<Item = StreamId> + '_> = match part.consumer {
        None => Box::new(group.pending_range(part.start, part.end).map(|(id, _)| id)),
        Some(name) => match group.find_consumer(name) {
            Some(number) => Box::new(group.consumer(number).pending_from(part.start)),
            // An unknown consumer has no pending entries.
            None => Box::new(std::iter::empty()),
        },
    };
    let found = own.take_while(|id| *id <= part.end).filter_map(|id| Some((id, group.pending(id)?)));
    let at = reply.deferred();
    let mut len = 0;
    let long_idle = found.filter(|(_, pending)| pending.idle(now).is_none_or(|idle| idle >= part.min_idle));
    for (id, pending) in long_idle.take(part.count) {
        reply.array(4);
        reply::id(reply, id);
        reply.bulk(group.owner_name(pending));
        reply.int(pending.idle(now).unwrap_or(-1));
        reply.int(pending.deliveries as i64);
        len += 1;
    }
    reply.close_array(at, len);
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn what_waits_is_told_and_acknowledged() {
        let mut bench = Bench::new();
        for number in 1..=4 {
            bench.run(&format!("XADD s {number}-0 f v"));
        }
        bench.check("XGROUP CREATE s g 0", "OK").run("XREADGROUP GROUP g alice COUNT 2 STREAMS s >");
        bench.now += 100;
        bench.run("XREADGROUP GROUP g bob STREAMS s >");
        bench.now += 10;
        bench.script(
            "XPENDING s g => [4 1-0 4-0 [[alice 2] [bob 2]]]
             XPENDING s g - + 10 => [[1-0 alice 110 1] [2-0 alice 110 1] [3-0 bob 10 1] [4-0 bob 10 1]]
             XPENDING s g (1 + 2 => [[2-0 alice 110 1] [3-0 bob 10 1]]
             XPENDING s g - + 10 bob => [[3-0 bob 10 1] [4-0 bob 10 1]]
             XPENDING s g IDLE 50 - + 1 => [[1-0 alice 110 1]]
             XPENDING s g IDLE 50 - + 10 bob => []
             XPENDING s g - + 10 nobody => []
             XPENDING s g - + 0 => []
             XPENDING s g + - 10 => []
             XPENDING s g - + => ERR syntax error
             XPENDING s g - + 10 bob x => [[3-0 bob 10 1] [4-0 bob 10 1]]
             XPENDING s g IDLE x - + => ERR value is not an integer or out of range
             XPENDING s g IDLE 0 - + => ERR syntax error
             XPENDING s g - + x => ERR value is not an integer or out of range
             XPENDING s none => NOGROUP No such key 's' or consumer group 'none'
             XACK s none 1 => 0
             XACK none g x => 0
             XACK s g x => ERR Invalid stream ID specified as stream command argument",
        );
        bench.check("XACK s g 1-0 3-0 9-0", "2").propagates("XACK s g 1-0 3-0 9-0");
        bench.check("XACK s g 1-0", "0").propagates("").check("XPENDING s g", "[2 2-0 4-0 [[alice 1] [bob 1]]]");
        bench.check("XACK s g 2-0 4-0", "2").check("XPENDING s g", "[0 nil nil nil]");
    }
}
