//! Rewrites the effects of a command on several slots, so that no command in the log of a cluster names two of them.
//!
//! The export of a slot judges a logged command by its first key, and replicas of Redis rely on one slot for each command.

use quorate_commands::{Args, Effects, Indices, Keys, Spec, Special, Split, TABLE};
use quorate_formats::dump;
use quorate_formats::rdb::WriteOptions;
use quorate_keyspace::{Db, KeyView, Slot};
use quorate_resp::{Request, Requests};
use quorate_values::ValueRef;
use quorate_values::list::End;

/// Call it right after the command, under its locks.
#[cold]
pub fn rewrite(view: &KeyView<'_>, effects: &mut Effects, spec: &Spec, db: Db, args: Args<'_>) {
    let needs_it = match effects.is_verbatim() {
        true => names_several_slots(spec, args) || spec.reaches.is_some_and(|reaches| reaches(args)),
        false => {
            effects.recorded().len() > 0
                && names_several_slots(spec, args)
                && effects.recorded().any(is_on_several_slots)
        }
    };
    if !needs_it {
        return;
    }
    let dirty = effects.dirty();
    effects.clear();
    effects.changed(dirty as usize);
    match spec.split {
        Split::Sum => {
            for key in args.from(1) {
                effects.record(db, &[spec.name.as_bytes(), key]);
            }
        }
        _ if matches!(spec.keys, [(Keys::Span { step: 2, .. }, _)]) => {
            for pair in args.from(1).chunks(2) {
                effects.record(db, &[b"SET", pair[0], pair[1]]);
            }
        }
        Split::Member => {
            effects.record(db, &[b"SREM", args.at(1), args.at(3)]);
            effects.record(db, &[b"SADD", args.at(2), args.at(3)]);
        }
        Split::Element if args.len() <= 4 => record_move(view, effects, db, args, (false, true)),
        Split::Element => record_move(view, effects, db, args, (args.is(3, "LEFT"), args.is(4, "LEFT"))),
        _ if spec.special == Special::Copy => {
            let named = (3..args.len()).rfind(|at| args.is(*at, "DB")).and_then(|at| args.int(at + 1).ok());
            record_whole(view, effects, named.map_or(db, |number| Db(number as u16)), args.at(2));
        }
        _ => {
            let mut written = Indices::new();
            for (keys, _) in spec.keys.iter().filter(|(_, access)| access.writes()) {
                keys.find(args, &mut written);
            }
            for index in written {
                record_whole(view, effects, db, args.at(index));
            }
        }
    }
}

fn names_several_slots(spec: &Spec, args: Args<'_>) -> bool {
    let mut keys = spec.keys_of(args).peekable();
    let Some(first) = keys.next().filter(|_| keys.peek().is_some()).map(Slot::of) else { return false };
    keys.any(|key| Slot::of(key) != first)
}

fn is_on_several_slots((_, request): (Db, &[u8])) -> bool {
    let mut requests = Requests::new(request);
    let Some(Request { words, .. }) = requests.read() else { return false };
    let spec = TABLE.iter().find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(words[0]));
    spec.is_some_and(|spec| names_several_slots(spec, Args::new(&words)))
}

/// Records the move of an element between two lists as a pop and a push.
fn record_move(view: &KeyView<'_>, effects: &mut Effects, db: Db, args: Args<'_>, (from_left, to_left): (bool, bool)) {
    let Some(ValueRef::List(list)) = view.peek_raw(db, args.at(2)).map(|entry| entry.value()) else { return };
    let Some(element) = list.peek(if to_left { End::Front } else { End::Back }) else { return };
    effects.record(db, &[if from_left { b"LPOP" } else { b"RPOP" }, args.at(1)]);
    effects
        .record(db, &[if to_left { b"LPUSH" } else { b"RPUSH" }, args.at(2), element.text(&mut itoa::Buffer::new())]);
}

/// Records a key as it is now.
fn record_whole(view: &KeyView<'_>, effects: &mut Effects, db: Db, key: &[u8]) {
    let Some(entry) = view.peek_raw(db, key) else { return effects.record(db, &[b"DEL", key]) };
    let mut payload = Vec::new();
    let expiry = entry.expiry().map_or(0, |at| at.0).to_string();
    dump::encode(&mut payload, entry.value(), &WriteOptions::default());
    effects.record(db, &[b"RESTORE", key, expiry.as_bytes(), &payload, b"REPLACE", b"ABSTTL"]);
}
