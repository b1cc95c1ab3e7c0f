//! Tests that a client of a living gateway gets the true reply of each request, although the primary dies before it answers.

use quorate_interop::{Hosts, Talk, assert_begins, await_that};

use super::begin;

/// No reply leaves the primary while one replica hangs.
const OPTIONS: [&str; 6] = ["--sync-replication", "yes", "--min-sync-replicas", "2", "--plain-wait-limit", "50000"];

fn shard() -> Hosts {
    let nodes = Hosts::replicated(2, &OPTIONS);
    await_that("all are in the sync set", || nodes.figure(0, "sync_repl_members") == 3);
    nodes.connect(1).order("SET ready 1");
    nodes
}

/// Waits until the gateway has applied a write that is not committed.
fn await_copy(nodes: &Hosts, request: &str, reply: &str) {
    let mut talk = nodes.node(1).connect();
    talk.order("CLIENT SYNC-REPLICATION OFF");
    await_that(request, || talk.ask(request) == reply);
}

/// The primary crashes, and returns without its data.
fn fail_over(nodes: &mut Hosts) {
    nodes.start(0);
    nodes.signal(2, "CONT");
    nodes.node(1).order("REPLICAOF NO ONE");
    for node in [0, 2] {
        // A member may have found the new primary by itself, which the reply then says.
        assert_begins(&nodes.node(node).ask(&format!("REPLICAOF 127.0.0.1 {}", nodes.node(1).port())), "OK");
    }
}

#[test]
fn requests_that_have_run_get_their_true_replies_and_do_not_run_again() {
    let mut nodes = shard();
    let [mut pipeline, mut transaction, mut script, mut worker, mut producer] = [(); 5].map(|()| nodes.connect(1));
    worker.send("BLPOP jobs 0");
    await_that("the worker waits", || nodes.figure(0, "blocked_clients") == 1);
    assert_eq!(transaction.ask("MULTI; INCR t; SELECT 3; INCRBY t 5"), "OK; QUEUED; QUEUED; QUEUED");
    nodes.signal(2, "STOP");
    pipeline.send("GET n; INCR n; GET n; INCR n; GET n");
    transaction.send("EXEC");
    script.send("EVAL redis.call('incr',KEYS[1])return{err='late'} 1 s");
    producer.send("RPUSH jobs first second");
    await_copy(&nodes, "MGET n t s; LRANGE jobs 0 -1", "[2 1 1]; [second]");
    fail_over(&mut nodes);

    assert_eq!([(); 5].map(|()| pipeline.hear()), ["nil", "1", "1", "2", "2"]);
    assert_eq!([transaction.hear(), transaction.ask("GET t")], ["[1 OK 5]", "5"]);
    assert!(script.hear().contains("late"));
    assert_eq!([producer.hear(), worker.hear()], ["2", "[jobs first]"]);
    assert_eq!(pipeline.ask("MGET n t s; LRANGE jobs 0 -1"), "[2 1 1]; [second]");
    assert_eq!(["plain_recovered_outcomes", "plain_unknown_outcomes"].map(|name| nodes.figure(1, name)), [5, 0]);
}

#[test]
fn requests_that_have_not_run_go_to_the_next_primary() {
    let mut nodes = shard();
    let [mut writer, mut watcher] = [(); 2].map(|()| nodes.connect(2));
    let mut worker = begin(&nodes, 2, "BLPOP jobs 0");
    let mut reader = begin(&nodes, 2, "XREAD BLOCK 0 STREAMS news $");
    await_that("both wait", || nodes.figure(0, "blocked_clients") == 2);
    assert_eq!(watcher.ask("WATCH w; MULTI; INCR w"), "OK; OK; QUEUED");
    nodes.node(0).order("CLIENT PAUSE 60000 WRITE");
    writer.send("INCR n");
    watcher.send("EXEC");
    await_that("the primary has all requests", || nodes.figure(0, "blocked_clients") == 4);
    fail_over(&mut nodes);

    assert_eq!([writer.hear(), watcher.hear()], ["1", "[1]"]);
    assert_eq!(writer.ask("XADD news 1-1 f v"), "1-1");
    assert_eq!(writer.ask("RPUSH jobs one; MGET n w"), "1; [1 1]");
    assert_eq!([worker.hear(), reader.hear()], ["[jobs one]", "[[news [[1-1 [f v]]]]]"]);
}

#[test]
fn a_reply_that_no_receipt_holds_closes_its_client() {
    let mut nodes = shard();
    let mut talk = nodes.connect(1);
    assert_eq!(talk.ask("SETRANGE large 2000000 x"), "2000001");
    nodes.signal(2, "STOP");
    talk.send("GETDEL large");
    await_copy(&nodes, "EXISTS large", "0");
    fail_over(&mut nodes);
    assert_eq!((talk.hear(), nodes.figure(1, "plain_unknown_outcomes")), ("closed".into(), 1));
}

#[test]
fn long_replies_behind_the_last_write_leave_its_outcome_known() {
    let mut nodes = shard();
    let mut talk = nodes.connect(1);
    talk.order(&format!("SET large {}", "x".repeat(20_000)));
    nodes.signal(2, "STOP");
    talk.send("PFADD seen one; GET large; PFCOUNT seen");
    await_copy(&nodes, "EXISTS seen", "1");
    fail_over(&mut nodes);
    assert_eq!([talk.hear(), talk.hear().len().to_string(), talk.hear()], ["1", "20000", "1"]);
}

#[test]
fn a_silent_gateway_takes_no_job_and_its_worker_goes_on_when_it_wakes() {
    let nodes = Hosts::replicated(1, &[]);
    let mut worker = begin(&nodes, 1, "BLPOP jobs 0");
    await_that("the worker waits", || nodes.figure(0, "blocked_clients") == 1);
    nodes.signal(1, "STOP");
    await_that("its request has ended", || nodes.figure(0, "blocked_clients") == 0);
    assert_eq!(nodes.connect(0).ask("RPUSH jobs one; LLEN jobs"), "1; 1");
    nodes.signal(1, "CONT");
    assert_eq!(worker.hear(), "[jobs one]");
}

#[test]
fn a_gateway_that_wakes_sends_no_write_that_its_client_has_given_up() {
    let nodes = Hosts::replicated(1, &[]);
    let [mut talk, mut operator] = [(); 2].map(|()| nodes.connect(1));
    talk.order("SET order new");
    operator.order("ACL SETUSER guest off");
    nodes.signal(1, "STOP");
    talk.send("GET order; SET order paid");
    operator.send("ACL SETUSER guest on");
    assert_eq!(talk.hear_within(std::time::Duration::from_secs(2)), None);
    drop([talk, operator]);
    nodes.connect(0).order("SET order shipped");
    nodes.signal(1, "CONT");
    await_that("the client is gone", || nodes.figure(1, "plain_clients") == 0);
    assert_eq!(nodes.connect(0).ask("GET order"), "shipped");
    assert!(nodes.node(1).ask("ACL LIST").contains("user guest off"));
}

#[test]
fn requests_that_wait_for_a_dead_shard_do_not_run_after_their_client_has_left() {
    let mut nodes = Hosts::cluster(2, 0, &["--plain-wait-limit", "50000"]);
    let pipelines =
        ["MSET a old b old", "MGET a b; SET b old", "DBSIZE; SET b old", "MULTI; SET a old; SET b old; EXEC"];
    nodes.connect(0).order("MSET a first b first");
    nodes.signal(1, "STOP");
    let mut clients = pipelines.map(|pipeline| begin(&nodes, 0, pipeline));
    assert_eq!(clients[0].hear_within(std::time::Duration::from_millis(1500)), None);
    drop(clients);
    nodes.connect(0).order("SET b new");
    nodes.start(1);
    await_that("the clients are gone", || nodes.figure(0, "plain_clients") == 0);
    assert_eq!(nodes.connect(0).ask("GET b"), "new");
}
