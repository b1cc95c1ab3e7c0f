//! The channels and patterns to which a client has subscribed; see `push/pubsub.rs`.

use std::collections::HashSet;

use quorate_gateway::Topic;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// By SUBSCRIBE.
    Channel,
    /// By PSUBSCRIBE.
    Pattern,
    /// By SSUBSCRIBE.
    Shard,
}

impl Kind {
    pub const ALL: [Kind; 3] = [Kind::Channel, Kind::Pattern, Kind::Shard];

    /// `None` for MONITOR.
    pub fn of(topic: Topic) -> Option<Kind> {
        match topic {
            Topic::Channel => Some(Kind::Channel),
            Topic::Pattern => Some(Kind::Pattern),
            Topic::ShardChannel => Some(Kind::Shard),
            Topic::Commands => None,
        }
    }
}

#[derive(Default)]
pub struct Subscriptions {
    /// By [`Kind`].
    names: [HashSet<Box<[u8]>>; 3],
    /// Number of names of all kinds. Each request looks at it.
    len: usize,
    name_bytes: usize,
}

impl Subscriptions {
    pub fn of(&self, kind: Kind) -> &HashSet<Box<[u8]>> {
        &self.names[kind as usize]
    }

    pub fn iter(&self) -> impl Iterator<Item = (Kind, &[u8])> {
        Kind::ALL.into_iter().flat_map(|kind| self.of(kind).iter().map(move |name| (kind, &**name)))
    }

    pub fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn name_bytes(&self) -> usize {
        self.name_bytes
    }

    /// Returns false if the client has this subscription already.
    pub fn insert(&mut self, kind: Kind, name: &[u8]) -> bool {
        let is_new = self.names[kind as usize].insert(name.into());
        if is_new {
            self.len += 1;
            self.name_bytes += name.len();
        }
        is_new
    }

    /// Returns false if the client does not have this subscription.
    pub fn remove(&mut self, kind: Kind, name: &[u8]) -> bool {
        let was_there = self.names[kind as usize].remove(name);
        if was_there {
            self.len -= 1;
            self.name_bytes -= name.len();
        }
        was_there
    }
}
