//! A deployment of any shape, and the faults that it has to survive.

use std::ops::Deref;

use quorate_interop::contents::Contents;
use quorate_interop::router::{Directory, Discovery};
use quorate_interop::{Hosts, Make, Server, Talk as _, await_data, await_that, dataset};
use quorate_stdx::Rng;

pub(super) struct Site {
    nodes: Hosts,
    shards: usize,
}

impl Deref for Site {
    type Target = Hosts;

    fn deref(&self) -> &Hosts {
        &self.nodes
    }
}

impl Site {
    /// One shard is a server outside of a cluster, which has an append-only file in place of replicas.
    pub(super) fn start(shards: usize, replicas: usize) -> Site {
        let options = ["--enable-debug-command", "yes", "--network-threads", "1"];
        let timeout = ["--cluster-node-timeout", "3000"];
        let causal = ["--sync-replication", "yes", "--plain-pipeline-order", "causal"];
        let nodes = match shards {
            1 => Hosts::replicated(0, &[&options[..], &["--appendonly", ["no", "yes"][replicas]]].concat()),
            // Its transactions need a coordinator only if they contend.
            3 if replicas > 0 => Hosts::cluster(shards, replicas, &[&options[..], &timeout, &causal].concat()),
            _ => Hosts::cluster(shards, replicas, &[&options[..], &timeout].concat()),
        };
        Site { nodes, shards }
    }

    /// Adds keys of every type, a second database, a function and a user.
    pub(super) fn filled(self) -> Site {
        let mut client = self.connect(0);
        dataset::fill(&mut client, 100, 1).unwrap();
        let library = "#!lua name=answers\nredis.register_function('answer', function() return 42 end)";
        assert_eq!(client.ask_words(&["FUNCTION", "LOAD", library]), "answers");
        client.order("ACL SETUSER app on >password ~app:* +get");
        self
    }

    /// The address that an operator would name.
    pub(super) fn address(&self) -> String {
        self.plain_address(0).to_string()
    }

    /// For clients, which use any client port.
    pub(super) fn directory(&self) -> Directory {
        Directory::new(Discovery::Nodes, (0..self.plain_ports.len()).map(|index| self.plain_address(index)).collect())
    }

    pub(super) fn primaries(&self) -> Vec<&Server> {
        self.running().filter(|node| node.is_primary()).collect()
    }

    pub(super) fn contents(&self) -> Contents {
        contents(&self.primaries())
    }

    /// Kills a primary. It returns as a replica if it had one, and otherwise from its files.
    pub(super) fn kill_primary(&mut self, rng: &mut Rng) {
        let port = self.primaries()[rng.below(self.shards as u64) as usize].port();
        let index = self.running().position(|node| node.port() == port).unwrap();
        if self.shards == 1 {
            return self.nodes.start(index);
        }
        let heir = self.running().position(|node| node.info("master_port") == port.to_string()).unwrap();
        self.nodes[index].kill();
        // One of two primaries is no majority.
        if self.shards == 2 {
            self.node(heir).order("CLUSTER FAILOVER TAKEOVER");
        }
        await_that("the replica leads", || self.node(heir).is_primary());
        self.nodes.start(index);
        self.node(index).await_link();
    }

    /// Replaces a single server by an empty one.
    pub(super) fn restart_with_databases(&mut self, count: usize) {
        self.nodes[0].restart_as(Make::Ours, &["--databases", &count.to_string()]);
    }

    /// Moves up to 2000 slots from the primary with the most to another one.
    pub(super) fn move_slots(&self, rng: &mut Rng) {
        let mut primaries = self.primaries();
        primaries.sort_by_key(|primary| primary.own_slots().len());
        let (source, others) = primaries.split_last().unwrap();
        let Some(target) = others.get(rng.below(others.len().max(1) as u64) as usize) else { return };
        let slots = source.own_slots();
        let first = slots[0];
        let last = (first..first + 2000).zip(slots).take_while(|(next, slot)| next == slot).last().unwrap().0;
        let order = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {first} {last} NODE {}", target.id());
        await_that("the slots have moved", || {
            source.ask(&order);
            target.own_slots().contains(&last) && !source.own_slots().contains(&last)
        });
    }
}

pub(super) fn contents(primaries: &[&Server]) -> Contents {
    let ask = |index: usize, lines: &[String]| {
        let mut client = primaries[index].begin(&lines.join("; "));
        Ok(lines.iter().map(|_| client.receive().unwrap()).collect())
    };
    Contents::read(primaries.len(), ask).unwrap()
}

/// Waits, because writes may be on their way, and keys may expire between the two reads.
#[track_caller]
pub(super) fn await_equal(original: impl Fn() -> Contents, copy: &Site) {
    let mut reported = Ok(());
    await_data("the copy equals the original", || {
        let compared = original().compare(&copy.contents());
        if compared != reported {
            println!("{compared:?}");
        }
        reported = compared;
        reported.is_ok()
    });
}
