//! The automatic balance: CLUSTER BALANCE shows it, CLUSTER SETBALANCE limits it, and CLUSTER LEAVE announces that this
//! node will leave.

use quorate_cluster::{Answer, BalanceView, ChangeKind, Order, Steering};
use quorate_commands::{Args, CommandError, Outcome};
use quorate_resp::ReplyWriter;

use super::{error, node};
use crate::data::request::call::Cx;

/// Longest pause with an end, in seconds: about a hundred years.
const LONGEST_PAUSE: i64 = 3_000_000_000;

/// BALANCE. Only the coordinator knows the change that is under way, the plan and what the cluster lacks.
pub(super) fn show(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let view = node(cx.server())?.look(|machine| machine.balance_view(true));
    let BalanceView { state, coordinator, paused_until, forbidden, departure, change, plan, lacks } = view;
    let mut reply = cx.reply();
    reply.map(8);
    let mut text = |name: &str, value: &str| {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    };
    text("state", state);
    text("coordinator", &coordinator.map(|id| id.to_string()).unwrap_or_default());
    text("departure", departure);
    text("change", &change.unwrap_or_default());
    reply.bulk(b"paused-until");
    reply.int(paused_until);
    list(&mut reply, "forbidden", &forbidden);
    list(&mut reply, "plan", &plan);
    list(&mut reply, "lacks", &lacks);
    Ok(())
}

fn list(reply: &mut ReplyWriter<'_>, name: &str, items: &[impl AsRef<str>]) {
    reply.bulk(name.as_bytes());
    reply.array(items.len());
    items.iter().for_each(|item| reply.bulk(item.as_ref().as_bytes()));
}

fn steer(cx: &Cx<'_, '_>, order: Steering) -> Result<(), CommandError> {
    match node(cx.server())?.order_later(cx.server(), Order::Steer(order)) {
        Answer::Refused(why) => Err(error(why)),
        Answer::Ok | Answer::Word(_) | Answer::Outdated(_) => Ok(()),
    }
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
    cx.reply().ok();
    Ok(())
}

/// LEAVE [CANCEL]
pub(super) fn leave(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let leaves = match args.len() {
        2 => true,
        3 if args.is(2, "cancel") => false,
        _ => return Err(CommandError::Syntax),
    };
    steer(cx, Steering::Leave(leaves))?;
    cx.reply().ok();
    Ok(())
}
