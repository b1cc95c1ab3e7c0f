//! The cursors of SCAN on the client port.
//!
//! A node's cursor has the slot in its lowest 14 bits, and a position in that slot above. The position depends on the hash seed of
//! the process. So a client's cursor also has a tag of the process, and another process begins that slot again.

/// Number of slots in a cluster.
pub(crate) const SLOTS: u64 = quorate_cluster::SLOTS as u64;

/// The tag takes the highest 10 bits that a double can hold. A position reaches them only with billions of keys in one slot.
const TAG_SHIFT: u32 = 43;
const TAGS: u64 = 1023;

pub fn slot_of_cursor(cursor: u64) -> u16 {
    (cursor % SLOTS) as u16
}

/// Tag 0 is that of a cursor from a transaction or a script.
fn tag(process: u64) -> u64 {
    process % TAGS + 1
}

/// The cursor with which `process` goes on, for that of a client.
pub fn cursor_from(client: u64, process: u64) -> u64 {
    match client >> TAG_SHIFT {
        0 => client,
        found if found == tag(process) => client % (1 << TAG_SHIFT),
        _ => client % SLOTS,
    }
}

/// The client's next cursor. `next` is that of the process, whose slots end before `end`.
pub fn cursor_after(next: u64, end: u16, process: u64) -> u64 {
    if next == 0 || slot_of_cursor(next) >= end {
        return u64::from(end) % SLOTS;
    }
    if next < SLOTS { next } else { next | tag(process) << TAG_SHIFT }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_process_begins_the_slot_again() {
        let own = 77 * SLOTS + 5;
        let cursor = cursor_after(own, 16384, 1);
        assert!(cursor < 1 << 53);
        assert_eq!((cursor_from(cursor, 1), cursor_from(cursor, 2)), (own, 5));
    }

    #[test]
    fn a_scan_goes_on_with_the_first_slot_of_the_next_shard() {
        assert_eq!(
            [cursor_after(0, 100, 1), cursor_after(SLOTS + 200, 100, 1), cursor_after(0, 16384, 1)],
            [100, 100, 0]
        );
    }
}
