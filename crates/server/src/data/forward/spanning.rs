//! Hands the requests of the plain port that span shards to this node's driver. The client is blocked until the end comes as mail.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_acl::Context;
use quorate_commands::Args;
use quorate_keyspace::{Slot, SlotSet};
use quorate_resp::ReplyWriter;
use quorate_route::Span;

use crate::data::clients::client::{Blocked, Client, ClientId, Closing, Session};
use crate::data::clients::output_limit;
use crate::data::clients::plain::{Plain, Task};
use crate::data::clients::transaction::Queued;
use crate::data::forward::{gateway, placement};
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::published::Published;
use crate::data::request::call::write_error;
use crate::data::request::dispatch::{self, Step};
use crate::data::request::guard;
use crate::data::request::trial::is_here;
use crate::data::state::Data;
use crate::data::table::Command;
use crate::data::txn::intents::has_other_shards;
use crate::data::txn::{Asker, Call, Event, Job, JobKind, Spanned, Watched};

/// Whether a guest must coordinate a request, as far as that is known before it runs.
pub(super) fn is_needed(published: &Published, session: &Session, command: &Command, args: Args<'_>) -> bool {
    let Some(guest) = session.guest().filter(|_| !command.has_one_key_first && has_other_shards(published)) else {
        return false;
    };
    let is_foreign = || {
        let watched = SlotSet::of_keys(guest.watched.iter().map(|(_, key)| &**key));
        let map = &published.cluster.as_ref()?.map;
        let slots = placement::slots(session, command, args).union(watched);
        // With one slot, the gateway only has an old map.
        Some(slots.iter().nth(1).is_some() && slots.iter().any(|slot| !map.is_ours(slot.index() as u16)))
    };
    let watches_elsewhere = guest.watched.iter().any(|(_, key)| !is_here(published, Slot::of(key)));
    !session.transaction.as_ref().is_some_and(|transaction| transaction.broken)
        && placement::policy(true, command, args).may_span()
        && (placement::needs(session, command, args).all_shards || watches_elsewhere || is_foreign() == Some(true))
}

/// Coordinates a request of a front or a guest. The client's earlier requests are answered, and its user may send this one.
pub fn on_request(thread: &mut Thread, client: &Arc<Client>, command: &'static Command, args: Args<'_>) -> Step {
    let Thread { data, presence, local, .. } = thread;
    let mut session = presence.session(client);
    local.stats.gateway.spanning.add(1);
    session.commands += 1;
    session.last_command = Some(command);
    if let Some(front) = session.front_mut() {
        front.note_sent(command.spec.flags, args);
    }
    let Some(transaction) = session.transaction.take() else {
        submit(data, client, &mut session, JobKind::Command, vec![Call::new(command, args)], None);
        session.blocked = Some(Blocked::OnAnswer);
        return Step::Done;
    };
    let Some(watched) = take_watched(&mut session) else {
        let mut reply = Vec::new();
        ReplyWriter::new(&mut reply, session.protocol).null_array();
        dispatch::append_committed_reply(&mut session, &reply);
        return Step::Done;
    };
    let call = |queued: &Queued| {
        let command = queued.command;
        let words = queued.words();
        let args = Args::new(&words);
        // The user's rights may have changed since the command was queued.
        let denied = guard::judge(&session, command, args).filter(|_| !session.unrestricted);
        let denied =
            denied.map(|refusal| guard::explain(data, client, &session, command, args, refusal, Context::Multi));
        let refusal = denied.or_else(|| placement::refusal(command, args)).map(|error| {
            let mut reply = Vec::new();
            write_error(&mut reply, 0, &error, &local.stats);
            reply
        });
        Call { refusal, ..Call::new(command, args) }
    };
    let calls = transaction.queue.iter().map(call).collect();
    submit(data, client, &mut session, JobKind::Transaction, calls, watched);
    session.blocked = Some(Blocked::OnAnswer);
    Step::Done
}

/// The keys that the client watches, if there are any. `None` if one of them is known to have changed.
fn take_watched(session: &mut Session) -> Option<Option<Watched>> {
    let has_changed = session.watch.as_ref().is_some_and(|watch| watch.flag.load(Ordering::Acquire));
    let (number, keys) = match session.plain.as_deref_mut()? {
        Plain::Front(front) => {
            let keys =
                session.watch.take().into_iter().flat_map(|watch| watch.keys).map(|watched| (watched.db, watched.key));
            (front.watch, keys.collect())
        }
        // A guest's own watch must last until the owners have checked it. Its next batch ends it.
        Plain::Guest(guest) => (guest.watch, std::mem::take(&mut guest.watched)),
    };
    (!has_changed).then(|| (!keys.is_empty()).then_some(Watched { number, keys }))
}

pub(super) fn submit(
    data: &Data,
    client: &Client,
    session: &mut Session,
    kind: JobKind,
    calls: Vec<Call>,
    watched: Option<Watched>,
) {
    let alive = Arc::new(());
    let (front, caches) = match session.guest() {
        Some(guest) => (guest.front, guest.caches),
        None => (client.id.0, session.tracking.as_ref().is_some_and(|tracking| tracking.remembers())),
    };
    let noloop = session.tracking.as_ref().is_some_and(|tracking| tracking.noloop);
    let job = Job {
        worker: client.worker,
        client: client.id,
        alive: Arc::downgrade(&alive),
        asker: Asker { front, address: session.peer.remote().into_bytes(), no_touch: session.no_touch, caches, noloop },
        db: session.db,
        protocol: session.protocol,
        limit: output_limit::most_pending(&data.published(), session),
        user: session.user.clone(),
        is_unrestricted: session.unrestricted,
        kind,
        calls,
        watched,
    };
    session.spanning = Some(alive);
    data.txn.send(data, Event::Job(Box::new(job)));
}

impl Worker {
    /// Answers a request that has spanned shards.
    #[cold]
    pub(crate) fn on_spanned(&mut self, client: ClientId, spanned: Spanned) {
        let Some(client) = self.thread.client(client) else { return };
        let mut session = self.thread.presence.session(&client);
        if session.spanning.take().is_none() {
            return;
        }
        if let Some(&Task::Bundle { len, count }) = session.front().map(|front| &front.task) {
            gateway::with(&mut self.thread, &client, |gateway| gateway.end_bundle(len, count, spanned));
            return self.queue_write(&client);
        }
        session.blocked = None;
        self.thread.local.stats.gauges.blocked.add(-1);
        // The shards have committed all that a reply shows, so it need not wait for this node's log.
        match spanned {
            Spanned::Done { reply, db, has_written, reads } => {
                dispatch::append_committed_reply(&mut session, &reply);
                session.db = db;
                let span = Span { has_written, reads };
                if let Some(guest) = session.guest_mut() {
                    guest.span = Some(guest.span.map_or(span, |all| all.and(span)));
                }
                gateway::with(&mut self.thread, &client, |gateway| gateway.after_span(span));
            }
            Spanned::NotDone { reply } => dispatch::append_committed_reply(&mut session, &reply),
            Spanned::Unknown => session.closing = Some(Closing::AfterReplies),
        }
        gateway::with(&mut self.thread, &client, |gateway| gateway.count_answered(0));
        self.thread.net.links.touched.push(client.id);
        self.go_on(&client);
    }
}
