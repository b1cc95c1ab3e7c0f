//! Mistakes that tests plant in the recorder, to show that it needs each of its rules.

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
}

quorate_stdx::plantable!(Mistake);
