//! The server as a running script sees it: which commands it may call, and how they run.
//!
//! A script holds the slots of its keys, or has exclusive access; `scripts.rs` explains when, and why that suffices.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorate_acl::Context;
use quorate_commands::{Args, CommandError, Flags, Origin, Readers, Split, add_inverses};
use quorate_keyspace::{Exclusive, KeyView, Scope, Slot, SlotSet};
use quorate_resp::{Protocol, ReplyWriter};
use quorate_scripting::{Host, InvalidRequest, LogLevel, Replicate, Stop};
use quorate_stdx::{Mono, Now};

use crate::data::clients::client::{self, Client};
use crate::data::clients::sessions::SessionMut;
use crate::data::network::net::Net;
use crate::data::push::monitors;
use crate::data::push::tracking;
use crate::data::request::call::{Access, Cx, End, Job, Local, gather, gather_effects, run_data, write_error};
use crate::data::request::dispatch::{named, resolve};
use crate::data::request::gates;
use crate::data::request::guard;
use crate::data::request::held_back::HeldBack;
use crate::data::request::nested::run_nested;
use crate::data::request::reply_room;
use crate::data::request::route;
use crate::data::request::slow;
use crate::data::request::trial;
use crate::data::scripts::functions::write_log;
use crate::data::scripts::{Busy, BusyScript, Kind, MOST_UNDO, Run};
use crate::data::state::Data;
use crate::data::stats::Verdict;
use crate::data::stats::progress;
use crate::data::stats::slowlog::Sender;
use crate::data::table::{Command, DataRun, Runner};
use crate::data::txn::intents;

/// A script may read more than its client may get: more by all memory in use, and by this many bytes. A buffer that
/// doubles takes up to three times its length, until the allocator returns the earlier ones.
const BEYOND_LIMIT_BYTES: usize = 16 << 20;
const TOO_LONG: CommandError = CommandError::text(
    "ERR The reply to this command is far beyond the client's output limit, or has no room in memory-limit. Ask for less at a time",
);
const ENDS_HERE: &[u8] = b"-ERR the script ends here\r\n";
/// A shutdown stops a script that has run for this time, even if `busy-reply-threshold` is longer.
const SHUTDOWN_WAITS: Duration = Duration::from_secs(5);
const KILLED: &str = "ERR Script killed by user. Nothing was done";

/// The data that a script may use.
pub enum Keys<'k, 'b> {
    /// The slots of its declared keys. All of its changes can be taken back.
    Held(KeyView<'k>),
    /// Everything, by exclusive access.
    Exclusive(&'k mut Exclusive<'b>),
    /// None: its commands run at the owners of their keys.
    Remote,
}

/// The limits of a script.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    pub read_only: bool,
    /// It may write although memory is over `maxmemory`.
    pub allow_oom: bool,
    /// In a cluster, all of its keys must be in one slot.
    pub single_slot: bool,
}

/// The host of one script.
pub struct ScriptHost<'h, 'b> {
    pub data: &'h Arc<Data>,
    /// The client that runs the script.
    pub client: &'h Arc<Client>,
    /// The client's session. While the script runs, database and protocol are the script's own.
    pub session: SessionMut<'h>,
    pub local: &'h mut Local,
    /// The time for expiry, which stands still while the script runs.
    pub scope: &'h Scope,
    /// The same for commands of the server, from the first one on. So it is later than that of any script that had its keys before.
    now: Option<Now>,
    pub keys: Keys<'h, 'b>,
    /// The command that runs the script (EVAL, FCALL ...).
    call: Args<'h>,
    pub declared_slots: SlotSet,
    pub rules: Rules,
    pub run: Arc<Run>,
    net: Option<&'h mut Net>,
    /// Most bytes in the reply to one of the script's commands.
    reply_limit: usize,
    /// A further run of the script would have a higher limit.
    may_get_more_room: bool,
    pub state: State,
}

/// The part of the host that changes while the script runs.
pub struct State {
    started_at: Instant,
    request_began_at: Mono,
    /// The value of `busy-reply-threshold`.
    busy_threshold: Duration,
    /// Set once the script has run for longer than that.
    busy: Option<Busy>,
    /// When this thread last served its other clients.
    served_others_at: Option<Instant>,
    readers: Readers,
    has_written: bool,
    /// Memory was over `maxmemory` when the script began, and nothing could be evicted.
    short_of_memory: bool,
    /// The slot of the script's keys, in a cluster.
    slot: Option<Slot>,
    /// The script has to run again, with exclusive access.
    pub must_run_again: bool,
    /// It has to run again on several shards.
    pub spans_shards: bool,
    /// It has to run again with more room for the replies of its commands.
    pub lacks_room: bool,
    /// A shutdown has stopped the script, and its changes can be taken back.
    pub is_aborted: bool,
    /// The script has done nothing so far that needs exclusive access.
    pub is_harmless: bool,
    held_back: HeldBack,
}

/// The most bytes that a command may give a script.
fn reply_limit(cx: &Cx<'_, '_>) -> usize {
    let used = cx.data.memory.used();
    let limit = cx.output_limit.saturating_add(BEYOND_LIMIT_BYTES + used as usize);
    match cx.local.published.budget {
        Some(budget) => limit.min(budget.reply_for_script(used) as usize),
        None => limit,
    }
}

impl<'h, 'b> ScriptHost<'h, 'b> {
    /// The host of a script that is about to run in the context `cx`. Returns `None` if a busy script is in the way.
    pub fn new(
        cx: &'h mut Cx<'_, 'b>,
        call: Args<'h>,
        declared_slots: SlotSet,
        rules: Rules,
        run: Arc<Run>,
    ) -> Option<ScriptHost<'h, 'b>> {
        let last_limit = reply_limit(cx);
        let keys = match &mut cx.access {
            Access::Active(member) => {
                let data = cx.data;
                let gives_up = || cx.origin == Origin::Client && data.scripts.is_busy();
                let mut view = member.view_unless(declared_slots.clone(), cx.scope, gives_up)?;
                view.keep_undo();
                Keys::Held(view)
            }
            Access::Exclusive(exclusive) => Keys::Exclusive(exclusive),
            Access::Withheld => Keys::Remote,
        };
        let slot = declared_slots.iter().next();
        // As for every other request, memory that is about to be freed counts as room.
        let short_of_memory = cx.local.published.memory.max > 0 && cx.local.is_out_of_memory;
        let may_stop = matches!(keys, Keys::Held(_)) && cx.origin == Origin::Client;
        let room = if may_stop { reply_room::of_script(&cx.local.published, &cx.session) } else { usize::MAX };
        cx.session.protocol = Protocol::Resp2;
        Some(ScriptHost {
            data: cx.data,
            client: cx.client,
            session: cx.session.reborrow(),
            local: cx.local,
            scope: cx.scope,
            now: None,
            keys,
            call,
            declared_slots,
            rules,
            run,
            net: cx.net.as_deref_mut(),
            reply_limit: last_limit.min(room),
            may_get_more_room: room < last_limit,
            state: State {
                started_at: Instant::now(),
                request_began_at: cx.now.mono,
                busy_threshold: cx.data.config.load().busy_reply_threshold.0,
                busy: None,
                served_others_at: None,
                readers: Readers::All,
                has_written: false,
                short_of_memory,
                slot,
                must_run_again: false,
                spans_shards: false,
                lacks_room: false,
                is_aborted: false,
                is_harmless: true,
                held_back: HeldBack::default(),
            },
        })
    }

    /// Postpones the script if a transaction over shards has locked one of the slots that it holds. Returns whether it did.
    pub fn postpone_if_locked(&mut self) -> bool {
        if !matches!(self.keys, Keys::Held(_)) {
            return false;
        }
        let held_slots = || self.declared_slots.clone();
        intents::postpones(self.data, &self.local.published, self.client, &mut self.session, held_slots)
    }

    /// Stops the script for a shutdown, so that no file, replica or client gets a part of its writes.
    #[cold]
    fn abort(&mut self) -> Stop {
        match self.keys {
            Keys::Held(_) => self.state.is_aborted = true,
            Keys::Exclusive(_) if self.state.has_written => self.data.drivers().exit_in_script(),
            Keys::Exclusive(_) | Keys::Remote => {}
        }
        Stop::Shutdown
    }

    /// Takes back all changes of a script that has to run again, or is aborted.
    pub fn take_back(&mut self) {
        if let Keys::Held(view) = &mut self.keys {
            view.take_back();
        }
        self.local.discard_effects();
    }

    pub fn record_messages(&mut self) {
        self.state.held_back.record_messages(self.data, self.local);
    }

    /// Publishes everything that was held back.
    pub fn reveal_held_back(&mut self) {
        self.state.held_back.reveal(self.data, self.local, self.session.durability.waits_for_replicas);
    }

    /// Marks a slow script as busy, and regularly serves the other clients of this thread.
    #[cold]
    fn be_busy(&mut self) {
        if self.state.busy.is_none() {
            crate::os::log::warning(&format!(
                "Slow script detected: still in execution after {} milliseconds. You can try killing the script using \
                 the {} command.",
                self.state.started_at.elapsed().as_millis(),
                if self.run.kind() == Kind::Function { "FUNCTION KILL" } else { "SCRIPT KILL" },
            ));
            let script = BusyScript {
                kind: self.run.kind(),
                name: self.call.at(1).to_vec(),
                words: self.call.words().iter().map(|word| word.to_vec()).collect(),
                since: self.state.started_at,
                sender: Sender { address: self.session.peer.remote(), name: self.session.name.clone() },
            };
            self.state.busy = Some(Busy::begin(Arc::clone(self.data), Arc::clone(&self.run), script));
        }
        let is_time = self.state.served_others_at.is_none_or(|at| at.elapsed() >= Duration::from_millis(20));
        if let Some(net) = &mut self.net
            && is_time
        {
            let now = self.data.now();
            net.serve_busy(self.data, self.session.neighbours(), self.local, self.scope, now);
            self.state.served_others_at = Some(Instant::now());
        }
    }

    /// Shows the command that runs the script to MONITOR, before the script's own commands.
    pub fn show_to_monitors(&mut self, command: &'static Command, args: Args<'_>, origin: Origin) {
        if self.data.monitors.any() {
            let line = monitors::line(&self.session, command, args, origin);
            if matches!(self.keys, Keys::Held(_)) {
                self.state.held_back.monitor_lines.push(line);
            } else if let Some(trial) = &mut self.local.trial {
                trial.held_back.monitor_lines.push(line);
            } else {
                self.data.monitors.send(self.data, &line);
            }
        }
    }

    /// Finds the command that `args` name, and checks that the script may call it.
    fn permitted_command(&mut self, args: Args<'_>) -> Result<&'static Command, CommandError> {
        let command = match resolve(args) {
            Ok(command) => command,
            Err(error) => {
                if let Some(command) = named(args) {
                    self.local.stats.rejected(command);
                }
                let text = match error {
                    CommandError::Arity(_) => "ERR Wrong number of args calling Redis command from script",
                    _ => "ERR Unknown Redis command called from script",
                };
                return Err(CommandError::text(text));
            }
        };
        if let Some(error) = self.acl_error(command, args).or_else(|| self.refusal(command)) {
            self.local.stats.rejected(command);
            return Err(error);
        }
        Ok(command)
    }

    /// The error if the ACL rules of the script's client forbid the command.
    fn acl_error(&self, command: &'static Command, args: Args<'_>) -> Option<CommandError> {
        if self.session.unrestricted {
            return None;
        }
        let refusal = guard::judge(&self.session, command, args)?;
        Some(guard::explain(self.data, self.client, &self.session, command, args, refusal, Context::Lua))
    }

    fn refusal(&self, command: &'static Command) -> Option<CommandError> {
        let flags = command.spec.flags;
        let writes = flags.has(Flags::WRITE);
        if flags.has(Flags::NO_SCRIPT) && !self.data.knobs.disable_deny_scripts.load(Ordering::Relaxed) {
            return Some(CommandError::text("ERR This Redis command is not allowed from script"));
        }
        if self.rules.read_only && flags.any(Flags::WRITE.and(Flags::MAY_REPLICATE)) {
            return Some(CommandError::text("ERR Write commands are not allowed from read-only scripts."));
        }
        let published = &self.local.published;
        let is_healthy = published.fast_path && !self.state.short_of_memory;
        // Commands from our primary or an append-only file have already passed these checks.
        if is_healthy || self.session.kind == client::Kind::Primary {
            return None;
        }
        // A script that has begun to write may continue.
        if writes
            && !self.state.has_written
            && let Some(error) = gates::refuse_write(self.data, published, command, writes)
        {
            return Some(error);
        }
        let lacks_memory = self.state.short_of_memory && !self.rules.allow_oom;
        if lacks_memory && !self.state.has_written && flags.has(Flags::DENY_OOM) {
            return Some(gates::OUT_OF_MEMORY);
        }
        if self.data.journal.is_loading() && flags.has(Flags::READONLY) {
            return Some(CommandError::text(gates::STANDBY_LOADS));
        }
        if published.refuses_stale() && !flags.has(Flags::STALE) {
            return Some(CommandError::text("ERR Can not execute the command on a stale replica"));
        }
        None
    }

    /// The error if another node of the cluster serves the command's keys.
    #[cold]
    fn routing_error(&mut self, command: &'static Command, args: Args<'_>) -> Option<CommandError> {
        let routing = Arc::clone(self.local.published.cluster.as_ref()?);
        if self.session.kind == client::Kind::Primary {
            return None;
        }
        let script_slot = if self.rules.single_slot { Some(&mut self.state.slot) } else { None };
        if let Some(error) = route::elsewhere_for_script(&routing, &self.session, command, args, script_slot) {
            return Some(error);
        }
        // A script has exclusive access if its slot is being migrated.
        let Keys::Exclusive(exclusive) = &mut self.keys else { return None };
        let keys = command.spec.keys_of(args);
        let redirection = route::absent(&routing, &exclusive.view(self.scope), &self.session, keys);
        if redirection.is_some() { Some(route::NOT_LOCAL) } else { None }
    }

    /// Whether the script could run a command while other threads run too.
    fn check_stays_within(&mut self, command: &'static Command, args: Args<'_>) -> bool {
        let spec = command.spec;
        match command.runner {
            Runner::Data(_) => self.check_stays_within_slots(command, args),
            Runner::Server => {
                let is_inert = spec.flags.has(Flags::NO_EFFECT) && spec.keys.is_empty();
                is_inert || matches!(spec.split, Split::Message { .. })
            }
            Runner::Container => true,
        }
    }

    /// The same for a data command: it needs only the declared slots, and can be taken back. Also sets `spans_shards`.
    #[inline]
    fn check_stays_within_slots(&mut self, command: &'static Command, args: Args<'_>) -> bool {
        let spec = command.spec;
        let db = self.session.db;
        let published = &self.local.published;
        let reaches_far = spec.flags.has(Flags::WALKS) || spec.needs_exclusive(args);
        let may_span = !published.fast_path && intents::may_span(published, &self.session);
        let slots = SlotSet::of_keys(spec.keys_of(args));
        self.state.spans_shards = if may_span {
            let has_known_keys = !reaches_far && !spec.keys.is_empty();
            let is_local = has_known_keys && slots.iter().all(|slot| trial::is_here(published, slot));
            !is_local
        } else {
            false
        };
        if reaches_far || self.state.spans_shards || !self.declared_slots.covers(&slots) {
            return false;
        }
        if !spec.flags.has(Flags::WRITE) {
            return true;
        }
        let Keys::Held(view) = &mut self.keys else { return true };
        if view.undo_weight(db, spec.keys_of(args)) <= MOST_UNDO / 8 {
            return true;
        }
        add_inverses(view, db, spec, args, &published.settings.limits);
        view.undo_weight(db, spec.keys_of(args)) <= MOST_UNDO
    }

    /// Runs a data command on the slots that the script holds.
    fn run_held(&mut self, command: &'static Command, run: DataRun, args: Args<'_>, reply: &mut Vec<u8>) -> Verdict {
        let db = self.session.db;
        let Keys::Held(view) = &mut self.keys else { unreachable!("the caller has checked") };
        let protocol = self.session.protocol;
        let output_limit = self.reply_limit;
        let job = Job { spec: command.spec, run, args, db, protocol, origin: Origin::Script, output_limit };
        let end = run_data(view, self.local, &job, reply);
        view.end_inverses();
        self.state.held_back.change_count += self.local.effects.dirty();
        self.local.effects.restrict(self.state.readers, db, args.words());
        if self.session.tracking.is_some() {
            tracking::remember(view, self.client, &self.session, command, args);
        }
        gather_effects(view, self.local, db, args);
        if matches!(end, End::Failed) { Verdict::Failed } else { Verdict::Done }
    }

    /// Runs a command of the server that needs no data.
    fn run_without_data(&mut self, command: &'static Command, args: Args<'_>, reply: &mut Vec<u8>) -> Verdict {
        let db = self.session.db;
        self.local.effects.clear();
        let outcome = match command.spec.split {
            Split::Message { is_sharded } => {
                self.publish_later(args, is_sharded, reply);
                Ok(())
            }
            _ => self.context(command, reply).run_function(args),
        };
        let verdict = match outcome {
            Ok(()) => Verdict::Done,
            Err(error) => {
                write_error(reply, 0, &error, &self.local.stats);
                Verdict::Failed
            }
        };
        self.local.effects.restrict(self.state.readers, db, args.words());
        gather(self.local, db, args);
        verdict
    }

    fn publish_later(&mut self, args: Args<'_>, is_sharded: bool, reply: &mut Vec<u8>) {
        let count = self.state.held_back.publish(self.data, args, is_sharded);
        self.session.has_published = true;
        if !self.data.is_clustered {
            self.local.effects.force();
        }
        ReplyWriter::new(reply, self.session.protocol).count(count);
    }

    fn context<'c>(&'c mut self, command: &'static Command, out: &'c mut Vec<u8>) -> Cx<'c, 'b> {
        let now = match command.runner {
            Runner::Server => *self.now.get_or_insert_with(|| match &self.local.remote {
                Some(remote) => remote.instant(self.data.now()),
                None => self.data.now(),
            }),
            _ => Now { mono: self.state.request_began_at, unix: self.scope.now },
        };
        let access = match &mut self.keys {
            Keys::Held(_) | Keys::Remote => Access::Withheld,
            Keys::Exclusive(exclusive) => Access::Exclusive(exclusive),
        };
        Cx {
            data: self.data,
            client: self.client,
            session: self.session.reborrow(),
            access,
            scope: self.scope,
            local: self.local,
            net: None,
            out,
            output_limit: self.reply_limit,
            now,
            origin: Origin::Script,
            command,
        }
    }

    fn run(&mut self, command: &'static Command, args: Args<'_>, reply: &mut Vec<u8>) {
        if !matches!(self.keys, Keys::Held(_)) {
            if command.spec.flags.has(Flags::NO_SCRIPT) {
                // Only a debugging aid allows such a command. It may use any session, so no other thread may serve its
                // clients now.
                self.state.busy = None;
            }
            let readers = self.state.readers;
            let mut cx = self.context(command, reply);
            run_nested(&mut cx, command, args, Origin::Script, readers);
            return;
        }
        let started_at = self.local.ticker.now();
        let verdict = match command.runner {
            Runner::Data(run) => self.run_held(command, run, args, reply),
            Runner::Server | Runner::Container => self.run_without_data(command, args, reply),
        };
        let nanos = self.local.ticker.since(started_at);
        self.state.held_back.count_call(self.local, command, nanos, verdict);
        slow::note(self.data, &self.session, self.local, command, args, nanos);
        if monitors::shows(self.data, command) {
            self.state.held_back.monitor_lines.push(monitors::line(&self.session, command, args, Origin::Script));
        }
    }
}

impl Host for ScriptHost<'_, '_> {
    fn call(&mut self, argv: &[&[u8]], reply: &mut Vec<u8>) {
        let args = Args::new(argv);
        let command = match self.permitted_command(args) {
            Ok(command) => command,
            Err(error) => {
                write_error(reply, 0, &error, &self.local.stats);
                return;
            }
        };
        if !self.local.published.fast_path
            && !intents::may_span(&self.local.published, &self.session)
            && let Some(error) = self.routing_error(command, args)
        {
            self.local.stats.rejected(command);
            write_error(reply, 0, &error, &self.local.stats);
            return;
        }
        if self.state.is_harmless {
            let stays_within = self.check_stays_within(command, args);
            if !stays_within {
                self.state.is_harmless = false;
                self.state.must_run_again = matches!(self.keys, Keys::Held(_));
            }
        }
        if command.spec.flags.has(Flags::WRITE) && !self.state.must_run_again && !matches!(self.keys, Keys::Remote) {
            // A script that was killed a moment ago ends at its next check.
            let may_write = self.run.may_write();
            if may_write {
                self.state.has_written = true;
            }
        }
        if self.state.must_run_again || self.run.is_killed() {
            reply.extend_from_slice(ENDS_HERE);
            return;
        }
        self.run(command, args, reply);
        if reply.len() > self.reply_limit && self.may_get_more_room {
            self.state.must_run_again = true;
            self.state.lacks_room = true;
            *reply = ENDS_HERE.to_vec();
        } else if reply.len() > self.reply_limit {
            write_error(reply, 0, &TOO_LONG, &self.local.stats);
            reply.shrink_to_fit();
            // The next such reply would not reuse the freed pages, and add its own.
            crate::os::allocator::purge();
            // A sample may have counted the reply, which would raise the limit of the next script.
            self.data.memory.sample(&self.data.trackers);
        }
    }

    fn call_unread(&mut self, argv: &[&[u8]], reply: &mut Vec<u8>) {
        self.local.is_reply_unread = true;
        self.call(argv, reply);
        self.local.is_reply_unread = false;
    }

    fn set_protocol(&mut self, protocol: Protocol) {
        self.session.protocol = protocol;
    }

    fn log(&mut self, level: LogLevel, message: &[u8]) {
        write_log(level, message);
    }

    fn set_replication(&mut self, replicate: Replicate) {
        // All readers share one replication log. So a command for replicas is in the append-only file too.
        self.state.readers = match replicate {
            Replicate { replicas: true, .. } => Readers::All,
            Replicate { aof: true, .. } if self.data.config.load().append_only.enabled => Readers::File,
            Replicate { .. } => Readers::None,
        };
    }

    fn may_run(&mut self, argv: &[&[u8]]) -> Result<bool, InvalidRequest> {
        let args = Args::new(argv);
        let command = resolve(args).map_err(|error| match error {
            CommandError::Arity(_) => InvalidRequest::WrongArity,
            _ => InvalidRequest::UnknownCommand,
        })?;
        let user = self.session.user.as_deref();
        Ok(user.is_none_or(|user| guard::check(user, command, args).is_ok()))
    }

    fn should_stop(&mut self) -> Option<Stop> {
        if self.state.must_run_again || self.local.trial.as_ref().is_some_and(|trial| trial.is_stopped()) {
            return Some(Stop::Again);
        }
        if let Some(remote) = &self.local.remote {
            // This thread holds no slot, so the script never counts as busy. Its writes can be taken back, so it can always be killed.
            if self.run.is_killed() {
                remote.fail(KILLED);
            }
            return remote.is_over().then_some(Stop::Again);
        }
        let elapsed = self.state.started_at.elapsed();
        if elapsed < progress::SCRIPT_MAX {
            self.local.stats.steps.add(1);
        }
        if elapsed >= self.state.busy_threshold {
            self.be_busy();
        }
        if self.run.is_killed() {
            return Some(match self.run.kind() {
                Kind::Script => Stop::ScriptKill,
                Kind::Function => Stop::FunctionKill,
            });
        }
        // A shutdown waits for a script that is likely to end by itself.
        let is_overdue = self.state.busy.is_some() || elapsed >= SHUTDOWN_WAITS;
        if !is_overdue {
            return None;
        }
        let is_shutting_down = self.run.is_ended() || self.data.stopping.load(Ordering::Relaxed);
        if is_shutting_down { Some(self.abort()) } else { None }
    }
}
