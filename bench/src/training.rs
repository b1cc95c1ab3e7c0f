//! The training load for profile-guided optimization: every throughput case with code of its own, the other commands, and a replica,
//! a snapshot and an append-only file beside writes. Code that it leaves out is optimized for size.

use anyhow::{Context, Result};

use super::cases::{CASES, CLIENTS, Case, SET_P16};
use super::commands;
use super::disturbances::{follow, save};
use super::load::Load;
use super::progress;
use super::server::{Affinity, Kind, Launch, Launcher, Server};
use super::stalls::filled;
use super::throughput;

/// Enough to tell frequent code from rare code.
const KEYS: u64 = 100_000;
const REQUESTS: u64 = 300_000;

pub(super) fn run(launcher: &Launcher) -> Result<()> {
    for case in CASES.iter().filter(|case| !case.repeats_code) {
        progress::show(&format!("training: {}", case.name));
        serve(launcher, case).with_context(|| format!("the training with {} failed", case.name))?;
    }
    commands::cost(launcher, &[Kind::Quorate], 2).context("the training with the other commands failed")?;
    progress::show("training: replica, snapshot, append-only file");
    copy(launcher).context("the training with copies of the data failed")?;
    progress::clear();
    Ok(())
}

fn serve(launcher: &Launcher, case: &Case) -> Result<()> {
    let launch =
        Launch { extra: case.directives, encrypted: case.encrypted, ..Launch::of(Kind::Quorate, Affinity::ServerCore) };
    let server = launcher.start(&launch)?;
    throughput::fill(&server, Kind::Quorate, case, KEYS)?;
    Load::connect(&server.endpoint, CLIENTS, case.pipeline, case.batch(KEYS), case.reply)?
        .exactly(REQUESTS.min(case.requests(KEYS)))?;
    server.end()
}

fn copy(launcher: &Launcher) -> Result<()> {
    // Most containers have no io_uring, so the other way to the sockets needs training, too.
    let primary = filled(launcher, Kind::Quorate, Affinity::ServerCore, &["--io-uring", "no"], KEYS)?;
    let replica = launcher.start(&Launch::of(Kind::Quorate, Affinity::LoadCore))?;
    follow(&replica, &primary)?;
    save(&mut primary.client()?)?;
    let write = |server: &Server| {
        Load::connect(&server.endpoint, CLIENTS, SET_P16.pipeline, SET_P16.batch(KEYS), SET_P16.reply)?
            .exactly(REQUESTS)
    };
    write(&primary)?;
    primary.client()?.call(&["CONFIG", "SET", "appendonly", "yes"])?;
    write(&primary)?;
    replica.end()?;
    primary.end()
}
