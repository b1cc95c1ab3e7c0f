//! The directives that make a server a safe node for locks that a majority of servers grants (RedLock).

use std::time::Duration;

use crate::choice::Choice;
use crate::quantity::{INT, decimal};
use crate::spec::{Spec, choice, number};

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Locks {
    /// `lock-quarantine`, in milliseconds in the file: time after a start during which no lock is granted, unless it is
    /// proven that no data was lost. Zero disables this.
    pub quarantine: Duration,
    /// `ttl-clock`.
    pub clock: TtlClock,
}

/// `ttl-clock`: the clock that decides when keys expire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TtlClock {
    /// The wall clock, as in Redis. When it jumps, keys expire early or late.
    #[default]
    Wall,
    /// A monotonic clock that starts at the wall clock and corrects its difference to it by at most 0.5 %. So a jump
    /// frees no lock early.
    Steady,
}

impl Choice for TtlClock {
    const WORDS: &'static [(&'static str, TtlClock)] = &[("wall", TtlClock::Wall), ("steady", TtlClock::Steady)];
}

pub(super) static TABLE: &[Spec] = &[
    number(
        "lock-quarantine",
        decimal(0, INT),
        |c| c.locks.quarantine.as_millis() as i128,
        |c, n| c.locks.quarantine = Duration::from_millis(n as u64),
    )
    .ours()
    .takes("milliseconds")
    .means(
        "Grant no locks for this time after a start that may have lost some. Choose the longest TTL of a lock. 0 \
         is off.",
    ),
    choice("ttl-clock", TtlClock::words, |c| c.locks.clock.as_word(), |c, word| c.locks.clock = Choice::named(word))
        .ours()
        .means(
            "The clock by which keys expire. `steady` follows a jump of the wall clock slowly, so that no lock ends \
         early.",
        ),
];
