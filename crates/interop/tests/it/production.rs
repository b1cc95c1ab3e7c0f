//! Tests `quorate init` and the deployment that it writes, with loopback addresses as hosts. `page.rs` follows docs/production.md.

mod addresses;
mod applications;
mod architectures;
mod budget;
mod careless;
mod certificates;
pub(crate) mod clones;
mod compose;
mod connections;
mod copies;
mod directory;
mod doctor;
mod exactly_once;
mod examples;
mod first_data;
mod full_disks;
mod greetings;
mod guides;
mod health;
mod heavy_work;
mod limits;
mod messages;
mod old_disks;
mod one_server;
mod other_clients;
mod page;
mod paging;
mod proxy;
mod reads;
mod restarts;
mod shards;
mod shared_hosts;
mod slow_disks;
mod standby;
mod subscriptions;
mod targets;
mod verdicts;
mod way_back;
mod withdrawal;
mod zones;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use quorate_interop::{Process, Ran, Server, await_data, await_that, binary, is_redis_installed};

struct Shop {
    place: tempfile::TempDir,
    /// The first three numbers of the hosts' addresses.
    network: String,
    /// Keeps other tests out of the network.
    _reservation: UdpSocket,
    servers: BTreeMap<u8, Process>,
    network_threads: &'static str,
}

/// A loopback network that no other test has. Only one process can bind its last address.
fn reserve_network() -> (String, UdpSocket) {
    const NETWORK_COUNT: u32 = 100 * 250;
    static TRIED: AtomicU32 = AtomicU32::new(0);
    for _ in 0..NETWORK_COUNT {
        // Servers of an ended test may still be stopping, so the next one begins elsewhere.
        let number = (std::process::id() + TRIED.fetch_add(1, Ordering::Relaxed)) % NETWORK_COUNT;
        let network = format!("127.{}.{}", 100 + number / 250, 1 + number % 250);
        if let Ok(reservation) = UdpSocket::bind(format!("{network}.254:6379")) {
            return (network, reservation);
        }
    }
    panic!("no loopback network is free");
}

impl Shop {
    fn new() -> Shop {
        let (network, _reservation) = reserve_network();
        let place = tempfile::tempdir().unwrap();
        Shop { place, network, _reservation, servers: BTreeMap::new(), network_threads: "1" }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.place.path().join(name.replace('#', &self.network))
    }

    /// Empty before `quorate init`.
    fn password(&self) -> String {
        std::fs::read_to_string(self.path("shop/password")).unwrap_or_default().trim().to_owned()
    }

    /// `#` stands for the network.
    fn run(&self, program: impl AsRef<Path>, line: &str) -> Ran {
        let mut command = Command::new(program.as_ref());
        command.args(line.replace('#', &self.network).split(' ')).current_dir(self.place.path());
        Ran::of(command.env("REDISCLI_AUTH", self.password()).env_remove("QUORATE_AUTH"))
    }

    #[track_caller]
    fn init(&self, line: &str) -> String {
        let init = self.run(binary(), &format!("init shop {line}"));
        init.require(0, "");
        init.said()
    }

    /// Adds lines to the config file in a host's directory.
    fn configure(&self, directory: &str, lines: &str) {
        let path = self.path(directory).join("quorate.conf");
        let text = std::fs::read_to_string(&path).unwrap() + &lines.replace('#', &self.network) + "\n";
        std::fs::write(path, text).unwrap();
    }

    /// Moves a host's directory to another place, and starts its server.
    fn start(&mut self, host: u8) {
        self.start_build(host, &binary());
    }

    fn start_build(&mut self, host: u8, program: &OsStr) {
        let home = self.path(&format!("host{host}"));
        if !home.exists() {
            std::fs::rename(self.path(&format!("shop/#.{host}")), &home).unwrap();
        }
        let log = std::fs::File::options().append(true).create(true).open(home.join("log")).unwrap();
        let mut command = Command::new(program);
        command.arg("server").arg(home.join("quorate.conf")).args(["--network-threads", self.network_threads]);
        self.servers.insert(host, Process::start(command.stdout(log)));
    }

    fn kill(&mut self, host: u8) {
        self.servers.remove(&host);
    }

    fn ask(&self, host: u8, port: u16, line: &str) -> String {
        self.run("redis-cli", &format!("--tls --cacert shop/ca.crt -h #.{host} -p {port} {line}"))
            .said()
            .trim()
            .to_owned()
    }

    /// Waits for three healthy hosts. Returns the primary, and then the replicas.
    #[track_caller]
    fn roles(&self) -> [u8; 3] {
        self.await_health("sync set of 3");
        let mut hosts = [1, 2, 3];
        hosts.sort_by_cached_key(|host| self.ask(*host, 6380, "info replication").contains("role:slave"));
        hosts
    }

    #[track_caller]
    fn await_health(&self, wanted: &str) {
        await_that(&format!("the deployment is healthy, with {wanted}"), || {
            is_healthy(&self.run(binary(), "status --tls --cacert shop/ca.crt #.1:6380"), wanted)
        });
    }
}

impl Drop for Shop {
    fn drop(&mut self) {
        for host in self.servers.keys().filter(|_| std::thread::panicking()) {
            println!("{}", std::fs::read_to_string(self.path(&format!("host{host}/log"))).unwrap_or_default());
        }
    }
}

fn is_healthy(status: &Ran, wanted: &str) -> bool {
    status.is_ok() && status.out.contains(wanted) && !status.out.contains("with warnings")
}

fn three_hosts() -> Shop {
    let mut shop = Shop::new();
    shop.init("--hosts #.1 #.2 #.3");
    for host in 1..=3 {
        shop.start(host);
    }
    shop.await_health("3 nodes");
    shop
}

#[test]
fn an_idle_node_takes_less_than_a_hundredth_of_a_core() {
    let shop = three_hosts();
    crate::server::idle::require_idle(&Vec::from_iter(shop.servers.values().map(|server| server.id())), 1.0);
}

#[test]
fn three_hosts_survive_a_new_password_the_loss_of_each_and_a_power_failure_that_empties_one() {
    if !is_redis_installed() {
        return;
    }
    let mut shop = three_hosts();
    assert_eq!(shop.ask(2, 6379, "-n 15 set hello world"), "OK");
    shop.kill(3);
    let old = shop.password();
    shop.run(binary(), "password shop").must();
    shop.run(binary(), "password shop").must();
    assert_eq!([shop.ask(1, 6379, "ping"), shop.ask(2, 6379, &format!("auth {old}"))], ["PONG", "OK"]);
    shop.run(binary(), "password shop --end-old").must();
    shop.start(3);
    shop.await_health("3 nodes");
    assert!((1..=3).all(|host| shop.ask(host, 6379, &format!("auth {old}")).starts_with("WRONGPASS")));
    assert_eq!(shop.ask(1, 6379, "config rewrite"), "OK");

    assert!(std::fs::read_to_string(shop.path("host1/quorate.conf")).unwrap().contains("dir $CONFIG_DIR\n"));
    assert!(shop.run(binary(), "status --tls --cacert shop/ca.crt #.1:6379").said().contains("3 nodes"));
    shop.run(binary(), "cluster backup --tls --cacert shop/ca.crt #.1:6380 backup").must();
    let without_tls = shop.run(binary(), "cluster backup #.1:6380 other").said();
    assert!(without_tls.contains("AUTH") && !without_tls.contains("AUTH new"), "{without_tls}");

    for host in 1..=3 {
        shop.kill(host);
        await_that("another host takes a write", || shop.ask(host % 3 + 1, 6379, &format!("set key{host} 1")) == "OK");
        shop.start(host);
        shop.await_health("3 nodes");
    }

    let primary = (1..=3).find(|host| shop.ask(*host, 6380, "role").starts_with("master")).unwrap();
    for host in 1..=3 {
        shop.kill(host);
    }
    std::fs::remove_dir_all(shop.path(&format!("host{primary}/appendonlydir"))).unwrap();
    for host in 1..=3 {
        shop.start(host);
    }
    shop.await_health("3 nodes");
    assert_eq!([shop.ask(1, 6379, "exists key1 key2 key3"), shop.ask(2, 6379, "-n 15 get hello")], ["3", "world"]);
}

fn restore_a_backup(shop: &Shop) {
    assert_eq!([shop.ask(1, 6379, "set kept 1"), shop.ask(1, 6379, "-n 15 set expiring 2 ex 1000")], ["OK", "OK"]);
    let cluster = |verb: &str, rest: &str| {
        shop.run(binary(), &format!("cluster {verb} --tls --cacert shop/ca.crt #.1:6380 {rest}"))
    };
    await_data("the backup has both keys", || {
        (1..=3).all(|host| shop.ask(host, 6380, "info keyspace").contains("db15"))
    });
    cluster("backup", "backup").must();
    let files = std::fs::read_dir(shop.path("backup")).unwrap().map(|entry| entry.unwrap().path());
    let file = files.filter(|path| path.extension().is_some_and(|it| it == "rdb")).last().unwrap();
    assert_eq!(shop.ask(1, 6379, "flushall"), "OK");

    let source = Server::start_with(&[], &file);
    let import = || cluster("import", &format!("--from {} --copy --yes", source.address()));
    import().require(0, "[OK] 2 keys copied");
    assert_eq!([shop.ask(2, 6379, "ttl kept"), shop.ask(2, 6379, "-n 15 get expiring")], ["-1", "2"]);
    assert!(shop.ask(2, 6379, "-n 15 ttl expiring").parse::<i64>().unwrap() > 0);
    let again = import();
    assert!(!again.is_ok() && again.said().contains("BUSYKEY"), "{again}");
}

#[test]
fn a_backup_is_restored_further_hosts_become_a_shard_and_certificates_are_renewed_in_place() {
    if !is_redis_installed() {
        return;
    }
    let mut shop = three_hosts();
    restore_a_backup(&shop);
    assert_eq!(shop.ask(1, 6379, "mset a 1 b 2 c 3"), "OK");
    shop.init("--add #.4 #.5 #.6");
    for host in 4..=6 {
        shop.start(host);
    }
    shop.await_health("cluster of 2 shards");
    assert_eq!(shop.ask(6, 6379, "exists a b c"), "3");

    let text = shop.init("--renew");
    let renewed = text.split(' ').nth(1).unwrap().trim_end_matches('.');
    for (host, name) in (1..=6).flat_map(|host| [(host, "node.crt"), (host, "node.key")]) {
        std::fs::copy(shop.path(&format!("{renewed}/#.{host}/{name}")), shop.path(&format!("host{host}/{name}")))
            .unwrap();
    }
    assert_eq!(shop.ask(5, 6379, "config set tls-cert-file node.crt"), "OK");
    assert!(shop.ask(5, 6380, "info server").contains("tls_server_cert_expires_in_seconds:70"));
    shop.await_health("6 nodes");
}

#[test]
fn init_keeps_secrets_private_overwrites_nothing_and_leaves_nothing_after_a_failure() {
    let shop = Shop::new();
    shop.init("--hosts db1 db2 db3");
    for name in [
        "password",
        "application/password",
        "application/proxy-password",
        "ca.key",
        "init.json",
        "db1/quorate.conf",
        "db2/node.key",
    ] {
        assert_eq!(shop.path("shop").join(name).metadata().unwrap().permissions().mode() & 0o077, 0, "{name}");
    }
    assert_eq!(shop.run("ls", "-A shop/application").out, "addresses\nca.crt\npassword\nproxy-password\n");
    let read = || std::fs::read_to_string(shop.path("shop/db1/quorate.conf")).unwrap();
    let before = read();
    assert!(before.lines().count() <= 10, "{before}");
    for (line, error) in [
        ("shop --hosts a b c", "exists already"),
        ("shop --add db4 DB1", "has the host db1 already"),
        ("other --hosts a b", "at least 3 hosts"),
        ("other --hosts a b ../c", "expected a host name"),
        ("other --hosts db1 db2 db3 --certificates shop", "can't read shop/db1.crt"),
        ("other --hosts a b c --sentinel-name a\nb", "without spaces"),
        ("other --renew", "begin with --hosts"),
    ] {
        shop.run(binary(), &format!("init {line}")).require_refusal(error);
    }
    assert_eq!(read(), before);
    assert_eq!((std::fs::read_dir(shop.place.path()).unwrap().count(), shop.path("shop/db4").exists()), (1, false));
}
