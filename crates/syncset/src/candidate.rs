//! The candidate: a server that was told to lead, and that doesn't lead yet.
//!
//! ```text
//!   Ask ──► may this server lead? ──► Elect ──► promises to the previous leader expire ──► Leader
//!              │ no: nobody is disturbed
//!              ▼
//!           Closed
//! ```
//!
//! The candidate repeats its requests, and begins again if a round takes too long. It asks for votes repeatedly, too:
//! if the previous leader resigns meanwhile, the next answers shorten the wait.
//!
//! A candidate that is no complete member may lead only by a comparison with the data of others (`fitness.rs`). The previous
//! leader may still commit writes while the candidate collects the answers, so they are too old when it is elected. Then
//! it stands a second time. Answers with the second term were given after the promises had expired, and from then on,
//! nothing can be committed.

mod fitness;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_stdx::{Mono, ReplId};

use crate::answers::Answers;
use crate::core::Core;
use crate::leader::Leader;
use crate::planted::Planted;
use crate::timers::{CANDIDATE_ROUND, DEPOSED_REST, ELECTION_TIMEOUT, FORCED_WAIT, HOPELESS_AFTER, OUTVOTED_REST};
use crate::{Addr, BEAT, Closed, Event, Membership, Reply, Request, Timer, Verdict};

/// Maximum number of possible voters that are asked in each round.
const STRANGERS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Candidate {
    /// It may replace a living leader.
    takes_over: bool,
    /// When it became a candidate.
    since: Mono,
    /// When a server with more data has answered last. The next round may not have its answer yet.
    outdone_at: Option<Mono>,
    /// The term in which it has led before it was outvoted. No leader of an earlier one can lead any more.
    led: u64,
    /// The last obstacle that the log file names.
    told: Option<Event>,
    /// When it first found that it may lack committed writes.
    incomplete_at: Option<Mono>,
    /// It leads with the data that it has. If no majority elects it before this time, it founds a shard of its own.
    forced: Option<Mono>,
    answers: Answers,
    election: Option<Election>,
    /// The highest term of all replies.
    heard: u64,
    /// It sends nothing before the next round.
    is_resting: bool,
    /// The next repetition.
    beat: Mono,
    /// The end of this round.
    until: Mono,
}

#[derive(Debug)]
struct Election {
    /// The membership with which the candidate stands. Its voters decide.
    base: Membership,
    term: u64,
    /// The voters that have voted for us, with the end of their promises to the previous leader.
    votes: BTreeMap<ReplId, Mono>,
    /// The promises had expired before this election began.
    is_second: bool,
    /// A voter has refused, so this term is lost or `base` is too old.
    is_refused: bool,
    /// Votes that come until then count.
    until: Mono,
}

impl Election {
    /// Counts a vote. The voter's promise can only become shorter, because it accepts nothing more from the old leader.
    fn vote(&mut self, by: ReplId, end: Mono) {
        let known = self.votes.entry(by).or_insert(end);
        *known = end.min(*known);
    }
}

impl Candidate {
    pub(crate) fn new(core: &mut Core, now: Mono, takes_over: bool) -> Candidate {
        let mut candidate = Candidate { takes_over, ..Candidate::idle(now) };
        candidate.begin(core, now);
        candidate
    }

    pub(crate) fn forced(core: &mut Core, now: Mono) -> Candidate {
        Candidate { forced: Some(now + FORCED_WAIT), ..Candidate::new(core, now, true) }
    }

    /// The leader of the term `led` has met the higher one `heard`. Voters that know that one follow only a leader with an even
    /// higher one.
    pub(crate) fn outvoted(core: &mut Core, now: Mono, led: u64, heard: u64) -> Candidate {
        let mut candidate = Candidate { led, heard, ..Candidate::idle(now) };
        candidate.rest(now, OUTVOTED_REST + core.jitter(CANDIDATE_ROUND));
        candidate
    }

    fn idle(now: Mono) -> Candidate {
        Candidate { since: now, beat: now, until: now, ..Candidate::default() }
    }

    fn rest(&mut self, now: Mono, time: Duration) {
        self.answers = Answers::default();
        self.election = None;
        self.is_resting = true;
        self.until = now + time;
        self.beat = self.until;
    }

    fn begin(&mut self, core: &mut Core, now: Mono) {
        self.answers = Answers::default();
        self.election = None;
        self.is_resting = false;
        self.go_on(core, now);
        self.ask_strangers(core);
    }

    /// Extends the round. A voter with a slow disk hasn't stored its vote yet, and a new term would be one more write.
    fn go_on(&mut self, core: &mut Core, now: Mono) {
        self.until = now + CANDIDATE_ROUND + core.jitter(CANDIDATE_ROUND);
        self.repeat(core, now);
    }

    /// Repeats the requests that have no answer yet.
    fn repeat(&mut self, core: &mut Core, now: Mono) {
        self.beat = now + BEAT;
        self.answers.add(core.id(), &core.config.addr, core.term(), core.membership(), None);
        match self.election {
            Some(_) => self.ask_for_votes(core, now),
            None => self.ask(core, false),
        }
    }

    fn ask(&self, core: &mut Core, is_again: bool) {
        let Some(shard) = core.shard() else { return };
        for (id, addr) in self.answers.voters(is_again) {
            if id != core.id() {
                core.send(addr, Request::Compare { shard });
            }
        }
    }

    /// Asks the silent voters for which an answer has another address than we know.
    fn ask_moved(&self, core: &mut Core, theirs: &Membership) {
        for (id, known) in self.answers.voters(false) {
            if let Some(addr) = theirs.voters.get(&id).filter(|addr| **addr != known) {
                core.send(addr.clone(), Request::Compare { shard: theirs.shard });
            }
        }
    }

    /// Asks servers that may vote without our knowledge. If the leader has added a voter and failed before we heard of
    /// it, this voter knows the membership that holds.
    fn ask_strangers(&self, core: &mut Core) {
        let Some(shard) = core.shard() else { return };
        let known = self.answers.voters(true);
        let replicas = core.report.replicas.iter().map(|replica| &replica.addr);
        let applicants = core.report.applicants.iter().map(|(_, addr)| addr);
        let is_unknown = |addr: &&Addr| !known.values().any(|known| known == *addr);
        // Servers that replicate with us may be voters with new addresses, so each round asks all of them.
        let partners = replicas.chain(applicants).chain(&core.report.primary).filter(is_unknown);
        let partners: BTreeSet<Addr> = partners.cloned().collect();
        let strangers: Vec<Addr> = core.report.witnesses.iter().filter(is_unknown).cloned().collect();
        for to in partners {
            core.send(to, Request::Compare { shard });
        }
        // In a large cluster, each round asks others.
        let first = core.index(strangers.len());
        for to in strangers.iter().cycle().skip(first).take(strangers.len().min(STRANGERS_MAX)) {
            core.send(to.clone(), Request::Compare { shard });
        }
    }

    pub(crate) fn on_replied(&mut self, core: &mut Core, now: Mono, from: &Addr, reply: &Reply) -> Option<Box<Leader>> {
        self.heard = self.heard.max(reply.term);
        if self.is_resting {
            return None;
        }
        match &reply.verdict {
            Verdict::Known { membership, data } if reply.by == core.id() => {
                // Only a leader with a lease calls its own data complete, and this server has none.
                let is_named = membership.as_ref().is_some_and(|membership| membership.leader == core.id());
                if is_named && data.is_some_and(|data| data.is_complete) && self.forced.is_none() {
                    core.close(now, Closed::Deposed);
                    self.tell(core, Event::Duplicate { of: from.clone() });
                    self.rest(now, DEPOSED_REST);
                    self.since = self.until;
                }
                return None;
            }
            Verdict::Known { membership, data } => {
                let ours = membership.as_ref().filter(|membership| Some(membership.shard) == core.shard());
                self.look_for_original(core, ours);
                if self.answers.add(reply.by, from, reply.term, ours, *data) {
                    self.ask(core, false);
                } else if let Some(theirs) = ours {
                    self.ask_moved(core, theirs);
                }
            }
            Verdict::Granted { after } => {
                let election = self.election.as_mut().filter(|election| election.term == reply.term)?;
                election.vote(reply.by, now + *after);
            }
            Verdict::Refused { .. } => {
                let election = self.election.as_mut().filter(|election| election.term <= reply.term)?;
                election.is_refused = true;
                return None;
            }
            Verdict::Accepted { .. } => return None,
        }
        self.decide(core, now)
    }

    /// Asks the address at which other voters know us. If our folder is a copy, the original answers there.
    fn look_for_original(&self, core: &mut Core, membership: Option<&Membership>) {
        if let Some(membership) = membership.filter(|membership| membership.leader == core.id() && !core.is_complete())
            && let Some(addr) = membership.voters.get(&core.id()).filter(|addr| **addr != core.config.addr)
        {
            core.send(addr.clone(), Request::Ask { shard: membership.shard });
        }
    }

    /// Names an obstacle in the log file, once.
    fn tell(&mut self, core: &mut Core, event: Event) {
        if self.told.as_ref() != Some(&event) {
            core.announce(self.told.insert(event).clone());
        }
    }

    /// Our voter has accepted the proposal of a leader.
    pub(crate) fn on_led(&mut self, core: &mut Core, now: Mono, membership: &Membership) {
        if !self.takes_over {
            core.depose(now, membership);
            self.rest(now, DEPOSED_REST);
        }
    }

    pub(crate) fn on_timeout(&mut self, core: &mut Core, now: Mono) -> Option<Box<Leader>> {
        if self.forced.is_some_and(|at| at <= now) {
            return Some(Leader::founded(core, now, None));
        }
        if self.until <= now {
            if !self.is_resting {
                if self.election.is_some() || self.answers.standing(|_| true).is_none() {
                    core.close(now, Closed::NoMajority);
                }
                core.announce_wait();
                self.name_awaited(core);
            }
            let is_open = self.election.as_ref().is_some_and(|election| !election.is_refused && now < election.until);
            match is_open && !core.bugs.has(Planted::HurriesElections) {
                true => self.go_on(core, now),
                false => self.begin(core, now),
            }
        } else if self.beat <= now {
            self.repeat(core, now);
        } else {
            return None;
        }
        self.decide(core, now)
    }

    pub(crate) fn wakes_at(&self) -> (Mono, Timer) {
        let round = self.forced.map_or(self.until, |forced| forced.min(self.until));
        if self.beat < round { (self.beat, Timer::Beat) } else { (round, Timer::Round) }
    }

    fn decide(&mut self, core: &mut Core, now: Mono) -> Option<Box<Leader>> {
        self.compare(core, now);
        // Our own voter has voted for another candidate. Both would disturb each other without this pause.
        if self.election.as_ref().is_some_and(|election| election.term < core.term()) {
            self.rest(now, core.jitter(CANDIDATE_ROUND));
            return None;
        }
        if self.election.is_none() {
            let base = self.choose(core, now)?;
            self.stand(core, now, base, false);
        }
        self.count(core, now)
    }

    /// The membership with which this server may stand (rule 4). `None` if there is none, or if too few voters have
    /// answered.
    fn choose(&mut self, core: &mut Core, now: Mono) -> Option<Membership> {
        if self.forced.is_some() {
            return self.answers.standing(|_| true).map(|base| self.answers.located(base));
        }
        let id = core.id();
        let newest = self.answers.standing(|_| true)?;
        // A newer one that doesn't hold was proposed by a leader that failed too early.
        let current = self.answers.holding().filter(|holding| holding.term >= self.led).unwrap_or(newest);
        // Sentinels take a primary that refuses everything for down, and never tell it to follow.
        let is_hopeless =
            self.incomplete_at.is_some_and(|at| now.since(at) >= HOPELESS_AFTER) && self.answers.leads(current);
        if (!self.takes_over || is_hopeless) && current.leader != id && current.term >= self.led {
            let current = self.answers.located(current);
            core.depose(now, &current);
            self.rest(now, DEPOSED_REST);
            return None;
        }
        // A slow successor would lose the next election, and follow this server again.
        if !self.takes_over && core.report.hands_over {
            return None;
        }
        let base = self.answers.standing(|base| fitness::is_complete_member(core, base));
        let base = base.or_else(|| self.answers.standing(|base| self.wins_comparison(core, now, base, 0)));
        let base = base.map(|base| self.answers.located(base));
        if base.is_none() {
            self.incomplete_at.get_or_insert(now);
            core.close(now, Closed::Incomplete);
        }
        base
    }

    fn stand(&mut self, core: &mut Core, now: Mono, base: Membership, is_second: bool) {
        let term = self.heard.max(self.answers.term()).max(core.term()) + 1;
        let until = now + ELECTION_TIMEOUT;
        self.election = Some(Election { base, term, votes: BTreeMap::new(), is_second, is_refused: false, until });
        self.until = self.until.max(now + CANDIDATE_ROUND);
        // A majority answers, but it may be distant.
        self.forced = self.forced.map(|forced| forced.max(self.since + 2 * FORCED_WAIT));
        self.ask_for_votes(core, now);
    }

    fn ask_for_votes(&mut self, core: &mut Core, now: Mono) {
        let Some(election) = &mut self.election else { return };
        let id = core.id();
        let base = &election.base;
        let request = Request::Elect { shard: base.shard, term: election.term, candidate: id, knows: base.number() };
        let own = core.vote(now, &request);
        for (_, addr) in base.voters.iter().filter(|(voter, _)| **voter != id) {
            core.send(addr.clone(), request.clone());
        }
        if let Verdict::Granted { after } = own.verdict {
            election.vote(id, now + after);
        }
        if election.is_second {
            self.ask(core, true);
        }
    }

    /// Leads if a majority has voted for us, and if the previous leader can't answer any more (rule 6).
    fn count(&mut self, core: &mut Core, now: Mono) -> Option<Box<Leader>> {
        let election = self.election.as_ref()?;
        let term = election.term;
        let base = &election.base;
        let mut ends: Vec<Mono> = base.voters.keys().filter_map(|id| election.votes.get(id).copied()).collect();
        ends.sort_unstable();
        let free = *ends.get(base.majority() - 1)?;
        if free > now && !core.bugs.has(Planted::SkipsPromises) {
            core.close(now, Closed::AwaitsPromises);
            self.beat = self.beat.min(free);
            self.until = self.until.max(free + CANDIDATE_ROUND);
            self.forced = self.forced.map(|forced| forced.max(free + CANDIDATE_ROUND));
            return None;
        }
        let is_forced = self.forced.is_some();
        let has_won = election.is_second && self.wins_comparison(core, now, base, term);
        if fitness::is_complete_member(core, base) || is_forced || has_won {
            return Some(Leader::elected(core, now, term, base, is_forced));
        }
        if !election.is_second {
            self.stand(core, now, base.clone(), true);
        }
        None
    }
}
