//! Deliberate bugs, with which the simulations show that they would notice a broken rule. Only builds with debug assertions have them.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planted {
    /// A status query leaves the incarnation open.
    NoFence,
    /// A fence doesn't wait for blocked requests.
    FenceSparesWaiters,
    /// The search follows the fence at once, while a waiter can still be served.
    SearchesBeforeEnd,
    /// A backlog that is too short counts as the proof that nothing has run.
    NoCoverageRule,
    /// The search doesn't learn where a branch ends.
    NoBranchRule,
    AnswersBeforeCommit,
    /// A receipt doesn't say that effects follow, so it counts although a failover has cut them off.
    ReceiptHidesEffects,
    ReceiptsLackReads,
    /// The same for the replies of scripts that have not written.
    ReceiptsLackIdleScripts,
    /// The gateway judges EXEC by its own flags, and not by those of the queued commands.
    ExecCountsAsRead,
    /// A grant moves on although a batch with earlier receipts has not ended.
    GrantPassesReceipts,
    IgnoresStalls,
    NeverAsks,
    /// A proxy waits for a primary that only the other hosts reach.
    NoDetour,
    /// A proxy keeps all its links awake.
    NeverRests,
    /// A gateway that stops closes a blocked client without asking the owner.
    DrainsWithoutRecall,
    /// A new feed begins at the end of the log.
    NoReplay,
    /// A feed passes over the part of the log that the backlog lacks.
    FeedSkipsGap,
    /// A feed sends the messages of a request whose effects a failover has cut off.
    FeedIgnoresCuts,
    FeedPrecedesCommit,
    /// The gateway doesn't drop the messages that it has seen.
    KeepsRepeatedMessages,
    /// A barrier doesn't wait for the messages before it.
    BarrierOvertakes,
    /// A subscription starts when it reaches the primary.
    SubscriptionStartsAtEnd,
    /// A subscription behind another request begins when that is done.
    SubscriptionStartsAtItsTurn,
    /// A replica doesn't note when messages arrive.
    SuccessorLacksTimes,
    /// A start barrier that comes too late for its place brings no messages.
    SendsNoOvertaking,
    /// A client that renews a subscription gets those messages a second time.
    RepeatsOvertaking,
    /// A subscription starts with its confirmation, although PUBLISH counts it from the arrival of its names on.
    CountsBeforeStart,
    /// A subscription ends before the messages that have counted it are committed.
    EndsBeforeCommit,
    /// The gateway reads a change of subscriptions only when the one before it is confirmed.
    ReadsNoChangeAhead,
    /// A client keeps its cache although the remote session that tracks its keys is gone.
    KeepsUntrackedCache,
    /// The next primary doesn't search for changes of a watched key.
    WatchMissesGap,
    WatchLacksPosition,
    /// An owner answers its share of a read on several shards, although a write has come during the round.
    ReadIgnoresWrites,
    /// A gateway lets a share run before the others are prepared.
    ShareRunsEarly,
    /// A request doesn't wait for a prepared share.
    RequestPassesShare,
    SharePassesShare,
    /// A repeated order runs a share again.
    ShareRunsAgain,
    /// No owner finishes the pipeline of a dead gateway.
    NeverFinishes,
    /// An owner runs an overdue share although another one may be absent.
    FinishesUnasked,
    /// An owner calls a share absent, and sets no fence.
    AbsentShareMayCome,
    /// A share is prepared on a slot that the share of a transaction has locked.
    ShareIgnoresLock,
    /// The share of a transaction locks a slot on which another one is prepared.
    LockIgnoresShare,
    /// An owner gives up a share that a finisher counts on.
    WithdrawsReportedShare,
}

/// The planted bug of this run, if there is one.
#[derive(Debug, Clone, Copy, Default)]
pub struct Bugs(pub Option<Planted>);

impl Bugs {
    #[inline]
    pub(crate) fn has(self, bug: Planted) -> bool {
        cfg!(any(test, debug_assertions)) && self.0 == Some(bug)
    }
}
