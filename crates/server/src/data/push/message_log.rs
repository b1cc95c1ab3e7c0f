//! Appends the messages and keyspace events of a request to the replication log, together with its effects.
//!
//! Subscribers of client ports and proxies get them from there (`quorate_gateway::feed`).

use quorate_commands::{Class, Event, Events};
use quorate_gateway::feed::RecordWriter;
use quorate_gateway::{Follows, STORED_RECEIPT_MAX_BYTES};
use quorate_keyspace::{Db, Slot};
use quorate_replog::Head;
use quorate_stdx::Offset;

use crate::data::published::Published;
use crate::data::push::pubsub::{event_messages, is_foreign};
use crate::data::state::Data;

/// During a handover, the log must stand still. Only the events of reads can arise then.
#[inline]
pub fn is_on(data: &Data, published: &Published) -> bool {
    published.logs_messages && !published.handover && data.replog.is_on()
}

/// Adds the events that the log lacks, if it takes messages.
#[inline]
pub fn add_events(data: &Data, published: &Published, events: &mut Events, record: &mut RecordWriter) {
    if !events.is_empty() && is_on(data, published) {
        let mask = events.mask;
        for event in events.unlogged() {
            add_event(published, mask, event, record);
        }
    }
}

#[cold]
pub fn add_event(published: &Published, mask: Class, event: &mut Event, record: &mut RecordWriter) {
    event.is_logged = true;
    if mask.intersects(event.class) && !is_foreign(published, &event.key) {
        for (channel, payload) in event_messages(mask, event.name, event.db, &event.key) {
            record.add_event(&channel, payload);
        }
    }
}

/// Appends the `record`, the `receipt` and the effects of a request as a whole. The first two may be empty.
#[inline]
pub fn append<'r>(
    data: &Data,
    record: &mut RecordWriter,
    receipt: &[u8],
    slots: &[Slot],
    effects: impl ExactSizeIterator<Item = (Db, &'r [u8])> + Clone,
) -> Offset {
    let receipt_head = head(receipt, receipt.len() <= STORED_RECEIPT_MAX_BYTES);
    if record.is_empty() {
        return data.replog.append_behind(receipt_head, slots, effects);
    }
    let mut bytes = Vec::new();
    let is_stored = record.finish(receipt.len(), Follows::Effects, &mut bytes);
    let both = Head::Messages { record: &head(&bytes, is_stored), receipt: &receipt_head };
    append_messages(data, || data.replog.append_behind(both, slots, effects))
}

/// The same for a request without effects.
#[inline]
pub fn append_alone(data: &Data, record: &mut RecordWriter, receipt: &[u8]) {
    if !record.is_empty() {
        let mut bytes = Vec::new();
        record.finish(receipt.len(), Follows::Nothing, &mut bytes);
        let both = Head::Messages { record: &Head::Aside(&bytes), receipt: &Head::Aside(receipt) };
        append_messages(data, || data.replog.append_head(both));
    } else if !receipt.is_empty() {
        data.replog.append_aside(receipt);
    }
}

fn append_messages(data: &Data, append: impl FnOnce() -> Offset) -> Offset {
    let mut recent_messages = data.pubsub.recent_messages.lock();
    recent_messages.add(data.mono(), data.replog.end());
    let end = append();
    drop(recent_messages);
    data.pubsub.wake_feeds(data);
    end
}

fn head(bytes: &[u8], is_stored: bool) -> Head<'_> {
    if is_stored { Head::Data(bytes) } else { Head::Aside(bytes) }
}
