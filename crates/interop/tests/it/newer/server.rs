//! Commands of the server, as Valkey 9 and Redis 8 answer them. Each test asks our server first, and then the newer
//! ones that behave like it.

use std::collections::BTreeSet;

use quorate_interop::{Hosts, Make, Server, Talk, assert_contains, await_that};

const ALL: [Make; 3] = [Make::Ours, Make::Valkey, Make::Redis86];
const LIKE_VALKEY: [Make; 2] = [Make::Ours, Make::Valkey];

const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

#[test]
fn what_can_not_run_is_refused_when_it_is_queued() {
    for server in Server::each(&ALL, &[]) {
        let mut client = server.connect();
        client.converse(&[
            ("MULTI", "OK"),
            ("DEBUG SLEEP 0", "ERR DEBUG command not allowed.*"),
            ("EXEC", ABORTED),
            ("MULTI", "OK"),
            ("COMMAND FOO", "ERR unknown subcommand 'FOO'. Try COMMAND HELP."),
            ("EXEC", ABORTED),
            // Only RESET itself ends a transaction and a subscription.
            ("MULTI", "OK"),
            ("SLOWLOG RESET", "QUEUED"),
            ("LATENCY RESET", "QUEUED"),
            ("EXEC", "[OK 0]"),
            ("SUBSCRIBE a", "[subscribe a 1]"),
            ("SLOWLOG RESET", "ERR Can't execute 'slowlog|reset': *"),
            ("RESET", "RESET"),
            // A refused EXEC ends the transaction, and WATCH too.
            ("WATCH k", "OK"),
            ("MULTI", "OK"),
            ("EXEC x", "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command"),
            ("EXEC", "ERR EXEC without MULTI"),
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
            ("SET k w", "OOM command not allowed when used memory > 'maxmemory'."),
            ("EXEC", ABORTED),
        ]);
        let of_debug = client.info("cmdstat_debug");
        assert!(of_debug.starts_with("calls=0,") && of_debug.contains("rejected_calls=1,"), "{of_debug}");
    }
}

#[test]
fn rejected_calls_include_those_of_blocked_clients_and_of_scripts() {
    for server in Server::each(&ALL, &[]) {
        let mut client = server.connect();
        let mut other = server.connect();
        other.order("ACL SETUSER limited on nopass ~* +@all");
        client.order("AUTH limited x");
        client.send("BLPOP list 0");
        server.await_info("blocked_clients", "1");
        other.converse(&[("ACL SETUSER limited -blpop", "OK"), ("LPUSH list 1", "1")]);
        assert!(client.hear().starts_with("NOPERM "));
        other.converse(&[("EVAL return(redis.call('SET','a')) 0", "ERR Wrong number of args *")]);
        for command in ["blpop", "set"] {
            let line = other.info(&format!("cmdstat_{command}"));
            assert!(line.starts_with("calls=0,"), "{command}: {line}");
            assert!(line.ends_with("rejected_calls=1,failed_calls=0"), "{command}: {line}");
        }
    }
}

#[test]
fn a_replica_sends_clients_to_its_primary_if_they_ask_for_it() {
    for make in LIKE_VALKEY {
        let Some([primary, replica]) = Server::pair(make, &[]) else { continue };
        let there: &str = &format!("REDIRECT 127.0.0.1:{}", primary.port());
        let mut client = replica.connect();
        client.converse(&[
            ("GET k", "nil"),
            ("SET k v", "READONLY *"),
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
        ]);
        replica.order("REPLICAOF NO ONE");
        assert_eq!(client.ask("MULTI; SET k v"), "OK; QUEUED");
        let mut waiting = replica.begin("CLIENT CAPA redirect; BLPOP list 0");
        replica.await_info("blocked_clients", "1");
        replica.order(&primary.replicaof());
        client.converse(&[("EXEC", there), ("EXEC", "ERR EXEC without MULTI")]);
        assert_eq!([waiting.hear(), waiting.hear()], ["OK", there], "{make:?}");
    }
}

#[test]
fn the_link_to_the_primary_is_a_client_of_type_master() {
    for make in ALL {
        let Some([_primary, replica]) = Server::pair(make, &[]) else { continue };
        let listed = || replica.ask("CLIENT LIST TYPE master");
        // The link is up shortly before the list of clients has it.
        await_that("the link is a client", || listed().lines().count() == 1);
        assert!(listed().contains(" flags=M "), "{make:?}: {}", listed());
    }
}

#[test]
fn clients_are_selected_by_their_properties() {
    for server in Server::each(&LIKE_VALKEY, &[]) {
        let mut client = server.connect();
        let mut other = server.connect();
        client.order("CLIENT SETNAME me; CLIENT SETINFO LIB-NAME lib; CLIENT SETINFO LIB-VER 2");
        client.order("CLIENT CAPA redirect; SELECT 3");
        other.order("CLIENT SETNAME other");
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
            let listed = client.ask(&format!("CLIENT LIST {filter}"));
            assert_eq!(listed.lines().count(), count, "{filter}: {listed}");
        }
        client.converse(&[
            ("CLIENT LIST NAME", "ERR syntax error"),
            ("CLIENT LIST DB 99", "ERR DB number should be between 0 and 15"),
            ("CLIENT KILL NAME other", "1"),
            ("CLIENT KILL NAME other", "0"),
            ("CLIENT KILL DB 3", "0"),
            ("CLIENT KILL DB 3 SKIPME no", "1"),
        ]);
    }
}

/// The newer servers do the same. But a process of theirs would write the file long after the test.
#[test]
fn the_dataset_can_be_saved_while_the_append_only_file_is_rewritten() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    client.order("SET k v; CONFIG SET rdb-key-save-delay 100000000");
    assert_eq!(client.ask("BGREWRITEAOF"), "Background append only file rewriting started");
    server.await_info("current_save_keys_total", "1");
    client.order("CONFIG SET rdb-key-save-delay 0; SAVE");
    assert_eq!(client.figure("aof_rewrite_in_progress"), 1);
}

#[test]
fn a_client_learns_of_its_own_changes_between_its_replies() {
    for server in Server::each(&ALL, &[]) {
        let mut client = server.connect();
        client.ask("HELLO 3");
        client.order("CLIENT TRACKING ON");
        client.send("GET a; SET a 1; GET a; PING");
        assert_eq!([(); 5].map(|()| client.hear()), ["nil", "OK", ">[invalidate [a]]", "1", "PONG"]);
    }
}

#[test]
fn libraries_scripts_and_logs_have_the_names_of_valkey() {
    for server in Server::each(&LIKE_VALKEY, &[]) {
        let mut client = server.connect();
        let library = "#!lua name=counter\n\
            server.register_function('count', function(keys) return server.call('INCR', keys[1]) end)";
        assert_eq!(client.ask_words(&["FUNCTION", "LOAD", library]), "counter");
        assert_eq!(client.ask("FCALL count 1 k; EVAL return(server.call('GET',KEYS[1])) 1 k"), "1; 1");
        client.converse(&[
            ("SCRIPT LOAD return", "63143b6f8007b98c53ca2149822777b3566f9241"),
            ("SCRIPT SHOW 63143b6f8007b98c53ca2149822777b3566f9241", "return"),
            ("SCRIPT SHOW x", "NOSCRIPT No matching script."),
            ("CONFIG SET slowlog-log-slower-than 0", "OK"),
            ("COMMANDLOG RESET slow", "OK"),
            ("PING", "PONG"),
            ("CONFIG SET slowlog-log-slower-than -1", "OK"),
            // RESET is in the log, too.
            ("COMMANDLOG LEN slow", "2"),
            ("SLOWLOG LEN", "2"),
            ("COMMANDLOG LEN large-reply", "0"),
            ("COMMANDLOG GET 1 large-request", "[]"),
            ("COMMANDLOG GET 1 x", "ERR type should be one of the following: slow, large-request, large-reply"),
        ]);
        assert_contains(&client.ask("COMMANDLOG GET 1 slow"), &[" [PING] "]);
    }
}

#[test]
fn a_server_has_no_modules() {
    let server = Server::start(&[]);
    server.connect().converse(&[("MODULE LIST", "[]"), ("MODULE LOAD x", "ERR MODULE command not allowed.*")]);
}

#[test]
fn a_scan_of_a_cluster_finds_the_keys_of_all_nodes() {
    let cluster = Hosts::form(2, 0, &[]);
    cluster.node(0).write_keys(0..100);
    let keys: BTreeSet<String> = (0..100).map(|number| format!("key:{number}")).collect();
    let mut router = cluster.router(0);
    let mut scan = |options: &[&str]| {
        crate::newer::clients::scan(1, |cursor| {
            let words = [&["CLUSTERSCAN", cursor], options].concat();
            router.call(cursor.as_bytes(), &Vec::from_iter(words.into_iter().map(str::as_bytes)))
        })
    };
    assert_eq!(scan(&[]), keys);
    assert_eq!(scan(&["COUNT", "1000", "MATCH", "key:1*"]).len(), 11);
    assert_eq!(scan(&["MATCH", "key:7"]), BTreeSet::from(["key:7".to_owned()]));
    assert!(scan(&["TYPE", "list"]).is_empty());
}
