//! Libraries at a store: their Sentinel clients and cluster clients at hosts with names and TLS, and their first requests.

use std::process::Command;

use quorate_interop::harness::are_possible;
use quorate_interop::peers::{self, BackgroundWriter};
use quorate_interop::{Hosts, Ran, TIMEOUT, Talk as _, await_that, fields, is_redis_installed, items, skip_unless};
use redis::cluster::ClusterClient;
use redis::sentinel::{SentinelClient, SentinelClientBuilder, SentinelServerType};
use redis::{Client, Commands as _, ConnectionAddr, TlsCertificates, TlsMode};

use crate::compatibility::applications::outlast;

const HOSTS: [usize; 3] = [1, 2, 3];
/// Names the file that stands for /etc/hosts.
const HOSTS_FILE: &str = "QUORATE_TEST_HOSTS_FILE";

/// Each host has other ports, which the others must learn.
fn plain_port(host: usize) -> u16 {
    6390 + host as u16
}

fn sentinel_port(host: usize) -> u16 {
    plain_port(host) + 20_000
}

/// Runs the present test again, in a process whose names it may choose.
fn repeat_with_own_names() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let script = format!("mount --bind \"${HOSTS_FILE}\" /etc/hosts; exec \"$0\" --exact \"$1\"");
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-ec", &script]).arg(std::env::current_exe().unwrap());
    Ran::of(command.arg(std::thread::current().name().unwrap()).env(HOSTS_FILE, file.path()))
        .require(0, "ok. 1 passed");
}

fn start(shop: &mut Hosts) {
    shop.init("--hosts db1 db2 db3 --sentinel-name orders");
    for host in HOSTS {
        let lines = format!("bind #.{host}\nplain-tls-port {}", plain_port(host));
        shop.configure(&format!("shop/db{host}"), &lines);
        shop.start(host);
    }
}

fn authority(shop: &Hosts) -> TlsCertificates {
    TlsCertificates { client_tls: None, root_cert: Some(std::fs::read(shop.path("shop/application/ca.crt")).unwrap()) }
}

fn sentinel_client(shop: &Hosts, role: SentinelServerType) -> SentinelClient {
    let address = |host| ConnectionAddr::TcpTls {
        host: format!("db{host}"),
        port: sentinel_port(host),
        insecure: false,
        tls_params: None,
    };
    SentinelClientBuilder::new(HOSTS.map(address), "orders", role)
        .unwrap()
        .set_client_to_sentinel_tls_mode(TlsMode::Secure)
        .set_client_to_sentinel_certificates(authority(shop))
        .set_client_to_redis_tls_mode(TlsMode::Secure)
        .set_client_to_redis_certificates(authority(shop))
        .set_client_to_redis_password(shop.password())
        .build()
        .unwrap()
}

/// Waits until each client has written again. `host` lives.
#[track_caller]
fn await_writes(shop: &Hosts, host: usize) {
    let mut sentinel = sentinel_client(shop, SentinelServerType::Master);
    await_that("the Sentinel client of redis-rs writes", || {
        sentinel.get_connection().and_then(|mut it| it.mset::<_, _, ()>(&[("a", 1), ("b", 2)])).is_ok()
    });
    let mut reader = sentinel_client(shop, SentinelServerType::Replica);
    await_that("it finds a replica", || {
        reader.get_connection().and_then(|mut it| it.mget(&["a", "b"])).is_ok_and(|values: Vec<i64>| values == [1, 2])
    });
    let nodes = ClusterClient::builder(HOSTS.map(|host| format!("rediss://db{host}:6380")));
    let cluster = nodes.password(shop.password()).certs(authority(shop)).build().unwrap();
    await_that("the cluster client of redis-rs writes", || {
        cluster.get_connection().and_then(|mut it| it.set::<_, _, ()>("a", 1)).is_ok()
    });
    for library in ["redis-py", "ioredis", "node-redis"] {
        for kind in ["sentinel", "cluster"] {
            let mut first = None;
            await_that(&format!("the {kind} client of {library} writes"), || {
                let count = shop.ask(host, plain_port(host), &format!("get {library}-{kind}")).parse::<u64>().ok();
                first = first.or(count);
                count > first
            });
        }
    }
}

#[test]
fn sentinel_clients_and_cluster_clients_outlast_a_failover() {
    skip_unless!(are_possible() && is_redis_installed());
    let Some(python) = peers::python("redis", "other_clients.py") else { return };
    let Some(node) = peers::node("ioredis", "other_clients.js") else { return };
    let Some(hosts_file) = std::env::var_os(HOSTS_FILE) else { return repeat_with_own_names() };
    let mut shop = Hosts::empty();
    std::fs::write(hosts_file, shop.expand("#.1 db1\n#.2 db2\n#.3 db3\n")).unwrap();
    start(&mut shop);
    shop.await_health("sync set of 3");
    let writers = [python, node].map(|mut program| {
        program.current_dir(shop.path("shop/application"));
        BackgroundWriter::start(program, HOSTS.into_iter().map(sentinel_port))
    });
    await_writes(&shop, 1);
    assert!(shop.tool(&format!("status --login shop db1:{}", sentinel_port(1))).out.contains("1 shard"));

    let [primary, replica, _] = shop.roles();
    for refused in ["get a", "sentinel failover orders", "sentinel master other", "publish +switch-master x"] {
        assert!(shop.ask(replica, sentinel_port(replica), refused).starts_with("ERR"), "{refused}");
    }
    let url = format!("rediss://db{replica}:{}", sentinel_port(replica));
    let mut connection = Client::build_with_tls(url, authority(&shop)).unwrap().get_connection().unwrap();
    let mut events = connection.as_pubsub();
    events.set_read_timeout(Some(TIMEOUT)).unwrap();
    events.subscribe("+switch-master").unwrap();
    shop.kill(primary);
    let event: String = events.get_message().unwrap().get_payload().unwrap();
    let switch_to = |host| format!("orders db{primary} {} db{host} {}", plain_port(primary), plain_port(host));
    assert!(HOSTS.map(switch_to).contains(&event), "{event}");
    await_writes(&shop, replica);
    for writer in writers {
        println!("{}", writer.end());
    }
}

/// Runs the code of docs/applications.md with the TLS and the password of `quorate init`.
#[test]
fn the_code_for_applications_connects_as_it_stands_and_outlasts_a_failover() {
    let Some(mut shop) = Hosts::store("") else { return };
    let [primary, replica, _] = shop.roles();
    let host = format!("{}.{replica}", shop.network);
    let place = shop.place().to_owned();
    outlast(&place, &host, "production", &[], |_| shop.kill(primary));
}

/// Whether the replies by which a library sets itself up have this version.
fn reports(client: &mut quorate_client::Client, version: &str) -> bool {
    fields(&client.reply("HELLO"))["version"] == version && client.info("redis_version") == version
}

#[test]
fn a_library_finds_all_nodes_of_a_new_store_online_and_the_version_of_the_directive_at_each_way_in() {
    let shop = Hosts::unencrypted();
    // From version 8 on, rueidis asks CLUSTER SHARDS in place of CLUSTER SLOTS, and forgets the nodes that are not online.
    await_that("the empty replicas are online", || {
        let shards = shop.client_at(1, 6380).reply("CLUSTER SHARDS");
        let nodes = items(&items(&items(&shards)[0])[3]);
        nodes.iter().filter(|node| fields(node)["health"] == "online").count() == 3
    });

    let proxy = shop.proxy("");
    let mut proxied = proxy.log_in(&shop.password());
    let mut direct = [6379, 6380, 26379, 26380].map(|port| shop.client_at(2, port));
    let script = ["EVAL", "return redis.REDIS_VERSION", "0"];
    assert!(reports(&mut proxied, "8.6.0") && direct.iter_mut().all(|client| reports(client, "8.6.0")));
    assert_eq!(proxied.ask_words(&script), "8.6.0");

    assert!(proxied.ask("CONFIG SET reported-version 7.2").contains("three numbers"));
    proxied.order("CONFIG SET reported-version 7.2.4");
    await_that("all report the older version", || {
        reports(&mut proxied, "7.2.4")
            && proxied.ask_words(&script) == "7.2.4"
            && direct.iter_mut().all(|client| reports(client, "7.2.4"))
    });
    // A new proxy may hear any host first.
    await_that("all hosts have the setting", || (1..=3).all(|host| reports(&mut shop.client_at(host, 6380), "7.2.4")));
    // A library reads the version only once, so the first client of a new proxy must get it too.
    let later = shop.proxy("");
    assert!(reports(&mut later.log_in(&shop.password()), "7.2.4"));
}
