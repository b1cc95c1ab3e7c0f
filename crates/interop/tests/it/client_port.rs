//! Tests that the client port looks like one server while nothing fails.
//!
//! With three shards, the tags `{b}` and `{f}` are on the first, `{c}` is on the second, and `{a}` on the third.

mod cost;
mod faults;
mod libraries;
mod receipts;
mod shared_settings;
pub(crate) mod spanning;

use std::collections::BTreeSet;

use quorate_client::{Client, Reply};
use quorate_interop::certificates::Authority;
use quorate_interop::{Hosts, Make, Talk, Wire, await_data, await_that, free_port, items, localhost, text};

/// Connects to the client port of a host, and sends requests whose replies may take long.
fn begin(nodes: &Hosts, gateway: usize, requests: &str) -> Client {
    let mut client = nodes.connect(gateway);
    client.send(requests);
    client
}

/// Each check runs through each of these gateways.
fn is_one_server(nodes: &Hosts, gateways: [usize; 2]) {
    let checks = [keys, transactions, blocking, walks, scripts, messages, tracking, users, clients, role];
    let reversed = [gateways[1], gateways[0]];
    let runs = checks.iter().flat_map(|check| [(check, gateways), (check, reversed)]);
    for (check, [first, second]) in runs {
        let mut one = nodes.connect(first);
        let mut other = nodes.connect(second);
        one.order("FLUSHALL");
        check(&mut one, &mut other);
        assert_eq!((other.ask("RESET"), one.ask("RESET")), ("RESET".into(), "RESET".into()));
    }
    half_closed(nodes.plain_ports[gateways[0]]);
}

fn keys(one: &mut Client, other: &mut Client) {
    let unknown = "ERR unknown command 'NOSUCH', with args beginning with: ";
    assert_eq!(
        one.ask("SET a 1; PING; INCR b; INCR b; SET c 3; NOSUCH; GET a"),
        format!("OK; PONG; 1; 2; OK; {unknown}; 1")
    );
    assert_eq!(other.ask("GET b; SELECT 15; GET b; SET b 9; SELECT 0; GET b"), "2; OK; nil; OK; OK; 2");
    assert_eq!(one.ask("MSET b 5 f 6; MGET b f; RENAME b f; GET f"), "OK; [5 6]; OK; 5");
    one.send("CLIENT REPLY SKIP; INCR a; CLIENT REPLY OFF; INCR c; INCR f; CLIENT REPLY ON; GET a; GET c; GET f");
    assert_eq!([(); 4].map(|()| one.hear()), ["OK", "2", "4", "6"]);
    assert!(other.ask("HELLO 3").contains("mode standalone role master"));
    assert_eq!(other.ask("HSET {a}h x 1; HGETALL {a}h"), "1; %[x 1]");
    let large = "v".repeat(700_000);
    assert!(one.ask(&format!("SET a {large}; SET c {large}; GET a; STRLEN c")) == format!("OK; OK; {large}; 700000"));
}

fn transactions(one: &mut Client, other: &mut Client) {
    assert_eq!(one.ask("MULTI; INCR b; SELECT 2; INCR f; EXEC; GET f"), "OK; QUEUED; QUEUED; QUEUED; [1 OK 1]; 1");
    assert_eq!(one.ask("SELECT 0; WATCH c; GET c"), "OK; OK; nil");
    other.order("SET c 1");
    assert_eq!(one.ask("MULTI; INCR c; EXEC; WATCH c; MULTI; INCR c; EXEC"), "OK; QUEUED; nil; OK; OK; QUEUED; [2]");
    assert_eq!(one.ask("WATCH c; UNWATCH; INCR c; MULTI; INCR c; EXEC"), "OK; OK; 3; OK; QUEUED; [4]");
    assert!(one.ask("MULTI; INCR c; GET; EXEC; GET c").ends_with("because of previous errors.; 4"));
}

fn blocking(one: &mut Client, other: &mut Client) {
    let id = one.ask("CLIENT ID");
    one.send("BLMOVE b f LEFT RIGHT 0; LLEN f");
    await_that("it is blocked", || other.ask("INFO clients").contains("blocked_clients:1\r"));
    assert_eq!(other.ask("RPUSH b job"), "1");
    assert_eq!([one.hear(), one.hear(), one.ask("BRPOP a 0.01")], ["job", "1", "nil"]);
    one.send("BRPOP a 0");
    await_that("it is unblocked", || other.ask(&format!("CLIENT UNBLOCK {id}")) == "1");
    assert_eq!(one.hear(), "nil");
}

fn walks(one: &mut Client, other: &mut Client) {
    let names: BTreeSet<String> = (0..300).map(|number| format!("{{{}}}{number}", number % 7)).collect();
    one.ask(&names.iter().map(|name| format!("SET {name} 1")).collect::<Vec<_>>().join("; "));
    assert_eq!(other.ask("DBSIZE"), "300");
    assert_eq!(BTreeSet::from_iter(items(&other.reply("KEYS *")).iter().map(text)), names);
    assert!(names.contains(&other.ask("RANDOMKEY")));
    await_that("INFO has all keys", || other.ask("INFO").contains("db0:keys=300,"));
    let mut cursor = "0".to_owned();
    let mut found = BTreeSet::new();
    for round in 0..300 {
        // A cursor works at any gateway.
        let reply = [&mut *one, &mut *other][round % 2].reply(&format!("SCAN {cursor}"));
        cursor = text(&items(&reply)[0]);
        found.extend(items(&items(&reply)[1]).iter().map(text));
        if cursor == "0" {
            break;
        }
    }
    assert_eq!((cursor.as_str(), found), ("0", names));
}

fn scripts(one: &mut Client, other: &mut Client) {
    let script = "return(redis.call('incr',KEYS[1]))";
    let name = one.ask(&format!("SCRIPT LOAD {script}"));
    assert_eq!(other.ask(&format!("EVALSHA {name} 1 a; EVALSHA {name} 1 b; EVALSHA {name} 1 c")), "1; 1; 1");
    other.order("SCRIPT FLUSH");
    assert!(one.ask(&format!("EVALSHA {name} 1 a")).starts_with("NOSCRIPT"));
    assert_eq!(one.ask(&format!("EVAL {script} 1 a; EVALSHA {name} 1 b; EVALSHA {name} 1 c")), "2; 2; 2");
    // This error is the script's own, so the request must not run again.
    assert_eq!(one.ask("EVAL redis.call('incr',KEYS[1]);return{err='ASK\\0321\\032x'} 1 a; GET a"), "ASK 1 x; 3");
    let library =
        "#!lua name=lib\nredis.register_function('read', function(keys) return redis.call('get', keys[1]) end)";
    assert_eq!(one.call(&["FUNCTION", "LOAD", "REPLACE", library]).unwrap(), Reply::Bulk(b"lib".to_vec()));
    assert_eq!(other.ask("FCALL read 1 a; FCALL read 1 b; FCALL read 1 c"), "3; 2; 2");
}

fn messages(one: &mut Client, other: &mut Client) {
    // Messages and subscribers of an earlier check may still be on their way.
    let news = format!("{{a}}{}", one.ask("CLIENT ID"));
    let confirmed = one.ask(&format!("SUBSCRIBE {news}; PSUBSCRIBE __keyspace@0__:*; SSUBSCRIBE {news}"));
    assert_eq!(confirmed, format!("[subscribe {news} 1]; [psubscribe __keyspace@0__:* 2]; [ssubscribe {news} 1]"));
    let mut hears = |request: String, reply: &str, message: String| {
        assert_eq!((other.ask(&request), one.hear()), (reply.to_owned(), message));
    };
    hears(format!("PUBLISH {news} 1"), "1", format!("[message {news} 1]"));
    hears(format!("SPUBLISH {news} 2"), "1", format!("[smessage {news} 2]"));
    for key in ["a", "b", "c"] {
        let event = format!("[pmessage __keyspace@0__:* __keyspace@0__:{key} set]");
        hears(format!("CONFIG SET notify-keyspace-events K$; SET {key} 1"), "OK; OK", event);
    }
    // No message has come twice.
    hears(format!("PUBSUB NUMSUB {news}; PUBLISH {news} 3"), &format!("[{news} 1]; 1"), format!("[message {news} 3]"));
    assert!(one.ask("SET a 1").starts_with("ERR Can't execute 'set'"));
    assert_eq!(one.ask("UNSUBSCRIBE"), format!("[unsubscribe {news} 1]"));
    assert_eq!(other.ask(&format!("PUBLISH {news} 4; CONFIG SET notify-keyspace-events ")), "0; OK");
}

fn tracking(one: &mut Client, other: &mut Client) {
    one.ask("HELLO 3");
    assert_eq!(one.ask("CLIENT TRACKING ON; GET a; GET b; GET c"), "OK; nil; nil; nil");
    for key in ["a", "b", "c"] {
        assert_eq!((other.ask(&format!("SET {key} 1")), one.hear()), ("OK".into(), format!(">[invalidate [{key}]]")));
    }
    assert_eq!(one.ask("CLIENT TRACKING OFF; CLIENT TRACKING ON BCAST NOLOOP; SET f 1"), "OK; OK; OK");
    for key in ["a", "b", "c"] {
        assert_eq!((other.ask(&format!("SET {key} 2")), one.hear()), ("OK".into(), format!(">[invalidate [{key}]]")));
    }
}

fn users(one: &mut Client, other: &mut Client) {
    one.order("ACL SETUSER app on >secret ~a ~b +@all -incr");
    assert_eq!(other.ask("AUTH app secret; SET a 1; SET b 1"), "OK; OK; OK");
    assert!(other.ask("GET a; GET c").starts_with("1; NOPERM"));
    assert!(other.ask("EVAL return(redis.call('incr',KEYS[1])) 1 a").contains("no permissions to run the 'incr'"));
    one.order("ACL SETUSER app +incr");
    assert_eq!(other.ask("EVAL return(redis.call('incr',KEYS[1])) 1 a"), "2");
    for key in ["a", "b"] {
        assert_eq!(one.ask(&format!("MULTI; EXISTS {key}; ACL WHOAMI; EXEC")), "OK; QUEUED; QUEUED; [1 default]");
    }
    one.order("CONFIG SET maxmemory-samples 7");
    assert_eq!(other.ask("CONFIG GET maxmemory-samples"), "[maxmemory-samples 7]");
    assert!(one.ask("CONFIG SET port 1").contains("about one node"));
}

fn clients(one: &mut Client, other: &mut Client) {
    let id = other.ask("CLIENT ID");
    assert_eq!(other.ask("CLIENT SETNAME worker; GET a; GET b; GET c"), "OK; nil; nil; nil");
    let list = one.ask("CLIENT LIST");
    assert_eq!(list.matches("name=worker").count(), 1, "{list}");
    assert!(list.contains(&format!("id={id} ")) && !list.contains("flags=S"), "{list}");
    other.order("MONITOR");
    for key in ["a", "b", "c"] {
        one.order(&format!("SET {key} 1"));
        assert!(other.hear().ends_with(&format!("\"SET\" \"{key}\" \"1\"")));
    }
}

fn role(one: &mut Client, _: &mut Client) {
    let info = one.ask("INFO");
    for line in ["role:master", "connected_slaves:0", "redis_mode:standalone", "cluster_enabled:0"] {
        assert!(info.contains(line), "{info}");
    }
    assert!(one.ask("ROLE").starts_with("[master ") && one.ask("CLUSTER SLOTS").contains("cluster support disabled"));
    assert!(one.ask("REPLICAOF NO ONE").contains("data port") && one.ask("GATEWAY HELLO 1").contains("data port"));
}

/// `echo ... | nc` closes its side before the first reply.
fn half_closed(port: u16) {
    for (requests, expected) in [
        ("INCR {a}n; INCR {b}n; PING; INCR {c}n", ":1 :1 +PONG :1"),
        ("MSET {a}n 5 {b}n 6 {c}n 7; INCR {b}n; INCR {a}n; DEL {a}n {b}n {c}n", "+OK :7 :6 :3"),
    ] {
        let mut wire = Wire::to(localhost(port));
        wire.say(&requests.replace("; ", "\r\n"));
        wire.close_side();
        assert_eq!(wire.rest(), expected.replace(' ', "\r\n") + "\r\n");
    }
}

/// A client can neither lock the nodes out with a new password, nor redirect its invalidations to a client of another node.
fn refusals(nodes: &Hosts) {
    let mut talk = nodes.connect(1);
    assert!(talk.ask("CONFIG SET masterauth new RequirePass new").contains("ACL SETUSER default >NEW"));
    assert!(!talk.ask("CONFIG GET masterauth").contains("new"));
    let mut listener = nodes.connect(0);
    let redirect = format!("CLIENT TRACKING on REDIRECT {}", listener.ask("CLIENT ID"));
    assert!(talk.ask(&redirect).contains("another node"));
    assert_eq!(nodes.connect(0).ask(&redirect), "OK");
    assert!(talk.ask("CLIENT TRACKING on REDIRECT 999999").ends_with("does not exist"));
}

#[test]
fn a_primary_with_replicas_is_one_server() {
    let nodes = Hosts::replicated(2, &[]);
    refusals(&nodes);
    is_one_server(&nodes, [1, 2]);
    is_one_server(&nodes, [0, 1]);
    assert_eq!(nodes.connect(1).ask("SET a 1; WAIT 2 0"), "OK; 2");
    assert!(nodes.figure(1, "plain_forwarded_requests") > 300);
    await_that("the guests are closed", || (0..3).all(|node| nodes.figure(node, "plain_guests") == 0));
}

#[test]
fn a_cluster_is_one_server_and_logs_slot_by_slot() {
    let secret = "0123456789abcdef0123456789abcdef";
    let nodes = Hosts::cluster(3, 1, &["--cluster-secret", secret, "--enable-debug-command", "yes"]);
    is_one_server(&nodes, [0, 4]);
    assert!(nodes.node(0).ask("GET a").starts_with("MOVED") && nodes.node(0).ask("MGET b f").starts_with("CROSSSLOT"));
    assert!(nodes.node(0).ask("GATEWAY HELLO 1; GATEWAY OPEN LINK x y").ends_with("Give all nodes the same one"));

    let mut talk = nodes.connect(1);
    let mut log = nodes.node(3).connect();
    assert_eq!((talk.ask("FLUSHALL; WAIT 1 0"), log.ask("MONITOR")), ("OK; 1".into(), "OK".into()));
    let requests = "MSET b 1 f 2; DEL b f; RPUSH b x y; LMOVE b f LEFT RIGHT; RPOPLPUSH b f; RENAME f b; SADD {b}s 1 2; SMOVE {b}s {f}s 1; \
                    SUNIONSTORE {b}u {b}s {f}s; COPY b f DB 3; LMPOP 2 f b LEFT; ZADD {b}z 1 m 2 n; ZMPOP 2 {f}z {b}z MIN; \
                    HSET {b}h x 1 y 2; HEXPIRE {b}h 999 FIELDS 1 x; RENAME {b}h {f}h; SET b end";
    assert!(!talk.ask(requests).contains("ERR"));
    let lines = Vec::from_iter(std::iter::repeat_with(|| log.hear()).take_while(|line| !line.ends_with("\"end\"")));
    // Valkey can't read a payload of ours with the expiry of a field.
    assert!(lines.iter().any(|line| line.contains("\"HPEXPIREAT\" \"{f}h\"")), "{lines:?}");
    for line in lines {
        let has = |tag: char| line.contains(&format!("\"{tag}\"")) || line.contains(&format!("\"{{{tag}}}"));
        assert!(!(has('b') && has('f')), "{line}");
    }
    await_data("the replica has the same keys", || nodes[0].ask("DEBUG DIGEST") == nodes[3].ask("DEBUG DIGEST"));
}

#[test]
fn clients_and_links_use_tls_and_passwords() {
    let authority = Authority::with_both();
    let plain_port = free_port();
    let start = |more: &[&str]| {
        let login = ["--tls-replication", "yes", "--masterauth", "secret", "--plain-wait-limit", "50000"];
        let (server, port) = authority.start(Make::Ours, &[&login, more].concat()).unwrap();
        server.order("CONFIG SET requirepass secret");
        (server, port)
    };
    let (primary, port) = start(&[]);
    let _replica = start(&["--replicaof", "127.0.0.1", &port.to_string(), "--plain-tls-port", &plain_port.to_string()]);
    let mut talk = authority.connect(plain_port).unwrap();
    assert!(talk.ask("GET a").starts_with("NOAUTH"));
    let large = "v".repeat(300_000);
    talk.order("AUTH secret");
    assert!(talk.ask(&format!("SET a {large}; GET a")) == format!("OK; {large}"));

    let mut stranger = primary.connect();
    assert!(stranger.ask("GATEWAY HELLO 1; GATEWAY OPEN LINK x y").contains("; NOPERM A link needs"));
    assert_eq!(stranger.ask("AUTH secret; ACL SETUSER app on nopass +@all ~app:*; AUTH app x"), "OK; OK; OK");
    assert!(stranger.ask("GATEWAY HELLO 1; GATEWAY OPEN COMMANDS x y").contains("; NOPERM A link needs"));
}
