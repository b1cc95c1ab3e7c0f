//! Tests the readers of a backlog: any log gives the same results in any pieces, and any reply comes back from its receipt.

#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_gateway::{BatchOutcome, Follows, LogPosition, Recorder, StatusQuery, Tag, feed, watch};
use quorate_stdx::{Lineage, Offset, ReplId};

const TAG: Tag = Tag { incarnation: 0, number: 0 };
/// A receipt leaves longer replies out.
const REPLY_MAX_BYTES: usize = 1 << 20;

fn search(log: &[u8], branch_len: usize, piece_len: usize) -> Vec<BatchOutcome> {
    let from = LogPosition { shard: ReplId::NONE, branch: ReplId::NONE, offset: 0 };
    let mut lineage = Lineage::default();
    lineage.begin(from.branch, Offset(0));
    lineage.advance(Offset(branch_len as u64), Offset(0));
    let numbers = vec![TAG.number];
    let query = StatusQuery { id: 0, incarnation: TAG.incarnation, numbers, is_about_decisions: false, from };
    query.search(&lineage, |_| Some(log.chunks(piece_len)), |_| None)
}

fuzz_target!(|input: &[u8]| {
    let mut log = Vec::new();
    Recorder::new(TAG).write(b"+OK\r\n", Follows::Effects, &mut log);
    let receipt_len = log.len();
    log.extend_from_slice(input);
    for branch_len in [receipt_len, log.len()] {
        assert_eq!(search(&log, branch_len, 1), search(&log, branch_len, usize::MAX));
    }

    let keys: &[&[u8]] = &[b"k"];
    assert_eq!(watch::may_change(input.chunks(1), keys), watch::may_change(input.chunks(usize::MAX), keys));
    let header = format!("*2\r\n$4\r\nPING\r\n${}\r\nquorate-m1 ", input.len() + "quorate-m1 ".len());
    let record = [header.as_bytes(), input, b"\r\n"].concat();
    let messages = |piece_len| feed::read_messages(record.chunks(piece_len), Offset(0), &[]);
    assert_eq!(messages(1), messages(usize::MAX));

    if input.len() <= REPLY_MAX_BYTES {
        log.clear();
        Recorder::new(TAG).write(input, Follows::Nothing, &mut log);
        assert_eq!(search(&log, log.len(), 7), [BatchOutcome::Ran { replies: input.to_vec() }]);
    }
});
