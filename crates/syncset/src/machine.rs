//! The machine: it hands each input to the role that this server has, and to its voter.

use quorate_stdx::{CopyEnd, Lineage, Machine, Mono, Now, ReplId};

use crate::candidate::Candidate;
use crate::core::{Basis, Core};
use crate::follower::{Follower, Founder, Part, may_lack_leader, take_lease};
use crate::leader::Leader;
use crate::membership::is_valid;
use crate::planted::Planted;
use crate::survey::Prospect;
use crate::{
    Addr, Closed, Config, Data, Input, Membership, Output, Reply, Report, Request, RequestId, Saved, Timer, Verdict,
    View, VoterView,
};

/// Later questions are answered without the state of our data.
const QUESTIONS_MAX: usize = 1024;
/// Terms begin at 1.
pub(crate) const NO_TERM: u64 = 0;

/// A server's part in the sync set.
///
/// It votes from the start. When the dataset is loaded, the driver hands in [`Input::Loaded`], and then the role of the
/// server.
#[derive(Debug)]
pub struct SyncSet {
    core: Core,
    role: Role,
    /// Questions about our shard. They wait for the next report, because an older one could hide committed writes.
    questions: Vec<Question>,
    last_input_at: Mono,
}

#[derive(Debug)]
struct Question {
    by: RequestId,
    request: Request,
}

#[derive(Debug)]
enum Role {
    Follower(Follower),
    Founder(Founder),
    Candidate(Box<Candidate>),
    Leader(Box<Leader>),
}

impl SyncSet {
    pub fn new(config: Config, saved: Saved, seed: u64, now: Now) -> SyncSet {
        let core = Core::new(config, saved, seed, now.mono);
        SyncSet { core, role: Role::Follower(Follower::default()), questions: Vec::new(), last_input_at: now.mono }
    }

    /// The state as of the last input.
    pub fn view(&self) -> View {
        let leader = match &self.role {
            Role::Leader(leader) => Some(leader),
            _ => None,
        };
        let membership = match leader {
            Some(leader) => Some(&leader.membership),
            None => self.core.membership(),
        };
        let prospect = match &self.role {
            Role::Follower(follower) => follower.survey.prospect(&self.core),
            _ => Prospect::Open,
        };
        let mut view = View {
            shard: self.core.shard(),
            term: self.core.term(),
            version: 0,
            leader: None,
            sync: Vec::new(),
            lagging: Vec::new(),
            voters: Vec::new(),
            lease: leader.map(|leader| leader.lease_length()),
            closed: self.core.closed_reason(),
            has_second_copy: leader.is_some_and(|leader| leader.has_copy_with_room(&self.core)),
            is_complete: self.core.has_complete_data(),
            has_heard_leader: self.core.has_heard_leader,
            has_more_than_primary: prospect == Prospect::OutranksPrimary,
            is_refused: prospect == Prospect::Refused,
            log_term: self.core.log_term(),
        };
        let Some(membership) = membership else { return view };
        view.version = membership.version;
        view.leader = Some(membership.leader);
        view.sync = with_addresses(membership, &membership.sync);
        if let Some(leader) = leader {
            view.lagging = with_addresses(membership, leader.lagging_members());
        }
        for (id, addr) in &membership.voters {
            let silent_for = leader.and_then(|leader| leader.voter_silence(*id, self.last_input_at));
            view.voters.push(VoterView { id: *id, addr: addr.clone(), silent_for });
        }
        view
    }

    /// Whether this server has nothing to do but to keep in touch.
    pub fn is_idle(&self) -> bool {
        match &self.role {
            Role::Leader(leader) => leader.is_idle,
            Role::Follower(_) => {
                let report = &self.core.report;
                self.core.has_confirmed_data() && report.is_linked && !report.wants_read_lease
            }
            Role::Founder(_) | Role::Candidate(_) => false,
        }
    }

    // ---- orders -----------------------------------------------------------------------------------------

    fn on_loaded(&mut self, has_record: bool, lineage: &Lineage) {
        let is_intact = has_record && !self.core.is_foreign(lineage);
        self.core.completeness_basis = if is_intact { Basis::Files } else { Basis::Nothing };
        if !is_intact {
            self.core.voter.saved_mut().is_complete = false;
        }
        // This also replaces a file of the first release, which has no record beside it.
        if self.core.shard().is_some() {
            self.core.store_state();
        }
    }

    fn on_leave(&mut self, now: Mono, leads: bool) {
        if self.core.shard().is_none() || self.core.bugs.has(Planted::NeverLeaves) {
            return;
        }
        self.on_follow(now);
        self.core.leave_shard();
        if leads {
            let takes_over = false;
            self.on_lead(now, takes_over);
        }
    }

    fn on_retire(&mut self, voter: ReplId, until: Mono) {
        if let Role::Leader(leader) = &mut self.role {
            leader.retire(&self.core, voter, until);
        }
    }

    fn on_lead(&mut self, now: Mono, takes_over: bool) {
        if matches!(self.role, Role::Leader(_) | Role::Founder(_)) {
            return;
        }
        self.core.forget_leader();
        self.role = match self.core.shard() {
            None => Role::Founder(Founder::new(&mut self.core, now)),
            Some(_) => Role::Candidate(Box::new(Candidate::new(&mut self.core, now, takes_over))),
        };
    }

    fn on_follow(&mut self, now: Mono) {
        self.core.close_rule(now, Closed::Follows);
        self.core.may_commit_alone = false;
        if let Role::Leader(leader) = &self.role {
            leader.resign(&mut self.core, now);
        }
        self.role = Role::Follower(Follower::default());
    }

    fn on_alone(&mut self) {
        if let Role::Leader(leader) = &self.role
            && !leader.has_copy_with_room(&self.core)
        {
            self.core.allow_single_copy();
        }
    }

    fn on_force(&mut self, now: Mono) {
        if self.leads_with_lease(now) {
            self.on_alone();
            return;
        }
        self.core.allow_single_copy();
        self.role = match self.core.shard() {
            None => Role::Leader(Leader::founded_alone(&mut self.core, now)),
            Some(_) => Role::Candidate(Box::new(Candidate::forced(&mut self.core, now))),
        };
    }

    /// Whether this server is a leader that may answer (rule 6).
    fn leads_with_lease(&self, now: Mono) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.may_answer(now))
    }

    fn on_replaced(&mut self, now: Mono) {
        self.core.set_data_complete(false);
        self.core.report.at = None;
        match &mut self.role {
            Role::Follower(follower) => *follower = Follower::default(),
            Role::Leader(_) => self.step_down(now, NO_TERM),
            Role::Founder(_) | Role::Candidate(_) => {}
        }
    }

    /// Another server may lead. If none does, this one stands again.
    fn step_down(&mut self, now: Mono, heard_term: u64) {
        self.core.close_rule(now, Closed::NoMajority);
        let Role::Leader(leader) = &self.role else { return };
        leader.resign(&mut self.core, now);
        let candidate = Candidate::outvoted(&mut self.core, now, leader.membership.term, heard_term);
        self.role = Role::Candidate(Box::new(candidate));
    }

    // ---- messages ---------------------------------------------------------------------------------------

    fn on_asked(&mut self, now: Mono, by: RequestId, request: Request) {
        // The founder of a shard asks for none.
        let is_about_our_shard = self.core.shard().unwrap_or(ReplId::NONE) == request.shard();
        if is_about_our_shard && request.is_question() && self.questions.len() < QUESTIONS_MAX {
            self.questions.push(Question { by, request });
            return;
        }
        if matches!(request, Request::Propose { .. }) {
            self.on_proposed(now, by, &request);
            return;
        }
        if is_about_our_shard
            && let Request::Lease { reader, stamp, .. } = request
            && let Role::Leader(leader) = &mut self.role
            && let Some(verdict) = leader.lease_to(&self.core, now, reader, stamp)
        {
            let reply = Reply { by: self.core.id(), term: leader.membership.term, verdict };
            self.core.push_output(Output::Answer { by, reply });
            return;
        }
        let is_asked_to_lead = is_about_our_shard && matches!(request, Request::Resign { term: NO_TERM, .. });
        let waits_for_leader = matches!(self.role, Role::Follower(_)) && may_lack_leader(&self.core);
        if is_asked_to_lead && waits_for_leader && self.core.has_complete_data() {
            self.core.push_output(Output::TakeOver);
        }
        let reply = if request.is_question() && self.core.has_left(request.shard()) {
            // Without this answer, the others would wait for data that this server has given up.
            let no_data = Data { history: ReplId::NONE, end: CopyEnd::ZERO, is_complete: false, provenance: None };
            let (reply, _) = self.core.voter.handle(now, &request, Some(no_data));
            reply
        } else {
            self.core.ask_own_voter(now, &request)
        };
        self.core.push_output(Output::Answer { by, reply });
        self.step_down_if_outvoted(now);
    }

    fn on_proposed(&mut self, now: Mono, by: RequestId, request: &Request) {
        let Request::Propose { membership, committed, .. } = request else { return };
        self.yield_if_outgrown(now, membership);
        let is_follower = matches!(self.role, Role::Follower(_));
        let part = Part::of(&self.core, membership, committed, is_follower);
        if part == Part::Refuses {
            let reply = Reply { by: self.core.id(), term: NO_TERM, verdict: Verdict::Refused { membership: None } };
            self.core.push_output(Output::Answer { by, reply });
            return;
        }
        let (reply, must_store) = self.core.voter.handle_without_data(now, request);
        let is_accepted = matches!(reply.verdict, Verdict::Accepted { .. });
        let joins = is_accepted && part == Part::Joins;
        if joins {
            self.core.join_shard(membership.shard);
        }
        let earlier_source = self.core.source_term();
        if is_accepted && part != Part::Witness {
            self.core.note_source(membership.term, *committed);
        }
        let is_stored = must_store || joins;
        if is_stored {
            self.core.store_state();
        }
        self.core.push_output(Output::Answer { by, reply });
        // Rule 13 orders logs by this term. The promise need not wait for it.
        if !is_stored && self.core.source_term() != earlier_source {
            self.core.store_state();
        }
        self.step_down_if_outvoted(now);
        if !is_accepted || part == Part::Witness {
            return;
        }
        match &mut self.role {
            Role::Follower(follower) => {
                follower.on_proposal_accepted(&mut self.core, now, membership, committed);
                self.core.pass_on_proposal(request);
            }
            Role::Candidate(candidate) => candidate.on_proposal_accepted(&mut self.core, now, membership),
            // A replica was promoted before it knew its shard.
            Role::Founder(_) if joins => {
                let candidate = Candidate::outvoted(&mut self.core, now, NO_TERM, NO_TERM);
                self.role = Role::Candidate(Box::new(candidate));
            }
            Role::Founder(_) | Role::Leader(_) => {}
        }
    }

    /// A leader that meets a higher term can't renew its promises any more.
    fn step_down_if_outvoted(&mut self, now: Mono) {
        if let Role::Leader(leader) = &self.role
            && leader.membership.term < self.core.term()
        {
            self.step_down(now, self.core.term());
        }
    }

    /// An only voter is a majority by itself. So it leads with an old disk, until another server shows what it has missed (rule 13).
    fn yield_if_outgrown(&mut self, now: Mono, other: &Membership) {
        let is_own = |own: &Membership| own.leader == self.core.id();
        let is_outgrown = self.core.membership().is_some_and(|own| is_own(own) && own.is_outgrown_by(other));
        // Before its election, the comparison of the logs decides.
        let has_led = matches!(self.role, Role::Leader(_))
            || self.core.membership().is_some_and(|own| own.number() > other.number());
        if !is_outgrown || !has_led || self.core.bugs.has(Planted::LeadsWithOldMembership) {
            return;
        }
        self.core.return_to(other);
        if matches!(self.role, Role::Leader(_) | Role::Candidate(_)) {
            self.core.close_rule(now, Closed::Incomplete);
            self.role = Role::Candidate(Box::new(Candidate::outvoted(&mut self.core, now, NO_TERM, NO_TERM)));
        }
    }

    fn on_replied(&mut self, now: Mono, from: &Addr, reply: &Reply) {
        if let Verdict::Known { membership: Some(theirs), .. } | Verdict::Refused { membership: Some(theirs) } =
            &reply.verdict
        {
            self.yield_if_outgrown(now, theirs);
            let is_outgrown = self.core.membership().is_some_and(|own| theirs.is_outgrown_by(own));
            // A reminder is a proposal, and its refusal must not cause another one.
            if is_outgrown && theirs.leader == reply.by {
                if matches!(reply.verdict, Verdict::Known { .. }) {
                    self.core.remind(from);
                }
                return;
            }
        }
        if let Verdict::Leased { stamp, length, needs } = reply.verdict {
            if matches!(self.role, Role::Follower(_)) {
                take_lease(&mut self.core, now, stamp, length, needs);
            }
            return;
        }
        match &mut self.role {
            Role::Candidate(candidate) => {
                let elected = candidate.on_replied(&mut self.core, now, from, reply);
                self.become_leader_if_elected(elected);
            }
            Role::Follower(follower) => follower.on_replied(&self.core, from, reply),
            Role::Founder(founder) => {
                let founded = founder.on_replied(&mut self.core, now, reply);
                self.become_leader_if_elected(founded);
            }
            Role::Leader(leader) => {
                let is_outvoted = leader.membership.term < reply.term && leader.has_voter(reply.by);
                if is_outvoted {
                    self.step_down(now, reply.term);
                } else {
                    leader.on_replied(&mut self.core, now, from, reply);
                }
            }
        }
    }

    // ---- reports and timers -----------------------------------------------------------------------------

    fn on_report(&mut self, now: Mono, mut report: Report) {
        report.replicas.retain(|replica| is_valid(&replica.addr));
        report.witnesses.retain(is_valid);
        report.applicants.retain(|(_, addr)| is_valid(addr));
        self.core.report = report;
        self.answer_questions(now);
        match &mut self.role {
            Role::Founder(founder) => {
                let founded = founder.on_report(&mut self.core, now);
                self.become_leader_if_elected(founded);
            }
            Role::Follower(follower) => follower.on_report(&mut self.core, now),
            Role::Leader(leader) => leader.on_report(&mut self.core, now),
            Role::Candidate(_) => {}
        }
    }

    fn on_saved(&mut self, now: Mono, number: u64) {
        let has_stored_membership = self.core.on_saved(number);
        if has_stored_membership && let Role::Leader(leader) = &mut self.role {
            leader.on_saved(&mut self.core, now);
        }
    }

    fn answer_questions(&mut self, now: Mono) {
        let shard = self.core.shard().unwrap_or(ReplId::NONE);
        let own_data = self.core.data_for_others(self.leads_with_lease(now));
        for Question { by, request } in std::mem::take(&mut self.questions) {
            // This server may have changed its shard since the question came.
            let data = match request {
                _ if request.shard() != shard => None,
                Request::Compare { .. } => own_data.or_else(|| self.core.claim()),
                _ => own_data,
            };
            let (mut reply, _) = self.core.voter.handle(now, &request, data);
            if matches!(request, Request::Compare { .. })
                && let Verdict::Known { membership: Some(known), .. } = &mut reply.verdict
            {
                self.core.update_voter_addresses(known);
            }
            self.core.push_output(Output::Answer { by, reply });
        }
    }

    fn on_timeout(&mut self, now: Mono) {
        match &mut self.role {
            Role::Follower(_) | Role::Founder(_) => {}
            Role::Candidate(candidate) => {
                let elected = candidate.on_timeout(&mut self.core, now);
                self.become_leader_if_elected(elected);
            }
            Role::Leader(leader) => leader.on_timeout(&mut self.core, now),
        }
    }

    /// A candidate or a founder returns the leader that it has become.
    fn become_leader_if_elected(&mut self, elected: Option<Box<Leader>>) {
        if let Some(leader) = elected {
            self.role = Role::Leader(leader);
        }
    }
}

/// The voters among `ids`, each with its address.
fn with_addresses<'a>(membership: &Membership, ids: impl IntoIterator<Item = &'a ReplId>) -> Vec<(ReplId, Addr)> {
    let voters = ids.into_iter().filter_map(|id| membership.voters.get_key_value(id));
    voters.map(|(id, addr)| (*id, addr.clone())).collect()
}

impl Machine for SyncSet {
    type Input = Input;
    type Output = Output;
    type Timer = Timer;

    fn handle(&mut self, now: Now, input: Input) {
        let now = now.mono;
        self.last_input_at = now;
        match input {
            Input::Timeout => self.on_timeout(now),
            Input::RanPlain { lineage } => self.core.adopt_plain_writes(&lineage),
            Input::Loaded { is_intact, lineage } => self.on_loaded(is_intact, &lineage),
            Input::Leave { leads } => self.on_leave(now, leads),
            Input::Retire { voter, stays_out } => self.on_retire(voter, now + stays_out),
            Input::Lead { takes_over } => self.on_lead(now, takes_over),
            Input::Follow => self.on_follow(now),
            Input::Report(report) => self.on_report(now, report),
            Input::Replaced => self.on_replaced(now),
            Input::Force => self.on_force(now),
            Input::Alone => self.on_alone(),
            Input::Saved { number } => self.on_saved(now, number),
            Input::Asked { by, request } => self.on_asked(now, by, request),
            Input::Replied { from, reply } => self.on_replied(now, &from, &reply),
        }
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.core.pop_output()
    }

    fn poll_timeout(&self) -> Option<(Mono, Timer)> {
        match &self.role {
            Role::Follower(_) | Role::Founder(_) => None,
            Role::Candidate(candidate) => Some(candidate.wakes_at()),
            Role::Leader(leader) => Some(leader.wakes_at()),
        }
    }
}
