//! Tests `quorate up`, `chaos` and `down`, and the dashboard that other commands serve.

mod demo;
mod resize;
mod sites;
mod tutorials;

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};

use quorate_interop::dashboard::count_up;
use quorate_interop::harness::{Lan, are_possible};
use quorate_interop::sentinels::NAME;
use quorate_interop::{
    Hosts, Make, Process, Ran, Server, Talk, Traffic, assert_begins, assert_contains, await_data, await_result,
    await_that, binary, connect, free_port, http, is_redis_installed, localhost, quorate, repository, skip_unless,
    try_ask,
};
use serde_json::Value;

fn get(port: u16, path: &str) -> Option<String> {
    http::get(port, path).filter(|(status, _)| *status == 200).map(|(_, text)| text)
}

fn state(port: u16) -> Value {
    http::json(port, "/api/state").unwrap_or_default()
}

fn await_healthy(port: u16, nodes: usize) {
    let is_healthy = |state: &Value| state["verdict"] == "healthy" && count_up(state) == nodes;
    await_result("the page shows healthy nodes", || state(port), is_healthy);
}

/// The latency on the dashboard must include the wait of each command for its commit.
fn await_latency_of_commits(port: u16, plain_port: u16) {
    let mut connection = redis::Client::open(("127.0.0.1", plain_port)).unwrap().get_connection().unwrap();
    let mut writes = redis::pipe();
    for _ in 0..50 {
        writes.set("key", "value");
    }
    // A SET alone takes a few microseconds. One wait for each pipeline would not move the median.
    let has_waited = |node: &Value| node["recent"]["p50"].as_f64() > Some(64.0);
    await_that("the median shows the wait", || {
        writes.exec(&mut connection).is_ok()
            && state(port)["nodes"].as_array().is_some_and(|nodes| nodes.iter().any(has_waited))
    });
}

#[test]
fn the_readme_s_one_command_leads_to_a_dashboard_and_an_address_that_outlives_the_primary() {
    let readme = std::fs::read_to_string(repository("README.md")).unwrap();
    assert!(readme.contains(" -- up --dashboard\n"), "README.md must show this command");
    let port = free_port();
    let plain = free_port();
    let local = Hosts::for_trial();
    let said = local.try_up(&format!("--dashboard {port} --plain-port {plain}")).must();
    assert!(said.contains("cluster of 1 shard"), "{said}");
    // The first screen shows no election of the balance.
    assert!(!said.contains("coordinat") && !said.contains("balance starting"), "{said}");
    await_healthy(port, 3);
    await_latency_of_commits(port, plain);
    connect(plain).order("SET hello world");
    local.must("chaos kill primary");
    assert_eq!(connect(plain).ask("GET hello"), "world");
    assert!(get(port, "/").unwrap().contains("<title>Quorate</title>"));
    let log = std::fs::read_to_string(local.place().join("quorate-local/dashboard/log")).unwrap();
    assert!(log.contains("The token for actions is "), "{log}");
    local.must("down --delete");
    assert_eq!(get(port, "/"), None);
    // The README names the default port.
    let help = local.must("up --help");
    assert!(help.contains("quorate up --dashboard ") && readme.contains("http://127.0.0.1:7379"), "{help}");
}

#[test]
fn the_one_address_leads_to_no_paused_or_cut_off_server() {
    let port = free_port();
    let local = Hosts::up(&format!("replication --nodes 2 --plain-port {port} -- --repl-diskless-sync-delay 0"));
    // The kernel draws the server of each connection.
    let reached = || BTreeSet::from_iter((0..40).map(|_| connect(port).ask("CONFIG GET bind-source-addr")));
    let both = reached();
    assert_eq!(both.len(), 2);
    for fault in ["pause", "partition"] {
        local.must(&format!("chaos {fault} server-2"));
        assert_eq!(reached().len(), 1);
        connect(port).order("SET a 1; DEBUG SLEEP 0");
        local.must("chaos heal server-2");
        assert_eq!(reached(), both);
    }
}

#[test]
fn a_primary_can_be_cut_off_while_clients_write() {
    let local = Hosts::up("replication --nodes 3 -- --sync-replication yes");
    let primary = localhost(local.first_port());
    await_that("it takes writes", || try_ask(primary, "SET a 0") == "OK");
    let write = |_: &mut usize| drop(try_ask(primary, &["INCR a"; 50].join("; ")));
    Traffic::repeating(0..4, write, |_| {
        assert_begins(&local.must("chaos partition server-1"), "server-1 is cut off");
        local.must("chaos heal server-1");
    });
}

#[test]
fn servers_and_sentinels_serve_the_dashboard_of_what_they_belong_to() {
    let port = free_port();
    let line = format!("server --port {} --dashboard {port} --requirepass secret --save", free_port());
    let process = Process::start(quorate(&line).arg("").stdout(Stdio::null()));
    await_healthy(port, 1);
    assert_eq!(state(port)["actions"], false);
    drop(process);
    let port = free_port();
    let Some(all) = Hosts::watched(&[Make::Ours; 2], &[Make::Ours; 2], "") else { return };
    let watch = format!("sentinel monitor {NAME} 127.0.0.1 {} 2\ndashboard {port}", all.servers[0].port());
    let _third = Server::sentinel(Make::Ours, &watch);
    let has_all = |state: &Value| count_up(state) == 5 && state["groups"][0]["name"] == NAME;
    await_result("the page of a Sentinel shows all nodes", || state(port), has_all);
}

#[test]
fn a_demonstration_can_be_watched_on_the_dashboard() {
    let port = free_port();
    let line = format!("demo replication --seconds 600 --dashboard {port}");
    let start = || Process::start(quorate(&line).stdout(Stdio::null()).stderr(Stdio::null()));
    let mut demo = start();
    await_that("the demonstration's servers are on the page", || {
        // The demonstration uses ports that are free when it starts. If another process takes one first, it ends and
        // must start again.
        if demo.has_ended() {
            demo = start();
        }
        count_up(&state(port)) == 3
    });
    demo.signal("-TERM");
    demo.await_end();
    assert_eq!(get(port, "/"), None, "the page must end with the demonstration");
}

#[test]
fn a_node_that_is_cut_off_hears_nothing_and_catches_up_when_it_is_joined() {
    let local = Hosts::up("replication --nodes 3");
    let [primary, cut, other] = [0, 1, 2].map(|n| local.first_port() + n);
    let get = |port| connect(port).ask("GET a");
    assert_begins(&local.must("chaos partition server-2"), "server-2 is cut off");
    assert!(local.must("chaos list").contains("is cut off"));
    connect(primary).order("SET a 1");
    await_data("the other replica has the key", || get(other) == "1");
    // WAIT only covers writes of its own connection, so the client must write first.
    await_that("the primary hears from only one replica", || connect(primary).ask("SET b 1; WAIT 2 300") == "OK; 1");
    assert_eq!(get(cut), "nil");
    // A node that restarts meanwhile must be cut off from this one too.
    local.must("chaos kill server-3");
    TcpListener::bind(("127.0.0.1", other)).expect("the node has ended when the command returns");
    local.must("chaos heal server-3");
    assert_eq!(get(cut), "nil");
    local.must("chaos heal server-2");
    await_data("the replica has caught up", || get(cut) == "1");
    assert!(!local.must("chaos list").contains("is cut off"));
    cut_around_a_paused_node(&local);
}

/// A paused node learns of partitions when it is healed.
fn cut_around_a_paused_node(local: &Hosts) {
    let [primary, paused] = [0, 2].map(|n| local.first_port() + n);
    let pause = || {
        local.must("chaos pause server-3");
        await_that("the list shows the paused node", || local.must("chaos list").contains("is paused"));
    };
    pause();
    assert_begins(&local.must("chaos partition server-1"), "server-1 is cut off");
    assert!(local.must("chaos list").contains("is cut off"));
    local.must("chaos heal server-3");
    // Now this node drops the primary's packets, and must not go on when the partition ends without it.
    pause();
    local.must("chaos heal server-1");
    local.must("chaos heal server-3");
    connect(primary).order("SET c 1");
    await_data("the replica has caught up", || connect(paused).ask("GET c") == "1");
}

#[test]
fn what_is_no_node_or_none_of_ours_is_not_cut_off() {
    skip_unless!(is_redis_installed());
    let local = Hosts::up("replication --nodes 2 --binary redis-server -- --repl-diskless-sync-delay 0");
    local.tool("chaos partition server-7").require_refusal("there is no server-7, only server-1, server-2");
    local.tool("chaos partition server-1").require_refusal("only nodes of Quorate can");
    assert!(!local.must("chaos list").contains("is cut off"));
}

#[test]
fn a_taken_port_is_named_with_its_purpose_before_anything_starts() {
    let local = Hosts::for_trial();
    let base = local.first_port();
    let dashboard = free_port();
    for (taken, purpose) in [(base + 1, "a server"), (base + 10_002, "a cluster bus"), (dashboard, "the dashboard")] {
        let _taken = TcpListener::bind(("127.0.0.1", taken)).unwrap();
        let expected = format!("can't listen at port {taken}, which {purpose} needs");
        local.try_up(&format!("cluster --dashboard {dashboard}")).require_refusal(&expected);
        assert!(!local.place().join("quorate-local").exists());
    }
}

#[test]
fn a_start_that_fails_leaves_no_process() {
    let local = Hosts::for_trial();
    // Nodes without the command CLUSTER start, but can't be joined.
    let mut up = quorate(&format!("up cluster --nodes 3 --port {} -- --rename-command CLUSTER", local.first_port()));
    Ran::of(up.arg("").current_dir(local.place())).require_refusal("All nodes were stopped");
    require_all(&local, 3, "is down");
}

/// Checks that the list names this many nodes, all in this state.
fn require_all(local: &Hosts, count: usize, state: &str) {
    let nodes = local.must("chaos list");
    assert!(nodes.lines().count() == count && nodes.lines().all(|line| line.contains(state)), "{nodes}");
}

#[test]
fn nodes_that_do_not_become_healthy_in_time_are_stopped() {
    let local = Hosts::for_trial();
    // These servers ask for a password that their replicas and `quorate up` don't have.
    let program = local.place().join("locked-server");
    let script = format!("#!/bin/sh\nexec '{}' server \"$@\" --requirepass secret\n", binary().display());
    std::fs::write(&program, script).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    let up = local.try_up(&format!("replication --nodes 2 --binary {} --within 2", program.display()));
    up.require_refusal("is not healthy after 2 s");
    up.require_refusal("All nodes were stopped");
    require_all(&local, 2, "is down");
}

/// `up` must run two nodes in the foreground. After `meanwhile`, it gets the signal, and must stop all nodes.
pub(crate) fn require_end_by_signal(local: &Hosts, up: &mut Command, signal: &str, meanwhile: impl FnOnce(&Process)) {
    let mut up = Process::start(up.current_dir(local.place()).stdout(Stdio::piped()));
    let mut lines = BufReader::new(up.stdout.take().unwrap()).lines().map_while(Result::ok);
    assert!(lines.any(|line| line == "Ctrl+C stops all nodes"), "the command has ended");
    require_all(local, 2, "runs");
    meanwhile(&up);
    up.signal(signal);
    assert_eq!(up.await_end(), Some(0));
    require_all(local, 2, "is down");
}

#[test]
fn in_the_foreground_the_nodes_end_with_the_command() {
    let local = Hosts::for_trial();
    let mut up = quorate(&format!("up redlock --nodes 2 --foreground --port {}", local.first_port()));
    require_end_by_signal(&local, &mut up, "-INT", |_| {});
}

#[test]
fn lock_servers_grant_locks_at_once_and_keep_their_remedies_in_their_files() {
    let local = Hosts::up("redlock");
    let ask = |request| try_ask(localhost(local.first_port()), request);
    assert_eq!(ask("SET lock me NX PX 1000; CONFIG GET ttl-clock"), "OK; [ttl-clock steady]");
    let info = ask("INFO server");
    let file = quorate_stdx::info::field(&info, "config_file").unwrap();
    assert!(std::fs::read_to_string(file).unwrap().contains("lock-quarantine 30000"));
}

#[test]
fn the_commands_that_it_prints_work_as_they_are() {
    let local = Hosts::for_trial();
    let mut up = quorate(&format!("up replication --nodes 2 --port {} --dir", local.first_port()));
    let said = Ran::of(up.arg("my nodes").current_dir(local.place())).must();
    // The program is not on the PATH, and a part of each line is a comment.
    let commands = Vec::from_iter(said.lines().filter(|line| line.contains("  # ")));
    assert_eq!(commands.len(), 4, "{said}");
    for line in commands {
        Ran::of(Command::new("sh").args(["-c", line]).current_dir(local.place())).must();
    }
    assert!(!local.place().join("my nodes").exists());
}

#[test]
fn up_says_that_port_6379_is_taken_and_names_another() {
    skip_unless!(are_possible());
    let in_own_network = || {
        let _other = TcpListener::bind("127.0.0.1:6379").unwrap();
        let local = Hosts::for_trial();
        assert_contains(&local.must("up"), &["Port 6379 is taken", "Connect with: redis-cli -p 6390\n"]);
        await_that("that port takes a write", || try_ask(localhost(6390), "SET hello world") == "OK");
    };
    Lan::create(2).unwrap().within(0, in_own_network);
}
