//! A deployment of any shape, and the faults that it has to survive.

use quorate_interop::contents::Contents;
use quorate_interop::harness::fault::Fault;
use quorate_interop::router::{Directory, Discovery};
use quorate_interop::{Hosts, Server, Talk as _, await_data, dataset};
use quorate_stdx::Rng;

use crate::cluster::{load_function, move_slots};

/// One shard is a server outside of a cluster, which has an append-only file in place of replicas.
pub(super) fn start(shards: usize, replicas: usize) -> Hosts {
    let options = ["--enable-debug-command", "yes", "--network-threads", "1"];
    let timeout = ["--cluster-node-timeout", "3000"];
    let causal = ["--sync-replication", "yes", "--plain-pipeline-order", "causal"];
    match shards {
        1 => Hosts::replicated(0, &[&options[..], &["--appendonly", ["no", "yes"][replicas]]].concat()),
        // Its transactions need a coordinator only if they contend.
        3 if replicas > 0 => Hosts::cluster(shards, replicas, &[&options[..], &timeout, &causal].concat()),
        _ => Hosts::cluster(shards, replicas, &[&options[..], &timeout].concat()),
    }
}

/// The same with keys of every type, a second database, a function and a user.
pub(super) fn filled(shards: usize, replicas: usize) -> Hosts {
    let site = start(shards, replicas);
    let mut client = site.connect(0);
    dataset::fill(&mut client, 100, 1).unwrap();
    load_function(&mut client, "answer", 42);
    client.order("ACL SETUSER app on >password ~app:* +get");
    site
}

/// For clients, which use any client port.
pub(super) fn directory(site: &Hosts) -> Directory {
    Directory::new(Discovery::Nodes, (0..site.len()).map(|host| site.plain_address(host)).collect())
}

pub(super) fn primaries(site: &Hosts) -> Vec<&Server> {
    site.running().filter(|node| node.is_primary()).collect()
}

/// Kills a primary. It returns as a replica if it had one, and otherwise from its files.
pub(super) fn kill_primary(site: &mut Hosts, rng: &mut Rng) {
    let leaders = Vec::from_iter((0..site.len()).filter(|host| site.leads(*host)));
    let victim = leaders[rng.below(leaders.len() as u64) as usize];
    if site.len() == 1 {
        return site.strike(&Fault::Restart(victim));
    }
    let heir = site.running().position(|node| node.info("master_port") == site[victim].port().to_string()).unwrap();
    site.cause(&Fault::Kill(victim));
    // One of two primaries is no majority.
    if leaders.len() == 2 {
        site.node(heir).order("CLUSTER FAILOVER TAKEOVER");
    }
    site.node(heir).await_info("role", "master");
    site.heal(&Fault::Kill(victim));
    site.node(victim).await_link();
}

/// Moves up to 2000 slots from the primary with the most to another one.
pub(super) fn move_some_slots(site: &Hosts, rng: &mut Rng) {
    let mut primaries = primaries(site);
    primaries.sort_by_key(|primary| primary.own_slots().len());
    let (source, others) = primaries.split_last().unwrap();
    let Some(target) = others.get(rng.below(others.len().max(1) as u64) as usize) else { return };
    let slots = source.own_slots();
    let first = slots[0];
    let last = (first..first + 2000).zip(slots).take_while(|(next, slot)| next == slot).last().unwrap().0;
    move_slots(source, first, last, target);
}

fn contents(site: &Hosts) -> Contents {
    let primaries = primaries(site);
    let ask = |index: usize, lines: &[String]| {
        let mut client = primaries[index].begin(&lines.join("; "));
        Ok(lines.iter().map(|_| client.receive().unwrap()).collect())
    };
    Contents::read(primaries.len(), ask).unwrap()
}

/// Waits, because writes may be on their way, and keys may expire between the two reads.
#[track_caller]
pub(super) fn await_equal(original: &Hosts, copy: &Hosts) {
    let mut reported = Ok(());
    await_data("the copy equals the original", || {
        let compared = contents(original).compare(&contents(copy));
        if compared != reported {
            println!("{compared:?}");
        }
        reported = compared;
        reported.is_ok()
    });
}
