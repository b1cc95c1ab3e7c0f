//! SLOWLOG and COMMANDLOG: commands that took longer than `slowlog-log-slower-than`.

use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::Server;
use quorate_commands::{Args, CommandError, Flags, Outcome};

use crate::admin::declaration::{ANY_STATE, Declaration, TO_ALL_NODES, command, container, help};
use crate::admin::reply::Compound;
use crate::data::request::call::Cx;
use crate::data::request::dispatch::bad_subcommand;
use crate::data::scripts::BusyScript;
use crate::data::stats::slowlog::Entry;

const ASKING: Flags = Flags::ADMIN.and(ANY_STATE);

pub(super) static COMMANDS: &[Declaration] = &[
    container(Server, "slowlog", SUBCOMMANDS).about("2.2.12", "A container for slow log commands."),
    // Valkey's command for several logs, of which SLOWLOG shows one.
    container(Server, "commandlog", COMMANDLOG_SUBCOMMANDS)
        .about("8.1.0", "A container for commands on logs of expensive commands."),
];

static SUBCOMMANDS: &[Declaration] = &[
    command(Server, "get", AtLeast(2), ASKING, get)
        .about("2.2.12", "Lists slow commands, the latest first.")
        .arguments("count=integer?")
        .tips(&["request_policy:all_nodes", "nondeterministic_output"]),
    help(Server, "6.2.0", |cx, _| cx.help(HELP)),
    command(Server, "len", Exactly(2), ASKING, len)
        .about("2.2.12", "Returns the number of entries in the slow log.")
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"]),
    command(Server, "reset", Exactly(2), ASKING, reset)
        .about("2.2.12", "Removes all entries of the slow log.")
        .tips(TO_ALL_NODES),
    command(Server, "running", Exactly(2), ASKING.and(Flags::ALLOW_BUSY), running)
        .about("7.2.4", "Lists the busy scripts, the oldest first.")
        .tips(&["request_policy:all_nodes", "nondeterministic_output"]),
];

static COMMANDLOG_SUBCOMMANDS: &[Declaration] = &[
    command(Server, "get", Exactly(4), ASKING, get_of_kind)
        .about("8.1.0", "Lists slow commands, the latest first.")
        .arguments(
            "count=integer type( slow=token`SLOW` | large-request=token`LARGE-REQUEST` | \
             large-reply=token`LARGE-REPLY` )",
        )
        .tips(&["request_policy:all_nodes", "nondeterministic_output"]),
    help(Server, "8.1.0", |cx, _| cx.help(HELP_OF_KINDS)),
    command(Server, "len", Exactly(3), ASKING, len_of_kind)
        .about("8.1.0", "Returns the number of entries in the slow log.")
        .arguments("type( slow=token`SLOW` | large-request=token`LARGE-REQUEST` | large-reply=token`LARGE-REPLY` )")
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"]),
    command(Server, "reset", Exactly(3), ASKING, reset_of_kind)
        .about("8.1.0", "Removes all entries of the slow log.")
        .arguments("type( slow=token`SLOW` | large-request=token`LARGE-REQUEST` | large-reply=token`LARGE-REPLY` )")
        .tips(TO_ALL_NODES),
];

/// Whether COMMANDLOG names the slow log. Its logs of large requests and replies are always empty.
fn is_slow(name: &[u8]) -> Result<bool, CommandError> {
    match name.to_ascii_lowercase().as_slice() {
        b"slow" => Ok(true),
        b"large-request" | b"large-reply" => Ok(false),
        _ => Err(CommandError::text("ERR type should be one of the following: slow, large-request, large-reply")),
    }
}

/// Parses the maximum number of entries at `index`; -1 means all.
fn most(args: Args<'_>, index: usize) -> Result<usize, CommandError> {
    const INVALID: CommandError = CommandError::text("ERR count should be greater than or equal to -1");
    let count = args.int_within(index, -1, i64::MAX, INVALID).map_err(|_| INVALID)?;
    Ok(usize::try_from(count).unwrap_or(usize::MAX))
}

fn get(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(bad_subcommand(args));
    }
    let most = if args.len() == 3 { most(args, 2)? } else { 10 };
    write(cx, &cx.data.slow_log.latest(&cx.data.config.load(), most))
}

fn get_of_kind(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let most = most(args, 2)?;
    let entries = if is_slow(args.at(3))? { cx.data.slow_log.latest(&cx.data.config.load(), most) } else { Vec::new() };
    write(cx, &entries)
}

fn running(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let entry = |script: BusyScript| Entry::of_running(&script.words, script.since.elapsed(), script.sender);
    write(cx, &Vec::from_iter(cx.data.scripts.busy_scripts().into_iter().map(entry)))
}

fn write(cx: &mut Cx<'_, '_>, entries: &[Entry]) -> Outcome {
    let mut reply = cx.reply();
    reply.array(entries.len());
    for entry in entries {
        reply.array(6);
        reply.int(entry.id as i64);
        reply.int(entry.at.0 / 1000);
        reply.int(i64::try_from(entry.elapsed.as_micros()).unwrap_or(i64::MAX));
        reply.strings(&entry.words);
        reply.bulk(entry.address.as_bytes());
        reply.bulk(&entry.name);
    }
    Ok(())
}

fn len(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    cx.count(cx.data.slow_log.len(&cx.data.config.load()))
}

fn len_of_kind(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let len = if is_slow(args.at(2))? { cx.data.slow_log.len(&cx.data.config.load()) } else { 0 };
    cx.count(len)
}

fn reset(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    cx.data.slow_log.clear();
    cx.ok()
}

fn reset_of_kind(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if is_slow(args.at(2))? { reset(cx, args) } else { cx.ok() }
}

static HELP: &[&str] = &[
    "GET [<count>]",
    "    Return the latest slow commands (default: 10, all: -1). An entry has an ID, the Unix time in seconds,",
    "    the duration in microseconds, the arguments, and the client's address and name.",
    "LEN",
    "    Return the number of entries.",
    "RESET",
    "    Remove all entries.",
    "RUNNING",
    "    Return such an entry for each script that has run for longer than busy-reply-threshold.",
];

static HELP_OF_KINDS: &[&str] = &[
    "GET <count> (SLOW|LARGE-REQUEST|LARGE-REPLY)",
    "    Return the latest entries of a log (all: -1), in the format of SLOWLOG GET.",
    "LEN (SLOW|LARGE-REQUEST|LARGE-REPLY)",
    "    Return the number of entries in a log.",
    "RESET (SLOW|LARGE-REQUEST|LARGE-REPLY)",
    "    Remove all entries of a log.",
];
