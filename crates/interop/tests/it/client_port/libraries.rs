//! Runs unchanged libraries through client ports, with producers and workers on different nodes.
//!
//! `QUORATE_LIBRARIES` names the libraries, or is `all`. Without it, three of them run.

use quorate_interop::libraries::{Rounds, chosen};
use quorate_interop::{Hosts, Talk, tests};

use crate::cluster::move_slots;

const JOBS: usize = 20;

fn run_once(nodes: &Hosts, gateways: [usize; 2], usual: &[&str]) {
    for library in chosen(usual) {
        nodes.connect(gateways[0]).order("FLUSHALL");
        if let Some(rounds) = Rounds::start(&library, gateways.map(|node| nodes.plain_ports[node]), JOBS, false) {
            rounds.finish();
        }
    }
}

tests! {
    libraries_work_through_the_replicas_of_a_primary => run_once(&Hosts::replicated(2, &[]), [1, 2], &["huey"]);
    libraries_work_through_the_nodes_of_a_cluster =>
        run_once(&Hosts::cluster(3, 0, &[]), [0, 1], &["bullmq", "huey", "socket.io"]);
}

/// A queue that pops a job before it records it loses the job if the reply is lost, as on one server. So CI runs a queue that can't.
#[test]
fn with_durable_writes_libraries_finish_every_job_while_slots_move_and_primaries_are_killed() {
    for library in chosen(&["bullmq"]) {
        let mut nodes = Hosts::cluster(3, 1, &["--sync-replication", "yes", "--cluster-node-timeout", "1000"]);
        let ports = [nodes.plain_ports[3], nodes.plain_ports[4]];
        let Some(mut rounds) = Rounds::start(&library, ports, JOBS, true) else { continue };
        rounds.next_round();
        // Half of each shard's slots move to the next shard.
        for (source, first) in [(0, 0), (1, 5461), (2, 10922)] {
            move_slots(nodes.node(source), first, first + 2730, nodes.node((source + 1) % 3));
            rounds.next_round();
        }
        for victim in 0..3 {
            nodes.node(victim).await_info("sync_repl_members", "2");
            nodes.start(victim);
            nodes.node(3 + victim).await_info("role", "master");
            rounds.next_round();
        }
        rounds.finish();
    }
}
