//! Deliberate bugs, with which the simulated world tests its checks. Each one breaks a rule of the protocol, and its
//! text has a schedule that shows it. A release build contains none.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planted {
    /// Rule 1: replies don't wait for one of the members. Its link fails, a client gets a reply, and the leader dies.
    ForgetsMember,
    /// Rule 2: a silent member no longer counts as soon as its removal is proposed. The proposal reaches no voter, so
    /// the removed member can be elected.
    RemovesEarly,
    /// Rule 3: a joining member doesn't count before its membership holds. The leader doesn't hear that it holds, and
    /// the new member can be elected.
    JoinsUncounted,
    /// Rule 3: a new leader lets a replica join that lacks writes of an earlier term. While a member is away, the leader doesn't
    /// know that they are committed. The leader fails before the replica has caught up.
    JoinsBehind,
    /// Rule 4: a server outside of the sync set may lead.
    LeadsUnlisted,
    /// Rule 5: a voter goes on accepting the previous leader after its vote.
    AcceptsOldTerms,
    /// A voter votes for two candidates in one term.
    VotesTwice,
    /// Rule 6: a new leader doesn't wait for the promises to its predecessor, which still answers reads.
    SkipsPromises,
    /// Rule 6: a promise counts from its arrival. A leader that was frozen reads it much later.
    CountsFromArrival,
    /// A voter forgets its promises in a restart, and lets the next leader begin at once.
    ForgetsPromises,
    /// Rule 7: a server that has lost data may lead.
    LeadsIncomplete,
    /// A server founds a shard without a replica. It may have lost its directory, and then it acknowledges writes beside
    /// the old shard.
    FoundsAlone,
    /// A leader changes the voters before a membership of its term holds. Two changes by two leaders can then have
    /// majorities without a common voter. This was a flaw of Raft's changes by single servers.
    ChangesVotersEarly,
    /// A leader counts its own vote for a membership before the disk has it. After a restart, it forgets the membership.
    CountsUnsaved,
    /// A candidate raises its term in each round. With slow disks, no vote is stored in time.
    HurriesElections,
    /// After a restart, a voter assumes that its last promise was a short one, although its leader is distant. It also skips the wait
    /// of rule 13, which outlasts the promises of the simulated distances.
    ForgetsLongPromises,
    /// Rule 9: only members are compared. A leader that was alone returns with less than the removed member has.
    IgnoresOutsiders,
    /// Rule 9: a restarted leader doesn't lead although the members continue with its data.
    NeverCompares,
    /// Rule 10: a server stays in its shard for ever. Emptied and promoted, it is elected there. Moved, it is refused.
    NeverLeaves,
    /// Rule 10: an empty replica stays in a shard of which no data are left, and refuses the restored primary.
    GuardsNothing,
    /// Rule 10: a leader without a lease changes nothing, so the replica of two servers can't be replaced.
    NeedsLeaseToRetire,
    /// The last leader notices only a circle of replicas that have their links.
    MissesCircles,
    /// A replica that was told to follow another one never returns to its leader.
    StaysBehindReplica,
    /// A refusing primary doesn't tell a candidate where the other replicas are.
    HidesAddresses,
    /// Rule 11: a leader goes on alone when its last replica needs a snapshot or falls silent.
    CommitsAlone,
    /// A delay of all members counts against each of them, so the slower of two equal replicas is removed.
    BlamesSharedDelay,
    /// Rule 13: a restarted member leads by its own record. Its log was cut while all servers were down.
    BelievesOwnDisk,
    /// Rule 13: the record also holds for a log that has taken writes elsewhere. It outranks the whole ones.
    BelievesForeignLog,
    /// Rule 13: a candidate compares only with the first majority. The member with the longer log answers a moment later.
    SkipsHearing,
    /// Rule 13: the prefix of a member with an old disk lets a server lead that has missed writes.
    BelievesOtherDisk,
    /// Rule 13: a member yields to the longer log of a replica outside of the sync set, but that one never stands.
    BlockedByOutsider,
    /// Rule 13: a disk from before the other voters joined goes on leading after they have answered.
    LeadsWithOldMembership,
    /// Rule 14: a replica gets a lease although it has missed writes outside of the sync set.
    LeasesToAnyReplica,
    /// Rule 14: a lease counts from its arrival. The member was frozen and removed meanwhile.
    ReadsFromArrival,
    /// Rule 14: a removed member no longer counts although its lease lasts.
    ForgetsReaders,
    /// Rule 14: a leader frees the voters while leases last. Its successor goes on without such a member.
    ResignsWithReaders,
}

/// The planted bug of this run, if there is one.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Bugs(pub(crate) Option<Planted>);

impl Bugs {
    pub(crate) fn has(self, bug: Planted) -> bool {
        cfg!(any(test, debug_assertions)) && self.0 == Some(bug)
    }
}
