//! The wake-ups of the machine, and their reasons.

use quorate_stdx::Mono;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// Replicas must be sent a PING.
    Ping,
    /// Replicas that wait for a snapshot must be sent a line feed.
    KeepAlive,
    /// A replica was silent, or its snapshot made no progress, for `repl-timeout`.
    PeerSilent,
    /// The delay before a diskless snapshot is over.
    SnapshotDelay,
    /// A replica that wanted only a snapshot has had time to close its connection.
    RdbOnlyDone,
    /// A replica was silent for longer than `min-replicas-max-lag`, so the number of good replicas falls.
    GoodReplicas,
    /// The timeout of a client's WAIT expires.
    Wait,
    /// The primary had no replica for `repl-backlog-ttl`.
    BacklogTtl,
    /// The next attempt to connect to our primary is due.
    Connect,
    /// Our primary was silent for `repl-timeout`.
    LinkSilent,
    /// Our primary must be sent an acknowledgement, or a line feed while we load.
    Ack,
    /// The timeout of a FAILOVER expires.
    Handover,
}

/// The earliest of several wake-ups.
#[derive(Default)]
pub(crate) struct Earliest(pub(crate) Option<(Mono, Timer)>);

impl Earliest {
    /// Adds a wake-up, unless `at` is `None`.
    pub(crate) fn at(&mut self, at: impl Into<Option<Mono>>, timer: Timer) {
        let Some(at) = at.into() else { return };
        let wake_up = (at, timer);
        if self.0.is_none_or(|earliest| wake_up < earliest) {
            self.0 = Some(wake_up);
        }
    }
}
