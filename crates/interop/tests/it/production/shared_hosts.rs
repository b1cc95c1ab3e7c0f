//! Two stores and a Redis with Sentinels share three hosts. An operator follows the guide: migrates, monitors, adds a host, and goes back
//! to Redis, without editing a file. A client writes meanwhile, and the test prints its pauses.

use std::net::SocketAddr;
use std::process::Stdio;
use std::time::{Duration, Instant};

use quorate_interop::router::{Directory, Discovery, Limits};
use quorate_interop::writers::{Pace, Plan, Writers};
use quorate_interop::{
    Hosts, Make, Process, Ran, Server, Shared, TIMEOUT, Talk, http, is_redis_installed, skip_unless,
};

use super::operator::{await_output, commands, shell};

const OLD_PASSWORD: &str = "old-secret";

fn directory(address: SocketAddr, password: &str) -> Directory {
    Directory { login: vec![password.to_owned()], ..Directory::new(Discovery::Pinned, vec![address]) }
}

/// Starts an application that adds to the set `key`, and waits for its first write.
fn write_at(directory: impl Into<Shared<Directory>>, key: &str) -> Writers {
    let pace = Pace::Pause(Duration::from_millis(10));
    let application = Writers::start([Plan { limits: Limits::of(TIMEOUT), pace, ..Plan::new(directory, key) }]);
    application.await_more(0);
    application
}

/// Sends the running application to Redis, which must take its next write and have all earlier ones.
fn return_to(redis: &Server, application: &mut Writers, target: &Shared<Directory>) {
    let sent_at = Instant::now();
    *target.lock() = directory(redis.address(), OLD_PASSWORD);
    application.await_more(0);
    println!("the way back pauses writes for {:.2?}", application.longest_wait(sent_at));
    application.require_at(redis);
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

fn start_redis(shop: &Hosts, host: usize, lines: &str) -> Server {
    let lines = format!("replica-announce-ip #.{host}\nrepl-diskless-sync-delay 0\nmasterauth {OLD_PASSWORD}\n{lines}");
    let redis = Server::configured_at(shop.socket_address(host, 6379), Make::Redis88, &shop.expand(&lines));
    redis.order(&format!("CONFIG SET requirepass {OLD_PASSWORD}"));
    redis
}

fn prepare_sentinel(shop: &Hosts, host: usize) {
    let lines = format!(
        "bind #.{host}\nsentinel announce-ip #.{host}\nsentinel monitor m #.1 6379 2\nsentinel auth-pass m {OLD_PASSWORD}\n"
    );
    std::fs::write(shop.path(&format!("sentinel{host}.conf")), shop.expand(&lines)).unwrap();
}

fn start_sentinels(shop: &Hosts) -> [Process; 3] {
    let line = |host| format!("exec {} sentinel{host}.conf --sentinel", Make::Redis88.program().unwrap().display());
    [1, 2, 3].map(|host| Process::start(shell(shop, &line(host)).stdout(Stdio::null())))
}

/// Follows the guide to the store. Returns the time at which the application has stopped.
fn migrate(shop: &Hosts, application: &mut Writers) -> Instant {
    // The guide says to name a Sentinel.
    let steps = |heading: &str| {
        Vec::from_iter(commands(&format!("migrate#{heading}")).iter().map(|line| line.replace(":6379", ":26379")))
    };
    let [serve, verify] = &steps("Copy and follow")[..] else { panic!("the guide has changed") };
    run(shop, &steps("Check first").join("; "));
    let mut link = start(shop, serve);
    await_output(shop, "quorate link status link", "");
    assert!(run(shop, verify).contains("No differences"));
    application.finish();
    let stopped_at = Instant::now();
    for line in steps("Switch over") {
        run(shop, &line);
    }
    assert_eq!(link.await_end(), Some(0));
    stopped_at
}

/// Follows the guide back to Redis while the application writes.
fn go_back(shop: &Hosts) {
    let steps = commands("migrate#Go back to Redis");
    let [relay, link, password, follow, rest @ ..] = &steps[..] else { panic!("the guide has changed") };
    let _relay = start(shop, relay);
    await_output(shop, &localized("quorate cli relay:7777 ping"), "PONG");
    let _link = start(shop, link);
    await_output(shop, "quorate link status back", "");
    run(shop, password);
    run(shop, follow);
    await_output(shop, &localized("quorate status relay:7777 | grep -F old-1:6379"), "replica");
    await_output(shop, &localized("quorate status relay:7777"), "healthy");
    for line in rest {
        run(shop, line);
    }
}

#[test]
fn two_stores_share_their_hosts_with_redis_and_one_takes_its_data_and_gives_them_back() {
    skip_unless!(is_redis_installed() && Make::Redis88.program().is_some());
    let shop = &Hosts::empty();
    let redis = start_redis(shop, 1, "");
    let _replicas = [2, 3].map(|host| start_redis(shop, host, &redis.replicaof()));
    for host in 1..=3 {
        prepare_sentinel(shop, host);
    }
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
    let mut earlier = write_at(directory(redis.address(), OLD_PASSWORD), "earlier");
    await_output(shop, &localized("quorate status old-1:26379"), "");

    let stopped_at = migrate(shop, &mut earlier);
    let target = Shared::from(directory(shop.socket_address(9, 7100), &shop.password()));
    let mut application = write_at(target.clone(), "later");
    println!("the migration pauses writes for {:.2?}", stopped_at.elapsed());

    let added_at = Instant::now();
    run(shop, "quorate init shop --add #.4=a");
    hosts.extend(start_hosts(shop, "shop", &[4]));
    await_output(shop, "quorate status shop", "4 nodes");
    println!("a further host pauses writes for {:.2?}", application.longest_wait(added_at));
    let settings = run(shop, "quorate cli --login shop #.4:6480 config get availability-zone network-threads");
    assert!(settings.contains("availability-zone\na\n") && settings.contains("network-threads\n1\n"), "{settings}");
    for (host, port) in [(1, 9221), (4, 9221), (1, 9321)] {
        assert!(http::page(shop.socket_address(host, port), "/metrics").contains("redis_up 1"));
    }

    drop(sentinels);
    run(shop, "quorate cli shop acl setuser app on '>secret' '~*' +@all");
    go_back(shop);
    assert!(!redis.read("conf").contains("7777"), "the next start would follow the relay");
    let _sentinels = start_sentinels(shop);
    return_to(&redis, &mut application, &target);
    // The way back has replaced all keys of Redis, so these writes have come through the store.
    earlier.require_at(&redis);
    await_output(shop, &localized("quorate status old-1:26379"), "");
    let count = run(shop, "quorate cli old-1:6379 scard later");
    await_output(shop, &localized("quorate cli #.3:6379 scard later"), &count);
    assert_eq!(run(shop, "quorate cli pages dbsize"), "1\n");
}

#[test]
fn a_store_of_two_shards_goes_back_to_one_redis_and_to_a_cluster() {
    skip_unless!(is_redis_installed() && Make::Redis88.program().is_some());
    let shop = &Hosts::empty();
    let options = "--port 6479 --no-tls --set cluster-shards=2 --set network-threads=1";
    run(shop, &format!("quorate init shop --hosts #.1 #.2 #.3 #.4 #.5 #.6 {options}"));
    let _hosts = start_hosts(shop, "shop", &[1, 2, 3, 4, 5, 6]);
    let redis = start_redis(shop, 1, "");
    await_output(shop, "quorate status shop", "cluster of 2 shards");
    run(shop, "quorate cli shop mset $(seq 200)");
    let target = Shared::from(directory(shop.socket_address(1, 6479), &shop.password()));
    let mut application = write_at(target.clone(), "numbers");
    go_back(shop);
    let count = redis.log_in(OLD_PASSWORD).ask("SCARD numbers");
    return_to(&redis, &mut application, &target);
    assert_eq!(run(shop, "quorate cli old-1:6379 dbsize"), "101\n");

    drop(redis);
    let _cluster =
        [1, 2, 3].map(|host| start_redis(shop, host, &format!("bind-source-addr #.{host}\ncluster-enabled yes")));
    run(shop, "quorate cluster create #.1:6379 #.2:6379 #.3:6379 --replicas 0 --yes");
    for line in commands("migrate#Go back to a cluster") {
        run(shop, &line.replace("quorate cluster ", "quorate cluster --yes "));
    }
    let ask = |request| run(shop, &format!("redis-cli -c -h #.1 -a {OLD_PASSWORD} --no-auth-warning {request}"));
    assert_eq!(["scard numbers", "get 1", "get 199"].map(ask), [&format!("{count}\n"), "2\n", "200\n"]);
}
