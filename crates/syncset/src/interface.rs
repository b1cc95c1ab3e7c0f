//! The inputs and outputs of the machine.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_stdx::{Lineage, Mono, Offset, ReplId, TermRecord};

use crate::{Addr, Membership, Position, Reply, Request};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The id of this server. It keeps it as long as it keeps its data directory.
    pub id: ReplId,
    /// The address at which the other members reach this server.
    pub addr: Addr,
    pub policy: Policy,
    /// A deliberate bug, with which the simulation tests its checks.
    pub planted: Option<crate::planted::Planted>,
}

/// The choice between availability and copies, when members fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Policy {
    /// `min-sync-replicas`: a member that falls silent stays in the sync set if fewer replicas would remain in it.
    pub min_replicas: usize,
    /// `sync-require-second-copy` (rule 11).
    pub requires_second_copy: bool,
    /// `sync-accept-loss` (rule 12).
    pub accepts_loss: bool,
}

impl Policy {
    /// The number of replicas below which no member is removed.
    pub fn kept_replicas(self) -> usize {
        self.min_replicas.max(usize::from(self.requires_second_copy))
    }
}

/// The state that must survive a restart.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Saved {
    /// For each shard that this server votes in.
    pub votes: BTreeMap<ReplId, Vote>,
    /// The shard whose data this server has or had.
    pub shard: Option<ReplId>,
    /// Whether this server has lost nothing that it acknowledged, or has it again (rule 7). A clean restart doesn't
    /// repair an earlier loss.
    pub is_complete: bool,
    /// The last leader whose data this server had. Its offset is stored only with other changes.
    pub source: Option<Source>,
    /// The last shard that this server has left (rule 10).
    pub left: Option<ReplId>,
}

/// A leader whose data a server had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Source {
    pub term: u64,
    /// The leader's history, and the end of the committed data that the server had.
    pub committed: Position,
}

impl Saved {
    pub(crate) fn accept(&mut self, membership: &Membership) {
        let vote = self.votes.entry(membership.shard).or_default();
        vote.term = membership.term;
        vote.candidate = Some(membership.leader);
        vote.membership = Some(membership.clone());
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Vote {
    /// The highest term that the voter has voted in or heard of.
    pub term: u64,
    /// The candidate that got the vote in this term, or its leader.
    pub candidate: Option<ReplId>,
    /// The newest stored membership.
    pub membership: Option<Membership>,
    /// The longest promise that may still count, if it is longer than [`PROMISE`](crate::PROMISE).
    pub promise: Option<Duration>,
}

/// A request from another member. The server assigns the numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// This server has gone on from intact files without `sync-replication`, and has loaded these data. It precedes `Loaded`.
    RanPlain {
        lineage: Lineage,
    },
    Timeout,
    /// The dataset is loaded. This comes once, before the first role.
    Loaded {
        /// A record shows that the files had every write that this server had acknowledged (rule 7).
        is_intact: bool,
        /// The lineage in the files.
        lineage: Lineage,
    },
    /// This server has become a primary. Until the machine opens a [`Rule`], it may run no write.
    Lead {
        /// It was told to take over, so it may replace a living leader. Otherwise it only starts with this role.
        takes_over: bool,
    },
    /// This server follows another one.
    Follow,
    /// The state of the data. Hand it in every [`BEAT`](crate::BEAT), and after each new [`Rule`]. While the machine
    /// [is idle](crate::SyncSet::is_idle), every [`IDLE_BEAT`](crate::IDLE_BEAT) is enough.
    Report(Report),
    /// Our data are about to be replaced. So they don't count until the next leader's report.
    Replaced,
    /// An operator accepts that acknowledged writes are lost, and this server leads with the data that it has.
    Force,
    /// An operator lets this leader acknowledge writes alone, until it has a second copy again (rule 11).
    Alone,
    /// This server gives up its part in its shard, and with it the claim to its data (rule 10).
    Leave {
        /// It goes on as a primary, so it founds another shard.
        leads: bool,
    },
    /// This voter is not needed any more (rule 10). Only a leader acts on it.
    Retire {
        voter: ReplId,
        /// The time for which it may not join again, if it keeps running.
        stays_out: Duration,
    },
    Asked {
        by: RequestId,
        request: Request,
    },
    /// The disk has the state of this [`Output::Save`].
    Saved {
        number: u64,
    },
    /// A reply to a request of this process. Replies to an earlier one must not be handed in.
    Replied {
        /// The address that the request was sent to.
        from: Addr,
        reply: Reply,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Report {
    /// The end of our data; `None` while there is no log, and while a snapshot is loaded. If replies wait for the disk,
    /// only data that are on disk count.
    pub at: Option<Position>,
    /// The history that ours continues.
    pub previous: Option<ReplId>,
    /// All histories that our data have passed.
    pub lineage: Lineage,
    /// Everything up to here is committed, by the current rule.
    pub committed: Offset,
    /// The end of our last write, if only messages have followed. Members acknowledge those without an fsync.
    pub last_write_end: Option<Offset>,
    pub replicas: Vec<Replica>,
    /// Servers that could vote without having data, the preferred ones first.
    pub witnesses: Vec<Addr>,
    pub zones: Arc<Zones>,
    /// Nodes of our cluster that may not take over.
    pub barred: Vec<Addr>,
    /// Nodes of our cluster that have not answered on its bus, so `barred` may be out of date about them.
    pub unmet: Vec<Addr>,
    /// Servers of our shard that have lately asked to follow us, also in vain.
    pub applicants: Vec<(ReplId, Addr)>,
    /// A server of another shard keeps asking to follow us.
    pub has_foreign_applicant: bool,
    /// The server that we follow, or have followed last.
    pub primary: Option<Addr>,
    /// We receive its stream.
    pub is_linked: bool,
    /// This primary holds writes, because a replica is about to take over.
    pub hands_over: bool,
    /// Nothing has needed the lease for a while. The driver reports at once when that ends, or when more is committed.
    pub is_unused: bool,
    /// Clients of this replica have lately sent reads that it could answer.
    pub wants_read_lease: bool,
    /// The duration of an fsync since the last report, if replies wait for the disk.
    pub fsync_time: Option<Duration>,
    /// The longest time since the last report in which a network thread has served its clients, and has not looked for acknowledgements.
    pub busy_time: Duration,
}

/// The zones of the servers that vote or could. Each server that it lacks is a zone of its own.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Zones {
    pub own: Option<Arc<str>>,
    pub others: BTreeMap<Addr, Arc<str>>,
}

/// A replica that is connected to us.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replica {
    pub id: ReplId,
    pub addr: Addr,
    /// It receives the stream. Otherwise it still waits for a snapshot or loads it.
    pub is_online: bool,
    /// The end of the data that it has acknowledged.
    pub acked: Offset,
    /// We have read from its connection since the last report. Its silence means nothing while we don't read.
    pub is_heard: bool,
    /// Its disk has room only for the writes that are under way.
    pub has_full_disk: bool,
    /// The time from a write to its acknowledgement, if one was measured since the last report.
    pub ack_time: Option<Duration>,
}

/// Lets a member answer reads (rule 14).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadLease {
    pub asked_at: Mono,
    pub until: Mono,
    /// It counts only if the member has the log up to here.
    pub needs: Position,
}

/// An action for the driver. It performs the actions in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Make the state durable before the next output is performed.
    Store(Saved),
    /// Write the state while the machine goes on, and then hand in [`Input::Saved`]. If another state is to be written
    /// meanwhile, drop this one: a newer state must not be replaced by it.
    Save {
        number: u64,
        saved: Saved,
    },
    Send {
        to: Addr,
        request: Request,
    },
    Answer {
        by: RequestId,
        reply: Reply,
    },
    /// Put this into the log, before any later write.
    RecordTerm(TermRecord),
    /// The rule by which writes commit from now on.
    Rule(Rule),
    /// Replies may be sent until then. Later ones wait for the next lease. After a closed rule, the time has passed
    /// already.
    Lease {
        until: Mono,
    },
    /// Another server leads our shard. A server that no Sentinel and no cluster directs follows it.
    Leader {
        at: Addr,
    },
    /// This server follows its own replica, and has led last or before a successor that has lost data. Outside of a cluster, it
    /// becomes a primary again.
    Resume,
    /// A primary has yielded to our longer or later log. A server that no Sentinel and no cluster directs becomes the primary.
    TakeOver,
    /// Writes would be much quicker with one of the other members as the primary (rule 15).
    HandOver,
    ReadLease(ReadLease),
    Announce(Event),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rule {
    /// This server leads. A write is committed when all these replicas have it.
    Open {
        term: u64,
        replicas: BTreeSet<ReplId>,
        /// No member can store a second copy, so new writes must wait. Without `replicas`, nothing is committed.
        lacks_copy: bool,
        /// So many of `replicas` stay members even if they fail.
        kept_replicas: usize,
    },
    /// Nothing is committed, and writes must wait.
    Closed(Closed),
}

/// The reason why a server doesn't lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Closed {
    /// It follows another server.
    Follows,
    /// It founds a shard, and waits for the first replica.
    NeedsReplica,
    /// It doesn't reach a majority of the voters.
    NoMajority,
    /// It may lack acknowledged writes, and other members have more.
    Incomplete,
    /// It may lack acknowledged writes, and leads soon unless a silent member answers (rules 12 and 13).
    AwaitsMembers,
    /// It waits until the promises to the previous leader have expired.
    AwaitsPromises,
    /// Another server leads.
    Deposed,
}

/// An event for the log file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    Founded {
        shard: ReplId,
    },
    Elected {
        term: u64,
    },
    /// A replica is in the sync set from now on.
    Joined {
        replica: Addr,
    },
    /// A replica is no longer in the sync set.
    Removed {
        replica: Addr,
        /// Zero if it has left for its slowness.
        silent_for: Duration,
    },
    /// A host has stayed much slower than the others (rule 15).
    Slow {
        host: Addr,
        delay: Duration,
        of_others: Duration,
    },
    Deposed {
        term: u64,
        by: Addr,
    },
    Waits(Closed),
    /// This leader acknowledges writes without a second copy from now on.
    Alone,
    /// This candidate leads without the data of the silent members.
    AcceptedLoss,
    /// A voter no longer votes, because it has left, was replaced, or is retired.
    Retired {
        voter: Addr,
    },
    /// This server no longer belongs to the shard.
    Left {
        shard: ReplId,
    },
    /// This candidate may lack acknowledged writes that the server at this address has.
    Outdone {
        by: Addr,
    },
    /// This candidate lacks acknowledged writes, and waits for this voter, which may have them.
    Misses {
        voter: Addr,
    },
    /// This server was the only voter, and its disk has gone back to that time.
    OldDisk,
    /// A server with our id leads the shard, so our directory is a copy of its own.
    Duplicate {
        of: Addr,
    },
}

/// The reason for a wake-up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timer {
    /// Requests are repeated, or promises renewed.
    Beat,
    /// The lease ends.
    Lease,
    /// A candidate begins again.
    Round,
}

/// The state that INFO shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    pub shard: Option<ReplId>,
    pub term: u64,
    pub version: u64,
    /// `None` if no leader is known.
    pub leader: Option<ReplId>,
    /// The sync set, including the leader.
    pub sync: Vec<(ReplId, Addr)>,
    /// The members that have been silent for [`SILENCE`](crate::SILENCE), so that writes wait for them. Only the leader
    /// knows them.
    pub lagging: Vec<(ReplId, Addr)>,
    pub voters: Vec<VoterView>,
    /// The length of the promises that make up the lease; `None` unless this server leads.
    pub lease: Option<Duration>,
    /// `None` while this server leads.
    pub closed: Option<Closed>,
    /// This leader has a member that stores its writes, and has room for more.
    pub has_second_copy: bool,
    /// Whether this server has everything that it acknowledged (rule 7).
    pub is_complete: bool,
    /// This process has led, or has accepted a proposal. Before that, `sync` comes from the file and may be outdated.
    pub has_heard_leader: bool,
    /// This replica has no link, and has writes that its primary lacks. So it should take over (rule 9).
    pub has_more_than_primary: bool,
    /// The primary of this replica has lost data, and the voters would not let the replica lead either.
    pub is_refused: bool,
    /// The term of the last leader whose own branch the log has reached. `None` if that is unknown, or if the log has later writes.
    pub log_term: Option<u64>,
}

impl View {
    /// Whether the server with this id is in the sync set.
    pub fn has_member(&self, id: ReplId) -> bool {
        self.sync.iter().any(|(member, _)| *member == id)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterView {
    pub id: ReplId,
    pub addr: Addr,
    /// The time since its last answer; only the leader knows it.
    pub silent_for: Option<Duration>,
}

impl Closed {
    /// The value of `sync_repl_wait_reason` in INFO.
    pub fn word(self) -> &'static str {
        match self {
            Closed::Follows => "follows",
            Closed::NeedsReplica => "needs_replica",
            Closed::NoMajority => "no_majority",
            Closed::Incomplete | Closed::AwaitsMembers => "incomplete",
            Closed::AwaitsPromises => "awaits_promises",
            Closed::Deposed => "deposed",
        }
    }
}
