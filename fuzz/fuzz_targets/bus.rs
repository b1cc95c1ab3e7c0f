//! Tests packets of the cluster bus. A decoded packet must be the same after it is encoded and decoded again.

#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_cluster::packet::{Packet, length};

/// Length of a full header, in bytes.
const HEADER: usize = 2256;
/// Length of the entry about one node in a heartbeat, in bytes.
const ENTRY: usize = 104;
/// Place of the sender's ID. The test fills in all IDs, because the fuzzer would take long to find valid ones.
const SENDER: std::ops::Range<usize> = 40..80;
/// Place of the node's ID in an entry.
const NAME: std::ops::Range<usize> = 0..40;
/// Place of the number of extensions, of which only the lower byte is set.
const EXTENSIONS: usize = 2215;

/// A type and a value.
type Extension<'a> = (u8, &'a [u8]);
/// An offset in the packet, and the byte to write there.
type Overwrite = (u16, u8);

/// Changes to a valid packet: its type, its number of entries, its extensions, bytes at any offset, and more bytes at
/// its end.
type Changes<'a> = (u8, u8, Vec<Extension<'a>>, Vec<Overwrite>, &'a [u8]);

/// Appends an extension with a valid length.
fn extend(bytes: &mut Vec<u8>, (kind, value): Extension<'_>) {
    let value = &value[..value.len().min(64)];
    let length = 8 + value.len().next_multiple_of(8);
    let end = bytes.len() + length;
    bytes.extend_from_slice(&[0, 0, 0, length as u8, 0, kind, 0, 0]);
    bytes.extend_from_slice(value);
    bytes.resize(end, 0);
}

fn changed((kind, count, extensions, changes, end): Changes<'_>) -> Vec<u8> {
    let kind = kind % 16;
    let count = count % 8;
    let mut bytes = vec![0; HEADER];
    bytes[9] = 1;
    bytes[13] = kind;
    bytes[15] = count;
    bytes[SENDER].fill(b'a');
    if kind < 3 {
        let mut entry = [0; ENTRY];
        entry[NAME].fill(b'b');
        for _ in 0..count {
            bytes.extend_from_slice(&entry);
        }
        bytes[EXTENSIONS] = extensions.len().min(16) as u8;
        for extension in extensions.into_iter().take(16) {
            extend(&mut bytes, extension);
        }
    }
    for (at, byte) in changes {
        let at = usize::from(at) % bytes.len();
        bytes[at] = byte;
    }
    bytes.extend_from_slice(end);
    bytes
}

fuzz_target!(|input: Result<Changes<'_>, &[u8]>| {
    let mut bytes = input.map_or_else(<[u8]>::to_vec, changed);
    let _ = length(&bytes);
    let len = (bytes.len() as u32).to_be_bytes();
    if let Some(field) = bytes.get_mut(..8) {
        // With a valid signature and length, most inputs pass the first checks.
        field[..4].copy_from_slice(b"RCmb");
        field[4..].copy_from_slice(&len);
    }
    let Ok(Some(packet)) = Packet::decode(&bytes) else { return };
    let mut again = Vec::new();
    packet.encode(&mut again);
    assert_eq!(Packet::decode(&again), Ok(Some(packet)));
});
