//! The hold on the old primary's writes: how it begins, and when it may end.

use std::time::Duration;

use anyhow::{Result, bail};
use quorate_access::ANSWER_TIMEOUT;
use quorate_topology::Fault;
use quorate_topology::handover::{FailoverState, ServerState};
use tokio::time::{Instant, sleep};

use super::peer::{Cause, Peer};
use super::{Handover, LOOK_PAUSE};

/// The time in which a Sentinel sends the FAILOVER that it has promised.
const PROMISE_WAIT: Duration = Duration::from_millis(700);

/// The hold that this handover may have caused. It is recorded before the command is sent, because the reply may get lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hold {
    None,
    /// A Sentinel was asked to send FAILOVER.
    Requested,
    /// FAILOVER TO.
    Failover,
    /// FAILOVER HOLD.
    Plain,
    /// CLIENT PAUSE, for servers without FAILOVER HOLD.
    Pause,
    /// Writes are held, and a promotion has been ordered that only its coordinator can end. The hold ends by itself after
    /// at most this time.
    Committed(Duration),
    /// The primary has been replaced.
    Over,
}

impl Handover<'_> {
    /// Lets the primary hold writes for this time from now on, and promote nobody.
    pub(super) async fn hold_for(&mut self, time: Duration) -> Result<()> {
        let millis = time.as_millis().to_string();
        if self.hold != Hold::Pause {
            self.hold = Hold::Plain;
            match self.old.ask(&["FAILOVER", "HOLD", "TIMEOUT", &millis]).await {
                Err(failure) if failure.says(&["syntax error", "unknown command"]) => self.hold = Hold::Pause,
                Err(failure) if !failure.is_ambiguous() => {
                    // A failover that is under way is not ours.
                    self.hold = if failure.says(&["in progress"]) { Hold::None } else { self.hold };
                    return Err(failure.into());
                }
                held => return Ok(held.map(drop)?),
            }
        }
        self.old.ask(&["CLIENT", "PAUSE", &millis, "WRITE"]).await?;
        Ok(())
    }

    /// Waits for the end of a FAILOVER TO that has begun. Returns whether the primary has been replaced.
    pub(super) async fn await_failover(&mut self, is_hopeless: impl Fn(&ServerState) -> bool) -> Result<bool> {
        self.hold = Hold::Failover;
        loop {
            let state = self.look().await?;
            match state.failover {
                FailoverState::None => {
                    self.hold = Hold::None;
                    return Ok(state.is_replaced());
                }
                FailoverState::Holding if is_hopeless(&state) => self.cancel_failover().await?,
                FailoverState::Holding => self.wait_for("a replica to receive all writes", LOOK_PAUSE).await,
                FailoverState::Switching => {
                    self.wait_for("the answer of the replica that takes over", LOOK_PAUSE).await
                }
            }
        }
    }

    /// Lets the primary accept writes again. The error says why that is unsafe, and what happens next.
    pub(super) async fn release(&mut self) -> Result<()> {
        match self.hold {
            Hold::None | Hold::Over => {}
            Hold::Requested => {
                sleep(PROMISE_WAIT).await;
                self.end_failover().await?;
            }
            Hold::Failover | Hold::Plain => self.end_failover().await?,
            Hold::Pause => drop(self.old.ask(&["CLIENT", "UNPAUSE"]).await?),
            Hold::Committed(time) => bail!(
                "a replica may still be promoted, so {} holds writes until then, but for at most {} s",
                self.old,
                time.as_secs()
            ),
        }
        self.hold = Hold::None;
        Ok(())
    }

    async fn end_failover(&mut self) -> Result<()> {
        let until = Instant::now() + ANSWER_TIMEOUT;
        let successor = loop {
            self.cancel_failover().await?;
            let state = self.look().await?;
            match state.follows {
                _ if state.failover == FailoverState::None => return Ok(()),
                Some(successor) if Instant::now() >= until => break successor,
                None if Instant::now() >= until => bail!("{} still holds writes; send it FAILOVER ABORT", self.old),
                _ => sleep(LOOK_PAUSE).await,
            }
        };
        let probe = Peer::at(successor.clone(), self.routes.servers).ask(&["PING"]).await;
        if !probe.is_err_and(|failure| matches!(failure.cause, Cause::Fault(Fault::Refused))) {
            bail!(
                "{successor} may have taken over, so {0} holds writes until it answers; if it is gone for good, send \
                 FAILOVER ABORT to {0}",
                self.old
            );
        }
        // The process has ended, and its promotion with it.
        self.old.ask(&["FAILOVER", "ABORT"]).await?;
        Ok(())
    }

    /// Ends a FAILOVER, unless its target may have taken over. The next look shows the result.
    async fn cancel_failover(&mut self) -> Result<()> {
        let is_unknown = self.old.ask(&["FAILOVER", "CANCEL"]).await.is_err_and(|failure| failure.says(&["syntax"]));
        if is_unknown && self.look().await?.failover == FailoverState::Holding {
            // It fails if the failover has ended meanwhile.
            let _ = self.old.ask(&["FAILOVER", "ABORT"]).await;
        }
        Ok(())
    }
}
