//! All durations of transactions over shards.

use std::time::Duration;

/// A request fails when it has waited this long without progress. redis-py gives up after 5 s.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// The wait for the decider's response.
pub(crate) const DECISION_TIMEOUT: Duration = Duration::from_secs(5);
/// The same if the decider has been replaced. One that has handed its role over responds within `CONFIRMATIONS`.
pub(crate) const REPLACED_DECIDER: Duration = Duration::from_millis(1500);
/// The wait after a shard was unavailable. It doubles with each further time, up to `BACKOFF_MAX`.
pub(crate) const BACKOFF: Duration = Duration::from_millis(5);
pub(crate) const BACKOFF_MAX: Duration = Duration::from_millis(100);
/// After a participant has refused a vote with steps, its requests take two rounds for this long. It is busy, or of an earlier release.
pub(crate) const TWO_ROUNDS: Duration = Duration::from_millis(200);

/// An attempt that has not voted loses its locks after this silence of its coordinator, if another request needs them.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(50);
/// The timeout grows with the work that would be lost, and with each abort, up to this time.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(1);
/// The interval at which a coordinator shows that it lives.
pub(crate) const RENEWAL: Duration = Duration::from_millis(10);
/// Locks that no request needs end after this silence. By then their request has timed out.
pub(crate) const SILENCE: Duration = DECISION_TIMEOUT;

/// Slots that are locked for this long count as stalled, and a shard that doesn't answer for this long as silent.
pub(crate) const STALLED: Duration = Duration::from_millis(500);
/// Ordinary requests for stalled slots try again at this interval. So those of clients that are gone don't pile up.
pub(crate) const RETRY_STALLED: Duration = Duration::from_secs(1);

/// The wait before the first question for an outcome, and after a question or delivery that has failed.
pub(crate) const OUTCOME_RETRY: Duration = BACKOFF_MAX;
/// A question or delivery without any response is repeated after this time.
pub(crate) const NO_RESPONSE: Duration = Duration::from_secs(1);
/// The client's reply waits this long for the other shards to apply their writes, so that its next KEYS or DBSIZE sees them.
pub(crate) const CONFIRMATIONS: Duration = Duration::from_secs(1);
