//! The last gate in a cluster: a request waits for the prepared shares on its slots. Also times and logs the run of a share.

use std::cell::RefCell;

use quorate_commands::{Args, Flags, Special};
use quorate_gateway::{BatchKind, ShareId, ShareRecord};
use quorate_keyspace::{Scope, Slot};
use quorate_replication::clock::TOLERANCE;
use quorate_stdx::Rng;

use crate::data::clients::client::{Blocked, Client, Kind, Session};
use crate::data::clients::client_port::ShareWait;
use crate::data::published::{Published, Role};
use crate::data::request::call::{Local, log_total_effects_in};
use crate::data::request::{dispatch, route};
use crate::data::shares::Waiter;
use crate::data::state::Data;
use crate::data::table::Command;

/// Set if the session's transaction is a share. Its gateway counts on it, so a lack of memory or a held slot can't stop it.
#[inline]
pub fn running_share(session: &Session) -> Option<ShareId> {
    if let BatchKind::RunShare { id, .. } = session.remote()?.batch_kind() { Some(id) } else { None }
}

/// The scope for the share of a transaction, which has one time on all shards. A clock that is ahead elsewhere must not expire our keys.
#[inline]
pub fn scope_of_run(session: &Session, scope: &Scope) -> Option<Scope> {
    let BatchKind::RunShare { id, instant, .. } = session.remote()?.batch_kind() else { return None };
    if !id.is_of_transaction() || instant.0 > scope.now.0 + TOLERANCE {
        return None;
    }
    let rng = RefCell::new(Rng::new(scope.rng.borrow_mut().next_u64()));
    Some(Scope { now: instant, rng, acting: scope.acting.clone(), ..*scope })
}

/// Postpones a request if it must follow a share. Returns whether it did.
#[inline(never)]
pub(super) fn postpones(
    data: &Data,
    published: &Published,
    client: &Client,
    session: &mut Session,
    command: &Command,
    args: Args<'_>,
) -> bool {
    let is_exec = command.spec.special == Special::Exec;
    let uses_keys = is_exec || command.spec.flags.any(Flags::READONLY.and(Flags::WRITE).and(Flags::SCRIPT));
    let is_queued = session.transaction.is_some() && !dispatch::runs_inside_multi(command);
    if !uses_keys || is_queued || published.role != Role::Primary || session.kind != Kind::Normal {
        return false;
    }
    let share = running_share(session);
    let slots = if share.is_some() { None } else { slots_of(session, command, args) };
    // Each try of a request counts as a command.
    let earlier_wait = session.routing.share_wait.take().filter(|wait| wait.command_count + 1 == session.command_count);
    let mut ledger = data.shares.lock();
    let horizon = match session.remote_mut() {
        Some(remote) => *remote.share_horizon_mut().get_or_insert(ledger.shares.horizon()),
        None => earlier_wait.as_ref().map_or(ledger.shares.horizon(), |wait| wait.horizon),
    };
    session.routing.share_horizon = horizon;
    let obstacle = match share {
        Some(id) => ledger.shares.obstacle_of_share(id),
        None => ledger.shares.queue_behind(slots.as_deref(), horizon, data.mono()),
    };
    let Some(obstacle) = obstacle else { return false };
    ledger.add_waiter(Waiter { obstacle, worker: client.worker, client: client.id });
    let since = earlier_wait.map_or(data.mono(), |wait| wait.since);
    session.routing.share_wait = Some(Box::new(ShareWait { horizon, command_count: session.command_count, since }));
    session.blocked = Some(Blocked::OnPause);
    true
}

/// Whether a script has come behind a share on a slot that it has not declared.
pub fn is_script_behind(data: &Data, session: &Session, slot: Slot) -> bool {
    let horizon = session.routing.share_horizon;
    data.shares.has_prepared() && data.shares.lock().shares.obstacle(Some(&[slot.index() as u16]), horizon).is_some()
}

/// `None` if the request walks over keys that it doesn't name. A script meets those one by one.
fn slots_of(session: &Session, command: &Command, args: Args<'_>) -> Option<Vec<u16>> {
    let names_its_keys = |command: &Command, args: Args<'_>| {
        let spec = command.spec;
        let walks = spec.keys.is_empty() && spec.flags.any(Flags::READONLY.and(Flags::WRITE));
        !walks && !command.has_patterns(args)
    };
    let mut queue = session.queued_commands().iter();
    if !names_its_keys(command, args) || !queue.all(|queued| names_its_keys(queued.command, Args::new(&queued.words())))
    {
        return None;
    }
    Some(route::slots_of(session, command, args).iter().map(|slot| slot.index() as u16).collect())
}

/// Logs the effects of a share in one transaction with its replies. Its slots are still locked.
pub fn log_run(data: &Data, local: &mut Local, id: ShareId, replies: &[u8], slots: &[Slot]) {
    let record = ShareRecord::ran(id, replies);
    let mut ping = Vec::new();
    record.write(&mut ping);
    let db = local.total_effects.recorded().last().map(|(db, _)| db).or(data.replog.selected());
    local.total_effects.record_wire(db.unwrap_or_default(), &ping);
    // An answer that tells of the run must wait for its commit.
    let mut ledger = data.shares.lock();
    log_total_effects_in(data, local, slots);
    ledger.follow(data, record, local.worker);
}
