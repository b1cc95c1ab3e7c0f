//! The lock in the hands of its holder, and a view of it for other tasks.
//!
//! Each lock has a background task, which extends it, watches its validity, and releases it when the guard is dropped. So the lock
//! is extended even while its holder computes without an await, if the runtime has another thread.

use std::sync::Arc;
use std::time::Duration;

use quorate_stdx::Mono;
use tokio::sync::{mpsc, oneshot, watch};

use super::clock;
use super::error::{ExtendError, NodeVotes};
use super::session::Session;
use crate::{Grant, Input, LossReason, Output, Released};

/// The reason why a lock is no longer ours.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Loss {
    /// Its TTL is over, and it was not extended.
    #[error("its TTL is over; extend it earlier, or use a longer TTL")]
    Expired,
    /// Automatic extension has reached its limit.
    #[error("automatic extension has reached its time limit; raise it if the work takes longer")]
    Capped,
    /// Too many servers report that it is not ours: the others can't be a majority.
    #[error("a majority of the servers no longer has it")]
    Taken,
    /// It was released.
    #[error("it was released")]
    Released,
}

/// The result of a release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    /// The vote of each server. Yes: the lock was removed there. No: it was not there any more.
    pub votes: NodeVotes,
    /// Whether a majority still had the lock. If not, it was lost earlier, or too few servers answered. Remains expire with their
    /// TTL.
    pub was_held: bool,
}

#[derive(Debug, Clone, Copy)]
struct Status {
    valid_until: Mono,
    loss: Option<Loss>,
}

/// A view of a lock: its validity, its tokens, and a signal when it is lost. Clones are cheap, and don't keep the lock.
#[derive(Debug, Clone)]
pub struct Held {
    grant: Arc<Grant>,
    status: watch::Receiver<Status>,
}

impl Held {
    /// The fencing token, if one was requested. It is greater than that of each earlier holder. Send it with every write, so that
    /// the store can compare it.
    pub fn fence(&self) -> Option<u64> {
        self.grant.fence
    }

    /// The value that is stored under the resource.
    pub fn token(&self) -> &str {
        self.grant.token.as_str()
    }

    /// The number of attempts that the acquisition took.
    pub fn attempts(&self) -> u32 {
        self.grant.attempts
    }

    /// The time for which no other client can hold the lock, after deduction of clock drift. Zero if the lock is lost.
    pub fn valid_for(&self) -> Duration {
        let status = *self.status.borrow();
        if status.loss.is_some() { Duration::ZERO } else { status.valid_until.since(clock::mono()) }
    }

    /// Whether no other client can hold the lock now.
    pub fn is_valid(&self) -> bool {
        !self.valid_for().is_zero()
    }

    /// Waits until the lock is no longer ours, and returns the reason.
    pub async fn lost(&self) -> Loss {
        let mut status = self.status.clone();
        let status = status.wait_for(|status| status.loss.is_some()).await;
        // The background task sets the reason before it ends.
        status.ok().and_then(|status| status.loss).unwrap_or(Loss::Released)
    }
}

enum Wish {
    Extend(Duration, oneshot::Sender<Result<(), ExtendError>>),
    Release(oneshot::Sender<Release>),
}

/// A lock that we hold. Dropping it releases the lock in the background. [`release`](Guard::release) waits for the result.
#[derive(Debug)]
#[must_use = "a guard releases its lock when it is dropped"]
pub struct Guard {
    held: Held,
    wishes: mpsc::UnboundedSender<Wish>,
}

impl Guard {
    pub(crate) fn keep(session: Session, grant: Grant, addresses: Arc<[String]>) -> Guard {
        let (wishes, wanted) = mpsc::unbounded_channel();
        let (status, seen) = watch::channel(Status { valid_until: grant.valid_until, loss: None });
        let keeper = Keeper { session, status, addresses, extending: None };
        tokio::spawn(keeper.run(wanted));
        Guard { held: Held { grant: Arc::new(grant), status: seen }, wishes }
    }

    /// A view of the lock, which can be cloned and passed to other tasks.
    pub fn held(&self) -> &Held {
        &self.held
    }

    /// Lets the lock expire after this TTL, counted from now.
    ///
    /// # Errors
    /// The lock is lost, or no majority extended it. In the latter case its validity doesn't change.
    pub async fn extend(&self, ttl: Duration) -> Result<(), ExtendError> {
        let (reply, extended) = oneshot::channel();
        // If the background task has ended, it has dropped the sender of the reply.
        let _ = self.wishes.send(Wish::Extend(ttl, reply));
        match extended.await {
            Ok(extended) => extended,
            Err(_) => Err(ExtendError::Lost(self.held.lost().await)),
        }
    }

    /// Releases the lock, and returns the result as soon as a majority has answered. If this future is dropped earlier, the lock is
    /// released all the same.
    pub async fn release(self) -> Release {
        let (reply, released) = oneshot::channel();
        let _ = self.wishes.send(Wish::Release(reply));
        let nothing = || Release { votes: NodeVotes::default(), was_held: false };
        released.await.unwrap_or_else(|_| nothing())
    }
}

impl std::ops::Deref for Guard {
    type Target = Held;
    fn deref(&self) -> &Held {
        &self.held
    }
}

/// The background task of a lock.
struct Keeper {
    session: Session,
    status: watch::Sender<Status>,
    addresses: Arc<[String]>,
    extending: Option<oneshot::Sender<Result<(), ExtendError>>>,
}

impl Keeper {
    async fn run(mut self, mut wanted: mpsc::UnboundedReceiver<Wish>) {
        loop {
            tokio::select! {
                biased;
                wish = wanted.recv() => match wish {
                    Some(Wish::Extend(ttl, reply)) => self.extend(ttl, reply),
                    Some(Wish::Release(reply)) => return self.release(reply).await,
                    // The guard was dropped. This also drops the session, which releases the lock.
                    None => return self.end(Loss::Released),
                },
                output = self.session.next() => {
                    if let Some(loss) = self.on_output(output) {
                        return self.end(loss);
                    }
                }
            }
        }
    }

    fn extend(&mut self, ttl: Duration, reply: oneshot::Sender<Result<(), ExtendError>>) {
        if let Err(error) = self.session.lock().terms().check_extension(ttl) {
            // The caller may have gone.
            let _ = reply.send(Err(ExtendError::Terms(error)));
            return;
        }
        self.extending = Some(reply);
        self.session.tell(Input::Extend { ttl });
        self.note_validity();
    }

    fn on_output(&mut self, output: Output) -> Option<Loss> {
        match output {
            Output::Extended { valid_until } => {
                self.status.send_modify(|status| status.valid_until = valid_until);
                self.answer(Ok(()));
            }
            Output::NotExtended(votes) => {
                self.note_validity();
                let votes = NodeVotes::new(&self.addresses, votes);
                self.answer(Err(ExtendError::NoMajority(votes)));
            }
            Output::Lost(reason) => {
                return Some(match reason {
                    LossReason::Expired => Loss::Expired,
                    LossReason::Capped => Loss::Capped,
                    LossReason::Taken => Loss::Taken,
                });
            }
            _ => {}
        }
        None
    }

    /// If an extension shortens the TTL, the shorter validity holds from the moment of sending.
    fn note_validity(&mut self) {
        if let Some(valid_until) = self.session.lock().valid_until() {
            self.status.send_modify(|status| status.valid_until = valid_until);
        }
    }

    fn answer(&mut self, extended: Result<(), ExtendError>) {
        if let Some(reply) = self.extending.take() {
            // The caller may have gone.
            let _ = reply.send(extended);
        }
    }

    fn end(mut self, loss: Loss) {
        self.status.send_modify(|status| status.loss = Some(loss));
        self.answer(Err(ExtendError::Lost(loss)));
    }

    async fn release(mut self, reply: oneshot::Sender<Release>) {
        self.status.send_modify(|status| status.loss = Some(Loss::Released));
        self.session.tell(Input::Release);
        loop {
            match self.session.next().await {
                Output::Released(Released { votes, was_held }) => {
                    let votes = NodeVotes::new(&self.addresses, votes);
                    let _ = reply.send(Release { votes, was_held });
                    return;
                }
                Output::Lost(_) => return,
                _ => {}
            }
        }
    }
}
