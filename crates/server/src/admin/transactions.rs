//! MULTI, EXEC, DISCARD, WATCH and UNWATCH: run several commands as one.
//!
//! EXEC locks the slots of all its commands, so no client sees a partial result. If one of them is not a data command,
//! EXEC runs with exclusive access.

use quorate_acl::Context;
use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::Transactions;
use quorate_commands::{Access as KeyAccess, Args, CommandError, Flags, Keys, Origin, Outcome, Special};
use quorate_keyspace::{KeyView, Slot, SlotSet};
use smallvec::SmallVec;

use crate::admin::declaration::{ANY_STATE, Declaration, command};
use crate::data::clients::client::{Client, Session, Watch, WatchedKey};
use crate::data::clients::transaction::{Queued, Transaction};
use crate::data::push::monitors;
use crate::data::push::tracking;
use crate::data::request::blocked;
use crate::data::request::call::{
    After, Cx, End, Job, Local, gather_effects, log_notices, log_total_effects, log_total_effects_in, run_data,
    write_error,
};
use crate::data::request::guard;
use crate::data::request::nested::run_nested;
use crate::data::request::receipts;
use crate::data::request::shares;
use crate::data::request::slow;
use crate::data::request::trial;
use crate::data::state::Data;
use crate::data::stats::Verdict;
use crate::data::stats::slot_load::TransactionLoad;
use crate::data::table::{Command, Runner};
use crate::data::txn::intents;

const BASE: Flags = Flags::NO_SCRIPT.and(ANY_STATE).and(Flags::FAST).and(Flags::ALLOW_BUSY);

pub(super) static COMMANDS: &[Declaration] = &[
    command(Transactions, "multi", Exactly(1), BASE, multi)
        .about("1.2.0", "Begins a transaction.")
        .special(Special::Multi),
    command(Transactions, "exec", Exactly(1), Flags::NO_SCRIPT.and(ANY_STATE).and(Flags::SKIP_SLOWLOG), exec)
        .about("1.2.0", "Runs the queued commands of a transaction.")
        .complexity("Depends on the queued commands.")
        .special(Special::Exec),
    command(Transactions, "discard", Exactly(1), BASE, discard)
        .about("2.0.0", "Drops the queued commands of a transaction.")
        .complexity("O(N) in the number of queued commands.")
        .special(Special::Discard),
    command(Transactions, "watch", AtLeast(2), BASE, watch)
        .about("2.2.0", "Cancels the next transaction if one of the keys changes before EXEC.")
        .arguments("key=key#0*")
        .complexity("O(1) for every key.")
        .keys(&[(Keys::Span { first: 1, last: -1, step: 1 }, KeyAccess::LOOK)])
        .special(Special::Watch),
    command(Transactions, "unwatch", Exactly(1), BASE.and(Flags::NO_EFFECT), unwatch)
        .about("2.2.0", "Forgets all watched keys.")
        .special(Special::Unwatch),
];

fn multi(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    if cx.session.transaction.is_some() {
        return Err(CommandError::text("ERR MULTI calls can not be nested"));
    }
    cx.session.transaction = Some(Box::<Transaction>::default());
    cx.ok()
}

fn discard(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    if cx.session.transaction.take().is_none() {
        return Err(CommandError::text("ERR DISCARD without MULTI"));
    }
    forget_watched(cx);
    cx.ok()
}

fn watch(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if cx.session.transaction.is_some() {
        return Err(CommandError::text("ERR WATCH inside MULTI is not allowed"));
    }
    let db = cx.session.db;
    let slots = SlotSet::of_keys(args.from(1).iter().copied());
    let busy = || cx.data.scripts.is_busy();
    let Some(mut view) = cx.access.view_unless(slots, cx.scope, busy) else {
        return Err(cx.data.scripts.busy_error());
    };
    // A draft may have changed the keys already, and its commit would not tell a later watch.
    if intents::postpones(cx.data, &cx.local.published, cx.client, &mut cx.session, || view.held_slots()) {
        cx.local.after_command = After::Again;
        return Ok(());
    }
    let watch = cx.session.watch.get_or_insert_default();
    for key in args.from(1) {
        if view.is_watched_by(db, key, &watch.changed_flag) {
            continue;
        }
        // An expired key is removed now, if this server may do that. Its removal must not count as a later change.
        view.settle(db, key);
        // If an expired key remains, its removal does not count as a change either.
        let expired = view.peek_raw(db, key).is_some() && view.peek(db, key).is_none();
        view.watch(db, key, &watch.changed_flag);
        watch.keys.push(WatchedKey { db, key: (*key).into(), was_expired: expired });
        watch.key_bytes += key.len();
    }
    if view.has_notices() {
        log_notices(cx.data, &mut view, cx.local);
    }
    drop(view);
    cx.ok()
}

fn unwatch(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    forget_watched(cx);
    cx.ok()
}

/// Ends the watching of all keys by this client.
pub fn forget_watched(cx: &mut Cx<'_, '_>) {
    if let Some(watch) = cx.session.watch.take() {
        crate::data::request::dispatch::unwatch(&watch, &mut cx.access, cx.scope);
    }
}

/// Sentinels promote a server with such a transaction. They give it replicas only after the reply, so that can't wait for any.
fn only_changes_role(queue: &[Queued]) -> bool {
    queue.iter().all(|queued| !queued.command.shows_data)
        && queue.iter().any(|queued| queued.command.spec.special == Special::ReplicaOf)
}

fn exec(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    // A change of roles must not turn the errors of a refused transaction into an unknown outcome.
    let is_exempt = |transaction: &Transaction| {
        transaction.is_broken || (cx.session.watch.is_none() && only_changes_role(&transaction.queue))
    };
    cx.session.durability.shows_data |= !cx.session.transaction.as_deref().is_some_and(is_exempt);
    let Some(transaction) = cx.session.transaction.take() else {
        return Err(CommandError::text("ERR EXEC without MULTI"));
    };
    if transaction.is_broken {
        forget_watched(cx);
        return Err(CommandError::text("EXECABORT Transaction discarded because of previous errors."));
    }
    let queue = &transaction.queue;
    let plain = queue.iter().all(|queued| matches!(queued.command.runner, Runner::Data(_)));
    if plain {
        exec_plain(cx, queue)
    } else {
        exec_exclusively(cx, queue)
    }
    if cx.local.after_command == After::Again {
        cx.session.transaction = Some(transaction);
    }
    Ok(())
}

fn keys_of(queue: &[Queued]) -> SmallVec<&[u8], 8> {
    let mut keys = SmallVec::new();
    for queued in queue {
        let words = queued.words();
        for index in queued.command.spec.key_indices(Args::new(&words)) {
            keys.push(words[index]);
        }
    }
    keys
}

/// The origin of commands in a transaction.
fn nested(outer: Origin) -> Origin {
    match outer {
        Origin::Replication => Origin::Replication,
        Origin::Client | Origin::Transaction | Origin::Script => Origin::Transaction,
    }
}

/// Runs data commands under one view of all their slots.
fn exec_plain(cx: &mut Cx<'_, '_>, queue: &[Queued]) {
    let watch = cx.session.watch.take();
    let keys = keys_of(queue);
    let watched_keys = watch.iter().flat_map(|watch| &watch.keys).map(|watched| &*watched.key);
    let slots = SlotSet::of_keys(keys.iter().copied().chain(watched_keys));
    let data = cx.data;
    let local = &mut *cx.local;
    let session = &mut *cx.session;
    let gives_up = || matches!(cx.origin, Origin::Client | Origin::Replication) && data.scripts.is_busy();
    let own_scope = shares::scope_of_run(session, cx.scope);
    let Some(mut view) = cx.access.view_unless(slots, own_scope.as_ref().unwrap_or(cx.scope), gives_up) else {
        session.watch = watch;
        return give_way(data, local, cx.origin, cx.out);
    };
    if shares::running_share(session).is_some_and(|id| !data.shares.lock().try_begin_run(data, id)) {
        return cx.out.extend_from_slice(b"-TRYAGAIN\r\n");
    }
    if intents::postpones(data, &local.published, cx.client, session, || view.held_slots()) {
        session.watch = watch;
        local.after_command = After::Again;
        return;
    }
    let is_aborted = end_watch(watch.as_deref(), &mut view);
    if is_aborted {
        drop(view);
        return cx.reply().null_array();
    }
    if keys.spilled() {
        view.prefetch(session.db, keys.iter().copied());
    }
    local.total_effects.clear();
    local.mute_without_log(data);
    let start = cx.out.len();
    let mut load = TransactionLoad::new(start);
    quorate_resp::push_multibulk(cx.out, queue.len());
    for queued in queue {
        let words = queued.words();
        let args = Args::new(&words);
        if let Some(error) = denied(data, cx.client, session, queued.command, args) {
            write_error(cx.out, cx.out.len(), &error, &local.stats);
            continue;
        }
        let job = plain_job(queued, args, session, nested(cx.origin), cx.output_limit);
        let started = local.ticker.now();
        let end = run_data(&mut view, local, &job, cx.out);
        if session.tracking.is_some() {
            tracking::remember(&mut view, cx.client, session, queued.command, args);
        }
        let verdict = if matches!(end, End::Failed) { Verdict::Failed } else { Verdict::Done };
        let elapsed = local.ticker.since(started);
        local.count_call(queued.command, elapsed, verdict);
        if local.published.measures_load {
            local.published.note_load(job.spec, args, load.next(job.spec, args, elapsed, cx.out.len()));
        }
        slow::note(data, session, local, queued.command, args, elapsed);
        monitors::show(data, session, queued.command, args, Origin::Transaction);
        local.stats.dirty.add(local.effects.dirty() as i64);
        gather_effects(&mut view, local, session.db, args);
    }
    local.unmute();
    log_plain(data, local, session, &cx.out[start..], view.locked_slots());
    let later = blocked::serve(data, local, &mut view);
    drop(view);
    if !later.is_empty() {
        blocked::serve_later(data, local, cx.access.reborrow(), cx.scope, later);
    }
    local.effects.clear();
}

fn plain_job<'a>(queued: &Queued, args: Args<'a>, session: &Session, origin: Origin, output_limit: usize) -> Job<'a> {
    let Runner::Data(run) = queued.command.runner else { unreachable!("only plain commands come here") };
    Job { spec: queued.command.spec, run, args, db: session.db, protocol: session.protocol, origin, output_limit }
}

/// Logs the effects of a transaction with its receipt, or with the record of its share. Its slots are still locked.
fn log_plain(data: &Data, local: &mut Local, session: &mut Session, replies: &[u8], slots: &[Slot]) {
    if let Some(id) = shares::running_share(session) {
        shares::log_run(data, local, id, replies, slots);
    } else {
        receipts::prepare_total(session, local, replies);
        log_total_effects_in(data, local, slots);
    }
}

/// Stops watching the keys. Returns whether one of them has changed.
fn end_watch(watch: Option<&Watch>, view: &mut KeyView<'_>) -> bool {
    let Some(watch) = watch else { return false };
    let changed = has_changed(watch, view);
    for WatchedKey { db, key, .. } in &watch.keys {
        view.unwatch(*db, key, &watch.changed_flag);
    }
    changed
}

/// Ends an EXEC whose slots a busy script holds.
fn give_way(data: &Data, local: &mut Local, origin: Origin, out: &mut Vec<u8>) {
    if origin == Origin::Replication {
        // The transaction comes from our primary, so it has to run here too. It is tried again later.
        local.after_command = After::Again;
        return;
    }
    let text = format!("EXECABORT Transaction discarded because of: {}", data.scripts.busy_error());
    write_error(out, out.len(), &CommandError::Bytes(text.into_bytes()), &local.stats);
}

/// The error if the client's user may not run the command any more. Its rights may have changed after the command was
/// queued.
fn denied(data: &Data, client: &Client, session: &Session, command: &Command, args: Args<'_>) -> Option<CommandError> {
    if session.unrestricted {
        return None;
    }
    let refusal = guard::judge(session, command, args)?;
    Some(guard::explain(data, client, session, command, args, refusal, Context::Multi))
}

/// Whether a watched key has changed, or expired since it was watched.
fn has_changed(watch: &Watch, view: &KeyView<'_>) -> bool {
    watch.changed_flag.load(std::sync::atomic::Ordering::Acquire)
        || watch.keys.iter().any(|WatchedKey { db, key, was_expired }| {
            !was_expired && view.peek_raw(*db, key).is_some() && view.peek(*db, key).is_none()
        })
}

/// Runs commands of any kind with exclusive access.
fn exec_exclusively(cx: &mut Cx<'_, '_>, queue: &[Queued]) {
    let watch = cx.session.watch.take();
    if watch.as_ref().is_some_and(|watch| has_changed(watch, &cx.access.view(SlotSet::None, cx.scope))) {
        cx.session.watch = watch;
        forget_watched(cx);
        return cx.reply().null_array();
    }
    if queue.iter().any(|queued| queued.command.spec.flags.has(Flags::SCRIPT)) {
        trial::begin(cx);
    }
    cx.local.total_effects.clear();
    let start = cx.out.len();
    let mut load = TransactionLoad::new(start);
    quorate_resp::push_multibulk(cx.out, queue.len());
    for queued in queue {
        let words = queued.words();
        let origin = nested(cx.origin);
        let args = Args::new(&words);
        let spec = queued.command.spec;
        let started = cx.local.ticker.now();
        match denied(cx.data, cx.client, &cx.session, queued.command, args) {
            Some(error) => write_error(cx.out, cx.out.len(), &error, &cx.local.stats),
            None => run_nested(cx, queued.command, args, origin, quorate_commands::Readers::All),
        }
        if cx.local.published.measures_load {
            let elapsed = cx.local.ticker.since(started);
            cx.local.published.note_load(spec, args, load.next(spec, args, elapsed, cx.out.len()));
        }
    }
    cx.session.watch = watch;
    if trial::end(cx) {
        forget_watched(cx);
        receipts::prepare_total(&mut cx.session, cx.local, &cx.out[start..]);
        log_total_effects(cx.data, cx.local);
        cx.local.effects.clear();
    }
}
