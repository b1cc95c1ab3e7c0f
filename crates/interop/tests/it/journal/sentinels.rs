//! A command that is given a server also asks the Sentinels of that server.

use quorate_interop::{Hosts, Make, Server, await_that, tool};

use super::tools::Tools;

#[test]
fn a_restore_leaves_a_deposed_primary_alone() {
    let Some(Hosts { servers, sentinels, .. }) = Hosts::watched(&[Make::Ours; 2], &[Make::Redis], "") else {
        return;
    };
    let place = tempfile::tempdir().unwrap();
    let location = place.path().join("backup");
    let source = Server::start(&[]);
    source.order("SET hello world");
    tool(&format!("backup take {} {}", source.address(), location.display())).must();
    await_that("the failover begins", || sentinels[0].ask("SENTINEL FAILOVER mymaster") == "OK");
    let [old, new] = [&servers[0], &servers[1]];
    await_that("the failover ends", || sentinels[0].field("port") == Some(new.port().to_string()));
    await_that("the Sentinel has connected again", || old.ask("PUBSUB CHANNELS").contains("hello"));
    tool(&format!("backup restore {} {}", location.display(), old.address())).must();
    assert_eq!(new.ask("GET hello"), "world");
}

#[test]
fn a_switch_in_the_middle_of_a_failover_has_the_last_write_of_the_new_primary() {
    let Some(Hosts { servers, sentinels, .. }) = Hosts::watched(&[Make::Redis; 3], &[Make::Redis], "") else {
        return;
    };
    // This replica never turns to the new primary, so the failover doesn't end.
    servers[2].ask("CONFIG SET replica-priority 0; ACL SETUSER default -slaveof -replicaof");
    sentinels[0].order("SENTINEL SET mymaster failover-timeout 600000");
    let tools = Tools::new();
    let target = Server::start(&[]);
    let (link, at) = tools.start_migration(&sentinels[0], &target);
    assert!(link.log().contains("SENTINEL RESET"));
    await_that("the Sentinel knows the priority", || {
        sentinels[0].ask("SENTINEL REPLICAS mymaster").contains("priority 0")
    });
    await_that("the failover begins", || sentinels[0].ask("SENTINEL FAILOVER mymaster") == "OK");
    let port = servers[1].port().to_string();
    await_that("clients turn", || sentinels[0].ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").contains(&port));
    servers[1].order("SET order paid");
    await_that("the switch succeeds", || tools.run(&format!("link switch --to {at}")).is_ok());
    assert_eq!(target.ask("GET order"), "paid");
}

#[test]
fn no_earlier_answer_of_a_sentinel_is_enough_for_a_switch() {
    let Some(Hosts { servers: _servers, sentinels, .. }) = Hosts::watched(&[Make::Ours; 2], &[Make::Ours], "") else {
        return;
    };
    let tools = Tools::new();
    let target = Server::start(&[]);
    let (_link, at) = tools.start_migration(&sentinels[0], &target);
    sentinels[0].signal("-STOP");
    let switch = tools.run(&format!("link switch --to {at}"));
    // The Sentinel's last answer may expire before the switch asks for a new one.
    let reason =
        if switch.said().contains("no primary answers") { "nothing was changed" } else { "no Sentinel confirms" };
    switch.require(1, reason);
    sentinels[0].signal("-CONT");
}
