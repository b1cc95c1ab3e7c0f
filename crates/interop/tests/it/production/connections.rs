//! A client whose connection is open has missed nothing: no message, no change of a watched key, and no part of a pipeline.

use quorate_client::Client;
use quorate_interop::harness::fault::Fault;
use quorate_interop::{Hosts, Server, Talk, Traffic, await_that};
use quorate_stdx::Rng;

use crate::client_port::spanning::sum;

/// Causes a message of each kind, and returns them as a subscriber hears them.
fn publish_all_kinds(client: &mut Client, name: &str) -> Vec<String> {
    let script = "redis.call('INCR',KEYS[1])return(redis.call('PUBLISH','news',ARGV[1]))";
    assert_eq!(client.ask(&format!("PUBLISH news {name}; SPUBLISH shard {name}")), "1; 1");
    assert_eq!(client.ask(&format!("EVAL {script} 1 n script")), "1");
    assert_eq!(client.ask("MULTI; PUBLISH other queued; EXEC"), "OK; QUEUED; [1]");
    client.order(&format!("SET {name} 1 PX 1"));
    await_that("the key has expired", || client.ask(&format!("EXISTS {name}")) == "0");
    vec![
        format!("[message news {name}]"),
        format!("[smessage shard {name}]"),
        "[message news script]".to_owned(),
        "[pmessage o* other queued]".to_owned(),
        format!("[message __keyevent@0__:set {name}]"),
        format!("[message __keyevent@0__:expired {name}]"),
    ]
}

#[test]
fn messages_watches_and_waits_outlast_a_failover_that_the_proxy_sleeps_through() {
    let mut shop = Hosts::unencrypted();
    let [primary, replica, _] = shop.roles();
    let proxy = shop.proxy("");
    let mut other = shop.client_at(replica, 6379);
    other.order("CONFIG SET notify-keyspace-events E$x");
    let [mut subscriber, mut holder, mut loser, mut writer, mut idle] =
        [(); 5].map(|()| proxy.log_in(&shop.password()));
    subscriber.ask("SUBSCRIBE news; SSUBSCRIBE shard; PSUBSCRIBE o*; SUBSCRIBE __keyevent@0__:set; SUBSCRIBE __keyevent@0__:expired");
    holder.ask("INCR {a}lock; WATCH {a}lock; SELECT 2; WATCH b");
    loser.ask("WATCH c; WATCH {a}stock");
    writer.ask("INCR written");
    idle.order("CLIENT SETNAME idle");

    proxy.signal("-STOP");
    let mut expected = publish_all_kinds(&mut other, "before");
    other.ask("INCR {a}stock");
    shop.kill(primary);
    expected.extend(publish_all_kinds(&mut other, "after"));
    proxy.signal("-CONT");

    assert_eq!(Vec::from_iter(expected.iter().map(|_| subscriber.hear())), expected);
    assert_eq!(subscriber.ask("SUNSUBSCRIBE"), "[sunsubscribe shard 0]");
    assert_eq!(holder.ask("MULTI; INCR b; EXEC"), "OK; QUEUED; [1]");
    assert_eq!(loser.ask("MULTI; INCR c; EXEC"), "OK; QUEUED; nil");
    assert_eq!(writer.ask("WAIT 1 0"), "1");
    await_that("the idle client is listed", || other.ask("CLIENT LIST").contains(" name=idle "));
    assert_eq!(other.ask("CLIENT KILL NAME idle"), "1");
    assert_eq!(idle.hear(), "closed");
    other.order("CONFIG SET timeout 1");
    assert_eq!(writer.hear(), "closed");
}

#[test]
fn a_host_that_restarts_repeats_no_event_and_has_all_their_classes() {
    let mut shop = Hosts::unencrypted();
    let [_, replica, other] = shop.roles();
    let [mut writer, mut subscriber] = [(); 2].map(|()| shop.client_at(other, 6379));
    writer.order("CONFIG SET notify-keyspace-events EAn; FLUSHDB; SET a 1");
    subscriber.ask("SUBSCRIBE __keyevent@0__:new");
    shop.start(replica);
    shop.roles();
    await_that("the host knows the subscriber", || shop.client_at(replica, 6380).ask("PUBSUB CHANNELS") != "[]");
    writer.order("SET b 1");
    assert_eq!(subscriber.hear(), "[message __keyevent@0__:new b]");
}

#[test]
fn a_subscriber_is_closed_only_if_the_backlog_lacks_its_gap() {
    let mut shop = Hosts::unencrypted();
    let [primary, replica, _] = shop.roles();
    let proxy = shop.proxy("");
    let mut other = shop.client_at(replica, 6379);
    other.order("CONFIG SET repl-backlog-size 100kb");
    let mut subscriber = proxy.log_in(&shop.password());
    subscriber.ask("SUBSCRIBE news");
    let flood = format!("SET large {}", "x".repeat(1 << 20));
    other.ask(&format!("PUBLISH news first; {flood}"));
    assert_eq!(subscriber.hear(), "[message news first]");

    proxy.signal("-STOP");
    shop.kill(primary);
    other.ask("PUBLISH news missed");
    // The log drops old bytes at a later write, when its readers have passed them.
    for _ in 0..3 {
        other.order(&flood);
    }
    proxy.signal("-CONT");
    assert_eq!(subscriber.hear(), "closed");

    // After a restart, no backlog has the message.
    let mut subscriber = proxy.log_in(&shop.password());
    subscriber.ask("SUBSCRIBE news");
    proxy.signal("-STOP");
    shop.start_all(1..=3);
    shop.client_at(shop.roles()[0], 6379).ask("PUBLISH news missed");
    shop.restart_all();
    proxy.signal("-CONT");
    assert_eq!(subscriber.hear(), "closed");
}

#[test]
fn without_durable_writes_a_subscriber_is_closed_when_it_may_have_missed_a_message() {
    for mut nodes in [Hosts::replicated(1, &[]), Hosts::cluster(1, 1, &[])] {
        await_that("the gateway serves", || nodes.connect(1).ask("SET key 0") == "OK");
        let [mut subscriber, mut monitor] = [(); 2].map(|()| nodes.connect(1));
        subscriber.ask("SUBSCRIBE news");
        assert_eq!(nodes.connect(0).ask("PUBLISH news 1; PUBLISH news 2"), "1; 1");
        assert_eq!([subscriber.hear(), subscriber.hear()], ["[message news 1]", "[message news 2]"]);
        monitor.order("MONITOR");
        nodes.kill(0);
        assert_eq!(subscriber.hear(), "closed");
        assert!((0..100).any(|_| monitor.hear() == "closed"));
    }
}

#[test]
fn without_durable_writes_no_wait_confirms_what_a_lost_primary_has_written() {
    let mut nodes = Hosts::cluster(2, 0, &[]);
    assert_eq!(nodes.connect(0).ask("SET a 1; RESET; WAIT 0 1; PING"), "OK; RESET; 0; PONG");
    let pipeline = ["SET b 1; SET a 1"; 5].join("; ");
    let writers = ["SET a 1", "MSET a 1 b 1", &pipeline].map(|writes| {
        let mut writer = nodes.connect(0);
        writer.order(writes);
        writer
    });
    nodes.start(1);
    await_that("the shard is back", || nodes.connect(0).ask("DEL a; GET a").ends_with("nil"));
    for mut writer in writers {
        assert_eq!(writer.ask("WAIT 0 1"), "0");
        assert_eq!(writer.hear(), "closed");
    }
}

#[test]
fn a_subscriber_at_a_promoted_replica_gets_nothing_from_the_former_primary() {
    let nodes = Hosts::replicated(1, &[]);
    await_that("the gateway serves", || nodes.connect(1).ask("SET key 0") == "OK");
    let mut subscriber = nodes.connect(1);
    subscriber.ask("SUBSCRIBE news");
    nodes.node(1).connect().order("REPLICAOF NO ONE");
    subscriber.ask("SUBSCRIBE other");
    nodes.connect(0).ask("PUBLISH news stale");
    assert_eq!(subscriber.hear(), "closed");
}

#[test]
fn a_subscriber_is_closed_if_a_primary_that_it_never_reached_is_replaced() {
    let mut nodes = Hosts::replicated(1, &[]);
    nodes.kill(0);
    let mut subscriber = nodes.connect(1);
    assert_eq!(subscriber.ask("SUBSCRIBE news"), "[subscribe news 1]");
    nodes.node(1).order("REPLICAOF NO ONE");
    assert_eq!(subscriber.hear(), "closed");
}

#[test]
fn an_outage_closes_each_client_that_could_overlook_a_refusal_and_its_end_invalidates_a_broadcast_cache() {
    let mut shop = Hosts::unencrypted();
    let hosts = shop.roles();
    let proxy = shop.proxy("--wait-limit 1s");
    let [mut subscriber, mut tracker, mut silent, mut skipping, mut selecting] =
        [(); 5].map(|()| proxy.log_in(&shop.password()));
    tracker.ask("HELLO 3; CLIENT TRACKING on BCAST");
    silent.send("CLIENT REPLY OFF; INCR n");
    await_that("the first write has run", || skipping.ask("GET n") == "1");
    assert_eq!(tracker.hear(), ">[invalidate [n]]");
    shop.kill_together(&hosts);
    let invalidation = tracker.hear();
    assert!(invalidation.contains("invalidate nil"), "{invalidation}");
    assert!(subscriber.ask("SUBSCRIBE news").contains("LOADING"));
    assert_eq!(subscriber.hear(), "closed");
    skipping.send("CLIENT REPLY SKIP");
    assert!(skipping.hear().contains("LOADING"));
    assert_eq!(skipping.hear(), "closed");
    assert!(selecting.ask("MULTI; SELECT 3; SET s 1; EXEC").contains("LOADING"));
    assert_eq!(selecting.hear(), "closed");
    silent.send("INCR n");
    assert_eq!(silent.hear(), "closed");
    shop.start_all(hosts);
    shop.roles();
    assert_eq!(tracker.hear(), invalidation);
}

/// Requests of a connection that a whole application shares. Some fail.
fn draw_pipeline(rng: &mut Rng) -> String {
    let mut requests = Vec::new();
    for _ in 0..1 + rng.below(40) {
        let key = rng.below(8);
        requests.push(match rng.below(40) {
            0 => "SELECT 99".to_owned(),
            1 => format!("MULTI; INCR {key}; NONSENSE; EXEC"),
            2 => format!("MULTI; SELECT {}; INCR {key}; EXEC", rng.below(3)),
            3 => format!("MULTI; INCR {key}; DISCARD"),
            4 => "MULTI; EXEC; PING".to_owned(),
            5 => format!("MULTI; INCR {key}; LPUSH {key} a; EXEC"),
            6 => format!("WATCH {key}; INCR {}; MULTI; INCR {key}; EXEC", rng.below(2)),
            7..12 => format!("SELECT {}", rng.below(3)),
            12..26 => format!("MULTI; INCR {key}; GET {key}; EXEC"),
            26..33 => format!("GET {key}"),
            _ => format!("INCR {key}"),
        });
    }
    requests.join("; ")
}

fn compare_pipelines(client: &mut Client, seed: u64, goes_on: impl Fn(usize) -> bool) {
    let single = Server::start(&[]);
    let mut reference = single.connect();
    let mut rng = Rng::new(seed);
    client.ask("SELECT 0; FLUSHALL");
    for round in (0..).take_while(|round| goes_on(*round)) {
        let pipeline = draw_pipeline(&mut rng);
        assert_eq!(client.ask(&pipeline), reference.ask(&pipeline), "round {round}: {pipeline}");
    }
}

#[test]
fn a_pipeline_with_transactions_gets_the_replies_of_one_server_through_faults() {
    let mut shop = Hosts::unencrypted();
    let proxy = shop.proxy("--wait-limit 20s");
    let password = shop.password();
    let compare = |_, traffic: &Traffic| {
        let mut client = proxy.log_in(&password);
        compare_pipelines(&mut client, 1, |_| traffic.goes_on());
        client
    };
    let mut clients = Traffic::during(0..1, compare, |_| {
        for _ in 0..2 {
            shop.must("handover shop");
            let [primary, ..] = shop.roles();
            shop.suffer(&Fault::Kill(primary), || assert_eq!(proxy.log_in(&password).ask("DEL nothing"), "0"));
            shop.roles();
        }
    });

    let [primary, replica, _] = shop.roles();
    let waits = || shop.client_at(primary, 6380).figure("sync_repl_waits");
    for mut client in [clients.remove(0), shop.client_at(replica, 6379)] {
        client.ask("HELLO 3; CLIENT TRACKING ON OPTIN");
        let before = waits();
        let requests = "SELECT 1; MULTI; INCR a; EXEC; PING; SELECT 2; CLIENT CACHING YES; GET cached; GET b";
        client.ask(&[requests; 100].join("; "));
        assert!(waits() - before < 20, "{} commits", waits() - before);
        shop.client_at(primary, 6379).ask("SELECT 2; INCR b; INCR cached");
        assert_eq!(client.hear(), ">[invalidate [cached]]");
    }
}

#[test]
fn a_pipeline_with_transactions_for_several_shards_runs_as_a_few() {
    let nodes = Hosts::cluster(3, 0, &["--cluster-databases", "16"]);
    let proxy = Server::proxy(&nodes.node(0).address().to_string());
    for (seed, mut client) in [(2, proxy.connect()), (3, nodes.connect(1))] {
        compare_pipelines(&mut client, seed, |round| round < 30);
        let before = sum(&nodes, "plain_spanning_requests");
        client.ask(&["MULTI; INCR a; EXEC; SELECT 1; INCR b; MULTI; INCR c; EXEC"; 30].join("; "));
        assert!((1..5).contains(&(sum(&nodes, "plain_spanning_requests") - before)));
    }
}

#[test]
fn blocked_clients_of_a_proxy_keep_their_order_through_a_failover() {
    let mut shop = Hosts::unencrypted();
    let [primary, replica, other] = shop.roles();
    let proxy = shop.proxy("");
    let blocked_at = |shop: &Hosts, host| shop.client_at(host, 6380).ask("CLIENT LIST").matches(" cmd=blpop ").count();
    let mut workers = [(); 4].map(|()| proxy.log_in(&shop.password()));
    workers.swap(0, 2);
    for (earlier, worker) in workers.iter_mut().enumerate() {
        worker.send("BLPOP jobs 0");
        await_that("the worker waits", || blocked_at(&shop, primary) > earlier);
    }
    shop.kill(primary);
    await_that("all wait at the successor", || blocked_at(&shop, replica) + blocked_at(&shop, other) == 4);
    shop.client_at(replica, 6379).ask("RPUSH jobs 1 2 3 4");
    assert_eq!(workers.map(|mut worker| worker.hear()), ["[jobs 1]", "[jobs 2]", "[jobs 3]", "[jobs 4]"]);
}

#[test]
fn a_cut_off_cache_is_emptied_before_its_ping_is_answered() {
    let nodes = Hosts::replicated(1, &[]);
    await_that("the gateway serves", || nodes.connect(1).ask("SET key 0") == "OK");
    let mut cache = nodes.connect(1);
    cache.ask("HELLO 3; CLIENT TRACKING ON; GET key");
    assert_eq!(cache.ask("PING"), "PONG");
    nodes.node(0).signal("-STOP");
    assert!(cache.ask("PING").contains("invalidate"));
    assert_eq!(cache.hear(), "PONG");
}
