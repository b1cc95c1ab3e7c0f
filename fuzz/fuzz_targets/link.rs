//! Tests the decoders between the nodes of a client port: frames, their messages, and the requests and records of transactions.

#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_gateway::{Inbox, Message};
use quorate_stdx::codec::Wire;
use quorate_txn::{Record, Request, Response};

fn is_written_as_read<T: Wire>(input: &[u8]) {
    if let Some(value) = T::decode(input) {
        assert_eq!(value.encode(), input);
    }
}

fuzz_target!(|input: &[u8]| {
    is_written_as_read::<Request>(input);
    is_written_as_read::<Response>(input);
    is_written_as_read::<Record>(input);

    if let Ok(message) = Message::decode(input) {
        let mut again = Vec::new();
        message.encode(&mut again);
        assert_eq!(Message::decode(&again), Ok(message));
    }

    let messages = |size: usize| {
        let mut inbox = Inbox::default();
        let mut found = Vec::new();
        for piece in input.chunks(size) {
            inbox.bytes.extend_from_slice(piece);
            let drained = inbox.drain(|stream, message| {
                found.push((stream, message.to_vec()));
                Ok(())
            });
            if drained.is_err() {
                break;
            }
        }
        found
    };
    assert_eq!(messages(1), messages(usize::MAX), "the messages don't depend on the pieces");
});
