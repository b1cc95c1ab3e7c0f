//! Measures the CPU time of a new connection, and of a start from a snapshot and from an append-only file.

use std::time::Duration;

use anyhow::{Context, Result};

use super::options::{Append, Effort};
use super::report::{Figure, Unit};
use super::server::{Affinity, Kind, Launch, Launcher, Server};
use super::stalls::{filled, until};
use super::stats::Samples;
use super::{proc, progress};

/// Connections of one turn. All turns together must not use up the ephemeral ports.
const CONNECTIONS: u32 = 1000;

/// One client after the other connects, sends PING, and leaves. The servers take turns.
pub(super) fn connections(launcher: &Launcher, kinds: &[Kind], effort: &Effort) -> Result<Vec<Figure>> {
    let start = |kind: &Kind| Ok((launcher.start(&Launch::of(*kind, Affinity::ServerCore))?, Vec::new()));
    let mut servers = kinds.iter().map(start).collect::<Result<Vec<(Server, Vec<f64>)>>>()?;
    for _ in 0..effort.rounds {
        for (server, samples) in &mut servers {
            let before = proc::cpu(server.pid())?;
            for _ in 0..CONNECTIONS {
                server.client()?.call(&["PING"])?;
            }
            samples.push((proc::cpu(server.pid())?.saturating_sub(before) / CONNECTIONS).as_nanos() as f64);
        }
    }
    let mut figure = Figure::new("CPU per connection with one PING".to_owned(), Unit::Nanos);
    kinds.iter().zip(servers).for_each(|(kind, (_, samples))| figure.push(*kind, samples.into_iter().collect()));
    Ok(vec![figure])
}

/// Each server loads the files that it has written itself.
pub(super) fn starts(launcher: &Launcher, kinds: &[Kind], effort: &Effort) -> Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for (name, append) in [("a snapshot", Append::No), ("an append-only file of commands", Append::Everysec)] {
        let mut figure = Figure::new(format!("CPU per key of a start from {name}"), Unit::Nanos);
        for &kind in kinds {
            progress::show(&format!("start of {} from {name}", kind.name()));
            let folder = tempfile::tempdir()?;
            let path = folder.path().to_str().context("the temporary folder's name is no UTF-8")?;
            let extra = [append.arguments(), &["--auto-aof-rewrite-percentage", "0", "--dir", path]].concat();
            let first = filled(launcher, kind, Affinity::Anywhere, &extra, effort.keys)?;
            if append == Append::No {
                first.client()?.call(&["SAVE"])?;
            }
            first.end()?;
            let load = |_| -> Result<f64> {
                let server = launcher.start(&Launch { extra: &extra, ..Launch::of(kind, Affinity::ServerCore) })?;
                let keys = effort.keys.to_string();
                until("all keys are loaded", Duration::from_millis(5), || {
                    Ok(server.client()?.call(&["DBSIZE"]).is_ok_and(|count| count == keys))
                })?;
                Ok(proc::total_cpu(server.pid())?.as_nanos() as f64 / effort.keys as f64)
            };
            figure.push(kind, (0..effort.rounds).map(load).collect::<Result<Samples>>()?);
            progress::clear();
        }
        figures.push(figure);
    }
    Ok(figures)
}
