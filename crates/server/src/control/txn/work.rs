//! A request on several shards at its coordinator, from its first attempt to its reply.
//!
//! Commands on keys only wait for answers, so the driver runs them itself. Other requests get a thread (`runner.rs`).

use std::sync::Arc;

use crossbeam_channel::Sender;
use quorate_cluster::Map;
use quorate_commands::Args;
use quorate_gateway::PendingDecision;
use quorate_keyspace::Db;
use quorate_stdx::Mono;
use quorate_txn::Ran;

use super::instant::Timing;
use super::query::{Answer, borrowed};
use super::sequence::{self, Notes, Sequence, Setting, Source};
use crate::data::txn::{Job, JobKind};

/// The result of an attempt.
#[derive(Default)]
pub(super) struct Product {
    pub(super) reply: Vec<u8>,
    /// The database that it has left selected.
    pub(super) db: Db,
    pub(super) notes: Notes,
}

pub(super) enum Attempt {
    None,
    /// It takes its locks before it runs (`instant.rs`).
    Locking,
    Here(Sequence, Arc<Map>),
    /// Takes the answers to the thread. That one gives the attempt up when this is dropped.
    Thread(Sender<Vec<Vec<u8>>>),
    /// It has its reply, and only adds a write at this shard (`decisions.rs`).
    Complete,
}

pub(super) struct Work {
    pub(super) job: Arc<Job>,
    pub(super) attempt: Attempt,
    pub(super) product: Product,
    pub(super) timing: Timing,
    /// Its scripts may send calls in batches (`runner/batch.rs`).
    pub(super) may_batch: bool,
    /// When its first attempt has sent steps together with the request for a vote.
    pub(super) votes_asked_at: Option<Mono>,
    /// The last commit that it has asked for, if the decider logs receipts.
    pub(super) decision: Option<PendingDecision>,
    /// It ends without a change, and its gateway routes it again.
    pub(super) goes_back: bool,
}

impl Product {
    /// The state before the first command of a job.
    pub(super) fn of(job: &Job) -> Product {
        let mut reply = Vec::new();
        if job.kind == JobKind::Transaction {
            quorate_resp::push_multibulk(&mut reply, job.calls.len());
        }
        Product { reply, db: job.db, notes: Notes::default() }
    }
}

pub(super) fn source_of(job: &Job) -> Source {
    if job.kind == JobKind::Transaction { Source::Transaction } else { Source::Client }
}

/// Whether the request needs no locks.
pub(super) fn only_reads(job: &Job) -> bool {
    let is_read = |spec: &quorate_commands::Spec| {
        spec.only_reads() && !spec.keys.is_empty() && matches!(spec.run, quorate_commands::Run::Data(_))
    };
    job.watched.is_none() && job.calls.iter().all(|call| is_read(call.command.spec))
}

impl Work {
    pub(super) fn new(job: Job) -> Work {
        Work {
            product: Product::of(&job),
            job: Arc::new(job),
            attempt: Attempt::None,
            timing: Timing::default(),
            may_batch: true,
            votes_asked_at: None,
            decision: None,
            goes_back: false,
        }
    }

    pub(super) fn needs_thread(&self, map: &Map) -> bool {
        let mut calls = self.job.calls.iter().filter(|call| call.refusal.is_none());
        !calls.all(|call| sequence::takes(map, call.command, Args::new(&borrowed(&call.words))))
    }

    /// Continues an attempt that runs here. `answers` is `None` at its start.
    pub(super) fn run_here(&mut self, answers: Option<Vec<Vec<u8>>>) -> Ran {
        let Work { job, attempt: Attempt::Here(sequence, map), product, .. } = self else {
            unreachable!("the caller has begun such an attempt")
        };
        let source = source_of(job);
        let is_transaction = job.kind == JobKind::Transaction;
        let setting = Setting { map, db: job.db, protocol: job.protocol, limit: job.limit, source, is_transaction };
        let run = || {
            let mut queries = Vec::new();
            match answers {
                Some(answers) => sequence.on_answers(Answer::decode_all(answers)?, &setting, &mut product.notes)?,
                None => queries.extend(job.watched.iter().flat_map(|watched| sequence.watch(watched))),
            }
            queries.extend(sequence.advance(&job.calls, &setting, &mut product.notes, &mut product.reply)?);
            // A watch that fails would waste the votes.
            let is_last = sequence.is_in_last_round() && job.watched.is_none();
            Ok(match queries.is_empty() {
                true => Ran::Complete,
                false if is_last => Ran::NeedsLast(queries),
                false => Ran::Needs(queries),
            })
        };
        run().unwrap_or_else(Ran::Failed)
    }
}
