//! The acceptor of a voter. It stores the newest membership, votes once a term, and keeps its promises.
//!
//! A promise is a time in which no other leader may begin. The voter grants votes during this time, too. It tells the
//! candidate how long to wait. From its vote on, it accepts nothing from the previous leader, so the promise can't be
//! renewed.
//!
//! Only the length of a promise is stored, when it grows. So after a restart, the voter assumes that it has just given one
//! in each shard.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_stdx::{Mono, ReplId};

use crate::planted::{Bugs, Planted};
use crate::{Data, Membership, MembershipNumber, PROMISE, Reply, Request, Saved, Verdict};

/// The most shards that a voter votes in. It refuses the requests of others.
pub const SHARDS_MAX: usize = 1024;

#[derive(Debug)]
pub struct Voter {
    id: ReplId,
    saved: Saved,
    /// The end of the promise in each shard.
    promised_until: BTreeMap<ReplId, Mono>,
    bugs: Bugs,
}

/// A verdict, with its effect on the saved state.
struct Decision {
    verdict: Verdict,
    /// The saved state must be durable before the verdict leaves.
    must_store: bool,
}

impl Decision {
    fn without_change(verdict: Verdict) -> Decision {
        Decision { verdict, must_store: false }
    }
}

impl Voter {
    pub fn new(id: ReplId, saved: Saved, now: Mono) -> Voter {
        let mut promised_until = BTreeMap::new();
        for (shard, vote) in &saved.votes {
            promised_until.insert(*shard, now + vote.promise.unwrap_or(PROMISE));
        }
        Voter { id, saved, promised_until, bugs: Bugs::default() }
    }

    pub(crate) fn plant_bugs(&mut self, bugs: Bugs) {
        self.bugs = bugs;
        if bugs.has(Planted::ForgetsPromises) {
            self.promised_until.clear();
        }
        if bugs.has(Planted::ForgetsLongPromises) {
            for (shard, vote) in &self.saved.votes {
                let excess = vote.promise.unwrap_or(PROMISE) - PROMISE;
                if let Some(until) = self.promised_until.get_mut(shard) {
                    until.0 -= excess.as_micros() as u64;
                }
            }
        }
    }

    /// The state that must survive a restart.
    pub fn saved(&self) -> &Saved {
        &self.saved
    }

    pub(crate) fn saved_mut(&mut self) -> &mut Saved {
        &mut self.saved
    }

    /// Gives up the shard whose data this server had, and returns it. The votes stay, because the shard may need them for its
    /// next membership.
    pub fn leave_shard(&mut self) -> Option<ReplId> {
        let shard = self.saved.shard.take()?;
        self.saved.is_complete = false;
        self.saved.source = None;
        self.saved.left = Some(shard);
        Some(shard)
    }

    /// The newest membership of a shard that this voter has stored.
    pub fn membership(&self, shard: ReplId) -> Option<&Membership> {
        self.saved.votes.get(&shard)?.membership.as_ref()
    }

    /// The highest term of a shard that this voter has voted in or heard of.
    pub fn term(&self, shard: ReplId) -> u64 {
        self.saved.votes.get(&shard).map_or(0, |vote| vote.term)
    }

    /// Answers a request. `data` are the data of this server, if it has data of the shard.
    ///
    /// If the second result is true, [`saved`](Voter::saved) must be durable before the reply leaves.
    pub fn handle(&mut self, now: Mono, request: &Request, data: Option<Data>) -> (Reply, bool) {
        let shard = request.shard();
        let earlier_term = self.term(shard);
        let earlier_number = self.stored_number(shard);
        let Decision { verdict, must_store } = match request {
            Request::Ask { .. } => {
                let without_provenance = data.map(|data| Data { provenance: None, ..data });
                Decision::without_change(self.known_verdict(shard, without_provenance))
            }
            Request::Compare { .. } => Decision::without_change(self.known_verdict(shard, data)),
            Request::Lease { .. } => Decision::without_change(Verdict::NO_LEASE),
            Request::Elect { term, candidate, knows, .. } => self.on_elect(now, shard, *term, *candidate, *knows),
            Request::Propose { membership, stamp, promise, .. } => self.on_propose(now, membership, *stamp, *promise),
            Request::Resign { term, .. } => {
                self.on_resign(shard, *term);
                Decision::without_change(self.known_verdict(shard, data))
            }
        };
        let is_unchanged = self.term(shard) == earlier_term && self.stored_number(shard) == earlier_number;
        assert!(must_store || is_unchanged, "a vote is durable before its reply leaves");
        assert!(self.stored_number(shard) >= earlier_number, "a voter never returns to an earlier membership");
        assert!(
            self.term(shard) >= earlier_term || self.bugs.has(Planted::AcceptsOldTerms),
            "terms only grow (rule 5)"
        );
        let term = match request {
            Request::Propose { membership, .. } if self.bugs.has(Planted::AcceptsOldTerms) => membership.term,
            _ => self.term(shard),
        };
        (Reply { by: self.id, term, verdict }, must_store)
    }

    /// Like [`handle`](Voter::handle), for a witness, and for requests whose reply shows no data.
    pub fn handle_without_data(&mut self, now: Mono, request: &Request) -> (Reply, bool) {
        self.handle(now, request, None)
    }

    fn on_elect(
        &mut self,
        now: Mono,
        shard: ReplId,
        term: u64,
        candidate: ReplId,
        candidate_number: MembershipNumber,
    ) -> Decision {
        let voted_for = self.saved.votes.get(&shard).and_then(|vote| vote.candidate);
        let is_same_candidate = voted_for == Some(candidate) || self.bugs.has(Planted::VotesTwice);
        let is_new_term = term > self.term(shard);
        let is_repeated = term == self.term(shard) && is_same_candidate;
        let may_vote = is_new_term || is_repeated;
        let is_candidate_behind = self.stored_number(shard) > candidate_number;
        if !may_vote || is_candidate_behind || !self.has_room_for(shard) {
            return Decision::without_change(self.refusal(shard));
        }
        if is_new_term {
            let vote = self.saved.votes.entry(shard).or_default();
            vote.term = term;
            vote.candidate = Some(candidate);
        }
        let promise_left = self.promised_until.get(&shard).map_or(Duration::ZERO, |until| until.since(now));
        Decision { verdict: Verdict::Granted { after: promise_left }, must_store: is_new_term }
    }

    fn on_propose(&mut self, now: Mono, membership: &Membership, stamp: Mono, promise: Duration) -> Decision {
        let shard = membership.shard;
        let is_old_term = membership.term < self.term(shard) && !self.bugs.has(Planted::AcceptsOldTerms);
        let is_from_old_disk = self.membership(shard).is_some_and(|stored| membership.is_outgrown_by(stored));
        if is_old_term || is_from_old_disk || !self.has_room_for(shard) {
            return Decision::without_change(self.refusal(shard));
        }
        let stored = self.stored_number(shard);
        let is_newer_membership = stored < membership.number();
        if is_newer_membership {
            self.saved.accept(membership);
        }
        let promise_end = now + promise;
        let latest_end = self.extend_promise(shard, promise_end);
        let vote = self.saved.votes.entry(shard).or_default();
        let is_longer_promise = promise > vote.promise.unwrap_or(PROMISE);
        // An earlier and longer promise must have ended before the record shrinks.
        if is_longer_promise || latest_end == promise_end {
            vote.promise = (promise > PROMISE).then_some(promise);
        }
        let verdict = Verdict::Accepted { stamp, stored: stored.max(membership.number()), promise };
        Decision { verdict, must_store: is_newer_membership || is_longer_promise }
    }

    /// Promises until then, and returns the end of all promises.
    fn extend_promise(&mut self, shard: ReplId, until: Mono) -> Mono {
        let end = self.promised_until.entry(shard).or_insert(until);
        *end = until.max(*end);
        *end
    }

    /// Promises our own leader to elect no other one for a while. Returns its answer.
    pub(crate) fn promise_own_leader(&mut self, now: Mono, shard: ReplId) -> Reply {
        self.extend_promise(shard, now + PROMISE);
        let stored = self.stored_number(shard);
        let verdict = Verdict::Accepted { stamp: now, stored, promise: PROMISE };
        Reply { by: self.id, term: self.term(shard), verdict }
    }

    /// A leader resigns only after all earlier promises have expired. So the only promise left is its own, unless a
    /// later leader has one.
    fn on_resign(&mut self, shard: ReplId, term: u64) {
        if self.membership(shard).is_some_and(|stored| stored.term <= term) {
            self.promised_until.remove(&shard);
        }
    }

    /// The number of the newest stored membership of a shard; the lowest number if there is none.
    fn stored_number(&self, shard: ReplId) -> MembershipNumber {
        self.membership(shard).map(Membership::number).unwrap_or_default()
    }

    fn known_verdict(&self, shard: ReplId, data: Option<Data>) -> Verdict {
        Verdict::Known { membership: self.membership(shard).cloned(), data }
    }

    fn refusal(&self, shard: ReplId) -> Verdict {
        Verdict::Refused { membership: self.membership(shard).cloned() }
    }

    fn has_room_for(&self, shard: ReplId) -> bool {
        self.saved.votes.len() < SHARDS_MAX || self.saved.votes.contains_key(&shard)
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::{Offset, Rng};

    use super::*;
    use crate::answers::tests::number;
    use crate::{Addr, Position};

    const SHARD: ReplId = ReplId::NONE;

    fn id(seed: u64) -> ReplId {
        ReplId::random(&mut Rng::new(seed))
    }

    fn ms(ms: u64) -> Mono {
        Mono(1000 * ms)
    }

    fn elect(term: u64, candidate: u64, knows: MembershipNumber) -> Request {
        Request::Elect { shard: SHARD, term, candidate: id(candidate), knows }
    }

    fn propose(term: u64, version: u64, stamp: Mono) -> Request {
        propose_for(PROMISE, term, version, stamp)
    }

    fn propose_for(promise: Duration, term: u64, version: u64, stamp: Mono) -> Request {
        let leader = id(term);
        let voters = [leader, id(9)].map(|id| (id, Addr { host: "a".into(), port: 1 })).into();
        let membership = Membership { shard: SHARD, term, version, leader, sync: [leader].into(), voters };
        Request::Propose { membership, stamp, committed: Position { history: leader, end: Offset(0) }, promise }
    }

    /// The verdict, and whether the state must be stored.
    fn ask(voter: &mut Voter, now: Mono, request: &Request) -> (Verdict, bool) {
        let (reply, must_store) = voter.handle(now, request, None);
        (reply.verdict, must_store)
    }

    fn is_refused(voter: &mut Voter, request: &Request) -> bool {
        matches!(ask(voter, ms(0), request), (Verdict::Refused { .. }, false))
    }

    #[test]
    fn a_voter_votes_once_a_term_and_repeats_its_vote() {
        let mut voter = Voter::new(id(9), Saved::default(), ms(0));
        let free = Verdict::Granted { after: Duration::ZERO };
        assert_eq!(ask(&mut voter, ms(0), &elect(1, 1, number(0, 0))), (free.clone(), true));
        assert_eq!(ask(&mut voter, ms(0), &elect(1, 1, number(0, 0))), (free.clone(), false));
        assert!(is_refused(&mut voter, &elect(1, 2, number(0, 0))));
        assert_eq!(ask(&mut voter, ms(0), &elect(2, 2, number(0, 0))), (free, true));
        assert!(is_refused(&mut voter, &propose(1, 1, ms(0))), "the leader of an earlier term");
    }

    #[test]
    fn a_candidate_that_knows_less_changes_nothing() {
        let mut voter = Voter::new(id(9), Saved::default(), ms(0));
        ask(&mut voter, ms(0), &propose(1, 5, ms(0)));
        assert!(is_refused(&mut voter, &elect(7, 2, number(1, 4))));
        assert_eq!(voter.term(SHARD), 1);
    }

    #[test]
    fn a_renewal_stores_nothing_and_extends_the_promise() {
        let mut voter = Voter::new(id(9), Saved::default(), ms(0));
        let accepted = |stamp| Verdict::Accepted { stamp, stored: number(1, 1), promise: PROMISE };
        assert_eq!(ask(&mut voter, ms(10), &propose(1, 1, ms(3))), (accepted(ms(3)), true));
        assert_eq!(ask(&mut voter, ms(30), &propose(1, 1, ms(4))), (accepted(ms(4)), false));
        let rest = PROMISE - Duration::from_millis(20);
        assert_eq!(ask(&mut voter, ms(50), &elect(2, 2, number(1, 1))).0, Verdict::Granted { after: rest });
        ask(&mut voter, ms(50), &Request::Resign { shard: SHARD, term: 1 });
        let free = Verdict::Granted { after: Duration::ZERO };
        assert_eq!(ask(&mut voter, ms(50), &elect(2, 2, number(1, 1))).0, free, "the leader has resigned");
    }

    #[test]
    fn a_late_resignation_ends_no_promise_to_a_later_leader() {
        let mut voter = Voter::new(id(9), Saved::default(), ms(0));
        ask(&mut voter, ms(0), &propose(2, 2, ms(0)));
        ask(&mut voter, ms(0), &Request::Resign { shard: SHARD, term: 1 });
        assert_eq!(ask(&mut voter, ms(0), &elect(3, 3, number(2, 2))).0, Verdict::Granted { after: PROMISE });
    }

    #[test]
    fn after_a_restart_all_promises_may_have_been_given_just_before() {
        let mut voter = Voter::new(id(9), Saved::default(), ms(0));
        ask(&mut voter, ms(0), &propose(1, 1, ms(0)));
        let mut voter = Voter::new(id(9), voter.saved().clone(), ms(500));
        let rest = PROMISE - Duration::from_millis(40);
        assert_eq!(ask(&mut voter, ms(540), &elect(2, 2, number(1, 1))).0, Verdict::Granted { after: rest });
    }

    #[test]
    fn a_long_promise_survives_a_shorter_one_and_a_restart() {
        let mut voter = Voter::new(id(9), Saved::default(), ms(0));
        let long = Duration::from_millis(700);
        ask(&mut voter, ms(0), &propose(1, 1, ms(0)));
        assert!(ask(&mut voter, ms(0), &propose_for(long, 1, 1, ms(0))).1, "a longer promise is stored");
        assert!(!ask(&mut voter, ms(0), &propose_for(long, 1, 1, ms(0))).1, "its renewal is not");
        ask(&mut voter, ms(0), &propose(1, 1, ms(0)));
        let restarted = Voter::new(id(9), voter.saved().clone(), ms(0));
        for mut voter in [voter, restarted] {
            assert_eq!(ask(&mut voter, ms(0), &elect(2, 2, number(1, 1))).0, Verdict::Granted { after: long });
        }
    }

    #[test]
    fn the_number_of_shards_is_limited() {
        let mut voter = Voter::new(id(9), Saved::default(), ms(0));
        for shard in 0..SHARDS_MAX as u64 {
            let request = Request::Elect { shard: id(shard), term: 1, candidate: id(1), knows: number(0, 0) };
            assert!(ask(&mut voter, ms(0), &request).1);
        }
        assert!(is_refused(&mut voter, &elect(1, 1, number(0, 0))));
    }
}
