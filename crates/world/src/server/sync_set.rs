//! The thread of the sync set, and its connections to the voters.
//!
//! The thread stands still while it stores a state on a slow disk. Replication and the clients go on meanwhile.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_cluster::Cluster;
use quorate_node::State;
use quorate_node::leadership::Leadership;
use quorate_node::sync_set::{self, Action, Candidates, Data, Host, SyncSetPart};
use quorate_replication::Order;
use quorate_sim::{End, MS};
use quorate_stdx::{Mono, Now, Offset, ReplId};
use quorate_syncset::{Addr, BEAT, Config, Input, Position, Replica, Request, RequestId, Saved, SyncSet, View};

use super::Server;
use crate::directory::Directory;
use crate::env::{Env, Message, Purpose, Socket, host_at, planted, voter_at};
use crate::registers::Migration;

/// A connection whose voter owes a reply for this time is closed.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause after a connection has failed.
const PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Thread {
    pub(super) part: SyncSetPart,
    pub(super) id: ReplId,
    /// Our shard at the start.
    pub(super) shard: Option<ReplId>,
    /// The state at the last beat.
    pub(super) view: Option<View>,
    inputs: VecDeque<Input>,
    /// The scheduler doesn't run the thread before this time.
    runs_from: Mono,
    ports: Ports,
}

/// The state that the thread keeps for its part.
#[derive(Default)]
struct Ports {
    voters: BTreeMap<usize, Voter>,
    reported_at: Mono,
    /// The number of the last state that was handed to the disk.
    states: u64,
    /// The write that the thread waits for.
    awaited: Option<usize>,
    /// The actions after it, each with the write that it waits for.
    held: VecDeque<(usize, Action)>,
}

enum Voter {
    /// With the time of the first request after the last reply.
    Connected(u64, Option<Mono>),
    PausedUntil(Mono),
}

impl Thread {
    /// `None` without `sync-replication`.
    pub(super) fn open(env: &mut Env, directory: &mut Directory) -> Option<Box<Thread>> {
        if !directory.settings.is_durable {
            directory.record = None;
            return None;
        }
        let (id, saved) = directory.votes.clone().unwrap_or_else(|| (ReplId::random(&mut env.dice), Saved::default()));
        let config =
            Config { id, addr: voter_at(env.host), policy: directory.settings.policy, planted: planted!(env, SyncSet) };
        let shard = saved.shard;
        let mut part = SyncSetPart::new(SyncSet::new(config, saved, env.dice.next_u64(), env.clock()));
        part.planted = planted!(env, Node);
        let runs_from = Mono(env.dice.below(env.pace.start.min(60 * MS)));
        Some(Box::new(Thread {
            part,
            id,
            shard,
            view: None,
            inputs: VecDeque::new(),
            runs_from,
            ports: Ports::default(),
        }))
    }

    /// `None` while it waits for the disk.
    pub(super) fn wakes_at(&self, now: Mono) -> Option<Mono> {
        self.ports.awaited.is_none().then(|| self.part.wakes_at(now).max(self.runs_from))
    }
}

impl Server {
    /// SYNCSET INFO: our id and the state of the machine.
    pub(crate) fn sync_set(&self) -> Option<(ReplId, &View)> {
        self.sync_set.as_ref().and_then(|thread| Some((thread.id, thread.view.as_ref()?)))
    }

    pub(crate) fn has_all_writes(&self) -> bool {
        self.sync_set().is_some_and(|(own, view)| sync_set::has_all_writes(view, own))
    }

    /// Whether the machine takes its data for complete now. [`Server::sync_set`] shows the last beat.
    pub(crate) fn is_complete(&self) -> bool {
        self.sync_set.as_ref().is_some_and(|thread| thread.part.is_loaded() && thread.part.view().is_complete)
    }

    pub(crate) fn tell_sync_set(&mut self, input: Input) {
        self.data.tell_sync_set(input);
    }

    /// The scheduler doesn't run the thread for this time.
    pub(crate) fn stall(&mut self, env: &Env, time: u64) {
        let until = env.mono() + Duration::from_micros(time);
        if let Some(thread) = &mut self.sync_set {
            thread.runs_from = thread.runs_from.max(until);
        }
    }

    /// SYNCSET RETIRE. Returns whether it is accepted.
    pub(crate) fn retire(&mut self, host: usize) -> bool {
        let order =
            self.sync_set().map(|(own, view)| sync_set::retirement(Some(view), own, 0, |addr| *addr == voter_at(host)));
        order.and_then(Result::ok).map(|order| self.data.tell_sync_set(order)).is_some()
    }

    pub(super) fn on_votes(&mut self, env: &mut Env, socket: Socket, message: Option<Message>) {
        match (message, &mut self.sync_set) {
            (Some(Message::Vote(request)), None) => {
                self.witness.answer(env, &mut self.data.directory, socket.conn, &request)
            }
            (Some(Message::Vote(request)), Some(thread)) => {
                thread.inputs.push_back(Input::Asked { by: RequestId(socket.conn), request: *request });
            }
            (Some(Message::Verdict(reply)), Some(thread)) => {
                thread.ports.voters.insert(socket.peer, Voter::Connected(socket.conn, None));
                thread.inputs.push_back(Input::Replied { from: voter_at(socket.peer), reply: *reply });
            }
            (None | Some(Message::Refused), Some(thread)) if socket.end == End::Client => {
                thread.ports.voters.insert(socket.peer, Voter::PausedUntil(env.mono() + PAUSE));
            }
            _ => {}
        }
    }

    pub(super) fn on_votes_written(&mut self, env: &mut Env) {
        self.data.directory.on_votes_written(env);
        let Some(mut thread) = self.sync_set.take() else { return self.witness.release(env, &self.data.directory) };
        let written = self.data.directory.written;
        thread.ports.awaited.take_if(|write| *write <= written);
        let mut host = Turn { server: self, env, id: thread.id, ports: &mut thread.ports };
        while let Some((_, action)) = host.ports.held.pop_front_if(|(write, _)| *write <= written) {
            host.act(action);
        }
        // The part looks at the disk with each input.
        thread.inputs.push_back(Input::Timeout);
        self.sync_set = Some(thread);
    }

    /// Runs one turn of the thread's loop, if it has a reason to wake up.
    pub(super) fn run_sync_set(&mut self, env: &mut Env) -> bool {
        let now = env.mono();
        let orders = self.data.orders.len();
        let is_used = self.data.commit_point.is_used.get();
        let wakes = |thread: &mut Box<Thread>| {
            if is_used && thread.part.is_idle_leader() {
                thread.part.wake();
            }
            let may_run = now >= thread.runs_from && thread.ports.awaited.is_none();
            may_run && (orders > 0 || !thread.inputs.is_empty() || thread.part.wakes_at(now) <= now)
        };
        let Some(mut thread) = self.sync_set.take_if(wakes) else { return false };
        let Thread { part, id, view, inputs, ports, .. } = &mut *thread;
        let has_acted = orders > 0 || !inputs.is_empty();
        let host = &mut Turn { server: self, env, id: *id, ports };
        for _ in 0..orders {
            if let Some(order) = host.server.data.orders.pop_front_if(|_| host.ports.awaited.is_none()) {
                host.env.note(|| format!("its sync set hears {order:?}"));
                part.order(host, order);
            }
        }
        if let Some(input) = inputs.pop_front_if(|_| host.ports.awaited.is_none()) {
            part.take(host, input);
        }
        if host.ports.awaited.is_none() {
            part.tick(host);
        }
        let beats = host.ports.awaited.is_none() && part.is_beat_due(now);
        if beats {
            if part.is_loaded() {
                host.server.data.tend_record();
            }
            part.beat(host, now);
            *view = Some(part.view());
        }
        self.sync_set = Some(thread);
        has_acted || beats
    }
}

/// The server as the sync set's part sees it.
struct Turn<'a> {
    server: &'a mut Server,
    env: &'a mut Env,
    id: ReplId,
    ports: &'a mut Ports,
}

impl Turn<'_> {
    fn send(&mut self, to: usize, request: Request) {
        let now = self.env.mono();
        let (conn, since) = match self.ports.voters.get(&to) {
            Some(Voter::PausedUntil(until)) if now < *until => return,
            Some(Voter::Connected(conn, Some(since))) if now.since(*since) >= REPLY_TIMEOUT => {
                self.env.close(*conn, End::Client);
                (self.env.dial(to, Purpose::Votes), now)
            }
            Some(Voter::Connected(conn, since)) if !self.env.one_in(self.env.odds.lost_vote) => {
                (*conn, since.unwrap_or(now))
            }
            _ => (self.env.dial(to, Purpose::Votes), now),
        };
        self.ports.voters.insert(to, Voter::Connected(conn, Some(since)));
        self.env.send_vote(conn, request);
    }

    fn act(&mut self, action: Action) {
        let server = &mut *self.server;
        let env = &mut *self.env;
        match action {
            Action::Send { to, request } => {
                if !matches!(request, Request::Propose { .. }) {
                    env.note(|| format!("asks {}: {request:?}", to.host));
                }
                self.send(host_at(&to.host), request);
            }
            Action::Answer { by, reply } => env.send_verdict(by.0, reply),
            Action::Rule(rule) => {
                env.note(|| format!("{rule:?}"));
                let end = server.data.end();
                server.data.commit_point.apply(rule, end, env.mono());
                server.count_acks();
            }
            Action::Lease { until } => server.data.commit_point.lease = server.data.commit_point.lease.max(until),
            Action::Committed(upto) => server.data.commit_point.advance(upto),
            Action::ReadLease(lease) => {
                let own = Position { history: server.data.history.id(), end: server.data.end() };
                server.data.leases.held.on_granted(lease, own);
            }
            Action::HandOver => unreachable!("an fsync takes no time here"),
            Action::Follow(_) if server.data.directory.settings.is_directed => {}
            Action::Follow(order) => drop(server.order(env, order)),
            Action::RecordTerm(record) => drop(server.order(env, Order::RecordTerm(record))),
            Action::Resume | Action::TakeOver => drop(server.order(env, Order::Lead)),
            Action::Reconfigure => {
                server.reconfigure(env);
                server.run_replication(env);
            }
            Action::Refuse => env.note(|| "refuses requests".to_owned()),
            Action::Announce(event) => env.note(|| format!("{event:?}")),
        }
    }
}

impl Host for Turn<'_> {
    fn now(&self) -> Now {
        self.env.clock()
    }

    fn state(&self) -> State {
        self.server.data.state
    }

    fn data(&mut self) -> Data {
        let data = &mut self.server.data;
        let now = self.env.mono();
        // A process that stood still has read nothing.
        let is_heard = now.since(std::mem::replace(&mut self.ports.reported_at, now)) < 2 * BEAT;
        let replicas = self.server.links.peers.values_mut().filter_map(|peer| {
            Some(Replica {
                id: peer.member?,
                addr: voter_at(peer.host),
                is_online: peer.sent.is_some(),
                acked: peer.acked,
                is_heard,
                has_full_disk: false,
                ack_time: peer.ack_timer.take(),
            })
        });
        let offset = data.end();
        let has_log = data.log.is_some();
        let committed = data.commit_point.committed;
        let is_used = data.commit_point.is_used.take();
        let is_read = std::mem::take(&mut data.leases.is_wanted);
        Data {
            history: data.history.clone(),
            offset,
            has_log,
            committed,
            // The files of this world keep all records.
            last_write_end: None,
            replicas: replicas.collect(),
            is_used,
            is_read,
            fsync_time: None,
            busy_time: data.directory.settings.busy_time,
        }
    }

    fn history(&self) -> ReplId {
        self.server.data.history.id()
    }

    fn durable_end(&self) -> Option<Offset> {
        self.server.data.waits_for_disk().then(|| self.server.data.end())
    }

    fn primary(&self) -> Option<Addr> {
        self.server.data.primary.map(voter_at)
    }

    fn candidates(&mut self) -> Candidates {
        let named = self.server.data.directory.settings.witnesses.iter().copied().map(voter_at).collect();
        Candidates { named, sentinels: self.server.observers.sentinels(self.env.mono()), uses_second_port: false }
    }

    fn cluster<R>(&self, look: impl FnOnce(&Cluster) -> R) -> Option<R> {
        self.server.cluster().map(look)
    }

    fn leadership<R>(&mut self, change: impl FnOnce(&mut Leadership) -> R) -> R {
        change(&mut self.server.data.commit_point.leadership)
    }

    fn store(&mut self, number: u64, saved: &Saved) -> bool {
        self.save(number, saved.clone());
        let directory = &self.server.data.directory;
        self.ports.awaited = Some(directory.last_write()).filter(|write| *write > directory.written);
        true
    }

    fn save(&mut self, number: u64, saved: Saved) {
        self.ports.states = number;
        self.server.data.directory.write_votes(self.env, self.id, saved);
    }

    fn saved(&self) -> u64 {
        self.ports.states - self.server.data.directory.unwritten.len() as u64
    }

    fn try_grant_reads(&mut self, until: Mono) -> bool {
        self.env.registers.migration == Migration::None
            && self.server.data.leases.granted.try_grant(self.env.mono(), until)
    }

    fn perform(&mut self, action: Action) {
        match self.ports.awaited {
            Some(write) => self.ports.held.push_back((write, action)),
            None => self.act(action),
        }
    }
}
