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
    /// A slot's new owner is followed without proof that it has the same data.
    BlindTake,
    /// A copy counts before its shard was seen to serve the slots.
    UnconfirmedCopy,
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
    /// A backup goes on writing without renewing its lease.
    EndlessLease,
}

quorate_stdx::plantable!(Mistake);
