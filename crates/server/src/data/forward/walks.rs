//! SCAN, KEYS and DBSIZE for remote sessions, and for steps of requests on several shards.
//!
//! A node of a cluster also has keys of other shards: those that it imports, and those that it has not deleted yet after an export.
//! The replies leave them out. A slot that moves key by key is complete on no node, so these commands wait for it.

use std::sync::Arc;

use quorate_commands::split::Shards;
use quorate_gateway::{Coverage, Stop, cursor_after, cursor_from, slot_of_cursor, texts_of};
use quorate_keyspace::{SLOTS, Slot, SlotSet};
use quorate_resp::{Protocol, Reply, ReplyWriter, parse_reply};
use quorate_values::parse_u64_leniently;

use crate::data::clients::client::Client;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::published::Published;
use crate::data::request::dispatch::Step;

/// Whether this node has all keys of a slot.
fn is_complete(published: &Published, slot: u16) -> bool {
    published.cluster.as_ref().is_none_or(|routing| routing.map.is_ours(slot) && !routing.map.is_moving(slot))
}

fn slot_of(key: &[u8]) -> u16 {
    Slot::of(key).index() as u16
}

/// Writes the keys that `is_wanted` by their slot.
fn write_keys(reply: &mut ReplyWriter<'_>, keys: &[Reply], is_wanted: impl Fn(u16) -> bool) {
    let mut keys = texts_of(keys);
    keys.retain(|key| is_wanted(slot_of(key)));
    reply.array(keys.len());
    for key in &keys {
        reply.bulk(key);
    }
}

/// Lets `write` replace the reply behind `start`, if that is an array.
fn replace_array(out: &mut Vec<u8>, start: usize, write: impl FnOnce(&mut ReplyWriter<'_>, &[Reply])) {
    let Ok(Some((Reply::Array(items), len))) = parse_reply(&out[start..]) else { return };
    let behind = out.split_off(start + len);
    out.truncate(start);
    write(&mut ReplyWriter::new(out, Protocol::Resp2), &items);
    out.extend_from_slice(&behind);
}

/// Removes the keys of other slots from the reply to KEYS behind `start`.
pub fn restrict_keys(out: &mut Vec<u8>, start: usize, is_covered: impl Fn(u16) -> bool) {
    replace_array(out, start, |reply, keys| write_keys(reply, keys, is_covered));
}

/// The slot of a client's cursor, and the cursor with which this process goes on; `None` if it is invalid.
pub fn own_cursor(text: &[u8], process: u64) -> Option<(u16, String)> {
    let cursor = parse_u64_leniently(text)?;
    Some((slot_of_cursor(cursor), cursor_from(cursor, process).to_string()))
}

/// Lets the reply to SCAN behind `start` end before the first slot from `first` on that is not covered.
pub fn restrict_scan(out: &mut Vec<u8>, start: usize, first: u16, process: u64, is_covered: impl Fn(u16) -> bool) {
    replace_array(out, start, |reply, page| {
        let [Reply::Bulk(next), Reply::Array(keys)] = page else { unreachable!("SCAN replies with a cursor and keys") };
        let next = parse_u64_leniently(next).unwrap_or(0);
        let last = if next == 0 { SLOTS as u16 - 1 } else { slot_of_cursor(next) };
        let end = (first..=last).find(|slot| !is_covered(*slot)).unwrap_or(SLOTS as u16);
        reply.array(2);
        reply.bulk(cursor_after(next, end, process).to_string().as_bytes());
        write_keys(reply, keys, |slot| slot < end);
    });
}

impl Worker {
    /// Scans up to the first slot that this node doesn't have.
    pub(super) fn scan_for_remote(&mut self, client: &Arc<Client>, words: &[&[u8]]) -> Step {
        let process = self.thread.data.process_tag();
        let Some((first, cursor)) = own_cursor(words[1], process) else { return self.run_words_here(client, words) };
        let mut session = self.thread.presence.session(client);
        if !is_complete(&self.thread.local.published, first) {
            if let Some(remote) = session.remote_mut() {
                remote.hand_back(Stop::Wait);
            }
            return Step::Postponed;
        }
        let start = session.out.len();
        let mut own_words = words.to_vec();
        own_words[1] = cursor.as_bytes();
        let step = self.run_words_here(client, &own_words);
        let mut session = self.thread.presence.session(client);
        let published = &self.thread.local.published;
        restrict_scan(&mut session.out, start, first, process, |slot| is_complete(published, slot));
        step
    }

    /// Runs KEYS or DBSIZE in a cluster, and records the slots that the reply covers.
    pub(super) fn walk_for_remote(&mut self, client: &Arc<Client>, words: &[&[u8]], kind: Shards) -> Step {
        let start = self.thread.presence.session(client).out.len();
        let step = self.run_words_here(client, words);
        let Thread { data, presence, local, scope, is_interrupted, .. } = &mut self.thread;
        if *is_interrupted {
            return step;
        }
        let (mut session, locker) = presence.split(client);
        let db = session.db;
        let is_complete = |slot: u16| is_complete(&local.published, slot);

        let covered = Coverage::of((0..SLOTS as u16).filter(|slot| is_complete(*slot)));
        if let Some(remote) = session.remote_mut() {
            remote.note_coverage(covered);
        }
        if kind == Shards::Names {
            restrict_keys(&mut session.out, start, is_complete);
        } else if session.out[start..].starts_with(b":") {
            // Other threads may be deleting foreign keys, so the sum of all slots is of no use.
            let mut view = locker.view(SlotSet::None, scope);
            let mut count = 0;
            let mut next_index = 0;
            while let Some(slot) = data.space.next_occupied(db, next_index) {
                if is_complete(slot.index() as u16) {
                    count += view.count_in(db, slot);
                }
                next_index = slot.index() + 1;
            }
            let newline = session.out[start..].iter().position(|byte| *byte == b'\n');
            let end = newline.map_or(start, |at| start + at + 1);
            let mut reply = Vec::new();
            ReplyWriter::new(&mut reply, session.protocol).count(count);
            session.out.splice(start..end, reply);
        }
        step
    }
}
