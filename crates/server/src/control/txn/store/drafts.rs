//! Runs the steps of attempts on the keys of this shard.
//!
//! The changes stay in place as drafts of the keyspace (`keyspace/view/drafts.rs`), and their effects are collected for the commit. If
//! another thread has dropped the draft of a slot, the next step there first applies the slot's effects again.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, Hash as _, Hasher as _};
use std::sync::atomic::Ordering;

use foldhash::HashMap;
use quorate_commands::split::Shards;
use quorate_commands::{Args, Flags, Origin, Split, add_inverses};
use quorate_formats::dump;
use quorate_formats::rdb::WriteOptions;
use quorate_keyspace::{Db, Expiry, Holder, KeyView, Scope, Slot, SlotSet, WatchFlag};
use quorate_resp::Protocol;
use quorate_stdx::codec::Wire as _;
use quorate_stdx::{Rng, UnixMs};
use quorate_txn::{Answers, Piece, Query, Terms, TxnId};
use quorate_values::ValueRef;

use super::{Store, apply, databases, run_for_writes, take_writes};
use crate::control::txn::query::{
    Action, Answer, BYTES_MAX, Dumped, Gate, Key, MALFORMED, NO_ROOM, REPLY_TOO_LONG, Step, StreamVersion, TOO_LARGE,
    Version, Write, borrowed, error_reply, number_of,
};
use crate::control::txn::runner::exec;
use crate::control::txn::{backup, instant};
use crate::data::memory::evict::Room;
use crate::data::memory::spanning::room_for_copies;
use crate::data::push::monitors;
use crate::data::request::call::{Local, gather_notices, log_notices};
use crate::data::request::held_back::HeldBack;
use crate::data::request::slow;
use crate::data::request::{dispatch, gates};
use crate::data::stats::Verdict;
use crate::data::stats::slowlog::Sender;
use crate::data::table::{Command, Runner, table};
use crate::data::txn::{Asker, slot_of};

/// Elements whose size is measured before a value is copied.
const SIZE_SAMPLES: usize = 8;

/// Most bytes of the answers of one round, whatever the client's limits are. The lengths on the wire have 32 bits.
const ANSWERS_MAX: u64 = 1 << 30;

/// The keys that an attempt has read without locks.
#[derive(Default)]
struct ReadWatch {
    /// A change of one of them raises it.
    flag: WatchFlag,
    keys: Vec<Key>,
}

/// A FLUSHDB or FLUSHALL in a draft.
struct Flush {
    /// Its index in the draft's writes.
    index: usize,
    /// `None` for FLUSHALL.
    db: Option<Db>,
}

/// An attempt at this shard.
pub(super) struct Draft {
    pub(super) asker: Asker,
    /// The client's remote session here, if it tracks keys.
    remote: Option<Holder>,
    /// The time stands still for all its steps.
    now: UnixMs,
    /// Its coordinator has chosen that time.
    shares_time: bool,
    /// `None` if it takes locks.
    watch: Option<ReadWatch>,
    /// Whether the memory was full at the first step that asked.
    is_full: Option<bool>,
    pub(super) writes: Vec<Piece>,
    /// The indices of the effects among `writes`.
    effects: HashMap<Slot, Vec<usize>>,
    flushes: Vec<Flush>,
    /// The slots that may have a draft in the keyspace.
    pub(super) slots: BTreeSet<Slot>,
    pub(super) held_back: HeldBack,
}

/// The contexts of an attempt's steps, and of effects that are applied as a replica would.
pub(super) struct Scopes {
    pub(super) step: Scope,
    pub(super) replay: Scope,
}

/// The result of a step. An error is the text of the reply that ends the request.
type Stepped = Result<Answer, &'static str>;

/// A command in a step.
pub(super) struct Order<'o> {
    pub(super) command: &'static Command,
    pub(super) args: Args<'o>,
    pub(super) db: Db,
    pub(super) protocol: Protocol,
    origin: Origin,
    /// Most bytes of its reply.
    pub(super) limit: usize,
}

pub(in crate::control::txn) fn version_of(value: Option<ValueRef<'_>>) -> Version {
    let Some(ValueRef::Stream(stream)) = value else { return None };
    let mut hasher = foldhash::fast::FixedState::default().build_hasher();
    for (name, group) in stream.groups() {
        (name, group.last_id.ms, group.last_id.seq).hash(&mut hasher);
    }
    Some(StreamVersion { ms: stream.last_id.ms, seq: stream.last_id.seq, groups: hasher.finish() })
}

impl Draft {
    fn add(&mut self, writes: impl IntoIterator<Item = Piece>) {
        for write in writes.into_iter().filter(|_| self.watch.is_none()) {
            self.effects.entry(slot_of(write.slot)).or_default().push(self.writes.len());
            self.writes.push(write);
        }
    }

    /// Makes a view show all earlier changes of the attempt in `slots`, and keep an undo of the next ones.
    pub(super) fn resume<'v>(
        &mut self,
        view: &mut KeyView<'v>,
        local: &mut Local,
        scopes: &'v Scopes,
        slots: &SlotSet,
    ) {
        if self.watch.is_some() {
            return;
        }
        view.keep_undo();
        for slot in slots.iter() {
            self.slots.insert(slot);
            if !view.space().drafts().has(slot) && self.needs_redo(slot) {
                let scope = view.replace_scope(&scopes.replay);
                self.redo(view, local, slot);
                view.replace_scope(scope);
            }
        }
    }

    pub(super) fn needs_redo(&self, slot: Slot) -> bool {
        !self.flushes.is_empty() || self.effects.contains_key(&slot)
    }

    fn redo(&self, view: &mut KeyView<'_>, local: &mut Local, slot: Slot) {
        let mut flushes = self.flushes.iter().peekable();
        for &index in self.effects.get(&slot).into_iter().flatten().chain([&usize::MAX]) {
            while let Some(flush) = flushes.next_if(|flush| flush.index < index) {
                let databases = (0..view.space().databases() as u16).map(Db);
                for db in databases.filter(|db| flush.db.is_none_or(|flushed| flushed == *db)) {
                    let mut keys = Vec::new();
                    view.scan_slot(db, slot, 0, usize::MAX, |entry| keys.push(entry.key().to_vec()));
                    for key in &keys {
                        let _ = view.delete(db, key, true);
                    }
                }
            }
            if let Some(Write::Effect { db, request }) =
                self.writes.get(index).and_then(|write| Write::decode(&write.bytes))
            {
                apply(view, local, slot, Db(db), &request);
            }
        }
    }

    /// Records that the attempt has read a key that the view covers. Returns whether the client caches it in vain.
    fn note_read(&mut self, view: &mut KeyView<'_>, db: Db, key: &[u8], is_cached: bool) -> bool {
        if let Some(ReadWatch { flag, keys }) = &mut self.watch
            && !view.is_watched_by(db, key, flag)
        {
            view.watch(db, key, flag);
            keys.push(Key::new(db, key));
        }
        let is_cached = is_cached && self.asker.caches;
        self.remote.filter(|_| is_cached).inspect(|remote| view.remember(key, *remote));
        is_cached && self.remote.is_none()
    }
}

impl Store {
    /// See [`quorate_txn::Host::answer`].
    pub(in crate::control::txn) fn answer(
        &mut self,
        id: TxnId,
        terms: &Terms,
        queries: Vec<Query>,
    ) -> Result<Answers, Vec<u8>> {
        let mut draft = self.drafts.remove(&id).or_else(|| self.begin(terms)).ok_or_else(|| error_reply(MALFORMED))?;
        if let Some(instant) = self.instants.take(id) {
            draft.now = instant;
            draft.shares_time = true;
        }
        let mut scope = self.local.published.scope(draft.now, Rng::new(rand::random()));
        scope.no_touch = draft.asker.no_touch;
        scope.expiry = if terms.takes_locks { scope.expiry } else { Expiry::Defer };
        scope.acting.set(draft.remote.filter(|_| draft.asker.noloop).map_or(0, |remote| remote.0));
        let replay = Scope { expiry: Expiry::Ignore, rng: scope.rng.clone(), acting: scope.acting.clone(), ..scope };
        let scopes = Scopes { step: scope, replay };
        let mut bytes = 0;
        let answer = |Query { slots, bytes: step }| {
            let slots = SlotSet::of_slots(slots.into_iter().map(slot_of));
            let step = Step::decode(&step).ok_or(MALFORMED)?;
            let sees_keys = matches!(step.action, Action::Command { .. } | Action::Copy { .. });
            let mut answer = self.step(&mut draft, &scopes, step, (&slots, bytes))?.encode();
            if sees_keys && draft.shares_time {
                instant::mark_if_late(&mut answer, &self.data.space, &slots, draft.now, self.now.unix);
            }
            bytes += answer.len() as u64;
            Ok(answer)
        };
        let answers: Result<Vec<_>, &str> = queries.into_iter().map(answer).collect();
        self.data.txn.counters.copied_bytes.fetch_add(bytes, Ordering::Relaxed);
        let written = draft.writes.first().map(|write| write.slot);
        self.drafts.insert(id, draft);
        Ok((answers.map_err(error_reply)?, written))
    }

    fn begin(&self, terms: &Terms) -> Option<Draft> {
        let asker = Asker::decode(&terms.context)?;
        Some(Draft {
            remote: (asker.caches || asker.noloop).then(|| self.data.txn.remotes.holder(asker.client_key)).flatten(),
            asker,
            now: self.data.now().unix,
            shares_time: false,
            watch: (!terms.takes_locks).then(Default::default),
            is_full: None,
            writes: Vec::new(),
            effects: HashMap::default(),
            flushes: Vec::new(),
            slots: BTreeSet::new(),
            held_back: HeldBack::default(),
        })
    }

    /// `sent` is the length of the round's earlier answers.
    fn step(&mut self, draft: &mut Draft, scopes: &Scopes, step: Step, (slots, sent): (&SlotSet, u64)) -> Stepped {
        if self.data.journal.is_loading() {
            return Err(gates::STANDBY_LOADS);
        }
        if let Some(error) = self.refusal(draft, step.gate) {
            self.local.stats.error(&error);
            return Ok(Answer::Refused { error });
        }
        let is_here = |key: &Key| slots.contains(key.slot()) && usize::from(key.db) < self.data.space.databases();
        let started = self.local.ticker.now();
        let mut counted = if step.counts_as.is_empty() { None } else { table().find(&step.counts_as) };
        let answer = match step.action {
            Action::Lock {} => Answer::reply(Vec::new(), false),
            Action::Command { db, words, is_resp3, is_of_script, room } => {
                let words = borrowed(&words);
                let limit = room.min(ANSWERS_MAX).saturating_sub(sent) as usize;
                let args = (!words.is_empty()).then(|| Args::new(&words)).ok_or(MALFORMED)?;
                let command = dispatch::resolve(args).map_err(|_| MALFORMED)?;
                if usize::from(db) >= self.data.space.databases()
                    || !slots.covers(&SlotSet::of_keys(command.spec.keys_of(args)))
                {
                    return Err(MALFORMED);
                }
                // A subcommand counts under its own name.
                counted = counted.map(|counted| if counted.subcommands.is_empty() { counted } else { command });
                let protocol = if is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
                let origin = if is_of_script { Origin::Script } else { Origin::Transaction };
                self.run(draft, scopes, &Order { command, args, db: Db(db), protocol, origin, limit }, slots)?
            }
            Action::Copy { key, is_whole } if is_here(&key) => {
                self.copy(draft, scopes, &key, (is_whole, step.gate), sent)?
            }
            Action::Write { write } if draft.watch.is_none() => self.write(draft, scopes, write, slots)?,
            Action::Watch { key, number } if is_here(&key) => {
                let db = Db(key.db);
                let view = self.member.view(SlotSet::One(key.slot()), &scopes.step);
                let flag = self.data.txn.remotes.watch(draft.asker.client_key, number);
                let is_expired = view.peek_raw(db, &key.name).is_some() && view.peek(db, &key.name).is_none();
                let is_unchanged =
                    |flag: WatchFlag| view.is_watched_by(db, &key.name, &flag) && !flag.load(Ordering::Acquire);
                Answer::Watch { has_changed: is_expired || !flag.is_some_and(is_unchanged) }
            }
            Action::Save { step } => backup::take(&self.storage.persistence, step),
            Action::Copy { .. } | Action::Write { .. } | Action::Watch { .. } => return Err(MALFORMED),
        };
        if let Some(command) = counted {
            let has_failed = matches!(&answer, Answer::Reply { bytes, .. } if bytes.starts_with(b"-"));
            let nanos = self.local.ticker.since(started);
            let verdict = if has_failed { Verdict::Failed } else { Verdict::Done };
            draft.held_back.count_call(&self.local, command, nanos, verdict);
        }
        Ok(answer)
    }

    fn refusal(&mut self, draft: &mut Draft, gate: Gate) -> Option<Vec<u8>> {
        if gate == Gate::Open {
            return None;
        }
        let is_full = *draft.is_full.get_or_insert_with(|| {
            let room = self.local.make_room(&self.data, &mut self.member, &self.scope);
            self.local.publish_events(&self.data);
            room == Room::None
        });
        let error = match gate == Gate::Memory && is_full {
            true => gates::OUT_OF_MEMORY,
            false => gates::refuse_write(&self.data, &self.local.published, exec(), true)?,
        };
        Some(error.wire().into_owned())
    }

    fn run(&mut self, draft: &mut Draft, scopes: &Scopes, order: &Order<'_>, slots: &SlotSet) -> Stepped {
        let Order { command, args, db, origin, .. } = *order;
        let spec = command.spec;
        let started = self.local.ticker.now();
        let mut bytes = Vec::new();
        let mut version = None;
        let mut is_untracked = false;
        let mut has_changed = false;
        if (draft.watch.is_some() && !spec.only_reads()) || spec.flags.has(Flags::SCRIPT) {
            return Err(MALFORMED);
        }
        if matches!(command.runner, Runner::Data(_)) && !spec.keys.is_empty() {
            self.remove_expired(draft, db, slots, spec.keys_of(args));
            let mut view = self.member.view(slots.clone(), &scopes.step);
            draft.resume(&mut view, &mut self.local, scopes, slots);
            if spec.flags.has(Flags::WRITE) {
                add_inverses(&mut view, db, spec, args, &self.local.published.settings.limits);
            }
            let place = (db, order.protocol, origin);
            let (dirty, writes) =
                run_for_writes(&mut view, &mut self.local, (command, args), place, (&mut bytes, order.limit));
            view.end_inverses();
            for key in spec.keys_of(args) {
                is_untracked |= draft.note_read(&mut view, db, key, spec.flags.has(Flags::READONLY));
            }
            if spec.split == Split::Streams {
                version =
                    spec.keys_of(args).next().and_then(|key| version_of(view.peek(db, key).map(|entry| entry.value())));
            }
            view.add_to_drafts();
            draft.held_back.change_count += dirty;
            has_changed = dirty > 0;
            draft.add(writes.ok_or(MALFORMED)?);
        } else {
            bytes = self.look(draft, scopes, order, slots)?;
        }
        if bytes.len() > order.limit {
            return Err(REPLY_TOO_LONG);
        }
        self.data.txn.counters.tried_commands.fetch_add(1, Ordering::Relaxed);
        let nanos = self.local.ticker.since(started);
        let address = || String::from_utf8_lossy(&draft.asker.address).into_owned();
        if nanos >= self.local.published.notable {
            let sender = Sender { address: address(), name: Vec::new() };
            slow::note_served(&self.data, &self.local, command, args, nanos, &sender);
        }
        if self.data.monitors.any() {
            let source = if origin == Origin::Script { "lua".to_owned() } else { address() };
            draft.held_back.monitor_lines.push(monitors::line_from(&source, db, command, args));
        }
        Ok(Answer::Reply { bytes, version, is_untracked, has_changed })
    }

    /// A read without locks has no writes, so the expired keys that it meets go at once.
    fn remove_expired<'k>(&mut self, draft: &Draft, db: Db, slots: &SlotSet, keys: impl Iterator<Item = &'k [u8]>) {
        if draft.watch.is_none() {
            return;
        }
        let mut view = self.member.view(slots.clone(), &self.scope);
        for key in keys {
            view.settle(db, key);
        }
        if view.has_notices() {
            self.local.events.begin();
            log_notices(&self.data, &mut view, &mut self.local);
            drop(view);
            self.local.publish_events(&self.data);
        }
    }

    fn copy(
        &mut self,
        draft: &mut Draft,
        scopes: &Scopes,
        key: &Key,
        (is_whole, gate): (bool, Gate),
        sent: u64,
    ) -> Stepped {
        let db = Db(key.db);
        let slots = SlotSet::One(key.slot());
        self.remove_expired(draft, db, &slots, [&*key.name].into_iter());
        let mut view = self.member.view(slots.clone(), &scopes.step);
        draft.resume(&mut view, &mut self.local, scopes, &slots);
        let mut payload = Vec::new();
        let entry = if is_whole { view.read(db, &key.name) } else { view.find(db, &key.name) };
        // The encoding is a copy, too. It is seldom smaller than a quarter of the value's memory.
        let room = room_for_copies(&self.data);
        let is_huge = is_whole && entry.as_ref().is_some_and(|entry| entry.sampled_bytes(SIZE_SAMPLES) / 4 > room);
        let value = entry.map(|entry| {
            if is_whole && !is_huge {
                dump::encode(&mut payload, entry.value(), &WriteOptions::default());
            }
            entry.expiry().map(|at| at.0)
        });
        let is_untracked = draft.note_read(&mut view, db, &key.name, gate == Gate::Open);
        self.local.events.begin();
        gather_notices(&mut view, &mut self.local);
        view.add_to_drafts();
        draft.add(take_writes(&mut self.local).ok_or(MALFORMED)?);
        if sent as usize + payload.len() > BYTES_MAX {
            return Err(TOO_LARGE);
        }
        if is_huge || sent as usize + payload.len() > room {
            return Err(NO_ROOM);
        }
        Ok(Answer::Copy { value: value.map(|expiry| Dumped { payload, expiry }), now: scopes.step.now.0, is_untracked })
    }

    fn write(&mut self, draft: &mut Draft, scopes: &Scopes, write: Write, slots: &SlotSet) -> Stepped {
        let slot = slots.iter().next().ok_or(MALFORMED)?;
        let mut reply = Vec::new();
        match &write {
            Write::Effect { db, request } => {
                let mut view = self.member.view(SlotSet::One(slot), &scopes.replay);
                draft.resume(&mut view, &mut self.local, scopes, &SlotSet::One(slot));
                let is_applied = apply(&mut view, &mut self.local, slot, Db(*db), request);
                view.add_to_drafts();
                draft.held_back.change_count += is_applied.then_some(1).ok_or(MALFORMED)?;
            }
            Write::Event { .. } => {}
            Write::Message { channel, is_sharded, .. } => {
                quorate_resp::push_int(&mut reply, self.data.pubsub.receivers(channel, *is_sharded) as i64);
            }
            Write::Databases { db, request } => {
                let kind = databases::kind_of(request).filter(|_| usize::from(*db) < self.data.space.databases());
                match kind.ok_or(MALFORMED)? {
                    Shards::Swap if self.data.replicas.has_valkey() => return Err(gates::VALKEY_IGNORES_SWAP),
                    Shards::Swap => {}
                    Shards::Flush => draft.flushes.push(Flush { index: draft.writes.len(), db: Some(Db(*db)) }),
                    _ => draft.flushes.push(Flush { index: draft.writes.len(), db: None }),
                }
                // The next step in each slot finds it flushed. A vote keeps only the slots locked that have a piece.
                self.drop_drafts(std::mem::take(&mut draft.slots));
                draft.writes.push(write.piece(slot));
                draft.writes.extend(slots.iter().map(|slot| Piece { slot: number_of(slot), bytes: Vec::new() }));
                return Ok(Answer::reply(reply, true));
            }
        }
        draft.add([write.piece(slot)]);
        Ok(Answer::reply(reply, true))
    }

    pub(in crate::control::txn) fn is_unchanged(&self, id: TxnId) -> bool {
        let watch = self.drafts.get(&id).and_then(|draft| draft.watch.as_ref());
        watch.is_some_and(|watch| !watch.flag.load(Ordering::Acquire))
    }

    /// See [`quorate_txn::Host::seal`].
    pub(in crate::control::txn) fn seal(&mut self, id: TxnId, is_vote: bool) -> Result<Vec<Piece>, Vec<u8>> {
        let Some(draft) = self.drafts.get_mut(&id) else { return Ok(Vec::new()) };
        if is_vote && draft.writes.iter().map(|write| write.bytes.len()).sum::<usize>() > BYTES_MAX {
            return Err(error_reply(TOO_LARGE));
        }
        let unwritten = draft.slots.extract_if(.., |slot| !draft.effects.contains_key(slot)).collect();
        let writes = std::mem::take(&mut draft.writes);
        let has_flushed = !draft.flushes.is_empty();
        // Without effects the keys are as before. But even an LTRIM that removes nothing ends a watch.
        self.end_drafts(unwritten, !has_flushed);
        Ok(writes)
    }

    /// See [`quorate_txn::Host::forget`].
    pub(in crate::control::txn) fn forget(&mut self, id: TxnId, is_confirmed: bool) {
        let Some(mut draft) = self.drafts.remove(&id) else { return };
        self.drop_drafts(draft.slots);
        if let Some(ReadWatch { flag, keys }) = draft.watch {
            for key in &keys {
                self.view(key.slot()).unwatch(Db(key.db), &key.name, &flag);
            }
        }
        if is_confirmed {
            draft.held_back.reveal(&self.data, &mut self.local, None);
        }
    }

    pub(super) fn drop_drafts(&mut self, slots: BTreeSet<Slot>) {
        self.end_drafts(slots, false);
    }

    fn end_drafts(&mut self, slots: BTreeSet<Slot>, keeps: bool) {
        for slot in slots.into_iter().filter(|slot| self.data.space.drafts().has(*slot)) {
            let mut view = self.member.view(SlotSet::One(slot), &self.scope);
            if keeps {
                view.keep_draft(slot);
            } else {
                view.drop_draft(slot);
            }
            self.ready.extend(view.take_ready());
        }
    }
}
