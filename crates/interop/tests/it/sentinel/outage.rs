//! Tests a primary that returns without its data after an outage in which its Sentinels ended, too.

use quorate_interop::Make::Ours;
use quorate_interop::sentinels::NAME;
use quorate_interop::{Hosts, Server, Talk, await_data, await_that, side_by_side, tests};

fn has_key(server: &Server) -> bool {
    server.try_ask("GET key") == "old"
}

/// Three servers, of which only the last one has saved the key. All processes have ended.
fn after_outage(server_lines: &str) -> Hosts {
    let lines = format!("repl-diskless-load swapdb\n{server_lines}");
    let mut deployment = Hosts::watched_with(&[Ours; 3], &lines, &[Ours; 3], "").unwrap();
    let [primary, _, saver] = &deployment.servers[..] else { unreachable!() };
    await_that("all confirm the primary", || primary.info("tenure_monitors") == "3");
    await_that("the primary has recorded that", || primary.file().with_file_name("primary.tenure").exists());
    primary.order("SET key old");
    await_data("the replica has the key", || has_key(saver));
    saver.order("SAVE");
    end_all(&mut deployment);
    deployment
}

/// The Sentinels stand still first, so that neither side notices the end of the other.
fn end_all(deployment: &mut Hosts) {
    for sentinel in &deployment.sentinels {
        sentinel.order("SENTINEL FLUSHCONFIG");
        sentinel.signal("-STOP");
    }
    for server in deployment.servers.iter_mut().chain(&mut deployment.sentinels) {
        server.kill();
    }
}

/// Starts a server that takes this long for its key.
fn begin_to_load(server: &mut Server, seconds: u32) {
    server.configure(&format!("key-load-delay {seconds}000000"));
    server.spawn();
    server.await_info("loading", "1");
}

fn await_refusal(replica: &Server) {
    await_that("the replica refuses the primary", || replica.info("master_link_error").contains("refused"));
}

fn await_the_saver_leads(deployment: &Hosts) {
    let saver = deployment.servers[2].port();
    await_that("the replica with the data leads", || {
        deployment.sentinels.iter().all(|sentinel| sentinel.named_primary() == Some(saver))
    });
    await_data("all servers have the key", || deployment.servers.iter().all(has_key));
}

#[test]
fn the_replica_with_the_data_replaces_an_empty_primary() {
    let mut deployment = after_outage("");
    deployment.start_all(0..3);
    await_that("the other replica has copied the empty primary", || deployment.servers[1].is_linked());
    deployment.start_sentinels();
    await_the_saver_leads(&deployment);
}

#[test]
fn an_empty_primary_is_neither_named_nor_confirmed_while_a_replica_loads() {
    let mut deployment = after_outage("primary-lease-wait 3");
    deployment[0].spawn();
    deployment[1].spawn();
    begin_to_load(&mut deployment[2], 6);
    await_that("the primary answers", || !deployment[0].info("tenure").is_empty());
    deployment.start_sentinels();
    await_that("the replica has loaded", || {
        let named = deployment.sentinels[0].named_primary();
        let standing = deployment[0].info("tenure");
        let still_loads = deployment[2].info("loading") == "1";
        assert!(!still_loads || named.is_none() && standing == "held", "{named:?}, {standing:?}");
        !still_loads
    });
    await_the_saver_leads(&deployment);
}

#[test]
fn an_empty_replica_is_not_promoted_while_another_one_loads() {
    let mut deployment = after_outage("");
    deployment.servers[1].restart();
    deployment.servers[1].order("CONFIG SET replica-priority 10");
    begin_to_load(&mut deployment.servers[2], 6);
    for sentinel in &mut deployment.sentinels {
        sentinel.restart();
        sentinel.order(&format!("SENTINEL SET {NAME} down-after-milliseconds 1000"));
    }
    let [_, empty, saver] = &deployment.servers[..] else { unreachable!() };
    await_that("the replica with the data leads", || {
        // A Sentinel closes the connections of a server that it reconfigures, so there may be no reply.
        assert_ne!(empty.info("role"), "master");
        saver.is_primary()
    });
    assert!(has_key(saver));
}

#[test]
fn an_absent_primary_is_not_named_while_a_replica_loads() {
    let mut deployment = after_outage("");
    begin_to_load(&mut deployment.servers[2], 600);
    deployment.start_sentinels();
    let sentinel = &deployment.sentinels[0];
    sentinel.order(&format!("SENTINEL SET {NAME} down-after-milliseconds 5000"));
    // By then, the Sentinel no longer waits for the others to confirm its configuration.
    sentinel.await_log("+sdown master");
    assert_eq!(sentinel.named_primary(), None);
}

#[test]
fn an_empty_replica_does_not_replace_an_empty_primary_while_the_one_with_the_data_restarts() {
    let mut deployment = after_outage("");
    deployment.start_all([0, 2]);
    await_refusal(&deployment[2]);
    deployment.start_sentinels();
    // They go on waiting for the other replica.
    let knows = |sentinel: &Server| sentinel.try_ask(&format!("SENTINEL INFO-CACHE {NAME}")).contains("refused");
    await_that("the Sentinels know that", || deployment.sentinels.iter().all(knows));
    deployment.servers[2].kill();
    deployment.servers[1].restart();
    await_that("a leader has made its choice", || {
        let has_chosen = |log: String| log.contains("no-good-slave") || log.contains("+selected-slave");
        deployment.sentinels.iter().map(Server::log).any(has_chosen)
    });
    deployment.servers[2].restart();
    await_the_saver_leads(&deployment);
}

#[test]
fn a_replica_that_returns_late_replaces_a_primary_that_is_still_empty() {
    let mut deployment = after_outage("");
    deployment.start_all(0..2);
    deployment.start_sentinels();
    await_that("the wait has ended", || deployment[0].info("tenure_monitors") == "3");
    deployment.servers[2].restart();
    await_the_saver_leads(&deployment);
}

#[test]
fn a_primary_that_has_taken_a_write_stays() {
    let mut deployment = after_outage("primary-lease-wait 0");
    deployment.start_all(0..3);
    await_refusal(&deployment[2]);
    // The primary is empty again, but a failover would undo this deletion.
    assert_eq!(deployment[0].ask("SET key new; DEL key"), "OK; 1");
    deployment.start_sentinels();
    deployment[0].await_info("tenure_monitors", "3");
    deployment[0].order("SET key new");
    assert!(deployment.sentinels.iter().all(|sentinel| !sentinel.log().contains("+sdown master")));
}

#[test]
fn an_empty_primary_answers_no_read_before_it_is_confirmed() {
    let mut deployment = after_outage("primary-lease-wait 600");
    deployment.start_all(0..3);
    let [primary, _, saver] = &deployment.servers[..] else { unreachable!() };
    let mut reader = primary.begin("GET key");
    await_that("the read waits", || primary.info("blocked_clients") == "1");
    // It answers LOADING while it looks at the primary's snapshot.
    await_data("the replica has kept the key", || has_key(saver));
    deployment.start_sentinels();
    await_the_saver_leads(&deployment);
    let reply = reader.hear();
    assert!(reply == "closed" || reply == "old", "{reply}");
}

/// Three members and their Sentinels, which have all ended as soon as `is_due`. The primary has lost its directory.
fn durable_shard_after_outage(is_due: impl Fn(&Hosts) -> bool) -> Hosts {
    let lines = "sync-replication yes\nappendonly yes\nappendfsync everysec";
    let sentinel_lines = format!("sentinel down-after-milliseconds {NAME} 2000");
    let mut deployment = Hosts::watched_with(&[Ours; 3], lines, &[Ours; 3], &sentinel_lines).unwrap();
    deployment[0].await_info("sync_repl_members", "3");
    await_that("the outage is due", || is_due(&deployment));
    deployment[0].order("SET key old");
    end_all(&mut deployment);
    let directory = deployment[0].directory();
    std::fs::remove_dir_all(directory.join("appendonlydir")).unwrap();
    std::fs::remove_file(directory.join("sync-set.conf")).unwrap();
    deployment
}

fn assert_one_failover_restores(mut deployment: Hosts) {
    deployment.start_all(0..3);
    deployment.start_sentinels();
    await_that("a replica leads", || deployment.servers[1..].iter().any(|it| it.try_ask("SET new 1") == "OK"));
    await_data("all servers have the key", || deployment.servers.iter().all(has_key));
    deployment.sentinels[0].await_log("+switch-master");
    assert_eq!(deployment.sentinels[0].log().matches("+switch-master").count(), 1);
}

tests! {
    a_durable_shard_needs_one_failover_for_its_empty_primary => assert_one_failover_restores(durable_shard_after_outage(|_| true));
}

/// The three members were the majority that stored the last membership, and one of them has lost it.
#[test]
fn a_durable_shard_recovers_although_its_witnesses_have_stored_no_membership() {
    let two_vote =
        |all: &Hosts| all.sentinels.iter().filter(|it| it.read("conf.votes").contains("\nvote ")).count() == 2;
    let deployment = durable_shard_after_outage(two_vote);
    for sentinel in &deployment.sentinels {
        let text = sentinel.read("conf.votes");
        let without_votes = String::from_iter(text.split_inclusive('\n').filter(|it| !it.starts_with("vote ")));
        std::fs::write(sentinel.directory().join("conf.votes"), without_votes).unwrap();
    }
    assert_one_failover_restores(deployment);
}

#[test]
fn a_new_sentinel_whose_primary_is_a_replica_finds_the_best_copy() {
    side_by_side([(false, 1), (true, 0), (true, 1)], |(is_circle, best)| {
        let servers = Server::pair(Ours, &[]).unwrap();
        servers[1].order("REPLICAOF NO ONE");
        servers[best].order("SET last 1");
        if is_circle {
            // Neither may copy the other.
            servers[0].order("REPLICAOF 127.0.0.1 1");
            servers[1].order(&servers[0].replicaof());
        }
        servers[0].order(&servers[1].replicaof());
        let sentinel = super::watch(&servers[0], 1, "");
        await_that("the best copy leads", || {
            servers[best].is_primary() && sentinel.named_primary() == Some(servers[best].port())
        });
        servers[1 - best].await_link();
        assert_eq!(servers[best].ask("GET last"), "1");
    });
}

#[test]
fn a_sentinel_opens_a_circle_of_servers_that_it_knows() {
    let deployment = Hosts::watched(&[Ours; 2], &[Ours], "").unwrap();
    deployment.sentinels[0].order(&format!("SENTINEL SET {NAME} down-after-milliseconds 600000"));
    let [primary, replica] = &deployment.servers[..] else { unreachable!("two were started") };
    assert_eq!(primary.ask("SET key old; WAIT 1 0"), "OK; 1");
    primary.order(&replica.replicaof());
    await_that("one of them takes writes", || deployment.iter().any(|server| server.try_ask("SET new 1") == "OK"));
    assert!(has_key(primary) && has_key(replica));
}
