//! The keys that requests use together are visible, and the balancer brings them onto one shard.

use quorate_interop::await_that;

use super::{eval, form, say};

#[test]
fn small_keys_move_to_the_deep_queue_that_requests_use_them_with() {
    let shards = form(0, "--cluster-balance yes");
    let mut client = shards.connect(0);
    eval(&mut client, "for n = 1, 40000 do redis.call('rpush', KEYS[1], n) end", "1 queue{a}");
    let mut step =
        || say(&mut client, "multi; lmove queue{a} queue{a} left right; incr taken{b}; incr c,=\u{e4}{c}; exec");

    step();
    let hottest = shards.node(0).ask("INFO spanning");
    assert!(hottest.contains("slot=7365,requests=1,key=c\\x2c\\x3d\\xc3\\xa4{c}\r\n"), "{hottest}");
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
