//! A model of a server: keys with a TTL, counters and queues. It executes commands as the driver's scripts do.

use std::collections::{BTreeMap, BTreeSet};

use super::Planted;
use crate::command::{Command, Place};
use crate::{Answer, Fault, Token};

/// A resource that can be locked.
pub(crate) type Resource = u8;

/// Microseconds of a server's own clock, which determines the expiry of its keys.
type Local = u64;

#[derive(Debug, Default)]
pub(crate) struct Node {
    locks: BTreeMap<Resource, (Token, Local)>,
    counters: BTreeMap<Resource, u64>,
    waiting: BTreeMap<Resource, Vec<(Place, Local)>>,
    /// The tokens of locks that have ended here.
    gone: BTreeSet<Token>,
    /// Until this time the server grants no lock.
    pub(crate) quarantine: Local,
    planted: Option<Planted>,
}

/// The effects of a command besides its answer.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// The released resources, each with the waiter whose turn it is.
    pub(crate) freed: Vec<(Resource, Option<Token>)>,
    /// Whether a new counter was created.
    pub(crate) has_seeded: bool,
    /// The token of a lock that had ended and exists again.
    pub(crate) revived: Option<Token>,
}

impl Node {
    pub(crate) fn new(planted: Option<Planted>) -> Node {
        Node { planted, ..Node::default() }
    }

    /// Loses all data except the records for the checkers.
    pub(crate) fn forget(&mut self) {
        self.gone.extend(self.locks.values().map(|(token, _)| token.clone()));
        (self.locks, self.counters, self.waiting) = Default::default();
    }

    pub(crate) fn has_any_lock(&mut self, now: Local) -> bool {
        self.expire(now);
        !self.locks.is_empty()
    }

    fn expire(&mut self, now: Local) {
        self.gone.extend(self.locks.extract_if(.., |_, (_, until)| *until <= now).map(|(_, (token, _))| token));
        for waiting in self.waiting.values_mut() {
            waiting.retain(|(_, until)| *until > now);
        }
    }

    /// Executes a command. `wall` is the initial value of a new counter.
    pub(crate) fn perform(
        &mut self,
        now: Local,
        wall: u64,
        resources: &[Resource],
        command: &Command,
    ) -> (Answer, Effects) {
        self.expire(now);
        let mut effects = Effects::default();
        let is_free = !resources.iter().any(|resource| self.locks.contains_key(resource));
        let may_revive = is_free && self.planted == Some(Planted::ExtendsBySetNx);
        let answer = match command {
            Command::Acquire { .. } if now < self.quarantine && self.planted != Some(Planted::SkipsQuarantine) => {
                Answer::Failed(Fault::Refused("QUARANTINE".into()))
            }
            Command::Acquire { token, ttl, is_fenced, place } => {
                let is_our_turn = place.as_ref().is_none_or(|place| self.enqueue(now, resources, place));
                if !is_our_turn || !is_free {
                    return (Answer::NotOurs, effects);
                }
                self.set(resources, token, now + ttl.as_micros() as u64);
                for resource in resources {
                    self.leave(*resource, place.as_ref());
                }
                Answer::Done { fence: is_fenced.then(|| self.next_fence(resources, wall, &mut effects)) }
            }
            Command::Raise { token, fence } if self.holds(resources, token) => {
                for resource in resources {
                    let counter = self.counters.entry(*resource).or_default();
                    *counter = (*counter).max(*fence);
                }
                Answer::Done { fence: None }
            }
            Command::Extend { token, ttl } if self.holds(resources, token) || may_revive => {
                effects.revived = (is_free && self.gone.contains(token)).then(|| token.clone());
                self.set(resources, token, now + ttl.as_micros() as u64);
                Answer::Done { fence: None }
            }
            Command::Release { token, is_told, leave } => {
                self.release(resources, token, *is_told, leave.as_ref(), &mut effects)
            }
            Command::Raise { .. } | Command::Extend { .. } => Answer::NotOurs,
        };
        (answer, effects)
    }

    fn holds(&self, resources: &[Resource], token: &Token) -> bool {
        resources.iter().all(|resource| self.locks.get(resource).is_some_and(|(holder, _)| holder == token))
    }

    /// Locks the resources until this time.
    fn set(&mut self, resources: &[Resource], token: &Token, until: Local) {
        self.locks.extend(resources.iter().map(|resource| (*resource, (token.clone(), until))));
    }

    /// Raises the counters of the resources above the greatest one.
    fn next_fence(&mut self, resources: &[Resource], wall: u64, effects: &mut Effects) -> u64 {
        effects.has_seeded = resources.iter().any(|resource| !self.counters.contains_key(resource));
        let known = |resource: &Resource| self.counters.get(resource).copied().unwrap_or(wall);
        let next = resources.iter().map(known).max().unwrap_or_default() + 1;
        self.counters.extend(resources.iter().map(|resource| (*resource, next)));
        next
    }

    /// Takes a place in the queue of each resource. Returns whether it is the first in all of them.
    fn enqueue(&mut self, now: Local, resources: &[Resource], place: &Place) -> bool {
        let mut is_first = true;
        for resource in resources {
            let waiting = self.waiting.entry(*resource).or_default();
            waiting.retain(|(other, _)| other.waiter != place.waiter);
            waiting.push((place.clone(), now + place.patience.as_micros() as u64));
            waiting.sort_by_key(|(place, _)| (place.since, place.waiter.clone()));
            is_first &= waiting[0].0.waiter == place.waiter;
        }
        is_first
    }

    fn leave(&mut self, resource: Resource, place: Option<&Place>) {
        if let Some((waiting, place)) = self.waiting.get_mut(&resource).zip(place) {
            waiting.retain(|(other, _)| other.waiter != place.waiter);
        }
    }

    fn release(
        &mut self,
        resources: &[Resource],
        token: &Token,
        is_told: bool,
        leave: Option<&Place>,
        effects: &mut Effects,
    ) -> Answer {
        let mut removed = 0;
        for resource in resources {
            self.leave(*resource, leave);
            let is_ours = self.locks.get(resource).is_some_and(|(holder, _)| holder == token);
            if is_ours || self.planted == Some(Planted::ReleasesWithoutToken) {
                self.gone.extend(self.locks.remove(resource).map(|(token, _)| token));
                removed += 1;
            }
            if is_told && (is_ours || leave.is_some()) {
                let first = self.waiting.get(resource).and_then(|waiting| waiting.first());
                effects.freed.push((*resource, first.map(|(place, _)| place.waiter.clone())));
            }
        }
        if removed == resources.len() { Answer::Done { fence: None } } else { Answer::NotOurs }
    }
}
