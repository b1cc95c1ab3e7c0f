//! Decides which of two linked sites accepts writes.
//!
//! Each link stores its [`Site`] in its servers before it acts on it, and keeps telling it to the other link. The next state follows
//! from the two states alone. So a lost message or a restart only delays a step.
//!
//! ```text
//! switch:    east  Source ─► Closing ─► Closed ─────────────────────► Standby
//!            west  Standby ────────────────────► Opening ─► Source
//! promote:   west  Standby ─► Opening ─► Source
//!            east  any role ─► Fencing ─► Fenced ─(rejoin)─► Standby
//! ```
//!
//! Each change of direction raises the *term*, and the higher term wins. Each term has a journal of its own.

use quorate_stdx::{Rng, wire};

use crate::Registration;
use crate::mistake::Mistake;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Site {
    /// A random number of the first source, which both sites share. 0 until a new standby has met its source.
    pub pair_id: u64,
    pub term: u64,
    pub role: Role,
    pub origin: Origin,
}

wire!(struct Site { pair_id, term, role, origin });

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Source,
    /// It stops the writes, and records the last of them.
    Closing,
    /// The journal ends with this batch. This decides a switch.
    Closed {
        last_batch: u64,
    },
    Standby,
    /// It begins the term's journal, and then lets clients write.
    Opening,
    /// The other site was promoted. This one stops its writes, and sets aside those after `batch` in its own journal of `term`.
    Fencing {
        term: u64,
        batch: u64,
    },
    Fenced,
}

wire!(enum Role {
    1 => Source {},
    2 => Closing {},
    3 => Closed { last_batch },
    4 => Standby {},
    5 => Opening {},
    6 => Fencing { term, batch },
    7 => Fenced {},
});

/// The data with which a term has begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// Both sites had the same, so the journal needs no copy.
    Switch,
    /// Its source had the journal of `term` up to `batch`. Both are 0 if it had none.
    Promotion { term: u64, batch: u64 },
}

wire!(enum Origin { 1 => Switch {}, 2 => Promotion { term, batch } });

const NO_ORIGIN: Origin = Origin::Promotion { term: 0, batch: 0 };

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Role::Source => "source",
            Role::Closing => "closing",
            Role::Closed { .. } => "closed",
            Role::Standby => "standby",
            Role::Opening => "opening",
            Role::Fencing { .. } => "fencing",
            Role::Fenced => "fenced",
        }
    }

    /// Whether the site writes the journal of its term.
    pub fn writes_journal(self) -> bool {
        matches!(self, Role::Source | Role::Closing | Role::Closed { .. } | Role::Opening)
    }
}

impl Site {
    pub const NEW_STANDBY: Site = Site { pair_id: 0, term: 0, role: Role::Standby, origin: NO_ORIGIN };

    pub fn new_source(random: u64) -> Site {
        Site { pair_id: random | 1, term: 1, role: Role::Source, origin: NO_ORIGIN }
    }

    /// The ID of a term's journal; never 0.
    pub fn journal_id(&self, term: u64) -> u64 {
        Rng::new(self.pair_id.wrapping_add(term)).next_u64() | 1
    }

    /// Whether `peer` writes the journal that this site plays.
    pub fn follows(&self, peer: &Site) -> bool {
        let is_same_term = self.pair_id == peer.pair_id && self.term == peer.term;
        self.role == Role::Standby && peer.role.writes_journal() && is_same_term
    }

    /// The entry that this site's servers keep for its link. It must be there before they accept writes in a new term.
    pub fn registration(&self) -> Registration {
        let kind = if self.role == Role::Standby { "standby" } else { "link" };
        Registration { kind: kind.to_owned(), term: self.term }
    }

    /// Whether this site must stop the other site's servers itself. `peer` is the last state that it has heard of.
    pub fn must_fence_peer(&self, peer: Option<&Site>) -> bool {
        let is_promoted = self.role == Role::Source && self.term > 1 && self.origin != Origin::Switch;
        is_promoted && peer.is_none_or(|peer| peer.term < self.term)
    }

    /// The next state, given a state that the other site has had. `last_played` is the last batch that all slots here have.
    pub fn after_meeting(self, peer: &Site, last_played: Option<u64>) -> Site {
        if !peer.role.writes_journal() {
            return self;
        }
        let is_new_standby = self.pair_id == 0;
        if is_new_standby {
            return Site { role: Role::Standby, ..*peer };
        }
        let has_played_all = matches!(peer.role, Role::Closed { last_batch } if last_played >= Some(last_batch));
        if self.follows(peer) && has_played_all {
            return Site { term: self.term + 1, role: Role::Opening, origin: Origin::Switch, ..self };
        }
        let is_peer_newer = self.pair_id == peer.pair_id && peer.term > self.term;
        if !is_peer_newer {
            return self;
        }
        let role = match (self.role, peer.origin) {
            (Role::Closed { .. }, Origin::Switch) => Role::Standby,
            (role, _) if !role.writes_journal() => role,
            (_, Origin::Promotion { term, batch }) if term == self.term => Role::Fencing { term, batch },
            _ => Role::Fencing { term: self.term, batch: 0 },
        };
        Site { role, ..*peer }
    }

    /// Whether `other` still takes writes in a term that has ended.
    pub fn outdates(&self, other: &Site) -> bool {
        self.pair_id == other.pair_id && other.role.writes_journal() && other.term < self.term
    }

    /// Whether `peer` takes writes of which this site gets none.
    pub fn is_replaced_by(&self, peer: &Site) -> bool {
        self.role == Role::Fenced && peer.role == Role::Source
    }

    /// The state after a start at servers without a record of the site, given their newest entry of this link.
    #[must_use]
    pub fn after_start(self, registration: &Registration, are_servers_open: bool) -> Site {
        if self.pair_id == 0 || registration.term <= self.term {
            return self;
        }
        let role = match (registration.kind.as_str(), are_servers_open) {
            ("standby", _) => Role::Standby,
            (_, true) => Role::Source,
            (_, false) => Role::Fenced,
        };
        Site { term: registration.term, role, origin: NO_ORIGIN, ..self }
    }

    /// The state of a source whose servers were fenced. If it has begun another pair, no meeting ends its term.
    #[must_use]
    pub fn after_fence(self, peer: &Site) -> Site {
        let is_replaced = peer.pair_id != self.pair_id && peer.role.writes_journal() && peer.term > self.term;
        if self.role == Role::Source && is_replaced {
            Site { role: Role::Fencing { term: self.term, batch: 0 }, ..self }
        } else {
            self
        }
    }

    /// The state after the standby of `term` has asked for the writes. A request that is repeated or late changes nothing.
    #[must_use]
    pub fn yielding(self, term: u64) -> Site {
        let is_current = self.term == term || Mistake::SwitchInAnyTerm.is_planted();
        if self.role == Role::Source && is_current { Site { role: Role::Closing, ..self } } else { self }
    }

    /// The state after the operator has given up this site's data; `None` if the role doesn't allow that.
    pub fn rejoined(self, peer: Option<&Site>) -> Option<Site> {
        // A source that has begun anew has another pair, which this site joins.
        let new_source = peer.filter(|peer| peer.pair_id != self.pair_id && peer.role.writes_journal());
        let next = Site { role: Role::Standby, ..*new_source.unwrap_or(&self) };
        matches!(self.role, Role::Standby | Role::Fenced).then_some(next)
    }

    /// The state in which a site without keys follows a source of another pair; `None` if it doesn't.
    pub fn joining_empty(self, peer: &Site) -> Option<Site> {
        // A rebuilt site begins with its first role, although the other one has taken the writes since.
        let is_rebuilt = self.role == Role::Source && self.term == 1 && peer.term > 1;
        let site = if is_rebuilt { Site { role: Role::Standby, ..self } } else { self };
        site.rejoined(Some(peer)).filter(|next| next.pair_id != self.pair_id)
    }

    /// The state of a source whose servers the other site has fenced, although the links have not met since.
    #[must_use]
    pub fn fenced_unheard(self) -> Site {
        Site { term: self.term + 1, role: Role::Fenced, ..self }
    }

    /// The state after a forced promotion; `None` if the role allows none. A standby has played its journal up to `batch`.
    pub fn promoted(self, batch: u64) -> Option<Site> {
        let origin = match self.role {
            Role::Standby if self.pair_id != 0 => Origin::Promotion { term: self.term, batch },
            Role::Fenced | Role::Closed { .. } => NO_ORIGIN,
            _ => return None,
        };
        // After a decided switch, the other site may have begun the next term already.
        let term_step = if matches!(self.role, Role::Closed { .. }) { 2 } else { 1 };
        Some(Site { term: self.term + term_step, role: Role::Opening, origin, ..self })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LogState, Record};

    /// Whether the servers of `site` would obey a fence of this term.
    fn yields(site: Site, term: u64) -> bool {
        let mut servers = LogState::default();
        servers.follow(&Record::Register { name: "link".to_owned(), registration: Some(site.registration()) });
        servers.yields_to("link", term)
    }

    /// A step that a link takes without the other one.
    fn work(site: Site, succeeds: bool) -> Site {
        let role = match site.role {
            Role::Closing if succeeds => Role::Closed { last_batch: 7 },
            Role::Closing | Role::Opening => Role::Source,
            Role::Fencing { .. } => Role::Fenced,
            Role::Fenced => Role::Standby,
            role => role,
        };
        Site { role, ..site }
    }

    #[test]
    fn switches_never_open_both_sites_and_any_promotions_end_with_one_source() {
        for seed in 0..2000 {
            let mut rng = Rng::new(seed);
            let promotes = seed % 2 == 1;
            let mut pasts = [vec![Site::new_source(seed)], vec![Site::NEW_STANDBY]];
            let now = |past: &Vec<Site>| past[past.len() - 1];
            for _ in 0..200 {
                let at = rng.below(2) as usize;
                let site = now(&pasts[at]);
                let other = &pasts[1 - at];
                let heard = other[other.len().saturating_sub(1 + rng.below(6) as usize)];
                pasts[at].push(match rng.below(9) {
                    0 if promotes => site.promoted(3).unwrap_or(site),
                    1 if site.role == Role::Source && heard.follows(&site) => Site { role: Role::Closing, ..site },
                    2..5 => work(site, rng.below(4) > 0),
                    _ => site.after_meeting(&heard, Some(6 + rng.below(2))),
                });
                let may_write = |past| matches!(now(past).role, Role::Source | Role::Closing | Role::Opening);
                assert!(promotes || !pasts.iter().all(may_write), "seed {seed}");
                assert!(promotes || !matches!(now(&pasts[at]).role, Role::Fencing { .. }), "seed {seed}");
                // A link that has restarted has heard nothing.
                let site = now(&pasts[at]);
                let other = now(&pasts[1 - at]);
                assert!(
                    !site.must_fence_peer(None) || yields(other, site.term) == (other.term < site.term),
                    "seed {seed}"
                );
                assert!(promotes || !site.must_fence_peer(None), "seed {seed}");
            }
            let [mut east, mut west] = [now(&pasts[0]), now(&pasts[1])];
            for _ in 0..8 {
                let next_east = work(east, true).after_meeting(&west, Some(7));
                west = work(west, true).after_meeting(&east, Some(7));
                east = next_east;
            }
            assert!(east.follows(&west) || west.follows(&east), "seed {seed}: {east:?} {west:?}");
        }
    }
}
