//! With `plain-pipeline-order key`: sends the requests of a pipeline to all of their shards at once.
//!
//! Only commands on one slot take part. Those of one shard go in one batch, so each key keeps its order. The requests that owners
//! hand back go out again in a further round, when all batches have ended. The client gets its replies in the order of its requests.

use quorate_resp::{Framer, Request, Requests};

use crate::client::batch::BATCH_MAX_BYTES;
use crate::client::context::Client;
use crate::client::driver::{Command, SessionDriver};
use crate::client::forwarder::Effect;
use crate::client::lateness::Age;
use crate::client::links::{PipelineOrder, Reach};
use crate::client::losses::replies_of;
use crate::client::proxy::path::Target;
use crate::client::session::{MovedRequest, Scatter, Scattered, Share, Task};
use crate::counter::Counter;
use crate::wire::message::{Batch, Message, Stop};
use crate::wire::query::BatchOutcome;

impl<S: SessionDriver> Client<'_, S> {
    /// Begins with the requests at the start of the input. Returns false, with nothing done, unless they are for several shards.
    pub(crate) fn try_scatter(&mut self) -> bool {
        if !self.may_reorder() || self.driver.transaction().is_some() || self.links.settings.order != PipelineOrder::Key
        {
            return false;
        }
        let mut requests = Vec::new();
        let mut input = Requests::new(self.driver.input());
        let mut at = 0;
        input.limits = self.driver.limits();
        while at < BATCH_MAX_BYTES
            && let Some(Request { words, bytes }) = input.read()
            && let Some((command, slot)) = self.simple_request(&words)
        {
            let start = at;
            at += bytes.len();
            requests.push(Scattered { bytes: start..at, slot, effect: self.driver.effect(command), reply: None });
        }
        let Some(first) = requests.first() else { return false };
        let first_owner = self.links.topology.owner(first.slot);
        if requests.iter().all(|request| self.links.topology.owner(request.slot) == first_owner) {
            return false;
        }
        let began_at = self.session.flow.waiting_since().unwrap_or(self.now);
        let scatter = Scatter {
            requests,
            began_at,
            replies: Vec::new(),
            shares: Vec::new(),
            moved_request: None,
            must_wait: false,
            has_unknown_outcome: false,
        };
        self.send_round(Box::new(scatter));
        true
    }

    /// Whether the next requests may go to several shards at once.
    pub(crate) fn may_reorder(&self) -> bool {
        self.links.topology.primaries.len() > 1 && !self.must_go_alone() && self.state().tracking.is_none()
    }

    /// The command and the slot of a request that may take part.
    pub(crate) fn simple_request(&self, words: &[&[u8]]) -> Option<(S::Command, u16)> {
        let command = S::Command::resolve(words).filter(|command| self.driver.is_admitted(*command, words))?;
        Some((command, command.only_slot(words)?))
    }

    /// Sends the requests that have no reply yet to those of their owners that work.
    fn send_round(&mut self, mut scatter: Box<Scatter>) {
        let asked = scatter.moved_request.take();
        // Each link with the indices of its requests.
        let mut batches: Vec<(usize, Vec<usize>)> = Vec::new();
        for (index, request) in scatter.requests.iter().enumerate() {
            if request.reply.is_some() {
                continue;
            }
            let target = match &asked {
                Some(moved) if moved.index == index => Some(Target::At(moved.address.clone())),
                Some(_) => None,
                None => self.links.topology.owner(request.slot).cloned(),
            };
            let Some(target) = target else { continue };
            let Reach::Usable(link) = self.reach(&target) else { continue };
            match batches.iter_mut().find(|(known, _)| *known == link) {
                Some((_, indices)) => indices.push(index),
                None => batches.push((link, vec![index])),
            }
        }
        for (link, indices) in batches {
            let remote = self.ensure_remote_at(link).number;
            let mut requests = Vec::new();
            let mut effect = Effect::None;
            for &index in &indices {
                effect = effect.max(scatter.requests[index].effect);
                let range = scatter.requests[index].bytes.clone();
                requests.extend_from_slice(&self.driver.input()[range]);
            }
            let sent = self.name_batch(link, effect);
            let batch = Batch {
                is_repeatable: effect == Effect::None,
                tag: sent.tag,
                is_asking: asked.is_some(),
                requests: &requests,
                ..self.empty_batch()
            };
            self.links.outgoing[link].send(remote, &Message::Run(batch));
            scatter.shares.push(Share {
                remote,
                identity: sent,
                request_count: indices.len(),
                unanswered: indices.into(),
            });
        }
        self.begin_task(Task::Scatter(scatter));
    }

    /// A remote session has ended its share. With a `stop`, it has handed back the requests that have no reply.
    pub(crate) fn end_share(&mut self, mut scatter: Box<Scatter>, remote: u64, stop: Option<Stop>) {
        let Some(share) = scatter.take_share(remote) else {
            self.begin_task(Task::Scatter(scatter));
            return;
        };
        match stop {
            Some(Stop::Ask(address)) if let Some(&first) = share.unanswered.front() => {
                scatter.moved_request = Some(MovedRequest { index: first, address });
            }
            // The client may have the right to the other requests.
            Some(Stop::Refused(error)) if let Some(&first) = share.unanswered.front() => {
                scatter.refuse(first, &error);
                scatter.began_at = self.now;
            }
            Some(_) => scatter.must_wait = true,
            // The owner has paused after long replies. The other requests have not waited in vain.
            None if !share.unanswered.is_empty() => scatter.began_at = self.now,
            None => {}
        }
        self.go_on_scattered(scatter);
    }

    /// A remote session is gone, and has not reported the end of its share.
    pub(crate) fn lose_share(&mut self, scatter: Box<Scatter>, remote: u64) {
        if let Some(share) = scatter.shares.iter().find(|share| share.remote == remote) {
            self.report_loss(share.identity);
        }
        self.begin_task(Task::Scatter(scatter));
    }

    /// Ends the lost share with this number.
    pub(crate) fn settle_share(&mut self, mut scatter: Box<Scatter>, number: u64, outcome: &BatchOutcome) {
        if let Some(share) = scatter.shares.iter().find(|share| share.identity.number == number) {
            let remote = share.remote;
            let reply_count = share.request_count - share.unanswered.len();
            let replies = replies_of(outcome);
            if replies.is_some() && share.identity.effect != Effect::None {
                self.driver.count(Counter::RecoveredOutcomes, 1);
            }
            scatter.has_unknown_outcome |= replies.is_none() && !scatter.is_repeatable(share);
            for reply in replies.into_iter().flatten().skip(reply_count) {
                self.session.has_lost_writer |= scatter.on_replies(remote, reply);
            }
            scatter.take_share(remote);
        }
        self.go_on_scattered(scatter);
    }

    /// Gives up a share of reads that has waited long enough for a silent node, or ends the pause after a refusal.
    pub(crate) fn sweep_scattered(&mut self, mut scatter: Box<Scatter>) {
        let is_lost =
            |share: &&Share| !self.links.is_usable(share.identity.link) && share.identity.effect == Effect::None;
        if self.is_late(&scatter)
            && let Some(&Share { remote, .. }) = scatter.shares.iter().find(is_lost)
        {
            self.dismiss_remote(remote);
            scatter.take_share(remote);
        }
        if scatter.shares.is_empty() {
            scatter.must_wait = false;
        }
        self.go_on_scattered(scatter);
    }

    fn is_given_up(&self, scatter: &Scatter) -> bool {
        let age = self.links.lateness.age(self.now, self.state().read_at, Some(scatter.began_at), self.wait_limit());
        age != Age::Fresh && self.state().has_input_ended
    }

    fn is_late(&self, scatter: &Scatter) -> bool {
        self.now.since(scatter.began_at) >= self.wait_limit()
    }

    /// Ends the requests or begins the next round, unless a share is under way. After a refusal, a round needs a sweep.
    fn go_on_scattered(&mut self, mut scatter: Box<Scatter>) {
        let needs_round =
            !scatter.has_unknown_outcome && scatter.requests.iter().any(|request| request.reply.is_none());
        if !scatter.shares.is_empty() || (needs_round && scatter.must_wait) {
            self.begin_task(Task::Scatter(scatter));
        } else if !needs_round {
            self.finish_scattered(&scatter);
        } else if self.is_late(&scatter) || self.is_given_up(&scatter) {
            self.time_out_scattered(&mut scatter);
            self.finish_scattered(&scatter);
        } else {
            self.send_round(scatter);
        }
    }

    /// Answers the requests that have no reply yet with LOADING.
    fn time_out_scattered(&mut self, scatter: &mut Scatter) {
        for index in 0..scatter.requests.len() {
            if scatter.requests[index].reply.is_none() {
                let error = self.count_timeout();
                scatter.refuse(index, &error);
            }
        }
    }

    fn finish_scattered(&mut self, scatter: &Scatter) {
        for request in &scatter.requests {
            let Some(reply) = request.reply.clone() else { break };
            self.write_replies(&scatter.replies[reply]);
        }
        if scatter.has_unknown_outcome {
            self.driver.count(Counter::UnknownOutcomes, 1);
            self.driver.close_after_replies();
        }
        let len = scatter.requests.last().map_or(0, |last| last.bytes.end);
        self.driver.input_mut().drain(..len);
        self.driver.count(Counter::ForwardedRequests, scatter.requests.len() as u64);
        self.count_answered(scatter.requests.len() as u64);
        self.resume();
    }
}

impl Scatter {
    fn take_share(&mut self, remote: u64) -> Option<Share> {
        let at = self.shares.iter().position(|share| share.remote == remote)?;
        Some(self.shares.swap_remove(at))
    }

    /// Whether it is harmless to send the unanswered requests of a share again.
    fn is_repeatable(&self, share: &Share) -> bool {
        share.unanswered.iter().all(|index| self.requests[*index].effect == Effect::None)
    }

    /// Takes whole replies of a remote session. Returns whether one of them is for a write.
    pub(crate) fn on_replies(&mut self, remote: u64, bytes: &[u8]) -> bool {
        let Some(share) = self.shares.iter_mut().find(|share| share.remote == remote) else { return false };
        let base = self.replies.len();
        let mut start = base;
        let mut has_written = false;
        self.replies.extend_from_slice(bytes);
        Framer::of_replies().feed(bytes, |frame| {
            let reply = start..base + frame.end;
            start = reply.end;
            if let Some(index) = share.unanswered.pop_front() {
                self.requests[index].reply = Some(reply);
                has_written |= self.requests[index].effect != Effect::None;
            }
        });
        has_written
    }

    fn refuse(&mut self, index: usize, error: &[u8]) {
        let start = self.replies.len();
        self.replies.extend_from_slice(&[b"-", error, b"\r\n"].concat());
        self.requests[index].reply = Some(start..self.replies.len());
    }
}
