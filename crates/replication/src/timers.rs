//! All durations of replication that are no settings.

use std::ops::RangeInclusive;
use std::time::Duration;

// ---- the link -------------------------------------------------------------------------------------------

/// Time between the signs of life on a link, as in Redis: a replica's acknowledgements, and the line feeds of either side while a
/// snapshot is awaited or loaded.
pub(crate) const KEEP_ALIVE_PERIOD: Duration = Duration::from_secs(1);
/// A member of the sync set waits this long for the snapshot of a download or a backup. Then that one has to give way.
pub(crate) const MEMBER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time in which a replica that wanted only a snapshot can close its connection itself.
pub(crate) const RDB_ONLY_GRACE: Duration = Duration::from_secs(1);
/// The least time for the handshake with a target that has caught up, if the FAILOVER has a timeout.
pub(crate) const HANDOVER_HANDSHAKE: Duration = Duration::from_secs(5);
/// Time until the next attempt after a refused dataset. Each attempt costs the primary a snapshot.
pub(crate) const REFUSED_RETRY: Duration = Duration::from_secs(10);
/// The same for a replica that may follow then. Meanwhile, Sentinels or a cluster can promote it instead.
pub(crate) const FOLLOW_RETRY: Duration = Duration::from_secs(3);
/// A stream that works for this long is a success, after which the pauses of [`trouble_pause`] start again.
pub(crate) const STABLE_STREAM: Duration = Duration::from_secs(1);
/// INFO truncates its times to seconds, so a process may seem one second older than it is.
pub(crate) const UPTIME_SLACK: Duration = Duration::from_secs(1);

/// Delay before the next attempt to connect, after this number of consecutive failures. Redis tries once a second.
pub(crate) fn retry_delay(failures: u32) -> Duration {
    match failures {
        0 => Duration::ZERO,
        1..=4 => Duration::from_millis(50 << failures),
        _ => Duration::from_secs(1),
    }
}

/// Pause after this number of consecutive failures to apply a stream or to load a snapshot. Each attempt costs the primary a
/// snapshot, and may fail in the same way.
pub(crate) fn trouble_pause(failures: u32) -> Duration {
    match failures {
        0 | 1 => Duration::from_secs(1),
        2..=7 => REFUSED_RETRY * (1 << (failures - 2)),
        _ => Duration::from_secs(600),
    }
}

// ---- the leader lease -----------------------------------------------------------------------------------

/// The shortest and the longest possible term. Other values are replaced by the nearer limit.
pub(crate) const TERMS: RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_secs(10);
/// Sentinels also fall silent when they begin a failover. It has this time to promote a replica before the replicas are asked.
pub(crate) const PROBE_DELAY: Duration = Duration::from_secs(2);
/// Time between two of these questions. A primary notices within it that a replica has closed its link.
pub(crate) const PROBE_PERIOD: Duration = Duration::from_millis(50);
/// The answers count for this time after the question. It covers a round trip between continents.
pub(crate) const PROBE_VALIDITY: Duration = Duration::from_millis(500);
/// Sentinels without terms can't replace a primary in a shorter freeze.
pub const FREEZE: Duration = Duration::from_secs(1);
/// A hello that arrives sooner after a freeze may be older than the end of the freeze.
pub(crate) const STALE_HELLO: Duration = Duration::from_secs(1);
/// Maximum wait for Sentinels after a freeze. So much of any wait remains after each hello that names another primary,
/// and after each confirmation without a stamp.
pub const HEARING: Duration = Duration::from_secs(10);
/// Time in which the clients of a Sentinel hear of a new primary, and follow.
pub(crate) const ANNOUNCEMENT: Duration = Duration::from_secs(1);
/// Sentinels that have ordered a failover announce its result within this time.
pub(crate) const ANNOUNCEMENT_MAX: Duration = Duration::from_secs(3);

// ---- the clock of a group -------------------------------------------------------------------------------

/// A reading that took longer to get is too inexact.
pub const LONGEST_ROUND_TRIP: Duration = Duration::from_millis(500);
/// How often a replica compares clocks with its primary.
pub const READING_PERIOD: Duration = Duration::from_secs(3);
/// How long a reading counts: the next one may be lost. A replica that returns at another address counts twice until then.
pub const READING_VALIDITY: Duration = READING_PERIOD.saturating_mul(2).saturating_add(Duration::from_secs(1));
/// How long a primary that doubts its clock lets clients wait.
pub(crate) const LONGEST_CLOCK_WAIT: Duration = Duration::from_secs(10);
/// How long it keeps the keys that no write meets.
pub(crate) const LONGEST_CLOCK_DOUBT: Duration = Duration::from_mins(10);
/// A server that has heard no other clock for this time is alone again.
pub(crate) const ALONE_AFTER: Duration = Duration::from_hours(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_slow_down_to_one_a_second() {
        let delays: Vec<u128> = (0..7).map(|failures| retry_delay(failures).as_millis()).collect();
        assert_eq!(delays, [0, 100, 200, 400, 800, 1000, 1000]);
        assert_eq!(retry_delay(u32::MAX), Duration::from_secs(1));
    }
}
