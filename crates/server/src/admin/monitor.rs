//! MONITOR: shows every command to clients, without its secrets.

use quorate_commands::{Args, Arity, CommandError, Flags, Group, Origin, Outcome, Run, Spec};

use crate::data::clients::client::Kind;
use crate::data::push::pubsub::Listener;
use crate::data::request::call::Cx;
use crate::data::request::call::functions::Entry;

pub static MONITOR: Spec = Spec {
    name: "monitor",
    group: Group::Server,
    arity: Arity::Exactly(1),
    flags: Flags::ADMIN.and(Flags::NO_SCRIPT).and(Flags::LOADING).and(Flags::STALE),
    since: "1.0.0",
    summary: "Shows the commands of all clients as the server runs them.",
    run: Run::Server,
    ..Spec::BLANK
};

pub(super) static RUNS: [Entry; 1] = [(&MONITOR, &[("", monitor)])];

fn monitor(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    if cx.origin != Origin::Client {
        return Err(CommandError::text("ERR MONITOR isn't allowed for DENY BLOCKING client"));
    }
    if cx.session.kind == Kind::Normal {
        cx.session.kind = Kind::Monitor;
        cx.data.monitors.add(Listener { client: cx.client.id, worker: cx.client.worker });
    }
    cx.ok()
}
