//! Runs a command within a transaction or a script that has exclusive access.

use quorate_commands::{Args, Origin, Readers};
use quorate_keyspace::SlotSet;

use crate::data::forward::placement;
use crate::data::push::monitors;
use crate::data::push::tracking;
use crate::data::request::call::{After, Cx, End, Job, gather, gather_effects, run_data, write_error};
use crate::data::request::table::{Command, Runner};
use crate::data::stats::Verdict;
use crate::data::stats::slowlog;

/// Runs a command within the context of another one, with exclusive access. Its effects are added to those of the
/// whole.
pub fn run_nested(cx: &mut Cx<'_, '_>, command: &'static Command, args: Args<'_>, origin: Origin, readers: Readers) {
    if cx.local.by_slot
        && let Some(error) = placement::refusal(command, args)
    {
        return write_error(cx.out, cx.out.len(), &error, &cx.local.stats);
    }
    if let Some(stage) = cx.local.stage.clone() {
        return stage.run(cx, command, args, origin);
    }
    let started = cx.local.ticker.now();
    let db = cx.session.db;
    let mut verdict = Verdict::Done;
    match command.runner {
        Runner::Data(run) => {
            let job = Job { spec: command.spec, run, args, db, protocol: cx.session.protocol, origin, limit: cx.limit };
            let mut view = cx.access.view(SlotSet::None, cx.scope);
            if matches!(run_data(&mut view, cx.local, &job, cx.out), End::Failed) {
                verdict = Verdict::Failed;
            }
            if cx.session.tracking.is_some() {
                tracking::remember(&mut view, cx.client, &cx.session, command, args);
            }
            cx.local.stats.dirty.add(cx.local.effects.dirty() as i64);
            cx.local.effects.restrict(readers, db, args.words());
            gather_effects(&mut view, cx.local, db, args);
            // Waiting clients are served when the whole is in the log, so their commands follow it.
            cx.local.ready.extend(view.take_ready());
        }
        Runner::Server(run) => {
            let start = cx.out.len();
            cx.local.effects.clear();
            let outer = (std::mem::replace(&mut cx.command, command), std::mem::replace(&mut cx.origin, origin));
            cx.session.has_changed |= command.changes_session && origin != Origin::Script;
            let outcome = run(cx, args);
            (cx.command, cx.origin) = outer;
            if let Err(error) = outcome {
                write_error(cx.out, start, &error, &cx.local.stats);
                verdict = Verdict::Failed;
            }
            if std::mem::take(&mut cx.local.after) == After::Failed {
                verdict = Verdict::Failed;
            }
            cx.local.stats.dirty.add(cx.local.effects.dirty() as i64);
            cx.local.effects.restrict(readers, db, args.words());
            gather(cx.local, db, args);
        }
        Runner::Container => unreachable!("a container is resolved to its subcommand before it is queued"),
    }
    let elapsed = cx.local.ticker.since(started);
    cx.local.called(command, elapsed, verdict);
    slowlog::note(cx.data, &cx.session, cx.local, command, args, elapsed);
    monitors::show(cx.data, &cx.session, command, args, origin);
}
