//! Measures the CPU time of a new connection.

use anyhow::Result;

use super::options::Effort;
use super::proc;
use super::report::Figure;
use super::server::{Affinity, Kind, Launch, Launcher, Server};

/// Connections of one turn. All turns together must not use up the ephemeral ports.
const CONNECTIONS: u32 = 1000;

/// One client after the other connects, sends PING, and leaves. The servers take turns.
pub(super) fn cost(launcher: &Launcher, kinds: &[Kind], effort: &Effort) -> Result<Vec<Figure>> {
    let start = |kind: &Kind| Ok((launcher.start(&Launch::of(*kind, Affinity::ServerCore))?, Vec::new()));
    let mut servers = kinds.iter().map(start).collect::<Result<Vec<(Server, Vec<f64>)>>>()?;
    for _ in 0..effort.rounds {
        for (server, micros) in &mut servers {
            let before = proc::cpu(server.pid())?;
            for _ in 0..CONNECTIONS {
                server.client()?.call(&["PING"])?;
            }
            micros.push((proc::cpu(server.pid())?.saturating_sub(before) / CONNECTIONS).as_secs_f64() * 1e6);
        }
    }
    let mut figure = Figure::new("CPU per connection with one PING", "µs");
    for (server, micros) in servers {
        figure.push(server.kind, micros);
    }
    Ok(vec![figure])
}
