//! Finds the causes in the hosts: processors, swap, disks, and the network between them.

use std::collections::{BTreeMap, BTreeSet};

use quorate_topology::{Address, Info, Topology, part};

use super::cause::{Cause, Kind, percent, time};
use super::examination::{Examination, figure};
use crate::text::bytes;

/// The share of the time from which a CPU limit counts, in percent.
const THROTTLED: u64 = 10;
/// The kernel also moves pages of an idle process to swap that it never needs again. So only this share counts, in percent.
const SWAPPED: u64 = 5;
/// The fields with round trips, and the microseconds from which each is slow. The zones of one region are about 2 ms apart. The bus
/// also sees a slow proxy between the hosts, but its answers wait for a processor.
const SLOW_ROUND_TRIPS: [(&str, u64); 3] = [("data_path", 4000), ("replica_path", 4000), ("bus_path", 20_000)];
/// Fewer packets are sent again without any loss, when a receiver is late.
const FEWEST_RESENT: u64 = 3;

pub(super) fn causes(topology: &Topology, servers: &[Examination]) -> Vec<Cause> {
    let mut causes = Vec::from_iter(servers.iter().filter_map(processor));
    // A process that waits for a processor also answers pings late.
    let is_prompt = |server: &&Examination| causes.iter().all(|cause| cause.node != server.address);
    let prompt = Vec::from_iter(servers.iter().filter(is_prompt));
    causes.extend(network(topology, &prompt));
    causes.extend(servers.iter().filter_map(swap));
    causes.extend(servers.iter().filter_map(|server| disk(topology, server)));
    causes
}

fn processor(server: &Examination) -> Option<Cause> {
    let period = server.period.as_micros() as u64;
    let throttled = percent(server.grown("cpu_throttled_usec"), period);
    if throttled >= THROTTLED {
        let text = format!("its CPU is throttled: a limit stops the server for {throttled} % of the time");
        return Some(Kind::Throttled.at(
            &server.address,
            text,
            "Raise the CPU limit of its container, or CPUQuota of its unit",
        ));
    }
    let waiting = server.grown("network_threads_waiting_usec");
    let times = waiting / server.grown("network_threads_running_usec").max(1);
    if waiting < period / 2 || times < 3 {
        return None;
    }
    let text = format!("its host is busy: the server waits {times} times as long for a CPU as it runs");
    Some(Kind::BusyHost.at(&server.address, text, "Move other processes away, or add cores"))
}

fn swap(server: &Examination) -> Option<Cause> {
    let swapped = server.after.number("swapped_bytes");
    let text = format!("{} of its memory are in swap", bytes(swapped));
    let advice = "Lower maxmemory or add memory, and switch swap off";
    (percent(swapped, server.after.number("used_memory")) >= SWAPPED)
        .then(|| Kind::Swap.at(&server.address, text, advice))
}

fn disk(topology: &Topology, server: &Examination) -> Option<Cause> {
    let at = |text: &str, advice| Some(Kind::Disk.at(&server.address, text.to_owned(), advice));
    if server.after.get("disk_status").is_some_and(|status| status != "ok") {
        return at("its disk hangs", "Repair the disk, or move this server to another one");
    }
    if server.after.flag("disk_full") {
        return at("its disk is full", "Free space, or enlarge the disk");
    }
    if server.grown("aof_delayed_fsync") > 0 {
        return at("its disk is slow: an fsync takes seconds", "Check the volume's limits and its other users");
    }
    let text = topology.slow_disk(&server.address)?;
    let (finding, advice) = text.rsplit_once(". ")?;
    at(finding, advice)
}

/// The values of the fields such as `bus_path0`, by the node at the other end.
fn paths<'i>(topology: &Topology, info: &'i Info, prefix: &'i str) -> BTreeMap<Address, &'i str> {
    let address = |value| Address::of(part(value, "ip")?, part(value, "port")?);
    info.numbered(prefix).filter_map(|(_, value)| Some((topology.known_as(&address(value)?).clone(), value))).collect()
}

/// The shorter of the two that both ends have measured.
fn round_trips(topology: &Topology, servers: &[&Examination], prefix: &str) -> BTreeMap<BTreeSet<Address>, u64> {
    let mut all = BTreeMap::new();
    for server in servers {
        for (other, path) in paths(topology, &server.after, prefix) {
            let least = all.entry(BTreeSet::from([server.address.clone(), other])).or_insert(u64::MAX);
            *least = figure(path, "round_trip_usec").min(*least);
        }
    }
    all
}

/// The flaw of the path between each two servers that has one.
fn flaws(topology: &Topology, servers: &[&Examination]) -> BTreeMap<BTreeSet<Address>, String> {
    let mut flaws = BTreeMap::new();

    for server in servers {
        let ends = |other: Address| BTreeSet::from([server.address.clone(), other]);

        let before = paths(topology, &server.before, "replica_path");
        for (other, path) in paths(topology, &server.after, "replica_path") {
            let grown = |name| figure(path, name).saturating_sub(figure(before.get(&other).unwrap_or(&""), name));
            let loss = percent(grown("resent"), grown("sent"));
            if loss > 0 && grown("resent") >= FEWEST_RESENT {
                flaws.insert(ends(other), format!("loses packets: {loss} % are sent again"));
            }
        }
    }
    for (prefix, limit) in SLOW_ROUND_TRIPS {
        for (ends, micros) in round_trips(topology, servers, prefix).into_iter().filter(|(_, micros)| *micros >= limit)
        {
            flaws.entry(ends).or_insert(format!("is slow: a round trip takes {}", time(micros)));
        }
    }
    flaws.retain(|ends, _| ends.iter().all(|end| servers.iter().any(|server| server.address == *end)));
    flaws
}

/// All bad paths of one host are one cause.
fn network(topology: &Topology, servers: &[&Examination]) -> Vec<Cause> {
    let mut flaws = Vec::from_iter(flaws(topology, servers));
    let mut causes = Vec::new();
    loop {
        let count = |node: &Address| flaws.iter().filter(|(ends, _)| ends.contains(node)).count();
        let worst = servers.iter().max_by_key(|server| (count(&server.address), !server.after.is_primary()));
        let Some(node) = worst.map(|server| &server.address) else { return causes };
        let own = Vec::from_iter(flaws.extract_if(.., |(ends, _)| ends.contains(node)));
        let Some((_, flaw)) = own.first() else { return causes };
        let others = own.iter().flat_map(|(ends, _)| ends).filter(|end| *end != node).map(Address::to_string);
        let text = format!("the network between it and {} {flaw}", Vec::from_iter(others).join(", "));
        causes.push(Kind::Network.at(node, text, "Check that path with ping or mtr, and keep the hosts in one region"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kinds(fields: &str) -> Vec<Kind> {
        let servers = [Examination::sample("a:1", fields), Examination::sample("b:1", "")];
        causes(&Topology::default(), &servers).iter().map(|cause| cause.kind).collect()
    }

    #[test]
    fn swap_and_a_busy_host_count_only_above_the_usual() {
        assert_eq!(kinds("used_memory:1000 swapped_bytes:300"), [Kind::Swap]);
        assert_eq!(kinds("used_memory:1000 swapped_bytes:10"), []);
        assert_eq!(kinds("network_threads_waiting_usec:800000 network_threads_running_usec:100000"), [Kind::BusyHost]);
        assert_eq!(kinds("network_threads_waiting_usec:800000 network_threads_running_usec:900000"), []);
    }

    #[test]
    fn waits_for_a_processor_are_not_blamed_on_the_network() {
        let path = "bus_path0:ip=b,port=1,round_trip_usec=90000";
        assert_eq!(kinds(path), [Kind::Network]);
        assert_eq!(kinds(&format!("{path} network_threads_waiting_usec:900000")), [Kind::BusyHost]);
        assert_eq!(kinds(&format!("{path} cpu_throttled_usec:900000")), [Kind::Throttled]);
    }
}
