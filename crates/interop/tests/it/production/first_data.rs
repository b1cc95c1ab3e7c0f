//! Tests the files that a user brings to `quorate init`: a dump.rdb, a damaged copy, and an edited password file or init.json.

use std::fs;

use quorate_interop::{Hosts, Make, Server, await_that};

#[test]
fn a_snapshot_of_redis_becomes_a_store_whose_password_file_may_end_in_blanks() {
    let Some(redis) = Server::of(Make::Redis, &[]) else { return };
    redis.order("SET order paid; SELECT 3; SET session 1 EX 1000; SAVE");
    let shop = Hosts::empty();
    let snapshot = fs::read(redis.directory().join("dump.rdb")).unwrap();
    fs::write(shop.path("dump.rdb"), &snapshot[..snapshot.len() - 12]).unwrap();
    shop.tool("init shop --hosts a b c --from dump.rdb").require_refusal("no snapshot that Quorate can load");
    fs::write(shop.path("dump.rdb"), snapshot).unwrap();
    shop.tool("init shop --hosts a b c --from dump.rdb --set appendonly=no").require_refusal("appendonly yes");
    let shop = shop.found(3, "--from dump.rdb");
    shop.await_health("sync set of 3");
    assert_eq!([shop.ask(2, 6379, "get order"), shop.ask(3, 6379, "-n 3 persist session")], ["paid", "1"]);

    let password = shop.password();
    fs::write(shop.path("shop/password"), format!("{password} \t\r\n \n")).unwrap();
    super::guides::await_output(&shop, "quorate cli shop get order", "paid");
    shop.tool("init shop --set dashboard=7379").require_refusal("run quorate dashboard");
    shop.tool("init shop --set memory-limit=4").require_refusal("add a unit");
    assert!(shop.init("--set hz=20").contains("send CONFIG SET again"));
    shop.init("--add #.4");
    assert!(shop.read("shop/#.4/quorate.conf").contains(&format!("\"{password}\"")));

    let plan = shop.read("shop/init.json");
    for (wrong, cause) in [("\"yes\"", "the field \"tls\" in shop/init.json is invalid"), ("true,,", "at line")] {
        fs::write(shop.path("shop/init.json"), plan.replace("true", wrong)).unwrap();
        shop.tool("status shop").require_refusal(cause);
        shop.tool("init shop --add #.5").require_refusal(cause);
    }
}

#[test]
fn a_copy_with_a_hole_is_refused_and_its_advice_keeps_the_earlier_writes() {
    let lines = "appendonly yes\nappendfsync always\nsync-replication yes";
    let mut original = Server::configured(Make::Ours, lines);
    await_that("it leads", || original.ask("SYNCSET FORCE") == "OK");
    await_that("it takes writes", || original.ask("SET order paid") == "OK");
    for _ in 0..3 {
        original.order(&format!("SET page {}", "v".repeat(2000)));
    }
    original.kill();
    let mut files = fs::read_dir(original.directory().join("appendonlydir")).unwrap().map(|it| it.unwrap().path());
    let log = files.find(|path| path.to_string_lossy().ends_with(".incr.aof")).unwrap();
    let mut bytes = fs::read(&log).unwrap();
    let start = bytes.windows(9).position(|word| word == b"vvvvvvvvv").unwrap();
    bytes[start..start + 1000].fill(0);
    fs::write(log, bytes).unwrap();

    let mut shop = Hosts::empty();
    let options = format!("--hosts #.1 #.2 #.3 --from {}", original.directory().display());
    let refusal = shop.tool(&format!("init shop {options}"));
    refusal.require_refusal("is damaged from byte");
    super::guides::await_output(&shop, refusal.said().lines().last().unwrap(), "");
    shop.init(&options);
    shop.start_all(1..=3);
    super::guides::await_output(&shop, "quorate cli shop mget order page", "paid\n\n");
}
