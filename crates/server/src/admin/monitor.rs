//! MONITOR: shows every command to clients, without its secrets.

use quorate_commands::Arity::Exactly;
use quorate_commands::Group::Server;
use quorate_commands::{Args, CommandError, Origin, Outcome};

use crate::admin::declaration::{Declaration, OPERATOR, command};
use crate::data::clients::client::Kind;
use crate::data::push::pubsub::Listener;
use crate::data::request::call::Cx;

pub(super) static COMMANDS: &[Declaration] = &[command(Server, "monitor", Exactly(1), OPERATOR, monitor)
    .about("1.0.0", "Shows the commands of all clients as the server runs them.")];

fn monitor(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    if cx.origin != Origin::Client {
        return Err(CommandError::text("ERR MONITOR isn't allowed for DENY BLOCKING client"));
    }
    if cx.session.kind == Kind::Normal {
        cx.session.kind = Kind::Monitor;
        cx.data.monitors.add(cx.data, Listener { client: cx.client.id, worker: cx.client.worker });
    }
    cx.ok()
}
