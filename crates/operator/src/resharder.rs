//! Moves slots for programs that have their own display and confirmation.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, bail};

use crate::change::{describe, drain, shares};
use crate::cluster_view::ClusterView;
use crate::node::Credentials;
use crate::plan::{self, Move};
use crate::{moving, whole};

/// A cluster to work on. Its methods block until the nodes have answered.
pub struct Resharder {
    cluster: ClusterView,
}

/// Slots that go from one node to another.
#[derive(Debug, Clone)]
pub struct PlannedMove {
    /// A description for people.
    pub text: String,
    /// The number of slots.
    pub slots: usize,
    step: Move,
}

impl Resharder {
    /// Connects to a cluster through any of its nodes.
    ///
    /// # Errors
    /// The node doesn't answer, or isn't part of a cluster.
    pub fn connect(entry: SocketAddr, credentials: &Credentials) -> Result<Resharder> {
        Ok(Resharder { cluster: ClusterView::settled(entry, credentials)? })
    }

    /// Plans moves that give every primary its share, including those without slots.
    ///
    /// # Errors
    /// The cluster has problems that must be fixed first.
    pub fn plan_rebalance(&self) -> Result<Vec<PlannedMove>> {
        whole(&self.cluster)?;
        Ok(self.describe(plan::rebalance(&shares(&self.cluster, &[], true)?, 0.0)))
    }

    /// Plans moves that take all slots from a node.
    ///
    /// # Errors
    /// The node isn't in the cluster, or no other node can take its slots.
    pub fn plan_drain(&self, from: SocketAddr) -> Result<Vec<PlannedMove>> {
        let member = self.cluster.members.iter().find(|member| member.address == from);
        let member = member.with_context(|| format!("{from} is no node of the cluster"))?;
        let Some(moves) = drain(&self.cluster, member)? else {
            bail!("{from} is the only node with slots; give slots to another primary first");
        };
        Ok(self.describe(moves))
    }

    fn describe(&self, moves: Vec<Move>) -> Vec<PlannedMove> {
        let described =
            |step: Move| PlannedMove { text: describe(&self.cluster, &step), slots: step.slots.len(), step };
        moves.into_iter().map(described).collect()
    }

    /// Moves slots. `on_progress` gets the number of slots done and a note, which may be empty.
    ///
    /// # Errors
    /// The slots have moved since they were planned, or a node refuses or is gone. Slots moved by then stay moved; a new plan covers
    /// the rest.
    pub fn carry_out(&mut self, planned: &PlannedMove, on_progress: &mut dyn FnMut(usize, &str)) -> Result<()> {
        let source = self.cluster.node(planned.step.from)?;
        if !planned.step.slots.iter().all(|slot| source.reported.slots.has(slot)) {
            bail!("{} no longer owns all of these slots; make a new plan", source.address);
        }
        moving::run(&mut self.cluster, &planned.step, on_progress).map(drop)
    }
}
