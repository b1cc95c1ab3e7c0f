//! Two stores and a Redis with Sentinels share three hosts. An operator follows the guide: migrates, monitors, adds a host, and goes back
//! to Redis, without editing a file. A client counts all the time, and the test prints its pauses.

use std::net::SocketAddr;
use std::process::Stdio;
use std::time::{Duration, Instant};

use quorate_interop::{
    Hosts, Make, Process, Ran, await_result, await_that, http, is_redis_installed, skip_unless, try_ask,
};

use super::operator::{await_output, commands, shell};

const OLD_PASSWORD: &str = "old-secret";

/// The last acknowledged INCR of the application.
struct Counter {
    value: u64,
    acknowledged_at: Instant,
}

/// An address for the application, with its password.
struct Door {
    address: SocketAddr,
    password: String,
}

impl Counter {
    /// Returns the time since the last acknowledged write, if this one succeeds.
    fn increment(&mut self, door: &Door) -> Option<Duration> {
        let replies = try_ask(door.address, &format!("AUTH {}; INCR counter", door.password));
        let value = replies.strip_prefix("OK; ")?.parse().ok()?;
        assert!(value > self.value, "an acknowledged write is lost: {value} follows {}", self.value);
        self.value = value;
        Some(std::mem::replace(&mut self.acknowledged_at, Instant::now()).elapsed())
    }

    /// Writes during `work`, and returns the longest pause.
    fn during(&mut self, door: &Door, work: impl FnOnce() + Send) -> Duration {
        let mut longest = Duration::ZERO;
        std::thread::scope(|scope| {
            let working = scope.spawn(work);
            await_that("the operator's step ends", || {
                longest = longest.max(self.increment(door).unwrap_or_default());
                working.is_finished()
            });
        });
        longest
    }

    /// Returns the pause.
    fn move_to(&mut self, door: &Door) -> Duration {
        await_result("the application writes again", || self.increment(door), Option::is_some).unwrap()
    }
}

/// The operator's machine is host 9. Other tests share the real one, so nothing may listen at all addresses.
fn localized(line: &str) -> String {
    let line = line.replace("OLD-PASSWORD", OLD_PASSWORD).replace("old-1", "#.1");
    let line = line.replace("relay:7777", "#.9:7777").replace("relay 7777", "#.9 7777");
    let line = line.replace("127.0.0.1:", "#.9:").replace("quorate server --port", "quorate server --bind #.9 --port");
    let listen = if line.contains("link serve") { " --listen #.9:7400" } else { "" };
    format!("export QUORATE_AUTH={OLD_PASSWORD} QUORATE_FROM_AUTH={OLD_PASSWORD}; {line}{listen}")
}

#[track_caller]
fn run(shop: &Hosts, line: &str) -> String {
    Ran::of(&mut shell(shop, &localized(line))).must()
}

fn start(shop: &Hosts, line: &str) -> Process {
    let (before, command) = line.rsplit_once("quorate ").unwrap();
    Process::start(shell(shop, &localized(&format!("{before}exec quorate {command}"))).stdout(Stdio::null()))
}

/// The directories move to their hosts, so the commands can't read the ports there.
fn start_hosts(shop: &Hosts, name: &str, hosts: &[usize]) -> Vec<Process> {
    let line = |host| format!("mv {name}/#.{host} {name}{host}; quorate server {name}{host}/quorate.conf");
    hosts.iter().map(|host| start(shop, &line(host))).collect()
}

/// Writes the config files of the old deployment on a host.
fn prepare_redis(shop: &Hosts, host: usize) {
    let primary = if host > 1 { "replicaof #.1 6379" } else { "" };
    let server = format!(
        "bind #.{host}\nreplica-announce-ip #.{host}\ndbfilename {host}.rdb\nrepl-diskless-sync-delay 0\n\
         requirepass {OLD_PASSWORD}\nmasterauth {OLD_PASSWORD}\n{primary}\n"
    );
    let sentinel = format!(
        "bind #.{host}\nsentinel announce-ip #.{host}\nsentinel monitor m #.1 6379 2\nsentinel auth-pass m {OLD_PASSWORD}\n"
    );
    for (name, text) in [("redis", server), ("sentinel", sentinel)] {
        std::fs::write(shop.path(&format!("{name}{host}.conf")), shop.expand(&text)).unwrap();
    }
}

fn start_redis(shop: &Hosts, arguments: &str) -> Process {
    let line = format!("exec {} {arguments}", Make::Redis88.program().unwrap().display());
    Process::start(shell(shop, &line).stdout(Stdio::null()))
}

fn start_sentinels(shop: &Hosts) -> [Process; 3] {
    [1, 2, 3].map(|host| start_redis(shop, &format!("sentinel{host}.conf --sentinel")))
}

fn migrate(shop: &Hosts, counter: &mut Counter, redis: &Door) {
    // The guide says to name a Sentinel.
    let steps = |heading: &str| {
        Vec::from_iter(commands(&format!("migrate#{heading}")).iter().map(|line| line.replace(":6379", ":26379")))
    };
    let [serve, verify] = &steps("Copy and follow")[..] else { panic!("the guide has changed") };
    run(shop, &steps("Check first").join("; "));
    let mut link = start(shop, serve);
    counter.during(redis, || {
        await_output(shop, "quorate link status link", "");
        assert!(run(shop, verify).contains("No differences"));
    });
    for line in steps("Switch over") {
        run(shop, &line);
    }
    assert_eq!(link.await_end(), Some(0));
}

fn go_back(shop: &Hosts, counter: &mut Counter, proxy: &Door) {
    let steps = commands("migrate#Go back to Redis");
    let [relay, link, password, follow, rest @ ..] = &steps[..] else { panic!("the guide has changed") };
    let _relay = start(shop, relay);
    await_output(shop, &localized("quorate cli relay:7777 ping"), "PONG");
    let _link = start(shop, link);
    counter.during(proxy, || {
        await_output(shop, "quorate link status back", "");
        run(shop, password);
        run(shop, follow);
        await_output(shop, &localized("quorate status relay:7777 | grep -F old-1:6379"), "replica");
        await_output(shop, &localized("quorate status relay:7777"), "healthy");
    });
    // Nobody stops the application.
    counter.during(proxy, || {
        for line in rest {
            run(shop, line);
        }
    });
}

#[test]
fn two_stores_share_their_hosts_with_redis_and_one_takes_its_data_and_gives_them_back() {
    skip_unless!(is_redis_installed() && Make::Redis88.program().is_some());
    let shop = &Hosts::empty();
    let _old = [1, 2, 3].map(|host| {
        prepare_redis(shop, host);
        start_redis(shop, &format!("redis{host}.conf"))
    });
    let sentinels = start_sentinels(shop);
    let options = "--hosts #.1=a,#.2=b,#.3=c --metrics :: --set 'memory-limit 1gb' --set network-threads=1";
    let steps = run(shop, &format!("quorate init shop {options} --port 6479"));
    run(shop, &format!("quorate init pages {options} --port 6579 --profile cache --no-tls"));
    let mut hosts = start_hosts(shop, "shop", &[1, 2, 3]);
    hosts.extend(start_hosts(shop, "pages", &[1, 2, 3]));
    for name in ["shop", "pages"] {
        await_output(shop, &format!("quorate status {name}"), "sync set of 3");
    }
    await_output(shop, "quorate cli pages set page 1", "OK");
    run(shop, "quorate password shop && quorate password shop --end-old");
    let _proxy = start(shop, steps.lines().find(|line| line.starts_with("  quorate proxy ")).unwrap());
    let proxy = Door { address: shop.socket_address(9, 7100), password: shop.password() };
    let redis = Door { address: shop.socket_address(1, 6379), password: OLD_PASSWORD.to_owned() };
    let mut counter = Counter { value: 0, acknowledged_at: Instant::now() };
    counter.move_to(&redis);
    await_output(shop, &localized("quorate status old-1:26379"), "");

    migrate(shop, &mut counter, &redis);
    println!("the migration pauses writes for {:.2?}", counter.move_to(&proxy));

    let pause = counter.during(&proxy, || {
        run(shop, "quorate init shop --add #.4=a");
        hosts.extend(start_hosts(shop, "shop", &[4]));
        await_output(shop, "quorate status shop", "4 nodes");
    });
    println!("a further host pauses writes for {pause:.2?}");
    let settings = run(shop, "quorate cli --login shop #.4:6480 config get availability-zone network-threads");
    assert!(settings.contains("availability-zone\na\n") && settings.contains("network-threads\n1\n"), "{settings}");
    for (host, port) in [(1, 9221), (4, 9221), (1, 9321)] {
        assert!(http::page(shop.socket_address(host, port), "/metrics").contains("redis_up 1"));
    }

    drop(sentinels);
    run(shop, "quorate cli shop acl setuser app on '>secret' '~*' +@all");
    go_back(shop, &mut counter, &proxy);
    assert!(!run(shop, "cat redis1.conf").contains("7777"), "the next start would follow the relay");
    let _sentinels = start_sentinels(shop);
    println!("the way back pauses writes for {:.2?}", counter.move_to(&redis));
    await_output(shop, &localized("quorate status old-1:26379"), "");
    await_output(shop, &localized("quorate cli #.3:6379 get counter"), &format!("{}\n", counter.value));
    assert_eq!(run(shop, "quorate cli pages dbsize"), "1\n");
}

#[test]
fn a_store_of_two_shards_goes_back_to_one_redis_and_to_a_cluster() {
    skip_unless!(is_redis_installed() && Make::Redis88.program().is_some());
    let shop = &Hosts::empty();
    let options = "--port 6479 --no-tls --set cluster-shards=2 --set network-threads=1";
    run(shop, &format!("quorate init shop --hosts #.1 #.2 #.3 #.4 #.5 #.6 {options}"));
    let _hosts = start_hosts(shop, "shop", &[1, 2, 3, 4, 5, 6]);
    prepare_redis(shop, 1);
    let old = start_redis(shop, "redis1.conf");
    await_output(shop, "quorate status shop", "cluster of 2 shards");
    run(shop, "quorate cli shop mset $(seq 200)");
    let store = Door { address: shop.socket_address(1, 6479), password: shop.password() };
    let redis = Door { address: shop.socket_address(1, 6379), password: OLD_PASSWORD.to_owned() };
    let mut counter = Counter { value: 0, acknowledged_at: Instant::now() };
    counter.move_to(&store);
    go_back(shop, &mut counter, &store);
    let last = counter.value;
    println!("the way back from two shards pauses writes for {:.2?}", counter.move_to(&redis));
    assert_eq!(run(shop, "quorate cli old-1:6379 dbsize"), "101\n");

    drop(old);
    let _cluster = [1, 2, 3].map(|host| {
        let options =
            format!("--bind #.{host} --bind-source-addr #.{host} --requirepass {OLD_PASSWORD} --dbfilename none");
        start_redis(shop, &format!("{options} --cluster-enabled yes --cluster-config-file nodes{host}.conf"))
    });
    for host in 1..=3 {
        await_output(shop, &localized(&format!("quorate cli #.{host}:6379 ping")), "PONG");
    }
    run(shop, "quorate cluster create #.1:6379 #.2:6379 #.3:6379 --replicas 0 --yes");
    for line in commands("migrate#Go back to a cluster") {
        run(shop, &line.replace("quorate cluster ", "quorate cluster --yes "));
    }
    let get = |key| run(shop, &format!("redis-cli -c -h #.1 -a {OLD_PASSWORD} --no-auth-warning get {key}"));
    assert_eq!([get("counter"), get("1"), get("199")], [last, 2, 200].map(|value| format!("{value}\n")));
}
