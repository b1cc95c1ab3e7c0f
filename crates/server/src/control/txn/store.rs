//! The keys of this shard as a participant uses them: it copies them, tries commands on them, and applies writes.

mod databases;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_cluster::Map;
use quorate_commands::{Args, Class, Flags, Origin, add_inverses};
use quorate_formats::dump;
use quorate_formats::rdb::WriteOptions;
use quorate_keyspace::{Db, Expiry, KeyView, Member, Scope, Slot, SlotSet};
use quorate_resp::{Protocol, Requests, encode_request};
use quorate_stdx::{Now, Rng, UnixMs};
use quorate_txn::codec::Wire as _;
use quorate_txn::{Piece, Record};
use quorate_values::ValueRef;

use super::query::{
    Answer, BYTES_MAX, Event, Key, Query, Step, TOO_LARGE, Tried, Value, Version, WatchId, Write, borrowed, number_of,
};
use super::watches::Watches;
use crate::data::clients::client::ClientId;
use crate::data::memory::evict::{self, Room};
use crate::data::published::{Loading, Published, Role};
use crate::data::push::{pubsub, tracking};
use crate::data::request::call::{Access, End, Job, Local, gather_effects, log_total, run_data};
use crate::data::request::table::{Command, Runner};
use crate::data::request::{blocked, dispatch, gates};
use crate::data::state::Data;
use crate::data::txn::{DRIVER, slot_of};
use crate::os::log;
use crate::persist::Storage;

pub(super) const MALFORMED: &[u8] =
    b"ERR Two nodes don't understand each other's transactions. Give them the same version and databases";

/// Replies to tried commands up to this many bytes are sent without a look at the size of their key.
const SHORT_REPLIES: usize = 1 << 20;
/// Elements by which that size is estimated.
const SAMPLES: usize = 64;

pub(super) struct Store {
    pub(super) data: Arc<Data>,
    storage: Arc<Storage>,
    member: Member,
    local: Local,
    scope: Scope,
    pub(super) now: Now,
    /// Whether the write fence holds writes back.
    is_fenced: bool,
    /// The published state may have changed during this batch, so the node doesn't act as a primary until the next one.
    pub(super) is_outdated: bool,
    /// The number of batches that have ended so.
    pub(super) interruptions: u64,
    /// Keys that may serve blocked clients, once their slots have no intent.
    ready: Vec<(Db, Box<[u8]>)>,
    pub(super) watches: Watches,
}

impl Store {
    pub(super) fn new(storage: Arc<Storage>) -> Store {
        let data = Arc::clone(&storage.data);
        let (published, now) = (data.published(), data.now());
        let scope = published.scope(now.unix, Rng::new(rand::random()));
        let mut local = Local::new(published, Arc::default(), DRIVER);
        local.by_slot = true;
        Store {
            storage,
            member: data.space.join(),
            local,
            scope,
            now,
            is_fenced: false,
            is_outdated: false,
            interruptions: 0,
            ready: Vec::new(),
            watches: Watches::default(),
            data,
        }
    }

    /// Begins a batch: becomes active, and adopts the time and the published state.
    pub(super) fn enter(&mut self) {
        self.member.enter();
        self.is_outdated = false;
        let data = &self.data;
        self.now = data.now();
        self.is_fenced = data.fence.holds(self.now.mono, || data.drivers().renew_fence(self.now.mono));
        self.local.adopt(data.published());
        self.local.published.update(&mut self.scope);
        self.scope.now = self.now.unix;
    }

    /// Ends a batch.
    pub(super) fn leave(&mut self) {
        let data = &self.data;
        if data.disk.follows() {
            data.drivers().write_log();
        }
        data.replicas.flush(&data.replog);
        tracking::pass_on(data);
        self.local.tell_freed(&data.memory);
        self.member.leave();
        let changes = self.local.stats.dirty.get();
        if data.txn.counters.changes.swap(changes, Ordering::Relaxed) != changes {
            data.on_change();
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.ready.is_empty()
    }

    pub(super) fn map(&self) -> Option<&Arc<Map>> {
        self.local.published.cluster.as_ref().map(|routing| &routing.map)
    }

    pub(super) fn leads(&self) -> bool {
        !self.is_outdated && self.local.published.role == Role::Primary && self.local.published.loading == Loading::No
    }

    pub(super) fn owns(&self, slot: u16) -> bool {
        self.leads() && self.map().is_some_and(|map| map.is_ours(slot))
    }

    /// A slot that moves key by key may have its keys on two shards, so transactions wait until it has moved.
    pub(super) fn serves(&self, slot: u16) -> bool {
        self.owns(slot)
            && !self.is_fenced
            && !self.local.published.is_paused(false)
            && self.map().is_some_and(|map| map.may_serve && !map.is_held(slot) && !map.is_moving(slot))
    }

    pub(super) fn may_write(&self) -> bool {
        self.leads() && !self.is_fenced && !self.local.published.is_paused(true)
    }

    pub(super) fn view(&mut self, slot: Slot) -> KeyView<'_> {
        self.member.view(SlotSet::One(slot), &self.scope)
    }

    pub(super) fn set_intent(&mut self, slot: Slot, is_set: bool) {
        match is_set {
            true => self.view(slot).space().intents().add(slot),
            false => self.data.space.intents().remove(slot),
        }
    }

    /// `gateways` has the connections of other processes.
    pub(super) fn read(
        &mut self,
        queries: Vec<Piece>,
        gateways: &BTreeMap<u64, ClientId>,
    ) -> Result<Vec<Piece>, Vec<u8>> {
        let (mut answers, mut bytes, mut is_shard_named) = (Vec::new(), 0, false);
        for Piece { slot, bytes: query } in queries {
            let is_wrong =
                |key: &Key| number_of(key.slot()) != slot || usize::from(key.db) >= self.data.space.databases();
            let answer = match Query::decode(&query).ok_or(MALFORMED)? {
                Query::Key { key, .. } | Query::Watch { key, .. } if is_wrong(&key) => return Err(MALFORMED.to_vec()),
                // One answer stands for all slots of this shard.
                Query::Save { .. } if !answers.is_empty() => continue,
                Query::Save { step } => match super::backup::take(&self.storage.persistence, step)? {
                    Some(answer) => answer,
                    None => continue,
                },
                Query::Shard {} if std::mem::replace(&mut is_shard_named, true) => continue,
                Query::Shard {} => Answer::Shard {},
                Query::Names { search } if usize::from(search.db) >= self.data.space.databases() => {
                    return Err(MALFORMED.to_vec());
                }
                Query::Names { search } => Answer::Names { found: self.search(&search)?, search },
                Query::Watch { key, id, begins } => {
                    let mut view = self.member.view(SlotSet::One(key.slot()), &self.scope);
                    if begins {
                        self.watches.add(&mut view, id, key.clone(), gateways.get(&id.0).copied());
                    }
                    Answer::Watch { has_changed: !begins && self.watches.has_changed(&view, id, &key) }
                }
                Query::Key { key, copy_up_to, steps, now, seed } => {
                    let scope =
                        Scope { expiry: Expiry::Remove, ..self.local.published.scope(UnixMs(now), Rng::new(seed)) };
                    self.read_key(key, copy_up_to, steps, &scope)?
                }
            };
            let answer = Piece { slot, bytes: answer.encode() };
            bytes += answer.bytes.len() as u64;
            if bytes > BYTES_MAX {
                return Err(TOO_LARGE.to_vec());
            }
            answers.push(answer);
        }
        self.data.txn.counters.copied_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(answers)
    }

    pub(super) fn unwatch(&mut self, ids: Vec<WatchId>) {
        for id in ids {
            let Some((flag, keys)) = self.watches.remove(id) else { continue };
            keys.iter().for_each(|key| self.view(key.slot()).unwatch(Db(key.db), &key.name, &flag));
        }
    }

    fn read_key(&mut self, key: Key, copy_up_to: u64, steps: Vec<Step>, scope: &Scope) -> Result<Answer, Vec<u8>> {
        let (db, name) = (Db(key.db), &key.name[..]);
        let mut view = self.member.view(SlotSet::One(key.slot()), scope);
        let version = version_of(view.read(db, name).map(|entry| entry.value()));
        let value = match view.peek_raw(db, name) {
            None => Value::Absent,
            Some(entry) if entry.weight() as u64 <= copy_up_to => copy_of(entry),
            Some(_) if steps.is_empty() && copy_up_to >= BYTES_MAX => return Err(TOO_LARGE.to_vec()),
            Some(_) => {
                self.data.txn.counters.tried_commands.fetch_add(steps.len() as u64, Ordering::Relaxed);
                try_or_copy(&mut view, &mut self.local, &key, &steps)?
            }
        };
        Ok(Answer::Key { key, version, value })
    }

    /// Checks the gates for the effects among `writes`.
    pub(super) fn admit(&mut self, writes: &[Piece]) -> Result<(), Vec<u8>> {
        let data = &self.data;
        let no_room = evict::make_room(data, &mut self.member, &mut self.local, &self.scope) == Room::None;
        pubsub::publish_events(data, &mut self.local.events);
        for piece in writes.iter().filter(|piece| !piece.bytes.is_empty()) {
            let (db, request, is_on_keys) = match Write::decode(&piece.bytes).ok_or(MALFORMED)? {
                Write::Effect { db, request } => (db, request, true),
                Write::Databases { db, request } => (db, request, false),
                Write::Event { .. } => continue,
            };
            let words = words_of(&request).filter(|_| usize::from(db) < data.space.databases()).ok_or(MALFORMED)?;
            let words = borrowed(&words);
            let command = match is_on_keys {
                true => resolve(Args::new(&words), |key| number_of(Slot::of(key)) == piece.slot),
                false => databases::resolve(Args::new(&words)),
            };
            let command = command.ok_or(MALFORMED)?;
            if command.spec.name == "swapdb" && data.replicas.all().iter().any(|link| !link.names_node) {
                return Err(databases::FOREIGN_REPLICA.to_vec());
            }
            if no_room && command.spec.flags.has(Flags::DENY_OOM) {
                return Err(b"OOM command not allowed when used memory > 'maxmemory'.".to_vec());
            }
            if let Some(error) = gates::refuse_write(data, &self.local.published, command, true) {
                return Err(error.wire().to_vec());
            }
        }
        Ok(())
    }

    /// Applies writes as a replica would, and logs them with the record in one MULTI.
    pub(super) fn log(&mut self, writes: &[Piece], record: Option<Record>) {
        let scope = Scope { expiry: Expiry::Ignore, ..self.local.published.scope(self.now.unix, Rng::new(0)) };
        let events = if self.is_outdated {
            Vec::new()
        } else if writes.iter().any(|write| write.bytes.is_empty()) {
            self.log_exclusively(writes, record, &scope)
        } else {
            let mut view = self.member.view(SlotSet::of_slots(writes.iter().map(|write| slot_of(write.slot))), &scope);
            let events = apply_to_keys(&mut view, &mut self.local, writes);
            append(&self.data, &mut self.local, record);
            self.ready.extend(view.take_ready());
            events
        };
        let (data, local) = (&self.data, &self.local);
        for (key, _, name) in events.iter().filter(|(_, class, _)| local.events.mask.intersects(Class(*class))) {
            pubsub::publish_event(data, local.events.mask, &String::from_utf8_lossy(name), Db(key.db), &key.name);
        }
    }

    pub(super) fn note_ready(&mut self, db: Db, key: Box<[u8]>) {
        self.ready.push((db, key));
    }

    /// Serves the clients that are blocked on keys which transactions have changed or locked.
    pub(super) fn serve_blocked(&mut self) {
        if !self.may_write() {
            // A primary that steps down unblocks all clients.
            return self.ready.truncate(if self.leads() { usize::MAX } else { 0 });
        }
        let (data, local) = (&self.data, &mut self.local);
        for (db, key) in self.ready.drain(..) {
            let mut view = self.member.view(SlotSet::One(Slot::of(&key)), &self.scope);
            view.signal(db, &key);
            let later = blocked::serve(data, local, &mut view);
            drop(view);
            blocked::serve_later(data, local, Access::Active(&mut self.member), &self.scope, later);
            pubsub::publish_events(data, &mut local.events);
        }
    }
}

pub(super) fn version_of(value: Option<ValueRef<'_>>) -> Version {
    if let Some(ValueRef::Stream(stream)) = value { Some((stream.last_id.ms, stream.last_id.seq)) } else { None }
}

fn words_of(request: &[u8]) -> Option<Vec<Vec<u8>>> {
    Requests::new(request).read().map(|request| request.words.iter().map(|word| word.to_vec()).collect())
}

/// Whether a command uses keys, and only those that it names.
pub(super) fn is_on_keys(command: &Command, args: Args<'_>) -> bool {
    matches!(command.runner, Runner::Data(_)) && !command.spec.keys.is_empty() && !command.spec.needs_exclusive(args)
}

/// The data command that `args` name, if it uses only keys that `is_held` accepts.
fn resolve(args: Args<'_>, is_held: impl Fn(&[u8]) -> bool) -> Option<&'static Command> {
    dispatch::resolve(args).ok().filter(|command| is_on_keys(command, args) && command.spec.keys_of(args).all(is_held))
}

fn job<'j>(command: &'static Command, args: Args<'j>, db: Db, protocol: Protocol, origin: Origin) -> Job<'j> {
    let Runner::Data(run) = command.runner else { unreachable!("the caller has checked the command") };
    Job { spec: command.spec, run, args, db, protocol, origin, limit: usize::MAX }
}

/// Applies writes on keys that `view` covers, and returns their events.
fn apply_to_keys(view: &mut KeyView<'_>, local: &mut Local, writes: &[Piece]) -> Vec<Event> {
    let mut events = Vec::new();
    for piece in writes {
        match Write::decode(&piece.bytes) {
            Some(Write::Event { key, class, name }) => events.push((key, class, name)),
            Some(Write::Effect { db, request }) if apply(view, local, piece, Db(db), &request).is_some() => {}
            _ => log::warning(&format!("A write of a transaction over shards has failed in slot {}", piece.slot.0)),
        }
    }
    // The events of the run count, not those of its effects.
    local.events.take();
    view.take_notices();
    events
}

/// Logs the applied writes and the record in one MULTI.
fn append(data: &Data, local: &mut Local, record: Option<Record>) {
    if let Some(record) = record {
        let mut ping = Vec::new();
        encode_request(&mut ping, &[b"PING", &record.to_text()[..]]);
        let db = local.total.recorded().last().map(|(db, _)| db).or(data.replog.selected());
        local.total.record_wire(db.unwrap_or_default(), &ping);
        data.txn.follow(data, record);
    }
    log_total(data, local);
}

/// Runs an effect, and adds it to the effects of the whole. `None` if it fails.
fn apply(view: &mut KeyView<'_>, local: &mut Local, piece: &Piece, db: Db, request: &[u8]) -> Option<()> {
    let words = words_of(request).filter(|_| db.index() < view.space().databases())?;
    let words = borrowed(&words);
    let args = Args::new(&words);
    let command = resolve(args, |key| number_of(Slot::of(key)) == piece.slot)?;
    let end = run_data(view, local, &job(command, args, db, Protocol::Resp2, Origin::Replication), &mut Vec::new());
    local.stats.dirty.add(local.effects.dirty() as i64);
    matches!(end, End::Replied).then(|| local.total.record_wire(db, request))
}

fn copy_of(entry: &quorate_keyspace::Record) -> Value {
    let mut payload = Vec::new();
    dump::encode(&mut payload, entry.value(), &WriteOptions::default());
    Value::Copy { payload, expiry: entry.expiry().map(|at| at.0) }
}

/// Tries steps on a key that exists, and takes them back. Replies can repeat a value any number of times, so the key is copied after
/// all if they would be much longer than it.
fn try_or_copy(view: &mut KeyView<'_>, local: &mut Local, key: &Key, steps: &[Step]) -> Result<Value, &'static [u8]> {
    if let Some(steps) = try_steps(view, local, key, steps, SHORT_REPLIES)? {
        return Ok(Value::Tried { steps });
    }
    let size = view.peek_raw(Db(key.db), &key.name).map_or(0, |entry| entry.sampled_bytes(SAMPLES));
    let (room, most) = (2 * size, BYTES_MAX as usize);
    match try_steps(view, local, key, steps, room.min(most))? {
        Some(steps) => Ok(Value::Tried { steps }),
        None => view.peek_raw(Db(key.db), &key.name).filter(|_| size < most).map(copy_of).ok_or(TOO_LARGE),
    }
}

/// `None` if the replies have more than `room` bytes together.
fn try_steps(
    view: &mut KeyView<'_>,
    local: &mut Local,
    key: &Key,
    steps: &[Step],
    mut room: usize,
) -> Result<Option<Vec<Tried>>, &'static [u8]> {
    view.keep_undo();
    let tried = steps.iter().map(|step| {
        let tried = try_step(view, local, key, step.clone(), room).ok_or(MALFORMED)?;
        Ok(room.checked_sub(tried.reply.len()).inspect(|left| room = *left).map(|_| tried))
    });
    let tried = tried.collect();
    view.take_back();
    tried
}

fn try_step(view: &mut KeyView<'_>, local: &mut Local, key: &Key, step: Step, limit: usize) -> Option<Tried> {
    let words = Some(borrowed(&step.words)).filter(|words| !words.is_empty())?;
    let (args, db) = (Args::new(&words), Db(key.db));
    let command = resolve(args, |other| other == key.name)?;
    let protocol = if step.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
    add_inverses(view, db, command.spec, args, &local.published.settings.limits);
    let mut reply = Vec::new();
    let writes = run_for_writes(view, local, (command, args), (db, protocol, Origin::Transaction), (&mut reply, limit));
    view.end_inverses();
    Some(Tried { step, reply, writes: writes? })
}

/// Runs a command on keys without blocking. Returns its effects and events in place of logging and publishing them; `None` if
/// an effect names two slots.
pub(super) fn run_for_writes(
    view: &mut KeyView<'_>,
    local: &mut Local,
    (command, args): (&'static Command, Args<'_>),
    (db, protocol, origin): (Db, Protocol, Origin),
    (reply, limit): (&mut Vec<u8>, usize),
) -> Option<Vec<Piece>> {
    run_data(view, local, &Job { limit, ..job(command, args, db, protocol, origin) }, reply);
    gather_effects(view, local, db, args);
    let effect = |(db, request): (Db, &[u8])| {
        let words = words_of(request)?;
        let words = borrowed(&words);
        let args = Args::new(&words);
        let SlotSet::One(slot) = SlotSet::of_keys(dispatch::resolve(args).ok()?.spec.keys_of(args)) else {
            return None;
        };
        Some(Piece { slot: number_of(slot), bytes: Write::Effect { db: db.0, request: request.to_vec() }.encode() })
    };
    let writes: Option<Vec<Piece>> = local.total.recorded().map(effect).collect();
    local.total.clear();
    local.effects.clear();
    let events = local.events.take().into_iter().map(|event| {
        let key = Key::new(event.db, &event.key);
        key.piece(&Write::Event { key: key.clone(), class: event.class.0, name: event.name.into() })
    });
    writes.map(|writes| writes.into_iter().chain(events).collect())
}

/// The published state for commands on copies: no gate and no slot map applies there.
pub(super) fn for_copies(published: &Published) -> Published {
    let mut copy = published.clone();
    copy.settings.is_cluster_node = false;
    Published { role: Role::Primary, cluster: None, fast_path: true, measures_load: false, ..copy }
}
