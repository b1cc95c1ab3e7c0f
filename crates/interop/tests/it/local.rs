//! Tests `quorate up`, `chaos` and `down`, and the dashboard that other commands serve.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use quorate_client::{Client, Reply};
use quorate_interop::deployment::{Deployment, NAME};
use quorate_interop::local::Local;
use quorate_interop::{Make, Server, TIMEOUT, await_data, await_that, binary, free_port, http, is_redis_installed};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

fn get(port: u16, path: &str) -> Option<String> {
    http::get(port, path).filter(|(status, _)| *status == 200).map(|(_, text)| text)
}

fn state(port: u16) -> Value {
    get(port, "/api/state").and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default()
}

fn count(state: &Value) -> usize {
    state["nodes"].as_array().map_or(0, |nodes| nodes.iter().filter(|node| node["state"] == "up").count())
}

#[test]
fn the_readme_s_one_command_leads_to_a_dashboard_and_an_address_that_outlives_the_primary() {
    let readme = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../README.md");
    let readme = std::fs::read_to_string(readme).unwrap();
    assert!(readme.contains(" -- up --dashboard\n"), "README.md must show this command");
    let (port, plain) = (free_port(), free_port());
    let local = Local::up(&["--dashboard", &port.to_string(), "--plain-port", &plain.to_string()]);
    await_that("the page shows three healthy nodes", || {
        let state = state(port);
        (state["verdict"].as_str(), count(&state)) == (Some("healthy"), 3)
    });
    let call = |words: &[&str]| Client::connect(([127, 0, 0, 1], plain).into(), TIMEOUT).unwrap().call(words).unwrap();
    assert_eq!(call(&["SET", "hello", "world"]), Reply::Simple("OK".into()));
    local.must(&["chaos", "kill", "primary"]);
    assert_eq!(call(&["GET", "hello"]), Reply::Bulk("world".into()));
    assert!(get(port, "/").unwrap().contains("<title>Quorate</title>"));
    let log = std::fs::read_to_string(local.place().join("quorate-local/dashboard/log")).unwrap();
    assert!(log.contains("The token for actions is "), "{log}");
    local.must(&["down", "--delete"]);
    assert_eq!(get(port, "/"), None);
    // The README names the default port.
    let help = local.must(&["up", "--help"]);
    assert!(help.contains("quorate up --dashboard ") && readme.contains("http://127.0.0.1:7379"), "{help}");
}

#[test]
fn each_server_gets_the_directives_also_after_a_restart() {
    let local = Local::empty();
    let base = local.ports.base;
    local.must(&["up", "sentinel", "--port", &base.to_string(), "--", "--maxmemory", "64mb"]);
    local.must(&["chaos", "kill", "server-3"]);
    local.must(&["chaos", "heal", "server-3"]);
    for port in base..base + 3 {
        let mut client = Client::connect(([127, 0, 0, 1], port).into(), TIMEOUT).unwrap();
        let expected = ["maxmemory", "67108864"].map(|word| Reply::Bulk(word.into()));
        assert_eq!(client.call(&["CONFIG", "GET", "maxmemory"]).unwrap(), Reply::Array(expected.to_vec()));
    }
}

#[test]
fn servers_and_sentinels_serve_the_dashboard_of_what_they_belong_to() {
    let port = free_port();
    let options = ["--dashboard", &port.to_string(), "--requirepass", "secret"];
    let mut lonely = Command::new(binary());
    let own = free_port();
    lonely.args(["server", "--port", &own.to_string(), "--save", ""]).args(options);
    let mut lonely = Ended(lonely.stdout(Stdio::null()).spawn().unwrap());
    await_that("the page of a server with a password shows this server", || {
        let state = state(port);
        (state["verdict"].as_str(), count(&state)) == (Some("healthy"), 1)
    });
    assert_eq!(state(port)["actions"], false);
    lonely.end();
    let port = free_port();
    let Some(all) = Deployment::start(&[Make::Ours; 2], &[Make::Ours; 2], "") else { return };
    let watch = format!("sentinel monitor {NAME} 127.0.0.1 {} 2\ndashboard {port}", all.servers[0].port());
    let _third = Server::sentinel(Make::Ours, &watch);
    await_that("the page of a Sentinel shows all nodes", || {
        let state = state(port);
        count(&state) == 5 && state["groups"][0]["name"] == NAME
    });
}

struct Ended(Child);

impl Ended {
    fn end(&mut self) {
        // The process may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Drop for Ended {
    fn drop(&mut self) {
        self.end();
    }
}

#[test]
fn a_demonstration_can_be_watched_on_the_dashboard() {
    let port = free_port();
    let start = || {
        let mut demo = Command::new(binary());
        demo.args(["demo", "replication", "--seconds", "600", "--dashboard", &port.to_string()]);
        Ended(demo.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
    };
    let mut demo = start();
    await_that("the demonstration's servers are on the page", || {
        // The demonstration uses ports that are free when it starts. If another process takes one first, it ends and
        // must start again.
        if demo.0.try_wait().unwrap().is_some() {
            demo = start();
        }
        count(&state(port)) == 3
    });
    kill_process(Pid::from_child(&demo.0), Signal::TERM).unwrap();
    demo.0.wait().unwrap();
    assert_eq!(get(port, "/"), None, "the page must end with the demonstration");
}

fn call(port: u16, words: &[&str]) -> Reply {
    Client::connect(([127, 0, 0, 1], port).into(), TIMEOUT).unwrap().call(words).unwrap()
}

#[test]
fn a_node_that_is_cut_off_hears_nothing_and_catches_up_when_it_is_joined() {
    let local = Local::up(&["replication", "--nodes", "3"]);
    let [primary, cut, other] = [0, 1, 2].map(|n| local.ports.base + n);
    let get = |port| call(port, &["GET", "a"]);
    let value = |text: &str| Reply::Bulk(text.as_bytes().to_vec());
    let said = local.must(&["chaos", "partition", "server-2"]);
    assert!(said.starts_with("server-2 is cut off"), "{said}");
    assert!(local.must(&["chaos", "list"]).contains("is cut off"));
    assert_eq!(call(primary, &["SET", "a", "1"]), Reply::Simple(b"OK".to_vec()));
    await_data("the other replica has the key", || get(other) == value("1"));
    await_that("the primary hears from only one replica", || {
        // WAIT only covers writes of its own connection, so the client must write first.
        let mut client = Client::connect(([127, 0, 0, 1], primary).into(), TIMEOUT).unwrap();
        client.call(&["SET", "b", "1"]).unwrap();
        client.call(&["WAIT", "2", "300"]).unwrap() == Reply::Int(1)
    });
    assert_eq!(get(cut), Reply::Null);
    // A node that restarts meanwhile must be cut off from this one too.
    local.must(&["chaos", "kill", "server-3"]);
    local.must(&["chaos", "heal", "server-3"]);
    assert_eq!(get(cut), Reply::Null);
    local.must(&["chaos", "heal", "server-2"]);
    await_data("the replica has caught up", || get(cut) == value("1"));
    assert!(!local.must(&["chaos", "list"]).contains("is cut off"));
}

#[test]
fn a_paused_node_learns_of_partitions_when_it_is_healed() {
    let local = Local::up(&["replication", "--nodes", "3"]);
    let [primary, paused] = [0, 2].map(|n| local.ports.base + n);
    let pause = || {
        local.must(&["chaos", "pause", "server-3"]);
        await_that("the list shows the paused node", || local.must(&["chaos", "list"]).contains("is paused"));
    };
    pause();
    let said = local.must(&["chaos", "partition", "server-1"]);
    assert!(said.starts_with("server-1 is cut off"), "{said}");
    assert!(local.must(&["chaos", "list"]).contains("is cut off"));
    local.must(&["chaos", "heal", "server-3"]);
    // Now this node drops the primary's packets, and must not go on when the partition ends without it.
    pause();
    local.must(&["chaos", "heal", "server-1"]);
    local.must(&["chaos", "heal", "server-3"]);
    assert_eq!(call(primary, &["SET", "a", "1"]), Reply::Simple(b"OK".to_vec()));
    await_data("the replica has caught up", || call(paused, &["GET", "a"]) == Reply::Bulk(b"1".to_vec()));
}

#[test]
fn what_is_no_node_or_none_of_ours_is_not_cut_off() {
    let local = Local::empty();
    let refused = |local: &Local, words: &[&str], text: &str| {
        let output = local.run(words);
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success() && errors.contains(text), "{errors}");
    };
    refused(&local, &["chaos", "partition", "server-1"], "there is no deployment in quorate-local");
    if !is_redis_installed() {
        return;
    }
    let local = Local::up(&["replication", "--nodes", "2", "--binary", "redis-server"]);
    refused(&local, &["chaos", "partition", "server-7"], "there is no server-7, only server-1, server-2");
    refused(&local, &["chaos", "partition", "server-1"], "only nodes of Quorate can");
    assert!(!local.must(&["chaos", "list"]).contains("is cut off"));
}

#[test]
fn a_killed_node_has_ended_when_the_command_returns() {
    let local = Local::up(&["replication", "--nodes", "2"]);
    local.must(&["chaos", "kill", "server-2"]);
    TcpListener::bind(("127.0.0.1", local.ports.base + 1)).unwrap();
}

#[test]
fn durable_writes_need_a_replica_for_each_primary() {
    let said = Local::empty().run(&["up", "cluster", "--nodes", "3", "--durable"]);
    assert!(String::from_utf8_lossy(&said.stderr).contains("raise --nodes to 6"), "{said:?}");
}

#[test]
fn a_cluster_without_replicas_starts_as_requested() {
    let local = Local::empty();
    let said = local.must(&["up", "cluster", "--nodes", "3", "--port", &local.ports.base.to_string()]);
    assert!(said.contains("has no replica that could take over"), "{said}");
}

#[test]
fn a_taken_port_is_named_with_its_purpose_before_anything_starts() {
    let local = Local::empty();
    let (base, dashboard) = (local.ports.base, free_port());
    let (port, more) = (base.to_string(), dashboard.to_string());
    for (taken, purpose) in [(base + 1, "a server"), (base + 10_002, "a cluster bus"), (dashboard, "the dashboard")] {
        let _taken = TcpListener::bind(("127.0.0.1", taken)).unwrap();
        let output = local.run(&["up", "cluster", "--port", &port, "--dashboard", &more]);
        let errors = String::from_utf8_lossy(&output.stderr);
        let expected = format!("can't listen at port {taken}, which {purpose} needs");
        assert!(!output.status.success() && errors.contains(&expected), "{errors}");
        assert!(!local.place().join("quorate-local").exists());
    }
}

#[test]
fn a_start_that_fails_leaves_no_process() {
    let local = Local::empty();
    // Nodes without the command CLUSTER start, but can't be joined.
    let port = local.ports.base.to_string();
    let output =
        local.run(&["up", "cluster", "--nodes", "3", "--port", &port, "--", "--rename-command", "CLUSTER", ""]);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && errors.contains("All nodes were stopped"), "{errors}");
    require_down(&local, 3);
}

/// Checks that the list names this many nodes, and that none runs.
fn require_down(local: &Local, count: usize) {
    let nodes = local.must(&["chaos", "list"]);
    assert!(nodes.lines().count() == count && nodes.lines().all(|line| line.contains("is down")), "{nodes}");
}

#[test]
fn nodes_that_do_not_become_healthy_in_time_are_stopped() {
    let local = Local::empty();
    // These servers ask for a password that their replicas and `quorate up` don't have.
    let program = local.place().join("locked-server");
    let script = format!("#!/bin/sh\nexec '{}' server \"$@\" --requirepass secret\n", binary().display());
    std::fs::write(&program, script).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    let (port, program) = (local.ports.base.to_string(), program.display().to_string());
    let output =
        local.run(&["up", "replication", "--nodes", "2", "--port", &port, "--binary", &program, "--within", "2"]);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && errors.contains("is not healthy after 2 s"), "{errors}");
    assert!(errors.contains("All nodes were stopped"), "{errors}");
    require_down(&local, 2);
}

#[test]
fn in_the_foreground_the_nodes_end_with_the_command() {
    let local = Local::empty();
    let mut up = Command::new(binary());
    up.args(["up", "redlock", "--nodes", "2", "--foreground", "--port", &local.ports.base.to_string()]);
    up.current_dir(local.place()).stdin(Stdio::null()).stdout(Stdio::piped());
    let mut up = Ended(up.spawn().unwrap());
    let lines = BufReader::new(up.0.stdout.take().unwrap()).lines().map_while(Result::ok);
    let mut lines = lines.skip_while(|line| line != "Ctrl+C stops all nodes");
    assert!(lines.next().is_some(), "the command has ended");
    assert!(local.must(&["chaos", "list"]).lines().all(|line| line.contains("runs")));
    kill_process(Pid::from_child(&up.0), Signal::INT).unwrap();
    assert!(up.0.wait().unwrap().success());
    require_down(&local, 2);
}

#[test]
fn the_commands_that_it_prints_work_as_they_are() {
    let local = Local::empty();
    let port = local.ports.base.to_string();
    let said = local.must(&["up", "replication", "--nodes", "2", "--port", &port, "--dir", "my nodes"]);
    // The program is not on the PATH, and a part of each line is a comment.
    let run = |line: &str| Command::new("sh").args(["-c", line]).current_dir(local.place()).output().unwrap();
    let outputs: Vec<(&str, Output)> =
        said.lines().filter(|line| line.contains("  # ")).map(|line| (line, run(line))).collect();
    assert_eq!(outputs.len(), 4, "{said}");
    for (line, output) in outputs {
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    }
    assert!(!local.place().join("my nodes").exists());
}
