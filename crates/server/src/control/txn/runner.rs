//! Runs spanning requests on a thread of its own, so that a slow script delays no vote. The driver runs brief ones itself.
//!
//! Each run starts afresh, over all that its attempt has fetched so far (`stage.rs`). The time and the random seed stay the same
//! during an attempt, so a run repeats the last one as far as that was not dry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use crossbeam_channel::Sender;
use parking_lot::Mutex;
use quorate_acl::Context;
use quorate_commands::{Args, Flags, Origin, Readers};
use quorate_keyspace::{Db, Expiry, Keyspace, Member, Scope};
use quorate_resp::ReplyWriter;
use quorate_stdx::{Now, Rng};
use quorate_txn::codec::Wire as _;
use quorate_txn::{Piece, Ran, RequestId, TIMEOUT};

use super::Done;
use super::query::{Answer, BYTES_MAX, COPY_UP_TO, Key, Query, REPLY_TOO_LONG, TOO_LARGE, WatchId, borrowed};
use super::stage::{Catalog, Known, Message, Run, Stage};
use super::store;
use crate::data::clients::client::{Peer, Session, Socket};
use crate::data::clients::sessions::Private;
use crate::data::request::call::{Access, Cx, Local, write_error};
use crate::data::request::nested::run_nested;
use crate::data::request::table::{self, Command};
use crate::data::request::{dispatch, guard};
use crate::data::state::Data;
use crate::data::txn::{DRIVER, Event, Inbox, Job};

/// Most bytes of a brief request, with its copies.
const BRIEF_BYTES: usize = 4 << 10;
/// Commands without the flag FAST that take no longer than their arguments and keys are large.
const BRIEF: [&str; 4] = ["del", "lmove", "mset", "set"];

/// A spanning request with the state of its attempt.
pub(super) struct Work {
    pub(super) job: Job,
    pub(super) known: Known,
    catalog: Catalog,
    /// The weight up to which the next query for a key asks for a copy. Later attempts keep it.
    copy_up_to: BTreeMap<Key, u64>,
    fetched: u64,
    watch: Option<WatchId>,
    /// Whether a watched key has changed; `None` until the owners were asked.
    has_changed: Option<bool>,
    pub(super) now: Now,
    seed: u64,
    began: Instant,
    /// The reply of the last run, the database that it has selected, and its messages.
    pub(super) reply: Vec<u8>,
    pub(super) db: Db,
    pub(super) messages: Vec<Message>,
    /// Whether the last run has written.
    pub(super) has_written: bool,
}

impl Work {
    pub(super) fn new(job: Job, watch: Option<WatchId>) -> Work {
        Work {
            known: Known::new(),
            catalog: Catalog::default(),
            copy_up_to: BTreeMap::new(),
            fetched: 0,
            watch,
            has_changed: None,
            now: Now { mono: quorate_stdx::Mono(0), unix: quorate_stdx::UnixMs(0) },
            seed: rand::random(),
            began: Instant::now(),
            reply: Vec::new(),
            db: job.db,
            messages: Vec::new(),
            has_written: false,
            job,
        }
    }

    /// Whether the next run takes less time than its way to the runner's thread and back: it has a few fast commands on small data.
    pub(super) fn is_brief(&self, answers: Option<&[Piece]>) -> bool {
        let is_fast = |words: &Vec<Vec<u8>>| {
            let command = dispatch::resolve(Args::new(&borrowed(words)));
            command.is_ok_and(|Command { spec, runner, .. }| {
                matches!(runner, table::Runner::Data(_))
                    && (spec.flags.any(Flags::FAST.and(Flags::BLOCKING)) || BRIEF.contains(&spec.name))
            })
        };
        let sent: usize = self.job.commands.iter().flatten().take(BRIEF_BYTES).map(|word| word.len() + 1).sum();
        let fetched: usize = answers.into_iter().flatten().map(|answer| answer.bytes.len()).sum();
        self.fetched as usize + fetched + sent < BRIEF_BYTES && self.job.commands.iter().all(is_fast)
    }

    fn learn(&mut self, answers: Vec<Piece>) -> Result<(), &'static [u8]> {
        for piece in answers {
            self.fetched += piece.bytes.len() as u64;
            match Answer::decode(&piece.bytes).ok_or(store::MALFORMED)? {
                Answer::Key { key, version, value } => _ = self.known.insert(key, (version, value)),
                Answer::Watch { has_changed } => *self.has_changed.get_or_insert_default() |= has_changed,
                Answer::Shard {} => self.catalog.add_shard(piece.slot),
                Answer::Names { search, found } => self.catalog.add_found(search, found),
                Answer::Save { .. } => return Err(store::MALFORMED),
            }
        }
        if self.fetched > BYTES_MAX { Err(TOO_LARGE) } else { Ok(()) }
    }

    /// The queries for all that a run has lacked.
    fn queries(&mut self, run: &mut Run) -> Vec<Piece> {
        let mut queries = run.database_queries();
        (self.known, self.catalog) = (std::mem::take(&mut run.known), std::mem::take(&mut run.catalog));
        for (key, needs_copy) in std::mem::take(&mut run.missing) {
            let limit = self.copy_up_to.entry(key.clone()).or_insert(COPY_UP_TO);
            if self.known.contains_key(&key) {
                *limit = (*limit * 2).min(BYTES_MAX);
            }
            // A dry run may be wrong about a key's use. So only a key that has come without a copy before must come whole.
            let (copy_up_to, steps) = match needs_copy && self.known.contains_key(&key) {
                true => (BYTES_MAX, Vec::new()),
                false => (*limit, run.steps.remove(&key).unwrap_or_default()),
            };
            queries.push(key.piece(&Query::Key {
                key: key.clone(),
                copy_up_to,
                steps,
                now: self.now.unix.0,
                seed: self.seed,
            }));
        }
        if let (Some(watched), Some(id), None) = (&self.job.watched, self.watch, self.has_changed) {
            let (keys, begins) = (watched.keys.iter().map(|(db, key)| Key::new(*db, key)), !self.job.is_transaction);
            queries.extend(keys.map(|key| key.piece(&Query::Watch { key: key.clone(), id, begins })));
        }
        queries
    }
}

pub(super) struct Task {
    pub(super) request: RequestId,
    pub(super) work: Box<Work>,
    /// `None` begins an attempt.
    pub(super) answers: Option<Vec<Piece>>,
}

pub(super) struct Runner {
    data: Arc<Data>,
    /// The keyspace for copies, which is empty between two runs.
    copies: Member,
    client: Private,
    local: Local,
    /// The published state from which that of `local` is made.
    generation: u64,
}

/// A client for commands that no connection has sent.
pub(super) fn private_client(data: &Data) -> Private {
    let socket = Socket::absent().expect("the limit on open files leaves a reserve");
    Private::new(Session::new(socket, Peer::Unix(String::new()), data.mono()))
}

pub(super) fn start(data: &Arc<Data>, results: Sender<Done>, inbox: Inbox) -> Sender<Task> {
    let (data, (sender, tasks)) = (Arc::clone(data), crossbeam_channel::unbounded::<Task>());
    let run = move || {
        let mut runner = Runner::new(data);
        for Task { request, mut work, answers } in tasks {
            let ran = runner.run(&mut work, answers);
            let _ = results.send((request, work, ran));
            inbox.send(Event::Wake);
        }
    };
    std::thread::Builder::new().name("txn-runner".to_owned()).spawn(run).expect("the system has room for a thread");
    sender
}

impl Runner {
    pub(super) fn new(data: Arc<Data>) -> Runner {
        let mut local = Local::new(data.published(), Arc::default(), DRIVER);
        local.by_slot = true;
        let copies = Arc::new(Keyspace::new(data.space.databases())).join();
        Runner { client: private_client(&data), data, copies, local, generation: 0 }
    }

    pub(super) fn run(&mut self, work: &mut Work, answers: Option<Vec<Piece>>) -> Ran {
        if !work.job.is_transaction
            && work.job.commands.first().is_some_and(|words| words[0].eq_ignore_ascii_case(b"bgsave"))
        {
            work.reply = b"+Background saving started\r\n".to_vec();
            return super::backup::next(answers);
        }
        match answers.map(|answers| work.learn(answers)) {
            None => {
                (work.known, work.catalog) = Default::default();
                (work.fetched, work.has_changed, work.now, work.began) = (0, None, self.data.now(), Instant::now());
            }
            Some(Err(error)) => return Ran::Failed(error.to_vec()),
            Some(Ok(())) => {}
        }
        work.reply.clear();
        work.messages.clear();
        (work.db, work.has_written) = (work.job.db, false);
        if work.has_changed == Some(true) {
            ReplyWriter::new(&mut work.reply, work.job.protocol).null_array();
            return Ran::Complete(Vec::new());
        }
        let seed = work.seed as u32;
        let run = Mutex::new(Run::new(std::mem::take(&mut work.known), std::mem::take(&mut work.catalog), seed));
        let stage = Arc::new(Stage { run, deadline: work.began + TIMEOUT, seed });
        self.run_commands(work, &stage);
        let mut run = std::mem::take(&mut *stage.run.lock());
        if work.reply.len() > work.job.limit {
            run.fail(REPLY_TOO_LONG);
        }
        (work.messages, work.has_written) = (std::mem::take(&mut run.messages), !run.writes.is_empty());
        let queries = work.queries(&mut run);
        match run.failure {
            Some(error) => Ran::Failed(error),
            None if queries.is_empty() => Ran::Complete(run.writes),
            None => Ran::Needs(queries),
        }
    }

    fn run_commands(&mut self, work: &mut Work, stage: &Arc<Stage>) {
        let Runner { data, copies, client, local, generation } = self;
        let published = data.generation.load(std::sync::atomic::Ordering::Acquire);
        if std::mem::replace(generation, published) != published {
            local.adopt(Arc::new(store::for_copies(&data.published())));
        }
        let scope = local.published.scope(work.now.unix, Rng::new(work.seed));
        let scope = &Scope { expiry: Expiry::Remove, broadcasts: false, ..scope };
        let (job, out, limit, now) = (&work.job, &mut work.reply, work.job.limit, work.now);
        let (client, mut session) = client.split();
        session.trust();
        (session.db, session.protocol) = (job.db, job.protocol);
        (session.user, session.unrestricted) = (job.user.clone(), job.user.is_none());
        if job.is_transaction {
            quorate_resp::push_multibulk(out, job.commands.len());
        } else if job.commands.is_empty() {
            ReplyWriter::new(out, job.protocol).ok();
        }
        local.stage = Some(Arc::clone(stage) as _);
        copies.exclusively(|exclusive| {
            for words in job.commands.iter().map(|words| borrowed(words)) {
                let (args, origin) = (Args::new(&words), Origin::Transaction);
                let command = dispatch::resolve(args).expect("the request has passed this check");
                if let Some(refusal) = guard::judge(&session, command, args) {
                    let error = guard::explain(data, client, &session, command, args, (refusal, Context::Multi));
                    write_error(out, out.len(), &error, &local.stats);
                    continue;
                }
                let (session, access, local) = (session.reborrow(), Access::Exclusive(exclusive), &mut *local);
                let mut cx =
                    Cx { data, client, session, access, scope, local, net: None, out, limit, now, origin, command };
                run_nested(&mut cx, command, args, origin, Readers::All);
            }
            stage.run.lock().filled_databases().into_iter().for_each(|db| drop(exclusive.flush(Db(db))));
        });
        local.stage = None;
        work.db = session.db;
    }
}
