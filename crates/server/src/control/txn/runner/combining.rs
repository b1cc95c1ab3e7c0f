//! Runs a command that combines the values of several shards, such as SUNIONSTORE, RENAME or SORT.
//!
//! It runs once, on copies, at a time that none of the owners has passed. Its effects go to the owners as steps.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_commands::{Args, Flags, Indices, Origin, keys_of_patterns};
use quorate_formats::dump;
use quorate_formats::rdb::{Checksums, ReadOptions, Sanitize};
use quorate_keyspace::{Db, Entry, Expiry, KeyView, Keyspace, Member, Scope};
use quorate_resp::{Reply, parse_reply};
use quorate_stdx::{Rng, UnixMs};
use quorate_txn::{Piece, Query};

use super::exchange::{Exchange, Over};
use crate::control::txn::query::{
    Action, Answer, BYTES_MAX, Dumped, Gate, Key, MALFORMED, Step, TOO_LARGE, Write, error_reply,
};
use crate::control::txn::sequence::Setting;
use crate::control::txn::store;
use crate::data::request::call::Cx;
use crate::data::request::route::named_destination;
use crate::data::table::Command;
use quorate_stdx::codec::Wire as _;

/// The keyspace for copies. It is empty between two commands, and no thread waits for an owner while it has it.
static COPIES: Mutex<Option<Member>> = Mutex::new(None);

/// The keys that exist, with their values.
type Copies = Vec<(Key, Dumped)>;

impl Exchange {
    pub(super) fn combine(
        &mut self,
        cx: &mut Cx<'_, '_>,
        setting: &Setting<'_>,
        command: &'static Command,
        args: Args<'_>,
    ) -> Result<(), Over> {
        self.notes.note(command, args);
        let mut keys = keys_of(cx, command, args);
        let gate = setting.gate(command.spec.flags);
        if command.has_patterns(args) {
            keys.extend(self.reached_keys(setting, args)?.into_iter().map(|key| (key, true)));
        }
        let (copies, now) = self.fetch(setting, &keys, (gate, args.at(0)))?;
        let writes = run_on_copies(cx, (command, setting.origin()), args, copies, now.unwrap_or(cx.now.unix))?;
        self.notes.has_written |= gate != Gate::Open;
        // PFCOUNT only stores what it has counted.
        let writes = writes.into_iter().filter(|_| !command.spec.flags.has(Flags::READONLY));
        let query = |Piece { slot, bytes }| {
            let write = Write::decode(&bytes).expect("this thread has encoded it");
            Query { slots: vec![slot], bytes: Step::of(Action::Write { write }).encode() }
        };
        self.demand(setting, writes.map(query).collect()).map(drop)
    }

    /// The keys to which the patterns of a SORT lead.
    fn reached_keys(&mut self, setting: &Setting<'_>, args: Args<'_>) -> Result<Vec<Key>, Over> {
        let words = [b"SORT_RO", args.at(1), b"BY", b"nosort"].map(<[u8]>::to_vec).into();
        let query = Step::of(setting.action(words, 0)).on([Key::new(setting.db, args.at(1)).slot()]);
        let Some(Answer::Reply { bytes, .. }) = self.ask(vec![query])?.pop() else { return Ok(Vec::new()) };
        let Ok(Some((Reply::Array(elements), _))) = parse_reply(&bytes) else { return Ok(Vec::new()) };
        let texts =
            elements.iter().filter_map(|element| if let Reply::Bulk(text) = element { Some(&**text) } else { None });
        Ok(keys_of_patterns(args, texts).into_iter().map(|name| Key { db: setting.db.0, name }).collect())
    }

    /// Also returns the earliest time of the owners.
    fn fetch(
        &mut self,
        setting: &Setting<'_>,
        keys: &BTreeMap<Key, bool>,
        (gate, name): (Gate, &[u8]),
    ) -> Result<(Copies, Option<UnixMs>), Over> {
        let mut name = name.to_vec();
        let query = |(key, is_whole): (&Key, &bool)| {
            let action = Action::Copy { key: key.clone(), is_whole: *is_whole };
            Step { action, gate, counts_as: std::mem::take(&mut name) }.on([key.slot()])
        };
        let mut copies = Copies::new();
        let mut earliest = None;
        for (key, answer) in keys.keys().zip(self.demand(setting, keys.iter().map(query).collect())?) {
            let Answer::Copy { value, now, is_untracked } = answer else { return Err(error_reply(MALFORMED).into()) };
            self.notes.note_untracked(is_untracked);
            earliest = Some(earliest.map_or(now, |earliest: i64| earliest.min(now)));
            if let Some(value) = value {
                copies.push((key.clone(), value));
            }
        }
        let bytes: usize = copies.iter().map(|(_, value)| value.payload.len()).sum();
        if bytes > BYTES_MAX {
            return Err(error_reply(TOO_LARGE).into());
        }
        Ok((copies, earliest.map(UnixMs)))
    }
}

/// The keys that a command names, each with whether its value matters.
fn keys_of(cx: &Cx<'_, '_>, command: &Command, args: Args<'_>) -> BTreeMap<Key, bool> {
    let spec = command.spec;
    let mut keys = BTreeMap::new();
    // With two destinations, the command may leave one as it is, and its effects would repeat the value.
    let has_one_destination = spec.keys.iter().filter(|(_, access)| access.overwrites()).count() == 1;
    for (places, access) in spec.keys {
        let mut indices = Indices::new();
        places.find(args, &mut indices);
        for index in indices {
            *keys.entry(Key::new(cx.session.db, args.at(index))).or_default() |=
                !(access.overwrites() && has_one_destination);
        }
    }
    let destination = named_destination(spec, args).and_then(|(db, key)| {
        let db = quorate_values::parse_i64(db).and_then(|db| u16::try_from(db).ok())?;
        (usize::from(db) < cx.data.space.databases()).then(|| Key::new(Db(db), key))
    });
    if let Some(key) = destination {
        let _ = keys.entry(key).or_default();
    }
    keys
}

/// Writes the reply, and returns the writes.
fn run_on_copies(
    cx: &mut Cx<'_, '_>,
    (command, origin): (&'static Command, Origin),
    args: Args<'_>,
    copies: Copies,
    now: UnixMs,
) -> Result<Vec<Piece>, Over> {
    let scope =
        Scope { expiry: Expiry::Hide, broadcasts: false, ..cx.local.published.scope(now, Rng::new(rand::random())) };
    let mut member = COPIES.lock();
    let member = member.get_or_insert_with(|| Arc::new(Keyspace::new(cx.data.space.databases())).join());
    member.exclusively(|exclusive| {
        let mut view = exclusive.view(&scope);
        let place = (cx.session.db, cx.session.protocol, origin);
        let mut writes = None;
        if install(&mut view, cx, copies).is_some() {
            (_, writes) = store::run_for_writes(&mut view, cx.local, (command, args), place, (cx.out, cx.output_limit));
        }
        drop(view);
        for db in Vec::from_iter(exclusive.space().databases_in_use(false)) {
            drop(exclusive.flush(db));
        }
        writes.ok_or_else(|| error_reply(MALFORMED).into())
    })
}

/// `None` if a payload can't be read.
fn install(view: &mut KeyView<'_>, cx: &Cx<'_, '_>, copies: Copies) -> Option<()> {
    let options = ReadOptions {
        limits: cx.local.published.settings.limits,
        sanitize: Sanitize::No,
        checksums: Checksums::Ignore,
    };
    for (key, Dumped { payload, expiry }) in copies {
        let mut entry = match payload.is_empty() {
            true => Entry::string(&key.name, b"", None),
            false => Entry::new(&key.name, dump::decode(&payload, &options).ok()?),
        };
        entry.set_expiry(expiry.map(UnixMs));
        view.insert(Db(key.db), entry);
    }
    view.take_notices();
    Some(())
}
