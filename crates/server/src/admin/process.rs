//! SHUTDOWN and TIME.

use std::time::Duration;

use quorate_commands::{Args, Arity, CommandError, Flags, Group, Origin, Outcome, Run, Spec, Special};

use crate::control::shutdown;
use crate::data::clients::client::Blocked;
use crate::data::request::call::Cx;
use crate::data::request::call::functions::Entry;
use crate::data::request::shutdown::Order;
use crate::os::log;

/// SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [SAFE] [FAILOVER] [ABORT]
pub static SHUTDOWN: Spec = Spec {
    name: "shutdown",
    group: Group::Server,
    arity: Arity::AtLeast(1),
    flags: Flags::ADMIN
        .and(Flags::NO_SCRIPT)
        .and(Flags::LOADING)
        .and(Flags::STALE)
        .and(Flags::NO_MULTI)
        .and(Flags::SENTINEL)
        .and(Flags::ALLOW_BUSY)
        .and(Flags::EXCLUSIVE),
    special: Special::Shutdown,
    since: "1.0.0",
    complexity: "O(N) when saving, where N is the total number of keys in all databases when saving data, otherwise O(1)",
    summary: "Stops the server, and saves the dataset first if configured.",
    run: Run::Server,
    ..Spec::BLANK
};

pub static TIME: Spec = Spec {
    name: "time",
    group: Group::Server,
    arity: Arity::Exactly(1),
    flags: Flags::LOADING.and(Flags::STALE).and(Flags::FAST).and(Flags::NO_EFFECT),
    tips: &["nondeterministic_output"],
    since: "2.6.0",
    summary: "Returns the server's clock: seconds, and microseconds of the second.",
    run: Run::Server,
    ..Spec::BLANK
};

pub(super) static RUNS: [Entry; 2] = [(&SHUTDOWN, &[("", shutdown)]), (&TIME, &[("", time)])];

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
    cx.session.blocked = Some(Blocked::OnAnswer { until: None });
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
    let mut reply = cx.reply();
    reply.array(2);
    reply.bulk(since.as_secs().to_string().as_bytes());
    reply.bulk(since.subsec_micros().to_string().as_bytes());
    Ok(())
}
