//! The machine: it hands each input to the role that this server has, and to its voter.

use quorate_stdx::{Machine, Mono, Now, Offset, ReplId};

use crate::candidate::Candidate;
use crate::core::{Basis, Core};
use crate::follower::{Follower, Founder, Part};
use crate::leader::Leader;
use crate::membership::is_valid;
use crate::planted::Planted;
use crate::{
    Addr, Closed, Config, Data, Input, Output, Position, Reply, Report, Request, RequestId, Saved, Timer, Verdict,
    View, VoterView,
};

/// Later questions are answered without the state of our data.
const QUESTIONS_MAX: usize = 1024;

/// A server's part in the sync set.
///
/// It votes from the start. When the dataset is loaded, the driver hands in [`Input::Loaded`], and then the role of the
/// server.
#[derive(Debug)]
pub struct SyncSet {
    core: Core,
    role: Role,
    /// Questions about our shard. They wait for the next report, because an older one could hide committed writes.
    questions: Vec<(RequestId, Request)>,
    /// The time of the last input.
    now: Mono,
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
        SyncSet { core, role: Role::Follower(Follower::default()), questions: Vec::new(), now: now.mono }
    }

    /// The state as of the last input.
    pub fn view(&self) -> View {
        let leader = match &self.role {
            Role::Leader(leader) => Some(leader),
            _ => None,
        };
        let membership = leader.map(|leader| &leader.membership).or(self.core.membership());
        let addr = |id: &ReplId| Some((*id, membership?.voters.get(id)?.clone()));
        let silence = |id: ReplId| leader.and_then(|leader| leader.silence(id, self.now));
        let voters = membership.into_iter().flat_map(|membership| &membership.voters);
        View {
            shard: self.core.shard(),
            term: self.core.term(),
            version: membership.map_or(0, |membership| membership.version),
            leader: membership.map(|membership| membership.leader),
            sync: membership.into_iter().flat_map(|membership| &membership.sync).filter_map(addr).collect(),
            lagging: leader.into_iter().flat_map(|leader| leader.lagging()).filter_map(addr).collect(),
            voters: voters
                .map(|(id, addr)| VoterView { id: *id, addr: addr.clone(), silent_for: silence(*id) })
                .collect(),
            lease: leader.map(|leader| leader.lease_term()),
            closed: self.core.closed(),
            is_complete: self.core.is_complete(),
            has_more_than_primary: matches!(&self.role, Role::Follower(follower) if follower.survey.has_more_than_primary(&self.core)),
        }
    }

    /// Whether this server has nothing to do but to keep in touch.
    pub fn is_idle(&self) -> bool {
        match &self.role {
            Role::Leader(leader) => leader.is_idle,
            Role::Follower(_) => self.core.is_complete() && self.core.report.is_linked,
            Role::Founder(_) | Role::Candidate(_) => false,
        }
    }

    // ---- orders -----------------------------------------------------------------------------------------

    fn on_loaded(&mut self, is_intact: bool) {
        self.core.basis = Basis::Files;
        self.core.voter.saved_mut().is_complete &= is_intact;
        // This also replaces a file of the first release, which has no record beside it.
        if self.core.shard().is_some() {
            self.core.store();
        }
    }

    fn on_leave(&mut self, now: Mono, leads: bool) {
        if self.core.shard().is_none() || self.core.bugs.has(Planted::NeverLeaves) {
            return;
        }
        self.on_follow(now);
        self.core.leave();
        if leads {
            self.on_lead(now, false);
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
        self.core.close(now, Closed::Follows);
        if let Role::Leader(leader) = &self.role {
            leader.resign(&mut self.core, now);
        }
        self.role = Role::Follower(Follower::default());
    }

    fn on_force(&mut self, now: Mono) {
        self.role = match (&self.role, self.core.shard()) {
            (Role::Leader(leader), _) if leader.answers(now) => return,
            (_, None) => Role::Leader(Leader::founded(&mut self.core, now, None)),
            (_, Some(_)) => Role::Candidate(Box::new(Candidate::forced(&mut self.core, now))),
        };
    }

    fn on_replaced(&mut self, now: Mono) {
        self.core.set_complete(false);
        self.core.report.at = None;
        match &mut self.role {
            Role::Follower(follower) => *follower = Follower::default(),
            Role::Leader(_) => self.step_down(now, 0),
            Role::Founder(_) | Role::Candidate(_) => {}
        }
    }

    /// Another server may lead. If none does, this one stands again.
    fn step_down(&mut self, now: Mono, term: u64) {
        self.core.close(now, Closed::NoMajority);
        let Role::Leader(leader) = &self.role else { return };
        leader.resign(&mut self.core, now);
        self.role = Role::Candidate(Box::new(Candidate::outvoted(&mut self.core, now, leader.membership.term, term)));
    }

    // ---- messages ---------------------------------------------------------------------------------------

    fn on_asked(&mut self, now: Mono, by: RequestId, request: Request) {
        // The founder of a shard asks for none.
        let is_ours = self.core.shard().unwrap_or(ReplId::NONE) == request.shard();
        if is_ours && request.is_question() && self.questions.len() < QUESTIONS_MAX {
            return self.questions.push((by, request));
        }
        let reply = match request {
            Request::Propose { .. } => return self.on_proposed(now, by, &request),
            // Without this answer, the others would wait for data that this server has given up.
            _ if request.is_question() && self.core.has_left(request.shard()) => {
                let at = Position { history: ReplId::NONE, end: Offset(0) };
                self.core.voter.handle(now, &request, Some(Data { at, is_complete: false, provenance: None })).0
            }
            _ => self.core.vote(now, &request),
        };
        self.core.push(Output::Answer { by, reply });
        self.check_term(now);
    }

    fn on_proposed(&mut self, now: Mono, by: RequestId, request: &Request) {
        let Request::Propose { membership, committed, .. } = request else { return };
        let part = Part::of(&self.core, membership, committed, matches!(self.role, Role::Follower(_)));
        if part == Part::Refuses {
            let reply = Reply { by: self.core.id(), term: 0, verdict: Verdict::Refused { membership: None } };
            return self.core.push(Output::Answer { by, reply });
        }
        let (reply, must_store) = self.core.voter.handle(now, request, None);
        let is_accepted = matches!(reply.verdict, Verdict::Accepted { .. });
        let joins = is_accepted && part == Part::Joins;
        if joins {
            self.core.join(membership.shard);
        }
        if is_accepted && part != Part::Witness {
            self.core.note_source(membership.term, *committed);
        }
        if must_store || joins {
            self.core.store();
        }
        self.core.push(Output::Answer { by, reply });
        self.check_term(now);
        if !is_accepted || part == Part::Witness {
            return;
        }
        match &mut self.role {
            Role::Follower(follower) => {
                follower.on_led(&mut self.core, now, membership, committed);
                self.core.pass_on(request);
            }
            Role::Candidate(candidate) => candidate.on_led(&mut self.core, now, membership),
            // A replica was promoted before it knew its shard.
            Role::Founder(_) if joins => {
                self.role = Role::Candidate(Box::new(Candidate::outvoted(&mut self.core, now, 0, 0)))
            }
            Role::Founder(_) | Role::Leader(_) => {}
        }
    }

    /// A leader that meets a higher term can't renew its promises any more.
    fn check_term(&mut self, now: Mono) {
        if matches!(&self.role, Role::Leader(leader) if leader.membership.term < self.core.term()) {
            self.step_down(now, self.core.term());
        }
    }

    fn on_replied(&mut self, now: Mono, from: &Addr, reply: &Reply) {
        let elected = match &mut self.role {
            Role::Candidate(candidate) => candidate.on_replied(&mut self.core, now, from, reply),
            Role::Follower(follower) => return follower.on_replied(&self.core, from, reply),
            Role::Founder(founder) => founder.on_replied(&mut self.core, now, reply),
            Role::Leader(leader) if leader.membership.term < reply.term && leader.has_voter(reply.by) => {
                return self.step_down(now, reply.term);
            }
            Role::Leader(leader) => return leader.on_replied(&mut self.core, now, from, reply),
        };
        self.lead_as(elected);
    }

    // ---- reports and timers -----------------------------------------------------------------------------

    fn on_report(&mut self, now: Mono, mut report: Report) {
        report.replicas.retain(|replica| is_valid(&replica.addr));
        report.witnesses.retain(is_valid);
        report.applicants.retain(|(_, addr)| is_valid(addr));
        self.core.report = report;
        self.answer_questions(now);
        let elected = match &mut self.role {
            Role::Founder(founder) => founder.on_report(&mut self.core, now),
            Role::Follower(follower) => return follower.on_report(&mut self.core, now),
            Role::Leader(leader) => return leader.on_report(&mut self.core, now),
            Role::Candidate(_) => None,
        };
        self.lead_as(elected);
    }

    fn on_saved(&mut self, now: Mono, number: u64) {
        if self.core.on_saved(number)
            && let Role::Leader(leader) = &mut self.role
        {
            leader.on_saved(&mut self.core, now);
        }
    }

    fn answer_questions(&mut self, now: Mono) {
        let shard = self.core.shard().unwrap_or(ReplId::NONE);
        let leads = matches!(&self.role, Role::Leader(leader) if leader.answers(now));
        let data = self.core.data(leads);
        for (by, question) in std::mem::take(&mut self.questions) {
            // This server may have changed its shard since the question came.
            let data = data.filter(|_| question.shard() == shard);
            let (mut reply, _) = self.core.voter.handle(now, &question, data);
            if let (Request::Compare { .. }, Verdict::Known { membership: Some(known), .. }) =
                (question, &mut reply.verdict)
            {
                self.core.locate(known);
            }
            self.core.push(Output::Answer { by, reply });
        }
    }

    fn on_timeout(&mut self, now: Mono) {
        let elected = match &mut self.role {
            Role::Follower(_) | Role::Founder(_) => None,
            Role::Candidate(candidate) => candidate.on_timeout(&mut self.core, now),
            Role::Leader(leader) => return leader.on_timeout(&mut self.core, now),
        };
        self.lead_as(elected);
    }

    /// A candidate or a founder returns the leader that it has become.
    fn lead_as(&mut self, elected: Option<Box<Leader>>) {
        if let Some(leader) = elected {
            self.role = Role::Leader(leader);
        }
    }
}

impl Machine for SyncSet {
    type Input = Input;
    type Output = Output;
    type Timer = Timer;

    fn handle(&mut self, now: Now, input: Input) {
        let now = now.mono;
        self.now = now;
        match input {
            Input::Timeout => self.on_timeout(now),
            Input::Loaded { is_intact } => self.on_loaded(is_intact),
            Input::Leave { leads } => self.on_leave(now, leads),
            Input::Retire { voter, stays_out } => self.on_retire(voter, now + stays_out),
            Input::Lead { takes_over } => self.on_lead(now, takes_over),
            Input::Follow => self.on_follow(now),
            Input::Report(report) => self.on_report(now, report),
            Input::Replaced => self.on_replaced(now),
            Input::Force => self.on_force(now),
            Input::Saved { number } => self.on_saved(now, number),
            Input::Asked { by, request } => self.on_asked(now, by, request),
            Input::Replied { from, reply } => self.on_replied(now, &from, &reply),
        }
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.core.pop()
    }

    fn poll_timeout(&self) -> Option<(Mono, Timer)> {
        match &self.role {
            Role::Follower(_) | Role::Founder(_) => None,
            Role::Candidate(candidate) => Some(candidate.wakes_at()),
            Role::Leader(leader) => Some(leader.wakes_at()),
        }
    }
}
