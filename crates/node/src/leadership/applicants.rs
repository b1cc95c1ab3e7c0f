//! The servers with `sync-replication` that have lately asked to follow this one.
//!
//! A refused replica has no link, so only this list tells the machine of the sync set where that server is, and that it needs a
//! snapshot. The list also remembers the servers that have come with the id of another one.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_stdx::{Mono, ReplId};
use quorate_syncset::{Addr, MEMBERS_MAX};

use crate::timers::{APPLICANT_VALIDITY, LONGEST_ACK_GAP, LONGEST_FLIGHT};

#[derive(Debug, Default)]
pub(crate) struct Applicants {
    last_requests: BTreeMap<ReplId, LastRequest>,
    /// Members that need a snapshot. They get it when they have left the sync set.
    outdated_members: BTreeMap<ReplId, Addr>,
    /// Servers with the id of a replica at another address.
    duplicates: BTreeMap<(ReplId, Addr), Duplicate>,
}

#[derive(Debug)]
struct LastRequest {
    from: Addr,
    at: Mono,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Duplicate {
    /// It may be the same server, which has moved.
    Suspected { first_asked_at: Mono },
    /// Both servers were seen alive.
    Proven,
}

impl Applicants {
    /// A server of our shard asks to follow. `is_outdated` means that it is a member, and needs a snapshot.
    pub(crate) fn add(&mut self, id: ReplId, addr: &Addr, is_outdated: bool, now: Mono) {
        if self.last_requests.len() < MEMBERS_MAX || self.last_requests.contains_key(&id) {
            self.last_requests.insert(id, LastRequest { from: addr.clone(), at: now });
        }
        if is_outdated {
            self.outdated_members.insert(id, addr.clone());
        }
    }

    pub(crate) fn forget_old_requests(&mut self, now: Mono) {
        self.last_requests.retain(|_, request| now.since(request.at) < APPLICANT_VALIDITY);
    }

    pub(crate) fn addresses(&self) -> Vec<(ReplId, Addr)> {
        self.last_requests.iter().map(|(id, request)| (*id, request.from.clone())).collect()
    }

    /// The members that were refused a snapshot since the last call.
    pub(crate) fn take_outdated(&mut self) -> BTreeMap<ReplId, Addr> {
        std::mem::take(&mut self.outdated_members)
    }

    /// Requests from before a change of our role say nothing about the present one.
    pub(crate) fn forget_all_requests(&mut self) {
        self.last_requests.clear();
    }

    /// Updates the record of the server at `addr`, and returns whether it has the id of another one. `other_lag` is the time
    /// since the last message of a replica with this id at another address, if there is one.
    ///
    /// That replica may be the same server before it moved, whose link was never closed. Then the link falls silent. Otherwise
    /// the refusal lasts, or the copy would take the place of the original in its next pause.
    pub(crate) fn track_duplicate(&mut self, id: ReplId, addr: &Addr, other_lag: Option<Duration>, now: Mono) -> bool {
        let key = (id, addr.clone());
        let known = self.duplicates.get(&key).copied();
        if known == Some(Duplicate::Proven) {
            return true;
        }
        let Some(lag) = other_lag.filter(|lag| *lag < LONGEST_ACK_GAP) else {
            self.duplicates.remove(&key);
            return false;
        };
        if let Some(Duplicate::Suspected { first_asked_at }) = known {
            let has_other_spoken_since = now.since(first_asked_at) > lag + LONGEST_FLIGHT;
            if has_other_spoken_since {
                self.duplicates.insert(key, Duplicate::Proven);
            }
        } else if self.duplicates.len() < MEMBERS_MAX {
            self.duplicates.insert(key, Duplicate::Suspected { first_asked_at: now });
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_has_moved_waits_for_its_old_link_and_a_copy_stays_refused() {
        let verdicts = |lags: [Option<u64>; 3]| {
            let mut applicants = Applicants::default();
            let addr = Addr { host: "new".into(), port: 1 };
            let mut seconds = (0..).step_by(2).map(|second| Mono(second * 1_000_000));
            lags.map(|lag| {
                applicants.track_duplicate(ReplId::NONE, &addr, lag.map(Duration::from_secs), seconds.next().unwrap())
            })
        };
        assert_eq!(verdicts([None; 3]), [false; 3]);
        assert_eq!(verdicts([Some(0), Some(2), Some(4)]), [true, true, false]);
        assert_eq!(verdicts([Some(0), Some(0), None]), [true; 3]);
    }
}
