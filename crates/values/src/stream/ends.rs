//! Saves the parts of a stream that a command changes, so that the command can be undone without a copy of all entries.

use super::{Groups, Keep, Stream, StreamId, node};
use crate::listpack::Listpack;

/// The state of a stream before one entry is added, or its front is trimmed, or both.
pub struct Ends {
    /// The nodes that may be trimmed, and the newest one.
    nodes: Vec<(StreamId, Listpack)>,
    last_id: StreamId,
    len: u64,
    removed: u64,
    first_id: Option<StreamId>,
}

/// The consumer groups of a stream.
pub struct SavedGroups(Groups);

impl Stream {
    /// `keep` is the trimming that follows, if any.
    pub fn save_ends(&self, keep: Option<Keep>) -> Ends {
        let mut left = self.len + 1;
        let may_go = |(base, pack): &(StreamId, &Listpack)| match keep {
            None => false,
            Some(Keep::From(id)) => *base <= id,
            Some(Keep::Newest(len)) => {
                let before = left;
                left -= node::Head::of(pack).live;
                before > len
            }
        };
        let nodes = self.nodes.iter().take_while(may_go).chain(self.nodes.iter().next_back());
        Ends {
            nodes: nodes.map(|(base, pack)| (base, pack.clone())).collect(),
            last_id: self.last_id,
            len: self.len,
            removed: self.removed(),
            first_id: self.nodes.rest.as_ref().and_then(|rest| rest.first_id),
        }
    }

    pub fn restore_ends(&mut self, ends: Ends) {
        self.nodes.restore(ends.nodes);
        self.last_id = ends.last_id;
        self.len = ends.len;
        let rest = self.rest_mut();
        rest.removed = ends.removed;
        rest.first_id = ends.first_id;
    }

    pub fn save_groups(&self) -> SavedGroups {
        SavedGroups(self.nodes.rest.as_ref().map(|rest| rest.groups.clone()).unwrap_or_default())
    }

    pub fn restore_groups(&mut self, groups: SavedGroups) {
        self.rest_mut().groups = groups.0;
    }
}
