//! Tests servers with a low limit on open files: at `maxclients`, they refuse clients with an error and can still write files.

use quorate_client::Client;
use quorate_interop::{Make, Server, Talk, await_that, connect, free_port, shown};

const LIMIT: usize = 256;

/// Restarts a process with the limit.
fn limit(process: Server) -> Server {
    process.under(["sh", "-c", &format!("ulimit -n {LIMIT} && exec \"$@\""), "sh"].map(Into::into).into())
}

fn limited(options: &str) -> Server {
    limit(Server::start(&Vec::from_iter(options.split(' '))))
}

/// Connects clients until the server refuses one, and returns the others.
fn fill(server: &Server) -> Vec<Client> {
    let mut clients = Vec::new();
    for _ in 0..LIMIT {
        let mut client = server.connect();
        match client.call(&["PING"]).as_ref().map(shown).unwrap().as_str() {
            "ERR max number of clients reached" => return clients,
            reply => assert_eq!(reply, "PONG"),
        }
        clients.push(client);
    }
    panic!("the server has refused no client");
}

fn require_files(client: &mut Client) {
    client.order("SAVE");
    client.order("CONFIG SET appendonly yes");
    await_that("the append-only file is written", || {
        let info = client.ask("INFO persistence");
        assert!(info.contains("aof_last_bgrewrite_status:ok"), "{info}");
        info.contains("aof_rewrite_in_progress:0") && info.contains("aof_rewrite_scheduled:0")
    });
}

#[test]
fn the_reserve_follows_the_threads_and_the_features() {
    let bus = free_port();
    let metrics = free_port();
    let features = format!("--network-threads 2 --cluster-enabled yes --cluster-port {bus} --metrics-port {metrics}");
    for options in ["--network-threads 8", "--network-threads 24", &features] {
        let server = limited(options);
        let mut clients = fill(&server);
        require_files(&mut clients[0]);
        // A connection of the start may still have held its place.
        let most = clients[0].figure("maxclients") as usize;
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
    let _links: Vec<Client> = (0..120).map(|_| connect(bus)).collect();
    await_that("the node has accepted the links", || {
        std::fs::read_dir(format!("/proc/{}/fd", server.pid())).unwrap().count() > 135
    });
    require_files(&mut fill(&server)[0]);
}

#[test]
fn a_sentinel_with_all_its_clients_still_writes_its_file_and_watches_a_new_primary() {
    let primary = Server::start(&[]);
    let sentinel = limit(Server::sentinel(Make::Ours, ""));
    let mut clients = fill(&sentinel);
    clients[0].order(&format!("SENTINEL MONITOR m 127.0.0.1 {} 1", primary.port()));
    clients[0].order("SENTINEL FLUSHCONFIG");
    await_that("it has both links to the primary", || {
        primary.ask("CLIENT LIST").matches("name=sentinel-").count() == 2
    });
}
