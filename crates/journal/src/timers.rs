//! All durations of the journal's machines.

use std::time::Duration;

/// How long a poll waits for a shard: twice the default of `cluster-node-timeout`. So a failover leaves no gap between whole batches.
pub(crate) const POLL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the set of slots that need a copy must stay the same. Otherwise a resharding key by key would cost a copy for each slot.
pub(crate) const COPY_DELAY: Duration = Duration::from_millis(500);
/// How long a primary must fail to continue the history. A restarted server may lead for a moment before it hears of its successor.
pub(crate) const BREAK_DELAY: Duration = Duration::from_secs(3);
/// A refusal that is not repeated within this time has ended. The driver repeats it about every second.
pub(crate) const BREAK_MEMORY: Duration = Duration::from_secs(15);
/// The first and the longest pause after a copy has failed. Each copy costs the source a snapshot.
pub(crate) const MIN_COPY_PAUSE: Duration = Duration::from_secs(1);
pub(crate) const MAX_COPY_PAUSE: Duration = Duration::from_secs(600);
/// How long a lease must stay unchanged before another backup takes the location. Its holder renews it three times as often.
pub(crate) const LEASE_TERM: Duration = Duration::from_secs(30);
/// A smaller distance between two clocks is within the error of its measurement.
pub(crate) const CLOCK_TOLERANCE: Duration = Duration::from_millis(10);
/// An answer of a server counts for this long. The driver asks each server every second.
pub(crate) const SIGHTING_LIFE: Duration = Duration::from_secs(3);
/// An address that no server has named for this long is forgotten. It is the default of `repl-timeout`.
pub(crate) const ADDRESS_MEMORY: Duration = Duration::from_secs(60);
