//! With `plain-pipeline-order key`: sends the requests of a pipeline to all of their shards at once.
//!
//! Only commands on one slot take part. Those of one shard go in one batch, so each key keeps its order. The requests that owners
//! hand back go out again in a further round, when all batches have ended. The client gets its replies in the order of its requests.

use quorate_commands::{Args, Flags};
use quorate_config::PipelineOrder;
use quorate_keyspace::{Slot, SlotSet};
use quorate_resp::{Framer, Limits, Request, Requests};
use quorate_route::{Batch, End, Message, Policy, Stop};

use crate::data::clients::client::Closing;
use crate::data::clients::plain::{MovedRequest, Scatter, Scattered, Share, Target, Task};
use crate::data::forward::batch::BATCH_MAX;
use crate::data::forward::gateway::Gateway;
use crate::data::forward::links::Reach;
use crate::data::forward::placement::{self, is_repeatable, policy};
use crate::data::request::dispatch::resolve;
use crate::data::table::{Command, Runner};

impl Gateway<'_> {
    /// Begins with the requests at the start of the input. Returns false, with nothing done, unless they are for several shards.
    pub(super) fn scatter(&mut self) -> bool {
        if !self.may_reorder() || self.data.config.load().plain.order != PipelineOrder::Key {
            return false;
        }
        let mut requests = Vec::new();
        let mut input = Requests::new(&self.session.input);
        let mut at = 0;
        input.limits = Limits::authenticated(self.local.published.settings.max_string);
        while at < BATCH_MAX
            && let Some(Request { words, bytes }) = input.read()
            && let Some((command, slot)) = self.one_slot(Args::new(&words))
        {
            let start = at;
            at += bytes.len();
            requests.push(Scattered { bytes: start..at, slot, is_repeatable: is_repeatable(command), reply: None });
        }
        let owner = |request: &Scattered| self.links.topology.owner(request.slot);
        if requests.iter().all(|request| owner(request) == owner(&requests[0])) {
            return false;
        }
        let since = self.front.attempt.since.unwrap_or(self.now);
        let replies = Vec::new();
        let shares = Vec::new();
        self.send_round(Box::new(Scatter {
            requests,
            since,
            replies,
            shares,
            asks: None,
            must_wait: false,
            is_unknown: false,
        }));
        true
    }

    /// Whether the next requests may go to several shards at once.
    pub(super) fn may_reorder(&self) -> bool {
        let session = &*self.session;
        self.links.topology.primaries.len() > 1
            && !self.is_alone()
            && session.tracking.is_none()
            && session.transaction.is_none()
    }

    /// The command and the slot of a request that may take part.
    pub(super) fn one_slot(&self, args: Args<'_>) -> Option<(&'static Command, Slot)> {
        let command = resolve(args).ok()?;
        let is_simple = matches!(command.runner, Runner::Data(_))
            && !command.spec.flags.has(Flags::BLOCKING)
            && policy(true, command, args) == Policy::Keys
            && self.is_admitted(command, args)
            && !command.has_patterns(args);
        match placement::slots(self.session, command, args) {
            SlotSet::One(slot) if is_simple => Some((command, slot)),
            _ => None,
        }
    }

    /// Sends the requests that have no reply yet to those of their owners that work.
    fn send_round(&mut self, mut scatter: Box<Scatter>) {
        let asked = scatter.asks.take();
        let mut batches: Vec<(usize, Vec<usize>)> = Vec::new();
        for (index, request) in scatter.requests.iter().enumerate().filter(|(_, request)| request.reply.is_none()) {
            let target = match &asked {
                Some(MovedRequest { index: first, address }) => (*first == index).then(|| Target::At(address.clone())),
                None => self.links.topology.owner(request.slot).cloned(),
            };
            let Some(Reach::Usable(link)) = target.map(|target| self.reach(&target)) else { continue };
            match batches.iter_mut().find(|(known, _)| *known == link) {
                Some((_, indices)) => indices.push(index),
                None => batches.push((link, vec![index])),
            }
        }
        for (link, indices) in batches {
            let guest = self.guest_at(link).number;
            let mut requests = Vec::new();
            for index in &indices {
                requests.extend_from_slice(&self.session.input[scatter.requests[*index].bytes.clone()]);
            }
            let batch = Batch { is_asking: asked.is_some(), requests: &requests, ..self.header() };
            self.links.outgoing[link].wire.send(guest, &Message::Run(batch));
            scatter.shares.push(Share { guest, link, waiting: indices.into() });
        }
        self.begin(Task::Scatter(scatter));
    }

    /// A guest has ended its share. `None` means that the guest is gone.
    pub(super) fn end_share(&mut self, mut scatter: Box<Scatter>, guest: u64, end: Option<End>) {
        let Some(at) = scatter.shares.iter().position(|share| share.guest == guest) else {
            return self.begin(Task::Scatter(scatter));
        };
        let waiting = scatter.shares.swap_remove(at).waiting;
        match (end.map(|end| end.stop), waiting.front()) {
            (None, _) => scatter.is_unknown |= waiting.iter().any(|index| !scatter.requests[*index].is_repeatable),
            (Some(Some(Stop::Ask(address))), Some(first)) => {
                scatter.asks = Some(MovedRequest { index: *first, address })
            }
            (Some(Some(Stop::Refused(error))), _) => {
                for index in &waiting {
                    scatter.refuse(*index, &error);
                }
            }
            (Some(Some(_)), _) => scatter.must_wait = true,
            (Some(None), _) => {}
        }
        self.go_on_scattered(scatter, false);
    }

    /// Ends the requests or begins the next round, unless a share is under way. After a refusal, a round needs a tick.
    pub(super) fn go_on_scattered(&mut self, mut scatter: Box<Scatter>, is_tick: bool) {
        let is_late = self.now.since(scatter.since) >= self.wait_limit();
        let only_reads = |share: &Share| share.waiting.iter().all(|index| scatter.requests[*index].is_repeatable);
        let overdue = scatter
            .shares
            .iter()
            .find(|share| is_tick && !self.links.is_usable(share.link) && only_reads(share) && is_late);
        if let Some(guest) = overdue.map(|share| share.guest) {
            self.dismiss(guest);
            return self.end_share(scatter, guest, None);
        }
        let is_open = scatter.requests.iter().any(|request| request.reply.is_none()) && !scatter.is_unknown;
        if !scatter.shares.is_empty() || (is_open && scatter.must_wait && !is_tick) {
            return self.begin(Task::Scatter(scatter));
        }
        if is_open && !is_late {
            scatter.must_wait = false;
            return self.send_round(scatter);
        }
        for index in 0..scatter.requests.len() {
            if is_open && scatter.requests[index].reply.is_none() {
                scatter.refuse(index, &self.time_out());
            }
        }
        self.finish_scattered(&scatter);
    }

    fn finish_scattered(&mut self, scatter: &Scatter) {
        for reply in scatter.requests.iter().map_while(|request| request.reply.clone()) {
            self.write(&scatter.replies[reply]);
        }
        if scatter.is_unknown {
            self.local.stats.gateway.unknown.add(1);
            self.session.closing = Some(Closing::AfterReplies);
        }
        self.session.input.drain(..scatter.requests.last().map_or(0, |last| last.bytes.end));
        self.local.stats.gateway.forwarded.add(scatter.requests.len() as i64);
        self.count_answered(scatter.requests.len() as u64);
        self.resume();
    }
}

impl Scatter {
    /// Takes whole replies of a guest. Returns whether one of them is for a write.
    pub(super) fn on_replies(&mut self, guest: u64, bytes: &[u8]) -> bool {
        let Some(share) = self.shares.iter_mut().find(|share| share.guest == guest) else { return false };
        let base = self.replies.len();
        let mut start = 0;
        let mut has_written = false;
        self.replies.extend_from_slice(bytes);
        Framer::of_replies().feed(bytes, |frame| {
            let reply = base + std::mem::replace(&mut start, frame.end)..base + frame.end;
            if let Some(index) = share.waiting.pop_front() {
                self.requests[index].reply = Some(reply);
                has_written |= !self.requests[index].is_repeatable;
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
