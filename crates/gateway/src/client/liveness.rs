//! Decides whether the owner at the other end of a link still works.
//!
//! Silence counts from a ping on, not from the last message. So a gateway that has stood still doesn't blame the owner.

use std::time::Duration;

use quorate_stdx::Mono;

use crate::client::proxy::rest::Activity;
use crate::timers::{PING_BUSY, PING_IDLE, PING_RESTING, SWEEP_INTERVAL};

/// The time after which a node counts as slow, if requests wait for at most `wait_limit`.
pub(crate) fn short_wait(wait_limit: Duration) -> Duration {
    (wait_limit / 8).max(Duration::from_millis(500))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Health {
    Fine,
    /// New requests wait. The outcome of earlier ones may still come.
    Suspect,
    /// The link must be closed.
    Dead,
}

/// For how long an owner may be silent; see [`Liveness::check`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct SilenceLimits {
    pub short: Duration,
    pub long: Duration,
}

/// An owner, as the gateway's clients and its map show it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OwnerState {
    /// A request waits for it, and not for keys.
    pub is_awaited: bool,
    /// It is no primary any more.
    pub is_replaced: bool,
    /// The cluster has found it failed.
    pub has_failed: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Liveness {
    heard_at: Mono,
    pinged_at: Mono,
    /// When the first ping was sent since the owner was last heard.
    awaited_since: Option<Mono>,
    /// Since when requests wait for an owner that has been replaced.
    stranded_since: Option<Mono>,
    /// A request is blocked at the owner, which ends it unless it hears the gateway often.
    pub has_blocked: bool,
    /// The owner is a primary that doesn't serve yet. Only the answer to a ping tells when it does.
    pub awaits_service: bool,
    pub activity: Activity,
}

impl Liveness {
    pub(crate) fn new(now: Mono) -> Liveness {
        Liveness {
            heard_at: now,
            pinged_at: now,
            awaited_since: None,
            stranded_since: None,
            has_blocked: false,
            awaits_service: false,
            activity: Activity::Awake,
        }
    }

    pub(crate) fn on_heard(&mut self, now: Mono) {
        self.heard_at = now;
        self.awaited_since = None;
        if self.activity == Activity::Waking {
            self.activity = Activity::Awake;
        }
    }

    pub(crate) fn on_pinged(&mut self, now: Mono) {
        self.pinged_at = now;
        self.awaited_since.get_or_insert(now);
    }

    /// Whether a ping of an earlier sweep has no answer yet.
    pub(crate) fn is_answer_late(&self, now: Mono) -> bool {
        self.awaited_since.is_some_and(|since| now.since(since) >= SWEEP_INTERVAL)
    }

    /// Returns whether to send a ping now. `is_busy` says whether a request waits for the owner.
    pub(crate) fn on_tick(&mut self, now: Mono, is_busy: bool) -> bool {
        let rests = self.activity == Activity::Resting && self.awaited_since.is_none();
        let is_silent = is_busy && !rests && self.awaited_since.is_none() && now.since(self.heard_at) >= PING_BUSY;
        let interval = if self.has_blocked || self.awaits_service {
            PING_BUSY
        } else if rests {
            PING_RESTING
        } else {
            PING_IDLE
        };
        let pings = is_silent || now.since(self.pinged_at) >= interval;
        if pings {
            self.on_pinged(now);
        }
        pings
    }

    /// Judges the link at a sweep, after [`Liveness::on_tick`].
    pub(crate) fn check(&mut self, now: Mono, limits: SilenceLimits, owner: OwnerState) -> Health {
        let is_stranded = owner.is_awaited && owner.is_replaced;
        self.set_stranded(now, is_stranded);
        let has_requests = owner.is_awaited || self.has_blocked;
        if has_requests && owner.is_replaced && owner.has_failed {
            Health::Dead
        } else {
            self.health(now, limits, owner.is_replaced)
        }
    }

    /// Notes whether a request waits for an owner that has been replaced. Such an owner may answer pings while its disk holds the replies.
    fn set_stranded(&mut self, now: Mono, is_stranded: bool) {
        self.stranded_since = is_stranded.then(|| self.stranded_since.unwrap_or(now));
    }

    /// An owner is suspect after a `short` silence. A primary may be running a slow command, so it is dead only after a `long` one,
    /// unless it `is_replaced`.
    fn health(&self, now: Mono, limits: SilenceLimits, is_replaced: bool) -> Health {
        let SilenceLimits { short, long } = limits;
        match self.awaited_since.map(|since| now.since(since)) {
            _ if self.stranded_since.is_some_and(|since| now.since(since) >= long) => Health::Dead,
            Some(silence) if silence >= long || (is_replaced && silence >= short) => Health::Dead,
            Some(silence) if silence >= short => Health::Suspect,
            _ => Health::Fine,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_counts_from_the_first_ping_on() {
        let at = |millis: u64| Mono(millis * 1000);
        let limit = SilenceLimits { short: short_wait(Duration::from_secs(4)), long: Duration::from_secs(6) };
        let mut liveness = Liveness::new(at(0));
        assert!(!liveness.on_tick(at(300), false));
        assert_eq!(liveness.health(at(60_000), limit, true), Health::Fine);
        assert!(liveness.on_tick(at(60_000), true) && liveness.on_tick(at(61_000), true));
        assert_eq!(liveness.health(at(61_000), limit, false), Health::Suspect);
        assert_eq!(liveness.health(at(61_000), limit, true), Health::Dead);
        assert_eq!(liveness.health(at(66_000), limit, false), Health::Dead);
        liveness.on_heard(at(66_000));
        assert_eq!(liveness.health(at(66_000), limit, true), Health::Fine);
    }
}
