//! XINFO: the metadata of a stream, its groups and their consumers.

use quorate_resp::ReplyWriter;
use quorate_values::stream::{Consumer, Group, Stream, StreamId};

use super::group::wrong_arguments;
use super::{STREAM, no_such_group, reply};
use crate::Arity::{AtLeast, Exactly};
use crate::exec::as_stream;
use crate::{Access, Args, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// XINFO subcommand ...
pub(crate) static XINFO: Spec = Spec::container(STREAM, "xinfo", &[&CONSUMERS, &GROUPS, &HELP, &WHOLE])
    .summary("A container for commands that describe streams.");

const ASKING: Spec = STREAM.on_keys(Flags::READONLY, &[(Keys::At(2), Access::READ)]);

static CONSUMERS: Spec = Spec::of(ASKING, "consumers", Exactly(4), consumers)
    .with_tips(&["nondeterministic_output"])
    .summary("Lists the consumers of a group.")
    .arguments("key=key#0 group");

static GROUPS: Spec =
    Spec::of(ASKING, "groups", Exactly(3), groups).summary("Lists the groups of a stream.").arguments("key=key#0");

static HELP: Spec = Spec::help(STREAM, help);

static WHOLE: Spec = Spec::of(ASKING, "stream", AtLeast(3), stream)
    .summary("Describes a stream. FULL includes its entries and groups.")
    .arguments("key=key#0 full-block?{ full=token`FULL` count=integer`COUNT`? }");

/// Writes a pair of a map.
fn number(reply: &mut ReplyWriter<'_>, name: &str, number: i64) {
    reply.bulk(name.as_bytes());
    reply.int(number);
}

fn text(reply: &mut ReplyWriter<'_>, name: &str, text: &[u8]) {
    reply.bulk(name.as_bytes());
    reply.bulk(text);
}

fn groups(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let stream = as_stream(cx.keys.read(cx.db, args.at(2)))?.ok_or(CommandError::NoSuchKey)?;
    let reply = &mut cx.reply;
    reply.array(stream.group_count());
    for (name, group) in stream.groups() {
        reply.map(6);
        text(reply, "name", name);
        number(reply, "consumers", group.consumers().len() as i64);
        number(reply, "pending", group.pending_len() as i64);
        progress(reply, stream, group);
    }
    Ok(())
}

/// Writes three pairs: the last id that a group has read, the number of entries it has read, and its lag.
fn progress(reply: &mut ReplyWriter<'_>, stream: &Stream, group: &Group) {
    text(reply, "last-delivered-id", &group.last_id.text());
    reply.bulk(b"entries-read");
    reply.int_or_null(group.entries_read.map(|read| read as i64));
    reply.bulk(b"lag");
    reply.int_or_null(stream.lag(group));
}

fn consumers(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(2);
    let name = args.at(3);
    let now = cx.now.0;
    let stream = as_stream(cx.keys.read(cx.db, key))?.ok_or(CommandError::NoSuchKey)?;
    let group = stream.group(name).ok_or_else(|| no_such_group(key, name))?;
    let since = |at: i64| now.saturating_sub(at).max(0);
    cx.reply.array(group.consumers().len());
    for consumer in group.consumers() {
        cx.reply.map(4);
        text(&mut cx.reply, "name", consumer.name());
        number(&mut cx.reply, "pending", consumer.pending_len() as i64);
        number(&mut cx.reply, "idle", since(consumer.seen));
        number(&mut cx.reply, "inactive", consumer.active.map_or(-1, since));
    }
    Ok(())
}

/// Default for COUNT: the number of entries that FULL shows in each list.
const SHOWN: usize = 10;

fn stream(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let stream = as_stream(cx.keys.read(cx.db, args.at(2)))?.ok_or(CommandError::NoSuchKey)?;
    let shown = match args.len() {
        3 => None,
        4 if args.is(3, "FULL") => Some(SHOWN),
        6 if args.is(3, "FULL") && args.is(4, "COUNT") => match args.int(5)? {
            ..0 => Some(SHOWN),
            0 => Some(usize::MAX),
            count => Some(count as usize),
        },
        _ => return Err(wrong_arguments("XINFO", args)),
    };
    let reply = &mut cx.reply;
    // Some clients read the fields by position, so those of Redis 8 appear only where they say something.
    let of_producers = if stream.producers().is_some() { 6 } else { 0 };
    reply.map(of_producers + if shown.is_some() { 9 } else { 10 });
    number(reply, "length", stream.len() as i64);
    number(reply, "radix-tree-keys", stream.node_count() as i64);
    number(reply, "radix-tree-nodes", stream.node_count() as i64 + 1);
    text(reply, "last-generated-id", &stream.last_id.text());
    text(reply, "max-deleted-entry-id", &stream.max_deleted_id().text());
    number(reply, "entries-added", stream.entries_added() as i64);
    text(reply, "recorded-first-entry-id", &stream.first_id().text());
    if let Some(producers) = stream.producers() {
        let window = producers.window();
        let (names, ids) = producers.count(cx.now.0 as u64);
        number(reply, "idmp-duration", window.seconds.into());
        number(reply, "idmp-maxsize", window.ids.into());
        number(reply, "pids-tracked", names as i64);
        number(reply, "iids-tracked", ids as i64);
        number(reply, "iids-added", producers.added as i64);
        number(reply, "iids-duplicates", producers.duplicates as i64);
    }
    match shown {
        Some(shown) => whole(reply, stream, shown),
        None => ends(reply, stream),
    }
    Ok(())
}

/// Writes three pairs: the number of groups, the first entry and the last entry.
fn ends(reply: &mut ReplyWriter<'_>, stream: &Stream) {
    number(reply, "groups", stream.group_count() as i64);
    let first = stream.range(StreamId::MIN, StreamId::MAX).next();
    let last = stream.range_rev(StreamId::MIN, StreamId::MAX).next();
    for (name, entry) in [("first-entry", first), ("last-entry", last)] {
        reply.bulk(name.as_bytes());
        match entry {
            Some(entry) => reply::entry(reply, &entry),
            None => reply.null(),
        }
    }
}

/// Writes two pairs: the entries and the groups.
fn whole(reply: &mut ReplyWriter<'_>, stream: &Stream, shown: usize) {
    reply.bulk(b"entries");
    reply::entries(reply, stream.range(StreamId::MIN, StreamId::MAX), shown);
    reply.bulk(b"groups");
    reply.array(stream.group_count());
    for (name, group) in stream.groups() {
        reply.map(7 + usize::from(group.released_len() > 0));
        text(reply, "name", name);
        progress(reply, stream, group);
        number(reply, "pel-count", group.pending_len() as i64);
        if group.released_len() > 0 {
            number(reply, "nacked-count", group.released_len() as i64);
        }
        reply.bulk(b"pending");
        reply.array(group.pending_len().min(shown));
        for (id, pending) in group.pending_range(StreamId::MIN, StreamId::MAX).take(shown) {
            reply.array(4);
            reply::id(reply, id);
            reply.bulk(group.owner_name(pending));
            reply.int(pending.delivered);
            reply.int(pending.deliveries as i64);
        }
        reply.bulk(b"consumers");
        reply.array(group.consumers().len());
        for consumer in group.consumers() {
            whole_consumer(reply, group, consumer, shown);
        }
    }
}

fn whole_consumer(reply: &mut ReplyWriter<'_>, group: &Group, consumer: &Consumer, shown: usize) {
    reply.map(5);
    text(reply, "name", consumer.name());
    number(reply, "seen-time", consumer.seen);
    number(reply, "active-time", consumer.active.unwrap_or(-1));
    number(reply, "pel-count", consumer.pending_len() as i64);
    reply.bulk(b"pending");
    reply.array(consumer.pending_len().min(shown));
    for id in consumer.pending_from(StreamId::MIN).take(shown) {
        let Some(pending) = group.pending(id) else { continue };
        reply.array(3);
        reply::id(reply, id);
        reply.int(pending.delivered);
        reply.int(pending.deliveries as i64);
    }
}

fn help(cx: &mut Exec<'_, '_>, _: Args<'_>) -> Outcome {
    cx.help(&[
        "XINFO <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "CONSUMERS <key> <group>",
        "    List the consumers of the group.",
        "GROUPS <key>",
        "    List the groups of the stream.",
        "STREAM <key> [FULL [COUNT <count>]]",
        "    Describe the stream. FULL includes its entries and groups.",
        "HELP",
        "    Print this help.",
    ])
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn streams_tell_about_themselves() {
        let mut bench = Bench::new();
        bench.check("XADD s 1-1 a b", "1-1").check("XADD s 2-1 c d", "2-1").check("XGROUP CREATE s g 0", "OK");
        bench.run("XREADGROUP GROUP g alice COUNT 1 STREAMS s >");
        bench.check("XGROUP CREATECONSUMER s g bob", "1").now += 7;
        let head = "length 2 radix-tree-keys 1 radix-tree-nodes 2 last-generated-id 2-1 max-deleted-entry-id 0-0 \
                    entries-added 2 recorded-first-entry-id 1-1";
        let ends = "groups 1 first-entry [1-1 [a b]] last-entry [2-1 [c d]]";
        bench.check("XINFO STREAM s", &format!("[{head} {ends}]"));
        let group = "name g last-delivered-id 1-1 entries-read 1 lag 1 pel-count 1 pending [[1-1 alice 1000000 1]]";
        let alice = "name alice seen-time 1000000 active-time 1000000 pel-count 1 pending [[1-1 1000000 1]]";
        let bob = "name bob seen-time 1000000 active-time -1 pel-count 0 pending []";
        let whole = format!("entries [[1-1 [a b]]] groups [[{group} consumers [[{alice}] [{bob}]]]]");
        bench.check("XINFO STREAM s FULL COUNT 1", &format!("[{head} {whole}]"));
        bench.script(
            "XINFO GROUPS s => [[name g consumers 2 pending 1 last-delivered-id 1-1 entries-read 1 lag 1]]
             XINFO CONSUMERS s g => [[name alice pending 1 idle 7 inactive 7] [name bob pending 0 idle 7 inactive -1]]
             XINFO STREAM s FULL 1 => ERR unknown subcommand or wrong number of arguments for 'STREAM'. Try XINFO HELP.
             XINFO STREAM none => ERR no such key
             XINFO STREAM none FULL COUNT x => ERR no such key
             XINFO STREAM s FULL COUNT x => ERR value is not an integer or out of range
             XINFO GROUPS none => ERR no such key
             XINFO CONSUMERS s none => NOGROUP No such consumer group 'none' for key name 's'
             SET str v => OK
             XINFO STREAM str => WRONGTYPE Operation against a key holding the wrong kind of value",
        );
    }

    #[test]
    fn a_group_that_has_read_everything_has_no_lag_after_a_trim_or_a_deletion() {
        for removal in ["XTRIM s MAXLEN 1", "XDEL s 2 1"] {
            let mut bench = Bench::new();
            let setup = ["XADD s 1 a 1", "XADD s 2 a 1", "XADD s 3 a 1", "XGROUP CREATE s g 0"];
            let reads = ["XREADGROUP GROUP g c COUNT 1 STREAMS s >", removal, "XREADGROUP GROUP g c STREAMS s >"];
            for line in setup.iter().chain(&reads) {
                drop(bench.run(line));
            }
            let groups = bench.run("XINFO GROUPS s");
            assert!(groups.ends_with("entries-read 3 lag 0]]"), "{removal}: {groups}");
        }
    }
}
