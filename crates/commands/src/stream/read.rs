//! XREAD and XREADGROUP: read new entries from several streams, and wait for them if asked to.
//!
//! A blocked request is run again when an entry arrives. It is stored with the ids that `$` stood for, so that it reads
//! from the same position. A blocked XREADGROUP is also run again when its stream or group is removed, and then replies
//! with an error.

use quorate_keyspace::ValueMut;
use quorate_resp::{Deferred, Protocol, ReplyWriter};
use quorate_stdx::UnixMs;
use quorate_values::Stream;
use quorate_values::stream::{ConsumerNumber, Owner, Pending, StreamId};

use super::{Reader, STREAM, delivered_again, ids, no_group, reply, with_group};
use crate::Arity::AtLeast;
use crate::block::{Block, Timeout};
use crate::exec::as_stream;
use crate::{Access, Args, CommandError, Exec, Flags, Keys, Outcome, Spec, Split};

/// XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]
pub(crate) static XREAD: Spec = Spec::of(STREAM, "xread", AtLeast(4), |cx, args| read(cx, args, false))
    .on_keys(
        Flags::READONLY.and(Flags::BLOCKING),
        &[(Keys::After { word: "STREAMS", from: 1, many: true }, Access::READ)],
    )
    .with_split(Split::Streams)
    .complexity("O(N) for N entries returned")
    .summary("Returns the entries of streams after the given IDs. BLOCK waits for new ones.")
    .arguments("count=integer`COUNT`? milliseconds=integer`BLOCK`? streams`STREAMS`{ key=key#0* id* }");

/// XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK]
/// STREAMS key [key ...] id [id ...]
pub(crate) static XREADGROUP: Spec = Spec::of(STREAM, "xreadgroup", AtLeast(7), |cx, args| read(cx, args, true))
    .on_keys(Flags::WRITE.and(Flags::BLOCKING), &[(Keys::After { word: "STREAMS", from: 4, many: true }, Access::READ)])
    .with_split(Split::Streams)
    .complexity("O(N) for N entries returned")
    .also(Flags::ELEMENTWISE)
    .summary("Returns new entries of streams to a consumer of a group, or its pending entries.")
    .arguments(
        "group-block`GROUP`{ group consumer } count=integer`COUNT`? milliseconds=integer`BLOCK`? \
             min-idle-time=integer`CLAIM`@8.4.0? noack=token`NOACK`? streams`STREAMS`{ key=key#0* id* }",
    );

#[derive(Debug, Clone, Copy)]
pub(crate) struct Request<'a> {
    /// Maximum number of entries from each stream.
    count: usize,
    /// `None` doesn't block.
    pub(crate) block: Option<Timeout>,
    /// The group and the consumer; `None` for XREAD.
    pub(crate) group: Option<(&'a [u8], &'a [u8])>,
    no_ack: bool,
    /// Pending entries that have been idle for this many milliseconds are delivered before new ones (CLAIM).
    min_idle: Option<i64>,
    pub(crate) keys: &'a [&'a [u8]],
    pub(crate) ids: &'a [&'a [u8]],
}

/// The position from which a stream is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum From {
    /// After this id.
    Behind(StreamId),
    /// Entries that no consumer of the group has received (`>`).
    New,
}

impl<'a> Request<'a> {
    pub(crate) fn parse(args: Args<'a>, by_group: bool, now: UnixMs) -> Outcome<Request<'a>> {
        const UNBALANCED: &str = "ERR Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' must \
            be specified.";
        const UNBALANCED_GROUP: &str = "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' \
            must be specified.";
        let mut request =
            Request { count: usize::MAX, block: None, group: None, no_ack: false, min_idle: None, keys: &[], ids: &[] };
        let only_group = |option: &str| {
            let text = || format!("ERR The {option} option is only supported by XREADGROUP. You called XREAD instead.");
            if by_group { Ok(()) } else { Err(CommandError::Text(text().into())) }
        };
        let mut at = 1;
        while at < args.len() {
            let left = args.len() - at - 1;
            if args.is(at, "BLOCK") && left >= 1 {
                request.block = Some(Timeout::millis(args, at + 1, now)?);
                at += 2;
            } else if args.is(at, "COUNT") && left >= 1 {
                request.count = usize::try_from(args.int(at + 1)?).ok().filter(|&n| n > 0).unwrap_or(usize::MAX);
                at += 2;
            } else if args.is(at, "STREAMS") && left >= 1 {
                let rest = args.from(at + 1);
                if !rest.len().is_multiple_of(2) {
                    return Err(CommandError::text(if by_group { UNBALANCED_GROUP } else { UNBALANCED }));
                }
                (request.keys, request.ids) = rest.split_at(rest.len() / 2);
                break;
            } else if args.is(at, "GROUP") && left >= 2 {
                only_group("GROUP")?;
                request.group = Some((args.at(at + 1), args.at(at + 2)));
                at += 3;
            } else if args.is(at, "CLAIM") && left >= 1 {
                only_group("CLAIM")?;
                request.min_idle = Some(min_idle(args, at + 1)?);
                at += 2;
            } else if args.is(at, "NOACK") {
                only_group("NOACK")?;
                request.no_ack = true;
                at += 1;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        if request.keys.is_empty() {
            return Err(CommandError::Syntax);
        }
        if by_group && request.group.is_none() {
            return Err(CommandError::text("ERR Missing GROUP option for XREADGROUP"));
        }
        Ok(request)
    }

    /// The wait of this request if it has found nothing.
    pub(crate) fn wait(&self, timeout: Timeout) -> Block {
        let block = Block::new(self.keys, timeout);
        Block { wakes_on_loss: self.group.is_some(), polls: self.min_idle.is_some(), ..block }
    }

    /// Whether XREADGROUP accepts `text` as a position.
    pub(crate) fn is_group_position(text: &[u8]) -> bool {
        text == b">" || ids::strict(text).is_ok()
    }

    /// Parses `text` as the position in the stream at `key`. Fails if the request's group doesn't exist there.
    fn from(&self, cx: &mut Exec<'_, '_>, key: &[u8], text: &[u8]) -> Outcome<From> {
        const ONLY_GROUP: &str = "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> \
            <consumer> option.";
        let stream = as_stream(cx.keys.read(cx.db, key))?;
        if let Some((group, _)) = self.group
            && stream.and_then(|stream| stream.group(group)).is_none()
        {
            return Err(no_group(key, group, b" in XREADGROUP with GROUP option"));
        }
        match (text, self.group) {
            (b"$", None) => Ok(From::Behind(stream.map_or(StreamId::MIN, |stream| stream.last_id))),
            // The last entry is the only one after the id before it.
            (b"+", None) => Ok(From::Behind(stream.map_or(StreamId::MIN, |stream| {
                stream.last_entry_id().and_then(StreamId::previous).unwrap_or(stream.last_id)
            }))),
            (b"$" | b"+", Some(_)) => {
                let sign = char::from(text[0]);
                let text = format!(
                    "ERR The {sign} ID is meaningless in the context of XREADGROUP: you want to read the history of \
                     this consumer by specifying a proper ID, or use the > ID to get new messages. The {sign} ID would \
                     just return an empty result set."
                );
                Err(CommandError::Text(text.into()))
            }
            (b">", Some(_)) => Ok(From::New),
            (b">", None) => Err(CommandError::text(ONLY_GROUP)),
            (text, _) => ids::strict(text).map(From::Behind),
        }
    }
}

fn min_idle(args: Args<'_>, at: usize) -> Outcome<i64> {
    match args.int(at) {
        Ok(idle @ 0..) => Ok(idle),
        Ok(_) => Err(CommandError::text("ERR min-idle-time must be a positive integer")),
        Err(_) => Err(CommandError::text("ERR min-idle-time is not an integer or out of range")),
    }
}

fn read(cx: &mut Exec<'_, '_>, args: Args<'_>, by_group: bool) -> Outcome {
    let request = Request::parse(args, by_group, cx.now)?;
    let mut from = Vec::with_capacity(request.keys.len());
    for (key, text) in request.keys.iter().zip(request.ids) {
        from.push(request.from(cx, key, text)?);
    }
    if by_group {
        // Changes by XREADGROUP are propagated as XCLAIM and XGROUP.
        cx.effects.keep_local();
    }
    let start = cx.reply.len();
    let at = cx.reply.deferred();
    let mut served = 0;
    for (key, from) in request.keys.iter().zip(&from) {
        served += usize::from(match request.group {
            None => read_stream(cx, key, *from, request.count)?,
            Some((group, consumer)) => read_group(cx, Reader { key, group, consumer }, *from, &request)?,
        });
    }
    if served > 0 {
        close(&mut cx.reply, at, served);
        return Ok(());
    }
    cx.reply.truncate(start);
    match request.block {
        Some(timeout) if cx.may_block() => wait(cx, args, &request, &from, timeout),
        _ => cx.reply.null_array(),
    }
    Ok(())
}

fn wait(cx: &mut Exec<'_, '_>, args: Args<'_>, request: &Request<'_>, from: &[From], timeout: Timeout) {
    let mut words: Vec<Vec<u8>> = args.words().iter().map(|word| word.to_vec()).collect();
    let ids_at = words.len() - from.len();
    for (word, from) in words[ids_at..].iter_mut().zip(from) {
        if let From::Behind(id) = from {
            *word = id.to_string().into_bytes();
        }
    }
    cx.block = Some(Block { again: Some(words), ..request.wait(timeout) });
}

/// Begins the reply for one stream. The streams are a map in RESP3, and an array of pairs in RESP2.
fn head(reply: &mut ReplyWriter<'_>, key: &[u8]) {
    if reply.protocol() == Protocol::Resp2 {
        reply.array(2);
    }
    reply.bulk(key);
}

/// Completes the reply with the number of streams.
fn close(reply: &mut ReplyWriter<'_>, at: Deferred, streams: usize) {
    match reply.protocol() {
        Protocol::Resp2 => reply.close_array(at, streams),
        Protocol::Resp3 => reply.close_map(at, streams),
    }
}

/// Replies with the entries after an id, and returns whether there are any.
fn read_stream(cx: &mut Exec<'_, '_>, key: &[u8], from: From, count: usize) -> Outcome<bool> {
    let From::Behind(id) = from else { return Ok(false) };
    let Some(start) = id.next() else { return Ok(false) };
    let Some(stream) = as_stream(cx.keys.peek(cx.db, key))? else { return Ok(false) };
    let mut entries = stream.range(start, StreamId::MAX).peekable();
    if entries.peek().is_none() {
        return Ok(false);
    }
    head(&mut cx.reply, key);
    reply::entries(&mut cx.reply, entries, count);
    Ok(true)
}

/// Replies to a consumer of a group, and returns whether the reply has this stream.
fn read_group(cx: &mut Exec<'_, '_>, reader: Reader<'_>, from: From, request: &Request<'_>) -> Outcome<bool> {
    let now = cx.now.0;
    let appeared = with_group(cx, reader.key, reader.group, |group| reader.appear(group, now))?;
    let Some((consumer, is_new)) = appeared else { return Ok(false) };
    if is_new {
        reader.tell_made(cx);
    }
    let delivered = match from {
        From::Behind(id) => {
            read_history(cx, reader, consumer, id, request.count)?;
            None
        }
        From::New => Some(deliver(cx, reader, consumer, request)?),
    };
    // A propagated XCLAIM creates the consumer too.
    if is_new && (request.no_ack || delivered.is_none_or(|entries| entries == 0)) {
        reader.propagate_made(cx);
    }
    Ok(delivered.is_none_or(|entries| entries > 0))
}

/// Replies with the pending entries of a consumer after the entry `id`.
fn read_history(cx: &mut Exec<'_, '_>, reader: Reader<'_>, consumer: u32, id: StreamId, count: usize) -> Outcome {
    let now = cx.now.0;
    head(&mut cx.reply, reader.key);
    let mut found = Vec::new();
    if let Some(stream) = as_stream(cx.keys.peek(cx.db, reader.key))?
        && let Some(group) = stream.group(reader.group)
        && let Some(start) = id.next()
    {
        found.extend(group.consumer(consumer).pending_from(start).take(count));
        cx.reply.array(found.len());
        found.retain(|id| match stream.get(*id) {
            Some(entry) => {
                reply::entry(&mut cx.reply, &entry);
                true
            }
            // The entry was deleted from the stream, so only its id can be acknowledged.
            None => {
                cx.reply.array(2);
                reply::id(&mut cx.reply, *id);
                cx.reply.null_array();
                false
            }
        });
    } else {
        cx.reply.array(0);
    }
    let mut repeated = Vec::new();
    with_group(cx, reader.key, reader.group, |group| {
        for id in found {
            if let Some(pending) = group.pending(id) {
                let pending = Pending { delivered: now, deliveries: delivered_again(pending.deliveries), ..pending };
                group.set_pending(id, pending);
                repeated.push((id, pending, group.last_id));
            }
        }
    })?;
    for (id, pending, last_id) in repeated {
        reader.propagate_claim(cx, id, pending, last_id);
    }
    Ok(())
}

/// Replies with the entries that the consumer claims and with new ones, and returns their number.
fn deliver(
    cx: &mut Exec<'_, '_>,
    reader: Reader<'_>,
    consumer: ConsumerNumber,
    request: &Request<'_>,
) -> Outcome<usize> {
    let start = cx.reply.len();
    head(&mut cx.reply, reader.key);
    let at = cx.reply.deferred();
    let claimed = request.min_idle.map_or(Ok(0), |idle| claim_idle(cx, reader, consumer, idle, request.count))?;
    let count = claimed + read_new(cx, reader, consumer, &Request { count: request.count - claimed, ..*request })?;
    match count {
        0 => cx.reply.truncate(start),
        count => cx.reply.close_array(at, count),
    }
    Ok(count)
}

/// Transfers up to `count` entries that have been idle for `min_idle` ms to the consumer, and writes them. Returns their
/// number. Entries that were deleted from the stream stay as they are.
fn claim_idle(
    cx: &mut Exec<'_, '_>,
    reader: Reader<'_>,
    consumer: ConsumerNumber,
    min_idle: i64,
    count: usize,
) -> Outcome<usize> {
    let now = cx.now.0;
    let Some(mut entry) = cx.keys.modify(cx.db, reader.key) else { return Ok(0) };
    let ValueMut::Stream(stream) = entry.value_mut() else { return Err(CommandError::WrongType) };
    let Some(group) = stream.group_mut(reader.group) else { return Ok(0) };
    group.order_by_time();
    let queue = stream.group(reader.group).into_iter().flat_map(|group| group.by_time());
    let idle = queue.take_while(|(_, pending)| pending.idle(now).is_none_or(|idle| idle >= min_idle));
    let mut claimed = Vec::new();
    for (found, before) in idle.filter_map(|(id, pending)| Some((stream.get(id)?, pending))).take(count) {
        reply::claimed_entry(&mut cx.reply, &found, before.idle(now).unwrap_or(now), before.deliveries);
        let deliveries = delivered_again(before.deliveries);
        let owner = Owner::Consumer(consumer);
        claimed.push((found.id, Pending { delivered: now, deliveries, owner }));
    }
    let Some(group) = stream.group_mut(reader.group).filter(|_| !claimed.is_empty()) else { return Ok(0) };
    group.consumer_mut(consumer).active = Some(now);
    for (id, pending) in &claimed {
        group.set_pending(*id, *pending);
    }
    let last_id = group.last_id;
    drop(entry);
    for (id, pending) in &claimed {
        reader.propagate_claim(cx, *id, *pending, last_id);
    }
    Ok(claimed.len())
}

/// The number of entries that a group has read once it has read `id`. `read` is the number up to the `previous` entry;
/// `None` is unknown.
fn count_on(stream: &Stream, read: Option<u64>, previous: StreamId, id: StreamId) -> Option<u64> {
    // Entries between the two may have been trimmed or deleted.
    let is_next = previous >= stream.first_id() && !stream.may_have_holes_from(previous);
    match read {
        Some(read) if is_next => Some(read.wrapping_add(1)),
        _ if stream.entries_added() > 0 => stream.entries_up_to(id),
        read => read,
    }
}

/// Delivers new entries to the consumer, and returns their number. They are pending afterwards, except with NOACK.
fn read_new(cx: &mut Exec<'_, '_>, reader: Reader<'_>, consumer: u32, request: &Request<'_>) -> Outcome<usize> {
    let now = cx.now.0;
    let Some(stream) = as_stream(cx.keys.peek(cx.db, reader.key))? else { return Ok(0) };
    let Some(group) = stream.group(reader.group) else { return Ok(0) };
    let Some(start) = group.last_id.next() else { return Ok(0) };
    let mut ids = Vec::new();
    let mut entries_read = group.entries_read;
    for entry in stream.range(start, StreamId::MAX).take(request.count) {
        match request.min_idle {
            Some(_) => reply::claimed_entry(&mut cx.reply, &entry, 0, 0),
            None => reply::entry(&mut cx.reply, &entry),
        }
        let previous = ids.last().copied().unwrap_or(group.last_id);
        entries_read = count_on(stream, entries_read, previous, entry.id);
        ids.push(entry.id);
    }
    let Some(last_id) = ids.last().copied() else { return Ok(0) };
    let pending = Pending { delivered: now, deliveries: 1, owner: Owner::Consumer(consumer) };
    let pending_ids = if request.no_ack { &[] } else { &ids[..] };
    with_group(cx, reader.key, reader.group, |group| {
        group.last_id = last_id;
        group.entries_read = entries_read;
        group.consumer_mut(consumer).active = Some(now);
        for id in pending_ids {
            group.set_pending(*id, pending);
        }
    })?;
    for id in pending_ids {
        reader.propagate_claim(cx, *id, pending, last_id);
    }
    reader.propagate_position(cx, last_id, entries_read);
    Ok(ids.len())
}

#[cfg(test)]
mod tests {
    use quorate_resp::Protocol;

    use crate::Origin;
    use crate::testing::Bench;

    fn filled() -> Bench {
        let mut bench = Bench::new();
        bench.check("XADD {s}a 1-1 f 1", "1-1").check("XADD {s}a 2-1 f 2", "2-1").check("XADD {s}b 1-1 g 1", "1-1");
        bench
    }

    #[test]
    fn what_has_come_since_is_read_of_several_streams() {
        let mut bench = filled();
        bench.script(
            "XREAD STREAMS {s}a {s}b {s}none 1-1 0 0 => [[{s}a [[2-1 [f 2]]]] [{s}b [[1-1 [g 1]]]]]
             XREAD STREAMS {s}a {s}b 1-1 $ => [[{s}a [[2-1 [f 2]]]]]
             XREAD COUNT 1 STREAMS {s}a {s}b 0 1-1 => [[{s}a [[1-1 [f 1]]]]]
             XREAD STREAMS {s}a $ => nil
             XREAD STREAMS {s}a 18446744073709551615-18446744073709551615 => nil
             XREAD STREAMS {s}a {s}b {s}none + + + => [[{s}a [[2-1 [f 2]]]] [{s}b [[1-1 [g 1]]]]]
             XREAD STREAMS {s}a {s}b 0 => ERR Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' must be specified.
             XREAD COUNT x STREAMS {s}a 0 => ERR value is not an integer or out of range
             XREAD NOACK STREAMS {s}a 0 => ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.
             XREAD STREAMS {s}a > => ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.
             XREAD BLOCK -1 STREAMS {s}a 0 => ERR timeout is negative
             XREAD BLOCK x STREAMS {s}a 0 => ERR timeout is not an integer or out of range
             XREAD FOO STREAMS {s}a 0 => ERR syntax error
             SET {s}str v => OK
             XREAD STREAMS {s}str 0 => WRONGTYPE Operation against a key holding the wrong kind of value",
        );
        bench.check(
            "XREAD BLOCK 0 STREAMS {s}a {s}b $ $",
            "(waits for {s}a {s}b, again as XREAD BLOCK 0 STREAMS {s}a {s}b 2-1 1-1)",
        );
        bench.check(
            "XREAD BLOCK 5 STREAMS {s}a 9",
            "(waits for {s}a until 1000005, again as XREAD BLOCK 5 STREAMS {s}a 9-0)",
        );
        bench.check("XDEL {s}a 2-1", "1").check("XREAD STREAMS {s}a +", "[[{s}a [[1-1 [f 1]]]]]");
        bench.check("XDEL {s}a 1-1", "1").check("XREAD STREAMS {s}a +", "nil");
        bench.check("XREAD BLOCK 0 STREAMS {s}a +", "(waits for {s}a, again as XREAD BLOCK 0 STREAMS {s}a 2-1)");
        bench.origin = Origin::Script;
        bench.check("XREAD BLOCK 5 STREAMS {s}a 9", "nil");
        bench.origin = Origin::Transaction;
        bench.check("XREAD BLOCK 5 STREAMS {s}a 9", "nil");
        bench.protocol = Protocol::Resp3;
        bench.check("XREAD STREAMS {s}b 0", "{{s}b: [[1-1 [g 1]]]}");
    }

    #[test]
    fn a_group_gets_each_entry_once_and_replicas_hear_who_has_it() {
        let mut bench = filled();
        bench.check("XGROUP CREATE {s}a g 0", "OK");
        bench.check("XREADGROUP GROUP g alice COUNT 1 STREAMS {s}a >", "[[{s}a [[1-1 [f 1]]]]]");
        bench.notifies("xgroup-createconsumer {s}a").propagates(
            "XCLAIM {s}a g alice 0 1-1 TIME 1000000 RETRYCOUNT 1 FORCE JUSTID LASTID 1-1; \
             XGROUP SETID {s}a g 1-1 ENTRIESREAD 1",
        );
        bench.now += 5;
        bench.check("XREADGROUP GROUP g bob NOACK STREAMS {s}a >", "[[{s}a [[2-1 [f 2]]]]]");
        bench.propagates("XGROUP SETID {s}a g 2-1 ENTRIESREAD 2; XGROUP CREATECONSUMER {s}a g bob");
        bench.check("XREADGROUP GROUP g bob STREAMS {s}a >", "nil").propagates("");
        bench.check("XREADGROUP GROUP g bob STREAMS {s}a 0", "[[{s}a []]]").propagates("");
        bench.check("XREADGROUP GROUP g alice STREAMS {s}a 0", "[[{s}a [[1-1 [f 1]]]]]");
        bench.propagates("XCLAIM {s}a g alice 0 1-1 TIME 1000005 RETRYCOUNT 2 FORCE JUSTID LASTID 2-1");
        bench.check("XPENDING {s}a g - + 9", "[[1-1 alice 0 2]]").check("XDEL {s}a 1-1", "1");
        bench.check("XREADGROUP GROUP g alice STREAMS {s}a 0", "[[{s}a [[1-1 nil]]]]");
        bench.check(
            "XREADGROUP GROUP g carol BLOCK 0 STREAMS {s}a >",
            "(waits for {s}a, again as XREADGROUP GROUP g carol BLOCK 0 STREAMS {s}a >)",
        );
        bench.propagates("XGROUP CREATECONSUMER {s}a g carol");
        bench.script(
            "XREADGROUP GROUP none c STREAMS {s}a > => NOGROUP No such key '{s}a' or consumer group 'none' in XREADGROUP with GROUP option
             XREADGROUP GROUP g c STREAMS {s}none > => NOGROUP No such key '{s}none' or consumer group 'g' in XREADGROUP with GROUP option
             XREADGROUP COUNT 1 NOACK NOACK NOACK STREAMS {s}a > => ERR Missing GROUP option for XREADGROUP
             XREADGROUP GROUP g c STREAMS {s}a {s}b > => ERR Unbalanced 'xreadgroup' list of streams: for each \
             stream key an ID or '>' must be specified.
             XREADGROUP GROUP g c STREAMS {s}a + => ERR The + ID is meaningless in the context of \
             XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get \
             new messages. The + ID would just return an empty result set.
             XREADGROUP GROUP g c STREAMS {s}a x => ERR Invalid stream ID specified as stream command argument",
        );
    }
}
