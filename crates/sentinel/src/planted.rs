//! Deliberate bugs, with which the simulated world tests its checks. A release build contains none.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planted {
    /// A Sentinel reports a vote before it is durable.
    VotesBeforePersist,
    /// A Sentinel votes twice in the same epoch.
    VotesTwice,
    /// The id of a Sentinel moves to the sender of any hello with it.
    FollowsRivals,
    /// A majority of the reachable Sentinels is enough.
    MajorityOfLive,
    /// A replica with other data than the primary can be chosen like any other.
    IgnoresLineage,
    /// The amount of a replica's data does not count in the choice.
    IgnoresOffsets,
    /// All priorities but 0 count as equal in the choice.
    IgnoresPriorities,
    /// Any replica replaces a dead primary before the timeout.
    NeedsNoProof,
    /// A new Sentinel votes at once, without the reports of the others.
    VotesUnheard,
    /// A Sentinel does not wait for the replicas of an empty primary.
    AwaitsNoVerdict,
}

impl Planted {
    pub(crate) fn is(self, planted: Option<Planted>) -> bool {
        cfg!(debug_assertions) && planted == Some(self)
    }
}
