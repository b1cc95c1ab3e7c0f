//! EVENTLOG: the events that this server has recorded.

use quorate_commands::Arity::Exactly;
use quorate_commands::Group::Server;
use quorate_commands::{Args, Outcome};

use crate::admin::declaration::{Declaration, OPERATOR, command};
use crate::data::request::call::Cx;

pub(super) static COMMANDS: &[Declaration] = &[command(Server, "eventlog", Exactly(2), OPERATOR, event_log)
    .about("7.2.4", "Lists the recorded events with higher numbers, the oldest first.")
    .arguments("number=integer")
    .tips(&["nondeterministic_output"])];

fn event_log(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let records = cx.data.events.after(u64::try_from(args.int(1)?).unwrap_or(0));
    cx.strings(&Vec::from_iter(records.iter().map(ToString::to_string)))
}
