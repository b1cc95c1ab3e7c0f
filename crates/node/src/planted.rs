//! Deliberate bugs, with which the simulated world tests its checks. A release build contains none.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planted {
    /// The first handshake after a start names no shard, so any primary sends a snapshot.
    StartsWithoutShard,
    /// A server takes its files for intact because of its present settings.
    TrustsSettings,
    /// A primary without `sync-replication` sends its snapshot to a member of a sync set.
    OverwritesMembers,
    /// A second server with the id of a member is admitted.
    AdmitsDuplicates,
    /// CLUSTER RESET of a replica counts as a promotion in its shard.
    ResetPromotes,
    /// A replica that is promoted right after its move to another shard stands in the former one.
    StandsInFormerShard,
    /// Replicas give their writes up for a leader that has elected itself with a disk from before they joined.
    FollowsOlderMembership,
    /// A leader chooses its witnesses from any zones.
    IgnoresZones,
    /// A copy that was refused tries again at its next start.
    ForgetsRefusal,
    /// A process at a new address becomes a member although no peer answers.
    TakesSilenceForMove,
    /// A process at a new address doesn't wait although its peers have just been copied.
    IgnoresOtherCopies,
    /// A former address that accepts connections and doesn't answer counts as free.
    ReplacesFrozenOriginal,
}

impl Planted {
    pub(crate) fn is(self, planted: Option<Planted>) -> bool {
        cfg!(any(test, debug_assertions)) && planted == Some(self)
    }
}
