//! Runs spanning requests on a thread of its own, so that a slow script delays no vote.
//!
//! Each run starts afresh, over all that its attempt has fetched so far (`stage.rs`). The time and the random seed stay the same
//! during an attempt, so a run repeats the last one as far as that was not dry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use crossbeam_channel::Sender;
use mio::net::UnixStream;
use parking_lot::Mutex;
use quorate_acl::Context;
use quorate_commands::{Args, Origin};
use quorate_keyspace::{Db, Expiry, Keyspace, Member, Scope};
use quorate_resp::ReplyWriter;
use quorate_stdx::{Now, Rng};
use quorate_txn::codec::Wire as _;
use quorate_txn::{Piece, Ran, RequestId, TIMEOUT};

use super::Done;
use super::query::{Answer, BYTES_MAX, COPY_UP_TO, Key, Query, TOO_LARGE, WatchId, borrowed};
use super::stage::{Known, Message, Run, Stage};
use super::store;
use crate::data::clients::client::{Peer, Session, Socket};
use crate::data::clients::sessions::Private;
use crate::data::request::call::{Access, Cx, Local, Stage as _, write_error};
use crate::data::request::{dispatch, guard};
use crate::data::state::Data;
use crate::data::txn::{DRIVER, Event, Inbox, Job};

/// A spanning request with the state of its attempt.
pub(super) struct Work {
    pub(super) job: Job,
    pub(super) known: Known,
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
}

impl Work {
    pub(super) fn new(job: Job, watch: Option<WatchId>) -> Work {
        Work {
            known: Known::new(),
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
            job,
        }
    }

    fn learn(&mut self, answers: Vec<Piece>) -> Result<(), &'static [u8]> {
        for piece in answers {
            self.fetched += piece.bytes.len() as u64;
            match Answer::decode(&piece.bytes).ok_or(store::MALFORMED)? {
                Answer::Key { key, version, value } => _ = self.known.insert(key, (version, value)),
                Answer::Watch { has_changed } => *self.has_changed.get_or_insert_default() |= has_changed,
                Answer::Save { .. } => return Err(store::MALFORMED),
            }
        }
        if self.fetched > BYTES_MAX { Err(TOO_LARGE) } else { Ok(()) }
    }

    /// The queries for all that a run has lacked.
    fn queries(&mut self, run: &mut Run) -> Vec<Piece> {
        let mut queries = Vec::new();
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

struct Runner {
    data: Arc<Data>,
    /// The keyspace for copies, which is empty between two runs.
    copies: Member,
    client: Private,
    local: Local,
    /// The published state from which that of `local` is made.
    generation: u64,
}

pub(super) fn start(data: &Arc<Data>, results: Sender<Done>, inbox: Inbox) -> Sender<Task> {
    let (data, (sender, tasks)) = (Arc::clone(data), crossbeam_channel::unbounded::<Task>());
    let run = move || {
        // A session needs a socket, though nothing is ever sent on this one.
        let (socket, _other_end) = UnixStream::pair().expect("the limit on open files leaves a reserve");
        let client = Private::new(Session::new(Socket::Unix(socket), Peer::Unix(String::new()), data.mono()));
        let mut local = Local::new(data.published(), Arc::default(), DRIVER);
        local.by_slot = true;
        let copies = Arc::new(Keyspace::new(data.space.databases())).join();
        let mut runner = Runner { data, copies, client, local, generation: 0 };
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
    fn run(&mut self, work: &mut Work, answers: Option<Vec<Piece>>) -> Ran {
        if !work.job.is_transaction
            && work.job.commands.first().is_some_and(|words| words[0].eq_ignore_ascii_case(b"bgsave"))
        {
            work.reply = b"+Background saving started\r\n".to_vec();
            return super::backup::next(answers);
        }
        match answers.map(|answers| work.learn(answers)) {
            None => {
                work.known.clear();
                (work.fetched, work.has_changed, work.now, work.began) = (0, None, self.data.now(), Instant::now());
            }
            Some(Err(error)) => return Ran::Failed(error.to_vec()),
            Some(Ok(())) => {}
        }
        work.reply.clear();
        work.messages.clear();
        work.db = work.job.db;
        if work.has_changed == Some(true) {
            ReplyWriter::new(&mut work.reply, work.job.protocol).null_array();
            return Ran::Complete(Vec::new());
        }
        let run = Mutex::new(Run::new(std::mem::take(&mut work.known)));
        let stage = Arc::new(Stage { run, deadline: work.began + TIMEOUT, seed: work.seed as u32 });
        self.run_commands(work, &stage);
        let mut run = std::mem::take(&mut *stage.run.lock());
        (work.known, work.messages) = (std::mem::take(&mut run.known), std::mem::take(&mut run.messages));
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
        let (job, out, now) = (&work.job, &mut work.reply, work.now);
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
                let mut cx = Cx { data, client, session, access, scope, local, net: None, out, now, origin, command };
                stage.run(&mut cx, command, args, origin);
            }
            let mut view = exclusive.view(scope);
            stage.run.lock().installed.iter().for_each(|key| drop(view.remove_raw(Db(key.db), &key.name)));
        });
        local.stage = None;
        work.db = session.db;
    }
}
