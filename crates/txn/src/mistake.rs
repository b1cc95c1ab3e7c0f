//! Mistakes that tests plant in the machines, to show that the simulator finds them.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mistake {
    VoteBeforeReplicated,
    AnswerBeforeReplicated,
    DeliveryBeforeReplicated,
    ConfirmationBeforeReplicated,
    AbortBeforeReplicated,
    IntentTimesOut,
    /// A participant votes although it has lost its locks meanwhile.
    VoteWithoutLocks,
    /// A participant is asked for its vote while another one still waits for locks.
    EarlyVote,
    /// A snapshot has the changes of drafts.
    #[cfg(test)]
    SnapshotOverDraft,
    /// A read is confirmed although a key has changed since.
    ReadIgnoresChanges,
    /// A read is confirmed although a transaction has locked a slot since.
    ReadIgnoresLocks,
    /// An attempt loses its locks, but its changes stay.
    DraftOutlastsLocks,
    /// A node that doesn't own the slot confirms a delivery.
    ConfirmationWithoutSlot,
    /// The release of a lock wakes no waiter.
    LostWakeUp,
}

quorate_stdx::plantable!(Mistake);
