//! SLOWLOG and COMMANDLOG: commands that took longer than `slowlog-log-slower-than`.

use quorate_commands::{Args, Arity, CommandError, Flags, Group, Outcome, Run, Spec};

use crate::admin::reply::Compound;
use crate::data::request::call::Cx;
use crate::data::request::call::functions;
use crate::data::request::dispatch::bad_subcommand;
use crate::data::stats::slowlog::Entry;

const ASKING: Flags = Flags::ADMIN.and(Flags::LOADING).and(Flags::STALE);

const fn sub(name: &'static str, arity: Arity, flags: Flags, since: &'static str, summary: &'static str) -> Spec {
    Spec { name, group: Group::Server, arity, flags, since, summary, run: Run::Server, ..Spec::BLANK }
}

const fn get_of(arity: Arity, since: &'static str) -> Spec {
    sub("get", arity, ASKING, since, "Lists slow commands, the latest first.")
        .with_tips(&["request_policy:all_nodes", "nondeterministic_output"])
}

const fn len_of(arity: Arity, since: &'static str) -> Spec {
    sub("len", arity, ASKING, since, "Returns the number of entries in the slow log.").with_tips(&[
        "request_policy:all_nodes",
        "response_policy:agg_sum",
        "nondeterministic_output",
    ])
}

const fn reset_of(arity: Arity, since: &'static str) -> Spec {
    sub("reset", arity, ASKING, since, "Removes all entries of the slow log.")
        .with_tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
}

const fn help_of(since: &'static str) -> Spec {
    sub("help", Arity::Exactly(2), Flags::LOADING.and(Flags::STALE), since, "Explains the subcommands.")
}

static GET: Spec = get_of(Arity::AtLeast(2), "2.2.12");
static LEN: Spec = len_of(Arity::Exactly(2), "2.2.12");
static RESET: Spec = reset_of(Arity::Exactly(2), "2.2.12");
static HELP: Spec = help_of("6.2.0");

const CONTAINER: Spec =
    Spec { group: Group::Server, arity: Arity::AtLeast(2), complexity: "Depends on subcommand.", ..Spec::BLANK };

pub static SLOWLOG: Spec = Spec {
    name: "slowlog",
    subcommands: &[&GET, &HELP, &LEN, &RESET],
    since: "2.2.12",
    summary: "A container for slow log commands.",
    ..CONTAINER
};

static GET_OF_KIND: Spec = get_of(Arity::Exactly(4), "8.1.0");
static LEN_OF_KIND: Spec = len_of(Arity::Exactly(3), "8.1.0");
static RESET_OF_KIND: Spec = reset_of(Arity::Exactly(3), "8.1.0");
static HELP_OF_KINDS: Spec = help_of("8.1.0");

/// Valkey's command for several logs, of which SLOWLOG shows one.
pub static COMMANDLOG: Spec = Spec {
    name: "commandlog",
    subcommands: &[&GET_OF_KIND, &HELP_OF_KINDS, &LEN_OF_KIND, &RESET_OF_KIND],
    since: "8.1.0",
    summary: "A container for commands on logs of expensive commands.",
    ..CONTAINER
};

pub(super) static RUNS: [functions::Entry; 2] = [
    (&SLOWLOG, &[("get", get), ("len", len), ("reset", reset), ("help", help)]),
    (&COMMANDLOG, &[("get", get_of_kind), ("len", len_of_kind), ("reset", reset_of_kind), ("help", help_of_kinds)]),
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
    let len = cx.data.slow_log.len(&cx.data.config.load());
    cx.reply().count(len);
    Ok(())
}

fn len_of_kind(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let len = if is_slow(args.at(2))? { cx.data.slow_log.len(&cx.data.config.load()) } else { 0 };
    cx.reply().count(len);
    Ok(())
}

fn reset(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    cx.data.slow_log.clear();
    cx.ok()
}

fn reset_of_kind(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if is_slow(args.at(2))? { reset(cx, args) } else { cx.ok() }
}

fn help(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    cx.help(&[
        "GET [<count>]",
        "    Return the latest slow commands (default: 10, all: -1). An entry has an ID, the Unix time in seconds,",
        "    the duration in microseconds, the arguments, and the client's address and name.",
        "LEN",
        "    Return the number of entries.",
        "RESET",
        "    Remove all entries.",
    ])
}

fn help_of_kinds(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    cx.help(&[
        "GET <count> (SLOW|LARGE-REQUEST|LARGE-REPLY)",
        "    Return the latest entries of a log (all: -1), in the format of SLOWLOG GET.",
        "LEN (SLOW|LARGE-REQUEST|LARGE-REPLY)",
        "    Return the number of entries in a log.",
        "RESET (SLOW|LARGE-REQUEST|LARGE-REPLY)",
        "    Remove all entries of a log.",
    ])
}
