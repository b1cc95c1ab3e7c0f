//! Decides when a server that stops may close a client whose requests it passes on. The plain port and the relay share this rule.
//!
//! Libraries repeat a request whose connection ends without a reply. That is right only if the request has not run.

use std::time::Duration;

/// A client that always has requests under way can send further ones for this long.
pub const PIPELINE_WAIT: Duration = Duration::from_secs(1);

/// How far a server is from its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrainPhase {
    Running,
    /// Clients may finish the pipelines and transactions that they have begun.
    Finishing,
    /// No further request is passed on.
    Closing,
}

/// The unanswered requests of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unanswered {
    None,
    /// None of them has run.
    Here,
    /// Another server has some of them, or their reply is not written yet.
    PassedOn,
}

impl DrainPhase {
    pub fn after(stopping_for: Duration) -> DrainPhase {
        if stopping_for < PIPELINE_WAIT { DrainPhase::Finishing } else { DrainPhase::Closing }
    }

    /// Whether to close a client behind the replies that it has.
    pub fn closes(self, unanswered: Unanswered) -> bool {
        match unanswered {
            Unanswered::None => self != DrainPhase::Running,
            Unanswered::Here => self == DrainPhase::Closing,
            Unanswered::PassedOn => false,
        }
    }
}
