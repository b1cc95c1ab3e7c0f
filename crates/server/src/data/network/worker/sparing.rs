//! Lets a request wait while its reply has no room.
//!
//! The length of a reply is known only when its request has run. So a read runs with a low limit. If its reply reaches that, the read
//! waits, and runs again. Any other request waits only if its command has just given a long reply.
//!
//! Reads and scripts have a limit even while room is ample, because all threads may begin long replies at once. Beyond that one, they
//! reserve room.

use quorate_commands::{Args, Special};

use crate::data::clients::claim::{Account, Claim, FREE_BYTES, SMALL_BYTES, Side};
use crate::data::clients::client::Client;
use crate::data::memory::room::Need;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::request::dispatch::{self, Step};
use crate::data::request::reply_room;

/// The room that a client lacks.
#[derive(Clone, Copy)]
struct Shortage {
    need: Need,
    /// The unsent bytes that it may have without that.
    limit: usize,
}

impl Worker {
    /// Calls `run` for a request, unless the request must wait.
    #[cold]
    pub(super) fn run_sparingly(
        &mut self,
        client: &Client,
        words: &[&[u8]],
        run: impl FnOnce(&mut Worker) -> Step,
    ) -> Step {
        let shortage = self.shortage(client);
        let Thread { data, presence, .. } = &mut self.thread;
        let mut session = presence.session(client);
        // A request that runs needs no earlier wait, and a cut one begins another.
        data.memory.room.end_wait(&mut session.claim, Side::Replies);
        let (Some(Shortage { need, limit }), Ok(command)) = (shortage, dispatch::resolve(Args::new(words))) else {
            return run(self);
        };
        let is_queued = session.transaction.is_some() && !dispatch::runs_inside_multi(command);
        let is_fenced = session.write_right().is_some_and(|right| right.is_fenced());
        let shows_data = command.shows_data || command.spec.special == Special::Exec;
        if is_queued || is_fenced || !shows_data {
            return run(self);
        }
        let may_cut = reply_room::may_run_again(&session, command);
        // Earlier replies must not cause a cut, because the read may have no reply of its own yet.
        let must_wait =
            if may_cut { session.unsent_len() > limit / 2 } else { self.line.wordy_commands.contains(&command.index) };
        if must_wait {
            self.wait_for_room(client, need);
            return Step::Postponed;
        }
        if may_cut {
            session.claim.reply_limit = limit;
        }
        let len_before = session.out.len();
        let command_count = session.command_count;
        let step = run(self);
        let mut session = self.thread.presence.session(client);
        session.claim.reply_limit = usize::MAX;
        // A script has reached its own limit, and `postpone_cut` follows.
        if may_cut && std::mem::take(&mut session.claim.is_cut) {
            session.command_count = command_count;
            self.wait_for_room(client, need);
            return Step::Postponed;
        }
        if session.out.len() > len_before + limit {
            self.line.wordy_commands.push(command.index);
        }
        step
    }

    /// Lets a read or a script wait for more room. `command_count` is that from before it ran.
    #[cold]
    pub(super) fn postpone_cut(&mut self, client: &Client, command_count: u64) -> Step {
        let mut session = self.thread.presence.session(client);
        session.claim.is_cut = false;
        session.command_count = command_count;
        let wanted_bytes = session.claim.wanted_reply_bytes;
        let need = self.thread.data.memory.room.need_for_reservation(wanted_bytes);
        self.wait_for_room(client, need);
        Step::Postponed
    }

    /// `None` if the client may have any reply.
    fn shortage(&mut self, client: &Client) -> Option<Shortage> {
        let session = self.thread.presence.session(client);
        if !reply_room::may_wait(&self.thread.local.published, &session) {
            return None;
        }
        let Claim { wanted_reply_bytes, reserved_reply_bytes, .. } = session.claim;
        if reserved_reply_bytes > 0 || self.completes_reply(client) {
            return None;
        }
        let small = Need { account: Account::SmallReplies, bytes: 1 };
        let large = self.thread.data.memory.room.need_for_reservation(wanted_reply_bytes);
        for (need, limit) in [(small, FREE_BYTES), (large, SMALL_BYTES)] {
            if !self.has_room(client, need) {
                return Some(Shortage { need, limit });
            }
        }
        None
    }
}
