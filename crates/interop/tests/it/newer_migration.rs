//! Migrates to Quorate and back while clients write: one server, with Sentinels, a cluster node by node, and slots. The
//! other side is Redis 7.0, 8.6 or 8.8, or Valkey 9.1. At the end, every key must have its value, and no write may be
//! missing.
//!
//! `MIGRATION_SCALE` multiplies the data and the number of slots that move (default: 1).

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Instant;

use quorate_client::{Client, Reply};
use quorate_interop::cluster::slot;
use quorate_interop::deployment::NAME;
use quorate_interop::{Make, Server, TIMEOUT, Talk, assert_in_time, await_data, await_that, binary, free_port, pause};

use quorate_interop::Make::{Ours, Redis, Redis86, Redis88, Valkey};

fn start(make: Make, options: &[&str]) -> Option<Server> {
    Server::of(make, &[options, &["--repl-diskless-sync-delay", "0"]].concat())
}

/// Starts a Sentinel that watches `primary`. The servers of this make must be installed.
fn start_sentinel(make: Make, primary: &Server) -> Server {
    Server::sentinel(make, &format!("sentinel myid {:040}\nsentinel monitor {NAME} 127.0.0.1 {} 1", 1, primary.port()))
}

fn start_nodes(make: Make, count: usize) -> Option<Vec<Server>> {
    (0..count).map(|_| start(make, &["--cluster-enabled", "yes", "--cluster-port", &free_port().to_string()])).collect()
}

fn scale() -> u32 {
    std::env::var("MIGRATION_SCALE").map_or(1, |text| text.parse().unwrap())
}

fn addresses(servers: &[Server]) -> Vec<SocketAddr> {
    servers.iter().map(Server::address).collect()
}

/// Runs `quorate cluster`, and returns its output.
fn cluster(words: &[&str]) -> String {
    let output = Command::new(binary()).arg("cluster").args(words).output().unwrap();
    let [told, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text).into_owned());
    assert!(output.status.success(), "{words:?}\n{told}\n{errors}");
    told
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
        match self.call(key, line) {
            Reply::Simple(text) | Reply::Bulk(text) => String::from_utf8_lossy(&text).into_owned(),
            Reply::Int(number) => number.to_string(),
            other => panic!("{line}: {other:?}"),
        }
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
        let mut shown = format!("{value:?}");
        if let (Reply::Array(items), "hash") = (&value, &*kind) {
            let mut pairs: Vec<String> = items.chunks(2).map(|pair| format!("{pair:?}")).collect();
            pairs.sort();
            shown = pairs.concat();
        }
        let expiry = client.text(key, &format!("EXPIRETIME {key}"));
        (key.clone(), format!("{kind} {shown} {more:?} {expiry}"))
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

/// The writers must end even if the test fails, because the scope waits for them.
struct EndOnDrop<'a>(&'a AtomicBool);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs `work` while clients write. It gets a function that waits until they have written more. Returns the number of
/// rounds of each writer.
fn under_writes(known: &[SocketAddr], switch: Switch, work: impl FnOnce(&dyn Fn())) -> Vec<u32> {
    let (stop, written) = (AtomicBool::new(false), AtomicU32::new(0));
    std::thread::scope(|scope| {
        let start = |writer| {
            let (stop, written) = (&stop, &written);
            scope.spawn(move || {
                let (mut client, tags, mut round) = (Finder::new(known), tags_of(writer), 0);
                client.reconnects = switch == Switch::Sentinel;
                while !stop.load(Ordering::Relaxed) {
                    write(&mut client, &tags[(round % TAGS) as usize], round / TAGS);
                    round += 1;
                    written.fetch_add(1, Ordering::Relaxed);
                    pause();
                }
                round
            })
        };
        let writers: Vec<_> = (0..WRITERS).map(start).collect();
        let ends = EndOnDrop(&stop);
        work(&|| {
            let wanted = written.load(Ordering::Relaxed) + 2 * WRITERS * TAGS;
            await_that("the clients go on writing", || written.load(Ordering::Relaxed) >= wanted);
        });
        drop(ends);
        writers.into_iter().map(|writer| writer.join().unwrap()).collect()
    })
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
    assert_eq!(from.ask("CONFIG SET min-replicas-to-write 99"), "OK");
    let offset = |server: &Server, name| {
        let info = server.ask("INFO replication");
        info.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse::<u64>().unwrap()
    };
    let end = offset(from, "master_repl_offset:");
    await_data("the replica has all writes", || offset(to, "slave_repl_offset:") >= end);
    await_that("the failover begins", || {
        matches!(sentinel.call(&["SENTINEL", "FAILOVER", NAME]), Some(Reply::Simple(_)))
    });
    await_that("the Sentinel names the replica", || sentinel.named_primary() == Some(to.port()));
    drop(sentinel);
    // Its last order may still be on its way, and closes the connections of all clients.
    for server in [from, to] {
        await_that("the Sentinel's connections have ended", || {
            let clients = server.connect().call(&["CLIENT", "LIST"]);
            matches!(clients, Ok(Reply::Bulk(list)) if !String::from_utf8_lossy(&list).contains("name=sentinel-"))
        });
    }
    // A Sentinel of Redis does this only after some seconds.
    from.ask(&format!("REPLICAOF 127.0.0.1 {}", to.port()));
    assert_eq!(from.ask("CONFIG SET min-replicas-to-write 0"), "OK");
}

fn migrate_server(make: Make, switch: Switch) {
    let Some(old) = start(make, &[]) else { return };
    let new = start(Ours, &[]).unwrap();
    let known = [old.address(), new.address()];
    let library = "#!lua name=numbers\nredis.register_function{function_name='twice', flags={'no-writes'}, \
                   callback=function(keys, args) return args[1] * 2 end}";
    let loaded = old.connect().call(&["FUNCTION", "LOAD", library]).unwrap();
    assert_eq!(loaded, Reply::Bulk(b"numbers".to_vec()));
    let mut client = Finder::new(&known);
    let keys = fill(&mut client, make);
    let before = contents(&mut client, &keys);
    let rounds = under_writes(&known, switch, |await_writes| {
        assert_eq!(new.ask(&format!("REPLICAOF 127.0.0.1 {}", old.port())), "OK");
        for (make, from, to) in [(make, &old, &new), (Ours, &new, &old)] {
            match switch {
                Switch::Servers => fail_over(from, to),
                Switch::Sentinel => ask_sentinel(make, from, to),
            }
            await_that("the servers have exchanged their roles", || {
                to.ask("INFO replication").contains("role:master") && from.is_linked()
            });
            await_writes();
            assert_unchanged(&mut Finder::new(&[to.address()]), &before);
        }
    });
    let mut last = old.connect();
    assert_eq!(last.ask("SET last write"), "OK");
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
    await_data("each key exists once", || {
        primaries.iter().map(|node| node.ask("DBSIZE").parse::<usize>().unwrap()).sum::<usize>() == wanted
    });
}

fn migrate_cluster(make: Make) {
    let Some(old) = start_nodes(make, 3) else { return };
    let new = start_nodes(Ours, 3).unwrap();
    let [first, second, third] = [0, 1, 2].map(|index: usize| old[index].address().to_string());
    cluster(&["create", &first, &second, &third, "--yes"]);
    let known = addresses(&old);
    let mut client = Finder::new(&known);
    let keys = fill(&mut client, make);
    let before = contents(&mut client, &keys);
    let take_over = |from: &Server, to: &Server| {
        await_data("the replica has the data", || to.is_linked());
        cluster(&["failover", &first, &to.address().to_string()]);
        await_that("the old primary follows the new one", || from.is_linked());
    };
    let rounds = under_writes(&known, Switch::Servers, |await_writes| {
        for (old, new) in old.iter().zip(&new) {
            let (old_place, new_place) = (old.address().to_string(), new.address().to_string());
            cluster(&["add-node", &new_place, &first, "--replica-of", &old_place]);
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
    let [first, second, ours] = [0, 1, 2].map(|index: usize| nodes[index].address().to_string());
    cluster(&["create", &first, &second, &ours, "--yes"]);
    let known = addresses(&nodes);
    let mut client = Finder::new(&known);
    let keys = fill(&mut client, make);
    let before = contents(&mut client, &keys);
    let rounds = under_writes(&known, Switch::Servers, |await_writes| {
        // A weight of 1.2 moves 683 slots to our node, and equal weights move them back.
        let weight = format!("{ours}={}", 1.0 + 0.2 * f64::from(scale()));
        for more in [&["--weight", &weight][..], &[]] {
            let told = cluster(&[&["rebalance", &first, "--yes"][..], more].concat());
            assert!(told.contains("Moving"), "{told}");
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
