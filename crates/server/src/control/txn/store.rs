//! The keys of this shard as a participant uses them: it runs steps on them (`store/drafts.rs`), and commits their writes.

mod databases;
mod drafts;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::{Map, packet};
use quorate_commands::{Args, Class, Origin};
use quorate_gateway::Follows;
use quorate_keyspace::{Db, Expiry, KeyView, Member, Scope, Slot, SlotSet};
use quorate_resp::{Protocol, Requests, encode_request};
use quorate_stdx::codec::Wire as _;
use quorate_stdx::{Now, Offset, Rng};
use quorate_txn::{Piece, Record, TxnId};

use self::drafts::Draft;

pub(super) use self::drafts::version_of;
use super::decisions::Receipt;
use super::instant::Notices;
use super::query::{Key, Write};
use crate::data::clients::sessions::Private;
use crate::data::published::{Loading, Role};
use crate::data::push::message_log;
use crate::data::push::{pubsub, tracking};
use crate::data::request::call::{Access, End, Job, Local, gather_effects, log_total_effects, run_data};
use crate::data::request::{blocked, dispatch};
use crate::data::state::Data;
use crate::data::table::{Command, Runner};
use crate::data::txn::{DRIVER, slot_of};
use crate::os::log;
use crate::persist::Storage;

/// A published message for the other nodes.
struct HeldMessage {
    /// The log must be committed up to here first.
    log_end: Offset,
    packet: packet::Published,
}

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
    drafts: HashMap<TxnId, Draft>,
    pub(super) instants: Notices,
    /// For steps with commands of the server.
    client: Option<Private>,
    messages: VecDeque<HeldMessage>,
    has_changed: bool,
    /// The last batch has left its records for the next group, which is due after this time.
    pub(super) group_delay: Option<Duration>,
}

impl Store {
    pub(super) fn new(storage: Arc<Storage>) -> Store {
        let data = Arc::clone(&storage.data);
        let published = data.published();
        let now = data.now();
        let scope = published.scope(now.unix, Rng::new(rand::random()));
        let mut local = Local::new(published, data.txn.statistics_of(0), DRIVER);
        local.logs_by_slot = true;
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
            drafts: HashMap::new(),
            instants: Notices::default(),
            client: None,
            messages: VecDeque::new(),
            has_changed: false,
            group_delay: None,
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
        self.pass_messages_on();
        self.hand_log_on();
        let data = &self.data;
        tracking::pass_on(data);
        self.local.tell_freed(&data.memory);
        self.member.leave();
        if std::mem::take(&mut self.has_changed) {
            data.on_change();
        }
    }

    /// Records that are logged during a commit share the next packet and the next fsync, as the writes of network threads do.
    fn hand_log_on(&mut self) {
        let data = &self.data;
        self.group_delay = None;
        let has_groups = data.disk.follows_log() && data.commit_point.is_on() && data.disk.holds_replies_back();
        if !has_groups {
            if data.disk.follows_log() {
                data.drivers().write_log();
            }
            data.replicas.flush(&data.replog);
            return;
        }
        let now = data.mono();
        let end = data.replog.end();
        if let Some(committed) = data.commit_point.committed_offset().filter(|_| self.leads()) {
            self.group_delay = data.group_commit.delay(now, committed, end);
        }
        if self.group_delay.is_some() {
            data.commit_point.add_waiting_worker(DRIVER);
            return;
        }
        data.group_commit.on_sending(now, end);
        data.replicas.flush(&data.replog);
        data.drivers().write_log();
    }

    /// A message may tell of a write, so with durable writes it waits until that is committed.
    fn pass_messages_on(&mut self) {
        if !self.leads() {
            self.messages.clear();
        }
        let data = &self.data;
        let point = &self.data.commit_point;
        if point.is_on() && !self.messages.is_empty() {
            point.add_waiting_worker(DRIVER);
        }
        while let Some(held) =
            self.messages.pop_front_if(|held| !point.is_on() || point.may_show_log(data, held.log_end))
        {
            let packet::Published { sharded, channel, message } = held.packet;
            data.drivers().publish_to_cluster(sharded, &channel, &message);
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.ready.is_empty() && self.messages.is_empty()
    }

    /// Counts a command that this thread has coordinated.
    pub(super) fn count(&self, command: &Command) {
        self.local.count_call(command, 0, crate::data::stats::Verdict::Done);
    }

    pub(super) fn is_paused(&self) -> bool {
        self.leads() && self.local.published.pause.is_some_and(|pause| crate::os::clock::unix_now() < pause.until)
    }

    pub(super) fn map(&self) -> Option<&Arc<Map>> {
        self.local.published.cluster.as_ref().map(|routing| &routing.map)
    }

    pub(super) fn leads(&self) -> bool {
        !self.is_outdated && self.local.published.role == Role::Primary && self.local.published.loading == Loading::No
    }

    pub(super) fn is_causal_pipeline(&self, id: TxnId) -> bool {
        self.drafts.get(&id).is_some_and(|draft| draft.asker.is_causal_pipeline)
    }

    pub(super) fn owns(&self, slot: u16) -> bool {
        self.leads() && self.map().is_some_and(|map| map.is_ours(slot))
    }

    /// A slot that moves key by key may have its keys on two shards, so transactions wait until it has moved.
    pub(super) fn serves(&self, slot: u16) -> bool {
        self.owns(slot)
            && !self.is_fenced
            && !self.local.published.is_paused(false)
            && !self.local.published.awaits_clock()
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

    /// See [`quorate_txn::Host::commit`].
    pub(super) fn commit(&mut self, id: TxnId, writes: &[Piece], record: Option<Record>, receipt: Option<Receipt<'_>>) {
        let (slots, held_back) = self.drafts.remove(&id).map(|draft| (draft.slots, draft.held_back)).unzip();
        let scope = Scope { expiry: Expiry::Ignore, ..self.local.published.scope(self.now.unix, Rng::new(0)) };
        let writes = Vec::from_iter(writes.iter().filter(|write| !write.bytes.is_empty()).filter_map(decode));
        if let Some(Receipt { mut recorder, reply }) = receipt {
            let has_effects =
                writes.iter().any(|(_, write)| matches!(write, Write::Effect { .. } | Write::Databases { .. }));
            let follows = if has_effects || record.is_some() { Follows::Effects } else { Follows::Nothing };
            recorder.write(reply, follows, &mut self.local.receipt);
        }
        let source = self.local.message_source(&self.data);
        for (_, write) in &writes {
            self.record_message(write);
        }
        let is_logged = if self.is_outdated {
            false
        } else if writes.iter().any(|(_, write)| matches!(write, Write::Databases { .. })) {
            self.commit_exclusively(&writes, record, &scope)
        } else {
            let written = SlotSet::of_slots(writes.iter().map(|(slot, _)| *slot));
            let mut view = self.member.view(written.clone(), &scope);
            let kept = BTreeSet::from_iter(written.iter().filter(|slot| view.keep_draft(*slot)));
            for (slot, write) in &writes {
                take_effect(&mut view, &mut self.local, *slot, write, kept.contains(slot));
            }
            append(&self.data, &mut self.local, record);
            self.ready.extend(view.take_ready());
            true
        };
        if !is_logged {
            self.local.receipt.clear();
            self.local.messages.clear();
            return self.drop_drafts(slots.unwrap_or_default());
        }
        match held_back {
            Some(mut held_back) => held_back.reveal(&self.data, &mut self.local, None),
            None => self.local.stats.dirty.add(writes.len() as i64),
        }
        self.has_changed = true;
        for (_, write) in writes {
            self.publish(write, source);
        }
    }

    fn record_message(&mut self, write: &Write) {
        let Local { published, events, messages, .. } = &mut self.local;
        if !message_log::is_on(&self.data, published) {
            return;
        }
        match write {
            Write::Event { key, class, name } if events.mask.intersects(Class(*class)) => {
                let name = String::from_utf8_lossy(name);
                for (channel, payload) in pubsub::event_messages(events.mask, &name, Db(key.db), &key.name) {
                    messages.add_event(&channel, payload);
                }
            }
            Write::Message { channel, payload, is_sharded } => messages.add_message(*is_sharded, channel, payload),
            Write::Event { .. } | Write::Effect { .. } | Write::Databases { .. } => {}
        }
    }

    fn publish(&mut self, write: Write, source: pubsub::Source) {
        let data = &self.data;
        let mask = self.local.events.mask;
        match write {
            Write::Event { key, class, name } if mask.intersects(Class(class)) => {
                pubsub::publish_event(data, source, mask, &String::from_utf8_lossy(&name), Db(key.db), &key.name);
            }
            Write::Message { channel, payload: message, is_sharded: sharded } => {
                data.pubsub.publish_as(data, source, sharded, &channel, &message);
                let packet = packet::Published { sharded, channel, message };
                self.messages.push_back(HeldMessage { log_end: data.replog.end(), packet });
            }
            Write::Event { .. } | Write::Effect { .. } | Write::Databases { .. } => {}
        }
    }

    pub(super) fn log(&mut self, record: Record) {
        if !self.is_outdated {
            append(&self.data, &mut self.local, Some(record));
        }
    }

    pub(super) fn note_ready(&mut self, db: Db, key: Box<[u8]>) {
        self.ready.push((db, key));
    }

    /// Serves the clients that are blocked on keys which transactions have changed or locked.
    pub(super) fn serve_blocked(&mut self) {
        if !self.may_write() {
            if !self.leads() {
                // A primary that steps down unblocks all clients.
                self.ready.clear();
            }
            return;
        }
        let data = &self.data;
        let local = &mut self.local;
        for (db, key) in self.ready.drain(..) {
            let mut view = self.member.view(SlotSet::One(Slot::of(&key)), &self.scope);
            view.signal(db, &key);
            let later = blocked::serve(data, local, &mut view);
            drop(view);
            blocked::serve_later(data, local, Access::Active(&mut self.member), &self.scope, later);
            local.publish_events(data);
        }
    }
}

fn decode(piece: &Piece) -> Option<(Slot, Write)> {
    let write = Write::decode(&piece.bytes);
    if write.is_none() {
        log::warning(&format!(
            "A write of a transaction over shards is lost in slot {}: its form is unknown",
            piece.slot.0
        ));
    }
    Some((slot_of(piece.slot), write?))
}

/// The command of an effect, if it uses only keys that it names, and these are in one slot.
fn resolve(args: Args<'_>) -> Option<(&'static Command, Slot)> {
    let command = dispatch::resolve(args).ok()?;
    match (command.runner, SlotSet::of_keys(command.spec.keys_of(args))) {
        (Runner::Data(_), SlotSet::One(slot)) if !command.spec.needs_exclusive(args) => Some((command, slot)),
        _ => None,
    }
}

fn job<'j>(command: &'static Command, args: Args<'j>, db: Db, protocol: Protocol, origin: Origin) -> Job<'j> {
    let Runner::Data(run) = command.runner else { unreachable!("the caller has checked the command") };
    Job { spec: command.spec, run, args, db, protocol, origin, output_limit: usize::MAX }
}

/// Adds an effect to those of the whole. Applies it first, unless a draft has done so.
fn take_effect(view: &mut KeyView<'_>, local: &mut Local, slot: Slot, write: &Write, is_applied: bool) {
    let Write::Effect { db, request } = write else { return };
    match is_applied || apply(view, local, slot, Db(*db), request) {
        true => local.total_effects.record_wire(Db(*db), request),
        false => log::warning(&format!("A write of a transaction over shards has failed in slot {}", slot.index())),
    }
}

/// Logs the applied writes and the record in one MULTI.
fn append(data: &Data, local: &mut Local, record: Option<Record>) {
    if let Some(record) = record {
        let mut ping = Vec::new();
        encode_request(&mut ping, &[b"PING", &record.to_text()[..]]);
        let db = local.total_effects.recorded().last().map(|(db, _)| db).or(data.replog.selected());
        local.total_effects.record_wire(db.unwrap_or_default(), &ping);
        data.txn.follow(data, record);
    }
    log_total_effects(data, local);
}

/// Runs an effect as a replica would. Returns whether that has succeeded.
fn apply(view: &mut KeyView<'_>, local: &mut Local, slot: Slot, db: Db, request: &[u8]) -> bool {
    let mut requests = Requests::new(request);
    let Some(request) = requests.read().filter(|_| db.index() < view.space().databases()) else { return false };
    let args = Args::new(&request.words);
    let Some((command, _)) = resolve(args).filter(|(_, named)| *named == slot) else { return false };
    let end = run_data(view, local, &job(command, args, db, Protocol::Resp2, Origin::Replication), &mut Vec::new());
    // The events of the command count, not those of its effects.
    local.events.take();
    view.take_notices();
    matches!(end, End::Replied)
}

/// Runs a command on keys without blocking. Returns its number of changes, and [`take_writes`].
pub(super) fn run_for_writes(
    view: &mut KeyView<'_>,
    local: &mut Local,
    (command, args): (&'static Command, Args<'_>),
    (db, protocol, origin): (Db, Protocol, Origin),
    (reply, limit): (&mut Vec<u8>, usize),
) -> (u64, Option<Vec<Piece>>) {
    run_data(view, local, &Job { output_limit: limit, ..job(command, args, db, protocol, origin) }, reply);
    gather_effects(view, local, db, args);
    let dirty = local.effects.dirty();
    local.effects.clear();
    (dirty, take_writes(local))
}

/// Takes the gathered effects and the events, in place of logging and publishing them. `None` if an effect names two slots.
fn take_writes(local: &mut Local) -> Option<Vec<Piece>> {
    let effect = |(db, request): (Db, &[u8])| {
        let (_, slot) = resolve(Args::new(&Requests::new(request).read()?.words))?;
        Some(Write::Effect { db: db.0, request: request.to_vec() }.piece(slot))
    };
    let effects: Option<Vec<Piece>> = local.total_effects.recorded().map(effect).collect();
    local.total_effects.clear();
    let events = local.events.take().into_iter().map(|event| {
        Write::Event { key: Key::new(event.db, &event.key), class: event.class.0, name: event.name.into() }
            .piece(Slot::of(&event.key))
    });
    Some(effects?.into_iter().chain(events).collect())
}
