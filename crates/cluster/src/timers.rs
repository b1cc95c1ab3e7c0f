//! All durations of a cluster node, by subject. Most of those that detect a failure follow from `cluster-node-timeout`.

use std::time::Duration;

use crate::Config;

// ---- ticks ----------------------------------------------------------------------------------------------

/// Tick interval while anything is under way. Redis checks its cluster as often.
pub(crate) const TICK: Duration = Duration::from_millis(100);
/// Longest tick interval while nothing is under way. Each tick wakes a processor, and a cluster has many nodes.
const CALM_TICK: Duration = Duration::from_millis(500);

// ---- the bus --------------------------------------------------------------------------------------------

/// Interval at which one of a few random nodes is pinged before its time, as in Redis.
pub(crate) const RANDOM_PING_PERIOD: Duration = Duration::from_secs(1);
/// A message repeats the question for subscribers after this time. The other node then knows our clock to within 10 ms of drift.
pub(crate) const SUBSCRIBER_QUESTION_PERIOD: Duration = Duration::from_secs(10);
/// Shortest time limit of a handshake; otherwise it is the node timeout.
pub(crate) const SHORTEST_HANDSHAKE: Duration = Duration::from_secs(1);
/// How long a node that an operator has forgotten may not come back, as in Redis.
pub(crate) const FORGOTTEN_BAN: Duration = Duration::from_secs(60);
/// Longest ban that another node can ask for.
pub(crate) const LONGEST_BAN: Duration = Duration::from_secs(3600);

// ---- failures -------------------------------------------------------------------------------------------

/// Shortest time without progress after which this node reports that it hangs. A busy machine may explain shorter pauses.
pub(crate) const SHORTEST_HANG: Duration = Duration::from_secs(1);
/// With quick failovers, the longest such time. A slow command may wait for a disk or a peer, and uses no processor meanwhile.
pub(crate) const QUICK_HANG: Duration = Duration::from_secs(2);
/// How often a primary repeats that it wants to be replaced: some links may not have been up before.
pub(crate) const RESIGNATION_PERIOD: Duration = Duration::from_millis(500);
/// How long a primary believes that a replica can't connect to it. The replica says so at each tick.
pub(crate) const COMPLAINT_VALIDITY: Duration = CALM_TICK.saturating_mul(2);
/// After a primary was busy, this explains its missing answers for so long. Each replica has tried again by then.
pub(crate) const BUSY_VALIDITY: Duration = Duration::from_secs(5);
/// How long a resignation keeps a primary failed, and lets a replica with old data stand for election.
pub(crate) const RESIGNATION_VALIDITY: Duration = RESIGNATION_PERIOD.saturating_mul(4);
/// A primary accepts no writes for this long after its start. A replica may have replaced it, and it learns so in this time.
pub(crate) const WRITABLE_DELAY: Duration = Duration::from_secs(2);
/// A node says for this long after its last key that it saves keys. Each change makes its primary write nodes.conf.
pub(crate) const KEYS_LINGER: Duration = Duration::from_secs(10);
/// A primary must lack replicas for this long before one moves to it. A failover may explain the lack.
pub(crate) const ORPHAN_WAIT: Duration = Duration::from_secs(5);

// ---- `cluster-quick-failover` ---------------------------------------------------------------------------

/// The timeout with a near primary on quiet machines. It is twice the period of a container's CPU limit.
pub(crate) const QUICK_TIMEOUT: Duration = Duration::from_millis(200);
/// The interval between two looks at a primary that owes an answer.
pub(crate) const WATCH_STEP: Duration = Duration::from_millis(20);
/// A longer gap between two looks counts only for this time, because this process has stood still.
pub(crate) const LONGEST_WATCH_STEP: Duration = WATCH_STEP.saturating_mul(2);
/// A replica asks the voters to ping its primary when the answer is this late.
pub(crate) const QUICK_DOUBT: Duration = Duration::from_millis(40);
/// The most timeout that slow answers add. A primary that is slower still is worth replacing.
pub(crate) const SLOWNESS_MAX: Duration = QUICK_TIMEOUT;
/// The most that these and needless failovers add together. Clients lose less by a further failover than by a longer wait.
pub(crate) const LEARNED_TIMEOUT_MAX: Duration = QUICK_TIMEOUT.saturating_mul(3);
/// Slow answers, and needless failovers, count half as much after these times.
pub(crate) const SLOWNESS_HALF_LIFE: Duration = Duration::from_secs(10);
pub(crate) const PENALTY_HALF_LIFE: Duration = Duration::from_secs(30);

// ---- elections ------------------------------------------------------------------------------------------

/// How long the others wait for a replica that does not report its offset, as in Redis. They add a random time of at most the
/// same length.
pub(crate) const OFFSET_WAIT: Duration = Duration::from_millis(500);
/// Shortest time for the comparison of offsets, and interval at which a replica checks whether all have reported.
pub(crate) const OFFSET_COMPARISON: Duration = Duration::from_millis(40);
/// Additional wait for each replica with more data, as in Redis.
pub(crate) const RANK_DELAY: Duration = Duration::from_secs(1);
/// Additional wait for each other failed primary whose replica asks before.
pub(crate) const ELECTION_TURN: Duration = Duration::from_millis(20);
/// How long a candidate waits for votes before it asks again. The time doubles with each attempt.
pub(crate) const FIRST_VOTE_WAIT: Duration = Duration::from_secs(1);
/// Time that a replica has to win after CLUSTER FAILOVER, as in Redis.
pub(crate) const MANUAL_FAILOVER_TIME: Duration = Duration::from_secs(5);
/// Longest pause of writes at its primary. It is longer than the replica's time, because the election may begin at the end of that.
pub(crate) const MANUAL_PAUSE: Duration = MANUAL_FAILOVER_TIME.saturating_mul(2);
/// How often that replica checks whether it has the whole stream. Clients of the shard wait for this.
pub(crate) const STREAM_CHECK_PERIOD: Duration = Duration::from_millis(1);

// ---- a primary that may be cut off ----------------------------------------------------------------------

/// Interval between two checks while writes wait.
pub(crate) const HOLD_CHECK_PERIOD: Duration = Duration::from_millis(5);
/// While writes wait, a link without an answer is replaced after this time. The kernel sends lost packets again, but at
/// growing intervals.
pub(crate) const LINK_RENEWAL: Duration = Duration::from_secs(1);
/// The log mentions only waits of writes that take at least this long.
pub(crate) const NOTABLE_HOLD: Duration = Duration::from_millis(100);

// ---- membership -----------------------------------------------------------------------------------------

/// Interval between two requests for the seeds' addresses.
pub(crate) const SEARCH_PERIOD: Duration = Duration::from_millis(500);
/// The same for a member that has a link to every node and to a node of each seed.
pub(crate) const CALM_SEARCH_PERIOD: Duration = Duration::from_secs(10);
/// A node proposes no cluster for this long after its start, or after a sign of a cluster that lives. That cluster's
/// members greet it in this time.
pub(crate) const GREETING_TIME: Duration = SEARCH_PERIOD.saturating_mul(3);
/// How long a quorum waits for the rest of the expected nodes. Then the log says why this node has no cluster.
pub(crate) const FOUNDING_WAIT: Duration = Duration::from_secs(5);
/// The log repeats that at this interval.
pub(crate) const FOUNDING_REMINDER: Duration = Duration::from_secs(60);
/// Time for a ballot. A random time of at most the same length comes on top, so that two proposers don't disturb each
/// other forever.
pub(crate) const BALLOT_TIME: Duration = Duration::from_secs(1);
/// How long the nodes of a new cluster remember the plan, for those that have missed it.
pub(crate) const PLAN_LIFE: Duration = Duration::from_secs(60);
/// A cluster must have lacked an ID for this long before it gets one. Another node may have chosen one already.
pub(crate) const NAMING_WAIT: Duration = Duration::from_secs(1);
/// The log mentions each refused node once in this time.
pub(crate) const REFUSAL_REMINDER: Duration = Duration::from_secs(3600);
/// How long a node that was away collects answers before it acts, and the interval between two attempts to join.
pub(crate) const REJOIN_PERIOD: Duration = Duration::from_secs(1);
/// Silence after which a node is retired that has left or is replaced. One that has only moved to another address is heard from
/// there within this time.
pub(crate) const RETIRE_REPLACED: Duration = Duration::from_secs(3);
/// The same for a node that is not replaced, and for one whose shard lacks replicas.
pub(crate) const RETIRE_UNNEEDED: Duration = Duration::from_secs(300);
pub(crate) const RETIRE_MISSED: Duration = Duration::from_secs(3600);
/// Gossip doesn't bring a retired node back for this long. By then, the other nodes have forgotten it, too.
pub(crate) const RETIRED_BAN: Duration = Duration::from_secs(20);
/// Shortest interval between two announcements of the absent voters, for each known node.
pub(crate) const REPORT_PAUSE_A_NODE: Duration = Duration::from_millis(10);

// ---- slots that move ------------------------------------------------------------------------------------

/// Longest pause of writes before the target has everything. After that, the target must come closer first.
pub(crate) const LONGEST_SLOT_HOLD: Duration = Duration::from_secs(2);
/// Time that a connected target has to claim granted slots before the source asks. The question ends a migration whose grant is
/// still under way, which may take long on a busy machine.
pub(crate) const CLAIM_TIME: Duration = Duration::from_secs(10);
/// After CLUSTER MIGRATION IMPORT, the source must connect within this time. It may have to wait until old keys are deleted.
pub(crate) const REQUEST_TIME: Duration = Duration::from_secs(30);
/// Without a connection, the source asks for the verdict at once, and again at this interval.
pub(crate) const VERDICT_PERIOD: Duration = Duration::from_millis(500);
/// An owner of slots that calls itself a replica keeps them for this long, until the new owner's claim arrives. Meanwhile it
/// redirects the clients that are sent to it.
pub(crate) const DEMOTION_WAIT: Duration = Duration::from_secs(2);
/// An imported slot must lack an owner for this long before this node takes it. The source may have given it to a third node, whose
/// claim is still under way.
pub(crate) const ADOPTION_WAIT: Duration = Duration::from_secs(1);

// ---- the balancer ----------------------------------------------------------------------------------------

/// Interval between two heartbeats of the coordinator.
pub(crate) const COORDINATOR_BEAT: Duration = Duration::from_millis(500);
/// The same in a large cluster.
pub(crate) const SLOW_COORDINATOR_BEAT: Duration = Duration::from_secs(1);
/// How long an answer counts, measured from the question. Within this time, a coordinator relies on a voter, and the executor of a
/// change on its coordinator.
pub(crate) const COORDINATOR_LEASE: Duration = Duration::from_secs(3);
/// How long a voter backs no other coordinator. It is longer than the lease, so clocks may differ by a quarter.
pub(crate) const BACKING_PROMISE: Duration = Duration::from_secs(4);
/// A new coordinator begins no change before. By then, it knows every change that is under way, or the executor has given it up.
pub(crate) const COORDINATOR_GRACE: Duration = BACKING_PROMISE;
/// Time without a coordinator after which a node stands for the office.
pub(crate) const VACANCY: Duration = COORDINATOR_LEASE;
/// Additional wait for each primary with a smaller ID, so that usually only one node stands.
pub(crate) const CANDIDACY_STAGGER: Duration = Duration::from_millis(300);
/// A candidate without a majority gives up after this time. By then, all promises to its predecessor have ended.
pub(crate) const CANDIDACY_TIME: Duration = BACKING_PROMISE;
/// A node must have answered for this long before it gets work.
pub(crate) const SETTLING_TIME: Duration = Duration::from_secs(2);
/// The balancer no longer waits for a migration by hand that has finished no slot for this long.
pub(crate) const ABANDONED_AFTER: Duration = Duration::from_secs(60);
/// After this time, another node does the work of one that is down.
pub(crate) const LOST_AFTER: Duration = Duration::from_secs(30);
/// Shortest and longest rest between two changes.
pub(crate) const SHORTEST_REST: Duration = Duration::from_millis(100);
pub(crate) const LONGEST_REST: Duration = Duration::from_secs(60);
/// The rest after a failed change, which doubles with each further failure.
pub(crate) const SETBACK_REST: Duration = Duration::from_secs(1);
/// A move of slots should copy keys for about this long. So an operator's pause is in force soon.
pub(crate) const USUAL_MOVE: Duration = Duration::from_secs(2);
/// A new replica may take this long for its data before other changes go on.
pub(crate) const LONGEST_SYNC: Duration = Duration::from_secs(600);
/// The same for one that doesn't even copy them.
pub(crate) const LONGEST_STALL: Duration = Duration::from_secs(15);
/// Interval between two measurements of this node's load.
pub(crate) const MEASUREMENT_PERIOD: Duration = Duration::from_secs(5);

// ---- durations that follow from the settings ------------------------------------------------------------

impl Config {
    /// Tick interval while nothing is under way: 1/20 of the node timeout, so that the timeout stays accurate.
    pub(crate) fn calm_tick(&self) -> Duration {
        if self.is_quick() { TICK } else { (self.node_timeout / 20).clamp(TICK, CALM_TICK) }
    }

    /// A node that owes an answer for this long is late. The first node to notice tells the primaries, so that all of them ask in
    /// time and agree soon after the node timeout.
    pub(crate) fn lateness_threshold(&self) -> Duration {
        (self.node_timeout / 16).max(TICK)
    }

    /// Gossip prefers answers that are younger than this. Most nodes already know of older ones.
    pub(crate) fn freshness(&self) -> Duration {
        self.node_timeout / 8
    }

    /// How long a failure report counts, also that of a node about itself.
    pub(crate) fn report_validity(&self) -> Duration {
        self.node_timeout * 2
    }

    /// How long a primary with slots that has come back still counts as failed. A replica that was elected meanwhile can announce
    /// itself in this time. A quick election has ended long before, and a replica that joins the sync set later must not start
    /// another.
    pub(crate) fn failure_hold(&self, has_resigned: bool) -> Duration {
        if self.is_quick() && !has_resigned { self.node_timeout / 4 } else { self.node_timeout * 2 }
    }

    /// How long this node hopes that its own fault passes, once it is known.
    pub(crate) fn own_fault_timeout(&self) -> Duration {
        if self.is_quick() { Duration::ZERO } else { self.node_timeout }
    }

    /// Time limit of an election: twice the node timeout, at least 2 s.
    pub(crate) fn election_timeout(&self) -> Duration {
        (self.node_timeout * 2).max(Duration::from_secs(2))
    }

    /// After a vote, no other replica of the same primary gets one for this long. So these hear of the winner before they ask.
    pub(crate) fn vote_pause(&self) -> Duration {
        if self.is_quick() { FIRST_VOTE_WAIT / 2 } else { self.node_timeout * 2 }
    }

    /// How long the nodes of a shard wait for each other after a restart.
    pub(crate) fn restart_wait(&self) -> Duration {
        self.election_timeout() * 2
    }

    /// How long a primary that may have been replaced waits for the news of it, before it accepts writes again. As in Redis.
    pub(crate) fn rejoin_delay(&self) -> Duration {
        self.node_timeout.clamp(Duration::from_millis(500), Duration::from_secs(5))
    }

    /// Interval between two requests for acknowledgements, so that several fit into `max-unreplicated-age`.
    pub(crate) fn ack_request_period(&self) -> Duration {
        (self.unreplicated_max / 4).clamp(Duration::from_millis(25), Duration::from_millis(250))
    }

    /// The longest round trip that is added to `max-unreplicated-age`.
    pub(crate) fn round_trip_max(&self) -> Duration {
        self.node_timeout / 4
    }

    /// Without an input for this long, this process stood still. To replace it, the others need the node timeout.
    pub(crate) fn standstill_threshold(&self) -> Duration {
        (self.node_timeout / 2).max(TICK * 3)
    }
}
