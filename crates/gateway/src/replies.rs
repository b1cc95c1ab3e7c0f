//! Takes the messages of guests to their front: replies, pushes, the end of a batch, and the loss of a guest.

use std::time::Duration;

use quorate_resp::{Framer, Reply, ReplyWriter, parse_reply};
use quorate_route::{Malformed, Message};

use crate::client::Client;
use crate::front::{PartState, SentBatch, Task};
use crate::session::Session;
use crate::subscribing::Push;

impl<S: Session> Client<'_, S> {
    /// # Errors
    /// No owner sends such a message.
    pub(crate) fn on_message(&mut self, guest: u64, message: Message<'_>) -> Result<(), Malformed> {
        self.front.end_arrival(guest);
        match message {
            // Another try would meet the same limit.
            Message::OVERFLOW => self.session.close_now(),
            Message::Output { has_pushes: false, bytes } => self.on_replies(guest, bytes),
            Message::Output { has_pushes: true, bytes } => self.on_mixed_output(guest, bytes),
            Message::End(end) => match std::mem::take(&mut self.front.task) {
                Task::Batch(sent) if sent.guest.number == guest => self.end_batch(sent, end),
                Task::Gather(gather) => self.end_part(gather, guest, end),
                Task::Scatter(scatter) => self.end_share(scatter, guest, end.stop),
                task => self.front.task = task,
            },
            Message::Blocked { request, time_left } => self.on_blocked(guest, request, time_left),
            Message::Dismiss { error } => self.on_dismissed(guest, error),
            Message::Unlogged { age_micros } => self.on_unlogged(Duration::from_micros(age_micros)),
            Message::Watching(position) => {
                if let Task::Gather(gather) = &mut self.front.task
                    && let Some(at) = gather.part_at(guest)
                {
                    gather.parts[at].watched_since = Some(position);
                }
            }
            Message::Close => self.on_lost(guest),
            _ => return Err(Malformed),
        }
        Ok(())
    }

    fn on_dismissed(&mut self, guest: u64, error: &[u8]) {
        // A request at another guest may still run, so it must get no error.
        let has_only_request = match &self.front.task {
            Task::Batch(sent) => sent.guest.number == guest,
            Task::Gather(gather) => gather.parts.iter().all(|part| part.state == PartState::Sent(guest)),
            _ => false,
        };
        if has_only_request && !error.is_empty() {
            let protocol = self.state().protocol;
            ReplyWriter::new(self.session.output(), protocol).error(error);
        }
        self.session.close_after_replies();
    }

    /// Separates the pushes in a guest's output from its replies.
    fn on_mixed_output(&mut self, guest: u64, output: &[u8]) {
        let mut start = 0;
        Framer::of_replies().feed(output, |frame| {
            let bytes = &output[start..frame.end];
            start = frame.end;
            if frame.kind == b'>' {
                self.on_push(guest, bytes);
            } else {
                self.on_replies(guest, bytes);
            }
        });
    }

    fn on_replies(&mut self, guest: u64, bytes: &[u8]) {
        match &mut self.front.task {
            Task::Batch(sent) if sent.guest.number == guest => {
                let flow = &mut self.front.flow;
                if flow.batch().is_some_and(|batch| batch.request_count == 1) {
                    flow.on_replies(1);
                } else {
                    Framer::of_replies().feed(bytes, |_| flow.on_replies(1));
                }
                if let Some(scripts) = &mut self.front.sent_scripts {
                    scripts.on_replies(bytes);
                }
                self.write_replies(bytes);
            }
            Task::Scatter(scatter) => {
                let has_written = scatter.on_replies(guest, bytes);
                let known = self.front.guests.iter_mut().find(|known| known.number == guest);
                if let Some(known) = known {
                    known.has_written |= has_written;
                }
            }
            Task::Gather(gather) => {
                if let Some(part) = gather.parts.iter_mut().find(|part| part.state == PartState::Sent(guest)) {
                    part.answer.reply.get_or_insert_default().extend_from_slice(bytes);
                }
            }
            _ => {}
        }
    }

    /// Passes a push on in the client's protocol, if the client still wants it.
    fn on_push(&mut self, guest: u64, bytes: &[u8]) {
        let Ok(Some((Reply::Push(items), _))) = parse_reply(bytes) else { return };
        let texts = texts_of(&items);
        match texts[..] {
            [b"invalidate"] => match items.last() {
                Some(Reply::Array(keys)) => self.invalidate(&texts_of(keys)),
                _ => self.invalidate_all(),
            },
            _ if self.is_at_former_primary(guest) => self.close_subscriber(),
            [b"monitor", line] if self.state().is_monitor => self.session.output().extend_from_slice(line),
            [b"message", channel, payload] => {
                self.on_carried(Push { is_sharded: false, pattern: None, channel, payload })
            }
            [b"smessage", channel, payload] => {
                self.on_carried(Push { is_sharded: true, pattern: None, channel, payload })
            }
            [b"pmessage", pattern, channel, payload] => {
                self.on_carried(Push { is_sharded: false, pattern: Some(pattern), channel, payload })
            }
            _ => {}
        }
    }

    /// The owner has closed a guest, or its link is broken.
    pub(crate) fn on_lost(&mut self, guest: u64) {
        // A profile that was on its way may have made the guest anew.
        self.dismiss_guest(guest);
        match std::mem::take(&mut self.front.task) {
            Task::Batch(sent) if sent.guest.number == guest => {
                if let Some(lost) = self.front.flow.on_lost() {
                    self.report_loss(lost);
                }
                self.front.task = Task::Batch(sent);
            }
            Task::Gather(gather) => self.lose_part(gather, guest),
            Task::Scatter(scatter) => self.lose_share(scatter, guest),
            task => self.front.task = task,
        }
    }

    /// Runs at each sweep, and when a link or the topology has changed. `have_keys_moved` says that some keys have a new primary.
    pub(crate) fn sweep(&mut self, have_keys_moved: bool) {
        if have_keys_moved {
            self.invalidate_all();
        }
        match std::mem::take(&mut self.front.task) {
            Task::Gather(gather) => self.sweep_gather(gather),
            Task::Scatter(scatter) => self.sweep_scattered(scatter),
            Task::Batch(sent) if !self.links.outgoing[sent.guest.link].answers() => self.on_silent_owner(sent),
            task => self.front.task = task,
        }
        self.keep_listening();
        self.note_wait();
    }

    fn on_silent_owner(&mut self, sent: SentBatch) {
        let is_given_up = self.front.flow.on_silence(self.timing());
        if is_given_up {
            self.dismiss_guest(sent.guest.number);
            self.give_up();
        } else {
            self.front.task = Task::Batch(sent);
        }
    }
}

/// The bulk strings among `items`.
pub fn texts_of(items: &[Reply]) -> Vec<&[u8]> {
    items.iter().filter_map(|item| if let Reply::Bulk(text) = item { Some(&**text) } else { None }).collect()
}
