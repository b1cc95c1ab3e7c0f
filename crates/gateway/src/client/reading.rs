//! Runs reads on several shards in one round, without a lock: MGET, EXISTS, and pipelines of reads.
//!
//! Each owner gets its share together with a position that its log had before the round began. It answers only if no slot that it has
//! read was written behind that position. Then all values held together when the round began, so no clock is needed.
//!
//! A round that a write has disturbed brings newer positions, and is tried once more. After any other failure the requests take the way
//! of all others, which handles faults and errors.

use quorate_resp::{Framer, Reply, Request, Requests, parse_reply, push_bulk, push_int, push_multibulk};

use crate::client::batch::BATCH_MAX_BYTES;
use crate::client::context::Client;
use crate::client::driver::{Command, KeyMerge, SessionDriver};
use crate::client::links::Links;
use crate::client::session::{PlannedRead, ReadShare, Reading, Task};
use crate::counter::Counter;
use crate::wire::message::{Batch, BatchKind, End, LinkVersion, Message, Stop};
use crate::wire::query::LogPosition;

/// The first round may have old positions, and so see a write that has preceded it.
const ROUNDS_MAX: u32 = 2;

impl Links {
    /// The link to the owner of a slot, if that is usable and knows this version.
    pub(crate) fn link_to_slot(&self, slot: u16, version: LinkVersion) -> Option<usize> {
        let link = self.find(self.topology.owner(slot)?)?;
        (self.is_usable(link) && self.outgoing[link].version >= version).then_some(link)
    }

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
            self.session.last_slow_read = self.state().command_count + reading.requests.len().max(1) as u64;
            return false;
        };
        self.driver.note_command(command);
        self.session.blocking_request = Box::default();
        self.send_reads(Box::new(reading));
        true
    }

    pub(crate) fn read_or_resume(&mut self) {
        let has_begun = self.try_read();
        if !has_begun {
            self.resume();
        }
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
            let planned = match command.key_merge() {
                Some(merge) => self.plan_by_key(&mut reading, merge, &words),
                None => command.only_slot(&words).and_then(|slot| self.plan_whole(&mut reading, slot, bytes)),
            };
            let Some(planned) = planned else { break };
            reading.requests.push(planned);
            reading.input_len += bytes.len();
            last_command = Some(command);
        }
        reading.shares.retain(|share| !share.requests.is_empty());
        (reading, last_command)
    }

    fn plan_whole(&self, reading: &mut Reading, slot: u16, request: &[u8]) -> Option<PlannedRead> {
        let share = self.share_of(reading, slot)?;
        reading.shares[share].requests.extend_from_slice(request);
        Some(PlannedRead::Whole { share })
    }

    /// Each owner gets the same command with its own keys.
    fn plan_by_key(&self, reading: &mut Reading, merge: KeyMerge, words: &[&[u8]]) -> Option<PlannedRead> {
        let (name, keys) = words.split_first()?;
        let mut share_of_key = Vec::with_capacity(keys.len());
        for key in keys {
            share_of_key.push(self.share_of(reading, S::slot_of(key))?);
        }
        let mut shares = share_of_key.clone();
        shares.sort_unstable();
        for same in shares.chunk_by(|left, right| left == right) {
            let requests = &mut reading.shares[same[0]].requests;
            push_multibulk(requests, 1 + same.len());
            push_bulk(requests, name);
        }
        for (key, share) in keys.iter().zip(&share_of_key) {
            push_bulk(&mut reading.shares[*share].requests, key);
        }
        shares.dedup();
        Some(match merge {
            KeyMerge::Sum => PlannedRead::Sum { shares },
            KeyMerge::Items => PlannedRead::Items { shares, share_of_key },
        })
    }

    /// The index of the share for a slot; `None` if its owner can't take part.
    fn share_of(&self, reading: &mut Reading, slot: u16) -> Option<usize> {
        let primary = self.links.topology.number_of_owner(slot)?;
        if let Some(index) = reading.shares.iter().position(|share| share.primary == primary) {
            return Some(index);
        }
        let link = self.links.link_to_slot(slot, LinkVersion::SHARES)?;
        self.links.known_position(link)?;
        reading.shares.push(ReadShare { primary, link, ..ReadShare::default() });
        Some(reading.shares.len() - 1)
    }

    fn send_reads(&mut self, mut reading: Box<Reading>) {
        reading.round_count += 1;
        reading.is_disturbed = false;
        for share in &mut reading.shares {
            let position = self.links.known_position(share.link).filter(|_| self.links.is_usable(share.link));
            let Some(since) = position else {
                reading.has_failed = true;
                break;
            };
            let remote = self.ensure_remote_at(share.link).number;
            let batch = Batch {
                is_repeatable: true,
                requests: &share.requests,
                kind: BatchKind::Read { since },
                ..self.empty_batch()
            };
            self.links.outgoing[share.link].send(remote, &Message::Run(batch));
            share.remote = Some(remote);
            share.replies.clear();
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
        for share in &mut reading.shares {
            if let Some(remote) = share.remote.take_if(|_| !self.links.outgoing[share.link].answers()) {
                self.dismiss_remote(remote);
                reading.has_failed = true;
            }
        }
        self.go_on_reading(reading);
    }

    fn go_on_reading(&mut self, reading: Box<Reading>) {
        if reading.shares.iter().any(|share| share.remote.is_some()) {
            self.begin_task(Task::Reading(reading));
            return;
        }
        if reading.is_disturbed && !reading.has_failed && reading.round_count < ROUNDS_MAX {
            self.send_reads(reading);
            return;
        }
        let count = reading.requests.len() as u64;
        let output = self.driver.output();
        let start = output.len();
        let is_answered = !reading.is_disturbed && !reading.has_failed && reading.merge(output).is_some();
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

/// The whole replies in `bytes`.
fn split_replies(bytes: &[u8]) -> std::vec::IntoIter<&[u8]> {
    let mut replies = Vec::new();
    let mut start = 0;
    Framer::of_replies().feed(bytes, |frame| {
        replies.push(&bytes[start..frame.end]);
        start = frame.end;
    });
    replies.into_iter()
}

/// `None` unless the reply is an array.
pub(crate) fn items_of(reply: &[u8]) -> Option<std::vec::IntoIter<&[u8]>> {
    let head_len = reply.strip_prefix(b"*")?.iter().position(|byte| *byte == b'\n')? + 2;
    Some(split_replies(&reply[head_len..]))
}

impl Reading {
    pub(crate) fn share_at(&mut self, remote: u64) -> Option<&mut ReadShare> {
        self.shares.iter_mut().find(|share| share.remote == Some(remote))
    }

    /// Appends the replies in the order of the requests. `None` if an owner has refused its part of a command.
    fn merge(&self, out: &mut Vec<u8>) -> Option<()> {
        let mut replies = Vec::from_iter(self.shares.iter().map(|share| split_replies(&share.replies)));
        for request in &self.requests {
            match request {
                PlannedRead::Whole { share } => out.extend_from_slice(replies[*share].next()?),
                PlannedRead::Sum { shares } => {
                    let mut sum = 0;
                    for share in shares {
                        let Ok(Some((Reply::Int(count), _))) = parse_reply(replies[*share].next()?) else {
                            return None;
                        };
                        sum += count;
                    }
                    push_int(out, sum);
                }
                PlannedRead::Items { shares, share_of_key } => {
                    let mut items = vec![Default::default(); replies.len()];
                    for share in shares {
                        items[*share] = items_of(replies[*share].next()?)?;
                    }
                    push_multibulk(out, share_of_key.len());
                    for share in share_of_key {
                        out.extend_from_slice(items[*share].next()?);
                    }
                }
            }
        }
        Some(())
    }
}
