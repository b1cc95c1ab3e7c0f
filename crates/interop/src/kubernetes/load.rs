//! A client that adds rising numbers to a few sets. With each write, it asks whether the set still has its last acknowledged number.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::RwLockWriteGuard;
use std::time::{Duration, Instant};

use quorate_client::Reply;

use crate::harness::writer::{Ledger, Notice, Writer, outage};
use crate::router::{Directory, Limits, Router};
use crate::traffic::Crew;
use crate::{Shared, await_data};

const KEYS: usize = 24;
/// The pause between two writes. The control plane and the pods need the processors.
const WRITE_PAUSE: Duration = Duration::from_millis(40);
const LIMITS: Limits = Limits { connect: Duration::from_secs(1), reply: Duration::from_secs(3) };

#[derive(Debug)]
pub struct Report {
    pub acknowledged: usize,
    /// How often a key lacked its last acknowledged number.
    pub lost: usize,
    /// The longest time between two writes, also during [`Load::pause`].
    pub longest_wait: Duration,
    /// How often a write was repeated for each reason.
    pub errors: BTreeMap<Notice, usize>,
}

/// The client's thread. It ends with this value.
pub struct Load {
    crew: Crew,
    ledger: Shared<Ledger>,
    passwords: Shared<Vec<String>>,
    /// The beginning of the next report.
    since: Cell<Instant>,
}

impl Load {
    /// The names of its keys begin with `prefix`.
    pub(super) fn start(directory: Directory, prefix: String) -> Load {
        let passwords = Shared::from(directory.login.clone());
        let since = Instant::now().into();
        let mut load = Load { crew: Crew::default(), ledger: Shared::default(), passwords: passwords.clone(), since };
        let router = move |login: &[String]| {
            Router::with(Directory { login: login.to_vec(), ..directory.clone() }.into(), LIMITS)
        };
        let mut writer = Writer { router: router(&passwords.lock()), ledger: load.ledger.clone(), insists: true };
        let mut acknowledged = [0; KEYS];
        let mut index = 0;
        load.crew.repeat(move |traffic| {
            let key = format!("{prefix}:{index}");
            let last = acknowledged[index];
            let requests = |number| vec![format!("SADD {key} {number}"), format!("SISMEMBER {key} {last}")];
            if let Some((number, is_there)) = writer.store(&key, requests) {
                if is_there != Reply::Int(1) && last > 0 {
                    println!("{key} lacks {last}");
                    writer.notice(Notice::StaleRead);
                }
                acknowledged[index] = number;
                index = (index + 1) % KEYS;
                traffic.step();
            } else if matches!(&writer.ledger.lock().last_notice, Some(Notice::Error(text)) if text.starts_with("NOAUTH")) {
                passwords.lock().rotate_left(1);
                writer.router = router(&passwords.lock()[..1]);
            }
            WRITE_PAUSE
        });
        load
    }

    /// Lets the client try this password when a server refuses the other one.
    pub fn add_password(&self, password: &str) {
        self.passwords.lock().push(password.to_owned());
    }

    /// Sends no write while the result lives.
    pub fn pause(&self) -> RwLockWriteGuard<'_, ()> {
        self.crew.gate.write().expect("a panic in a pause ends the run")
    }

    /// Lets the client write each key once more, so that it notices each loss. Then it begins a new report.
    pub fn report(&self) -> Report {
        self.crew.begin_round();
        await_data("the client has written all keys", || self.crew.laggard(KEYS).is_none());
        let mut ledger = self.ledger.lock();
        let since = self.since.replace(Instant::now());
        Report {
            acknowledged: ledger.writes.iter().filter(|write| write.at > since).count(),
            lost: ledger.notices.remove(&Notice::StaleRead).unwrap_or(0),
            longest_wait: outage(&ledger.writes, since),
            errors: std::mem::take(&mut ledger.notices),
        }
    }
}
