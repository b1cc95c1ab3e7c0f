//! Commands, transactions and scripts over shards give the replies of one server.

use quorate_interop::{Server, Talk, await_that};

use super::{eval, form, say, sum};

#[test]
fn a_pop_that_lacks_arguments_gets_the_error_of_one_server_and_scripts_see_no_cluster() {
    let shards = form(0, "");
    let single = Server::start(&[]);
    for line in ["blmpop 0 2 k{a} k{b}", "zmpop 2 k{a} k{b}", "multi; cluster info; mget k{a} k{b}; exec"] {
        assert_eq!(say(&mut shards.connect(0), line), say(&mut single.connect(), line), "{line}");
    }
    assert!(
        eval(&mut shards.connect(0), "return redis.pcall('cluster', 'myid')", "0").contains("cluster support disabled")
    );
}

#[test]
fn a_deep_queue_stays_with_its_owner() {
    const STEP: &str = "local id = redis.call('rpoplpush', KEYS[1], KEYS[2]) redis.call('hset', 'job:' .. id, 'state', 'active') \
        redis.call('xadd', KEYS[3], 'maxlen', '~', 5000, '*', 'id', id) return id";
    let shards = form(0, "");
    let mut client = shards.connect(1);
    let fill = "for n = 1, 5000 do redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2)) end";
    for rest in ["1 wait{a} lpush 7", "1 active{b} lpush 7", "1 events{c} xadd * id 7"] {
        assert_eq!(eval(&mut client, fill, rest), "nil");
    }
    let before = sum(&shards, "txn_copied_bytes");
    for _ in 0..10 {
        assert_eq!(eval(&mut client, STEP, "3 wait{a} active{b} events{c}"), "7");
    }
    let copied = sum(&shards, "txn_copied_bytes") - before;
    assert!(copied < 10 * 3000, "{copied} bytes");
    assert_eq!(say(&mut client, "multi; llen wait{a}; llen active{b}; hget job:7 state; exec"), "[4990 5010 active]");
}

#[test]
fn a_request_that_one_shard_refuses_changes_none_and_publishes_nothing() {
    let shards = form(0, "--cluster-databases 2 --notify-keyspace-events K$");
    let mut client = shards.connect(0);
    let mut listener = shards.node(0).connect();
    say(&mut listener, "psubscribe *");
    let unsupported = say(&mut client, "multi; set k{a} 1; set k{b} 1; publish news 1; slowlog reset; exec");
    assert!(unsupported.starts_with("ERR SLOWLOG|RESET can't be part of a request on several shards"), "{unsupported}");
    assert_eq!(say(&mut shards.node(2).connect(), "config set maxmemory 1"), "OK");
    assert!(
        say(&mut client, "multi; set k{b} 1; set k{a} 1; publish news 2; exec")
            .starts_with("EXECABORT Transaction discarded because of: OOM")
    );
    assert_eq!(say(&mut client, "mget k{a} k{b}"), "[nil nil]");
    assert_eq!(say(&mut shards.node(2).connect(), "config set maxmemory 0"), "OK");
    assert_eq!(say(&mut client, "multi; select 1; set k{b} 1; set k{a} 2; publish news 3; exec"), "[OK OK OK 1]");
    assert_eq!(listener.hear(), "[pmessage * __keyspace@1__:k{b} set]");
    assert_eq!(listener.hear(), "[pmessage * news 3]");
    assert_eq!(say(&mut client, "mget k{a} k{b}"), "[2 1]");
    assert_eq!(say(&mut client, "select 0; mget k{a} k{b}"), "[nil nil]");
    // A script keeps its user's rules.
    let random =
        "local key = 'r' .. math.random(1000000) redis.call('mset', key, 5, KEYS[1], 6) return redis.call('get', key)";
    assert_eq!(eval(&mut client, random, "2 k{a} k{b}"), "5");
    for node in shards.running() {
        say(&mut node.connect(), "acl setuser few on nopass ~k* +@all");
    }
    let denied = (say(&mut client, "auth few any"), eval(&mut client, random, "2 k{a} k{b}"));
    assert!(denied.0 == "OK" && denied.1.to_lowercase().contains("no permissions"), "{denied:?}");
    assert_eq!(say(&mut shards.node(0).connect(), "txn 1 x"), "ERR Only the nodes of a cluster send TXN");
    await_that("no slot is locked", || sum(&shards, "txn_locked_slots") == 0);
}
