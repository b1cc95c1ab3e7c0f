//! A second thread that runs the requests on half of the slots, while the first one reads the file and runs all others.
//!
//! Requests on different slots commute, so only each slot needs its order. Any request that is not confined to one slot waits until
//! this thread has finished. That wait would cost more than it gains if it came often, so the thread begins only after a run of
//! confined requests.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::Scope;

use quorate_commands::{Args, Flags};
use quorate_formats::aof::{Item, Reader};
use quorate_keyspace::{Db, Member, Slot, SlotSet};

use super::Trouble;
use super::runner::Runner;
use crate::data::request::ahead::{Ahead, GROUP_REQUESTS, Words};
use crate::data::request::dispatch;
use crate::data::table::{self, Command};
use crate::persist::Storage;
use crate::persist::load::Place;

/// Confined requests in a row after which the thread begins.
const LEAST_RUN: u64 = 1024;
/// A batch is sent when it has this many bytes. A longer request is not worth its copy.
const BATCH_BYTES: usize = 64 << 10;
/// Most batches that are sent and not finished.
const MOST_BATCHES: usize = 8;

/// Requests in wire form, which run in one database.
struct Batch {
    db: Db,
    requests: Vec<u8>,
}

/// The first thread's end of the connection. The second thread ends when it is dropped.
pub(super) struct Second {
    batches: Sender<Batch>,
    outcomes: Receiver<Result<(), Trouble>>,
    unsent: Batch,
    unfinished_count: usize,
    run_length: u64,
}

/// The only slot that a request reads or changes, if it is short enough for a batch.
pub(super) fn confining_slot(command: &Command, args: Args<'_>, request: &[u8]) -> Option<Slot> {
    let spec = command.spec;
    let is_data = matches!(command.runner, table::Runner::Data(_));
    let reaches_further = spec.flags.any(Flags::EXCLUSIVE.and(Flags::WALKS)) || spec.reaches.is_some();
    if !is_data || reaches_further || request.len() > BATCH_BYTES {
        return None;
    }
    match SlotSet::of_keys(spec.keys_of(args)) {
        SlotSet::One(slot) => Some(slot),
        _ => None,
    }
}

impl Second {
    pub(super) fn start<'s>(scope: &'s Scope<'s, '_>, storage: &'s Arc<Storage>) -> io::Result<Second> {
        let (batches, received) = channel();
        let (report, outcomes) = channel();
        let run = move || serve(storage, &received, &report);
        std::thread::Builder::new().name("aof-replay".to_owned()).spawn_scoped(scope, run)?;
        let unsent = Batch { db: Db(0), requests: Vec::new() };
        Ok(Second { batches, outcomes, unsent, unfinished_count: 0, run_length: 0 })
    }

    /// Whether the thread runs the requests on this slot now.
    pub(super) fn has(&self, slot: Slot) -> bool {
        self.run_length >= LEAST_RUN && slot.index() % 2 == 1
    }

    /// Takes a request that is confined to `slot`, or returns false. `member` is the caller's, and is active.
    pub(super) fn offer(&mut self, member: &mut Member, db: Db, slot: Slot, request: &[u8]) -> Result<bool, Trouble> {
        self.run_length += 1;
        if !self.has(slot) {
            return Ok(false);
        }
        self.unsent.db = db;
        self.unsent.requests.extend_from_slice(request);
        if self.unsent.requests.len() >= BATCH_BYTES {
            self.send();
            self.await_batches(member, MOST_BATCHES - 1)?;
        }
        Ok(true)
    }

    /// Waits until all taken requests have run. `member` is the caller's, and is active.
    pub(super) fn finish(&mut self, member: &mut Member) -> Result<(), Trouble> {
        self.run_length = 0;
        if !self.unsent.requests.is_empty() {
            self.send();
        }
        self.await_batches(member, 0)
    }

    fn send(&mut self) {
        let requests = std::mem::take(&mut self.unsent.requests);
        // A thread that has ended has reported its trouble.
        let _ = self.batches.send(Batch { db: self.unsent.db, requests });
        self.unfinished_count += 1;
    }

    fn await_batches(&mut self, member: &mut Member, most_unfinished: usize) -> Result<(), Trouble> {
        while self.unfinished_count > most_unfinished {
            // The second thread waits behind a third one that wants exclusive access.
            member.leave();
            let outcome = self.outcomes.recv().unwrap_or(Err(Trouble::Stopping));
            member.enter();
            self.unfinished_count -= 1;
            outcome?;
        }
        Ok(())
    }
}

fn serve(storage: &Arc<Storage>, batches: &Receiver<Batch>, outcomes: &Sender<Result<(), Trouble>>) {
    let mut runner = match Runner::new(storage) {
        Ok(runner) => runner,
        Err(error) => return drop(outcomes.send(Err(Trouble::Io(error)))),
    };
    let mut member = storage.space.join();
    for batch in batches {
        runner.now = storage.now();
        member.enter();
        let outcome = run_batch(&mut runner, &mut member, &batch);
        member.leave();
        // The first thread may have given up.
        let _ = outcomes.send(outcome);
    }
}

fn run_batch(runner: &mut Runner<'_>, member: &mut Member, Batch { db, requests }: &Batch) -> Result<(), Trouble> {
    runner.restart_in(*db);
    let mut ahead = Ahead::default();
    let mut reader = Reader::new(requests.as_slice(), 0);
    for count in 0usize.. {
        if count.is_multiple_of(GROUP_REQUESTS) {
            ahead.clear();
            ahead.find(*db, reader.input(), 0, |place| member.prefetch_slot(place));
            member.prefetch_keys(ahead.places());
        }
        let item = reader.next().expect("the first thread has read the same requests");
        let Some(Item::Request(request)) = item else { break };
        let words: Words<'_> = request.words().collect();
        let command = dispatch::resolve(Args::new(&words)).expect("the first thread has found the command");
        runner.run(&mut Place::Member(member), command, &words)?;
    }
    Ok(())
}
