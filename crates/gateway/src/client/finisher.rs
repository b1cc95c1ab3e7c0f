//! Finishes this node's shares whose gateway has died or stalls.
//!
//! It asks the owner of each share with the same id, this node too. They answer only what is committed.
//!
//! | answers | the own share |
//! | --- | --- |
//! | all are prepared, or one has run | runs; that of a transaction needs all answers for its instant |
//! | all have run | ends |
//! | one is absent | ends: that one is never prepared now, or it has ended behind all others |
//!
//! A gateway that is only slow comes to the same result, so no timeout decides anything.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_stdx::Mono;

use crate::client::links::{Links, OWN};
use crate::client::sharing::EXEC;
use crate::planted::Planted;
use crate::primary::shares::OverdueShare;
use crate::wire::frame::QUERY_STREAM;
use crate::wire::message::{Batch, BatchKind, LinkVersion, Message, Profile};
use crate::wire::share::{Share, ShareId, ShareReport, ShareState};

/// Most batches under way. Each takes a remote session, and so a descriptor.
const BATCHES_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct Finisher {
    cases: BTreeMap<ShareId, Case>,
    /// By their streams.
    batches: BTreeMap<u64, OwnBatch>,
}

struct Case {
    share: Arc<Share>,
    has_run: bool,
    /// One for each of the share's addresses.
    answers: Vec<Option<ShareReport>>,
}

struct OwnBatch {
    link: usize,
    id: ShareId,
    /// The index of the address about which it asks; `None` if it runs the own share.
    question: Option<usize>,
}

impl Finisher {
    pub(crate) fn on_link_down(&mut self, link: usize) {
        self.batches.retain(|_, batch| batch.link != link);
    }

    fn has_batch(&self, id: ShareId, question: Option<usize>) -> bool {
        self.batches.values().any(|batch| batch.id == id && batch.question == question)
    }
}

impl Links {
    /// Runs at each sweep while this node leads and has open shares.
    pub fn finish_shares(&mut self, overdue: Vec<OverdueShare>, now: Mono) {
        self.needs_early_sweep = true;
        if self.bugs.has(Planted::NeverFinishes) {
            return;
        }
        let mut earlier_cases = std::mem::take(&mut self.finisher.cases);
        for OverdueShare { share, has_run } in overdue {
            let id = share.id;
            let mut answers = earlier_cases.remove(&id).map_or(vec![None; share.addresses.len()], |case| case.answers);
            for (index, answer) in answers.iter_mut().enumerate() {
                let is_needed = answer.is_none_or(|report| has_run && report.state == ShareState::Prepared);
                if is_needed {
                    self.ask_about_share(&share, index, now);
                }
            }
            self.finisher.cases.insert(id, Case { share, has_run, answers });
            self.conclude_case(id);
        }
    }

    fn ask_about_share(&mut self, share: &Share, index: usize, now: Mono) {
        let address = share.addresses[index];
        if let Some(owner) = self.topology.owner(address.slot).cloned() {
            let _ = self.reach(&owner, now);
        }
        if self.finisher.batches.len() < BATCHES_MAX
            && let Some(link) = self.link_to_slot(address.slot, LinkVersion::SHARES)
        {
            let kind = BatchKind::AskShare { id: share.id, address };
            self.send_own_batch(OwnBatch { link, id: share.id, question: Some(index) }, kind);
        }
    }

    fn conclude_case(&mut self, id: ShareId) {
        let Some(Case { share, has_run, answers }) = self.finisher.cases.get(&id) else { return };
        let reports = || answers.iter().flatten();
        let count = |state| reports().filter(|report| report.state == state).count();
        let is_certain = count(ShareState::Ran) > 0 || count(ShareState::Prepared) == answers.len();
        if !has_run && is_certain && id.is_of_transaction() && reports().count() < answers.len() {
            return;
        }
        if !has_run && (is_certain || self.bugs.has(Planted::FinishesUnasked)) {
            let instant = reports().map(|report| report.prepared_at).max().unwrap_or_default();
            let kind = BatchKind::RunShare { id, slot: share.slot, instant };
            self.send_own_batch(OwnBatch { link: OWN, id, question: None }, kind);
        } else if count(ShareState::Absent) > 0 || count(ShareState::Ran) == answers.len() {
            self.finisher.cases.remove(&id);
            self.outgoing[OWN].send(QUERY_STREAM, &Message::EndShares(vec![id]));
        }
    }

    /// Opens a remote session for one batch, unless the same one is under way.
    fn send_own_batch(&mut self, batch: OwnBatch, kind: BatchKind) {
        if self.finisher.has_batch(batch.id, batch.question) {
            return;
        }
        let stream = self.next_number();
        let link = &mut self.outgoing[batch.link];
        link.send(stream, &Message::Profile(Profile::default()));
        link.send(stream, &Message::Run(Batch { is_repeatable: true, requests: EXEC, kind, ..Batch::default() }));
        self.finisher.batches.insert(stream, batch);
    }

    /// Handles a message on a stream that belongs to no client.
    pub(crate) fn on_finisher_message(&mut self, stream: u64, message: &Message<'_>) {
        let Some(&OwnBatch { link, id, question }) = self.finisher.batches.get(&stream) else { return };
        match message {
            Message::Output { bytes, .. } => {
                if let (Some(index), Some(case)) = (question, self.finisher.cases.get_mut(&id)) {
                    case.answers[index] = ShareReport::of_reply(bytes);
                    self.conclude_case(id);
                }
            }
            Message::End(_) | Message::Close => {
                self.finisher.batches.remove(&stream);
                self.outgoing[link].send(stream, &Message::Close);
            }
            _ => {}
        }
    }
}
