//! The directives that make a server a safe node for locks that a majority of servers grants (RedLock).

use std::time::Duration;

use crate::choice::Choice;
use crate::declaration::directives;
use crate::quantity::INT;

directives! {
    pub struct Locks in Config.locks;

    /// Grant no locks for this time after a start that may have lost some. Choose the longest TTL of a lock. 0 is off.
    pub quarantine: Duration = Duration::ZERO,
        milliseconds("lock-quarantine", 0, INT).ours();

    /// The clock by which keys expire. `steady` follows a jump of the wall clock slowly, so that no lock ends early.
    pub clock: TtlClock = TtlClock::Wall,
        choice("ttl-clock").ours();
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
