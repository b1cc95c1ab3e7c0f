//! The answers of the voters to a candidate, and the decisions that follow from them.
//!
//! A voter may know a membership that never held, because its leader failed too early. So the newest one that the
//! answers name need not be the one that counts:
//!
//! - The membership that *holds* is the newest one that a majority of its own voters has stored.
//! - A candidate may *stand* with any membership if a majority of its voters knows no newer one. Then it is at least as
//!   new as the one that holds, so its sync set has every committed write.

use std::collections::BTreeMap;

use quorate_stdx::{CopyEnd, Holding, Offset, Order, ReplId, Term};

use crate::{Addr, Data, Membership, MembershipNumber, Replica, Report};

#[derive(Debug, Default)]
pub(crate) struct Answers {
    by_voter: BTreeMap<ReplId, Answer>,
    memberships: BTreeMap<MembershipNumber, Membership>,
}

#[derive(Debug)]
struct Answer {
    /// The address from which the answer came. The memberships may name an earlier one.
    from: Addr,
    /// The voter's term at the time of the answer.
    term: u64,
    /// The number of the newest membership that the voter has stored.
    stored_number: MembershipNumber,
    data: Option<Data>,
    /// Instead of `data`; see [`Data::into_claim`].
    claim: Option<Data>,
}

/// The log of another server, as it describes it.
pub(crate) struct Log<'a> {
    pub(crate) at: &'a Addr,
    pub(crate) data: Data,
    /// The number of the newest membership that the server has stored.
    pub(crate) stored_number: MembershipNumber,
    /// The candidate's membership or a newer one has the server in its sync set.
    pub(crate) is_of_member: bool,
}

/// How our log stands to theirs. A candidacy renames the history. But no later leader than that of `base` has written, if a majority
/// votes for `base`.
fn order_of_logs(base: &Membership, own_data: &Data, data: &Data) -> Order {
    let is_of_last_leader = |data: &Data| data.provenance.is_some_and(|provenance| provenance.term == base.term);
    let mut ours = own_data.holding();
    let mut theirs = data.holding();
    if is_of_last_leader(own_data) && is_of_last_leader(data) {
        let term = Term { shard: base.shard, number: base.term };
        ours = ours.written_in(term, own_data.end);
        theirs = theirs.written_in(term, data.end);
    }
    ours.order(&theirs)
}

impl Answers {
    /// Adds an answer that came from this address, or replaces an earlier one of the same voter. Returns whether it
    /// names a new membership.
    pub(crate) fn add(
        &mut self,
        by: ReplId,
        from: &Addr,
        term: u64,
        membership: Option<&Membership>,
        data: Option<Data>,
    ) -> bool {
        let stored_number = membership.map(Membership::number).unwrap_or_default();
        let claim = data.filter(Data::is_claim);
        let data = data.filter(|data| !data.is_claim());
        self.by_voter.insert(by, Answer { from: from.clone(), term, stored_number, data, claim });
        let Some(membership) = membership else { return false };
        let is_new = !self.memberships.contains_key(&stored_number);
        if is_new {
            self.memberships.insert(stored_number, membership.clone());
        }
        is_new
    }

    /// Whether the leader of this membership has answered with a valid lease. Without one, it reports no complete data.
    pub(crate) fn has_leader_with_lease(&self, membership: &Membership) -> bool {
        let data = self.by_voter.get(&membership.leader).and_then(|answer| answer.data);
        data.is_some_and(|data| data.is_complete)
    }

    /// A membership with the current addresses of its voters.
    pub(crate) fn with_current_addresses(&self, membership: &Membership) -> Membership {
        let mut located = membership.clone();
        for (id, addr) in &mut located.voters {
            if let Some(answer) = self.by_voter.get(id) {
                addr.clone_from(&answer.from);
            }
        }
        located
    }

    /// Whether `base` or a newer membership has this server in its sync set. A newer one may have held by a vote that a disk has lost.
    fn is_member_since(&self, base: &Membership, id: ReplId) -> bool {
        self.memberships.range(base.number()..).any(|(_, membership)| membership.sync.contains(&id))
    }

    /// The logs of the other servers, for a candidate that stands with `base`.
    pub(crate) fn logs(&self, base: &Membership) -> Vec<Log<'_>> {
        let mut logs = Vec::new();
        for (id, answer) in &self.by_voter {
            if let Some(data) = answer.data.or(answer.claim) {
                let is_of_member = self.is_member_since(base, *id);
                logs.push(Log { at: &answer.from, data, stored_number: answer.stored_number, is_of_member });
            }
        }
        logs
    }

    /// The voters of `base` and of newer memberships at whose addresses nobody has answered.
    pub(crate) fn unheard_since(&self, base: &Membership) -> impl Iterator<Item = (&ReplId, &Addr)> {
        let voters = self.memberships.range(base.number()..).flat_map(|(_, membership)| &membership.voters);
        voters.filter(|(id, addr)| !self.by_voter.iter().any(|(by, answer)| by == *id || answer.from == **addr))
    }

    /// Whether another member has not shown its log. An answer without one, or without its provenance, may belong to an
    /// earlier `Ask`.
    pub(crate) fn lacks_log_of_member(&self, base: &Membership, own_id: ReplId) -> bool {
        let is_vague = |data: Data| data.is_complete && data.provenance.is_none();
        let without_log =
            self.by_voter.iter().filter(|(_, answer)| answer.data.is_none_or(is_vague) && answer.claim.is_none());
        let mut unknown = self.unheard_since(base).map(|(id, _)| id).chain(without_log.map(|(id, _)| id));
        unknown.any(|id| *id != own_id && self.is_member_since(base, *id))
    }

    /// The highest term of all answers.
    pub(crate) fn highest_term(&self) -> u64 {
        self.by_voter.values().map(|answer| answer.term).max().unwrap_or(0)
    }

    /// The voters of all memberships, at their current addresses.
    pub(crate) fn voters(&self) -> BTreeMap<ReplId, Addr> {
        let mut voters = BTreeMap::new();
        for membership in self.memberships.values() {
            voters.extend(self.with_current_addresses(membership).voters);
        }
        voters
    }

    /// The voters of all memberships that have not answered.
    pub(crate) fn silent_voters(&self) -> BTreeMap<ReplId, Addr> {
        let mut voters = self.voters();
        voters.retain(|id, _| !self.by_voter.contains_key(id));
        voters
    }

    /// The newest membership that a majority of its voters has stored; `None` if too few have answered.
    pub(crate) fn holding_membership(&self) -> Option<&Membership> {
        self.memberships.values().rev().find(|membership| {
            let number = membership.number();
            self.count_voters(membership, |stored_number| stored_number >= number) >= membership.majority()
        })
    }

    /// The newest membership that passes `may_lead`, and for which a majority would vote. `None` if there is none, or
    /// if too few have answered.
    pub(crate) fn standing_membership(&self, may_lead: impl Fn(&Membership) -> bool) -> Option<&Membership> {
        self.memberships.values().rev().find(|membership| {
            let number = membership.number();
            may_lead(membership)
                && self.count_voters(membership, |stored_number| stored_number <= number) >= membership.majority()
        })
    }

    /// The newest membership for which a majority would vote, whichever server stands with it.
    pub(crate) fn newest_standing_membership(&self) -> Option<&Membership> {
        self.standing_membership(|_| true)
    }

    /// The number of voters of `membership` that have answered, and whose stored membership `fits`.
    fn count_voters(&self, membership: &Membership, fits: impl Fn(MembershipNumber) -> bool) -> usize {
        let answers = membership.voters.keys().filter_map(|id| self.by_voter.get(id));
        answers.filter(|answer| fits(answer.stored_number)).count()
    }

    /// The data of a server, if its answer is of `min_term` or a later term.
    fn data_since_term(&self, id: &ReplId, min_term: u64) -> Option<Data> {
        let answer = self.by_voter.get(id)?;
        if answer.term >= min_term { answer.data } else { None }
    }

    /// Whether a complete member of `base` has a prefix of the data `own_data`, so that these have every committed write. Only
    /// answers of `min_term` or a later term count.
    pub(crate) fn has_member_with_prefix(&self, base: &Membership, own_data: &Data, min_term: u64) -> bool {
        let is_prefix = |data: Data| data.is_complete && order_of_logs(base, own_data, &data).covers();
        let has_prefix = |member| self.data_since_term(member, min_term).is_some_and(is_prefix);
        base.sync.iter().any(|member| has_prefix(member) || self.extends_log_of(*member, base, own_data, min_term))
    }

    /// Whether `own_data` have the whole log of this complete member of `base`, and more. That member yields to them (rule 13). So
    /// its claim counts too, or neither could lead.
    pub(crate) fn extends_log_of(&self, member: ReplId, base: &Membership, own_data: &Data, min_term: u64) -> bool {
        let Some(answer) = self.by_voter.get(&member).filter(|answer| answer.term >= min_term) else { return false };
        let is_shorter = |data: Data| data.is_complete && order_of_logs(base, own_data, &data) == Order::Ahead;
        base.sync.contains(&member) && answer.data.or(answer.claim).is_some_and(is_shorter)
    }

    /// Whether all members have lost data. The server `own_id` has the data `own_data`. Only answers of `min_term` or a later term
    /// count.
    pub(crate) fn have_all_lost_data(&self, own_id: ReplId, own_data: &Data, min_term: u64, report: &Report) -> bool {
        let has_lost_data = |membership: &Membership, member: &ReplId| {
            let data = if *member == own_id { Some(*own_data) } else { self.data_since_term(member, min_term) };
            data.is_some_and(|data| !data.is_complete) || self.has_lost_directory(membership, member, report)
        };
        if self.holding_membership().is_some() {
            let have_members_lost_data =
                |membership: &Membership| membership.sync.iter().all(|member| has_lost_data(membership, member));
            return self.counting_memberships().all(have_members_lost_data);
        }
        // A lost directory may have been part of the majority, so the answers may never show which membership holds. Then each
        // voter that can have data counts as a member.
        let is_witness = |membership: &Membership, voter: &ReplId| {
            !membership.sync.contains(voter) && report.witnesses.contains(&membership.voters[voter])
        };
        let have_voters_lost_data = |membership: &Membership| {
            membership.voters.keys().all(|voter| is_witness(membership, voter) || has_lost_data(membership, voter))
        };
        self.newest_standing_membership().is_some() && self.memberships.values().all(have_voters_lost_data)
    }

    /// A silent member has lost its directory if one of our replicas has its address and another id. Any other server there
    /// proves nothing, because addresses are used again.
    fn has_lost_directory(&self, membership: &Membership, member: &ReplId, report: &Report) -> bool {
        let is_silent = !self.by_voter.contains_key(member);
        let addr = membership.voters.get(member);
        let is_successor = |replica: &Replica| replica.id != *member && addr == Some(&replica.addr);
        is_silent && report.replicas.iter().any(is_successor)
    }

    /// Whether a member other than `own_id` has answered, and may have all its data.
    pub(crate) fn has_intact_member(&self, own_id: ReplId) -> bool {
        let mut members = self.by_voter.iter().filter(|(id, _)| **id != own_id && self.is_member(**id));
        members.any(|(_, answer)| answer.data.is_none_or(|data| data.is_complete))
    }

    /// Whether nobody has answered for a member, or at its address.
    pub(crate) fn has_silent_member(&self) -> bool {
        self.holding_membership().is_some_and(|holding| self.unheard_since(holding).any(|(id, _)| self.is_member(*id)))
    }

    pub(crate) fn is_member(&self, id: ReplId) -> bool {
        self.counting_memberships().any(|membership| membership.sync.contains(&id))
    }

    /// The end of a server's data that may have been acknowledged. Outside of the sync set, a server may have writes of a
    /// deposed leader, which don't count. Neither do writes of no known leader at a server that knows the last one.
    fn counted_end(&self, id: ReplId, data: &Data) -> CopyEnd {
        let holding_term = self.holding_membership().map_or(0, |holding| holding.term);
        let last_term = self.memberships.keys().last().map(|number| number.term);
        let knows_last_leader = self.by_voter.get(&id).map(|answer| answer.stored_number.term) == last_term;
        match data.provenance {
            Some(provenance) if data.has_foreign_tail() && knows_last_leader => provenance.committed,
            Some(provenance) if provenance.term < holding_term && !self.is_member(id) => provenance.committed,
            _ => data.end,
        }
    }

    /// The server with the most data of those that pass `counts`, if it has more than the server `own_id` with the data `own_data`.
    pub(crate) fn server_with_more_data(
        &self,
        own_id: ReplId,
        own_data: &Data,
        counts: impl Fn(ReplId) -> bool,
    ) -> Option<&Addr> {
        let mut best_id = own_id;
        let mut best_data = *own_data;
        let mut best_addr: Option<&Addr> = None;
        for (id, answer) in self.by_voter.iter().filter(|(id, _)| counts(**id)) {
            let Some(data) = answer.data else { continue };
            let is_better = match self.order((*id, &data), (best_id, &best_data)) {
                Order::Equal => best_addr.is_some_and(|addr| answer.from > *addr),
                order => order == Order::Ahead,
            };
            if is_better {
                best_id = *id;
                best_data = data;
                best_addr = Some(&answer.from);
            }
        }
        best_addr
    }

    /// How the data of one server stand to those of another. The parts that count are prefixes of the last leader's log.
    fn order(&self, one: (ReplId, &Data), other: (ReplId, &Data)) -> Order {
        let Some(last) = self.memberships.values().last() else { return Order::Unknown };
        let term = Term { shard: last.shard, number: last.term };
        let counted = |(id, data): (ReplId, &Data)| Holding::of_log(term, self.counted_end(id, data));
        let whole = |(id, data): (ReplId, &Data)| {
            if self.is_member(id) { Holding::of_log(term, data.end) } else { counted((id, data)) }
        };
        match counted(one).order(&counted(other)) {
            // All members may have a foreign tail, after a time without `sync-replication`. The longest wins, as in Redis.
            Order::Equal => whole(one).order(&whole(other)),
            order => order,
        }
    }

    /// Whether a server has data of the last leader that are committed beyond `end`.
    pub(crate) fn know_committed_beyond(&self, end: Offset) -> bool {
        let Some(holding) = self.holding_membership() else { return false };
        let mut provenances = self.by_voter.values().filter_map(|answer| answer.data?.provenance);
        // Committed data of later leaders continue this log.
        let term = Term { shard: holding.shard, number: holding.term };
        let is_beyond = |committed| Holding::of_log(term, committed).order(&Holding::of_log(term, end)) == Order::Ahead;
        provenances.any(|provenance| provenance.term >= holding.term && is_beyond(provenance.committed))
    }

    /// The addresses of the voters that count and have not answered.
    pub(crate) fn missing_addresses(&self) -> impl Iterator<Item = &Addr> {
        let voters = self.counting_memberships().flat_map(|membership| &membership.voters);
        let silent = voters.filter(|(id, _)| !self.by_voter.contains_key(*id));
        let is_replaced = |addr: &Addr| self.by_voter.values().any(|answer| answer.from == *addr);
        silent.map(|(_, addr)| addr).filter(move |addr| !is_replaced(addr))
    }

    /// The addresses of the voters that count, pass `may_load`, and have answered without data.
    pub(crate) fn addresses_without_data(&self, may_load: impl Fn(ReplId) -> bool) -> impl Iterator<Item = &Addr> {
        let voters = self.counting_memberships().flat_map(|membership| membership.voters.keys());
        let answers = voters.filter(move |id| may_load(**id)).filter_map(|id| self.by_voter.get(id));
        answers.filter(|answer| answer.data.is_none()).map(|answer| &answer.from)
    }

    /// The membership that holds, and all newer ones. Their members may have the only copy of a committed write.
    pub(crate) fn counting_memberships(&self) -> impl Iterator<Item = &Membership> {
        let holding_number = self.holding_membership().map(Membership::number);
        let counts = move |membership: &&Membership| holding_number.is_some_and(|number| membership.number() >= number);
        self.memberships.values().filter(counts)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::Provenance;

    pub(crate) fn id(name: char) -> ReplId {
        ReplId::parse(name.to_string().repeat(40).as_bytes()).unwrap()
    }

    pub(crate) fn addr(name: char) -> Addr {
        Addr { host: name.to_string(), port: 1 }
    }

    pub(crate) fn number(term: u64, version: u64) -> MembershipNumber {
        MembershipNumber { term, version }
    }

    pub(crate) fn membership((term, version): (u64, u64), leader: char, sync: &str, voters: &str) -> Membership {
        Membership {
            shard: ReplId::NONE,
            term,
            version,
            leader: id(leader),
            sync: sync.chars().map(id).collect(),
            voters: voters.chars().map(|name| (id(name), addr(name))).collect(),
        }
    }

    fn lost(end: u64) -> Option<Data> {
        Some(Data { history: id('1'), end: CopyEnd::new(end), is_complete: false, provenance: None })
    }

    /// `a` has proposed to remove `b`, and nobody else has heard of it.
    fn unheard_removal() -> Answers {
        let mut answers = Answers::default();
        answers.add(id('b'), &addr('b'), 1, Some(&membership((1, 5), 'a', "ab", "abc")), None);
        answers.add(id('c'), &addr('c'), 1, Some(&membership((1, 5), 'a', "ab", "abc")), None);
        answers.add(id('a'), &addr('a'), 1, Some(&membership((1, 6), 'a', "a", "abc")), lost(7));
        answers
    }

    #[test]
    fn a_membership_that_never_held_excludes_no_candidate() {
        let answers = unheard_removal();
        assert_eq!(answers.holding_membership().unwrap().number(), number(1, 5));
        assert_eq!(
            answers.standing_membership(|membership| membership.sync.contains(&id('b'))).unwrap().number(),
            number(1, 5)
        );
        assert_eq!(answers.newest_standing_membership().unwrap().number(), number(1, 6));
    }

    #[test]
    fn a_membership_that_holds_excludes_the_removed_member() {
        let mut answers = unheard_removal();
        answers.add(id('c'), &addr('c'), 1, Some(&membership((1, 6), 'a', "a", "abc")), None);
        assert_eq!(answers.holding_membership().unwrap().number(), number(1, 6));
        assert!(answers.standing_membership(|membership| membership.sync.contains(&id('b'))).is_none());
    }

    #[test]
    fn a_minority_decides_nothing() {
        let mut answers = Answers::default();
        answers.add(id('a'), &addr('a'), 1, Some(&membership((1, 5), 'a', "ab", "abc")), None);
        assert!(answers.holding_membership().is_none() && answers.newest_standing_membership().is_none());
        assert_eq!(answers.silent_voters().into_keys().collect::<Vec<_>>(), [id('b'), id('c')]);
    }

    /// The member that a proposal would remove still has its data, so the proposer must not lead with less.
    #[test]
    fn all_members_of_all_memberships_that_may_count_must_have_lost_data() {
        let mut answers = unheard_removal();
        let own_data = lost(7).unwrap();
        assert!(!answers.have_all_lost_data(id('a'), &own_data, 0, &Report::default()));
        answers.add(id('b'), &addr('b'), 1, Some(&membership((1, 5), 'a', "ab", "abc")), lost(7));
        assert!(answers.have_all_lost_data(id('a'), &own_data, 0, &Report::default()));
        assert_eq!(answers.server_with_more_data(id('a'), &own_data, |_| true), None);
        assert_eq!(answers.server_with_more_data(id('a'), &lost(6).unwrap(), |_| true), Some(&addr('b')));
        assert!(!answers.have_all_lost_data(id('a'), &own_data, 2, &Report::default()), "the answers are too old");
    }

    #[test]
    fn a_member_ranks_by_its_length_unless_its_tail_is_foreign() {
        let outdoes = |theirs: Data, own_end| {
            let mut answers = unheard_removal();
            answers.add(id('b'), &addr('b'), 1, Some(&membership((1, 5), 'a', "ab", "abc")), Some(theirs));
            answers.server_with_more_data(id('a'), &lost(own_end).unwrap(), |_| true).is_some()
        };
        let unknown = Some(Provenance { term: 0, committed: CopyEnd::new(0) });
        assert!(
            outdoes(Data { provenance: unknown, ..lost(20).unwrap() }, 10),
            "a snapshot from before its last election"
        );
        assert!(!outdoes(Data::with_foreign_tail(Offset(9), Offset(20)), 10));
        assert!(outdoes(Data::with_foreign_tail(Offset(10), Offset(20)), 10));
    }

    /// `a` has lost its directory. The witness `e` has not stored the membership that names it.
    #[test]
    fn if_no_answer_shows_which_membership_holds_all_voters_with_data_must_have_lost_some() {
        let mut answers = Answers::default();
        let newest = membership((1, 5), 'a', "ab", "abce");
        let new = Replica {
            id: id('d'),
            addr: addr('a'),
            is_online: true,
            acked: Offset(0),
            is_heard: true,
            has_full_disk: false,
            ack_time: None,
        };
        let own_data = lost(7).unwrap();
        let report = Report { replicas: vec![new], witnesses: vec![addr('e')], ..Report::default() };
        answers.add(id('b'), &addr('b'), 1, Some(&newest), None);
        answers.add(id('e'), &addr('e'), 0, None, None);
        answers.add(id('c'), &addr('c'), 1, Some(&newest), None);
        assert!(
            answers.holding_membership().is_none() && !answers.have_all_lost_data(id('b'), &own_data, 0, &report),
            "c may still load"
        );
        answers.add(id('c'), &addr('c'), 1, Some(&newest), lost(7));
        assert!(answers.have_all_lost_data(id('b'), &own_data, 0, &report));
    }

    #[test]
    fn a_server_outside_of_the_sync_set_counts_without_the_writes_of_a_deposed_leader() {
        for (term, committed, is_richer) in [(3, 0, true), (2, 7, false), (2, 8, true)] {
            let mut answers = Answers::default();
            let alone = membership((3, 5), 'a', "a", "ab");
            let provenance = Some(Provenance { term, committed: CopyEnd::new(committed) });
            answers.add(id('a'), &addr('a'), 3, Some(&alone), None);
            answers.add(id('b'), &addr('b'), 3, Some(&alone), lost(100).map(|data| Data { provenance, ..data }));
            assert_eq!(
                answers.server_with_more_data(id('a'), &lost(7).unwrap(), |_| true).is_some(),
                is_richer,
                "{provenance:?}"
            );
        }
    }
}
