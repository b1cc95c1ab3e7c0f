//! Tests that exit statuses, verdicts and advice stay true while a deployment changes.

use quorate_interop::cluster::lone;
use quorate_interop::pseudo_terminal::PseudoTerminal;
use quorate_interop::{Hosts, Process, Ran, Server, await_that, quorate, tool};

use super::guides::{await_output, shell};

fn run(shop: &Hosts, line: &str) -> Ran {
    Ran::of(&mut shell(shop, line))
}

#[test]
fn with_one_of_three_hosts_down_no_other_may_stop() {
    let Some(mut shop) = Hosts::store("") else { return };
    let [_, other, lost] = shop.roles();
    shop.kill(lost);
    await_that("a handover says that the vote is needed", || run(&shop, "quorate handover shop").code == Some(2));
    await_that("the dead host is one problem, with the advice of the guide", || {
        let status = run(&shop, "quorate status shop").out;
        status.contains("one problem") && status.contains("Start it. If it is lost for good, add a new host")
    });
    shop.kill(other);
    let top = quorate(&format!("top --timeout 8000 {}", shop.path("shop").display()));
    PseudoTerminal::start(&top, (500, 24)).await_text("quorate cluster recover --login ");
}

#[test]
fn a_full_proxy_is_a_problem() {
    let shop = Hosts::unencrypted();
    let proxy = shop.proxy("--max-clients 2");
    let clients = [(); 2].map(|()| proxy.log_in(&shop.password()));
    await_that("status names it", || run(&shop, "quorate status shop").out.contains("Raise its --max-clients"));
    run(&shop, "quorate status shop").require(1, "Not every proxy serves applications");
    drop(clients);
    await_output(&shop, "quorate status shop", "nothing is wrong");
}

#[test]
fn a_store_is_down_until_the_host_with_its_first_data_has_started() {
    let mut shop = Hosts::empty();
    let old = Server::start(&[]);
    old.order("SET a 1; SAVE");
    shop.init(&format!("--hosts #.1 #.2 #.3 --from {}", old.directory().join("dump.rdb").display()));
    for host in [2, 3] {
        shop.start(host);
    }
    await_that("status names the owner", || run(&shop, "quorate status shop").out.contains("slots take no writes"));
    run(&shop, "quorate status shop").require(2, "Writes fail or wait");
    shop.start(1);
    shop.await_health("3 nodes");
}

#[test]
fn a_proxy_listens_at_the_port_that_init_has_named() {
    let shop = Hosts::empty();
    let port = quorate_interop::free_port();
    shop.init(&format!("--hosts #.1 #.2 #.3 --port {}", port - (7000 - 6379)));
    let _proxy = Process::start(&mut quorate(&format!("proxy {}", shop.path("shop/application").display())));
    await_that("it listens", || std::net::TcpStream::connect(quorate_interop::localhost(port)).is_ok());
}

#[test]
fn a_store_that_rejects_each_write_is_down() {
    let Some(shop) = Hosts::store("") else { return };
    for (setting, error, problem) in [
        ("maxmemory 1", "OOM", "Writes that need memory fail"),
        ("maxmemory-policy volatile-lru", "OOM", "has no key to evict"),
        ("maxmemory 1gb min-replicas-to-write 3", "NOREPLICAS", "min-replicas-to-write"),
    ] {
        assert_eq!(shop.ask(1, 6379, &format!("config set {setting}")), "OK");
        await_that("writes fail", || shop.ask(1, 6379, "set order paid").starts_with(error));
        run(&shop, "quorate status shop").require(2, problem);
    }
}

#[test]
fn a_backup_follows_a_new_password_and_a_deleted_node_is_no_outage() {
    let Some(shop) = Hosts::store("") else { return };
    await_output(&shop, "quorate cluster call shop flushall", "READONLY");
    run(&shop, "quorate cluster leave host1 --dry-run").require(0, "added a host");
    let _backup = Process::start(&mut shell(&shop, "exec quorate backup run shop bucket --upload-every 200ms"));
    await_output(&shop, "quorate backup list bucket", "can restore");
    await_output(&shop, "quorate password shop && quorate password shop --end-old", "");
    await_output(&shop, "quorate cluster call shop client kill user default", "");
    await_output(&shop, "quorate cli shop set a 1 && quorate cli shop flushall && quorate backup list bucket", "flush");
    run(&shop, "quorate cluster info rediss://:outdated@#.1").require_refusal("present password");

    let [_, _, replica] = shop.roles();
    run(&shop, &format!("quorate cluster del-node shop #.{replica}")).must();
    await_that("the deployment is only degraded", || {
        let status = run(&shop, "quorate status shop");
        status.code == Some(1) && status.out.contains("is in no cluster")
    });
}

#[test]
fn a_call_names_the_host_at_which_it_fails() {
    let node = lone(&["--cluster-announce-hostname", "localhost"]);
    let call = |command: &str| tool(&format!("cluster call {} {command}", node.address()));
    call("ping").must();
    call("nothing").require(1, &format!("has failed at {} (localhost)", node.address()));
}

#[test]
fn a_command_refuses_a_target_that_it_would_misread() {
    let node = lone(&["--cluster-databases", "16"]);
    node.order("CLUSTER ADDSLOTSRANGE 0 16383");
    let address = node.address();
    let source = Server::start(&[]);
    source.order("SET other 1; SELECT 2; SET named 1");
    tool(&format!("cluster import {address} --from redis://{}/2 --yes", source.address()))
        .require_refusal("one database");
    assert_eq!(source.ask("GET other"), "1");
    tool(&format!("cluster failover {address} {address} --dry-run")).require_refusal("primary already");
}
