//! Tests the manual failover of a cluster. The replica takes over when it has exactly the data of its primary. So no
//! request may add to the replication stream while writes are held.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_client::{Client, Reply};
use quorate_interop::{Make, Nodes, Server, TIMEOUT, Talk, await_that, free_port};

fn takes_writes(server: &Server) -> bool {
    let client = Client::connect(server.address(), Duration::from_millis(200));
    client.unwrap().call(&["SET", "probe", "1"]).is_ok()
}

#[test]
fn the_stream_stands_still_while_writes_are_held() {
    let cluster = Nodes::form(1, 1, &["--repl-ping-replica-period", "1"]);
    let (primary, replica) = (cluster.node(0), cluster.node(1));
    // A paused replica reads the stream but applies nothing, so it can't catch up.
    assert_eq!(replica.ask("CLIENT PAUSE 60000 WRITE"), "OK");
    let mut writer = primary.connect();
    assert_eq!(writer.ask("SET short 1 PX 2500"), "OK");
    assert_eq!(writer.ask("HSET hash field 1"), "1");
    assert_eq!(
        writer.call(&["HPEXPIRE", "hash", "2000", "FIELDS", "1", "field"]).unwrap(),
        Reply::Array(vec![Reply::Int(1)])
    );
    assert_eq!(replica.ask("CLUSTER FAILOVER"), "OK");
    await_that("writes are held", || !takes_writes(primary));

    let offset = primary.info("master_repl_offset");
    assert_eq!(writer.ask("WAIT 1 100"), "0");
    for request in
        ["PUBLISH channel text", "SPUBLISH channel text", "SCRIPT LOAD return(1)", "EVAL return(1) 0", "DEL short"]
    {
        // The request may have to wait, but only the stream matters here.
        let words: Vec<&str> = request.split(' ').collect();
        let _ = Client::connect(primary.address(), Duration::from_millis(50)).unwrap().call(&words);
    }
    // Expired keys, expired fields and PINGs must not enter the stream either.
    await_that("the key has expired", || primary.connect().call(&["GET", "short"]).unwrap() == Reply::Null);
    assert_eq!(primary.ask("HLEN hash"), "0");
    assert!(!takes_writes(primary), "the primary holds no writes, so this test shows nothing");
    assert_eq!(primary.info("master_repl_offset"), offset);

    assert_eq!(replica.ask("CLIENT UNPAUSE"), "OK");
    await_that("the replica leads", || replica.info("role") == "master");
    await_that("the old primary follows", || primary.is_linked());
}

#[test]
fn nothing_is_evicted_while_writes_are_held() {
    let cluster = Nodes::form(1, 1, &[]);
    let (primary, replica) = (cluster.node(0), cluster.node(1));
    let (mut writer, value) = (primary.connect(), "x".repeat(10_000));
    for key in 0..100 {
        assert_eq!(writer.ask(&format!("SET key:{key} {value}")), "OK");
    }
    assert_eq!(replica.ask("CLIENT PAUSE 60000 WRITE"), "OK");
    assert_eq!(writer.ask("SET last 1"), "OK");
    assert_eq!(replica.ask("CLUSTER FAILOVER"), "OK");
    await_that("writes are held", || !takes_writes(primary));

    let offset = primary.info("master_repl_offset");
    assert_eq!(writer.ask("CONFIG SET maxmemory-policy allkeys-lru maxmemory 1"), "OK");
    for key in 0..100 {
        writer.ask(&format!("EXISTS key:{key}"));
    }
    assert_eq!(writer.ask("CONFIG SET maxmemory 0"), "OK");
    assert_eq!(primary.info("master_repl_offset"), offset);
    assert!(!takes_writes(primary), "the primary holds no writes, so this test shows nothing");
    assert_eq!(replica.ask("CLIENT UNPAUSE"), "OK");
    await_that("the replica leads", || replica.info("role") == "master");
    assert_eq!(replica.ask("EXISTS key:0"), "1");
}

/// Our primary with all slots, and a real replica; `None` if Redis is not installed.
fn pair() -> Option<(Server, Server)> {
    let buses = [free_port().to_string(), free_port().to_string()];
    let options = |bus| ["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0", "--cluster-port", bus];
    let ours = Server::start(&options(&buses[0]));
    let real = Server::of(Make::Redis, &options(&buses[1]))?;
    let (mut first, mut second) = (ours.connect(), real.connect());
    assert_eq!(first.ask("CLUSTER ADDSLOTSRANGE 0 16383"), "OK");
    assert_eq!(first.ask(&format!("CLUSTER MEET 127.0.0.1 {} {}", real.port(), buses[1])), "OK");
    let id = first.ask("CLUSTER MYID");
    await_that("the replica knows its primary", || second.ask(&format!("CLUSTER REPLICATE {id}")) == "OK");
    real.await_link();
    // The primary ignores the wish for a failover before it knows its replica.
    await_that(
        "the primary knows its replica",
        || matches!(first.call(&["CLUSTER", "REPLICAS", &id]), Ok(Reply::Array(known)) if known.len() == 1),
    );
    await_that("the cluster works", || {
        [&ours, &real].iter().all(|node| node.ask("CLUSTER INFO").contains("cluster_state:ok"))
    });
    Some((ours, real))
}

/// The large writes make the replica lag, so that WAIT has to wait.
fn wait_on_and_on(node: &Server, key: usize, stop: &AtomicBool) {
    let Ok(mut client) = Client::connect(node.address(), TIMEOUT) else { return };
    let (key, value) = (format!("key:{key}"), "x".repeat(200_000));
    while !stop.load(Ordering::Relaxed) {
        let written = client.call(&["SET", &key, &value]);
        let waited = client.call(&["WAIT", "1", "20"]);
        if written.is_err() || waited.is_err() {
            return;
        }
    }
}

/// The threads must end even if a round fails, because the scope waits for them.
struct Round<'a>(&'a AtomicBool);

impl Drop for Round<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_real_replica_takes_over_while_clients_wait_for_it() {
    // A Redis node that takes over twice within seconds counts the first votes again, so each round has its own pair.
    for round in 0..4 {
        let Some((ours, real)) = pair() else { return };
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let _round = Round(&stop);
            let (ours, stop) = (&ours, &stop);
            (0..8).for_each(|key| _ = scope.spawn(move || wait_on_and_on(ours, key, stop)));
            await_that("clients wait", || ours.ask("DBSIZE") == "8");
            assert_eq!(real.ask("CLUSTER FAILOVER"), "OK");
            await_that("the failover has ended", || {
                real.info("role") == "master" || real.log().contains("Manual failover timed out")
            });
        });
        assert_eq!(real.info("role"), "master", "round {round}: the real replica never caught up");
        await_that("our server follows", || ours.is_linked());
        assert_eq!(real.ask("DBSIZE"), "8");
    }
}
