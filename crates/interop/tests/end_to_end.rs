//! Takes real processes of Quorate through a failover, a backup and a restore, with the commands of the manual.
//!
//! `cargo test` runs these tests, so they need no root and no other program. All other tests of the binary are in `it/`.
//! On a busy machine, a request may reach its wait limit, and a primary may be replaced. The clients then repeat their requests.

use std::process::Stdio;

use quorate_interop::{Hosts, Process, Talk as _, await_result, await_that, connect, free_port, quorate};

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
    fn ask(&self, requests: &str) -> String {
        await_result("the store answers", || connect(self.port).ask(requests), |replies| !is_unanswered(replies))
    }

    /// Returns when all writes are acknowledged.
    fn write(&self, round: &str) {
        assert_eq!(self.ask(&for_keys(|number| format!("SET {round}:{number} {number}"))), ["OK"; KEYS].join("; "));
    }

    /// Checks that the store has the keys of these rounds, and no others.
    #[track_caller]
    fn require(&self, rounds: &[&str]) {
        for round in rounds {
            let values = self.ask(&for_keys(|number| format!("GET {round}:{number}")));
            assert_eq!(values, for_keys(|number| number.to_string()), "{round}");
        }
        assert_eq!(self.ask("DBSIZE"), (rounds.len() * KEYS).to_string());
    }

    /// Flushes once, because a restore undoes only the last flush.
    fn flush(&self) {
        await_that("the store is empty", || {
            let reply = connect(self.port).ask("FLUSHALL");
            assert!(reply == "OK" || is_unanswered(&reply), "{reply}");
            self.ask("DBSIZE") == "0"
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

/// A request or a reply for each key of a round.
fn for_keys(text: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..KEYS).map(text)).join("; ")
}

fn is_unanswered(reply: &str) -> bool {
    ["LOADING", "UNCOMMITTED", "NOREPLICAS", "closed"].iter().any(|word| reply.contains(word))
}

#[test]
fn acknowledged_writes_survive_the_primary_and_their_backup_undoes_a_flush_in_a_new_store() {
    let store = Store::up();
    store.write("copied");
    let mut run = quorate(&format!("backup run {} archive --dir spool --upload-every 200ms", store.address()));
    let mut backup = Process::start(run.current_dir(store.local.place()).stdout(Stdio::null()));
    store.await_backup();
    store.write("streamed");
    store.local.must("chaos kill primary");
    store.require(&["copied", "streamed"]);
    store.write("after-failover");
    store.require(&["copied", "streamed", "after-failover"]);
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
