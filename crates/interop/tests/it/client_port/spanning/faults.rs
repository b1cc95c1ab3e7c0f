//! Transactions over shards stay whole while nodes die and slots move.

use std::io::Write as _;

use quorate_client::{Client, Reply};
use quorate_interop::cluster::slot;
use quorate_interop::{
    Hosts, Server, TIMEOUT, Talk, Traffic, assert_contains, await_data, await_that, localhost, shown, side_by_side,
};
use quorate_stdx::Rng;

use super::{form, say, sum};
use crate::cluster::move_slots;

const ACCOUNTS: [&str; 6] = ["1{a}", "2{a}", "1{b}", "2{b}", "1{c}", "2{c}"];
/// Moves a unit, and counts that in a key which it doesn't declare.
const TRANSFER: &str = "redis.call('decr', KEYS[1]) redis.call('incr', KEYS[2]) return redis.call('incr', 'count')";

/// Counts the transfers that were acknowledged, and those whose outcome is unknown.
#[derive(Default)]
struct Tally {
    done: Traffic,
    unknown: Traffic,
}

fn total(reply: &Reply) -> Option<i64> {
    let Reply::Array(balances) = reply else { return None };
    Some(balances.iter().map(|balance| shown(balance).parse::<i64>().expect("each account exists")).sum())
}

/// Makes one transfer, by a script or by WATCH, and checks the total.
fn transfer(client: &mut Client, rng: &mut Rng, tally: &Tally) -> std::io::Result<()> {
    let from = rng.below(6) as usize;
    let to = ACCOUNTS[(from + 1 + rng.below(5) as usize) % 6];
    let from = ACCOUNTS[from];
    let all = client.call(&[&["MGET"][..], &ACCOUNTS].concat())?;
    assert!(total(&all).is_none_or(|total| total == 600), "{}", shown(&all));
    let last = if rng.below(2) == 0 {
        vec!["EVAL", TRANSFER, "2", from, to]
    } else {
        let watched = client.call(&["WATCH", from, to])?;
        let mut balance = |key| client.call(&["GET", key]).map(|reply| shown(&reply).parse::<i64>().ok());
        let (Reply::Simple(_), Some(source), Some(target)) = (watched, balance(from)?, balance(to)?) else {
            return client.call(&["UNWATCH"]).map(drop);
        };
        let source = (source - 1).to_string();
        let target = (target + 1).to_string();
        for words in [&["MULTI"][..], &["SET", from, &source], &["SET", to, &target], &["INCR", "count"]] {
            client.call(words)?;
        }
        vec!["EXEC"]
    };
    match client.call(&last).inspect_err(|_| tally.unknown.step())? {
        Reply::Int(_) | Reply::Array(_) => tally.done.step(),
        Reply::Error(error) if error.starts_with(b"UNCOMMITTED") => tally.unknown.step(),
        _ => {}
    }
    Ok(())
}

#[test]
fn transfers_keep_their_total_while_primaries_are_killed_and_slots_move() {
    let mut shards = form(1, "--sync-replication yes --cluster-node-timeout 500");
    let opening = format!("mset count 0 {} 100", ACCOUNTS.join(" 100 "));
    await_that("the shards take writes", || say(&mut shards.connect(0), &opening) == "OK");
    let tally = Tally::default();
    let ports = shards.plain_ports.clone();
    let work = |number: usize, traffic: &Traffic| {
        let mut rng = Rng::new(number as u64 + 1);
        while traffic.goes_on() {
            let Ok(mut client) = Client::connect(localhost(ports[rng.below(6) as usize]), TIMEOUT) else { continue };
            for _ in 0..10 {
                if transfer(&mut client, &mut rng, &tally).is_err() {
                    break;
                }
            }
        }
    };
    Traffic::during(0..3, work, |_| {
        tally.done.await_steps(15);
        move_slots(shards.node(2), slot(b"a"), slot(b"a"), shards.node(1));
        await_data("the new owner has the account", || shards.node(1).ask("EXISTS 1{a}") == "1");
        for victim in [0, 1] {
            tally.done.await_steps(15);
            shards.node(victim).await_info("sync_repl_members", "2");
            shards.start(victim);
        }
        tally.done.await_steps(15);
    });
    let mut client = shards.connect(2);
    await_data("the total is kept", || total(&client.call(&[&["MGET"][..], &ACCOUNTS].concat()).unwrap()) == Some(600));
    let done = tally.done.steps();
    let unknown = tally.unknown.steps();
    await_data("each transfer counts once", || {
        say(&mut client, "get count").parse().is_ok_and(|count: u64| (done..=done + unknown).contains(&count))
    });
    await_that("no record stays open", || sum(&shards, "txn_open_records") + sum(&shards, "txn_locked_slots") == 0);
    println!("{done} transfers, {unknown} with an unknown outcome");
}

/// Adds a record to a node's append-only file, in its stored form. `rest` follows the id.
fn plant(shards: &Hosts, node: usize, kind: u8, serial: u64, rest: &[u8]) {
    let text = [&b"quorate-txn-1 "[..], &[kind], &[9; 8], &serial.to_le_bytes(), rest].concat();
    let files = std::fs::read_dir(shards.node(node).directory().join("appendonlydir")).unwrap();
    let last = files.map(|file| file.unwrap().path()).filter(|path| path.to_string_lossy().ends_with("incr.aof")).max();
    let request = [format!("*2\r\n$4\r\nPING\r\n${}\r\n", text.len()).as_bytes(), &text, b"\r\n"].concat();
    std::fs::OpenOptions::new().append(true).open(last.unwrap()).unwrap().write_all(&request).unwrap();
}

/// A vote for `SET key 1`, which the owner of `{b}` decides.
fn vote(key: &str) -> Vec<u8> {
    let sized = |bytes: &[u8]| [&(bytes.len() as u32).to_le_bytes(), bytes].concat();
    let set = format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n$1\r\n1\r\n", key.len());
    let write = sized(&[&[1, 0, 0][..], &sized(set.as_bytes())].concat());
    [&slot(b"b").to_le_bytes()[..], &1u32.to_le_bytes(), &slot(key.as_bytes()).to_le_bytes(), &write].concat()
}

#[test]
fn a_vote_survives_restarts_and_rewrites_and_locks_its_slot_until_the_decider_answers() {
    let mut shards = form(0, "--appendonly yes --cluster-require-full-coverage no");
    let committed = "k{a}";
    let aborted = "k{d}";
    let free = "k{e}";
    assert!([committed, aborted, free].iter().all(|key| slot(key.as_bytes()) > 11000));
    plant(&shards, 0, 2, 1, &[&slot(b"b").to_le_bytes()[..], &1u32.to_le_bytes(), &slot(b"a").to_le_bytes()].concat());
    plant(&shards, 2, 1, 1, &vote(committed));
    plant(&shards, 2, 1, 2, &vote(aborted));
    // The decider answers nothing until its restart, at which it also reads its record.
    shards.node(0).order("CLIENT PAUSE 600000 WRITE");
    for preamble in ["yes", "no"] {
        shards.start(2);
        let node = shards.node(2);
        await_that("the votes are loaded", || node.figure("loading") == 0 && node.figure("txn_locked_slots") == 2);
        assert_contains(&node.ask(&format!("config set aof-use-rdb-preamble {preamble}; bgrewriteaof")), &["started"]);
        node.await_info("aof_rewrites", "1");
        node.await_info("aof_rewrite_in_progress", "0");
    }
    shards.start(2);
    await_that("other slots are served", || shards.node(2).ask(&format!("EXISTS {free}")) == "0");
    let mut readers = [committed, aborted].map(|key| shards.node(2).begin(&format!("GET {key}")));
    await_that("both readers wait", || shards.node(2).figure("txn_waiting_requests") >= 2);
    shards.start(0);
    assert_eq!(readers.each_mut().map(|reader| reader.hear()), ["1", "nil"]);
    await_that("no record stays open", || sum(&shards, "txn_open_records") == 0);
}

#[test]
fn a_new_primary_counts_its_keys_only_when_it_has_the_outcomes_of_its_votes() {
    let mut shards = form(0, "--appendonly yes --cluster-require-full-coverage no");
    plant(&shards, 2, 1, 1, &vote("k{a}"));
    // The decider answers nothing, so the wait ends only at its limit of 0.5 s.
    shards.node(0).order("CLIENT PAUSE 600000 WRITE");
    let began = std::time::Instant::now();
    shards.start(2);
    await_that("the node counts its keys", || shards.node(2).ask("DBSIZE") == "0");
    assert!(began.elapsed().as_millis() >= 500);
}

#[test]
fn simple_transactions_on_all_shards_stay_atomic_while_they_contend() {
    let shards = form(1, "--sync-replication yes --appendonly yes --appendfsync always");
    await_that("the shards take writes", || say(&mut shards.connect(0), "mset {a} 0 {b} 0 {c} 0") == "OK");
    side_by_side([0, 1, 2].map(|node| shards.connect(node)), |mut client| {
        for _ in 0..20 {
            let reply = say(&mut client, "multi; incr {a}; get absent{d}; incr {b}; incr {c}; exec");
            let words = Vec::from_iter(reply.trim_matches(['[', ']']).split(' '));
            let is_whole = matches!(words[..], [a, "nil", b, c] if a == b && b == c);
            assert!(is_whole || reply.starts_with("LOADING"), "{reply}");
        }
    });
    await_that("no record stays open", || sum(&shards, "txn_open_records") + sum(&shards, "txn_locked_slots") == 0);
}

#[test]
fn bgsave_on_the_plain_port_saves_one_instant_of_all_shards() {
    let shards = form(0, "");
    let tally = Tally::default();
    say(&mut shards.connect(0), &format!("mset count 0 {} 100", ACCOUNTS.join(" 100 ")));
    let work = |(client, rng): &mut (Client, Rng)| transfer(client, rng, &tally).unwrap();
    Traffic::repeating([(shards.connect(0), Rng::new(1))], work, |traffic| {
        let mut saver = shards.connect(1);
        traffic.await_steps(5);
        // On a busy machine, an attempt may lose its locks after a shard has begun. The next one finds that save, and says so.
        await_that("the save begins", || match say(&mut saver, "bgsave").as_str() {
            "Background saving started" => true,
            "ERR Background save already in progress" => false,
            other => panic!("{other}"),
        });
    });
    shards
        .await_all("each has saved", |node| node.figure("rdb_bgsave_in_progress") == 0 && node.figure("rdb_saves") > 0);
    let balances = shards.running().map(|node| {
        let copy = Server::start_with(&[], &node.directory().join("dump.rdb"));
        copy.await_info("loading", "0");
        ACCOUNTS.iter().filter_map(|account| copy.ask(&format!("get {account}")).parse::<i64>().ok()).sum::<i64>()
    });
    assert_eq!(balances.sum::<i64>(), 600);
}
