//! Mistakes that tests plant in the machines, to show that they need each of their rules.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mistake {
    AppliedWithoutCommit,
    CommitWithoutPrepare,
    CommitWithoutApplied,
    AppliedTwice,
    TakeWithoutGive,
    /// A cut doesn't wait for the next poll, which brings the records that its own depend on.
    NoHorizon,
    /// A poll counts although it is older than a copy.
    OldPoll,
    /// A stream counts for slots that its shard doesn't serve.
    AnyStream,
    /// A derivation counts although its stream doesn't follow the slots of its inputs.
    AnyInput,
    /// A slot's new owner is followed without proof that it has the same data.
    BlindTake,
    /// A copy counts before its shard was seen to serve the slots.
    UnconfirmedCopy,
    /// A shard's slots after a failover count as those at its promotion.
    LateConfirmation,
    /// A server with the right replication ID counts, however old its state is.
    AnyOffset,
    /// The identity is lost at a restart, or with a new base.
    RestartForgets,
    BaseForgets,
    /// A standby plays a copy before all of it has arrived.
    EarlyCopy,
    /// The operator's word also counts for later copies.
    LastingConsent,
    /// An instant counts from its question on, however late the answer was.
    NoSpread,
    /// Instants are in the time of the recorder's machine.
    OwnClock,
    /// An order to switch counts in any term.
    SwitchInAnyTerm,
    /// A link believes its directory, although its servers know a later term.
    OldDirectory,
    /// Servers obey a link process that another one has replaced.
    AnyHolder,
    /// A link with an empty directory tells a decision that only some shards have.
    UnfinishedRecord,
    /// A backup goes on writing without renewing its lease.
    EndlessLease,
    /// A backup waits only one term, even if the lease is renewed meanwhile.
    UnseenRenewal,
    /// Any server at a known address belongs to the deployment.
    AnyMember,
    /// A node of a cluster counts although another one has its slots in a higher epoch.
    AnyEpoch,
    /// A primary that doesn't continue the journal keeps its rank.
    NoDoubt,
    /// The address of a primary is forgotten when no replica names it.
    ForgottenPrimary,
    /// Any server with the primary's past may replace it.
    AnyHeir,
    /// A link writes beside another one that runs.
    BesideRival,
    /// A link replaces keys that it has not written.
    AnyKeys,
    /// A link that takes a target leaves the registration of the previous one.
    StaleRegistration,
    /// A resumed restore chooses its instant again.
    SecondChoice,
    /// A restore keeps batches that lie beyond its instant.
    KeptFuture,
    /// A restore that was interrupted while it opened the shards counts as incomplete.
    UnmarkedEnd,
}

quorate_stdx::plantable!(Mistake);
