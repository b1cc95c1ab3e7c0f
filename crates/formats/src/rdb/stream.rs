//! Streams in an RDB file.
//!
//! ```text
//! nodes     count, then for each: its id (a string of 16 bytes), its entries (a listpack in a string)
//! length    entries | last id | from form 2 on: first id, greatest deleted id, entries ever added
//! groups    count, then for each:
//!             name | last delivered id | from form 2 on: entries read
//!             pending: count, then for each: 16 bytes id, i64 delivery time, deliveries
//!             consumers: count, then for each:
//!               name | i64 seen | from form 3 on: i64 active | pending: count, then for each: 16 bytes id
//!             in form 5, released: count, then for each: 16 bytes id of a pending entry without a consumer
//! producers from form 4 on: seconds and number for which ids are kept; count, then for each:
//!             name | ids: count, then for each: a string, id of its entry
//!           and then the number of ids so far, and of those that came twice
//! ```
//!
//! An id is two lengths, or 16 big-endian bytes where the table says so. Times are milliseconds since the Unix epoch,
//! little-endian; -1 is never. The number of entries read is -1, as 64 bits, if it is unknown.
//!
//! A stream is written in form 4 or 5 only if it has such data, so that older servers can read all others. Valkey has
//! neither form. It gets no producers, and released entries belong to a consumer with an empty name.
//!
//! `quorate-values` knows the content of a node. It checks every entry and then keeps the node unchanged.

use std::collections::BTreeMap;
use std::io::BufRead;

use quorate_values::stream::{Group, Owner, Pending, Producers, Window};
use quorate_values::{Listpack, Stream, StreamId};

use super::encode::Spill;
use super::error::{Error, Malformed};
use super::reader::{ReadOptions, Sanitize};
use super::record::{Version, WriteOptions};
use super::source::Source;
use super::string::{push_length, push_string};

/// The form of a stream; each adds fields to the one before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Form {
    /// Redis 5.0 and 6.
    One,
    /// Redis 7.0.
    Two,
    /// Redis 7.2.
    Three,
    /// Redis 8.6.
    Four,
    /// Redis 8.8.
    Five,
}

impl Form {
    /// The form of `stream` in files of that version.
    pub(crate) fn of(stream: &Stream, version: Version) -> Form {
        match version {
            Version::Eighty => Form::Three,
            _ if stream.groups().any(|(_, group)| group.released_len() > 0) => Form::Five,
            _ if stream.producers().is_some() => Form::Four,
            Version::Eleven | Version::Twelve => Form::Three,
            Version::Ten => Form::Two,
        }
    }
}

// ---- Reading -----------------------------------------------------------------------------------------

/// Reads one stream from `source`.
pub(crate) fn read<R: BufRead>(source: &mut Source<R>, form: Form, options: &ReadOptions) -> Result<Stream, Error> {
    let mut stream = Stream::new();
    source.expected = "a stream's nodes";
    for _ in 0..source.length()? {
        read_node(source, &mut stream)?;
    }
    let earlier_entries = 0;
    read_state(source, form, options, stream, earlier_entries)
}

/// Adds all that follows the nodes. `earlier_entries` is the number of entries in nodes that `stream` lacks.
pub(super) fn read_state<R: BufRead>(
    source: &mut Source<R>,
    form: Form,
    options: &ReadOptions,
    mut stream: Stream,
    earlier_entries: u64,
) -> Result<Stream, Error> {
    source.expected = "a stream's length and ids";
    let entries = source.length()?;
    source.require(entries == earlier_entries + stream.len(), "a stream's length to match its nodes")?;
    let last_id = read_id(source)?;
    source.require(last_id >= stream.last_id, "a stream's last id not to be lower than its last entry")?;
    stream.last_id = last_id;
    if form == Form::One {
        stream.refresh_first_id();
        stream.set_entries_added(entries);
    } else {
        stream.set_first_id(read_id(source)?);
        stream.set_max_deleted_id(read_id(source)?);
        stream.set_entries_added(source.length()?);
    }
    source.expected = "a stream's consumer group";
    for _ in 0..source.length()? {
        source.expected = "a stream's consumer group";
        let name = source.new_string()?;
        let last_id = read_id(source)?;
        let entries_read = match form {
            Form::One if earlier_entries > 0 => None,
            Form::One => stream.entries_up_to(last_id),
            // Some servers have written another negative number for an unknown one.
            Form::Two | Form::Three | Form::Four | Form::Five => u64::try_from(source.length()?.cast_signed()).ok(),
        };
        let group = read_group(source, form, options.sanitize, Group::new(last_id, entries_read))?;
        let is_new = stream.add_group(&name, group);
        source.require(is_new, "a stream's groups to have different names")?;
    }
    if form >= Form::Four {
        read_producers(source, &mut stream, options.limits.stream_idmp)?;
    }
    Ok(stream)
}

/// Reads the producers. Redis writes this part for every stream, so it is kept only if it says more than `usual`.
fn read_producers<R: BufRead>(source: &mut Source<R>, stream: &mut Stream, usual: Window) -> Result<(), Error> {
    source.expected = "a stream's producers";
    let mut within = |range: std::ops::RangeInclusive<u32>| {
        let number = u32::try_from(source.length()?).ok().filter(|number| range.contains(number));
        number.ok_or_else(|| source.malformed(Malformed("a window for idempotent ids within its limits")))
    };
    let window = Window { seconds: within(Window::SECONDS)?, ids: within(Window::IDS)? };
    let mut name = Vec::new();
    let mut id = Vec::new();
    for _ in 0..source.length()? {
        source.string_into(&mut name)?;
        for _ in 0..source.length()? {
            source.string_into(&mut id)?;
            let producers = stream.producers_mut(window);
            let is_new = producers.find(&name, &id, 0).is_none();
            source.require(is_new, "a producer's idempotent ids to be different")?;
            producers.record(&name, &id, read_id(source)?);
        }
    }
    let counts = (source.length()?, source.length()?);
    if window != usual || counts != (0, 0) || stream.producers().is_some() {
        let producers = stream.producers_mut(window);
        (producers.added, producers.duplicates) = counts;
    }
    Ok(())
}

fn read_id<R: BufRead>(source: &mut Source<R>) -> Result<StreamId, Error> {
    Ok(StreamId { ms: source.length()?, seq: source.length()? })
}

/// Adds a node to `stream`. Returns its size in bytes.
pub(super) fn read_node<R: BufRead>(source: &mut Source<R>, stream: &mut Stream) -> Result<usize, Error> {
    let base = source.new_string()?.as_slice().try_into().map(StreamId::from_bytes);
    let base = base.map_err(|_| source.malformed(Malformed("a stream node's id of 16 bytes")))?;
    let entries = source.new_string()?;
    let bytes = entries.len();
    let pack = Listpack::from_bytes(entries);
    let pack = pack.map_err(|_| source.malformed(Malformed("a stream node's listpack")))?;
    let is_valid = stream.push_node(base, pack);
    source.require(is_valid, "a stream node's entries, in their order")?;
    Ok(bytes)
}

/// The pending entries of a group that no consumer has claimed yet.
type Unclaimed = BTreeMap<StreamId, Delivery>;

struct Delivery {
    /// Time of the last delivery, in milliseconds since 1970.
    delivered: i64,
    /// Number of deliveries.
    deliveries: u64,
}

fn read_group<R: BufRead>(
    source: &mut Source<R>,
    form: Form,
    sanitize: Sanitize,
    mut group: Group,
) -> Result<Group, Error> {
    source.expected = "a stream's pending entry";
    let mut unclaimed = Unclaimed::new();
    for _ in 0..source.length()? {
        let id = StreamId::from_bytes(source.array()?);
        let delivered = i64::from_le_bytes(source.array()?);
        let deliveries = source.length()?;
        if unclaimed.insert(id, Delivery { delivered, deliveries }).is_some() {
            return Err(source.malformed(Malformed("a group's pending entries to have different ids")));
        }
    }
    source.expected = "a stream's consumer";
    for _ in 0..source.length()? {
        read_consumer(source, form, &mut group, &mut unclaimed)?;
    }
    if form >= Form::Five {
        source.expected = "a stream's released entries";
        for _ in 0..source.length()? {
            let id = StreamId::from_bytes(source.array()?);
            let Some(Delivery { deliveries, .. }) = unclaimed.remove(&id) else {
                return Err(source.malformed(Malformed("a released entry to be pending without a consumer")));
            };
            group.release(id, deliveries);
        }
    }
    // A server may lose track of an entry's consumer. Its own files are tolerated without these entries, which no
    // client could acknowledge here. From other sources the whole stream is refused.
    if sanitize == Sanitize::Yes && !unclaimed.is_empty() {
        return Err(source.malformed(Malformed("a consumer for each pending entry of a stream")));
    }
    Ok(group)
}

fn read_consumer<R: BufRead>(
    source: &mut Source<R>,
    form: Form,
    group: &mut Group,
    unclaimed: &mut Unclaimed,
) -> Result<(), Error> {
    let name = source.new_string()?;
    source.require(group.find_consumer(&name).is_none(), "a group's consumers to have different names")?;
    let seen = i64::from_le_bytes(source.array()?);
    let active = if form >= Form::Three { i64::from_le_bytes(source.array()?) } else { seen };
    let consumer = group.add_consumer(&name, seen);
    group.consumer_mut(consumer).active = Some(active).filter(|active| *active != -1);
    for _ in 0..source.length()? {
        let id = StreamId::from_bytes(source.array()?);
        // If an entry were pending for two consumers, acknowledging it for one would leave it with the other.
        let Some(Delivery { delivered, deliveries }) = unclaimed.remove(&id) else {
            source.require(group.pending(id).is_none(), "a pending entry to have one consumer")?;
            return Err(source.malformed(Malformed("a consumer's pending entry to be one of its group's")));
        };
        group.set_pending(id, Pending { delivered, deliveries, owner: Owner::Consumer(consumer) });
    }
    Ok(())
}

// ---- Writing -----------------------------------------------------------------------------------------

pub(crate) fn push(out: &mut Vec<u8>, stream: &Stream, options: &WriteOptions, spill: &mut impl Spill) {
    let form = Form::of(stream, options.version);
    push_length(out, stream.node_count() as u64);
    for (base, pack) in stream.nodes() {
        push_string(out, &base.to_bytes(), false);
        push_string(out, pack.as_bytes(), options.compress);
        spill(out);
    }
    push_length(out, stream.len());
    for id in [stream.last_id, stream.first_id(), stream.max_deleted_id()] {
        push_id(out, id);
    }
    push_length(out, stream.entries_added());
    push_length(out, stream.group_count() as u64);
    for (name, group) in stream.groups() {
        push_string(out, name, options.compress);
        push_id(out, group.last_id);
        push_length(out, group.entries_read.unwrap_or(u64::MAX));
        match group.released_len() {
            1.. if form < Form::Five => push_group(out, &without_released(group), form, options),
            _ => push_group(out, group, form, options),
        }
    }
    if form >= Form::Four {
        push_producers(out, stream.producers());
    }
}

/// A copy of `group` in which a consumer with an empty name holds the released entries. They can be claimed at once.
fn without_released(group: &Group) -> Group {
    let mut copy = group.clone();
    let owner = Owner::Consumer(copy.find_consumer(b"").unwrap_or_else(|| copy.add_consumer(b"", 0)));
    for (id, pending) in group.by_time().take(group.released_len()) {
        copy.set_pending(id, Pending { owner, ..pending });
    }
    copy
}

fn push_producers(out: &mut Vec<u8>, producers: Option<&Producers>) {
    let window = producers.map(Producers::window).unwrap_or_default();
    push_length(out, window.seconds.into());
    push_length(out, window.ids.into());
    push_length(out, producers.map_or(0, |producers| producers.iter().len() as u64));
    if let Some(producers) = producers {
        for (name, ids) in producers.iter() {
            push_string(out, name, false);
            push_length(out, ids.len() as u64);
            for (id, entry) in ids {
                push_string(out, id, false);
                push_id(out, entry);
            }
        }
    }
    push_length(out, producers.map_or(0, |producers| producers.added));
    push_length(out, producers.map_or(0, |producers| producers.duplicates));
}

fn push_id(out: &mut Vec<u8>, id: StreamId) {
    push_length(out, id.ms);
    push_length(out, id.seq);
}

fn push_group(out: &mut Vec<u8>, group: &Group, form: Form, options: &WriteOptions) {
    push_length(out, group.pending_len() as u64);
    for (id, pending) in group.pending_range(StreamId::MIN, StreamId::MAX) {
        out.extend_from_slice(&id.to_bytes());
        out.extend_from_slice(&pending.delivered.to_le_bytes());
        push_length(out, pending.deliveries);
    }
    push_length(out, group.consumers().len() as u64);
    for consumer in group.consumers() {
        push_string(out, consumer.name(), options.compress);
        out.extend_from_slice(&consumer.seen.to_le_bytes());
        if form >= Form::Three {
            out.extend_from_slice(&consumer.active.unwrap_or(-1).to_le_bytes());
        }
        push_length(out, consumer.pending_len() as u64);
        for id in consumer.pending_from(StreamId::MIN) {
            out.extend_from_slice(&id.to_bytes());
        }
    }
    if form >= Form::Five {
        push_length(out, group.released_len() as u64);
        for (id, _) in group.by_time().take(group.released_len()) {
            out.extend_from_slice(&id.to_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::tests::pack;

    /// The parts of a stream, each of which a test may corrupt.
    #[derive(Clone)]
    struct Sample {
        form: Form,
        /// Node ids and their entries.
        nodes: Vec<(Vec<u8>, Vec<u8>)>,
        entries: u64,
        groups: Vec<Readers>,
    }

    #[derive(Clone)]
    struct Readers {
        name: &'static str,
        pending: Vec<u64>,
        consumers: Vec<(&'static str, Vec<u64>)>,
    }

    fn id(ms: u64) -> Vec<u8> {
        [ms.to_be_bytes(), 0u64.to_be_bytes()].concat()
    }

    /// Two nodes, four entries (one of them deleted), two groups, pending entries.
    fn sample(form: Form) -> Sample {
        let first = pack("2 1 2 name age 0  2 0 0 ada 36 5  3 1 0 bob 41 5  0 2 0 1 only this 6");
        let second = pack("1 0 1 name 0  2 0 0 eve 4");
        let groups = vec![
            Readers { name: "g1", pending: vec![1, 3], consumers: vec![("alice", vec![3]), ("bob", vec![1])] },
            Readers { name: "g2", pending: vec![], consumers: vec![("alice", vec![])] },
        ];
        Sample { form, nodes: vec![(id(1), first), (id(9), second)], entries: 3, groups }
    }

    impl Sample {
        fn bytes(&self) -> Vec<u8> {
            let mut out = Vec::new();
            push_length(&mut out, self.nodes.len() as u64);
            for (id, entries) in &self.nodes {
                push_string(&mut out, id, false);
                push_string(&mut out, entries, true);
            }
            let further = [self.entries, 9, 0, 1, 0, 2, 0, 4];
            let further = if self.form == Form::One { &further[..3] } else { &further };
            for number in further {
                push_length(&mut out, *number);
            }
            push_length(&mut out, self.groups.len() as u64);
            for group in &self.groups {
                group.push(self.form, &mut out);
            }
            if self.form >= Form::Four {
                // A producer with one id, which stands for the entry 9-0.
                out.extend_from_slice(b"\x40\x64\x0a\x01\x04shop\x01\x05order\x09\x00\x07\x02");
            }
            out
        }
    }

    impl Readers {
        fn push(&self, form: Form, out: &mut Vec<u8>) {
            push_string(out, self.name.as_bytes(), false);
            let numbers = if form == Form::One { &[9, 0][..] } else { &[9, 0, 4] };
            for number in numbers {
                push_length(out, *number);
            }
            push_length(out, self.pending.len() as u64);
            let is_released = |ms: &&u64| !self.consumers.iter().any(|(_, pending)| pending.contains(ms));
            for ms in &self.pending {
                let delivered: u64 = if form == Form::Five && is_released(&ms) { 0 } else { 1_700_000_000_000 };
                out.extend_from_slice(&id(*ms));
                out.extend_from_slice(&delivered.to_le_bytes());
                push_length(out, 2);
            }
            push_length(out, self.consumers.len() as u64);
            for (name, pending) in &self.consumers {
                push_string(out, name.as_bytes(), false);
                out.extend_from_slice(&1_700_000_000_001u64.to_le_bytes());
                if form >= Form::Three {
                    out.extend_from_slice(&1_700_000_000_002u64.to_le_bytes());
                }
                push_length(out, pending.len() as u64);
                for ms in pending {
                    out.extend_from_slice(&id(*ms));
                }
            }
            if form == Form::Five {
                push_length(out, self.pending.iter().filter(is_released).count() as u64);
                for ms in self.pending.iter().filter(is_released) {
                    out.extend_from_slice(&id(*ms));
                }
            }
        }
    }

    fn options(sanitize: Sanitize) -> ReadOptions {
        ReadOptions { sanitize, ..ReadOptions::default() }
    }

    fn decoded(stream: &Sample, sanitize: Sanitize) -> Result<Stream, Error> {
        let bytes = stream.bytes();
        let mut source = Source::new(&bytes[..], false);
        let read = read(&mut source, stream.form, &options(sanitize))?;
        assert_eq!(source.position(), bytes.len() as u64, "the whole stream and no more");
        Ok(read)
    }

    #[test]
    fn a_stream_of_each_form_is_read_to_its_end_and_written_as_it_was() {
        for form in [Form::One, Form::Two, Form::Three, Form::Four, Form::Five] {
            for sanitize in [Sanitize::No, Sanitize::Yes] {
                let stream = decoded(&sample(form), sanitize).unwrap();
                assert_eq!((stream.len(), stream.node_count(), stream.group_count()), (3, 2, 2));
                assert_eq!(stream.last_id, StreamId { ms: 9, seq: 0 });
                let group = stream.group(b"g1").unwrap();
                assert_eq!((group.pending_len(), group.consumers().len()), (2, 2));
                let seen = group.consumers().next().unwrap().seen;
                assert_eq!(seen, 1_700_000_000_001);
                for version in [Version::Ten, Version::Eleven] {
                    let mut out = Vec::new();
                    push(&mut out, &stream, &WriteOptions { version, ..WriteOptions::default() }, &mut |_| {});
                    let written = Form::of(&stream, version);
                    if written == form {
                        assert_eq!(out, sample(form).bytes());
                    }
                    let again = read(&mut Source::new(&out[..], false), written, &options(Sanitize::Yes)).unwrap();
                    assert_eq!((again.len(), again.entries_added()), (stream.len(), stream.entries_added()));
                }
            }
        }
    }

    #[test]
    fn released_entries_need_the_newest_form_and_stay_pending_for_valkey() {
        let mut released = sample(Form::Five);
        released.groups[0].consumers[0].1.clear();
        let stream = decoded(&released, Sanitize::Yes).unwrap();
        let written = |version| {
            let mut out = Vec::new();
            push(&mut out, &stream, &WriteOptions { version, ..WriteOptions::default() }, &mut |_| {});
            out
        };
        assert_eq!(written(Version::Ten), released.bytes());
        let out = written(Version::Eighty);
        let again = read(&mut Source::new(&out[..], false), Form::Three, &options(Sanitize::Yes)).unwrap();
        assert_eq!(again.group(b"g1").unwrap().pending_len(), 2);
    }

    #[test]
    fn an_empty_stream_is_a_stream() {
        let empty = Sample { form: Form::Two, nodes: vec![], entries: 0, groups: vec![] };
        decoded(&empty, Sanitize::Yes).unwrap();
    }

    /// The error for a sample that `spoil` has corrupted.
    fn spoiled(sanitize: Sanitize, spoil: impl FnOnce(&mut Sample)) -> &'static str {
        let mut stream = sample(Form::Two);
        spoil(&mut stream);
        match decoded(&stream, sanitize) {
            Err(Error::Malformed { expected, .. }) => expected,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn what_no_server_could_hold_is_refused() {
        let check = |spoil: fn(&mut Sample)| spoiled(Sanitize::No, spoil);
        assert_eq!(check(|s| s.nodes[1].0 = id(1)), "a stream node's entries, in their order");
        assert_eq!(check(|s| s.nodes[0].0.push(0)), "a stream node's id of 16 bytes");
        assert_eq!(check(|s| s.nodes[0].1 = vec![1, 2, 3]), "a stream node's listpack");
        assert_eq!(check(|s| s.nodes[0].1 = pack("1 0 1 name 0  2 0 0 4")), "a stream node's entries, in their order");
        assert_eq!(check(|s| s.nodes.clear()), "a stream's length to match its nodes");
        assert_eq!(check(|s| s.entries += 1), "a stream's length to match its nodes");
        assert_eq!(check(|s| s.nodes[1].0 = id(10)), "a stream's last id not to be lower than its last entry");
        assert_eq!(check(|s| s.groups[1].name = "g1"), "a stream's groups to have different names");
        assert_eq!(check(|s| s.groups[0].consumers[1].0 = "alice"), "a group's consumers to have different names");
        assert_eq!(check(|s| s.groups[0].pending[1] = 1), "a group's pending entries to have different ids");
        assert_eq!(
            check(|s| s.groups[0].consumers[0].1 = vec![7]),
            "a consumer's pending entry to be one of its group's"
        );
        assert_eq!(check(|s| s.groups[0].consumers[1].1 = vec![3]), "a pending entry to have one consumer");
    }

    #[test]
    fn a_pending_entry_of_nobody_is_refused_from_strangers_only() {
        let orphan = |stream: &mut Sample| stream.groups[0].consumers[0].1.clear();
        assert_eq!(spoiled(Sanitize::Yes, orphan), "a consumer for each pending entry of a stream");
        let mut stream = sample(Form::Two);
        orphan(&mut stream);
        assert_eq!(decoded(&stream, Sanitize::No).unwrap().group(b"g1").unwrap().pending_len(), 1);
    }

    #[test]
    fn a_stream_that_is_cut_off_anywhere_is_refused() {
        let bytes = sample(Form::Five).bytes();
        for len in 0..bytes.len() {
            let mut source = Source::new(&bytes[..len], false);
            assert!(read(&mut source, Form::Five, &options(Sanitize::Yes)).is_err(), "{len} bytes");
        }
    }
}
