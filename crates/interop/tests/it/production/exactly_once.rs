//! Client libraries in their default settings count and queue jobs, while faults hit the other hosts of `quorate init`.
//!
//! | variable | meaning |
//! | --- | --- |
//! | `QUORATE_FAULTS` | the number of faults |
//! | `QUORATE_FAULT_KINDS` | some of `kill,freeze,cut,restart`, which take turns; or `none` |
//! | `QUORATE_SEED` | chooses the hosts |
//!
//! `exactly_once.py` and `exactly_once.js` take a line of JSON at a time, and answer with their jobs and findings so far.
//! A list of plans starts a producer and a consumer for each. `"progress"` waits for further jobs, and `"end"` compares both sides.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use quorate_interop::harness::{Lan, are_possible};
use quorate_interop::peers::{node, python};
use quorate_interop::{Process, await_that, binary, is_redis_installed};
use quorate_stdx::Rng;
use serde_json::{Value, json};

use super::Shop;

/// With three shards, each has one of these hash tags.
const TAGS: [&str; 3] = ["{b}", "{c}", "{a}"];
const FINDINGS: [&str; 4] = ["error", "closed", "duplicate", "lost"];

#[derive(Clone, Copy)]
enum Keys {
    Together,
    /// Each script, transaction and pop uses two shards.
    Apart,
}

/// A deployment whose hosts count from 1. The clients are on the last host of the network.
struct Site {
    shop: Shop,
    lan: Lan,
    hosts: u8,
}

impl Site {
    fn start(hosts: u8) -> Site {
        let mut shop = Shop::new(110);
        shop.network = Lan::ip(0).to_string().rsplit_once('.').unwrap().0.to_owned();
        shop.init(&format!("--hosts {}", Vec::from_iter((1..=hosts).map(|host| format!("#.{host}"))).join(" ")));
        let mut site = Site { shop, lan: Lan::create(usize::from(hosts) + 1).unwrap(), hosts };
        for host in 1..=hosts {
            // Otherwise the cluster begins with one shard, and takes its time to give scattered slots to the others.
            let path = site.shop.path(&format!("shop/#.{host}/quorate.conf"));
            let mut config = std::fs::File::options().append(true).open(path).unwrap();
            writeln!(config, "cluster-shards {}", hosts / 3).unwrap();
            site.start_server(host);
        }
        site.await_health();
        site
    }

    fn start_server(&mut self, host: u8) {
        self.lan.within(usize::from(host) - 1, || self.shop.start(host)).unwrap();
    }

    fn as_client<R: Send>(&self, work: impl FnOnce() -> R + Send) -> R {
        self.lan.within(self.hosts.into(), work).unwrap()
    }

    fn await_health(&self) {
        await_that("each shard has a sync set of 3", || {
            let status = self.as_client(|| self.shop.run(binary(), "status --tls --cacert shop/ca.crt #.1:6380"));
            // A primary that was cut off warns of the unacknowledged writes that it has set aside.
            status.is_ok() && status.out.matches("sync set of 3").count() == usize::from(self.hosts / 3)
        });
    }

    fn draw_host(&self, rng: &mut Rng, fits: impl Fn(u8) -> bool) -> u8 {
        (0..1000).map(|_| 1 + rng.below(self.hosts.into()) as u8).find(|host| fits(*host)).expect("no host fits")
    }

    fn role(&self, host: u8) -> &'static str {
        let role = self.as_client(|| self.shop.ask(host, 6380, "role"));
        if role.starts_with("master") { "primary" } else { "replica" }
    }

    /// The fault lasts until `meanwhile` returns.
    fn suffer(&mut self, kind: &str, host: u8, meanwhile: impl FnOnce()) {
        match kind {
            "kill" => {
                self.shop.kill(host);
                meanwhile();
                self.start_server(host);
            }
            "freeze" => {
                self.shop.servers[&host].signal("-STOP");
                meanwhile();
                self.shop.servers[&host].signal("-CONT");
            }
            "cut" => {
                let own = usize::from(host) - 1;
                let others = (0..=usize::from(self.hosts)).filter(|other| *other != own);
                let ends = Vec::from_iter(others.flat_map(|other| [(own, other), (other, own)]));
                self.lan.cut(&ends).unwrap();
                meanwhile();
                self.lan.mend(&ends).unwrap();
            }
            "restart" => {
                let server = self.shop.servers.get_mut(&host).unwrap();
                server.signal("-TERM");
                assert_eq!(server.await_end(), Some(0));
                self.start_server(host);
                meanwhile();
            }
            "none" => meanwhile(),
            _ => panic!("QUORATE_FAULT_KINDS has the unknown kind {kind}"),
        }
    }
}

struct Library {
    name: &'static str,
    process: Process,
    answers: BufReader<ChildStdout>,
    /// The host of each pair of clients. A pair moves only to get out of a fault's way.
    gateways: [u8; 3],
}

impl Library {
    fn start(site: &Site, name: &'static str, mut program: Command, rng: &mut Rng) -> Library {
        program.arg(name).env("CA", site.shop.path("shop/ca.crt")).env("PASSWORD", site.shop.password());
        let mut process = site.as_client(|| Process::start(program.stdin(Stdio::piped()).stdout(Stdio::piped())));
        let answers = BufReader::new(process.stdout.take().unwrap());
        Library { name, process, answers, gateways: TAGS.map(|_| site.draw_host(rng, |_| true)) }
    }

    fn plans(&self, round: u64, keys: Keys) -> Value {
        let plan = |(index, host): (usize, &u8)| {
            let key = |shift: usize, kind| format!("{}{kind}:{}:{round}:{index}", TAGS[(index + shift) % 3], self.name);
            let queues = match keys {
                Keys::Together => vec![key(0, "queue")],
                Keys::Apart => vec![key(1, "queue"), key(2, "empty")],
            };
            json!({ "host": Lan::ip(usize::from(*host) - 1).to_string(), "counter": key(0, "counter"), "queues": queues })
        };
        self.gateways.iter().enumerate().map(plan).collect()
    }
}

/// Gives each library an order, and then waits for all answers.
fn order_all(libraries: &mut [Library], order: impl Fn(&Library) -> Value) -> Vec<Value> {
    for library in &*libraries {
        writeln!(library.process.stdin.as_ref().unwrap(), "{}", order(library)).unwrap();
    }
    let mut answers = Vec::new();
    for library in libraries {
        let mut line = String::new();
        library.answers.read_line(&mut line).unwrap();
        answers.push(serde_json::from_str(&line).unwrap_or_else(|_| panic!("{} has given up", library.name)));
    }
    answers
}

/// Returns the time until each producer has added four more jobs.
fn await_progress(libraries: &mut [Library]) -> Duration {
    let began = Instant::now();
    order_all(libraries, |_| json!("progress"));
    began.elapsed()
}

/// The results for one kind of fault.
#[derive(Default)]
struct Tally {
    faults: u64,
    jobs: u64,
    longest_wait: Duration,
    findings: Vec<Value>,
}

fn report(tallies: &BTreeMap<String, Tally>) -> String {
    let mut text = "fault             faults     jobs  errors  closed  duplicates  lost  longest wait\n".to_owned();
    for (fault, Tally { faults, jobs, longest_wait, findings }) in tallies {
        let [errors, closed, duplicates, lost] =
            FINDINGS.map(|kind| findings.iter().filter(|it| it["kind"] == kind).count());
        text += &format!(
            "{fault:16} {faults:7} {jobs:8} {errors:7} {closed:7} {duplicates:11} {lost:5} {longest_wait:>13.1?}\n"
        );
    }
    text
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().unwrap())
}

fn play(hosts: u8, keys: Keys, default_faults: u64) {
    let (Some(redis_py), Some(ioredis), Some(node_redis)) = (
        python("redis", "exactly_once.py"),
        node("ioredis", "exactly_once.js"),
        node("@redis/client", "exactly_once.js"),
    ) else {
        return;
    };
    if !is_redis_installed() || !are_possible() {
        return;
    }
    let kinds = std::env::var("QUORATE_FAULT_KINDS").unwrap_or_else(|_| "kill,freeze,cut,restart".to_owned());
    let rng = &mut Rng::new(number("QUORATE_SEED").unwrap_or(1));
    let mut site = Site::start(hosts);
    let programs = [("redis-py", redis_py), ("ioredis", ioredis), ("node-redis", node_redis)];
    let libraries = &mut programs.map(|(name, program)| Library::start(&site, name, program, rng));
    let mut tallies = BTreeMap::<String, Tally>::new();
    for (round, kind) in (0..number("QUORATE_FAULTS").unwrap_or(default_faults)).zip(kinds.split(',').cycle()) {
        let role = if round >= 4 && rng.below(4) == 0 { "replica" } else { "primary" };
        let victim = site.draw_host(rng, |host| site.role(host) == role);
        for gateway in libraries.iter_mut().flat_map(|library| &mut library.gateways).filter(|host| **host == victim) {
            *gateway = site.draw_host(rng, |host| host != victim);
        }
        order_all(libraries, |library| library.plans(round, keys));
        await_progress(libraries);

        println!("fault {round}: {kind} of host {victim}, a {role}");
        let tally = tallies.entry(format!("{kind} {role}")).or_default();
        tally.faults += 1;
        site.suffer(kind, victim, || tally.longest_wait = tally.longest_wait.max(await_progress(libraries)));
        site.await_health();
        await_progress(libraries);
        for (answer, library) in order_all(libraries, |_| json!("end")).iter().zip(&*libraries) {
            tally.jobs += answer["jobs"].as_u64().unwrap();
            for finding in answer["findings"].as_array().unwrap() {
                println!("  finding of {}: {finding}", library.name);
                tally.findings.push(finding.clone());
            }
        }
    }
    println!("{}", report(&tallies));
    assert!(tallies.values().all(|tally| tally.findings.is_empty()), "clients of surviving hosts have noticed a fault");
}

#[test]
fn libraries_notice_no_fault_on_one_shard() {
    play(3, Keys::Together, 4);
}

#[test]
fn libraries_notice_no_fault_on_three_shards() {
    play(9, Keys::Together, 1);
}

#[test]
fn libraries_notice_no_fault_with_requests_that_span_shards() {
    play(9, Keys::Apart, 1);
}
