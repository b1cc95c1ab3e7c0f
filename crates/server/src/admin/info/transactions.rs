//! The INFO fields about transactions over shards.

use std::sync::atomic::Ordering;

use super::Lines;
use crate::data::state::Data;

pub(super) fn fields(lines: &mut Lines, data: &Data) {
    let counters = &data.txn.counters;
    for (name, counter) in [
        ("txn_committed", &counters.committed),
        ("txn_refused", &counters.refused),
        ("txn_timed_out", &counters.timed_out),
        ("txn_unknown", &counters.unknown),
        ("txn_retries", &counters.retries),
        ("txn_conflicts", &counters.conflicts),
        ("txn_copied_bytes", &counters.copied_bytes),
        ("txn_tried_commands", &counters.tried_commands),
        ("txn_waiting_requests", &counters.waiting),
    ] {
        lines.field(name, counter.load(Ordering::Relaxed));
    }
    lines.field("txn_locked_slots", data.space.intents().slots());
    lines.field("txn_open_records", data.txn.with_ledger(|ledger| ledger.records().len()));
}
