//! Takes the messages of remote sessions to their client: replies, pushes, the end of a batch, and the loss of a remote session.

use std::time::Duration;

use quorate_resp::{Framer, Reply, ReplyWriter, parse_reply};

use crate::client::context::Client;
use crate::client::driver::{SessionDriver, Wait};
use crate::client::messages::Push;
use crate::client::session::{PartState, SentBatch, Task};
use crate::wire::frame::{Malformed, PIECE};
use crate::wire::message::Message;

impl<S: SessionDriver> Client<'_, S> {
    /// # Errors
    /// No owner sends such a message.
    pub(crate) fn on_message(&mut self, remote: u64, message: Message<'_>) -> Result<(), Malformed> {
        self.session.end_arrival(remote);
        match message {
            // Another try would meet the same limit.
            Message::OVERFLOW => self.driver.close_now(),
            Message::Output { has_pushes: false, bytes } => self.on_replies(remote, bytes),
            Message::Output { has_pushes: true, bytes } => self.on_mixed_output(remote, bytes),
            Message::End(end) => match std::mem::take(&mut self.session.task) {
                Task::Batch(sent) if sent.remote.number == remote => self.end_batch(sent, end),
                Task::Gather(gather) => self.end_part(gather, remote, end),
                Task::Scatter(scatter) => self.end_share(scatter, remote, end.stop),
                Task::Reading(reading) => self.end_read_share(reading, remote, Some(end)),
                Task::Sharing(sharing) => self.end_share_batch(sharing, remote, Some(end)),
                task => self.session.task = task,
            },
            Message::Blocked { request, time_left } => self.on_blocked(remote, request, time_left),
            Message::Dismiss { error } => self.on_dismissed(remote, error),
            Message::Unlogged { age_micros } => self.on_unlogged(Duration::from_micros(age_micros)),
            Message::Watching(position) => {
                if let Task::Gather(gather) = &mut self.session.task
                    && let Some(at) = gather.part_at(remote)
                {
                    gather.parts[at].watched_since = Some(position);
                }
            }
            Message::ChangeRefused { number } => self.on_change_refused(remote, number),
            Message::Close => self.on_lost(remote),
            _ => return Err(Malformed),
        }
        Ok(())
    }

    fn on_dismissed(&mut self, remote: u64, error: &[u8]) {
        // A request at another remote session may still run, so it must get no error.
        let has_only_request = match &self.session.task {
            Task::Batch(sent) => sent.remote.number == remote,
            Task::Gather(gather) => gather.parts.iter().all(|part| part.state == PartState::Sent(remote)),
            Task::Reading(_) => true,
            _ => false,
        };
        if has_only_request && !error.is_empty() {
            let protocol = self.state().protocol;
            ReplyWriter::new(self.driver.output(), protocol).error(error);
        }
        self.driver.close_after_replies();
    }

    /// Separates the pushes in a remote session's output from its replies.
    fn on_mixed_output(&mut self, remote: u64, output: &[u8]) {
        let mut start = 0;
        Framer::of_replies().feed(output, |frame| {
            let bytes = &output[start..frame.end];
            start = frame.end;
            if frame.kind == b'>' {
                self.on_push(remote, bytes);
            } else {
                self.on_replies(remote, bytes);
            }
        });
    }

    fn on_replies(&mut self, remote: u64, bytes: &[u8]) {
        match &mut self.session.task {
            Task::Batch(sent) if sent.remote.number == remote => {
                let flow = &mut self.session.flow;
                if flow.batch().is_some_and(|batch| batch.request_count == 1) {
                    flow.on_replies(1);
                } else {
                    Framer::of_replies().feed(bytes, |_| flow.on_replies(1));
                }
                if let Some(scripts) = &mut self.session.sent_scripts {
                    scripts.on_replies(bytes);
                }
                let link = sent.remote.link;
                self.write_replies(bytes);
                // The invalidation for a change of primaries has overtaken the values of the former one.
                let target = &self.links.outgoing[link].target;
                if self.state().tracking.is_some() && !self.links.topology.primaries.contains(target) {
                    self.invalidate_all();
                }
            }
            Task::Scatter(scatter) => {
                let has_written = scatter.on_replies(remote, bytes);
                let known = self.session.remotes.iter_mut().find(|known| known.number == remote);
                if let Some(known) = known {
                    known.has_written |= has_written;
                }
            }
            Task::Sharing(sharing) => {
                if let Some(share) = sharing.share_at(remote) {
                    share.reply.extend_from_slice(bytes);
                }
            }
            Task::Reading(reading) => {
                // The owner offers a longer part before it sends it, so the driver has already decided about its room.
                let is_unasked = bytes.len() <= PIECE;
                if is_unasked && !self.driver.has_room_for_parts(reading.held_bytes() + bytes.len()) {
                    reading.on_part_without_room(remote);
                }
                if reading.needs_replies()
                    && let Some(share) = reading.share_at(remote)
                {
                    share.replies.extend_from_slice(bytes);
                }
            }
            Task::Gather(gather) => {
                if let Some(part) = gather.parts.iter_mut().find(|part| part.state == PartState::Sent(remote)) {
                    part.answer.reply.get_or_insert_default().extend_from_slice(bytes);
                }
            }
            _ => {}
        }
    }

    /// Passes a push on in the client's protocol, if the client still wants it.
    fn on_push(&mut self, remote: u64, bytes: &[u8]) {
        let Ok(Some((Reply::Push(items), _))) = parse_reply(bytes) else { return };
        let texts = texts_of(&items);
        match texts[..] {
            [b"invalidate"] => match items.last() {
                Some(Reply::Array(keys)) => self.invalidate(&texts_of(keys)),
                _ => self.invalidate_all(),
            },
            _ if self.is_at_former_primary(remote) => self.close_subscriber(),
            [b"monitor", line] if self.state().is_monitor => self.driver.output().extend_from_slice(line),
            [b"message", channel, payload] => {
                self.on_published(Push { is_sharded: false, pattern: None, channel, payload })
            }
            [b"smessage", channel, payload] => {
                self.on_published(Push { is_sharded: true, pattern: None, channel, payload })
            }
            [b"pmessage", pattern, channel, payload] => {
                self.on_published(Push { is_sharded: false, pattern: Some(pattern), channel, payload })
            }
            _ => {}
        }
    }

    /// The owner has closed a remote session, or its link is broken.
    pub(crate) fn on_lost(&mut self, remote: u64) {
        // A profile that was on its way may have made the remote session anew.
        self.dismiss_remote(remote);
        match std::mem::take(&mut self.session.task) {
            Task::Batch(sent) if sent.remote.number == remote => {
                if let Some(lost) = self.session.flow.on_lost() {
                    self.report_loss(lost);
                }
                self.session.task = Task::Batch(sent);
            }
            Task::Gather(gather) => self.lose_part(gather, remote),
            Task::Scatter(scatter) => self.lose_share(scatter, remote),
            Task::Reading(reading) => self.end_read_share(reading, remote, None),
            Task::Sharing(sharing) => self.end_share_batch(sharing, remote, None),
            task => self.session.task = task,
        }
    }

    /// Runs at each sweep, and when a link or the topology has changed. `have_keys_moved` says that some keys have a new primary.
    pub(crate) fn sweep(&mut self, have_keys_moved: bool) {
        if have_keys_moved {
            self.invalidate_all();
        }
        match std::mem::take(&mut self.session.task) {
            Task::Gather(gather) => self.sweep_gather(gather),
            Task::Scatter(scatter) => self.sweep_scattered(scatter),
            Task::Reading(reading) => self.sweep_reading(reading),
            Task::Sharing(sharing) => self.sweep_sharing(sharing),
            Task::Batch(sent) if !self.links.outgoing[sent.remote.link].answers() => self.on_silent_owner(sent),
            task => self.session.task = task,
        }
        if self.state().wait == Wait::None && self.driver.input().is_empty() {
            self.drop_changes();
        }
        self.keep_listening();
        self.note_wait();
    }

    fn on_silent_owner(&mut self, sent: SentBatch) {
        let is_given_up = self.session.flow.on_silence(self.timing());
        if is_given_up {
            self.dismiss_remote(sent.remote.number);
            self.give_up();
        } else {
            self.session.task = Task::Batch(sent);
        }
    }
}

/// The bulk strings among `items`.
pub fn texts_of(items: &[Reply]) -> Vec<&[u8]> {
    items.iter().filter_map(|item| if let Reply::Bulk(text) = item { Some(&**text) } else { None }).collect()
}
