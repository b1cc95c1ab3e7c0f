//! Limits the values that one request moves between shards by the free part of `memory-limit`, because a node holds them several times.

use crate::data::clients::claim::{Account, FREE_BYTES, SMALL_BYTES};
use crate::data::state::Data;

/// So many bytes are always allowed.
pub const LEAST_BYTES: usize = 1 << 20;
/// A copied value is in messages, in a command, in a draft, in a vote and in the log.
const COPY_DIVISOR: u64 = 12;
/// The part of each shard is in a message and at the coordinator, and then in the whole reply.
const REPLY_DIVISOR: u64 = 6;
/// The coordinator holds a reply so many times.
pub const REPLY_COPIES: usize = 3;

/// The most bytes that a command may copy from this node now.
pub fn room_for_copies(data: &Data) -> usize {
    part_of_free(data, COPY_DIVISOR)
}

/// The most bytes of a reply that several shards give, and of each part of it.
pub fn room_for_reply(data: &Data) -> usize {
    part_of_free(data, REPLY_DIVISOR)
}

/// The longest reply of a request that has reserved no room, while `running_count` others run. Together they take little room.
pub fn first_reply_bytes(data: &Data, running_count: usize) -> usize {
    let room = &data.memory.room;
    let bytes = (room.limit() / 16 / (running_count + 8)).max(FREE_BYTES);
    if !room.is_short() {
        bytes
    } else if room.is_taken(Account::SmallReplies) {
        FREE_BYTES
    } else if room.is_taken(Account::LargeReplies) {
        bytes.min(SMALL_BYTES)
    } else {
        bytes
    }
}

fn part_of_free(data: &Data, divisor: u64) -> usize {
    match data.config.load().memory.limit {
        0 => usize::MAX,
        limit => LEAST_BYTES.max((limit.saturating_sub(data.memory.used()) / divisor) as usize),
    }
}
