//! Tests that directives and users which clients change on the client port belong to the whole deployment.

use std::os::unix::fs::PermissionsExt as _;

use quorate_interop::{Hosts, Make, Server, Talk, await_that, connect, free_port};

const LIBRARY: &str = "#!lua name=shop\nredis.register_function('one', function() return 1 end)";
const CHANGES: &str = "CONFIG SET maxmemory-samples 7 notify-keyspace-events Ex; \
    ACL SETUSER app on >secret ~app:* +get (~x +set); ACL DELUSER old";

fn has_changes(node: &Server) -> bool {
    node.ask("CONFIG GET maxmemory-samples; ACL USERS") == "[maxmemory-samples 7]; [app default]"
}

#[test]
fn a_node_that_was_down_gets_the_changes_and_all_keep_them_through_a_power_failure() {
    let mut nodes = Hosts::cluster(1, 2, &[]);
    nodes.connect(0).order("ACL SETUSER old on");
    nodes.kill(2);
    assert_eq!(nodes.connect(1).ask(CHANGES), "OK; OK; 1");
    assert!(has_changes(nodes.node(0)), "a running node has them before the reply");
    nodes.connect(1).call(&["FUNCTION", "LOAD", LIBRARY]).unwrap();
    let users = nodes.node(1).ask("ACL LIST");

    nodes.start(2);
    await_that("it has caught up", || has_changes(&nodes[2]) && nodes[2].ask("FUNCTION LIST").contains("shop"));
    assert_eq!(nodes.node(2).ask("ACL LIST"), users);
    nodes.await_all("each has saved them", |node| node.read("shared-settings.conf").contains("user app"));
    let file = nodes.node(0).directory().join("shared-settings.conf");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o077, 0);

    nodes.kill_all();
    nodes.start(1);
    assert!(has_changes(nodes.node(1)), "they are in force before the first request, without any other node");
    assert_eq!(nodes.node(1).ask("ACL LIST"), users);
}

#[test]
fn a_change_without_a_majority_is_an_error_and_no_client_can_pose_as_a_node() {
    let mut nodes = Hosts::cluster(1, 2, &[]);
    let mut admin = nodes.connect(0);
    assert_eq!(admin.ask("ACL SETUSER tuner on nopass +config; AUTH tuner any; CONFIG SET hz 11"), "OK; OK; OK");
    assert_eq!(nodes.node(2).ask("CONFIG GET hz"), "[hz 11]");
    for mut client in [nodes.connect(0), nodes.node(0).connect()] {
        for request in [["GATEWAY", "ADOPT", "directive hz 12 99999999999999 1"], ["GATEWAY", "SETTINGS", "1"]] {
            assert!(matches!(client.call(&request).unwrap(), quorate_client::Reply::Error(_)), "{request:?}");
        }
    }
    nodes.kill_together(&[1, 2]);
    assert!(admin.ask("CONFIG SET hz 13").starts_with("ERR The command succeeded on 1 of 3 nodes"));
}

#[test]
fn the_later_change_counts_whether_it_is_on_the_plain_port_or_in_the_file() {
    let plain = free_port();
    let mut server =
        Server::configured(Make::Ours, &format!("plain-port {plain}\nhz 11\ntimeout 100\ntcp-keepalive 100"));
    connect(plain).order("CONFIG SET hz 12 timeout 200 tcp-keepalive 200; ACL SETUSER app on");
    await_that("they are saved", || server.read("shared-settings.conf").contains("user app"));
    server.edit(|text| text.replace("hz 11", "hz 13"));
    server.restart();
    assert_eq!(server.ask("CONFIG GET hz; CONFIG GET timeout; ACL USERS"), "[hz 13]; [timeout 200]; [app default]");

    // A change on the normal port lasts if it is rewritten into the file.
    assert_eq!(server.ask("ACL DELUSER app; CONFIG REWRITE; CONFIG SET tcp-keepalive 300"), "1; OK; OK");
    await_that("the rewrite is noted", || server.read("shared-settings.conf").contains("replaces 200"));
    server.edit(|text| text.replace("timeout 200", "timeout 150"));
    server.restart();
    assert_eq!(server.ask("CONFIG GET timeout; CONFIG GET tcp-keepalive"), "[timeout 150]; [tcp-keepalive 200]");
    assert_eq!(server.ask("ACL USERS"), "[default]");
}

#[test]
fn the_original_file_may_return_after_a_rewrite() {
    let plain = free_port();
    let mut server = Server::configured(Make::Ours, &format!("plain-port {plain}\nhz 11"));
    let original = std::fs::read_to_string(server.file()).unwrap();
    connect(plain).order("CONFIG SET hz 12 timeout 200; ACL SETUSER app on; CONFIG REWRITE; CONFIG SET hz 13");
    await_that("they are saved", || server.read("shared-settings.conf").contains("directive hz 13"));
    for _ in 0..2 {
        server.restart();
        assert_eq!(server.ask("CONFIG GET hz; CONFIG GET timeout; ACL USERS"), "[hz 13]; [timeout 200]; [app default]");
        server.edit(|_| original.clone());
    }
    server.await_log("CONFIG SET has changed the directive hz, so its value in this node's files has no effect");
}

#[test]
fn a_new_node_gets_no_change_that_the_files_of_the_others_have_replaced() {
    let plain = free_port();
    let mut server = Server::configured(Make::Ours, &format!("plain-port {plain}\nhz 11\nuser app on >old"));
    connect(plain).order("CONFIG SET hz 12 timeout 200; ACL SETUSER app +get");
    await_that("they are saved", || server.read("shared-settings.conf").contains("user app"));
    server.edit(|text| text.replace("hz 11", "hz 13").replace(">old", ">new"));
    server.restart();

    // A node with a client port asks for the settings. Any other gets them sent.
    for port in [free_port(), 0] {
        let late = server.replica(&format!("plain-port {port}\nhz 13\nuser app on >new"));
        await_that("it has the remaining change", || late.ask("CONFIG GET timeout") == "[timeout 200]");
        assert_eq!(late.ask("CONFIG GET hz; AUTH app new"), "[hz 13]; OK");
    }
}

#[test]
fn outside_of_a_cluster_settings_go_to_new_replicas_and_never_to_another_primary() {
    let nodes = Hosts::replicated(1, &[]);
    let other = Hosts::replicated(0, &[]);
    assert_eq!(nodes.connect(1).ask(CHANGES), "OK; OK; 0");
    let late = Server::start(&["--replicaof", "127.0.0.1", &nodes.node(0).port().to_string()]);
    await_that("a new replica has them", || has_changes(&late));
    // A replica refuses REPLICAOF while it loads.
    late.await_link();

    other.connect(0).order("CONFIG SET hz 11");
    late.ask(&format!("REPLICAOF 127.0.0.1 {}", other.node(0).port()));
    await_that("it has those of its new primary", || late.ask("CONFIG GET hz") == "[hz 11]");
    assert_eq!(other.node(0).ask("ACL USERS"), "[default]");
}
