//! The last write of a primary, as heartbeats and nodes.conf state it. `failover/last_write.rs` has the rules.

use std::fmt;

use quorate_stdx::{Offset, ReplId};

use crate::NodeId;

/// The last write with which a primary could return after a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastWrite {
    pub(crate) primary: NodeId,
    pub(crate) place: Place,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// The primary has never had a write, or has lost all with its process.
    Nowhere,
    /// The primary saves nothing, so its writes end with its process.
    Memory,
    /// The branch and the end of the write.
    At(ReplId, Offset),
}

impl LastWrite {
    /// `node:none`, `node:memory` or `node:branch:offset`
    pub(crate) fn parse(word: &[u8]) -> Option<LastWrite> {
        let (primary, place) = std::str::from_utf8(word).ok()?.split_once(':')?;
        let place = match place.split_once(':') {
            Some((branch, end)) => Place::At(ReplId::parse(branch.as_bytes())?, Offset(end.parse().ok()?)),
            None if place == "none" => Place::Nowhere,
            None if place == "memory" => Place::Memory,
            None => return None,
        };
        Some(LastWrite { primary: NodeId::parse(primary.as_bytes())?, place })
    }
}

impl fmt::Display for LastWrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.place {
            Place::Nowhere => write!(f, "{}:none", self.primary),
            Place::Memory => write!(f, "{}:memory", self.primary),
            Place::At(branch, end) => write!(f, "{}:{branch}:{end}", self.primary),
        }
    }
}
