//! Decides whether a cluster is still making up for the pod that ended before this one.
//!
//! A pod with a new volume is ready as soon as it can forward requests. It gets the copy and the vote of the lost node only later.

use anyhow::Result;
use quorate_access::Connection;
use quorate_topology::{Cluster, Info};

use crate::pod::Pod;

/// The event that a working node has to wait for. A broken one may end at once, so that an update can repair it.
pub(crate) fn pending(pod: &Pod, own: &mut Connection, has_new_pod: bool) -> Result<Option<&'static str>> {
    let cluster = Cluster::read(&own.call(&["CLUSTER", "NODES"])?, &own.call(&["CLUSTER", "INFO"])?);
    let info = own.info("INFO")?;
    let has_slots = cluster.myself().is_some_and(|node| !node.slots.is_empty());
    let works = cluster.is_ok && (has_slots || info.is_linked());
    if !works {
        return Ok(None);
    }
    let primary = if has_slots { Ok(info) } else { pod.primary_of(&info).and_then(|mut it| it.info("INFO")) };
    // `shard` decides about a replica whose primary does not answer.
    let Ok(primary) = primary else { return Ok(None) };
    let repair = Repair {
        has_new_pod,
        misses_node: cluster.members.iter().any(|node| node.is_suspected() || !node.is_linked),
        wanted_replicas: u64::from(pod.options.replicas),
    };
    Ok(repair.awaited_event(&primary))
}

#[derive(Clone, Copy)]
struct Repair {
    /// Without one, no wait would mend the cluster.
    has_new_pod: bool,
    /// The cluster still counts on a node that doesn't answer.
    misses_node: bool,
    wanted_replicas: u64,
}

impl Repair {
    /// `primary` is the INFO of the primary of this pod's shard.
    fn awaited_event(self, primary: &Info) -> Option<&'static str> {
        let attached = primary.numbered("slave").count() as u64;
        let mut complete = primary.numbered("slave").filter(|(_, it)| it.contains("state=online")).count() as u64;
        // Only a profile makes sure that all replicas can join the sync set.
        if primary.flag("cluster_profile") && primary.get("sync_repl_members").is_some() {
            complete = complete.min(primary.number("sync_repl_members").saturating_sub(1));
        }
        if complete < self.wanted_replicas && (self.has_new_pod || complete < attached) {
            return Some("the other replicas of its shard to have all data");
        }
        (self.misses_node && self.has_new_pod).then_some("the new pod to take the place of the lost node")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn primary(states: &[&str], members: u64) -> Info {
        let mut text = format!("cluster_profile:1\r\nsync_repl_members:{members}\r\n");
        for (index, state) in states.iter().enumerate() {
            text += &format!("slave{index}:ip=h,port=1,state={state}\r\n");
        }
        Info::of(&text)
    }

    #[test]
    fn a_pod_waits_until_the_new_one_has_its_copy_and_its_vote() {
        let repair = Repair { has_new_pod: true, misses_node: false, wanted_replicas: 2 };
        for states in [&["online"][..], &["online", "send_bulk"], &["online", "online"]] {
            assert!(repair.awaited_event(&primary(states, 2)).is_some(), "{states:?}");
        }
        let whole = primary(&["online", "online"], 3);
        assert!(Repair { misses_node: true, ..repair }.awaited_event(&whole).is_some());
        assert_eq!(repair.awaited_event(&whole), None);
    }

    #[test]
    fn an_old_loss_blocks_no_update_but_a_long_copy_does() {
        let repair = Repair { has_new_pod: false, misses_node: true, wanted_replicas: 2 };
        assert_eq!(repair.awaited_event(&primary(&["online"], 2)), None);
        assert!(repair.awaited_event(&primary(&["online", "send_bulk"], 2)).is_some());
    }
}
