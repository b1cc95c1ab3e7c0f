//! Tests that `quorate status`, `/ready`, the alerts and READY=1 report what the nodes have tried.

use std::os::unix::net::UnixDatagram;
use std::process::Command;

use quorate_interop::{Hosts, alerts, await_that, binary, http, is_redis_installed, peers, repository};

const HOSTS: [usize; 3] = [1, 2, 3];
const OPTIONS: &str = "--network-threads 1 --supervised systemd --enable-debug-command yes";

/// The socket on which systemd hears a server.
struct Systemd(UnixDatagram);

impl Systemd {
    fn start(shop: &mut Hosts, host: usize) -> Systemd {
        let home = shop.home(host);
        let path = home.join("notify");
        let _ = std::fs::remove_file(&path);
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_nonblocking(true).unwrap();

        let mut command = Command::new(binary());
        command.arg("server").arg(home.join("quorate.conf")).args(OPTIONS.split(' '));
        shop.start_as(host, command.env("NOTIFY_SOCKET", path));
        Systemd(socket)
    }

    /// Returns all messages up to READY=1.
    #[track_caller]
    fn await_ready(self) -> String {
        let mut heard = String::new();
        await_that("the server says READY=1", || {
            let mut message = [0; 256];
            if let Ok(len) = self.0.recv(&mut message) {
                heard += &String::from_utf8_lossy(&message[..len]);
            }
            heard.contains("READY=1")
        });
        heard
    }
}

/// The body of a page at the metrics port.
fn page(shop: &Hosts, host: usize, path: &str) -> String {
    http::page(shop.socket_address(host, 9121), path)
}

#[track_caller]
fn await_report(shop: &Hosts, code: i32, text: &str, firing: &[&str]) {
    await_that(&format!("the status says '{text}'"), || {
        let status = shop.status();
        status.code == Some(code) && status.out.contains(text)
    });
    await_that(&format!("the alerts {firing:?} fire"), || {
        let scrapes = HOSTS.map(|host| (host.to_string(), Some(page(shop, host, "/metrics"))));
        let is_critical = false;
        alerts::check(&scrapes, firing, is_critical).inspect_err(|report| println!("{report}")).is_ok()
    });
}

#[test]
fn a_missing_successor_and_a_gateway_that_is_cut_off_are_reported() {
    if !is_redis_installed() || !peers::has_program("promtool") {
        return;
    }
    let mut shop = Hosts::empty();
    shop.init("--hosts #.1 #.2 #.3 --profile cache");
    for systemd in HOSTS.map(|host| Systemd::start(&mut shop, host)) {
        systemd.await_ready();
    }
    let order = |host: usize, line: &str| assert_eq!(shop.ask(host, 6380, line), "OK");
    let [_, replica, _] = shop.roles();
    order(replica, "config set cluster-replica-no-failover yes");
    await_report(&shop, 0, "could not take over: it has cluster-replica-no-failover", &[]);
    for host in HOSTS {
        order(host, "config set cluster-replica-no-failover yes");
    }
    await_report(&shop, 1, "none of its replicas could take over", &["QuorateCannotTakeOver"]);

    // From now on the roles stay, also on a busy machine.
    let primary = shop.primary();
    let other = HOSTS.into_iter().find(|host| ![primary, replica].contains(host)).unwrap();
    order(other, "config set masterauth wrong");
    order(replica, &format!("debug drop-from #.{primary}"));
    order(primary, &format!("debug drop-from #.{replica}"));
    await_that("the gateway is not ready", || page(&shop, replica, "/ready").contains("does not reach the primary"));
    let firing = ["QuorateCannotTakeOver", "QuoratePeerUnreachable", "QuorateGatewayCutOff", "QuorateDegraded"];
    let between_replicas = format!("data port of {}.{replica}:6380: it refuses masterauth", shop.network);
    await_report(&shop, 1, &between_replicas, &firing);
    for host in [primary, other] {
        await_that("the other hosts are ready", || page(&shop, host, "/ready").contains("is ready"));
    }
    order(replica, "debug drop-from");
    order(primary, "debug drop-from");
    await_that("the gateway is ready again", || page(&shop, replica, "/ready").contains("is ready"));
}

#[test]
fn hosts_start_one_after_the_other_and_a_restarted_one_is_ready_only_with_all_data() {
    if !is_redis_installed() {
        return;
    }
    let mut shop = Hosts::empty();
    shop.init("--hosts #.1 #.2 #.3");
    for host in HOSTS {
        Systemd::start(&mut shop, host).await_ready();
    }
    let [primary, replica, other] = shop.roles();
    shop.kill(replica);
    shop.await_write(primary, "mset a 1 b 2 c 3");
    // Without its files it needs a full sync, which takes a second for each key.
    shop.lose_data(replica);
    for host in [primary, other] {
        assert_eq!(shop.ask(host, 6380, "config set rdb-key-save-delay 1000000"), "OK");
    }
    let heard = Systemd::start(&mut shop, replica).await_ready();
    assert_eq!(shop.ask(replica, 6380, "dbsize"), "3", "{heard}");
    assert!(heard.contains("EXTEND_TIMEOUT_USEC") && heard.ends_with("accept connectionsREADY=1"), "{heard}");

    shop.kill_all();
    for host in [other, replica, primary] {
        Systemd::start(&mut shop, host).await_ready();
    }
    assert_eq!(shop.ask(primary, 6379, "get c"), "3");
}

#[test]
fn no_unit_gives_up_restarting() {
    for file in std::fs::read_dir(repository("deploy/systemd")).unwrap() {
        let text = std::fs::read_to_string(file.unwrap().path()).unwrap();
        let (unit, service) = text.split_once("[Service]").unwrap();
        assert!(unit.contains("\nStartLimitIntervalSec=0\n") && service.contains("\nRestart="), "{unit}");
    }
}

#[test]
fn a_host_is_ready_only_when_the_store_has_formed() {
    let mut shop = Hosts::empty();
    shop.init("--hosts #.1 #.2 #.3");
    let [systemd, _] = [1, 2].map(|host| Systemd::start(&mut shop, host));
    // systemd must go on to start the last host.
    systemd.await_ready();
    assert!(page(&shop, 1, "/ready").contains("belongs to no cluster yet"));
    shop.start(3);
    shop.await_health("sync set of 3");
    await_that("the host is ready", || page(&shop, 1, "/ready").contains("is ready"));
}
