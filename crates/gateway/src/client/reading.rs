//! Runs reads on several shards in one round, without a lock: MGET, EXISTS, and pipelines of reads.
//!
//! Each owner gets its share together with a position that its log had before the round began. It answers only if no slot that it has
//! read was written behind that position. Then all values held together when the round began, so no clock is needed.
//!
//! A round that a write has disturbed brings newer positions, and is tried once more. So is one whose replies have no room. After any
//! other failure the requests take the way of all others, which handles faults and errors.

use quorate_resp::{Request, Requests};

use crate::client::batch::BATCH_MAX_BYTES;
use crate::client::context::Client;
use crate::client::division::split_replies;
use crate::client::driver::{Command, SessionDriver};
use crate::client::links::Links;
use crate::client::session::{ReadShare, Reading, Task};
use crate::counter::Counter;
use crate::wire::message::{Batch, BatchKind, End, Message, Stop};
use crate::wire::query::LogPosition;

/// The first round may have old positions, and so see a write that has preceded it.
const ROUNDS_MAX: u32 = 2;

impl Links {
    /// The latest position that the owner of a link is known to have passed.
    fn known_position(&self, link: usize) -> Option<LogPosition> {
        let granted = self.forwarder.position(link)?;
        let is_later = |told: &LogPosition| told.branch == granted.branch && told.offset > granted.offset;
        Some(self.outgoing[link].log_end.filter(is_later).unwrap_or(granted))
    }
}

impl<S: SessionDriver> Client<'_, S> {
    /// Whether the next request may begin such a round.
    pub(crate) fn may_read_at_once(&self) -> bool {
        self.may_reorder()
            && self.driver.transaction().is_none()
            && self.state().command_count >= self.session.last_slow_read
    }

    /// Begins with the reads at the start of the input. Returns false, with nothing done, unless they are for several shards.
    pub(crate) fn try_read(&mut self) -> bool {
        if !self.may_read_at_once() {
            return false;
        }
        let (reading, last_command) = self.plan_reads();
        let Some(command) = last_command.filter(|_| reading.shares.len() > 1) else {
            self.session.last_slow_read = self.state().command_count + reading.division.joins.len().max(1) as u64;
            return false;
        };
        self.driver.note_command(command);
        self.session.blocking_request = Box::default();
        self.send_reads(Box::new(reading));
        true
    }

    /// Divides the reads at the start of the input among their owners. Also returns the last command.
    fn plan_reads(&self) -> (Reading, Option<S::Command>) {
        let mut reading = Reading::default();
        let mut last_command = None;
        let mut input = Requests::new(self.driver.input());
        input.limits = self.driver.limits();
        while reading.input_len < BATCH_MAX_BYTES
            && let Some(Request { words, bytes }) = input.read()
            && let Some(command) = S::Command::resolve(&words)
            && command.is_repeatable()
            && self.driver.is_admitted(command, &words)
        {
            if reading.division.add::<S>(self.links, command, &words).is_none() {
                break;
            }
            reading.input_len += bytes.len();
            last_command = Some(command);
        }
        reading.shares.resize_with(reading.division.portions.len(), ReadShare::default);
        (reading, last_command)
    }

    fn send_reads(&mut self, mut reading: Box<Reading>) {
        reading.round_count += 1;
        reading.is_disturbed = false;
        for (share, portion) in reading.shares.iter_mut().zip(&reading.division.portions) {
            let position = self.links.known_position(portion.link).filter(|_| self.links.is_usable(portion.link));
            let Some(since) = position else {
                reading.has_failed = true;
                break;
            };
            let remote = self.ensure_remote_at(portion.link).number;
            let batch = Batch {
                is_repeatable: true,
                requests: &portion.requests,
                kind: BatchKind::Read { since },
                ..self.empty_batch()
            };
            self.links.outgoing[portion.link].send(remote, &Message::Run(batch));
            share.remote = Some(remote);
        }
        self.go_on_reading(reading);
    }

    /// A remote session has ended its share. Without an `end`, it is gone.
    pub(crate) fn end_read_share(&mut self, mut reading: Box<Reading>, remote: u64, end: Option<End>) {
        if let Some(share) = reading.share_at(remote) {
            share.remote = None;
            match end {
                Some(End { stop: None, rest: 0, .. }) => {}
                Some(End { stop: Some(Stop::Disturbed), .. }) => reading.is_disturbed = true,
                _ => reading.has_failed = true,
            }
        }
        self.go_on_reading(reading);
    }

    /// Gives up the shares of silent owners.
    pub(crate) fn sweep_reading(&mut self, mut reading: Box<Reading>) {
        for (share, portion) in reading.shares.iter_mut().zip(&reading.division.portions) {
            if let Some(remote) = share.remote.take_if(|_| !self.links.outgoing[portion.link].answers()) {
                self.dismiss_remote(remote);
                reading.has_failed = true;
            }
        }
        self.go_on_reading(reading);
    }

    fn go_on_reading(&mut self, mut reading: Box<Reading>) {
        reading.drop_needless_replies();
        if reading.shares.iter().any(|share| share.remote.is_some()) {
            self.begin_task(Task::Reading(reading));
            return;
        }
        if reading.is_disturbed && !reading.has_failed && reading.round_count < ROUNDS_MAX {
            self.send_reads(reading);
            return;
        }
        let count = reading.division.joins.len() as u64;
        let output = self.driver.output();
        let start = output.len();
        let is_answered = reading.needs_replies() && reading.merge(output).is_some();
        if is_answered {
            self.driver.input_mut().drain(..reading.input_len);
            self.driver.count(Counter::ForwardedRequests, count);
            self.count_answered(count);
        } else {
            output.truncate(start);
            self.session.last_slow_read = self.state().command_count + count;
        }
        self.route_again();
    }
}

impl Reading {
    pub(crate) fn share_at(&mut self, remote: u64) -> Option<&mut ReadShare> {
        self.shares.iter_mut().find(|share| share.remote == Some(remote))
    }

    /// Whether this round can still answer the requests.
    pub(crate) fn needs_replies(&self) -> bool {
        !self.is_disturbed && !self.has_failed
    }

    /// The memory of the replies so far, in bytes.
    pub(crate) fn held_bytes(&self) -> usize {
        self.shares.iter().map(|share| share.replies.capacity()).sum()
    }

    /// Drops the replies of a round that still waits for other owners. A last part stays, because it completes the read.
    pub(crate) fn on_part_without_room(&mut self, remote: u64) {
        let awaits_others = self.shares.iter().any(|share| share.remote.is_some_and(|it| it != remote));
        if awaits_others {
            self.is_disturbed = true;
            self.drop_needless_replies();
        }
    }

    /// The replies of a failed round would keep their room until the slowest owner has ended its share.
    fn drop_needless_replies(&mut self) {
        if !self.needs_replies() {
            for share in &mut self.shares {
                share.replies = Vec::new();
            }
        }
    }

    fn merge(&self, out: &mut Vec<u8>) -> Option<()> {
        self.division.join(self.shares.iter().map(|share| split_replies(&share.replies)).collect(), out)
    }
}
