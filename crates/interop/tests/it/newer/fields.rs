//! Compares the fields of INFO and CLIENT LIST, and the commands, with those of Redis 8 and Valkey 9. Everything that
//! both have must be here, and its values must change as theirs do.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;

use quorate_client::{Client, Reply};
use quorate_interop::cluster::lone;
use quorate_interop::{
    Make, Server, Talk, assert_contains, await_data, await_that, cluster, free_port, items, shown, tests,
};

/// The beginnings of names that are missing on purpose, with the reason.
const KNOWN: &[(&str, &str)] = &[
    ("INFO module ", "modules are not supported"),
    ("INFO module.", "modules are not supported"),
    ("INFO acl_access_denied_tls_cert ", "certificates log no users in"),
    ("COMMAND module", "modules are not supported"),
];

const ALL: [Make; 3] = [Make::Ours, Make::Valkey, Make::Redis86];

/// The names of INFO's fields, and of the parts of values such as `ip=127.0.0.1,port=1`.
fn names_in_info(role: &str, client: &mut Client) -> BTreeSet<String> {
    // These fields are named by the commands and errors that there have been.
    let varies = |name: &str| ["cmdstat_", "errorstat_", "latency_"].iter().any(|start| name.starts_with(start));
    let mut names = BTreeSet::new();
    let info = client.ask("INFO everything");
    for (name, value) in info.lines().filter_map(|line| line.split_once(':')).filter(|(name, _)| !varies(name)) {
        let parts = value.split(',').filter_map(|part| part.split_once('='));
        names.extend(parts.map(|(part, _)| format!("INFO {name}.{part} of a {role}")));
        names.insert(format!("INFO {name} of a {role}"));
    }
    names
}

/// The commands, and the names in a line of CLIENT LIST.
fn other_names(role: &str, client: &mut Client) -> BTreeSet<String> {
    let commands = client.reply("COMMAND LIST");
    let commands = items(&commands).iter().map(|name| format!("COMMAND {} of a {role}", shown(name)));
    let clients = client.ask("CLIENT LIST");
    let parts = clients.split_whitespace().filter_map(|part| part.split_once('='));
    commands.chain(parts.map(|(name, _)| format!("CLIENT LIST {name} of a {role}"))).collect()
}

/// Checks that we have all names that both newer servers have.
fn check(names: fn(Make) -> Option<BTreeSet<String>>) {
    let [Some(ours), Some(valkey), Some(redis)] = ALL.map(names) else { return };
    let is_known = |name: &String| KNOWN.iter().any(|(start, _)| name.starts_with(start));
    let both = &valkey & &redis;
    assert!(both.len() > 200, "both newer servers have only {} names in common", both.len());
    let missing = Vec::from_iter(both.difference(&ours).filter(|name| !is_known(name)));
    assert!(missing.is_empty(), "{missing:#?}");
}

fn names(make: Make) -> Option<BTreeSet<String>> {
    let [primary, replica] = Server::pair(make, &["--appendonly", "yes"])?;
    let node = cluster::start(make, &[])?;
    let mut client = primary.connect();
    client.reply("SET a 1 EX 1000");
    await_data("the replica has the key", || replica.ask("DBSIZE") == "1");
    let mut names = names_in_info("primary", &mut client);
    names.extend(names_in_info("replica", &mut replica.connect()));
    names.extend(names_in_info("node", &mut node.connect()));
    names.extend(other_names("server", &mut client));
    Some(names)
}

/// Lines for a Sentinel whose primary is down: the port is ours, and nothing listens on it.
fn watch() -> String {
    format!("sentinel monitor m 127.0.0.1 {} 1\nsentinel down-after-milliseconds m 100", free_port())
}

fn names_of_sentinel(make: Make) -> Option<BTreeSet<String>> {
    let sentinel = make.program().map(|_| Server::sentinel(make, &watch()))?;
    let mut client = sentinel.connect();
    Some(&names_in_info("sentinel", &mut client) | &other_names("sentinel", &mut client))
}

tests! {
    servers_have_all_names_that_both_newer_ones_have => check(names);
    sentinels_have_all_names_that_both_newer_ones_have => check(names_of_sentinel);
}

#[test]
fn the_figures_of_a_sentinel_change() {
    let sentinel = Server::sentinel(Make::Ours, &watch());
    let mut client = sentinel.connect();
    let names = [
        "total_connections_received",
        "total_commands_processed",
        "total_net_input_bytes",
        "total_net_output_bytes",
        "total_reads_processed",
        "total_writes_processed",
        "total_error_replies",
        "eventloop_cycles",
        "eventloop_duration_sum",
        "eventloop_duration_cmd_sum",
    ];
    let before = names.map(|name| client.figure(name));
    let mut other = sentinel.connect();
    assert!(matches!(other.reply("NONE"), Reply::Error(_)));
    other.reply("SUBSCRIBE a b");
    for (name, before) in names.into_iter().zip(before) {
        let now = client.figure(name);
        assert!(now > before, "{name} was {before} and is {now}");
    }
    assert_eq!(["pubsub_clients", "pubsub_channels"].map(|name| client.figure(name)), [1, 2]);
    await_that("the rates are known", || {
        client.figure("instantaneous_ops_per_sec") > 0 && client.figure("instantaneous_eventloop_cycles_per_sec") > 0
    });
    assert_contains(&client.ask("CLIENT LIST"), &[" cmd=subscribe ", " cmd=client|list "]);
}

#[test]
fn a_sentinel_logs_the_output_of_its_scripts() {
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().join("notify");
    std::fs::write(&script, "#!/bin/sh\necho \"told of $1\"\necho \"an error\" >&2\n").unwrap();
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    let lines = format!("{}\nsentinel notification-script m {}", watch(), script.display());
    let sentinel = Server::sentinel(Make::Ours, &lines);
    sentinel.await_log("\ntold of +sdown\n");
    sentinel.await_log("\nan error\n");
}

/// INFO's figures about clients after each step.
fn interests(server: &Server) -> Vec<[u64; 3]> {
    let [mut observer, mut first, mut second] = [0; 3].map(|_| server.connect());
    let mut look = || ["pubsub_clients", "watching_clients", "total_watched_keys"].map(|name| observer.figure(name));
    let mut found = vec![look()];
    for request in ["WATCH a b", "WATCH a", "UNWATCH", "WATCH a", "MULTI", "SET a 1", "EXEC", "WATCH a", "RESET"] {
        first.reply(request);
        found.push(look());
    }
    let requests =
        ["SUBSCRIBE c", "UNSUBSCRIBE d", "PSUBSCRIBE p*", "UNSUBSCRIBE c", "PUNSUBSCRIBE p*", "SSUBSCRIBE s"];
    for request in requests {
        second.reply(request);
        found.push(look());
    }
    first.reply("WATCH a");
    drop((first, second));
    await_that("clients that are gone no longer count", || look() == [0; 3]);
    found
}

/// The traffic as CLIENT LIST shows it, for a client that has sent some requests, and for a blocked one.
fn traffic(server: &Server) -> [String; 2] {
    let [mut client, mut blocked] = [0; 2].map(|_| server.connect());
    for request in ["PING", "NONE", "GET", "MULTI", "GET a", "EXEC", "WATCH a b"] {
        client.reply(request);
    }
    blocked.reply("PING");
    blocked.send("BLPOP x 0");
    server.await_info("blocked_clients", "1");
    let list = client.ask("CLIENT LIST");
    // The memory of a client depends on the server. The texts of errors differ, so the bytes sent to the first client do too.
    [(" cmd=client|list ", &["tot-mem=", "tot-net-out="][..]), (" cmd=blpop ", &["tot-mem="])].map(
        |(command, varying)| {
            let begins = |part: &str, starts: &[&str]| starts.iter().any(|start| part.starts_with(start));
            let parts = list.lines().find(|line| line.contains(command)).unwrap().split(' ');
            Vec::from_iter(parts.filter(|part| begins(part, &["watch=", "tot-"]) && !begins(part, varying))).join(" ")
        },
    )
}

#[test]
fn subscriptions_watched_keys_and_the_traffic_of_each_client_are_counted_alike_and_at_once() {
    let ours = Server::start(&[]);
    let figures = interests(&ours);
    assert_eq!(figures[1..4], [[0, 1, 2], [0, 1, 2], [0, 0, 0]]);
    let told = traffic(&ours);
    assert!(told[1].starts_with("watch=0 tot-net-in=") && told[1].ends_with(" tot-net-out=7 tot-cmds=1"), "{told:?}");
    for theirs in Server::each(&ALL[1..], &[]) {
        assert_eq!(interests(&theirs), figures);
        assert_eq!(traffic(&theirs), told);
    }
}

#[test]
fn the_event_loop_and_clients_beyond_their_limits_are_counted() {
    let server = Server::start(&["--client-query-buffer-limit", "1048576"]);
    let mut client = server.connect();
    let names = ["eventloop_cycles", "eventloop_duration_sum", "eventloop_duration_cmd_sum"];
    let before = names.map(|name| client.figure(name));
    // INFO reuses the CPU time for 1 ms.
    await_that("the sums have grown", || names.iter().zip(before).all(|(name, before)| client.figure(name) > before));
    let rates = ["instantaneous_eventloop_cycles_per_sec", "instantaneous_eventloop_duration_usec"];
    await_that("the rates are known", || rates.iter().all(|name| client.figure(name) > 0));
    client.call(&["CONFIG", "SET", "client-output-buffer-limit", "normal 10 0 0"]).unwrap();
    client.call(&["SET", "a", &"x".repeat(100_000)]).unwrap();
    assert_eq!(client.ask("GET a"), "closed", "the reply exceeds the limit");
    // The limit holds for the reply to INFO as well.
    let mut other = server.connect();
    other.call(&["CONFIG", "SET", "client-output-buffer-limit", "normal 0 0 0"]).unwrap();
    assert_eq!(other.figure("client_output_buffer_limit_disconnections"), 1);
    other.call(&["CONFIG", "RESETSTAT"]).unwrap();
    assert_eq!(other.figure("client_output_buffer_limit_disconnections"), 0);
    assert_eq!(server.call(&["SET", "a", &"x".repeat(1 << 20)]), None, "the request exceeds the limit");
    assert_eq!(server.figure("client_query_buffer_limit_disconnections"), 1);
}

#[test]
fn the_links_of_a_cluster_are_counted() {
    let node = lone(&[]);
    let other = lone(&[]);
    assert_eq!(node.figure("cluster_connections"), 0);
    node.meet(&other);
    await_that("each node has connected to the other", || node.figure("cluster_connections") == 2);
    await_that("the links have buffers", || node.figure("mem_cluster_links") > 0);
}

#[test]
fn a_key_counts_once_however_many_clients_use_it() {
    for server in Server::each(&ALL, &[]) {
        let mut client = server.connect();
        client.reply("XGROUP CREATE s g $ MKSTREAM");
        let _watchers = ["WATCH a b", "WATCH a"].map(|request| server.begin(request));
        let _waiters =
            ["BLPOP x y 0", "BLPOP x 0", "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"].map(|it| server.begin(it));
        let names = ["total_watched_keys", "total_blocking_keys", "total_blocking_keys_on_nokey"];
        for (request, expected) in [("PING", [2, 3, 1]), ("LPUSH x 1 2", [2, 1, 1]), ("DEL s", [2, 0, 0])] {
            client.reply(request);
            let is_expected = || names.map(|name| client.figure(name)) == expected;
            await_that(&format!("INFO shows {expected:?} after {request}"), is_expected);
        }
    }
}

#[test]
fn the_traffic_of_replication_is_counted() {
    let [primary, replica] = Server::pair(Make::Ours, &[]).unwrap();

    let sent = "total_net_repl_output_bytes";
    let received = "total_net_repl_input_bytes";
    let before = [primary.figure(sent), replica.figure(received)];
    assert!(before[0] > 0 && before[1] > 0, "{before:?}");
    primary.order(&format!("SET a {}", "x".repeat(1 << 20)));
    await_that("both have counted the value", || {
        primary.figure(sent) > before[0] + (1 << 20) && replica.figure(received) > before[1] + (1 << 20)
    });
    assert!(replica.figure("total_net_input_bytes") > 1 << 20);
}
