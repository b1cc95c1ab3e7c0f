//! `fix`: finishes interrupted moves of slots, and gives every slot an owner.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use quorate_cluster::{NodeId, Slots};

use crate::cluster_view::{ClusterView, OpenSlot};
use crate::moving;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Repair {
    /// Continue to move the slot from the first node to the second.
    Finish(u16, NodeId, NodeId),
    /// Remove the marks of a move: no key has moved yet, or all keys are at the owner.
    Forget(u16, Vec<NodeId>),
    /// Move stray keys of the slot from the first node back to its owner, the second.
    BringBack(u16, NodeId, NodeId),
    /// Assign slots without an owner to this node.
    Adopt(Slots, NodeId),
}

impl std::fmt::Display for Repair {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Repair::Finish(slot, from, to) => write!(f, "finish moving slot {slot} from {from} to {to}"),
            Repair::Forget(slot, _) => write!(f, "clear the migration state of slot {slot}"),
            Repair::BringBack(slot, from, to) => write!(f, "move stray keys of slot {slot} from {from} back to {to}"),
            Repair::Adopt(slots, to) => write!(f, "assign {} slots without an owner to {to}", slots.len()),
        }
    }
}

/// Finds the repairs that the cluster needs.
///
/// # Errors
/// A node is gone, or a replica has the keys of slots without an owner.
pub(crate) fn plan(cluster: &mut ClusterView) -> Result<Vec<Repair>> {
    let mut repairs = Vec::new();
    for (slot, open) in cluster.open_slots() {
        repairs.push(for_open(cluster, slot, &open)?);
    }
    repairs.extend(adoptions(cluster)?);
    Ok(repairs)
}

fn for_open(cluster: &mut ClusterView, slot: u16, open: &OpenSlot) -> Result<Repair> {
    let owner = cluster.owner(slot).map(|member| member.id());
    let marked: Vec<NodeId> = open.migrating.into_iter().chain(open.importing.iter().copied()).collect();
    if let (Some(from), [to]) = (open.migrating, &open.importing[..]) {
        return Ok(Repair::Finish(slot, from, *to));
    }
    if let (Some(from), Some(to)) = (open.migrating, open.to.filter(|to| cluster.member(*to).is_some()))
        && open.importing.is_empty()
        && count(cluster, to, slot)? > 0
    {
        return Ok(Repair::Finish(slot, from, to));
    }
    for id in &open.importing {
        if let Some(owner) = owner.filter(|owner| owner != id)
            && count(cluster, *id, slot)? > 0
        {
            return Ok(Repair::BringBack(slot, *id, owner));
        }
    }
    Ok(Repair::Forget(slot, marked))
}

fn count(cluster: &mut ClusterView, id: NodeId, slot: u16) -> Result<i64> {
    Ok(cluster.node(id)?.node.count_in_slots(&[slot])?.into_iter().sum())
}

/// New owners for slots without one: the node with the most keys of the slot, otherwise the node with the fewest slots.
///
/// # Errors
/// A node is gone, or a replica has the keys of such slots.
pub(crate) fn adoptions(cluster: &mut ClusterView) -> Result<Vec<Repair>> {
    let uncovered = cluster.uncovered();
    let mut adoptions: BTreeMap<NodeId, Slots> = BTreeMap::new();
    if uncovered.is_empty() {
        return Ok(Vec::new());
    }
    let heir = |lost: &NodeId| cluster.replicas(*lost).next().map(|replica| (*lost, replica.address));
    if let Some((lost, replica)) = cluster.lost().keys().find_map(heir) {
        bail!(
            "{lost} can't be reached, but its replica {replica} has its keys; wait until it takes over, or run quorate \
             cluster recover"
        );
    }
    let mut sizes: BTreeMap<NodeId, usize> = cluster
        .primaries()
        .filter(|member| !member.is_witness)
        .map(|member| (member.id(), member.reported.slots.len()))
        .collect();
    let slots: Vec<u16> = uncovered.iter().collect();
    let mut holders: BTreeMap<u16, (i64, NodeId)> = BTreeMap::new();
    for id in sizes.keys().copied().collect::<Vec<_>>() {
        let counts = cluster.node(id)?.node.count_in_slots(&slots)?;
        for (slot, count) in uncovered.iter().zip(counts) {
            if count > holders.get(&slot).map_or(0, |(most, _)| *most) {
                holders.insert(slot, (count, id));
            }
        }
    }
    // A node fills up its share before the next one begins, so that the slots stay in a few ranges.
    let share = usize::from(quorate_cluster::SLOTS).div_ceil(sizes.len().max(1));
    let mut filling: Option<NodeId> = None;
    for slot in uncovered.iter() {
        let smallest = || sizes.iter().min_by_key(|(_, size)| **size).map(|(id, _)| *id);
        filling = filling.filter(|id| sizes[id] < share).or_else(smallest);
        let Some(owner) = holders.get(&slot).map(|(_, id)| *id).or(filling) else { continue };
        *sizes.entry(owner).or_default() += 1;
        adoptions.entry(owner).or_insert_with(Slots::none).insert(slot);
    }
    Ok(adoptions.into_iter().map(|(owner, slots)| Repair::Adopt(slots, owner)).collect())
}

/// Carries out a repair.
///
/// # Errors
/// A node refuses, or is gone.
pub(crate) fn perform(cluster: &mut ClusterView, repair: &Repair) -> Result<()> {
    match repair {
        Repair::Finish(slot, from, to) => {
            moving::check_databases(cluster, &[*slot], *from, *to)?;
            moving::key_by_key(cluster, *slot, *from, *to)
        }
        Repair::Forget(slot, marked) => {
            for id in marked {
                stable(cluster, *slot, *id)?;
            }
            Ok(())
        }
        Repair::BringBack(slot, from, to) => {
            moving::check_databases(cluster, &[*slot], *from, *to)?;
            let holder = cluster.node(*from)?.address;
            // Without REPLACE, because the owner's value may be newer.
            moving::send_keys(cluster, *slot, *from, *to, &[]).with_context(|| {
                format!(
                    "stray keys of slot {slot} remain at {holder}. If the owner has them too, compare the values, delete the stray \
                     ones with ASKING and DEL, and repeat this command"
                )
            })?;
            stable(cluster, *slot, *to)?;
            stable(cluster, *slot, *from)
        }
        Repair::Adopt(slots, to) => {
            let node = &mut cluster.node(*to)?.node;
            // This node may still list a removed node as their owner.
            // Each change costs the node an fsync, but it refuses the ranges if one slot has no owner.
            if node.say(&format!("CLUSTER DELSLOTSRANGE {}", moving::bounds(slots))).is_err() {
                for slot in slots.iter() {
                    let _ = node.say(&format!("CLUSTER DELSLOTS {slot}"));
                }
            }
            // With a new epoch, this owner wins over any other that a node has heard of. It must come first, or a node could
            // object.
            node.say("CLUSTER BUMPEPOCH")?;
            node.say(&format!("CLUSTER ADDSLOTSRANGE {}", moving::bounds(slots))).map(drop)
        }
    }
}

fn stable(cluster: &mut ClusterView, slot: u16, id: NodeId) -> Result<()> {
    cluster.node(id)?.node.say(&format!("CLUSTER SETSLOT {slot} STABLE")).map(drop)
}
