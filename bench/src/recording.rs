//! Records the instructions that a server executes for the requests of a case, with callgrind.
//!
//! Only the busiest thread that serves requests counts. One client sends a batch, waits for its replies, and
//! sends the next one. So every turn of the thread serves one batch, on any machine.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use tempfile::TempDir;

use super::atomics;
use super::cases::Case;
use super::load::Load;
use super::server::{Affinity, Kind, Launch, Launcher, Server};
use super::transport::Endpoint;

/// Only Quorate's network threads run functions of this type. On a slow machine, a thread for timed work outdoes them.
const WORKER: &str = "network::worker::Worker";

/// Number of requests of a fill. There are few, because the server runs at about a fiftieth of its speed.
const FILL: u64 = 2000;
const COUNTED: u64 = 3200;
/// These requests let buffers grow and bring the server into its steady state.
const UNCOUNTED: u64 = 640;

/// A server under callgrind.
pub(super) struct Recorder {
    server: Server,
    /// The path as callgrind writes it.
    program: PathBuf,
    /// callgrind's output.
    scratch: TempDir,
}

/// The user code of one request, on average.
pub(super) struct Recording {
    pub(super) instructions: f64,
    /// The instructions by function.
    pub(super) functions: BTreeMap<String, f64>,
    /// Atomic read-modify-writes among them, by function.
    pub(super) atomics: BTreeMap<String, f64>,
}

impl Recorder {
    /// Starts a server with these directives; with `encrypted`, for cases with and without TLS.
    ///
    /// The functions that match a pattern of `uncounted` are left out, with all that they call.
    pub(super) fn start(
        launcher: &Launcher,
        kind: Kind,
        directives: &[&str],
        encrypted: bool,
        uncounted: &[&str],
    ) -> Result<Recorder> {
        let program = launcher.program(kind)?.canonicalize()?;
        let scratch = tempfile::Builder::new().prefix("quorate-bench-").tempdir()?;
        let out = format!("--callgrind-out-file={}/dump", scratch.path().display());
        let toggles = Vec::from_iter(uncounted.iter().map(|pattern| format!("--toggle-collect={pattern}")));
        let mut under = vec!["valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no", "--separate-threads=yes"];
        under.extend(atomics::OPTIONS);
        under.extend(toggles.iter().map(String::as_str));
        // `--toggle-collect` implies `--collect-atstart=no`, so this option must come later.
        under.push("--collect-atstart=yes");
        under.push(&out);
        let launch = Launch { extra: directives, under: &under, encrypted, ..Launch::of(kind, Affinity::ServerCore) };
        let server = launcher.start(&launch)?;
        control(&server, "--instr=on")?;
        Ok(Recorder { server, program, scratch })
    }

    /// Replaces the server's data by those of the case, and records its requests.
    pub(super) fn record(&self, case: &Case) -> Result<Recording> {
        let keys = (FILL / case.fill_laps).max(1);
        self.server.client()?.call(&["FLUSHALL"])?;
        self.server.fill(case, keys)?;
        let endpoint = if case.encrypted { self.server.endpoint.clone() } else { Endpoint::plain(self.server.port) };
        let mut load = Load::of(case, &endpoint, 1, keys)?;
        load.exactly(UNCOUNTED)?;
        let counted = COUNTED.min(case.requests(keys) - UNCOUNTED);
        control(&self.server, "--zero")?;
        load.exactly(counted)?;
        control(&self.server, "--dump")?;
        let (instructions, dump) = self.take_output()?;
        let per_request = |counts: BTreeMap<String, u64>| {
            counts.into_iter().map(|(function, count)| (function, count as f64 / counted as f64)).collect()
        };
        let atomics = atomics::by_function(&dump, &self.program)?;
        // Each of our requests locks its slot.
        let fits = self.server.kind != Kind::Quorate || !atomics.is_empty();
        ensure!(fits, "callgrind's addresses don't fit {}: none has an atomic instruction", self.program.display());
        Ok(Recording {
            instructions: instructions as f64 / counted as f64,
            functions: per_request(atomics::executions(&dump, |_, _| true)),
            atomics: per_request(atomics),
        })
    }

    /// The number of instructions of the busiest thread, and callgrind's output for it. Removes the output of all threads.
    fn take_output(&self) -> Result<(u64, String)> {
        let mut highest_total = 0;
        let mut busiest = String::new();
        for entry in fs::read_dir(self.scratch.path())? {
            let path = entry?.path();
            let text = String::from_utf8_lossy(&fs::read(&path)?).into_owned();
            fs::remove_file(&path)?;
            let total = text.lines().rev().find_map(|line| line.strip_prefix("totals: ")?.trim().parse::<u64>().ok());
            if let Some(total) = total
                && total > highest_total
                && (self.server.kind != Kind::Quorate || text.contains(WORKER))
            {
                highest_total = total;
                busiest = text;
            }
        }
        ensure!(highest_total > 0, "callgrind counted no instructions");
        Ok((highest_total, busiest))
    }
}

/// Gives an order to a server under callgrind, and waits until it is carried out.
fn control(server: &Server, order: &str) -> Result<()> {
    let output = Command::new("callgrind_control").args([order, &server.pid().to_string()]).output()?;
    ensure!(output.status.success(), "callgrind_control {order}: {}", String::from_utf8_lossy(&output.stdout));
    Ok(())
}
