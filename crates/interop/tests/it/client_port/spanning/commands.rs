//! Commands, transactions and scripts over shards give the replies of one server, with one time and one cache of scripts.
//! The balancer brings the keys that they use together onto one shard.

use quorate_interop::{Hosts, Server, Talk, assert_contains, await_that};

use super::{eval, form, say, sum};
use crate::cluster::order_all;

#[test]
fn a_pop_that_lacks_arguments_gets_the_error_of_one_server_and_scripts_see_no_cluster() {
    let shards = form(0, "");
    let single = Server::start(&[]);
    for line in ["blmpop 0 2 k{a} k{b}", "zmpop 2 k{a} k{b}", "multi; cluster info; mget k{a} k{b}; exec"] {
        assert_eq!(say(&mut shards.connect(0), line), say(&mut single.connect(), line), "{line}");
    }
    let identity = eval(&mut shards.connect(0), "return redis.pcall('cluster', 'myid')", "0");
    assert!(identity.contains("cluster support disabled"), "{identity}");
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
    let refused = say(&mut client, "multi; set k{b} 1; set k{a} 1; publish news 2; exec");
    assert!(refused.starts_with("EXECABORT Transaction discarded because of: OOM"), "{refused}");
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
    order_all(&shards, "acl setuser few on nopass ~k* +@all");
    let denied = (say(&mut client, "auth few any"), eval(&mut client, random, "2 k{a} k{b}"));
    assert!(denied.0 == "OK" && denied.1.to_lowercase().contains("no permissions"), "{denied:?}");
    assert_eq!(say(&mut shards.node(0).connect(), "txn 1 x"), "ERR Only the nodes of a cluster send TXN");
    await_that("no slot is locked", || sum(&shards, "txn_locked_slots") == 0);
}

const COMPUTE: &str = "local began = os.clock() while os.clock() < began + 0.1 do end";

fn digest(shards: &Hosts, script: &str) -> String {
    shards.connect(0).ask_words(&["EVAL", "return redis.sha1hex(ARGV[1])", "0", script])
}

#[test]
fn a_script_has_the_same_time_on_all_shards_and_sees_all_or_none_of_the_keys_and_fields_that_expire_together() {
    let shards = form(0, "--hz 100");
    let script = format!(
        "local time, left = redis.call('TIME'), {{}}
         for i, key in ipairs(ARGV) do
           redis.call('SET', key, 1, 'PX', 900000)
           left[i] = redis.call('PEXPIRETIME', key) - time[1] * 1000 - time[2] / 1000
           {COMPUTE}
         end
         return left"
    );
    let mut client = shards.connect(0);
    // This opens the connections between the nodes.
    client.order("MSET a 0 b 0 c 0");
    assert_eq!(eval(&mut client, &script, "0 b c a"), "[900000 900000 900000]");

    let look = format!(
        "local seen = 0 for _, key in ipairs(ARGV) do seen = seen + redis.call('HEXISTS', key, 'f') {COMPUTE} end return seen"
    );
    for expire in ["'PEXPIREAT', key, at", "'HPEXPIREAT', key, at, 'FIELDS', 1, 'f'"] {
        let fill = format!(
            "local time = redis.call('TIME')
             local at = time[1] * 1000 + time[2] / 1000 + 80
             for _, key in ipairs(KEYS) do redis.call('DEL', key) redis.call('HSET', key, 'f', 1, 'g', 1) redis.call({expire}) end"
        );
        assert_eq!(eval(&mut client, &fill, "3 c a b"), "nil");
        let seen = eval(&mut client, &look, "0 c a b");
        assert!(seen == "0" || seen == "3", "{expire}: {seen}");
    }
}

#[test]
fn a_script_is_known_everywhere_however_it_came() {
    let shards = form(0, "");
    shards.connect(0).order("ACL SETUSER narrow on >secret ~* +evalsha");
    let ways = [
        "EVAL # 1 a",
        "EVAL_RO # 1 b",
        "GET a; EVAL # 1 a",
        "MULTI; EVAL # 1 c; EXEC",
        "MULTI; SET a 1; EVAL # 2 b c; EXEC",
        "MULTI; SCRIPT LOAD #; EXEC",
    ];
    for (number, way) in ways.into_iter().enumerate() {
        let script = format!("return({number})");
        let name = digest(&shards, &script);
        say(&mut shards.connect(0), &way.replace('#', &script));
        // So it outlasts the nodes that have run it.
        shards.await_all(way, |node| node.ask(&format!("SCRIPT EXISTS {name}")) == "[1]");
        for (call, reply) in [
            ("AUTH narrow secret; EVALSHA # 1 a", number.to_string()),
            ("GET a; EVALSHA # 1 a", number.to_string()),
            ("MULTI; EVALSHA # 2 a c; EXEC", format!("[{number}]")),
            ("SCRIPT EXISTS #", "[1]".to_owned()),
        ] {
            // These nodes forget it, as at a restart.
            order_all(&shards[1..], "SCRIPT FLUSH");
            assert_eq!(say(&mut shards.connect(1), &call.replace('#', &name)), reply, "{way}, and then {call}");
        }
    }
    assert!(!shards.node(0).connect().ask("GATEWAY SCRIPTS 0 return").starts_with('['), "only nodes may send it");
    assert!(shards.connect(0).ask("EVAL return( 1 a").starts_with("ERR"));
    assert_eq!(shards.connect(1).ask(&format!("SCRIPT EXISTS {}", digest(&shards, "return("))), "[0]");
}

#[test]
fn small_keys_move_to_the_deep_queue_that_requests_use_them_with() {
    let shards = form(0, "--cluster-balance yes");
    let mut client = shards.connect(0);
    eval(&mut client, "for n = 1, 40000 do redis.call('rpush', KEYS[1], n) end", "1 queue{a}");
    let mut step =
        || say(&mut client, "multi; lmove queue{a} queue{a} left right; incr taken{b}; incr c,=\u{e4}{c}; exec");

    step();
    assert_contains(&shards.node(0).ask("INFO spanning"), &["slot=7365,requests=1,key=c\\x2c\\x3d\\xc3\\xa4{c}\r\n"]);
    let mut limited = shards.node(0).connect();
    let hidden = say(&mut limited, "acl setuser watcher on nopass +info; auth watcher -; info spanning");
    assert!(hidden.contains("slot=7365,requests=1\r\n") && !hidden.contains("key="), "{hidden}");

    let mut steps = 1;
    await_that("all three keys are on the shard of the queue", || {
        assert!(step().ends_with(&format!(" {0} {0}]", steps + 1)));
        steps += 1;
        shards.node(2).ask("DBSIZE") == "3"
    });
}
