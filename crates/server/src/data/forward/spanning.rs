//! Hands the requests of the client port that span shards to this node's driver. The client is blocked until the end comes as a message.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_acl::Context;
use quorate_commands::{Args, CommandError, Flags};
use quorate_config::PipelineOrder;
use quorate_gateway::{BatchKind, BatchOutcome, ClientSession, Counter, Span, Stop};
use quorate_keyspace::{Db, Slot, SlotSet};
use quorate_resp::ReplyWriter;

use crate::data::clients::client::{Blocked, Client, ClientId, Closing, Session};
use crate::data::clients::client_port::{PortClient, PortRemote, PortSession};
use crate::data::clients::output_limit;
use crate::data::forward::{bundle, host, pipeline, placement, remote_session};
use crate::data::memory::client_memory;
use crate::data::memory::spanning::room_for_reply;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::published::Published;
use crate::data::request::call::write_error;
use crate::data::request::dispatch::Step;
use crate::data::request::trial::is_here;
use crate::data::request::{dispatch, guard, reply_room};
use crate::data::state::Data;
use crate::data::table::Command;
use crate::data::txn::intents::has_other_shards;
use crate::data::txn::{Asker, Call, Event, GIVEN_UP, InDoubt, Job, JobKind, Spanned, Watched};

/// Whether a remote session must coordinate a request, as far as that is known before it runs.
pub(super) fn must_coordinate(published: &Published, session: &Session, command: &Command, args: Args<'_>) -> bool {
    let Some(remote) = session.remote() else { return false };
    if command.has_one_key_first || !has_other_shards(published) {
        return false;
    }
    let is_broken = session.transaction.as_ref().is_some_and(|transaction| transaction.is_broken);
    if is_broken || !placement::cluster_policy(command, args).may_span() {
        return false;
    }
    let watches_elsewhere = remote.watched_keys().iter().any(|(_, key)| !is_here(published, Slot::of(key)));
    if watches_elsewhere || placement::needs(session, command, args).all_shards {
        return true;
    }
    let Some(routing) = &published.cluster else { return false };
    let watched = SlotSet::of_keys(remote.watched_keys().iter().map(|(_, key)| &**key));
    let slots = placement::slots(session, command, args).union(watched);
    // With one slot, the gateway only has an old map.
    let has_several = slots.iter().nth(1).is_some();
    has_several && slots.iter().any(|slot| !routing.map.is_ours(slot.index() as u16))
}

/// Coordinates a request of a client session or a remote session. The client's earlier requests are answered, and its user may send this
/// one.
pub fn on_request(thread: &mut Thread, client: &Arc<Client>, command: &'static Command, args: Args<'_>) -> Step {
    let Thread { data, presence, local, net, .. } = thread;
    let mut session = presence.session(client);
    let blocks =
        session.write_right().is_some() && command.spec.flags.has(Flags::BLOCKING) && session.proxied().is_none();
    // Its reply would be of a later moment than those of the other shards.
    let is_share_of_read = session.remote().is_some_and(|remote| remote.read_since().is_some());
    if blocks || is_share_of_read {
        // The gateway coordinates it as soon as it has our slot map.
        remote_session::hand_back(&mut session, Stop::Wait);
        net.links.primary.note_progress(client.id);
        return Step::Postponed;
    }
    local.stats.gateway.counter(Counter::SpanningRequests).add(1);
    net.links.gateway.on_spanning();
    session.command_count += 1;
    session.last_command = Some(command);
    if let Some(client_session) = session.client_session_mut() {
        client_session.note_sent(command, args.words());
    }
    let Some(transaction) = session.transaction.take() else {
        let calls = vec![Call::new(command, args)];
        let watched = None;
        submit(data, client, &mut session, JobKind::Command, calls, watched);
        session.blocked = Some(Blocked::OnAnswer);
        return Step::Done;
    };
    let Ok(watched) = take_watched(&mut session) else {
        let mut reply = Vec::new();
        ReplyWriter::new(&mut reply, session.protocol).null_array();
        dispatch::append_committed_reply(&mut session, &reply);
        return Step::Done;
    };
    let mut calls = Vec::with_capacity(transaction.queue.len());
    for queued in &transaction.queue {
        let words = queued.words();
        let args = Args::new(&words);
        let mut call = Call::new(queued.command, args);
        if let Some(error) = refuse_queued(data, client, &session, queued.command, args) {
            let mut reply = Vec::new();
            write_error(&mut reply, 0, &error, &local.stats);
            call.refusal = Some(reply);
        }
        calls.push(call);
    }
    submit(data, client, &mut session, JobKind::Transaction, calls, watched);
    session.blocked = Some(Blocked::OnAnswer);
    Step::Done
}

/// The error for a queued command that may not run. The user's rights may have changed since it was queued.
fn refuse_queued(
    data: &Data,
    client: &Client,
    session: &Session,
    command: &'static Command,
    args: Args<'_>,
) -> Option<CommandError> {
    if !session.unrestricted
        && let Some(refusal) = guard::judge(session, command, args)
    {
        return Some(guard::explain(data, client, session, command, args, refusal, Context::Multi));
    }
    placement::refusal(command, args)
}

/// A watched key is known to have changed.
struct WatchBroken;

/// The keys that the client watches, if there are any.
fn take_watched(session: &mut Session) -> Result<Option<Watched>, WatchBroken> {
    let has_changed = session.watch.as_ref().is_some_and(|watch| watch.changed_flag.load(Ordering::Acquire));
    let watched = match session.port_session.as_deref_mut().ok_or(WatchBroken)? {
        PortSession::Client(PortClient { client_session, .. }) => {
            let keys = match session.watch.take() {
                Some(watch) => watch.keys.into_iter().map(|watched| (watched.db, watched.key)).collect(),
                None => Vec::new(),
            };
            Watched { number: client_session.watch_number(), keys }
        }
        // A remote session's own watch must last until the owners have checked it. Its next batch ends it.
        PortSession::Remote(PortRemote { remote, .. }) => {
            let keys = remote.take_watched_keys().into_iter().map(|(db, key)| (Db(db), key)).collect();
            Watched { number: remote.watch_number(), keys }
        }
    };
    if has_changed {
        return Err(WatchBroken);
    }
    Ok(if watched.keys.is_empty() { None } else { Some(watched) })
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
    let client_key = session.remote().map_or(client.id.0, |remote| remote.client_key());
    let caches = match session.remote() {
        Some(remote) => remote.caches_reads(),
        None => session.tracking.as_ref().is_some_and(|tracking| tracking.remembers_reads()),
    };
    let noloop = session.tracking.as_ref().is_some_and(|tracking| tracking.noloop);
    let is_causal_pipeline = kind == JobKind::Pipeline
        && data.config.load().plain.order == PipelineOrder::Causal
        && calls.iter().all(|call| call.command.spec.flags.has(Flags::WRITE));
    let published = data.published();
    let limit = output_limit::most_pending(&published, session).min(room_for_reply(data));
    let job = Job {
        worker: client.worker,
        client: client.id,
        alive: Arc::downgrade(&alive),
        asker: Asker {
            client_key,
            address: session.peer.remote().into_bytes(),
            no_touch: session.no_touch,
            caches,
            noloop,
            is_causal_pipeline,
        },
        db: session.db,
        protocol: session.protocol,
        limit,
        longest_reply: limit,
        lacks_room: reply_room::may_wait(&published, session),
        user: session.user.clone(),
        is_unrestricted: session.unrestricted,
        kind,
        calls,
        watched,
        write_right: session.write_right().cloned(),
    };
    // The job is a further copy.
    session.claim.spanning_bytes = 2 * job.request_bytes();
    if let Some(recorder) = session.recorder() {
        recorder.note_gap();
    }
    session.spanning = Some(alive);
    data.txn.send(data, Event::Job(Box::new(job)));
}

/// Lets a request on several shards begin no further attempt. The client still gets its end.
pub(super) fn give_up(session: &mut Session) {
    if session.spanning.is_some() {
        session.spanning = Some(Arc::new(()));
    }
}

impl Worker {
    /// Ends a request whose decider was lost, or runs it again.
    pub(super) fn settle_doubt(&mut self, id: ClientId, doubt: InDoubt, outcome: &BatchOutcome) {
        let Some(client) = self.thread.client(id) else { return };
        if *outcome == BatchOutcome::Unknown {
            self.on_spanned(id, Spanned::Unknown);
            return;
        }
        self.thread.local.stats.gateway.counter(Counter::RecoveredOutcomes).add(1);
        if let (BatchOutcome::Ran { .. }, Some(done)) = (outcome, doubt.done) {
            self.on_spanned(id, done);
        } else if self.thread.presence.session(&client).has_input_ended {
            // The client may have repeated it elsewhere.
            self.close(&client);
        } else {
            self.thread.data.txn.send(&self.thread.data, Event::Job(Box::new(doubt.job)));
        }
    }

    /// Runs a request again whose client has reserved room for the reply.
    pub(crate) fn repeat_spanning(&mut self, job: Box<Job>) {
        let only_reads = job.calls.iter().all(|call| call.command.spec.only_reads());
        if job.is_client_gone() && !only_reads {
            // The client may have written a newer value through another connection.
            self.on_spanned(job.client, Spanned::NotDone { reply: format!("-{GIVEN_UP}\r\n").into_bytes() });
        } else {
            self.thread.data.txn.send(&self.thread.data, Event::Job(job));
        }
    }

    /// Answers a request that has spanned shards.
    #[cold]
    pub(crate) fn on_spanned(&mut self, client: ClientId, spanned: Spanned) {
        let Some(client) = self.thread.client(client) else { return };
        let mut session = self.thread.presence.session(&client);
        if session.spanning.is_none() {
            return;
        }
        if std::mem::take(&mut session.claim.reserved_reply_bytes) > 0 {
            client_memory::weigh(&self.thread.data, &client, &mut session);
        }
        if let Spanned::NeedsRoom(job) = spanned {
            self.postpone_spanning(&client, job);
            return;
        }
        if let Spanned::InDoubt(doubt) = spanned {
            let Thread { data, net, now, .. } = &mut self.thread;
            let wait_limit = data.config.load().plain.wait_limit;
            net.links.gateway.ask_about_decision(*now, client.id, doubt.decision, wait_limit);
            net.links.decisions.insert(client.id, doubt);
            return;
        }
        session.spanning = None;
        if session.client_session().is_some_and(ClientSession::has_bundle) {
            host::with(&mut self.thread, &client, |gateway| gateway.end_bundle(bundle::end_of(spanned)));
            self.queue_write(&client);
            return;
        }
        if session.remote().is_some_and(|remote| remote.batch_kind() == BatchKind::Bundle) {
            bundle::end_at_remote(&mut session, bundle::end_of(spanned));
            self.thread.net.links.primary.note_progress(client.id);
            self.queue_write(&client);
            return;
        }
        session.blocked = None;
        self.thread.local.stats.gauges.blocked.add(-1);
        // The shards have committed all that a reply shows, so it need not wait for this node's log.
        match spanned {
            Spanned::Done { reply, db, has_written, reads } => {
                dispatch::append_committed_reply(&mut session, &reply);
                session.db = db;
                let span = Span { has_written, reads };
                if let Some(remote) = session.remote_mut() {
                    remote.note_span(span);
                }
                host::with(&mut self.thread, &client, |gateway| gateway.after_span(span));
            }
            Spanned::NotDone { reply } => dispatch::append_committed_reply(&mut session, &reply),
            Spanned::HandedBack { request } => {
                remote_session::hand_back(&mut session, Stop::Wait);
                self.put_request_first(&client, request);
            }
            Spanned::StillBlocked { request } => {
                pipeline::cut_short(&mut session);
                self.put_request_first(&client, request);
            }
            Spanned::Unknown | Spanned::InDoubt(_) | Spanned::NeedsRoom(_) => {
                self.thread
                    .local
                    .stats
                    .gateway
                    .counter(Counter::UnknownOutcomes)
                    .add(i64::from(session.client_session().is_some()));
                session.closing = Some(Closing::AfterReplies);
            }
        }
        host::with(&mut self.thread, &client, |gateway| gateway.count_answered(0));
        self.thread.net.links.primary.note_progress(client.id);
        self.resume_requests(&client);
    }
}
