//! The first and the last steps of a migration, and the restarts around them.

use quorate_interop::fake::{self, EMPTY_SNAPSHOT};
use quorate_interop::{Server, Talk as _, await_that};

use super::now;
use super::tools::{Service, Tools};

pub(super) const LIBRARY: &str = "#!lua name=late\nredis.register_function('late', function() return 7 end)";

struct Migration {
    link: Service,
    address: String,
    old: Server,
    new: Server,
    tools: Tools,
}

impl Migration {
    fn start() -> Migration {
        let tools = Tools::new();
        let [old, new] = [(); 2].map(|()| Server::start(&["--repl-diskless-sync-delay", "0"]));
        old.order("SET a 1");
        let (link, address) = tools.start_migration(&old, &new);
        Migration { link, address, old, new, tools }
    }

    fn order(&self, order: &str) -> String {
        self.tools.must(&format!("link {order} {}", self.address))
    }

    fn await_problem(&self, words: &str) {
        await_that(words, || self.tools.run(&format!("link status {}", self.address)).said().contains(words));
    }
}

#[test]
fn an_opened_target_has_the_last_write_and_stays_open_with_an_older_snapshot() {
    let mut migration = Migration::start();
    migration.new.order("SAVE");
    migration.old.order("SET last 1");
    assert!(migration.order("end --open").contains("has all writes before"));
    assert_eq!(migration.new.ask("GET last"), "1");
    migration.new.restart();
    await_that("the snapshot is loaded", || migration.new.ask("GET a") == "1");
    migration.new.order("SET b 1");
    assert_eq!(migration.new.info("journal0"), "");
}

#[test]
fn a_migration_reports_a_late_copy_and_a_late_function() {
    let mut migration = Migration::start();
    migration.order("switch --to");
    migration.link.kill();
    migration.old.restart();
    migration.link.restart();
    migration.await_problem("may have taken writes");
    assert_eq!(migration.old.connect().ask_words(&["FUNCTION", "LOAD", LIBRARY]), "late");
    migration.await_problem("servers have taken writes");
    migration.order("end");
    for file in migration.tools.files("link/set-aside") {
        migration.tools.must(&format!("set-aside replay {} {}", file.display(), migration.new.address()));
    }
    assert_eq!(migration.new.ask("FCALL late 0; GET a"), "7; 1");
}

#[test]
fn the_check_before_a_migration_also_judges_the_target() {
    let tools = Tools::new();
    let old = Server::start(&[]);
    let new = Server::start(&["--databases", "2"]);
    let check = format!("migrate check {} --target {}", old.address(), new.address());
    assert!(tools.must(&check).contains("target: databases is"));
    assert_eq!(old.ask("SELECT 5; SETRANGE large 29999999 x"), "OK; 30000000");
    new.order("SET used 1");
    new.order("CONFIG SET maxmemory 25mb");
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
