//! `cargo xtask cluster`: measures the cluster, one figure per command.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;

use crate::interop::name_server;
use crate::process::exit_code_of;
use crate::workspace::{self, TUNED, cargo};

/// Measure idle nodes, failure detection, slot migration or automatic balance in a cluster
#[derive(clap::Subcommand)]
pub(crate) enum What {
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

pub(crate) fn run(what: &What) -> Result<ExitCode> {
    let mut command = cargo();
    command.args([
        if matches!(what, What::Idle { .. }) { "run" } else { "test" },
        "--quiet",
        "--profile",
        TUNED,
        "--package",
    ]);
    match what {
        What::Idle { nodes, seconds } => {
            name_server(&mut command, workspace::tuned_server)?;
            command.args(["quorate-interop", "--bin", "harness", "--", "cluster"]);
            command.args(["--nodes", &nodes.to_string(), "--seconds", &seconds.to_string()]);
        }
        What::Large { nodes, svg } => {
            let svg = match svg {
                Some(path) => std::path::absolute(path)?,
                None => workspace::scratch("cluster")?.join("large.svg"),
            };
            command.env("SIM_NODES", nodes.to_string()).env("SIM_SVG", &svg);
            let test = "a_large_cluster_agrees_on_a_failure_and_settles_after_a_cut";
            command.args(["quorate-cluster", "--lib", test, "--", "--nocapture"]);
        }
        What::Grow { nodes, more } => {
            command.env("SIM_NODES", nodes.to_string()).env("SIM_MORE", more.to_string());
            let test = "a_cluster_settles_after_many_nodes_have_joined";
            command.args(["quorate-cluster", "--lib", test, "--", "--nocapture"]);
        }
        What::Moves { keys, rate } => {
            name_server(&mut command, workspace::tuned_server)?;
            command.env("MIGRATION_KEYS", keys.to_string()).env("MIGRATION_RATE", rate.to_string());
            command.args(["quorate-interop", "--test", "it", "cluster::migration_speed::"]);
            command.args(["--", "--nocapture", "--test-threads", "1"]);
        }
    }
    exit_code_of(&mut command)
}
