//! Decides whether a pod that ends will return, and whether the other pods allow it to go now.
//!
//! Kubernetes ends pods without regard to each other. It updates each StatefulSet by itself, begins while another pod is down, and
//! goes on before DNS caches know the last new address. But a pod runs on until its hook returns. So the pods form a queue, in the
//! order of their deletion, and the first one waits until all others have been ready for a while.

use jiff::{SignedDuration, Timestamp};

use crate::pod::{Mode, Options};
use crate::roster::{Component, Member, Roster};

/// A pod that is not ready after this time may never be, and blocks no update any more. `shard` still protects the data.
const HOPELESS_AFTER: SignedDuration = SignedDuration::from_secs(120);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    /// No pod of its kind stays, so none could take over.
    AllStop,
    /// A new pod or a new container gets its name and its volume.
    Returns,
    Leaves,
}

pub(crate) fn fate(roster: &Roster, name: &str, component: Component) -> Fate {
    // The kubelet ends a pod without deleting it: after a failed probe, to evict it, or because its node shuts down.
    if roster.pod(name).is_some_and(|pod| pod.deleted.is_none()) {
        Fate::Returns
    } else if roster.wanted(component).next().is_none() {
        Fate::AllStop
    } else if roster.wanted(component).any(|wanted| wanted == name) {
        Fate::Returns
    } else {
        Fate::Leaves
    }
}

/// The safe assumption while Kubernetes gives no answer. A node that leaves by mistake joins again, but the cluster may miss the vote
/// of one that does not return. The first nodes of the first release can't leave, because the cluster needs that many.
pub(crate) fn fate_without_roster(options: &Options, name: &str) -> Fate {
    let ordinal = name.strip_prefix(&options.release).and_then(|rest| rest.strip_prefix('-')?.parse::<u64>().ok());
    let needed = u64::from(options.shards) * (1 + u64::from(options.replicas));
    let is_needed = options.mode != Mode::Cluster || ordinal.is_some_and(|ordinal| ordinal < needed);
    if is_needed { Fate::Returns } else { Fate::Leaves }
}

/// The event that the pod `name` has to wait for; `None` if its turn has come. The other pods must have been ready for `settle`.
pub(crate) fn obstacle(roster: &Roster, name: &str, now: Timestamp, settle: SignedDuration) -> Option<String> {
    let deleted = roster.pod(name)?.deleted?;
    let is_hopeless = |pod: &Member| !pod.is_ready && now.duration_since(pod.since) >= HOPELESS_AFTER;
    let is_ahead = |pod: &&Member| pod.deleted.is_some_and(|at| (at, &*pod.name) < (deleted, name));
    if let Some(pod) = roster.pods.iter().filter(is_ahead).find(|pod| !is_hopeless(pod)) {
        return Some(format!("{} to end first", pod.name));
    }
    others(roster, name).find_map(|other| match roster.pod(&other) {
        None => Some(format!("{other} to be created")),
        Some(pod) if is_hopeless(pod) => None,
        Some(pod) if !pod.is_ready => Some(format!("{other} to be ready")),
        Some(pod) if now.duration_since(pod.since) < settle => Some(format!("all pods to learn of the new {other}")),
        Some(_) => None,
    })
}

/// Whether another pod has become ready so recently that it may not have its work yet.
pub(crate) fn has_new_pod(roster: &Roster, name: &str, now: Timestamp) -> bool {
    roster.pods.iter().any(|pod| pod.name != name && pod.is_ready && now.duration_since(pod.since) < HOPELESS_AFTER)
}

pub(crate) fn are_others_ready(roster: &Roster, name: &str) -> bool {
    others(roster, name).all(|other| roster.pod(&other).is_some_and(|pod| pod.is_ready))
}

fn others(roster: &Roster, name: &str) -> impl Iterator<Item = String> {
    roster.wanted(Component::Server).chain(roster.wanted(Component::Sentinel)).filter(move |other| other != name)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::roster::StatefulSet;
    use crate::{Command, Line};

    const SETTLE: SignedDuration = SignedDuration::from_secs(35);

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// Sets of two pods that have been ready since the second 0. The pods in `deleted` were told to end at these seconds.
    fn roster(sets: &[&str], deleted: &[(&str, i64)]) -> Roster {
        let component = |name: &str| if name.contains("sentinel") { Component::Sentinel } else { Component::Server };
        let set = |name: &&str| StatefulSet { name: (*name).into(), component: component(name), replicas: 2 };
        let pod = |name: String| {
            let deleted = deleted.iter().find(|(other, _)| *other == name).map(|(_, second)| at(*second));
            Member { component: component(&name), name, ip: None, is_ready: true, since: at(0), deleted, grace: None }
        };
        let names = sets.iter().flat_map(|set| [0, 1].map(|ordinal| format!("{set}-{ordinal}")));
        Roster { sets: sets.iter().map(set).collect(), pods: names.map(pod).collect() }
    }

    #[test]
    fn a_zone_leaves_unless_the_whole_cluster_stops() {
        let mut roster = roster(&["db", "db-b"], &[("db-1", 5), ("db-b-0", 5)]);
        let fates = |roster: &Roster| ["db-0", "db-1", "db-b-0"].map(|name| fate(roster, name, Component::Server));
        assert_eq!(fates(&roster), [Fate::Returns, Fate::Returns, Fate::Returns]);
        roster.sets.pop();
        assert_eq!(fates(&roster), [Fate::Returns, Fate::Returns, Fate::Leaves]);
        roster.sets[0].replicas = 1;
        assert_eq!(fates(&roster), [Fate::Returns, Fate::Leaves, Fate::Leaves]);
        roster.sets[0].replicas = 0;
        assert_eq!(fates(&roster), [Fate::Returns, Fate::AllStop, Fate::AllStop]);
    }

    #[test]
    fn without_an_answer_each_node_leaves_that_the_cluster_can_spare() {
        let fates = |mode: &str| {
            let line = Line::parse_from(["pod", "stop", "server", "--mode", mode, "--release", "db", "--domain", "x"]);
            let Command::Stop(options) = line.command else { unreachable!() };
            ["db-5", "db-6", "db-b-0", "db-2-0"].map(|name| fate_without_roster(&options, name))
        };
        assert_eq!(fates("cluster"), [Fate::Returns, Fate::Leaves, Fate::Leaves, Fate::Leaves]);
        assert_eq!(fates("sentinel"), [Fate::Returns; 4]);
    }

    #[test]
    fn of_pods_that_end_together_exactly_one_goes() {
        for seconds in [[100, 100, 100], [101, 100, 100], [102, 101, 100]] {
            let deleted: Vec<_> = ["db-0", "db-1", "db-sentinel-1"].into_iter().zip(seconds).collect();
            let roster = roster(&["db", "db-sentinel"], &deleted);
            let going: Vec<_> =
                deleted.iter().filter(|(name, _)| obstacle(&roster, name, at(103), SETTLE).is_none()).collect();
            assert!(matches!(going[..], [(_, 100)]), "{going:?}");
        }
    }

    #[test]
    fn a_pod_waits_until_the_last_one_is_back_and_known_but_not_for_ever() {
        let mut roster = roster(&["db", "db-sentinel"], &[("db-0", 100)]);
        let waits = |roster: &Roster, now: i64| obstacle(roster, "db-0", at(now), SETTLE).is_some();
        let mut sentinel = roster.pods.pop().unwrap();
        assert!(waits(&roster, 101));
        sentinel.is_ready = false;
        sentinel.since = at(101);
        roster.pods.push(sentinel);
        assert_eq!([220, 221].map(|now| waits(&roster, now)), [true, false]);
        roster.pods[3].is_ready = true;
        assert_eq!([135, 136].map(|now| waits(&roster, now)), [true, false]);
    }
}
