//! XGROUP: creates, changes and removes consumer groups.

use quorate_values::Value;
use quorate_values::stream::{Group, Stream, StreamId};

use super::{Reader, STREAM, ids, no_such_group, with_group, with_stream};
use crate::Arity::{AtLeast, Exactly};
use crate::exec::as_stream;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// XGROUP subcommand ...
pub(crate) static XGROUP: Spec =
    Spec::container(STREAM, "xgroup", &[&CREATE, &CREATECONSUMER, &DELCONSUMER, &DESTROY, &HELP, &SETID])
        .summary("A container for commands that manage consumer groups.");

static CREATE: Spec = Spec::of(STREAM, "create", AtLeast(5), create)
    .on_keys(Flags::GROWING, &[(Keys::At(2), Access::INSERT)])
    .also(Flags::ELEMENTWISE)
    .summary("Creates a consumer group.")
    .arguments(
        "key=key#0 group id-selector( id | new-id=token`$` ) mkstream=token`MKSTREAM`? \
             entriesread\"entries-read\"=integer`ENTRIESREAD`?",
    );

static CREATECONSUMER: Spec = Spec::of(STREAM, "createconsumer", Exactly(5), create_consumer)
    .on_keys(Flags::GROWING, &[(Keys::At(2), Access::INSERT)])
    .since("6.2.0")
    .also(Flags::ELEMENTWISE)
    .summary("Creates a consumer in a group.")
    .arguments("key=key#0 group consumer");

static DELCONSUMER: Spec = Spec::of(STREAM, "delconsumer", Exactly(5), delete_consumer)
    .on_keys(Flags::WRITE, &[(Keys::At(2), Access::DELETE)])
    .also(Flags::ELEMENTWISE)
    .summary("Removes a consumer of a group, with its pending entries.")
    .arguments("key=key#0 group consumer");

static DESTROY: Spec = Spec::of(STREAM, "destroy", Exactly(4), destroy)
    .on_keys(Flags::WRITE, &[(Keys::At(2), Access::DELETE)])
    .complexity("O(N) for N pending entries")
    .also(Flags::ELEMENTWISE)
    .summary("Removes a consumer group.")
    .arguments("key=key#0 group");

static HELP: Spec = Spec::help(STREAM, help);

static SETID: Spec = Spec::of(STREAM, "setid", AtLeast(5), set_id)
    .on_keys(Flags::WRITE, &[(Keys::At(2), Access::UPDATE)])
    .also(Flags::ELEMENTWISE)
    .summary("Sets the last ID that a group has read.")
    .arguments(
        "key=key#0 group id-selector( id | new-id=token`$` ) \
             entriesread\"entries-read\"=integer`ENTRIESREAD`?",
    );

/// The options after the id.
#[derive(Debug, Clone, Copy, Default)]
struct Options {
    makes_stream: bool,
    entries_read: Option<u64>,
}

impl Options {
    fn parse(args: Args<'_>, creates: bool) -> Outcome<Options> {
        let mut options = Options::default();
        let mut at = 5;
        while at < args.len() {
            if creates && args.is(at, "MKSTREAM") {
                options.makes_stream = true;
                at += 1;
            } else if args.is(at, "ENTRIESREAD") && at + 1 < args.len() {
                options.entries_read = match args.int(at + 1)? {
                    ..-1 => return Err(CommandError::text("ERR value for ENTRIESREAD must be positive or -1")),
                    read => u64::try_from(read).ok(),
                };
                at += 2;
            } else {
                return Err(wrong_arguments("XGROUP", args));
            }
        }
        Ok(options)
    }
}

/// The error for a subcommand with wrong arguments.
pub(super) fn wrong_arguments(container: &str, args: Args<'_>) -> CommandError {
    let name = &args.at(1)[..args.at(1).len().min(128)];
    let head = b"ERR unknown subcommand or wrong number of arguments for '";
    CommandError::Bytes([head, name, b"'. Try ", container.as_bytes(), b" HELP."].concat())
}

/// The error for a missing stream.
const KEY_REQUIRED: CommandError = CommandError::text(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
     option to create an empty stream automatically.",
);

/// Parses the last id that a group has read. `$` is the last id of the stream; `parse` reads any other text.
fn position(text: &[u8], stream: Option<&Stream>, parse: impl FnOnce(&[u8]) -> Outcome<StreamId>) -> Outcome<StreamId> {
    match text {
        b"$" => Ok(stream.map_or(StreamId::MIN, |stream| stream.last_id)),
        text => parse(text),
    }
}

fn create(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(2);
    let name = args.at(3);
    let options = Options::parse(args, true)?;
    let stream = as_stream(cx.keys.find(cx.db, key))?;
    if stream.is_none() && !options.makes_stream {
        return Err(KEY_REQUIRED);
    }
    let is_there = stream.is_some();
    let group = Group::new(position(args.at(4), stream, ids::strict)?, options.entries_read);
    if !is_there {
        cx.keys.insert_value(cx.db, key, Value::Stream(Box::default()));
    }
    let added = with_stream(cx, key, |stream, _| stream.add_group(name, group))?;
    if added != Some(true) {
        return Err(CommandError::text("BUSYGROUP Consumer Group name already exists"));
    }
    cx.changed(1);
    cx.notify(Class::STREAM, "xgroup-create", key);
    cx.reply.ok();
    Ok(())
}

/// Fails if the stream or the group doesn't exist.
fn check(cx: &mut Exec<'_, '_>, key: &[u8], group: &[u8]) -> Outcome {
    let stream = as_stream(cx.keys.find(cx.db, key))?.ok_or(KEY_REQUIRED)?;
    stream.group(group).map(drop).ok_or_else(|| no_such_group(key, group))
}

fn set_id(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(2);
    let name = args.at(3);
    let options = Options::parse(args, false)?;
    check(cx, key, name)?;
    let stream = as_stream(cx.keys.peek(cx.db, key))?;
    // Unlike CREATE, SETID accepts - and + as ids.
    let last_id = position(args.at(4), stream, |text| ids::bound(text, 0))?;
    with_group(cx, key, name, |group| {
        group.last_id = last_id;
        group.entries_read = options.entries_read;
    })?;
    cx.changed(1);
    cx.notify(Class::STREAM, "xgroup-setid", key);
    cx.reply.ok();
    Ok(())
}

fn destroy(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(2);
    let name = args.at(3);
    as_stream(cx.keys.find(cx.db, key))?.ok_or(KEY_REQUIRED)?;
    let removed = with_stream(cx, key, |stream, _| stream.remove_group(name))?.flatten().is_some();
    if removed {
        // Wakes the clients that are blocked on the group, which then get an error.
        cx.keys.signal(cx.db, key);
        cx.changed(1);
        cx.notify(Class::STREAM, "xgroup-destroy", key);
    }
    cx.reply.int(removed.into());
    Ok(())
}

fn create_consumer(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let reader = Reader { key: args.at(2), group: args.at(3), consumer: args.at(4) };
    check(cx, reader.key, reader.group)?;
    let now = cx.now.0;
    let made = with_group(cx, reader.key, reader.group, |group| {
        let is_new = group.find_consumer(reader.consumer).is_none();
        if is_new {
            group.add_consumer(reader.consumer, now);
        }
        is_new
    })?;
    let made = made == Some(true);
    if made {
        reader.tell_made(cx);
    }
    cx.reply.int(made.into());
    Ok(())
}

fn delete_consumer(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(2);
    let name = args.at(3);
    check(cx, key, name)?;
    let removed = with_group(cx, key, name, |group| group.remove_consumer(args.at(4)))?.flatten();
    if removed.is_some() {
        cx.changed(1);
        cx.notify(Class::STREAM, "xgroup-delconsumer", key);
    }
    cx.reply.count(removed.unwrap_or(0));
    Ok(())
}

fn help(cx: &mut Exec<'_, '_>, _: Args<'_>) -> Outcome {
    cx.help(&[
        "XGROUP <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "CREATE <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <entries-read>]",
        "    Create a group that has read the entries up to <id>. <entries-read> is their number.",
        "    MKSTREAM creates an empty stream if the key does not exist.",
        "CREATECONSUMER <key> <group> <consumer>",
        "    Create a consumer in the group.",
        "DELCONSUMER <key> <group> <consumer>",
        "    Remove a consumer from the group, with its pending entries.",
        "DESTROY <key> <group>",
        "    Remove the group.",
        "SETID <key> <group> <id|$> [ENTRIESREAD <entries-read>]",
        "    Set the last ID that the group has read, and the number of entries read.",
        "HELP",
        "    Print this help.",
    ])
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn groups_and_consumers_come_and_go() {
        let mut bench = Bench::new();
        let required = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
                        the MKSTREAM option to create an empty stream automatically.";
        for line in ["XGROUP CREATE s g $", "XGROUP SETID s g 0", "XGROUP DESTROY s g", "XGROUP DELCONSUMER s g c"] {
            bench.check(line, required);
        }
        bench.check("XGROUP CREATE s g $ MKSTREAM", "OK").propagates("XGROUP CREATE s g $ MKSTREAM");
        bench.notifies("xgroup-create s").check("XLEN s", "0");
        bench.check("XGROUP CREATECONSUMER s g alice", "1").notifies("xgroup-createconsumer s");
        bench.check("XGROUP CREATECONSUMER s g alice", "0").propagates("");
        bench.check("XADD s 1-1 a b", "1-1").check("XREADGROUP GROUP g alice STREAMS s >", "[[s [[1-1 [a b]]]]]");
        bench.check("XGROUP SETID s g 0 ENTRIESREAD 0", "OK").notifies("xgroup-setid s");
        bench.check("XGROUP DELCONSUMER s g alice", "1").notifies("xgroup-delconsumer s");
        bench.check("XGROUP DELCONSUMER s g alice", "0").propagates("");
        bench.script(
            "XPENDING s g => [0 nil nil nil]
             XGROUP CREATE s g 0 => BUSYGROUP Consumer Group name already exists
             XGROUP CREATE s h - => ERR Invalid stream ID specified as stream command argument
             XGROUP SETID s g + => OK
             XGROUP SETID s g - => OK
             XGROUP CREATE s h x => ERR Invalid stream ID specified as stream command argument
             XGROUP CREATE s h 0 FOO => ERR unknown subcommand or wrong number of arguments for 'CREATE'. Try XGROUP HELP.
             XGROUP SETID s g 0 MKSTREAM => ERR unknown subcommand or wrong number of arguments for 'SETID'. Try XGROUP HELP.
             XGROUP SETID s g 0 ENTRIESREAD -2 => ERR value for ENTRIESREAD must be positive or -1
             XGROUP SETID s none 0 => NOGROUP No such consumer group 'none' for key name 's'
             XGROUP CREATECONSUMER s none c => NOGROUP No such consumer group 'none' for key name 's'
             SET str v => OK
             XGROUP CREATE str g 0 => WRONGTYPE Operation against a key holding the wrong kind of value",
        );
        bench.check("XGROUP DESTROY s g", "1").notifies("xgroup-destroy s").check("XGROUP DESTROY s g", "0");
        bench.propagates("");
    }
}
