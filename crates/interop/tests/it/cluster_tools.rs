//! Tests `redis-cli --cluster` on our nodes, `quorate cluster` on Redis', and the errors that these tools must
//! understand.

use std::io::Write as _;
use std::process::{Command, Stdio};

use quorate_client::{Client, Reply};
use quorate_interop::cluster::slot;
use quorate_interop::{Make, Nodes, Server, TIMEOUT, Talk, await_that, binary, free_port};

fn manage(words: &[&str]) -> Option<(bool, String)> {
    let mut command = Command::new("redis-cli");
    command.arg("--cluster").args(words).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let Ok(mut child) = command.spawn() else {
        quorate_stdx::skip_without("redis-cli");
        return None;
    };
    // redis-cli may end without a question.
    let _ = child.stdin.take().unwrap().write_all(b"yes\n");
    let output = child.wait_with_output().unwrap();
    let text = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    Some((output.status.success(), text))
}

fn join(cluster: &mut Nodes) -> usize {
    let bus = free_port().to_string();
    let new = Server::start(&["--cluster-enabled", "yes", "--cluster-port", &bus]);
    let to = cluster.node(0).address();
    assert_eq!(cluster.node(0).ask(&format!("CLUSTER MEET {} {} {bus}", to.ip(), new.port())), "OK");
    cluster.nodes.push(Some(new));
    let count = cluster.nodes.iter().flatten().count();
    cluster.await_all("all know the new node", |node| {
        let lines = node.ask("CLUSTER NODES");
        lines.lines().count() == count && !lines.contains("handshake")
    });
    cluster.nodes.len() - 1
}

fn knows(node: &Server, id: &str) -> bool {
    node.ask("CLUSTER NODES").contains(id)
}

fn fill(cluster: &Nodes) -> Vec<String> {
    let keys: Vec<String> = (0..200).map(|number| format!("key:{number}")).collect();
    let mut router = cluster.router(0);
    for key in &keys {
        let reply = router.call(key.as_bytes(), &[b"SET", key.as_bytes(), key.as_bytes()]);
        assert_eq!(reply, Reply::Simple(b"OK".to_vec()));
    }
    keys
}

fn assert_all_there(cluster: &Nodes, keys: &[String]) {
    let mut router = cluster.router(0);
    for key in keys {
        assert_eq!(router.call(key.as_bytes(), &[b"GET", key.as_bytes()]), Reply::Bulk(key.clone().into_bytes()));
    }
}

#[test]
fn a_node_that_gossip_has_removed_can_be_forgotten_again() {
    let mut cluster = Nodes::form(3, 0, &[]);
    let spare = join(&mut cluster);
    let id = cluster.id(spare);
    assert_eq!(cluster.node(0).ask(&format!("CLUSTER FORGET {id}")), "OK");
    await_that("gossip removes the node elsewhere", || (1..3).all(|index| !knows(cluster.node(index), &id)));
    for index in 0..3 {
        assert_eq!(cluster.node(index).ask(&format!("CLUSTER FORGET {id}")), "OK");
    }
    let unknown = "0123456789012345678901234567890123456789";
    let answer = cluster.node(0).ask(&format!("CLUSTER FORGET {unknown}"));
    assert_eq!(answer, format!("ERR Unknown node {unknown}"));
}

#[test]
fn redis_cli_removes_nodes_without_and_with_replicas() {
    let mut cluster = Nodes::form(3, 1, &[]);
    let keys = fill(&cluster);
    for with_replica in [false, true, false] {
        let spare = join(&mut cluster);
        let id = cluster.id(spare);
        if with_replica {
            let replica = join(&mut cluster);
            assert_eq!(cluster.node(replica).ask(&format!("CLUSTER REPLICATE {id}")), "OK");
            cluster.await_all("all nodes know the replica's primary", |node| {
                node.ask("CLUSTER NODES").lines().any(|line| line.contains(&format!("slave {id}")))
            });
        }
        let entry = cluster.node(1).address().to_string();
        let Some((succeeds, text)) = manage(&["del-node", &entry, &id]) else { return };
        assert!(succeeds && !text.contains("ERR"), "{text}");
        cluster.nodes[spare] = None;
        cluster.await_all("no node knows the removed one", |node| !knows(node, &id));
    }
    assert_all_there(&cluster, &keys);
}

#[test]
fn redis_cli_moves_the_last_slots_of_a_node_away() {
    let cluster = Nodes::form(3, 1, &[]);
    let keys = fill(&cluster);
    let entry = cluster.node(0).address().to_string();
    // Each slot takes redis-cli a write of every nodes.conf, so it gets only the last 384.
    let order = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 10922 15999 NODE {}", cluster.id(1));
    assert_eq!(cluster.node(2).ask(&order), "OK");
    cluster.await_all("most slots have moved", |node| node.ask("CLUSTER NODES").contains(" 16000-16383"));
    let count = cluster.node(2).ask("CLUSTER NODES");
    let own = count.lines().find(|line| line.contains("myself")).unwrap().rsplit_once(' ').unwrap().1.to_owned();
    let (first, last) = own.split_once('-').unwrap();
    let count = (last.parse::<u32>().unwrap() - first.parse::<u32>().unwrap() + 1).to_string();
    let (from, to) = (cluster.id(2), cluster.id(0));
    let words =
        ["reshard", &entry, "--cluster-from", &from, "--cluster-to", &to, "--cluster-slots", &count, "--cluster-yes"];
    let Some((_, text)) = manage(&words) else { return };
    let end = &text[text.len().saturating_sub(600)..];
    assert!(!text.contains("ERR") && !text.contains("failed"), "{end}");
    await_that("redis-cli finds nothing wrong", || manage(&["check", &entry]).unwrap().0);
    assert_all_there(&cluster, &keys);
}

#[test]
fn redis_cli_finishes_what_was_broken_off() {
    let cluster = Nodes::form(3, 0, &[]);
    let keys = fill(&cluster);
    let say = |index: usize, line: &str| assert_eq!(cluster.node(index).ask(line), "OK", "{line}");
    let (a, b) = (cluster.id(0), cluster.id(1));
    // One slot with keys is moving, one is marked on one side only, and one has no owner.
    let moving = keys.iter().map(|key| slot(key.as_bytes())).find(|slot| *slot < 5000).unwrap();
    say(1, &format!("CLUSTER SETSLOT {moving} IMPORTING {a}"));
    say(0, &format!("CLUSTER SETSLOT {moving} MIGRATING {b}"));
    let empty: Vec<u16> = (0..5000).filter(|slot| keys.iter().all(|key| self::slot(key.as_bytes()) != *slot)).collect();
    say(0, &format!("CLUSTER SETSLOT {} MIGRATING {b}", empty[0]));
    (0..3).for_each(|index| say(index, &format!("CLUSTER DELSLOTS {}", empty[1])));
    let entry = cluster.node(0).address().to_string();
    if manage(&["fix", &entry, "--cluster-yes"]).is_none() {
        return;
    }
    // As with Redis nodes, keys can't move before every slot is served again, so this takes more than one call.
    await_that("redis-cli finds nothing wrong", || {
        manage(&["fix", &entry, "--cluster-yes"]);
        manage(&["check", &entry]).unwrap().0
    });
    assert_all_there(&cluster, &keys);
}

fn both(options: &[&str]) -> Vec<Server> {
    std::iter::once(Server::start(options)).chain(Server::of(Make::Redis, options)).collect()
}

fn error(client: &mut Client, words: &[&str]) -> String {
    match client.call(words).unwrap() {
        Reply::Error(text) => String::from_utf8(text).unwrap(),
        other => panic!("{words:?} must fail, but the reply is {other:?}"),
    }
}

/// If these errors begin with the texts that redis-cli knows, it goes on or explains them.
#[test]
fn errors_that_tools_compare_are_those_of_redis() {
    for server in both(&[]) {
        let mut client = server.connect();
        assert_eq!(error(&mut client, &["CLUSTER", "INFO"]), "ERR This instance has cluster support disabled");
        assert!(error(&mut client, &["DEBUG", "DIGEST-VALUE", "k"]).starts_with("ERR DEBUG command not allowed."));
    }
    for source in both(&[]) {
        for target in both(&[]) {
            let mut client = source.connect();
            for server in [&source, &target] {
                server.connect().call(&["SET", "k", "v"]).unwrap();
            }
            let port = target.port().to_string();
            let text = error(&mut client, &["MIGRATE", "127.0.0.1", &port, "", "0", "5000", "KEYS", "k"]);
            assert_eq!(text, "ERR Target instance replied with error: BUSYKEY Target key name already exists.");
        }
    }
    for is_ours in [true, false] {
        let buses = [free_port().to_string(), free_port().to_string()];
        let nodes = buses.each_ref().map(|bus| {
            let options = ["--cluster-enabled", "yes", "--cluster-port", bus];
            if is_ours { Some(Server::start(&options)) } else { Server::of(Make::Redis, &options) }
        });
        let [Some(replica), Some(primary)] = nodes else { return };
        let (mut client, id) = (replica.connect(), primary.ask("CLUSTER MYID"));
        let meet = format!("CLUSTER MEET 127.0.0.1 {} {}", primary.port(), buses[1]);
        assert_eq!(client.ask(&meet), "OK");
        await_that("the replica knows its primary", || client.ask(&format!("CLUSTER REPLICATE {id}")) == "OK");
        let text = client.ask(&format!("CLUSTER SETSLOT 0 NODE {id}"));
        assert_eq!(text, "ERR Please use SETSLOT only with masters.");
    }
}

/// valkey-cli finds its migration by the text of the ranges.
#[test]
fn a_migration_is_listed_with_its_ranges_as_tools_write_them() {
    let cluster = Nodes::form(2, 0, &[]);
    let to = cluster.id(1);
    let mut client = Client::connect(cluster.node(0).address(), TIMEOUT).unwrap();
    let words = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", "0", "5", "7", "7", "NODE", &to];
    assert_eq!(client.call(&words).unwrap(), Reply::Simple(b"OK".to_vec()));
    await_that("the migration ends", || {
        let Ok(Reply::Array(migrations)) = client.call(&["CLUSTER", "GETSLOTMIGRATIONS"]) else { panic!("no list") };
        let Reply::Array(fields) = &migrations[0] else { panic!("no names and values") };
        let field =
            |name: &str| &fields[fields.iter().position(|field| *field == Reply::Bulk(name.into())).unwrap() + 1];
        assert_eq!(*field("slot_ranges"), Reply::Bulk(b"0-5 7-7".to_vec()));
        *field("state") == Reply::Bulk(b"success".to_vec())
    });
}

fn quorate(words: &[&str]) {
    let output = Command::new(binary()).arg("cluster").args(words).output().unwrap();
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// A Redis node may become a replica before it hears that its last slot has a new owner. It then refuses that message.
#[test]
fn real_nodes_can_give_their_last_slots_away_and_go() {
    let start = || {
        let bus = free_port().to_string();
        Server::of(Make::Redis, &["--cluster-enabled", "yes", "--cluster-port", &bus])
    };
    let Some(nodes) = (0..3).map(|_| start()).collect::<Option<Vec<_>>>() else { return };
    let places: Vec<String> = nodes.iter().map(|node| node.address().to_string()).collect();
    quorate(&["create", &places[0], &places[1], &places[2], "--yes"]);
    for _ in 0..8 {
        let new = start().unwrap();
        let place = new.address().to_string();
        quorate(&["add-node", &place, &places[0], "--no-rebalance"]);
        quorate(&["reshard", &places[0], "--to", &place, "--slots", "2", "--yes"]);
        quorate(&["del-node", &places[0], &place, "--yes"]);
    }
    quorate(&["check", &places[0]]);
}
