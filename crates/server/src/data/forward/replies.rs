//! Takes the messages of guests to their front: replies, pushes, the end of a batch, and the loss of a guest.

use quorate_resp::{Framer, Reply, ReplyWriter, parse_reply};
use quorate_route::{Malformed, Message};

use crate::data::clients::client::{Closing, Kind};
use crate::data::clients::plain::{PartState, Task};
use crate::data::clients::subscriptions;
use crate::data::forward::gateway::Gateway;

impl Gateway<'_> {
    /// # Errors
    /// No owner sends such a message.
    pub(super) fn on_message(&mut self, guest: u64, message: Message<'_>) -> Result<(), Malformed> {
        match message {
            // Another try would meet the same limit.
            Message::OVERFLOW => self.session.closing = Some(Closing::Now),
            Message::Output { has_pushes: false, bytes } => self.on_replies(guest, bytes),
            Message::Output { has_pushes: true, bytes } => {
                let mut start = 0;
                Framer::of_replies().feed(bytes, |frame| {
                    let bytes = &bytes[std::mem::replace(&mut start, frame.end)..frame.end];
                    if frame.kind == b'>' { self.on_push(bytes) } else { self.on_replies(guest, bytes) }
                });
            }
            Message::End(end) => match std::mem::take(&mut self.front.task) {
                Task::Batch(sent) if sent.guest.number == guest => self.end_batch(sent, end),
                Task::Gather(gather) => self.end_part(gather, guest, Some(end)),
                Task::Scatter(scatter) => self.end_share(scatter, guest, Some(end)),
                other => self.front.task = other,
            },
            Message::Close => self.on_lost(guest),
            _ => return Err(Malformed),
        }
        Ok(())
    }

    fn on_replies(&mut self, guest: u64, bytes: &[u8]) {
        match &mut self.front.task {
            Task::Batch(sent) if sent.guest.number == guest => {
                sent.has_replied = true;
                self.write(bytes);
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
    fn on_push(&mut self, bytes: &[u8]) {
        let Ok(Some((Reply::Push(items), _))) = parse_reply(bytes) else { return };
        let session = &mut *self.session;
        let is_wanted = match (&*texts(&items), items.last()) {
            ([b"invalidate"], Some(Reply::Array(keys))) => {
                return self.invalidate(&texts(keys));
            }
            ([b"invalidate"], _) => return self.invalidate_all(),
            ([b"monitor", line], _) if session.kind == Kind::Monitor => return session.out.extend_from_slice(line),
            ([b"message", channel, _], _) => session.subscriptions.of(subscriptions::Kind::Channel).contains(*channel),
            ([b"pmessage", pattern, _, _], _) => {
                session.subscriptions.of(subscriptions::Kind::Pattern).contains(*pattern)
            }
            ([b"smessage", channel, _], _) => session.subscriptions.of(subscriptions::Kind::Shard).contains(*channel),
            _ => false,
        };
        if is_wanted {
            let mut writer = ReplyWriter::new(&mut session.out, session.protocol);
            writer.push(items.len());
            for text in &texts(&items) {
                writer.bulk(text);
            }
        }
    }

    /// The owner has closed a guest, or its link is broken.
    pub(super) fn on_lost(&mut self, guest: u64) {
        // A profile that was on its way may have made the guest anew.
        self.dismiss(guest);
        match std::mem::take(&mut self.front.task) {
            Task::Batch(sent) if sent.guest.number == guest => self.lose_batch(&sent),
            Task::Gather(gather) => self.end_part(gather, guest, None),
            Task::Scatter(scatter) => self.end_share(scatter, guest, None),
            other => self.front.task = other,
        }
    }

    /// Runs at each sweep, and when a link or the topology has changed.
    pub(super) fn on_tick(&mut self) {
        match std::mem::take(&mut self.front.task) {
            Task::Gather(gather) => self.advance(gather),
            Task::Scatter(scatter) => self.go_on_scattered(scatter, true),
            Task::Batch(sent)
                if sent.is_repeatable
                    && !sent.has_replied
                    && !self.links.is_usable(sent.guest.link)
                    && self.now.since(self.front.attempt.since.unwrap_or(sent.sent_at)) >= self.wait_limit() =>
            {
                self.dismiss(sent.guest.number);
                self.give_up();
            }
            other => self.front.task = other,
        }
        self.keep_listening();
    }
}

fn texts(items: &[Reply]) -> Vec<&[u8]> {
    items.iter().filter_map(|item| if let Reply::Bulk(text) = item { Some(&**text) } else { None }).collect()
}
