//! Tests that heavy work of one client stops no other client and costs no member, and that no reply waits for a timer.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quorate_interop::{Hosts, Make, Server, Talk, Wire, assert_in_time};

use crate::durable::{ALWAYS, shard};

#[test]
fn waitaof_ends_with_the_fsync_of_the_replica_and_not_with_its_heartbeat() {
    let primary = Server::configured(Make::Ours, ALWAYS);
    let replica = primary.replica(&format!("{ALWAYS}\nenable-debug-command yes"));
    let mut client = primary.connect();
    assert_eq!(client.ask("SET a 0; WAITAOF 1 1 0"), "OK; [1 1]");
    // The replica answers each GETACK before its disk has the write.
    replica.order("DEBUG AOF-FLUSH-SLEEP 20000");
    let began = Instant::now();
    for _ in 0..15 {
        assert_eq!(client.ask("SET a 1; WAITAOF 1 1 0"), "OK; [1 1]");
    }
    assert_in_time!(began.elapsed() < Duration::from_secs(10), "WAITAOF has waited for heartbeats");
}

/// Sends a pipeline that fits into one read and one batch. Its scripts are slow until another client has seen one of them run.
fn require_turn_within_pipeline(heavy: SocketAddr, primary: &Server) {
    const COUNT: usize = 300;
    const SCRIPT: &str = "if redis.call('EXISTS', 'seen') == 0 then local sum = 0 for i = 1, 1e6 do sum = sum + i end end \
        return redis.call('INCR', 'count')";
    let id = primary.ask_words(&["SCRIPT", "LOAD", SCRIPT]);
    let mut light = primary.connect();
    let mut heavy = Wire::to(heavy);
    heavy.send(format!("*3\r\n$7\r\nEVALSHA\r\n$40\r\n{id}\r\n$1\r\n0\r\n").repeat(COUNT));
    heavy.close_side();
    heavy.expect(":1\r\n");
    assert_ne!(light.ask("SET seen 1; GET count"), format!("OK; {COUNT}"));
    assert_eq!(heavy.rest(), String::from_iter((2..=COUNT).map(|count| format!(":{count}\r\n"))));
    primary.order("FLUSHALL");
}

#[test]
fn a_client_gets_its_turn_within_the_pipeline_of_another_whether_that_is_direct_forwarded_or_durable() {
    let nodes = Hosts::replicated(1, &["--network-threads", "1"]);
    require_turn_within_pipeline(nodes.node(0).address(), nodes.node(0));
    require_turn_within_pipeline(nodes.plain_address(1), nodes.node(0));
    let [primary, _replica] = shard(ALWAYS);
    require_turn_within_pipeline(primary.address(), &primary);
}

#[test]
fn a_replica_is_not_silent_while_a_script_keeps_the_primary_from_its_link() {
    let [primary, _replica] = shard("busy-reply-threshold 60000");
    let mut wire = primary.wire();
    wire.send("SET a 1\r\nEVAL 'local began = os.clock() while os.clock() < began + 0.7 do end' 1 b\r\n");
    wire.expect("+OK\r\n$-1\r\n");
    primary.order("SET a 2");
    assert_in_time!(!primary.log().contains("was silent"), "the replica has left the sync set");
}
