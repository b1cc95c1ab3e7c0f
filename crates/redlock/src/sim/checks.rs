//! The required properties. Each function checks one of them, and returns a description of the violation.

use std::collections::BTreeMap;

use super::node::Resource;

/// A lock that was granted, with all data for the checkers.
#[derive(Debug, Clone)]
pub(crate) struct Granted {
    /// The start of its attempt in simulated time.
    pub(crate) began: u64,
    /// The time of the grant in simulated time.
    pub(crate) at: u64,
    pub(crate) client: usize,
    pub(crate) resources: Vec<Resource>,
    pub(crate) fence: Option<u64>,
}

/// No two locks on a resource are valid at the same time, if clocks and memory behave as assumed.
pub(crate) fn check_exclusion(new: &Granted, other: &Granted) -> Result<(), String> {
    match new.resources.iter().find(|resource| other.resources.contains(resource)) {
        Some(resource) => Err(format!("two clients both hold resource {resource}: {other:?}, {new:?}")),
        None => Ok(()),
    }
}

/// A lock is granted only while it is valid.
pub(crate) fn check_in_time(new: &Granted, now: u64, valid_until: u64) -> Result<(), String> {
    match now < valid_until {
        true => Ok(()),
        false => Err(format!("client {} is granted a lock when its time is over", new.client)),
    }
}

/// The fencing tokens that were issued for each resource.
#[derive(Debug, Default)]
pub(crate) struct Tokens(BTreeMap<Resource, Vec<Granted>>);

impl Tokens {
    /// A client that began after another's grant must get a greater token. If locks exclude each other, tokens grow in the order of
    /// grants.
    pub(crate) fn check(&mut self, new: &Granted, is_exclusive: bool) -> Result<(), String> {
        let Some(fence) = new.fence else { return Ok(()) };
        for resource in &new.resources {
            let earlier = self.0.entry(*resource).or_default();
            for other in earlier.iter() {
                let is_later = is_exclusive || new.began > other.at;
                if is_later && other.fence.is_some_and(|other| other >= fence) {
                    return Err(format!("the token {fence} of resource {resource} does not grow: {other:?}, {new:?}"));
                }
            }
            earlier.push(new.clone());
        }
        Ok(())
    }
}

/// A store that refuses writes with an older token than it has seen.
#[derive(Debug, Default)]
pub(crate) struct Store {
    seen: BTreeMap<Resource, u64>,
    accepted: BTreeMap<Resource, Granted>,
    pub(crate) has_refused: bool,
}

impl Store {
    /// Handles a write of a client that may no longer hold the lock. The last accepted writer must not have begun after the grant
    /// of this one; otherwise the token has failed to stop a stale write.
    pub(crate) fn write(&mut self, by: &Granted, is_checked: bool) -> Result<(), String> {
        let Some(fence) = by.fence else { return Ok(()) };
        for resource in &by.resources {
            if self.seen.get(resource).is_some_and(|seen| *seen > fence) {
                self.has_refused = true;
                continue;
            }
            if let Some(last) = self.accepted.get(resource)
                && is_checked
                && last.began > by.at
            {
                return Err(format!("a stale writer got through with its token: {by:?} after {last:?}"));
            }
            self.seen.insert(*resource, fence);
            self.accepted.insert(*resource, by.clone());
        }
        Ok(())
    }
}
