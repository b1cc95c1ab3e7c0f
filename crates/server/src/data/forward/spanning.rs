//! Requests of a front that need several shards at once.

use std::sync::Arc;

use quorate_commands::{Args, CommandError};

use crate::data::clients::client::{Client, Session};
use crate::data::network::thread::Thread;
use crate::data::request::dispatch::{self, Step};
use crate::data::request::table::Command;
use crate::data::state::Data;

const SEVERAL_SHARDS: CommandError = CommandError::text(
    "ERR This request needs several shards, and was not done. Give its keys the same hash tag, as in {user1}:a and {user1}:b",
);

/// Whether [`on_request`] gets a request in a cluster wherever its keys are.
pub fn takes(_data: &Data, _session: &Session, _command: &Command) -> bool {
    false
}

/// Handles a request at the gateway. The client's earlier requests are answered, and its user may send this one.
pub fn on_request(thread: &mut Thread, client: &Arc<Client>, command: &'static Command, _args: Args<'_>) -> Step {
    let mut session = thread.presence.session(client);
    session.commands += 1;
    if command.spec.name == "exec" {
        session.watch = None;
    }
    dispatch::refuse(&mut thread.local, &mut session, Some(command), &SEVERAL_SHARDS);
    Step::Done
}
