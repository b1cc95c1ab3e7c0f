//! All that a request keeps to itself until it is certain that its changes stay.

use quorate_commands::{Args, Flags, add_inverses};
use quorate_keyspace::{Db, KeyView, Slot, Undo};
use smallvec::SmallVec;

use crate::data::published::Published;
use crate::data::request::call::Local;
use crate::data::state::Data;
use crate::data::stats::Verdict;
use crate::data::table::Command;

/// Most calls whose statistics are held back. If a script with more calls runs again, some calls count twice.
const MOST_CALLS: usize = 4096;

#[derive(Default)]
pub struct HeldBack {
    /// The number of changes.
    pub change_count: u64,
    calls: SmallVec<Call, 8>,
    messages: Vec<Message>,
    /// For MONITOR.
    pub monitor_lines: Vec<Vec<u8>>,
}

/// A command that has run.
struct Call {
    command: &'static Command,
    /// Its duration.
    nanos: u64,
    verdict: Verdict,
}

struct Message {
    channel: Vec<u8>,
    payload: Vec<u8>,
    is_sharded: bool,
}

/// The state of a request with exclusive access that may still be taken back (`trial.rs`).
pub struct Trial {
    pub(super) undo: Option<Undo>,
    /// The slots that it has used. It waits for them too, so that each try gets further.
    pub(super) slots: Vec<Slot>,
    pub(super) obstacle: Option<Obstacle>,
    pub held_back: HeldBack,
    /// The length of the output at its start, in bytes.
    pub(super) output_before: usize,
    /// The database that was selected at its start.
    pub(super) db_before: Db,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    Locked,
    /// A command that can't be taken back, or that uses keys which it doesn't name.
    Unbounded,
    Elsewhere,
}

impl Trial {
    pub fn is_stopped(&self) -> bool {
        self.obstacle.is_some()
    }

    /// Lends the undo to the view of the next command on keys.
    pub fn lend_undo(
        &mut self,
        view: &mut KeyView<'_>,
        published: &Published,
        db: Db,
        command: &Command,
        args: Args<'_>,
    ) {
        view.resume_undo(self.undo.take().expect("each command returns it"));
        if command.spec.flags.has(Flags::WRITE) {
            add_inverses(view, db, command.spec, args, &published.settings.limits);
        }
    }

    pub fn take_undo_from(&mut self, view: &mut KeyView<'_>) {
        view.end_inverses();
        self.undo = view.take_undo();
    }
}

impl HeldBack {
    #[inline]
    pub fn count_call(&mut self, local: &Local, command: &'static Command, nanos: u64, verdict: Verdict) {
        self.calls.push(Call { command, nanos, verdict });
        if self.calls.len() >= MOST_CALLS {
            for Call { command, nanos, verdict } in self.calls.drain(..) {
                local.count_call(command, nanos, verdict);
            }
        }
    }

    /// Takes the message of PUBLISH or SPUBLISH, and returns the number of its receivers.
    pub fn publish(&mut self, data: &Data, args: Args<'_>, is_sharded: bool) -> usize {
        self.messages.push(Message { channel: args.at(1).to_vec(), payload: args.at(2).to_vec(), is_sharded });
        data.pubsub.receivers(args.at(1), is_sharded)
    }

    /// Lets the messages enter the log with the request's effects.
    #[inline]
    pub fn record_messages(&self, data: &Data, local: &mut Local) {
        for message in &self.messages {
            local.record_message(data, message.is_sharded, &message.channel, &message.payload);
        }
    }

    /// `waits` is the client's choice of CLIENT SYNC-REPLICATION.
    #[inline]
    pub fn reveal(&mut self, data: &Data, local: &mut Local, waits: Option<bool>) {
        local.stats.dirty.add(self.change_count as i64);
        self.change_count = 0;
        for Call { command, nanos, verdict } in self.calls.drain(..) {
            local.count_call(command, nanos, verdict);
        }
        for line in std::mem::take(&mut self.monitor_lines) {
            data.monitors.send(data, &line);
        }
        for Message { channel, payload, is_sharded } in std::mem::take(&mut self.messages) {
            data.pubsub.publish_as(data, local.message_source(data), is_sharded, &channel, &payload);
            local.publish_to_cluster(data, waits, is_sharded, &channel, &payload);
        }
    }
}
