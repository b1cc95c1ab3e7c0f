//! Tests `quorate proxy` before the hosts of `quorate init`. `exactly_once.rs` runs libraries through it under faults.

mod memory;
mod moves;
mod rights;

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;

use quorate_client::Client;
use quorate_interop::{
    Hosts, Process, Server, TIMEOUT, Talk, Wire, await_that, free_port, http, memory_of, quorate, size, tool,
};

use super::operator::{run, written};

const LISTENS: &str = "ready to accept connections";

fn connect(address: SocketAddr) -> Client {
    Client::connect(address, TIMEOUT).unwrap()
}

#[test]
fn a_connection_keeps_its_state_through_a_handover_and_a_crash() {
    let mut shop = Hosts::unencrypted();
    let [_, replica, _] = shop.roles();
    let proxy = Server::proxy(&format!("redis://:{}@{}", shop.password(), shop.socket_address(replica, 6379)));
    let [mut client, mut subscriber, mut worker] = [(); 3].map(|()| proxy.log_in(&shop.password()));
    client.converse(&[
        ("SELECT 16", "ERR DB index is out of range"),
        ("SELECT 3", "OK"),
        ("CLIENT SETNAME web", "OK"),
        ("CONFIG GET appendonly", "[appendonly yes]"),
        ("CONFIG REWRITE", "ERR This command administers the hosts*"),
        ("CONFIG SET port 1", "ERR The directive 'port' is about one node*"),
        ("CONFIG SET hz 20", "OK"),
        ("WATCH n; MULTI; INCR n; EXEC; DBSIZE", "OK; OK; QUEUED; [1]; 1"),
    ]);
    assert_eq!([client.info("role"), client.info("aof_enabled")], ["master", "1"]);
    assert!(shop.client_at(replica, 6379).ask("CLIENT LIST").contains(" name=web "));
    await_that("status shows the proxy", || shop.tool("status shop").out.contains("1 proxy, with 3 clients"));
    let listed = &shop.tool("status shop --json").json()["proxies"][0];
    assert_eq!([&listed["listener"], &listed["version"]], [&proxy.address().to_string(), env!("CARGO_PKG_VERSION")]);
    let digest = client.ask_words(&["SCRIPT", "LOAD", "return redis.call('INCR', KEYS[1])"]);
    assert_eq!(subscriber.ask("SUBSCRIBE news"), "[subscribe news 1]");
    worker.send("SELECT 3; BLPOP jobs 0");
    assert_eq!(worker.hear(), "OK");

    shop.must("handover shop");
    assert_eq!(client.ask("PUBLISH news first"), "1");
    assert_eq!(subscriber.hear(), "[message news first]");
    let [primary, ..] = shop.roles();
    shop.kill(primary);
    assert_eq!(client.ask(&format!("EVALSHA {digest} 1 n; PUBLISH news second; RPUSH jobs mail")), "2; 1; 1");
    assert_eq!([subscriber.hear(), worker.hear()], ["[message news second]", "[jobs mail]"]);
    client.converse(&[("SCRIPT FLUSH", "ERR The command succeeded on 2 of 3 nodes*")]);
    assert_eq!(client.ask("CONFIG GET hz; CONFIG SET hz 30"), "[hz 20]; OK");
    shop.start(primary);
    shop.roles();
    await_that("the absent host has the setting", || shop.client_at(primary, 6380).ask("CONFIG GET hz") == "[hz 30]");
    connect(shop.socket_address(primary, 26379)).order("CLIENT TRACKING ON OPTIN");
    // Lettuce names all events of a Sentinel in one request.
    let subscribed = connect(shop.socket_address(primary, 26379)).ask("SUBSCRIBE a b c d e f g h i j k l m n o p");
    assert_eq!(subscribed, "[subscribe a 1]");
    assert_eq!(client.ask("RESET; GET n"), "RESET; NOAUTH Authentication required.");
}

#[test]
fn the_requests_of_a_slow_reader_wait() {
    let shop = Hosts::unencrypted();
    let proxy = shop.proxy("--max-memory 16mb");
    let [mut slow, mut other] = [(); 2].map(|()| proxy.log_in(&shop.password()));
    other.ask("SETRANGE large 1000000 x");
    slow.send(&["GET large"; 60].join("; "));
    // Each of these takes at least as long as a batch of the slow client.
    for _ in 0..200 {
        other.ask("INCR n");
    }
    assert!((0..60).all(|_| slow.hear().ends_with('x')));
}

#[test]
fn a_primary_without_a_majority_makes_no_proxy_ready() {
    let mut shop = Hosts::unencrypted();
    let [primary, first, second] = shop.roles();
    let metrics = free_port();
    let readiness = || http::get(metrics, "/ready").unwrap().0;
    let _running = shop.proxy(&format!("--metrics 127.0.0.1:{metrics}"));
    await_that("the proxy is ready", || readiness() == 200);
    shop.kill(first);
    shop.kill(second);
    await_that("the proxy is not ready", || readiness() == 503);

    shop.start(primary);
    await_that("the primary answers", || TcpStream::connect(shop.socket_address(primary, 6380)).is_ok());
    let late = Server::launch_proxy(&shop.path("shop/application").display().to_string());
    late.await_log("refuses connections");
    assert_eq!(readiness(), 503);
    shop.start(first);
    late.await_log(LISTENS);
    late.log_in(&shop.password()).order("SET a 1");
    await_that("the proxy is ready again", || readiness() == 200);
}

#[test]
fn it_starts_before_its_store_refuses_another_one_and_stops_cleanly() {
    let mut shop = written("--no-tls");
    let metrics = free_port();
    let directory = shop.path("shop/application");
    let mut proxy =
        Server::launch_proxy(&format!("{} --wait-limit 500ms --metrics 127.0.0.1:{metrics}", directory.display()));
    let readiness = || http::get(metrics, "/ready").unwrap().0;
    let liveness = || http::get(metrics, "/live").unwrap().0;
    proxy.await_log("refuses connections");
    assert!(TcpStream::connect(proxy.address()).is_err());
    assert_eq!((readiness(), liveness()), (503, 200));
    shop.start_all(1..=3);
    shop.roles();
    await_that("the proxy is ready", || readiness() == 200);
    let shows = |line: &str| http::get(metrics, "/metrics").unwrap().1.lines().any(|shown| shown == line);
    assert!(shows("quorate_proxy_ready 1"));
    proxy.await_log(LISTENS);
    let mut client = proxy.log_in(&shop.password());
    client.order("SET a 1");

    let path = shop.path("a socket");
    let _other = Process::start(quorate("proxy").arg(shop.path("shop")).arg("--listen").arg(&path));
    let mut replies = String::new();
    await_that("the socket answers", || {
        let Ok(mut local) = UnixStream::connect(&path) else { return false };
        let is_sent = write!(local, "AUTH {}\r\nGET a\r\nQUIT\r\n", shop.password()).is_ok();
        is_sent && local.read_to_string(&mut replies).is_ok_and(|len| len > 0)
    });
    assert_eq!(replies, "+OK\r\n$1\r\n1\r\n+OK\r\n");

    shop.kill_all();
    for host in 1..=3 {
        run(&shop, &format!("find host{host} -mindepth 1 ! -name quorate.conf -delete")).must();
    }
    shop.start_all(1..=3);
    shop.roles();
    proxy.await_log("another deployment");
    await_that("the metrics show it", || shows("quorate_proxy_refused_links 3"));
    await_that("the proxy asks for a restart", || liveness() == 503);
    assert!(client.ask("SET a 2").starts_with("LOADING"));
    assert_eq!(shop.client_at(1, 6379).ask("DBSIZE"), "0");
    proxy.signal("-TERM");
    assert_eq!((proxy.await_exit_code(), client.hear().as_str()), (Some(0), "closed"));
}

#[test]
fn a_wrong_setup_is_named() {
    tool("proxy 127.0.0.1:1 --listen 0.0.0.0:7000").require_refusal("--allow-remote-clients");
    tool("proxy 127.0.0.1:1 --listen 7000").require(64, "expected HOST:PORT");
    let alone = Server::start(&[]);
    let mut waiting = Server::launch_proxy(&alone.address().to_string());
    waiting.await_log("needs a cluster");
    assert!(waiting.shut_down());
    tool(&format!("proxy 127.0.0.1:1 --listen {}", alone.address())).require(1, "can't listen");
    let older = Server::start(&["--rename-command", "gateway", "other"]);
    let proxy = Server::launch_proxy(&format!("{} -a secret", older.address()));
    proxy.await_log("Upgrade the hosts");
    assert!(!proxy.log().contains("secret"));
}

#[test]
fn waiting_clients_take_bounded_memory_while_the_store_is_down() {
    let count = size(300, 10_000);
    let nodes = Hosts::cluster(1, 0, &[]);
    let options = "--wait-limit 1s --max-clients 20000 --max-memory 4gb";
    let proxy = Server::proxy(&format!("{} {options}", nodes.node(0).address()));
    drop(nodes);
    let idle = memory_of(proxy.pid(), "VmRSS");
    let requests = format!("SET key {}\r\n", "x".repeat(1000)).repeat(500);
    let mut clients = Vec::from_iter((0..count).map(|_| Wire::to(proxy.address())));
    for Wire(stream) in &mut clients {
        stream.set_nonblocking(true).unwrap();
        assert!(stream.write(requests.as_bytes()).unwrap() > 0);
        stream.set_nonblocking(false).unwrap();
    }
    for client in &mut clients {
        client.expect("-LOADING");
    }
    let peak = memory_of(proxy.pid(), "VmHWM");
    println!("{idle} bytes when idle, and {peak} with {count} clients");
    assert!(peak - idle < (16 << 20) + count as u64 * (200 << 10), "{idle} {peak}");
}
