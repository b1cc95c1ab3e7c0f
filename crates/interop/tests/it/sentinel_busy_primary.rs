//! Tests when Sentinels, ours and Redis', replace a primary of ours. They must not do so while it is busy but alive.
//! They must do so when its data plane is stuck for good.
//!
//! `QUORATE_STALL_SECONDS` sets how long the primary is busy (default: 4, with `down-after-milliseconds` at 1 s).
//! `QUORATE_SYNC_MB` sets the MiB that a new replica copies (default: 64).

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};
use quorate_interop::Make::{Ours, Redis};
use quorate_interop::deployment::{Deployment, QUICK};
use quorate_interop::{Make, Server, TIMEOUT, Talk, await_that, is_redis_installed, setting};

/// The script uses a key that it did not declare, so it runs exclusively and blocks all other requests.
const ENDLESS: &str = "redis.call('get', 'undeclared') while true do end";

fn stall() -> Duration {
    Duration::from_secs(setting("QUORATE_STALL_SECONDS", 4))
}

fn sentinels() -> Vec<Make> {
    if is_redis_installed() { vec![Ours, Redis, Redis] } else { vec![Ours; 3] }
}

fn deploy(server_lines: &str) -> Deployment {
    let lines = format!("busy-reply-threshold 500\n{server_lines}");
    Deployment::start_with(&[Ours; 2], &lines, &sentinels(), QUICK).unwrap()
}

fn ask_aside(server: &Server, words: &[&str]) -> JoinHandle<Option<Reply>> {
    let mut client = server.connect();
    client.set_limit(4 * TIMEOUT).unwrap();
    let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
    std::thread::spawn(move || client.call(&words).ok())
}

/// The server recognises the connections of Sentinels by such names.
fn observer(server: &Server) -> Client {
    let mut client = server.connect();
    client.order("CLIENT SETNAME sentinel-0a1b2c3d-cmd");
    client
}

fn nobody_minds(deployment: &Deployment, mut is_over: impl FnMut() -> bool) {
    while !is_over() {
        for sentinel in &deployment.sentinels {
            assert_eq!(sentinel.field("flags").as_deref(), Some("master"), "port {}", sentinel.port());
        }
    }
    for sentinel in &deployment.sentinels {
        assert!(!sentinel.log().contains("+sdown master") && !sentinel.log().contains("+odown"), "{}", sentinel.log());
    }
}

fn for_a_while() -> impl FnMut() -> bool {
    let until = Instant::now() + stall();
    move || Instant::now() >= until
}

fn a_script_that_runs_for_long_is_no_reason(server_lines: &str) {
    let deployment = deploy(server_lines);
    let mut observer = observer(&deployment.servers[0]);
    let script = ask_aside(&deployment.servers[0], &["EVAL", ENDLESS, "0"]);
    await_that("the script blocks all clients", || deployment.servers[0].try_ask("GET any").starts_with("BUSY"));
    nobody_minds(&deployment, for_a_while());
    assert_eq!(observer.ask("PING"), "PONG");
    let info = observer.ask("INFO");
    assert!(info.contains("role:master") && info.contains("data_plane:ok"), "{info}");
    observer.order("SCRIPT KILL");
    assert!(matches!(script.join().unwrap(), Some(Reply::Error(_))));
    nobody_minds(&deployment, || deployment.servers[0].call(&["GET", "any"]) == Some(Reply::Null));
}

#[test]
fn a_script_that_runs_for_long_on_many_threads_is_no_reason() {
    a_script_that_runs_for_long_is_no_reason("network-threads 4");
}

#[test]
fn a_script_that_runs_for_long_on_the_only_thread_is_no_reason() {
    a_script_that_runs_for_long_is_no_reason("network-threads 1");
}

#[test]
fn one_thread_that_is_stuck_is_no_reason() {
    let deployment = deploy("network-threads 2");
    let sleep = ask_aside(&deployment.servers[0], &["DEBUG", "SLEEP-THREAD", &stall().as_secs().to_string()]);
    let served = || {
        let mut client = Client::connect(deployment.servers[0].address(), Duration::from_millis(500)).ok()?;
        client.call(&["PING"]).ok()
    };
    await_that("the other thread serves new clients", || (0..4).all(|_| served().is_some()));
    nobody_minds(&deployment, || sleep.is_finished());
    assert_eq!(sleep.join().unwrap(), Some(Reply::Simple(b"OK".to_vec())));
}

#[test]
fn a_data_plane_that_is_stuck_is_a_reason() {
    let deployment = deploy("network-threads 2");
    let mut observer = observer(&deployment.servers[0]);
    assert_eq!(observer.ask("PING"), "PONG");
    // The server assigns connections to its two threads in turn, so four requests block both.
    let sleeps: Vec<_> = (0..4).map(|_| ask_aside(&deployment.servers[0], &["DEBUG", "SLEEP-THREAD", "600"])).collect();
    let begun = Instant::now();
    await_that("the server reports the hanging threads", || observer.ask("PING").starts_with("HUNG"));
    let old = deployment.servers[0].port();
    deployment.await_successor(old);
    println!("replaced {} ms after its threads hung", begun.elapsed().as_millis());
    // The blocked requests end only with the process.
    drop(deployment);
    assert!(sleeps.into_iter().all(|sleep| sleep.join().unwrap().is_none()));
}

#[test]
fn a_burst_of_connections_is_no_reason() {
    let deployment = deploy("maxclients 3000");
    let begun = Instant::now();
    let mut clients = Vec::new();
    let mut all_served = false;
    nobody_minds(&deployment, || {
        if clients.is_empty() {
            clients.extend((0..1000).map(|_| deployment.servers[0].connect()));
            all_served = clients.iter_mut().all(|client| client.call(&["PING"]).is_ok());
        }
        begun.elapsed() >= stall()
    });
    assert!(all_served);
}

#[test]
fn a_full_synchronisation_is_no_reason() {
    let deployment = deploy("");
    let size = setting("QUORATE_SYNC_MB", 64);
    let value = "x".repeat(1 << 20);
    deployment.servers[0].connect().fill(1, (0..size).map(|number| format!("SET key:{number} {value}")));
    let newcomer = deployment.servers[0].replica("");
    let begun = Instant::now();
    nobody_minds(&deployment, || newcomer.is_linked());
    println!("copied {size} MB in {} ms", begun.elapsed().as_millis());
    assert_eq!(newcomer.call(&["DBSIZE"]), Some(Reply::Int(i64::try_from(size).unwrap())));
}
