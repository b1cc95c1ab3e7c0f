//! The whole life of one lock as a machine: acquire, wait, retry, hold, extend and release.
//!
//! It makes all decisions: whom to ask and when, what counts as a majority, how long the lock is valid, when it is lost, and when
//! to try again. It knows no resource names, connections or clocks.
//!
//! The fencing token is the greatest counter among the nodes that granted the lock. It is valid once the counters of a majority
//! have this value or were raised to it *while the lock was held there*. Any two such majorities share a node. On this node one
//! holder came first, and its token was written to the counter before the other's acquisition raised the counter again. So a later
//! holder has a greater token.

mod held;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_stdx::{Machine, Mono, Now, Rng};

use crate::command::{Command, Place};
use crate::round::Round;
use crate::timers::SCATTER;
use crate::{Answer, NodeId, RequestId, Terms, Token, Vote, Votes, quorum};
use held::Held;

/// The number of unanswered acquisitions to remember, so that late grants can be undone.
const MOST_OPEN: usize = 256;

/// An event for the machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// Start the first attempt.
    Begin,
    /// An instant from `poll_timeout` has been reached.
    Timeout,
    /// A node answered, or could not be asked.
    Replied {
        node: NodeId,
        /// The number from [`Output::Send`].
        request: RequestId,
        answer: Answer,
    },
    /// This node reports releases from now on.
    Listening(NodeId),
    /// A node reports that the lock was released there.
    Freed {
        node: NodeId,
        /// The waiter whose turn it is, if the node keeps an order.
        next: Option<Token>,
    },
    /// The holder wants to extend the lock.
    Extend {
        /// The new TTL, counted from now.
        ttl: Duration,
    },
    /// The holder is done, or the caller has stopped waiting for the lock.
    Release,
}

/// An instruction for the driver, or news for the caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send a command to a node. Its answer is needed even if it is late.
    Send {
        node: NodeId,
        /// The number to return with the answer.
        request: RequestId,
        command: Command,
    },
    /// Listen for releases on all nodes that report them.
    Listen,
    /// The lock is ours.
    Granted(Grant),
    /// The lock is not ours, and no other attempt follows.
    Refused(Refusal),
    /// The lock was extended.
    Extended {
        /// The new end of its validity.
        valid_until: Mono,
    },
    /// The lock could not be extended. Its validity doesn't change.
    NotExtended(Votes),
    /// The lock is no longer ours, or may not be.
    Lost(LossReason),
    /// The lock was released.
    Released(Released),
}

/// The result of a successful acquisition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// The value that is stored under each resource.
    pub token: Token,
    /// The fencing token, if one was requested. It is greater than that of each earlier holder.
    pub fence: Option<u64>,
    /// Until this instant of our monotonic clock, no other client can hold the lock.
    pub valid_until: Mono,
    /// The number of attempts.
    pub attempts: u32,
}

/// The result of a failed acquisition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The votes of the last attempt.
    pub votes: Votes,
    /// The reason why they were not enough.
    pub reason: RefusalReason,
    /// The number of attempts.
    pub attempts: u32,
}

/// The reason why an attempt failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalReason {
    /// No majority voted yes.
    NoMajority,
    /// A majority voted yes, but the validity of the lock was already over.
    TooLate,
    /// The lock was ours, but its fencing token didn't reach a majority in time.
    Unfenced,
}

/// The reason why a lock is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LossReason {
    /// Its validity is over.
    Expired,
    /// Its validity is over, and automatic extension had reached its limit.
    Capped,
    /// Too many nodes report that it is not ours: the others can't be a majority.
    Taken,
}

/// The result of a release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Released {
    /// Yes: the lock was removed there. No: it was not there any more.
    pub votes: Votes,
    /// Whether a majority still had the lock. If not, it had expired, or too few nodes answered. Remains expire with their TTL.
    pub was_held: bool,
}

/// The reason for the next wake-up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timer {
    /// The time limit for the answers of the nodes.
    Deadline,
    /// The next attempt.
    Retry,
    /// The end of the lock's validity.
    Validity,
    /// The next automatic extension.
    Extension,
}

/// The machine of one lock.
#[derive(Debug)]
pub struct Lock {
    terms: Terms,
    rng: Rng,
    phase: Phase,
    attempts: u32,
    give_up_at: Mono,
    /// The number of attempts that won some nodes, but no majority.
    splits: u32,
    listening: Vec<bool>,
    next_request: u64,
    /// Acquisitions without an answer, so that a late grant can be undone.
    open: BTreeMap<RequestId, (NodeId, Token)>,
    outputs: VecDeque<Output>,
}

#[derive(Debug)]
enum Phase {
    Fresh,
    Asking(Asking),
    Raising(Raising),
    Waiting(Waiting),
    Held(Held),
    Releasing(Round),
    Over,
}

#[derive(Debug)]
struct Asking {
    token: Token,
    round: Round,
    valid_until: Mono,
    fences: Vec<Option<u64>>,
    /// The nodes that have reported a release since the attempt began.
    freed: Vec<bool>,
}

/// A majority has granted the lock. Now its counters are raised to the fencing token.
#[derive(Debug)]
struct Raising {
    asking: Asking,
    fence: u64,
    /// Yes: the counter has the value of the token. Pending: the node has yet to grant the lock or to raise its counter.
    raised: Round,
}

/// The time between two attempts.
#[derive(Debug)]
struct Waiting {
    retry_at: Mono,
    token: Token,
    /// The nodes that gave no vote, or where another client holds the lock and no release was reported.
    closed: Vec<bool>,
    /// The nodes that have reported a release since the last attempt began.
    freed: Vec<bool>,
}

impl Lock {
    /// Creates a lock, which does nothing before [`Input::Begin`].
    ///
    /// # Panics
    /// If the terms are invalid. The caller must check them first.
    pub fn new(terms: Terms) -> Lock {
        assert_eq!(terms.check(), Ok(()), "terms are checked before");
        let nodes = terms.nodes;
        Lock {
            rng: Rng::new(terms.seed),
            phase: Phase::Fresh,
            attempts: 0,
            give_up_at: Mono(0),
            splits: 0,
            listening: vec![false; nodes],
            next_request: 0,
            open: BTreeMap::new(),
            outputs: VecDeque::new(),
            terms,
        }
    }

    pub fn terms(&self) -> &Terms {
        &self.terms
    }

    /// The end of the lock's validity, if it is held.
    pub fn valid_until(&self) -> Option<Mono> {
        match &self.phase {
            Phase::Held(held) => Some(held.valid_until),
            _ => None,
        }
    }

    /// Whether the lock has ended. It only has to undo late grants.
    pub fn is_over(&self) -> bool {
        matches!(self.phase, Phase::Over)
    }

    fn send(&mut self, node: NodeId, command: Command) -> RequestId {
        let request = RequestId(self.next_request);
        self.next_request += 1;
        if let Command::Acquire { token, .. } = &command {
            self.open.insert(request, (node, token.clone()));
            if self.open.len() > MOST_OPEN {
                self.open.pop_first();
            }
        }
        self.outputs.push_back(Output::Send { node, request, command });
        request
    }

    fn ask_all(&mut self, now: Mono, command: &Command) -> Round {
        let mut round = Round::new(self.terms.nodes, now, now + self.terms.node_timeout);
        for node in (0..self.terms.nodes).map(NodeId) {
            let request = self.send(node, command.clone());
            round.asked(node, request);
        }
        round
    }

    fn place(&self) -> Option<Place> {
        let pause = self.terms.retry.delay + self.terms.retry.jitter + self.terms.node_timeout;
        let waiter = || Token::of(self.terms.identity, 0);
        self.terms.is_fair.then(|| Place { waiter: waiter(), since: self.terms.arrival, patience: pause * 3 })
    }

    fn attempt(&mut self, now: Mono) -> Phase {
        self.attempts += 1;
        let token = Token::of(self.terms.identity, self.attempts);
        let ttl = self.terms.ttl;
        let is_fenced = self.terms.is_fenced;
        let command = Command::Acquire { token: token.clone(), ttl, is_fenced, place: self.place() };
        let round = self.ask_all(now, &command);
        let nodes = self.terms.nodes;
        let valid_until = now + (ttl - self.terms.drift.of(ttl));
        Phase::Asking(Asking { token, round, valid_until, fences: vec![None; nodes], freed: vec![false; nodes] })
    }

    /// Decides the attempt if the votes allow it.
    fn judge(&mut self, now: Mono, mut asking: Asking) -> Phase {
        asking.round.expire(now);
        #[cfg(test)]
        if self.terms.planted == Some(crate::sim::Planted::MajorityOfAnswering) {
            asking.round.shrink_quorum();
        }
        if asking.round.is_won() {
            if self.is_too_late(now, asking.valid_until) {
                return self.refuse(now, asking, RefusalReason::TooLate);
            }
            return if self.terms.is_fenced { self.raise(now, asking) } else { self.grant(now, asking, None) };
        }
        if asking.round.is_lost() {
            return self.refuse(now, asking, RefusalReason::NoMajority);
        }
        Phase::Asking(asking)
    }

    fn is_too_late(&self, now: Mono, valid_until: Mono) -> bool {
        #[cfg(test)]
        if self.terms.planted == Some(crate::sim::Planted::NoValidityCheck) {
            return false;
        }
        now >= valid_until
    }

    /// Determines the fencing token, and raises lower counters of the majority to it.
    fn raise(&mut self, now: Mono, asking: Asking) -> Phase {
        let fence = asking.fences.iter().flatten().copied().max().unwrap_or_default();
        let raised = Round::new(self.terms.nodes, now, now + self.terms.node_timeout);
        let mut raising = Raising { asking, fence, raised };
        for node in (0..self.terms.nodes).map(NodeId) {
            self.confirm(node, &mut raising);
        }
        self.judge_raise(now, raising)
    }

    /// Handles the vote of a node. If it has granted the lock, its counter equals the token, must be raised to it, or is already higher.
    /// A higher counter can't be used.
    fn confirm(&mut self, node: NodeId, raising: &mut Raising) {
        let vote = raising.asking.round.vote(node);
        match raising.asking.fences[node.0] {
            _ if *vote != Vote::Yes => raising.raised.set(node, vote.clone()),
            Some(counter) if counter == raising.fence || self.is_forgetful() => raising.raised.set(node, Vote::Yes),
            Some(counter) if counter < raising.fence => {
                let command = Command::Raise { token: raising.asking.token.clone(), fence: raising.fence };
                let request = self.send(node, command);
                raising.raised.asked(node, request);
            }
            _ => raising.raised.set(node, Vote::No),
        }
    }

    /// Whether the planted bug prevents the raising of counters.
    fn is_forgetful(&self) -> bool {
        #[cfg(test)]
        return self.terms.planted == Some(crate::sim::Planted::ForgetsToRaise);
        #[cfg(not(test))]
        false
    }

    fn judge_raise(&mut self, now: Mono, mut raising: Raising) -> Phase {
        raising.raised.expire(now);
        if raising.raised.is_won() && !self.is_too_late(now, raising.asking.valid_until) {
            return self.grant(now, raising.asking, Some(raising.fence));
        }
        if raising.raised.is_lost() || now >= raising.asking.valid_until {
            return self.refuse(now, raising.asking, RefusalReason::Unfenced);
        }
        Phase::Raising(raising)
    }

    fn grant(&mut self, now: Mono, asking: Asking, fence: Option<u64>) -> Phase {
        let grant =
            Grant { token: asking.token.clone(), fence, valid_until: asking.valid_until, attempts: self.attempts };
        self.outputs.push_back(Output::Granted(grant));
        Phase::Held(Held::new(&self.terms, now, asking.token, asking.round.sent_at, asking.valid_until))
    }

    /// Releases the votes of the attempt. Then it plans another attempt, or gives up.
    fn refuse(&mut self, now: Mono, asking: Asking, reason: RefusalReason) -> Phase {
        let Asking { token, round, freed, .. } = asking;
        let nodes = self.terms.nodes;
        let is_closed = |n: usize| match round.vote(NodeId(n)) {
            Vote::No => !freed[n],
            Vote::Failed(_) => true,
            Vote::Yes | Vote::Pending => false,
        };
        let closed: Vec<bool> = (0..nodes).map(is_closed).collect();
        let was_told = freed.contains(&true);
        self.splits = if round.yes() > 0 { (self.splits + 1).min(16) } else { self.splits };
        let is_last = now >= self.give_up_at;
        // The last attempt is made at the end of the wait, not up to a pause earlier.
        let retry_at = self.next_attempt(now, &round, &closed, was_told).min(self.give_up_at);
        for node in (0..nodes).map(NodeId) {
            if *round.vote(node) != Vote::No || is_last && self.terms.is_fair {
                let leave = if is_last { self.place() } else { None };
                self.send(node, Command::Release { token: token.clone(), is_told: false, leave });
            }
        }
        if is_last {
            self.outputs.push_back(Output::Refused(Refusal { votes: round.votes(), reason, attempts: self.attempts }));
            return Phase::Over;
        }
        if self.attempts == 1 {
            self.outputs.push_back(Output::Listen);
        }
        Phase::Waiting(Waiting { retry_at, token, closed, freed })
    }

    /// The time of the next attempt, unless a release is reported earlier.
    fn next_attempt(&mut self, now: Mono, round: &Round, closed: &[bool], was_told: bool) -> Mono {
        let open = closed.iter().filter(|is_closed| !**is_closed).count();
        let is_possible = open >= quorum(self.terms.nodes) && round.no() > 0;
        // Fair waiters don't take votes from each other, so only a release is a reason to hurry.
        if is_possible && (was_told || !self.terms.is_fair) {
            return now + self.scatter();
        }
        let jitter = self.rng.below(self.terms.retry.jitter.as_micros() as u64 + 1);
        now + self.terms.retry.delay + Duration::from_micros(jitter)
    }

    /// A short random delay, so that contenders that split the votes don't collide again.
    fn scatter(&mut self) -> Duration {
        if self.splits == 0 || self.terms.is_fair {
            return Duration::ZERO;
        }
        let most = (SCATTER * (1 << self.splits.min(16))).min(self.terms.retry.delay.max(SCATTER));
        Duration::from_micros(self.rng.below(most.as_micros() as u64))
    }

    fn on_replied(&mut self, now: Mono, node: NodeId, request: RequestId, answer: &Answer) {
        let opened = self.open.remove(&request);
        let phase = std::mem::replace(&mut self.phase, Phase::Over);
        self.phase = match phase {
            Phase::Asking(mut asking) => {
                asking.count(node, request, answer);
                self.judge(now, asking)
            }
            Phase::Raising(mut raising) => {
                if raising.asking.count(node, request, answer) {
                    self.confirm(node, &mut raising);
                } else {
                    raising.raised.count(node, request, answer);
                }
                self.judge_raise(now, raising)
            }
            Phase::Held(held) => self.on_replied_held(now, held, node, request, answer),
            Phase::Releasing(mut round) => {
                round.count(node, request, answer);
                self.judge_release(now, round)
            }
            Phase::Waiting(mut waiting) => {
                // A vote that arrives after the decision still shows whether this node must report a release first.
                let is_last = opened.as_ref().is_some_and(|(_, token)| *token == waiting.token);
                waiting.closed[node.0] |= is_last && *answer == Answer::NotOurs && !waiting.freed[node.0];
                Phase::Waiting(waiting)
            }
            phase => phase,
        };
        if let (Some((node, token)), Answer::Done { .. }) = (opened, answer)
            && self.current() != Some(&token)
        {
            self.send(node, Command::Release { token, is_told: false, leave: None });
        }
    }

    /// The token of the lock that is held or being acquired.
    fn current(&self) -> Option<&Token> {
        match &self.phase {
            Phase::Asking(asking) => Some(&asking.token),
            Phase::Raising(raising) => Some(&raising.asking.token),
            Phase::Held(held) => Some(&held.token),
            Phase::Fresh | Phase::Waiting(_) | Phase::Releasing(_) | Phase::Over => None,
        }
    }

    fn on_freed(&mut self, now: Mono, node: NodeId, next: Option<&Token>) {
        if next.is_some_and(|next| *next != Token::of(self.terms.identity, 0)) {
            return;
        }
        match &mut self.phase {
            // The vote of this node may still be on its way.
            Phase::Asking(asking) => asking.freed[node.0] = true,
            Phase::Waiting(waiting) => {
                waiting.freed[node.0] = true;
                let was_closed = std::mem::replace(&mut waiting.closed[node.0], false);
                let open = waiting.closed.iter().filter(|is_closed| !**is_closed).count();
                if was_closed && open >= quorum(self.terms.nodes) {
                    // Count only the release that makes a majority possible, not the later ones.
                    self.splits = self.splits.saturating_sub(u32::from(open == quorum(self.terms.nodes)));
                    self.hurry(now);
                }
            }
            _ => {}
        }
    }

    /// Brings the next attempt forward, since it may succeed now.
    fn hurry(&mut self, now: Mono) {
        let soon = now + self.scatter();
        if let Phase::Waiting(waiting) = &mut self.phase {
            waiting.retry_at = waiting.retry_at.min(soon);
        }
    }

    /// Releases before the subscription are not reported. So there is another attempt once a majority reports releases.
    fn on_listening(&mut self, now: Mono, node: NodeId) {
        self.listening[node.0] = true;
        let listening = self.listening.iter().filter(|is_listening| **is_listening).count();
        if listening == quorum(self.terms.nodes)
            && let Phase::Waiting(waiting) = &mut self.phase
        {
            waiting.retry_at = waiting.retry_at.min(now);
        }
    }

    fn on_release(&mut self, now: Mono) {
        let token = match &self.phase {
            Phase::Releasing(_) => return,
            Phase::Waiting(waiting) if self.terms.is_fair => Some(waiting.token.clone()),
            _ => self.current().cloned(),
        };
        let command = token.map(|token| Command::Release { token, is_told: true, leave: self.place() });
        self.phase = match command.map(|command| self.ask_all(now, &command)) {
            Some(round) if matches!(self.phase, Phase::Held(_)) => Phase::Releasing(round),
            _ => Phase::Over,
        };
    }

    fn judge_release(&mut self, now: Mono, mut round: Round) -> Phase {
        round.expire(now);
        if round.is_won() || round.pending() == 0 {
            let released = Released { votes: round.votes(), was_held: round.is_won() };
            self.outputs.push_back(Output::Released(released));
            return Phase::Over;
        }
        Phase::Releasing(round)
    }

    fn on_timeout(&mut self, now: Mono) {
        let phase = std::mem::replace(&mut self.phase, Phase::Over);
        self.phase = match phase {
            Phase::Asking(asking) => self.judge(now, asking),
            Phase::Raising(raising) => self.judge_raise(now, raising),
            Phase::Waiting(waiting) if now >= waiting.retry_at => self.attempt(now),
            Phase::Held(held) => self.on_time_held(now, held),
            Phase::Releasing(round) => self.judge_release(now, round),
            phase => phase,
        };
    }
}

impl Asking {
    /// Counts an answer. Returns whether it belongs to this attempt.
    fn count(&mut self, node: NodeId, request: RequestId, answer: &Answer) -> bool {
        let is_ours = self.round.count(node, request, answer);
        if is_ours && let Answer::Done { fence } = answer {
            self.fences[node.0] = *fence;
        }
        is_ours
    }
}

impl Machine for Lock {
    type Input = Input;
    type Output = Output;
    type Timer = Timer;

    fn handle(&mut self, now: Now, input: Input) {
        let mono = now.mono;
        match input {
            Input::Begin => {
                if matches!(self.phase, Phase::Fresh) {
                    self.give_up_at = mono + self.terms.wait;
                    self.phase = self.attempt(mono);
                }
            }
            Input::Timeout => self.on_timeout(mono),
            Input::Replied { node, request, answer } => self.on_replied(mono, node, request, &answer),
            Input::Listening(node) => self.on_listening(mono, node),
            Input::Freed { node, next } => self.on_freed(mono, node, next.as_ref()),
            Input::Extend { ttl } => self.on_extend(mono, ttl),
            Input::Release => self.on_release(mono),
        }
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<(Mono, Timer)> {
        match &self.phase {
            Phase::Asking(asking) => Some((asking.round.deadline, Timer::Deadline)),
            Phase::Raising(raising) => Some((raising.raised.deadline.min(raising.asking.valid_until), Timer::Deadline)),
            Phase::Waiting(waiting) => Some((waiting.retry_at, Timer::Retry)),
            Phase::Held(held) => Some(held.timeout()),
            Phase::Releasing(round) => Some((round.deadline, Timer::Deadline)),
            Phase::Fresh | Phase::Over => None,
        }
    }
}
