//! Commands on streams.
//!
//! Some results depend on the time, on trimming by whole nodes, or on which consumer was faster. Replicas get the
//! result in place of such a request: XADD with the chosen id, trimming with the exact threshold, and XCLAIM for each
//! entry that a group has read. So they have the same entries and groups.

pub(crate) mod add;
pub(crate) mod claim;
pub(crate) mod edit;
pub(crate) mod group;
pub(crate) mod idempotent;
mod ids;
pub(crate) mod info;
pub(crate) mod pending;
pub(crate) mod range;
pub(crate) mod read;
pub(crate) mod references;
pub(crate) mod release;
mod reply;

use quorate_keyspace::ValueMut;
use quorate_values::Limits;
use quorate_values::stream::{ConsumerNumber, Group, Pending, Stream, StreamId};

use crate::{Class, CommandError, Exec, Outcome, Spec};

const STREAM: Spec = Spec { group: crate::Group::Stream, since: "5.0.0", ..Spec::BLANK };

/// Runs `change` on the stream at `key`; `None` if there is no such key.
fn with_stream<R>(
    cx: &mut Exec<'_, '_>,
    key: &[u8],
    change: impl FnOnce(&mut Stream, &Limits) -> R,
) -> Outcome<Option<R>> {
    let Some(mut entry) = cx.keys.modify(cx.db, key) else { return Ok(None) };
    let ValueMut::Stream(stream) = entry.value_mut() else { return Err(CommandError::WrongType) };
    Ok(Some(change(stream, &cx.settings.limits)))
}

/// Runs `change` on a group of the stream at `key`; `None` if there is no such key or group.
fn with_group<R>(
    cx: &mut Exec<'_, '_>,
    key: &[u8],
    name: &[u8],
    change: impl FnOnce(&mut Group) -> R,
) -> Outcome<Option<R>> {
    Ok(with_stream(cx, key, |stream, _| stream.group_mut(name).map(change))?.flatten())
}

/// The number of deliveries after one more. XNACK with FATAL sets the greatest number, which then stays.
fn delivered_again(deliveries: u64) -> u64 {
    deliveries.saturating_add(1).min(i64::MAX as u64)
}

/// The error for a missing group or key. `tail` is the end of the text.
fn no_group(key: &[u8], group: &[u8], tail: &[u8]) -> CommandError {
    CommandError::Bytes([b"NOGROUP No such key '", key, b"' or consumer group '", group, b"'", tail].concat())
}

/// The error for a key without this group.
fn no_such_group(key: &[u8], group: &[u8]) -> CommandError {
    CommandError::Bytes([b"NOGROUP No such consumer group '", group, b"' for key name '", key, b"'"].concat())
}

/// A consumer with its key and group, as a request names them.
#[derive(Debug, Clone, Copy)]
struct Reader<'a> {
    key: &'a [u8],
    group: &'a [u8],
    consumer: &'a [u8],
}

impl Reader<'_> {
    /// Finds or creates the consumer, and marks it as seen now. Returns its number, and whether it is new.
    fn appear(self, group: &mut Group, now: i64) -> (ConsumerNumber, bool) {
        let found = group.find_consumer(self.consumer);
        let number = found.unwrap_or_else(|| group.add_consumer(self.consumer, now));
        group.consumer_mut(number).seen = now;
        (number, found.is_none())
    }

    /// Counts and notifies the creation of the consumer.
    fn tell_made(self, cx: &mut Exec<'_, '_>) {
        cx.changed(1);
        cx.notify(Class::STREAM, "xgroup-createconsumer", self.key);
    }

    /// Propagates the creation of the consumer, if no other propagated request creates it.
    fn propagate_made(self, cx: &mut Exec<'_, '_>) {
        cx.propagate(&[b"XGROUP", b"CREATECONSUMER", self.key, self.group, self.consumer]);
    }

    /// Propagates that an entry is pending for the consumer, as an XCLAIM with the same result.
    fn propagate_claim(self, cx: &mut Exec<'_, '_>, id: StreamId, pending: Pending, last_id: StreamId) {
        cx.changed(1);
        cx.propagate(&[
            b"XCLAIM",
            self.key,
            self.group,
            self.consumer,
            b"0",
            &id.text(),
            b"TIME",
            itoa::Buffer::new().format(pending.delivered).as_bytes(),
            b"RETRYCOUNT",
            itoa::Buffer::new().format(pending.deliveries).as_bytes(),
            b"FORCE",
            b"JUSTID",
            b"LASTID",
            &last_id.text(),
        ]);
    }

    /// Propagates the position of the group in the stream.
    fn propagate_position(self, cx: &mut Exec<'_, '_>, last_id: StreamId, entries_read: Option<u64>) {
        cx.changed(1);
        let mut buffer = itoa::Buffer::new();
        let read = entries_read.map_or("-1", |read| buffer.format(read)).as_bytes();
        cx.propagate(&[b"XGROUP", b"SETID", self.key, self.group, &last_id.text(), b"ENTRIESREAD", read]);
    }
}
