//! The clients. Each runs random transactions on a few lists until it is told to stop.
//!
//! As in Jepsen's test of Redis, a transaction appends to lists (RPUSH) and reads them (LRANGE). The elements of a list
//! are consecutive numbers. A list that has been used enough is replaced by a new one, because each read costs its
//! length. After the run, every list is read once more, so that no lost append goes unnoticed.

use std::time::{Duration, Instant};

use quorate_stdx::Rng;

use super::history::{Outcome, Step, Transaction};
use super::link::Link;
use super::transfer::{Audits, Mistake, Transfer};
use super::{Options, PLAIN_PORT};
use crate::Shared;
use crate::harness::deployment::Deployment;
use crate::router::Directory;
use crate::traffic::Crew;

/// The hash tags. In a cluster, each belongs to another shard, and a transaction uses only lists with the same tag,
/// unless it goes to a client port.
const TAGS: [char; 3] = ['a', 'b', 'c'];
/// Lists of a tag that are in use at the same time.
const LISTS: usize = 3;
/// Appends to a list before it is replaced.
const LONGEST: u32 = 50;
/// Clients on the host on which no server runs. Each host of a server has one client more, which stays with that server
/// in a partition.
const ELSEWHERE: usize = 5;
/// Requests of a pipeline on a client port. Each goes to another shard than the one before it.
const PIPELINE: usize = 8;
/// Added to a client's number for each further request of a pipeline, because a client has one open request in a history.
const LANE: u32 = 100;
/// Attempts to read a list after the run.
const ATTEMPTS: usize = 30;

/// The key of a list in the servers.
pub(super) fn name_of(key: u32) -> String {
    format!("{{{}}}:{key}", TAGS[key as usize % TAGS.len()])
}

/// The lists in use: their keys, and the last elements that were given to clients.
#[derive(Clone)]
struct Lists(Shared<Vec<(u32, u32)>>);

impl Lists {
    fn new() -> Lists {
        Lists(Vec::from_iter((0..(TAGS.len() * LISTS) as u32).map(|key| (key, 0))).into())
    }

    /// Draws a step for a list with this tag.
    fn step(&self, tag: usize, rng: &mut Rng) -> Step {
        let mut lists = self.0.lock();
        let count = lists.len() as u32;
        let (key, last) = &mut lists[tag + TAGS.len() * rng.below(LISTS as u64) as usize];
        if rng.below(2) == 0 {
            return Step::Read { key: *key, list: Vec::new() };
        }
        *last += 1;
        let step = Step::Append { key: *key, element: *last };
        if *last == LONGEST {
            *key += count;
            *last = 0;
        }
        step
    }

    /// The number of keys that were used so far.
    fn keys(&self) -> u32 {
        self.0.lock().iter().map(|(key, _)| key + 1).max().unwrap_or(0)
    }
}

/// What a client needs to run transactions and to record them.
struct Player {
    client: u32,
    links: Vec<Link>,
    begun: Instant,
    /// The last time that was recorded, in nanoseconds.
    last: u64,
    history: Shared<Vec<Transaction>>,
    audits: Shared<Audits>,
}

impl Player {
    /// Nanoseconds since the start of the run. Each call returns a later time.
    fn now(&mut self) -> u64 {
        self.last = (self.last + 1).max(self.begun.elapsed().as_nanos() as u64);
        self.last
    }

    fn perform(&mut self, tag: usize, mut steps: Vec<Step>, transfer: Option<Transfer>) -> Outcome {
        let called = self.now();
        let outcome = self.links[tag].perform(&mut steps, transfer);
        let returned = self.now();
        if let Some(transfer) = transfer {
            self.audits.lock().transfers[usize::from(transfer.is_script)] += usize::from(outcome == Outcome::Ok);
            self.links[tag].audit(&self.audits);
        }
        self.history.lock().push(Transaction { client: self.client, called, returned, outcome, steps });
        outcome
    }

    fn pipeline(&mut self, mut steps: Vec<Step>) {
        let called = self.now();
        let outcomes = self.links[0].pipeline(&mut steps);
        let returned = self.now();
        for ((step, outcome), client) in steps.into_iter().zip(outcomes).zip((self.client..).step_by(LANE as usize)) {
            self.history.lock().push(Transaction { client, called, returned, outcome, steps: vec![step] });
        }
    }

    /// Runs a random transaction. If transactions span shards, a pipeline may come first.
    fn take_turn(&mut self, lists: &Lists, spans: bool, rng: &mut Rng) {
        let tag = rng.below(TAGS.len() as u64) as usize;
        if spans && rng.below(10) == 0 {
            self.pipeline((tag..tag + PIPELINE).map(|at| lists.step(at % TAGS.len(), rng)).collect());
        }
        // Half of the transactions are single commands.
        let count = if rng.below(2) == 0 { 1 } else { 2 + rng.below(3) };
        let transfer = (spans && count > 1 && rng.below(2) == 0).then(|| Transfer::draw(rng));
        let step = |_| lists.step(if spans { rng.below(TAGS.len() as u64) as usize } else { tag }, rng);
        self.perform(tag, (0..count).map(step).collect(), transfer);
    }

    fn read_all(&mut self, keys: u32) -> Result<(), String> {
        for key in 0..keys {
            let is_read = (0..ATTEMPTS).any(|attempt| {
                if attempt > 0 {
                    std::thread::sleep(Duration::from_millis(20));
                }
                self.perform(key as usize % TAGS.len(), vec![Step::Read { key, list: Vec::new() }], None) == Outcome::Ok
            });
            if !is_read {
                return Err(format!("no server returns the list {} after the run", name_of(key)));
            }
        }
        Ok(())
    }
}

/// The client ports of all servers, beginning with the server of this number.
fn plain_ports(deployment: &Deployment, first: usize) -> Shared<Directory> {
    let mut directory = deployment.directory.get();
    let count = directory.seeds.len();
    for seed in &mut directory.seeds {
        seed.set_port(PLAIN_PORT);
    }
    directory.seeds.rotate_left(first % count);
    directory.into()
}

pub(super) struct Clients {
    begun: Instant,
    lists: Lists,
    history: Shared<Vec<Transaction>>,
    audits: Shared<Audits>,
    crew: Crew,
}

impl Clients {
    /// The player gets the next number.
    fn player(&self, directory: &Shared<Directory>, planted: Option<Mistake>) -> Player {
        let links = TAGS.iter().map(|_| Link::new(directory.clone(), planted)).collect();
        let client = self.crew.traffic().count() as u32;
        Player { client, links, begun: self.begun, last: 0, history: self.history.clone(), audits: self.audits.clone() }
    }

    pub(super) fn start(deployment: &Deployment, options: &Options, seed: u64) -> Clients {
        let hosts = deployment.servers().into_iter().chain([deployment.client_host(); ELSEWHERE]);
        let longest_pause = 2_000_000 * hosts.clone().count() as u64 / options.rate;
        let spans = options.spans;
        let (history, audits, crew) = Default::default();
        let mut clients = Clients { begun: Instant::now(), lists: Lists::new(), history, audits, crew };
        for (client, host) in hosts.enumerate() {
            let directory = if spans { plain_ports(deployment, client) } else { deployment.directory.clone() };
            let mut player = clients.player(&directory, options.planted);
            let lists = clients.lists.clone();
            let mut rng = Rng::new(seed ^ (client as u64 + 1) << 32);
            let turn = move |_: &_| {
                player.take_turn(&lists, spans, &mut rng);
                Duration::from_micros(rng.below(longest_pause))
            };
            deployment.within(host, || clients.crew.repeat(turn));
        }
        clients
    }

    /// Stops the clients, and reads every list once more. Returns the history, the audits, and an error if a list can't be read.
    pub(super) fn finish(mut self, deployment: &Deployment) -> (Vec<Transaction>, Audits, Result<(), String>) {
        let mut reader = self.player(&deployment.directory, None);
        self.crew.finish();
        let keys = self.lists.keys();
        let read = deployment.as_client(|| reader.read_all(keys));
        (std::mem::take(&mut self.history.lock()), self.audits.get(), read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::slot;

    #[test]
    fn each_tag_belongs_to_another_of_three_shards() {
        let mut shards = [0, 1, 2].map(|key| u32::from(slot(name_of(key).as_bytes())) * 3 / 16384);
        shards.sort_unstable();
        assert_eq!(shards, [0, 1, 2]);
    }

    #[test]
    fn steps_use_lists_of_one_tag_and_never_repeat_an_element() {
        let lists = Lists::new();
        let mut rng = Rng::new(1);
        let mut appended = std::collections::HashSet::new();
        for number in 0..5000 {
            let tag = number % TAGS.len();
            let step = lists.step(tag, &mut rng);
            let (Step::Append { key, .. } | Step::Read { key, .. }) = &step;
            assert!(*key as usize % TAGS.len() == tag && *key < lists.keys(), "{step:?}");
            if let Step::Append { key, element } = step {
                assert!(element <= LONGEST && appended.insert((key, element)), "{element} of list {key}");
            }
        }
        assert!(lists.keys() > 30, "full lists are replaced");
    }
}
