//! Commands of the server, as Valkey 9 and Redis 8 answer them. Each test asks our server first, and then the newer
//! ones that behave like it.

use std::collections::BTreeSet;

use quorate_client::{Client, Reply};
use quorate_interop::{Make, Nodes, Server, await_that};

const ALL: [Make; 3] = [Make::Ours, Make::Valkey, Make::Redis86];
const LIKE_VALKEY: [Make; 2] = [Make::Ours, Make::Valkey];

const ABORTED: &str = "-EXECABORT Transaction discarded because of previous errors.";

/// A reply as one line. Errors begin with a minus sign.
fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) | Reply::Bulk(text) => String::from_utf8_lossy(text).into_owned(),
        Reply::Error(text) => format!("-{}", String::from_utf8_lossy(text)),
        Reply::Int(number) => number.to_string(),
        Reply::Null => "nil".to_owned(),
        Reply::Array(items) | Reply::Push(items) => {
            let items: Vec<String> = items.iter().map(shown).collect();
            format!("[{}]", items.join(" "))
        }
        other => panic!("no request here is answered with {other:?}"),
    }
}

/// Sends the words of `line` and returns the reply.
fn ask(client: &mut Client, line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    shown(&client.call(&words).unwrap())
}

/// Sends requests and checks their replies. An expected reply that ends with `*` is only the beginning.
fn converse(make: Make, client: &mut Client, exchanges: &[(&str, &str)]) {
    for (request, expected) in exchanges {
        let reply = ask(client, request);
        let is_right = match expected.strip_suffix('*') {
            Some(start) => reply.starts_with(start),
            None => reply == *expected,
        };
        assert!(is_right, "{request} ({make:?}): {reply:?} instead of {expected:?}");
    }
}

#[test]
fn what_can_not_run_is_refused_when_it_is_queued() {
    for make in ALL {
        let Some(server) = Server::of(make, &[]) else { continue };
        let mut client = server.connect();
        let exchanges = [
            ("MULTI", "OK"),
            ("DEBUG SLEEP 0", "-ERR DEBUG command not allowed.*"),
            ("EXEC", ABORTED),
            ("MULTI", "OK"),
            ("COMMAND FOO", "-ERR unknown subcommand 'FOO'. Try COMMAND HELP."),
            ("EXEC", ABORTED),
            // Only RESET itself ends a transaction and a subscription.
            ("MULTI", "OK"),
            ("SLOWLOG RESET", "QUEUED"),
            ("LATENCY RESET", "QUEUED"),
            ("EXEC", "[OK 0]"),
            ("SUBSCRIBE a", "[subscribe a 1]"),
            ("SLOWLOG RESET", "-ERR Can't execute 'slowlog|reset': *"),
            ("RESET", "RESET"),
            // A refused EXEC ends the transaction, and WATCH too.
            ("WATCH k", "OK"),
            ("MULTI", "OK"),
            ("EXEC x", "-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command"),
            ("EXEC", "-ERR EXEC without MULTI"),
            ("SET k v", "OK"),
            ("MULTI", "OK"),
            ("PING", "QUEUED"),
            ("EXEC", "[PONG]"),
            // Without memory, queued commands may still read.
            ("CONFIG SET maxmemory 1", "OK"),
            ("MULTI", "OK"),
            ("GET k", "QUEUED"),
            ("EXEC", "[v]"),
            ("MULTI", "OK"),
            ("SET k w", "-OOM command not allowed when used memory > 'maxmemory'."),
            ("EXEC", ABORTED),
        ];
        converse(make, &mut client, &exchanges);
        let of_debug = statistics_of(&mut client, "debug");
        assert!(of_debug.starts_with("calls=0,") && of_debug.contains("rejected_calls=1,"), "{make:?}: {of_debug}");
    }
}

/// The line of a command in INFO commandstats.
fn statistics_of(client: &mut Client, command: &str) -> String {
    let all = ask(client, "INFO commandstats");
    let line = all.lines().find_map(|line| line.strip_prefix("cmdstat_")?.strip_prefix(command)?.strip_prefix(':'));
    line.unwrap_or_default().to_owned()
}

#[test]
fn rejected_calls_include_those_of_blocked_clients_and_of_scripts() {
    for make in ALL {
        let Some(server) = Server::of(make, &[]) else { continue };
        let (mut client, mut other) = (server.connect(), server.connect());
        converse(make, &mut other, &[("ACL SETUSER limited on nopass ~* +@all", "OK")]);
        converse(make, &mut client, &[("AUTH limited x", "OK")]);
        client.push(&["BLPOP", "list", "0"]);
        client.flush().unwrap();
        await_that("the client is blocked", || ask(&mut other, "INFO clients").contains("blocked_clients:1"));
        converse(make, &mut other, &[("ACL SETUSER limited -blpop", "OK"), ("LPUSH list 1", "1")]);
        assert!(shown(&client.receive().unwrap()).starts_with("-NOPERM "), "{make:?}");
        converse(make, &mut other, &[("EVAL return(redis.call('SET','a')) 0", "-ERR Wrong number of args *")]);
        for command in ["blpop", "set"] {
            let line = statistics_of(&mut other, command);
            assert!(line.starts_with("calls=0,"), "{command} ({make:?}): {line}");
            assert!(line.ends_with("rejected_calls=1,failed_calls=0"), "{command} ({make:?}): {line}");
        }
    }
}

/// A primary and a replica that follows it.
fn pair(make: Make) -> Option<(Server, Server)> {
    let primary = Server::of(make, &["--repl-diskless-sync-delay", "0"])?;
    let port = primary.port().to_string();
    let replica = Server::of(make, &["--replicaof", "127.0.0.1", &port])?;
    await_that("the replica follows", || {
        ask(&mut replica.connect(), "INFO replication").contains("master_link_status:up")
    });
    Some((primary, replica))
}

#[test]
fn a_replica_sends_clients_to_its_primary_if_they_ask_for_it() {
    for make in LIKE_VALKEY {
        let Some((primary, replica)) = pair(make) else { continue };
        let there: &str = &format!("-REDIRECT 127.0.0.1:{}", primary.port());
        let mut client = replica.connect();
        let exchanges = [
            ("GET k", "nil"),
            ("SET k v", "-READONLY *"),
            ("CLIENT CAPA redirect", "OK"),
            ("GET k", there),
            ("SET k v", there),
            ("PING", "PONG"),
            ("MULTI", "OK"),
            ("GET k", there),
            ("EXEC", ABORTED),
            ("READONLY", "OK"),
            ("GET k", "nil"),
            ("SET k v", there),
            ("READWRITE", "OK"),
            ("GET k", there),
        ];
        converse(make, &mut client, &exchanges);
        let mut operator = replica.connect();
        converse(make, &mut operator, &[("REPLICAOF NO ONE", "OK")]);
        converse(make, &mut client, &[("MULTI", "OK"), ("SET k v", "QUEUED")]);
        let follow: &str = &format!("REPLICAOF 127.0.0.1 {}", primary.port());
        let mut waiting = replica.connect();
        converse(make, &mut waiting, &[("CLIENT CAPA redirect", "OK")]);
        waiting.push(&["BLPOP", "list", "0"]);
        waiting.flush().unwrap();
        await_that("the client is blocked", || ask(&mut operator, "INFO clients").contains("blocked_clients:1"));
        converse(make, &mut operator, &[(follow, "OK")]);
        converse(make, &mut client, &[("EXEC", there), ("EXEC", "-ERR EXEC without MULTI")]);
        assert_eq!(shown(&waiting.receive().unwrap()), there, "{make:?}");
    }
}

#[test]
fn the_link_to_the_primary_is_a_client_of_type_master() {
    for make in ALL {
        let Some((_primary, replica)) = pair(make) else { continue };
        let mut client = replica.connect();
        let mut listed = String::new();
        // The link is up shortly before the list of clients has it.
        await_that("the link is a client", || {
            listed = ask(&mut client, "CLIENT LIST TYPE master");
            listed.lines().count() == 1
        });
        assert!(listed.contains(" flags=M "), "{make:?}: {listed}");
    }
}

#[test]
fn clients_are_selected_by_their_properties() {
    for make in LIKE_VALKEY {
        let Some(server) = Server::of(make, &[]) else { continue };
        let (mut client, mut other) = (server.connect(), server.connect());
        let exchanges = [
            ("CLIENT SETNAME me", "OK"),
            ("CLIENT SETINFO LIB-NAME lib", "OK"),
            ("CLIENT SETINFO LIB-VER 2", "OK"),
            ("CLIENT CAPA redirect", "OK"),
            ("SELECT 3", "OK"),
        ];
        converse(make, &mut client, &exchanges);
        converse(make, &mut other, &[("CLIENT SETNAME other", "OK")]);
        // The connection that waited for the start may still be listed, so no filter here selects it.
        for (filter, count) in [
            ("NAME me", 1),
            ("NOT-NAME me NAME other", 1),
            ("LIB-NAME lib", 1),
            ("LIB-VER 2", 1),
            ("DB 3", 1),
            ("DB 3 SKIPME yes", 0),
            ("NOT-DB 0", 1),
            ("CAPA r", 1),
            ("NAME me IP 127.0.0.1", 1),
            ("NOT-IP 127.0.0.1", 0),
            ("NAME me FLAGS N", 1),
            ("NOT-FLAGS N", 0),
            ("IDLE 1000", 0),
            ("MAXAGE 1000", 0),
            ("NOT-USER default", 0),
            ("NOT-TYPE normal", 0),
        ] {
            let listed = ask(&mut client, &format!("CLIENT LIST {filter}"));
            assert_eq!(listed.lines().count(), count, "{filter} ({make:?}): {listed}");
        }
        let exchanges = [
            ("CLIENT LIST NAME", "-ERR syntax error"),
            ("CLIENT LIST DB 99", "-ERR DB number should be between 0 and 15"),
            ("CLIENT KILL NAME other", "1"),
            ("CLIENT KILL NAME other", "0"),
            ("CLIENT KILL DB 3", "0"),
            ("CLIENT KILL DB 3 SKIPME no", "1"),
        ];
        converse(make, &mut client, &exchanges);
    }
}

#[test]
fn a_timeout_behind_the_end_of_time_is_refused() {
    for make in ALL {
        let Some(server) = Server::of(make, &[]) else { continue };
        let exchanges = [
            ("WAIT 1 9223372036854775807", "-ERR timeout is out of range"),
            ("WAITAOF 0 1 9223372036854775807", "-ERR timeout is out of range"),
            ("WAIT 1 -1", "-ERR timeout is negative"),
        ];
        converse(make, &mut server.connect(), &exchanges);
    }
}

/// The newer servers do the same. But a process of theirs would write the file long after the test.
#[test]
fn the_dataset_can_be_saved_while_the_append_only_file_is_rewritten() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    let exchanges = [
        ("SET k v", "OK"),
        ("CONFIG SET rdb-key-save-delay 100000000", "OK"),
        ("BGREWRITEAOF", "Background append only file rewriting started"),
    ];
    converse(Make::Ours, &mut client, &exchanges);
    await_that("the rewrite has begun", || ask(&mut client, "INFO persistence").contains("current_save_keys_total:1"));
    converse(Make::Ours, &mut client, &[("CONFIG SET rdb-key-save-delay 0", "OK"), ("SAVE", "OK")]);
    assert!(ask(&mut client, "INFO persistence").contains("aof_rewrite_in_progress:1"));
}

#[test]
fn a_client_learns_of_its_own_changes_between_its_replies() {
    for make in ALL {
        let Some(server) = Server::of(make, &[]) else { continue };
        let mut client = server.connect();
        client.call(&["HELLO", "3"]).unwrap();
        converse(make, &mut client, &[("CLIENT TRACKING ON", "OK")]);
        for request in ["GET a", "SET a 1", "GET a", "PING"] {
            client.push(&request.split(' ').collect::<Vec<_>>());
        }
        client.flush().unwrap();
        let received: Vec<String> = (0..5).map(|_| shown(&client.receive().unwrap())).collect();
        assert_eq!(received, ["nil", "OK", "[invalidate [a]]", "1", "PONG"], "{make:?}");
    }
}

#[test]
fn a_library_may_use_the_table_server() {
    for make in LIKE_VALKEY {
        let Some(server) = Server::of(make, &[]) else { continue };
        let mut client = server.connect();
        let library = "#!lua name=counter\n\
            server.register_function('count', function(keys) return server.call('INCR', keys[1]) end)";
        assert_eq!(shown(&client.call(&["FUNCTION", "LOAD", library]).unwrap()), "counter", "{make:?}");
        let exchanges = [("FCALL count 1 k", "1"), ("EVAL return(server.call('GET',KEYS[1])) 1 k", "1")];
        converse(make, &mut client, &exchanges);
    }
}

#[test]
fn logs_and_scripts_are_shown_as_by_valkey() {
    for make in LIKE_VALKEY {
        let Some(server) = Server::of(make, &[]) else { continue };
        let mut client = server.connect();
        let exchanges = [
            ("SCRIPT LOAD return", "63143b6f8007b98c53ca2149822777b3566f9241"),
            ("SCRIPT SHOW 63143b6f8007b98c53ca2149822777b3566f9241", "return"),
            ("SCRIPT SHOW x", "-NOSCRIPT No matching script."),
            ("CONFIG SET slowlog-log-slower-than 0", "OK"),
            ("COMMANDLOG RESET slow", "OK"),
            ("PING", "PONG"),
            ("CONFIG SET slowlog-log-slower-than -1", "OK"),
            // RESET is in the log, too.
            ("COMMANDLOG LEN slow", "2"),
            ("SLOWLOG LEN", "2"),
            ("COMMANDLOG LEN large-reply", "0"),
            ("COMMANDLOG GET 1 large-request", "[]"),
            ("COMMANDLOG GET 1 x", "-ERR type should be one of the following: slow, large-request, large-reply"),
        ];
        converse(make, &mut client, &exchanges);
        let latest = ask(&mut client, "COMMANDLOG GET 1 slow");
        assert!(latest.contains(" [PING] "), "{make:?}: {latest}");
    }
}

#[test]
fn a_server_has_no_modules() {
    let server = Server::start(&[]);
    let exchanges = [("MODULE LIST", "[]"), ("MODULE LOAD x", "-ERR MODULE command not allowed.*")];
    converse(Make::Ours, &mut server.connect(), &exchanges);
}

/// Follows the cursors of CLUSTERSCAN from node to node. Returns all keys.
fn scan(cluster: &Nodes, options: &[&str]) -> BTreeSet<String> {
    let mut router = cluster.router(0);
    let (mut cursor, mut keys) = ("0".to_owned(), BTreeSet::new());
    loop {
        let words: Vec<&[u8]> = ["CLUSTERSCAN", &cursor].iter().chain(options).map(|word| word.as_bytes()).collect();
        let Reply::Array(parts) = router.call(cursor.as_bytes(), &words) else { panic!("the scan is refused") };
        let [next, Reply::Array(found)] = &parts[..] else { panic!("{parts:?}") };
        keys.extend(found.iter().map(shown));
        cursor = shown(next);
        if cursor == "0" {
            return keys;
        }
    }
}

#[test]
fn a_scan_of_a_cluster_finds_the_keys_of_all_nodes() {
    let cluster = Nodes::form(2, 0, &[]);
    let mut router = cluster.router(0);
    let keys: BTreeSet<String> = (0..100).map(|number| format!("key:{number}")).collect();
    for key in &keys {
        assert_eq!(shown(&router.call(key.as_bytes(), &[b"SET", key.as_bytes(), b"v"])), "OK");
    }
    assert_eq!(scan(&cluster, &[]), keys);
    assert_eq!(scan(&cluster, &["COUNT", "1000", "MATCH", "key:1*"]).len(), 11);
    assert_eq!(scan(&cluster, &["MATCH", "key:7"]), BTreeSet::from(["key:7".to_owned()]));
    assert!(scan(&cluster, &["TYPE", "list"]).is_empty());
}
