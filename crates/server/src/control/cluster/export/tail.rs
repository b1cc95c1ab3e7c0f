//! Selects the requests in the log that the target of a migration needs, while the slots are being copied.
//!
//! A key is *in step* at a point of the log if the target holds the value that we held there. Requests on keys in step
//! are forwarded. Requests on other keys are not, because the copy that follows contains their effect. A request on
//! keys of both kinds, or of several slots, is not forwarded either. The keys in step that it writes are then *behind*, and are
//! copied again with their current values. So no old value has to be kept for the copy, and the target has everything that a forwarded
//! request depends on.
//!
//! A large value is copied in pieces, each at its own point of the log. Between them, `copy`, `list` and `stream` follow
//! the usual requests on it. Any other request spoils the copy, which starts again. If that happens often, writes to
//! its slot wait.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_cluster::Slots;
use quorate_commands::split::{Shards, Split};
use quorate_commands::{Args, Spec, Special};
use quorate_keyspace::{Db, Slot, place_in_walk};
use quorate_replog::{Position, ReplicationLog};
use quorate_resp::{Request, Requests};
use quorate_stdx::Offset;
use quorate_values::list::End;

use super::copy::{Forward, Partial};
use super::database::Selection;
use super::list;
use crate::data::request::{dispatch, route};

/// Bytes of the log to read at a time.
const STRETCH: usize = 256 << 10;
/// If copies in pieces are spoiled more often than this, writes have to wait for them.
const MOST_SPOILED: u32 = 2;

/// A key with its database.
type Key<'a> = (Db, &'a [u8]);

/// The copies in pieces that were spoiled since no key was last behind.
#[derive(Clone, Copy)]
struct Spoiled {
    count: u32,
    last_slot: Slot,
}

/// The export's reader of the log.
pub(super) struct Tail {
    pub(super) position: Arc<Position>,
    /// The incomplete request at the end of the last read.
    rest: Vec<u8>,
}

impl Tail {
    pub(super) fn new(position: Arc<Position>) -> Tail {
        Tail { position, rest: Vec::new() }
    }

    /// Reads the log up to `end`, and appends the requests that the target has to run.
    pub(super) fn follow(
        &mut self,
        log: &ReplicationLog,
        end: Offset,
        progress: &mut Progress,
        out: &mut Vec<u8>,
    ) -> Result<(), Unmovable> {
        while self.position.get() < end {
            let wanted = ((end.0 - self.position.get().0) as usize).min(STRETCH);
            let stretch = log.stretch(&self.position, wanted);
            if stretch.is_empty() {
                return Err(Unmovable("The replication log was discarded during the migration".to_owned()));
            }
            let bytes = &mut self.rest;
            for slice in stretch.slices() {
                bytes.extend_from_slice(slice);
            }
            self.position.set(self.position.get().advance(stretch.len()));
            let mut requests = Requests::new(bytes);
            while let Some(Request { words, bytes }) = requests.read() {
                progress.follow(&words, bytes, out)?;
            }
            bytes.drain(..bytes.len() - requests.rest().len());
        }
        Ok(())
    }
}

/// Progress of the copy.
pub(super) struct Progress {
    slots: Slots,
    /// The slot that is being copied. All lower slots are copied; beyond the last slot, all are.
    slot: u32,
    /// The database that is being copied in that slot. All lower ones are copied.
    db: Db,
    /// Position in that database: keys with a lower place in the walk are copied.
    cursor: u64,
    /// The database of the log's next request.
    log_db: Db,
    pub(super) selection: Selection,
    /// Keys to copy although the walk has passed them.
    pub(super) behind: BTreeSet<(Db, Box<[u8]>)>,
    /// The large value that is being copied in pieces.
    pub(super) partial: Option<Partial>,
    spoiled: Option<Spoiled>,
    /// The requests to forward from a transaction that is not complete yet.
    group: Option<Vec<u8>>,
    grouped: usize,
}

/// The log holds a request that ends the migration, for this reason.
#[derive(Debug)]
pub(super) struct Unmovable(pub(super) String);

impl Progress {
    pub(super) fn new(slots: Slots, selection: Selection) -> Progress {
        Progress {
            slot: first_from(&slots, 0),
            slots,
            db: Db(0),
            cursor: 0,
            log_db: Db(0),
            selection,
            behind: BTreeSet::new(),
            partial: None,
            spoiled: None,
            group: None,
            grouped: 0,
        }
    }

    /// The next slot and database to copy, and the cursor there; None if all slots are copied.
    pub(super) fn next(&self) -> Option<(Slot, Db, u64)> {
        Slot::new(self.slot as usize).map(|slot| (slot, self.db, self.cursor))
    }

    /// Records that the database is copied up to `cursor`, or completely if that is 0. `next_db` is the next one in which
    /// the slot has keys at this point of the log.
    pub(super) fn advance(&mut self, cursor: u64, next_db: Option<Db>) {
        self.cursor = cursor;
        if cursor == 0 {
            self.db = next_db.unwrap_or(Db(0));
            self.slot = first_from(&self.slots, self.slot + u32::from(next_db.is_none()));
        }
    }

    /// Whether every key is in step.
    pub(super) fn is_complete(&self) -> bool {
        self.next().is_none() && self.behind.is_empty() && self.partial.is_none()
    }

    fn is_in_step(&self, slot: Slot, db: Db, key: &[u8]) -> bool {
        let is_passed = (slot.index() as u32, db, place_in_walk(key)) < (self.slot, self.db, self.cursor);
        let is_ours = self.slots.has(slot.index() as u16);
        is_ours && is_passed && (self.behind.is_empty() || !self.behind.contains(&(db, key.into())))
    }

    /// Discards a copy in pieces. The key will be copied again from the beginning.
    pub(super) fn spoil(&mut self) {
        if let Some(partial) = self.partial.take() {
            let earlier = self.spoiled.map_or(0, |spoiled| spoiled.count);
            self.spoiled = Some(Spoiled { count: earlier + 1, last_slot: Slot::of(&partial.key) });
            self.behind.insert((partial.db, partial.key));
        }
    }

    /// The slot whose writes have to wait, or a value in it is never copied.
    pub(super) fn contended(&mut self) -> Option<Slot> {
        if self.behind.is_empty() && self.partial.is_none() {
            self.spoiled = None;
        }
        let spoiled = self.spoiled?;
        (spoiled.count > MOST_SPOILED).then_some(spoiled.last_slot)
    }

    /// Reads one request of the log, and appends it to `out` if the target has to run it.
    pub(super) fn follow(&mut self, words: &[&[u8]], raw: &[u8], out: &mut Vec<u8>) -> Result<(), Unmovable> {
        let args = Args::new(words);
        let Ok(command) = dispatch::resolve(args) else { return Ok(()) };
        match command.spec.special {
            Special::Multi => self.group = Some(Vec::new()),
            Special::Exec => self.end_group(out),
            Special::Select => self.log_db = args.get(1).and_then(database).unwrap_or(self.log_db),
            _ if matches!(command.spec.split, Split::Shards(Shards::Flush | Shards::FlushAll | Shards::Swap)) => {
                return Err(Unmovable(format!("{} was run during the migration", command.spec.name.to_uppercase())));
            }
            _ => {
                let keys = self.keys_of(command.spec, args);
                let forward = self.choose(command.spec, args, &keys, &written_keys(command.spec, args, &keys));
                let request = match &forward {
                    Forward::No => return Ok(()),
                    Forward::Verbatim => raw,
                    Forward::Instead(request) => request,
                };
                self.grouped += usize::from(self.group.is_some());
                self.selection.write(self.log_db, request, self.group.as_mut().unwrap_or(out))?;
            }
        }
        Ok(())
    }

    /// The keys of a request, each with its database.
    fn keys_of<'a>(&self, spec: &Spec, args: Args<'a>) -> Vec<Key<'a>> {
        match route::named_destination(spec, args).and_then(|(db, key)| Some((database(db)?, key))) {
            Some(destination) => vec![(self.log_db, args.at(1)), destination],
            None => spec.keys_of(args).map(|key| (self.log_db, key)).collect(),
        }
    }

    /// Forwards the selected requests of a transaction, in a MULTI of their own if there are several.
    fn end_group(&mut self, out: &mut Vec<u8>) {
        let group = self.group.take().unwrap_or_default();
        match std::mem::take(&mut self.grouped) {
            0 | 1 => out.extend_from_slice(&group),
            _ => {
                out.extend_from_slice(b"*1\r\n$5\r\nMULTI\r\n");
                out.extend_from_slice(&group);
                out.extend_from_slice(b"*1\r\n$4\r\nEXEC\r\n");
            }
        }
    }

    /// Decides what the target gets for a request. Keys in step whose change it doesn't get are behind afterwards.
    fn choose(&mut self, spec: &Spec, args: Args<'_>, keys: &[Key<'_>], written: &[Key<'_>]) -> Forward {
        let is_ours = |slot: &Slot| self.slots.has(slot.index() as u16);
        // Only a derivation has keys of two slots.
        let slots = || keys.iter().map(|(_, key)| Slot::of(key));
        let Some(slot) = slots().find(is_ours) else { return Forward::No };
        if let Some(forward) = list::moved_between(spec.name, args).and_then(|ends| self.split_move(slot, args, ends)) {
            return forward;
        }
        if let Some(partial) = self.partial.as_mut().filter(|partial| written.contains(&(partial.db, &*partial.key))) {
            match if keys.len() == 1 { partial.follow(spec, args) } else { None } {
                Some(forward) => return forward,
                None => self.spoil(),
            }
        }
        let reads_partial = self.partial.as_ref().is_some_and(|partial| keys.contains(&(partial.db, &*partial.key)));
        let in_step = Vec::from_iter(keys.iter().filter(|(db, key)| self.is_in_step(Slot::of(key), *db, key)));
        let has_one_slot = slots().all(|other| other == slot);
        // The target may lack the second database of a request, and only a SELECT is checked for that.
        let has_one_db = keys.iter().all(|(db, _)| *db == self.log_db);
        if in_step.len() == keys.len() && has_one_slot && has_one_db && !reads_partial {
            return Forward::Verbatim;
        }
        let changed = written.iter().filter(|(db, key)| self.is_in_step(Slot::of(key), *db, key));
        let changed = Vec::from_iter(changed.map(|(db, key)| (*db, Box::from(*key))));
        self.behind.extend(changed);
        Forward::No
    }

    /// Follows the move of an element between two lists of which one is not in step. The workers of a queue do that all
    /// the time, so it must not cost a new copy of the queue. `None` if the general rules apply.
    fn split_move(&mut self, slot: Slot, args: Args<'_>, (from, to): (End, End)) -> Option<Forward> {
        let db = self.log_db;
        let source = args.at(1);
        let destination = args.at(2);
        let [has_source, has_destination] = [source, destination].map(|key| self.is_in_step(slot, db, key));
        let mut partial = self.partial.as_mut().filter(|partial| partial.db == db);
        if let Some(copy) = partial.as_mut().and_then(|partial| partial.list(source)) {
            if has_destination {
                self.behind.insert((db, Box::from(destination)));
            }
            return Some(copy.pop(source, from, 1));
        }
        let pop = || if has_source { list::pop_request(source, from) } else { Forward::No };
        match partial.and_then(|partial| partial.list(destination)) {
            Some(copy) if to == End::Back => Some(copy.push(to, 1, pop())),
            Some(copy) => has_source.then(|| copy.push(to, 1, Forward::Verbatim)),
            None => (has_source && !has_destination).then(pop),
        }
    }
}

/// Those of a request's keys that it may change.
fn written_keys<'a>(spec: &Spec, args: Args<'_>, keys: &[Key<'a>]) -> Vec<Key<'a>> {
    let mut written = keys.to_vec();
    if let Some(derivation) = spec.derivation(args)
        && !derivation.removes_input
    {
        written.retain(|(_, key)| *key == args.at(derivation.destination));
    }
    written
}

/// The first of `slots` from this one on; beyond the last slot if there is none.
fn first_from(slots: &Slots, from: u32) -> u32 {
    let end = u32::from(quorate_cluster::SLOTS);
    (from..end).find(|slot| slots.has(*slot as u16)).unwrap_or(end)
}

fn database(text: &[u8]) -> Option<Db> {
    std::str::from_utf8(text).ok()?.parse().ok().map(Db)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn follow(progress: &mut Progress, request: &str) -> String {
        let words: Vec<&[u8]> = request.split(' ').map(str::as_bytes).collect();
        let mut out = Vec::new();
        progress.follow(&words, request.as_bytes(), &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    /// A slot whose copy is halfway, a key that is copied and one that isn't. All keys share a hash tag, so they share
    /// the slot.
    fn halfway() -> (Progress, String, String) {
        let slot = Slot::of(b"{t}");
        let mut progress = Progress::new(std::iter::once(slot.index() as u16).collect(), Selection::new(true));
        let mut keys: Vec<String> = (0..10).map(|number| format!("{{t}}{number}")).collect();
        keys.sort_by_key(|key| place_in_walk(key.as_bytes()));
        progress.advance(place_in_walk(keys[5].as_bytes()), None);
        (progress, keys.swap_remove(0), keys.swap_remove(8))
    }

    #[test]
    fn what_is_done_to_a_key_is_passed_on_once_it_has_been_copied() {
        let (mut progress, copied, later) = halfway();
        let request = format!("INCR {copied}");
        assert_eq!(follow(&mut progress, &request), request);
        assert_eq!(follow(&mut progress, &format!("INCR {later}")), "");
        assert_eq!(follow(&mut progress, "SET elsewhere 1"), "");
        progress.advance(0, None);
        let request = format!("INCR {later}");
        assert_eq!(follow(&mut progress, &request), request);
        assert!(progress.is_complete());
    }

    #[test]
    fn a_request_on_keys_of_both_kinds_leaves_all_of_them_to_be_copied() {
        let (mut progress, copied, later) = halfway();
        assert_eq!(follow(&mut progress, &format!("RENAME {later} {copied}")), "");
        assert!(progress.behind.contains(&(Db(0), copied.as_bytes().into())));
        assert_eq!(
            follow(&mut progress, &format!("SET {copied} 1")),
            "",
            "it is behind until it has been copied again"
        );
        progress.behind.clear();
        let request = format!("SET {copied} 1");
        assert_eq!(follow(&mut progress, &request), request);
    }

    #[test]
    fn a_rename_between_slots_leaves_its_key_of_the_moving_slot_to_be_copied() {
        for request in ["RENAME {t}1 b", "RENAME b {t}1"] {
            let (mut progress, ..) = halfway();
            progress.advance(0, None);
            assert_eq!(follow(&mut progress, request), "");
            assert_eq!(Vec::from_iter(&progress.behind), [&(Db(0), b"{t}1"[..].into())]);
        }
    }

    #[test]
    fn a_key_that_a_command_between_slots_only_reads_is_not_copied_again() {
        let (mut progress, ..) = halfway();
        progress.advance(0, None);
        assert_eq!(follow(&mut progress, "COPY {t}1 b"), "");
        assert_eq!(follow(&mut progress, "SUNIONSTORE {t}2 {t}1 b"), "");
        assert_eq!(Vec::from_iter(&progress.behind), [&(Db(0), b"{t}2"[..].into())]);
    }

    #[test]
    fn of_a_transaction_what_is_passed_on_stays_together() {
        let (mut progress, copied, later) = halfway();
        follow(&mut progress, "MULTI");
        assert_eq!(follow(&mut progress, &format!("INCR {copied}")), "");
        follow(&mut progress, &format!("INCR {later}"));
        assert_eq!(follow(&mut progress, "EXEC"), format!("INCR {copied}"));
        follow(&mut progress, "MULTI");
        follow(&mut progress, &format!("INCR {copied}"));
        follow(&mut progress, &format!("DECR {copied}"));
        let whole = follow(&mut progress, "EXEC");
        assert!(whole.starts_with("*1\r\n$5\r\nMULTI") && whole.ends_with("EXEC\r\n"), "{whole}");
    }

    #[test]
    fn a_key_of_the_same_name_in_a_later_database_is_not_copied_yet() {
        let (mut progress, copied, _) = halfway();
        let request = format!("INCR {copied}");
        follow(&mut progress, "SELECT 2");
        assert_eq!(follow(&mut progress, &request), "");
        progress.advance(0, Some(Db(3)));
        assert_eq!(follow(&mut progress, &request), format!("*2\r\n$6\r\nSELECT\r\n$1\r\n2\r\n{request}"));
        assert_eq!(follow(&mut progress, &format!("MOVE {copied} 3")), "");
        assert_eq!(Vec::from_iter(&progress.behind), [&(Db(2), copied.as_bytes().into())]);
    }

    #[test]
    fn what_replaces_everything_ends_it() {
        let (mut progress, ..) = halfway();
        assert!(progress.follow(&[b"FLUSHALL"], b"", &mut Vec::new()).is_err());
    }
}
