//! Tests that `quorate status`, `/ready`, the alerts and READY=1 stay true while a deployment changes, and that a real Prometheus pages.

use std::collections::BTreeMap;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_interop::cluster::lone;
use quorate_interop::prometheus::{POLL, Prometheus};
use quorate_interop::pseudo_terminal::PseudoTerminal;
use quorate_interop::{
    Hosts, Process, Ran, Server, Talk, alerts, assert_in_time, await_result, await_that, binary, free_port, http,
    peers, quorate, repository, skip_unless,
};

use super::operator::{await_output, run, shell, written, written_for_cli};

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
    let fits = |status: &Ran| status.code == Some(code) && status.out.contains(text);
    await_result(&format!("the status says '{text}'"), || shop.status(), fits);
    await_that(&format!("the alerts {firing:?} fire"), || {
        let scrapes = HOSTS.map(|host| (host.to_string(), Some(page(shop, host, "/metrics"))));
        let is_critical = false;
        alerts::check(&scrapes, firing, is_critical).inspect_err(|report| println!("{report}")).is_ok()
    });
}

#[test]
fn a_missing_successor_and_a_gateway_that_is_cut_off_are_reported() {
    skip_unless!(peers::has_program("promtool"));
    let Some(mut shop) = written_for_cli("--profile cache") else { return };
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
fn hosts_start_one_after_the_other_and_are_ready_only_with_a_store_and_all_its_data() {
    let Some(mut shop) = written_for_cli("") else { return };
    // systemd must go on to start the last host.
    for host in [1, 2] {
        Systemd::start(&mut shop, host).await_ready();
    }
    assert!(page(&shop, 1, "/ready").contains("belongs to no cluster yet"));
    Systemd::start(&mut shop, 3).await_ready();
    let [primary, replica, other] = shop.roles();
    await_that("the host is ready", || page(&shop, 1, "/ready").contains("is ready"));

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
fn with_one_of_three_hosts_down_no_other_may_stop() {
    let Some(mut shop) = Hosts::store("") else { return };
    let [_, other, lost] = shop.roles();
    shop.kill(lost);
    await_that("a handover says that the vote is needed", || run(&shop, "quorate handover shop").code == Some(2));
    await_that("the dead host is one problem, with the advice of the guide", || {
        let status = run(&shop, "quorate status shop").out;
        status.contains("one problem") && status.contains("Start it. If it is lost for good, add a new host")
    });
    shop.kill(other);
    let top = quorate(&format!("top --timeout 8000 {}", shop.path("shop").display()));
    PseudoTerminal::start(&top, (500, 24)).await_text("quorate cluster recover --login ");
}

#[test]
fn a_store_is_down_until_the_host_with_its_first_data_has_started() {
    let old = Server::start(&[]);
    old.order("SET a 1; SAVE");
    let mut shop = written(&format!("--from {}", old.directory().join("dump.rdb").display()));
    shop.start_all([2, 3]);
    await_that("status names the owner", || run(&shop, "quorate status shop").out.contains("slots take no writes"));
    run(&shop, "quorate status shop").require(2, "Writes fail or wait");
    shop.start(1);
    shop.await_health("3 nodes");
}

#[test]
fn a_proxy_listens_at_the_port_that_init_has_named() {
    let port = free_port();
    let shop = written(&format!("--port {}", port - (7000 - 6379)));
    let _proxy = Process::start(&mut quorate(&format!("proxy {}", shop.path("shop/application").display())));
    await_that("it listens", || std::net::TcpStream::connect(quorate_interop::localhost(port)).is_ok());
}

#[test]
fn a_full_proxy_is_a_problem_and_a_store_that_rejects_each_write_is_down() {
    let Some(shop) = Hosts::store("") else { return };
    let proxy = shop.proxy("--max-clients 2");
    let clients = [(); 2].map(|()| proxy.log_in(&shop.password()));
    await_that("status names it", || run(&shop, "quorate status shop").out.contains("Raise its --max-clients"));
    run(&shop, "quorate status shop").require(1, "Not every proxy serves applications");
    drop(clients);
    await_output(&shop, "quorate status shop", "nothing is wrong");

    for (setting, error, problem) in [
        ("maxmemory 1", "OOM", "Writes that need memory fail"),
        ("maxmemory-policy volatile-lru", "OOM", "has no key to evict"),
        ("maxmemory 1gb min-replicas-to-write 3", "NOREPLICAS", "min-replicas-to-write"),
    ] {
        assert_eq!(shop.ask(1, 6379, &format!("config set {setting}")), "OK");
        await_that("writes fail", || shop.ask(1, 6379, "set order paid").starts_with(error));
        run(&shop, "quorate status shop").require(2, problem);
    }
}

#[test]
fn a_backup_follows_a_new_password_and_a_deleted_node_is_no_outage() {
    let Some(shop) = Hosts::store("") else { return };
    await_output(&shop, "quorate cluster call shop flushall", "READONLY");
    run(&shop, "quorate cluster leave host1 --dry-run").require(0, "added a host");
    let _backup = Process::start(&mut shell(&shop, "exec quorate backup run shop bucket --upload-every 200ms"));
    await_output(&shop, "quorate backup list bucket", "can restore");
    await_output(&shop, "quorate password shop && quorate password shop --end-old", "");
    await_output(&shop, "quorate cluster call shop client kill user default", "");
    await_output(&shop, "quorate cli shop set a 1 && quorate cli shop flushall && quorate backup list bucket", "flush");
    run(&shop, "quorate cluster info rediss://:outdated@#.1").require_refusal("present password");

    let [_, _, replica] = shop.roles();
    run(&shop, &format!("quorate cluster del-node shop #.{replica}")).must();
    let is_degraded = |status: &Ran| status.code == Some(1) && status.out.contains("is in no cluster");
    await_result("the deployment is only degraded", || run(&shop, "quorate status shop"), is_degraded);
}

#[test]
fn a_call_names_the_host_at_which_it_fails() {
    let node = lone(&["--cluster-announce-hostname", "localhost"]);
    node.tool("cluster call @ ping").must();
    node.tool("cluster call @ nothing").require(1, &format!("has failed at {} (localhost)", node.address()));
}

#[test]
fn a_command_refuses_a_target_that_it_would_misread() {
    let node = lone(&["--cluster-databases", "16"]);
    node.order("CLUSTER ADDSLOTSRANGE 0 16383");
    let source = Server::start(&[]);
    source.order("SET other 1; SELECT 2; SET named 1");
    node.tool(&format!("cluster import @ --from redis://{}/2 --yes", source.address())).require_refusal("one database");
    assert_eq!(source.ask("GET other"), "1");
    node.tool("cluster failover @ @ --dry-run").require_refusal("primary already");
}

const PAGE_LIMIT: Duration = Duration::from_secs(60);

/// Gets the primary, and then its replicas.
type Cause = fn(&mut Hosts, [usize; 3]);

const NO_WRITES: &str = "RedisTakesNoWrites";
/// The name of each outage, an alert that a living host raises, and the cause.
const OUTAGES: [(&str, &str, Cause); 4] = [
    ("full", NO_WRITES, |shop, [primary, ..]| shop.client_at(primary, 6379).order("CONFIG SET maxmemory 1")),
    ("paused", NO_WRITES, |shop, [primary, ..]| shop.client_at(primary, 6380).order("CLIENT PAUSE 1000000 WRITE")),
    ("without-replicas", NO_WRITES, |shop, [_, first, second]| shop.kill_together(&[first, second])),
    ("without-primary", "RedisClusterDown", |shop, [primary, first, _]| shop.kill_together(&[primary, first])),
];

fn hosts(shop: &Hosts) -> Vec<String> {
    Vec::from_iter((1..=3).map(|host| format!("{}.{host}:9121", shop.network)))
}

#[test]
fn prometheus_pages_within_a_minute_for_each_outage_and_for_no_healthy_store() {
    skip_unless!(peers::has_program("prometheus"));
    let healthy = Hosts::unencrypted();
    let mut shops: [Hosts; 4] = std::array::from_fn(|_| Hosts::unencrypted());
    let [served, cut_off] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let _proxies = [healthy.proxy(&format!("--metrics {served}")), shops[3].proxy(&format!("--metrics {cut_off}"))];
    let mut jobs = Vec::from_iter(OUTAGES.iter().zip(&shops).map(|((job, ..), shop)| (job.to_string(), hosts(shop))));
    jobs.push(("healthy".to_owned(), [hosts(&healthy), vec![served]].concat()));
    jobs.push(("proxy".to_owned(), vec![cut_off]));
    let prometheus = Prometheus::watch(&jobs);

    let mut awaited = BTreeMap::new();
    for ((outage, alert, cause), shop) in OUTAGES.into_iter().zip(&mut shops) {
        cause(shop, shop.roles());
        awaited.insert(outage, (alert, Instant::now()));
        await_that("status says down", || shop.tool("status shop").code == Some(2));
    }
    let (_, since) = awaited["without-primary"];
    awaited.insert("proxy", ("QuorateDown", since));
    while !awaited.is_empty() {
        std::thread::park_timeout(POLL);
        let false_pages = prometheus.pages("healthy");
        assert!(false_pages.is_empty(), "{false_pages:?}");
        for (job, (alert, since)) in awaited.clone() {
            let pages = prometheus.pages(job);
            assert_in_time!(since.elapsed() < PAGE_LIMIT, "{job} lacks {alert}, and has {pages:?}");
            if pages.contains(alert) {
                println!("{job}: {pages:?} after {:.0?}", since.elapsed());
                awaited.remove(job);
            }
        }
    }
    healthy.tool("status shop").must();
}
