//! The leader, the sync set and the voters of a shard.

use std::collections::{BTreeMap, BTreeSet};

use quorate_stdx::{Addr, ReplId};

/// The most voters of a shard, and the most members of its sync set.
pub const MEMBERS_MAX: usize = 64;
/// In bytes.
const HOST_MAX: usize = 255;

/// Whether the host can be a word of a message. Servers with other addresses can't be members.
pub(crate) fn is_valid(addr: &Addr) -> bool {
    let is_word = !addr.host.contains(|c: char| c.is_whitespace() || c.is_control());
    (1..=HOST_MAX).contains(&addr.host.len()) && is_word
}

/// The members of a shard. Later ones replace earlier ones; see the crate's text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    /// The id of the shard. Its founder has chosen it.
    pub shard: ReplId,
    /// The term of the leader that proposed this membership.
    pub term: u64,
    /// Counts the memberships of the shard. The election of an only voter doesn't count.
    pub version: u64,
    pub leader: ReplId,
    /// The members that must have a write before its client gets the reply, including the leader.
    pub sync: BTreeSet<ReplId>,
    /// The voters, with and without data, by their id.
    pub voters: BTreeMap<ReplId, Addr>,
}

/// The place of a membership in the order of all: by term, then by version. The default is below that of each membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct MembershipNumber {
    pub term: u64,
    pub version: u64,
}

impl Membership {
    /// Later memberships have higher numbers.
    pub fn number(&self) -> MembershipNumber {
        MembershipNumber { term: self.term, version: self.version }
    }

    pub(crate) fn has_one_voter(&self) -> bool {
        self.voters.len() == 1
    }

    /// Whether `other` proves that this membership is from an old disk, whatever its term is (rule 13). An only voter stores each
    /// membership before it sends it, so only its past can have a smaller version than another server knows.
    pub(crate) fn is_outgrown_by(&self, other: &Membership) -> bool {
        self.has_one_voter() && self.shard == other.shard && self.version < other.version
    }

    /// The number of voters that decides.
    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }
}
