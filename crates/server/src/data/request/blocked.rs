//! Serves clients that are blocked on keys. They wait in the queues of their keys, and are served in order of arrival by the
//! thread that makes a key ready.
//!
//! That thread runs the blocked request again for its client, under the locks of its own command. The request may need
//! other slots too. Then it runs right afterwards under its own locks, and so do the requests behind it. Another client
//! may have been faster by then, and the request waits on. A key that is gone or has the wrong type serves only requests
//! that must report this (`wakes_on_loss`).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use quorate_acl::{Denied, Reason, User};
use quorate_commands::{Args, Flags, Origin};
use quorate_keyspace::{Db, KeyView, Scope, SlotSet, Ticket};
use quorate_resp::ReplyWriter;

use crate::data::clients::output_limit;
use crate::data::mailbox::ThreadMessage;
use crate::data::request::call::{Access, End, Job, Local, log_effects, log_notices, run_data};
use crate::data::request::guard;
use crate::data::request::receipts::{self, Answered};
use crate::data::request::shared_replies::LARGE_REPLY_BYTES;
use crate::data::request::slow;
use crate::data::state::Data;
use crate::data::stats::slot_load::Load;
use crate::data::table::Runner;
use crate::data::txn::{self, intents};
use crate::data::waiters::{Late, Waiter};
use crate::os::ticks::nanos;

/// Serves the clients that wait for keys which the current command has made ready. Returns the requests that need other
/// slots too, for [`serve_later`].
#[inline]
pub fn serve(data: &Arc<Data>, local: &mut Local, view: &mut KeyView<'_>) -> Vec<Late> {
    let ready = view.take_ready();
    if ready.is_empty() { Vec::new() } else { serve_ready(data, local, view, ready) }
}

#[cold]
fn serve_ready(
    data: &Arc<Data>,
    local: &mut Local,
    view: &mut KeyView<'_>,
    mut ready_keys: smallvec::SmallVec<(Db, Box<[u8]>), 1>,
) -> Vec<Late> {
    let mut later = Vec::new();
    // Serving a request may make another key ready (BLMOVE), so repeat this until there is none.
    while !ready_keys.is_empty() {
        for (db, key) in std::mem::take(&mut ready_keys) {
            // Remove the key now if it has expired meanwhile, and not at the next access.
            view.settle(db, &key);
            if view.has_notices() {
                log_notices(data, view, local);
            }
            let after = None;
            if let Some(late) = serve_queue(data, local, view, db, key, after) {
                later.push(late);
            }
        }
        ready_keys = view.take_ready();
    }
    later
}

/// Serves the requests in the queue of a key, from the one behind `after` on. Stops at the first one that needs other slots
/// too, and returns it.
fn serve_queue(
    data: &Arc<Data>,
    local: &mut Local,
    view: &mut KeyView<'_>,
    db: Db,
    key: Box<[u8]>,
    mut after: Option<Ticket>,
) -> Option<Late> {
    loop {
        let ticket = view.next_waiter(db, &key, after)?;
        after = Some(ticket);
        // The key is gone, so that the clients behind get nothing. But some may have to report the loss.
        if view.peek(db, &key).is_none() && !data.waiters.anybody_minds_loss() {
            return None;
        }
        match data.waiters.get(ticket) {
            None => {
                view.forget(db, &key, ticket);
                if ticket.0 & txn::REMOTE_TICKET != 0 {
                    data.txn.send(data, txn::Event::Ready(ticket));
                }
            }
            Some(waiter) if !waiter.is_served_by(view, &key) => {}
            Some(waiter) if view.covers(&waiter.slots) => try_serve(data, local, view, &waiter, &key),
            Some(_) => return Some(Late { ticket, key: Some((db, key)) }),
        }
    }
}

/// Serves the clients that wait for keys which a transaction, a script or SWAPDB has made ready. Its effects must be in
/// the replication log already.
#[cold]
pub fn serve_noted(data: &Arc<Data>, local: &mut Local, mut access: Access<'_, '_>, scope: &Scope) {
    // Time stood still during all of it, however long it took. A blocked client must not get a key that has expired
    // since.
    let scope = Scope { now: data.now().unix, rng: scope.rng.clone(), acting: scope.acting.clone(), ..*scope };
    let slots = SlotSet::of_keys(local.ready_keys.iter().map(|(_, key)| &**key));
    let mut view = access.view(slots, &scope);
    for (db, key) in std::mem::take(&mut local.ready_keys) {
        view.signal(db, &key);
    }
    let later = serve(data, local, &mut view);
    drop(view);
    serve_later(data, local, access, &scope, later);
    local.effects.clear();
}

/// Serves requests that need other slots than were locked before.
#[cold]
pub fn serve_later(data: &Arc<Data>, local: &mut Local, mut access: Access<'_, '_>, scope: &Scope, later: Vec<Late>) {
    let mut queue: std::collections::VecDeque<Late> = later.into();
    while let Some(Late { ticket, key }) = queue.pop_front() {
        let waiter = data.waiters.get(ticket);
        let name = key.as_ref().map(|(_, name)| &**name);
        // The request may have ended meanwhile, but those behind it still wait for the key.
        let slots = match &waiter {
            Some(waiter) => waiter.slots.clone(),
            None => SlotSet::of_keys(name.into_iter()),
        };
        let mut view = access.view(slots, scope);
        if let Some(waiter) = waiter {
            // A request with `polls` has `wakes_on_loss`, so any key serves it.
            try_serve(data, local, &mut view, &waiter, name.unwrap_or_default());
        }
        if let Some((db, key)) = key
            && let Some(late) = serve_queue(data, local, &mut view, db, key, Some(ticket))
        {
            queue.push_back(late);
        }
        let newly_late = serve(data, local, &mut view);
        queue.extend(newly_late);
    }
}

/// Refuses a blocked request, because its user may no longer run it.
#[cold]
fn turn_away(data: &Data, local: &Local, waiter: &Waiter, user: &Arc<User>, denied: Denied) {
    let (reason, object) = match denied {
        Denied::Command => (Reason::Command, waiter.command.full_name.as_bytes()),
        Denied::Key(index) => (Reason::Key, &*waiter.words[index]),
        Denied::Channel(index) => (Reason::Channel, &*waiter.words[index]),
    };
    // The client's own thread adds the entry to ACL LOG, because it knows the client.
    let client = waiter.client;
    data.send_to_worker(
        waiter.worker,
        ThreadMessage::Denied { client, reason, object: object.into(), user: Arc::clone(user) },
    );
    let shown_object = None;
    let sentence = guard::sentence(denied, user.name(), &waiter.command.full_name, shown_object);
    let text = [b"NOPERM ", &*sentence].concat();
    let mut reply = Vec::new();
    local.stats.error(&text);
    ReplyWriter::new(&mut reply, waiter.protocol).error(&text);
    data.waiters.remove(waiter.ticket);
    data.send_to_worker(waiter.worker, ThreadMessage::Served { client, ticket: waiter.ticket, reply });
}

/// Runs a blocked request again because of `key`. If that serves it, sends the reply to its client.
fn try_serve(data: &Arc<Data>, local: &mut Local, view: &mut KeyView<'_>, waiter: &Arc<Waiter>, key: &[u8]) {
    let Runner::Data(run) = waiter.command.runner else { unreachable!("only data commands wait for keys") };
    if intents::are_locked(data, &local.published, || waiter.slots.clone()) {
        intents::serve_later(data, waiter.db, key, waiter.slots.clone());
        return;
    }
    if !waiter.is_served_by(view, key) {
        return;
    }
    let is_ours = waiter.claim();
    if !is_ours {
        return;
    }
    let words: Vec<&[u8]> = waiter.words.iter().map(Vec::as_slice).collect();
    let args = Args::new(&words);
    let user = waiter.user.lock().clone();
    if let Some(user) = user
        && let Err(denied) = guard::check(&user, waiter.command, args)
    {
        turn_away(data, local, waiter, &user, denied);
        return;
    }
    let Waiter { command, db, protocol, limit, .. } = **waiter;
    let job = Job { spec: command.spec, run, args, db, protocol, origin: Origin::Client, output_limit: limit };
    let mut reply = Vec::new();
    let began_at = Instant::now();
    // The changes of this request are not those of the client whose command made the key ready.
    let acting = view.scope().acting.replace(0);
    let logged_by_slot = std::mem::replace(&mut local.logs_by_slot, data.is_clustered);
    let end = run_data(view, local, &job, &mut reply);
    local.logs_by_slot = logged_by_slot;
    view.scope().acting.set(acting);
    if let Some(holder) = waiter.holder
        && command.spec.flags.has(Flags::READONLY)
    {
        for key in waiter.command.spec.keys_of(args) {
            view.remember(key, holder);
        }
    }
    // Even a request that waits on may have changed something (a consumer of a group).
    let raw = None;
    match waiter.write_right.as_ref().and_then(|right| right.recorder().cloned()) {
        Some(mut recorder) if !matches!(end, End::Blocks(_)) => {
            receipts::log_command(data, view, local, &mut recorder, &Answered { db, args, raw, reply: &reply });
        }
        _ => log_effects(data, view, local, db, args, raw),
    }
    if let End::Blocks(_) = end {
        // It could not be served now, and keeps its place in the queue.
        waiter.over.store(false, Ordering::Release);
        return;
    }
    slow::note_served(data, local, waiter.command, args, nanos(began_at.elapsed()), &waiter.sender);
    if local.published.measures_load {
        // The request has counted when it blocked.
        let load = Load { nanos: nanos(began_at.elapsed()), bytes_in: 0, bytes_out: reply.len() as u64 };
        local.published.note_load(waiter.command.spec, args, load);
    }
    if let End::Failed = end {
        local.stats.failed_at_last(waiter.command);
    }
    data.waiters.remove(waiter.ticket);
    send_reply(data, local, waiter, reply);
}

fn send_reply(data: &Data, local: &mut Local, waiter: &Waiter, reply: Vec<u8>) {
    let Waiter { client, ticket, limit, .. } = *waiter;
    let message = if reply.len() > limit {
        match output_limit::error_for_cut(&local.published, limit) {
            Some(reply) => ThreadMessage::Served { client, ticket, reply },
            None => ThreadMessage::Cut(client),
        }
    } else if reply.len() >= LARGE_REPLY_BYTES && local.published.isolates_clients {
        ThreadMessage::ServedLarge { client, ticket, reply: local.shared_replies.share(reply) }
    } else {
        ThreadMessage::Served { client, ticket, reply }
    };
    data.send_to_worker(waiter.worker, message);
}
