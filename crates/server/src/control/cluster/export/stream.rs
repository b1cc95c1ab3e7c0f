//! Copies a large stream while clients add, read and trim.
//!
//! The entries go first, in the order of their IDs. The target deletes none of them meanwhile. The last piece has the
//! rest: groups, pending entries, deletions and counters. XCLAIM makes only existing entries pending, so an entry that
//! is pending but deleted has a placeholder until then. The idle times of consumers begin again.

use std::collections::BTreeSet;

use quorate_commands::{Args, Flags, Spec};
use quorate_resp::encode_request;
use quorate_values::listpack::Item;
use quorate_values::stream::{Group, Owner, Stream, StreamId};

use super::copy::{Forward, PIECE_BYTES, Pace, Words};

#[derive(Debug, Default)]
pub(super) struct StreamCopy {
    /// The target has all entries before this one.
    pub(super) next: StreamId,
    /// Entries at the target that we may not have. Pending ones may be missing here after [`StreamCopy::resume`].
    deleted: Vec<StreamId>,
}

impl StreamCopy {
    pub(super) fn resume(next: StreamId) -> StreamCopy {
        StreamCopy { next, deleted: Vec::new() }
    }

    pub(super) fn step(&mut self, key: &[u8], stream: &Stream, out: &mut Vec<u8>) -> Pace {
        let start = out.len();
        for entry in stream.range(self.next, StreamId::MAX) {
            if out.len() - start >= PIECE_BYTES {
                return Pace::More;
            }
            self.add_placeholders(key, stream, entry.id.previous().unwrap_or_default(), out);
            let head = [b"XADD".to_vec(), key.to_vec(), entry.id.text().to_vec()];
            let fields = entry.fields().flat_map(|(field, value)| [field.to_vec(), value.to_vec()]);
            encode_request(out, &head.into_iter().chain(fields).collect::<Vec<_>>());
            self.next = entry.id.next().unwrap_or(StreamId::MAX);
        }
        if self.next < StreamId::MAX {
            self.add_placeholders(key, stream, StreamId::MAX, out);
        }
        if stream.is_empty() && stream.group_count() == 0 {
            return Pace::Spoiled; // The target may lack the key, and the stream is small now.
        }
        self.finish(key, stream, out);
        Pace::Done
    }

    /// Adds the pending entries from `next` up to `last`, which we have deleted.
    fn add_placeholders(&mut self, key: &[u8], stream: &Stream, last: StreamId, out: &mut Vec<u8>) {
        if last < self.next {
            return;
        }
        let pending = stream.groups().flat_map(|(_, group)| group.pending_range(self.next, last));
        for id in pending.map(|(id, _)| id).collect::<BTreeSet<_>>() {
            encode_request(out, &[b"XADD".as_slice(), key, &id.text(), b"", b""]);
            self.deleted.push(id);
        }
    }

    fn finish(&self, key: &[u8], stream: &Stream, out: &mut Vec<u8>) {
        for (name, group) in stream.groups() {
            create_group(key, name, group, out);
        }
        record_producers(key, stream, out);
        let first = stream.range(StreamId::MIN, StreamId::MAX).next().map(|entry| entry.id);
        match first {
            Some(first) => encode_request(out, &[b"XTRIM".as_slice(), key, b"MINID", &first.text()]),
            None => encode_request(out, &[b"XTRIM".as_slice(), key, b"MAXLEN", b"0"]),
        }
        let mut deletions = Words::of(b"XDEL", key, out);
        let pending = stream.groups().flat_map(|(_, group)| group.pending_range(StreamId::MIN, StreamId::MAX));
        let placeholders = pending.map(|(id, _)| id).filter(|id| stream.get(*id).is_none());
        let deleted = BTreeSet::from_iter(placeholders.chain(self.deleted.iter().copied()));
        for id in deleted.iter().filter(|id| first.is_some_and(|first| first < **id)) {
            deletions.push(&[Item::Bytes(&id.text())]);
        }
        deletions.end();
        let last = stream.last_id.text();
        let added = stream.entries_added().to_string();
        let deleted = stream.max_deleted_id().text();
        encode_request(
            out,
            &[b"XSETID".as_slice(), key, &last, b"ENTRIESADDED", added.as_bytes(), b"MAXDELETEDID", &deleted],
        );
        for (name, group) in stream.groups() {
            let read = group.entries_read.map_or_else(|| "-1".to_owned(), |read| read.to_string());
            encode_request(
                out,
                &[b"XGROUP".as_slice(), b"SETID", key, name, &group.last_id.text(), b"ENTRIESREAD", read.as_bytes()],
            );
        }
    }

    /// Follows a request on this stream alone; `None` if it spoils the copy.
    pub(super) fn follow(&mut self, spec: &Spec, args: Args<'_>) -> Option<Forward> {
        if spec.name == "xdel" {
            let ids = args.from(2).iter().map(|id| StreamId::parse(id, 0)).collect::<Option<Vec<_>>>()?;
            self.deleted.extend(ids.into_iter().filter(|id| *id < self.next));
            return Some(Forward::No);
        }
        spec.flags.has(Flags::ELEMENTWISE).then_some(Forward::No)
    }
}

fn create_group(key: &[u8], name: &[u8], group: &Group, out: &mut Vec<u8>) {
    encode_request(out, &[b"XGROUP".as_slice(), b"CREATE", key, name, b"0", b"MKSTREAM"]);
    for consumer in group.consumers() {
        encode_request(out, &[b"XGROUP".as_slice(), b"CREATECONSUMER", key, name, consumer.name()]);
    }
    for (id, pending) in group.pending_range(StreamId::MIN, StreamId::MAX) {
        let Owner::Consumer(consumer) = pending.owner else { continue };
        let time = pending.delivered.to_string();
        let count = pending.deliveries.to_string();
        let consumer = group.consumer(consumer).name();
        let id = id.text();
        let claim: [&[u8]; 6] = [b"XCLAIM", key, name, consumer, b"0", &id];
        let options: [&[u8]; 6] = [b"TIME", time.as_bytes(), b"RETRYCOUNT", count.as_bytes(), b"FORCE", b"JUSTID"];
        encode_request(out, &[claim, options].concat());
    }
    for (id, pending) in group.by_time().take(group.released_len()) {
        let id = id.text();
        let count = pending.deliveries.to_string();
        let words: [&[u8]; 10] =
            [b"XNACK", key, name, b"FAIL", b"IDS", b"1", &id, b"RETRYCOUNT", count.as_bytes(), b"FORCE"];
        encode_request(out, &words);
    }
}

/// XIDMPRECORD takes only the IDs of entries that exist.
fn record_producers(key: &[u8], stream: &Stream, out: &mut Vec<u8>) {
    let Some(producers) = stream.producers() else { return };
    let [seconds, size] = [producers.window().seconds, producers.window().ids].map(|number| number.to_string());
    let words: [&[u8]; 6] = [b"XCFGSET", key, b"IDMP-DURATION", seconds.as_bytes(), b"IDMP-MAXSIZE", size.as_bytes()];
    encode_request(out, &words);
    for (producer, ids) in producers.iter() {
        for (id, entry) in ids.filter(|(_, entry)| stream.get(*entry).is_some()) {
            let entry = entry.text();
            let words: [&[u8]; 5] = [b"XIDMPRECORD", key, producer, id, &entry];
            encode_request(out, &words);
        }
    }
}
