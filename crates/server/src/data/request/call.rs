//! Runs one command: locks its keys' slots, appends its effects to the replication log before it unlocks them, and
//! writes the reply to a buffer.
//!
//! All commands run through this file: those of requests, transactions, scripts, blocked clients and the replication
//! stream.

pub mod functions;
mod general;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use quorate_commands::{Args, Block, Class, CommandError, Effects, Event, Events, Exec, Flags, Origin, Outcome, Spec};
use quorate_gateway::feed::RecordWriter;
use quorate_keyspace::{Db, Exclusive, Flushed, KeyView, Locker, Notice, Place, Scope, Slot, SlotSet};
use quorate_resp::{Lent, Protocol, ReplyWriter};
use quorate_stdx::Now;

use crate::data::clients::client::{Client, Session};
use crate::data::clients::output_limit;
use crate::data::clients::sessions::{Everyone, SessionMut};
use crate::data::memory::evict::{self, Caller, Room};
use crate::data::memory::{Memory, Meter};
use crate::data::network::net::Net;
use crate::data::published::Published;
use crate::data::push::message_log;
use crate::data::push::monitors;
use crate::data::push::pubsub::{self, Source};
use crate::data::replication::appender::Appender;
use crate::data::request::blocked;
use crate::data::request::held_back::Trial;
use crate::data::request::slow;
use crate::data::scripts::Interpreter;
use crate::data::state::Data;
use crate::data::stats::{Statistics, Verdict};
use crate::data::table::{Command, DataRun};
use crate::os::log;
use crate::os::ticks::{Tick, Ticker};

/// State that a thread keeps from one command to the next.
pub struct Local {
    /// Effects of the current command.
    pub effects: Effects,
    /// Effects of the current transaction or script as a whole.
    pub total_effects: Effects,
    /// The receipt that precedes the next effects in the log; empty between two requests.
    pub receipt: Vec<u8>,
    /// The messages that precede that receipt; empty between two requests.
    pub messages: RecordWriter,
    /// Keyspace events of the current command.
    pub events: Events,
    /// Keys that may serve blocked clients, once the current command is in the replication log.
    pub ready_keys: Vec<(Db, Box<[u8]>)>,
    /// Contents of flushed databases. The thread frees them when it no longer has exclusive access.
    pub flushed_databases: Vec<Flushed>,
    /// The published state (settings, role, users ...), as this thread last saw it.
    pub published: Arc<Published>,
    pub ticker: Ticker,
    /// End of the last command, if the next one follows at once: it is then also that one's start.
    pub last_command_ended_at: Option<Tick>,
    pub meter: Meter,
    pub stats: Arc<Statistics>,
    /// The thread's index among the network threads.
    pub worker: usize,
    pub appender: Appender,
    /// Runs scripts; made for the first one.
    pub interpreter: Option<Box<Interpreter>>,
    /// Reply of the current script.
    pub script_reply: Vec<u8>,
    /// How to continue after a command of the server, besides sending its reply.
    pub after_command: After,
    /// Messages of this turn for other nodes of the cluster. They wait like its replies.
    pub bus_messages: Vec<quorate_cluster::packet::Published>,
    pub shared_replies: super::shared_replies::SharedReplies,
    /// A script was busy when the thread last checked.
    pub saw_busy_script: bool,
    /// Memory was over `maxmemory` before the current request, and there was nothing to evict.
    pub is_out_of_memory: bool,
    /// The current request may use several slots of a cluster, so its effects are logged slot by slot.
    pub logs_by_slot: bool,
    /// `Replicas::has_had_outsider`, if this thread's effects go straight into the log.
    pub has_had_outsider: Option<Arc<AtomicBool>>,
    /// The current command is that of a script which doesn't read the reply.
    pub is_reply_unread: bool,
    /// Set while the commands of a request on several shards run.
    pub remote: Option<Arc<dyn Remote>>,
    /// Set while a request with exclusive access may still be taken back.
    pub trial: Option<Box<Trial>>,
}

/// Runs the commands of a request on several shards at the owners of their keys (`control/txn/runner.rs`).
pub trait Remote: Send + Sync {
    /// The time of the request on all shards. It becomes `now` if no command has needed it yet.
    fn instant(&self, now: Now) -> Now;

    fn run(&self, cx: &mut Cx<'_, '_>, command: &'static Command, args: Args<'_>, origin: Origin);

    /// Whether a script must end, because its result will not be used.
    fn is_over(&self) -> bool;

    /// Ends the request with this error. It changes nothing.
    fn fail(&self, error: &str);
}

/// The next step after a command of the server has returned without an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum After {
    #[default]
    Nothing,
    /// Count it as failed. Its error has been counted already.
    Failed,
    /// Run it again, because it has done nothing. Either it needs exclusive access, or it came from our primary and
    /// must wait for a busy script, or it has blocked its client with `OnPause`.
    Again,
}

impl Local {
    /// Sends a client's message to the other nodes of the cluster, or of the shard. It may tell of a write, so with
    /// `sync-replication` it waits until the writes of this turn are committed. `waits` is the client's own choice.
    pub fn publish_to_cluster(
        &mut self,
        data: &Data,
        waits: Option<bool>,
        sharded: bool,
        channel: &[u8],
        message: &[u8],
    ) {
        if data.is_clustered && data.commit_point.is_on() && waits != Some(false) {
            let channel = channel.to_vec();
            let message = message.to_vec();
            self.bus_messages.push(quorate_cluster::packet::Published { sharded, channel, message });
        } else {
            data.drivers().publish_to_cluster(sharded, channel, message);
        }
    }

    /// Adds a message to those that are logged with the current request, if the log takes messages.
    pub fn record_message(&mut self, data: &Data, is_sharded: bool, channel: &[u8], payload: &[u8]) {
        if message_log::is_on(data, &self.published) {
            self.messages.add_message(is_sharded, channel, payload);
        }
    }

    /// The source of the messages that the current request has recorded.
    pub fn message_source(&self, data: &Data) -> Source {
        if message_log::is_on(data, &self.published) { Source::Logged } else { Source::Unlogged }
    }

    /// Publishes the keyspace events, and first logs those that have come without a write.
    #[cold]
    pub fn publish_events(&mut self, data: &Data) {
        message_log::add_events(data, &self.published, &mut self.events, &mut self.messages);
        message_log::append_alone(data, &mut self.messages, &[]);
        pubsub::publish_events(data, &self.published, &mut self.events);
    }

    /// Writes no effects down until [`Local::unmute`], if nothing reads the log. The caller must hold its slots meanwhile: a new
    /// reader gets the changes from its snapshot, which needs those locks first.
    pub fn mute_without_log(&mut self, data: &Data) {
        self.set_heard(data.replog.is_on() || self.logs_by_slot);
    }

    pub fn unmute(&mut self) {
        self.set_heard(true);
    }

    /// Forgets the effects and events of commands that are taken back.
    pub fn discard_effects(&mut self) {
        self.events.take();
        self.messages.clear();
        self.effects.clear();
        self.total_effects.clear();
    }

    fn set_heard(&mut self, heard: bool) {
        self.effects.set_heard(heard);
        self.total_effects.set_heard(heard);
    }

    /// Replaces the thread's copy of the published state.
    pub fn adopt(&mut self, published: Arc<Published>) {
        self.events.mask = published.notify;
        self.published = published;
    }

    /// Starts or stops holding writes back, as the write fence demands.
    #[cold]
    pub fn toggle_write_hold(&mut self, scope: &mut Scope) {
        let mut published = Published { held: !self.published.held, ..Published::clone(&self.published) };
        published.settle();
        published.update(scope);
        self.adopt(Arc::new(published));
    }
}

/// The part of the data that a command may use.
pub enum Access<'a, 'b> {
    /// The thread is active, and holds no slot yet.
    Active(&'a mut Locker),
    /// The thread has exclusive access to all data.
    Exclusive(&'a mut Exclusive<'b>),
    /// None: a running script holds the data, or keeps this thread waiting. The command needs no data.
    Withheld,
}

impl Local {
    pub fn new(published: Arc<Published>, stats: Arc<Statistics>, worker: usize) -> Local {
        let mut events = Events::default();
        events.mask = published.notify;
        Local {
            effects: Effects::default(),
            total_effects: Effects::default(),
            receipt: Vec::new(),
            messages: RecordWriter::default(),
            events,
            ready_keys: Vec::new(),
            flushed_databases: Vec::new(),
            ticker: Ticker::new(),
            last_command_ended_at: None,
            meter: Meter::new(),
            published,
            stats,
            worker,
            interpreter: None,
            script_reply: Vec::new(),
            after_command: After::Nothing,
            bus_messages: Vec::new(),
            saw_busy_script: false,
            is_out_of_memory: false,
            logs_by_slot: false,
            has_had_outsider: None,
            shared_replies: Default::default(),
            is_reply_unread: false,
            remote: None,
            trial: None,
            appender: Appender::default(),
        }
    }

    /// Makes room before a command runs, if memory is over the limit. The thread must be active and hold no slot.
    #[inline]
    pub fn make_room(&mut self, data: &Data, locker: &mut Locker, scope: &Scope) -> Room {
        let limit = self.published.memory.max;
        if limit == 0 || self.meter.used(&data.memory) <= limit {
            return Room::Enough;
        }
        self.evict(data, locker, scope)
    }

    #[cold]
    fn evict(&mut self, data: &Data, locker: &mut Locker, scope: &Scope) -> Room {
        let Local { published, meter, events, .. } = self;
        evict::make_room(data, locker, &mut Caller { published, meter, events }, scope)
    }

    /// Reports freed memory. Call it before the count of unsent messages falls: otherwise another thread takes the free
    /// memory for memory in use, and evicts keys.
    #[cold]
    pub fn tell_freed(&mut self, memory: &Memory) {
        if self.published.memory.max > 0 {
            self.meter.tell(memory);
        }
    }

    /// Counts a command that has run, with its duration in nanoseconds.
    #[inline(always)]
    pub fn count_call(&self, command: &Command, nanos: u64, verdict: Verdict) {
        self.stats.called(command, nanos, verdict);
        if self.published.track_latency {
            self.stats.of(command).durations.record(nanos);
        }
    }
}

impl<'b> Access<'_, 'b> {
    /// The same access, borrowed for a shorter time.
    pub fn reborrow(&mut self) -> Access<'_, 'b> {
        match self {
            Access::Active(member) => Access::Active(member),
            Access::Exclusive(exclusive) => Access::Exclusive(exclusive),
            Access::Withheld => Access::Withheld,
        }
    }

    /// Locks these slots and returns a view of them. With exclusive access it is a view of everything.
    #[inline]
    pub fn view<'v>(&'v mut self, slots: SlotSet, scope: &'v Scope) -> KeyView<'v> {
        match self {
            Access::Active(member) => member.view(slots, scope),
            Access::Exclusive(exclusive) => exclusive.view(scope),
            Access::Withheld => unreachable!("a script runs commands on data itself"),
        }
    }

    /// As [`Access::view`], but returns `None` if it has to wait for a slot and `gives_up` returns true.
    #[inline]
    pub fn view_unless<'v>(
        &'v mut self,
        slots: SlotSet,
        scope: &'v Scope,
        gives_up: impl Fn() -> bool,
    ) -> Option<KeyView<'v>> {
        match self {
            Access::Active(member) => member.view_unless(slots, scope, gives_up),
            other => Some(other.view(slots, scope)),
        }
    }

    /// The proof of exclusive access.
    ///
    /// # Panics
    /// If the command's specification lacks `Flags::EXCLUSIVE`.
    pub fn exclusive(&mut self) -> &mut Exclusive<'b> {
        match self {
            Access::Exclusive(exclusive) => exclusive,
            Access::Active(_) | Access::Withheld => panic!("the command's specification lacks Flags::EXCLUSIVE"),
        }
    }
}

/// The parts of a thread that a command uses, besides sessions and keys.
pub struct Parts<'a> {
    pub data: &'a Arc<Data>,
    pub local: &'a mut Local,
    /// The time and the rules of expiry for the current batch of commands.
    pub scope: &'a Scope,
    pub now: Now,
    /// The thread's sockets, while it runs a request from one of them.
    pub net: Option<&'a mut Net>,
}

/// A request with its command.
#[derive(Clone, Copy)]
pub struct Request<'r> {
    pub command: &'static Command,
    pub args: Args<'r>,
    /// The request as it came; `None` if the replication log needs it in another form.
    pub raw: Option<&'r [u8]>,
    /// The place of the first argument, if that is known and a key of the selected database.
    pub place: Option<Place>,
}

/// The context of a command of the server.
pub struct Cx<'a, 'b> {
    pub data: &'a Arc<Data>,
    pub client: &'a Arc<Client>,
    pub session: SessionMut<'a>,
    pub access: Access<'a, 'b>,
    /// The time and the rules of expiry for the current batch of commands.
    pub scope: &'a Scope,
    pub local: &'a mut Local,
    /// The thread's sockets, while it runs a request from one of them.
    pub net: Option<&'a mut Net>,
    /// The buffer for replies.
    pub out: &'a mut Vec<u8>,
    /// The length in bytes beyond which `out` is cut; see `clients/output_limit.rs`.
    pub output_limit: usize,
    pub now: Now,
    /// The source of the command: a client, a script or the replication stream.
    pub origin: Origin,
    pub command: &'static Command,
}

impl<'b> Cx<'_, 'b> {
    #[inline]
    pub fn reply(&mut self) -> ReplyWriter<'_> {
        ReplyWriter::within(self.out, self.session.protocol, self.output_limit)
    }

    /// All sessions, during exclusive access.
    ///
    /// # Panics
    /// If the command's specification lacks `Flags::EXCLUSIVE`.
    pub fn everyone(&mut self) -> Everyone<'_, 'b> {
        self.data.scripts.everyone(&mut self.session, self.access.exclusive())
    }

    /// Runs `work` with the output back in the session, for commands that measure a client's memory.
    pub fn with_output_in_place<R>(&mut self, work: impl FnOnce(&mut Self) -> R) -> R {
        std::mem::swap(self.out, &mut self.session.out);
        let result = work(self);
        std::mem::swap(self.out, &mut self.session.out);
        result
    }

    /// A view of the slots of `keys`, or of everything with exclusive access.
    pub fn view<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) -> KeyView<'_> {
        self.access.view(SlotSet::of_keys(keys), self.scope)
    }
}

/// A data command with everything it needs besides its view.
pub struct Job<'j> {
    pub spec: &'static Spec,
    pub run: fn(&mut Exec<'_, '_>, Args<'_>) -> Outcome,
    pub args: Args<'j>,
    pub db: Db,
    pub protocol: Protocol,
    pub origin: Origin,
    /// As [`Cx::output_limit`].
    pub output_limit: usize,
}

/// The outcome of a data command.
pub enum End {
    /// The reply is in the buffer.
    Replied,
    /// The error is in the buffer.
    Failed,
    /// The client has to wait; nothing is in the buffer.
    Blocks(Block),
}

/// Runs a data command on a view that covers its keys. Afterwards `local.effects` has its effects.
#[inline(always)]
pub fn run_data(view: &mut KeyView<'_>, local: &mut Local, job: &Job<'_>, out: &mut Vec<u8>) -> End {
    view.set_writes(job.spec.flags.has(Flags::WRITE));
    let lent = None;
    let is_plain_port = local.logs_by_slot;
    let end = run_lending(view, local, job, out, lent, is_plain_port);
    if local.logs_by_slot || local.published.logs_by_slot {
        crate::data::forward::by_slot::rewrite(view, local, job);
    }
    end
}

/// As [`run_data`]. The command may lend long strings to `out`, and notes them in `lent`.
#[inline(always)]
fn run_lending(
    view: &mut KeyView<'_>,
    local: &mut Local,
    job: &Job<'_>,
    out: &mut Vec<u8>,
    lent: Option<&mut Lent>,
    is_plain_port: bool,
) -> End {
    let start = out.len();
    local.effects.clear();
    local.events.begin();
    let mut exec = Exec {
        now: view.scope().now,
        db: job.db,
        keys: view,
        reply: ReplyWriter::within(out, job.protocol, job.output_limit),
        lent,
        effects: &mut local.effects,
        events: &mut local.events,
        settings: if is_plain_port { &local.published.plain_settings } else { &local.published.settings },
        origin: job.origin,
        block: None,
    };
    let outcome = exec.pass_quarantine(job.spec, job.args).and_then(|()| (job.run)(&mut exec, job.args));
    let block = exec.block.take();
    match (outcome, block) {
        (Ok(()), None) => End::Replied,
        (Ok(()), Some(block)) => End::Blocks(block),
        (Err(error), _) => {
            write_error(out, start, &error, &local.stats);
            End::Failed
        }
    }
}

/// Replaces everything that a command has written since `start` with an error.
#[cold]
pub fn write_error(out: &mut Vec<u8>, start: usize, error: &CommandError, stats: &Statistics) {
    out.truncate(start);
    let text = error.wire();
    stats.error(&text);
    if let Some(note) = error.note() {
        log::warning(&note);
    }
    ReplyWriter::new(out, Protocol::Resp2).error(&text);
}

/// Appends a command's effects to the replication log while its slots are still locked. `raw` is the request as it
/// came; `None` if it has to be encoded again.
#[inline]
pub fn log_effects(data: &Data, view: &mut KeyView<'_>, local: &mut Local, db: Db, args: Args<'_>, raw: Option<&[u8]>) {
    if view.has_notices() {
        log_notices(data, view, local);
    }
    let change_count = local.effects.dirty();
    if change_count > 0 {
        local.stats.dirty.add(change_count as i64);
    }
    if !data.replog.is_on() {
        return;
    }
    if !local.events.is_empty() && local.published.logs_messages {
        log_with_records(data, view, local, db, args, raw);
    } else if local.effects.is_verbatim() {
        match raw {
            Some(raw) => local.appender.append(&data.replog, view, db, raw),
            None => {
                let mut wire = Vec::new();
                quorate_resp::encode_request(&mut wire, args.words());
                local.appender.append(&data.replog, view, db, &wire);
            }
        }
    } else if local.effects.recorded().len() > 0 {
        local.appender.append_all(&data.replog, view, local.effects.recorded());
    } else if local.effects.is_told() {
        log_aside(data, local, args, raw);
    }
}

/// Appends a command's effects behind its events and its receipt.
#[inline(never)]
pub fn log_with_records(
    data: &Data,
    view: &KeyView<'_>,
    local: &mut Local,
    db: Db,
    args: Args<'_>,
    raw: Option<&[u8]>,
) {
    let Local { effects, events, messages, receipt, published, appender, .. } = local;
    if !effects.is_verbatim() && effects.recorded().len() == 0 {
        return;
    }
    message_log::add_events(data, published, events, messages);
    let slots = view.locked_slots();
    let end = match raw {
        _ if !effects.is_verbatim() => message_log::append(data, messages, receipt, slots, effects.recorded()),
        Some(raw) => message_log::append(data, messages, receipt, slots, std::iter::once((db, raw))),
        None => {
            let mut wire = Vec::new();
            quorate_resp::encode_request(&mut wire, args.words());
            message_log::append(data, messages, receipt, slots, std::iter::once((db, &wire[..])))
        }
    };
    appender.note_append(end);
}

/// Appends a command that changes no data to the replication log.
#[cold]
fn log_aside(data: &Data, local: &mut Local, args: Args<'_>, raw: Option<&[u8]>) {
    let end = match raw {
        Some(raw) => data.replog.append_aside(raw),
        None => {
            let mut wire = Vec::new();
            quorate_resp::encode_request(&mut wire, args.words());
            data.replog.append_aside(&wire)
        }
    };
    local.appender.note_append(end);
}

/// Propagates the removal of expired keys, and reports their events and those of new keys.
#[cold]
pub fn log_notices(data: &Data, view: &mut KeyView<'_>, local: &mut Local) {
    let name: &[u8] = if local.published.lazy.expire { b"UNLINK" } else { b"DEL" };
    let (mut events, all_gone) = take_notices(view);
    for gone in all_gone {
        if message_log::is_on(data, &local.published) {
            for event in &mut events[gone.events.clone()] {
                message_log::add_event(&local.published, local.events.mask, event, &mut local.messages);
            }
        }
        if data.replog.is_on() {
            let mut wire = Vec::new();
            quorate_resp::encode_request(&mut wire, &gone.words(name, &local.published));
            message_log::append(
                data,
                &mut local.messages,
                &[],
                view.locked_slots(),
                std::iter::once((gone.db, &wire[..])),
            );
        }
    }
    local.events.note_before(events.into_iter());
}

/// An expired key, or expired fields of a hash.
struct Gone {
    db: Db,
    key: Box<[u8]>,
    /// Empty if the whole key is gone.
    fields: Vec<Box<[u8]>>,
    /// The indices of its events.
    events: std::ops::Range<usize>,
}

impl Gone {
    /// The request that removes the same at replicas. `name` is the command that removes a whole key.
    fn words<'g>(&'g self, name: &'g [u8], published: &Published) -> Vec<&'g [u8]> {
        let name = if self.fields.is_empty() { name } else { b"HDEL" };
        let mut words = Vec::with_capacity(2 + self.fields.len());
        words.push(published.own_removal(name));
        words.push(&self.key);
        words.extend(self.fields.iter().map(|field| &**field));
        words
    }
}

/// Returns the events of expired and new keys, which belong before those of the command, and the expired keys and fields.
#[cold]
fn take_notices(view: &mut KeyView<'_>) -> (Vec<Event>, Vec<Gone>) {
    let event = |class, name, db, key| Event { class, name, db, key, is_logged: false };
    let mut events = Vec::new();
    let mut gone = Vec::new();
    for notice in view.take_notices() {
        let first = events.len();
        match notice {
            Notice::Expired(expired) => {
                events.push(event(Class::EXPIRED, "expired", expired.db, expired.key.clone()));
                gone.push(Gone { db: expired.db, key: expired.key, fields: Vec::new(), events: first..events.len() });
            }
            Notice::Fields { db, key, fields, emptied } => {
                events.push(event(Class::HASH, "hexpired", db, key.clone()));
                if emptied {
                    events.push(event(Class::GENERIC, "del", db, key.clone()));
                }
                gone.push(Gone { db, key, fields, events: first..events.len() });
            }
            Notice::New { db, key } => events.push(event(Class::NEW, "new", db, key)),
        }
    }
    (events, gone)
}

/// Adds the effects of a command to those of its transaction or script. The caller counts its changes.
pub fn gather_effects(view: &mut KeyView<'_>, local: &mut Local, db: Db, args: Args<'_>) {
    gather_notices(view, local);
    gather(local, db, args);
}

/// Adds the removal of expired keys to the effects of the transaction or script. Also reports their events and those of
/// new keys.
pub fn gather_notices(view: &mut KeyView<'_>, local: &mut Local) {
    if !view.has_notices() {
        return;
    }
    let (events, all_gone) = take_notices(view);
    local.events.note_before(events.into_iter());
    for gone in all_gone {
        local.total_effects.record(gone.db, &gone.words(b"DEL", &local.published));
    }
}

/// As [`gather_effects`], for a command that used no keys.
pub fn gather(local: &mut Local, db: Db, args: Args<'_>) {
    if local.effects.is_verbatim() || local.effects.is_told() {
        local.total_effects.record(db, args.words());
    } else {
        for (db, wire) in local.effects.recorded() {
            local.total_effects.record_wire(db, wire);
        }
    }
}

/// Appends the effects of a transaction or script to the replication log, as a whole.
pub fn log_total_effects(data: &Data, local: &mut Local) {
    log_total_effects_in(data, local, &[]);
}

/// The same if they change only these slots, which are still locked.
pub fn log_total_effects_in(data: &Data, local: &mut Local, slots: &[Slot]) {
    if data.replog.is_on() && local.total_effects.recorded().len() > 0 {
        message_log::add_events(data, &local.published, &mut local.events, &mut local.messages);
        let end = message_log::append(data, &mut local.messages, &local.receipt, slots, local.total_effects.recorded());
        local.appender.note_append(end);
    } else if data.replog.is_on() {
        message_log::append_alone(data, &mut local.messages, &local.receipt);
    }
    local.receipt.clear();
    local.total_effects.clear();
}

/// A command that runs, with the state when it began.
pub struct Began<'r> {
    pub command: &'static Command,
    pub args: Args<'r>,
    pub origin: Origin,
    pub started_at: Tick,
    /// [`Appender::append_count`] at that time.
    pub append_count: u64,
}

/// Updates the statistics, MONITOR, the slow log and keyspace events after a command. Returns its duration in
/// nanoseconds.
#[inline]
pub fn account(data: &Arc<Data>, session: &mut Session, local: &mut Local, began: Began<'_>, verdict: Verdict) -> u64 {
    let Began { command, args, origin, started_at, append_count } = began;
    let ended_at = local.ticker.now();
    local.last_command_ended_at = Some(ended_at);
    let nanos = local.ticker.between(started_at, ended_at);
    local.count_call(command, nanos, verdict);
    if local.appender.append_count != append_count {
        session.last_write_end = local.appender.last_end;
    }
    monitors::show(data, session, command, args, origin);
    slow::note(data, session, local, command, args, nanos);
    if !local.events.is_empty() {
        local.publish_events(data);
    }
    nanos
}

/// Runs a plain command of a client with the same result as [`Cx::call_at`]; `worker/plain.rs` says which checks have
/// passed. Returns false, with nothing done, if a busy script holds the slot.
#[inline(always)]
pub fn call_plain(
    parts: Parts<'_>,
    session: &mut Session,
    locker: &mut Locker,
    run: DataRun,
    request: Request<'_>,
    place: Place,
) -> bool {
    let Parts { data, local, scope, .. } = parts;
    let Request { command, args, raw, .. } = request;
    let started_at = local.last_command_ended_at.take().unwrap_or_else(|| local.ticker.now());
    let append_count = local.appender.append_count;
    let Some(mut view) = locker.view_of(place.slot, scope, || data.scripts.is_busy()) else { return false };
    view.set_known_hash(args.at(1), place);
    let spec = command.spec;
    let db = session.db;
    let protocol = session.protocol;
    let origin = Origin::Client;
    // A new log reader gets this change from its snapshot, which needs this slot's lock first.
    local.effects.set_heard(data.replog.is_on());
    let output_limit = output_limit::of_plain_client(&local.published, session);
    let job = Job { spec, run, args, db, protocol, origin, output_limit };
    // The client port reads and rewrites the replies in its buffers.
    let lent = if session.port_session.is_none() { Some(&mut session.lent) } else { None };
    // The settings of the client port differ only in a cluster, which has no short path.
    let is_plain_port = false;
    let end = run_lending(&mut view, local, &job, &mut session.out, lent, is_plain_port);
    local.effects.set_heard(true);
    let is_ordinary = view.is_ordinary();
    if !is_ordinary || !local.effects.is_none() {
        log_effects(data, &mut view, local, db, args, raw);
    }
    match data.replog.last_writes() {
        Some(last_writes) if command.reads_named_keys => {
            session.durability.show_up_to(last_writes.end_of(&[place.slot]))
        }
        _ => session.durability.shows_data = true,
    }
    if is_ordinary {
        view.end();
    } else {
        let later = blocked::serve(data, local, &mut view);
        view.end();
        if !later.is_empty() {
            blocked::serve_later(data, local, Access::Active(locker), scope, later);
        }
    }
    let verdict = if matches!(end, End::Failed) { Verdict::Failed } else { Verdict::Done };
    account(data, session, local, Began { command, args, origin, started_at, append_count }, verdict);
    if session.out.len() > output_limit {
        let kept_len = 0;
        output_limit::on_cut(session, kept_len);
    }
    true
}
