//! All durations of the recorder.

use std::time::Duration;

/// How long a poll waits for a shard: twice the default of `cluster-node-timeout`. So a failover leaves no gap between whole batches.
pub(crate) const POLL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the set of slots that need a copy must stay the same. Otherwise a resharding key by key would cost a copy for each slot.
pub(crate) const COPY_DELAY: Duration = Duration::from_millis(500);
