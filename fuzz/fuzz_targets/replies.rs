//! Tests the parser of replies, and the framer. A reply is read, refused or incomplete, whatever follows it.

#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_resp::{Framer, parse_reply};

fuzz_target!(|input: &[u8]| {
    let ends = |size: usize| {
        let mut framer = Framer::of_replies();
        let mut ends = Vec::new();
        for (index, piece) in input.chunks(size).enumerate() {
            framer.feed(piece, |frame| ends.push(index * size + frame.end));
        }
        ends
    };
    assert_eq!(ends(1), ends(usize::MAX), "the ends of frames don't depend on the pieces");
    let Ok(Some((reply, length))) = parse_reply(input) else { return };
    assert!((1..=input.len()).contains(&length));
    let (again, same) = parse_reply(&input[..length]).expect("the reply is valid").expect("the reply is complete");
    assert_eq!(length, same);
    // The texts are compared, because NaN does not equal itself.
    assert_eq!(format!("{reply:?}"), format!("{again:?}"));
    assert!(matches!(parse_reply(&input[..length - 1]), Ok(None)), "a reply without its last byte is incomplete");
});
