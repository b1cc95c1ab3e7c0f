//! CLIENT PAUSE, UNPAUSE and UNBLOCK: control which clients wait.

use quorate_commands::{Args, CommandError, Origin, Outcome};
use quorate_stdx::UnixMs;

use crate::admin::reply::timeout_millis;
use crate::control::replication;
use crate::data::clients::client::{ClientId, Session};
use crate::data::mailbox::ThreadMessage;
use crate::data::published::{Pause, Role};
use crate::data::request::call::{After, Cx};
use crate::data::txn::intents;
use crate::os::clock::unix_now;

pub(super) fn pause(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if args.len() > 4 {
        return Err(CommandError::Syntax);
    }
    let all = match args.get(3) {
        None => true,
        Some(_) if args.is(3, "ALL") => true,
        Some(_) if args.is(3, "WRITE") => false,
        Some(_) => return Err(CommandError::text("ERR CLIENT PAUSE mode must be WRITE or ALL")),
    };
    let until = unix_now().0.checked_add(timeout_millis(args, 2)?).ok_or(CommandError::TimeoutOutOfRange)?;
    if postpones_for_other_shards(cx) {
        cx.local.after_command = After::Again;
        return Ok(());
    }
    cx.data.publish(|published| published.pause = Some(Pause { until: UnixMs(until), all }));
    // Members answer reads until the recall of their leases is committed.
    cx.session.durability.shows_data |= all && cx.data.read_leases.may_be_held(cx.data);
    cx.ok()
}

/// Lets the requests on several shards end first. A pause would keep them open, and reads of their keys would wait for its end.
fn postpones_for_other_shards(cx: &mut Cx<'_, '_>) -> bool {
    let published = &cx.local.published;
    let can_end = published.role == Role::Primary && !published.pauses_writes();
    if !can_end || cx.origin != Origin::Client {
        return false;
    }
    if !cx.data.shares.drain(cx.now.mono) {
        intents::postpone_briefly(cx.data, cx.client, &mut cx.session);
        return true;
    }
    let has_locks = cx.data.space.intents().any();
    if has_locks {
        let all_slots = None;
        intents::postpone(cx.data, cx.client, &mut cx.session, all_slots);
    }
    has_locks
}

pub(super) fn unpause(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    cx.data.publish(|published| published.pause = None);
    cx.data.send_to_all(|| ThreadMessage::Resume);
    cx.ok()
}

pub(super) fn unblock(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let with_error = match args.get(3) {
        None => false,
        Some(_) if args.is(3, "TIMEOUT") && args.len() == 4 => false,
        Some(_) if args.is(3, "ERROR") && args.len() == 4 => true,
        Some(_) => return Err(CommandError::text("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
    };
    let id = ClientId(u64::try_from(args.int(2)?).unwrap_or(0));
    let id = if cx.session.port_session.is_some() { blocked_remote(cx, id).unwrap_or(ClientId(0)) } else { id };
    let error = with_error.then_some(UNBLOCKED);
    let unblocked = cx.data.waiters.unblock(cx.server(), id, error) || replication::end_wait(cx.server(), id, error);
    cx.int(i64::from(unblocked))
}

/// The remote session that waits on this node for a client of a client port.
fn blocked_remote(cx: &mut Cx<'_, '_>, client_key: ClientId) -> Option<ClientId> {
    let clients = cx.data.clients.all();
    let mut everyone = cx.everyone();
    let waits = |session: &Session| {
        session.blocked.is_some() && session.remote().is_some_and(|remote| remote.client_id() == client_key.0)
    };
    clients.iter().find(|client| waits(&everyone.session(client))).map(|client| client.id)
}

const UNBLOCKED: &[u8] = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";
