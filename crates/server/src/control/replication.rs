//! Owns the replication machine and performs its outputs.
//!
//! ```text
//!   network threads ── REPLCONF ACK, WAIT, link closed ──┐
//!   REPLICAOF, PSYNC, FAILOVER (exclusive) ──────────────┤   inputs    ┌─────────┐  outputs
//!   the link's thread: lines, snapshot received, loaded ─┼────────────►│ machine │───────────► perform.rs
//!   threads that send snapshots ─────────────────────────┤             └─────────┘
//!   the control thread: timers ──────────────────────────┘
//! ```
//!
//! **Which thread runs the machine.** Any thread that has an input, under one lock. The lock is held for microseconds,
//! and never during a wait. Some outputs (a new role, another history, the start of a snapshot) need the data plane to
//! stand still. A thread with exclusive access performs them at once, so REPLICAOF answers when it is done,
//! also within a transaction. Other threads leave them to the control thread. It performs them in order, before the
//! next input.
//!
//! [`quorate_node::replication`] orders the inputs, and tells the other machines of the outputs.

pub mod clock;
mod drain;
mod host;
pub mod lease;
mod perform;
pub mod settings;
mod snapshots;
pub mod upstream;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use parking_lot::Mutex;
use quorate_keyspace::{Db, Member};
use quorate_node::LinkState;
use quorate_node::replication::{ReplicationPart, Successor};
use quorate_replication::primary::{self, Goal};
use quorate_replication::{
    Answer, BacklogView, Config, History, Input, Order, PeerId, Replication, RoleView, SnapshotId, Start, View, WaitId,
};
use quorate_stdx::{Lineage, Machine, Mono, Offset};

use crate::control::server::Server;
use crate::data::clients::client::ClientId;
use crate::data::clients::sessions::Everyone;
use crate::data::mail::Mail;
use crate::data::replication::replicas::Replicas;
use crate::persist::Loaded;
use crate::persist::tail::Tail;
use host::ServerHost;

/// How often to check the output limits of replicas while keys change.
const TICK: Duration = Duration::from_millis(100);
/// How often to retry a snapshot that waits for the end of another walk.
const SHORT_TICK: Duration = Duration::from_millis(5);

/// See the module's text.
pub struct Control {
    inner: Mutex<Inner>,
    nudge: Sender<()>,
    nudged: Receiver<()>,
    /// Held while a link's thread takes a snapshot. The thread of an earlier link may still be loading its own.
    full_sync: Mutex<()>,
    /// How replicas were synchronised.
    pub counts: Counts,
}

/// Counters of INFO stats, named by their fields there.
#[derive(Default)]
pub struct Counts {
    /// `sync_full`
    pub full: AtomicU64,
    /// `sync_partial_ok`
    pub partial: AtomicU64,
    /// `sync_partial_err`
    pub refused: AtomicU64,
}

impl Counts {
    pub fn reset(&self) {
        for count in [&self.full, &self.partial, &self.refused] {
            count.store(0, Ordering::Relaxed);
        }
    }
}

/// The machine, and the work that its outputs have begun.
struct Inner {
    part: ReplicationPart,
    /// Clients in WAIT and WAITAOF, with the offset that they wait for and their deadline.
    waits: BTreeMap<WaitId, (Goal, Option<Mono>)>,
    /// Writes are paused for a handover, but its machine has not been told yet.
    drain: Option<drain::Drain>,
    /// The link to our primary, if there is one.
    upstream: Option<Arc<upstream::Upstream>>,
    /// Snapshots for replicas that are being taken or sent.
    snapshots: BTreeMap<SnapshotId, snapshots::Taking>,
    /// A snapshot that waits for the end of another walk.
    postponed: Option<primary::Output>,
    /// The published state of the link to our primary.
    told_link: LinkState,
    /// When the control thread wakes up by itself.
    sleeps_until: Mono,
    /// The end of the log that was loaded at the start. The first log that is opened begins with it.
    tail: Tail,
}

/// Why [`Inner::run`] has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Left {
    /// Everything is performed.
    Nothing,
    /// The next output must be performed with exclusive access.
    NeedsExclusive,
}

impl Control {
    /// Creates the machine. It performs nothing before [`Control::begin`].
    pub fn new(config: Config, start: Start, seed: u64, now: quorate_stdx::Now) -> Control {
        let machine = Replication::new(config, start, seed, now);
        let (nudge, nudged) = bounded(1);
        let inner = Inner {
            part: ReplicationPart::new(machine),
            waits: BTreeMap::new(),
            drain: None,
            upstream: None,
            snapshots: BTreeMap::new(),
            postponed: None,
            told_link: LinkState::default(),
            sleeps_until: Mono(0),
            tail: Tail::default(),
        };
        Control { inner: Mutex::new(inner), nudge, nudged, full_sync: Mutex::new(()), counts: Counts::default() }
    }

    /// The machine's replication ID and its predecessor.
    pub fn history(&self, now: quorate_stdx::Now) -> History {
        self.inner.lock().part.machine.view(now).history
    }

    /// Replaces the machine by one that continues from the loaded dataset. Call it before [`Control::begin`].
    pub fn loaded(&self, server: &Server, loaded: &mut Loaded, seed: u64) {
        if loaded.replication.is_some() {
            server.stream.select(Db(loaded.stream_db));
        }
        let mut inner = self.inner.lock();
        assert!(inner.upstream.is_none() && inner.snapshots.is_empty(), "a server starts once");
        let config = server.config.load();
        let lineage = Lineage::of_file(loaded.lineage.take(), loaded.replication, server.keys() + loaded.expired > 0);
        let (held, follow) = (loaded.tail.exact_bytes(), settings::primary(&config));
        let start = Start { saved: loaded.replication, lineage, held, follow };
        inner.tail = std::mem::take(&mut loaded.tail);
        inner.part.machine =
            Replication::new(settings::of(&config, server.commit_point.identity()), start, seed, server.now());
        server.history.store(Arc::new(inner.part.machine.view(server.now()).history));
    }

    /// Performs the first outputs: the role, the log, the first attempt to reach a primary. Loading has skipped the
    /// keys in `left_out`, but replicas that continue from the snapshot's offset have them. A DEL in the log removes
    /// them there.
    pub fn begin(&self, server: &Arc<Server>, left_out: &[(Db, Box<[u8]>)]) {
        self.stand_still(server, &mut server.space.join());
        if server.replog.is_on() {
            let mut request = Vec::new();
            for (db, key) in left_out {
                request.clear();
                quorate_resp::encode_request(&mut request, &[b"DEL", &**key]);
                server.replog.append(*db, &request);
            }
        }
    }

    /// Runs the control thread until the server stops.
    pub fn run(&self, server: &Arc<Server>) {
        let mut member = server.space.join();
        while !server.stopping.load(Ordering::Acquire) {
            let timeout = self.timeout(server.mono(), server.idle.period(TICK));
            // The only possible error is a timeout, because `self` owns the sender.
            let _ = self.nudged.recv_timeout(timeout);
            self.turn(server, &mut member);
        }
    }

    /// How long the control thread may sleep: until the machine's next deadline, but at most `rest`, or [`SHORT_TICK`]
    /// while a snapshot waits for another walk.
    fn timeout(&self, now: Mono, rest: Duration) -> Duration {
        let mut inner = self.inner.lock();
        let tick = if inner.postponed.is_some() { SHORT_TICK } else { rest };
        let tick = if inner.drain.is_some() { drain::LOOK } else { tick };
        let due = inner.part.machine.poll_timeout().map_or(tick, |(at, _)| at.since(now).min(tick));
        inner.sleeps_until = now + due;
        due
    }

    fn turn(&self, server: &Arc<Server>, member: &mut Member) {
        let mut inner = self.inner.lock();
        if inner.part.machine.poll_timeout().is_some_and(|(at, _)| at <= server.mono()) {
            inner.part.inputs.push_back(Input::Timeout);
        }
        inner.retry_postponed(server);
        let is_drained = inner.drain.take_if(|drain| drain.is_done(server)).is_some();
        if is_drained && server.node().is_none() {
            inner.part.inputs.push_back(Input::WritesPaused);
        }
        let left = inner.run(server, None);
        drop(inner);
        if left == Left::NeedsExclusive {
            self.stand_still(server, member);
        }
        if let Some(node) = server.node().filter(|_| is_drained && server.published().handover) {
            node.submit(server, quorate_cluster::Input::WritesPaused { offset: log_end(server) });
        }
        if let Some(node) = server.node()
            && node.has_tasks(server)
        {
            Everyone::run(member, |everyone| node.perform(server, everyone));
        }
        self.drop_slow_replicas(server);
        server.maintenance.catch_up(server);
    }

    /// Performs the outputs for which the data plane must stand still.
    fn stand_still(&self, server: &Arc<Server>, member: &mut Member) {
        Everyone::run(member, |everyone| self.inner.lock().run(server, Some(everyone)));
    }

    /// Closes replicas whose output exceeds `client-output-buffer-limit`, because the log can't be kept for them
    /// forever.
    fn drop_slow_replicas(&self, server: &Arc<Server>) {
        let published = server.published();
        let limit = published.replica_output_limit(server.replog.backlog_size());
        for link in server.replicas.all().iter() {
            if link.exceeds(&server.replog, &limit, server.mono()) {
                crate::os::log::warning(&format!(
                    "Client id={} flags=S scheduled to be closed ASAP for overcoming of output buffer limits.",
                    link.client.0
                ));
                server.replicas.overflows.fetch_add(1, Ordering::Relaxed);
                server.condemn(link.client);
            }
        }
    }

    /// Gives the machine an input and performs the outputs. The control thread soon performs those that must be
    /// performed with exclusive access.
    pub fn submit(&self, server: &Arc<Server>, input: Input) {
        let mut inner = self.inner.lock();
        inner.part.inputs.push_back(input);
        let left = inner.run(server, None);
        let earlier = inner.part.machine.poll_timeout().is_some_and(|(at, _)| at < inner.sleeps_until);
        drop(inner);
        if left == Left::NeedsExclusive || earlier {
            self.wake();
        }
    }

    /// Gives the machine an input with exclusive access, and performs all outputs.
    pub fn submit_exclusively(&self, server: &Arc<Server>, everyone: &mut Everyone<'_, '_>, input: Input) {
        let mut inner = self.inner.lock();
        inner.part.inputs.push_back(input);
        inner.run(server, Some(everyone));
        drop(inner);
        self.wake();
    }

    /// Gives the machine an order with exclusive access, and returns its answer.
    pub fn order(&self, server: &Arc<Server>, everyone: &mut Everyone<'_, '_>, order: Order) -> Answer {
        if order == Order::Lead {
            return self.lead(server, everyone, true);
        }
        self.order_as_is(server, everyone, order)
    }

    /// Holds writes for a manual failover of the cluster, and returns the end of the log. The lock keeps a PING for the
    /// replicas from being appended in between. `None` if replies must be sent first: then the control thread reports the
    /// end of the log to the cluster's machine.
    pub fn hold_writes(&self, server: &Server) -> Option<u64> {
        let mut inner = self.inner.lock();
        server.publish(|next| next.handover = true);
        inner.drain = drain::Drain::begin(server);
        self.wake();
        inner.drain.is_none().then(|| log_end(server))
    }

    /// Makes this server a primary. It first applies the data that it has received from its primary. With
    /// `more_may_come` it also waits for data that are still on their way.
    pub fn lead(&self, server: &Arc<Server>, everyone: &mut Everyone<'_, '_>, more_may_come: bool) -> Answer {
        // Commands in the stream may submit inputs, so the lock must be free.
        let upstream = self.inner.lock().upstream.clone();
        if let Some(upstream) = upstream {
            upstream.drain(server, everyone, more_may_come);
        }
        self.order_as_is(server, everyone, Order::Lead)
    }

    fn order_as_is(&self, server: &Arc<Server>, everyone: &mut Everyone<'_, '_>, order: Order) -> Answer {
        let mut inner = self.inner.lock();
        let by = inner.part.order(order);
        inner.run(server, Some(everyone));
        let answer = inner.part.take_answer(by);
        drop(inner);
        self.wake();
        answer
    }

    /// Lets a client wait for acknowledgements. Its thread gets the reply by mail.
    pub fn wait(&self, server: &Arc<Server>, client: ClientId, goal: Goal, deadline: Option<Mono>) {
        let id = WaitId(client.0);
        self.inner.lock().waits.insert(id, (goal, deadline));
        self.submit(server, Input::Primary(primary::Input::Wait { id, goal, deadline }));
    }

    /// Ends the wait of a client that is gone or waits no longer. It gets no reply.
    pub fn abandon_wait(&self, server: &Arc<Server>, client: ClientId) {
        let id = WaitId(client.0);
        if self.inner.lock().waits.remove(&id).is_some() {
            self.submit(server, Input::Primary(primary::Input::WaitAbandoned { id }));
        }
    }

    /// Ends a client's wait early (CLIENT UNBLOCK). The client gets `error`, a complete reply, or without one the reply
    /// of a timeout. Returns whether the client was waiting here.
    pub fn end_wait(&self, server: &Arc<Server>, client: ClientId, error: Option<&[u8]>) -> bool {
        let id = WaitId(client.0);
        let Some((goal, _)) = self.inner.lock().waits.remove(&id) else { return false };
        self.submit(server, Input::Primary(primary::Input::WaitAbandoned { id }));
        let reply = error.map_or_else(
            || {
                let count = if goal.durable { Replicas::count_fsynced } else { Replicas::count_acked };
                let local = server.aof.durable_offset().is_some_and(|upto| upto >= goal.offset);
                perform::wait_reply(goal, local, count(&server.replicas, goal.offset))
            },
            <[u8]>::to_vec,
        );
        server.mail_client(client, |client| Mail::Answer { client, reply });
        true
    }

    /// Tells the machine how much of the log is on our disk, so that it can answer WAITAOF.
    pub fn disk_moved(&self, server: &Arc<Server>) {
        let mut inner = self.inner.lock();
        // Read under the lock that a change of history needs, so the offset belongs to the current history.
        let Some(upto) = server.aof.durable_offset() else { return };
        inner.part.inputs.push_back(Input::Fsynced { upto });
        let left = inner.run(server, None);
        drop(inner);
        if left == Left::NeedsExclusive {
            self.wake();
        }
    }

    /// The address to which the relay connects: the source of our replication stream, if that is a successor.
    pub fn relay_address(&self) -> Option<std::net::SocketAddr> {
        let inner = self.inner.lock();
        inner
            .upstream
            .as_ref()
            .filter(|upstream| upstream.streams() && inner.part.successor() != Successor::None)?
            .address()
    }

    /// The lineage for INFO. The lock keeps the history and the log from changing one without the other.
    pub fn lineage(&self, server: &Server) -> Lineage {
        let _inner = self.inner.lock();
        server.lineage()
    }

    /// The state that INFO and ROLE show, with the current end of the log.
    pub fn view(&self, server: &Server) -> View {
        let mut view = self.inner.lock().part.machine.view(server.now());
        if let Some(held) = server.replog.backlog() {
            view.offset = held.end;
            view.backlog = Some(BacklogView { first_byte: held.start.0 + 1, length: held.end.0 - held.start.0 });
            view.backlog_size = server.replog.backlog_size();
            if let RoleView::Replica(primary) = &mut view.role
                && primary.has_history
            {
                primary.offset = held.end;
                primary.read = Offset(held.end.0 + server.stream.unapplied.load(Ordering::Relaxed));
            }
        }
        view
    }

    fn configure(&self, server: &Arc<Server>, config: &quorate_config::Config) {
        if server.replog.backlog().is_some() {
            server.replog.set_backlog(config.replication.backlog_size);
        }
        self.submit(server, Input::Configure(Box::new(settings::of(config, server.commit_point.identity()))));
    }

    pub(crate) fn wake(&self) {
        // A full channel means that the thread is about to wake up anyway.
        let _ = self.nudge.try_send(());
    }
}

fn log_end(server: &Server) -> u64 {
    server.replog.backlog().map_or(0, |held| held.end.0)
}

/// Subscribes the control plane to changes of the configuration.
pub fn attach(server: &Arc<Server>) {
    let listener = Arc::downgrade(server);
    server.on_config_change(move |change| {
        if let Some(server) = listener.upgrade() {
            if let Some(set) = &server.sync_set {
                set.on_configured(&change.config);
            }
            server.aof.configured(&server, &change.config);
            server.control.configure(&server, &change.config);
            server.lease.submit(&server, quorate_replication::lease::Input::Enabled(change.config.replication.lease));
        }
    });
}

impl Inner {
    /// Performs outputs and submits inputs, in order, until none is left or an output must be performed with exclusive
    /// access.
    fn run(&mut self, server: &Arc<Server>, mut everyone: Option<&mut Everyone<'_, '_>>) -> Left {
        loop {
            if let Some(output) = self.part.next_output() {
                if everyone.is_none() && self.needs_exclusive(&output) {
                    self.part.deferred.push_front(output);
                    return Left::NeedsExclusive;
                }
                if let Some(output) = self.part.relay(&mut ServerHost(server), output) {
                    self.perform(server, everyone.as_deref_mut(), output);
                }
                continue;
            }
            if self.told_link != self.link_state() {
                if everyone.is_none() {
                    return Left::NeedsExclusive;
                }
                self.publish_link(server);
            }
            self.start_snapshots(server);
            if !self.part.step(&ServerHost(server)) {
                return Left::Nothing;
            }
        }
    }

    /// The connection of a replica; None if it is gone.
    fn peer(server: &Server, replica: PeerId) -> Option<Arc<crate::data::replication::replicas::Link>> {
        server.replicas.get(ClientId(replica.0))
    }
}
