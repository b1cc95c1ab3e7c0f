//! Tests that a restarted host of a store copies only what it has missed, and everything if its files prove nothing.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use quorate_client::Client;
use quorate_interop::{
    Hosts, Server, Talk as _, Traffic, assert_in_time, await_data, await_that, field, is_measurement, pause, setting,
    shown, size, text,
};

const HOSTS: [usize; 3] = [1, 2, 3];
/// The digest of ten million keys takes long.
const REPLY_LIMIT: Duration = Duration::from_secs(300);

/// The way to the hosts, which clients can use while the test starts and stops these.
struct Access {
    network: String,
    password: String,
}

impl Access {
    /// Selects database 5, because a stream that continues in the middle names none.
    fn connect(&self, host: usize, port: u16) -> Option<Client> {
        let address: SocketAddr = format!("{}.{host}:{port}", self.network).parse().unwrap();
        let mut client = Client::connect(address, REPLY_LIMIT).ok()?;
        client.call(&["AUTH", &self.password]).ok()?;
        (shown(&client.call(&["SELECT", "5"]).ok()?) == "OK").then_some(client)
    }

    fn node(&self, host: usize) -> Client {
        self.connect(host, 6380).expect("the host runs")
    }

    /// Empty if the host doesn't answer.
    fn info(&self, host: usize, name: &str) -> String {
        let reply = self.connect(host, 6380).and_then(|mut client| client.call(&["INFO"]).ok());
        reply.map(|reply| field(&text(&reply), name).to_owned()).unwrap_or_default()
    }

    /// Waits until a primary has a sync set of this size, and streams to all of it.
    fn await_primary(&self, copies: usize) -> usize {
        let is_copy = |host: &usize| {
            self.info(*host, "sync_repl_complete") == "1" && self.info(*host, "master_link_status") != "down"
        };
        let leads = |host: &usize| {
            self.info(*host, "sync_repl_members") == copies.to_string()
                && self.info(*host, "sync_repl_wait_reason") == "none"
                && self.info(*host, "connected_slaves") == (copies - 1).to_string()
                && self.node(*host).ask("EXISTS none") == "0"
        };
        let mut primary = None;
        await_that(&format!("there are {copies} copies"), || {
            primary = HOSTS.into_iter().find(leads);
            primary.is_some() && HOSTS.into_iter().filter(is_copy).count() == copies
        });
        primary.unwrap()
    }

    fn require_equal_data(&self) {
        await_data("all hosts have the same data", || {
            let digests = HOSTS.map(|host| self.node(host).ask("DEBUG DIGEST"));
            digests.iter().all(|digest| digest.len() == 40 && *digest == digests[0])
        });
    }
}

fn start() -> (Hosts, Access) {
    let shop = Hosts::empty().found(3, "--no-tls --set enable-debug-command=yes");
    let access = Access { network: shop.network.clone(), password: shop.password() };
    (shop, access)
}

/// The logs outlive the processes, and their counters don't.
fn count_full_syncs(shop: &Hosts) -> usize {
    HOSTS.into_iter().map(|host| shop[host].log().matches("Full resync from").count()).sum()
}

/// The last increment of the append-only file.
fn last_increment(server: &Server) -> PathBuf {
    let manifest = server.read("appendonlydir/appendonly.aof.manifest");
    server
        .directory()
        .join("appendonlydir")
        .join(manifest.split(' ').rfind(|word| word.ends_with(".incr.aof")).unwrap())
}

/// The times between the acknowledged writes of all clients.
struct Pauses {
    written_at: Instant,
    longest: Duration,
}

/// Sends 10 writes every 20 ms through any host. One of them counts the rounds. Returns the last count that was acknowledged.
fn write(access: &Access, number: usize, keys: u64, traffic: &Traffic, pauses: &Mutex<Pauses>) -> u64 {
    let mut rng = quorate_stdx::Rng::new(number as u64);
    let mut acknowledged = 0;
    let mut due = Instant::now();
    for host in HOSTS.into_iter().cycle().skip(number).take_while(|_| traffic.goes_on()) {
        pause();
        let Some(mut client) = access.connect(host, 6379) else { continue };
        while traffic.goes_on() {
            std::thread::park_timeout(due.saturating_duration_since(Instant::now()));
            for _ in 0..9 {
                client.push(&["SET", &format!("key:{:012}", rng.below(keys)), &format!("{:064}", rng.next_u64())]);
            }
            client.push(&["INCR", &format!("rounds:{number}")]);
            let replies: std::io::Result<Vec<_>> =
                client.flush().and_then(|()| (0..10).map(|_| client.receive()).collect());
            let Some(count) = replies.ok().and_then(|replies| shown(&replies[9]).parse().ok()) else { break };
            assert!(count > acknowledged, "an acknowledged write is lost");
            acknowledged = count;
            due += Duration::from_millis(20);
            traffic.step();
            let mut pauses = pauses.lock().unwrap();
            pauses.longest = pauses.longest.max(pauses.written_at.elapsed());
            pauses.written_at = Instant::now();
        }
    }
    acknowledged
}

fn measure_restart(
    shop: &mut Hosts,
    access: &Access,
    host: usize,
    signal: &str,
    traffic: &Traffic,
    pauses: &Mutex<Pauses>,
) -> Duration {
    let role = access.info(host, "role");
    let full_syncs = count_full_syncs(shop);
    let logged = shop[host].log().len();
    let steps = traffic.steps();
    let began = Instant::now();
    pauses.lock().unwrap().longest = Duration::ZERO;
    shop[host].signal(signal);
    shop[host].await_end();
    let stopped = Instant::now();
    traffic.await_steps(10);
    await_that("the downtime is over", || stopped.elapsed() >= Duration::from_secs(size(0, 10)));
    let started = Instant::now();
    shop.start(host);
    access.await_primary(3);
    let until_three = started.elapsed();
    traffic.await_steps(size(10, 1000));
    let log = shop[host].log();
    let loads = log[logged..].lines().filter_map(|line| line.split("DB loaded from append only file: ").nth(1));
    let longest = pauses.lock().unwrap().longest;
    println!(
        "kill {signal} of host {host} ({role}): {} full syncs, longest pause {longest:.2?}, load {}, three copies after \
         {until_three:.2?}, {:.0} writes/s",
        count_full_syncs(shop) - full_syncs,
        Vec::from_iter(loads).join(" + "),
        (traffic.steps() - steps) as f64 * 10.0 / began.elapsed().as_secs_f64(),
    );
    longest
}

#[test]
fn each_host_restarts_under_load_without_a_full_sync() {
    let (mut shop, access) = start();
    let keys = setting("QUORATE_KEYS", size(1000, 10_000_000));
    access.node(access.await_primary(3)).fill(1000, (0..keys).map(|key| format!("SET key:{key:012} {key:064}")));
    access.await_primary(3);
    let full_syncs = count_full_syncs(&shop);
    let pauses = Mutex::new(Pauses { written_at: Instant::now(), longest: Duration::ZERO });
    let mut longest = Duration::ZERO;
    let client = |number, traffic: &Traffic| write(&access, number, keys, traffic, &pauses);
    let acknowledged = Traffic::during(size(1, 10), client, |traffic| {
        traffic.await_steps(10);
        for signal in ["-TERM", "-KILL"] {
            // A replica comes first, so that each signal meets both roles.
            let primary = access.await_primary(3);
            for host in [primary % 3 + 1, primary, (primary + 1) % 3 + 1] {
                longest = longest.max(measure_restart(&mut shop, &access, host, signal, traffic, &pauses));
            }
        }
    });
    assert_eq!(count_full_syncs(&shop), full_syncs);
    let mut primary = access.node(access.await_primary(3));
    for (number, count) in acknowledged.iter().enumerate() {
        assert!(primary.ask(&format!("GET rounds:{number}")).parse::<u64>().unwrap() >= *count);
    }
    assert_eq!(primary.ask("DBSIZE"), (keys + acknowledged.len() as u64).to_string());
    access.require_equal_data();
    assert_in_time!(!is_measurement() || longest <= Duration::from_millis(500), "writes have paused for {longest:?}");
}

#[test]
fn a_primary_rewinds_writes_that_only_its_own_file_has_after_two_failovers() {
    let (mut shop, access) = start();
    let old = access.await_primary(3);
    let replicas = [old % 3 + 1, (old + 1) % 3 + 1];
    let mut client = access.node(old);
    assert_eq!(client.ask("INCR count"), "1");
    let library = "#!lua name=kept\nredis.register_function('one', function() return 1 end)";
    assert_eq!(client.ask_words(&["FUNCTION", "LOAD", library]), "kept");
    access.await_primary(3);
    let full_syncs = count_full_syncs(&shop);

    // The replicas still renew the lease, but apply nothing.
    for host in replicas {
        access.node(host).order("CLIENT PAUSE 60000 WRITE");
    }
    client.send("INCR count; SET unacknowledged 1");
    let increment = last_increment(&shop[old]);
    await_that("the file has the tail", || std::fs::read_to_string(&increment).unwrap().contains("unacknowledged"));
    for host in [replicas[0], replicas[1], old] {
        shop.kill(host);
    }
    shop.start_all(replicas);
    let second = access.await_primary(2);
    assert_eq!(access.node(second).ask("INCRBY count 10"), "11");
    let third = replicas.into_iter().find(|host| *host != second).unwrap();
    access.node(third).order("CLUSTER FAILOVER");
    await_that("the third primary leads", || access.await_primary(2) == third);

    for expected in ["12", "13"] {
        shop.start(old);
        assert_eq!(access.node(access.await_primary(3)).ask("INCR count"), expected);
        access.require_equal_data();
        assert!(access.node(old).ask("FUNCTION LIST").contains("kept"));
    }
    assert_eq!(count_full_syncs(&shop), full_syncs);
    assert!(shop[old].log().contains("Set 2 commands aside"));
}

#[test]
fn all_hosts_restart_without_a_full_sync_but_an_added_command_needs_one() {
    let (mut shop, access) = start();
    let primary = access.await_primary(3);
    let full_syncs = count_full_syncs(&shop);
    assert_eq!(access.node(primary).ask("INCR count"), "1");
    access.await_primary(3);
    shop.kill(primary % 3 + 1);
    // The files leave the message out.
    assert_eq!(access.node(primary).ask("INCR count; SPUBLISH news 1; INCR count"), "2; 0; 3");
    shop.kill_all();
    shop.start_all(HOSTS);
    access.await_primary(3);
    access.require_equal_data();
    assert_eq!(count_full_syncs(&shop), full_syncs);

    let changes: [fn(&str) -> String; 2] =
        [|file| file.replace("original", "tampered"), |file| format!("{file}*2\r\n$4\r\nINCR\r\n$5\r\nother\r\n")];
    // The changed write is cut off, and the primary sends it again.
    for (change, needed) in changes.into_iter().zip([0, 1]) {
        let primary = access.await_primary(3);
        let replica = primary % 3 + 1;
        let full_syncs = count_full_syncs(&shop);
        access.node(primary).order("SET word original");
        access.require_equal_data();
        shop[replica].shut_down();
        // It is as long as the added command, so the offset alone looks right.
        access.node(primary).must("INCR count");
        let path = last_increment(&shop[replica]);
        std::fs::write(&path, change(&std::fs::read_to_string(&path).unwrap())).unwrap();
        shop.start(replica);
        access.await_primary(3);
        access.require_equal_data();
        assert_eq!(count_full_syncs(&shop), full_syncs + needed);
    }
}
