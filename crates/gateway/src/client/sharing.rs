//! With `plain-pipeline-order causal`: runs a pipeline or a simple transaction on all its shards at once, without a coordinator.
//!
//! 1. Each owner *prepares* its share: it logs the requests, with a receipt. Later requests on their slots wait for the share.
//! 2. When all shares are committed, each owner *runs* its own as one transaction, and logs the replies with it.
//!
//! The requests run if and only if all shares are prepared. So the first round decides, and any owner can finish without the gateway
//! (`finisher.rs`). If an owner refuses its share, the others drop theirs, and the requests take the way of all others.
//!
//! No write of a pipeline shows before all earlier ones are certain, and no client can miss these afterwards (`primary/shares.rs`).
//! Pipelines with the same key don't wait for each other's commits. Two that overlap in time can take effect in opposite orders at two
//! shards. The share of a transaction locks its slots, so transactions are strictly serializable.
//!
//! A slow owner must not keep the slots of the other owners locked. So the gateway *withdraws* a prepared share if another one is late,
//! and the transaction then counts as refused. An owner that has reported its share to a finisher refuses the withdrawal, because that
//! finisher may have run its own share.
//!
//! Only writes with short replies form shares. The reply of a read or a pop may be of any size. A share can't be refused for that, and
//! its owner must keep all its replies for a gateway that comes late.

use quorate_resp::{Request, Requests, push_multibulk};
use quorate_stdx::{Mono, UnixMs};

use crate::client::batch::BATCH_MAX_BYTES;
use crate::client::context::Client;
use crate::client::division::{Division, items_of};
use crate::client::driver::{Command, SessionDriver};
use crate::client::flow::Next;
use crate::client::forwarder::Effect;
use crate::client::links::{Links, PipelineOrder};
use crate::client::session::{SentShare, ShareStep, Sharing, Task};
use crate::counter::Counter;
use crate::planted::Planted;
use crate::timers::WITHDRAWAL_AFTER;
use crate::wire::frame::QUERY_STREAM;
use crate::wire::message::{Batch, BatchKind, End, LinkVersion, Message};
use crate::wire::query::BatchOutcome;
use crate::wire::share::{ShareAddress, ShareId, ShareReport, WITHDRAWN};

/// With fewer changes of the shard, the batches of a pipeline take no more commits.
const CHANGES_MIN: usize = 2;
/// The requests of a batch of the kind `RunShare` or `AskShare`.
pub(crate) const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

struct PlannedTransaction {
    division: Division,
    /// The length of its last request, in bytes.
    input_len: usize,
    slots: Vec<u16>,
}

impl Links {
    /// Returns whether a link has rested, so that the requests must wait for a new grant.
    fn wake_owners_of(&mut self, division: &Division, now: Mono) -> bool {
        for portion in &division.portions {
            self.outgoing[portion.link].note_use(now);
        }
        division.portions.iter().any(|portion| self.outgoing[portion.link].is_waking())
    }

    /// Tells owners which shares have ended. Between sweeps, that only joins other messages, and so needs no commit of its own.
    pub(crate) fn report_ended_shares(&mut self, is_sweep: bool) {
        self.has_ended_shares = false;
        for link in self.outgoing.iter_mut().filter(|link| !link.ended_shares.is_empty()) {
            if is_sweep || !link.outbox.is_empty() {
                let ids = std::mem::take(&mut link.ended_shares);
                link.send(QUERY_STREAM, &Message::EndShares(ids));
            } else {
                self.has_ended_shares = true;
            }
        }
    }
}

impl<S: SessionDriver> Client<'_, S> {
    /// Whether the next request may begin to form shares.
    pub(crate) fn may_share(&self) -> bool {
        let state = self.state();
        self.links.settings.order == PipelineOrder::Causal
            && state.command_count >= self.session.last_unshared_request
            && state.waits_for_replicas != Some(false)
            && !state.watches
            && self.may_reorder()
    }

    fn may_be_in_share(&self, command: S::Command, words: &[&[u8]]) -> bool {
        command.is_write_with_short_reply(words)
            && self.driver.is_admitted(command, words)
            && self.driver.effect(command) != Effect::Unlogged
    }

    /// Begins with the requests at the start of the input. Returns false, with nothing done, unless they often change the shard.
    pub(crate) fn try_share_pipeline(&mut self) -> bool {
        if !self.may_share() || self.driver.transaction().is_some() {
            return false;
        }
        let mut division = Division::default();
        let mut input_len = 0;
        let mut last_write = None;
        let mut change_count = 0;
        let mut last_owner = None;
        let mut input = Requests::new(self.driver.input());
        input.limits = self.driver.limits();
        while let Some(Request { words, bytes }) = input.read()
            && input_len + bytes.len() <= BATCH_MAX_BYTES
            && let Some(command) = S::Command::resolve(&words)
            && self.may_be_in_share(command, &words)
            && let Some(slot) = command.only_slot(&words)
            && let Some(requests) = division.add_whole(self.links, slot)
        {
            requests.extend_from_slice(bytes);
            let owner = self.links.topology.number_of_owner(slot);
            change_count += usize::from(last_owner.is_some() && owner != last_owner);
            last_owner = owner;
            input_len += bytes.len();
            last_write = Some(command);
        }
        // Each run of writes between reads would take two commits.
        let is_main_part = 2 * input_len >= self.driver.input().len().min(BATCH_MAX_BYTES);
        let request_count = division.joins.len() as u64;
        let Some(command) = last_write.filter(|_| change_count >= CHANGES_MIN && is_main_part) else {
            self.session.last_unshared_request = self.state().command_count + request_count;
            return false;
        };
        self.driver.note_command(command);
        let id = ShareId::of_pipeline(self.driver.random());
        self.prepare_shares(id, division, input_len, Vec::new());
        true
    }

    /// Begins with the first request, if that is an MSET, a DEL or the EXEC of writes on several shards. Returns whether it has.
    pub(crate) fn try_share_transaction(&mut self) -> bool {
        let planned = if self.may_share() { self.plan_transaction() } else { None };
        let Some(PlannedTransaction { division, input_len, slots }) = planned else {
            self.session.last_unshared_request = self.session.last_unshared_request.max(self.state().command_count + 1);
            return false;
        };
        let id = ShareId::of_transaction(self.driver.random());
        self.prepare_shares(id, division, input_len, slots);
        true
    }

    fn plan_transaction(&self) -> Option<PlannedTransaction> {
        let mut input = Requests::new(self.driver.input());
        let Request { words, bytes } = input.read()?;
        let command = S::Command::resolve(&words)?;
        let queue_bytes = self.driver.transaction().map_or(0, |transaction| transaction.bytes);
        if queue_bytes + bytes.len() > BATCH_MAX_BYTES {
            return None;
        }
        let mut division = Division::default();
        let mut add = |command: S::Command, words: &[&[u8]]| {
            if self.may_be_in_share(command, words) { division.add::<S>(self.links, command, words) } else { None }
        };
        if self.driver.transaction().is_none() {
            add(command, &words)?;
        }
        for queued in self.queue() {
            add(queued.command, &queued.words())?;
        }
        let slots = S::slot_numbers(&self.driver.slots(command, &words)).collect();
        (division.portions.len() > 1).then_some(PlannedTransaction { division, input_len: bytes.len(), slots })
    }

    /// The first owner gets `related_slots`.
    fn prepare_shares(&mut self, id: ShareId, mut division: Division, input_len: usize, mut related_slots: Vec<u16>) {
        if self.links.wake_owners_of(&division, self.now) {
            self.reroute_later();
            return;
        }
        let request_count = if id.is_of_transaction() { 1 } else { division.joins.len() as u64 };
        self.session.last_unshared_request = self.state().command_count + request_count;
        self.session.blocking_request = Box::default();
        let mut identities = Vec::new();
        let mut addresses = Vec::new();
        for portion in &division.portions {
            let sent = self.name_batch(portion.link, Effect::Logged);
            let incarnation = sent.tag.expect("an owner with a position has granted an incarnation").incarnation;
            addresses.push(ShareAddress { slot: portion.slot, incarnation });
            identities.push(sent);
        }
        let mut shares = Vec::new();
        for (portion, sent) in division.portions.iter_mut().zip(identities) {
            let remote = self.ensure_remote_at(portion.link).number;
            let requests = std::mem::take(&mut portion.requests);
            let batch = Batch {
                tag: sent.tag,
                requests: &requests,
                kind: BatchKind::Prepare { id },
                addresses: addresses.clone(),
                related_slots: std::mem::take(&mut related_slots),
                ..self.empty_batch()
            };
            self.links.outgoing[portion.link].send(remote, &Message::Run(batch));
            let step = ShareStep::Preparing { remote, sent };
            shares.push(SentShare { slot: portion.slot, link: portion.link, step, reply: Vec::new() });
        }
        let may_withdraw = id.is_of_transaction();
        let sharing = Sharing { id, input_len, division, shares, began_at: self.now, instant: UnixMs(0), may_withdraw };
        self.begin_task(Task::Sharing(Box::new(sharing)));
    }

    /// A remote session has ended its batch. Without an `end`, it is gone.
    pub(crate) fn end_share_batch(&mut self, mut sharing: Box<Sharing>, remote: u64, end: Option<End>) {
        let mut prepared_at = None;
        if let Some(share) = sharing.share_at(remote) {
            let is_handed_back = end.is_some_and(|end| end.stop.is_some());
            prepared_at = ShareReport::of_reply(&share.reply).map(|report| report.prepared_at);
            share.step = match share.step {
                ShareStep::Preparing { .. } if is_handed_back => ShareStep::Refused,
                ShareStep::Preparing { .. } if prepared_at.is_some() => ShareStep::Prepared,
                ShareStep::Preparing { sent, .. } => {
                    self.report_loss(sent);
                    ShareStep::InDoubt { number: sent.number }
                }
                ShareStep::Withdrawing { .. } if is_handed_back => ShareStep::Prepared,
                ShareStep::Withdrawing { .. } if share.reply == WITHDRAWN => ShareStep::Refused,
                ShareStep::Withdrawing { sent, .. } => {
                    self.report_loss(sent);
                    ShareStep::WithdrawalInDoubt { number: sent.number }
                }
                _ if share.reply.is_empty() || share.reply.starts_with(b"-") => ShareStep::Postponed,
                _ => ShareStep::Done,
            };
        }
        sharing.instant = sharing.instant.max(prepared_at.unwrap_or_default());
        self.go_on_sharing(sharing);
    }

    /// A status query has found whether a share is prepared.
    pub(crate) fn settle_preparation(&mut self, mut sharing: Box<Sharing>, number: u64, outcome: &BatchOutcome) {
        if let Some(share) = sharing.shares.iter_mut().find(|share| share.step == ShareStep::InDoubt { number }) {
            share.step = match outcome {
                BatchOutcome::NotRun => ShareStep::Refused,
                BatchOutcome::Ran { replies } if let Some(report) = ShareReport::of_reply(replies) => {
                    sharing.instant = sharing.instant.max(report.prepared_at);
                    ShareStep::Prepared
                }
                BatchOutcome::Ran { .. } | BatchOutcome::Unknown => ShareStep::Unknown,
            };
            if share.step != ShareStep::Unknown {
                self.driver.count(Counter::RecoveredOutcomes, 1);
            }
        }
        for share in sharing.shares.iter_mut().filter(|share| share.step == ShareStep::WithdrawalInDoubt { number }) {
            share.step = match outcome {
                BatchOutcome::NotRun => ShareStep::Prepared,
                BatchOutcome::Ran { .. } => ShareStep::Refused,
                BatchOutcome::Unknown => ShareStep::Unknown,
            };
        }
        self.go_on_sharing(sharing);
    }

    /// Orders the postponed shares to run again, until the wait limit.
    pub(crate) fn sweep_sharing(&mut self, mut sharing: Box<Sharing>) {
        let is_late = self.now.since(sharing.began_at) >= self.wait_limit();
        for share in sharing.shares.iter_mut().filter(|share| share.step == ShareStep::Postponed) {
            share.step = if is_late { ShareStep::Unknown } else { ShareStep::Prepared };
        }
        if sharing.may_withdraw && self.now.since(sharing.began_at) >= WITHDRAWAL_AFTER {
            self.withdraw_share(&mut sharing);
        }
        self.go_on_sharing(sharing);
    }

    /// Does nothing unless one share is prepared, and another one is not.
    fn withdraw_share(&mut self, sharing: &mut Sharing) {
        let is_open = |share: &SentShare| matches!(share.step, ShareStep::Preparing { .. } | ShareStep::InDoubt { .. });
        let is_reached = |share: &&mut SentShare| {
            share.step == ShareStep::Prepared
                && self.links.is_usable(share.link)
                && self.links.forwarder.position(share.link).is_some()
        };
        let is_undecided = sharing.shares.iter().any(is_open);
        let Some(share) = sharing.shares.iter_mut().find(is_reached).filter(|_| is_undecided) else { return };
        sharing.may_withdraw = false;
        let sent = self.name_batch(share.link, Effect::Logged);
        let remote = self.ensure_remote_at(share.link).number;
        let kind = BatchKind::Withdraw { id: sharing.id };
        let batch = Batch { tag: sent.tag, requests: EXEC, kind, ..self.empty_batch() };
        self.links.outgoing[share.link].send(remote, &Message::Run(batch));
        share.reply.clear();
        share.step = ShareStep::Withdrawing { remote, sent };
    }

    fn go_on_sharing(&mut self, mut sharing: Box<Sharing>) {
        if sharing.shares.iter().any(|share| share.step == ShareStep::Refused) {
            self.drop_shares(&mut sharing);
        }
        let has = |is_meant: fn(&ShareStep) -> bool| sharing.shares.iter().any(|share| is_meant(&share.step));
        let is_preparing = has(|step| matches!(step, ShareStep::Preparing { .. } | ShareStep::Withdrawing { .. }));
        let is_in_doubt = has(|step| matches!(step, ShareStep::InDoubt { .. } | ShareStep::WithdrawalInDoubt { .. }));
        let is_running = has(|step| matches!(step, ShareStep::Running { .. }));
        let is_refused = has(|step| *step == ShareStep::Refused);
        let is_unknown = has(|step| *step == ShareStep::Unknown);
        let is_certain = !is_preparing && !is_in_doubt && !is_refused && !is_unknown;
        if !has(|step| *step != ShareStep::Done) {
            self.finish_sharing(&sharing);
        } else if is_certain || (is_preparing && self.links.bugs.has(Planted::ShareRunsEarly)) {
            self.run_shares(&mut sharing);
            self.begin_task(Task::Sharing(sharing));
        } else if is_preparing || is_running || is_in_doubt {
            self.begin_task(Task::Sharing(sharing));
        } else if is_refused {
            self.session.flow.on_wasted_try(sharing.began_at);
            self.resume();
        } else {
            self.perform(Next::Close);
        }
    }

    /// The order may be repeated, and so needs no receipt.
    fn run_shares(&mut self, sharing: &mut Sharing) {
        let is_running = |share: &&SentShare| matches!(share.step, ShareStep::Running { .. });
        let mut busy_links = Vec::from_iter(sharing.shares.iter().filter(is_running).map(|share| share.link));
        for share in sharing.shares.iter_mut().filter(|share| share.step == ShareStep::Prepared) {
            // The slot of a share that has ended may have moved to the owner of another one.
            let link = self.links.link_to_slot(share.slot, LinkVersion::SHARES);
            let Some(link) = link.filter(|link| !busy_links.contains(link)) else {
                share.step = ShareStep::Postponed;
                continue;
            };
            busy_links.push(link);
            let remote = self.ensure_remote_at(link).number;
            let batch = Batch {
                is_repeatable: true,
                requests: EXEC,
                kind: BatchKind::RunShare { id: sharing.id, slot: share.slot, instant: sharing.instant },
                ..self.empty_batch()
            };
            self.links.outgoing[link].send(remote, &Message::Run(batch));
            share.link = link;
            share.reply.clear();
            share.step = ShareStep::Running { remote };
        }
    }

    /// Ends each share whose batch is over. An owner that doesn't hear of it finds the refused share absent.
    fn drop_shares(&mut self, sharing: &mut Sharing) {
        let is_at_rest = |share: &&mut SentShare| share.step != ShareStep::Refused && share.remote().is_none();
        for share in sharing.shares.iter_mut().filter(is_at_rest) {
            if let Some(link) = self.links.link_to_slot(share.slot, LinkVersion::SHARES) {
                self.links.outgoing[link].send(QUERY_STREAM, &Message::EndShares(vec![sharing.id]));
            }
            share.step = ShareStep::Refused;
        }
    }

    fn finish_sharing(&mut self, sharing: &Sharing) {
        for share in &sharing.shares {
            let link = &mut self.links.outgoing[share.link];
            if link.is_ready() {
                link.ended_shares.push(sharing.id);
            }
        }
        self.links.has_ended_shares = true;
        self.links.needs_early_sweep = true;
        let is_exec = self.driver.transaction().is_some();
        let output = self.driver.output();
        let start = output.len();
        if is_exec {
            push_multibulk(output, sharing.division.joins.len());
        }
        let replies = sharing.shares.iter().map(|share| items_of(&share.reply).unwrap_or_default()).collect();
        let is_answered = sharing.division.join(replies, output).is_some();
        if !is_answered {
            if is_exec {
                output.truncate(start);
            }
            self.perform(Next::Close);
            return;
        }
        let mut count = sharing.division.joins.len() as u64;
        if sharing.id.is_of_transaction() {
            count = 1;
            *self.driver.transaction_mut() = None;
            self.driver.count(Counter::SpanningRequests, 1);
        }
        self.driver.input_mut().drain(..sharing.input_len);
        self.session.has_written_anywhere = true;
        self.driver.count(Counter::ForwardedRequests, count);
        self.count_answered(count);
        self.resume();
    }
}

impl Sharing {
    /// The share whose batch is at this remote session.
    pub(crate) fn share_at(&mut self, remote: u64) -> Option<&mut SentShare> {
        self.shares.iter_mut().find(|share| share.remote() == Some(remote))
    }
}

impl SentShare {
    /// The remote session that has its batch.
    fn remote(&self) -> Option<u64> {
        match self.step {
            ShareStep::Preparing { remote, .. } | ShareStep::Withdrawing { remote, .. } => Some(remote),
            ShareStep::Running { remote } => Some(remote),
            _ => None,
        }
    }
}
