//! The extension of a heartbeat with which voters agree on a retirement (`retirement.rs`).

use crate::NodeId;

/// Most nodes in a list. The others follow when these are retired.
pub(crate) const LONGEST_LIST: usize = 64;

/// A voter's report of the voters without slots that it can't reach. The lists are in the order of the IDs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AbsentVoters {
    pub(crate) absent: Vec<NodeId>,
    /// Those of them that the sender would retire.
    pub(crate) due: Vec<NodeId>,
    /// Those in the receiver's list that the sender doesn't know as voters.
    pub(crate) unknown: Vec<NodeId>,
}

impl AbsentVoters {
    /// `absent:due:unknown`
    pub(crate) fn to_word(&self) -> String {
        [&self.absent, &self.due, &self.unknown].map(|ids| NodeId::join(ids)).join(":")
    }

    pub(crate) fn parse(word: &[u8]) -> Option<AbsentVoters> {
        let mut lists = word.split(|byte| *byte == b':').map(NodeId::parse_list);
        let mut list = || lists.next()?.filter(|ids| ids.len() <= LONGEST_LIST && ids.is_sorted_by(|a, b| a < b));
        Some(AbsentVoters { absent: list()?, due: list()?, unknown: list()? })
    }
}
