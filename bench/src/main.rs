//! `cargo xtask bench` and `cargo xtask profile`: measures Quorate beside Valkey, Redis, kevy, and a server that does nothing.
//!
//! The main figure is the server's CPU time per request, as a ratio within one run: to Redis, and to the *floor*, an epoll server
//! that only does the network's work (`floor.rs`). Wall-clock time depends on the machine and on its other users. CPU time depends
//! on them much less, and a ratio of two CPU times hardly at all. The servers take turns on one core, while the load generator has
//! another one (`throughput.rs`, `load.rs`).
//!
//! Other figures show what throughput does not: memory (`memory.rs`), stalls (`stalls.rs`), the cost of a replica (`replica.rs`),
//! of new connections and starts (`beginnings.rs`), and of a message to many subscribers (`fanout.rs`). The report
//! compares all servers in one table (`report.rs`).
//!
//! CI can't measure time. It compares the number of instructions per request (`counts.rs`).
//!
//! The benchmark does not test correctness: it only checks replies as far as needed to know that the work was done.

mod atomics;
mod beginnings;
mod cases;
mod client;
mod commands;
mod counts;
mod disturbances;
mod fanout;
mod floor;
mod instructions;
mod interrupt;
mod load;
mod memory;
mod options;
mod pauses;
mod peers;
mod probe;
mod proc;
mod profile;
mod progress;
mod recording;
mod replica;
mod report;
#[allow(dead_code, reason = "the load writes no pieces")]
#[path = "../../crates/server/src/data/network/worker/ring.rs"]
mod ring;
mod server;
mod stalls;
mod stats;
mod store;
mod surroundings;
mod throughput;
mod training;
mod transport;
#[path = "../../xtask/src/workspace.rs"]
mod workspace;

use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;

use self::disturbances::Disturbance;
use self::options::{Append, Binaries, Effort, Options, ProfileOptions};
use self::report::Report;
use self::server::{Affinity, Cores, Kind, Launcher};

/// The measurements besides the throughput cases, with their names for `--case`.
const SCENARIOS: &[(&str, &str)] = &[
    ("memory", "resident bytes per key and per element"),
    ("sync", "time of a full sync, and latency during it"),
    ("bgsave", "latency during BGSAVE"),
    ("rewrite", "latency during a rewrite of the append-only file"),
    ("defrag", "latency during active defragmentation"),
    ("expiry", "latency while as many other keys expire"),
    ("migration", "latency while the slots move to another node"),
    ("snapshot-memory", "extra memory of BGSAVE under full write load"),
    ("replica", "CPU time that an attached replica adds to a write, and that it takes itself"),
    ("store", "SETs a second of three nodes with profile store, beside two asynchronous replicas"),
    ("connect", "CPU time of a connection with one PING"),
    ("start", "CPU time of a start from a snapshot and from an append-only file"),
    ("fanout", "CPU time per message to one of 100 subscribers"),
    ("commands", "CPU time of hundreds of other requests, with one client"),
];

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let done = match args.split_first().map(|(first, rest)| (first.as_str(), rest)) {
        Some(("floor", rest)) => floor::run(rest),
        Some(("profile", rest)) => profile(rest),
        Some(("counts", rest)) => counts::run(rest),
        // The load of `cargo xtask pgo`, against a server that counts its branches.
        Some(("train", [server])) => beside(Path::new(server), None, training::run),
        _ => compare(&args),
    };
    done.inspect_err(|error| eprintln!("bench: {error:#}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn compare(args: &[String]) -> Result<()> {
    let options = Options::parse_from(args);
    if options.list {
        for case in cases::all() {
            println!("{:<27} CPU time per request, pipeline {}", case.name, case.pipeline);
        }
        for (name, what) in SCENARIOS {
            println!("{name:<27} {what}");
        }
        return Ok(());
    }
    options.cases.iter().try_for_each(|name| known(name))?;
    // The measurements take minutes. So they are also printed if the run is interrupted.
    let mut report = Report::default();
    let measured = measure(&options, &mut report);
    print!("{}", report.text());
    measured?;
    if let Some(path) = &options.json {
        fs::write(path, format!("{:#}\n", report.json())).with_context(|| format!("can't write {}", path.display()))?;
    }
    Ok(())
}

fn profile(args: &[String]) -> Result<()> {
    let options = ProfileOptions::parse_from(args);
    let mut skipped = Vec::new();
    let launcher = launcher(&options.binaries, &[options.on], &mut skipped)?;
    ensure!(skipped.is_empty(), skipped.concat());
    profile::run(&launcher, &options)
}

/// Runs `work` on the core of the load generator, with a launcher for this server. It gets a thread of its own, because the caller
/// needs all cores again afterwards. `threads` is the number of network threads; `None` for the default.
fn beside<R: Send>(server: &Path, threads: Option<u32>, work: impl FnOnce(&Launcher) -> Result<R> + Send) -> Result<R> {
    interrupt::watch()?;
    let (programs, cores) = (vec![(Kind::Quorate, server.to_owned())], Cores::choose(None)?);
    let launcher = Launcher { programs, threads, append: Append::No, cores };
    std::thread::scope(|scope| {
        let working = scope.spawn(|| {
            launcher.cores.move_to(Affinity::LoadCore)?;
            work(&launcher)
        });
        working.join().unwrap_or_else(|_| bail!("a thread of the benchmark panicked"))
    })
}

fn known(name: &str) -> Result<()> {
    match SCENARIOS.iter().any(|scenario| scenario.0 == name) {
        true => Ok(()),
        false => cases::find(name).map(|_| ()).with_context(|| {
            let names: Vec<&str> = SCENARIOS.iter().map(|scenario| scenario.0).collect();
            format!("there is no scenario {name:?}; choose one of {}", names.join(", "))
        }),
    }
}

/// Whether this kind of server takes part in a scenario. The floor holds no data, and kevy has no replicas like those of Redis.
fn takes_part(kind: Kind, scenario: &str) -> bool {
    kind.is_like_redis() || kind == Kind::Kevy && scenario == "memory"
}

fn measure(options: &Options, report: &mut Report) -> Result<()> {
    let (mut kinds, effort) = (options.kinds(), options.effort()?);
    let wanted = |name: &str| options.cases.is_empty() || options.cases.iter().any(|case| case == name);
    let cases: Vec<_> = cases::all().filter(|case| wanted(case.name)).collect();
    let scenarios: Vec<&str> = SCENARIOS.iter().map(|scenario| scenario.0).filter(|name| wanted(name)).collect();
    kinds.retain(|&kind| {
        cases.iter().any(|case| case.suits(kind)) || scenarios.iter().any(|scenario| takes_part(kind, scenario))
    });
    let launcher = launcher(&options.binaries, &kinds, &mut report.skipped)?;
    kinds.retain(|&kind| launcher.program(kind).is_ok());
    report.setting = setting(&launcher, &effort);
    if options.instructions {
        report.setting.push(("instructions", instructions::counter()?.name().to_owned()));
    }
    for case in cases {
        let (count, skipped) = (options.instructions, &mut report.skipped);
        report.rows.extend(throughput::measure(&launcher, case, &kinds, &effort, count, skipped)?);
    }
    let (keys, repeats) = (effort.keys, effort.rounds);
    for scenario in scenarios {
        let kinds: Vec<Kind> = kinds.iter().copied().filter(|&kind| takes_part(kind, scenario)).collect();
        let mut latencies =
            |disturbance| stalls::latencies(&launcher, &kinds, &effort, disturbance, &mut report.skipped);
        report.figures.extend(match scenario {
            _ if kinds.is_empty() => continue,
            "memory" => memory::per_element(&launcher, &kinds, keys, &mut report.skipped)?,
            "sync" => {
                let times = stalls::sync_times(&launcher, &kinds, keys, repeats)?;
                times.into_iter().chain(latencies(Disturbance::FullSync)?).collect()
            }
            "bgsave" => latencies(Disturbance::Bgsave)?,
            "rewrite" => latencies(Disturbance::Rewrite)?,
            "defrag" => latencies(Disturbance::Defrag)?,
            "expiry" => latencies(Disturbance::Expiry)?,
            "migration" => latencies(Disturbance::Migration)?,
            "snapshot-memory" => memory::during_snapshot(&launcher, &kinds, keys, repeats)?,
            "replica" => replica::cost(&launcher, &kinds, &effort)?,
            "store" => store::throughput(&launcher, &kinds, &effort)?,
            "connect" => beginnings::connections(&launcher, &kinds, &effort)?,
            "start" => beginnings::starts(&launcher, &kinds, &effort)?,
            "fanout" => fanout::cost(&launcher, &kinds, &effort)?,
            "commands" => {
                report.commands = commands::cost(&launcher, &kinds, repeats)?;
                continue;
            }
            other => unreachable!("SCENARIOS lists {other}"),
        });
    }
    ensure!(report.rows.len() + report.figures.len() + report.commands.len() > 0, "no server could be measured");
    Ok(())
}

/// Finds the programs, chooses the cores, and moves this thread to the load generator's core. Adds to `skipped` why servers of other
/// projects are missing.
fn launcher(binaries: &Binaries, kinds: &[Kind], skipped: &mut Vec<String>) -> Result<Launcher> {
    let mut programs = Vec::new();
    for &kind in kinds {
        if kind == Kind::Kevy && binaries.append != Append::No {
            skipped.push("kevy: the benchmark does not know the settings of its append-only file".to_owned());
            continue;
        }
        match binaries.program(kind) {
            Ok(path) => programs.push((kind, path)),
            Err(error) if kind.is_peer() => skipped.push(format!("{}: {error:#}", kind.name())),
            Err(error) => return Err(error),
        }
    }
    interrupt::watch()?;
    let cores = Cores::choose(binaries.cores.map(|pair| (pair.0, pair.1)))?;
    cores.move_to(Affinity::LoadCore)?;
    Ok(Launcher { programs, threads: binaries.threads, append: binaries.append, cores })
}

/// The conditions of the run, which a reader needs to judge the figures.
fn setting(launcher: &Launcher, effort: &Effort) -> Vec<(&'static str, String)> {
    let kernel = rustix::system::uname();
    let mut setting = vec![
        ("machine", format!("{}, {} cores", cpu_model(), launcher.cores.count())),
        ("kernel", format!("{} {}", kernel.sysname().to_string_lossy(), kernel.release().to_string_lossy())),
    ];
    // Other processes on these cores disturb wall-clock figures most, and all figures a little.
    let busy = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    setting.push(("load average before", busy.split(' ').take(2).collect::<Vec<_>>().join(" ")));
    for (kind, path) in launcher.programs.iter().filter(|program| program.0 != Kind::Floor) {
        let threads = launcher.threads.filter(|_| *kind == Kind::Quorate);
        let threads = threads.map_or(String::new(), |threads| format!(", --network-threads {threads}"));
        setting.push((kind.name(), format!("{}{threads}", version(path))));
    }
    if launcher.append != Append::No {
        setting.push(("append-only file", launcher.append.arguments().join(" ")));
    }
    let method = format!(
        "{} clients, {} keys of 16 bytes, values of {} bytes; median of {} rounds of {:?}, with the range or the \
         spread: (greatest - least) / median",
        cases::CLIENTS,
        effort.keys,
        cases::VALUE_LEN,
        effort.rounds,
        effort.window
    );
    setting.push(("method", method));
    setting
}

fn cpu_model() -> String {
    let text = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = text.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':'));
    model.map_or_else(|| std::env::consts::ARCH.to_owned(), |(_, name)| name.trim().to_owned())
}

/// The output of `--version`, without details of the build.
fn version(program: &Path) -> String {
    let output = Command::new(program).arg("--version").output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    let words: Vec<&str> = text.lines().next().unwrap_or_default().split(' ').collect();
    let builders = ["sha=", "malloc=", "bits=", "build="];
    let words: Vec<&str> =
        words.into_iter().filter(|word| !builders.iter().any(|mark| word.starts_with(mark))).collect();
    let name = program.file_name().unwrap_or(OsStr::new("?")).to_string_lossy().into_owned();
    if words.concat().is_empty() { format!("{name}, version unknown") } else { words.join(" ") }
}
