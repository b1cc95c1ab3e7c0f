//! The server as the sync set's part of the node sees it: the facts that it reads, and the effects of its actions.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_cluster::Cluster;
use quorate_keyspace::Member;
use quorate_node::State;
use quorate_node::leadership::Leadership;
use quorate_node::sync_set::{Action, Candidates, Data, Host};
use quorate_replication::{Input, Order};
use quorate_stdx::{Mono, Now, Offset, ReplId};
use quorate_syncset::{Addr, Replica, Saved};

use super::SyncSetThread;
use super::events::announce;
use super::store::Store;
use super::voters::Voters;
use crate::control::replication::{self, settings};
use crate::control::server::Server;
use crate::data::clients::client::ClientId;
use crate::data::clients::sessions::Everyone;
use crate::data::mailbox::ThreadMessage;
use crate::data::replication::replicas::Link;
use crate::os::log;

/// A Sentinel is a witness for this time after its last hello.
const WITNESS_FOR: Duration = Duration::from_secs(10);

pub(super) struct ServerHost<'a> {
    server: &'a Arc<Server>,
    thread: &'a SyncSetThread,
    store: Store,
    member: Member,
    voters: Voters,
    /// The turns of each network thread at the last report.
    turns_at_last_report: Vec<i64>,
}

impl<'a> ServerHost<'a> {
    pub(super) fn new(server: &'a Arc<Server>, thread: &'a SyncSetThread, store: Store) -> ServerHost<'a> {
        let voters = Voters::new(server, thread.sender.clone());
        ServerHost { server, thread, store, member: server.space.join(), voters, turns_at_last_report: Vec::new() }
    }

    fn order(&mut self, order: Order) {
        let server = self.server;
        Everyone::run(&mut self.member, |everyone| replication::order(server, everyone, order));
    }
}

impl Host for ServerHost<'_> {
    fn now(&self) -> Now {
        self.server.now()
    }

    fn state(&self) -> State {
        self.server.node_state()
    }

    fn data(&mut self) -> Data {
        let server = self.server;
        // Read before the acknowledgements: then each thread that has had a turn since has read them.
        let threads = server.workers.get().into_iter().flatten();
        let turns: Vec<i64> = threads.clone().map(|thread| thread.stats.turns.get()).collect();
        let is_idle: Vec<bool> = threads.map(|thread| thread.stats.idles.get() != 0).collect();
        let has_read = |link: &Link| {
            let has_had_turn = self.turns_at_last_report.get(link.worker) != turns.get(link.worker);
            // A thread that waits for a processor still counts as idle.
            has_had_turn || (is_idle[link.worker] && !link.has_unread())
        };
        let view = server.control.view(server);
        let replica_of = |link: &Arc<Link>| {
            // Listed as offline, it would seem to need a snapshot, and leave the sync set at once. But it may just have been promoted.
            if link.is_broken() {
                return None;
            }
            let peer = view.replicas.iter().find(|peer| peer.id.0 == link.client.0)?;
            let is_heard = has_read(link);
            if !is_heard && link.has_unread() {
                link.discard_ack_time();
            }
            Some(Replica {
                id: link.member?,
                addr: peer.addr.clone(),
                is_online: link.is_online(),
                acked: link.confirmed_offset(server.disk.holds_replies_back()),
                is_heard,
                has_full_disk: link.has_full_disk(),
                ack_time: link.take_ack_time(),
            })
        };
        let replicas = server.replicas.all().iter().filter_map(replica_of).collect();
        self.turns_at_last_report = turns;
        let committed = server.commit_point.committed_offset();
        let has_log = view.backlog.is_some();
        let is_used = server.commit_point.take_lease_use();
        let is_read = server.read_leases.take_wish();
        let fsync_micros = server.disk.fsync_micros.swap(0, Ordering::Relaxed);
        let has_waited = fsync_micros > 0 && server.disk.holds_replies_back();
        let fsync_time = has_waited.then(|| Duration::from_micros(fsync_micros));
        if let Some(fsync_time) = fsync_time {
            server.group_commit.on_measured(fsync_time, server.replicas.longest_round_trip());
        }
        let busy_time = server.commit_point.take_longest_turn();
        Data {
            history: view.history,
            offset: view.offset,
            has_log,
            committed,
            last_write_end: server.aof.last_write_end(),
            replicas,
            is_used,
            is_read,
            fsync_time,
            busy_time,
        }
    }

    fn history(&self) -> ReplId {
        self.server.history.load().id()
    }

    fn durable_end(&self) -> Option<Offset> {
        self.server.disk.holds_replies_back().then(|| self.server.aof.durable_offset().unwrap_or_default())
    }

    fn primary(&self) -> Option<Addr> {
        let config = self.server.config.load();
        config.replication.primary.as_ref().map(|primary| Addr { host: primary.host.to_string(), port: primary.port })
    }

    fn candidates(&mut self) -> Candidates {
        let config = self.server.config.load();
        let now = self.server.mono();
        let mut sentinels = self.thread.sentinels_heard_at.lock();
        sentinels.retain(|_, heard| now.since(*heard) < WITNESS_FOR);
        let named = config.replication.witnesses.iter().cloned();
        Candidates {
            named: named.collect(),
            sentinels: sentinels.keys().cloned().collect(),
            uses_second_port: config.tls.replication != config.tls.cluster,
        }
    }

    fn cluster<R>(&self, look: impl FnOnce(&Cluster) -> R) -> Option<R> {
        self.server.node().map(|node| node.look(|cluster| look(cluster)))
    }

    fn leadership<R>(&mut self, change: impl FnOnce(&mut Leadership) -> R) -> R {
        change(&mut self.server.commit_point.leadership())
    }

    fn store(&mut self, number: u64, saved: &Saved) -> bool {
        self.store.store(number, saved)
    }

    fn save(&mut self, number: u64, saved: Saved) {
        self.store.save(number, saved);
    }

    fn saved(&self) -> u64 {
        self.store.saved_number()
    }

    fn try_grant_reads(&mut self, until: Mono) -> bool {
        self.server.read_leases.try_grant(self.server, until)
    }

    fn perform(&mut self, action: Action) {
        let server = self.server;
        match action {
            Action::Send { to, request } => self.voters.send(to, request),
            Action::Answer { by, reply } => {
                let mut bytes = Vec::new();
                quorate_resp::push_bulk(&mut bytes, reply.to_text().as_bytes());
                server.send_to_client(ClientId(by.0), |client| ThreadMessage::Answer { client, reply: bytes });
            }
            Action::Rule(rule) => Everyone::run(&mut self.member, |_| server.commit_point.apply_rule(server, rule)),
            Action::Lease { until } => server.commit_point.extend_lease(server, until),
            Action::Committed(upto) => server.commit_point.on_primary_committed(server, upto),
            Action::ReadLease(lease) => server.read_leases.on_granted(server, lease),
            Action::HandOver => crate::control::shutdown::handover::leave_slow_disk(server),
            Action::Follow(order) => self.order(order),
            Action::RecordTerm(record) => self.order(Order::RecordTerm(record)),
            Action::Resume => {
                log::warning(
                    "This server and its primary follow each other. It has the better claim, so it leads again",
                );
                self.order(Order::Lead);
            }
            Action::TakeOver => {
                log::warning(
                    "A primary has yielded to the longer or later log of this server, so this server takes over",
                );
                self.order(Order::Lead);
            }
            Action::Reconfigure => {
                server.fence_grants();
                let settings = settings::of(&server.config.load(), server.commit_point.identity());
                replication::submit(server, Input::Configure(Box::new(settings)));
            }
            // The clients that wait try again, and get the refusal.
            Action::Refuse => server.send_to_all(|| ThreadMessage::Resume),
            Action::Announce(event) => announce(server, &event),
        }
    }
}
