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
    /// The steps and the request for the vote leave before the decider has its locks.
    VoteBeforeDecidersLocks,
    /// One of several voters waits for a lock.
    VoterWaits,
    /// One of several voters frees the slots that it has only read.
    VoterFreesReadSlots,
    /// One of several voters votes without writes, and so frees all its slots.
    ReaderVotes,
    /// The decider forgets a commit that is applied, but not replicated.
    DoneBeforeReplicated,
    /// A new primary answers scans before it has the outcomes of its votes.
    ScanBeforeOutcomes,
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
    /// A voter that has got the decider's slot logs the abort, but keeps its vote.
    AbortKeepsOwnVote,
    /// The release of a lock wakes no waiter.
    LostWakeUp,
}

quorate_stdx::plantable!(Mistake);
