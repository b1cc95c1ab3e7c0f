//! Tests that the data of today's Redis and Valkey come to Quorate and go back: through replicas, files and payloads.
//! The data have every type, and hashes with fields that expire.

use quorate_client::{Client, Reply};
use quorate_interop::{Make, Server, await_data, await_that, dataset};
use quorate_stdx::Rng;

const NEWER: [Make; 3] = [Make::Valkey, Make::Redis86, Make::Redis88];
const OPTIONS: &[&str] = &["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"];
/// Number of keys of all types.
const KEYS: u64 = 400;
/// Number of hashes with expiring fields.
const HASHES: u64 = 30;

fn must(client: &mut Client, words: &[&str]) -> Reply {
    match client.call(words).unwrap() {
        Reply::Error(error) => panic!("{words:?}: {}", String::from_utf8_lossy(&error)),
        reply => reply,
    }
}

fn names_of_hashes() -> impl Iterator<Item = String> {
    (0..HASHES).map(|number| format!("expiring:{number}"))
}

/// Adds fields to the hashes. Some of them expire many years from now.
fn fill_hashes(client: &mut Client, seed: u64) {
    let mut rng = Rng::new(seed);
    for key in names_of_hashes() {
        for _ in 0..=rng.below(200) {
            let (field, value) = (format!("field {}", rng.below(1000)), rng.below(1000).to_string());
            must(client, &["HSET", &key, &field, &value]);
            if rng.below(2) == 0 {
                let at = (4_000_000_000_000 + rng.below(1_000_000_000)).to_string();
                must(client, &["HPEXPIREAT", &key, &at, "FIELDS", "1", &field]);
            }
        }
        must(client, &["HSET", &key, "last", "0"]);
        must(client, &["HPEXPIREAT", &key, "4000000000000", "FIELDS", "1", "last"]);
    }
}

fn fill(server: &Server, seed: u64) {
    let mut client = server.connect();
    dataset::fill(&mut client, KEYS, seed).expect("the server accepts the dataset");
    fill_hashes(&mut client, seed);
}

/// A digest of one key of each kind, and all hashes with the expiry times of their fields.
fn state(server: &Server) -> Vec<String> {
    let mut client = server.connect();
    let mut state = vec![format!("{:?}", must(&mut client, &["DBSIZE"]))];
    for key in dataset::samples() {
        state.push(format!("{key}: {:?}", must(&mut client, &["DEBUG", "DIGEST-VALUE", &key])));
    }
    for key in names_of_hashes() {
        let Reply::Array(pairs) = must(&mut client, &["HGETALL", &key]) else { panic!("{key} is no hash") };
        let mut words = ["HPEXPIRETIME", &key, "FIELDS", &(pairs.len() / 2).to_string()].map(str::to_owned).to_vec();
        words.extend(pairs.iter().step_by(2).map(|field| match field {
            Reply::Bulk(field) => String::from_utf8(field.clone()).unwrap(),
            other => panic!("{other:?} is no field"),
        }));
        let Reply::Array(times) = client.call(&words).unwrap() else { panic!("{key} has no expiry times") };
        let mut fields: Vec<String> =
            pairs.chunks(2).zip(times).map(|(pair, at)| format!("{key}: {pair:?} {at:?}")).collect();
        fields.sort();
        state.append(&mut fields);
    }
    state
}

fn assert_same(ours: &[String], theirs: &[String], what: &str) {
    let different = ours.iter().zip(theirs).find(|(ours, theirs)| ours != theirs);
    assert!(ours == theirs, "{what}: {} and {} lines, {different:?}", ours.len(), theirs.len());
}

fn follow(replica: &Server, primary: &Server) {
    must(&mut replica.connect(), &["REPLICAOF", "127.0.0.1", &primary.port().to_string()]);
}

#[test]
fn todays_primaries_send_our_replica_everything() {
    for version in NEWER {
        let Some(primary) = Server::of(version, OPTIONS) else { continue };
        fill(&primary, 1);
        let replica = Server::start(OPTIONS);
        follow(&replica, &primary);
        replica.await_link();
        assert_same(&state(&replica), &state(&primary), &format!("the snapshot of {version:?}"));
        fill_hashes(&mut primary.connect(), 2);
        must(&mut primary.connect(), &["SET", "last", "1"]);
        let mut client = replica.connect();
        await_data("the last write has arrived", || client.call(&["GET", "last"]).unwrap() != Reply::Null);
        assert_same(&state(&replica), &state(&primary), &format!("the stream of {version:?}"));
    }
}

#[test]
fn todays_replicas_follow_our_primary_side_by_side() {
    let primary = Server::start(OPTIONS);
    fill(&primary, 3);
    let mut replicas = vec![Server::start(OPTIONS)];
    replicas.extend(NEWER.into_iter().filter_map(|version| Server::of(version, OPTIONS)));
    // They ask at the same time, and each needs another format.
    replicas.iter().for_each(|replica| follow(replica, &primary));
    replicas.iter().for_each(Server::await_link);
    for replica in &replicas {
        assert_same(&state(replica), &state(&primary), &replica.log());
    }
}

#[test]
fn files_of_todays_servers_are_loaded() {
    for version in NEWER {
        for append_only in ["no", "yes"] {
            let options = [OPTIONS, &["--appendonly", append_only]].concat();
            let Some(mut server) = Server::of(version, &options) else { continue };
            fill(&server, 4);
            let mut client = server.connect();
            if append_only == "yes" {
                must(&mut client, &["BGREWRITEAOF"]);
                await_data("the data are in the base file", || {
                    let Reply::Bulk(info) = must(&mut client, &["INFO", "persistence"]) else { return false };
                    let info = String::from_utf8_lossy(&info).into_owned();
                    info.contains("aof_rewrite_in_progress:0") && info.contains("aof_rewrite_scheduled:0")
                });
                fill_hashes(&mut client, 5);
                must(&mut client, &["WAITAOF", "1", "0", "0"]);
            } else {
                must(&mut client, &["SAVE"]);
            }
            let theirs = state(&server);
            server.restart_as(Make::Ours, &options);
            assert_same(&state(&server), &theirs, &format!("{version:?}, appendonly {append_only}"));
        }
    }
}

/// Copies a key with DUMP and RESTORE, and returns the reply.
fn copy(from: &mut Client, key: &str, to: &mut Client) -> Reply {
    let Reply::Bulk(payload) = must(from, &["DUMP", key]) else { panic!("{key} is missing") };
    let words: [&[u8]; 5] = [b"RESTORE", key.as_bytes(), b"0", &payload, b"REPLACE"];
    to.call(&words).unwrap()
}

#[test]
fn payloads_go_both_ways() {
    const OK: &[u8] = b"OK";
    for version in NEWER {
        let Some(newer) = Server::of(version, OPTIONS) else { continue };
        let ours = Server::start(OPTIONS);
        fill(&newer, 6);
        let (mut theirs, mut own) = (newer.connect(), ours.connect());
        for key in dataset::samples() {
            assert_eq!(copy(&mut theirs, &key, &mut own), Reply::Simple(OK.to_vec()), "{version:?}: {key}");
            let digest = |client: &mut Client| must(client, &["DEBUG", "DIGEST-VALUE", &key]);
            let before = digest(&mut theirs);
            assert_eq!(digest(&mut own), before, "{version:?}: {key}");
            assert_eq!(copy(&mut own, &key, &mut theirs), Reply::Simple(OK.to_vec()), "{version:?}: {key}");
            assert_eq!(digest(&mut theirs), before, "{version:?}: {key}");
        }
        for key in names_of_hashes() {
            assert_eq!(copy(&mut theirs, &key, &mut own), Reply::Simple(OK.to_vec()), "{version:?}: {key}");
            // These payloads have the format of Redis 7.4, which Valkey refuses.
            let is_accepted = copy(&mut own, &key, &mut theirs) == Reply::Simple(OK.to_vec());
            assert_eq!(is_accepted, version != Make::Valkey, "{key}");
        }
        let hashes = |server: &Server| state(server).into_iter().filter(|line| line.starts_with("expiring")).collect();
        let (in_ours, in_theirs): (Vec<String>, Vec<String>) = (hashes(&ours), hashes(&newer));
        assert!(in_ours == in_theirs, "{version:?}");
    }
}

#[test]
fn the_value_of_a_module_is_refused_with_the_names_of_key_and_module() {
    let Some(redis) = Server::of(Make::Redis86, OPTIONS) else { return };
    let mut theirs = redis.connect();
    must(&mut theirs, &["VADD", "vectors", "VALUES", "2", "1", "2", "element"]);
    let ours = Server::start(OPTIONS);
    let refused = Reply::Error(b"ERR Bad data format".to_vec());
    assert_eq!(copy(&mut theirs, "vectors", &mut ours.connect()), refused);
    await_that("the log has the reason", || {
        ours.log().contains("a value of module \"vectorset\", which can't be loaded (key 'vectors')")
    });
    follow(&ours, &redis);
    await_that("the log names the key and the module", || {
        ours.log().contains("the key 'vectors' has a value of module \"vectorset\", which can't be loaded")
    });
}

#[test]
fn producers_released_entries_and_functions_of_redis_8_8_go_both_ways() {
    let Some(redis) = Server::of(Make::Redis88, OPTIONS) else { return };
    let ours = Server::start(OPTIONS);
    let (mut theirs, mut own) = (redis.connect(), ours.connect());
    let say = |client: &mut Client, line: &str| must(client, &line.split(' ').collect::<Vec<_>>());
    let repeated = ["XADD s IDMP shop order * a 1", "XADD s IDMPAUTO shop * b 2 c 3"];
    let ids = repeated.map(|line| say(&mut theirs, line));
    let Reply::Bulk(first) = &ids[0] else { panic!("{ids:?}") };
    say(&mut theirs, "XGROUP CREATE s readers 0");
    say(&mut theirs, "XREADGROUP GROUP readers alice STREAMS s >");
    say(&mut theirs, &format!("XNACK s readers FAIL IDS 1 {}", first.escape_ascii()));
    let pending = say(&mut theirs, "XPENDING s readers");
    let check = |from: &mut Client, to: &mut Client| {
        assert_eq!(copy(from, "s", to), Reply::Simple(b"OK".to_vec()));
        assert_eq!((repeated.map(|line| say(to, line)), say(to, "XPENDING s readers")), (ids.clone(), pending.clone()));
    };
    check(&mut theirs, &mut own);
    check(&mut own, &mut theirs);

    must(&mut theirs, &["FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('f', function() return 7 end)"]);
    let Reply::Bulk(payload) = say(&mut theirs, "FUNCTION DUMP") else { panic!("no payload") };
    own.call(&[&b"FUNCTION"[..], b"RESTORE", &payload]).unwrap();
    assert_eq!(say(&mut own, "FCALL f 0"), Reply::Int(7));
}

#[test]
fn a_file_of_an_unknown_version_is_loaded_with_a_warning() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, b"REDIS0015\xfe\x00\x00\x01a\x011\xff\0\0\0\0\0\0\0\0").unwrap();
    let server = Server::start_with(&[], file.path());
    assert_eq!(must(&mut server.connect(), &["GET", "a"]), Reply::Bulk(b"1".to_vec()));
    await_that("the log warns", || server.log().contains("version 15"));
}
