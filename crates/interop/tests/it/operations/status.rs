//! Tests `quorate status` with deployments of either make, healthy and not.

use std::net::SocketAddr;

use quorate_interop::sentinels::NAME;
use quorate_interop::{
    Hosts, Make, Ran, Server, await_result, cluster, fake, free_port, localhost, quorate, tests, tool,
};
use serde_json::Value;

use super::states::full_disk;

fn status(addresses: &[SocketAddr], options: &[&str]) -> Ran {
    // Nodes on a busy machine may answer late.
    let ran = Ran::of(quorate("status --timeout 8000").args(options).args(addresses.iter().map(SocketAddr::to_string)));
    assert!(ran.errors.is_empty(), "{ran}");
    ran
}

/// Waits until the exit status and the JSON for this node's deployment fit.
#[track_caller]
fn await_facts(node: &Server, what: &str, fits: impl Fn(i32, &Value) -> bool) {
    let ask = || status(&[node.address()], &["--json"]);
    await_result(what, ask, |ran| fits(ran.code.unwrap(), &serde_json::from_str(&ran.out).unwrap()));
}

fn count(facts: &Value, state: &str) -> usize {
    facts["nodes"].as_array().unwrap().iter().filter(|node| node["state"] == state).count()
}

fn has_problem(facts: &Value, node: &str, text: &str) -> bool {
    let mut problems = facts["problems"].as_array().unwrap().iter();
    problems.any(|problem| problem["node"] == node && problem["text"].as_str().unwrap().starts_with(text))
}

fn tell_the_truth_about_sentinels(make: Make) {
    let options = format!("sentinel down-after-milliseconds {NAME} 5000");
    let Some(mut all) = Hosts::watched(&[make; 3], &[make; 3], &options) else { return };
    for process in all.servers.iter().chain(&all.sentinels) {
        await_facts(process, "every node reports a healthy deployment", |code, facts| {
            (code, count(facts, "up")) == (0, 6) && facts["groups"][0]["name"] == NAME
        });
    }
    let replica = all.servers[2].address().to_string();
    all.servers[2].kill();
    await_facts(&all.servers[0], "the status names the dead replica", |code, seen| {
        code == 1 && has_problem(seen, &replica, "does not answer: connection refused")
    });
    // The exit status is 2 without a primary, and 1 after the failover, which may already be over.
    let primary = all.servers[0].address().to_string();
    all.servers[0].kill();
    let ran = status(&[all.sentinels[0].address()], &["--json"]);
    let seen = ran.json();
    let is_failed_over = seen["groups"][0]["branches"][0]["address"] == all.servers[1].address().to_string();
    let has_right_code = ran.code == Some(2) || ran.code == Some(1) && is_failed_over;
    assert!(seen.is_object() && has_right_code, "{ran}");
    all.await_successor(all.servers[0].port());
    await_facts(&all.sentinels[1], "the status counts two dead nodes", |code, seen| {
        code == 1 && count(seen, "down") == 2 && has_problem(seen, &primary, "does not answer: connection refused")
    });
    all.servers[0].restart();
    all.servers[2].restart();
    let quiet = || status(&[all.sentinels[2].address()], &["--quiet"]);
    await_result("all nodes work again", quiet, |ran| ran.is_ok() && ran.out.is_empty());
}

fn tell_the_truth_about_a_cluster(make: Make) {
    let Some(mut nodes) = Hosts::of_make(make, &cluster::EVEN) else { return };
    for node in &nodes {
        await_facts(node, "every node reports a healthy deployment", |code, facts| {
            (code, count(facts, "up")) == (0, 6) && facts["groups"][0]["shards"].as_array().unwrap().len() == 3
        });
    }
    let id = nodes.id(1);
    let address = nodes.remove(1).address().to_string();
    await_facts(&nodes[0], "the status names the dead primary", |code, seen| {
        (code == 2 || code == 1) && has_problem(seen, &address, "does not answer: connection refused")
    });
    await_facts(&nodes[4], "its replica has taken over", |code, seen| {
        code == 1 && has_problem(seen, &address, "does not answer")
    });
    for node in &nodes {
        // Our nodes pass a FORGET on, so this one may know no such node any more.
        let said = node.ask(&format!("CLUSTER FORGET {id}"));
        assert!(said == "OK" || said.starts_with("ERR Unknown node"), "{said}");
    }
    // The new primary has no replica now, and that is the only problem.
    await_facts(&nodes[2], "no node misses the dead one any more", |code, seen| {
        let successor = nodes[3].address().to_string();
        let problems = seen["problems"].as_array().unwrap().len();
        (code, problems) == (1, 1) && has_problem(seen, &successor, "has no replica that could take over")
    });
    // A slot without an owner is worse than a missing node.
    nodes[0].order("CLUSTER DELSLOTS 7");
    await_facts(&nodes[0], "the status reports a slot without an owner", |code, seen| {
        code == 2 && seen["verdict"] == "down"
    });
}

tests! {
    real_sentinels_and_servers_are_told_as_they_are => tell_the_truth_about_sentinels(Make::Redis);
    our_sentinels_and_servers_are_told_as_they_are => tell_the_truth_about_sentinels(Make::Ours);
    a_real_cluster_is_told_as_it_is => tell_the_truth_about_a_cluster(Make::Redis);
    our_cluster_is_told_as_it_is => tell_the_truth_about_a_cluster(Make::Ours);
}

#[test]
fn what_is_no_server_is_called_so() {
    for (address, said) in [
        (localhost(free_port()), "connection refused"),
        (fake::saying("HTTP/1.1 400 Bad Request\r\n\r\n"), "no Redis there: it speaks HTTP"),
        (fake::saying("-ERR unknown command\r\n"), "no Redis there"),
        (fake::saying("$9\r\nrole:king\r\n"), "no Redis there"),
        (fake::saying("\x15\x03\x03\0\x02\x02\n"), "no Redis there: it speaks TLS"),
    ] {
        status(&[address], &[]).require(3, said);
    }
}

#[test]
fn the_status_is_unknown_without_the_certificate_or_the_right_password() {
    let server = Server::start(&[]);
    let blind = server.tool("status --tls --cacert no-such-file.pem @");
    assert!(blind.code == Some(3) && blind.errors.contains("no-such-file.pem"), "{blind}");

    server.order("CONFIG SET requirepass secret");
    for (password, code, said) in [
        (None, 3, "access denied: NOAUTH"),
        (None, 3, "Set the password in QUORATE_AUTH or REDISCLI_AUTH"),
        (Some("wrong"), 3, "access denied: WRONGPASS"),
        (Some("secret"), 0, "healthy"),
    ] {
        let mut status = quorate(&format!("status {}", server.address()));
        Ran::of(status.envs(password.map(|password| ("QUORATE_AUTH", password)))).require(code, said);
    }
}

#[test]
fn servers_for_majority_locks_are_told_as_what_they_are() {
    let mut servers = [0; 3].map(|_| Server::configured(Make::Ours, ""));
    let addresses = servers.each_ref().map(Server::address);
    status(&addresses, &[]).require(0, "3 independent servers; 2 of them grant a lock");
    servers[0].kill();
    assert_eq!(status(&addresses, &["--quiet"]).code, Some(1), "the status must report one dead server");
    // With one server left, `status` can't tell that these servers grant locks, only that two are gone.
    servers[1].kill();
    status(&addresses, &[]).require(1, "1 of 3 nodes answer");
}

#[test]
fn a_server_that_can_t_save_and_refuses_writes_is_down() {
    let server = full_disk("yes").remove(0);
    let report = || status(&[server.address()], &[]);
    report().require(2, "takes no writes: its primary can't save them to its disk");
    std::fs::remove_dir(server.directory().join("taken.rdb")).unwrap();
    server.ask("BGSAVE");
    await_result("the server is healthy again", report, Ran::is_ok);
}

#[test]
fn a_hostile_name_can_t_steer_the_terminal() {
    let text = "role:master\r\nredis_mode:standalone\r\nredis_version:\x1b[2J<script>\r\n\
        slave0:ip=\x1b]0;owned\x07,port=1,state=online,offset=1,lag=0\r\n";
    let ran = status(&[fake::saying(format!("${}\r\n{text}\r\n", text.len()))], &[]);
    assert_eq!(ran.code, Some(1), "{ran:?}");
    assert!(!ran.out.contains(['\x1b', '\x07']), "{ran:?}");
}

#[test]
fn a_client_port_that_this_machine_does_not_reach_is_a_warning() {
    let (_open, open) = fake::listen();
    for (plain_port, is_closed) in [(open.port(), false), (free_port(), true)] {
        let (listener, host) = fake::listen();
        fake::serve(listener, move |words, caller| match words[0].as_str() {
            "INFO" => caller.send_bulk(&format!("role:master\r\nplain_port:{plain_port}")),
            _ => caller.send("+OK\r\n"),
        });
        let shop = tempfile::tempdir().unwrap();
        let plan = format!(r#"{{"tls": false, "data_port": {}}}"#, host.port());
        for (name, text) in [("init.json", plan.as_str()), ("hosts", "127.0.0.1"), ("password", "secret")] {
            std::fs::write(shop.path().join(name), text).unwrap();
        }
        let said = tool(&format!("status --timeout 8000 {}", shop.path().display())).must();
        assert_eq!(said.contains("is closed to this machine"), is_closed, "{said}");
    }
}
