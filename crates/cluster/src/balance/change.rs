//! The changes that the coordinator orders, and the limits that operators set for them.

use quorate_stdx::UnixMs;

use crate::NodeId;

/// The measure by which slots are shared out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Measure {
    #[default]
    Slots,
    Keys,
    /// Processor time of the commands on a slot.
    Load,
    /// Bytes of the requests and replies for a slot.
    Traffic,
}

impl Measure {
    pub(crate) const ALL: [Measure; 4] = [Measure::Slots, Measure::Keys, Measure::Load, Measure::Traffic];

    /// The word of the directive `cluster-balance-by`.
    pub fn word(self) -> &'static str {
        match self {
            Measure::Slots => "slots",
            Measure::Keys => "keys",
            Measure::Load => "load",
            Measure::Traffic => "traffic",
        }
    }

    /// Differences from the average that are ignored, in percent. Load and traffic change all the time.
    pub(crate) fn tolerance(self) -> u64 {
        match self {
            Measure::Slots | Measure::Keys => 10,
            Measure::Load | Measure::Traffic => 25,
        }
    }
}

/// A change that the coordinator can order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// `node` becomes a replica of `of`.
    Follow { node: NodeId, of: NodeId },
    /// The replica `node` becomes a spare, without data or a vote.
    Detach { node: NodeId },
    /// The replica `node` takes over from its primary.
    Promote { node: NodeId, of: NodeId },
    /// Slots go from one primary to another.
    Move { from: NodeId, to: NodeId, amount: Amount },
    /// A primary gives its share of the group with this first slot to another one.
    Join { from: NodeId, to: NodeId, group: u16 },
    /// All nodes forget `node`, which has left.
    Forget { node: NodeId },
}

/// How much a primary gives to another one. The source chooses the slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Amount {
    pub(crate) measure: Measure,
    /// The slots weigh at most this together; [`Amount::ALL`] if the source must become empty.
    pub(crate) most: u64,
    /// With this weight, no further slot is added.
    pub(crate) enough: u64,
}

impl Amount {
    pub(crate) const ALL: u64 = u64::MAX;
}

impl Change {
    /// The node that carries the change out.
    pub(crate) fn executor(&self, coordinator: NodeId) -> NodeId {
        match *self {
            Change::Follow { node, .. } | Change::Detach { node } | Change::Promote { node, .. } => node,
            Change::Move { from, .. } | Change::Join { from, .. } => from,
            Change::Forget { .. } => coordinator,
        }
    }
}

impl std::fmt::Display for Change {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Change::Follow { node, of } => write!(f, "{node} becomes a replica of {of}"),
            Change::Detach { node } => write!(f, "{node} becomes a spare"),
            Change::Promote { node, of } => write!(f, "{node} takes over from {of}"),
            Change::Move { from, to, .. } => write!(f, "{from} gives slots to {to}"),
            Change::Join { from, to, group } => {
                write!(f, "{from} gives {to} the slots that requests use with slot {group}")
            }
            Change::Forget { node } => write!(f, "all nodes forget {node}, which has left"),
        }
    }
}

/// Orders the changes of all coordinators in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TaskId {
    /// The coordinator's term.
    pub(crate) term: u64,
    /// Counts the changes of a term.
    pub(crate) number: u64,
}

/// A change that was ordered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Task {
    pub(crate) id: TaskId,
    /// The node that carries it out.
    pub(crate) by: NodeId,
    pub(crate) change: Change,
}

/// The end of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Done {
    pub(crate) id: TaskId,
    pub(crate) succeeded: bool,
}

/// A kind of change that operators can forbid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeKind {
    /// Moves of slots.
    Slots,
    /// New primaries for replicas and for empty nodes, and promotions.
    Replicas,
}

impl ChangeKind {
    pub const ALL: [ChangeKind; 2] = [ChangeKind::Slots, ChangeKind::Replicas];

    /// The word of CLUSTER SETBALANCE.
    pub fn word(self) -> &'static str {
        match self {
            ChangeKind::Slots => "slots",
            ChangeKind::Replicas => "replicas",
        }
    }
}

/// An operator's order about the balancer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Steering {
    /// Begin no change before this time, or before an operator resumes the balancer.
    Pause(Option<UnixMs>),
    Resume,
    Forbid(ChangeKind),
    Allow(ChangeKind),
    /// This node will leave the cluster, or will stay after all.
    Leave(bool),
}

/// The limits that operators have set. All nodes keep the latest ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Limits {
    /// Grows with each order, so the greatest limits are the latest.
    pub(crate) version: u64,
    /// No change begins before this time.
    pub(crate) paused_until: UnixMs,
    pub(crate) forbids_slots: bool,
    pub(crate) forbids_replicas: bool,
}

impl Limits {
    /// Stands for a pause without an end.
    pub(crate) const FOREVER: UnixMs = UnixMs(i64::MAX);

    pub(crate) fn is_paused(&self, now: UnixMs) -> bool {
        now < self.paused_until
    }

    pub(crate) fn forbids(&self, kind: ChangeKind) -> bool {
        match kind {
            ChangeKind::Slots => self.forbids_slots,
            ChangeKind::Replicas => self.forbids_replicas,
        }
    }

    pub(crate) fn set_forbidden(&mut self, kind: ChangeKind, is_forbidden: bool) {
        match kind {
            ChangeKind::Slots => self.forbids_slots = is_forbidden,
            ChangeKind::Replicas => self.forbids_replicas = is_forbidden,
        }
    }
}

/// The part of the balancer that nodes.conf keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct SavedBalance {
    pub(crate) limits: Limits,
    /// This node has announced its departure.
    pub(crate) leaves: bool,
}

impl SavedBalance {
    /// `version:paused until:forbids slots:forbids replicas:leaves`
    pub(crate) fn parse(word: &[u8]) -> Option<SavedBalance> {
        let text = std::str::from_utf8(word).ok()?;
        let numbers: Vec<i64> = text.split(':').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let &[version, paused_until, slots, replicas, leaves] = &numbers[..] else { return None };
        let limits = Limits {
            version: u64::try_from(version).ok()?,
            paused_until: UnixMs(paused_until),
            forbids_slots: slots != 0,
            forbids_replicas: replicas != 0,
        };
        Some(SavedBalance { limits, leaves: leaves != 0 })
    }
}

impl std::fmt::Display for SavedBalance {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Limits { version, paused_until, forbids_slots, forbids_replicas } = self.limits;
        let [slots, replicas, leaves] = [forbids_slots, forbids_replicas, self.leaves].map(u8::from);
        write!(f, "{version}:{}:{slots}:{replicas}:{leaves}", paused_until.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_word_of_nodes_conf_is_read_as_it_is_written() {
        let limits = Limits { version: 3, paused_until: Limits::FOREVER, forbids_slots: true, forbids_replicas: false };
        let saved = SavedBalance { limits, leaves: true };
        assert_eq!(SavedBalance::parse(saved.to_string().as_bytes()), Some(saved));
        for bad in ["", "1:2:3:4", "1:2:3:4:5:6", "-1:0:0:0:0", "a:0:0:0:0"] {
            assert_eq!(SavedBalance::parse(bad.as_bytes()), None, "{bad}");
        }
    }
}
