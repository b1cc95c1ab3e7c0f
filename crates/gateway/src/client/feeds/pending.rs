//! The replies of feeds that have arrived, and wait for their turn. A message to thousands of subscribers takes milliseconds, and
//! the thread has other clients and may owe acknowledgements.
//!
//! To [`Receiver`](super::receiver::Receiver), these replies are still under way.

use std::collections::VecDeque;

use crate::wire::feed::{LoggedMessage, Reply};
use crate::wire::query::LogPosition;

/// Beyond this many bytes, replies wait no longer.
const FULL_BYTES: usize = 4 << 20;
/// A part ends with the record of this message.
const PART_MESSAGES: usize = 8;

#[derive(Debug, Default)]
pub struct Pending {
    /// Each with its link, the oldest first.
    replies: VecDeque<(usize, Reply)>,
    bytes: usize,
}

fn bytes_of(reply: &Reply) -> usize {
    let (Reply::Messages { messages, .. } | Reply::Overtaking { messages, .. }) = reply else { return 0 };
    messages.iter().map(|message| size_of::<LoggedMessage>() + message.channel.len() + message.payload.len()).sum()
}

impl Pending {
    pub fn push(&mut self, link: usize, reply: Reply) {
        self.bytes += bytes_of(&reply);
        self.replies.push_back((link, reply));
    }

    pub fn is_empty(&self) -> bool {
        self.replies.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.bytes > FULL_BYTES
    }

    /// Takes the oldest reply with its link, or its first messages. Those of one request stay together.
    pub fn take_part(&mut self) -> Option<(usize, Reply)> {
        let (link, oldest) = self.replies.front_mut()?;
        let link = *link;
        let part = match split_off_first(oldest) {
            Some(part) => part,
            None => self.replies.pop_front().map(|(_, whole)| whole)?,
        };
        self.bytes -= bytes_of(&part);
        Some((link, part))
    }
}

/// `None` if no message would remain.
fn split_off_first(reply: &mut Reply) -> Option<Reply> {
    let Reply::Messages { feed, messages, position, .. } = reply else { return None };
    let end = messages.get(PART_MESSAGES - 1)?.offset;
    let count = messages.iter().position(|message| message.offset > end)?;
    Some(Reply::Messages {
        feed: *feed,
        messages: messages.drain(..count).collect(),
        position: LogPosition { offset: end.0, ..*position },
        barrier: None,
    })
}

#[cfg(test)]
mod tests {
    use quorate_stdx::{Offset, ReplId, Rng};

    use super::*;

    #[test]
    fn the_parts_have_all_messages_in_order_and_no_position_or_barrier_passes_a_later_one() {
        for seed in 0..100 {
            let mut rng = Rng::new(seed);
            let mut offset = 1;
            let mut sent = Vec::new();
            for number in 0..rng.below(60) {
                offset += rng.below(3);
                let payload = number.to_string().into_bytes();
                sent.push(LoggedMessage { offset: Offset(offset), is_sharded: false, channel: Vec::new(), payload });
            }
            let position = LogPosition { shard: ReplId::NONE, branch: ReplId::NONE, offset };
            let mut pending = Pending::default();
            pending.push(3, Reply::Messages { feed: 1, messages: sent.clone(), position, barrier: Some(7) });
            let mut got = Vec::new();
            while let Some((3, Reply::Messages { messages, position, barrier, .. })) = pending.take_part() {
                got.extend(messages);
                let covered = sent.iter().filter(|message| message.offset.0 <= position.offset).count();
                assert_eq!((covered, barrier.is_some()), (got.len(), pending.is_empty()), "seed {seed}");
            }
            assert_eq!((got, pending.bytes), (sent, 0), "seed {seed}");
        }
    }
}
