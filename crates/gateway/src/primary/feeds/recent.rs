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

/// The last appends with messages that a primary has made. All its threads share one, and keep it locked during such an append.
#[derive(Debug, Default)]
pub struct RecentMessages {
    appends: VecDeque<Append>,
}

impl RecentMessages {
    /// Call it before the append, with the end of the log.
    pub fn add(&mut self, now: Mono, start: Offset) {
        if self.appends.len() == APPENDS_MAX {
            self.appends.pop_front();
        }
        self.appends.push_back(Append { began_at: now, start });
    }

    /// An offset between two appends, before all messages that are later than `time`. `None` if there are none.
    pub fn start_after(&self, time: Mono) -> Option<Offset> {
        let first = self.appends.partition_point(|append| append.began_at <= time);
        Some(self.appends.get(first)?.start)
    }
}
