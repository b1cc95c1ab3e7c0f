//! Tests the files that a user brings to `quorate init`: a dump.rdb, and an edited password file or init.json.

use std::fs;

use quorate_interop::{Make, Server, binary};

use super::Shop;

#[test]
fn a_snapshot_of_redis_becomes_a_store_whose_password_file_may_end_in_blanks() {
    let Some(redis) = Server::of(Make::Redis, &[]) else { return };
    redis.order("SET order paid; SELECT 3; SET session 1 EX 1000; SAVE");
    let mut shop = Shop::new(88);
    let snapshot = fs::read(redis.directory().join("dump.rdb")).unwrap();
    fs::write(shop.path("dump.rdb"), &snapshot[..snapshot.len() - 12]).unwrap();
    shop.run(binary(), "init shop --hosts a b c --from dump.rdb").require_refusal("no snapshot that Quorate can load");
    fs::write(shop.path("dump.rdb"), snapshot).unwrap();
    shop.init("--hosts #.1 #.2 #.3 --from dump.rdb");
    for host in 1..=3 {
        shop.start(host);
    }
    shop.await_health("sync set of 3");
    assert_eq!([shop.ask(2, 6379, "get order"), shop.ask(3, 6379, "-n 3 persist session")], ["paid", "1"]);

    let password = shop.password();
    fs::write(shop.path("shop/password"), format!("{password} \t\r\n \n")).unwrap();
    super::guides::await_output(&shop, "quorate cli shop get order", "paid");
    shop.init("--add #.4");
    assert!(fs::read_to_string(shop.path("shop/#.4/quorate.conf")).unwrap().contains(&format!("\"{password}\"")));

    let plan = fs::read_to_string(shop.path("shop/init.json")).unwrap();
    for (wrong, cause) in [("\"yes\"", "the field \"tls\" in shop/init.json is invalid"), ("true,,", "at line")] {
        fs::write(shop.path("shop/init.json"), plan.replace("true", wrong)).unwrap();
        shop.run(binary(), "status shop").require_refusal(cause);
        shop.run(binary(), "init shop --add #.5").require_refusal(cause);
    }
}
