//! Applies the rule of the sync set to the rest of a server: which replicas it admits, when it refuses requests, and
//! when it tells Sentinels or a cluster to replace it.

mod applicants;
mod succession;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_advice::Advice;
use quorate_replication::Introduction;
use quorate_replication::wire::{DUPLICATE_MEMBER, KEEP_YOUR_DATA, OTHER_SHARD, Origin};
use quorate_stdx::{Mono, ReplId};
use quorate_syncset::{Addr, Closed, Membership, Rule, Saved, View};

use crate::Planted;
use crate::timers::{
    APPLICANT_VALIDITY, ELECTION_WAIT, FOREIGNER_VALIDITY, REDIRECTION_WAIT, REFUSED_AFTER, SECOND_COPY_WAIT,
};
pub use crate::timers::{LONGEST_ACK_GAP, UNKNOWN_AFTER};
use applicants::Applicants;

const NO_SECOND_COPY: &str = "No replica can store a second copy. Start the replicas, and wait until one has synced";

#[derive(Debug, Default)]
pub struct Leadership {
    /// Our id in the sync set; `None` without `sync-replication`.
    own_id: Option<ReplId>,
    /// The id of the shard whose data this server has.
    shard: Option<ReplId>,
    /// The newest membership of that shard that this server has stored.
    membership: Option<Membership>,
    /// The replicas whose acknowledgements count; `None` while this server may not lead.
    counted_replicas: Option<BTreeSet<ReplId>>,
    closure: Option<Closure>,
    /// Since when this leader holds writes back for the lack of a second copy.
    lacks_copy_since: Option<Mono>,
    /// The obstacle that an operator must remove before this primary can lead, with the remedy.
    obstacle: Option<String>,
    /// The role has changed since the start.
    has_changed_role: bool,
    /// This server has been promoted, and has not led since.
    is_promoted: bool,
    /// A server of our shard has asked to follow this one in its present role.
    has_shard_replica: bool,
    /// When a replica of another shard was last refused.
    foreigner_refused_at: Option<Mono>,
    pub(crate) applicants: Applicants,
    planted: Option<Planted>,
}

/// A time in which this primary may not lead.
#[derive(Debug, Clone, Copy)]
struct Closure {
    reason: Closed,
    since: Mono,
    /// Only the time in which the process has run counts.
    closed_for: Duration,
}

/// A replica's PSYNC or SYNC, with the facts about this server that it is judged by.
pub struct Application<'a> {
    pub introduction: &'a Introduction,
    /// The address that the replica announces, or from which it connects.
    pub addr: &'a Addr,
    /// A snapshot would replace the replica's data.
    pub needs_all: bool,
    /// The time since the last message of a replica with the same id at another address, if there is one.
    pub other_lag: Option<Duration>,
    /// The last state of the sync set's machine.
    pub view: Option<&'a View>,
    /// The end of the sync set's lease.
    pub lease: Mono,
}

impl Leadership {
    /// `identity` is our id in the sync set and that of our shard; `None` without `sync-replication`.
    pub fn new(identity: Option<(ReplId, Option<ReplId>)>, planted: Option<Planted>) -> Leadership {
        let mut leadership = Leadership { planted, ..Leadership::default() };
        if let Some((member, shard)) = identity {
            leadership.own_id = Some(member);
            if !Planted::StartsWithoutShard.is(planted) {
                leadership.shard = shard;
            }
        }
        leadership
    }

    /// Our id in the sync set, and the id of our shard, for our primary.
    pub fn identity(&self) -> Option<(ReplId, Option<ReplId>)> {
        self.own_id.map(|member| (member, self.shard))
    }

    /// Returns whether the shard is another one than before.
    pub(crate) fn set_shard(&mut self, shard: Option<ReplId>) -> bool {
        let is_new = self.shard != shard;
        self.shard = shard;
        is_new
    }

    /// The driver calls it at the start, too: the first handshake may come before the sync set has stored anything.
    pub fn note_membership(&mut self, saved: &Saved) {
        self.membership = saved.shard.and_then(|shard| saved.votes.get(&shard)?.membership.clone());
    }

    /// The value of `sync_repl_roster` in INFO; `None` unless this server leads.
    pub fn led_membership(&self) -> Option<String> {
        self.counted_replicas.as_ref().and(self.membership.as_ref()).map(succession::describe)
    }

    /// Whether the primary with this INFO leads our shard by an older membership than ours.
    pub fn outdates(&self, primary: &Origin) -> bool {
        let (Some(own), Some(own_id), Some(described)) = (&self.membership, self.own_id, &primary.membership) else {
            return false;
        };
        let is_checked = primary.shard == self.shard && !Planted::FollowsOlderMembership.is(self.planted);
        is_checked && succession::is_outdated(described, own, own_id)
    }

    /// Replication has announced our role. Returns the rule that holds until the sync set has decided, if there is a sync set.
    pub fn on_role(&mut self, leads: bool, has_changed: bool) -> Option<Rule> {
        if has_changed {
            self.has_changed_role = true;
            self.has_shard_replica = false;
        }
        self.is_promoted = leads && (self.is_promoted || has_changed);
        self.applicants.forget_all_requests();
        let reason = if leads { Closed::NoMajority } else { Closed::Follows };
        self.own_id.is_some().then_some(Rule::Closed(reason))
    }

    pub fn on_rule(&mut self, rule: &Rule, now: Mono) {
        if matches!(rule, Rule::Open { lacks_copy: true, .. }) {
            self.lacks_copy_since.get_or_insert(now);
        } else {
            self.lacks_copy_since = None;
        }
        match rule {
            Rule::Open { replicas, .. } => {
                assert!(self.own_id.is_none_or(|id| !replicas.contains(&id)), "a leader is not its own second copy");
                self.counted_replicas = Some(replicas.clone());
                self.closure = None;
                self.is_promoted = false;
            }
            Rule::Closed(Closed::Follows) => {
                self.counted_replicas = None;
                self.closure = None;
            }
            Rule::Closed(reason) => {
                self.counted_replicas = None;
                // A new reason doesn't restart the wait.
                match &mut self.closure {
                    Some(closure) => closure.reason = *reason,
                    None => self.closure = Some(Closure { reason: *reason, since: now, closed_for: Duration::ZERO }),
                }
            }
        }
        if self.closure.is_none() {
            self.obstacle = None;
        }
    }

    /// Decides whether a replica may follow this server now. A snapshot may replace the last copy of acknowledged writes, unless
    /// this server leads and the replica has left the sync set. Without a second copy, members can't leave, and need not.
    ///
    /// # Errors
    /// The error for the replica, which keeps its data and asks again.
    pub fn admit(&mut self, application: &Application<'_>, now: Mono) -> Result<(), &'static str> {
        let Application { introduction: replica, addr, needs_all, .. } = *application;
        let Some(id) = replica.member else { return Ok(()) };
        let Some(own_id) = self.own_id else {
            let has_shard = replica.shard.is_some() && !Planted::OverwritesMembers.is(self.planted);
            return if needs_all && has_shard { Err(KEEP_YOUR_DATA) } else { Ok(()) };
        };
        // An ID doesn't move while its old link answers.
        let is_duplicate = id == own_id || application.other_lag.is_some_and(|lag| lag < LONGEST_ACK_GAP);
        if is_duplicate && !Planted::AdmitsDuplicates.is(self.planted) {
            return Err(DUPLICATE_MEMBER);
        }
        let is_foreign = |shard: Option<ReplId>| replica.shard.is_some() && replica.shard != shard;
        let leads_other_shard = application.view.is_some_and(|view| view.closed.is_none() && is_foreign(view.shard));
        if leads_other_shard {
            return Err(OTHER_SHARD);
        }
        if is_foreign(self.shard) {
            self.foreigner_refused_at = Some(now);
            self.explain(&format!(
                "Replica {addr} belongs to another shard, and may have acknowledged writes. quorate status names the \
                 next steps"
            ));
            return Err(KEEP_YOUR_DATA);
        }
        if replica.shard.is_some() {
            self.has_shard_replica = true;
        }
        let is_member = self.counted_replicas.as_ref().is_some_and(|replicas| replicas.contains(&id));
        let leads = self.counted_replicas.is_some() && now < application.lease;
        let must_leave_first = is_member && !self.lacks_copy();
        let is_outdated = must_leave_first && needs_all;
        self.applicants.add(id, addr, is_outdated, now);
        let may_replace = !must_leave_first && (leads || replica.shard.is_none());
        if needs_all && !may_replace { Err(KEEP_YOUR_DATA) } else { Ok(()) }
    }

    /// Why this primary may not lead; `None` if it may, or if it is a replica.
    pub fn closed(&self) -> Option<Closed> {
        self.closure.map(|closure| closure.reason)
    }

    /// Whether this leader holds writes back, because no replica can store them.
    pub fn lacks_copy(&self) -> bool {
        self.lacks_copy_since.is_some()
    }

    /// The reason with its remedy, if that has lasted so long that writes are refused.
    pub fn missing_copy(&self, now: Mono) -> Option<String> {
        let since = self.lacks_copy_since?;
        (now.since(since) >= SECOND_COPY_WAIT).then(|| format!("{NO_SECOND_COPY}. {}", Advice::GoOnAlone))
    }

    /// Adds to the time for which this primary has been closed. The process has run for `running_time` since the last call.
    pub(crate) fn add_closed_time(&mut self, running_time: Duration) {
        if let Some(closure) = &mut self.closure {
            closure.closed_for += running_time;
        }
    }

    /// Names an obstacle and its remedy, if this primary may not lead. The text stays until it leads or follows.
    pub fn explain(&mut self, obstacle: &str) {
        if self.closure.is_some() {
            // The text quotes other servers, and becomes one line of a reply.
            self.obstacle = Some(obstacle.replace(char::is_control, " "));
        }
    }

    pub fn obstacle(&self) -> Option<&str> {
        self.obstacle.as_deref()
    }

    /// The error for a Sentinel's PING. A server that has lost its directory must be replaced if replicas take it for their
    /// primary. Otherwise it must look healthy, or no Sentinel would tell it which primary to follow.
    pub fn complaint(&self, now: Mono) -> Option<String> {
        let must_look_healthy = self.closed() == Some(Closed::NeedsReplica) && !self.refuses_foreign_replica(now);
        if must_look_healthy { None } else { self.refusal(now) }
    }

    /// Whether a replica with the data of another shard keeps asking to follow this server.
    fn refuses_foreign_replica(&self, now: Mono) -> bool {
        self.foreigner_refused_at.is_some_and(|at| now.since(at) < FOREIGNER_VALIDITY)
    }

    /// The same, but it ends as soon as that replica has missed its next attempt.
    pub(crate) fn has_foreign_applicant(&self, now: Mono) -> bool {
        self.foreigner_refused_at.is_some_and(|at| now.since(at) < APPLICANT_VALIDITY)
    }

    /// Whether this primary refuses requests because another server has newer data.
    pub fn lacks_writes(&self, now: Mono) -> bool {
        match self.closure {
            // A replica without a shard has only a copy of our data, and could not lead the shard in our place.
            Some(Closure { reason: Closed::Incomplete, .. }) => self.has_shard_replica && self.refuses(now),
            Some(Closure { reason: Closed::Deposed, .. }) => self.refuses(now),
            // This server has replaced a primary whose shard it never joined. One that starts as a primary may hold a backup.
            Some(Closure { reason: Closed::NeedsReplica, closed_for, .. }) => {
                self.is_promoted && self.refuses_foreign_replica(now) && closed_for >= REFUSED_AFTER
            }
            _ => false,
        }
    }

    /// Whether this primary has not been able to accept a write for a while.
    pub fn refuses(&self, now: Mono) -> bool {
        let Some(Closure { reason, since, closed_for }) = self.closure else { return false };
        let expects_replicas = reason == Closed::NeedsReplica && self.has_changed_role && closed_for < REDIRECTION_WAIT;
        let stands_for_election = self.is_promoted && matches!(reason, Closed::NoMajority | Closed::AwaitsPromises);
        let wait_limit = if stands_for_election { ELECTION_WAIT } else { REFUSED_AFTER };
        let has_waited_enough = closed_for >= wait_limit || now.since(since) >= UNKNOWN_AFTER;
        has_waited_enough && !expects_replicas
    }

    /// The error for requests about data, if this primary refuses them.
    pub fn refusal(&self, now: Mono) -> Option<String> {
        if !self.refuses(now) {
            return None;
        }
        let text = match self.closed()? {
            Closed::Follows => return None,
            Closed::NeedsReplica if self.obstacle.is_some() => {
                "NOREPLICAS This server can't form a sync set. Nothing was done"
            }
            Closed::NeedsReplica => {
                "NOREPLICAS This server has no replica yet, and sync-replication needs one. Start a replica with \
                 sync-replication yes"
            }
            Closed::NoMajority => {
                "NOREPLICAS This server doesn't reach a majority of the shard's voters. Nothing was done. See SYNCSET INFO"
            }
            Closed::Incomplete => {
                "NOREPLICAS This server may lack acknowledged writes that other members of the sync set have. Nothing was \
                 done. Promote another member, or accept the loss with SYNCSET FORCE"
            }
            Closed::AwaitsMembers => {
                "NOREPLICAS This server waits a few seconds for silent members of the sync set. Nothing was done. Try again"
            }
            Closed::AwaitsPromises | Closed::Deposed => {
                "NOREPLICAS Another server leads this shard. Nothing was done. Ask that server"
            }
        };
        match &self.obstacle {
            Some(obstacle) => Some(format!("{text}. {obstacle}")),
            None => Some(text.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn id(seed: u64) -> ReplId {
        ReplId::random(&mut Rng::new(seed))
    }

    /// Member 1 of shard 9.
    fn under(rule: &Rule) -> Leadership {
        let mut leadership = Leadership::new(Some((id(1), Some(id(9)))), None);
        leadership.on_rule(rule, Mono(0));
        leadership
    }

    /// The verdict at the time 5 for a replica that needs a snapshot.
    fn verdict(leadership: &mut Leadership, member: u64, shard: Option<u64>, lease: u64) -> Result<(), &'static str> {
        let introduction = &Introduction { member: Some(id(member)), shard: shard.map(id), ..Introduction::default() };
        let addr = &Addr { host: "replica".into(), port: 1 };
        let lease = Mono(lease);
        let application = Application { introduction, addr, needs_all: true, other_lag: None, view: None, lease };
        leadership.admit(&application, Mono(5))
    }

    #[test]
    fn only_a_leader_with_a_lease_replaces_the_data_of_a_former_member() {
        let leader = &mut under(&Rule::Open { term: 1, replicas: [id(2)].into(), lacks_copy: false, kept_replicas: 0 });
        assert_eq!(verdict(leader, 3, Some(9), 6), Ok(()));
        assert_eq!(verdict(leader, 3, Some(9), 5), Err(KEEP_YOUR_DATA), "the lease has expired");
        assert_eq!(verdict(leader, 3, None, 5), Ok(()), "a new server has nothing to lose");
        assert_eq!(verdict(leader, 2, Some(9), 6), Err(KEEP_YOUR_DATA), "it is still a member");
        assert_eq!(verdict(leader, 3, Some(8), 6), Err(KEEP_YOUR_DATA), "it belongs to another shard");
        assert_eq!(verdict(leader, 1, Some(9), 6), Err(DUPLICATE_MEMBER));
    }

    #[test]
    fn an_incomplete_primary_yields_after_a_second_and_only_to_a_server_of_its_shard() {
        let primary = &mut under(&Rule::Closed(Closed::Incomplete));
        assert!(!primary.refuses(Mono(0) + 2 * SECOND), "the process has stood still");
        primary.add_closed_time(SECOND);
        assert!(primary.refuses(Mono(0)) && !primary.lacks_writes(Mono(0)));
        assert_eq!(verdict(primary, 2, Some(9), 0), Err(KEEP_YOUR_DATA));
        assert!(primary.lacks_writes(Mono(0)));
    }

    #[test]
    fn a_promoted_server_without_a_shard_yields_to_a_replica_with_one() {
        for is_promoted in [false, true] {
            let primary = &mut under(&Rule::Closed(Closed::NeedsReplica));
            primary.set_shard(None);
            primary.on_role(true, is_promoted);
            primary.add_closed_time(SECOND);
            assert!(!primary.lacks_writes(Mono(5)));
            assert_eq!(verdict(primary, 2, Some(9), 0), Err(KEEP_YOUR_DATA));
            assert_eq!(primary.lacks_writes(Mono(5)), is_promoted);
            assert!(!primary.lacks_writes(Mono(5) + FOREIGNER_VALIDITY), "the replica has gone");
        }
    }

    #[test]
    fn a_promoted_server_without_a_shard_waits_longer_for_its_replicas() {
        let refuses_after = |is_promoted: bool, time: Duration| {
            let primary = &mut under(&Rule::Closed(Closed::NeedsReplica));
            primary.on_role(true, is_promoted);
            primary.add_closed_time(time);
            primary.refuses(Mono(0) + time)
        };
        assert!(
            refuses_after(false, SECOND) && !refuses_after(true, 14 * SECOND) && refuses_after(true, REDIRECTION_WAIT)
        );
    }

    #[test]
    fn requests_wait_longer_for_the_election_after_a_promotion_than_for_a_lost_majority() {
        let refuses_after = |leadership: &mut Leadership| {
            leadership.on_rule(&Rule::Closed(Closed::NoMajority), Mono(0));
            (1..5).find(|_| {
                leadership.add_closed_time(SECOND);
                leadership.refuses(Mono(0))
            })
        };
        let mut leadership = under(&Rule::Closed(Closed::Follows));
        leadership.on_role(true, true);
        assert_eq!(refuses_after(&mut leadership), Some(3));
        leadership
            .on_rule(&Rule::Open { term: 1, replicas: [id(2)].into(), lacks_copy: false, kept_replicas: 0 }, Mono(0));
        assert_eq!(refuses_after(&mut leadership), Some(1));
    }
}
