//! Writes entries to replies.

use quorate_resp::ReplyWriter;
use quorate_values::StreamId;
use quorate_values::stream::EntryRef;

pub(super) fn id(reply: &mut ReplyWriter<'_>, id: StreamId) {
    reply.bulk(&id.text());
}

/// Writes an entry: its id, and an array in which each field precedes its value.
pub(super) fn entry(reply: &mut ReplyWriter<'_>, entry: &EntryRef<'_>) {
    reply.array(2);
    content(reply, entry);
}

/// Writes an entry for XREADGROUP with CLAIM. It also has the idle time in milliseconds and the number of deliveries,
/// both from before this one.
pub(super) fn claimed_entry(reply: &mut ReplyWriter<'_>, entry: &EntryRef<'_>, idle: i64, deliveries: u64) {
    reply.array(4);
    content(reply, entry);
    reply.int(idle);
    reply.int(deliveries as i64);
}

fn content(reply: &mut ReplyWriter<'_>, entry: &EntryRef<'_>) {
    id(reply, entry.id);
    reply.array(entry.len() * 2);
    for (field, value) in entry.fields() {
        reply.bulk(field.text(&mut itoa::Buffer::new()));
        reply.bulk(value.text(&mut itoa::Buffer::new()));
    }
}

/// Writes up to `count` entries as an array.
pub(super) fn entries<'e>(reply: &mut ReplyWriter<'_>, entries: impl Iterator<Item = EntryRef<'e>>, count: usize) {
    let at = reply.deferred();
    let mut len = 0;
    for found in entries.take(count) {
        entry(reply, &found);
        len += 1;
    }
    reply.close_array(at, len);
}
