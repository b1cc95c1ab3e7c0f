//! RENAME, COPY and the STORE commands between slots, beside a backup and a standby, while slots move at both sites.

use quorate_client::Client;
use quorate_interop::{Talk as _, await_data, await_that, side_by_side};
use quorate_stdx::Rng;

use super::site::{self, await_equal};
use super::standby::Pair;
use super::tools::Tools;
use super::{drawn, size};

const KINDS: [&str; 6] = ["string", "hash", "list", "set", "zset", "stream"];
/// The number of keys of each kind.
const KEYS: u64 = 4;
/// The elements of a large value. It has about 600 KB, so the log has its commands, and a copy has several pieces.
const ELEMENTS: usize = 600;

fn fill(client: &mut Client, kind: &str, key: &str, round: u64) {
    let text = "x".repeat(1000);
    let add = |number: usize| match kind {
        "string" => format!("APPEND {key} {round}{text}"),
        "hash" => format!("HSET {key} {number} {round}{text}"),
        "list" => format!("RPUSH {key} {number}.{round}{text}"),
        "set" => format!("SADD {key} {}{text}", number as u64 + round),
        "zset" => format!("ZADD {key} {round} {number}{text}"),
        _ => format!("XADD {key} {number}-1 round {round}{text}"),
    };
    client.ask(&format!("DEL {key}"));
    client.fill(100, (1..=ELEMENTS).map(add));
    if kind == "hash" {
        client.ask(&format!("HEXPIRE {key} 9000 FIELDS 2 1 {ELEMENTS}"));
    }
    if kind == "stream" {
        client.order(&format!("XGROUP CREATE {key} workers 0"));
        client.ask(&format!("XREADGROUP GROUP workers ada COUNT 5 STREAMS {key} >; XDEL {key} 1-1 3-1"));
    }
}

/// A request on keys of one kind. It may fail, because an input may be missing.
fn draw_request(rng: &mut Rng) -> String {
    let kind = KINDS[rng.below(KINDS.len() as u64) as usize];
    let [to, from, other] = [(); 3].map(|()| format!("{kind}:{}", rng.below(KEYS)));
    match (rng.below(8), kind) {
        (0, _) => format!("RENAME {from} {to}"),
        (1, _) => format!("MULTI; EXPIRE {from} 9000; DEL {to}; RENAMENX {from} {to}; COPY {to} {other}; EXEC"),
        (2, _) => format!("COPY {from} {to} DB 1 REPLACE"),
        (3.., "string") => format!("BITOP OR {to} {from} {other}"),
        (3.., "list") => format!("SORT {from} ALPHA DESC STORE {to}"),
        (3.., "set") => format!("SUNIONSTORE {to} {from} {other}"),
        (3..6, "zset") => format!("ZUNIONSTORE {to} 2 {from} {other}"),
        (_, "zset") => format!("ZRANGESTORE {to} {from} 1 -1"),
        _ => format!("COPY {from} {to} REPLACE"),
    }
}

#[test]
fn a_restore_and_a_standby_of_any_shape_equal_the_source_after_drawn_commands_between_slots() {
    let mut rng = drawn();
    let mut pair = Pair::of([2, 3], std::time::Duration::ZERO);
    let tools = Tools::new();
    let _backup = tools.record(pair.sites[0].plain_address(0), "--dir spool --upload-every 200ms");
    for round in 0..size(2, 24) {
        let mut client = pair.sites[0].connect(0);
        for kind in KINDS {
            fill(&mut client, kind, &format!("{kind}:{}", rng.below(KEYS)), round);
        }
        let requests = [(); 40].map(|()| draw_request(&mut rng));
        let moving_site = &pair.sites[round as usize % 2];
        std::thread::scope(|scope| {
            scope.spawn(move || {
                for request in requests {
                    client.ask(&request);
                }
            });
            site::move_some_slots(moving_site, &mut rng);
        });
        pair.links[rng.below(2) as usize].spawn();
    }
    pair.await_source();
    await_equal(&pair.sites[0], &pair.sites[1]);
    let has_crossed = site::primaries(&pair.sites[1]).iter().any(|primary| primary.calls("journal|value") > 0);
    assert!(has_crossed, "no command has had its keys in two shards");
    tools.await_upload();
    for target in side_by_side([1, 3], |shards| site::start(shards, 0)) {
        tools.must(&format!("backup restore archive {}", target.plain_address(0)));
        await_equal(&pair.sites[0], &target);
    }
}

#[test]
fn a_restore_moves_an_input_that_has_expired_since_to_the_shard_of_its_result() {
    let tools = Tools::new();
    let [source, target] = [1, 3].map(|shards| site::start(shards, 0));
    let _backup = tools.record(source.plain_address(0), "--dir spool --upload-every 200ms");
    let mut client = source.connect(0);
    fill(&mut client, "stream", "a", 0);
    let before = source.node(0).figure("master_repl_offset");
    assert!(client.ask("MULTI; PEXPIRE a 1; RENAME a b; PERSIST b; EXEC").ends_with("[1 OK 1]"));
    assert!(source.node(0).figure("master_repl_offset") - before < 1000);
    tools.await_upload();
    tools.must(&format!("backup restore archive {}", target.plain_address(0)));
    let question = "DBSIZE; TTL b; XLEN b; XPENDING b workers; XINFO GROUPS b";
    assert_eq!(target.connect(0).ask(question), client.ask(question));
}

#[test]
fn a_large_key_that_is_renamed_into_a_moving_slot_arrives_whole() {
    let site = site::start(2, 0);
    let mut client = site.connect(0);
    // These names have two slots of the first shard.
    fill(&mut client, "list", "f", 0);
    for _ in 0..3 {
        client.ask("SORT f BY nosort GET # GET # STORE f");
    }
    let slot = site.node(0).ask("CLUSTER KEYSLOT b");
    for round in 0..size(6, 40) {
        let [from, to] = [round % 2, 1 - round % 2].map(|index| site.node(index));
        from.order(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", to.id()));
        await_that("the slot has moved", || {
            assert_eq!(client.ask("RENAME f b; LLEN b; RENAME b f"), format!("OK; {}; OK", 8 * ELEMENTS));
            !from.own_slots().contains(&slot.parse().unwrap())
        });
        await_data("the key has one name", || client.ask("DBSIZE") == "1");
    }
}
