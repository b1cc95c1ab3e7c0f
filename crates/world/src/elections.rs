//! Checks each vote of a Sentinel and each choice of a leader, and records the leases that Sentinels grant.
//!
//! A Sentinel that returns with an old file may vote twice, so only worlds without that fault have these checks.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_sentinel::info::{self, Info};
use quorate_sentinel::wire::Tag;
use quorate_sentinel::{Addr, Output, Reply, Sentinel};
use quorate_stdx::{Relation, ReplId};

use crate::env::PORT;
use crate::sentinel::NAME;

#[derive(Default)]
pub(crate) struct Elections {
    /// The reported vote of each Sentinel in each epoch.
    votes: BTreeMap<(ReplId, u64), ReplId>,
    /// All candidates so far, each with its epoch.
    pub(crate) candidacies: Vec<(ReplId, u64)>,
    leaders: BTreeMap<u64, ReplId>,
    /// The replication ids of data that no primary has had.
    pub(crate) foreign: Vec<ReplId>,
    /// The end of the lease that a host has got from a Sentinel.
    leases: BTreeMap<(usize, ReplId), u64>,
    /// The longest term of a lease so far.
    pub(crate) term: u64,
    /// The host that a Sentinel has just promoted.
    pub(crate) promoted: Option<usize>,
}

impl Elections {
    pub(crate) fn on_output(&mut self, machine: &Sentinel, output: &Output) -> Result<(), String> {
        match output {
            Output::Send { tag: Tag::Ask, words, .. } => {
                let epoch = String::from_utf8_lossy(&words[4]).parse().expect("an epoch");
                ReplId::parse(&words[5]).map_or(Ok(()), |candidate| self.check_vote(machine.id(), epoch, candidate))
            }
            Output::Answer { reply: Reply::Opinion { vote: Some((candidate, epoch)), .. }, .. } => {
                self.check_vote(machine.id(), *epoch, *candidate)
            }
            Output::Announce(event) if event.name == "+try-failover" => {
                self.candidacies.push((machine.id(), machine.epoch()));
                Ok(())
            }
            Output::Announce(event) if event.name == "+elected-leader" => self.check_leader(machine.id()),
            Output::Announce(event) if event.name == "+selected-slave" => self.check_choice(machine),
            _ => Ok(()),
        }
    }

    /// A Sentinel must never report two candidates for the same epoch, even after a restart.
    fn check_vote(&mut self, voter: ReplId, epoch: u64, candidate: ReplId) -> Result<(), String> {
        let first = *self.votes.entry((voter, epoch)).or_insert(candidate);
        if first != candidate {
            return Err(format!("it votes for {first} and for {candidate} in epoch {epoch}"));
        }
        Ok(())
    }

    fn check_leader(&mut self, leader: ReplId) -> Result<(), String> {
        let (_, epoch) = self.candidacies.iter().rfind(|(id, _)| *id == leader).expect("it has stood for election");
        if *self.leaders.entry(*epoch).or_insert(leader) != leader {
            return Err(format!("it is the second leader of epoch {epoch}"));
        }
        Ok(())
    }

    /// The leader must recognize foreign data, and may choose them only if no replica with the primary's data is up. No
    /// suitable replica may have a better rank than the chosen one.
    fn check_choice(&self, machine: &Sentinel) -> Result<(), String> {
        let replicas = Replica::all(machine);
        let chosen = replicas.iter().find(|it| it.fields["flags"].contains("promoted")).expect("one is chosen");
        let is_foreign = |replica: &Replica| replica.info.history.is_some_and(|id| self.foreign.contains(&id));
        let cached = machine.info_cache(NAME).and_then(|mut all| all.swap_remove(0));
        let primary = cached.and_then(|(_, text)| info::parse(&text).ok()).unwrap_or_default();
        // A restarted primary that waits for its lease gives way only to a replica that has more.
        let is_back = primary.awaits_lease
            && machine
                .primary(NAME)
                .is_some_and(|fields| !BTreeMap::from_iter(fields)["flags"].contains("disconnected"));
        let is_useless = |replica: &Replica| is_back && is_covered(&replica.info, &primary);
        for other in &replicas {
            let name = &other.fields["name"];
            let has_synced = other.has_synced == Some(true);
            if has_synced && is_foreign(other) {
                return Err(format!("it takes the foreign data of {name} for the primary's"));
            }
            if has_synced && other.is_up() && is_foreign(chosen) {
                return Err(format!("it chooses foreign data, although {name} has the primary's"));
            }
            if other.is_suitable() && other.is_better_than(chosen) && (!is_useless(other) || is_useless(chosen)) {
                return Err(format!("it chooses {chosen:?}\nalthough this is better: {other:?}"));
            }
        }
        Ok(())
    }

    /// `from` is the time of the world at which the primary has made the stamp.
    pub(crate) fn on_lease(&mut self, host: usize, by: ReplId, from: u64, term: u64) {
        let until = self.leases.entry((host, by)).or_default();
        *until = (*until).max(from + term);
        self.term = self.term.max(term);
    }

    /// `history` is the replication id that the server had as a replica.
    pub(crate) fn on_promoted(&mut self, host: usize, history: ReplId) {
        self.promoted = Some(host);
        self.foreign.retain(|id| *id != history);
        self.end_leases(host);
    }

    pub(crate) fn end_leases(&mut self, host: usize) {
        self.leases.retain(|(holder, _), _| *holder != host);
    }

    /// The number of Sentinels whose lease the host has.
    pub(crate) fn leases(&self, host: usize, now: u64) -> usize {
        self.leases.iter().filter(|((holder, _), until)| *holder == host && **until > now).count()
    }
}

/// Whether the second server has all writes of the first.
fn is_covered(own: &Info, theirs: &Info) -> bool {
    own.lineage
        .as_ref()
        .zip(theirs.lineage.as_ref())
        .is_some_and(|(own, theirs)| own.compare(theirs) == Relation::Covered)
}

/// A replica as the leader knows it. The leader can't know of changes after the last INFO.
#[derive(Debug)]
struct Replica {
    /// Its entry in SENTINEL REPLICAS.
    fields: BTreeMap<&'static str, String>,
    info: Info,
    has_synced: Option<bool>,
}

impl Replica {
    /// The replicas that have sent an INFO.
    fn all(machine: &Sentinel) -> Vec<Replica> {
        let replica = |(fields, cached): (_, Option<(Duration, Vec<u8>)>)| {
            let fields: BTreeMap<_, String> = BTreeMap::from_iter(fields);
            let has_synced = machine.has_synced(NAME, &Addr::new(&fields["ip"], PORT));
            Some(Replica { fields, info: info::parse(&cached?.1).expect("an INFO"), has_synced })
        };
        let infos = machine.info_cache(NAME).into_iter().flatten().skip(1);
        machine.replicas(NAME).into_iter().flatten().zip(infos).filter_map(replica).collect()
    }

    fn number(&self, field: &str) -> u64 {
        self.fields[field].parse().expect("a number")
    }

    fn is_up(&self) -> bool {
        self.fields["flags"] == "slave" && self.number("info-refresh") < 1000
    }

    fn is_suitable(&self) -> bool {
        self.is_up()
            && self.number("last-ok-ping-reply") < 1000
            && self.number("slave-priority") > 0
            && self.number("master-link-down-time") == 0
            && self.has_synced != Some(false)
            && !self.info.is_loading
    }

    fn is_better_than(&self, other: &Replica) -> bool {
        if self.info.is_blank() && !other.info.is_blank() {
            return false;
        }
        // After a restart, a replica of ours reports the offset 0. Its lineage shows what it has.
        let is_covered = other.info.states_lineage && is_covered(&self.info, &other.info);
        let own = self.number("slave-priority");
        let theirs = other.number("slave-priority");
        own < theirs || (own == theirs && self.info.offset > other.info.offset && !is_covered)
    }
}
