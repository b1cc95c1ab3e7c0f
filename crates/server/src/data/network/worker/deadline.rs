//! The timeout of a blocked client, as its network thread has to know it.

use std::collections::BTreeSet;

use crate::data::clients::client::{Blocked, ClientId, Session};

/// Unix time in milliseconds at which a client times out; `None` if it is not blocked, or waits without a limit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Deadline(Option<i64>);

impl Deadline {
    #[inline]
    pub(super) fn of(session: &Session) -> Deadline {
        match &session.blocked {
            Some(Blocked::OnKeys { until, .. }) => Deadline(*until),
            Some(Blocked::OnAnswer | Blocked::OnPause | Blocked::OnDisk | Blocked::OnLink) | None => Deadline(None),
        }
    }

    #[inline]
    pub(super) fn moved_from(self, before: Deadline, id: ClientId, set: &mut BTreeSet<(i64, ClientId)>) {
        if self == before {
            return;
        }
        if let Some(at) = before.0 {
            set.remove(&(at, id));
        }
        if let Some(at) = self.0 {
            set.insert((at, id));
        }
    }
}
