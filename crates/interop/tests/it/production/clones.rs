//! Copies of the directories of running hosts and Sentinels, and the advice that they print. `advice.rs` runs these tests.

use std::process::Command;

use quorate_advice::Advice;
use quorate_interop::{Hosts, Make, Process, Ran, Server, await_that, binary, field, free_port};

/// Gives the directory of a host its own address.
fn rebind(shop: &Hosts, host: usize) {
    shop.configure(&format!("host{host}"), &format!("bind #.{host}"));
}

/// Host 1N gets a snapshot of host N.
fn clone_host(shop: &Hosts, host: usize) {
    shop[host].signal("-STOP");
    // A rename may be under way when the signal arrives.
    await_that("the directory is copied", || shop.run("cp", &format!("-aT host{host} host1{host}")).is_ok());
    shop[host].signal("-CONT");
    std::fs::remove_file(shop.path(&format!("host1{host}/log"))).unwrap();
    rebind(shop, 10 + host);
}

/// Returns the last line of its log.
#[track_caller]
fn await_refusal(shop: &mut Hosts, host: usize) -> String {
    assert_eq!(shop[host].await_exit_code(), Some(1));
    shop[host].log().lines().last().unwrap().to_owned()
}

/// The IDs of a host's node, member and dataset.
fn ids_of(shop: &Hosts, host: usize) -> [String; 3] {
    let member = shop.ask(host, 6380, "syncset info").lines().nth(1).unwrap().to_owned();
    let dataset = shop.ask(host, 6380, "info replication").split_once("lineage:").unwrap().1[..40].to_owned();
    [shop.ask(host, 6380, "cluster myid"), member, dataset]
}

pub(crate) fn copies_of_all_hosts_stay_out_and_their_advice_makes_a_deployment_of_their_own() -> Advice {
    let mut shop = Hosts::store("").unwrap();
    shop.roles();
    shop.await_reply(1, "set order paid", "OK");
    for host in 1..=3 {
        clone_host(&shop, host);
    }
    shop.roles();
    shop.kill(3);
    shop.start_all([11, 12]);
    await_refusal(&mut shop, 11);
    let refusal = await_refusal(&mut shop, 12);
    shop.start(13);
    shop[13].await_log("has just been copied");
    shop.start(3);
    await_refusal(&mut shop, 13);
    assert!((11..=13).all(|host| !shop[host].log().contains("Server initialized")));

    let mut staging = Hosts::empty();
    let advice = Advice::MakeOwnDeployment { directory: shop.path("host12").display().to_string() };
    assert!(refusal.ends_with(&advice.to_string()), "{refusal}");
    let (_, line) = refusal.split_once("run quorate ").expect(&refusal);
    let line = line.replace("DIRECTORY", "shop").replace("HOST...", "#.1 #.2 #.3");
    assert!(staging.tool(&line.replace("host12", "host2")).said().contains("a server runs in this directory"));
    staging.must(&line);
    assert!(staging.tool(&line).said().contains("nothing is overwritten"));
    staging.start_all(1..=3);
    staging.roles();
    let ids = ids_of(&staging, 1);
    assert!((1..=3).flat_map(|host| ids_of(&shop, host)).all(|id| !ids.contains(&id)), "{ids:?}");
    staging.restart_all();
    staging.roles();
    assert_eq!(ids_of(&staging, 1), ids);
    staging.await_reply(2, "get order", "paid");
    staging.await_reply(2, "flushall", "OK");
    shop.roles();
    shop.await_reply(1, "get order", "paid");
    advice
}

pub(crate) fn a_refused_copy_replaces_its_original_only_on_request_and_all_hosts_may_move_at_once() -> Advice {
    let mut shop = Hosts::store("").unwrap();
    shop.roles();
    shop.await_reply(1, "set order paid", "OK");
    clone_host(&shop, 3);
    shop.start(13);
    await_refusal(&mut shop, 13);
    shop.kill(3);
    shop.start(13);
    let note = shop.path("host13/nodes.origin");
    let advice = Advice::ReplaceOriginal { note: note.display().to_string() };
    assert!(await_refusal(&mut shop, 13).contains(&advice.to_string()));
    std::fs::remove_file(note).unwrap();
    shop.start(13);
    let moved = format!("{}.13:6380", shop.network);
    await_that("the ID moves", || (1..=2).all(|host| shop.ask(host, 6380, "cluster nodes").contains(&moved)));
    await_that("the move is final", || {
        field(&shop.ask(13, 6380, "info server"), "uptime_in_seconds").parse::<u64>().unwrap() > 5
    });
    shop.start(3);
    assert!(await_refusal(&mut shop, 3).contains("stop that process and start this one again"));
    shop.kill(13);
    shop.start(3);
    shop.roles();

    shop.kill_all();
    for host in 21..=23 {
        shop.run("mv", &format!("host{} host{host}", host - 20)).must();
        rebind(&shop, host);
        shop.run("sed", &format!("-i /^cluster-join/s/#./#.2/g host{host}/quorate.conf")).must();
        shop.start(host);
    }
    shop.await_reply(22, "get order", "paid");
    await_that("all have settled", || (21..=23).all(|host| !shop.path(&format!("host{host}/nodes.origin")).exists()));
    advice
}

pub(crate) fn a_sentinel_with_a_copied_file_is_refused_until_it_follows_its_advice() -> Advice {
    let [primary, _replica] = Server::configured_pair("repl-diskless-sync-delay 0");
    let lines = format!("sentinel monitor m 127.0.0.1 {} 2", primary.port());
    let [first, second] = [(); 2].map(|()| Server::sentinel(Make::Ours, &lines));
    await_that("they know each other", || {
        [&first, &second].iter().all(|it| it.read("conf").contains("known-sentinel"))
    });

    let place = tempfile::tempdir().unwrap();
    let file = place.path().join("sentinel.conf");
    let log = place.path().join("log");
    let own_lines = format!("port {}\nlogfile {}\n", free_port(), log.display());
    std::fs::write(&file, second.read("conf") + &own_lines).unwrap();
    let start = || Process::start(Command::new(binary()).arg("sentinel").arg(&file));
    assert_eq!(start().await_end(), Some(1));
    let status = || quorate_interop::tool(&format!("status {}", first.address()));
    status().require(1, "a copy of its file");

    let log = std::fs::read_to_string(log).unwrap();
    let advice = Advice::RenewSentinelId { votes: format!("{}.votes", file.display()) };
    assert!(log.contains(&advice.to_string()), "{log}");
    Ran::of(Command::new("sed").args(["-i", "/^sentinel myid /d"]).arg(&file)).must();
    let _third = start();
    await_that("three Sentinels vote", || first.info("master0").contains("sentinels=3") && status().is_ok());
    advice
}

#[test]
fn a_copy_of_a_standby_takes_writes_and_expects_no_link_also_after_a_restart() {
    let lines = format!("cluster-enabled yes\ncluster-port {}\nappendonly yes\nappendfsync always", free_port());
    let mut original = quorate_interop::Server::configured(Make::Ours, &lines);
    original.order("CLUSTER ADDSLOTSRANGE 0 16383");
    await_that("it takes writes", || original.ask("SET order paid") == "OK");
    original.ask("JOURNAL REGISTER west standby 1; JOURNAL FENCE west 2");
    assert_eq!(original.info("journal_read_only"), "1");
    original.kill();
    let settings = "user app \"on nopass +get\" 1 1 applied\nuser default off 2 1 applied\n";
    std::fs::write(original.directory().join("shared-settings.conf"), settings).unwrap();
    let mut shop = Hosts::empty();
    shop.init(&format!("--hosts #.1 #.2 #.3 --from {}", original.directory().display()));
    for _ in 0..2 {
        shop.kill_all();
        shop.start_all(1..=3);
        shop.await_reply(1, "set order paid get", "paid");
        assert!(shop.ask(2, 6380, "acl users").contains("app"));
        assert!(!shop.ask(1, 6380, "info replication").contains("journal0"));
    }
}
