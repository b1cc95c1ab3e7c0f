//! The servers with `sync-replication` that have lately asked to follow this one.
//!
//! A refused replica has no link, so only this list tells the machine of the sync set where that server is, and that it needs a
//! snapshot.

use std::collections::BTreeMap;

use quorate_stdx::{Mono, ReplId};
use quorate_syncset::{Addr, MEMBERS_MAX};

use crate::timers::APPLICANT_VALIDITY;

#[derive(Debug, Default)]
pub(crate) struct Applicants {
    last_requests: BTreeMap<ReplId, LastRequest>,
    /// Members that need a snapshot. They get it when they have left the sync set.
    outdated_members: BTreeMap<ReplId, Addr>,
}

#[derive(Debug)]
struct LastRequest {
    from: Addr,
    at: Mono,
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
}
