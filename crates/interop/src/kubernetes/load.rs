//! A client that adds rising numbers to a few sets. With each write, it asks whether the set still has its last acknowledged number.
//! A request that got no answer may run at any later time, but it can neither hide a loss nor look like one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use quorate_client::Reply;

use super::lock;
use crate::await_data;
use crate::harness::crew::{Crew, Stop};
use crate::router::{Directory, Limits, Router, error_code, words};

const KEYS: usize = 24;
/// The pause between two writes. The control plane and the pods need the processors.
const WRITE_PAUSE: Duration = Duration::from_millis(40);
const LIMITS: Limits = Limits { connect: Duration::from_secs(1), reply: Duration::from_secs(3) };

#[derive(Debug, Default)]
pub struct Report {
    pub acknowledged: usize,
    /// A line for each key that lacked its last acknowledged number.
    pub lost: Vec<String>,
    /// The longest time in which a write found no server that took it.
    pub longest_wait: Duration,
    /// How often a write was repeated for each reason.
    pub errors: BTreeMap<String, usize>,
}

#[derive(Default)]
struct Shared {
    report: Mutex<Report>,
    /// The writer holds this during each attempt.
    turn: Mutex<()>,
    passwords: Mutex<Vec<String>>,
}

/// The client's thread. It ends with this value.
#[derive(Default)]
pub struct Load {
    shared: Arc<Shared>,
    crew: Crew,
}

impl Load {
    /// The names of its keys begin with `prefix`.
    pub(super) fn start(directory: Directory, prefix: String) -> Load {
        let mut load = Load::default();
        let shared = Arc::clone(&load.shared);
        lock(&shared.passwords).clone_from(&directory.login);
        load.crew.spawn(move |stop| write(&shared, directory, &prefix, &stop));
        load
    }

    /// Lets the client try this password when a server refuses the other one.
    pub fn add_password(&self, password: &str) {
        lock(&self.shared.passwords).push(password.to_owned());
    }

    /// Sends no write while the result lives.
    pub fn pause(&self) -> MutexGuard<'_, ()> {
        lock(&self.shared.turn)
    }

    /// Lets the client write each key once more, so that it notices each loss. Then it begins a new report.
    pub fn report(&self) -> Report {
        let count = || lock(&self.shared.report).acknowledged;
        let goal = count() + KEYS + 1;
        await_data("the client has written all keys", || count() >= goal);
        std::mem::take(&mut lock(&self.shared.report))
    }
}

fn write(shared: &Shared, mut directory: Directory, prefix: &str, stop: &Stop) {
    let mut router = Router::with(directory.clone().into(), LIMITS);
    let (mut acknowledged, mut index, mut number, mut waited) = ([0_u64; KEYS], 0, 0_u64, Duration::ZERO);
    while !stop.is_due() {
        std::thread::park_timeout(WRITE_PAUSE);
        let (_turn, begun, key) = (lock(&shared.turn), Instant::now(), format!("{prefix}:{index}"));
        number += 1;
        let requests = [format!("SADD {key} {number}"), format!("SISMEMBER {key} {}", acknowledged[index])].map(words);
        let replies = router.follow(key.as_bytes(), &requests);
        let mut report = lock(&shared.report);
        waited += begun.elapsed() + WRITE_PAUSE;
        report.longest_wait = report.longest_wait.max(waited);
        let error = match replies.as_deref() {
            Ok([Reply::Int(_), Reply::Int(is_there)]) => {
                if *is_there == 0 && acknowledged[index] > 0 {
                    report.lost.push(format!("{key} lacks {}", acknowledged[index]));
                }
                report.acknowledged += 1;
                (acknowledged[index], waited) = (number, Duration::ZERO);
                index = (index + 1) % KEYS;
                continue;
            }
            Ok(replies) => replies.iter().find_map(error_code).unwrap_or("another reply").to_owned(),
            Err(unanswered) => format!("{unanswered:?}"),
        };
        if error == "NOAUTH" {
            let mut passwords = lock(&shared.passwords);
            passwords.rotate_left(1);
            directory.login = passwords[..1].to_vec();
            router = Router::with(directory.clone().into(), LIMITS);
        }
        *report.errors.entry(error).or_default() += 1;
    }
}
