//! Measures the safe deployment: three nodes with `profile store`, beside peers with two asynchronous replicas.
//!
//! The clients use the plain port of the primary. All processes share all cores, and the deployments take turns. So the figures are
//! throughputs, and only their ratios mean anything.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_stdx::free_port;

use super::cases::{self, ALWAYS, CLIENTS, EVERYSEC};
use super::client::Client;
use super::disturbances::follow;
use super::load::{Bounds, Load};
use super::options::Effort;
use super::report::Figure;
use super::server::{Affinity, Kind, Launch, Launcher, Server};
use super::transport::Endpoint;
use super::wait::until;

/// The numbers of clients, each with their case.
const LOADS: [(usize, &str); 3] = [(1, "set"), (CLIENTS, "set"), (CLIENTS, "set-p16")];
/// A replica that shares its core with the load generator may fall behind. The primary must not drop it for that.
const LONG_TIMEOUTS: &[&str] =
    &["--repl-diskless-sync-delay", "0", "--client-output-buffer-limit", "replica 0 0 0", "--repl-timeout", "600"];

struct Deployment {
    /// The primary comes first.
    servers: Vec<Server>,
    loads: Vec<Load>,
    /// For each load, the SETs a second in each round.
    rates: [Vec<f64>; LOADS.len()],
}

pub(super) fn throughput(launcher: &Launcher, kinds: &[Kind], effort: &Effort) -> Result<Vec<Figure>> {
    launcher.cores.move_to(Affinity::Anywhere)?;
    let mut figures = Vec::new();
    for (append, policy) in [(EVERYSEC, "everysec"), (ALWAYS, "always")] {
        let start = |kind: &Kind| Deployment::start(launcher, *kind, append, effort).with_context(|| kind.name());
        let mut deployments = kinds.iter().map(start).collect::<Result<Vec<_>>>()?;
        for round in 0..effort.rounds as usize {
            for turn in 0..kinds.len() {
                deployments[(round + turn) % kinds.len()].round(effort)?;
            }
        }
        for (index, (clients, case)) in LOADS.into_iter().enumerate() {
            let mut figure = Figure::new(format!("{case} of {clients} clients, appendfsync {policy}"), "1/s");
            for (kind, deployment) in kinds.iter().zip(&deployments) {
                figure.push(*kind, deployment.rates[index].iter().copied());
            }
            figures.push(figure);
        }
    }
    launcher.cores.move_to(Affinity::LoadCore)?;
    Ok(figures)
}

/// Starts three nodes that form a shard. Returns them with their plain ports, the primary first.
fn start_ours(launcher: &Launcher, directives: &[&str]) -> Result<Vec<(Server, u16)>> {
    let ports = [(); 3].map(|()| [(); 3].map(|()| free_port()));
    let seeds = ports.map(|[port, bus, _]| format!("127.0.0.1:{port}@{bus}")).join(" ");
    let mut nodes = Vec::new();
    for [port, bus, plain] in ports {
        let own = format!(
            "--profile store --metrics-port 0 --cluster-port {bus} --plain-port {plain} --cluster-join {seeds}"
        );
        let extra = Vec::from_iter(own.split(' ').chain(directives.iter().copied()));
        let launch = Launch { port: Some(port), extra: &extra, ..Launch::of(Kind::Quorate, Affinity::Anywhere) };
        nodes.push((launcher.start(&launch)?, plain));
    }
    until("the shard has three members", Duration::from_millis(50), || {
        nodes.rotate_left(1);
        let (first, _) = &nodes[0];
        Ok(first.client()?.info("replication", "sync_repl_members")? == "3")
    })?;
    let (_, plain_port) = nodes[0];
    let mut client = Client::connect(plain_port)?;
    until("the shard takes writes", Duration::from_millis(50), || Ok(client.call(&["SET", "ready", "1"]).is_ok()))?;
    Ok(nodes)
}

impl Deployment {
    fn start(launcher: &Launcher, kind: Kind, append: &[&str], effort: &Effort) -> Result<Deployment> {
        let directives = [append, LONG_TIMEOUTS].concat();
        let (servers, port) = if kind == Kind::Quorate {
            let (servers, ports): (Vec<Server>, Vec<u16>) = start_ours(launcher, &directives)?.into_iter().unzip();
            (servers, ports[0])
        } else {
            let launch = Launch { extra: &directives, ..Launch::of(kind, Affinity::Anywhere) };
            let servers = (0..3).map(|_| launcher.start(&launch)).collect::<Result<Vec<_>>>()?;
            for replica in &servers[1..] {
                follow(replica, &servers[0])?;
            }
            let port = servers[0].port;
            (servers, port)
        };
        let connect = |(clients, case)| {
            Ok(Load::of(cases::find(case)?, &Endpoint::plain(port), clients, effort.keys)?.sleeping())
        };
        Ok(Deployment {
            servers,
            loads: LOADS.into_iter().map(connect).collect::<Result<_>>()?,
            rates: Default::default(),
        })
    }

    fn round(&mut self, effort: &Effort) -> Result<()> {
        let bounds =
            Bounds { warmup: effort.window.min(Duration::from_secs(2)) / 5, window: effort.window, requests: u64::MAX };
        for (load, rates) in self.loads.iter_mut().zip(&mut self.rates) {
            let window = load.measure(bounds, || Ok(Duration::ZERO))?;
            rates.push(window.requests as f64 / window.elapsed.as_secs_f64());
            // Asynchronous replicas must not work in the time of the next measurement.
            for replica in &self.servers[1..] {
                caught_up(&self.servers[0], replica)?;
            }
        }
        Ok(())
    }
}

fn caught_up(primary: &Server, replica: &Server) -> Result<()> {
    let mut primary = primary.client()?;
    let mut replica = replica.client()?;
    until("the replica has caught up", Duration::from_millis(10), || {
        ensure!(replica.info("replication", "master_link_status")? == "up", "the replica lost its link");
        let written: u64 = primary.info("replication", "master_repl_offset")?.parse()?;
        let applied: u64 = replica.info("replication", "slave_repl_offset")?.parse()?;
        Ok(applied >= written)
    })
}
