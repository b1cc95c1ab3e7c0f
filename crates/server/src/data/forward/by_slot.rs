//! Rewrites the effects of a command on several slots, so that each logged command names only one of them.
//!
//! Journals, slot migrations and replicas of Redis rely on that. The exception is a derivation, such as RENAME or SUNIONSTORE, whose
//! result may have any size. It stays a command if all readers of the log can follow it.

use std::sync::atomic::Ordering;

use quorate_commands::{Args, CommonDump, Effects, Indices, Keys, Spec, Special, Split, TABLE};
use quorate_keyspace::{Db, KeyView, Slot};
use quorate_resp::{Request, Requests};
use quorate_values::ValueRef;
use quorate_values::list::End;

use crate::data::published::LoggedDerivations;
use crate::data::request::call::{Job, Local};

/// A result is large if the effects of its request would exceed this many bytes with it.
const LARGE_EFFECTS_BYTES: usize = 256 << 10;
/// A result of at most this many bytes is never large, because a command costs a journal a batch of its own.
const SMALL_RESULT_BYTES: usize = 4 << 10;
/// A collection with more elements is large. It would take long to add up their sizes.
const MOST_MEASURED_ELEMENTS: usize = 16 << 10;

/// Call it right after the command, under its locks.
#[cold]
pub fn rewrite(view: &KeyView<'_>, local: &mut Local, job: &Job<'_>) {
    let Job { spec, db, args, .. } = *job;
    if !needs_rewrite(&local.effects, spec, args) || stays_a_command(view, local, job) {
        return;
    }
    let effects = &mut local.effects;
    let dirty = effects.dirty();
    effects.clear();
    effects.changed(dirty as usize);
    let takes_pairs = matches!(spec.keys, [(Keys::Span { step: 2, .. }, _)]);
    match spec.split {
        Split::Sum => {
            for key in args.from(1) {
                effects.record(db, &[spec.name.as_bytes(), key]);
            }
        }
        _ if takes_pairs => {
            for pair in args.from(1).chunks(2) {
                effects.record(db, &[b"SET", pair[0], pair[1]]);
            }
        }
        Split::Member => {
            effects.record(db, &[b"SREM", args.at(1), args.at(3)]);
            effects.record(db, &[b"SADD", args.at(2), args.at(3)]);
        }
        Split::Element => record_move(view, effects, db, args),
        _ => {
            let mut written = Indices::new();
            for (keys, _) in spec.keys.iter().filter(|(_, access)| access.writes()) {
                keys.find(args, &mut written);
            }
            for index in written {
                record_whole(view, effects, destination_db(job), args.at(index));
            }
        }
    }
}

fn stays_a_command(view: &KeyView<'_>, local: &Local, job: &Job<'_>) -> bool {
    let Some(has_had_outsider) = &local.has_had_outsider else { return false };
    let Some(derivation) = job.spec.derivation(job.args) else { return false };
    // Outside of a cluster, Redis itself logs such commands.
    let has_strict_replica = local.published.cluster.is_some() && has_had_outsider.load(Ordering::Relaxed);
    if has_strict_replica || !local.effects.is_verbatim() {
        return false;
    }
    match local.published.logged_derivations {
        LoggedDerivations::All => true,
        LoggedDerivations::None => false,
        LoggedDerivations::Large => {
            let room = LARGE_EFFECTS_BYTES.saturating_sub(local.total_effects.recorded_bytes());
            let result = view.peek_raw(destination_db(job), job.args.at(derivation.destination));
            result.is_some_and(|entry| exceeds(entry.value(), room.max(SMALL_RESULT_BYTES)))
        }
    }
}

fn exceeds(value: ValueRef<'_>, bytes: usize) -> bool {
    match value {
        ValueRef::Str(text) => text.text_len() > bytes,
        _ => value.elements() > MOST_MEASURED_ELEMENTS || value.heap_bytes() > bytes,
    }
}

/// The database of the keys that a command has written.
fn destination_db(job: &Job<'_>) -> Db {
    let Job { spec, db, args, .. } = *job;
    if spec.special != Special::Copy {
        return db;
    }
    let option_at = (3..args.len()).rfind(|at| args.is(*at, "DB"));
    let named_db = option_at.and_then(|at| args.int(at + 1).ok());
    named_db.map_or(db, |number| Db(number as u16))
}

fn needs_rewrite(effects: &Effects, spec: &Spec, args: Args<'_>) -> bool {
    if effects.is_verbatim() {
        return names_several_slots(spec, args) || spec.reaches.is_some_and(|reaches| reaches(args));
    }
    effects.recorded().len() > 0
        && names_several_slots(spec, args)
        && effects.recorded().any(|(_, request)| is_on_several_slots(request))
}

fn names_several_slots(spec: &Spec, args: Args<'_>) -> bool {
    let mut keys = spec.keys_of(args).peekable();
    let Some(first_key) = keys.next() else { return false };
    if keys.peek().is_none() {
        return false; // A single key needs no hash.
    }
    let first_slot = Slot::of(first_key);
    keys.any(|key| Slot::of(key) != first_slot)
}

fn is_on_several_slots(request: &[u8]) -> bool {
    let mut requests = Requests::new(request);
    let Some(Request { words, .. }) = requests.read() else { return false };
    let spec = TABLE.iter().find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(words[0]));
    spec.is_some_and(|spec| names_several_slots(spec, Args::new(&words)))
}

/// Records the move of an element between two lists as a pop and a push.
fn record_move(view: &KeyView<'_>, effects: &mut Effects, db: Db, args: Args<'_>) {
    // RPOPLPUSH and BRPOPLPUSH don't name the ends.
    let names_ends = args.len() > 4;
    let from_left = names_ends && args.is(3, "LEFT");
    let to_left = !names_ends || args.is(4, "LEFT");
    let Some(ValueRef::List(list)) = view.peek_raw(db, args.at(2)).map(|entry| entry.value()) else { return };
    let Some(element) = list.peek(if to_left { End::Front } else { End::Back }) else { return };
    let pop = if from_left { b"LPOP" } else { b"RPOP" };
    let push = if to_left { b"LPUSH" } else { b"RPUSH" };
    effects.record(db, &[pop, args.at(1)]);
    effects.record(db, &[push, args.at(2), element.text(&mut itoa::Buffer::new())]);
}

/// Records a key as it is now, in a form that Redis and Valkey read.
fn record_whole(view: &KeyView<'_>, effects: &mut Effects, db: Db, key: &[u8]) {
    let Some(entry) = view.peek_raw(db, key) else {
        effects.record(db, &[b"DEL", key]);
        return;
    };
    let expiry = entry.expiry().map_or(0, |at| at.0).to_string();
    let CommonDump { payload, times } = CommonDump::of(entry.value());
    effects.record(db, &[b"RESTORE", key, expiry.as_bytes(), &payload, b"REPLACE", b"ABSTTL"]);
    for (at, field) in times {
        effects.record(db, &[b"HPEXPIREAT", key, at.0.to_string().as_bytes(), b"FIELDS", b"1", &field]);
    }
}
