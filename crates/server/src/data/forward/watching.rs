//! Searches the log for changes of keys that a client has watched at an earlier primary, or on an earlier link.

use std::sync::atomic::Ordering;

use quorate_gateway::{LogPosition, watch};
use quorate_keyspace::Slot;

use crate::data::clients::client::Session;
use crate::data::state::Data;

pub(super) fn break_watch(session: &Session) {
    if let Some(watch) = &session.watch {
        watch.changed_flag.store(true, Ordering::Release);
    }
}

/// A remote session has just watched these keys, so it notices each later change. This finds the earlier ones.
#[cold]
pub(super) fn find_missed_changes(data: &Data, session: &Session, keys: &[&[u8]], since: LogPosition) {
    // A key may have expired without being removed yet.
    let has_expired = session.watch.iter().flat_map(|watch| &watch.keys).any(|watched| watched.was_expired);
    if has_expired || may_have_changed(data, keys, since).unwrap_or(true) {
        break_watch(session);
    }
}

fn may_have_changed(data: &Data, keys: &[&[u8]], since: LogPosition) -> Option<bool> {
    let start = watch::start_of_search(since, data.receipt_position()?.shard, &data.drivers().lineage())?;
    let last_writes = data.replog.last_writes()?;
    let end = keys.iter().map(|key| last_writes.last_change(Slot::of(key))).max()?;
    if end <= start {
        return Some(false);
    }
    let stretch = data.replog.stretch_from(start, (end.0 - start.0) as usize);
    Some(stretch.end() < end || watch::may_change(stretch.slices(), keys))
}
