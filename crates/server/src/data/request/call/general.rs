//! Runs any command in its context, with all checks that [`call_plain`](super::call_plain) leaves out.

use quorate_commands::{Args, Exec, Flags, Origin, Outcome, Spec, Special};
use quorate_keyspace::{Expired, Place, SlotSet};
use quorate_resp::FEW_WORDS;

use super::{Access, After, Began, Cx, End, Job, account, log_effects, log_notices, run_data, write_error};
use crate::data::push::tracking;
use crate::data::request::receipts::{self, Answered};
use crate::data::request::{blocked, route};
use crate::data::stats::Verdict;
use crate::data::stats::slot_load::{self, Load};
use crate::data::table::Runner;
use crate::data::txn::intents;
use crate::data::waiters;

/// `place` is that of the command's only key, if it is known.
#[inline(always)]
fn slots_to_lock(spec: &Spec, args: Args<'_>, place: Option<Place>) -> SlotSet {
    match place {
        Some(place) => SlotSet::One(place.slot),
        None if spec.flags.any(Flags::EXCLUSIVE.and(Flags::WALKS)) => SlotSet::None,
        None => SlotSet::of_keys(spec.keys_of(args)),
    }
}

impl Cx<'_, '_> {
    /// Runs one data command of a client, or blocks the client.
    #[inline]
    pub fn call_data(
        &mut self,
        run: fn(&mut Exec<'_, '_>, Args<'_>) -> Outcome,
        args: Args<'_>,
        raw: Option<&[u8]>,
        place: Option<Place>,
    ) -> End {
        let spec = self.command.spec;
        let db = self.session.db;
        // `place` was computed for the first argument, in the database that was selected at that time.
        let place = place.filter(|place| self.command.has_one_key_first && place.db == db);
        let slots = slots_to_lock(spec, args, place);
        let protocol = self.session.protocol;
        let job = Job { spec, run, args, db, protocol, origin: self.origin, output_limit: self.output_limit };
        let may_give_up = matches!(self.origin, Origin::Client | Origin::Replication);
        let gives_up = || may_give_up && self.data.scripts.is_busy();
        let Some(mut view) = self.access.view_unless(slots, self.scope, gives_up) else {
            return self.answer_busy();
        };
        if !self.local.published.fast_path {
            let held_slots = || view.held_slots();
            let published = &self.local.published;
            let is_postponed = intents::postpones(self.data, published, self.client, &mut self.session, held_slots)
                || intents::postpones_scan(self.data, published, self.client, &mut self.session, spec, self.origin);
            if is_postponed {
                self.local.after_command = After::Again;
                return End::Failed;
            }
            if let Some(error) = route::absent_here(self.local, &view, self.origin, self.command, &self.session, args) {
                write_error(self.out, self.out.len(), &error, &self.local.stats);
                return End::Failed;
            }
        }
        if let Some(place) = place {
            view.set_known_hash(args.at(1), place);
        } else if args.len() > FEW_WORDS && !spec.flags.has(Flags::WALKS) {
            // `ahead.rs` has done this for shorter requests.
            view.prefetch(db, spec.keys_of(args));
        }
        let start = self.out.len();
        let end = run_data(&mut view, self.local, &job, self.out);
        if self.session.tracking.is_some() {
            tracking::remember(&mut view, self.client, &self.session, self.command, args);
        }
        match self.session.recorder() {
            Some(recorder) if !matches!(end, End::Blocks(_)) => {
                let answered = Answered { db, args, raw, reply: &self.out[start..] };
                receipts::log_command(self.data, &mut view, self.local, recorder, &answered);
            }
            _ => log_effects(self.data, &mut view, self.local, db, args, raw),
        }
        if !self.local.published.fast_path && self.local.effects.dirty() > 0 {
            self.data.own_expiries.note(&self.local.published, &view, self.origin, db, spec.keys_of(args));
        }
        if let End::Blocks(block) = &end {
            waiters::begin(self.data, self.client, &mut self.session, self.command, args, block, &mut view);
        }
        let later = blocked::serve(self.data, self.local, &mut view);
        let overdue = if spec.keys.is_empty() { view.take_overdue() } else { Vec::new() };
        drop(view);
        for expired in overdue {
            self.settle(&expired);
        }
        if !later.is_empty() {
            blocked::serve_later(self.data, self.local, self.access.reborrow(), self.scope, later);
        }
        end
    }

    /// Removes an expired key that a scan has met, if it is still there.
    #[cold]
    fn settle(&mut self, expired: &Expired) {
        let slots = SlotSet::of_keys(std::iter::once(&*expired.key));
        let Some(mut view) = self.access.view_unless(slots, self.scope, || self.data.scripts.is_busy()) else {
            return;
        };
        view.settle(expired.db, &expired.key);
        if view.has_notices() {
            log_notices(self.data, &mut view, self.local);
        }
    }

    /// Answers a command whose slot is held by a busy script.
    #[cold]
    fn answer_busy(&mut self) -> End {
        if self.origin == Origin::Replication {
            self.local.after_command = After::Again;
            return End::Failed;
        }
        let start = self.out.len();
        write_error(self.out, start, &self.data.scripts.busy_error(), &self.local.stats);
        End::Failed
    }

    /// Runs the command, of whatever kind, and updates the statistics.
    pub fn call(&mut self, args: Args<'_>, raw: Option<&[u8]>) {
        let place = None;
        self.call_at(args, raw, place);
    }

    /// As [`Cx::call`]. `place` is the place of the first argument, if it is known already.
    #[inline]
    pub fn call_at(&mut self, args: Args<'_>, raw: Option<&[u8]>, place: Option<Place>) {
        // If two requests came together, the end of the first is the start of the second.
        let started_at = self.local.last_command_ended_at.take().unwrap_or_else(|| self.local.ticker.now());
        let append_count = self.local.appender.append_count;
        let start = self.out.len();
        self.session.durability.shows_data |= self.command.shows_data;
        let verdict = match self.command.runner {
            Runner::Data(run) => match self.call_data(run, args, raw, place) {
                End::Failed if self.local.after_command == After::Again => Verdict::Again,
                End::Failed => Verdict::Failed,
                End::Replied | End::Blocks(_) => Verdict::Done,
            },
            Runner::Server => self.call_server(args, raw),
            Runner::Container => unreachable!("a container is resolved to its subcommand before it is called"),
        };
        if verdict == Verdict::Again {
            return;
        }
        let began = Began { command: self.command, args, origin: self.origin, started_at, append_count };
        let nanos = account(self.data, &mut self.session, self.local, began, verdict);
        // The commands of a transaction have counted one by one.
        if self.local.published.measures_load && self.command.spec.special != Special::Exec {
            let bytes_in = match raw {
                Some(raw) => raw.len() as u64,
                None => slot_load::request_bytes(args) as u64,
            };
            let bytes_out = self.out.len().saturating_sub(start) as u64;
            self.local.published.note_load(self.command.spec, args, Load { nanos, bytes_in, bytes_out });
        }
    }

    /// Records that a tracking client is about to read these keys. The command of the server locks them itself.
    #[cold]
    fn remember_before(&mut self, args: Args<'_>) {
        if self.command.spec.keys.is_empty() {
            return;
        }
        let slots = SlotSet::of_keys(self.command.spec.keys_of(args));
        let mut view = self.access.view(slots, self.scope);
        tracking::remember(&mut view, self.client, &self.session, self.command, args);
    }

    fn call_server(&mut self, args: Args<'_>, raw: Option<&[u8]>) -> Verdict {
        let start = self.out.len();
        self.local.effects.clear();
        let db = self.session.db;
        if self.session.tracking.is_some() && self.origin == Origin::Client {
            self.remember_before(args);
        }
        self.session.durability.has_session_changed |= self.command.changes_session;
        let outcome = self.run_function(args);
        let verdict = match outcome {
            Ok(()) => match self.local.after_command {
                After::Nothing => Verdict::Done,
                After::Failed => {
                    self.local.after_command = After::Nothing;
                    Verdict::Failed
                }
                // The caller resets it.
                After::Again => return Verdict::Again,
            },
            Err(error) => {
                write_error(self.out, start, &error, &self.local.stats);
                Verdict::Failed
            }
        };
        if matches!(self.access, Access::Exclusive(_)) {
            // The statistics must follow the settings that the command has just published.
            self.local.adopt(self.data.published());
        }
        if self.origin == Origin::Client {
            let mut view = self.access.view(SlotSet::None, self.scope);
            match self.session.recorder() {
                Some(recorder) => {
                    let answered = Answered { db, args, raw, reply: &self.out[start..] };
                    receipts::log_command(self.data, &mut view, self.local, recorder, &answered);
                }
                None => log_effects(self.data, &mut view, self.local, db, args, raw),
            }
        }
        // A replica has blocked readers, too.
        if !self.local.ready_keys.is_empty() && matches!(self.origin, Origin::Client | Origin::Replication) {
            blocked::serve_noted(self.data, self.local, self.access.reborrow(), self.scope);
        }
        verdict
    }
}
