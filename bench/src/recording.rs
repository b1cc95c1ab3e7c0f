//! Records the instructions that a server executes for the requests of a case, with callgrind.
//!
//! Only the busiest thread counts, which is the one that serves the clients. One client sends a batch, waits for its replies, and
//! sends the next one. So every turn of the thread serves one batch, on any machine.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use tempfile::TempDir;

use super::atomics;
use super::cases::Case;
use super::instructions::control;
use super::load::Load;
use super::server::{Affinity, Kind, Launch, Launcher, Server};
use super::throughput;
use super::transport::Endpoint;

/// Number of requests of a fill. There are few, because the server runs at about a fiftieth of its speed.
const FILL: u64 = 2000;
const COUNTED: u64 = 3200;
/// These requests let buffers grow and bring the server into its steady state.
const UNCOUNTED: u64 = 640;

/// A server under callgrind.
pub(super) struct Recorder {
    kind: Kind,
    server: Server,
    /// The path as callgrind writes it.
    program: PathBuf,
    /// callgrind's output.
    scratch: TempDir,
}

/// The user code of one request, on average.
pub(super) struct Recording {
    pub(super) instructions: f64,
    /// Atomic read-modify-writes among them, by function.
    pub(super) atomics: BTreeMap<String, f64>,
}

impl Recorder {
    /// Starts a server with these directives; with `encrypted`, for cases with and without TLS.
    pub(super) fn start(launcher: &Launcher, kind: Kind, directives: &[&str], encrypted: bool) -> Result<Recorder> {
        let program = launcher.program(kind)?.canonicalize()?;
        let scratch = tempfile::Builder::new().prefix("quorate-bench-").tempdir()?;
        let out = format!("--callgrind-out-file={}/dump", scratch.path().display());
        let mut under = vec!["valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no", "--separate-threads=yes"];
        under.extend(atomics::OPTIONS);
        under.push(&out);
        let launch = Launch { extra: directives, under: &under, encrypted, ..Launch::of(kind, Affinity::ServerCore) };
        let server = launcher.start(&launch)?;
        control(&server, "--instr=on")?;
        Ok(Recorder { kind, server, program, scratch })
    }

    /// Replaces the server's data by those of the case, and records its requests.
    pub(super) fn record(&self, case: &Case) -> Result<Recording> {
        let keys = (FILL / case.fill_laps).max(1);
        self.server.client()?.call(&["FLUSHALL"])?;
        throughput::fill(&self.server, self.kind, case, keys)?;
        let endpoint = if case.encrypted { self.server.endpoint.clone() } else { Endpoint::plain(self.server.port) };
        let mut load = Load::connect(&endpoint, 1, case.pipeline, case.batch(keys), case.reply)?;
        load.exactly(UNCOUNTED)?;
        let counted = COUNTED.min(case.requests(keys) - UNCOUNTED);
        control(&self.server, "--zero")?;
        load.exactly(counted)?;
        control(&self.server, "--dump")?;
        let (instructions, dump) = self.take_output()?;
        let per_request = |count: u64| count as f64 / counted as f64;
        let atomics = atomics::by_function(&dump, &self.program)?;
        // Each of our requests locks its slot.
        let fits = self.kind != Kind::Quorate || !atomics.is_empty();
        ensure!(fits, "callgrind's addresses don't fit {}: none has an atomic instruction", self.program.display());
        Ok(Recording {
            instructions: per_request(instructions),
            atomics: atomics.into_iter().map(|(function, count)| (function, per_request(count))).collect(),
        })
    }

    /// The number of instructions of the busiest thread, and callgrind's output for it. Removes the output of all threads.
    fn take_output(&self) -> Result<(u64, String)> {
        let mut busiest = (0, String::new());
        for entry in fs::read_dir(self.scratch.path())? {
            let path = entry?.path();
            let text = String::from_utf8_lossy(&fs::read(&path)?).into_owned();
            fs::remove_file(&path)?;
            let total = text.lines().rev().find_map(|line| line.strip_prefix("totals: ")?.trim().parse::<u64>().ok());
            if let Some(total) = total.filter(|total| *total > busiest.0) {
                busiest = (total, text);
            }
        }
        ensure!(busiest.0 > 0, "callgrind counted no instructions");
        Ok(busiest)
    }
}
