//! Tests that the data of today's Redis and Valkey come to Quorate and go back: through replicas, files and payloads.
//! The data have every type, and hashes with fields that expire.

use quorate_client::{Client, Reply};
use quorate_interop::{Make, Server, Talk, await_data, dataset, fields, items, shown};
use quorate_stdx::Rng;

use crate::compatibility::formats::{copy, digest, exchange_payloads};

const NEWER: [Make; 3] = [Make::Valkey, Make::Redis86, Make::Redis88];
const OPTIONS: &[&str] = &["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"];
/// Number of keys of all types.
const KEYS: u64 = 400;
/// Number of hashes with expiring fields.
const HASHES: u64 = 30;

fn names_of_hashes() -> impl Iterator<Item = String> {
    (0..HASHES).map(|number| format!("expiring:{number}"))
}

/// Adds fields to the hashes. Some of them expire many years from now.
fn fill_hashes(client: &mut Client, seed: u64) {
    let mut rng = Rng::new(seed);
    let mut requests = Vec::new();
    for key in names_of_hashes() {
        for _ in 0..=rng.below(200) {
            let field = format!("field-{}", rng.below(1000));
            let value = rng.below(1000);
            requests.push(format!("HSET {key} {field} {value}"));
            if rng.below(2) == 0 {
                let at = 4_000_000_000_000 + rng.below(1_000_000_000);
                requests.push(format!("HPEXPIREAT {key} {at} FIELDS 1 {field}"));
            }
        }
        requests.push(format!("HSET {key} last 0"));
        requests.push(format!("HPEXPIREAT {key} 4000000000000 FIELDS 1 last"));
    }
    client.fill(500, requests);
}

fn fill(server: &Server, seed: u64) {
    let mut client = server.connect();
    dataset::fill(&mut client, KEYS, seed).expect("the server accepts the dataset");
    fill_hashes(&mut client, seed);
}

/// A digest of one key of each kind, and all hashes with the expiry times of their fields.
fn state(server: &Server) -> Vec<String> {
    let mut client = server.connect();
    let mut state = vec![shown(&client.must("DBSIZE"))];
    state.extend(dataset::samples().iter().map(|key| format!("{key}: {}", digest(&mut client, key))));
    for key in names_of_hashes() {
        let pairs = fields(&client.must(&format!("HGETALL {key}")));
        let names = Vec::from_iter(pairs.keys().map(String::as_str)).join(" ");
        let times = client.must(&format!("HPEXPIRETIME {key} FIELDS {} {names}", pairs.len()));
        state.extend(pairs.iter().zip(items(&times)).map(|(pair, at)| format!("{key}: {pair:?} {at:?}")));
    }
    state
}

fn assert_same(ours: &[String], theirs: &[String], what: &str) {
    let different = ours.iter().zip(theirs).find(|(ours, theirs)| ours != theirs);
    assert!(ours == theirs, "{what}: {} and {} lines, {different:?}", ours.len(), theirs.len());
}

#[test]
fn todays_servers_give_us_everything_through_a_replica_and_in_both_kinds_of_files() {
    let options = [OPTIONS, &["--appendonly", "yes"]].concat();
    for mut server in Server::each(&NEWER, &options) {
        fill(&server, 1);
        let mut client = server.connect();
        client.order("SAVE");
        let loaded = Server::start_with(OPTIONS, &server.directory().join("dump.rdb"));
        assert_same(&state(&loaded), &state(&server), "the RDB file");
        client.must("BGREWRITEAOF");
        await_data("the data are in the base file", || {
            let info = client.ask("INFO persistence");
            info.contains("aof_rewrite_in_progress:0") && info.contains("aof_rewrite_scheduled:0")
        });
        let replica = Server::start(OPTIONS);
        replica.follow(&server);
        assert_same(&state(&replica), &state(&server), "the snapshot");

        fill_hashes(&mut client, 2);
        client.order("SET last 1");
        client.must("WAITAOF 1 0 0");
        await_data("the last write has arrived", || replica.ask("GET last") == "1");
        let theirs = state(&server);
        assert_same(&state(&replica), &theirs, "the stream");
        server.restart_as(Make::Ours, &options);
        assert_same(&state(&server), &theirs, "the append-only file");
    }
}

#[test]
fn todays_replicas_follow_our_primary_side_by_side() {
    let primary = Server::start(OPTIONS);
    fill(&primary, 3);
    let replicas = Vec::from_iter([Server::start(OPTIONS)].into_iter().chain(Server::each(&NEWER, OPTIONS)));
    // They ask at the same time, and each needs another format.
    for replica in &replicas {
        replica.order(&primary.replicaof());
    }
    for replica in &replicas {
        replica.await_link();
        assert_same(&state(replica), &state(&primary), &replica.log());
    }
}

#[test]
fn payloads_go_both_ways() {
    for version in NEWER {
        println!("{version:?}");
        let Some(newer) = Server::of(version, OPTIONS) else { continue };
        let ours = Server::start(OPTIONS);
        fill(&newer, 6);
        let mut theirs = newer.connect();
        let mut own = ours.connect();
        for key in dataset::samples() {
            exchange_payloads(&mut theirs, &key, &mut own);
        }
        for key in names_of_hashes() {
            assert_eq!(copy(&mut theirs, &key, &mut own), "OK", "{version:?}: {key}");
            // These payloads have the format of Redis 7.4, which Valkey refuses.
            assert_eq!(copy(&mut own, &key, &mut theirs) == "OK", version != Make::Valkey, "{key}");
        }
        let hashes = |server| Vec::from_iter(state(server).into_iter().filter(|line| line.starts_with("expiring")));
        assert_same(&hashes(&ours), &hashes(&newer), &format!("{version:?}"));
    }
}

#[test]
fn the_value_of_a_module_is_refused_with_the_names_of_key_and_module() {
    let Some(redis) = Server::of(Make::Redis86, OPTIONS) else { return };
    let mut theirs = redis.connect();
    theirs.must("VADD vectors VALUES 2 1 2 element");
    let ours = Server::start(OPTIONS);
    assert_eq!(copy(&mut theirs, "vectors", &mut ours.connect()), "ERR Bad data format");
    ours.await_log("a value of module \"vectorset\", which can't be loaded (key 'vectors')");
    ours.order(&redis.replicaof());
    ours.await_log("the key 'vectors' has a value of module \"vectorset\", which can't be loaded");
}

#[test]
fn producers_released_entries_and_functions_of_redis_8_8_go_both_ways() {
    let Some(redis) = Server::of(Make::Redis88, OPTIONS) else { return };
    let ours = Server::start(OPTIONS);
    let mut theirs = redis.connect();
    let mut own = ours.connect();
    let repeated = ["XADD s IDMP shop order * a 1", "XADD s IDMPAUTO shop * b 2 c 3"];
    let ids = repeated.map(|line| theirs.must(line));
    theirs.must("XGROUP CREATE s readers 0");
    theirs.must("XREADGROUP GROUP readers alice STREAMS s >");
    theirs.must(&format!("XNACK s readers FAIL IDS 1 {}", shown(&ids[0])));
    let pending = theirs.must("XPENDING s readers");
    let check = |from: &mut Client, to: &mut Client| {
        assert_eq!(copy(from, "s", to), "OK");
        assert_eq!((&repeated.map(|line| to.must(line)), &to.must("XPENDING s readers")), (&ids, &pending));
    };
    check(&mut theirs, &mut own);
    check(&mut own, &mut theirs);

    theirs.ask_words(&["FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('f', function() return 7 end)"]);
    let Reply::Bulk(payload) = theirs.must("FUNCTION DUMP") else { panic!("no payload") };
    own.call(&[&b"FUNCTION"[..], b"RESTORE", &payload]).unwrap();
    assert_eq!(own.ask("FCALL f 0"), "7");
}

#[test]
fn the_log_names_the_unknown_version_of_a_file_and_a_module_whose_data_are_dropped() {
    let with_index = b"REDIS0012\xf7\x81\x7e\xdf\xe2\x9d\xd7\xb1\xd0\x19\x02\x01\x02\x01\x05\x03idx\x00";
    for (head, warning) in [(&b"REDIS0015"[..], "version 15"), (with_index, "ft_index0")] {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, [head, b"\xfe\x00\x00\x01a\x011\xff\0\0\0\0\0\0\0\0"].concat()).unwrap();
        let server = Server::start_with(&[], file.path());
        assert_eq!(server.ask("GET a"), "1");
        server.await_log(warning);
    }
}
