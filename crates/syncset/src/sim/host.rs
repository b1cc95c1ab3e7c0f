//! A model of a host: a witness, or a server with data. The data are a list of values, and the log is the same list.
//!
//! Host, process and data can be lost separately. A host that has lost its folder has a new id.

use std::collections::{BTreeMap, VecDeque};

use quorate_sim::Drift;
use quorate_stdx::{Mono, Offset, ReplId};

use super::checks::Operation;
use crate::{Addr, Closed, Position, Replica, Reply, Report, RequestId, Rule, Saved, SyncSet, Voter};

pub(crate) struct Host {
    /// A hexadecimal digit, with which the ids of this host begin.
    pub(crate) name: char,
    /// The number of folders that it has had.
    pub(crate) folders: u32,
    pub(crate) id: ReplId,
    pub(crate) addr: Addr,
    pub(crate) is_up: bool,
    /// The number of starts. Messages of earlier processes are dropped.
    pub(crate) boot: u64,
    pub(crate) frozen_until: u64,
    pub(crate) drift: Drift,
    /// The saved state on its disk.
    pub(crate) saved: Saved,
    /// The saved state that it is writing.
    pub(crate) writing: Option<Write>,
    /// The state that it is writing while the machine goes on, with the number of the write.
    pub(crate) saving: Option<(u64, Saved)>,
    /// The usual time of a write, in microseconds.
    pub(crate) disk: u64,
    /// The thread of its machine or voter does nothing before this time.
    pub(crate) busy_until: u64,
    pub(crate) process: Process,
}

pub(crate) struct Write {
    pub(crate) saved: Saved,
    /// The answer of a witness, which leaves after the write.
    pub(crate) answer: Option<(RequestId, Reply)>,
}

pub(crate) enum Process {
    Witness(Box<Voter>),
    Server(Box<Server>),
}

/// The data that a crash takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loss {
    /// None: the disk had every acknowledged write.
    Nothing,
    /// None, but the server can't know that.
    Certainty,
    /// The last values.
    Tail,
    /// Everything, also the saved state and the id.
    Folder,
}

pub(crate) struct Server {
    pub(crate) machine: SyncSet,
    /// `None` for a primary.
    pub(crate) follows: Option<usize>,
    pub(crate) history: ReplId,
    /// The history before its last start or promotion as a primary.
    pub(crate) previous: Option<ReplId>,
    pub(crate) list: Vec<u32>,
    /// It runs without `sync-replication`: it has no machine, and sends its data to any replica.
    pub(crate) is_plain: bool,
    /// It expects that a replica takes over.
    pub(crate) hands_over: bool,
    /// It has not connected to a primary since its start.
    pub(crate) is_fresh: bool,
    /// The hosts of its shard that have asked to follow it, with the time.
    pub(crate) applicants: BTreeMap<usize, u64>,
    /// It has dropped its data, and waits for a snapshot.
    pub(crate) is_loading: bool,
    /// For the faults: it has lost values, and doesn't have all committed ones again.
    pub(crate) has_lost: bool,
    /// Whether the disk had everything at the last crash, and the server knows it.
    pub(crate) is_sure: bool,
    pub(crate) rule: Rule,
    pub(crate) lease: Mono,
    /// New roles that the machine has not got yet.
    pub(crate) orders: u32,
    /// The machine waits for a report.
    pub(crate) owes_report: bool,
    /// The leader that the machine has named, until this server follows it.
    pub(crate) named: Option<usize>,
    /// The length of the list that is committed.
    pub(crate) committed: usize,
    pub(crate) replicas: BTreeMap<usize, Peer>,
    /// The link to its primary.
    pub(crate) upstream: Option<usize>,
    /// The time of its last acknowledgement, or of the beginning of the stream. `None` before the stream.
    pub(crate) acked_at: Option<u64>,
    pub(crate) waiting: VecDeque<Operation>,
    /// The time of the planned wake-up.
    pub(crate) wakes_at: Option<u64>,
    /// It was frozen since the last report, and has read nothing from its replicas.
    pub(crate) was_frozen: bool,
}

/// A replica, as its primary sees it.
pub(crate) struct Peer {
    pub(crate) link: usize,
    pub(crate) id: ReplId,
    pub(crate) addr: Addr,
    pub(crate) shard: Option<ReplId>,
    pub(crate) needs_snapshot: bool,
    pub(crate) is_online: bool,
    /// The length of the list that was sent, and of the one that was acknowledged.
    pub(crate) sent: usize,
    pub(crate) acked: usize,
}

impl Host {
    pub(crate) fn server(&self) -> &Server {
        match &self.process {
            Process::Server(server) => server,
            Process::Witness(_) => panic!("{} is a witness", self.name),
        }
    }

    pub(crate) fn server_mut(&mut self) -> &mut Server {
        match &mut self.process {
            Process::Server(server) => server,
            Process::Witness(_) => panic!("{} is a witness", self.name),
        }
    }

    /// Whether the thread of its machine or voter can't handle an event now.
    pub(crate) fn is_busy(&self, now: u64) -> bool {
        self.writing.is_some() || self.busy_until > now
    }

    pub(crate) fn has_data(&self) -> bool {
        matches!(self.process, Process::Server(_))
    }

    /// Whether it has every committed value, and its machine knows that.
    pub(crate) fn is_whole(&self) -> bool {
        let is_whole = |server: &Server| server.is_sure && !server.has_lost && server.machine.view().is_complete;
        self.has_data() && self.saved.is_complete && is_whole(self.server())
    }
}

impl Server {
    /// Commits the values that all members have.
    pub(crate) fn commit(&mut self) {
        let Rule::Open { replicas, .. } = &self.rule else { return };
        let acked = |id: &ReplId| {
            let peer = self.replicas.values().find(|peer| peer.id == *id && peer.is_online);
            peer.map_or(0, |peer| peer.acked)
        };
        let end = replicas.iter().map(acked).min().unwrap_or(self.list.len());
        self.committed = self.committed.max(end);
    }

    /// Takes the next operation whose reply may be sent now.
    pub(crate) fn next_reply(&mut self, now: Mono) -> Option<Operation> {
        let is_committed = self.waiting.front().is_some_and(|operation| operation.end <= self.committed);
        if is_committed && now < self.lease { self.waiting.pop_front() } else { None }
    }

    /// The state of the data. The driver adds what concerns other hosts.
    pub(crate) fn report(&mut self) -> Report {
        self.owes_report = false;
        let is_heard = !std::mem::take(&mut self.was_frozen);
        let replica = |peer: &Peer| Replica {
            id: peer.id,
            addr: peer.addr.clone(),
            is_online: peer.is_online,
            acked: Offset(peer.acked as u64),
            is_heard,
        };
        Report {
            at: (!self.is_loading).then_some(Position { history: self.history, end: Offset(self.list.len() as u64) }),
            committed: Offset(self.committed as u64),
            replicas: self.replicas.values().map(replica).collect(),
            previous: self.previous,
            hands_over: self.hands_over,
            is_unused: self.waiting.is_empty(),
            ..Report::default()
        }
    }

    /// Forgets everything that belongs to a role or to a process.
    pub(crate) fn forget_role(&mut self) {
        self.replicas.clear();
        self.applicants.clear();
        self.waiting.clear();
        (self.upstream, self.committed, self.is_loading) = (None, 0, false);
        (self.rule, self.lease) = (Rule::Closed(Closed::Follows), Mono::default());
    }

    pub(crate) fn forget_process(&mut self, machine: SyncSet) {
        self.forget_role();
        self.machine = machine;
        (self.wakes_at, self.was_frozen, self.is_fresh) = (None, false, true);
        (self.orders, self.owes_report, self.named) = (0, false, None);
    }
}
