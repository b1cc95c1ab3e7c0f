//! Migrations from Redis and Valkey with `quorate link serve --from`: under load and with a failover in the middle, their first and
//! last steps, and the one-time copy of a source that forbids PSYNC. A command that is given a server also asks its Sentinels.

use std::net::SocketAddr;

use quorate_interop::Make::{Ours, Redis};
use quorate_interop::certificates::Authority;
use quorate_interop::cluster::EVEN;
use quorate_interop::fake::{self, EMPTY_SNAPSHOT};
use quorate_interop::router::{Directory, Discovery};
use quorate_interop::{Hosts, Make, Ran, Server, Talk, await_that, free_port, shown, tool};

use super::bank::{Bank, Layout, audit, require, router};
use super::site::{self, await_equal};
use super::tools::Tools;
use super::{now, size};
use crate::cluster::load_function;
use crate::tls::deployments::form;

/// Changes that the source doesn't replicate, each with its reversal and the words in which `verify` reports it.
const PLANTS: [(&str, &str, &str); 4] = [
    ("'SET', KEYS[1], 'other'", "'SET', KEYS[1], 'value'", "has another value"),
    ("'EXPIRE', KEYS[1], 9999", "'PERSIST', KEYS[1]", "has another value or expiry"),
    ("'DEL', KEYS[1]", "'SET', KEYS[1], 'value'", "is not at the source"),
    ("'COPY', KEYS[1], '{planted}2'", "'DEL', '{planted}2'", "is missing"),
];

/// A link that copies from old servers.
struct Migration {
    link: Server,
    address: String,
    tools: Tools,
}

impl Migration {
    /// Waits until the first copy is complete.
    fn start(from: SocketAddr, to: SocketAddr) -> Migration {
        let migration = Migration::launch(from, to);
        migration.await_health();
        migration
    }

    fn launch(from: SocketAddr, to: SocketAddr) -> Migration {
        let tools = Tools::new();
        let address = format!("127.0.0.1:{}", free_port());
        let link = tools.start(&format!("link serve {to} --dir link --listen {address} --from {from}"));
        Migration { link, address, tools }
    }

    fn run(&self, order: &str) -> Ran {
        self.tools.run(&format!("link {order} {}", self.address))
    }

    #[track_caller]
    fn await_health(&self) {
        await_that("the link follows", || self.run("status").is_ok());
    }

    #[track_caller]
    fn order(&self, order: &str) -> String {
        self.tools.must(&format!("link {order} {}", self.address))
    }

    fn await_problem(&self, words: &str) {
        await_that(words, || self.run("status").said().contains(words));
    }
}

/// The operator's five commands are `migrate check`, and `link serve`, `verify`, `switch` and `end`.
fn migrate(servers: &mut Hosts, clients: &Directory, layout: Layout, await_successor: impl FnOnce(&Hosts)) {
    let target = site::start(2, 0);
    let from = clients.seeds[0];
    let mut router = router(clients);
    let mut ask =
        |words: &[&str]| shown(&router.call(b"planted", &Vec::from_iter(words.iter().map(|it| it.as_bytes()))));
    assert_eq!(ask(&["SET", "planted", "value"]), "OK");
    let bank = Bank::open(clients, layout);
    bank.go_on(size(20, 500));
    tool(&format!("migrate check {from} --link")).must();
    let mut migration = Migration::start(from, target.plain_address(0));
    bank.go_on(size(20, 500));
    servers.kill(0);
    await_successor(servers);
    bank.go_on(size(20, 500));
    println!("{}", migration.order("verify"));

    for (change, reversal, words) in PLANTS {
        let script = |call| format!("redis.set_repl(redis.REPL_NONE) redis.call({call}) return 1");
        assert_eq!(ask(&["EVAL", &script(change), "1", "planted"]), "1");
        let found = migration.run("verify");
        let is_named = ["differences: 1\n", "planted", words].iter().all(|part| found.said().contains(part));
        assert!(!found.is_ok() && is_named, "{found}");
        assert_eq!(ask(&["EVAL", &script(reversal), "1", "planted"]), "1");
    }

    // A failover of Redis may lose acknowledged writes, so the source says which ones count.
    let transfers = bank.close();
    let kept = audit(clients, layout);
    migration.order("switch");
    migration.order("end");
    assert!(migration.link.await_end());
    let present = audit(&site::directory(&target), layout);
    require(&present, transfers.iter().filter(|transfer| kept.contains(&transfer.id)), "the target");
    await_equal(servers, &target);
    target.connect(0).order("SET new 1");
    let copies = migration.link.log().matches("Copying about").count();
    println!("{} transfers are migrated, with {copies} copies", present.len());
}

#[test]
fn a_redis_cluster_migrates_through_a_failover() {
    let options = ["--enable-debug-command", "yes", "--cluster-node-timeout", "1000"];
    let Some(mut servers) = Hosts::mixed(&[Make::Redis88; 6], &EVEN, &options) else { return };
    let clients = Directory::of(Discovery::Nodes, &servers);
    migrate(&mut servers, &clients, Layout::OneSlot, |servers| servers[3].await_info("role", "master"));
}

#[test]
fn valkey_under_sentinels_migrates_through_a_failover() {
    let timeout = "sentinel down-after-milliseconds mymaster 1000";
    let Some(mut hosts) = Hosts::watched(&[Make::Valkey; 2], &[Make::Valkey; 3], timeout) else { return };
    let clients = Directory::of(Discovery::Sentinels, &hosts.sentinels);
    migrate(&mut hosts, &clients, Layout::Spread, |hosts| assert_eq!(hosts.await_successor(hosts[0].port()), 1));
}

fn old_and_new() -> [Server; 2] {
    let servers = [(); 2].map(|()| Server::start(&["--repl-diskless-sync-delay", "0"]));
    servers[0].order("SET a 1");
    servers
}

#[test]
fn an_opened_target_has_the_last_write_and_stays_open_with_an_older_snapshot() {
    let [old, mut new] = old_and_new();
    let migration = Migration::start(old.address(), new.address());
    new.order("SAVE");
    old.order("SET last 1");
    assert!(migration.order("end --open").contains("has all writes before"));
    assert_eq!(new.ask("GET last"), "1");
    new.restart();
    await_that("the snapshot is loaded", || new.ask("GET a") == "1");
    new.order("SET b 1");
    assert_eq!(new.info("journal0"), "");
}

#[test]
fn a_migration_reports_a_late_copy_and_a_late_function() {
    let [mut old, new] = old_and_new();
    let mut migration = Migration::start(old.address(), new.address());
    migration.order("switch --to");
    migration.link.kill();
    old.restart();
    migration.link.spawn();
    migration.await_problem("may have taken writes");
    load_function(&mut old.connect(), "late", 7);
    migration.await_problem("servers have taken writes");
    migration.order("end");
    for file in migration.tools.files("link/set-aside") {
        migration.tools.must(&format!("set-aside replay {} {}", file.display(), new.address()));
    }
    assert_eq!(new.ask("FCALL late 0; GET a"), "7; 1");
}

#[test]
fn the_check_before_a_migration_also_judges_the_target() {
    let tools = Tools::new();
    let old = Server::start(&[]);
    let new = Server::start(&["--databases", "2"]);
    let check = format!("migrate check {} --target {}", old.address(), new.address());
    assert!(tools.must(&check).contains("target: databases is"));
    assert_eq!(old.ask("SELECT 5; SETRANGE large 29999999 x"), "OK; 30000000");
    new.order("SET used 1; CONFIG SET maxmemory 25mb");
    let ran = tools.run(&check);
    for words in ["too little memory", "must be empty", "too few databases"] {
        assert!(!ran.is_ok() && ran.said().contains(words), "{words}: {ran}");
    }
}

#[test]
fn a_replica_of_redis_6_prolongs_no_expiry_when_it_restarts() {
    let mut answer = format!("+FULLRESYNC {} 0\r\n${}\r\n", "a".repeat(40), EMPTY_SNAPSHOT.len()).into_bytes();
    answer.extend_from_slice(EMPTY_SNAPSHOT);
    let (permit, permits) = std::sync::mpsc::channel();
    let permits = std::sync::Mutex::new(permits);
    let primary = fake::primary(move |words, caller| {
        if words[0] == "PSYNC" {
            caller.send(&answer);
            if permits.lock().unwrap().recv().is_ok() {
                caller.send(b"*4\r\n$5\r\nSETEX\r\n$5\r\nlease\r\n$3\r\n999\r\n$1\r\n1\r\n");
            }
        }
    });
    let mut replica = Server::start(&["--appendonly", "yes"]);
    replica.order(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    replica.await_link();
    replica.await_info("aof_rewrite_scheduled", "0");
    replica.await_info("aof_rewrite_in_progress", "0");
    permit.send(()).unwrap();
    await_that("the write is in the file", || {
        let mut files = replica.directory().join("appendonlydir").read_dir().unwrap().flatten();
        files.any(|file| String::from_utf8_lossy(&std::fs::read(file.path()).unwrap_or_default()).contains("lease"))
    });
    let latest_start = now() + 1000;
    await_that("a replay would prolong it", || now() > latest_start);
    replica.await_info("aof_rewrite_in_progress", "0");
    replica.restart();
    await_that("the file is loaded", || replica.ask("EXISTS lease") == "1");
    assert!(replica.ask("PEXPIRETIME lease").parse::<i64>().unwrap() <= latest_start + 999_000);
}

#[test]
fn a_migration_keeps_its_target_and_tells_a_late_deletion_from_an_expiry() {
    let Some(old) = Server::of(Make::Redis88, &["--repl-diskless-sync-delay", "0"]) else { return };
    let [new, other] = [(); 2].map(|()| Server::start(&[]));
    old.order("MSET a 1 b 2");
    let mut migration = Migration::start(old.address(), new.address());
    migration.link.kill();
    Migration::launch(other.address(), new.address()).await_problem("has not written");

    migration.link.spawn();
    migration.await_health();
    old.order("SET brief 1 PX 1500");
    migration.order("switch --to");
    assert_eq!(new.ask("MGET a b"), "[1 2]");
    old.await_info("expired_keys", "1");
    assert!(!migration.run("status").said().contains("taken writes"));
    assert_eq!(old.ask("DEL a"), "1");
    migration.await_problem("taken writes");
    assert!(migration.order("end").contains("deleted-or-expired"));
}

#[test]
fn a_migration_sets_late_writes_aside_also_after_a_break() {
    let Some(mut old) = Server::of(Make::Redis88, &["--repl-diskless-sync-delay", "0", "--save", ""]) else { return };
    let new = Server::start(&[]);
    old.order("SET a 1");
    let migration = Migration::start(old.address(), new.address());
    migration.order("switch --to");
    old.restart();
    old.order("SET late 1");
    await_that("the link follows the old server", || old.info("slave0").contains("state=online"));
    assert!(migration.order("end").contains("Later changes at the old servers"));
    assert_eq!(new.ask("MGET a late"), "[1 nil]");
}

#[test]
fn a_switch_in_the_middle_of_a_failover_has_the_last_write_of_the_new_primary() {
    let Some(Hosts { servers, sentinels, .. }) = &Hosts::watched(&[Redis; 3], &[Redis], "") else { return };
    // This replica never turns to the new primary, so the failover doesn't end.
    servers[2].ask("CONFIG SET replica-priority 0; ACL SETUSER default -slaveof -replicaof");
    sentinels[0].order("SENTINEL SET mymaster failover-timeout 600000");
    let target = Server::start(&[]);
    let migration = Migration::start(sentinels[0].address(), target.address());
    assert!(migration.link.log().contains("SENTINEL RESET"));
    await_that("the Sentinel knows it", || sentinels[0].ask("SENTINEL REPLICAS mymaster").contains("priority 0"));
    await_that("the failover begins", || sentinels[0].ask("SENTINEL FAILOVER mymaster") == "OK");
    await_that("clients turn", || sentinels[0].named_primary() == Some(servers[1].port()));
    servers[1].order("SET order paid");
    await_that("the switch succeeds", || migration.run("switch --to").is_ok());
    assert_eq!(target.ask("GET order"), "paid");
}

#[test]
fn no_earlier_answer_of_a_sentinel_is_enough_for_a_switch() {
    let Hosts { sentinels, .. } = &Hosts::watched(&[Ours; 2], &[Ours], "").unwrap();
    let target = Server::start(&[]);
    let migration = Migration::start(sentinels[0].address(), target.address());
    sentinels[0].signal("-STOP");
    let switch = migration.run("switch --to");
    // The Sentinel's last answer may expire before the switch asks for a new one.
    let reason =
        if switch.said().contains("no primary answers") { "nothing was changed" } else { "no Sentinel confirms" };
    switch.require(1, reason);
    sentinels[0].signal("-CONT");
}

/// The rights that docs/migrate.md lists.
const READER: &str = "ACL SETUSER reader on >secret ~* +info +select +scan +dump +pttl +cluster|nodes";

/// Hosted services forbid PSYNC.
#[test]
fn a_source_without_psync_leaves_the_target_open_and_is_copied_as_advised() {
    let target = &Hosts::form(1, 0, &[])[0];
    let user = ["--user", "default", "on", "nopass", "~*", "+@all", "-psync", "-migrate"];
    let denied = Server::each(&[Make::Ours, Make::Redis], &user);
    let hidden = Server::each(&[Make::Redis], &["--rename-command", "PSYNC", "hidden"]);
    for source in denied.chain(hidden) {
        source.order("SET kept 1");
        let [old, new] = [&source, target].map(|server| server.address().to_string());
        let serve = format!("link serve {new} --from {old} --listen 127.0.0.1:{} --dir link", free_port());
        for ran in [Tools::new().run(&serve), tool(&format!("migrate check {old} --link"))] {
            let said = ran.said();
            assert!(!ran.is_ok() && said.contains("PSYNC"), "{ran}");
            let advice = said[said.find("cluster import").expect(&said)..].lines().next().unwrap();
            tool(&format!("{} --yes", advice.replace("NEW", &new).replace("OLD", &old))).require(0, "1 keys copied");
            assert_eq!(target.ask("GETDEL kept"), "1");
        }
        assert_eq!(source.figure("sync_full"), 0);
    }
}

#[test]
fn a_cluster_is_copied_with_tls_and_a_user_that_only_reads() {
    let authority = Authority::with_both();
    let (old, tls_ports): (Vec<_>, Vec<_>) =
        form(&authority, &[Make::Ours; 2], &["0 8191", "8192 16383"]).into_iter().unzip();
    for (node, tag) in old.iter().zip(["{b}", "{a}"]) {
        node.order(READER);
        node.connect().fill(100, (0..250).map(|number| format!("SET {tag}{number} {number} EX 9000")));
    }
    let new = &Hosts::form(1, 0, &[])[0];
    let flags = authority.flags().replace("--", "--from-");
    let from = format!("--from rediss://reader:secret@127.0.0.1:{} {flags}", tls_ports[0]);
    let import = |options: &str| tool(&format!("cluster import {} {from} {options}", new.address()));

    import("--yes").require_refusal("add --copy");
    import("--yes --copy").require(0, "500 keys copied");
    assert_eq!(new.ask("DBSIZE; GET {a}7; GET {b}8; PERSIST {a}7"), "500; 7; 8; 1");
    assert_eq!(old.iter().map(Server::key_count).sum::<usize>(), 500);

    old[1].open_slot(16383, &old[0]);
    import("--yes --copy --replace").require_refusal("changing their owner");
    tool(&format!("cluster import {0} --from {0} --yes --copy --replace", new.address()))
        .require_refusal("same cluster");
}
