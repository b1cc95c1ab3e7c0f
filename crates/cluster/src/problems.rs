//! What this node waits for or fails at, in words for operators. Each text is a sentence without its subject, which is this node.
//! It names the reason and the remedy. INFO shows the texts, and `quorate status` collects them from all nodes.

use quorate_advice::Advice;

use crate::NodeId;
use crate::cluster::Cluster;
use crate::event::NO_MEMBER;
use crate::failover::restart::Standing;
use crate::node::Node;

/// Most nodes or addresses that one text names, and most texts of one kind.
pub(crate) const MOST_NAMED: usize = 5;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Problems {
    /// Conditions that keep the cluster from its work.
    pub problems: Vec<String>,
    /// Conditions that an operator may have intended.
    pub warnings: Vec<String>,
}

impl Cluster {
    pub fn problems(&self) -> Problems {
        // The advice for a lost majority would leave two clusters.
        let separation = self.second_founding_problem().or_else(|| self.majority_problem());
        let problems = [self.founding_problem(), self.membership_problem(), self.restart_problem(), separation];
        let mut found = Problems { problems: problems.into_iter().flatten().collect(), warnings: Vec::new() };
        found.problems.extend(self.name_problem());
        found.warnings.extend(self.idleness());
        self.add_refusals(&mut found);
        self.add_balance_problems(&mut found);
        found
    }

    /// The address of a node, or else its ID.
    pub(crate) fn name_of(&self, id: NodeId) -> String {
        let known = self.nodes.get(id).filter(|node| node.address.ip.is_some());
        known.map_or_else(|| id.to_string(), |node| node.address.to_text())
    }

    fn membership_problem(&self) -> Option<String> {
        if !self.rejoining.is_forgotten {
            return None;
        }
        if self.manages_itself() {
            return Some("was forgotten by its cluster, and is joining it again".to_owned());
        }
        let member = &self.nodes.iter().find(|node| node.is_voter() && node.is_linked())?.address;
        let advice =
            Advice::MeetMember { ip: member.ip.as_deref()?.to_owned(), port: member.port, bus_port: member.bus_port };
        Some(format!("{NO_MEMBER}. {advice}"))
    }

    fn restart_problem(&self) -> Option<String> {
        match self.standing_after_restart() {
            Standing::Leads => None,
            Standing::Awaits(node) if node == self.me => None,
            Standing::Awaits(node) => Some(format!(
                "has restarted, and waits for its replica {}, which may have more data. Start that node. {}",
                self.name_of(node),
                Advice::DeleteAwaitedReplica { entry: self.name_of(self.me), id: node.to_string() }
            )),
            Standing::Yields(node) => Some(format!(
                "has restarted with less data than its replica {}, which should take over. {}",
                self.name_of(node),
                Advice::PromoteReplica { replica: self.name_of(node) }
            )),
        }
    }

    fn majority_problem(&self) -> Option<String> {
        if self.has_majority() || self.count_estranged_voters() > 0 || self.voter_count() == 0 {
            return None;
        }
        let absent: Vec<&Node> = self.nodes.iter().filter(|node| node.is_voter() && !node.is_fine()).collect();
        // A primary that has reported its own failure still runs.
        let is_silent = |node: &&&Node| !node.is_linked() || node.ping_sent.is_some();
        let names: Vec<String> =
            absent.iter().filter(is_silent).take(MOST_NAMED).map(|node| self.name_of(node.id)).collect();
        if names.is_empty() {
            return None;
        }
        Some(format!(
            "reaches only {} of {} voters, which is no majority. Start {}. {}",
            self.voter_count() - absent.len(),
            self.voter_count(),
            names.join(", "),
            Advice::RecoverMajority { entry: self.name_of(self.me) }
        ))
    }

    fn idleness(&self) -> Option<String> {
        let me = self.myself();
        if !self.state.is_ok || !me.is_primary() || !me.slots.is_empty() || self.is_witness() || self.leaves() {
            return None;
        }
        let remedy = if self.config.balance.is_some() {
            "quorate cluster balance shows the plan".to_owned()
        } else {
            let primaries = self.nodes.iter().filter(|node| node.leads_shard());
            let neediest = primaries.min_by_key(|node| self.replicas(node.id).count())?;
            let follow = Advice::FollowPrimary { id: neediest.id.to_string() };
            format!("{follow}. {}", Advice::TakeSlots { entry: self.name_of(self.me) })
        };
        Some(format!("is idle, with neither slots nor a primary. {remedy}"))
    }

    fn add_refusals(&self, found: &mut Problems) {
        // A refused node tries again after its node timeout.
        let window = self.config.election_timeout();
        let recent = self.membership.refused.iter().filter(|(_, refused)| self.now.mono.since(refused.heard) <= window);
        let others = recent.filter(|(node, _)| !self.membership.foreigners.contains_key(node));
        for (node, refused) in others.take(MOST_NAMED) {
            let list = if self.nodes.has(*node) { &mut found.problems } else { &mut found.warnings };
            list.push(format!("refuses node {node} at {}: {}", refused.place, refused.why));
        }
    }
}
