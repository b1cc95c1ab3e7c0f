//! An ID runs in one place. A directory may be a copy, so a process looks for its IDs before it opens a port.
//!
//! It asks its peers where they know these IDs, and asks there and at its own former address. Only the answer of another process with
//! one of the IDs proves a copy. Any other sign merely delays the start, because a node that has moved must return by itself.
//!
//! ```text
//!   Checking ── at its old address, or no sign of an original ──► Member ──► Refused: an earlier member has the ID
//!      └── at a new address, and nobody answers ──► Alone ──────────┘
//! ```
//!
//! Nodes, members of sync sets and Sentinels all use this. The driver asks in rounds, and reports the answers of a round together.

mod message;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_stdx::{Addr, Mono};

use crate::Planted;
pub use crate::timers::LONGEST_ACK_GAP;
use crate::timers::{
    COPY_MEMORY, HEAD_START, HOME_ROUND, MOVE_GRACE, MOVED_ROUND, ROUND_PAUSE, SLOW_PEER_WAIT, WATCH_PAUSE,
};
pub use message::{Answer, Question, Record};

/// A round asks at most this number of peers, and as many former addresses.
pub const ASKED_MAX: usize = 16;

/// The address at which the directory has run last, according to its own files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    Here,
    Elsewhere(Addr),
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    /// The process opens no port yet.
    Checking,
    /// All nodes may have moved at once, or this is a copy in a closed network. The process runs, so that the others can find it. It
    /// opens no connection to their old addresses.
    Alone,
    Member {
        since: Mono,
    },
    /// The process must end. A copy also stays refused at later starts, or it would take over when its original restarts.
    Refused {
        holder: Addr,
        is_copy: bool,
    },
}

/// A sign that the original may still run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Doubt {
    /// A peer gets answers from this address.
    Reached(Addr),
    /// This former address accepts connections, but doesn't answer.
    Mute(Addr),
    /// This peer has just met a copy of itself. All hosts may have been copied while our original restarts.
    PeerWasCopied(Addr),
}

#[derive(Debug)]
pub struct Presence {
    /// A random number that tells this process from all others.
    run: u64,
    standing: Standing,
    is_home: bool,
    /// Other addresses at which our IDs have run.
    former: BTreeSet<Addr>,
    started: Mono,
    first_answer_at: Option<Mono>,
    doubt: Option<Doubt>,
    /// When another process with one of our IDs has asked last.
    copy_seen_at: Option<Mono>,
    is_round_wanted: bool,
    planted: Option<Planted>,
}

impl Presence {
    pub fn new(run: u64, origin: Origin, now: Mono, planted: Option<Planted>) -> Presence {
        let is_home = origin == Origin::Here;
        let mut former = BTreeSet::new();
        if let Origin::Elsewhere(addr) = origin {
            former.insert(addr);
        }
        Presence {
            run,
            standing: Standing::Checking,
            is_home,
            former,
            started: now,
            first_answer_at: None,
            doubt: None,
            copy_seen_at: None,
            is_round_wanted: true,
            planted,
        }
    }

    pub fn standing(&self) -> &Standing {
        &self.standing
    }

    /// The reason why the last round has not admitted this process.
    pub fn doubt(&self) -> Option<&Doubt> {
        self.doubt.as_ref()
    }

    pub fn has_met_copy(&self) -> bool {
        self.copy_seen_at.is_some()
    }

    pub fn question(&self, ids: Vec<String>) -> Question {
        Question { run: self.run, ids }
    }

    /// Something suggests that another process has our ID.
    pub fn want_round(&mut self) {
        self.is_round_wanted = true;
    }

    /// The time before the next round; `None` while none is needed.
    pub fn pause(&self) -> Option<Duration> {
        match self.standing {
            Standing::Checking | Standing::Alone => Some(ROUND_PAUSE),
            Standing::Member { .. } if self.is_round_wanted || !self.former.is_empty() => Some(WATCH_PAUSE),
            Standing::Member { .. } | Standing::Refused { .. } => None,
        }
    }

    /// The longest wait for the answers of a round.
    pub fn round_limit(&self) -> Duration {
        if self.standing == Standing::Checking && self.former.is_empty() { HOME_ROUND } else { MOVED_ROUND }
    }

    /// Returns the addresses to ask. `peers` begins with the closest ones.
    pub fn begin_round(&mut self, peers: &[Addr]) -> BTreeSet<Addr> {
        let mut asked = self.former.clone();
        let is_wanted = std::mem::take(&mut self.is_round_wanted);
        if is_wanted || !matches!(self.standing, Standing::Member { .. }) {
            asked.extend(peers.iter().take(ASKED_MAX).cloned());
        }
        asked
    }

    /// `answers` has an entry for each asked address. The driver leaves out records that name this process' own address.
    pub fn on_round(&mut self, answers: &[(Addr, Answer)], now: Mono) {
        let former_count = self.former.len();
        self.doubt = None;
        for (from, answer) in answers {
            self.on_answer(from, answer, now);
        }
        let has_peers = answers.iter().any(|(from, answer)| *answer != Answer::Myself && !self.former.contains(from));
        let is_unheard = has_peers && self.first_answer_at.is_none();
        self.is_round_wanted |= is_unheard;
        if !matches!(self.standing, Standing::Checking | Standing::Alone) {
            return;
        }
        if self.former.is_empty() {
            self.standing = Standing::Member { since: now };
            return;
        }
        let waited = now.since(self.first_answer_at.unwrap_or(self.started));
        let is_in_doubt = match self.doubt {
            // This process has no open port, so the peer reaches another one.
            Some(Doubt::Reached(_)) if self.standing == Standing::Checking => true,
            Some(_) => waited < COPY_MEMORY,
            None => false,
        };
        let has_unasked_address = self.former.len() > former_count;
        let has_slow_peer = is_unheard && answers.iter().any(|(_, answer)| *answer == Answer::Mute);
        let least_wait = if has_slow_peer { SLOW_PEER_WAIT } else { MOVE_GRACE };
        if is_in_doubt || has_unasked_address || waited < least_wait {
            return;
        }
        self.standing = if is_unheard && !Planted::TakesSilenceForMove.is(self.planted) {
            Standing::Alone
        } else {
            Standing::Member { since: now + HEAD_START }
        };
    }

    fn on_answer(&mut self, from: &Addr, answer: &Answer, now: Mono) {
        match answer {
            Answer::Myself => {
                self.former.remove(from);
            }
            Answer::Holder { member_for: Some(theirs) } => {
                // Their figure is older than ours, so two members never both yield.
                if self.member_for(now).is_none_or(|ours| *theirs > ours) {
                    let has_moved_away = self.is_home && self.former.contains(from);
                    let is_copy = !has_moved_away && !Planted::ForgetsRefusal.is(self.planted);
                    self.standing = Standing::Refused { holder: from.clone(), is_copy };
                }
            }
            Answer::Other { record, was_copied } => {
                self.first_answer_at.get_or_insert(now);
                if *was_copied && !self.is_home && !Planted::IgnoresOtherCopies.is(self.planted) {
                    self.doubt.get_or_insert(Doubt::PeerWasCopied(from.clone()));
                }
                let Some(record) = record else { return };
                if self.former.len() < ASKED_MAX {
                    self.former.insert(record.addr.clone());
                }
                if record.is_reached {
                    self.doubt = Some(Doubt::Reached(record.addr.clone()));
                }
            }
            Answer::Mute if self.former.contains(from) && !Planted::ReplacesFrozenOriginal.is(self.planted) => {
                self.doubt.get_or_insert(Doubt::Mute(from.clone()));
            }
            Answer::Holder { member_for: None } | Answer::Mute | Answer::Absent => {}
        }
    }

    fn member_for(&self, now: Mono) -> Option<Duration> {
        if let Standing::Member { since } = self.standing { Some(now.since(since)) } else { None }
    }

    /// Answers another process. `record` is the place at which we know one of its IDs.
    ///
    /// A question needs no login, so it never ends this process. It only makes it ask its own peers.
    pub fn on_question(
        &mut self,
        question: &Question,
        own_ids: &[String],
        record: Option<Record>,
        now: Mono,
    ) -> Answer {
        if question.run == self.run {
            return Answer::Myself;
        }
        if question.ids.iter().any(|id| own_ids.contains(id)) {
            self.copy_seen_at = Some(now);
            self.want_round();
            return Answer::Holder { member_for: self.member_for(now) };
        }
        let was_copied = self.copy_seen_at.is_some_and(|at| now.since(at) < COPY_MEMORY);
        Answer::Other { record, was_copied }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(number: u64) -> Mono {
        Mono(number * 1_000_000)
    }

    /// Plays a round in which the former address and one peer give these answers.
    fn round(presence: &mut Presence, at: u64, former: Answer, peer: Answer) -> Standing {
        presence.on_round(&[(Addr::new("old", 1), former), (Addr::new("peer", 1), peer)], second(at));
        presence.standing().clone()
    }

    fn moved() -> Presence {
        Presence::new(1, Origin::Elsewhere(Addr::new("old", 1)), second(0), None)
    }

    #[test]
    fn a_process_at_its_old_address_waits_for_nobody_and_asks_until_a_peer_answers() {
        let mut presence = Presence::new(1, Origin::Here, second(0), None);
        assert_eq!(round(&mut presence, 0, Answer::Mute, Answer::Absent), Standing::Member { since: second(0) });
        assert!(presence.pause().is_some());
        presence.begin_round(&[]);
        round(&mut presence, 1, Answer::Absent, Answer::STRANGER);
        assert_eq!(presence.pause(), None);
    }

    #[test]
    fn a_moved_member_yields_only_to_an_earlier_one() {
        let mut presence = moved();
        assert_eq!(round(&mut presence, 2, Answer::Absent, Answer::Absent), Standing::Alone);
        assert_eq!(round(&mut presence, 3, Answer::Absent, Answer::STRANGER), Standing::Alone);
        let member = round(&mut presence, 5, Answer::Absent, Answer::STRANGER);
        assert!(matches!(member, Standing::Member { .. }));
        let holder = |seconds| Answer::Holder { member_for: Some(Duration::from_secs(seconds)) };
        assert_eq!(round(&mut presence, 100, holder(10), Answer::STRANGER), member);
        assert!(matches!(round(&mut presence, 100, holder(99), Answer::STRANGER), Standing::Refused { .. }));
    }

    #[test]
    fn a_mute_address_delays_a_start_and_an_original_that_a_peer_reaches_prevents_it() {
        let mut presence = moved();
        round(&mut presence, 0, Answer::Mute, Answer::STRANGER);
        assert_eq!(round(&mut presence, 60, Answer::Mute, Answer::STRANGER), Standing::Checking);
        let record = Some(Record { addr: Addr::new("old", 1), is_reached: true });
        let reaches = Answer::Other { record, was_copied: false };
        assert_eq!(round(&mut presence, 900, Answer::Absent, reaches), Standing::Checking);
        assert!(matches!(round(&mut presence, 901, Answer::Mute, Answer::STRANGER), Standing::Member { .. }));
    }
}
