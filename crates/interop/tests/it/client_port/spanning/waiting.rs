//! WATCH and blocking commands over shards.

use quorate_client::Client;
use quorate_interop::{Hosts, Talk, await_that};

use super::{form, say, sum};
use crate::client_port::begin;

fn exec_fails_if_and_only_if_a_watched_key_of_any_shard_has_changed(shards: &Hosts) {
    let mut client = shards.connect(0);
    let mut other = shards.connect(1);
    for (between, expected) in [
        ("mget k{a} k{c}", "[OK]"),
        ("mset x{a} 1 x{c} 1", "[OK]"),
        ("set k{a} 1", "nil"),
        ("mset k{c} 1 x{a} 1", "nil"),
    ] {
        assert_eq!(say(&mut client, "watch k{a}; watch k{c} k{a}"), "OK");
        say(&mut other, between);
        assert_eq!(say(&mut client, "watch k{a}; multi; set k{b} 1; exec"), expected, "{between}");
    }
    say(&mut client, "watch k{a}; unwatch");
    say(&mut other, "set k{a} 2");
    assert_eq!(say(&mut client, "watch k{c}; multi; incr k{a}; exec"), "[3]");
    say(&mut client, "watch k{a} k{b} k{c}");
    assert!(sum(shards, "total_watched_keys") >= 3);
    drop(client);
    await_that("the owners forget the watches", || sum(shards, "total_watched_keys") == 0);
}

fn block(shards: &Hosts, node: usize, line: &str) -> Client {
    let before = sum(shards, "txn_committed");
    let client = begin(shards, node, line);
    await_that("the command has found nothing", || sum(shards, "txn_committed") > before);
    client
}

fn clients_that_block_on_several_shards_get_each_element_once(shards: &Hosts) {
    let mut client = shards.connect(0);
    let reply = Client::hear;
    assert_eq!(say(&mut client, "blpop q{a} q{b} 0.01"), "nil");
    let mut workers = Vec::from_iter((0..3).map(|node| block(shards, node, "brpop q{a} q{b} q{c} 0")));
    say(&mut client, "rpush q{c} 1 2; multi; rpush q{a} 3; set other{b} 1; exec");
    let mut got = Vec::from_iter(workers.iter_mut().map(reply));
    got.sort();
    assert_eq!(got, ["[q{a} 3]", "[q{c} 1]", "[q{c} 2]"]);
    // A client that waits on one shard is served by a transaction too.
    let mut mover = block(shards, 1, "blmove q{a} q{b} left left 0");
    let mut local = shards.node(0).begin("blpop q{b} 0");
    say(&mut client, "rpush q{a} 4");
    assert_eq!((reply(&mut mover), reply(&mut local)), ("4".to_owned(), "[q{b} 4]".to_owned()));
    say(&mut client, "xadd s{a} 1-1 f old");
    let mut readers = [1, 2].map(|node| block(shards, node, "xread block 0 streams s{a} s{b} $ $"));
    say(&mut client, "xadd s{a} 2-1 f new");
    assert_eq!(readers.each_mut().map(reply), ["[[s{a} [[2-1 [f new]]]]]"; 2]);
}

fn a_reader_of_groups_on_several_shards_hears_at_once_that_a_stream_is_gone(shards: &Hosts) {
    let mut other = shards.connect(1);
    for removal in ["del s{a}", "flushall"] {
        // Its wait is renewed after a second, which would show the loss too.
        await_that("the reader is woken within its timeout", || {
            say(&mut other, "xgroup create s{a} g $ mkstream; xgroup create s{b} g $ mkstream");
            let mut reader = block(shards, 0, "xreadgroup group g c block 900 streams s{a} s{b} > >");
            for _ in 0..25 {
                quorate_interop::pause();
            }
            say(&mut other, removal);
            reader.hear().starts_with("NOGROUP")
        });
    }
}

#[test]
fn clients_wait_for_the_keys_of_all_shards() {
    let shards = form(0, "");
    exec_fails_if_and_only_if_a_watched_key_of_any_shard_has_changed(&shards);
    clients_that_block_on_several_shards_get_each_element_once(&shards);
    a_reader_of_groups_on_several_shards_hears_at_once_that_a_stream_is_gone(&shards);
}
