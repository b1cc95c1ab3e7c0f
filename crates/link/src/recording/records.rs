//! Turns the records of a shard's log into those of the recorder.

use quorate_gateway::{ShareId, ShareRecord};
use quorate_journal::Op;
use quorate_txn::TxnId;

/// Reads the argument of a PING, or an AUX field. The result is empty unless that concerns the recorder.
pub(super) fn ops_of(text: &[u8]) -> Vec<Op> {
    match ShareRecord::parse(text) {
        Some(ShareRecord::Prepared(share)) => Vec::from_iter(txn_of(share.id).map(Op::Prepare)),
        Some(ShareRecord::Ran { id, .. }) => Vec::from_iter(txn_of(id).map(Op::Ran)),
        // The record doesn't tell whether they have run.
        Some(ShareRecord::Ended(ids)) => {
            ids.into_iter().filter_map(txn_of).flat_map(|txn| [Op::Abort(txn), Op::Done(txn)]).collect()
        }
        None => Vec::from_iter(Op::of_record(text)),
    }
}

/// `None` for a pipeline. Its shares lock no slots, so a cut can't pull them forward.
fn txn_of(id: ShareId) -> Option<TxnId> {
    id.is_of_transaction().then_some(TxnId { process: 0, serial: id.0 })
}
