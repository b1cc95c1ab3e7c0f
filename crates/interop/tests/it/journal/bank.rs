//! Clients that transfer money between accounts, and the audit of a copy.
//!
//! Each transfer is one transaction that also appends itself to a list. So the lists say which transfers a copy has, and the
//! balances must follow from them. That is stricter than an unchanged sum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use quorate_client::Reply;
use quorate_interop::router::{Directory, Limits, Router, text, texts};
use quorate_interop::{Crew, Shared, TIMEOUT, await_that};
use quorate_stdx::Rng;

use super::now;

const BRANCHES: u64 = 4;
const ACCOUNTS: u64 = 6;
const CLIENTS: usize = 2;

/// Where the keys of a branch are.
#[derive(Clone, Copy)]
pub(super) enum Layout {
    Spread,
    /// Redis' clusters have no transactions over slots.
    OneSlot,
}

/// An acknowledged transfer, with its times in Unix milliseconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Transfer {
    pub(super) id: u64,
    pub(super) sent: i64,
    pub(super) acknowledged: i64,
}

#[derive(Default)]
pub(super) struct Bank {
    transfers: Shared<Vec<Transfer>>,
    clients: Crew,
}

impl Bank {
    pub(super) fn open(directory: &Directory, layout: Layout) -> Bank {
        let mut bank = Bank::default();
        for _ in 0..CLIENTS {
            let transfers = bank.transfers.clone();
            let mut router = router(directory);
            bank.clients.repeat(move |_| {
                let transfer = work(&mut router, layout);
                transfers.lock().extend(transfer);
                Duration::from_millis(2)
            });
        }
        bank
    }

    /// Waits for `more` acknowledged transfers.
    #[track_caller]
    pub(super) fn go_on(&self, more: u64) {
        let goal = self.transfers.lock().len() + more as usize;
        await_that("transfers go on", || self.transfers.lock().len() >= goal);
    }

    pub(super) fn close(mut self) -> Vec<Transfer> {
        self.clients.finish();
        self.transfers.get()
    }
}

impl Drop for Bank {
    /// No transfer may come later, and a client that has panicked fails the test.
    fn drop(&mut self) {
        self.clients.finish();
    }
}

pub(super) fn router(directory: &Directory) -> Router {
    Router::with(directory.clone().into(), Limits::of(TIMEOUT))
}

fn key(layout: Layout, branch: u64, name: impl std::fmt::Display) -> String {
    match layout {
        Layout::Spread => format!("{branch}:{name}"),
        Layout::OneSlot => format!("{{{branch}}}:{name}"),
    }
}

fn send(router: &mut Router, key: &str, requests: &str) -> Option<Reply> {
    let requests = requests.split("; ").map(|request| request.split(' ').map(str::to_owned).collect());
    router.follow(key.as_bytes(), &Vec::from_iter(requests)).ok()?.pop()
}

/// The branch, the two accounts and the amount.
fn terms(id: u64) -> [u64; 4] {
    let mut rng = Rng::new(id);
    [BRANCHES, ACCOUNTS, ACCOUNTS, 1000].map(|bound| rng.below(bound))
}

/// The text of a transfer in its list, and so in a file of writes.
pub(super) fn entry(id: u64) -> String {
    format!("transfer-{id}.")
}

/// Makes a transfer, and one write to a counter, a queue or a key that expires.
fn work(router: &mut Router, layout: Layout) -> Option<Transfer> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let id = NEXT.fetch_add(1, Relaxed);
    let [branch, from, to, amount] = terms(id);
    let (other, request) = match id % 5 {
        0 => (key(layout, branch, "counter"), "INCR KEY".to_owned()),
        1 | 2 => (key(layout, branch, "queue"), format!("RPUSH KEY {id}")),
        3 => (key(layout, branch, "queue"), "LPOP KEY".to_owned()),
        _ => (key(layout, branch, format!("session:{to}")), format!("SET KEY {id} PX {}", 1 + amount / 4)),
    };
    send(router, &other, &request.replace("KEY", &other));
    let from = key(layout, branch, from);
    let to = key(layout, branch, to);
    let list = key(layout, branch, "list");
    let requests = format!("MULTI; DECRBY {from} {amount}; INCRBY {to} {amount}; RPUSH {list} {}; EXEC", entry(id));
    let sent = now();
    matches!(send(router, &list, &requests)?, Reply::Array(_)).then(|| Transfer { id, sent, acknowledged: now() })
}

/// The transfers that a deployment has. It must have each once and whole, and take no writes meanwhile.
#[track_caller]
pub(super) fn audit(directory: &Directory, layout: Layout) -> BTreeSet<u64> {
    let mut router = router(directory);
    let mut ids = BTreeSet::new();
    for branch in 0..BRANCHES {
        let list = key(layout, branch, "list");
        let mut balances = BTreeMap::<u64, i64>::new();
        for line in texts(send(&mut router, &list, &format!("LRANGE {list} 0 -1")).unwrap()) {
            let id = line.trim_matches(|letter: char| !letter.is_ascii_digit()).parse().unwrap();
            assert!(ids.insert(id), "transfer {id} is applied twice");
            let [_, from, to, amount] = terms(id);
            *balances.entry(from).or_default() -= amount as i64;
            *balances.entry(to).or_default() += amount as i64;
        }
        for account in 0..ACCOUNTS {
            let name = key(layout, branch, account);
            let balance = text(send(&mut router, &name, &format!("GET {name}")).unwrap());
            let balance = balance.map_or(0, |balance| balance.parse().unwrap());
            assert_eq!(balance, balances.remove(&account).unwrap_or(0), "{name} has a part of a transfer");
        }
    }
    ids
}

/// Fails if `present` lacks one of these transfers.
#[track_caller]
pub(super) fn require<'t>(present: &BTreeSet<u64>, transfers: impl IntoIterator<Item = &'t Transfer>, what: &str) {
    let lost = Vec::from_iter(transfers.into_iter().filter(|transfer| !present.contains(&transfer.id)));
    assert!(lost.is_empty(), "{what} lacks {} acknowledged transfers, first {:?}", lost.len(), lost[0]);
}
