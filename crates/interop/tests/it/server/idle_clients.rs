//! Tests that the directive `timeout` closes only clients that are owed nothing, and that idle clients keep no buffers.

use std::io::Read;

use quorate_client::Client;
use quorate_interop::{Hosts, Server, Talk, await_that};

#[test]
fn a_worker_that_has_been_blocked_for_longer_gets_its_job() {
    let nodes = Hosts::replicated(2, &["--timeout", "1", "--sync-replication", "yes", "--enable-debug-command", "yes"]);
    nodes.connect(1).order("SET ready 1");
    let connect = |number| if number % 2 == 0 { nodes.node(0).connect() } else { nodes.connect(1) };
    let mut workers: Vec<Client> = (0..6).map(connect).collect();
    for (number, worker) in workers.iter_mut().enumerate() {
        worker.send(&format!("BLPOP jobs{number} 0"));
    }
    await_that("all workers are blocked", || nodes.figure(0, "blocked_clients") == 6);
    assert_eq!(nodes[0].connect().hear(), "closed", "a client that connects later is closed as idle");
    for (number, worker) in workers.iter_mut().enumerate() {
        // A sweep is due between this push and the worker's reply.
        let mut producer = nodes.node(0).connect();
        assert_eq!(producer.ask(&format!("DEBUG SLEEP 0.11; RPUSH jobs{number} job")), "OK; 1");
        assert_eq!(worker.hear(), format!("[jobs{number} job]"));
    }
    for worker in &mut workers {
        assert_eq!(worker.hear(), "closed", "it is idle in the end");
    }
}

#[test]
fn a_client_that_reads_a_long_reply_slowly_is_not_idle() {
    const LEN: usize = 64 << 20;
    let server = Server::start(&["--timeout", "1"]);
    assert_eq!(server.connect().ask(&format!("SETRANGE long {} x", LEN - 1)), LEN.to_string());
    let mut reader = server.saying("GET long");
    let mut other = server.connect();
    for _ in 0..16 {
        reader.0.read_exact(&mut vec![0; LEN / 16]).expect("the server keeps the client");
        assert_eq!(other.ask("BLPOP none 0.25"), "nil");
    }
}

#[test]
fn the_empty_buffers_of_a_pool_get_no_client_closed_and_are_given_back() {
    let server = Server::start(&["--maxmemory-clients", "2mb"]);
    let echo = format!("ECHO {}", "x".repeat(30_000));
    let mut pool = Vec::from_iter((0..100).map(|_| server.connect()));
    for client in &mut pool {
        assert_eq!(client.ask(&echo).len(), 30_000);
    }
    assert_eq!(server.figure("evicted_clients"), 0);
    await_that("the buffers are free", || server.figure("mem_clients_normal") < 300_000);
}
