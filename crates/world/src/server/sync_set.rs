//! The thread of the sync set, and its connections to the voters.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_cluster::Cluster;
use quorate_node::State;
use quorate_node::leadership::Leadership;
use quorate_node::sync_set::{self, Action, Candidates, Data, Host, SyncSetPart};
use quorate_replication::Order;
use quorate_sim::{End, MS};
use quorate_stdx::{Mono, Now, Offset, ReplId};
use quorate_syncset::{Addr, BEAT, Config, Input, Replica, Request, RequestId, Saved, SyncSet, View};

use super::Server;
use crate::env::{Env, Message, Purpose, Socket, host_at, planted, voter_at};
use crate::folder::Folder;

/// A connection whose voter owes a reply for this time is closed.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause after a connection has failed.
const PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Thread {
    pub(super) part: SyncSetPart,
    /// Our id and our shard at the start.
    pub(super) identity: (ReplId, Option<ReplId>),
    /// The state at the last beat.
    pub(super) view: Option<View>,
    inputs: VecDeque<Input>,
    voters: BTreeMap<usize, Voter>,
    /// The scheduler doesn't run the thread before this time.
    runs_from: Mono,
    reported_at: Mono,
}

enum Voter {
    /// With the time of the first request after the last reply.
    Connected(u64, Option<Mono>),
    PausedUntil(Mono),
}

impl Thread {
    /// `None` without `sync-replication`.
    pub(super) fn open(env: &mut Env, folder: &mut Folder) -> Option<Box<Thread>> {
        if !folder.settings.is_durable {
            folder.record = None;
            return None;
        }
        let (id, saved) = folder.votes.clone().unwrap_or_else(|| (ReplId::random(&mut env.dice), Saved::default()));
        let config = Config { id, addr: voter_at(env.host), min_replicas: 0, planted: planted!(env, SyncSet) };
        let identity = (id, saved.shard);
        let mut part = SyncSetPart::new(SyncSet::new(config, saved, env.dice.next_u64(), env.clock()));
        part.planted = planted!(env, Node);
        let (inputs, voters, runs_from) = (VecDeque::new(), BTreeMap::new(), Mono(env.dice.below(60 * MS)));
        Some(Box::new(Thread { part, identity, view: None, inputs, voters, runs_from, reported_at: Mono(0) }))
    }

    pub(super) fn wakes_at(&self, now: Mono) -> Mono {
        self.part.wakes_at(now).max(self.runs_from)
    }
}

impl Server {
    /// SYNCSET INFO: our id and the state of the machine.
    pub(crate) fn sync_set(&self) -> Option<(ReplId, &View)> {
        self.sync_set.as_ref().and_then(|thread| Some((thread.identity.0, thread.view.as_ref()?)))
    }

    pub(crate) fn has_all_writes(&self) -> bool {
        self.sync_set().is_some_and(|(own, view)| sync_set::has_all_writes(view, own))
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
                self.witness.answer(env, &mut self.data.folder, socket.conn, &request)
            }
            (Some(Message::Vote(request)), Some(thread)) => {
                thread.inputs.push_back(Input::Asked { by: RequestId(socket.conn), request: *request });
            }
            (Some(Message::Verdict(reply)), Some(thread)) => {
                thread.voters.insert(socket.peer, Voter::Connected(socket.conn, None));
                thread.inputs.push_back(Input::Replied { from: voter_at(socket.peer), reply: *reply });
            }
            (None | Some(Message::Refused), Some(thread)) if socket.end == End::Client => {
                thread.voters.insert(socket.peer, Voter::PausedUntil(env.mono() + PAUSE));
            }
            _ => {}
        }
    }

    /// Runs one turn of the thread's loop, if it has a reason to wake up.
    pub(super) fn run_sync_set(&mut self, env: &mut Env) -> bool {
        let (now, has_orders) = (env.mono(), !self.data.orders.is_empty());
        let is_used = self.data.commit_point.is_used.get();
        let wakes = |thread: &mut Box<Thread>| {
            if is_used && thread.part.is_idle_leader() {
                thread.part.wake();
            }
            now >= thread.runs_from && (has_orders || !thread.inputs.is_empty() || thread.part.wakes_at(now) <= now)
        };
        let Some(mut thread) = self.sync_set.take_if(wakes) else { return false };
        let Thread { part, identity: (id, _), view, inputs, voters, reported_at, .. } = &mut *thread;
        let (orders, input) = (std::mem::take(&mut self.data.orders), inputs.pop_front());
        let has_acted = has_orders || input.is_some();
        let host = &mut Turn { server: self, env, id: *id, voters, reported_at };
        orders.into_iter().for_each(|order| part.order(host, order));
        input.into_iter().for_each(|input| part.take(host, input));
        part.tick(host);
        let beats = part.is_beat_due(now);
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
    voters: &'a mut BTreeMap<usize, Voter>,
    reported_at: &'a mut Mono,
}

impl Turn<'_> {
    fn send(&mut self, to: usize, request: Request) {
        let now = self.env.mono();
        let (conn, since) = match self.voters.get(&to) {
            Some(Voter::PausedUntil(until)) if now < *until => return,
            Some(Voter::Connected(conn, Some(since))) if now.since(*since) >= REPLY_TIMEOUT => {
                self.env.close(*conn, End::Client);
                (self.env.dial(to, Purpose::Votes), now)
            }
            Some(Voter::Connected(conn, since)) => (*conn, since.unwrap_or(now)),
            _ => (self.env.dial(to, Purpose::Votes), now),
        };
        self.voters.insert(to, Voter::Connected(conn, Some(since)));
        self.env.send(conn, End::Client, Message::Vote(Box::new(request)));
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
        let (data, now) = (&self.server.data, self.env.mono());
        // A process that stood still has read nothing.
        let is_heard = now.since(std::mem::replace(self.reported_at, now)) < 2 * BEAT;
        let replicas = self.server.links.peers.values().filter_map(|peer| {
            Some(Replica {
                id: peer.member?,
                addr: voter_at(peer.host),
                is_online: peer.sent.is_some(),
                acked: peer.acked,
                is_heard,
            })
        });
        let (offset, has_log, committed) = (data.end(), data.log.is_some(), data.commit_point.committed);
        let is_used = data.commit_point.is_used.take();
        Data { history: data.history.clone(), offset, has_log, committed, replicas: replicas.collect(), is_used }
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
        let named = self.server.data.folder.settings.witnesses.iter().copied().map(voter_at).collect();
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
        true
    }

    fn save(&mut self, _: u64, saved: Saved) {
        self.server.data.folder.votes = Some((self.id, saved));
    }

    /// Here, each state is durable at once.
    fn saved(&self) -> u64 {
        u64::MAX
    }

    fn perform(&mut self, action: Action) {
        let (server, env) = (&mut *self.server, &mut *self.env);
        match action {
            Action::Send { to, request } => self.send(host_at(&to.host), request),
            Action::Answer { by, reply } => env.send(by.0, End::Server, Message::Verdict(Box::new(reply))),
            Action::Rule(rule) => {
                env.note(|| format!("{rule:?}"));
                let end = server.data.end();
                server.data.commit_point.apply(rule, end, env.mono());
                server.count_acks();
            }
            Action::Lease { until } => server.data.commit_point.lease = server.data.commit_point.lease.max(until),
            Action::Committed(upto) => server.data.commit_point.advance(upto),
            Action::Follow(order) => drop(server.order(env, order)),
            Action::Resume => drop(server.order(env, Order::Lead)),
            Action::Reconfigure => {
                server.reconfigure(env);
                server.run_replication(env);
            }
            Action::Refuse => env.note(|| "refuses requests".to_owned()),
            Action::Announce(event) => env.note(|| format!("{event:?}")),
        }
    }
}
