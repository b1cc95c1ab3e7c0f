//! FAILOVER: a primary hands over to a replica that has all its data, and then follows this replica.
//!
//! ```text
//!          FAILOVER                 WritesPaused                 a target has it all
//!   None ───────────► Pausing ──────────────────► Catching up ─────────────────────► Handing over
//!    ▲                   │ ABORT, timeout             │ ABORT, timeout        (time over and FORCE)
//!    ├◄──────────────────┴◄───────────────────────────┘                                   │
//!    │  writes resume; we are a primary as before                                         │
//!    │                                                                                    │
//!    ├◄── accepted: we follow, writes resume (and are refused as on any replica) ◄────────┤
//!    └◄── declined or ABORT: we lead again, under a new id, and writes resume ◄───────────┘
//! ```
//!
//! FAILOVER HOLD is for Sentinels that promote a replica without asking its primary. It stays in *Catching up* until this
//! server is told to follow, or until the timeout.
//!
//! While writes are paused, nothing else may change our offset: no PING, and no GETACK for clients that wait. If the
//! target lags, one GETACK is sent, so that we needn't wait for its next regular acknowledgement.
//!
//! If the link breaks after the target was asked to take over, it may or may not have done so. An ordinary PSYNC then
//! finds this out. To treat the lost answer as a refusal could lead to two primaries, which is worse than a longer
//! pause. The target is never asked twice to take over. It may have restarted with less data than it had acknowledged,
//! and it would obey.

use std::time::Duration;

use quorate_stdx::{Mono, Offset, ReplId};

use crate::Addr;
use crate::wire::PsyncReply;

/// The state of a FAILOVER.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Handover {
    None,
    /// The driver is stopping writes.
    Pausing(Plan),
    /// Writes have stopped. The target may still lack some of them.
    CatchingUp {
        plan: Plan,
        /// Our offset just before GETACK was appended to the log; `None` before that.
        asked_at: Option<Offset>,
    },
    /// We follow the target, which has not confirmed yet that it is the primary.
    HandingOver {
        to: Addr,
        /// The timeout has expired, so the target may lack some of our data.
        forced: bool,
        /// When to give up, if the target has not been asked by then; `None` waits forever.
        deadline: Option<Mono>,
    },
}

/// The arguments of FAILOVER.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The new primary; `None` for any replica.
    pub(crate) target: Option<Addr>,
    /// Hand over at the deadline even if the target hasn't caught up.
    pub(crate) force: bool,
    /// `None` waits forever.
    pub(crate) deadline: Option<Mono>,
    /// Ask no replica to take over: a Sentinel promotes one.
    pub(crate) only_holds: bool,
}

/// The state of the server when FAILOVER is requested. `alone` means that no replica is connected. `target_online` is
/// `None` if no replica announced the target's address.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Situation {
    pub(crate) failing_over: bool,
    pub(crate) primary: bool,
    pub(crate) alone: bool,
    pub(crate) target_online: Option<bool>,
}

/// Whether a FAILOVER may begin. The order of the checks decides which error the client gets.
pub(crate) fn may_hand_over(
    situation: &Situation,
    target: Option<&Addr>,
    force: bool,
    timeout: Option<Duration>,
) -> Result<(), &'static str> {
    if timeout.is_some_and(|timeout| timeout.is_zero()) {
        return Err("-ERR FAILOVER timeout must be greater than 0");
    }
    if situation.failing_over {
        return Err("-ERR FAILOVER already in progress.");
    }
    if !situation.primary {
        return Err("-ERR FAILOVER is not valid when server is a replica.");
    }
    if situation.alone {
        return Err("-ERR FAILOVER requires connected replicas.");
    }
    if force && (timeout.is_none() || target.is_none()) {
        return Err("-ERR FAILOVER with force option requires both a timeout and target HOST and IP.");
    }
    match (target, situation.target_online) {
        (Some(_), None) => Err("-ERR FAILOVER target HOST and PORT is not a replica."),
        (Some(_), Some(false)) => Err("-ERR FAILOVER target replica is not online."),
        _ => Ok(()),
    }
}

/// The state of our request to take over, for the server that we follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Takeover {
    /// There is none, because this server already is a primary.
    #[default]
    No,
    /// The next PSYNC asks the server to take over.
    Ask,
    /// The server was asked, but gave no clear answer. An ordinary PSYNC finds out whether it has taken over.
    Unanswered,
}

/// The meaning of a PSYNC reply for a handover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TakeoverOutcome {
    TakenOver,
    Declined,
    /// The reply is malformed. The target may have taken over.
    Unclear,
}

impl Takeover {
    /// Interprets a reply to PSYNC; `None` if no handover depends on it. `ours` is the id of our history. A target that
    /// has taken over has a new id, and its reply to an ordinary PSYNC must contain this id.
    pub(crate) fn judge(self, ours: ReplId, answer: &PsyncReply) -> Option<TakeoverOutcome> {
        let leads = match (self, answer) {
            (Takeover::No, _) => return None,
            (Takeover::Ask | Takeover::Unanswered, PsyncReply::Malformed) => return Some(TakeoverOutcome::Unclear),
            (_, PsyncReply::Later | PsyncReply::Rewind | PsyncReply::Unsupported) => false,
            (Takeover::Ask, PsyncReply::FullResync { .. } | PsyncReply::Continue { .. }) => true,
            (Takeover::Unanswered, PsyncReply::FullResync { id, .. }) => *id != ours,
            (Takeover::Unanswered, PsyncReply::Continue { id }) => id.is_some_and(|id| id != ours),
        };
        Some(if leads { TakeoverOutcome::TakenOver } else { TakeoverOutcome::Declined })
    }
}

impl Handover {
    /// `master_failover_state`.
    pub(crate) fn word(&self) -> &'static str {
        match self {
            Handover::None => "no-failover",
            Handover::Pausing(_) | Handover::CatchingUp { .. } => "waiting-for-sync",
            Handover::HandingOver { .. } => "failover-in-progress",
        }
    }

    pub(crate) fn is_under_way(&self) -> bool {
        *self != Handover::None
    }

    /// The plan of a FAILOVER HOLD that is under way.
    pub(crate) fn hold(&mut self) -> Option<&mut Plan> {
        match self {
            Handover::Pausing(plan) | Handover::CatchingUp { plan, .. } if plan.only_holds => Some(plan),
            _ => None,
        }
    }

    /// The time at which the handover is given up or forced. `None` if there is no limit. There is none once the target
    /// `is_asked` to take over.
    pub(crate) fn deadline(&self, is_asked: bool) -> Option<Mono> {
        match self {
            Handover::Pausing(plan) | Handover::CatchingUp { plan, .. } => plan.deadline,
            Handover::HandingOver { .. } if is_asked => None,
            Handover::HandingOver { deadline, .. } => *deadline,
            Handover::None => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_target_with_a_history_of_its_own_is_believed_to_lead_after_its_answer_was_lost() {
        use TakeoverOutcome::*;
        let id = |digit: u8| ReplId::parse(&[digit; 40]).unwrap();
        let ours = id(b'a');
        let new = id(b'b');
        let full = |id| PsyncReply::FullResync { id, at: Offset(7) };
        let go_on = |id| PsyncReply::Continue { id };
        let table = [
            (Takeover::No, full(new), None),
            (Takeover::Ask, full(new), Some(TakenOver)),
            (Takeover::Ask, go_on(None), Some(TakenOver)),
            (Takeover::Ask, go_on(Some(new)), Some(TakenOver)),
            (Takeover::Ask, PsyncReply::Later, Some(Declined)),
            (Takeover::Ask, PsyncReply::Unsupported, Some(Declined)),
            (Takeover::Ask, PsyncReply::Malformed, Some(Unclear)),
            (Takeover::Unanswered, go_on(Some(new)), Some(TakenOver)),
            (Takeover::Unanswered, go_on(Some(ours)), Some(Declined)),
            (Takeover::Unanswered, go_on(None), Some(Declined)),
            (Takeover::Unanswered, full(new), Some(TakenOver)),
            (Takeover::Unanswered, full(ours), Some(Declined)),
            (Takeover::Unanswered, PsyncReply::Later, Some(Declined)),
        ];
        for (takeover, answer, expected) in table {
            assert_eq!(takeover.judge(ours, &answer), expected, "{takeover:?} {answer:?}");
        }
    }

    #[test]
    fn a_failover_begins_only_where_it_can_succeed() {
        let ready = Situation { failing_over: false, primary: true, alone: false, target_online: Some(true) };
        let target = Addr::new("h", 1);
        let some = Some(&target);
        let second = Some(Duration::from_secs(1));
        let table = [
            (ready, None, false, None, "+OK"),
            (ready, some, false, None, "+OK"),
            (ready, some, true, second, "+OK"),
            (ready, None, false, Some(Duration::ZERO), "greater than 0"),
            (ready, None, true, second, "requires both"),
            (ready, some, true, None, "requires both"),
            (Situation { failing_over: true, primary: false, ..ready }, None, false, None, "already in progress"),
            (Situation { primary: false, alone: true, ..ready }, None, false, None, "is a replica"),
            (Situation { alone: true, ..ready }, None, true, None, "connected replicas"),
            (Situation { target_online: None, ..ready }, some, false, None, "is not a replica"),
            (Situation { target_online: Some(false), ..ready }, some, false, None, "not online"),
        ];
        for (situation, target, force, timeout, expected) in table {
            let line = may_hand_over(&situation, target, force, timeout).err().unwrap_or("+OK");
            assert!(line.contains(expected), "{situation:?} {target:?}: {line}");
        }
    }
}
