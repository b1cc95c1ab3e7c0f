//! Records slow commands for SLOWLOG and LATENCY.

use std::time::Duration;

use quorate_commands::{Args, Flags};

use crate::data::clients::client::{Blocked, Session};
use crate::data::request::call::Local;
use crate::data::state::Data;
use crate::data::stats::slowlog::{Entry, Sender};
use crate::data::table::Command;

/// Records a command if it was slow. `nanos` is its duration in nanoseconds.
#[inline]
pub fn note(data: &Data, session: &Session, local: &Local, command: &Command, args: Args<'_>, nanos: u64) {
    if nanos >= local.published.notable {
        note_slow(data, session, command, args, Duration::from_nanos(nanos));
    }
}

#[cold]
fn note_slow(data: &Data, session: &Session, command: &Command, args: Args<'_>, elapsed: Duration) {
    // A command that begins to wait is recorded when it has been served.
    if matches!(session.blocked, Some(Blocked::OnKeys { .. })) {
        return;
    }
    let sender = Sender { address: session.peer.remote(), name: session.name.clone() };
    if let Some(entry) = measure(data, command, args, elapsed, sender) {
        data.slow_log.add(&data.config.load(), entry);
    }
}

/// Records a request that had waited, if serving it was slow.
pub fn note_served(data: &Data, local: &Local, command: &Command, args: Args<'_>, nanos: u64, sender: &Sender) {
    if nanos >= local.published.notable
        && let Some(entry) = measure(data, command, args, Duration::from_nanos(nanos), sender.clone())
    {
        data.slow_log.add_served(&data.config.load(), entry);
    }
}

/// Records the latency of a command. Returns its entry if it belongs into the slow log.
fn measure(data: &Data, command: &Command, args: Args<'_>, elapsed: Duration, sender: Sender) -> Option<Entry> {
    let config = data.config.load();
    let event = if command.spec.flags.has(Flags::FAST) { "fast-command" } else { "command" };
    data.latency.note(&config, event, elapsed);
    Entry::of(&config, command, args, elapsed, sender)
}
