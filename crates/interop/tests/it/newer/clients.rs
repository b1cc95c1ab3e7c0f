//! Tests behavior on which Redis 8.8 and Valkey 9.1 agree, and on which clients rely.

use std::collections::BTreeSet;

use quorate_client::Reply;
use quorate_interop::{Hosts, Server, Talk, assert_contains, await_data, fields, items, shown};

/// Follows the cursors of a scan to its end, and returns every `step`th element. `page` gets each cursor.
pub(crate) fn scan(step: usize, mut page: impl FnMut(&str) -> Reply) -> BTreeSet<String> {
    let mut cursor = "0".to_owned();
    let mut seen = BTreeSet::new();
    for _ in 0..100_000 {
        let reply = page(&cursor);
        let [next, found] = items(&reply) else { panic!("{reply:?}") };
        seen.extend(items(found).iter().step_by(step).map(shown));
        cursor = shown(next);
        if cursor == "0" {
            return seen;
        }
    }
    panic!("the scan has no end");
}

#[test]
fn every_cursor_fits_a_double() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    let fill = "for n = 1, 5000 do local m = 'm' .. n redis.call('SET', m, 1) redis.call('SET', '{t}' .. m, 1) \
                redis.call('SADD', 's', m) redis.call('HSET', 'h', m, 1) redis.call('ZADD', 'z', n, m) end";
    client.reply_to(&["EVAL", fill, "0"]);
    let cases = [("SCAN", 1, 10_003), ("SSCAN s", 1, 5000), ("HSCAN h", 2, 5000), ("ZSCAN z", 2, 5000)];
    for (command, step, count) in cases {
        let seen = scan(step, |cursor| {
            // Lua prints a double with 14 digits.
            assert!(cursor.len() <= 14, "{command} returns the cursor {cursor}");
            client.reply(&format!("{command} {cursor} COUNT 50"))
        });
        assert_eq!(seen.len(), count, "{command}");
    }
    let count = "local at, count = 0, 0 repeat local page = redis.call('SCAN', at, 'COUNT', 100) \
                 at, count = tonumber(page[1]), count + #page[2] until at == 0 or count > 20000 return count";
    assert_eq!(client.reply_to(&["EVAL", count, "0"]), Reply::Int(10_003));
}

#[test]
fn the_cache_keeps_500_scripts_of_eval_and_all_that_were_loaded() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    let loaded = client.ask("SCRIPT LOAD return(0)");
    for number in 1..=700 {
        assert_eq!(client.reply_to(&["EVAL", &format!("return {number}"), "0"]), Reply::Int(number));
    }
    assert_contains(&client.ask("INFO"), &["number_of_cached_scripts:501\r", "evicted_scripts:200\r"]);
    assert_eq!(client.ask(&format!("EVALSHA {loaded} 0")), "0");
    assert!(client.ask("EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0").starts_with("NOSCRIPT"));
}

#[test]
fn waitaof_ends_when_the_file_is_switched_off() {
    let server = Server::start(&["--appendonly", "yes", "--appendfsync", "no"]);
    let mut waiter = server.begin("SET a 1; WAITAOF 1 1 0");
    server.await_info("blocked_clients", "1");
    server.order("CONFIG SET appendonly no");
    assert!(waiter.hear() == "OK" && waiter.hear().ends_with("appendonly is disabled."));
}

#[test]
fn a_script_tracks_only_the_keys_that_it_reads() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    client.ask("HELLO 3; CLIENT TRACKING ON; EVAL_RO return(redis.call('GET',KEYS[1])) 2 read declared");
    assert_eq!(server.figure("tracking_total_keys"), 1);
}

#[test]
fn a_script_can_write_to_the_file_alone() {
    let mut server = Server::start(&["--appendonly", "yes", "--appendfsync", "always"]);
    let replica = server.replica("");
    replica.await_link();
    let script = "for _, to in ipairs{'AOF', 'NONE', 'ALL'} do redis.set_repl(redis['REPL_' .. to]) redis.call('SET', to, 1) end";
    server.connect().reply_to(&["EVAL", script, "0"]);
    await_data("the replica has the last write", || replica.ask("EXISTS ALL") == "1");
    assert_eq!(replica.key_count(), 1);
    server.restart();
    assert_eq!(server.ask("MGET AOF NONE ALL"), "[1 nil 1]");
}

#[test]
fn hotkeys_names_the_key_with_the_most_traffic() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    client.order("HOTKEYS START METRICS 2 CPU NET COUNT 1");
    client.fill(1, (0..200).flat_map(|number| [format!("SET cold{number} 1"), "INCR hot".to_owned()]));
    client.order("HOTKEYS STOP");
    let reply = client.reply("HOTKEYS GET");
    let [node] = items(&reply) else { panic!("{reply:?}") };
    assert!(fields(node)["by-net-bytes"].starts_with("[hot "), "{}", shown(node));
    assert_eq!(client.ask("HOTKEYS RESET; HOTKEYS GET"), "OK; nil");
}

#[test]
fn an_import_source_sees_and_writes_expired_keys() {
    let server = Server::start(&["--import-mode", "yes"]);
    let mut source = server.connect();
    let mut other = server.connect();
    source.order("CLIENT IMPORT-SOURCE ON");
    source.ask("SET a 1; PEXPIREAT a 1; INCR a");
    assert_eq!([other.ask("EXISTS a"), source.ask("GET a")], ["0", "2"]);
    other.ask("CONFIG SET import-mode no");
    await_data("the key expires", || other.ask("DBSIZE") == "0");
}

#[test]
fn a_snapshot_can_be_cancelled() {
    let server = Server::start(&["--rdb-key-save-delay", "100000"]);
    let mut client = server.connect();
    assert!(client.ask("BGSAVE CANCEL").starts_with("ERR Background saving is currently not in progress"));
    client.reply_to(&["EVAL", "for n = 1, 1000 do redis.call('SET', n, 1) end", "0"]);
    client.ask("BGSAVE");
    assert_eq!(client.ask("BGSAVE CANCEL"), "Background saving cancelled");
    server.await_info("rdb_bgsave_in_progress", "0");
    assert!(!server.directory().join("dump.rdb").exists());
}

#[test]
fn a_cluster_counts_transactions_lets_a_replica_publish_and_takes_the_orders_of_valkey() {
    let cluster = Hosts::form(1, 1, &["--cluster-slot-stats-enabled", "yes"]);
    let mut primary = cluster.node(0).connect();
    let mut replica = cluster.node(1).connect();
    primary.ask("MULTI; SET {b}1 value; EXEC");
    // The bytes of the three requests, as Valkey counts them.
    assert_contains(&primary.ask("CLUSTER SLOT-STATS SLOTSRANGE 3300 3300"), &[" network-bytes-in 63 "]);
    assert_eq!(replica.ask("MULTI; SPUBLISH channel 1; EXEC"), "OK; QUEUED; [0]");
    assert_eq!(replica.reply_to(&["EVAL", "return redis.call('SPUBLISH', 'channel', 1)", "0"]), Reply::Int(0));
    primary.order("CLUSTER SETSLOT 3300 STABLE TIMEOUT 1000");
    assert!(primary.ask("SHUTDOWN NOSAVE SAFE").starts_with("ERR Errors trying to SHUTDOWN"));
    await_data("the replica has the key", || replica.ask("DBSIZE") == "1");
    replica.order("CLUSTER REPLICATE NO ONE");
    await_data("the replica is an empty primary", || cluster.node(1).is_primary() && replica.ask("DBSIZE") == "0");
    assert_eq!(primary.ask("GET {b}1"), "value");
}

#[test]
fn a_cluster_refuses_patterns_of_sort_that_may_lead_to_other_nodes() {
    let cluster = Hosts::form(1, 0, &[]);
    let mut client = cluster.node(0).connect();
    client.ask("RPUSH {a}list 1 2");
    for (options, refused) in [("BY weight*", "BY"), ("BY *{a}", "BY"), ("BY {a}* GET {b}*", "GET")] {
        let reply = client.ask(&format!("SORT {{a}}list {options} STORE {{a}}sorted"));
        assert!(reply.starts_with(&format!("ERR {refused} option of SORT denied in Cluster mode")), "{reply}");
    }
    assert_eq!(client.ask("SORT {a}list BY {a}*->field GET # GET {a}* STORE {a}sorted"), "4");
}

#[test]
fn the_values_and_rules_of_redis_8_8_load_and_lrm_ignores_reads() {
    let options = "--maxmemory-policy allkeys-lrm --repl-diskless-load flushdb --cluster-slot-stats-enabled cpu \
                   --notify-keyspace-events KEhaSTIV --user app on nopass +@all -hotkeys -@array -json.set";
    let server = Server::start(&options.split(' ').collect::<Vec<_>>());
    let mut client = server.connect();
    client.ask("SET key 1");
    let Reply::Bulk(payload) = client.call(&["DUMP", "key"]).unwrap() else { panic!("no payload") };
    client.call(&[&b"RESTORE"[..], b"old", b"0", &payload, b"IDLETIME", b"5000"]).unwrap();
    let mut idle_after = |line| {
        client.ask(line);
        client.ask("OBJECT IDLETIME old").parse::<u64>().unwrap()
    };
    assert!(idle_after("GET old") > 4000);
    assert!(idle_after("INCR old") < 1000);
}

#[test]
fn a_scan_that_goes_on_in_another_process_misses_nothing() {
    let fill = "for i = 1, 1000 do redis.call('SADD', KEYS[1], 'm' .. i) end";
    // One pair of processes in 4,096 can't tell its cursors apart.
    let seen = [(); 2].map(|()| {
        let servers = [(); 2].map(|()| Server::start(&[]));
        let mut clients = servers.each_ref().map(Server::connect);
        for client in &mut clients {
            client.reply_to(&["EVAL", fill, "1", "set"]);
        }
        scan(1, |cursor| clients[usize::from(cursor != "0")].reply(&format!("SSCAN set {cursor} COUNT 500"))).len()
    });
    assert!(seen.contains(&1000), "{seen:?}");
}

#[test]
fn touch_counts_as_an_access_under_no_touch() {
    let server =
        Server::start(&["--maxmemory-policy", "allkeys-lfu", "--lfu-log-factor", "0", "--lfu-decay-time", "0"]);
    let mut client = server.connect();
    client.order("SET key value; CLIENT NO-TOUCH ON");
    assert_eq!(client.ask("GET key; OBJECT FREQ key; TOUCH key; OBJECT FREQ key"), "value; 5; 1; 6");
}
