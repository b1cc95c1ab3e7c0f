//! With `plain-pipeline-order causal`: runs a pipeline on all its shards at once and without a lock, in two rounds.
//!
//! 1. Each owner *prepares* its share: it logs the requests, with a receipt. Later requests on their slots wait for the share.
//! 2. When all shares are committed, each owner *runs* its own as one transaction, and logs the replies with it.
//!
//! So no write shows before all earlier ones are certain, and no client can miss these afterwards (`primary/shares.rs`). Pipelines with
//! the same key don't wait for each other's commits. Two that overlap in time can take effect in opposite orders at two shards.
//!
//! Only writes form shares. A read must see one state of all shards, and its reply may be of any size.
//!
//! A pipeline runs if and only if all its shares are prepared. So any owner can finish it without its gateway (`finisher.rs`). If an
//! owner refuses its share, the others drop theirs, and the requests take the way of all others.

use quorate_resp::{Request, Requests};
use quorate_stdx::Mono;

use crate::client::batch::BATCH_MAX_BYTES;
use crate::client::context::Client;
use crate::client::driver::{Command, SessionDriver};
use crate::client::flow::Next;
use crate::client::forwarder::Effect;
use crate::client::links::{Links, PipelineOrder};
use crate::client::reading::items_of;
use crate::client::session::{CausalPipeline, CausalShare, ShareStep, Task};
use crate::counter::Counter;
use crate::planted::Planted;
use crate::wire::frame::QUERY_STREAM;
use crate::wire::message::{Batch, BatchKind, End, LinkVersion, Message};
use crate::wire::query::BatchOutcome;
use crate::wire::share::{PipelineId, ShareAddress};

/// With fewer changes of the shard, batches take no more commits.
const CHANGES_MIN: usize = 2;
/// The requests of a batch of the kind `RunShare` or `AskShare`.
pub(crate) const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

impl Links {
    /// Returns whether a link has rested, so that the pipeline must wait for a new grant.
    fn wake_owners_of(&mut self, pipeline: &CausalPipeline, now: Mono) -> bool {
        for share in &pipeline.shares {
            self.outgoing[share.link].note_use(now);
        }
        pipeline.shares.iter().any(|share| self.outgoing[share.link].is_waking())
    }

    /// Tells owners which pipelines have ended. Between sweeps, that only joins other messages, and so needs no commit of its own.
    pub(crate) fn report_ended_pipelines(&mut self, is_sweep: bool) {
        self.has_ended_pipelines = false;
        for link in self.outgoing.iter_mut().filter(|link| !link.ended_pipelines.is_empty()) {
            if is_sweep || !link.outbox.is_empty() {
                let ids = std::mem::take(&mut link.ended_pipelines);
                link.send(QUERY_STREAM, &Message::EndShares(ids));
            } else {
                self.has_ended_pipelines = true;
            }
        }
    }
}

impl<S: SessionDriver> Client<'_, S> {
    /// Begins with the requests at the start of the input. Returns false, with nothing done, unless they often change the shard.
    pub(crate) fn try_causal(&mut self) -> bool {
        let state = self.state();
        let is_suitable = self.links.settings.order == PipelineOrder::Causal
            && state.command_count >= self.session.last_unshared_request
            && state.waits_for_replicas != Some(false)
            && !state.watches
            && self.driver.transaction().is_none()
            && self.may_reorder();
        if !is_suitable {
            return false;
        }
        let id = PipelineId(self.driver.random());
        let (pipeline, last_write) = self.plan_shares(id);
        let change_count = pipeline.share_of_request.windows(2).filter(|pair| pair[0] != pair[1]).count();
        // Each run of writes between reads would take two commits.
        let is_main_part = 2 * pipeline.input_len >= self.driver.input().len().min(BATCH_MAX_BYTES);
        let last_write = last_write.filter(|_| change_count >= CHANGES_MIN && is_main_part);
        if last_write.is_some() && self.links.wake_owners_of(&pipeline, self.now) {
            self.reroute_later();
            return true;
        }
        self.session.last_unshared_request = state.command_count + pipeline.share_of_request.len() as u64;
        let Some(command) = last_write else { return false };
        self.driver.note_command(command);
        self.session.blocking_request = Box::default();
        self.prepare_shares(Box::new(pipeline));
        true
    }

    /// Divides the writes at the start of the input among their owners. Also returns the last command.
    fn plan_shares(&self, id: PipelineId) -> (CausalPipeline, Option<S::Command>) {
        let mut pipeline =
            CausalPipeline { id, input_len: 0, share_of_request: Vec::new(), shares: Vec::new(), began_at: self.now };
        let mut last_write = None;
        let mut input = Requests::new(self.driver.input());
        input.limits = self.driver.limits();
        while let Some(Request { words, bytes }) = input.read()
            && pipeline.input_len + bytes.len() <= BATCH_MAX_BYTES
            && let Some((command, slot)) = self.simple_request(&words)
            && command.is_write()
            && self.driver.effect(command) != Effect::Unlogged
            && let Some(share) = self.causal_share_of(&mut pipeline, slot)
        {
            pipeline.shares[share].requests.extend_from_slice(bytes);
            pipeline.share_of_request.push(share);
            pipeline.input_len += bytes.len();
            last_write = Some(command);
        }
        (pipeline, last_write)
    }

    /// The index of the share for a slot; `None` if its owner can't take part.
    fn causal_share_of(&self, pipeline: &mut CausalPipeline, slot: u16) -> Option<usize> {
        let primary = self.links.topology.number_of_owner(slot)?;
        if let Some(index) = pipeline.shares.iter().position(|share| share.primary == primary) {
            return Some(index);
        }
        let link = self.links.link_to_slot(slot, LinkVersion::SHARES)?;
        self.links.forwarder.position(link)?;
        let step = ShareStep::Refused;
        pipeline.shares.push(CausalShare { primary, slot, link, step, requests: Vec::new(), reply: Vec::new() });
        Some(pipeline.shares.len() - 1)
    }

    fn prepare_shares(&mut self, mut pipeline: Box<CausalPipeline>) {
        let mut identities = Vec::new();
        let mut addresses = Vec::new();
        for share in &pipeline.shares {
            let sent = self.name_batch(share.link, Effect::Logged);
            let incarnation = sent.tag.expect("an owner with a position has granted an incarnation").incarnation;
            addresses.push(ShareAddress { slot: share.slot, incarnation });
            identities.push(sent);
        }
        for (share, sent) in pipeline.shares.iter_mut().zip(identities) {
            let remote = self.ensure_remote_at(share.link).number;
            let requests = std::mem::take(&mut share.requests);
            let batch = Batch {
                tag: sent.tag,
                requests: &requests,
                kind: BatchKind::Prepare { id: pipeline.id },
                addresses: addresses.clone(),
                ..self.empty_batch()
            };
            self.links.outgoing[share.link].send(remote, &Message::Run(batch));
            share.step = ShareStep::Preparing { remote, sent };
        }
        self.begin_task(Task::Causal(pipeline));
    }

    /// A remote session has ended its batch. Without an `end`, it is gone.
    pub(crate) fn end_causal_batch(&mut self, mut pipeline: Box<CausalPipeline>, remote: u64, end: Option<End>) {
        if let Some(share) = pipeline.share_at(remote) {
            let is_handed_back = end.is_some_and(|end| end.stop.is_some());
            share.step = match share.step {
                ShareStep::Preparing { .. } if is_handed_back => ShareStep::Refused,
                ShareStep::Preparing { .. } if share.reply == b"+OK\r\n" => ShareStep::Prepared,
                ShareStep::Preparing { sent, .. } => {
                    self.report_loss(sent);
                    ShareStep::InDoubt { number: sent.number }
                }
                _ if share.reply.is_empty() || share.reply.starts_with(b"-") => ShareStep::Postponed,
                _ => ShareStep::Done,
            };
        }
        self.go_on_causal(pipeline);
    }

    /// A status query has found whether a share is prepared.
    pub(crate) fn settle_causal(&mut self, mut pipeline: Box<CausalPipeline>, number: u64, outcome: &BatchOutcome) {
        if let Some(share) = pipeline.shares.iter_mut().find(|share| share.step == ShareStep::InDoubt { number }) {
            share.step = match outcome {
                BatchOutcome::NotRun => ShareStep::Refused,
                BatchOutcome::Ran { .. } => ShareStep::Prepared,
                BatchOutcome::Unknown => ShareStep::Unknown,
            };
            if share.step != ShareStep::Unknown {
                self.driver.count(Counter::RecoveredOutcomes, 1);
            }
        }
        self.go_on_causal(pipeline);
    }

    /// Orders the postponed shares to run again, until the wait limit.
    pub(crate) fn sweep_causal(&mut self, mut pipeline: Box<CausalPipeline>) {
        let is_late = self.now.since(pipeline.began_at) >= self.wait_limit();
        for share in pipeline.shares.iter_mut().filter(|share| share.step == ShareStep::Postponed) {
            share.step = if is_late { ShareStep::Unknown } else { ShareStep::Prepared };
        }
        self.go_on_causal(pipeline);
    }

    fn go_on_causal(&mut self, mut pipeline: Box<CausalPipeline>) {
        let has = |is_meant: fn(&ShareStep) -> bool| pipeline.shares.iter().any(|share| is_meant(&share.step));
        let is_preparing = has(|step| matches!(step, ShareStep::Preparing { .. }));
        let is_in_doubt = has(|step| matches!(step, ShareStep::InDoubt { .. }));
        let is_running = has(|step| matches!(step, ShareStep::Running { .. }));
        let is_refused = has(|step| *step == ShareStep::Refused);
        let is_unknown = has(|step| *step == ShareStep::Unknown);
        let is_certain = !is_preparing && !is_in_doubt && !is_refused && !is_unknown;
        if !has(|step| *step != ShareStep::Done) {
            self.finish_causal(&pipeline);
        } else if is_certain || (is_preparing && self.links.bugs.has(Planted::ShareRunsEarly)) {
            self.run_shares(&mut pipeline);
            self.begin_task(Task::Causal(pipeline));
        } else if is_preparing || is_running || (is_in_doubt && !is_refused) {
            self.begin_task(Task::Causal(pipeline));
        } else if is_refused {
            self.drop_shares(&pipeline);
        } else {
            self.perform(Next::Close);
        }
    }

    /// The order may be repeated, and so needs no receipt.
    fn run_shares(&mut self, pipeline: &mut CausalPipeline) {
        let is_running = |share: &&CausalShare| matches!(share.step, ShareStep::Running { .. });
        let mut busy_links = Vec::from_iter(pipeline.shares.iter().filter(is_running).map(|share| share.link));
        for share in pipeline.shares.iter_mut().filter(|share| share.step == ShareStep::Prepared) {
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
                kind: BatchKind::RunShare { id: pipeline.id, slot: share.slot },
                ..self.empty_batch()
            };
            self.links.outgoing[link].send(remote, &Message::Run(batch));
            share.link = link;
            share.reply.clear();
            share.step = ShareStep::Running { remote };
        }
    }

    fn drop_shares(&mut self, pipeline: &CausalPipeline) {
        for share in pipeline.shares.iter().filter(|share| share.step != ShareStep::Refused) {
            if let Some(link) = self.links.link_to_slot(share.slot, LinkVersion::SHARES) {
                self.links.outgoing[link].send(QUERY_STREAM, &Message::EndShares(vec![pipeline.id]));
            }
        }
        self.session.flow.on_wasted_try(pipeline.began_at);
        self.resume();
    }

    fn finish_causal(&mut self, pipeline: &CausalPipeline) {
        for share in &pipeline.shares {
            let link = &mut self.links.outgoing[share.link];
            if link.is_ready() {
                link.ended_pipelines.push(pipeline.id);
            }
        }
        self.links.has_ended_pipelines = true;
        self.links.needs_early_sweep = true;
        let mut replies = Vec::from_iter(pipeline.shares.iter().map(|share| items_of(&share.reply)));
        for share in &pipeline.share_of_request {
            let Some(reply) = replies[*share].as_mut().and_then(Iterator::next) else {
                self.perform(Next::Close);
                return;
            };
            self.driver.output().extend_from_slice(reply);
        }
        let count = pipeline.share_of_request.len() as u64;
        self.driver.input_mut().drain(..pipeline.input_len);
        self.session.has_written_anywhere = true;
        self.driver.count(Counter::ForwardedRequests, count);
        self.count_answered(count);
        self.resume();
    }
}

impl CausalPipeline {
    /// The share whose batch is at this remote session.
    pub(crate) fn share_at(&mut self, remote: u64) -> Option<&mut CausalShare> {
        self.shares.iter_mut().find(|share| match share.step {
            ShareStep::Preparing { remote: own, .. } | ShareStep::Running { remote: own } => own == remote,
            _ => false,
        })
    }
}
