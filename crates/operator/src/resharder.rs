//! Moves slots for programs that have their own display and confirmation. Each function blocks until the nodes have answered.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, bail};
use quorate_access::Login;

use crate::change::{describe, drain, shares};
use crate::cluster_view::ClusterView;
use crate::plan::{self, Move};
use crate::{moving, whole};

/// Slots that go from one node to another.
#[derive(Debug, Clone)]
pub struct PlannedMove {
    /// A description for people.
    pub text: String,
    /// The number of slots.
    pub slots: usize,
    step: Move,
    /// A node of the cluster.
    entry: SocketAddr,
}

impl PlannedMove {
    /// Plans moves that give every primary its share, including those without slots. `entry` is any node of the cluster.
    ///
    /// # Errors
    /// The node doesn't answer, or the cluster has problems that must be fixed first.
    pub fn rebalance(entry: SocketAddr, login: &Login) -> Result<Vec<PlannedMove>> {
        let cluster = ClusterView::settled(entry, login)?;
        whole(&cluster)?;
        let moves = plan::rebalance(&shares(&cluster, &[], true)?, 0.0);
        Ok(moves.into_iter().map(|step| PlannedMove::of(&cluster, step)).collect())
    }

    /// Plans moves that take all slots from a node.
    ///
    /// # Errors
    /// The node doesn't answer or isn't in a cluster, or no other node can take its slots.
    pub fn drain(from: SocketAddr, login: &Login) -> Result<Vec<PlannedMove>> {
        let cluster = ClusterView::settled(from, login)?;
        let member = cluster.members.iter().find(|member| member.address == from);
        let member = member.with_context(|| format!("{from} is no node of the cluster"))?;
        let moves = drain(&cluster, member)?
            .with_context(|| format!("{from} is the only node with slots; give slots to another primary first"))?;
        Ok(moves.into_iter().map(|step| PlannedMove::of(&cluster, step)).collect())
    }

    fn of(cluster: &ClusterView, step: Move) -> PlannedMove {
        PlannedMove { text: describe(cluster, &step), slots: step.slots.len(), step, entry: cluster.entry }
    }

    /// Moves slots. `on_progress` gets the number of slots done and a note, which may be empty.
    ///
    /// # Errors
    /// The slots have moved since they were planned, or a node refuses or is gone. Slots moved by then stay moved; a new plan covers
    /// the rest.
    pub fn carry_out(&self, login: &Login, on_progress: &mut dyn FnMut(usize, &str)) -> Result<()> {
        let mut cluster = ClusterView::settled(self.entry, login)?;
        let source = cluster.node(self.step.from)?;
        if !self.step.slots.are_in(&source.reported.slots) {
            bail!("{} no longer owns all of these slots; make a new plan", source.address);
        }
        moving::run(&mut cluster, &self.step, on_progress).map(drop)
    }
}
