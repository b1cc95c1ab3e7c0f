//! Runs the commands of one attempt from a runner's thread: sends their steps through the driver, and waits for the answers.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_cluster::Map;
use quorate_commands::{Args, Flags, Origin, Special, Split};
use quorate_keyspace::{Db, Slot};
use quorate_resp::Protocol;
use quorate_stdx::Now;
use quorate_txn::{Query, Ran};
use rand::seq::IteratorRandom;

use super::batch::Batch;
use super::{Results, Task};
use crate::control::txn::Done;
use crate::control::txn::query::{Action, Answer, Gate, REPLY_TOO_LONG, SaveStep, Step, borrowed, error_reply};
use crate::control::txn::sequence::{self, Notes, Sequence, Setting, Source};
use crate::control::txn::work::source_of;
use crate::data::forward::placement::saves_all_shards;
use crate::data::request::call::{After, Cx, Remote, write_error};
use crate::data::request::route::named_destination;
use crate::data::request::slow;
use crate::data::scripts::script_flags::flags_of;
use crate::data::stats::Verdict;
use crate::data::table::{Command, Runner};
use crate::data::txn::{Call, JobKind, Watched};

/// The reason why an attempt runs no further command.
pub(super) enum Over {
    /// The coordinator has given it up.
    Abandoned,
    /// The request ends with this reply, and changes nothing.
    Failed(Vec<u8>),
    /// A call of a batch has failed, so the request begins again.
    Again,
}

impl From<Vec<u8>> for Over {
    fn from(reply: Vec<u8>) -> Over {
        Over::Failed(reply)
    }
}

pub(in crate::control::txn) struct Exchange {
    pub(super) task: Task,
    results: Results,
    source: Source,
    pub(super) notes: Notes,
    /// Their keys can't be used any more, because the swap happens at the commit.
    pub(super) swapped: Vec<Db>,
    pub(super) over: Option<Over>,
    pub(super) batch: Option<Batch>,
    /// The error with which an owner has refused a step of the present command.
    refusal: Option<Vec<u8>>,
    /// A step of the present command has changed something.
    has_changed: bool,
}

impl Exchange {
    pub(super) fn new(task: Task, results: Results) -> Exchange {
        let (notes, swapped, over, batch, refusal, has_changed) = Default::default();
        Exchange { source: source_of(&task.job), task, results, notes, swapped, over, batch, refusal, has_changed }
    }

    pub(super) fn is_over(&self) -> bool {
        self.over.is_some()
    }

    /// The notes of an attempt that is complete.
    pub(super) fn end(&mut self, is_too_long: bool) -> Result<Notes, Over> {
        match self.over.take() {
            Some(over) => Err(over),
            None if is_too_long => Err(error_reply(REPLY_TOO_LONG).into()),
            None => Ok(std::mem::take(&mut self.notes)),
        }
    }

    pub(super) fn setting<'m>(&self, map: &'m Map, (db, protocol): (Db, Protocol), limit: usize) -> Setting<'m> {
        let is_transaction = self.task.job.kind == JobKind::Transaction;
        Setting { map, db, protocol, limit, source: self.source, is_transaction }
    }

    /// Takes one round. There is at least one query.
    pub(super) fn ask(&mut self, queries: Vec<Query>) -> Result<Vec<Answer>, Over> {
        self.results.send(Done { request: self.task.request, ran: Ran::Needs(queries), product: None });
        let answers = Answer::decode_all(self.task.answers.recv().map_err(|_| Over::Abandoned)?)?;
        for answer in &answers {
            match answer {
                Answer::Refused { error } => _ = self.refusal.get_or_insert_with(|| error.clone()),
                Answer::Reply { has_changed, .. } => self.has_changed |= has_changed,
                _ => {}
            }
        }
        Ok(answers)
    }

    /// As [`Exchange::ask`], for steps whose refusal ends the request.
    pub(super) fn demand(&mut self, setting: &Setting<'_>, queries: Vec<Query>) -> Result<Vec<Answer>, Over> {
        let answers = if queries.is_empty() { Vec::new() } else { self.ask(queries)? };
        match answers.iter().find(|answer| matches!(answer, Answer::Refused { .. })) {
            Some(Answer::Refused { error }) => Err(setting.refusal(error).into()),
            _ => Ok(answers),
        }
    }

    /// Runs `work` unless the attempt is over. Its failure ends the attempt.
    fn unless_over(
        &mut self,
        cx: &mut Cx<'_, '_>,
        work: impl FnOnce(&mut Self, &mut Cx<'_, '_>, &Setting<'_>) -> Result<(), Over>,
    ) {
        let map = Arc::clone(&self.task.map);
        let start = cx.out.len();
        let setting = self.setting(&map, (cx.session.db, cx.session.protocol), cx.output_limit);
        if self.over.is_none() {
            self.refusal = None;
            self.has_changed = false;
            self.over = work(self, cx, &setting).err();
            // As on one server, a script can catch the error of its first write.
            let is_first = matches!(self.source, Source::Script { has_written: false, .. }) && !self.has_changed;
            if let Some(error) = self.refusal.take().filter(|_| is_first) {
                cx.out.truncate(start);
                cx.reply().error(&error);
                self.over = None;
            }
        }
        if self.over.is_some() {
            cx.out.truncate(start);
            cx.reply().error(b"ERR the request ends here");
        }
    }

    pub(super) fn run_sequence(&mut self, cx: &mut Cx<'_, '_>, watched: Option<&Watched>, calls: &[Call]) {
        self.unless_over(cx, |exchange, cx, setting| exchange.sequence(cx.out, setting, watched, calls));
    }

    pub(super) fn sequence(
        &mut self,
        out: &mut Vec<u8>,
        setting: &Setting<'_>,
        watched: Option<&Watched>,
        calls: &[Call],
    ) -> Result<(), Over> {
        for call in calls.iter().filter(|_| !self.swapped.is_empty()) {
            self.check_swapped(setting.db, call.command, Args::new(&borrowed(&call.words)))?;
        }
        let mut sequence = Sequence::default();
        let mut queries = watched.map(|watched| sequence.watch(watched)).unwrap_or_default();
        loop {
            queries.extend(sequence.advance(calls, setting, &mut self.notes, out)?);
            if queries.is_empty() {
                return Ok(());
            }
            let answers = self.ask(std::mem::take(&mut queries))?;
            sequence.on_answers(answers, setting, &mut self.notes)?;
        }
    }

    fn check_swapped(&self, db: Db, command: &Command, args: Args<'_>) -> Result<(), Over> {
        let may_use =
            self.swapped.contains(&db) || (!self.swapped.is_empty() && named_destination(command.spec, args).is_some());
        if may_use && matches!(command.runner, Runner::Data(_)) {
            let error = "ERR A request on several shards can't use a database after its SWAPDB. Nothing was done";
            return Err(error_reply(error).into());
        }
        Ok(())
    }

    /// Runs a command that needs the owners. Returns false, with nothing done, for any other one.
    fn run_at_owners(&mut self, cx: &mut Cx<'_, '_>, command: &'static Command, args: Args<'_>) -> bool {
        let is_taken = sequence::takes(&self.task.map, command, args);
        // The answer to a script's first write decides about the gates of all later ones.
        let has_written = matches!(self.source, Source::Script { has_written: true, .. });
        if is_taken && cx.local.is_reply_unread && self.task.may_batch && has_written && self.swapped.is_empty() {
            self.add_to_batch(Call::new(command, args), cx.session.db, cx.output_limit);
            cx.reply().null();
            return true;
        }
        if !is_taken {
            self.send_batch();
        }
        let spec = command.spec;
        let had_written = std::mem::take(&mut self.notes.has_written);
        let has_keys = matches!(command.runner, Runner::Data(_));
        let is_ours = is_taken
            || has_keys
            || matches!(spec.split, Split::Shards(_))
            || (self.source == Source::Client && saves_all_shards(command, args));
        if is_ours {
            self.unless_over(cx, |exchange, cx, setting| {
                exchange.check_swapped(setting.db, command, args)?;
                match spec.split {
                    _ if is_taken => exchange.run_behind_batch(cx.out, setting, Some(Call::new(command, args))),
                    Split::Shards(kind) => exchange.run_on_databases(cx, setting, (command, kind), args),
                    _ if has_keys => exchange.combine(cx, setting, command, args),
                    _ => exchange.save(cx, setting),
                }
            });
        }
        // As on one server, a script that has begun to write may go on, however full the memory is. But each shard that it
        // turns to must have let it begin.
        if let Source::Script { gate, has_written } = &mut self.source
            && self.notes.has_written
        {
            *gate = gate.or(Some(Gate::of(spec.flags)));
            *has_written = true;
        }
        self.notes.has_written |= had_written;
        is_ours
    }

    fn save(&mut self, cx: &mut Cx<'_, '_>, setting: &Setting<'_>) -> Result<(), Over> {
        let shards = super::databases::by_shard(setting.map);
        let mut steps = Vec::from_iter(shards.into_iter().map(|slots| (slots, SaveStep::Lock)));
        while !steps.is_empty() {
            let queries =
                steps.iter().map(|(slots, step)| Step::of(Action::Save { step: *step }).on(slots.clone())).collect();
            let answers = self.demand(setting, queries)?;
            let mut next_steps = Vec::new();
            for ((slots, _), answer) in steps.iter().zip(answers) {
                if let Answer::Save { next: Some(next) } = answer {
                    next_steps.push((vec![slots[0]], next));
                }
            }
            steps = next_steps;
        }
        cx.reply().simple("Background saving started");
        Ok(())
    }

    /// Locks the declared keys of a script. Returns the source from before.
    fn begin_script(&mut self, cx: &mut Cx<'_, '_>, command: &'static Command, args: Args<'_>) -> Source {
        let gate = flags_of(cx.data, command, args).map(Gate::of);
        self.unless_over(cx, |exchange, _, setting| {
            exchange.notes.note(command, args);
            let step = Step { gate: gate.unwrap_or(Gate::Open), ..Step::of(Action::Lock {}) };
            let mut slots = Vec::from_iter(command.spec.keys_of(args).map(Slot::of));
            if slots.is_empty() && step.gate != Gate::Open && setting.is_transaction {
                // The home must let it begin, as it does outside of a transaction. Any of its slots will do.
                let own = Slot::all().filter(|slot| setting.map.is_ours(slot.index() as u16));
                slots.extend(own.choose(&mut rand::rng()));
            }
            exchange.demand(setting, slots.into_iter().map(|slot| step.on([slot])).collect()).map(drop)
        });
        std::mem::replace(&mut self.source, Source::Script { gate, has_written: false })
    }
}

impl Remote for Mutex<Exchange> {
    fn instant(&self, now: Now) -> Now {
        Now { unix: *self.lock().task.instant.get_or_init(|| now.unix), ..now }
    }

    fn run(&self, cx: &mut Cx<'_, '_>, command: &'static Command, args: Args<'_>, origin: Origin) {
        if self.lock().run_at_owners(cx, command, args) {
            return;
        }
        let is_script = command.spec.flags.has(Flags::SCRIPT);
        let source = is_script.then(|| self.lock().begin_script(cx, command, args));
        match command.runner {
            Runner::Server if !self.is_over() && (is_script || only_reports(command, args)) => {
                run_here(cx, command, args, origin);
            }
            _ => {
                let name = command.full_name.to_uppercase();
                self.fail(&format!("ERR {name} can't be part of a request on several shards. Nothing was done"));
                cx.reply().null();
            }
        }
        if let Some(source) = source {
            let mut exchange = self.lock();
            exchange.send_batch();
            exchange.source = source;
        }
    }

    fn is_over(&self) -> bool {
        // A script asks before each call, and now and then while it computes.
        let mut exchange = self.lock();
        if exchange.batch.as_ref().is_some_and(Batch::is_due) {
            exchange.send_batch();
        }
        exchange.is_over()
    }

    fn fail(&self, error: &str) {
        self.lock().over.get_or_insert_with(|| Over::Failed(error_reply(error)));
    }
}

fn run_here(cx: &mut Cx<'_, '_>, command: &'static Command, args: Args<'_>, origin: Origin) {
    let start = cx.out.len();
    let started = cx.local.ticker.now();
    let outer = (std::mem::replace(&mut cx.command, command), std::mem::replace(&mut cx.origin, origin));
    let outcome = cx.run_function(args);
    (cx.command, cx.origin) = outer;
    let has_failed = std::mem::take(&mut cx.local.after_command) == After::Failed || outcome.is_err();
    match (outcome, command.spec.special) {
        (Err(error), _) => write_error(cx.out, start, &error, &cx.local.stats),
        // No replica and no file has the writes of a transaction before its end.
        (Ok(()), special @ (Special::Wait | Special::WaitAof)) => {
            cx.out.truncate(start);
            cx.out.extend_from_slice(if special == Special::Wait { b":0\r\n" } else { b"*2\r\n:0\r\n:0\r\n" });
        }
        (Ok(()), _) => {}
    }
    let nanos = cx.local.ticker.since(started);
    cx.local.count_call(command, nanos, if has_failed { Verdict::Failed } else { Verdict::Done });
    slow::note(cx.data, &cx.session, cx.local, command, args, nanos);
}

/// Whether a command of the server may run in several attempts, and needs neither keys nor the client's own session.
fn only_reports(command: &Command, args: Args<'_>) -> bool {
    let reports = match command.full_name.split_once('|').unwrap_or((&command.full_name, "")) {
        ("debug", _) => return args.is(1, "PROTOCOL") || args.is(1, "SLEEP"),
        ("ping" | "echo" | "select" | "time" | "unwatch" | "readonly" | "readwrite" | "wait" | "waitaof", _) => {
            return true;
        }
        (_, "reset" | "purge" | "usage") => false,
        ("command" | "info" | "lastsave" | "latency" | "lolwut" | "memory" | "pubsub" | "slowlog", _) | (_, "help") => {
            true
        }
        ("script", "load" | "exists") | ("function", "list" | "stats" | "dump") | ("config", "get") => true,
        ("acl", "cat" | "genpass" | "getuser" | "list" | "users" | "whoami") => true,
        _ => false,
    };
    reports && !command.spec.needs_exclusive(args)
}
