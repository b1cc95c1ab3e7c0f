//! Tests `quorate up add` and `remove`, the self-forming cluster of `quorate up`, and the views without an address.

use quorate_interop::cluster::{Router, ask_owner};
use quorate_interop::{Hosts, Ran, Talk, await_data, await_that, connect, free_port, http, localhost, quorate};
use serde_json::Value;

/// The names of all nodes that `quorate status` finds without an address.
fn names(state: &Value) -> Vec<&str> {
    state["nodes"].as_array().into_iter().flatten().map(|node| node["name"].as_str().unwrap_or("?")).collect()
}

fn status(local: &Hosts) -> Value {
    local.tool("status --json").json()
}

fn fill(port: u16) {
    let mut router = Router::new(localhost(port), None);
    for key in 0..20 {
        await_that("the key is written", || ask_owner(&mut router, &format!("SET key{key} {key}")) == "OK");
    }
}

fn require_keys(port: u16) {
    let mut router = Router::new(localhost(port), None);
    for key in 0..20 {
        await_data("the key is kept", || ask_owner(&mut router, &format!("GET key{key}")) == key.to_string());
    }
}

#[test]
fn a_self_forming_cluster_grows_by_a_shard_and_lets_a_primary_go() {
    let local = Hosts::up("cluster --self-forming --nodes 3");
    let base = local.first_port();
    fill(base);
    let said = local.must("up add");
    assert!(said.contains("cluster of 4 shards"), "{said}");
    assert!(said.contains(&format!("server-4 127.0.0.1:{}", base + 3)), "{said}");
    local.tool("up remove server-1").require(0, "cluster of 3 shards");
    assert_eq!(names(&status(&local)), ["server-2", "server-3", "server-4"]);
    require_keys(base + 3);
}

#[test]
fn a_primary_of_a_cluster_is_replaced_by_the_replica_that_was_added() {
    let local = Hosts::for_trial();
    local.try_up("cluster --nodes 3").require(0, "has no replica that could take over");
    let base = local.first_port();
    fill(base);
    local.must("up add");
    let primary = status(&local)["nodes"][3]["of"].as_str().unwrap().rsplit_once(':').unwrap().1.to_owned();
    let said = local.must(&format!("up remove {primary}"));
    assert!(said.contains("cluster of 3 shards") && !names(&status(&local)).contains(&"?"), "{said}");
    require_keys(base + 3);
}

#[test]
fn the_primary_of_durable_writes_is_removed_and_the_dashboard_follows() {
    let port = free_port();
    let local = Hosts::up(&format!("sentinel --nodes 2 --durable --dashboard {port}"));
    let base = local.first_port();
    fill(base);
    local.must("up add");
    let said = local.must("up remove server-1");
    assert!(said.contains("healthy: 5 nodes") && !local.place().join("quorate-local/server-1").exists(), "{said}");
    require_keys(base + 2);
    await_that("the page shows the present nodes by name", || {
        let state = http::json(port, "/api/state").unwrap_or_default();
        names(&state) == ["server-2", "server-3", "sentinel-1", "sentinel-2", "sentinel-3"]
    });
    local.tool("up remove sentinel-1").require_refusal("sentinel-1 is no server");
}

#[test]
fn a_replica_that_restarts_follows_the_primary_that_has_replaced_the_removed_one() {
    let local = Hosts::for_trial();
    let base = local.first_port();
    let said = local.try_up("replication -- --maxmemory 64mb").must();
    assert!(said.contains(&format!("Connect with: redis-cli -p {base}\n")), "{said}");
    local.must("up remove server-1");
    let state = status(&local);
    let replica = state["nodes"].as_array().unwrap().iter().find(|node| node["role"] == "replica").unwrap();
    let replica = replica["name"].as_str().unwrap();
    local.must(&format!("chaos kill {replica}"));
    local.must(&format!("chaos heal {replica}"));
    local.await_agreement();
    // The new server takes the free name, with the directives of the others.
    assert!(local.must("up add").contains("healthy: 3 nodes"));
    assert_eq!(["maxmemory", "role"].map(|name| connect(base).info(name)), ["67108864", "slave"]);
}

#[test]
fn a_dead_server_is_removed_and_the_last_one_stays() {
    let local = Hosts::up("redlock --nodes 2");
    local.must("chaos kill server-2");
    local.must("up remove server-2");
    local.tool("up remove server-1").require_refusal("no other server answers");
    assert_eq!(names(&status(&local)), ["server-1"]);
    let by_address = local.must(&format!("status 127.0.0.1:{}", local.first_port()));
    assert!(by_address.contains("server-1 127.0.0.1:") && by_address.contains("healthy: 1 node,"), "{by_address}");
}

#[test]
fn without_a_deployment_or_with_options_that_do_not_fit_each_command_says_what_to_give() {
    let local = Hosts::for_trial();
    for view in ["status", "top", "dashboard"] {
        let ran = local.tool(view);
        ran.require(64, "no deployment in quorate-local");
        ran.require(64, "HOST:PORT");
    }
    local.tool("chaos partition server-1").require_refusal("there is no deployment in quorate-local");
    local.tool("up sentinel --self-forming").require_refusal("only a cluster");
    local.tool("up cluster --nodes 3 --durable").require_refusal("raise --nodes to 6");
    local.tool("up cluster -- --dir data").require_refusal("can't share --dir");
}

#[test]
fn a_password_among_the_directives_works_with_replicas_sentinels_and_all_tools() {
    const PASSWORD: &str = "p \"w\u{fc}";
    for (strategy, nodes) in [("sentinel", "2"), ("cluster", "3")] {
        let local = Hosts::for_trial();
        let mut up = quorate(&format!("up {strategy} --nodes {nodes} --port {} --", local.first_port()));
        Ran::of(up.args(["--maxmemory", "64mb", "--requirepass", PASSWORD]).current_dir(local.place())).must();
        local.must("up add");
        local.must("chaos heal server-2");
        let state = status(&local);
        assert!(state["nodes"].as_array().unwrap().iter().all(|node| node["state"] == "up"), "{state}");
        // Each server gets the directives, also after a restart.
        local.must("chaos kill server-3");
        local.must("chaos heal server-3");
        for mut client in (local.first_port()..).take(3).map(connect) {
            assert!(client.ask("DBSIZE").starts_with("NOAUTH"));
            client.ask_words(&["AUTH", PASSWORD]);
            assert_eq!(client.ask("CONFIG GET maxmemory"), "[maxmemory 67108864]");
        }
    }
}

#[test]
fn a_durable_shard_shrinks_to_one_server_that_takes_writes() {
    let local = Hosts::up("replication --nodes 2 --durable");
    assert!(local.must("up remove server-2").contains("degraded: 1 node"));
    fill(local.first_port());
}
