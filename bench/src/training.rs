//! The training load for profile-guided optimization: every throughput case with code of its own, the other commands, and a replica,
//! a snapshot and an append-only file beside writes. Code that it leaves out is optimized for size.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use super::cases::{CASES, CLIENTS, Case, SET_P16};
use super::commands;
use super::disturbances::{follow, save};
use super::load::Load;
use super::options::Effort;
use super::server::{Affinity, Kind, Launch, Launcher};

/// Enough to tell frequent code from rare code.
const KEYS: u64 = 100_000;
const REQUESTS: u64 = 300_000;

pub(super) fn run(server: &Path) -> Result<()> {
    let launcher = &Launcher::new(vec![(Kind::Quorate, server.to_owned())], None)?;
    for case in CASES.iter().filter(|case| !case.repeats_code) {
        eprintln!("training: {}", case.name);
        serve(launcher, case).with_context(|| format!("the training with {} failed", case.name))?;
    }
    let effort = Effort { rounds: 2, window: Duration::ZERO, keys: KEYS };
    commands::cost(launcher, &[Kind::Quorate], &effort).context("the training with the other commands failed")?;
    copy(launcher).context("the training with copies of the data failed")
}

fn serve(launcher: &Launcher, case: &Case) -> Result<()> {
    let server = launcher.start_for(case, Kind::Quorate, KEYS)?;
    Load::of(case, &server.endpoint, CLIENTS, KEYS)?.exactly(REQUESTS.min(case.requests(KEYS)))?;
    server.end()
}

fn copy(launcher: &Launcher) -> Result<()> {
    // Most containers have no io_uring, so the other way to the sockets needs training, too.
    let primary = launcher.filled(Kind::Quorate, Affinity::ServerCore, &["--io-uring", "no"], KEYS)?;
    let replica = launcher.start(&Launch::of(Kind::Quorate, Affinity::LoadCore))?;
    follow(&replica, &primary)?;
    save(&mut primary.client()?)?;
    let write = || Load::of(&SET_P16, &primary.endpoint, CLIENTS, KEYS)?.exactly(REQUESTS);
    write()?;
    primary.client()?.call(&["CONFIG", "SET", "appendonly", "yes"])?;
    write()?;
    replica.end()?;
    primary.end()
}
