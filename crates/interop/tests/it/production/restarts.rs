//! Tests that a restarted host of a store copies only what it has missed, and everything if its files prove nothing.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use quorate_client::Client;
use quorate_interop::router::{Directory, Discovery, Limits};
use quorate_interop::writers::{Pace, Plan, Writers};
use quorate_interop::{
    Hosts, Server, TIMEOUT, Talk as _, assert_in_time, await_data, await_that, field, is_measurement, size, try_ask,
};

use super::operator::count_full_syncs;

const HOSTS: [usize; 3] = [1, 2, 3];
/// The digest of ten million keys takes long.
const REPLY_LIMIT: Duration = Duration::from_secs(300);

fn start() -> Hosts {
    Hosts::empty().found(3, "--no-tls --set enable-debug-command=yes")
}

/// Selects database 5, because a stream that continues in the middle names none.
fn node(shop: &Hosts, host: usize) -> Client {
    let mut client = shop.client_at(host, 6380);
    client.set_limit(REPLY_LIMIT).unwrap();
    client.order("SELECT 5");
    client
}

/// Waits until a primary has a sync set of this size, and streams to all of it.
fn await_primary(shop: &Hosts, copies: usize) -> usize {
    let mut primary = None;
    await_that(&format!("there are {copies} copies"), || {
        let infos = HOSTS.map(|host| try_ask(shop[host].address(), &format!("AUTH {}; INFO", shop.password())));
        let info = |host: usize, name| field(&infos[host - 1], name);
        let is_copy =
            |host: &usize| info(*host, "sync_repl_complete") == "1" && info(*host, "master_link_status") != "down";
        primary = HOSTS.into_iter().find(|host| {
            info(*host, "sync_repl_members") == copies.to_string()
                && info(*host, "sync_repl_wait_reason") == "none"
                && info(*host, "connected_slaves") == (copies - 1).to_string()
                && node(shop, *host).ask("EXISTS none") == "0"
        });
        primary.is_some() && HOSTS.into_iter().filter(is_copy).count() == copies
    });
    primary.unwrap()
}

fn require_equal_data(shop: &Hosts) {
    await_data("all hosts have the same data", || {
        let digests = HOSTS.map(|host| node(shop, host).ask("DEBUG DIGEST"));
        digests.iter().all(|digest| digest.len() == 40 && *digest == digests[0])
    });
}

/// The last increment of the append-only file.
fn last_increment(server: &Server) -> PathBuf {
    let manifest = server.read("appendonlydir/appendonly.aof.manifest");
    let name = manifest.split(' ').rfind(|word| word.ends_with(".incr.aof")).unwrap();
    server.directory().join("appendonlydir").join(name)
}

/// A client with 500 writes per second through any host. Its number chooses the first one.
fn writer(shop: &Hosts, number: usize) -> Plan {
    let mut seeds = HOSTS.map(|host| shop.socket_address(host, 6379));
    seeds.rotate_left(number % 3);
    let directory = Directory { login: vec![shop.password()], ..Directory::new(Discovery::Nodes, seeds.into()) };
    Plan { limits: Limits::of(TIMEOUT), pace: Pace::Rate(500), ..Plan::new(directory, number).spread(10) }
}

/// Returns the longest pause of a client.
fn measure_restart(shop: &mut Hosts, host: usize, signal: &str, writers: &Writers) -> Duration {
    let role = node(shop, host).info("role");
    let logged = shop[host].log().len();
    let began = Instant::now();
    shop.signal(host, signal);
    shop[host].await_end();
    let stopped = Instant::now();
    writers.await_more(100);
    await_that("the downtime is over", || stopped.elapsed() >= Duration::from_secs(size(0, 10)));
    let started = Instant::now();
    shop.start(host);
    await_primary(shop, 3);
    let until_three = started.elapsed();
    writers.await_more(size(100, 1000));
    let log = shop[host].log();
    let loads = Vec::from_iter(log[logged..].lines().filter_map(|line| line.split("from append only file: ").nth(1)));
    let longest = writers.longest_wait(began);
    println!("{signal} of a {role}: longest pause {longest:.2?}, load {loads:?}, three copies after {until_three:.2?}");
    longest
}

#[test]
fn each_host_restarts_under_load_without_a_full_sync() {
    let mut shop = start();
    let keys = size(1000, 10_000_000);
    node(&shop, await_primary(&shop, 3)).fill(1000, (0..keys).map(|key| format!("SET key:{key:012} {key:064}")));
    await_primary(&shop, 3);
    let full_syncs = count_full_syncs(&shop);
    let mut writers = Writers::start((0..size(1, 10)).map(|number| writer(&shop, number)));
    writers.await_more(100);
    let mut longest = Duration::ZERO;
    for signal in ["TERM", "KILL"] {
        // A replica comes first, so that each signal meets both roles.
        let primary = await_primary(&shop, 3);
        for host in [primary % 3 + 1, primary, (primary + 1) % 3 + 1] {
            longest = longest.max(measure_restart(&mut shop, host, signal, &writers));
            assert_eq!(count_full_syncs(&shop), full_syncs, "{signal} of host {host}");
        }
    }
    let primary = await_primary(&shop, 3);
    writers.require_at(&shop[primary]);
    println!("{writers}");
    assert_eq!(node(&shop, primary).ask("DBSIZE"), keys.to_string());
    require_equal_data(&shop);
    assert_in_time!(!is_measurement() || longest <= Duration::from_millis(500), "writes have paused for {longest:?}");
}

#[test]
fn a_primary_rewinds_writes_that_only_its_own_file_has_after_two_failovers() {
    let mut shop = start();
    let old = await_primary(&shop, 3);
    let replicas = [old % 3 + 1, (old + 1) % 3 + 1];
    let mut client = node(&shop, old);
    assert_eq!(client.ask("INCR count"), "1");
    let library = "#!lua name=kept\nredis.register_function('one', function() return 1 end)";
    assert_eq!(client.ask_words(&["FUNCTION", "LOAD", library]), "kept");
    await_primary(&shop, 3);
    let full_syncs = count_full_syncs(&shop);

    // The replicas still renew the lease, but apply nothing.
    for host in replicas {
        node(&shop, host).order("CLIENT PAUSE 60000 WRITE");
    }
    client.send("INCR count; SET unacknowledged 1");
    let increment = last_increment(&shop[old]);
    await_that("the file has the tail", || std::fs::read_to_string(&increment).unwrap().contains("unacknowledged"));
    shop.kill_together(&[replicas[0], replicas[1], old]);
    shop.start_all(replicas);
    let second = await_primary(&shop, 2);
    assert_eq!(node(&shop, second).ask("INCRBY count 10"), "11");
    let third = replicas.into_iter().find(|host| *host != second).unwrap();
    node(&shop, third).order("CLUSTER FAILOVER");
    await_that("the third primary leads", || await_primary(&shop, 2) == third);

    for expected in ["12", "13"] {
        shop.start(old);
        assert_eq!(node(&shop, await_primary(&shop, 3)).ask("INCR count"), expected);
        require_equal_data(&shop);
        assert!(node(&shop, old).ask("FUNCTION LIST").contains("kept"));
    }
    assert_eq!(count_full_syncs(&shop), full_syncs);
    assert!(shop[old].log().contains("Set 2 commands aside"));
}

#[test]
fn all_hosts_restart_without_a_full_sync_but_an_added_command_needs_one() {
    let mut shop = start();
    let primary = await_primary(&shop, 3);
    let full_syncs = count_full_syncs(&shop);
    assert_eq!(node(&shop, primary).ask("INCR count"), "1");
    await_primary(&shop, 3);
    shop.kill(primary % 3 + 1);
    // The files leave the message out.
    assert_eq!(node(&shop, primary).ask("INCR count; SPUBLISH news 1; INCR count"), "2; 0; 3");
    shop.kill_all();
    shop.start_all(HOSTS);
    await_primary(&shop, 3);
    require_equal_data(&shop);
    assert_eq!(count_full_syncs(&shop), full_syncs);

    let changes: [fn(&str) -> String; 2] =
        [|file| file.replace("original", "tampered"), |file| format!("{file}*2\r\n$4\r\nINCR\r\n$5\r\nother\r\n")];
    // The changed write is cut off, and the primary sends it again.
    for (change, needed) in changes.into_iter().zip([0, 1]) {
        let primary = await_primary(&shop, 3);
        let replica = primary % 3 + 1;
        let full_syncs = count_full_syncs(&shop);
        node(&shop, primary).order("SET word original");
        require_equal_data(&shop);
        shop[replica].shut_down();
        // It is as long as the added command, so the offset alone looks right.
        node(&shop, primary).must("INCR count");
        let path = last_increment(&shop[replica]);
        std::fs::write(&path, change(&std::fs::read_to_string(&path).unwrap())).unwrap();
        shop.start(replica);
        await_primary(&shop, 3);
        require_equal_data(&shop);
        assert_eq!(count_full_syncs(&shop), full_syncs + needed);
    }
}

/// The limits for clients never drop a write that is in the log.
#[test]
fn lower_limits_cost_no_logged_write() {
    let Some(mut shop) = Hosts::store("") else { return };
    let [primary, replica, _] = shop.roles();
    for line in [
        "setbit bit 12000000 1",
        "bitfield field set u8 12000000 1",
        "setrange range 1499999 x",
        "append range y",
        "-n 15 set last 1",
        "config set proto-max-bulk-len 1mb",
        "eval redis.call('set',KEYS[1],string.rep('x',1500001)) 1 script",
    ] {
        shop.ask(primary, 6379, line);
    }
    shop.await_health("sync set of 3");
    assert!(!shop[replica].log().contains("invalid bulk length"));

    shop.kill_all();
    let text = shop[replica].read("quorate.conf");
    shop.configure(&format!("host{replica}"), "cluster-databases 4");
    shop.start(replica);
    shop[replica].await_log("Restore the earlier value");
    shop.kill(replica);
    std::fs::write(shop[replica].directory().join("quorate.conf"), text).unwrap();

    shop.start_all(1..=3);
    for key in ["bit", "field", "range", "script"] {
        shop.await_reply(1, &format!("strlen {key}"), "1500001");
    }
}
