//! Migrations from Redis and Valkey with `quorate link serve --from`, under load and with a failover in the middle.

use quorate_interop::cluster::{EVEN, join, start};
use quorate_interop::router::{Directory, Discovery};
use quorate_interop::{Hosts, Make, Server, Talk as _, await_that, free_port, shown};

use super::bank::{Bank, Layout, audit, require, router};
use super::site::{Site, await_equal, contents};
use super::size;
use super::tools::Tools;

/// Changes that the source doesn't replicate, each with its reversal and the words in which `verify` reports it.
const PLANTS: [(&str, &str, &str); 4] = [
    ("'SET', KEYS[1], 'other'", "'SET', KEYS[1], 'value'", "has another value"),
    ("'EXPIRE', KEYS[1], 9999", "'PERSIST', KEYS[1]", "has another value or expiry"),
    ("'DEL', KEYS[1]", "'SET', KEYS[1], 'value'", "is not at the source"),
    ("'COPY', KEYS[1], '{planted}2'", "'DEL', '{planted}2'", "is missing"),
];

/// The operator's five commands are `migrate check`, and `link serve`, `verify`, `switch` and `end`.
fn migrate(servers: &mut [Server], clients: &Directory, layout: Layout, fail_over: impl FnOnce(&mut [Server])) {
    let tools = Tools::new();
    let target = Site::start(2, 0);
    let from = clients.seeds[0];
    let at = format!("127.0.0.1:{}", free_port());
    let mut router = router(clients);
    let mut ask =
        |words: &[&str]| shown(&router.call(b"planted", &Vec::from_iter(words.iter().map(|it| it.as_bytes()))));
    assert_eq!(ask(&["SET", "planted", "value"]), "OK");
    let bank = Bank::open(clients, layout);
    bank.go_on(size(20, 500));
    tools.must(&format!("migrate check {from} --link"));
    let mut link = tools.start(&format!("link serve {} --dir link --listen {at} --from {from}", target.address()));
    await_that("the first copy is complete", || tools.run(&format!("link status {at}")).is_ok());
    bank.go_on(size(20, 500));
    fail_over(servers);
    bank.go_on(size(20, 500));
    let verify = format!("link verify {at}");
    println!("{}", tools.must(&verify));

    for (change, reversal, words) in PLANTS {
        let script = |call| format!("redis.set_repl(redis.REPL_NONE) redis.call({call}) return 1");
        assert_eq!(ask(&["EVAL", &script(change), "1", "planted"]), "1");
        let found = tools.run(&verify);
        assert!(
            !found.is_ok() && ["differences: 1\n", "planted", words].iter().all(|part| found.said().contains(part)),
            "{found}"
        );
        assert_eq!(ask(&["EVAL", &script(reversal), "1", "planted"]), "1");
    }

    // A failover of Redis may lose acknowledged writes, so the source says which ones count.
    let transfers = bank.close();
    let kept = audit(clients, layout);
    tools.must(&format!("link switch {at}"));
    tools.must(&format!("link end {at}"));
    assert!(link.wait());
    let present = audit(&target.directory(), layout);
    require(&present, transfers.iter().filter(|transfer| kept.contains(&transfer.id)), "the target");
    let primaries = Vec::from_iter(servers.iter().filter(|server| server.is_primary()));
    await_equal(|| contents(&primaries), &target);
    target.connect(0).order("SET new 1");
    println!("{} transfers are migrated, with {} copies", present.len(), link.log().matches("Copying about").count());
}

#[test]
fn a_redis_cluster_migrates_through_a_failover() {
    let options = ["--enable-debug-command", "yes", "--cluster-node-timeout", "1000"];
    let Some(started) = (0..6).map(|_| start(Make::Redis88, &options)).collect() else { return };
    let mut servers = join(started, &EVEN);
    let clients = Directory::of(Discovery::Nodes, &servers);
    migrate(&mut servers, &clients, Layout::OneSlot, |servers| {
        servers[0].kill();
        await_that("the replica leads", || servers[3].is_primary());
    });
}

#[test]
fn valkey_under_sentinels_migrates_through_a_failover() {
    let timeout = "sentinel down-after-milliseconds mymaster 1000";
    let start = |_| Hosts::watched(&[Make::Valkey; 2], &[Make::Valkey; 3], timeout);
    let Some(Hosts { mut servers, sentinels, .. }) = Make::Valkey.program().and_then(start) else { return };
    let clients = Directory::of(Discovery::Sentinels, &sentinels);
    migrate(&mut servers, &clients, Layout::Spread, |servers| {
        servers[0].kill();
        await_that("the Sentinels name the replica", || {
            sentinels.iter().all(|sentinel| sentinel.named_primary() == Some(servers[1].port()))
        });
    });
}
