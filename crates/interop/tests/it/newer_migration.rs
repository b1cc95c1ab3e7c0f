//! Migrates to Quorate and back while clients write: one server, with Sentinels, a cluster node by node, and slots. The
//! other side is Redis 7.0, 8.6 or 8.8, or Valkey 9.1. At the end, every key must have its value, and no write may be
//! missing.
//!
//! `MIGRATION_SCALE` multiplies the data and the number of slots that move (default: 1).

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::time::Instant;

use quorate_client::{Client, Reply};
use quorate_interop::Make::{Ours, Redis, Redis86, Redis88, Valkey};
use quorate_interop::cluster::{slot, start_all};
use quorate_interop::deployment::NAME;
use quorate_interop::{
    Make, Server, TIMEOUT, Talk, Traffic, assert_in_time, await_data, await_that, cluster, fields, pause, setting,
    shown, tool,
};

fn start(make: Make, options: &[&str]) -> Option<Server> {
    Server::of(make, &[options, &["--repl-diskless-sync-delay", "0"]].concat())
}

/// Starts a Sentinel that watches `primary`. The servers of this make must be installed.
fn start_sentinel(make: Make, primary: &Server) -> Server {
    Server::sentinel(make, &format!("sentinel myid {:040}\nsentinel monitor {NAME} 127.0.0.1 {} 1", 1, primary.port()))
}

fn start_nodes(make: Make, count: usize) -> Option<Vec<Server>> {
    start_all(&vec![make; count], &[])
}

fn scale() -> u32 {
    setting("MIGRATION_SCALE", 1) as u32
}

fn addresses(servers: &[Server]) -> Vec<SocketAddr> {
    servers.iter().map(Server::address).collect()
}

/// A client that finds the server for each request: it follows redirections, and leaves servers that became replicas.
struct Finder {
    known: Vec<SocketAddr>,
    /// The server that last answered for a slot.
    owners: HashMap<u16, SocketAddr>,
    clients: HashMap<SocketAddr, Client>,
    /// Whether it repeats a request after its connection was closed.
    reconnects: bool,
}

impl Finder {
    fn new(known: &[SocketAddr]) -> Finder {
        Finder { known: known.to_vec(), owners: HashMap::new(), clients: HashMap::new(), reconnects: false }
    }

    /// Sends the words of `line`. `key` may be any key of the same slot.
    fn call(&mut self, key: &str, line: &str) -> Reply {
        let (words, slot) = (line.split(' ').collect::<Vec<_>>(), slot(key.as_bytes()));
        let deadline = Instant::now() + 2 * TIMEOUT;
        let (mut to, mut asks) = (self.owners.get(&slot).copied().unwrap_or(self.known[0]), false);
        loop {
            let client = self.clients.entry(to).or_insert_with(|| Client::connect(to, TIMEOUT).unwrap());
            if asks {
                client.call(&["ASKING"]).unwrap();
            }
            let reply = match client.call(&words) {
                Err(_) if self.reconnects && Instant::now() < deadline => {
                    self.clients.remove(&to);
                    continue;
                }
                reply => reply.unwrap(),
            };
            let Reply::Error(error) = &reply else {
                if !asks {
                    self.owners.insert(slot, to);
                }
                return reply;
            };
            let error = String::from_utf8_lossy(error);
            assert_in_time!(Instant::now() < deadline, "{line:.100}: {error}");
            let mut parts = error.split(' ');
            let kind = parts.next().unwrap_or_default();
            asks = kind == "ASK";
            match kind {
                "MOVED" | "ASK" => to = parts.nth(1).unwrap().parse().unwrap(),
                "READONLY" | "NOREPLICAS" => {
                    let at = self.known.iter().position(|known| *known == to).map_or(0, |at| at + 1);
                    to = self.known[at % self.known.len()];
                    pause();
                }
                "CLUSTERDOWN" | "LOADING" | "MASTERDOWN" | "TRYAGAIN" => pause(),
                _ => panic!("{line:.100}: {error}"),
            }
        }
    }

    fn text(&mut self, key: &str, line: &str) -> String {
        shown(&self.call(key, line))
    }
}

/// The year 2100, in milliseconds.
const LATER: u64 = 4_102_444_800_000;

/// Requests for one key of each type and encoding. `@` stands for the tag that keeps them in one slot.
fn creation(make: Make) -> Vec<String> {
    let mut lines: Vec<String> = [
        "SET @string value",
        "SET @number 12345",
        "SETBIT @bits 5000 1",
        "PFADD @loglog a b c",
        "GEOADD @places 13.361389 38.115556 Palermo 15.087269 37.502669 Catania",
        "XADD @stream 1-1 name value",
        "XADD @stream 2-1 name other number 7",
        "XADD @stream 3-1 name last",
        "XDEL @stream 2-1",
        "XGROUP CREATE @stream readers 0",
        "XREADGROUP GROUP readers alice COUNT 1 STREAMS @stream >",
    ]
    .map(str::to_owned)
    .to_vec();
    lines.push(format!("SET @volatile soon PXAT {LATER}"));
    lines.push(format!("SET @long {}", "abcd".repeat(10_000)));
    for count in [5, 600] {
        let join = |word: &dyn Fn(u32) -> String| (0..count).map(word).collect::<Vec<_>>().join(" ");
        lines.push(format!("RPUSH @list{count} {}", join(&|n| n.to_string())));
        lines.push(format!("SADD @numbers{count} {}", join(&|n| n.to_string())));
        lines.push(format!("SADD @set{count} {}", join(&|n| format!("member:{n}"))));
        lines.push(format!("HSET @hash{count} {}", join(&|n| format!("field:{n} {n}"))));
        lines.push(format!("ZADD @zset{count} {}", join(&|n| format!("{n}.5 member:{n}"))));
    }
    if make != Redis {
        lines.push("HSET @fields soon 1 never 2".to_owned());
        lines.push(format!("HPEXPIREAT @fields {LATER} FIELDS 1 soon"));
    }
    if matches!(make, Redis86 | Redis88) {
        lines.push("XADD @marked 1-1 name value".to_owned());
        lines.push("XCFGSET @marked IDMP-DURATION 86400".to_owned());
        lines.push("XADD @marked IDMP producer first * name value".to_owned());
    }
    if make == Redis88 {
        lines.push("XNACK @stream readers FAIL IDS 1 1-1".to_owned());
    }
    lines
}

/// Tags whose slots are near the end of each third of all slots. `quorate cluster rebalance` moves these first.
fn tags(name: &str, count: u32) -> Vec<String> {
    let all = (0..).map(|number: u32| format!("{{{name}:{number}}}"));
    all.filter(|tag| slot(tag.as_bytes()) % 5461 > 5160).take(count as usize).collect()
}

/// Creates data of every type that this server has, and returns the names of the keys.
fn fill(client: &mut Finder, make: Make) -> Vec<String> {
    let mut keys = Vec::new();
    for tag in tags("data", 10 * scale()) {
        for line in creation(make) {
            let line = line.replace('@', &tag);
            client.call(&tag, &line);
            keys.extend(line.split(' ').filter(|word| word.starts_with(&tag)).map(str::to_owned));
        }
    }
    keys.sort();
    keys.dedup();
    keys
}

/// The whole value of each key, with its expiry time.
fn contents(client: &mut Finder, keys: &[String]) -> BTreeMap<String, String> {
    let mut whole = |key: &String| {
        let kind = client.text(key, &format!("TYPE {key}"));
        let value = match &*kind {
            "string" => client.call(key, &format!("GET {key}")),
            "list" => client.call(key, &format!("LRANGE {key} 0 -1")),
            "set" => client.call(key, &format!("SORT_RO {key} ALPHA")),
            "hash" => client.call(key, &format!("HGETALL {key}")),
            "zset" => client.call(key, &format!("ZRANGE {key} 0 -1 WITHSCORES")),
            "stream" => client.call(key, &format!("XRANGE {key} - +")),
            other => panic!("{key}: {other}"),
        };
        let more = match key.rsplit('}').next() {
            Some("stream") => client.call(key, &format!("XPENDING {key} readers")),
            Some("marked") => client.call(key, &format!("XADD {key} IDMP producer first * name value")),
            Some("fields") => client.call(key, &format!("HPEXPIRETIME {key} FIELDS 2 soon never")),
            _ => Reply::Null,
        };
        let value = if kind == "hash" { format!("{:?}", fields(&value)) } else { shown(&value) };
        let expiry = client.text(key, &format!("EXPIRETIME {key}"));
        (key.clone(), format!("{kind} {value} {more:?} {expiry}"))
    };
    keys.iter().map(&mut whole).collect()
}

fn assert_unchanged(client: &mut Finder, before: &BTreeMap<String, String>) {
    let keys: Vec<String> = before.keys().cloned().collect();
    for (key, value) in contents(client, &keys) {
        assert!(before[&key] == value, "{key} was {:.300} and is {value:.300}", before[&key]);
    }
}

const WRITERS: u32 = 2;
/// Tags of each writer.
const TAGS: u32 = 50;
/// The keys that a writer has for each tag.
const KINDS: u32 = 6;

fn tags_of(writer: u32) -> Vec<String> {
    tags(&format!("writer:{writer}"), TAGS)
}

/// Adds an element to one key of each type.
fn write(client: &mut Finder, tag: &str, number: u32) {
    client.call(tag, &format!("SET {tag}string {number}"));
    client.call(tag, &format!("RPUSH {tag}list {number}"));
    client.call(tag, &format!("SADD {tag}set {number}"));
    client.call(tag, &format!("HSET {tag}hash {number} value"));
    client.call(tag, &format!("ZADD {tag}zset {number} {number}"));
    client.call(tag, &format!("XADD {tag}stream {}-1 number {number}", number + 1));
}

/// Checks that each write has had its effect once. `rounds` are those of each writer.
fn assert_written(client: &mut Finder, rounds: &[u32]) {
    for (writer, rounds) in (0..).zip(rounds) {
        assert!(*rounds >= TAGS, "the writers must have written to all keys");
        for (number, tag) in (0..).zip(tags_of(writer)) {
            let count = rounds / TAGS + u32::from(number < rounds % TAGS);
            let all = Reply::Array((0..count).map(|number| Reply::Bulk(number.to_string().into_bytes())).collect());
            assert_eq!(client.text(&tag, &format!("GET {tag}string")), (count - 1).to_string(), "{tag}");
            assert_eq!(client.call(&tag, &format!("LRANGE {tag}list 0 -1")), all, "{tag}");
            assert_eq!(client.call(&tag, &format!("ZRANGE {tag}zset 0 -1")), all, "{tag}");
            for (size, kind) in [("SCARD", "set"), ("HLEN", "hash"), ("XLEN", "stream")] {
                assert_eq!(client.text(&tag, &format!("{size} {tag}{kind}")), count.to_string(), "{tag}{kind}");
            }
        }
    }
}

/// Runs `work` while clients write. It gets a function that waits until they have written more. Returns the number of
/// rounds of each writer.
fn under_writes(known: &[SocketAddr], switch: Switch, work: impl FnOnce(&dyn Fn())) -> Vec<u32> {
    let writer = |writer: usize, traffic: &Traffic| {
        let (mut client, tags, mut round) = (Finder::new(known), tags_of(writer as u32), 0);
        client.reconnects = switch == Switch::Sentinel;
        while traffic.goes_on() {
            write(&mut client, &tags[(round % TAGS) as usize], round / TAGS);
            round += 1;
            traffic.step();
            pause();
        }
        round
    };
    Traffic::during(WRITERS as usize, writer, |traffic| work(&|| traffic.await_steps(u64::from(2 * WRITERS * TAGS))))
}

/// Who exchanges the roles.
#[derive(Clone, Copy, PartialEq)]
enum Switch {
    Servers,
    /// It closes the connections of all clients, while both servers refuse writes.
    Sentinel,
}

/// Lets the primary hand over to its replica.
fn fail_over(from: &Server, to: &Server) {
    let order = format!("FAILOVER TO 127.0.0.1 {}", to.port());
    // The order is refused until the replica is online.
    await_that("the failover begins", || from.ask(&order) == "OK");
}

/// Lets a Sentinel of the primary's make promote the replica, in the steps of docs/howto/replace.md.
fn ask_sentinel(make: Make, from: &Server, to: &Server) {
    to.await_link();
    let sentinel = start_sentinel(make, from);
    from.order("CONFIG SET min-replicas-to-write 99");
    let end = from.figure("master_repl_offset");
    await_data("the replica has all writes", || to.figure("slave_repl_offset") >= end);
    await_that("the failover begins", || sentinel.try_ask(&format!("SENTINEL FAILOVER {NAME}")) == "OK");
    await_that("the Sentinel names the replica", || sentinel.named_primary() == Some(to.port()));
    drop(sentinel);
    // Its last order may still be on its way, and closes the connections of all clients.
    for server in [from, to] {
        await_that("the Sentinel's connections have ended", || {
            let clients = server.try_ask("CLIENT LIST");
            !clients.is_empty() && !clients.contains("name=sentinel-")
        });
    }
    // A Sentinel of Redis does this only after some seconds.
    from.ask(&format!("REPLICAOF 127.0.0.1 {}", to.port()));
    from.order("CONFIG SET min-replicas-to-write 0");
}

fn migrate_server(make: Make, switch: Switch) {
    let Some(old) = start(make, &[]) else { return };
    let new = start(Ours, &[]).unwrap();
    let known = [old.address(), new.address()];
    let library = "#!lua name=numbers\nredis.register_function{function_name='twice', flags={'no-writes'}, \
                   callback=function(keys, args) return args[1] * 2 end}";
    assert_eq!(old.ask_words(&["FUNCTION", "LOAD", library]), "numbers");
    let mut client = Finder::new(&known);
    let keys = fill(&mut client, make);
    let before = contents(&mut client, &keys);
    let rounds = under_writes(&known, switch, |await_writes| {
        new.order(&format!("REPLICAOF 127.0.0.1 {}", old.port()));
        for (make, from, to) in [(make, &old, &new), (Ours, &new, &old)] {
            match switch {
                Switch::Servers => fail_over(from, to),
                Switch::Sentinel => ask_sentinel(make, from, to),
            }
            await_that("the servers have exchanged their roles", || to.is_primary() && from.is_linked());
            await_writes();
            assert_unchanged(&mut Finder::new(&[to.address()]), &before);
        }
    });
    let mut last = old.connect();
    last.order("SET last write");
    assert_eq!(last.ask("WAIT 1 30000"), "1", "the replica must have everything");
    // Only a write shows the idempotent IDs of a stream, and a replica refuses it.
    let readable = before.clone().into_iter().filter(|(key, _)| !key.ends_with("marked")).collect();
    for (server, before) in [(&old, &before), (&new, &readable)] {
        let mut client = Finder::new(&[server.address()]);
        assert_unchanged(&mut client, before);
        assert_written(&mut client, &rounds);
        assert_eq!(server.ask("FCALL_RO twice 0 21"), "42");
        assert_eq!(server.ask("DBSIZE"), (keys.len() as u32 + WRITERS * TAGS * KINDS + 1).to_string());
    }
}

/// Checks all data, and that each key exists once.
fn assert_whole(primaries: &[Server], before: &BTreeMap<String, String>, rounds: &[u32]) {
    let mut client = Finder::new(&addresses(primaries));
    assert_unchanged(&mut client, before);
    assert_written(&mut client, rounds);
    let wanted = before.len() + (WRITERS * TAGS * KINDS) as usize;
    // The old owner of a slot may still delete its copies.
    await_data("each key exists once", || primaries.iter().map(Server::key_count).sum::<usize>() == wanted);
}

fn migrate_cluster(make: Make) {
    let Some(old) = start_nodes(make, 3) else { return };
    let new = start_nodes(Ours, 3).unwrap();
    cluster::create(&old, 0);
    let first = old[0].address();
    let known = addresses(&old);
    let mut client = Finder::new(&known);
    let keys = fill(&mut client, make);
    let before = contents(&mut client, &keys);
    let take_over = |from: &Server, to: &Server| {
        await_data("the replica has the data", || to.is_linked());
        tool(&format!("cluster failover {first} {}", to.address())).must();
        await_that("the old primary follows the new one", || from.is_linked());
    };
    let rounds = under_writes(&known, Switch::Servers, |await_writes| {
        for (old, new) in old.iter().zip(&new) {
            tool(&format!("cluster add-node {} {first} --replica-of {}", new.address(), old.address())).must();
            take_over(old, new);
        }
        await_writes();
        assert_unchanged(&mut Finder::new(&addresses(&new)), &before);
        for (old, new) in old.iter().zip(&new) {
            take_over(new, old);
        }
        await_writes();
    });
    assert_whole(&old, &before, &rounds);
    for (old, new) in old.iter().zip(&new) {
        await_data("the replica has all keys", || old.ask("DBSIZE") == new.ask("DBSIZE"));
    }
}

fn migrate_slots(make: Make) {
    let Some(mut nodes) = start_nodes(make, 2) else { return };
    nodes.extend(start_nodes(Ours, 1).unwrap());
    cluster::create(&nodes, 0);
    let known = addresses(&nodes);
    let mut client = Finder::new(&known);
    let keys = fill(&mut client, make);
    let before = contents(&mut client, &keys);
    let rounds = under_writes(&known, Switch::Servers, |await_writes| {
        // A weight of 1.2 moves 683 slots to our node, and equal weights move them back.
        let weight = format!("--weight {}={}", known[2], 1.0 + 0.2 * f64::from(scale()));
        for more in [&*weight, ""] {
            tool(&format!("cluster rebalance {} --yes {more}", known[0])).require(0, "Moving");
            await_writes();
            assert_unchanged(&mut Finder::new(&known), &before);
        }
    });
    assert_whole(&nodes, &before, &rounds);
}

/// One module with all migrations for each make.
macro_rules! migrations {
    ($($module:ident: $make:ident),*) => {$(
        mod $module {
            use super::*;

            #[test]
            fn a_server_moves_here_and_back() {
                migrate_server($make, Switch::Servers);
            }

            #[test]
            fn a_server_with_sentinels_moves_here_and_back() {
                migrate_server($make, Switch::Sentinel);
            }

            #[test]
            fn a_cluster_moves_here_and_back_node_by_node() {
                migrate_cluster($make);
            }

            #[test]
            fn slots_move_here_and_back() {
                migrate_slots($make);
            }
        }
    )*};
}

migrations!(redis_7: Redis, redis_8_6: Redis86, redis_8_8: Redis88, valkey_9: Valkey);
