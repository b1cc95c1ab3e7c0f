//! Finds the hosts and zones whose loss a deployment would not survive, by removing each in turn.

use std::collections::{BTreeMap, BTreeSet};

use crate::Address;
use crate::cluster::Place;
use crate::groups::{Branch, Group, Shard};
use crate::health::HealthVerdict::{self, Degraded, Healthy};
use crate::kind::{Finding, Kind};
use crate::node::{Node, State, Topology};

type Nodes<'t> = BTreeSet<&'t Address>;

/// The copies of each shard in a store.
const STORE_COPIES: usize = 3;

struct FatalLoss {
    text: String,
    /// The nodes would survive with a host and a zone for each.
    is_of_placement: bool,
}

/// Whether a cluster would keep its data and its service if one more host failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Survival {
    Survives,
    /// It has the reason.
    Fails(String),
    /// Enough nodes would remain, but they have problems.
    Uncertain,
}

impl Topology {
    /// `None` unless the deployment is one cluster.
    pub fn survival(&self) -> Option<Survival> {
        let groups = self.groups();
        let [cluster @ Group::Cluster { .. }] = &groups[..] else { return None };
        let verdict = self.health().verdict;
        if verdict > Degraded {
            return Some(Survival::Fails("it is down or unreachable already".to_owned()));
        }
        Some(match self.first_fatal_loss(cluster) {
            Some(loss) => Survival::Fails(loss.text),
            None if verdict == Healthy => Survival::Survives,
            None => Survival::Uncertain,
        })
    }

    /// Whether the primary of a shard waits for this node. `None` if the primary doesn't tell.
    pub fn is_in_sync_set(&self, shard: &Shard, node: &Address) -> Option<bool> {
        let primary = shard.primary.as_ref()?;
        let members = &self.facts_of(primary)?.sync_set;
        (!members.is_empty()).then(|| node == primary || members.iter().any(|member| self.known_as(member) == node))
    }

    /// Whether there are several nodes, and all are on one host. Each process then counts as a host.
    pub fn is_on_one_host(&self) -> bool {
        self.live().count() > 1 && self.by_host().len() == 1
    }

    /// The danger of a store whose hosts all name the same zone. No operation waits for this to end.
    pub(crate) fn danger_of_only_zone(&self) -> Option<String> {
        let (_, first) = self.live().next()?;
        let zone = first.zone.as_ref()?;
        let is_only_zone = self.nodes.values().all(|node| self.zone_of(node) == Some(zone));
        let is_promised = self.views().any(|(_, view)| view.has_profile) && self.by_host().len() > 1;
        let remedy = "Spread them over three zones. To accept one, remove availability-zone, or set separateBy=machine in the chart";
        (is_only_zone && is_promised).then(|| format!("the loss of zone {zone} would take all nodes. {remedy}"))
    }

    /// The first danger of a group, all of whose nodes answer.
    pub(crate) fn danger(&self, group: &Group) -> Option<(HealthVerdict, Finding)> {
        let FatalLoss { text, is_of_placement } = self.first_fatal_loss(group)?;
        let remedy =
            if is_of_placement { "Spread the nodes over more hosts or zones" } else { "Add a node that votes" };
        let breaks_promise = self.views().any(|(_, view)| view.has_profile);
        let verdict = if is_of_placement || breaks_promise { Degraded } else { Healthy };
        Some((verdict, Kind::Placement.says(format!("{text}. {remedy}"))))
    }

    /// The place of a node that was not asked, as another one reports it.
    pub(crate) fn reported_place(&self, node: &Node) -> Option<&Place> {
        if node.state != State::Unknown {
            return None;
        }
        let members = self.views().flat_map(|(_, view)| &view.members);
        members.filter(|member| member.address.as_ref() == Some(&node.address)).find_map(|it| it.place.as_ref())
    }

    fn zone_of<'t>(&'t self, node: &'t Node) -> Option<&'t String> {
        match node.live() {
            Some(facts) => facts.zone.as_ref(),
            None => self.reported_place(node)?.zone.as_ref(),
        }
    }

    fn down(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|node| node.fault().is_some())
    }

    /// Nodes that are down count as lost, too.
    fn first_fatal_loss(&self, group: &Group) -> Option<FatalLoss> {
        let zone = |node: &Node| Some(format!("zone {}", self.zone_of(node)?));
        // No deployment survives the loss of its only zone or host.
        let shared = [self.by_host(), self.by_place(zone)].into_iter().filter(|places| places.len() > 1).flatten();
        let single = self.by_place(|node| Some(node.address.to_string())).into_iter().map(|place| (place, false));
        single.chain(shared.map(|place| (place, true))).find_map(|((place, mut lost), is_of_placement)| {
            lost.extend(self.down().map(|node| &node.address));
            let result = self.result_of(group, &lost)?;
            Some(FatalLoss { text: format!("the loss of {place} would {result}"), is_of_placement })
        })
    }

    fn by_host(&self) -> BTreeMap<String, Nodes<'_>> {
        self.by_place(|node| {
            let machine = match node.live() {
                Some(facts) => &facts.machine,
                None => &self.reported_place(node)?.machine,
            };
            Some(match machine {
                Some(machine) => format!("machine {machine}"),
                None => format!("host {}", node.address.host),
            })
        })
    }

    fn by_place(&self, place: impl Fn(&Node) -> Option<String>) -> BTreeMap<String, Nodes<'_>> {
        let mut places: BTreeMap<String, Nodes<'_>> = BTreeMap::new();
        for node in self.nodes.values().filter(|node| node.live().is_some() || self.reported_place(node).is_some()) {
            if let Some(place) = place(node) {
                places.entry(place).or_default().insert(&node.address);
            }
        }
        places
    }

    /// The harm that the loss of these nodes does to the group; `None` if it keeps its data and its service.
    fn result_of(&self, group: &Group, lost: &Nodes<'_>) -> Option<String> {
        match group {
            Group::Tree { name, branches, sentinels } => {
                self.result_for_tree(name.as_deref(), branches, sentinels, lost)
            }
            Group::Independent { nodes } => {
                (!keeps(nodes, lost, nodes.len() / 2 + 1)).then(|| "leave no majority that grants locks".to_owned())
            }
            Group::Cluster { shards } => self.result_for_cluster(shards, lost),
        }
    }

    fn result_for_tree(
        &self,
        name: Option<&str>,
        branches: &[Branch],
        sentinels: &[Address],
        lost: &Nodes<'_>,
    ) -> Option<String> {
        let copies = Vec::from_iter(branches.iter().map(|branch| branch.address.clone()));
        // A single server promises nothing.
        if copies.len() < 2 || !lost.contains(&copies[0]) {
            return None;
        }
        if !keeps(&copies, lost, 1) {
            return Some(format!("take all copies of {}", copies[0]));
        }
        let views = sentinels.iter().filter_map(|sentinel| self.facts_of(sentinel)).flat_map(|facts| &facts.watched);
        let quorum = views.filter(|watched| Some(&*watched.name) == name).map(|watched| watched.quorum).min()?;
        let needed = (sentinels.len() / 2 + 1).max(usize::try_from(quorum).unwrap_or(usize::MAX));
        (!keeps(sentinels, lost, needed)).then(|| format!("leave too few Sentinels to replace {}", copies[0]))
    }

    fn result_for_cluster(&self, shards: &[Shard], lost: &Nodes<'_>) -> Option<String> {
        let serving = || shards.iter().filter(|shard| !shard.slots.is_empty());
        for shard in serving() {
            let copies = Vec::from_iter(shard.primary.iter().chain(&shard.replicas).cloned());
            if !keeps(&copies, lost, 1) {
                let slots: u32 = shard.slots.iter().map(|range| range.count()).sum();
                return Some(format!("take all copies of {slots} slots"));
            }
        }
        let mut voters = BTreeSet::from_iter(serving().filter_map(|shard| shard.primary.clone()));
        // A new node votes once it follows a primary, even one without slots.
        let has_work = |address: &Address| shards.iter().any(|shard| shard.replicas.contains(address));
        let always =
            self.views().filter(|(node, view)| view.always_votes && (view.is_witness || has_work(&node.address)));
        voters.extend(always.map(|(node, _)| node.address.clone()));
        let reported = self.nodes.values().filter(|node| self.reported_place(node).is_some_and(|place| place.votes));
        voters.extend(reported.map(|node| node.address.clone()));
        // A node keeps its vote while it is down, also a primary that has lost its slots meanwhile.
        if self.views().any(|(_, view)| view.always_votes) {
            voters.extend(self.down().filter(|node| !was_spare(node)).map(|node| node.address.clone()));
        }
        let voters = Vec::from_iter(voters);
        if !voters.is_empty() && !keeps(&voters, lost, voters.len() / 2 + 1) {
            return Some(format!("leave no majority of the {} voters, so no shard could fail over", voters.len()));
        }
        let needs_two_copies = self.views().any(|(_, view)| view.has_profile);
        for shard in serving().filter(|_| needs_two_copies) {
            let copies = Vec::from_iter(shard.primary.iter().chain(&shard.replicas).cloned());
            if !keeps(&copies, lost, 2) {
                return Some(format!("leave one copy of the shard of {}, whose writes need two", copies[0]));
            }
            // The balancer adds a copy before it removes one. It may remove that one before it has noticed the loss.
            if self.is_balancing() && !keeps(&copies, lost, copies.len() / 2 + 1) {
                return Some(format!("take half of the copies of the shard of {} while these move", copies[0]));
            }
        }
        let is_growing = self.is_balancing() && self.nodes.len() >= STORE_COPIES * (serving().count() + 1);
        if let Some(result) = serving().find_map(|shard| self.result_for_sync_set(shard, lost, is_growing)) {
            return Some(result);
        }
        let is_successor = |replica: &Address| !lost.contains(replica) && self.obstacle_of(replica).is_none();
        let without_successor = serving().filter(|shard| !shard.replicas.iter().any(is_successor));
        let primary = without_successor.filter_map(|shard| shard.primary.as_ref()).find(|it| lost.contains(it))?;
        Some(format!("leave no replica that could take over from {primary}"))
    }

    /// With durable writes, a shard also needs a majority of its own voters. `is_growing` means that a new shard is due.
    fn result_for_sync_set(&self, shard: &Shard, lost: &Nodes<'_>, is_growing: bool) -> Option<String> {
        let primary = shard.primary.as_ref()?;
        let facts = self.facts_of(primary)?;
        let others = facts.sync_set.iter().chain(&facts.sync_witnesses).map(|voter| self.known_as(voter));
        let voters = Vec::from_iter(BTreeSet::from_iter(others.chain([primary]).cloned()));
        let count = voters.len();
        // A member that has left the shard counts until the primary removes it, but no longer votes.
        let members = facts.sync_set.iter().map(|member| self.known_as(member));
        let mut missing = lost.clone();
        missing.extend(members.filter(|member| *member != primary && !shard.replicas.contains(member)));
        // A primary of an earlier release doesn't name its witnesses.
        if count <= 2 {
            return None;
        }
        let majority = count / 2 + 1;
        let result = format!("leave no majority of the {count} voters of the shard of {primary}");
        if !keeps(&voters, &missing, majority) {
            return Some(result);
        }
        // The balancer may give an additional copy to the new shard before it has noticed the loss.
        let may_lose_copy = is_growing && 1 + shard.replicas.len() > STORE_COPIES;
        (may_lose_copy && !keeps(&voters, &missing, majority + 1)).then(|| format!("{result} while its copies move"))
    }

    fn is_balancing(&self) -> bool {
        let mut balances = self.views().filter_map(|(_, view)| view.balance.as_ref());
        balances.any(|balance| matches!(balance.state.as_str(), "changing" | "waiting"))
    }
}

/// Whether a node had no work at its last answer.
fn was_spare(node: &Node) -> bool {
    let Some(view) = node.facts.as_ref().and_then(|facts| facts.cluster.as_ref()) else { return false };
    !view.is_witness && view.myself().is_some_and(|own| own.primary.is_none() && own.slots.is_empty())
}

/// Whether at least `needed` of `nodes` remain.
fn keeps(nodes: &[Address], lost: &Nodes<'_>, needed: usize) -> bool {
    nodes.iter().filter(|node| !lost.contains(node)).count() >= needed
}

#[cfg(test)]
mod tests {
    use crate::question::Question;
    use crate::sample::{at, bulk, node, topology};

    use super::*;

    /// Each shard has the addresses of its nodes, the primary first. `h1:1/a` is in the zone `a`.
    fn cluster(shards: &[&str], info: &str) -> Topology {
        let mut lines = Vec::new();
        let mut all = Vec::new();
        for (index, shard) in shards.iter().enumerate() {
            let first = all.len();
            let primary = shard.split([' ', '/']).next().unwrap();
            let slots = format!("{}-{}", index * 16384 / shards.len(), (index + 1) * 16384 / shards.len() - 1);
            for node in shard.split(' ') {
                let (at, zone) = node.split_once('/').unwrap_or((node, ""));
                let (host, port) = primary.split_once(':').unwrap();
                let (part, role) = match all.len() == first {
                    true => (format!("master - 0 0 1 connected {slots}"), "master".to_owned()),
                    false => (
                        format!("slave {first:040} 0 0 1 connected"),
                        format!("slave master_host:{host} master_port:{port} master_link_status:up"),
                    ),
                };
                lines.push(format!("{:040} {at}@1 {part}", all.len()));
                all.push((at, format!("redis_mode:cluster role:{role} availability_zone:{zone} {info}")));
            }
        }
        topology(all.iter().enumerate().map(|(index, (at, info))| {
            let mut own = lines.clone();
            own[index] = own[index].replace("@1 ", "@1 myself,");
            let answers = [
                (Question::Info, bulk(&info.replace(' ', "\r\n"))),
                (Question::ClusterNodes, bulk(&own.join("\n"))),
                (Question::ClusterInfo, bulk("cluster_state:ok")),
            ];
            node(at, answers)
        }))
    }

    fn judged(shards: &[&str], info: &str) -> (HealthVerdict, String) {
        let health = cluster(shards, info).health();
        let first = health.problems.iter().chain(&health.warnings).next();
        (health.verdict, first.map_or(String::new(), |problem| problem.text.split('.').next().unwrap().to_owned()))
    }

    #[test]
    fn a_cluster_is_healthy_if_it_survives_each_host_and_each_zone() {
        let fine = (Healthy, String::new());
        let bad = |text: &str| (Degraded, text.to_owned());
        assert_eq!(judged(&["a:1 b:2", "b:1 c:2", "c:1 a:2"], ""), fine);
        assert_eq!(judged(&["a:1 a:2", "a:3 a:4", "a:5 a:6"], ""), fine);
        assert_eq!(judged(&["a:1/x b:1/y c:1/z"], "cluster_vote:always"), fine);
        assert_eq!(
            judged(&["a:1 b:2", "b:1 a:2", "c:1 c:2"], ""),
            bad("the loss of host c would take all copies of 5462 slots")
        );
        let no_majority = "would leave no majority of the 3 voters, so no shard could fail over";
        assert_eq!(judged(&["a:1 b:1", "a:2 b:2", "c:1 b:3"], ""), bad(&format!("the loss of host a {no_majority}")));
        assert_eq!(
            judged(&["a:1/x b:1/x c:1/y"], "cluster_vote:always"),
            bad(&format!("the loss of zone x {no_majority}"))
        );
    }

    #[test]
    fn the_nodes_own_attempts_decide_and_a_node_without_a_report_is_fine() {
        for (field, verdict, beginning) in [
            ("", Healthy, ""),
            ("cluster_peer0:ip=c,port=1,bus=up,data=up", Healthy, ""),
            ("cluster_peer0:ip=c,port=1,bus=up,data=untried", Degraded, "has not reached both ports of c:1"),
            ("cluster_peer0:ip=c,port=1,bus=down,data=up", Degraded, "does not reach the bus port of c:1"),
            ("cluster_peer0:ip=c,port=1,bus=up,data=down,error=x", Degraded, "does not reach the data port of c:1: x"),
            ("cluster_takeover_obstacle:forbidden", Degraded, "none of its replicas could take over"),
            ("cluster_takeover_obstacle:too_few_voters", Degraded, "the loss of a:1 would leave no replica"),
        ] {
            let (found, text) = judged(&["a:1 b:1 c:1"], &format!("cluster_vote:always cluster_profile:1 {field}"));
            assert!(found == verdict && text.starts_with(beginning), "{field}: {text}");
        }
    }

    #[test]
    fn with_a_profile_no_host_may_have_two_of_three_copies() {
        let info = "cluster_vote:always cluster_profile:1";
        assert_eq!(judged(&["a:1 b:1 c:1", "b:2 c:2 a:2"], info).0, Healthy);
        assert_eq!(judged(&["a:1 b:1 c:1", "d:1 e:1"], info).0, Degraded);
        let (verdict, text) = judged(&["c:1 a:1 a:2", "b:1 c:2 d:1"], info);
        assert!(verdict == Degraded && text.starts_with("the loss of host a would leave one copy"), "{text}");
    }

    #[test]
    fn the_witnesses_of_a_shard_count_in_their_zones() {
        let verdict = |witnesses: [&str; 2]| {
            let shards = ["a:1/x b:1/y c:1/z", "d:1/x e:1/y f:1/z", "g:1/x h:1/y i:1/z"];
            let mut topology = cluster(&shards, "cluster_vote:always cluster_profile:1");
            let facts = topology.nodes.get_mut(&at("a:1")).unwrap().facts.as_mut().unwrap();
            facts.sync_set = ["a:1", "b:1", "c:1"].map(at).into();
            facts.sync_witnesses = witnesses.map(at).into();
            topology.survival().unwrap()
        };
        assert_eq!(verdict(["d:1", "e:1"]), Survival::Survives);
        let why = "the loss of zone y would leave no majority of the 5 voters of the shard of a:1";
        assert_eq!(verdict(["h:1", "e:1"]), Survival::Fails(why.to_owned()));
    }

    #[test]
    fn a_copy_that_leaves_its_shard_is_no_reserve() {
        let store = |first_shard: &str, second_shard: &str| {
            let mut topology = cluster(&[first_shard, second_shard], "cluster_vote:always cluster_profile:1");
            let facts = topology.nodes.get_mut(&at("a:1")).unwrap().facts.as_mut().unwrap();
            facts.sync_set = ["a:1", "b:1", "c:1", "d:1"].map(at).into();
            facts.sync_witnesses = vec![at("f:1")];
            topology
        };
        let mut before = store("a:1/x b:1/y c:1/z d:1/x", "e:1/x f:1/y g:1/z");
        assert_eq!(before.survival(), Some(Survival::Survives));
        let view = before.nodes.get_mut(&at("e:1")).unwrap().facts.as_mut().unwrap().cluster.as_mut().unwrap();
        let state = "waiting".to_owned();
        view.balance = Some(crate::Balance { state, change: String::new(), next: String::new(), forbidden: vec![] });
        assert!(matches!(before.survival(), Some(Survival::Fails(why)) if why.contains("zone x would take half")));
        let after = store("a:1/x b:1/y c:1/z", "e:1/w f:1/y g:1/z d:1/x");
        assert!(
            matches!(after.survival(), Some(Survival::Fails(why)) if why.contains("zone y would leave no majority"))
        );
    }

    #[test]
    fn a_copy_that_a_new_shard_may_take_is_no_reserve() {
        let survival = |shards: &[&str]| {
            let mut topology = cluster(shards, "cluster_vote:always cluster_profile:1");
            let facts = topology.nodes.get_mut(&at("a:1")).unwrap().facts.as_mut().unwrap();
            facts.sync_set = ["a:1", "b:1", "c:1", "d:1", "e:1"].map(at).into();
            let [state, change, next] = ["waiting", "", ""].map(String::from);
            facts.cluster.as_mut().unwrap().balance = Some(crate::Balance { state, change, next, forbidden: vec![] });
            topology.survival().unwrap()
        };
        let first = "a:1/x b:1/y c:1/z d:1/x e:1/y";
        assert_eq!(survival(&[first, "f:1/x g:1/y h:1/z"]), Survival::Survives);
        let growing = survival(&[first, "f:1/x g:1/y h:1/z i:1/w"]);
        assert!(matches!(growing, Survival::Fails(why) if why.ends_with("shard of a:1 while its copies move")));
    }

    #[test]
    fn a_store_is_healthy_on_one_machine_but_not_on_two_or_in_one_zone() {
        let health = |machines: [&str; 3]| {
            let mut topology = cluster(&["a:1/x b:1/x c:1/x"], "cluster_vote:always cluster_profile:1");
            for (node, machine) in topology.nodes.values_mut().zip(machines) {
                node.facts.as_mut().unwrap().machine = Some(machine.to_owned());
            }
            let problems = topology.health().problems;
            (
                topology.health_of_nodes().verdict,
                Vec::from_iter(problems.into_iter().map(|problem| problem.text)).concat(),
            )
        };
        assert_eq!(health(["m1", "m1", "m1"]), (Healthy, String::new()));
        assert!(matches!(health(["m1", "m2", "m2"]), (Degraded, text) if text.contains("the loss of machine m2")));
        assert!(matches!(health(["m1", "m2", "m3"]), (Healthy, text) if text.contains("the loss of zone x")));
    }

    #[test]
    fn too_few_voters_are_a_warning_unless_there_is_a_profile() {
        assert_eq!(judged(&["a:1 b:1"], "cluster_vote:always\r\ncluster_profile:1").0, Degraded);
        let (verdict, text) = judged(&["a:1 b:1"], "cluster_vote:always");
        assert!(verdict == Healthy && text.starts_with("the loss of a:1 would leave no majority"), "{text}");
    }

    #[test]
    fn a_node_that_is_down_counts_towards_the_next_failure() {
        let without_last = |shard: &str| {
            let mut topology = cluster(&[shard], "cluster_vote:always");
            assert_eq!(topology.survival(), Some(Survival::Survives));
            let down = crate::State::Down { fault: crate::Fault::Other("gone".into()), since: quorate_stdx::UnixMs(0) };
            topology.nodes.values_mut().next_back().unwrap().state = down;
            topology.survival().unwrap()
        };
        assert!(matches!(without_last("a:1 b:1 c:1"), Survival::Fails(why) if why.contains("of the 3 voters")));
        assert!(matches!(without_last("a:1 b:1 c:1 d:1"), Survival::Fails(why) if why.contains("of the 4 voters")));
        assert_eq!(without_last("a:1 b:1 c:1 d:1 e:1"), Survival::Uncertain);
    }

    #[test]
    fn a_node_without_slots_that_finds_the_cluster_down_is_no_outage() {
        let met = "0000000000000000000000000000000000000000 a:1@1 master - 0 0 0 connected";
        let answers = [
            (Question::Info, bulk("redis_mode:cluster\r\nrole:master")),
            (Question::ClusterNodes, bulk(&format!("new d:1@1 myself,master - 0 0 0 connected\n{met}"))),
            (Question::ClusterInfo, bulk("cluster_state:fail")),
        ];
        let joining = node("d:1", answers);
        let mut topology = cluster(&["a:1 b:1 c:1"], "cluster_vote:always");
        topology.nodes.insert(joining.address.clone(), joining);
        assert_eq!(topology.health().verdict, Degraded, "{:?}", topology.health());
    }

    #[test]
    fn a_host_that_was_not_asked_yet_is_no_missing_voter() {
        let mut topology = cluster(&["a:1 b:1 c:1"], "cluster_vote:always\r\ncluster_profile:1");
        let last = topology.nodes.values_mut().next_back().unwrap();
        last.state = crate::State::Unknown;
        last.facts = None;
        let health = topology.health();
        assert!(health.problems.is_empty() && health.warnings.is_empty(), "{health:?}");
    }
}
