//! The driver of a node. It does what `control/` and `data/` do in the real server, in one thread.
//!
//! After each event, [`Server::settle`] runs all parts until none has anything left to do. Some steps take a random time, as
//! they do between real threads: the load of the dataset, the start of the sync set's thread, and each write of nodes.conf.

mod audit;
mod client_port;
mod cluster;
mod commit_point;
mod data;
mod exports;
mod lineage;
mod observers;
mod replication;
mod rewind;
mod sync_set;

use quorate_node::State;
use quorate_node::replication::ReplicationPart;
use quorate_replication::{Authority, Input, Order, Replication, Start, lease};
use quorate_sim::{End, MS};
use quorate_stdx::{Lineage, Machine as _, Mono};

use crate::directory::{Directory, Persistence, Record};
use crate::env::{Env, Message, Purpose, Socket, Timer, primary_at};
use crate::keys::{Key, Keys, slot_of};
use crate::witness::Witness;
pub(crate) use audit::Audit;
pub(crate) use client_port::{Forwarded, Proxy};
use cluster::ClusterNode;
use commit_point::Reply;
use data::Data;
pub(crate) use data::Entry;
pub(crate) use exports::Transfer;

/// The way in which a process ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    Clean,
    Kill,
    /// The host loses its unsynced data, and answers nothing until its next start.
    Power,
}

pub(crate) struct Server {
    data: Data,
    replication: ReplicationPart,
    links: replication::Links,
    cluster: Option<ClusterNode>,
    /// `None` without `sync-replication`, and while the part runs.
    sync_set: Option<Box<sync_set::Thread>>,
    /// `None` without one, and during its turn.
    client_port: Option<Box<client_port::ClientPort>>,
    witness: Witness,
    observers: observers::Observers,
    /// The dataset of the start is loaded.
    has_begun: bool,
    wakes_at: u64,
}

impl Server {
    pub(crate) fn start(env: &mut Env, mut directory: Directory) -> Server {
        let sync_set = sync_set::Thread::open(env, &mut directory);
        let image = directory.data.read().clone().unwrap_or_default();
        let saved = image.position;
        let lineage = Lineage::of_file(image.lineage, image.position, !image.keys.is_empty());
        let follow = directory.settings.replica_of.map(primary_at);
        let cluster = ClusterNode::open(env, &directory);
        let client_port = directory.settings.has_client_port.then(|| client_port::ClientPort::open(env));
        let mut data = Data::new(env, directory, sync_set.as_ref().map(|thread| (thread.id, thread.shard)));
        let start = Start { saved, lineage, follow, ..Start::default() };
        let machine = Replication::new(data.replication_config(env), start, env.dice.next_u64(), env.clock());
        data.history = machine.view(env.clock()).history;
        let mut server = Server {
            data,
            replication: ReplicationPart::new(machine),
            links: replication::Links::default(),
            cluster,
            sync_set,
            client_port,
            witness: Witness::default(),
            observers: observers::Observers::default(),
            has_begun: false,
            wakes_at: u64::MAX,
        };
        let longest = [5 * MS, 300 * MS][env.dice.below(2) as usize];
        let time = 1 + env.dice.below(longest.min(env.pace.start));
        env.after(time + env.hardware[env.host].load, Timer::Started);
        server.settle(env);
        server
    }

    pub(crate) fn stop(mut self, env: &Env, how: Stop) -> Directory {
        let data = &mut self.data;
        let is_clean = how == Stop::Clean && !data.state.is_loading;
        data.write_file(env.mono());
        if is_clean && data.directory.settings.persistence != Persistence::None {
            data.directory.save(Some(data.image()));
        }
        let is_stored = self.sync_set.is_some_and(|thread| thread.part.is_stored()) && data.orders.is_empty();
        if let Some((history, end)) = data.image().position.filter(|_| is_clean && is_stored) {
            data.directory.record = Some(Record::Stopped(history, end));
        }
        self.data.directory
    }

    // ---- what an operator sees and does -----------------------------------------------------------------

    pub(crate) fn directory(&mut self) -> &mut Directory {
        &mut self.data.directory
    }

    pub(crate) fn files(&self) -> &Directory {
        &self.data.directory
    }

    pub(crate) fn write_files(&mut self, env: &Env) {
        self.data.write_file(env.mono());
        self.save();
    }

    pub(crate) fn state(&self) -> State {
        self.data.state
    }

    pub(crate) fn keys(&self) -> &Keys {
        &self.data.keys
    }

    pub(crate) fn offset(&self) -> u64 {
        self.data.end().0
    }

    /// See [`crate::directory::Image::digest`].
    pub(crate) fn digest(&self) -> u64 {
        self.data.digest
    }

    /// `sync_full`
    pub(crate) fn full_syncs(&self) -> u64 {
        self.links.full_syncs
    }

    /// The host that this replica is told to follow.
    pub(crate) fn primary(&self) -> Option<usize> {
        self.data.primary
    }

    pub(crate) fn replication(&self) -> &Replication {
        &self.replication.machine
    }

    /// The host whose stream this replica receives, and has caught up with.
    pub(crate) fn source(&self) -> Option<usize> {
        self.data.primary.filter(|_| self.links.applies())
    }

    /// REPLICAOF or FAILOVER. A server that loads refuses them.
    pub(crate) fn command(&mut self, env: &mut Env, order: Order) -> &'static str {
        let is_by_operator = matches!(order, Order::Follow { by: Authority::Operator, .. });
        self.data.is_given_up |= is_by_operator && self.files().settings.is_durable;
        if self.data.state.is_loading { "-LOADING" } else { self.order(env, order).line() }
    }

    /// CONFIG SET appendfsync and CONFIG REWRITE, at a server with an append-only file.
    pub(crate) fn set_persistence(&mut self, env: &mut Env, persistence: Persistence) {
        self.data.write_file(env.mono());
        self.data.directory.settings.persistence = persistence;
        if persistence != Persistence::Always {
            self.data.directory.record = None;
        }
        self.reconfigure(env);
    }

    /// Tells replication the settings in the directory.
    pub(crate) fn reconfigure(&mut self, env: &Env) {
        self.replication.inputs.push_back(Input::Configure(Box::new(self.data.replication_config(env))));
    }

    // ---- clients ----------------------------------------------------------------------------------------

    /// Whether a client's request for this key belongs here.
    pub(crate) fn serves(&self, key: Key) -> bool {
        self.data.state.leads() && self.cluster.as_ref().is_none_or(|node| node.serves(slot_of(key)))
    }

    /// Runs a request that creates a key and reads all others, unless a gate holds it back.
    pub(crate) fn write(&mut self, env: &mut Env, key: Key) {
        if !self.may_write(env) {
            return;
        }
        let unseen = env.ledger.promised.without(&self.data.keys).find(|key| self.serves(*key));
        self.change(env, Entry::Set(key));
        self.data.commit_point.hold(env.mono(), self.data.end(), Reply::Write { key, unseen });
        self.show_keys(env, true);
    }

    /// Runs a request that only reads all keys.
    pub(crate) fn read(&mut self, env: &mut Env) {
        if self.may_write(env) {
            self.show_keys(env, false);
        }
    }

    fn show_keys(&mut self, env: &Env, is_write: bool) {
        if let Some(history) = &env.history {
            let operation = history.begin(env.now, is_write, self.data.keys.clone());
            self.data.commit_point.hold(env.mono(), self.data.end(), Reply::Keys(operation));
        }
    }

    fn may_write(&mut self, env: &mut Env) -> bool {
        let State { is_loading, hands_over, .. } = self.data.state;
        !is_loading && !hands_over && self.data.commit_point.is_open() && !self.is_fenced(env)
    }

    /// The write fence, for the leader lease and for a cluster's primary that may be cut off.
    fn is_fenced(&mut self, env: &mut Env) -> bool {
        if self.data.lease.good_until().is_some_and(|until| until <= env.mono()) {
            self.data.submit_to_lease(env.clock(), lease::Input::Timeout);
        }
        self.data.is_unconfirmed || self.is_isolated(env)
    }

    /// Changes a key as a primary.
    fn change(&mut self, env: &mut Env, entry: Entry) {
        let was_idle = self.data.is_idle(env.mono());
        self.data.apply(env, entry);
        if was_idle {
            self.report_to_cluster(env);
        }
    }

    // ---- events -----------------------------------------------------------------------------------------

    pub(crate) fn on_message(&mut self, env: &mut Env, socket: Socket, message: Option<Message>) {
        match (socket.purpose, socket.end) {
            (Purpose::Bus(link), _) => self.on_bus(env, socket, link, message),
            (Purpose::Replication(link), End::Client) => self.on_upstream(env, link, message),
            (Purpose::Replication(_), End::Server) => self.on_replica(env, socket, message),
            (Purpose::Gateway | Purpose::Proxy { .. }, _) => self.on_forwarded(env, socket, message),
            (Purpose::Votes, _) => self.on_votes(env, socket, message),
            (Purpose::Export(id), End::Client) => self.on_export(env, socket.conn, id, message),
            (Purpose::Export(id), End::Server) => self.on_import(env, socket.conn, id, message),
            (Purpose::Watch(_, listens), _) => self.on_observer(env, socket.conn, listens, message),
        }
        self.settle(env);
    }

    pub(crate) fn on_timer(&mut self, env: &mut Env, timer: Timer) {
        match timer {
            Timer::Wake if self.wakes_at > env.now => return,
            Timer::Wake => self.on_wake(env),
            Timer::Started => {
                self.has_begun = true;
                let lineage = self.data.load();
                if self.cluster.is_some() {
                    self.tell_cluster(env, quorate_cluster::Input::Lineage(lineage));
                }
                self.audit_start(env);
            }
            Timer::Persisted => self.on_persisted(),
            Timer::VotesWritten => self.on_votes_written(env),
            Timer::SnapshotWritten(id) => self.on_snapshot_written(id),
            Timer::SnapshotSent(id, replica) => self.on_snapshot_sent(env, id, replica),
            Timer::SnapshotLoaded(link) => self.on_snapshot_loaded(env, link),
            Timer::Apply(link) => self.begin_to_apply(env, link),
            Timer::Copied(conn) => self.on_copied(env, conn),
        }
        self.settle(env);
    }

    fn on_wake(&mut self, env: &mut Env) {
        self.wakes_at = u64::MAX;
        let now = env.mono();
        if self.replication.machine.poll_timeout().is_some_and(|(at, _)| at <= now) && self.has_begun {
            self.replication.inputs.push_back(Input::Timeout);
            self.audit_timeout(env);
        }
        match self.data.lease.poll_timeout().filter(|(at, _)| *at <= now) {
            Some((_, lease::Timer::Probe)) => {
                let probed = lease::Input::probed(&self.replication.machine.view(env.clock()), self.data.end());
                self.data.submit_to_lease(env.clock(), probed);
                self.replication.inputs.push_back(Input::Primary(quorate_replication::primary::Input::AcksWanted));
            }
            Some(_) => self.data.submit_to_lease(env.clock(), lease::Input::Timeout),
            None => {}
        }
        self.tick_cluster(env);
    }

    pub(crate) fn settle(&mut self, env: &mut Env) {
        loop {
            self.run_replication(env);
            self.run_client_port(env);
            let has_acted = self.run_cluster(env) | self.release_replies(env) | self.run_sync_set(env);
            if !has_acted && (self.replication.inputs.is_empty() || !self.has_begun) {
                break;
            }
        }
        self.flush_stream(env);
        env.wake_at(self.next_timeout(env.mono()), &mut self.wakes_at);
    }

    fn next_timeout(&self, now: Mono) -> Option<Mono> {
        let timeouts = [
            self.replication.machine.poll_timeout().filter(|_| self.has_begun).map(|(at, _)| at),
            self.data.lease.poll_timeout().map(|(at, _)| at),
            self.cluster().and_then(|machine| machine.poll_timeout()).map(|(at, _)| at),
            self.sync_set.as_ref().and_then(|thread| thread.wakes_at(now)),
            self.client_port.as_ref().map(|port| port.wakes_at()),
            self.links.group_due_at,
        ];
        timeouts.into_iter().flatten().min()
    }
}
