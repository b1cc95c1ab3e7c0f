//! The INFO fields about transactions over shards.

use std::sync::atomic::Ordering;

use super::{Lines, Subject};
use crate::data::state::Data;

/// The number of keys in the section Spanning.
const SHOWN: usize = 10;

pub(super) fn fields(lines: &mut Lines, data: &Data) {
    let counters = &data.txn.counters;
    lines.field("txn_committed", counters.committed.load(Ordering::Relaxed));
    lines.field("txn_refused", counters.refused.load(Ordering::Relaxed));
    lines.field("txn_timed_out", counters.timed_out.load(Ordering::Relaxed));
    lines.field("txn_unknown", counters.unknown.load(Ordering::Relaxed));
    lines.field("txn_retries", counters.retries.load(Ordering::Relaxed));
    lines.field("txn_conflicts", counters.conflicts.load(Ordering::Relaxed));
    lines.field("txn_copied_bytes", counters.copied_bytes.load(Ordering::Relaxed));
    lines.field("txn_tried_commands", counters.tried_commands.load(Ordering::Relaxed));
    lines.field("txn_waiting_requests", counters.waiting.load(Ordering::Relaxed));
    lines.field("txn_locked_slots", data.space.intents().slots());
    lines.field("txn_open_shares", data.shares.lock().shares.open_count());
    lines.field("txn_open_records", data.txn.with_ledger(|ledger| ledger.records().len()));
}

/// The section Spanning. Only a cluster node with a client port has it.
pub(super) fn hot_keys(lines: &mut Lines, Subject { server, config, now, .. }: &Subject<'_>) {
    if !server.is_clustered || !config.plain.is_on() {
        return;
    }
    lines.section("Spanning");
    let hottest = server.txn.hot_keys.lock().hottest(*now);
    for (index, key) in hottest.iter().take(SHOWN).enumerate() {
        let name = if lines.shows_keys { format!(",key={}", escaped(&key.name)) } else { String::new() };
        let value = format_args!("slot={},requests={}{name}", key.slot.index(), key.requests);
        lines.named(format_args!("spanning_key{index}"), value);
    }
}

/// A name without the characters that separate the parts of a field.
fn escaped(name: &[u8]) -> String {
    let shown = |byte: &u8| match byte.is_ascii_graphic() && !b",=\\".contains(byte) {
        true => char::from(*byte).to_string(),
        false => format!("\\x{byte:02x}"),
    };
    name.iter().map(shown).collect()
}
