//! Takes real processes of Quorate through a failover, a backup and a restore, with the commands of the manual.
//!
//! `cargo test` runs these tests, so they need no root and no other program. All other tests of the binary are in `it/`.
//! On a busy machine, a request may reach its wait limit, and a primary may be replaced. The clients then repeat their requests.

use std::process::Stdio;

use quorate_interop::{Hosts, Process, Talk as _, await_that, connect, free_port, quorate};

/// Keys in each round of writes.
const KEYS: usize = 200;

/// Three nodes with the settings for production.
struct Store {
    local: Hosts,
    /// The one address that clients know.
    port: u16,
}

impl Store {
    fn up() -> Store {
        let port = free_port();
        Store { local: Hosts::up(&format!("--plain-port {port}")), port }
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// The replies to requests that may run twice.
    fn ask(&self, requests: impl IntoIterator<Item = String>) -> Vec<String> {
        let mut client = connect(self.port);
        let mut replies = Vec::new();
        for request in requests {
            await_that("the store answers", || {
                let reply = client.ask(&request);
                if is_unanswered(&reply) {
                    client = connect(self.port);
                    return false;
                }
                replies.push(reply);
                true
            });
        }
        replies
    }

    /// Returns when all writes are acknowledged.
    fn write(&self, round: &str) {
        assert_eq!(self.ask((0..KEYS).map(|number| format!("SET {round}:{number} {number}"))), ["OK"; KEYS]);
    }

    /// Checks that the store has the keys of these rounds, and no others.
    #[track_caller]
    fn require(&self, rounds: &[&str]) {
        for round in rounds {
            let values = self.ask((0..KEYS).map(|number| format!("GET {round}:{number}")));
            assert_eq!(values, Vec::from_iter((0..KEYS).map(|number| number.to_string())), "{round}");
        }
        assert_eq!(self.ask(["DBSIZE".to_owned()]), [(rounds.len() * KEYS).to_string()]);
    }

    /// Flushes once, because a restore undoes only the last flush.
    fn flush(&self) {
        await_that("the store is empty", || {
            let reply = connect(self.port).ask("FLUSHALL");
            assert!(reply == "OK" || is_unanswered(&reply), "{reply}");
            self.ask(["DBSIZE".to_owned()]) == ["0"]
        });
    }

    /// Waits until the backup in the directory `archive` can restore the present.
    fn await_backup(&self) {
        let now = jiff::Timestamp::now().as_millisecond();
        await_that("the backup is up to date", || {
            let list = self.local.tool("backup list archive --json").json();
            let newest = list["ranges"].as_array().and_then(|ranges| ranges.last()?["to_ms"].as_i64());
            newest.is_some_and(|newest| newest > now)
        });
    }
}

fn is_unanswered(reply: &str) -> bool {
    ["LOADING", "UNCOMMITTED", "NOREPLICAS", "closed"].iter().any(|word| reply.contains(word))
}

#[test]
fn acknowledged_writes_survive_the_primary() {
    let store = Store::up();
    store.write("before");
    store.local.must("chaos kill primary");
    store.require(&["before"]);
    store.write("after");
    store.require(&["before", "after"]);
}

#[test]
fn a_backup_follows_a_failover_and_undoes_a_flush_in_a_new_store() {
    let store = Store::up();
    store.write("copied");
    let mut run = quorate(&format!("backup run {} archive --dir spool --upload-every 200ms", store.address()));
    let mut backup = Process::start(run.current_dir(store.local.place()).stdout(Stdio::null()));
    store.await_backup();
    store.write("streamed");
    store.local.must("chaos kill primary");
    store.write("after-failover");
    store.await_backup();
    store.flush();
    store.await_backup();
    backup.signal("-TERM");
    assert_eq!(backup.await_end(), Some(0));
    store.local.must("backup check archive");

    let target = Store::up();
    store.local.must(&format!("backup restore archive {} --before-flush", target.address()));
    target.require(&["copied", "streamed", "after-failover"]);
}
