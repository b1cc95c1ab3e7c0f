//! Decides whether a link may write to a shard of its target.
//!
//! The keys of a shard belong to a link if they have a position in its journal, or if the shard has its registration. So a link
//! removes the registrations of earlier links before it writes.

use crate::Position;
use crate::mistake::Mistake;

/// Another link that is registered as the writer of a shard.
pub struct Rival {
    pub name: String,
    pub is_running: bool,
}

pub struct Occupancy {
    pub rivals: Vec<Rival>,
    pub has_our_registration: bool,
    pub has_keys: bool,
    /// Those of its closed slots.
    pub positions: Vec<Position>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The link may write when the shard has forgotten these links.
    Ours {
        former_links: Vec<String>,
    },
    Contested {
        rival: String,
    },
    ForeignKeys,
}

impl Occupancy {
    /// For the link that plays this journal.
    pub fn verdict(self, journal: u64) -> Verdict {
        if let Some(rival) = self.rivals.iter().find(|rival| rival.is_running)
            && !Mistake::BesideRival.is_planted()
        {
            return Verdict::Contested { rival: rival.name.clone() };
        }
        let has_our_batch = self.positions.iter().any(|position| position.journal == journal);
        if self.has_keys && !has_our_batch && !self.has_our_registration && !Mistake::AnyKeys.is_planted() {
            return Verdict::ForeignKeys;
        }
        let former = if Mistake::StaleRegistration.is_planted() { Vec::new() } else { self.rivals };
        Verdict::Ours { former_links: former.into_iter().map(|rival| rival.name).collect() }
    }
}
