//! Tests servers with a low limit on open files: at `maxclients`, they refuse clients with an error and can still write files.

use std::ffi::OsString;
use std::process::{Child, Command, Stdio};

use quorate_client::{Client, Reply};
use quorate_interop::{Server, TIMEOUT, Talk, await_that, binary, free_port};

const LIMIT: usize = 256;

fn limited(options: &str) -> Server {
    let script = format!("ulimit -n {LIMIT} && exec \"$0\" server \"$@\"");
    let program: [OsString; 4] = ["sh".into(), "-c".into(), script.into(), binary()];
    let mut server = Server::start(&[]);
    server.kill_and_start(&program, &options.split(' ').collect::<Vec<_>>());
    server
}

/// Connects clients until the server refuses one, and returns the others.
fn fill(connect: impl Fn() -> Client) -> Vec<Client> {
    let mut clients = Vec::new();
    for _ in 0..LIMIT {
        let mut client = connect();
        match client.call(&["PING"]).unwrap() {
            Reply::Error(text) => {
                assert_eq!(String::from_utf8_lossy(&text), "ERR max number of clients reached");
                return clients;
            }
            _ => clients.push(client),
        }
    }
    panic!("the server has refused no client");
}

fn require_files(client: &mut Client) {
    assert_eq!(client.ask("SAVE"), "OK");
    assert_eq!(client.ask("CONFIG SET appendonly yes"), "OK");
    await_that("the append-only file is written", || {
        let info = client.ask("INFO persistence");
        assert!(info.contains("aof_last_bgrewrite_status:ok"), "{info}");
        info.contains("aof_rewrite_in_progress:0") && info.contains("aof_rewrite_scheduled:0")
    });
}

#[test]
fn the_reserve_follows_the_threads_and_the_features() {
    let (bus, metrics) = (free_port(), free_port());
    let features = format!("--network-threads 2 --cluster-enabled yes --cluster-port {bus} --metrics-port {metrics}");
    for options in ["--network-threads 8", "--network-threads 24", &features] {
        let server = limited(options);
        let mut clients = fill(|| server.connect());
        require_files(&mut clients[0]);
        // A connection of the start may still have held its place.
        let info = clients[0].ask("INFO clients");
        let most: usize = info.lines().find_map(|line| line.strip_prefix("maxclients:")).unwrap().parse().unwrap();
        assert!(most > 100 && (most - 3..=most).contains(&clients.len()), "{options}: {} of {most}", clients.len());
        assert!(server.log().contains(&format!("maxclients has been reduced to {most} ")));
    }
}

#[test]
fn clients_leave_descriptors_also_if_links_have_taken_more_than_their_reserve() {
    let bus = free_port();
    let server = limited(&format!(
        "--network-threads 1 --cluster-enabled yes --cluster-port {bus} --cluster-node-timeout 600000"
    ));
    let link = |_| Client::connect(([127, 0, 0, 1], bus).into(), TIMEOUT).unwrap();
    let _links: Vec<Client> = (0..120).map(link).collect();
    await_that("the node has accepted the links", || {
        std::fs::read_dir(format!("/proc/{}/fd", server.pid())).unwrap().count() > 135
    });
    require_files(&mut fill(|| server.connect())[0]);
}

#[test]
fn a_sentinel_with_all_its_clients_still_writes_its_file_and_watches_a_new_primary() {
    let (primary, folder, port) = (Server::start(&[]), tempfile::tempdir().unwrap(), free_port());
    let file = folder.path().join("sentinel.conf");
    std::fs::write(&file, format!("port {port}\nbind 127.0.0.1\n")).unwrap();
    let script = format!("ulimit -n {LIMIT} && exec \"$0\" sentinel \"$1\"");
    let child = Command::new("sh").args(["-c", &script]).arg(binary()).arg(&file).stdout(Stdio::null()).spawn();
    let _sentinel = Ending(child.unwrap());
    let connect = || Client::connect(([127, 0, 0, 1], port).into(), TIMEOUT);
    await_that("the Sentinel listens", || connect().is_ok());
    let mut clients = fill(|| connect().unwrap());
    assert_eq!(clients[0].ask(&format!("SENTINEL MONITOR m 127.0.0.1 {} 1", primary.port())), "OK");
    assert_eq!(clients[0].ask("SENTINEL FLUSHCONFIG"), "OK");
    await_that("it has both links to the primary", || {
        primary.ask("CLIENT LIST").matches("name=sentinel-").count() == 2
    });
}

struct Ending(Child);

impl Drop for Ending {
    fn drop(&mut self) {
        quorate_interop::crash::stop(&mut self.0, "the Sentinel", String::new);
    }
}
