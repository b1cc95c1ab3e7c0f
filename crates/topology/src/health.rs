//! Finds the problems of a topology and their severity, for `quorate status`, `top`, the dashboard and the metrics.
//!
//! It judges only what was observed. It can't know a Sentinel that no node reports, or the network between clients and servers.

use std::collections::{BTreeMap, BTreeSet};

use quorate_advice::Advice;

use self::HealthVerdict::{Degraded, Down, Healthy, Unreachable};
use crate::Address;
use crate::causes::{CauseKind, Findings};
use crate::cluster::{Cluster, SLOTS};
use crate::facts::{Attached, Facts, Make, Part, Role};
use crate::groups::{Group, Shard};
use crate::kind::{Finding, Kind};
use crate::node::{Fault, Node, State, Topology};
use crate::reach::{LACKS_WRITES, OUTSIDE};
use crate::recovery;
use crate::sentinel::Watched;

/// The problem of a cluster's primary without a replica. A cluster with too few nodes for replicas always has it.
pub(crate) const NO_REPLICA: &str = "has no replica that could take over";

/// A replica that is more bytes behind than this would lose many writes in a failover.
const FAR_BEHIND: u64 = 64 << 20;
const FAR_BEHIND_TEXT: &str = "is more than 64 MiB behind its primary";
const CLUSTER_DOWN: &str = "the cluster is down";
const WRITES_HELD: &str = "holds writes back, because it may be cut off from the cluster";

/// The state of a topology, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum HealthVerdict {
    /// There are no problems.
    Healthy,
    /// Everything works, but a part is missing, or the next failure could cause an outage.
    Degraded,
    /// Some data can't be written.
    Down,
    /// No node answered, so the state is unknown.
    Unreachable,
}

impl HealthVerdict {
    /// The word in reports, JSON and metrics.
    pub fn word(self) -> &'static str {
        match self {
            Healthy => "healthy",
            Degraded => "degraded",
            Down => "down",
            Unreachable => "unreachable",
        }
    }

    /// The exit status of `quorate status`.
    pub fn exit_status(self) -> u8 {
        match self {
            Healthy => 0,
            Degraded => 1,
            Down => 2,
            Unreachable => 3,
        }
    }
}

/// A problem of a deployment.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// The severity of this problem alone.
    pub verdict: HealthVerdict,
    /// The affected node, if it is a single one.
    pub node: Option<Address>,
    /// A description for people.
    pub text: String,
    /// A cause also has the kinds of its effects.
    pub kinds: BTreeSet<Kind>,
}

impl Problem {
    pub fn new(verdict: HealthVerdict, node: Option<&Address>, finding: impl Into<Finding>) -> Problem {
        let Finding { text, kind } = finding.into();
        Problem { verdict, node: node.cloned(), text, kinds: BTreeSet::from([kind]) }
    }

    /// Whether a primary merely has no replica. A deployment with too few nodes for replicas always has such problems.
    pub fn lacks_only_a_replica(&self) -> bool {
        self.is_only(&[Kind::NoReplica, Kind::SentinelKnowsNoReplica, Kind::OnlyCopy])
    }

    fn is_about_memory(&self) -> bool {
        self.is_only(&[Kind::MemoryNearlyFull, Kind::Overcommitted, Kind::MemoryFull])
    }

    pub(crate) fn is_only(&self, kinds: &[Kind]) -> bool {
        self.kinds.iter().all(|kind| kinds.contains(kind))
    }
}

/// The result of a health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    /// The verdict of the worst problem.
    pub verdict: HealthVerdict,
    /// All problems, the worst first.
    pub problems: Vec<Problem>,
    /// Conditions that an operator may have intended. Their verdict is `Healthy`.
    pub warnings: Vec<Problem>,
}

impl Health {
    pub(crate) fn of(findings: impl IntoIterator<Item = Problem>) -> Health {
        let (warnings, mut problems): (Vec<Problem>, Vec<Problem>) =
            findings.into_iter().partition(|problem| problem.verdict == Healthy);
        problems.sort_by(|a, b| b.verdict.cmp(&a.verdict).then_with(|| a.cmp(b)));
        let verdict = problems.first().map_or(Healthy, |worst| worst.verdict);
        Health { verdict, problems, warnings }
    }

    /// The worst problem of a node, without its advice.
    pub fn finding_at(&self, node: &Address) -> Option<&str> {
        let problem = self.problems.iter().find(|problem| problem.node.as_ref() == Some(node))?;
        problem.text.split(". ").next()
    }
}

impl Topology {
    /// Finds the problems of the deployment, with those of its backups, links and proxies.
    pub fn health(&self) -> Health {
        let mut found = self.judge_nodes();
        self.judge_dangers(&mut found);
        if let Some(text) = self.danger_of_only_zone() {
            found.add(Degraded, None, Kind::Placement.says(text));
        }
        // While a node has a problem, a proxy mostly repeats it.
        let mut are_nodes_healthy = found.is_healthy();
        let primaries = self.live().filter(|(_, facts)| facts.is_primary());
        let primaries = Vec::from_iter(primaries.map(|(node, _)| node.address.to_string()));
        for text in self.journals().into_iter().filter_map(|journal| journal.complaint(&primaries)) {
            found.add(Degraded, None, text);
        }
        if let Some(text) = self.read_only().and_then(|reason| reason.complaint(&primaries)) {
            found.add(Down, None, Kind::ReadOnly.says(text));
            are_nodes_healthy = false;
        }
        for proxy in self.proxies() {
            if let Some(problem) = proxy.problem()
                && (are_nodes_healthy || proxy.needs_new_password())
            {
                let text = format!("the proxy {} {}", proxy.name(), problem.text);
                found.add(problem.verdict, None, Kind::Proxy.says(text));
            }
        }
        found.into_health()
    }

    /// Leaves out backups, restores, links, proxies and `maxmemory`. Operations wait for this, so that a broken bucket or a lost site
    /// can't hold them up. A restart may be the way to more memory.
    pub fn health_of_nodes(&self) -> Health {
        let mut found = self.judge_nodes();
        found.remove(Problem::is_about_memory);
        self.judge_dangers(&mut found);
        found.into_health()
    }

    fn judge_nodes(&self) -> Findings {
        let mut found = Findings::of(self);
        for node in self.nodes.values() {
            self.judge_node(node, &mut found);
        }
        let groups = self.groups();
        self.judge_outages(&groups, &mut found);
        for group in &groups {
            match group {
                Group::Tree { name, branches, .. } => {
                    self.judge_tree(name.as_deref(), branches.first().map(|branch| &branch.address), &mut found);
                }
                Group::Independent { nodes } => self.judge_majority(nodes, &mut found),
                Group::Cluster { shards } => self.judge_cluster(shards, &mut found),
            }
        }
        if self.live().next().is_none() {
            let text = if self.nodes.is_empty() { "there is no node to ask" } else { "no node answered" };
            found.add(Unreachable, None, text);
        }
        found
    }

    fn judge_dangers(&self, found: &mut Findings) {
        // Another problem explains more, and a node that is away would count as a copy.
        let is_placed = |node: &Node| node.state != State::Unknown || self.reported_place(node).is_some();
        if found.is_healthy() && self.nodes.values().all(is_placed) {
            for (verdict, danger) in self.groups().iter().filter_map(|group| self.danger(group)) {
                found.add(verdict, None, danger);
            }
        }
    }

    fn judge_node(&self, node: &Node, found: &mut Findings) {
        let address = Some(&node.address);
        match &node.state {
            State::Down { fault: Fault::Denied(said), .. } => {
                let is_login = said.starts_with("NOAUTH") || said.starts_with("WRONGPASS");
                let remedy = if is_login { " Set the password in QUORATE_AUTH or REDISCLI_AUTH" } else { "" };
                found.add(Degraded, address, format!("access denied: {said}{remedy}"));
            }
            State::Down { fault: fault @ Fault::Foreign(_), .. } => found.add(Degraded, address, fault.to_string()),
            // Each other fault is a cause.
            State::Unknown | State::Up | State::Down { .. } => {}
        }
        let Some(facts) = node.live() else { return };
        found.add_complaints(self, &node.address, facts);
        for warning in &facts.warnings {
            found.add(Healthy, address, warning.as_str());
        }
        if facts.plain_ports.contains(&node.address.port) {
            let text = "is a client port, which hides the other nodes and their problems. Its node's data port can't be reached";
            found.add(Degraded, address, text);
        }
        self.judge_sync_set(&node.address, facts, found);
        self.judge_reach(&node.address, facts, found);
        judge_set_aside(&node.address, &facts.copy, found);
        if let Role::Replica { of, is_linked: false, is_syncing, down_for } = &facts.role {
            let text = match is_syncing {
                true => format!("copies the dataset of {of}"),
                false if *down_for == 0 => format!("has no link to its primary {of}"),
                false => format!("has had no link to its primary {of} for {down_for} s"),
            };
            if !found.explains(&node.address) {
                found.add_effect(self.known_as(of), Degraded, &node.address, Kind::NoLink.says(text));
            }
        }
        self.judge_switch(&node.address, facts, found);
        for replica in facts.replicas.iter().filter(|it| facts.offset.saturating_sub(it.offset) > FAR_BEHIND) {
            if let Some(replica) = self.node(&replica.address).filter(|replica| replica.may_answer()) {
                found.add(Degraded, Some(&replica.address), Kind::FarBehind.says(FAR_BEHIND_TEXT));
            }
        }
        for watched in &facts.watched {
            self.judge_watched(node, watched, found);
        }
        if let Some(cluster) = &facts.cluster {
            if self.is_outsider(cluster) {
                found.add(Degraded, address, "is in no cluster. If you have removed it, stop its process");
            } else if !cluster.is_ok {
                let verdict = if self.works_without(cluster) { Degraded } else { Down };
                let failed = cluster.members.iter().filter(|member| member.has("fail") && !member.slots.is_empty());
                let mut suspects =
                    [&node.address].into_iter().chain(failed.filter_map(|member| member.address.as_ref()));
                match suspects.find(|suspect| found.explains(suspect)) {
                    Some(suspect) => {
                        found.add_effect(suspect, verdict, &node.address, Kind::ClusterDown.says(CLUSTER_DOWN))
                    }
                    None => found.add(verdict, address, Kind::ClusterDown.says(format!("says that {CLUSTER_DOWN}"))),
                }
            }
            judge_view(self, &node.address, cluster, found);
        }
    }

    /// Finds a switch to durable writes that is half done.
    fn judge_switch(&self, address: &Address, facts: &Facts, found: &mut Findings) {
        let primary = facts.primary().and_then(|primary| self.facts_of(primary));
        if facts.is_durable && primary.is_some_and(|primary| !primary.is_durable) {
            let text = "has sync-replication, but its primary does not: writes are not durable. If it has a masteruser, give that \
                 the right +syncset|vote at each server. Hand over to this replica";
            found.add(Degraded, Some(address), text);
        }
        if facts.make == Make::Quorate && !facts.is_durable && primary.is_some_and(|primary| primary.is_durable) {
            // Without its link, it may have the last copy in its memory.
            let when =
                if matches!(facts.role, Role::Replica { is_linked: true, .. }) { "" } else { ", once it has synced" };
            let text =
                "lacks the sync-replication of its primary, so it is no durable copy. Restart it with that directive";
            found.add(Healthy, Some(address), format!("{text}{when}"));
        }
    }

    /// Whether the node with this view is alone and without slots, beside a working cluster that doesn't know it. It is new or removed.
    fn is_outsider(&self, view: &Cluster) -> bool {
        let [own] = &view.members[..] else { return false };
        own.slots.is_empty() && self.views().any(|(_, other)| other.is_ok && other.member(&own.id).is_none())
    }

    /// Whether a working cluster needs no slots of the node with this view: it is joining, is a replica, or was replaced.
    fn works_without(&self, view: &Cluster) -> bool {
        let Some(own) = view.myself() else { return false };
        let mut working = self.views().filter(|(_, other)| other.is_ok);
        working.any(|(_, other)| match other.member(&own.id) {
            Some(entry) => entry.slots.is_empty() && (own.slots.is_empty() || entry.has("fail")),
            None => own.slots.is_empty(),
        })
    }

    /// Writes wait only for the members of the sync set, so another replica may lack them.
    fn judge_sync_set(&self, address: &Address, facts: &Facts, found: &mut Findings) {
        let is_durable = |replica: &&Attached| self.facts_of(&replica.address).is_some_and(|it| it.is_durable);
        let replicas = facts.replicas.iter().filter(is_durable).count() as u64;
        if let Some(members) = facts.sync_members.filter(|members| (2..=replicas).contains(members)) {
            let all = facts.replicas.iter().filter(is_durable).map(|replica| self.known_as(&replica.address));
            let outside = Vec::from_iter(all.filter(|replica| !self.waits_for(facts, replica)));
            for replica in &outside {
                found.mention(replica, Degraded, OUTSIDE);
            }
            let is_reported = |replica: &&Address| {
                found.kind_of(replica).is_some() || self.obstacle_of(replica) == Some(LACKS_WRITES)
            };
            if !outside.is_empty() && outside.iter().all(is_reported) {
                return;
            }
            let text = format!(
                "waits for only {} of its {replicas} durable replicas; the rest are outside of its sync set",
                members - 1
            );
            found.add(Degraded, Some(address), text);
        }
    }

    /// Judges a Sentinel's view of a primary.
    fn judge_watched(&self, node: &Node, watched: &Watched, found: &mut Findings) {
        let address = Some(&node.address);
        let name = &watched.name;
        let primary = self.known_as(&watched.primary);
        if watched.has("o_down") && found.explains(primary) {
            found.mention(primary, Down, Kind::SentinelFindsDown.says("a quorum of Sentinels finds it down"));
        } else if watched.has("o_down") {
            let text = format!("finds {name} down, and a quorum of Sentinels agrees");
            found.add(Down, address, Kind::SentinelFindsDown.says(text));
        } else if watched.has("s_down") {
            let text = format!("finds {name} down, but no quorum agrees");
            found.add_effect(primary, Degraded, &node.address, Kind::SentinelFindsDown.says(text));
        }
        if watched.has("failover_in_progress") {
            found.add(Degraded, address, format!("a failover of {name} is under way"));
        }
        if let Some(refusal) = &watched.refusal {
            let text = format!("could not fail {name} over: {}", refusal.split_once(' ').map_or("", |(_, text)| text));
            found.add(Degraded, address, Kind::SentinelWithoutQuorum.says(text));
        }
        for peer in watched.replicas.iter().chain(&watched.sentinels).filter(|peer| peer.is_down()) {
            // A peer that doesn't answer us either has a problem of its own in the list.
            if self.node(&peer.address).is_some_and(Node::may_answer) {
                found.add(Degraded, address, format!("does not reach {} of {name}", peer.address));
            }
        }
        if watched.is_lease_refused {
            let text = format!(
                "may not confirm {name}, which would take writes while it is cut off. Give its user +tenure|confirm, \
                 and restart this Sentinel"
            );
            found.add(Healthy, address, text);
        }
        if watched.replicas.is_empty() {
            let text = format!("knows no replica of {name} that could take over");
            found.add(Degraded, address, Kind::SentinelKnowsNoReplica.says(text));
        }
    }

    fn judge_tree(&self, name: Option<&str>, top: Option<&Address>, found: &mut Findings) {
        let Some((top, node)) = top.and_then(|top| Some((top, self.nodes.get(top)?))) else { return };
        let what = name.unwrap_or("this replication group");
        let no_writes = |why: &str| Kind::TakesNoWrites.says(format!("{what} takes no writes: its primary {why}"));
        match node.live() {
            None if node.state == State::Unknown || node.denies_access() => {}
            None => found.add_effect(top, Down, top, no_writes("does not answer")),
            Some(facts) if name.is_none() && facts.primary().is_some_and(|of| self.is_unasked(of)) => {}
            // A replica outside of a cluster may follow one of its nodes, which is judged there.
            Some(facts) if facts.primary().and_then(|of| self.node(of)?.part()) == Some(Part::ClusterNode) => {}
            Some(Facts { role: Role::Replica { of, .. }, .. })
                if name.is_none() && found.explains(self.known_as(of)) =>
            {
                found.mention(
                    self.known_as(of),
                    Down,
                    "no primary takes writes until it returns, or you promote the replica with the most data",
                );
            }
            Some(facts) if !facts.is_primary() => {
                let text = match (name.is_some(), facts.primary()) {
                    (true, Some(of)) => format!("is the primary of {what} for Sentinels, but follows {of}"),
                    (_, Some(of)) => format!(
                        "follows {of}, and no primary was found. Start it, or promote the replica with the most data"
                    ),
                    _ => "is not a primary".to_owned(),
                };
                found.add(Down, Some(top), text);
            }
            Some(Facts { refusal: Some(refusal), .. }) => {
                found.add_effect(top, Down, top, no_writes(&refusal.to_string()));
            }
            Some(Facts { limit: Some(limit), .. }) => found.add(Down, Some(top), limit.problem()),
            Some(_) => {}
        }
        if let Some(name) = name {
            self.judge_agreement(name, found);
        }
    }

    /// Finds the outages that may need an operator.
    fn judge_outages(&self, groups: &[Group], found: &mut Findings) {
        let server = |(node, facts): (&Node, &Facts)| recovery::Server {
            address: node.address.clone(),
            copy: facts.copy.clone().renamed(|address| self.known_as(address).clone()),
            watch: self.watch_of(&node.address),
        };
        // A new node at the address of a lost primary is not that primary.
        let is_idle = |facts: &Facts| facts.myself().is_some_and(|me| me.slots.is_empty() && me.primary.is_none());
        let all =
            |part: Part| Vec::from_iter(self.live().filter(|(_, it)| it.part == part && !is_idle(it)).map(server));
        let all_answer = self.nodes.values().all(|node| node.live().is_some());
        let plans = recovery::plans(&all(Part::Server), all_answer);
        for plan in plans.into_iter().chain(recovery::plans_of_cluster(&all(Part::ClusterNode), all_answer)) {
            if plan.is_outage {
                let keeps_keys = matches!(plan.trouble, recovery::Trouble::KeepsKeys { .. });
                let kind = if keeps_keys { Kind::KeepsData } else { Kind::Other };
                found.add(Down, Some(&plan.subject), kind.says(plan.to_string()));
            } else if !groups.iter().any(|group| matches!(group, Group::Independent { .. })) {
                found.add(Healthy, Some(&plan.subject), plan.to_string());
            }
        }
    }

    /// The newest view of a Sentinel that monitors this server.
    fn watch_of(&self, server: &Address) -> Option<recovery::Watch> {
        let is_ours = |node: &Node| node.live().is_some_and(|facts| facts.make == Make::Quorate);
        let lists = |watched: &Watched| {
            let replicas = watched.replicas.iter().map(|replica| &replica.address);
            replicas.chain([&watched.primary]).any(|address| self.known_as(address) == server)
        };
        let views = self.watches().filter(|(_, watched)| lists(watched));
        let (node, watched) = views.max_by_key(|(node, watched)| (watched.epoch, is_ours(node)))?;
        Some(recovery::Watch {
            name: watched.name.clone(),
            sentinel: node.address.clone(),
            primary: self.known_as(&watched.primary).clone(),
            takes_target: is_ours(node),
        })
    }

    /// Checks that all Sentinels name the same primary.
    fn judge_agreement(&self, name: &str, found: &mut Findings) {
        let views = || self.live().flat_map(|(_, facts)| &facts.watched).filter(|watched| watched.name == name);
        let primaries: BTreeSet<&Address> = views().map(|watched| self.known_as(&watched.primary)).collect();
        if primaries.len() < 2 {
            return;
        }
        let list: Vec<String> = primaries.iter().map(|address| address.to_string()).collect();
        let mut text = format!("Sentinels disagree on {name}: {}", list.join(", "));
        // A Sentinel of Redis adopts only a configuration with a higher epoch.
        let epoch = views().map(|watched| watched.epoch).max().unwrap_or(0);
        if epoch > 0 && views().all(|watched| watched.epoch == epoch && !watched.has("failover_in_progress")) {
            text = format!("{text}. They have the same epoch, so that stays. {}", Advice::ResetSentinelEpoch);
        }
        found.add(Degraded, None, text);
    }

    /// Checks that a majority of independent servers can grant a lock. A single missing server is reported as a problem of its own.
    fn judge_majority(&self, nodes: &[Address], found: &mut Findings) {
        for address in nodes {
            let Some(facts) = self.facts_of(address) else { continue };
            if let Some(refusal) = facts.refusal {
                found.add_effect(address, Degraded, address, format!("grants no lock: it {refusal}"));
            } else if let Some(limit) = facts.limit {
                found.add(Degraded, Some(address), limit.problem());
            }
        }
        let takes_writes = |facts: &Facts| facts.refusal.is_none() && facts.limit.is_none();
        let works = |node: &Node| node.live().is_some_and(takes_writes) || node.denies_access();
        let lives = |address: &&Address| self.nodes.get(*address).is_some_and(works);
        let live = nodes.iter().filter(lives).count();
        let majority = nodes.len() / 2 + 1;
        let is_known =
            nodes.iter().all(|address| self.nodes.get(address).is_some_and(|node| node.state != State::Unknown));
        if is_known && live < majority {
            let text = format!("only {live} of {} independent servers answer: no lock is granted", nodes.len());
            found.add(Down, None, text);
        }
    }

    fn judge_cluster(&self, shards: &[Shard], found: &mut Findings) {
        let views = Vec::from_iter(self.views());
        judge_coverage(&views, found);
        for shard in shards.iter().filter(|shard| !shard.slots.is_empty()) {
            self.judge_service(shard, found);
            self.judge_replicas(shard, shards, found);
        }
        judge_members(&views, found);
        judge_differences(&views, found);
        if views.iter().all(|(_, view)| view.moving.is_empty()) {
            let is_current =
                |(node, view): &(&Node, &Cluster)| !self.is_outsider(view) && !found.explains(&node.address);
            judge_owners(&Vec::from_iter(views.into_iter().filter(is_current)), found);
        }
    }

    /// Checks that a shard takes writes.
    fn judge_service(&self, shard: &Shard, found: &mut Findings) {
        let primary = shard.primary.as_ref();
        let node = primary.and_then(|primary| self.nodes.get(primary));
        let is_live = node.is_none_or(|node| node.fault().is_none() || node.denies_access());
        let slots: u32 = shard.slots.iter().map(|range| range.count()).sum();
        let mut stops_writes = |kind: Kind, why: &str| {
            let text = kind.says(format!("{slots} slots take no writes: their owner {why}"));
            match primary {
                Some(primary) => found.add_effect(primary, Down, primary, text),
                None => found.add(Down, None, text),
            }
        };
        if shard.has_failed || !is_live {
            stops_writes(Kind::SlotsFailed, "does not answer");
        } else if primary.is_none() {
            stops_writes(Kind::SlotsFailed, "has not told the other nodes its address. Start it");
        }
        if let Some(refusal) = node.and_then(|node| node.live()?.refusal) {
            stops_writes(Kind::TakesNoWrites, &refusal.to_string());
        }
        if let Some(limit) = node.and_then(|node| node.live()?.limit) {
            found.add(Down, primary, limit.problem());
        }
        if let Some(node) = node.filter(|node| node.live().is_some_and(|facts| facts.holds_writes)) {
            found.add_effect(&node.address, Down, &node.address, Kind::WritesHeld.says(WRITES_HELD));
        }
    }

    /// Checks that a replica could replace the primary of a shard.
    fn judge_replicas(&self, shard: &Shard, shards: &[Shard], found: &mut Findings) {
        let primary = shard.primary.as_ref();
        let live = |address: &&Address| self.nodes.get(*address).is_some_and(Node::may_answer);
        if shard.replicas.is_empty() {
            // A primary that was replaced becomes the missing replica when it returns.
            let mut replaced =
                shards.iter().filter(|other| other.slots.is_empty()).filter_map(|other| other.primary.as_ref());
            match replaced.find(|node| found.explains(node)).zip(primary) {
                Some((node, primary)) => {
                    found.mention(node, Degraded, Kind::NoReplica.says(format!("{primary} {NO_REPLICA}")))
                }
                None => found.add(Degraded, primary, Kind::NoReplica.says(NO_REPLICA)),
            }
        } else if shard.replicas.iter().all(|replica| found.explains(replica)) {
            for replica in &shard.replicas {
                found.mention(replica, Degraded, "its shard has no working replica");
            }
        } else if shard.replicas.iter().filter(live).count() == 0 {
            found.add(Degraded, primary, "no replica of it answers");
        } else if self.lacks_successor(shard) {
            let absent = self
                .nodes
                .keys()
                .find(|node| matches!(found.kind_of(node), Some(CauseKind::Absent | CauseKind::CutOff)));
            let lacks_votes = shard.replicas.iter().any(|replica| self.obstacle_of(replica) == Some("cut_off"));
            match absent {
                Some(absent) if lacks_votes => found.mention(absent, Degraded, "one more failure could stop writes"),
                _ => found.add(
                    Degraded,
                    primary,
                    Kind::CannotTakeOver.says("none of its replicas could take over, so its loss would stop writes"),
                ),
            }
        }
    }
}

/// A tail is the usual result of a failover. A snapshot means that a whole dataset was replaced.
fn judge_set_aside(address: &Address, copy: &recovery::Copy, found: &mut Findings) {
    let kinds = [(copy.tails, "tail", Healthy), (copy.snapshots, "snapshot", Degraded)];
    for (count, kind, verdict) in kinds.into_iter().filter(|(count, ..)| *count > 0) {
        let text = format!(
            "has set aside {count} {kind}{} with writes that its primary lacked. {}",
            if count == 1 { "" } else { "s" },
            Advice::ClearSetAside { directory: copy.directory.clone() }
        );
        found.add(verdict, Some(address), text);
    }
}

/// Checks that each slot has an owner. The views differ in age, so a moving slot may have none in some of them.
fn judge_coverage(views: &[(&Node, &Cluster)], found: &mut Findings) {
    let mut is_owned = vec![false; SLOTS as usize];
    for range in views.iter().flat_map(|(_, view)| &view.members).flat_map(|member| &member.slots) {
        is_owned[usize::from(range.first)..=usize::from(range.last)].fill(true);
    }
    let free = is_owned.iter().filter(|is_owned| !**is_owned).count();
    if free > 0 && !views.is_empty() {
        found.add(Down, None, Kind::ClusterDown.says(format!("{free} slots have no owner")));
    }
}

/// Checks that all nodes name the same owner for each slot.
fn judge_owners(views: &[(&Node, &Cluster)], found: &mut Findings) {
    let mut first: Option<Vec<Option<&str>>> = None;
    for (node, cluster) in views {
        let mut owners = vec![None; SLOTS as usize];
        for member in &cluster.members {
            for range in &member.slots {
                owners[usize::from(range.first)..=usize::from(range.last)].fill(Some(member.id.as_str()));
            }
        }
        let first = first.get_or_insert_with(|| owners.clone());
        let differing = first.iter().zip(&owners).filter(|(one, other)| one != other).count();
        if differing > 0 {
            let text = format!("reports other owners for {differing} slots than the other nodes");
            found.add(Degraded, Some(&node.address), text);
        }
    }
}

/// Finds nodes of another cluster, and those that none of the nodes which they name knows.
fn judge_members(views: &[(&Node, &Cluster)], found: &mut Findings) {
    let by_id: BTreeMap<&str, &Cluster> =
        views.iter().filter_map(|(_, view)| Some((view.myself()?.id.as_str(), *view))).collect();
    let largest = views.iter().map(|(_, view)| *view).max_by_key(|view| (view.is_ok, view.members.len()));
    for (node, view) in views {
        let Some(me) = view.myself() else { continue };
        let others = view.members.iter().filter(|member| member.id != me.id);
        let mut others = others.filter_map(|member| by_id.get(member.id.as_str())).peekable();
        let is_apart =
            largest.is_some_and(|other| other.members.iter().all(|member| view.member(&member.id).is_none()));
        if is_apart || (others.peek().is_some() && others.all(|other| other.member(&me.id).is_none())) {
            let address = &node.address;
            let without_it = views.iter().filter(|(_, other)| other.member(&me.id).is_none());
            let Some((entry, members)) = without_it.max_by_key(|(_, other)| other.members.len()) else { continue };
            let keys = node.live().map_or(0, |facts| facts.load.keys);
            if is_apart && node.live().is_some_and(Facts::has_second_cluster) {
                found.add(Down, Some(address), recovery::plan_of_second_founding(address).to_string());
                continue;
            }
            let is_linked =
                node.live().is_some_and(|facts| matches!(facts.role, Role::Replica { is_linked: true, .. }));
            let follows_member = is_linked && me.primary.as_ref().is_some_and(|id| members.member(id).is_some());
            let node = address.to_string();
            let (verdict, remedy) = if keys == 0 || follows_member {
                let advice = Advice::AddUnknownNode { entry: entry.address.to_string(), node };
                (Degraded, format!("A new host joins by itself once they reach its bus port. {advice}"))
            } else {
                (Down, format!("It may have the only copy of its {keys} keys. {}", Advice::LeadWithKeys { node }))
            };
            found.add(verdict, Some(address), format!("is unknown to the other nodes of its cluster. {remedy}"));
        }
    }
}

/// Finds nodes whose functions, users or important directives differ from those of most nodes.
fn judge_differences(views: &[(&Node, &Cluster)], found: &mut Findings) {
    let mut holders: BTreeMap<&str, BTreeMap<&str, Vec<&Address>>> = BTreeMap::new();
    for (node, view) in views.iter().filter(|(_, view)| !view.is_witness) {
        // Replicas get their functions from their primaries, and new primaries with their first slots.
        let has_slots = view.myself().is_some_and(|me| !me.slots.is_empty());
        for (name, value) in view.common.iter().filter(|(name, _)| has_slots || *name != "functions") {
            holders.entry(name).or_default().entry(value).or_default().push(&node.address);
        }
    }
    for (name, values) in holders {
        let Some((usual, most)) = values.iter().max_by_key(|(_, nodes)| nodes.len()) else { continue };
        let other = most[0];
        for (value, nodes) in values.iter().filter(|(value, _)| value != &usual) {
            let text = match name {
                "functions" => format!("has other functions than {other}. Compare FUNCTION LIST WITHCODE"),
                "users" => format!("has other users or rights than {other}. Compare ACL LIST"),
                _ => format!("has {name} '{value}', but {other} has '{usual}'"),
            };
            for node in nodes {
                found.add(Healthy, Some(node), text.as_str());
            }
        }
    }
}

/// Judges a cluster node's view of the cluster.
fn judge_view(topology: &Topology, address: &Address, cluster: &Cluster, found: &mut Findings) {
    for text in &cluster.warnings {
        found.add(Healthy, Some(address), text.as_str());
    }
    let is_alone = matches!(found.kind_of(address), Some(CauseKind::CutOff | CauseKind::NoMajority));
    for member in &cluster.members {
        let name = member.address.as_ref().map_or_else(|| member.id.clone(), Address::to_string);
        if member.has("fail") && member.address.is_none() {
            // All views name the same node, so that the problem is listed once.
            let first = topology.views().find(|(_, view)| view.member(&member.id).is_some());
            let entry = first.map_or(address, |(node, _)| &node.address).to_string();
            let remedy = match member.slots.is_empty() {
                true => Advice::DeleteReplacedNode { entry, id: member.id.clone() },
                false => Advice::RecoverShard { entry },
            };
            let text = format!("node {name} has failed, and has no address. {remedy}");
            found.add(Degraded, None, text);
        } else if is_alone || member.address.as_ref().is_some_and(|other| found.explains(topology.known_as(other))) {
            continue;
        } else if member.has("fail") {
            found.add(Degraded, member.address.as_ref(), "has failed according to the cluster");
        } else if member.has("fail?") {
            found.add(Degraded, Some(address), format!("does not reach {name}"));
        } else if member.has("noaddr") {
            found.add(Degraded, Some(address), format!("does not know the address of {name}"));
        }
    }
}
