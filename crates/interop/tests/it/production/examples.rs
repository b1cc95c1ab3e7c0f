//! The programs of `examples/` use Java and Go libraries in their default settings, while faults hit the servers.
//!
//! | variable | meaning |
//! | --- | --- |
//! | `QUORATE_EXAMPLES` | `all`, or some of `spring,redisson,jedis,goredis,rueidis`. Without it, only the first test runs, with two |
//! | `QUORATE_FAULTS`, `QUORATE_SEED` | the number of faults behind the proxy, and the choice of their hosts |
//! | `QUORATE_FAULT_KINDS` | some of `kill,freeze,cut,handover,blip`, which take turns. A `blip` cuts the proxy off for 1 s |

use std::process::Command;
use std::time::Duration;

use quorate_interop::examples::{ALL, Example, await_steps, build, take_findings};
use quorate_interop::harness::are_possible;
use quorate_interop::harness::fault::{Fault, between};
use quorate_interop::{Hosts, Talk, assert_in_time, is_redis_installed, localhost, setting, skip_unless, tests};
use quorate_stdx::Rng;

use super::exactly_once::{draw_host, start_apart};

const BLIP: Duration = Duration::from_secs(1);
const PROXY_COUNTERS: [&str; 4] =
    ["plain_recovered_outcomes", "plain_timed_out_requests", "plain_unknown_outcomes", "plain_closed_subscribers"];

/// `None` unless the long check runs.
fn chosen() -> Option<Vec<String>> {
    let names = std::env::var("QUORATE_EXAMPLES").ok()?;
    Some(if names == "all" { ALL.map(str::to_owned).into() } else { names.split(',').map(str::to_owned).collect() })
}

struct Programs {
    commands: Vec<(String, Command)>,
    _directory: tempfile::TempDir,
}

impl Programs {
    /// `None` if a library is not installed.
    fn build(names: Vec<String>) -> Option<Programs> {
        let directory = tempfile::tempdir().unwrap();
        let built = names.into_iter().map(|name| build(&name, directory.path()).map(|command| (name, command)));
        let commands = built.collect::<Option<_>>()?;
        Some(Programs { commands, _directory: directory })
    }

    fn start(&mut self, client: &str, addresses: &[String], password: Option<&str>) -> Vec<Example> {
        let mut examples = Vec::new();
        for (name, command) in &mut self.commands {
            command.env("CLIENT", client).env("ADDRESSES", addresses.join(",")).env_remove("PASSWORD");
            if let Some(password) = password {
                command.env("PASSWORD", password);
            }
            examples.push(Example::start(name, command));
        }
        examples
    }
}

#[track_caller]
fn require_steps(examples: &mut [Example]) {
    let stuck = await_steps(examples);
    if !stuck.is_empty() {
        let findings = take_findings(examples);
        assert!(findings.is_empty(), "{stuck:?} succeed no more: {:#?}", &findings[..findings.len().min(20)]);
    }
    assert_in_time!(stuck.is_empty(), "{stuck:?} succeed no more");
}

fn play_behind_a_proxy(hosts: usize, names: Vec<String>) {
    skip_unless!(is_redis_installed() && are_possible());
    let Some(mut programs) = Programs::build(names) else { return };
    let kinds = std::env::var("QUORATE_FAULT_KINDS").unwrap_or_else(|_| "kill,freeze,cut,handover,blip".to_owned());
    let rng = &mut Rng::new(setting("QUORATE_SEED", 1));
    let mut shop = start_apart(hosts);
    let proxy = shop.proxy("");
    let addresses = [proxy.address().to_string()];
    let examples = &mut shop.within(0, || programs.start("single", &addresses, Some(&shop.password())));
    require_steps(examples);
    let mut findings = 0;
    for (round, kind) in (0..setting("QUORATE_FAULTS", 1)).zip(kinds.split(',').cycle()) {
        let spares_primary = round >= 5 && kind != "handover" && rng.below(4) == 0;
        let role = if spares_primary { "replica" } else { "primary" };
        let victim = draw_host(&shop, rng, |host| shop.leads(host) != spares_primary);
        println!("fault {round}: {kind} of host {victim}, a {role}");
        match kind {
            "handover" => shop.tool(&format!("handover --login shop #.{victim}:6380")).require(0, ""),
            "blip" => shop.suffer(&Fault::Cut(between(0, shop.hosts())), || std::thread::park_timeout(BLIP)),
            _ => shop.suffer(&shop.fault(kind, victim), || require_steps(examples)),
        }
        shop.await_agreement();
        require_steps(examples);
        for finding in take_findings(examples) {
            println!("  {finding}");
            findings += 1;
        }
    }
    for example in examples {
        println!("{}", example.summary());
    }
    // The proxy's counters tell its own errors from the timeouts of a library.
    for counter in PROXY_COUNTERS {
        println!("{counter}: {}", shop.log_in(proxy.address()).info(counter));
    }
    assert_eq!(findings, 0, "the programs have noticed a fault");
}

#[test]
fn behind_a_proxy_the_examples_notice_no_fault_on_three_shards() {
    let Some(names) = chosen() else { return };
    play_behind_a_proxy(9, names);
}

/// Without the proxy, a failover may cause errors. Afterwards each step must succeed again. Returns the findings.
fn outlast(mut examples: Vec<Example>, fault: impl FnOnce()) -> Vec<String> {
    require_steps(&mut examples);
    assert_eq!(take_findings(&mut examples), [""; 0]);
    fault();
    let stuck = await_steps(&mut examples);
    let mut findings = take_findings(&mut examples);
    findings.sort();
    findings.dedup();
    println!("{}", findings.join("\n"));
    assert!(stuck.is_empty(), "{stuck:?} succeed no more");
    findings
}

fn require_exclusion(findings: &[String]) {
    assert!(!findings.iter().any(|finding| finding.contains("held twice")), "a lock was held twice");
}

fn outlast_at_a_store(client: &str, port: u16) {
    let Some(mut programs) = chosen().and_then(Programs::build) else { return };
    let mut shop = Hosts::unencrypted();
    let [primary, ..] = shop.roles();
    let addresses = [1, 2, 3].map(|host| shop.socket_address(host, port).to_string());
    let examples = programs.start(client, &addresses, Some(&shop.password()));
    require_exclusion(&outlast(examples, || shop.kill(primary)));
}

tests! {
    behind_a_proxy_the_examples_notice_no_fault_on_one_shard =>
        play_behind_a_proxy(3, chosen().unwrap_or_else(|| vec!["spring".to_owned(), "rueidis".to_owned()]));
    as_sentinel_clients_the_examples_outlast_a_failover_of_a_store => outlast_at_a_store("sentinel", 26379);
    as_cluster_clients_the_examples_outlast_a_failover_of_a_store => outlast_at_a_store("cluster", 6380);
}

fn addresses(first_port: u16, count: usize) -> Vec<String> {
    (first_port..).take(count).map(|port| localhost(port).to_string()).collect()
}

/// The clients know `count` ports, which begin `offset` above that of the first server.
fn outlast_in_a_trial(strategy: &str, directives: &str, offset: u16, count: usize) {
    let Some(mut programs) = chosen().and_then(Programs::build) else { return };
    let local = Hosts::up(&format!("{strategy} {directives}"));
    let examples = programs.start(strategy, &addresses(local.first_port() + offset, count), None);
    outlast(examples, || drop(local.must("chaos kill primary")));
}

tests! {
    // Spring Session switches the events on only at the primary that it finds at its start.
    the_examples_outlast_a_failover_under_sentinels => outlast_in_a_trial("sentinel", "-- --notify-keyspace-events Egx", 1000, 3);
    the_examples_outlast_a_failover_in_a_cluster => outlast_in_a_trial("cluster", "", 0, 6);
}

#[test]
fn majority_locks_outlast_two_of_five_independent_servers() {
    let names = vec!["redisson-redlock".to_owned(), "goredis".to_owned()];
    let Some(mut programs) = chosen().and_then(|_| Programs::build(names)) else { return };
    let local = Hosts::up("redlock");
    let examples = programs.start("independent", &addresses(local.first_port(), 5), None);
    require_exclusion(&outlast(examples, || {
        local.must("chaos kill server-1");
        local.must("chaos kill server-2");
    }));
}
