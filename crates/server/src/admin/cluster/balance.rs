//! The automatic balance: CLUSTER BALANCE shows it, CLUSTER SETBALANCE limits it, and CLUSTER LEAVE announces that this
//! node will leave.

use quorate_cluster::{BalanceView, ChangeKind, Order, Steering};
use quorate_commands::{Args, CommandError, Outcome};

use super::{error, node};
use crate::admin::reply::Compound;
use crate::data::request::call::Cx;

/// Longest pause with an end, in seconds: about a hundred years.
const LONGEST_PAUSE: i64 = 3_000_000_000;

/// BALANCE. Only the coordinator knows the change that is under way, the plan and what the cluster lacks.
pub(super) fn show(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let view = node(cx.server())?.look(|machine| machine.balance_view(true));
    let BalanceView { state, coordinator, paused_until, forbidden, departure, change, plan, lacks } = view;
    let mut reply = cx.reply();
    reply.map(8);
    reply.field("state").bulk(state.as_bytes());
    reply.field("coordinator").bulk(coordinator.map(|id| id.to_string()).unwrap_or_default().as_bytes());
    reply.field("departure").bulk(departure.as_bytes());
    reply.field("change").bulk(change.unwrap_or_default().as_bytes());
    reply.field("paused-until").int(paused_until);
    reply.field("forbidden").strings(&forbidden);
    reply.field("plan").strings(&plan);
    reply.field("lacks").strings(&lacks);
    Ok(())
}

fn steer(cx: &Cx<'_, '_>, order: Steering) -> Outcome {
    super::order::give_later(cx, Order::Steer(order))
}

/// SETBALANCE PAUSE [seconds], RESUME, FORBID kind [kind ...] or ALLOW kind [kind ...]
pub(super) fn set(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let forbids = args.is(2, "forbid");
    if args.is(2, "pause") && args.len() <= 4 {
        let until = match args.len() {
            4 => {
                let refusal = CommandError::text("ERR Invalid length of the pause, in seconds");
                let seconds = args.int_within(3, 1, LONGEST_PAUSE, refusal)?;
                Some(cx.data.now().unix + seconds * 1000)
            }
            _ => None,
        };
        steer(cx, Steering::Pause(until))?;
    } else if args.is(2, "resume") && args.len() == 3 {
        steer(cx, Steering::Resume)?;
    } else if (forbids || args.is(2, "allow")) && args.len() > 3 {
        let kind = |at: usize| ChangeKind::ALL.into_iter().find(|kind| args.is(at, kind.word()));
        let unknown = || error("Unknown kind of change. Use slots or replicas");
        let kinds = (3..args.len()).map(|at| kind(at).ok_or_else(unknown)).collect::<Result<Vec<_>, _>>()?;
        for kind in kinds {
            steer(cx, if forbids { Steering::Forbid(kind) } else { Steering::Allow(kind) })?;
        }
    } else {
        return Err(CommandError::Syntax);
    }
    cx.ok()
}

/// LEAVE [CANCEL]
pub(super) fn leave(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let leaves = match args.len() {
        2 => true,
        3 if args.is(2, "cancel") => false,
        _ => return Err(CommandError::Syntax),
    };
    steer(cx, Steering::Leave(leaves))?;
    cx.ok()
}
