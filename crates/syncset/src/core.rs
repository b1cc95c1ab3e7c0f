//! The parts of the machine that all roles share: our vote, the state of our data, the current rule, and the outputs.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use quorate_stdx::{Lineage, Mono, Offset, ReplId, Rng, Term, TermRecord};

use crate::machine::NO_TERM;
use crate::planted::{Bugs, Planted};
use crate::{
    Addr, Closed, Config, Data, Event, Membership, Output, PROMISE, Position, Provenance, Replica, Reply, Report,
    Request, Rule, Saved, Source, Verdict, Voter,
};

#[derive(Debug)]
pub(crate) struct Core {
    pub(crate) config: Config,
    pub(crate) voter: Voter,
    pub(crate) bugs: Bugs,
    /// The last report.
    pub(crate) report: Report,
    pub(crate) completeness_basis: Basis,
    /// This process has led, or has heard from a leader how much is committed.
    pub(crate) has_heard_leader: bool,
    /// When this process has first seen a member whose log outranks ours (rule 13).
    pub(crate) outranked_since: Option<Mono>,
    /// Rule 11 is lifted.
    pub(crate) may_commit_alone: bool,
    rng: Rng,
    /// The rule that the driver knows; `None` before the first one.
    rule: Option<Rule>,
    /// The end of the lease that the driver knows.
    lease_until: Mono,
    /// The leader that the driver knows.
    named_leader: Option<ReplId>,
    /// The membership that our voter is storing.
    pending_save: Option<PendingSave>,
    /// The number of the last such write.
    save_count: u64,
    /// The reason for waiting that the log file names.
    announced_wait: Option<Closed>,
    outputs: VecDeque<Output>,
}

#[derive(Debug)]
struct PendingSave {
    /// The number of its [`Output::Save`].
    number: u64,
    membership: Membership,
}

/// The evidence for [`Saved::is_complete`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Basis {
    /// None, because the dataset is still being loaded.
    Loading,
    /// None, because no record holds for the files.
    Nothing,
    /// The record of an earlier process. The disk may have gone back in time since (rule 13).
    Files,
    /// This process has led, or has had all that a leader had.
    Leader,
}

impl Core {
    pub(crate) fn new(config: Config, saved: Saved, seed: u64, now: Mono) -> Core {
        let bugs = Bugs(config.planted);
        let mut voter = Voter::new(config.id, saved, now);
        voter.plant_bugs(bugs);
        Core {
            config,
            voter,
            bugs,
            report: Report::default(),
            completeness_basis: Basis::Loading,
            has_heard_leader: false,
            outranked_since: None,
            may_commit_alone: false,
            rng: Rng::new(seed),
            rule: None,
            lease_until: Mono::default(),
            named_leader: None,
            pending_save: None,
            save_count: 0,
            announced_wait: None,
            outputs: VecDeque::new(),
        }
    }

    pub(crate) fn id(&self) -> ReplId {
        self.config.id
    }

    pub(crate) fn shard(&self) -> Option<ReplId> {
        self.voter.saved().shard
    }

    /// The newest membership that our voter has stored.
    pub(crate) fn membership(&self) -> Option<&Membership> {
        self.voter.membership(self.shard()?)
    }

    /// Whether this server is the last leader that it knows.
    pub(crate) fn is_last_known_leader(&self) -> bool {
        self.membership().is_some_and(|membership| membership.leader == self.id())
    }

    /// The highest term that our voter has voted in or heard of.
    pub(crate) fn term(&self) -> u64 {
        self.shard().map_or(0, |shard| self.voter.term(shard))
    }

    /// Whether rule 11 is in force.
    pub(crate) fn needs_second_copy(&self) -> bool {
        self.config.policy.requires_second_copy && !self.may_commit_alone && !self.bugs.has(Planted::CommitsAlone)
    }

    /// Lifts rule 11.
    pub(crate) fn allow_single_copy(&mut self) {
        if self.needs_second_copy() {
            self.may_commit_alone = true;
            self.announce(Event::Alone);
        }
    }

    /// The number of replicas below which no member is removed.
    pub(crate) fn kept_replicas(&self) -> usize {
        if self.may_commit_alone { 0 } else { self.config.policy.kept_replicas() }
    }

    /// A new id for a shard.
    pub(crate) fn new_shard_id(&mut self) -> ReplId {
        ReplId::random(&mut self.rng)
    }

    /// A random time below `limit`, so that two candidates don't disturb each other again and again.
    pub(crate) fn jitter(&mut self, limit: Duration) -> Duration {
        Duration::from_micros(self.rng.below(limit.as_micros() as u64))
    }

    /// A random index of a list of this length.
    pub(crate) fn random_index(&mut self, length: usize) -> usize {
        self.rng.below(length as u64) as usize
    }

    // ---- our data ---------------------------------------------------------------------------------------

    pub(crate) fn replica(&self, id: ReplId) -> Option<&Replica> {
        self.report.replicas.iter().find(|replica| replica.id == id)
    }

    /// Whether this replica receives our stream.
    pub(crate) fn is_online(&self, id: ReplId) -> bool {
        self.replica(id).is_some_and(|replica| replica.is_online)
    }

    /// Gives the voters that ask to follow us their present addresses. After all have moved, a candidate has no other way to
    /// find the other replicas of its former primary.
    pub(crate) fn update_voter_addresses(&self, membership: &mut Membership) {
        if self.bugs.has(Planted::HidesAddresses) {
            return;
        }
        for (id, addr) in &self.report.applicants {
            if let Some(known) = membership.voters.get_mut(id) {
                known.clone_from(addr);
            }
        }
    }

    /// The end of our data.
    pub(crate) fn data_end(&self) -> Offset {
        self.report.at.map_or(Offset::default(), |at| at.end)
    }

    pub(crate) fn committed_position(&self) -> Position {
        let history = self.report.at.map_or(ReplId::NONE, |at| at.history);
        Position { history, end: self.report.committed }
    }

    pub(crate) fn has_complete_data(&self) -> bool {
        self.completeness_basis != Basis::Loading && self.voter.saved().is_complete
    }

    /// See [`Core::return_to`].
    pub(crate) fn has_data_of_no_leader(&self) -> bool {
        self.source_term().is_none() && self.is_last_known_leader() && !self.has_complete_data()
    }

    /// Whether more than our own disk says that our data are complete.
    pub(crate) fn has_confirmed_data(&self) -> bool {
        self.completeness_basis == Basis::Leader && self.has_complete_data()
    }

    pub(crate) fn set_data_complete(&mut self, is_complete: bool) {
        if self.voter.saved().is_complete != is_complete {
            self.voter.saved_mut().is_complete = is_complete;
            self.store_state();
        }
    }

    /// The state of our data for other members. `leads_with_lease` says whether we may answer (rule 6).
    ///
    /// Other members learn from a leader what they lack. So a server that its own membership names as the leader, but
    /// that may have been replaced, says nothing.
    pub(crate) fn data_for_others(&self, leads_with_lease: bool) -> Option<Data> {
        let may_be_replaced_leader = !leads_with_lease && self.is_last_known_leader() && self.has_complete_data();
        if self.report.at.is_none() || may_be_replaced_leader {
            return None;
        }
        Some(self.own_data())
    }

    /// The description of our log for a candidate, used when [`Core::data_for_others`] returns `None`.
    pub(crate) fn claim(&self) -> Option<Data> {
        if self.completeness_basis == Basis::Loading {
            return Some(Data::LOADING);
        }
        self.report.at?;
        Some(self.own_data().into_claim())
    }

    pub(crate) fn own_data(&self) -> Data {
        let at = self.report.at.unwrap_or(Position { history: ReplId::NONE, end: Offset(0) });
        if let Some(fork) = self.start_of_foreign_tail() {
            return Data::with_foreign_tail(fork, at.end);
        }
        let provenance = self.voter.saved().source.map(|source| self.provenance(at, source));
        Data { history: at.history, end: at.end.into(), is_complete: self.has_complete_data(), provenance }
    }

    /// The offset at which our log has left that of its last leader, if it has got writes elsewhere. A log without that leader's
    /// history may merely be older.
    fn start_of_foreign_tail(&self) -> Option<Offset> {
        let lineage = &self.report.lineage;
        if self.report.at.is_none() || self.has_complete_data() || !self.is_foreign(lineage) {
            return None;
        }
        let history = self.voter.saved().source?.committed.history;
        lineage.branch_ends().find(|(id, _)| *id == history).map(|(_, end)| end)
    }

    fn provenance(&self, at: Position, source: Source) -> Provenance {
        let lineage = &self.report.lineage;
        let history = source.committed.history;
        // Each start as a primary renames the history, but only a leader has added writes.
        let term = if at.history == history || self.report.previous == Some(history) || lineage.contains(history) {
            source.term
        } else if let Some(term) = self.recorded_term() {
            term
        } else if self.has_complete_data() {
            // The log is of an earlier release, and older than the votes beside it.
            source.term.saturating_sub(1)
        } else {
            NO_TERM
        };
        Provenance { term, committed: source.committed.end.min(at.end).into() }
    }

    /// Whether loaded data have writes of no leader that we know, as after a copy of the log has run elsewhere.
    ///
    /// A majority stores a leader's membership before its first write. So only a minority can take a true leader for a stranger.
    pub(crate) fn is_foreign(&self, loaded: &Lineage) -> bool {
        let Some(Source { term, committed }) = self.voter.saved().source else { return false };
        let knows_later_leader = self.membership().is_some_and(|membership| membership.term > term);
        if knows_later_leader || loaded.dataset().is_none() || self.bugs.has(Planted::BelievesForeignLog) {
            return false;
        }
        if !loaded.contains(committed.history) {
            return loaded.end() > committed.end;
        }
        has_written_after(loaded, committed.history)
    }

    /// A leader has the whole log of its term. So the writes that it has added without `sync-replication` continue that log, and are
    /// no foreign tail. Rule 9 still decides whether it may lead.
    pub(crate) fn adopt_plain_writes(&mut self, loaded: &Lineage) {
        let Some(Source { term, committed }) = self.voter.saved().source else { return };
        let has_led_term = self.is_last_known_leader() && self.term() == term && self.voter.saved().is_complete;
        if has_led_term
            && has_written_after(loaded, committed.history)
            && let Some((history, _)) = loaded.last_write()
        {
            self.voter.saved_mut().source = Some(Source { term, committed: Position { history, ..committed } });
        }
    }

    /// See [`View::log_term`](crate::View::log_term).
    pub(crate) fn log_term(&self) -> Option<u64> {
        self.recorded_term().max(self.record_by_votes().map(|record| record.term.number))
    }

    fn recorded_term(&self) -> Option<u64> {
        let Term { shard, number } = self.report.lineage.term_record()?.term;
        (Some(shard) == self.shard()).then_some(number)
    }

    /// The last leader whose data we had, if our log ends in its branch.
    fn record_by_votes(&self) -> Option<TermRecord> {
        let Source { term: number, committed } = self.voter.saved().source?;
        let record = TermRecord { term: Term { shard: self.shard()?, number }, branch: committed.history };
        self.report.lineage.ends_in(record.branch).then_some(record)
    }

    /// Puts the term of our leader into the log. The log then keeps its rank, whichever votes lie beside it.
    pub(crate) fn record_term(&mut self) {
        if let Some(record) = self.record_by_votes()
            && self.recorded_term() < Some(record.term.number)
        {
            self.report.lineage.record_term(record);
            self.push_output(Output::RecordTerm(record));
        }
    }

    pub(crate) fn source_term(&self) -> Option<u64> {
        self.voter.saved().source.map(|source| source.term)
    }

    /// Whether this server has less than it had of the committed data.
    pub(crate) fn has_lost_committed(&self) -> bool {
        self.voter.saved().source.is_some_and(|source| self.data_end() < source.committed.end)
    }

    /// The leader of this term says how much is committed. That concerns our data only if they are from its log.
    pub(crate) fn note_source(&mut self, term: u64, committed: Position) {
        let Some(at) = self.report.at else { return };
        if !self.has_heard_leader && self.completeness_basis != Basis::Loading {
            self.has_heard_leader = true;
            if at.end < committed.end {
                self.set_data_complete(false);
            }
        }
        self.set_source(term, committed);
    }

    /// Does nothing unless our data are from the log of this leader.
    pub(crate) fn set_source(&mut self, term: u64, committed: Position) {
        let Some(at) = self.report.at.filter(|at| at.history == committed.history) else { return };
        // The source proves that a shorter log has lost writes. A member that lacks only messages after a power failure has lost none.
        let committed_writes_end = committed.end.min(self.report.last_write_end.unwrap_or(committed.end));
        let source = &mut self.voter.saved_mut().source;
        // A new leader knows of nothing committed before its members have acknowledged.
        let known_committed = match source {
            Some(earlier) => earlier.committed.end.max(committed_writes_end),
            None => committed_writes_end,
        };
        let end = known_committed.min(at.end);
        *source = Some(Source { term, committed: Position { history: at.history, end } });
    }

    /// This server has data of the shard's leader. Earlier acknowledgements may have counted, so the leader has to say
    /// how much it has. The caller stores this.
    pub(crate) fn join_shard(&mut self, shard: ReplId) {
        let saved = self.voter.saved_mut();
        saved.shard = Some(shard);
        saved.is_complete = false;
        saved.source = None;
        if saved.left == Some(shard) {
            saved.left = None;
        }
    }

    /// Our disk is from before `later`. So our data lack writes, and our further ones are of no leader (rule 13).
    pub(crate) fn return_to(&mut self, later: &Membership) {
        let saved = self.voter.saved_mut();
        let vote = saved.votes.entry(later.shard).or_default();
        vote.term = vote.term.max(later.term);
        vote.membership = Some(later.clone());
        saved.is_complete = false;
        saved.source = None;
        self.store_state();
        self.announce(Event::OldDisk);
    }

    /// Repeats the last proposal that we have stored, for a server that has lost it.
    pub(crate) fn remind(&mut self, to: &Addr) {
        let Some(membership) = self.membership().cloned() else { return };
        let committed = Position { history: ReplId::NONE, end: Offset(0) };
        self.send(to.clone(), Request::Propose { membership, stamp: Mono(0), committed, promise: PROMISE });
    }

    pub(crate) fn leave_shard(&mut self) {
        let Some(shard) = self.voter.leave_shard() else { return };
        self.named_leader = None;
        self.report.is_linked = false;
        self.store_state();
        self.announce(Event::Left { shard });
    }

    pub(crate) fn has_left(&self, shard: ReplId) -> bool {
        self.voter.saved().left == Some(shard)
    }

    // ---- outputs ----------------------------------------------------------------------------------------

    pub(crate) fn push_output(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    pub(crate) fn pop_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    pub(crate) fn announce(&mut self, event: Event) {
        self.push_output(Output::Announce(event));
    }

    pub(crate) fn send(&mut self, to: Addr, request: Request) {
        self.push_output(Output::Send { to, request });
    }

    pub(crate) fn store_state(&mut self) {
        self.pending_save = None;
        self.push_output(Output::Store(self.voter.saved().clone()));
    }

    /// Asks our own voter. Its state is durable before any later output is performed.
    pub(crate) fn ask_own_voter(&mut self, now: Mono, request: &Request) -> Reply {
        let (reply, must_store) = self.voter.handle_without_data(now, request);
        if must_store {
            self.store_state();
        }
        reply
    }

    /// Asks our own voter to accept our own proposal. A slow disk doesn't delay the leader: the voter promises at once,
    /// and counts as having stored the membership later.
    pub(crate) fn accept_own_proposal(&mut self, now: Mono, membership: &Membership) -> Reply {
        let mut reply = self.voter.promise_own_leader(now, membership.shard);
        if self.bugs.has(Planted::CountsUnsaved) {
            reply.verdict = Verdict::Accepted { stamp: now, stored: membership.number(), promise: PROMISE };
        }
        let being_saved = self.pending_save.as_ref().map(|pending| &pending.membership);
        let newest = being_saved.or(self.membership());
        if newest.is_none_or(|newest| newest.number() < membership.number()) {
            let mut saved = self.voter.saved().clone();
            saved.accept(membership);
            self.save_count += 1;
            self.pending_save = Some(PendingSave { number: self.save_count, membership: membership.clone() });
            self.push_output(Output::Save { number: self.save_count, saved });
        }
        reply
    }

    /// Our voter has stored a membership. Returns false if something else was stored instead.
    pub(crate) fn on_saved(&mut self, number: u64) -> bool {
        let Some(pending) = self.pending_save.take_if(|pending| pending.number == number) else { return false };
        self.voter.saved_mut().accept(&pending.membership);
        true
    }

    /// This server leads the shard from now on, so its data are the truth. The proposal of its first membership stores
    /// this.
    pub(crate) fn take_lead(&mut self, shard: ReplId) {
        let saved = self.voter.saved_mut();
        saved.shard = Some(shard);
        saved.is_complete = true;
        self.completeness_basis = Basis::Leader;
        self.has_heard_leader = true;
        self.named_leader = Some(self.id());
    }

    pub(crate) fn open_rule(&mut self, rule: Rule) {
        self.record_term();
        if self.rule.as_ref() != Some(&rule) {
            self.push_output(Output::Rule(rule.clone()));
            self.rule = Some(rule);
            self.announced_wait = None;
        }
    }

    pub(crate) fn extend_lease(&mut self, until: Mono) {
        assert!(self.closed_reason().is_none(), "only a leader with an open rule has a lease (rule 6)");
        if until > self.lease_until {
            self.lease_until = until;
            self.push_output(Output::Lease { until });
        }
    }

    /// Closes the rule, and ends the lease. Returns whether the reason is a new one.
    pub(crate) fn close_rule(&mut self, now: Mono, reason: Closed) -> bool {
        let rule = Rule::Closed(reason);
        if self.rule.as_ref() == Some(&rule) {
            return false;
        }
        self.push_output(Output::Rule(rule.clone()));
        self.rule = Some(rule);
        if self.lease_until > now {
            self.lease_until = now;
            self.push_output(Output::Lease { until: now });
        }
        true
    }

    /// The reason why we don't lead; `None` while we lead.
    pub(crate) fn closed_reason(&self) -> Option<Closed> {
        match self.rule {
            Some(Rule::Open { .. }) => None,
            Some(Rule::Closed(reason)) => Some(reason),
            None => Some(Closed::Follows),
        }
    }

    /// Names the reason of a closed rule in the log file, once.
    pub(crate) fn announce_wait(&mut self) {
        let Some(reason) = self.closed_reason() else { return };
        if self.announced_wait != Some(reason) {
            self.announced_wait = Some(reason);
            self.announce(Event::Waits(reason));
        }
    }

    /// Names the leader to the driver, if it is another one than before.
    pub(crate) fn name_leader(&mut self, membership: &Membership) {
        let leader = membership.leader;
        if self.named_leader == Some(leader) || leader == self.id() {
            return;
        }
        if let Some(addr) = membership.voters.get(&leader) {
            self.named_leader = Some(leader);
            self.push_output(Output::Leader { at: addr.clone() });
        }
    }

    /// The driver follows this leader already.
    pub(crate) fn keep_leader(&mut self, membership: &Membership) {
        self.named_leader = Some(membership.leader);
    }

    pub(crate) fn knows_leader(&self, membership: &Membership) -> bool {
        self.named_leader == Some(membership.leader)
    }

    /// Passes a proposal of our leader on to our own replicas, which it doesn't know. They follow it from then on. That
    /// includes those that we have refused, because only the leader can give them a snapshot.
    pub(crate) fn pass_on_proposal(&mut self, request: &Request) {
        let online = self.report.replicas.iter().filter(|replica| replica.is_online);
        let mut recipients: BTreeSet<Addr> = online.map(|replica| replica.addr.clone()).collect();
        for (id, addr) in &self.report.applicants {
            // Voters hear the leader itself. They might also pass the proposal back.
            let is_voter = self.membership().is_some_and(|membership| membership.voters.contains_key(id));
            if !is_voter {
                recipients.insert(addr.clone());
            }
        }
        for to in recipients {
            self.send(to, request.clone());
        }
    }

    /// Forgets which leader the driver knows, because it has a new role.
    pub(crate) fn forget_leader(&mut self) {
        self.named_leader = None;
    }

    /// Another server leads the shard, although this one was told to lead.
    pub(crate) fn on_deposed(&mut self, now: Mono, membership: &Membership) {
        let is_newly_deposed = self.close_rule(now, Closed::Deposed);
        if is_newly_deposed && let Some(by) = membership.voters.get(&membership.leader).cloned() {
            self.announce(Event::Deposed { term: membership.term, by });
        }
        self.name_leader(membership);
    }

    /// Whether this server may lead with its data.
    pub(crate) fn may_lead(&self) -> bool {
        self.has_complete_data() || self.bugs.has(Planted::LeadsIncomplete)
    }
}

/// Whether the last write is in a later branch than `history`.
fn has_written_after(lineage: &Lineage, history: ReplId) -> bool {
    let Some((written_branch, _)) = lineage.last_write() else { return false };
    let mut later_branches = lineage.branch_ends().skip_while(|(id, _)| *id != history).skip(1);
    later_branches.any(|(id, _)| id == written_branch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::answers::tests::{addr, id};
    use crate::{Policy, Saved};

    /// A server has had 1,000 committed bytes, and has 900 after a power failure.
    fn has_lost_writes(last_write_end: Option<Offset>) -> bool {
        let config = Config { id: id('a'), addr: addr('a'), policy: Policy::default(), planted: None };
        let mut core = Core::new(config, Saved::default(), 0, Mono(1));
        let end = Position { history: id('1'), end: Offset(1000) };
        core.report.at = Some(end);
        core.report.last_write_end = last_write_end;
        core.set_source(1, end);
        core.report.at = Some(Position { end: Offset(900), ..end });
        core.has_lost_committed()
    }

    #[test]
    fn a_log_that_lacks_only_messages_has_lost_no_committed_write() {
        assert!(!has_lost_writes(Some(Offset(900))));
        assert!(has_lost_writes(Some(Offset(901))));
        assert!(has_lost_writes(None));
    }
}
