//! Tests failovers with our Sentinels and Redis', alone and in one quorum, over servers of both. Also tests that writes
//! and votes are not lost, and that hostile messages are refused.
//!
//! `QUORATE_RUNS` sets how often the outage of a `kill -9` is measured (default: 3).

mod busy_primary;
mod lease;
mod outage;

use std::time::Instant;

use quorate_client::{Client, Reply};
use quorate_interop::Make::{Ours, Redis};
use quorate_interop::certificates::Authority;
use quorate_interop::harness::fault::Fault::{self, Kill, Pause, Restart};
use quorate_interop::router::{Directory, Discovery};
use quorate_interop::sentinels::{NAME, QUICK};
use quorate_interop::writers::{Notice, Plan, Writers};
use quorate_interop::{
    Hosts, Make, Server, Talk, assert_contains, await_data, await_that, fake, free_port, http, items, median, setting,
    shown, tests,
};

const ID: &str = "0123456789012345678901234567890123456789";

/// The server recognises the connections of Sentinels by such names.
pub(crate) fn observer(server: &Server) -> Client {
    let mut client = server.connect();
    client.order("CLIENT SETNAME sentinel-0a1b2c3d-cmd");
    client
}

/// Sentinels of Redis would take 10 s to make an old primary a replica.
pub(crate) fn hurry(sentinels: &[Server]) {
    for sentinel in sentinels {
        sentinel.order("SENTINEL DEBUG INFO-PERIOD 1000 PUBLISH-PERIOD 500");
    }
}

/// Starts a Sentinel of ours that watches `primary`, with further lines in its file.
fn watch(primary: &Server, quorum: usize, lines: &str) -> Server {
    Server::sentinel(Ours, &format!("sentinel monitor {NAME} 127.0.0.1 {} {quorum}\n{lines}", primary.port()))
}

/// The fault hits the primary, and ends when that has a successor. A primary that starts again has no data.
fn fail_over(fault: Fault, servers: &[Make], sentinels: &[Make], lines: &str) {
    let Some(mut deployment) = Hosts::watched(servers, sentinels, lines) else { return };
    deployment[0].connect().fill(100, (0..100).map(|number| format!("SET key:{number} value")));
    let has_keys = |server: &Server| server.try_ask("DBSIZE") == "100";
    await_data("the replicas have all keys", || deployment.iter().all(has_keys));
    let begun = Instant::now();
    deployment.cause(&fault);
    let next = deployment.await_successor(deployment[0].port());
    println!("{servers:?} under {sentinels:?}: {} ms", begun.elapsed().as_millis());
    if !sentinels.contains(&Ours) {
        hurry(&deployment.sentinels);
    }
    deployment.heal(&fault);
    deployment.await_agreement();
    // Redis' Sentinels may apply the old primary's state to the new one, and fail over again.
    if !sentinels.contains(&Redis) {
        assert_eq!(deployment.primary(), next, "a second failover without need");
        await_data("all servers have all keys", || deployment.iter().all(has_keys));
    }
}

tests! {
    our_sentinels_fail_over_real_servers_without_waiting => fail_over(Kill(0), &[Redis; 3], &[Ours; 3], "");
    real_sentinels_fail_over_our_servers => fail_over(Kill(0), &[Ours; 3], &[Redis; 3], QUICK);
    two_of_ours_and_a_real_one_fail_over_without_waiting =>
        fail_over(Kill(0), &[Redis, Ours, Redis], &[Ours, Ours, Redis], "");
    two_real_ones_and_one_of_ours_fail_over => fail_over(Kill(0), &[Ours, Redis, Ours], &[Redis, Redis, Ours], QUICK);
    a_thawed_primary_is_demoted_when_it_answers => fail_over(Pause(0), &[Ours; 3], &[Ours; 3], QUICK);
    a_primary_that_restarts_at_once_with_nothing_takes_nobodys_data_with_it =>
        fail_over(Restart(0), &[Ours; 3], &[Ours; 3], "");
}

#[test]
fn a_failover_that_is_ordered_is_led_by_either_and_followed_by_all() {
    let Some(deployment) = Hosts::watched(&[Redis, Ours, Redis], &[Ours, Redis, Redis], QUICK) else { return };
    let mut leads = 0;
    for leader in [0, 1, 0] {
        // Redis refuses while it considers an earlier failover unfinished.
        let order = format!("SENTINEL FAILOVER {NAME}");
        await_that("the Sentinel starts the failover", || deployment.sentinels[leader].try_ask(&order) == "OK");
        leads = deployment.await_successor(deployment.servers[leads].port());
        // If a Redis Sentinel hears of a later failover during its own, it keeps the address of one and the epoch of
        // the other for good.
        deployment.await_agreement();
    }
}

/// Returns the outage at default settings, in seconds.
fn kill_once() -> f64 {
    let mut deployment = Hosts::watched(&[Ours; 3], &[Ours; 3], "").unwrap();
    let mut listener = deployment.sentinels[0].connect();
    listener.ask("PSUBSCRIBE *");
    let mut writer = Writers::start([Plan::new(Directory::of(Discovery::Sentinels, &deployment.sentinels), "written")]);
    writer.await_more(200);
    let since = Instant::now();
    let next = deployment.kill_primary();
    writer.await_more(100);
    writer.require_at(&deployment[next]);
    let outage = writer.longest_wait(since);
    println!("writes stall for {outage:?}");
    for notice in writer.take_notices().into_keys() {
        assert!(!matches!(&notice, Notice::Error(text) if !text.starts_with("READONLY")), "{notice:?}");
    }

    let mut events = std::iter::repeat_with(|| listener.hear()).take(1000);
    let switch = events.find(|event| event.starts_with("[pmessage * +switch-master ")).unwrap();
    assert!(switch.ends_with(&format!(" {}]", deployment.servers[next].port())), "{switch}");
    let told = Vec::from_iter(deployment.sentinels.iter().map(|it| it.ask(&format!("SENTINEL EXPLAIN {NAME}"))));
    assert!(told[0].contains("+switch-master"), "{}", told[0]);
    // A Sentinel may hear of the new primary before it has noticed the failure.
    assert!(told.iter().any(|text| text.contains("refuses connections")), "{told:?}");

    deployment.servers[0].restart();
    deployment.await_agreement();
    assert_eq!(deployment.primary(), next, "a second failover without need");
    outage.as_secs_f64()
}

#[test]
fn a_killed_primary_is_replaced_at_once_without_a_loss_and_the_sentinels_tell_why() {
    let outage = median((0..setting("QUORATE_RUNS", 3)).map(|_| kill_once()).collect());
    println!("median outage: {outage:.3} s");
    assert!(outage < 5.0, "a failover at default settings does not wait for silence");
}

#[test]
fn hostile_words_are_refused_and_nothing_is_believed() {
    let deployment = Hosts::watched(&[Ours; 2], &[Ours; 1], "").unwrap();
    let sentinel = &deployment.sentinels[0];
    let refuses = |words: &[&str], reason: &str| {
        let reply = sentinel.connect().reply_to(words);
        assert!(matches!(reply, Reply::Error(_)) && shown(&reply).contains(reason), "{words:?}: {}", shown(&reply));
    };
    let hello = |text: &str, reason| refuses(&["PUBLISH", "__sentinel__:hello", text], reason);
    let port = deployment.servers[0].port().to_string();
    let other = free_port();
    hello("nonsense", "Invalid hello");
    hello(&format!("127.0.0.1,{other},{ID},18446744073709551615,{NAME},127.0.0.1,{other},1"), "epoch");
    hello(&format!("127.0.0.1,{other},{ID},1,{NAME}\nx,127.0.0.1,{other},1"), "name");
    for epoch in ["9223372036854775807", "-1"] {
        refuses(&["SENTINEL", "IS-MASTER-DOWN-BY-ADDR", "127.0.0.1", &port, epoch, ID], "ERR");
    }
    let injection = format!("a\nsentinel monitor evil 127.0.0.1 {other} 1");
    for option in ["auth-pass", "auth-user"] {
        refuses(&["SENTINEL", "SET", NAME, option, &injection], "ERR Invalid argument");
    }
    refuses(&["SENTINEL", "SET", NAME, "notification-script", "/bin/true"], "denied for security reasons");
    refuses(&["SENTINEL", "CONFIG", "SET", "sentinel-user", "a\nb"], "ERR Invalid value");
    assert_eq!(sentinel.named_primary(), Some(deployment.servers[0].port()));
    await_that("the Sentinel has written its file", || sentinel.read("conf").contains("current-epoch"));
    let file = sentinel.read("conf");
    assert!(!file.contains("evil") && file.contains("current-epoch 0"), "{file}");
}

#[test]
fn a_hello_on_a_channel_names_no_primary_that_the_servers_do_not_know() {
    let Some(deployment) = Hosts::watched(&[Redis; 2], &[Ours; 1], "") else { return };
    let [primary, replica] = &deployment.servers[..] else { unreachable!() };
    let sentinel = &deployment.sentinels[0];
    let outsider = Server::configured(Ours, "");
    for (digit, named) in [("1", &outsider), ("2", replica)] {
        let id = digit.repeat(40);
        let hello = format!("127.0.0.1,{},{id},9,{NAME},127.0.0.1,{},9", free_port(), named.port());
        await_that("the Sentinel has read the hello", || {
            primary.try_ask(&format!("PUBLISH __sentinel__:hello {hello}"));
            sentinel.log().contains(&id)
        });
        assert_eq!(sentinel.named_primary(), Some(primary.port()));
    }
    assert!(!outsider.ask("CLIENT LIST").contains("sentinel-"));
}

#[test]
fn only_a_user_with_the_rights_of_a_sentinel_may_publish_a_hello() {
    let users = "user app on >a ~* &* +@all -@admin\nuser watch on >w &* +publish +slaveof";
    let server = Server::configured(Ours, users);
    let port = server.port();
    let hello = format!("127.0.0.1,{port},{},9,{NAME},127.0.0.1,{port},9", "1".repeat(40));
    let publish = format!("PUBLISH __sentinel__:hello {hello}");
    for name in ["app", "sentinel-1-cmd"] {
        assert_contains(&server.ask(&format!("AUTH app a; CLIENT SETNAME {name}; PING; {publish}")), &["NOPERM"]);
    }
    assert_eq!(server.ask(&format!("AUTH watch w; {publish}")), "OK; 0");

    let sentinel = watch(&server, 2, "user app on >a &* +@pubsub");
    assert!(sentinel.ask(&format!("AUTH app a; {publish}")).contains("NOPERM"));
}

/// rueidis doesn't start otherwise.
#[test]
fn a_sentinel_accepts_the_greeting_of_a_library_with_a_cache() {
    let sentinel = Server::sentinel(Ours, "");
    assert_eq!(sentinel.ask("CLIENT TRACKING ON OPTIN; CLIENT TRACKING OFF"), "OK; OK");
    assert!(sentinel.ask("CLIENT TRACKING").contains("wrong number"));
}

#[test]
fn the_only_copy_replaces_an_empty_primary_also_from_the_end_of_a_chain() {
    let empty = Server::configured(Ours, "");
    let middle = empty.replica("");
    let mut copy = Server::start(&[]);
    assert_eq!(copy.ask("SET order paid; SAVE"), "OK; OK");
    copy.restart_as(Ours, &["--save", "3600 1", "--replicaof", "127.0.0.1", &middle.port().to_string()]);
    let known = [&middle, &copy].map(|replica| format!("sentinel known-replica {NAME} 127.0.0.1 {}", replica.port()));
    let sentinel = watch(&empty, 1, &known.join("\n"));
    await_that("the copy leads", || sentinel.named_primary() == Some(copy.port()));
    assert_eq!(copy.ask("GET order"), "paid");
}

#[test]
fn a_vote_that_can_not_be_saved_is_not_given_and_a_file_that_was_cut_off_starts_no_sentinel() {
    let mut deployment = Hosts::watched(&[Ours; 2], &[Ours; 1], "").unwrap();
    let sentinel = &mut deployment.sentinels[0];
    // A directory replaces the file, because root could write to any file.
    let kept = sentinel.file().with_extension("kept");
    std::fs::rename(sentinel.file(), &kept).unwrap();
    std::fs::create_dir(sentinel.file()).unwrap();
    let port = deployment.servers[0].port().to_string();
    let vote = |sentinel: &Server, id: &str| {
        let request = format!("SENTINEL IS-MASTER-DOWN-BY-ADDR 127.0.0.1 {port} 7 {id}");
        shown(&items(&sentinel.connect().reply(&request))[1])
    };
    assert_eq!(vote(sentinel, ID), "*");
    assert!(sentinel.ask("SENTINEL FLUSHCONFIG").contains("Failed to save"));
    sentinel.await_log("not able to save");
    std::fs::remove_dir(sentinel.file()).unwrap();
    std::fs::rename(&kept, sentinel.file()).unwrap();
    await_that("the Sentinel votes after it saved the vote", || vote(sentinel, ID) == ID);
    // After a restart, the Sentinel must remember its vote and give no other in the same epoch.
    sentinel.restart();
    assert_eq!(vote(sentinel, &ID.replace('0', "a")), "*");

    sentinel.order("SENTINEL FLUSHCONFIG");
    sentinel.kill();
    let text = std::fs::read(sentinel.file()).unwrap();
    std::fs::write(sentinel.file(), &text[..text.len() - 9]).unwrap();
    sentinel.spawn();
    assert!(!sentinel.await_end());
    assert_contains(&sentinel.log(), &["cut off"]);
    std::fs::write(sentinel.file(), &text).unwrap();
    sentinel.restart();
}

#[test]
fn a_replica_that_is_gone_for_good_can_be_forgotten() {
    let mut deployment = Hosts::watched(&[Ours; 3], &[Ours; 1], "").unwrap();
    deployment.servers[2].kill();
    let forget = format!("SENTINEL FORGET {NAME} REPLICA 127.0.0.1 {}", deployment.servers[2].port());
    let sentinel = &deployment.sentinels[0];
    deployment.servers[0].await_info("connected_slaves", "1");
    sentinel.order(&forget);
    assert_eq!(sentinel.field("num-slaves").as_deref(), Some("1"));
    assert_eq!(sentinel.ask(&forget), "ERR No such replica");
}

#[test]
fn a_failover_to_a_server_with_two_addresses_ends() {
    let primary = Server::configured(Ours, "");
    let replica = primary.replica("bind 127.0.0.1 127.0.0.2");
    replica.await_link();
    let second = replica.port();
    let sentinel = watch(&primary, 1, &format!("sentinel known-replica {NAME} 127.0.0.2 {second}"));
    await_that("the Sentinel knows both addresses", || sentinel.field("num-slaves").as_deref() == Some("2"));
    await_that("it begins", || matches!(sentinel.call(&["SENTINEL", "FAILOVER", NAME]), Some(Reply::Simple(_))));
    await_that("the failover ends", || {
        sentinel.field("port") == Some(second.to_string()) && sentinel.log().contains("+failover-end ")
    });
}

#[test]
fn a_sentinel_that_listens_only_for_tls_has_metrics() {
    let [tls, metrics, watched] = [0; 3].map(|_| free_port());
    let authority = Authority::with_both();
    let tls = authority.lines("server", Some(tls));
    let lines = format!("{tls}metrics-port {metrics}\nsentinel monitor m 127.0.0.1 {watched} 1");
    let mut sentinel = Server::sentinel(Make::Ours, &lines);
    sentinel.kill();
    let port = format!("port {}\n", sentinel.port());
    assert!(sentinel.read("conf").contains(&port));
    sentinel.edit(|text| text.replace(&port, "port 0\n"));
    sentinel.spawn();
    let counts = |(status, text): (u16, String)| status == 200 && text.contains("redis_sentinel_masters 1");
    await_that("the metrics count the primary", || http::get(metrics, "/metrics").is_some_and(counts));
}

#[test]
fn the_log_has_the_address_of_a_server_with_invalid_replies() {
    let (listener, address) = fake::listen();
    // A number is no valid reply to PING.
    fake::serve(listener, |words, caller| caller.send(if words[0] == "PING" { ":1\r\n" } else { "+OK\r\n" }));
    let lines = format!("loglevel verbose\nsentinel monitor m {} {} 1", address.ip(), address.port());
    let sentinel = Server::sentinel(Ours, &lines);
    sentinel.await_log(&format!("Ignored an invalid reply of {address}: "));
}
