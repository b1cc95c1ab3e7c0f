//! Tests the decoders of a backup's objects, of their entries, and of the journal's records and checkpoints.

#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_journal::{Checkpoint, Entry, OnBreak, Record, Recorder};
use quorate_link::frame::{Frame, MAGIC, seal};
use quorate_stdx::codec::Wire;

fn check_entries(bytes: &[u8]) {
    let Some(entries) = Entry::parse_all(bytes) else { return };
    let mut again = Vec::new();
    for entry in entries.iter() {
        entry.put(&mut again);
    }
    assert_eq!(again, bytes);
}

fuzz_target!(|input: &[u8]| {
    check_entries(input);
    if let Some(record) = Record::decode(input) {
        assert_eq!(record.encode(), input);
    }
    let _ = Checkpoint::decode(input).map(|checkpoint| Recorder::resume(checkpoint, OnBreak::Wait));
    let _ = Frame::parse_object(&[MAGIC, input].concat());

    // The fuzzer can't guess a checksum, so the input also becomes the payload of a frame.
    let mut object = MAGIC.to_vec();
    seal(input, &mut object);
    for frame in Frame::parse_object(&object).unwrap_or_default() {
        assert_eq!(frame.encode(), object[MAGIC.len()..]);
        check_entries(&frame.entries().unwrap_or_default());
    }
});
