//! Finds the commands that end an outage of a replication group, for `quorate status`.
//!
//! The plan chooses one server to lead, and lets all others follow it. A server with writes that the leader lacks gets REJOIN, and
//! sets them aside. Clients lose these all the same, so the plan names each such step.
//!
//! Servers and Sentinels recover from most outages by themselves, so an operator needs
//! the plan only if the outage lasts.

use std::collections::BTreeSet;
use std::fmt;

use quorate_stdx::{CopyEnd, Holding, Lineage, Merit, Order, ReplId, Term, best_copy};

use crate::Address;
use crate::info::Info;
use crate::refusal::Refusal;

/// What a server says about its data.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Copy {
    /// `None` while it loads, and for very old servers.
    pub lineage: Option<Lineage>,
    /// It states its lineage itself, so it also knows REJOIN.
    knows_rejoin: bool,
    sets_aside: bool,
    keys: u64,
    /// The end of its log.
    end: CopyEnd,
    follows: Option<Address>,
    is_linked: bool,
    /// It has received data from its primary since its own start.
    has_streamed: bool,
    /// It doesn't follow its primary, because that would replace its data.
    pub keeps_data: bool,
    /// Its primary refuses it as a member of another shard.
    has_other_shard: bool,
    former_primary: Option<Address>,
    refusal: Option<Refusal>,
    /// With `sync-replication`: its shard, and whether it knows that it has all acknowledged writes.
    shard: Option<String>,
    is_complete: bool,
    /// The term of the leader that wrote its log, or 0. Earlier releases don't tell it.
    log_term: Option<u64>,
    /// Number of the files that it has set aside.
    pub tails: u64,
    pub snapshots: u64,
    /// The directory that has them. Earlier releases don't tell it.
    pub directory: String,
    /// It refuses CONFIG REWRITE.
    lacks_config_file: bool,
    has_priority_zero: bool,
}

impl Copy {
    pub fn read(info: &Info) -> Copy {
        let keeps = |error: &str| {
            ["full resync refused", "another shard", "without sync-replication"].iter().any(|text| error.contains(text))
        };
        Copy {
            lineage: Lineage::of_info(info.fields()),
            knows_rejoin: info.get("lineage").is_some(),
            sets_aside: info.flag("set_aside_enabled"),
            keys: info.keys(),
            end: CopyEnd::new(info.number("master_repl_offset")),
            follows: info.primary(),
            is_linked: info.is_linked(),
            has_streamed: info.number("slave_repl_offset") > 0,
            keeps_data: info.get("master_link_error").is_some_and(keeps),
            has_other_shard: info.get("master_link_error").is_some_and(|error| error.contains("another shard")),
            former_primary: info.get("former_primary").and_then(Address::parse),
            refusal: Refusal::of_sync_set(info).or(Refusal::of(info)),
            shard: info.get("sync_repl_shard").map(str::to_owned),
            is_complete: info.flag("sync_repl_complete"),
            log_term: info.parsed("sync_repl_log_term"),
            tails: info.number("set_aside_tails"),
            snapshots: info.number("set_aside_snapshots"),
            directory: info.get("set_aside_dir").unwrap_or("DIR").to_owned(),
            lacks_config_file: info.says("config_file", ""),
            has_priority_zero: info.says("slave_priority", "0"),
        }
    }

    /// Replaces the addresses of other servers by those under which they are known.
    #[must_use]
    pub fn renamed(mut self, known_as: impl Fn(&Address) -> Address) -> Copy {
        for address in [&mut self.follows, &mut self.former_primary].into_iter().flatten() {
            *address = known_as(address);
        }
        self
    }

    /// Whether it is a primary that takes writes, or soon does again.
    pub(crate) fn is_open(&self) -> bool {
        self.follows.is_none()
            && matches!(self.refusal, None | Some(Refusal::AwaitsPromises | Refusal::Lags | Refusal::Paused))
    }

    /// Whether it is a primary that waits for other servers of its sync set.
    fn is_closed(&self) -> bool {
        matches!(self.refusal, Some(Refusal::Incomplete | Refusal::NeedsReplica | Refusal::CutOff))
    }

    /// Whether it has data of a sync set.
    pub fn is_durable(&self) -> bool {
        self.shard.is_some()
    }

    /// How this copy stands to another one. Terms count if both servers are of one shard, and tell them.
    pub fn order(&self, other: &Copy) -> Order {
        if self.shard == other.shard && self.log_term.is_some() && other.log_term.is_some() {
            return self.holding_with_term().order(&other.holding_with_term());
        }
        Holding::of(&self.lineage).order(&Holding::of(&other.lineage))
    }

    /// The holder of the best copy among the replicas of one primary.
    pub fn best_replica<T: Clone>(replicas: impl IntoIterator<Item = (T, Copy)>) -> Option<T> {
        let replicas = Vec::from_iter(replicas);
        let is_ahead = |(_, one): &(T, Copy), (_, other): &(T, Copy)| one.order(other) == Order::Ahead;
        let (best, _) = best_copy(&Vec::from_iter(&replicas), is_ahead, |(_, copy)| copy.merit(copy.has_streamed))?;
        Some(best.clone())
    }

    pub fn merit(&self, is_current: bool) -> Merit {
        Merit { has_keys: self.keys > 0, is_current, offset: self.end.redis_rank() }
    }

    fn holding_with_term(&self) -> Holding<'_> {
        let holding = Holding::of(&self.lineage);
        let shard = self.shard.as_ref().and_then(|shard| ReplId::parse(shard.as_bytes()));
        match (shard, self.log_term) {
            (Some(shard), Some(number @ 1..)) => holding.written_in(Term { shard, number }, self.end),
            _ => holding,
        }
    }

    /// Whether `other` has all its writes, also those that were never acknowledged.
    fn is_covered_by(&self, other: &Copy) -> bool {
        Holding::of(&other.lineage).order(&Holding::of(&self.lineage)).covers()
    }

    fn is_related_to(&self, other: &Copy) -> bool {
        let has_same_past = self.lineage.as_ref().zip(other.lineage.as_ref()).is_some_and(|(a, b)| a.is_related_to(b));
        has_same_past || (self.shard.is_some() && self.shard == other.shard)
    }

    /// Whether both have a sync set, but not the same.
    fn is_of_other_shard(&self, other: &Copy) -> bool {
        self.shard.as_ref().zip(other.shard.as_ref()).is_some_and(|(ours, theirs)| ours != theirs)
    }

    /// Whether this server is the better leader for sure.
    fn outranks(&self, other: &Copy) -> bool {
        let leads_shard = |copy: &Copy| copy.is_open() && copy.shard.is_some();
        match (leads_shard(self), leads_shard(other)) {
            (true, false) if self.is_related_to(other) => true,
            (false, true) if self.is_related_to(other) => false,
            // A sync set admits a complete member, although another server of its time has an unacknowledged tail.
            _ if self.shard == other.shard && other.is_complete && self.log_term <= other.log_term => false,
            _ => self.order(other) == Order::Ahead,
        }
    }
}

/// A server that answers.
#[derive(Debug, Clone)]
pub struct Server {
    pub address: Address,
    pub copy: Copy,
    /// The Sentinels that monitor it, as a primary or as a replica.
    pub watch: Option<Watch>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watch {
    pub name: String,
    /// One of the Sentinels, and the primary that it names.
    pub sentinel: Address,
    pub primary: Address,
    /// That Sentinel knows SENTINEL FAILOVER with TO.
    pub takes_target: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Send this command to that server or Sentinel.
    Command(Address, Vec<String>),
    /// Copy the data of this server, which can't set them aside.
    BackUp(Address),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Command(at, words) => write!(f, "at {at}: {}", words.join(" ")),
            Step::BackUp(at) => quorate_advice::Step::BackUp(at.to_string()).fmt(f),
        }
    }
}

/// The problem that a plan ends. Each kind has a test that follows its plan with real processes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trouble {
    SecondPrimary { first: Address },
    KeepsKeys { count: u64 },
    NamedAsPrimary,
    OtherSyncSet,
    LostSyncSet { replica: Address },
    CannotLead,
    Circle,
    Separate,
    SecondFounding,
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Trouble::SecondPrimary { first } => {
                write!(f, "is a primary of the same data as {first}, and neither gets the writes of the other")
            }
            Trouble::KeepsKeys { count } => write!(f, "keeps {count} keys that its primary would replace"),
            Trouble::NamedAsPrimary => f.write_str("is a replica, but Sentinels name it as the primary"),
            Trouble::OtherSyncSet => f.write_str("belongs to another sync set than its primary"),
            Trouble::LostSyncSet { replica } => {
                write!(f, "has lost the sync set to which its replica {replica} belongs")
            }
            Trouble::CannotLead => f.write_str("can't lead its sync set"),
            Trouble::SecondFounding => f.write_str("is left from another founding"),
            Trouble::Circle => f.write_str("follows a circle of replicas"),
            Trouble::Separate => f.write_str("and the other servers have separate primaries and data"),
        }
    }
}

/// The way out of one outage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The server that `trouble` is about.
    pub subject: Address,
    pub trouble: Trouble,
    /// Otherwise the servers have nothing in common, and may be separate on purpose.
    pub is_outage: bool,
    pub steps: Vec<Step>,
    /// Empty if the order of copies proves that the steps lose no write.
    pub losses: Vec<Loss>,
}

/// Writes that clients may miss after a step. Steps count from 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Loss {
    /// Those that only this server has.
    Copy { step: usize, of: Address },
    /// Those of a sync set that no server has any more.
    Acknowledged { step: usize },
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Loss::Copy { step, of } => {
                write!(f, "Step {step} replaces the data of {of}, and clients lose the writes that its primary lacks")
            }
            Loss::Acknowledged { step } => {
                write!(f, "Step {step} gives up the acknowledged writes that its server lacks")
            }
        }
    }
}

/// The losses of steps after which all of `group` have the data of `leader`.
fn losses(steps: &[Step], group: &[&Server], leader: &Server) -> Vec<Loss> {
    let mut losses = Vec::new();
    for Server { address, copy, .. } in group.iter().filter(|server| server.address != leader.address) {
        let is_fed = copy.is_linked && copy.follows.as_ref() == Some(&leader.address);
        // An open primary may take writes until its step.
        if copy.is_open() || !(is_fed || copy.is_covered_by(&leader.copy)) {
            let own_step = steps.iter().position(|step| matches!(step, Step::Command(at, _) if at == address));
            losses.push(Loss::Copy { step: own_step.unwrap_or(0) + 1, of: address.clone() });
        }
    }
    if let Some(index) = steps.iter().position(|step| *step == command(&leader.address, "SYNCSET FORCE")) {
        losses.push(Loss::Acknowledged { step: index + 1 });
    }
    losses
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let condition = if self.is_outage { "the outage lasts for 30 s" } else { "they belong together" };
        write!(f, "{}. ", self.trouble)?;
        // A Sentinel promotes a server only after it has asked that server for its data.
        if matches!(self.steps.first(), Some(Step::Command(_, words)) if words[0] == "SENTINEL") {
            f.write_str("Repeat the first command while it answers NOGOODSLAVE. ")?;
        }
        for loss in &self.losses {
            write!(f, "{loss}. ")?;
        }
        let promise = if self.losses.is_empty() { ", which lose no write" } else { "" };
        write!(f, "If {condition}, run these commands{promise}:")?;
        for (index, step) in self.steps.iter().enumerate() {
            write!(f, " ({}) {step}", index + 1)?;
        }
        Ok(())
    }
}

/// A plan for each group of servers that needs one. `all_answer` says that no known server is missing.
pub fn plans(servers: &[Server], all_answer: bool) -> Vec<Plan> {
    let mut left: Vec<&Server> = servers.iter().collect();
    let mut plans = Vec::new();
    let mut groups = 0;
    while !left.is_empty() {
        groups += 1;
        let mut group = vec![left.remove(0)];
        while let Some(index) = left.iter().position(|it| group.iter().any(|member| belong_together(member, it))) {
            group.push(left.remove(index));
        }
        group.sort_by_key(|server| &server.address);
        plans.extend(plan(&group, all_answer));
    }
    // A server that has lost its data, and starts as a primary, knows nothing of the others.
    let names: BTreeSet<&String> = servers.iter().filter_map(|server| Some(&server.watch.as_ref()?.name)).collect();
    if plans.is_empty() && groups > 1 && names.len() < 2 {
        plans.extend(plan(&Vec::from_iter(servers), false).map(|plan| Plan {
            trouble: Trouble::Separate,
            is_outage: false,
            ..plan
        }));
    }
    plans
}

/// A plan for each primary of a cluster whose sync set is lost, split, or can't elect it, or whose replica keeps other data.
/// `all_answer` is as in [`plans`].
pub fn plans_of_cluster(nodes: &[Server], all_answer: bool) -> Vec<Plan> {
    let plan = |primary: &Server| {
        let replicas = Vec::from_iter(nodes.iter().filter(|node| node.copy.follows.as_ref() == Some(&primary.address)));
        let mut copies = replicas.clone();
        copies.retain(|node| node.copy.shard.is_some() && !node.copy.is_linked);
        if primary.copy.is_open() {
            return replicas.iter().find_map(|replica| plan_of_replica(replica, primary));
        }
        let is_rival = |node: &&Server| node.copy.follows.is_none() && node.copy.shard == primary.copy.shard;
        let is_stuck = must_force(&replicas, primary) || primary.copy.refusal == Some(Refusal::Deposed);
        let trouble = match primary.copy.refusal? {
            // It does not resign by itself, because it may hold a backup.
            Refusal::NeedsReplica if primary.copy.shard.is_none() => {
                Trouble::LostSyncSet { replica: leader(&copies, None)?.address.clone() }
            }
            _ if is_stuck && all_answer && nodes.iter().filter(is_rival).count() == 1 => {
                copies.push(primary);
                Trouble::CannotLead
            }
            _ => return None,
        };
        let best = leader(&copies, None)?;
        let line = if best.address == primary.address { "SYNCSET FORCE" } else { "CLUSTER FAILOVER FORCE" };
        let steps = vec![command(&best.address, line)];
        let losses = losses(&steps, &[&replicas[..], &[primary]].concat(), best);
        Some(Plan { subject: primary.address.clone(), trouble, is_outage: true, steps, losses })
    };
    nodes.iter().filter(|node| node.copy.follows.is_none()).filter_map(plan).collect()
}

/// The plan for a replica in a cluster that doesn't follow its primary, although that one takes writes.
fn plan_of_replica(replica: &Server, primary: &Server) -> Option<Plan> {
    let Server { address, copy, .. } = replica;
    let back_up = Step::BackUp(address.clone());
    let (trouble, steps) = if copy.is_of_other_shard(&primary.copy) && !copy.is_linked {
        (Trouble::OtherSyncSet, vec![back_up, command(address, "SYNCSET LEAVE")])
    } else if copy.keeps_data && copy.knows_rejoin {
        let steps = (!copy.sets_aside).then_some(back_up).into_iter().chain([command(address, "REJOIN")]);
        (Trouble::KeepsKeys { count: copy.keys }, steps.collect())
    } else {
        return None;
    };
    let losses = losses(&steps, &[replica], primary);
    Some(Plan { subject: address.clone(), trouble, is_outage: true, steps, losses })
}

/// The plan for a node whose seeds have founded another cluster.
pub(crate) fn plan_of_second_founding(node: &Address) -> Plan {
    let steps = vec![Step::BackUp(node.clone()), command(node, "REJOIN NEWCLUSTER")];
    let losses = vec![Loss::Copy { step: steps.len(), of: node.clone() }];
    Plan { subject: node.clone(), trouble: Trouble::SecondFounding, is_outage: true, steps, losses }
}

fn command(at: &Address, line: &str) -> Step {
    Step::Command(at.clone(), line.split(' ').map(str::to_owned).collect())
}

fn belong_together(one: &Server, other: &Server) -> bool {
    let knows = |a: &Server, b: &Server| [&a.copy.follows, &a.copy.former_primary].contains(&&Some(b.address.clone()));
    let is_known = knows(one, other) || knows(other, one) || one.copy.is_related_to(&other.copy);
    // Groups that Sentinels watch under two names are separate on purpose.
    is_known && one.watch.as_ref().zip(other.watch.as_ref()).is_none_or(|(a, b)| a.name == b.name)
}

fn plan(group: &[&Server], all_answer: bool) -> Option<Plan> {
    if group.iter().any(|server| server.copy.lineage.is_none()) {
        return None;
    }
    let (subject, trouble) = trouble(group)?;
    let watch = group.iter().find_map(|server| server.watch.as_ref());
    let leader = leader(group, watch)?;
    let mut steps = Vec::new();
    match watch {
        Some(watch) if watch.primary != leader.address => {
            let mut words = vec!["SENTINEL".to_owned(), "FAILOVER".to_owned(), watch.name.clone()];
            if watch.takes_target {
                words.extend(["TO".to_owned(), leader.address.host.clone(), leader.address.port.to_string()]);
            }
            steps.push(Step::Command(watch.sentinel.clone(), words));
        }
        _ if leader.copy.follows.is_some() => {
            if leader.copy.is_durable() && leader.copy.has_priority_zero {
                steps.push(command(&leader.address, "CONFIG SET replica-priority 100"));
            }
            steps.push(command(&leader.address, "REPLICAOF NO ONE"));
        }
        _ => {}
    }
    let mut moved = BTreeSet::from_iter((watch.is_none() && !steps.is_empty()).then_some(&leader.address));
    for Server { address, copy, .. } in group.iter().filter(|server| server.address != leader.address) {
        let follows_it = copy.follows.as_ref() == Some(&leader.address);
        // Earlier releases don't report their shard.
        let changes_shard = match copy.shard {
            Some(_) => {
                copy.shard != leader.copy.shard
                    && (leader.copy.knows_rejoin || leader.copy.shard.is_some() || copy.has_other_shard)
            }
            None => follows_it && copy.has_other_shard,
        };
        if follows_it && !copy.keeps_data && !changes_shard {
            continue;
        }
        let is_covered = copy.is_covered_by(&leader.copy) && !copy.is_open() && !copy.is_linked;
        let to = format!("{} {}", leader.address.host, leader.address.port);
        let may_lose = !copy.sets_aside && (copy.is_open() || !copy.is_covered_by(&leader.copy));
        if may_lose {
            steps.push(Step::BackUp(address.clone()));
        }
        if copy.knows_rejoin && (changes_shard || !is_covered) {
            steps.push(command(address, &format!("REJOIN {to}{}", if changes_shard { " NEWSHARD" } else { "" })));
        } else {
            steps.push(command(address, &format!("REPLICAOF {to}")));
            if changes_shard {
                steps.push(command(address, "SYNCSET LEAVE"));
            }
        }
        moved.insert(address);
    }
    if steps.is_empty() && all_answer && must_force(group, leader) {
        steps.push(command(&leader.address, "SYNCSET FORCE"));
    }
    for server in group.iter().filter(|server| moved.contains(&server.address) && !server.copy.lacks_config_file) {
        steps.push(command(&server.address, "CONFIG REWRITE"));
    }
    let losses = losses(&steps, group, leader);
    (!steps.is_empty()).then(|| Plan { subject: subject.address.clone(), trouble, is_outage: true, steps, losses })
}

/// The first thing that keeps the group from having one primary that all follow.
fn trouble<'a>(group: &[&'a Server]) -> Option<(&'a Server, Trouble)> {
    let find = |is_it: &dyn Fn(&Copy) -> bool| group.iter().copied().find(|server| is_it(&server.copy));
    let is_of_other_shard = |copy: &Copy| {
        let primary = group.iter().find(|it| copy.follows.as_ref() == Some(&it.address) && !copy.is_linked);
        primary.is_some_and(|primary| copy.is_of_other_shard(&primary.copy))
    };
    let is_misnamed = |server: &&&Server| {
        server.copy.follows.is_some() && server.watch.as_ref().is_some_and(|watch| watch.primary == server.address)
    };
    let mut primaries = group.iter().copied().filter(|server| server.copy.follows.is_none());
    if let (Some(first), Some(second)) = (primaries.next(), primaries.next()) {
        Some((second, Trouble::SecondPrimary { first: first.address.clone() }))
    } else if let Some(server) = find(&is_of_other_shard) {
        Some((server, Trouble::OtherSyncSet))
    } else if let Some(server) = find(&|copy| copy.keeps_data) {
        Some((server, Trouble::KeepsKeys { count: server.copy.keys }))
    } else if let Some(server) = group.iter().find(is_misnamed) {
        Some((server, Trouble::NamedAsPrimary))
    } else if let Some(server) = find(&Copy::is_closed).filter(|_| group.len() > 1) {
        Some((server, Trouble::CannotLead))
    } else {
        let primary_of =
            |server: &&'a Server| group.iter().copied().find(|it| server.copy.follows.as_ref() == Some(&it.address));
        let circles = |server: &&'a Server| std::iter::successors(Some(*server), primary_of).nth(group.len()).is_some();
        group.iter().copied().find(circles).map(|server| (server, Trouble::Circle))
    }
}

/// The server with the best copy. Among equal ones, it is the one that needs the fewest steps.
fn leader<'a>(group: &[&'a Server], watch: Option<&Watch>) -> Option<&'a Server> {
    let is_primary = |server: &Server| watch.map_or(server.copy.follows.is_none(), |it| it.primary == server.address);
    // Its report may be newer than that of its primary.
    let is_fed = |copy: &Copy| {
        copy.is_linked && group.iter().any(|it| copy.follows.as_ref() == Some(&it.address) && it.copy.is_open())
    };
    let mut rivals: Vec<&Server> = group.iter().rev().copied().filter(|server| !is_fed(&server.copy)).collect();
    rivals.sort_by_key(|server| (!is_primary(server), !server.copy.is_open()));
    let outranks = |one: &Server, other: &Server| one.copy.outranks(&other.copy);
    // An open primary beside the data of a sync set has none of their promises.
    let is_durable = group.iter().any(|server| server.copy.is_durable());
    let serves = |server: &Server| !is_durable && is_primary(server) && server.copy.is_open();
    let best = best_copy(&rivals, outranks, |server| server.copy.merit(serves(server)))?;
    let is_unsurpassed = |server: &&Server| !rivals.iter().any(|other| outranks(other, server));
    let unsurpassed = rivals.iter().copied().filter(is_unsurpassed);
    let chosen = unsurpassed.clone().find(|server| server.copy.order(&best.copy) == Order::Equal).unwrap_or(best);
    if !chosen.copy.is_durable() {
        return Some(chosen);
    }
    // A sync set elects only its leader or a complete member, if there is one.
    let fitness = |server: &Server| (server.copy.is_open(), server.copy.is_complete);
    let members = Vec::from_iter(unsurpassed.filter(|server| server.copy.shard == chosen.copy.shard));
    best_copy(&members, |one, other| fitness(one) > fitness(other), |server| server.copy.merit(server.copy.is_open()))
}

/// Whether all servers follow the best copy, and the sync set still can't elect it: members have lost their data or their votes.
fn must_force(group: &[&Server], leader: &Server) -> bool {
    let has_lost_votes = group.iter().any(|server| server.copy.shard != leader.copy.shard);
    leader.copy.refusal == Some(Refusal::Incomplete) || (leader.copy.refusal == Some(Refusal::CutOff) && has_lost_votes)
}
