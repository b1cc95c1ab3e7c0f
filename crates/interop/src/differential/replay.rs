//! Sends drawn requests to Quorate while time passes, replays its log at another time, and compares the data.
//!
//! The append-only file has the same bytes as the stream to replicas, and is applied by the same rules. No key expires in the
//! background here, so that commands meet as many expired keys and fields as possible.

use quorate_client::{Client, Reply};
use quorate_stdx::Rng;

use super::replicas::READS;
use super::report::shown;
use super::requests::Requests;
use super::values::LETTERS;
use super::{OPTIONS, clean, syntax};
use crate::drawing::one_of;
use crate::router::{pipeline, words};
use crate::{Server, Talk};

/// Requests between two comparisons.
const ROUND: usize = 60;
/// The fields that drawn requests name.
const FIELDS: [&str; 9] = ["a", "b", "c", "d", "1", "2", "3.5", "10", "hello"];
/// Milliseconds after which every short expiry has passed.
const LATER: i64 = 2_000_000_000;
/// Requests that depend on expired data in ways that drawn ones rarely do. `@` is the number of a key, and `#` a field.
const ON_EXPIRED: &[&str] = &[
    "HINCRBY h@ # 1",
    "HSETNX h@ # 1",
    "HDEL h@ #",
    "HPERSIST h@ FIELDS 3 a b #",
    "HSETEX h@ KEEPTTL FIELDS 1 # 1",
    "LPUSH h@ 1",
    "MSETEX 1 s@ 1 KEEPTTL",
    "SORT order BY nosort GET h*-># STORE l@",
];

struct Run {
    client: Client,
    rng: Rng,
    requests: Requests,
    /// Milliseconds that have passed besides the real ones.
    passed: i64,
    /// The requests since the last comparison.
    past: Vec<String>,
}

/// Plays `rounds` of requests from `seed`.
///
/// # Panics
/// If the log gives other data than the requests did.
pub fn compare_replays(rounds: usize, seed: u64) {
    // In `import-mode`, as during a pause, a primary hides expired keys from reads and doesn't remove them.
    let imports = if seed % 3 == 2 { "yes" } else { "no" };
    let own = ["--appendonly", "yes", "--appendfsync", "no", "--enable-debug-command", "yes", "--import-mode", imports];
    let server = Server::start(&[OPTIONS, &own].concat());
    let mut client = server.connect();
    let mut syntaxes = syntax::read(&server);
    syntaxes.retain(syntax::Syntax::is_data);
    clean(&mut client);
    client.order("DEBUG SET-ACTIVE-EXPIRE 0");
    client.must("RPUSH order 1 2");
    let mut run =
        Run { client, rng: Rng::new(!seed), requests: Requests::new(seed, syntaxes), passed: 0, past: vec![] };
    for round in 0..rounds {
        for _ in 0..ROUND {
            run.step();
        }
        let before = run.data();
        run.set_clock(if round % 2 == 0 { LATER } else { run.passed });
        run.client.order("DEBUG LOADAOF");
        for ((read, before), (_, after)) in before.iter().zip(&run.data()) {
            let rule = READS.iter().find(|(form, _)| form.split(' ').next() == read.split(' ').next());
            let are_alike = before == after || rule.is_some_and(|(_, rule)| rule.are_alike(before, after));
            let past = run.past.join("\n");
            let before = shown(before);
            let after = shown(after);
            assert!(are_alike, "{past}\nseed {seed}, round {round}, {read}:\nbefore: {before}\nreplayed: {after}");
        }
        run.set_clock(run.passed);
        run.past.clear();
    }
}

impl Run {
    fn step(&mut self) {
        let number = 1 + self.rng.below(2);
        let field = one_of(&mut self.rng, &FIELDS);
        let (_, letter) = one_of(&mut self.rng, LETTERS);
        let time = (1 + self.rng.below(20)) * 100_000;
        match self.rng.below(40) {
            0..=3 => self.say(&format!("PEXPIRE {letter}{number} {time}")),
            4 => self.say(&format!("HPEXPIRE h{number} {time} FIELDS 1 {field}")),
            5 => self.fill(number, time),
            6..=8 => {
                self.passed += time as i64;
                self.past.push(format!("({time} ms pass)"));
                self.set_clock(self.passed);
            }
            9..=12 => {
                let form = one_of(&mut self.rng, ON_EXPIRED);
                self.say(&form.replace('@', &number.to_string()).replace('#', field));
            }
            13 => self.say(&format!("XGROUP CREATE x{number} readers 0 MKSTREAM")),
            14 => self.say(&format!("XADD x{number} * {field} 1")),
            15 => {
                let from = if self.rng.below(3) == 0 { "0" } else { ">" };
                self.say(&format!("XREADGROUP GROUP readers alice STREAMS x{number} {from}"));
            }
            16 | 17 => {
                self.say("MULTI");
                for _ in 0..3 {
                    self.draw();
                }
                self.say("EXEC");
            }
            _ => self.draw(),
        }
    }

    /// Gives a hash more expiring fields than a few lookups remove. Those that requests name are the last to go.
    fn fill(&mut self, number: u64, time: u64) {
        let pairs: String = (0..1500).map(|index| format!(" f{index} 5")).collect();
        self.say(&format!("HSETEX h{number} PX {time} FIELDS 1500{pairs}"));
        self.past.last_mut().expect("it was just sent").truncate(40);
        let pairs: String = FIELDS.iter().map(|field| format!(" {field} 5")).collect();
        self.say(&format!("HSETEX h{number} PX {} FIELDS {}{pairs}", time + 1, FIELDS.len()));
        if self.rng.below(3) > 0 {
            self.say(&format!("HSET h{number} b 5"));
        }
    }

    fn draw(&mut self) {
        let request = self.requests.draw(false);
        self.past.push(super::report::line(&request));
        self.client.call(&request.words).expect("the server answers");
    }

    fn say(&mut self, line: &str) {
        self.past.push(line.to_owned());
        self.client.reply(line);
    }

    fn set_clock(&mut self, offset: i64) {
        self.client.order(&format!("CONFIG SET wall-clock-offset {offset}"));
    }

    /// Reads all data, at a time at which none has expired. The digest lacks the times of expiry and the groups of streams.
    fn data(&mut self) -> Vec<(String, Reply)> {
        self.set_clock(-LATER);
        let keys = LETTERS.iter().flat_map(|(_, letter)| [format!("{letter}1"), format!("{letter}2")]);
        let forms = || READS.iter().map(|(read, _)| *read).filter(|read| !read.starts_with("HGETALL"));
        let of_key = |key: String| forms().chain(["DEBUG DIGEST-VALUE @"]).map(move |read| read.replace('@', &key));
        let reads: Vec<String> = keys.flat_map(of_key).chain(["DEBUG DIGEST".to_owned()]).collect();
        let replies = pipeline(&mut self.client, &Vec::from_iter(reads.iter().map(words))).expect("the server answers");
        reads.into_iter().zip(replies).collect()
    }
}
