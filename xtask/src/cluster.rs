//! `cargo xtask cluster`: measures the cluster, one figure per command.

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};

use crate::workspace::{self, TUNED, cargo};

/// Measure idle nodes, failure detection, slot migration or automatic balance in a cluster
#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(subcommand)]
    what: What,
}

#[derive(clap::Subcommand)]
enum What {
    /// Measure the CPU time and the traffic of an idle node, for Quorate and Redis
    Idle {
        /// Number of nodes in each of the two clusters; half of them are replicas
        #[arg(long, default_value_t = 30)]
        nodes: usize,
        /// Duration of the measurement, in seconds
        #[arg(long, default_value_t = 30)]
        seconds: u64,
    },
    /// Simulate how a large cluster agrees on a failure, and recovers after a third of its nodes were cut off
    Large {
        /// Number of nodes
        #[arg(long, default_value_t = 1000)]
        nodes: usize,
        /// SVG file for the plot (default: target/cluster/large.svg)
        #[arg(long)]
        svg: Option<PathBuf>,
    },
    /// Simulate how the automatic balance gives work to many new nodes of a large cluster
    Grow {
        /// Number of nodes; half of them are replicas
        #[arg(long, default_value_t = 1000)]
        nodes: usize,
        /// Number of new nodes
        #[arg(long, default_value_t = 100)]
        more: usize,
    },
    /// Measure slot migration under writes: its speed, the latency of the writes, and redis-cli's speed between Redis nodes
    Moves {
        /// Number of keys
        #[arg(long, default_value_t = 300_000)]
        keys: usize,
        /// Writes per second
        #[arg(long, default_value_t = 30_000)]
        rate: usize,
    },
}

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    let command = match &options.what {
        What::Idle { nodes, seconds } => {
            let mut command = cargo();
            command.args(["run", "--quiet", "--profile", TUNED, "--package", "quorate-interop"]);
            command.args(["--bin", "harness", "--", "cluster"]);
            command.args(["--nodes", &nodes.to_string(), "--seconds", &seconds.to_string()]);
            with_server(command)?
        }
        What::Large { nodes, svg } => {
            let svg = match svg {
                Some(path) => std::path::absolute(path)?,
                None => workspace::scratch("cluster")?.join("large.svg"),
            };
            let mut command = cargo();
            command.env("SIM_NODES", nodes.to_string()).env("SIM_SVG", &svg);
            let test = "a_large_cluster_agrees_on_a_failure_and_settles_after_a_cut";
            command.args(["test", "--quiet", "--profile", TUNED, "--package", "quorate-cluster", "--lib", test]);
            command.args(["--", "--nocapture"]);
            command
        }
        What::Grow { nodes, more } => {
            let mut command = cargo();
            command.env("SIM_NODES", nodes.to_string()).env("SIM_MORE", more.to_string());
            command.args(["test", "--quiet", "--profile", TUNED, "--package", "quorate-cluster", "--lib"]);
            command.args(["a_cluster_settles_after_many_nodes_have_joined", "--", "--nocapture"]);
            command
        }
        What::Moves { keys, rate } => {
            let mut command = cargo();
            command.env("MIGRATION_KEYS", keys.to_string()).env("MIGRATION_RATE", rate.to_string());
            command.args(["test", "--quiet", "--profile", TUNED, "--package", "quorate-interop"]);
            command.args(["--test", "it", "cluster_migration_speed::", "--", "--nocapture", "--test-threads", "1"]);
            with_server(command)?
        }
    };
    finish(command)
}

/// Sets the server of a command to a new build, unless QUORATE_BINARY names one.
fn with_server(mut command: Command) -> Result<Command> {
    if std::env::var_os("QUORATE_BINARY").is_none() {
        command.env("QUORATE_BINARY", workspace::tuned_server()?);
    }
    Ok(command)
}

fn finish(mut command: Command) -> Result<ExitCode> {
    let ended = command.status().with_context(|| format!("can't start {command:?}"))?;
    Ok(if ended.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
