//! Deliberate bugs in the drivers of the gateway and of the owner.

use crate::Bug;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mistake {
    NoFence,
    FenceSparesWaiters,
    /// The search is content with the part of the log that the backlog has.
    NoCoverageRule,
    /// The search doesn't learn where a branch ends.
    NoBranchRule,
    AnswersBeforeCommit,
    ReceiptFollowsEffects,
    ReceiptsLackReads,
    /// The same for the replies of scripts that have not written.
    ReceiptsLackIdleScripts,
    /// The gateway judges EXEC by its own flags, and not by those of the queued commands.
    ExecCountsAsRead,
    /// A grant moves on although a batch with earlier receipts has not ended.
    GrantPassesReceipts,
    /// The search follows the fence at once, while a waiter can still be served.
    SearchesBeforeEnd,
    IgnoresStalls,
    NeverAsks,
    /// A proxy waits for a primary that only the other hosts reach.
    NoDetour,
    /// A gateway that stops closes a blocked client without asking the owner.
    DrainsWithoutRecall,
    /// A new feed begins at the end of the log.
    NoReplay,
    /// A feed is content with the part of the log that the backlog has.
    FeedSkipsGap,
    /// A feed sends the messages of a request whose effects a failover has cut off.
    FeedIgnoresCuts,
    FeedPrecedesCommit,
    MessagesFollowEffects,
    /// The gateway can't tell that it has seen a message.
    MessagesLackOffsets,
    /// A barrier doesn't wait for the messages before it.
    BarrierOvertakes,
    /// The next primary doesn't search for changes of a watched key.
    WatchMissesGap,
    WatchLacksPosition,
}

impl Mistake {
    pub(crate) fn is_in(self, bug: Option<Bug>) -> bool {
        bug == Some(Bug::Gateway(self))
    }
}
