//! The timeout of a blocked client, as its network thread has to know it.

use std::collections::BTreeSet;

use crate::data::clients::client::{Blocked, ClientId, Session};

/// An entry in a thread's list of deadlines. The order is that of time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Timeout {
    /// Unix time in milliseconds.
    pub(super) at: i64,
    pub(super) client: ClientId,
}

/// Unix time in milliseconds at which a client times out; `None` if it is not blocked, or waits without a limit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Deadline(Option<i64>);

impl Deadline {
    #[inline]
    pub(super) fn of(session: &Session) -> Deadline {
        match &session.blocked {
            Some(Blocked::OnKeys { until, .. }) => Deadline(*until),
            Some(Blocked::OnAnswer | Blocked::OnPause | Blocked::OnDisk | Blocked::OnLink | Blocked::OnThreads)
            | None => Deadline(None),
        }
    }

    /// Puts this deadline in the place of the client's earlier one.
    #[inline]
    pub(super) fn replace(self, before: Deadline, client: ClientId, timeouts: &mut BTreeSet<Timeout>) {
        if self == before {
            return;
        }
        if let Some(at) = before.0 {
            timeouts.remove(&Timeout { at, client });
        }
        if let Some(at) = self.0 {
            timeouts.insert(Timeout { at, client });
        }
    }
}
