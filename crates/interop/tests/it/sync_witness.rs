//! Tests `sync-replication` with two data servers and a voter without data: a Sentinel, or a server that
//! `sync-witnesses` names.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};
use quorate_interop::Make::{Ours, Redis};
use quorate_interop::deployment::Deployment;
use quorate_interop::{Nodes, Server, TIMEOUT, await_data, await_that, binary};

const SYNC: &str = "sync-replication yes\nrepl-diskless-sync-delay 0";

fn ok() -> Reply {
    Reply::Simple(b"OK".to_vec())
}

fn text(reply: Option<Reply>) -> String {
    match reply {
        Some(Reply::Bulk(text) | Reply::Simple(text) | Reply::Error(text)) => {
            String::from_utf8_lossy(&text).into_owned()
        }
        other => format!("{other:?}"),
    }
}

/// A field of SYNCSET INFO.
fn field(server: &Server, name: &str) -> Option<Reply> {
    let Some(Reply::Array(items)) = server.call(&["SYNCSET", "INFO"]) else { return None };
    let at = items.iter().position(|item| *item == Reply::Bulk(name.as_bytes().to_vec()))?;
    items.into_iter().nth(at + 1)
}

fn count(server: &Server, name: &str) -> usize {
    match field(server, name) {
        Some(Reply::Array(members)) => members.len(),
        _ => 0,
    }
}

/// Waits until both servers have all data, and a third voter has joined them.
fn await_witness(primary: &Server, replica: &Server) {
    await_that("two servers and a witness vote", || (count(primary, "sync-set"), count(primary, "voters")) == (2, 3));
    let ask = format!("ask {}", text(field(primary, "shard")));
    await_data("the replica has everything", || text(replica.call(&["SYNCSET", "VOTE", &ask])).contains(" complete "));
}

/// Two servers without Sentinels. The primary looks for a witness at this port.
fn pair(witness: u16) -> [Server; 2] {
    let lines = format!("{SYNC}\nsync-witnesses 127.0.0.1:{witness}");
    let primary = Server::configured(Ours, &lines);
    let replica = Server::configured(Ours, &format!("{lines}\nreplicaof 127.0.0.1 {}", primary.port()));
    [primary, replica]
}

/// Kills the primary while a client counts there. Returns the last number that the client has seen.
fn kill_while_counting(primary: &mut Server) -> i64 {
    let (address, seen) = (primary.address(), Arc::new(AtomicI64::new(0)));
    let counter = {
        let seen = Arc::clone(&seen);
        std::thread::spawn(move || {
            let mut client = Client::connect(address, TIMEOUT).unwrap();
            while let Ok(Reply::Int(number)) = client.call(&["INCR", "counter"]) {
                seen.store(number, Ordering::Relaxed);
            }
        })
    };
    await_that("the client counts", || seen.load(Ordering::Relaxed) > 500);
    primary.kill();
    counter.join().unwrap();
    seen.load(Ordering::Relaxed)
}

/// Waits until the new primary answers, and compares its data with the last acknowledged write.
fn assert_has_all(server: &Server, acknowledged: i64) {
    let mut found = 0;
    await_that("the new primary answers", || {
        let Some(Reply::Bulk(number)) = server.call(&["GET", "counter"]) else { return false };
        found = String::from_utf8_lossy(&number).parse().unwrap();
        true
    });
    // The last write may have reached the replica without its reply.
    assert!((acknowledged..=acknowledged + 1).contains(&found), "{found} instead of {acknowledged}");
    assert_eq!(server.call(&["SET", "key", "value"]), Some(ok()));
}

#[test]
fn a_dead_replica_stops_writes_for_less_than_half_a_second() {
    let mut deployment = Deployment::start_with(&[Ours; 2], SYNC, &[Ours], "").unwrap();
    let mut stops = Vec::new();
    // A busy machine may delay a single round.
    while stops.len() < 3 && !stops.iter().any(|stop| *stop < Duration::from_millis(500)) {
        await_witness(&deployment.servers[0], &deployment.servers[1]);
        let mut client = Client::connect(deployment.servers[0].address(), TIMEOUT).unwrap();
        assert_eq!(client.call(&["SET", "key", "before"]).unwrap(), ok());
        deployment.servers[1].kill();
        let killed = Instant::now();
        assert_eq!(client.call(&["SET", "key", "after"]).unwrap(), ok());
        stops.push(killed.elapsed());
        deployment.servers[1].restart();
    }
    assert!(stops.iter().any(|stop| *stop < Duration::from_millis(500)), "writes stopped for {stops:?}");
}

#[test]
fn a_sentinel_replaces_a_dead_primary_and_no_acknowledged_write_is_lost() {
    let quick = "sentinel down-after-milliseconds mymaster 1000\nsentinel failover-timeout mymaster 10000";
    let mut deployment = Deployment::start_with(&[Ours; 2], SYNC, &[Ours], quick).unwrap();
    await_witness(&deployment.servers[0], &deployment.servers[1]);
    let old = deployment.servers[0].port();
    let acknowledged = kill_while_counting(&mut deployment.servers[0]);
    let next = deployment.await_successor(old);
    assert_has_all(&deployment.servers[next], acknowledged);
}

#[test]
fn a_server_without_sync_replication_votes_if_it_is_named() {
    let mut witness = Server::configured(Ours, "");
    let [mut primary, replica] = pair(witness.port());
    await_witness(&primary, &replica);
    // It still knows the membership after a restart.
    witness.kill();
    witness.restart();
    let acknowledged = kill_while_counting(&mut primary);
    assert_eq!(replica.call(&["REPLICAOF", "NO", "ONE"]), Some(ok()));
    assert_has_all(&replica, acknowledged);
    assert!(text(witness.call(&["SYNCSET", "INFO"])).starts_with("ERR sync-replication is off"));
}

#[test]
fn a_restarted_sentinel_remembers_its_vote() {
    let mut sentinel = Server::sentinel(Ours, "sentinel monitor mymaster 127.0.0.1 1 1");
    let [shard, first, second] = ["a", "b", "c"].map(|digit| digit.repeat(40));
    let elect = |sentinel: &Server, candidate: &str| {
        let reply = text(sentinel.call(&["SYNCSET", "VOTE", &format!("elect {shard} 7 {candidate} 0 0")]));
        let words: Vec<String> = reply.split(' ').map(str::to_owned).collect();
        assert!(words.len() > 3, "{reply}");
        // The id of the voter, its term, and the verdict.
        [words[0].clone(), words[1].clone(), words[2].clone()]
    };
    let [voter, term, verdict] = elect(&sentinel, &first);
    assert_eq!((term.as_str(), verdict.as_str()), ("7", "granted"));
    sentinel.kill();
    sentinel.restart();
    assert_eq!(elect(&sentinel, &second), [voter.as_str(), "7", "refused"]);
    assert_eq!(elect(&sentinel, &first), [voter.as_str(), "7", "granted"]);
}

#[test]
fn votes_keep_their_place_among_other_replies() {
    let sentinel = Server::sentinel(Ours, "sentinel monitor mymaster 127.0.0.1 1 1");
    let mut client = Client::connect(sentinel.address(), TIMEOUT).unwrap();
    let elect = format!("elect {0} 1 {0} 0 0", "a".repeat(40));
    client.push(&["SYNCSET", "VOTE", &elect]);
    client.push(&["PING"]);
    client.push(&["SYNCSET", "VOTE", "nonsense"]);
    client.push(&["SYNCSET", "FORCE"]);
    client.flush().unwrap();
    assert!(text(client.receive().ok()).contains(" granted "));
    assert_eq!(text(client.receive().ok()), "PONG");
    assert!(text(client.receive().ok()).starts_with("ERR invalid request for a vote"));
    assert!(text(client.receive().ok()).starts_with("ERR unknown subcommand"));
    let listed = format!("{:?}", sentinel.call(&["COMMAND", "INFO", "syncset|vote"]));
    assert!(listed.contains("Array([Array("), "COMMAND lists it: {listed}");
}

#[test]
fn servers_log_in_to_a_sentinel_with_the_password_that_it_has_for_them() {
    let server_lines = format!("{SYNC}\nmasteruser rep\nmasterauth secret\nuser rep on >secret ~* &* +@all");
    // Without a login, nobody gets a vote.
    let lines = "user default on nopass resetchannels -@all +ping +sentinel +client|list\n\
                 sentinel auth-user mymaster rep\nsentinel auth-pass mymaster secret";
    let deployment = Deployment::start_with(&[Ours; 2], &server_lines, &[Ours], lines).unwrap();
    await_witness(&deployment.servers[0], &deployment.servers[1]);
    let sentinel = &deployment.sentinels[0];
    assert!(text(sentinel.call(&["SYNCSET", "HELP"])).starts_with("NOPERM"));
    assert!(text(sentinel.call(&["CLIENT", "LIST"])).contains("user=quorate-server"));
    // This login is only for votes.
    let mut client = Client::connect(sentinel.address(), TIMEOUT).unwrap();
    assert!(text(client.call(&["AUTH", "quorate-server", "wrong"]).ok()).starts_with("WRONGPASS"));
    assert_eq!(client.call(&["AUTH", "quorate-server", "secret"]).unwrap(), ok());
    assert!(text(client.call(&["SENTINEL", "MYID"]).ok()).starts_with("NOPERM"));
}

#[test]
fn a_sentinel_with_the_only_password_is_named_until_the_servers_have_it() {
    let primary = Server::configured(Ours, SYNC);
    let replica = Server::configured(Ours, &format!("{SYNC}\nreplicaof 127.0.0.1 {}", primary.port()));
    await_that("the shard is founded", || count(&primary, "sync-set") == 2);
    let users = "user default on nopass -@all +ping\nuser voter on >secret +syncset|vote";
    let lines = format!("{users}\nsentinel monitor mymaster 127.0.0.1 {} 1", primary.port());
    let _sentinel = Server::sentinel(Ours, &lines);
    let obstacle = || primary.info("sync_repl_obstacle");
    await_that("the primary names the refusal", || obstacle().contains("NOPERM"));
    let login = ["CONFIG", "SET", "sentinel-login-user", "voter", "sentinel-login-pass", "secret"];
    assert_eq!(primary.call(&login), Some(ok()));
    await_witness(&primary, &replica);
    assert_eq!(obstacle(), "");
}

#[test]
fn a_dead_witness_is_reported_until_it_returns() {
    let mut witness = Server::configured(Ours, "");
    let [primary, replica] = pair(witness.port());
    await_witness(&primary, &replica);
    let (obstacle, name) = (|| primary.info("sync_repl_obstacle"), witness.address().to_string());
    witness.kill();
    await_that("the primary names it", || obstacle().contains(&name));
    witness.restart();
    await_that("all is well", || obstacle().is_empty());
}

/// Answers every request as Redis' Sentinel answers SYNCSET. Returns its port and the number of its connections.
fn unaware() -> (u16, Arc<AtomicUsize>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    let connections = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&connections);
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(mut stream) = stream else { return };
            counted.fetch_add(1, Ordering::Relaxed);
            while stream.read(&mut [0; 4096]).is_ok_and(|read| read > 0)
                && stream.write_all(b"-ERR unknown command 'SYNCSET'\r\n").is_ok()
            {}
        }
    });
    (port, connections)
}

#[test]
fn a_sentinel_that_knows_no_votes_is_left_alone() {
    let (port, connections) = unaware();
    let [primary, _replica] = pair(port);
    await_that("the Sentinel has refused", || primary.log().contains("doesn't vote for this shard"));
    let refused = Instant::now();
    await_that("a second has passed", || refused.elapsed() >= Duration::from_secs(1));
    assert_eq!(connections.load(Ordering::Relaxed), 1);
    assert_eq!(primary.call(&["SET", "key", "value"]), Some(ok()));
}

#[test]
fn a_client_that_has_found_a_primary_gets_no_data_from_it_as_a_replica() {
    let witness = Server::configured(Ours, "");
    let [primary, replica] = pair(witness.port());
    await_witness(&primary, &replica);
    let mut client = Client::connect(primary.address(), TIMEOUT).unwrap();
    client.call(&["ROLE"]).unwrap();
    assert_eq!(replica.call(&["REPLICAOF", "NO", "ONE"]), Some(ok()));
    await_that("the old primary follows", || primary.info("role") == "slave");
    await_witness(&replica, &primary);
    assert!(text(client.call(&["GET", "key"]).ok()).starts_with("UNCOMMITTED"));
}

#[test]
fn an_old_primary_follows_the_leader_only_after_it_has_loaded_its_dataset() {
    let witness = Server::configured(Ours, "");
    let [mut primary, replica] = pair(witness.port());
    await_witness(&primary, &replica);
    for number in 0..50 {
        assert_eq!(primary.call(&["SET", &number.to_string(), &"x".repeat(2000)]), Some(ok()));
    }
    let slowly = "CONFIG SET key-load-delay 10000 loading-process-events-interval-bytes 1024 rdbcompression no";
    for line in [slowly, "CONFIG REWRITE", "SAVE"] {
        assert_eq!(primary.call(&line.split(' ').collect::<Vec<_>>()), Some(ok()), "{line}");
    }
    primary.kill();
    assert_eq!(replica.call(&["REPLICAOF", "NO", "ONE"]), Some(ok()));
    await_that("the replica leads", || replica.call(&["SET", "key", "value"]) == Some(ok()));
    primary.restart();
    await_witness(&replica, &primary);
    let log = primary.log();
    assert!(log.find("DB loaded from disk").unwrap() < log.find("Following").unwrap());
}

#[test]
fn a_sentinel_takes_back_a_server_that_returns_as_a_primary_without_its_folder() {
    let quick = "sentinel down-after-milliseconds mymaster 1000";
    let mut deployment = Deployment::start_with(&[Ours; 2], SYNC, &[Ours], quick).unwrap();
    let [primary, replica] = &mut deployment.servers[..] else { unreachable!("there are two") };
    await_witness(primary, replica);
    replica.kill();
    let file = replica.file();
    std::fs::remove_file(file.with_file_name("sync-set.conf")).unwrap();
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace("replicaof", "# replicaof")).unwrap();
    replica.restart();
    replica.await_link();
}

#[test]
fn a_sentinel_of_redis_replaces_a_primary_that_returns_empty_after_a_long_time() {
    let slow = "sentinel down-after-milliseconds mymaster 20000\nsentinel failover-timeout mymaster 2000";
    let Some(Deployment { mut servers, mut sentinels }) = Deployment::start_with(&[Ours; 3], SYNC, &[Redis], slow)
    else {
        return;
    };
    let ([primary, replicas @ ..], [sentinel]) = (&mut servers[..], &mut sentinels[..]) else { unreachable!() };
    await_that("all servers are members", || count(primary, "sync-set") == 3);
    sentinel.kill();
    let acknowledged = kill_while_counting(primary);
    // The Sentinel's limit is ten times `down-after-milliseconds`.
    let down_for = |replica: &Server| replica.info("master_link_down_since_seconds").parse().ok();
    await_that("the replicas seem outdated", || replicas.iter().all(|replica| down_for(replica) >= Some(5)));
    primary.restart();
    await_that("the primary refuses requests", || text(primary.call(&["GET", "counter"])).starts_with("NOREPLICAS"));

    let mut client = Client::connect(primary.address(), TIMEOUT).unwrap();
    client.push(&["CLIENT", "SETNAME", "sentinel-01234567-cmd"]);
    client.push(&["PING"]);
    client.flush().unwrap();
    let [_, first_ping] = [(); 2].map(|()| text(client.receive().ok()));
    assert!(first_ping.starts_with("NOREPLICAS"), "{first_ping}");

    let file = std::fs::read_to_string(sentinel.file()).unwrap();
    std::fs::write(sentinel.file(), file.replace("mymaster 20000", "mymaster 300")).unwrap();
    sentinel.restart();
    let successor = || replicas.iter().find(|replica| replica.call(&["SET", "key", "value"]) == Some(ok()));
    await_that("a replica leads", || successor().is_some());
    assert_has_all(successor().unwrap(), acknowledged);
}

#[test]
fn a_node_of_a_cluster_that_takes_over_without_all_writes_gives_the_slots_back() {
    take_over_without_all_writes(|_| ());
}

#[test]
fn a_node_that_takes_over_a_shard_which_it_has_not_joined_gives_the_slots_back() {
    take_over_without_all_writes(|replica| assert_eq!(replica.ask("SYNCSET LEAVE"), "OK"));
}

#[test]
fn a_replica_that_has_never_synced_takes_over_only_in_a_recovery() {
    let mut cluster = Nodes::form(3, 1, &["--sync-replication", "yes", "--cluster-node-timeout", "2000"]);
    await_that("the shard accepts writes", || cluster.node(0).ask("SET b old") == "OK");
    assert_eq!(cluster.node(0).ask("ACL SETUSER default -psync -sync"), "OK");
    assert_eq!(cluster.node(4).ask(&format!("CLUSTER REPLICATE {}", cluster.id(0))), "OK");
    for option in ["FORCE", "TAKEOVER"] {
        let refusal = cluster.node(4).ask(&format!("CLUSTER FAILOVER {option}"));
        assert!(refusal.contains("none of the acknowledged writes"), "{refusal}");
    }
    (cluster.nodes[3], cluster.nodes[0]) = (None, None);
    let has_failed = |line: &&str| line.contains(",fail ");
    cluster.await_all("both have failed", |node| node.ask("CLUSTER NODES").lines().filter(has_failed).count() == 2);
    let entry = cluster.node(4).address().to_string();
    let output = Command::new(binary()).args(["cluster", "recover", "--yes", &entry]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    await_that("it accepts writes", || cluster.node(4).ask("SET b new") == "OK");
}

fn take_over_without_all_writes(prepare: fn(&Server)) {
    let cluster = Nodes::form(3, 1, &["--sync-replication", "yes", "--cluster-node-timeout", "2000"]);
    let (primary, replica) = (cluster.node(0), cluster.node(3));
    await_that("the shard accepts writes", || primary.ask("SET b old") == "OK");
    let file = replica.directory().join("nodes.conf");
    await_that("the replica has noted its sync", || !std::fs::read_to_string(&file).unwrap().contains("other-shard"));
    assert_eq!(primary.ask("ACL SETUSER default -psync -sync"), "OK");
    assert_eq!(primary.ask("CLIENT KILL TYPE replica"), "1");
    await_that("the primary goes on alone", || primary.ask("SET b new") == "OK");
    prepare(replica);
    assert_eq!(replica.ask("CLUSTER FAILOVER TAKEOVER"), "OK");
    await_that("the primary is elected again", || primary.log().contains("Failover election won"));
    await_data("it has the write", || primary.ask("GET b") == "new");
}

/// Neither case makes the member silent: the first has no writes, and the second may not go on without it.
#[test]
fn a_member_that_restarts_without_data_gets_them_from_an_idle_or_waiting_primary() {
    for minimum in [0, 1] {
        let lines = format!("{SYNC}\nmin-sync-replicas {minimum}\nrepl-ping-replica-period 3600");
        let primary = Server::configured(Ours, &lines);
        let mut replica = Server::configured(Ours, &format!("{lines}\nreplicaof 127.0.0.1 {}", primary.port()));
        await_that("the shard accepts writes", || primary.call(&["SET", "key", "old"]) == Some(ok()));
        await_that("the replica answers", || text(replica.call(&["GET", "key"])) == "old");
        replica.kill();
        let _ = std::fs::remove_file(replica.file().with_file_name("dump.rdb"));
        replica.restart();
        await_data("it has the data again", || text(replica.call(&["GET", "key"])) == "old");
        await_that("it is a member", || count(&primary, "sync-set") == 2);
        await_that("writes go on", || primary.call(&["SET", "key", "new"]) == Some(ok()));
    }
}
