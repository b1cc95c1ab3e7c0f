//! A request for a lock with its own terms.

use std::time::Duration;

use super::clock;
use super::error::{LockError, NodeVotes, WithError};
use super::guard::{Guard, Held, Loss};
use super::redlock::{Defaults, RedLock};
use super::session::Session;
use super::wire::Keys;
use crate::{Output, Terms};

/// A request for a lock. See [`RedLock::request`].
#[derive(Debug, Clone)]
#[must_use = "a request locks nothing before `lock` or `with` is called"]
pub struct Request {
    redlock: RedLock,
    resources: Vec<String>,
    ttl: Duration,
    /// Those of the builder, with the changes of this request.
    settings: Defaults,
    extend_for: Option<Duration>,
}

impl Request {
    pub(crate) fn new(redlock: RedLock, resources: Vec<String>, ttl: Duration) -> Request {
        Request { settings: *redlock.defaults, redlock, resources, ttl, extend_for: None }
    }

    /// Sets how long to keep trying. Zero means a single attempt.
    pub fn wait(mut self, wait: Duration) -> Request {
        self.settings.wait = wait;
        self
    }

    /// Sets whether the lock has a fencing token.
    pub fn fenced(mut self, is_fenced: bool) -> Request {
        self.settings.is_fenced = is_fenced;
        self
    }

    /// Sets whether waiters get the lock in the order of their arrival.
    pub fn fair(mut self, is_fair: bool) -> Request {
        self.settings.is_fair = is_fair;
        self
    }

    /// Extends the lock automatically, until it has been held for this time. This is a hard limit.
    pub fn extend_for(mut self, cap: Duration) -> Request {
        self.extend_for = Some(cap);
        self
    }

    fn terms(&self) -> Result<Terms, LockError> {
        if self.resources.is_empty() || self.resources.iter().any(String::is_empty) {
            return Err(LockError::NoResource);
        }
        let Defaults { drift, node_timeout, retry, wait, is_fenced, is_fair, .. } = self.settings;
        let usual = Terms::new(self.redlock.addresses.len(), self.ttl, rand::random());
        let node_timeout = node_timeout.unwrap_or(usual.node_timeout);
        let extend_for = self.extend_for;
        let arrival = clock::wall_micros();
        let terms = Terms { drift, node_timeout, retry, wait, is_fenced, is_fair, extend_for, arrival, ..usual };
        terms.check()?;
        Ok(terms)
    }

    /// Acquires the lock. If this future is dropped early, servers that have granted the lock are released in the background.
    ///
    /// # Errors
    /// The lock could not be acquired. The error has the vote of each server.
    pub async fn lock(self) -> Result<Guard, LockError> {
        let terms = self.terms()?;
        let RedLock { nodes, addresses, .. } = self.redlock;
        let mut session = Session::begin(terms, nodes, Keys::of(self.resources));
        loop {
            match session.next().await {
                Output::Granted(grant) => return Ok(Guard::keep(session, grant, addresses)),
                Output::Refused(refusal) => {
                    let votes = NodeVotes::new(&addresses, refusal.votes);
                    return Err(LockError::NotAcquired { votes, reason: refusal.reason, attempts: refusal.attempts });
                }
                _ => {}
            }
        }
    }

    /// Runs `work` under the lock, which is extended automatically until the work is done or the limit is reached. See
    /// [`RedLock::with_lock`].
    ///
    /// # Errors
    /// The lock could not be acquired, or was lost before the work was done.
    pub async fn with<T, F: Future<Output = T>>(mut self, work: impl FnOnce(Held) -> F) -> Result<T, WithError> {
        let cap = self.extend_for.unwrap_or(self.settings.extend_for);
        self.extend_for = Some(cap.max(self.ttl));
        let guard = self.lock().await?;
        let done = tokio::select! {
            biased;
            loss = guard.lost() => Err(WithError::Lost(loss)),
            value = work(guard.held().clone()) => Ok(value),
        };
        // If the work blocked the thread, a loss is noticed only here.
        let is_valid = guard.is_valid();
        guard.release().await;
        match done {
            Ok(_) if !is_valid => Err(WithError::Lost(Loss::Expired)),
            done => done,
        }
    }
}
