//! Runs unchanged libraries through client ports, with producers and workers on different nodes.
//!
//! `QUORATE_LIBRARIES` names the libraries, or is `all`. Without it, three of them run.

use quorate_interop::libraries::{ALL, Rounds};
use quorate_interop::{Hosts, Talk, await_that};

use crate::cluster::move_slots;

const JOBS: usize = 20;

/// Calls `run` for the chosen libraries, or for `usual` if none are chosen. It returns the number of rounds.
fn with_libraries(usual: &[&str], mut run: impl FnMut(&str) -> Option<Result<usize, String>>) {
    let chosen = std::env::var("QUORATE_LIBRARIES").unwrap_or_else(|_| usual.join(","));
    let mut failures = String::new();
    for library in ALL.into_iter().filter(|library| chosen == "all" || chosen.split(',').any(|name| name == *library)) {
        match run(library) {
            Some(Ok(rounds)) => println!("{library}: {} jobs done", rounds * JOBS),
            Some(Err(errors)) => failures += &errors,
            None => {}
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

fn run_once(nodes: &Hosts, gateways: [usize; 2], library: &str) -> Option<Result<usize, String>> {
    assert_eq!(nodes.connect(gateways[0]).ask("FLUSHALL"), "OK");
    Some(Rounds::start(library, gateways.map(|node| nodes.plain_ports[node]), JOBS, false)?.finish())
}

#[test]
fn libraries_work_through_the_replicas_of_a_primary() {
    let nodes = Hosts::replicated(2, &[]);
    with_libraries(&["huey"], |library| run_once(&nodes, [1, 2], library));
}

#[test]
fn libraries_work_through_the_nodes_of_a_cluster() {
    let nodes = Hosts::cluster(3, 0, &[]);
    with_libraries(&["bullmq", "huey", "socket.io"], |library| run_once(&nodes, [0, 1], library));
}

/// Moves half of each shard's slots to the next shard, and then kills each primary. Returns the number of rounds that it has awaited.
fn disturb(nodes: &mut Hosts, rounds: &mut Rounds) -> Result<usize, String> {
    rounds.next_round()?;
    for (source, first) in [(0, 0), (1, 5461), (2, 10922)] {
        move_slots(nodes.node(source), first, first + 2730, nodes.node((source + 1) % 3));
        rounds.next_round()?;
    }
    for victim in 0..3 {
        await_that("the replica has all writes", || nodes.figure(victim, "sync_repl_members") == 2);
        nodes.start(victim);
        await_that("its replica leads", || nodes.node(3 + victim).is_primary());
        rounds.next_round()?;
    }
    Ok(7)
}

/// A queue that pops a job before it records it loses the job if the reply is lost, as on one server. So CI runs a queue that can't.
#[test]
fn with_durable_writes_libraries_finish_every_job_while_slots_move_and_primaries_are_killed() {
    with_libraries(&["bullmq"], |library| {
        let mut nodes = Hosts::cluster(3, 1, &["--sync-replication", "yes", "--cluster-node-timeout", "1000"]);
        let mut rounds = Rounds::start(library, [nodes.plain_ports[3], nodes.plain_ports[4]], JOBS, true)?;
        Some(disturb(&mut nodes, &mut rounds).and_then(|awaited| Ok(awaited + rounds.finish()?)))
    });
}
