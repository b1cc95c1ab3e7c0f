//! A client at its gateway: holds the input, and performs the decisions of its `Flow`.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_resp::parse_reply;
use quorate_route::forwarder::Input;
use quorate_route::{Flow, Forwarder, InFlight, Next, Timing, Verdict};
use quorate_stdx::{Machine as _, Mono};

use crate::env::Env;
use crate::plain::clients::{Fate, Request};
use crate::plain::mistake::Mistake;

/// `plain-wait-limit`
pub(super) const WAIT_LIMIT: Duration = Duration::from_secs(4);

/// It exists while the client has unanswered requests, or a batch.
pub(super) struct Front {
    pub(super) connection: usize,
    pub(super) input: VecDeque<Request>,
    pub(super) read_at: Mono,
    pub(super) routes_at: Mono,
    pub(super) flow: Flow,
    /// The id of the request for whose script an owner has asked.
    pub(super) sends_script_of: Option<usize>,
}

/// The array of a transaction stands for its first integer.
fn parse_replies(mut bytes: &[u8]) -> Vec<usize> {
    let mut values = Vec::new();
    while let Some((reply, len)) = parse_reply(bytes).expect("owners and receipts have RESP") {
        let first = reply.items().first().unwrap_or(&reply);
        values.push(first.integer().expect("each command returns an integer") as usize);
        bytes = &bytes[len..];
    }
    values
}

impl Front {
    pub(super) fn timing(&self, env: &Env) -> Timing {
        Timing { now: env.mono(), read_at: self.read_at, wait_limit: WAIT_LIMIT }
    }

    pub(super) fn has_left(&self, env: &Env) -> bool {
        env.clients.connections[self.connection].is_closed
    }

    pub(super) fn batch_on(&self, link: usize) -> Option<&InFlight> {
        self.flow.running_batch().filter(|batch| batch.identity.link == link)
    }

    pub(super) fn on_replies(&mut self, env: &mut Env, bytes: &[u8]) {
        for value in parse_replies(bytes) {
            env.clients.receive(env.now, self.connection, Fate::Answered(value));
            self.flow.on_replies(1);
        }
    }

    pub(super) fn remove_answered(&mut self, count: u64) {
        self.input.drain(..count as usize);
    }

    pub(super) fn perform(&mut self, env: &mut Env, next: Next) {
        match next {
            Next::Route => {}
            Next::BackOff => match self.flow.back_off(self.timing(env)) {
                Some(at) => self.routes_at = at,
                None => self.refuse(env),
            },
            Next::Close => self.close(env, Fate::Unknown),
        }
    }

    pub(super) fn refuse(&mut self, env: &mut Env) {
        let request = self.input.pop_front();
        env.note(|| format!("answers LOADING: {request:?}"));
        env.clients.receive(env.now, self.connection, Fate::Refused);
        self.flow.on_refused(env.mono());
        self.flow.on_answered();
    }

    pub(super) fn close(&mut self, env: &mut Env, fate: Fate) {
        env.clients.close(self.connection, fate);
        self.input.clear();
        self.flow = Flow::default();
    }

    pub(super) fn lose_batch(&mut self, env: &Env, forwarder: &mut Forwarder) {
        let Some(sent) = self.flow.on_lost() else { return };
        let wait_limit = if Mistake::NeverAsks.is_in(env.bug) { Duration::ZERO } else { WAIT_LIMIT };
        forwarder.handle(env.clock(), Input::Lost { client: self.connection as u64, sent, wait_limit });
    }

    pub(super) fn settle(&mut self, env: &mut Env, verdict: Verdict) {
        let Some(&batch) = self.flow.batch() else { return };
        env.note(|| {
            format!("settles batch {} after {} replies: {verdict:?}", batch.identity.number, batch.reply_count)
        });
        let replies = match verdict {
            Verdict::NotRun => Some(Vec::new()),
            Verdict::Ran { replies } => Some(parse_replies(&replies)),
            Verdict::Unknown => None,
        };
        let logged_count = replies.as_ref().map(|replies| replies.len() as u64);
        let has_later_input = self.input.len() as u64 > batch.request_count;
        let settlement = self.flow.on_verdict(logged_count, has_later_input);
        for value in replies.into_iter().flatten().skip(settlement.delivered_count as usize) {
            env.clients.receive(env.now, self.connection, Fate::Answered(value));
        }
        self.remove_answered(settlement.done_count);
        self.perform(env, settlement.next);
    }
}
