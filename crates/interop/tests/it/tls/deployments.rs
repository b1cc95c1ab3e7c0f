//! Tests TLS between servers: Sentinels that use nothing else, and a cluster with an encrypted bus, replication and
//! migration of slots.

use quorate_interop::Make::{Ours, Redis};
use quorate_interop::certificates::Authority;
use quorate_interop::sentinels::NAME;
use quorate_interop::{
    Hosts, Make, Server, Talk, assert_contains, await_data, await_that, free_port, is_redis_installed, skip_unless,
    tests, tool,
};

fn fail_over(last: Make) {
    skip_unless!(last == Ours || is_redis_installed());
    let authority = Authority::with_both();
    let makes = [Ours, Ours, last];
    let leader = free_port();
    let ports = makes.map(|_| free_port());
    let tls = |port: u16| format!("tls-replication yes\n{}", authority.lines("server", Some(port)));
    let server =
        |make, port, line: &str| Server::configured(make, &format!("repl-diskless-sync-delay 0\n{}{line}", tls(port)));
    let mut servers = vec![server(Ours, leader, "")];
    servers.extend([Ours, last].map(|make| server(make, free_port(), &format!("replicaof 127.0.0.1 {leader}"))));
    // A Sentinel finds a later replica only after 10 s.
    for server in &servers[1..] {
        server.await_link();
    }
    let watch = format!(
        "sentinel monitor {NAME} 127.0.0.1 {leader} 2\n\
         sentinel down-after-milliseconds {NAME} 2000\nsentinel failover-timeout {NAME} 10000"
    );
    let sentinel = |(make, port)| Server::sentinel(make, &format!("{}sentinel myid {port:040x}\n{watch}", tls(port)));
    let mut all = Hosts::under(makes.into_iter().zip(ports).map(sentinel).collect(), servers);
    // With `tls-replication`, Sentinels connect over TLS, so they must announce their TLS ports.
    let others = all.sentinels[0].ask(&format!("SENTINEL SENTINELS {NAME}"));
    assert!(ports[1..].iter().all(|port| others.contains(&format!(" port {port} "))), "{ports:?}: {others}");
    all.kill(0);
    all.await_agreement();
    let next = all.sentinels[0].named_primary().unwrap();
    all.start(0);
    all.await_agreement();
    assert_eq!(authority.connect(next).unwrap().info("role"), "master");
    let named = authority.connect(ports[0]).unwrap().ask(&format!("SENTINEL GET-MASTER-ADDR-BY-NAME {NAME}"));
    assert_eq!(named, format!("[127.0.0.1 {next}]"), "clients must be able to use TLS, too");
}

tests! {
    our_sentinels_fail_over_what_is_reached_over_tls_alone => fail_over(Ours);
    a_real_sentinel_and_a_real_server_take_part_over_tls => fail_over(Redis);
}

/// Like [`Hosts::mixed`], for a cluster that encrypts all connections between its nodes. Returns each with its TLS port. Nodes of a
/// make that is not installed are left out.
pub(crate) fn form(authority: &Authority, makes: &[Make], slots: &[&str]) -> Vec<(Server, u16)> {
    let start = |make: &Make| {
        let options = format!("--cluster-enabled yes --cluster-port {} --tls-cluster yes", free_port());
        authority.start(*make, &Vec::from_iter(options.split(' ').chain(["--tls-replication", "yes"])))
    };
    let (servers, ports): (Vec<_>, Vec<_>) = makes.iter().filter_map(start).unzip();
    let nodes = Hosts::join(servers, slots);
    nodes.await_agreement();
    nodes.servers.into_iter().zip(ports).collect()
}

#[test]
fn a_cluster_whose_bus_is_encrypted_works_and_tells_each_client_the_ports_of_its_kind() {
    let authority = Authority::with_both();
    let nodes = form(&authority, &[Ours, Ours, Ours, Ours, Redis], &["0 9999", "10000 15999", "16000 16383"]);
    let [(first, entry), (second, tls), ..] = &nodes[..] else { unreachable!() };
    let plain = second.port();
    let mut encrypted = authority.connect(*entry).unwrap();
    assert_eq!(first.ask("GET a"), format!("MOVED 15495 127.0.0.1:{plain}"));
    assert_eq!(encrypted.ask("GET a"), format!("MOVED 15495 127.0.0.1:{tls}"));
    let lines = first.ask("CLUSTER NODES");
    let over_tls = encrypted.ask("CLUSTER NODES");
    assert!(lines.contains(&format!("127.0.0.1:{plain}@")) && !lines.contains(&format!("127.0.0.1:{tls}@")), "{lines}");
    assert!(over_tls.contains(&format!("127.0.0.1:{tls}@")), "{over_tls}");
    assert_contains(&first.read("nodes.conf"), &[&format!("127.0.0.1:{tls}@"), &format!(",tcp-port={plain}")]);
    let run = |command: &str| tool(&format!("{command} 127.0.0.1:{entry} {}", authority.flags()));
    run("cluster check").require(0, &format!("127.0.0.1:{tls}"));
    // One of the shards has no replica.
    let status = run("status");
    status.require(1, &format!("127.0.0.1:{tls}"));
    status.require(1, "degraded: 5 nodes");
    second.connect().fill(100, (0..500).map(|number| format!("SET {{a}}{number} {number}")));
    second.migrate_slots(15495, 15495, first);
    await_data("the slot has moved", || first.ask("CLUSTER COUNTKEYSINSLOT 15495") == "500");
    await_that("the old owner knows the new one", || second.ask("GET {a}7").starts_with("MOVED"));
    assert_eq!(first.ask("GET {a}7"), "7");
}
