//! Manual failover (CLUSTER FAILOVER): a replica replaces a working primary because an operator wants it.
//!
//! ```text
//!  replica                                    primary
//!    │  MFSTART ───────────────────────────────► │ holds writes back
//!    │ ◄─────────── PING with PAUSED, its offset │
//!    │ (reads the stream up to there)            │
//!    │  AUTH_REQUEST with FORCEACK ────────────► all primaries
//! ```
//!
//! With FORCE, the replica skips the first three steps, because its primary can't answer. With TAKEOVER, it asks for no votes at
//! all. Both nodes give up after a while, and the primary allows writes again.
//!
//! A replica that fails meanwhile may have won its election, and may return. Writes that the primary has acknowledged since would then
//! be lost, so it waits out its time, as Redis does. With durable writes the sync set prevents that loss, and the wait ends with the
//! replica's process. Silence is not enough: a replica that wakes up would still win, and depose a primary with newer writes.

use quorate_stdx::{CopyEnd, Mono};

use crate::NodeId;
use crate::bus::packet::{Body, Header, Heartbeat};
use crate::cluster::Cluster;
use crate::event::Event;
use crate::failover::election::Election;
use crate::interface::Output;
use crate::timers::{MANUAL_FAILOVER_TIME, MANUAL_PAUSE, STREAM_CHECK_PERIOD};

/// The state of a manual failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Manual {
    None,
    /// This primary holds writes back for one of its replicas.
    Yielding {
        to: NodeId,
        /// The process of that replica which has asked; `None` if it does not tell.
        run: Option<u32>,
        /// No write runs any more, so this node's offset is final.
        are_writes_paused: bool,
        gives_up_at: Mono,
    },
    /// This replica wants to replace its primary.
    Taking {
        /// Where the primary's stream ends, in bytes; `None` until the primary has told.
        final_offset: Option<u64>,
        /// This node may ask for votes.
        may_ask_for_votes: bool,
        gives_up_at: Mono,
    },
}

impl Manual {
    /// When to check the stream again, if it is still incomplete at `now`.
    pub(crate) fn wakes_at(&self, now: Mono) -> Option<Mono> {
        match self {
            Manual::Taking { final_offset: Some(_), may_ask_for_votes: false, .. } => Some(now + STREAM_CHECK_PERIOD),
            _ => None,
        }
    }
}

impl Cluster {
    /// Whether the headers of our packets say that writes are paused.
    pub(crate) fn has_paused_writes(&self) -> bool {
        matches!(self.manual, Manual::Yielding { are_writes_paused: true, .. })
    }

    /// Whether this node holds writes back for one of its replicas.
    pub(crate) fn is_handing_over(&self) -> bool {
        matches!(self.manual, Manual::Yielding { .. })
    }

    /// Whether this node holds writes back for `node`, which needs frequent heartbeats then.
    pub(crate) fn hands_over_to(&self, node: NodeId) -> bool {
        matches!(self.manual, Manual::Yielding { to, .. } if to == node)
    }

    /// Whether an operator has told this node to replace its primary.
    pub(crate) fn is_taking_over_manually(&self) -> bool {
        matches!(self.manual, Manual::Taking { .. })
    }

    /// Whether this node may ask for votes because an operator wants it.
    pub(crate) fn may_start_manual_election(&self) -> bool {
        matches!(self.manual, Manual::Taking { may_ask_for_votes: true, .. })
    }

    /// Whether the primary holds its writes back for this node, which has the whole stream.
    pub(crate) fn has_stream_of_paused_primary(&self) -> bool {
        let Manual::Taking { final_offset: Some(final_offset), .. } = self.manual else { return false };
        self.has_history() && self.status.offset >= final_offset
    }

    /// CLUSTER FAILOVER at a replica whose primary is known.
    pub(crate) fn begin_manual(&mut self, primary: NodeId) {
        self.restart_failover(Manual::Taking {
            final_offset: None,
            may_ask_for_votes: false,
            gives_up_at: self.now.mono + MANUAL_FAILOVER_TIME,
        });
        self.announce(Event::ManualAccepted("Manual failover user request accepted."));
        // A primary ignores the request unless it knows that this node follows it, which may be news right after a failover.
        self.send_heartbeat(primary, Heartbeat::Pong);
        self.send(primary, Body::ManualStart);
    }

    /// CLUSTER FAILOVER FORCE.
    pub(crate) fn begin_forced(&mut self) {
        self.restart_failover(Manual::Taking {
            final_offset: None,
            may_ask_for_votes: true,
            gives_up_at: self.now.mono + MANUAL_FAILOVER_TIME,
        });
        self.announce(Event::ManualAccepted("Forced failover user request accepted."));
        self.tend_election();
    }

    /// Replaces any earlier failover by this manual one.
    fn restart_failover(&mut self, manual: Manual) {
        self.end_manual();
        self.manual = manual;
        // The operator's command does not wait for the delay after a failed election.
        self.election = Election::default();
    }

    /// A replica wants to replace this primary. If writes are paused for an earlier request, they stay so.
    pub(crate) fn on_manual_start(&mut self, header: &Header) {
        let replica = header.sender;
        let is_our_replica = self.nodes[replica].primary() == Some(self.me);
        if !is_our_replica {
            return;
        }
        // Another primary may already own slots that were granted to it. This has to be settled first.
        if self.is_in_doubt() {
            return;
        }
        self.abort_exports("A replica takes over in a manual failover");
        self.announce(Event::ManualAsked(replica));
        self.manual = Manual::Yielding {
            to: replica,
            run: header.identity.and_then(|identity| identity.run),
            are_writes_paused: false,
            gives_up_at: self.now.mono + MANUAL_PAUSE,
        };
        self.push(Output::PauseWrites);
    }

    pub(crate) fn on_writes_paused(&mut self, offset: u64) {
        self.status.offset = offset;
        self.myself_mut().offset = CopyEnd::new(offset);
        if let Manual::Yielding { to, are_writes_paused, .. } = &mut self.manual {
            *are_writes_paused = true;
            let to = *to;
            self.send_heartbeat(to, Heartbeat::Ping);
        }
    }

    /// The primary holds its writes back: its stream ends at `offset`.
    pub(crate) fn on_primary_paused(&mut self, offset: u64) {
        if let Manual::Taking { final_offset, may_ask_for_votes: false, .. } = &mut self.manual
            && final_offset.is_none()
        {
            *final_offset = Some(offset);
            self.announce(Event::ManualOffset(offset));
            self.tend_manual();
        }
    }

    /// Continues a manual failover, or gives it up.
    pub(crate) fn tend_manual(&mut self) {
        if self.config.is_durable
            && let Some(successor) = self.ended_successor()
        {
            self.announce(Event::ManualSuccessorLost(successor));
            self.end_manual();
        }
        let now = self.now.mono;
        let has_stream_of_paused_primary = self.has_stream_of_paused_primary();
        match &mut self.manual {
            Manual::Yielding { gives_up_at, .. } | Manual::Taking { gives_up_at, .. } if now >= *gives_up_at => {
                self.announce(Event::ManualTimedOut);
                self.end_manual();
            }
            Manual::Taking { may_ask_for_votes, .. } if has_stream_of_paused_primary && !*may_ask_for_votes => {
                *may_ask_for_votes = true;
                self.announce(Event::ManualCanStart);
                self.tend_election();
            }
            Manual::None | Manual::Yielding { .. } | Manual::Taking { .. } => {}
        }
    }

    /// The replica for which writes are paused, if the process that has asked for that has ended.
    fn ended_successor(&self) -> Option<NodeId> {
        let Manual::Yielding { to, run, .. } = self.manual else { return None };
        let node = self.nodes.get(to)?;
        let has_restarted = node.identity.and_then(|identity| identity.run) != run;
        (has_restarted || node.is_gone).then_some(to)
    }

    /// Ends a manual failover, successful or not.
    pub(crate) fn end_manual(&mut self) {
        let was_handing_over = self.is_handing_over();
        self.manual = Manual::None;
        if was_handing_over {
            // Writes must wait for the map with the new owners.
            self.resumes_writes = true;
            // The slot states for our replicas were held back meanwhile.
            self.is_map_dirty = true;
        }
    }

    /// CLUSTER FAILOVER TAKEOVER.
    pub(crate) fn take_over_by_force(&mut self) {
        self.announce(Event::ManualAccepted("Taking over the master (user request)."));
        self.announce_takeover();
        self.bump_epoch();
        self.replace_primary();
    }

    /// Returns our primary, or the reason why no kind of CLUSTER FAILOVER is possible here.
    pub(crate) fn check_any_failover(&self) -> Result<NodeId, &'static str> {
        if !self.myself().is_replica() {
            return Err("You should send CLUSTER FAILOVER to a replica");
        }
        let primary = self.own_primary().ok_or("I'm a replica but my master is unknown to me")?;
        Ok(primary.id)
    }

    /// The same for CLUSTER FAILOVER without an option, which needs the primary's help.
    pub(crate) fn check_plain_failover(&self) -> Result<NodeId, &'static str> {
        let primary = &self.nodes[self.check_any_failover()?];
        if primary.is_failed() || !primary.is_linked() {
            return Err("Master is down or failed, please use CLUSTER FAILOVER FORCE");
        }
        Ok(primary.id)
    }

    /// The same for CLUSTER FAILOVER TAKEOVER. A replica that has never synced knows no sync set that could stop it. It would found
    /// another one with its first replica, and the members of the old one would take its snapshot.
    pub(crate) fn check_takeover(&self) -> Result<NodeId, &'static str> {
        let primary = self.check_any_failover()?;
        if self.status.is_durable && self.has_foreign_data() {
            return Err(
                "This replica has not synced with its master yet, so it has none of the acknowledged writes. Promote \
                 another replica, or accept the loss with CLUSTER FAILOVER UNCLEAN",
            );
        }
        Ok(primary)
    }

    /// The same for CLUSTER FAILOVER FORCE, which does not wait for the rest of the primary's data.
    pub(crate) fn check_forced_failover(&self) -> Result<NodeId, &'static str> {
        let primary = self.check_takeover()?;
        if self.has_foreign_data() {
            return Err(
                "This replica has not synced with its master yet, and still has the data of another shard. To replace \
                 the master's data with it, use CLUSTER FAILOVER TAKEOVER",
            );
        }
        Ok(primary)
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Machine as _;

    use crate::fixture::{LINK, NOW, header, id, primary, receive, replica, started};
    use crate::packet::{Body, Header};
    use crate::{Cluster, Config, Input, NodeFlags, Output, Slots};

    fn outputs(machine: &mut Cluster) -> Vec<Output> {
        std::iter::from_fn(|| machine.poll_output()).collect()
    }

    /// Whether writes are paused after a replica of node 1 has asked for that.
    fn pauses_for(leader: &mut Cluster, replica: u64) -> bool {
        let header = Header { flags: NodeFlags::REPLICA, primary: Some(id(1)), ..header(replica) };
        let outputs = receive(leader, header, Body::ManualStart);
        let last = outputs.iter().rfind(|output| matches!(output, Output::PauseWrites | Output::ResumeWrites));
        matches!(last, Some(Output::PauseWrites))
    }

    #[test]
    fn a_second_request_leaves_the_writes_paused() {
        let mut leader = started(Config::default(), vec![primary(1, 1, Slots::all()), replica(2, 1), replica(3, 1)]);
        for replica in [2, 2, 3] {
            assert!(pauses_for(&mut leader, replica));
        }
    }

    #[test]
    fn only_durable_writes_go_on_when_the_process_of_the_successor_has_ended() {
        for is_durable in [false, true] {
            let config = Config { is_durable, ..Config::default() };
            let mut leader = started(config, vec![primary(1, 1, Slots::all()), replica(2, 1), replica(3, 1)]);
            assert!(pauses_for(&mut leader, 2));
            leader.node_mut(id(3)).is_gone = true;
            leader.suspect(&[id(2)]);
            leader.tend_manual();
            assert!(leader.is_handing_over());
            leader.node_mut(id(2)).is_gone = true;
            leader.tend_manual();
            assert_eq!(leader.is_handing_over(), !is_durable);
        }
    }

    #[test]
    fn a_new_primary_pauses_for_a_replica_that_it_still_counts_to_its_predecessor() {
        let nodes = |followed| vec![primary(1, 2, Slots::all()), replica(2, followed), primary(3, 1, Slots::none())];
        let mut leader = started(Config::default(), nodes(3));
        let mut seen_by_replica = nodes(1);
        seen_by_replica[0].flags = NodeFlags::PRIMARY;
        seen_by_replica[0].address.ip = Some("10.0.0.1".into());
        seen_by_replica[1].flags = NodeFlags::REPLICA.and(NodeFlags::MYSELF);
        let mut follower = started(Config::default(), seen_by_replica);
        let (mono, _) = follower.poll_timeout().unwrap();
        let now = quorate_stdx::Now { mono, ..NOW };
        follower.handle(now, Input::Timeout);
        for output in outputs(&mut follower) {
            if let Output::Connect { link, .. } = output {
                follower.handle(now, Input::Connected { link, local: "10.0.0.2".into() });
            }
        }
        outputs(&mut follower);

        follower.begin_manual(id(1));
        for output in outputs(&mut follower) {
            if let Output::Send { packet, .. } = output {
                leader.handle(now, Input::Received { link: LINK, packet: (*packet).clone() });
            }
        }
        assert!(leader.hands_over_to(id(2)));
    }
}
