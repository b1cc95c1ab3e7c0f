//! Finds the place in a log at which the messages since some time begin.
//!
//! A new subscription starts at the time at which its gateway has read it. So it also gets a message whose PUBLISH has overtaken it on
//! the way to the primary.

use std::collections::VecDeque;

use quorate_stdx::{Mono, Offset};

/// At 100,000 appends a second, a subscription may be on its way for 160 ms.
const APPENDS_MAX: usize = 16 << 10;

#[derive(Debug, Clone, Copy)]
struct Append {
    began_at: Mono,
    start: Offset,
}

/// The last appends with messages. All threads of a primary share one, and keep it locked during such an append.
///
/// A replica notes the time at which each arrives. As the next primary, it then serves the subscriptions that were under way.
#[derive(Debug, Default)]
pub struct RecentMessages {
    appends: VecDeque<Append>,
    /// The start of the process or of its last full sync. Earlier messages have no time here.
    known_since: Mono,
}

/// The place of the messages that are later than some time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LaterMessages {
    None,
    /// An offset between two appends, before all of them.
    From(Offset),
    Unknown,
}

impl RecentMessages {
    pub fn since(now: Mono) -> RecentMessages {
        RecentMessages { appends: VecDeque::new(), known_since: now }
    }

    /// Call it before the append, with the end of the log.
    pub fn add(&mut self, now: Mono, start: Offset) {
        if self.appends.len() == APPENDS_MAX {
            self.appends.pop_front();
        }
        self.appends.push_back(Append { began_at: now, start });
    }

    /// Call it when the log may have lost its tail.
    pub fn forget_from(&mut self, end: Offset) {
        while self.appends.pop_back_if(|append| append.start >= end).is_some() {}
    }

    pub fn start_after(&self, time: Mono) -> LaterMessages {
        if time <= self.known_since {
            return LaterMessages::Unknown;
        }
        let first = self.appends.partition_point(|append| append.began_at <= time);
        self.appends.get(first).map_or(LaterMessages::None, |append| LaterMessages::From(append.start))
    }
}
