//! SHUTDOWN and TIME.

use std::time::Duration;

use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::Server;
use quorate_commands::{Args, CommandError, Flags, Origin, Outcome, Special};

use crate::admin::declaration::{ANY_STATE, Declaration, OPERATOR, command};
use crate::control::shutdown;
use crate::data::clients::client::Blocked;
use crate::data::request::call::Cx;
use crate::data::request::shutdown::Order;
use crate::os::log;

const STOPPING: Flags = OPERATOR.and(Flags::NO_MULTI).and(Flags::SENTINEL).and(Flags::ALLOW_BUSY).and(Flags::EXCLUSIVE);

pub(super) static COMMANDS: &[Declaration] = &[
    // SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [SAFE] [FAILOVER] [ABORT]
    command(Server, "shutdown", AtLeast(1), STOPPING, shutdown)
        .about("1.0.0", "Stops the server, and saves the dataset first if configured.")
        .arguments(
            "save-selector?( nosave=token`NOSAVE` | save=token`SAVE` ) now=token`NOW`@7.0.0? \
             force=token`FORCE`@7.0.0? safe=token`SAFE`@9.0.0? failover=token`FAILOVER`? \
             abort=token`ABORT`@7.0.0?",
        )
        .complexity(
            "O(N) when saving, where N is the total number of keys in all databases when saving data, otherwise O(1)",
        )
        .special(Special::Shutdown),
    command(Server, "time", Exactly(1), ANY_STATE.and(Flags::FAST).and(Flags::NO_EFFECT), time)
        .about("2.6.0", "Returns the server's clock: seconds, and microseconds of the second.")
        .tips(&["nondeterministic_output"]),
];

fn shutdown(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let Order::Begin(options) = Order::parse(args)? else {
        if !shutdown::abort(cx.server()) {
            return Err(CommandError::text("ERR No shutdown in progress."));
        }
        return cx.ok();
    };
    if options.safe && !options.force && !options.failover && owns_slots(cx) {
        log::warning("SHUTDOWN SAFE is refused, because this primary owns slots and votes in the cluster");
        return Err(CommandError::text("ERR Errors trying to SHUTDOWN. Check logs."));
    }
    cx.session.blocked = Some(Blocked::OnAnswer);
    shutdown::begin(cx.server(), options, Some(cx.client));
    Ok(())
}

fn owns_slots(cx: &Cx<'_, '_>) -> bool {
    let owns = |map: &quorate_cluster::Map| (0..quorate_cluster::SLOTS).any(|slot| map.is_ours(slot));
    cx.data.published().cluster.as_ref().is_some_and(|routing| owns(&routing.map))
}

fn time(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let since = match cx.origin {
        // Within a script, time stands still.
        Origin::Script => Duration::from_millis(u64::try_from(cx.now.unix.0).unwrap_or(0)),
        _ => std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default(),
    };
    cx.strings(&[since.as_secs().to_string(), since.subsec_micros().to_string()])
}
