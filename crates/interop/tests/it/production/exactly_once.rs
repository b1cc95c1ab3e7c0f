//! Client libraries in their default settings count and queue jobs, while faults hit the hosts of `quorate init`. Clients of
//! the hosts get out of each fault's way. Clients of a proxy stay where they are.
//!
//! | variable | meaning |
//! | --- | --- |
//! | `QUORATE_FAULTS` | the number of faults |
//! | `QUORATE_FAULT_KINDS` | some of `kill,freeze,cut,restart,peers,clients`, which take turns; or `none` |
//! | `QUORATE_SEED` | chooses the hosts |
//!
//! `cut` drops all packets of a host, `peers` those with the other hosts, and `clients` those with the clients' machine.
//!
//! The programs `exactly_once*` take a line of JSON at a time, and answer with their jobs, findings and longest pause so far.
//! A list of plans starts a producer and a consumer for each. `"progress"` waits for further jobs, and `"end"` compares both sides.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{ChildStdout, Command, Stdio};

use quorate_interop::harness::are_possible;
use quorate_interop::peers::{node, node_in, python, python_in};
use quorate_interop::{Hosts, Process, Server, Talk, is_redis_installed, setting, skip_unless, tests};
use quorate_stdx::Rng;
use serde_json::{Value, json};

/// With three shards, each has one of these hash tags.
const TAGS: [&str; 3] = ["{b}", "{c}", "{a}"];
const FINDINGS: [&str; 4] = ["error", "closed", "duplicate", "lost"];

#[derive(Clone, Copy)]
enum Keys {
    Together,
    /// Each script, transaction and pop uses two shards.
    Apart,
}

#[derive(Clone, Copy, PartialEq)]
enum Way {
    Hosts,
    Proxy,
}

/// Starts a store with a namespace for each host.
pub(super) fn start_apart(hosts: usize) -> Hosts {
    // Otherwise the cluster begins with one shard, and takes its time to give scattered slots to the others.
    let shop = Hosts::apart(hosts).found(hosts, &format!("--set cluster-shards={}", hosts / 3));
    shop.await_agreement();
    shop
}

/// The IDs of the proxy's other clients.
fn connections(shop: &Hosts, proxy: Option<&Server>) -> BTreeSet<String> {
    let Some(proxy) = proxy else { return BTreeSet::new() };
    let list = shop.log_in(proxy.address()).ask("CLIENT LIST");
    let others = list.lines().filter(|line| line.contains(" addr=127.") && !line.contains("cmd=client|list"));
    others.filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

pub(super) fn draw_host(shop: &Hosts, rng: &mut Rng, fits: impl Fn(usize) -> bool) -> usize {
    let count = shop.hosts().len() as u64;
    (0..1000).map(|_| 1 + rng.below(count) as usize).find(|host| fits(*host)).expect("no host fits")
}

struct Library {
    name: &'static str,
    process: Process,
    answers: BufReader<ChildStdout>,
    /// The host of each pair of clients. A pair moves only to get out of a fault's way.
    gateways: [usize; 3],
}

impl Library {
    fn start(shop: &Hosts, proxy: Option<&Server>, name: &'static str, mut program: Command, rng: &mut Rng) -> Library {
        program.arg(name).env("CA", shop.path("shop/ca.crt")).env("PASSWORD", shop.password());
        if let Some(proxy) = proxy {
            program.env("PROXY_PORT", proxy.port().to_string());
        }
        let mut process = shop.within(0, || Process::start(program.stdin(Stdio::piped()).stdout(Stdio::piped())));
        let answers = BufReader::new(process.stdout.take().unwrap());
        Library { name, process, answers, gateways: TAGS.map(|_| draw_host(shop, rng, |_| true)) }
    }

    fn plans(&self, round: u64, keys: Keys, way: Way, network: &str) -> Value {
        let plan = |(index, host): (usize, &usize)| {
            let key = |shift: usize, kind| format!("{}{kind}:{}:{round}:{index}", TAGS[(index + shift) % 3], self.name);
            let queues = match keys {
                Keys::Together => vec![key(0, "queue")],
                Keys::Apart => vec![key(1, "queue"), key(2, "empty")],
            };
            let host = if way == Way::Proxy { "127.0.0.1".to_owned() } else { format!("{network}.{host}") };
            json!({ "host": host, "counter": key(0, "counter"), "queues": queues })
        };
        // On one shard, further pairs at the same proxy would only add load.
        let count = if way == Way::Proxy && matches!(keys, Keys::Together) { 1 } else { TAGS.len() };
        self.gateways[..count].iter().enumerate().map(plan).collect()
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

/// Waits until each producer has added four more jobs.
fn await_progress(libraries: &mut [Library]) {
    order_all(libraries, |_| json!("progress"));
}

/// The results for one kind of fault.
#[derive(Default)]
struct Tally {
    jobs: u64,
    /// For each fault, the longest time between two jobs or messages of any client, in seconds.
    pauses: Vec<f64>,
    findings: Vec<Value>,
}

fn report(tallies: &BTreeMap<String, Tally>) -> String {
    let mut text = "fault             faults     jobs  errors  closed  duplicates  lost  pauses\n".to_owned();
    for (fault, Tally { jobs, pauses, findings }) in tallies {
        let faults = pauses.len();
        let pauses = summary(pauses.clone());
        let [errors, closed, duplicates, lost] =
            FINDINGS.map(|kind| findings.iter().filter(|it| it["kind"] == kind).count());
        text += &format!("{fault:16} {faults:7} {jobs:8} {errors:7} {closed:7} {duplicates:11} {lost:5}  {pauses}\n");
    }
    text + "all pauses: " + &summary(tallies.values().flat_map(|tally| tally.pauses.clone()).collect())
}

fn summary(mut pauses: Vec<f64>) -> String {
    pauses.sort_by(f64::total_cmp);
    format!("median {:.2} s, longest {:.2} s", pauses[pauses.len() / 2], pauses[pauses.len() - 1])
}

/// `None` if a library is not installed.
fn programs(way: Way) -> Option<Vec<(&'static str, Command)>> {
    let mut programs = vec![
        ("redis-py", python("redis", "exactly_once.py")?),
        ("ioredis", node("ioredis", "exactly_once.js")?),
        ("node-redis", node("@redis/client", "exactly_once.js")?),
    ];
    if way == Way::Proxy {
        programs.push(("BullMQ", node_in("node-jobs", "bullmq", "exactly_once_bullmq.js")?));
        programs.push(("Celery", python_in("py-jobs", "celery", "exactly_once_celery.py")?));
    }
    Some(programs)
}

fn play(hosts: usize, way: Way, keys: Keys, default_faults: u64) {
    let Some(programs) = programs(way) else { return };
    skip_unless!(is_redis_installed() && are_possible());
    let all_kinds = if way == Way::Proxy { "clients,freeze,peers,kill,cut,restart" } else { "kill,freeze,cut,restart" };
    let kinds = std::env::var("QUORATE_FAULT_KINDS").unwrap_or_else(|_| all_kinds.to_owned());
    let rng = &mut Rng::new(setting("QUORATE_SEED", 1));
    let mut shop = start_apart(hosts);
    let proxy = (way == Way::Proxy).then(|| shop.proxy(""));
    let start = |(name, program)| Library::start(&shop, proxy.as_ref(), name, program, rng);
    let libraries = &mut Vec::from_iter(programs.into_iter().map(start));
    let mut tallies = BTreeMap::<String, Tally>::new();
    for (round, kind) in (0..setting("QUORATE_FAULTS", default_faults)).zip(kinds.split(',').cycle()) {
        let role = if round >= 4 && rng.below(4) == 0 { "replica" } else { "primary" };
        let victim = draw_host(&shop, rng, |host| shop.leads(host) == (role == "primary"));
        for gateway in libraries.iter_mut().flat_map(|library| &mut library.gateways).filter(|host| **host == victim) {
            *gateway = draw_host(&shop, rng, |host| host != victim);
        }
        order_all(libraries, |library| library.plans(round, keys, way, &shop.network));
        await_progress(libraries);

        println!("fault {round}: {kind} of host {victim}, a {role}");
        let tally = tallies.entry(format!("{kind} {role}")).or_default();
        let before = connections(&shop, proxy.as_ref());
        shop.suffer(&shop.fault(kind, victim), || await_progress(libraries));
        shop.await_agreement();
        await_progress(libraries);
        for id in before.difference(&connections(&shop, proxy.as_ref())) {
            tally.findings.push(json!({ "kind": "closed", "text": id }));
        }
        let mut longest_pause = 0.0;
        for (answer, library) in order_all(libraries, |_| json!("end")).iter().zip(&*libraries) {
            longest_pause = answer["pause"].as_f64().unwrap().max(longest_pause);
            tally.jobs += answer["jobs"].as_u64().unwrap();
            for finding in answer["findings"].as_array().unwrap() {
                println!("  finding of {}: {finding}", library.name);
                tally.findings.push(finding.clone());
            }
        }
        tally.pauses.push(longest_pause);
    }
    println!("{}", report(&tallies));
    assert!(tallies.values().all(|tally| tally.findings.is_empty()), "clients have noticed a fault");
}

tests! {
    libraries_notice_no_fault_on_one_shard => play(3, Way::Hosts, Keys::Together, 4);
    libraries_notice_no_fault_on_three_shards => play(9, Way::Hosts, Keys::Together, 1);
    libraries_notice_no_fault_with_requests_that_span_shards => play(9, Way::Hosts, Keys::Apart, 1);
    libraries_behind_a_proxy_notice_no_fault_on_one_shard => play(3, Way::Proxy, Keys::Together, 3);
    libraries_behind_a_proxy_notice_no_fault_on_three_shards => play(9, Way::Proxy, Keys::Apart, 1);
}
