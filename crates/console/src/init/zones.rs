//! The zones of the hosts, which the operator names as `HOST=ZONE`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};

use super::FEWEST_HOSTS;
use super::host::Host;

/// The zone of each host that has one, by the host's name.
pub(super) type Zones = BTreeMap<String, String>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Placed {
    pub(super) host: Host,
    zone: Option<String>,
}

impl Placed {
    pub(super) fn parse(text: &str) -> Result<Placed, String> {
        let Some((host, zone)) = text.split_once('=') else {
            return Ok(Placed { host: Host::parse(text)?, zone: None });
        };
        if !is_zone(zone) {
            return Err("expected HOST=ZONE, with letters, digits, '.', '_' and '-' in the zone".to_owned());
        }
        Ok(Placed { host: Host::parse(host)?, zone: Some(zone.to_owned()) })
    }
}

pub(super) fn is_zone(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|letter| letter.is_alphanumeric() || "._-".contains(letter))
}

/// Adds the zones of new hosts. Once a host has one, each new host needs one.
pub(super) fn add(zones: &mut Zones, new: &[Placed]) -> Result<()> {
    for Placed { host, zone } in new {
        let Some(zone) = zone else { continue };
        if let Some(other) = zones.values().find(|other| *other != zone && other.eq_ignore_ascii_case(zone)) {
            bail!("the zones {other} and {zone} differ only in their case; spell each zone in one way");
        }
        zones.insert(host.name().to_owned(), zone.clone());
    }
    if let Some(example) = zones.values().next()
        && let Some(Placed { host, .. }) = new.iter().find(|placed| placed.zone.is_none())
    {
        bail!("{0} has no zone, but other hosts have; name it as {0}=ZONE, such as {0}={example}", host.name());
    }
    Ok(())
}

/// A sentence for the operator, unless the zones are known, and any one of them may fail.
pub(super) fn warning(zones: &Zones, hosts: &[Host]) -> Option<String> {
    if hosts.iter().all(Host::is_loopback) && zones.is_empty() {
        return None;
    }
    let of_hosts = Vec::from_iter(hosts.iter().filter_map(|host| zones.get(host.name())));
    if of_hosts.is_empty() {
        return Some(
            "no host has a zone, so all copies of a shard may lie in one. Name each host as HOST=ZONE".to_owned(),
        );
    }
    if let Some(host) = hosts.iter().find(|host| !zones.contains_key(host.name())) {
        return Some(format!(
            "earlier hosts such as {} got no zone; check that each has availability-zone",
            host.name()
        ));
    }
    let share = |zone: &String| of_hosts.iter().filter(|other| **other == zone).count();
    let largest = of_hosts.iter().copied().max_by_key(|zone| share(zone))?;
    // A zone may have one of the three copies of each shard. Further hosts are spares.
    let shard_count = (hosts.len() / FEWEST_HOSTS).max(1);
    let usable_count: usize = BTreeSet::from_iter(&of_hosts).into_iter().map(|zone| share(zone).min(shard_count)).sum();
    let is_crowded = share(largest) * 2 >= hosts.len() || usable_count < shard_count * FEWEST_HOSTS;
    is_crowded.then(|| {
        format!("{} of {} hosts are in the zone {largest}, so its loss may stop the store", share(largest), hosts.len())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_comes_unless_each_shard_can_have_three_zones() {
        for (letters, is_fine) in [
            ("abc", true),
            ("aab", false),
            ("aabc", false),
            ("aaabbbccc", true),
            ("aaaabbbcc", false),
            ("aaaabbbccc", true),
        ] {
            let placed =
                letters.chars().enumerate().map(|(number, zone)| Placed::parse(&format!("db{number}={zone}")).unwrap());
            let placed = Vec::from_iter(placed);
            let mut zones = Zones::new();
            add(&mut zones, &placed).unwrap();
            let hosts = Vec::from_iter(placed.into_iter().map(|placed| placed.host));
            assert_eq!(warning(&zones, &hosts).is_none(), is_fine, "{letters}");
        }
    }
}
