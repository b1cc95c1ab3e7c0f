//! Runs a command within a transaction or a script that has exclusive access, or that runs on several shards.
//!
//! In a *trial*, the request can still be taken back. Its messages, statistics and lines for MONITOR are held back meanwhile.

use quorate_commands::{Args, Origin, Readers, Split};
use quorate_keyspace::SlotSet;

use crate::data::forward::placement;
use crate::data::push::monitors;
use crate::data::push::tracking;
use crate::data::request::call::{After, Cx, End, Job, gather, gather_effects, run_data, write_error};
use crate::data::request::slow;
use crate::data::request::trial;
use crate::data::stats::Verdict;
use crate::data::table::{Command, DataRun, Runner};

/// Runs a command within the context of another one. Its effects are added to those of the whole.
pub fn run_nested(cx: &mut Cx<'_, '_>, command: &'static Command, args: Args<'_>, origin: Origin, readers: Readers) {
    if cx.local.logs_by_slot
        && let Some(error) = placement::refusal(command, args)
    {
        write_error(cx.out, cx.out.len(), &error, &cx.local.stats);
        return;
    }
    if let Some(remote) = cx.local.remote.clone() {
        remote.run(cx, command, args, origin);
        return;
    }
    if cx.local.trial.is_some() {
        let may_run = trial::try_admit(cx, command, args);
        if !may_run {
            return;
        }
    }
    let started_at = cx.local.ticker.now();
    let verdict = match command.runner {
        Runner::Data(run) => run_on_keys(cx, command, run, args, origin, readers),
        Runner::Server => {
            if let Split::Message { is_sharded } = command.spec.split
                && let Some(trial) = &mut cx.local.trial
            {
                let count = trial.held_back.publish(cx.data, args, is_sharded);
                cx.session.has_published = true;
                cx.reply().count(count);
                Verdict::Done
            } else {
                run_on_server(cx, command, args, origin, readers)
            }
        }
        Runner::Container => unreachable!("a container is resolved to its subcommand before it is queued"),
    };
    let nanos = cx.local.ticker.since(started_at);
    slow::note(cx.data, &cx.session, cx.local, command, args, nanos);
    // The trial leaves `local` for a moment, because its count needs both.
    if let Some(mut trial) = cx.local.trial.take() {
        trial.held_back.count_call(cx.local, command, nanos, verdict);
        if monitors::shows(cx.data, command) {
            trial.held_back.monitor_lines.push(monitors::line(&cx.session, command, args, origin));
        }
        cx.local.trial = Some(trial);
    } else {
        cx.local.count_call(command, nanos, verdict);
        monitors::show(cx.data, &cx.session, command, args, origin);
    }
}

#[inline]
fn run_on_keys(
    cx: &mut Cx<'_, '_>,
    command: &Command,
    run: DataRun,
    args: Args<'_>,
    origin: Origin,
    readers: Readers,
) -> Verdict {
    let db = cx.session.db;
    let local = &mut *cx.local;
    let job =
        Job { spec: command.spec, run, args, db, protocol: cx.session.protocol, origin, output_limit: cx.output_limit };
    let mut view = cx.access.view(SlotSet::None, cx.scope);
    if let Some(trial) = &mut local.trial {
        trial.lend_undo(&mut view, &local.published, db, command, args);
    }
    let end = run_data(&mut view, local, &job, cx.out);
    if cx.session.tracking.is_some() {
        tracking::remember(&mut view, cx.client, &cx.session, command, args);
    }
    match &mut local.trial {
        Some(trial) => {
            trial.take_undo_from(&mut view);
            trial.held_back.change_count += local.effects.dirty();
        }
        None => local.stats.dirty.add(local.effects.dirty() as i64),
    }
    local.effects.restrict(readers, db, args.words());
    gather_effects(&mut view, local, db, args);
    // Waiting clients are served when the whole is in the log, so their commands follow it.
    local.ready_keys.extend(view.take_ready());
    if matches!(end, End::Failed) { Verdict::Failed } else { Verdict::Done }
}

#[inline]
fn run_on_server(
    cx: &mut Cx<'_, '_>,
    command: &'static Command,
    args: Args<'_>,
    origin: Origin,
    readers: Readers,
) -> Verdict {
    let start = cx.out.len();
    let db = cx.session.db;
    cx.local.effects.clear();
    let outer_command = std::mem::replace(&mut cx.command, command);
    let outer_origin = std::mem::replace(&mut cx.origin, origin);
    if command.changes_session && origin != Origin::Script {
        cx.session.durability.has_session_changed = true;
    }
    let outcome = cx.run_function(args);
    cx.command = outer_command;
    cx.origin = outer_origin;
    if let Err(error) = &outcome {
        write_error(cx.out, start, error, &cx.local.stats);
    }
    let after = std::mem::take(&mut cx.local.after_command);
    let has_failed = after == After::Failed || outcome.is_err();
    cx.local.stats.dirty.add(cx.local.effects.dirty() as i64);
    cx.local.effects.restrict(readers, db, args.words());
    gather(cx.local, db, args);
    if has_failed { Verdict::Failed } else { Verdict::Done }
}
