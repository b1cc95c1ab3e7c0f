//! EVAL, EVALSHA and SCRIPT: run and manage scripts.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::Scripting;
use quorate_commands::{Access as KeyAccess, Args, CommandError, Flags, Keys as KeySpec, Origin, Outcome, Special};
use quorate_keyspace::SlotSet;
use quorate_scripting::{Call, Flags as Declared, Outcome as End, ScriptId};

use crate::admin::declaration::{Declaration, TO_ALL_NODES, command, container, help};
use crate::admin::reply::error;
use crate::admin::shared_settings::require_node;
use crate::data::request::blocked;
use crate::data::request::call::functions::ServerRun;
use crate::data::request::call::{Access, After, Cx, log_total_effects, log_total_effects_in};
use crate::data::request::gates::PRIMARY_DOWN;
use crate::data::request::receipts;
use crate::data::request::reply_room;
use crate::data::request::script_host::{Keys, Rules, ScriptHost};
use crate::data::request::trial;
pub(super) use crate::data::scripts::Program;
use crate::data::scripts::cache::Retention;
use crate::data::scripts::functions::options;
use crate::data::scripts::{Interpreter, Kill, Kind};
use crate::data::state::Data;
use crate::data::txn::intents;
use crate::data::waiters;

const RUNNING: Flags =
    Flags::SCRIPT.and(Flags::NO_SCRIPT).and(Flags::STALE).and(Flags::SKIP_MONITOR).and(Flags::MOVABLE_KEYS);

/// A command that runs a script or a function.
pub(super) const fn running(name: &'static str, reads_only: bool, special: Special, run: ServerRun) -> Declaration {
    const KEYS: KeySpec = KeySpec::Counted { count_at: 2 };
    let flags = RUNNING.and(if reads_only { Flags::READONLY } else { Flags::MAY_REPLICATE });
    command(Scripting, name, AtLeast(3), flags, run)
        .complexity("Depends on the script.")
        .keys(if reads_only { &[(KEYS, KeyAccess::READ)] } else { &[(KEYS, KeyAccess::READ_UPDATE)] })
        .special(special)
}

pub(super) static COMMANDS: &[Declaration] = &[
    running("eval", false, Special::Eval, eval)
        .about("2.6.0", "Runs a script.")
        .arguments("script numkeys=integer key=key#0?* arg?*"),
    running("eval_ro", true, Special::Eval, eval)
        .about("7.0.0", "Runs a read-only script.")
        .arguments("script numkeys=integer key=key#0?* arg?*"),
    running("evalsha", false, Special::EvalSha, evalsha)
        .about("2.6.0", "Runs a loaded script by its SHA-1 digest.")
        .arguments("sha1 numkeys=integer key=key#0?* arg?*"),
    running("evalsha_ro", true, Special::EvalSha, evalsha)
        .about("7.0.0", "Runs a loaded read-only script by its SHA-1 digest.")
        .arguments("sha1 numkeys=integer key=key#0?* arg?*"),
    container(Scripting, "script", SUBCOMMANDS).about("2.6.0", "A container for commands on scripts."),
];

static SUBCOMMANDS: &[Declaration] = &[
    command(Scripting, "debug", Exactly(3), Flags::NO_SCRIPT, debug)
        .about("3.2.0", "Does nothing, because there is no debugger.")
        .arguments("mode( yes=token`YES` | sync=token`SYNC` | no=token`NO` )"),
    command(Scripting, "exists", AtLeast(3), Flags::NO_SCRIPT, exists)
        .about("2.6.0", "Checks which scripts are loaded.")
        .arguments("sha1*")
        .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"])
        .special(Special::ScriptExists),
    command(Scripting, "flush", AtLeast(2), Flags::NO_SCRIPT, flush)
        .about("2.6.0", "Removes all scripts.")
        .arguments("flush-type@6.2.0?( async=token`ASYNC` | sync=token`SYNC` )")
        .tips(TO_ALL_NODES),
    help(Scripting, "5.0.0", |cx, _| cx.help(HELP)),
    command(Scripting, "kill", Exactly(2), Flags::NO_SCRIPT.and(Flags::ALLOW_BUSY), kill)
        .about("2.6.0", "Kills running scripts that have not written data.")
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"]),
    command(Scripting, "load", Exactly(3), Flags::NO_SCRIPT.and(Flags::STALE), load)
        .about("2.6.0", "Loads a script without running it.")
        .arguments("script")
        .tips(TO_ALL_NODES)
        .special(Special::ScriptLoad),
    command(Scripting, "show", Exactly(3), Flags::NO_SCRIPT.and(Flags::STALE), show)
        .about("8.0.0", "Returns the source of a script.")
        .arguments("sha1"),
];

const NO_SCRIPT: CommandError = CommandError::text("NOSCRIPT No matching script. Please use EVAL.");

/// Checks the number of keys among the arguments.
pub(super) fn check_key_count(count: i64, args: Args<'_>) -> Result<usize, CommandError> {
    let count = usize::try_from(count).map_err(|_| CommandError::text("ERR Number of keys can't be negative"))?;
    if count > args.len() - 3 {
        return Err(CommandError::text("ERR Number of keys can't be greater than number of args"));
    }
    Ok(count)
}

fn eval(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let keys = check_key_count(args.int(2)?, args)?;
    // Primaries before Redis 7 may go on with EVALSHA, and never learn that we have evicted a script.
    let retention = if cx.origin == Origin::Replication { Retention::Pinned } else { Retention::Evictable };
    with_interpreter(cx, |cx, interpreter| {
        let id = interpreter.load(&cx.data.scripts, args.at(1), retention).map_err(error)?;
        run(cx, interpreter, &Program::Script(id), args, keys)
    })
}

fn evalsha(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    // Text that can't be a script's ID needs no further checks.
    let id = ScriptId::parse(args.at(1)).ok_or(NO_SCRIPT)?;
    let keys = check_key_count(args.int(2)?, args)?;
    with_interpreter(cx, |cx, interpreter| {
        if !interpreter.find(&cx.data.scripts, &id) {
            return Err(NO_SCRIPT);
        }
        run(cx, interpreter, &Program::Script(id), args, keys)
    })
}

/// Calls `work` with the thread's interpreter, which is created at its first use.
pub(super) fn with_interpreter(
    cx: &mut Cx<'_, '_>,
    work: impl FnOnce(&mut Cx<'_, '_>, &mut Interpreter) -> Outcome,
) -> Outcome {
    let mut interpreter = match cx.local.interpreter.take() {
        Some(interpreter) => interpreter,
        None => Box::new(Interpreter::new(&cx.data.scripts, options(&cx.data.config.load()))),
    };
    interpreter.follow_version(cx.local.published.reported_version.numbers());
    let outcome = work(cx, &mut interpreter);
    cx.local.interpreter = Some(interpreter);
    outcome
}

/// The error if the script's own flags forbid to run it here and now.
fn refused_by(cx: &Cx<'_, '_>, reads_only: bool, flags: Option<Declared>) -> Option<CommandError> {
    if reads_only && flags.is_some_and(|flags| !flags.no_writes) {
        return Some(CommandError::text("ERR Can not execute a script with write flag using *_ro command."));
    }
    if flags.is_some_and(|flags| flags.no_cluster) && cx.data.is_clustered && !cx.local.logs_by_slot {
        return Some(CommandError::text("ERR Can not run script on cluster, 'no-cluster' flag is set."));
    }
    if cx.local.published.refuses_stale() && !flags.is_some_and(|flags| flags.allow_stale) {
        return Some(PRIMARY_DOWN);
    }
    None
}

fn rules_of(flags: Option<Declared>, reads_only: bool) -> Rules {
    Rules {
        read_only: reads_only || flags.is_some_and(|flags| flags.no_writes),
        allow_oom: flags.is_some_and(|flags| flags.allow_oom),
        // Scripts without flags may use keys of several slots, as they always could.
        single_slot: flags.is_some_and(|flags| !flags.allow_cross_slot_keys),
    }
}

/// Runs a script or function that was found, and writes the reply.
pub(super) fn run(
    cx: &mut Cx<'_, '_>,
    interpreter: &mut Interpreter,
    program: &Program,
    args: Args<'_>,
    keys: usize,
) -> Outcome {
    let id = program.id();
    let flags = interpreter.declared(program);
    let reads_only = cx.command.spec.flags.has(Flags::READONLY);
    if let Some(error) = refused_by(cx, reads_only, flags) {
        return Err(error);
    }
    let is_loner = interpreter.is_loner(&id);
    match cx.access {
        Access::Active(_) if is_loner => {
            cx.local.after_command = After::Again;
            return Ok(());
        }
        Access::Exclusive(_) if cx.origin == Origin::Client => {
            trial::begin(cx);
            trial::try_admit(cx, cx.command, args);
        }
        _ => {}
    }
    let (keys, argv) = args.from(3).split_at(keys);
    let declared = SlotSet::of_keys(keys.iter().copied());
    let rules = rules_of(flags, reads_only);
    // A script may change these for itself.
    let db = cx.session.db;
    let protocol = cx.session.protocol;
    let call = Call { keys, argv, protocol, reply_limit: cx.output_limit.saturating_sub(cx.out.len()) };
    if cx.origin == Origin::Client {
        cx.local.total_effects.clear();
    }
    let mut reply = std::mem::take(&mut cx.local.script_reply);
    interpreter.run.begin(program.kind());
    let command = cx.command;
    let origin = cx.origin;
    let Some(mut host) = ScriptHost::new(cx, args, declared, rules, Arc::clone(&interpreter.run)) else {
        interpreter.end(&cx.data.memory, &mut cx.local.meter, &cx.data.trackers);
        cx.local.script_reply = reply;
        return Err(cx.data.scripts.busy_error());
    };
    if host.postpone_if_locked() {
        host.session.protocol = protocol;
        drop(host);
        interpreter.end(&cx.data.memory, &mut cx.local.meter, &cx.data.trackers);
        cx.local.script_reply = reply;
        cx.local.after_command = After::Again;
        return Ok(());
    }
    host.show_to_monitors(command, args, origin);
    if matches!(host.keys, Keys::Held(_)) {
        host.local.mute_without_log(host.data);
    }
    let end = interpreter.execute(program, &call, &mut host, &mut reply);
    host.local.unmute();
    host.session.db = db;
    host.session.protocol = protocol;
    let outcome = finish(host, &reply, is_loner.then_some(&id), interpreter);
    interpreter.end(&cx.data.memory, &mut cx.local.meter, &cx.data.trackers);
    conclude(cx, interpreter, id, outcome, (end, &reply));
    reply.clear();
    reply.shrink_to(64 << 10);
    cx.local.script_reply = reply;
    Ok(())
}

/// Answers for a script that is done, or arranges for its next run.
fn conclude(
    cx: &mut Cx<'_, '_>,
    interpreter: &mut Interpreter,
    id: ScriptId,
    outcome: Finished,
    (end, reply): (End, &[u8]),
) {
    match outcome {
        Finished::Again { spans: true } => {
            intents::coordinate(&mut cx.session);
            cx.local.after_command = After::Again;
        }
        Finished::Again { spans: false } => {
            interpreter.note_loner(id);
            cx.local.after_command = After::Again;
        }
        Finished::LacksRoom => {
            reply_room::ask_for_more(&cx.local.published, &mut cx.session);
            cx.local.after_command = After::Again;
        }
        Finished::Done { .. } if cx.origin == Origin::Client && !trial::end(cx) => {}
        Finished::Done { later } => {
            answer(cx, end, reply);
            if !later.is_empty() {
                blocked::serve_later(cx.data, cx.local, cx.access.reborrow(), cx.scope, later);
            }
            cx.local.effects.clear();
        }
    }
}

enum Finished {
    /// The script's changes were undone. It has to run again, with exclusive access or on several shards.
    Again { spans: bool },
    /// The same, when it has more room for the replies of its commands.
    LacksRoom,
    /// The script is done. These clients wait for keys that it has changed, in slots that it did not lock.
    Done { later: Vec<waiters::Late> },
}

/// Ends a script while its slots are still locked. Its effects are logged as one transaction, or undone.
fn finish(
    mut host: ScriptHost<'_, '_>,
    reply: &[u8],
    loner: Option<&ScriptId>,
    interpreter: &mut Interpreter,
) -> Finished {
    if host.state.must_run_again {
        host.take_back();
        let spans = host.state.spans_shards;
        return if host.state.lacks_room { Finished::LacksRoom } else { Finished::Again { spans } };
    }
    if host.state.is_aborted {
        host.take_back();
        return Finished::Done { later: Vec::new() };
    }
    if let Some(id) = loner
        && host.state.is_harmless
    {
        interpreter.note_harmless(id);
    }
    host.record_messages();
    // Messages wait for the log as it is when they are sent, so the effects come first.
    if let Keys::Held(view) = &mut host.keys {
        view.keep_changes();
        receipts::prepare_total(&mut host.session, host.local, reply);
        log_total_effects_in(host.data, host.local, view.locked_slots());
    }
    host.reveal_held_back();
    let ScriptHost { data, local, keys, .. } = host;
    match keys {
        Keys::Held(mut view) => Finished::Done { later: blocked::serve(data, local, &mut view) },
        Keys::Exclusive(_) | Keys::Remote => Finished::Done { later: Vec::new() },
    }
}

/// Writes the reply.
fn answer(cx: &mut Cx<'_, '_>, end: End, reply: &[u8]) {
    cx.reply().raw(reply);
    if let End::Error { counted } = end {
        cx.local.after_command = After::Failed;
        let is_void = cx.local.trial.as_ref().is_some_and(|trial| trial.is_stopped())
            || cx.local.remote.as_ref().is_some_and(|remote| remote.is_over());
        if !counted && !is_void {
            let text = reply.strip_prefix(b"-").unwrap_or(reply);
            cx.local.stats.error(text.strip_suffix(b"\r\n").unwrap_or(text));
        }
    }
    // A script that ran with exclusive access is logged here. Within a transaction, the transaction does this.
    if cx.origin == Origin::Client && matches!(cx.access, Access::Exclusive(_)) {
        receipts::prepare_total(&mut cx.session, cx.local, reply);
        log_total_effects(cx.data, cx.local);
    }
}

fn load(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    with_interpreter(cx, |cx, interpreter| {
        let id = interpreter.load(&cx.data.scripts, args.at(2), Retention::Pinned).map_err(error)?;
        cx.bulk(&id.hex())
    })
}

fn exists(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let found: Vec<bool> =
        args.from(2).iter().map(|name| ScriptId::parse(name).is_some_and(|id| cx.data.scripts.exists(&id))).collect();
    let mut reply = cx.reply();
    reply.array(found.len());
    for found in found {
        reply.int(i64::from(found));
    }
    Ok(())
}

fn show(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let source = ScriptId::parse(args.at(2)).and_then(|id| cx.data.scripts.source(&id));
    let source = source.ok_or(CommandError::text("NOSCRIPT No matching script."))?;
    cx.bulk(&source)
}

/// GATEWAY SCRIPTS; `data/forward/scripts.rs` has the other end.
pub(super) fn share(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    require_node(cx)?;
    let count = usize::try_from(args.int(2)?).map_err(|_| CommandError::Syntax)?;
    let (digests, sources) = args.from(3).split_at_checked(count).ok_or(CommandError::Syntax)?;
    let ids = BTreeSet::from_iter(digests.iter().map(|digest| digest.to_ascii_lowercase()));
    let found = Vec::from_iter(ids.iter().filter_map(|id| cx.data.scripts.source(&ScriptId::parse(id)?)));
    for source in sources {
        cx.data.scripts.remember(source);
    }
    let mut reply = cx.reply();
    reply.array(found.len());
    for source in &found {
        reply.bulk(source);
    }
    Ok(())
}

fn flush(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if !(args.len() == 2 || args.len() == 3 && (args.is(2, "SYNC") || args.is(2, "ASYNC"))) {
        return Err(CommandError::text("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
    }
    cx.data.scripts.flush();
    cx.ok()
}

fn kill(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    end(cx.data, Kind::Script)?;
    cx.ok()
}

/// Ends the scripts of this kind that may be ended.
pub fn end(data: &Data, kind: Kind) -> Outcome {
    match data.scripts.kill(kind) {
        Kill::Done => Ok(()),
        Kill::NoneRuns => Err(CommandError::text("NOTBUSY No scripts in execution right now.")),
        Kill::OtherKind => Err(data.scripts.busy_error()),
        Kill::Unkillable => Err(CommandError::text(
            "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait the \
             script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.",
        )),
    }
}

fn debug(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if args.is(2, "YES") || args.is(2, "SYNC") {
        crate::os::log::warning("SCRIPT DEBUG has no effect: there is no debugger, so scripts run without stops");
    } else if !args.is(2, "NO") {
        return Err(CommandError::text("ERR Use SCRIPT DEBUG YES/SYNC/NO"));
    }
    cx.ok()
}

static HELP: &[&str] = &[
    "DEBUG (YES|SYNC|NO)",
    "    Do nothing, because there is no debugger.",
    "EXISTS <sha1> [<sha1> ...]",
    "    Check which of these scripts are loaded.",
    "FLUSH [ASYNC|SYNC]",
    "    Remove all scripts.",
    "KILL",
    "    Kill running scripts that have not written data.",
    "LOAD <script>",
    "    Load a script without running it.",
    "SHOW <sha1>",
    "    Return the source of a script.",
];
