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
    /// A node that doesn't own the slot confirms a delivery.
    ConfirmationWithoutSlot,
    /// The release of a lock wakes no waiter.
    LostWakeUp,
}

#[cfg(test)]
thread_local! {
    pub(crate) static PLANTED: std::cell::Cell<Option<Mistake>> = const { std::cell::Cell::new(None) };
}

impl Mistake {
    #[cfg(test)]
    pub(crate) fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }

    #[cfg(not(test))]
    pub(crate) fn is_planted(self) -> bool {
        false
    }
}
