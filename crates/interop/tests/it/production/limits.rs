//! Tests that the limits for clients never drop a write that is in the log.

use quorate_interop::{Hosts, await_that};

#[test]
fn lower_limits_cost_no_logged_write() {
    let Some(mut shop) = Hosts::store("") else { return };
    let [primary, replica, _] = shop.roles();
    for line in [
        "setbit bit 12000000 1",
        "bitfield field set u8 12000000 1",
        "setrange range 1499999 x",
        "append range y",
        "-n 15 set last 1",
        "config set proto-max-bulk-len 1mb",
        "eval redis.call('set',KEYS[1],string.rep('x',1500001)) 1 script",
    ] {
        shop.ask(primary, 6379, line);
    }
    shop.await_health("sync set of 3");
    assert!(!shop[replica].log().contains("invalid bulk length"));

    shop.kill_all();
    let path = shop.path(&format!("host{replica}/quorate.conf"));
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, format!("{text}cluster-databases 4\n")).unwrap();
    shop.start(replica);
    await_that("the server refuses its files", || shop[replica].log().contains("Restore the earlier value"));
    shop.kill(replica);
    std::fs::write(&path, text).unwrap();

    shop.start_all(1..=3);
    for key in ["bit", "field", "range", "script"] {
        shop.await_reply(1, &format!("strlen {key}"), "1500001");
    }
}
