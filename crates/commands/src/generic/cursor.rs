//! The cursor and the pages of HSCAN, SSCAN and ZSCAN.
//!
//! A position means something only in the hash order of one process, but clients carry their cursor to another one after
//! MOVED or a failover. So the cursor names its process, and the scan begins again in any other. That repeats elements,
//! which scans may do, and misses none.

use quorate_resp::{ReplyWriter, push_bulk};
use quorate_values::dict::{hash_bytes, position_of_cursor, short_cursor};
use quorate_values::listpack::Item;

use super::scan::{Options, parse_cursor};
use crate::Outcome;

const PROCESS_BITS: u32 = 12;
const RESTART_BITS: u32 = 2;
/// A client that spreads one scan over several replicas would otherwise never end it.
const RESTARTS_MAX: u64 = (1 << RESTART_BITS) - 1;

/// From the lowest bit up, its number has the process, the restarts, and the short form of the position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(crate) position: u64,
    restarts: u64,
}

/// The words that one call has found, in wire form.
#[derive(Default)]
pub(crate) struct Page {
    wire: Vec<u8>,
    count: usize,
}

impl Page {
    /// Adds an element with its value or score, as far as the options ask for them.
    pub(crate) fn add(&mut self, options: &Options<'_>, name: Item<'_>, value: Option<Item<'_>>) {
        let mut buffer = itoa::Buffer::new();
        let name = name.text(&mut buffer);
        if options.accepts(name) {
            push_bulk(&mut self.wire, name);
            self.count += 1;
            if let Some(value) = value.filter(|_| !options.names_only) {
                push_bulk(&mut self.wire, value.text(&mut buffer));
                self.count += 1;
            }
        }
    }
}

impl Cursor {
    pub(crate) fn parse(text: &[u8]) -> Outcome<Cursor> {
        parse_cursor(text).map(|number| Cursor::of(number, this_process()))
    }

    /// Replies with the cursor for the position `next`, and with the page.
    pub(crate) fn answer(self, reply: &mut ReplyWriter<'_>, next: u64, page: &Page) -> Outcome {
        let number = Cursor { position: next, ..self }.number(this_process());
        reply.array(2);
        reply.bulk(itoa::Buffer::new().format(number).as_bytes());
        reply.array(page.count);
        reply.raw(&page.wire);
        Ok(())
    }

    fn of(number: u64, process: u64) -> Cursor {
        let restarts = number >> PROCESS_BITS & RESTARTS_MAX;
        let is_foreign = number != 0 && number % (1 << PROCESS_BITS) != process;
        match is_foreign && restarts < RESTARTS_MAX {
            true => Cursor { position: 0, restarts: restarts + 1 },
            false => Cursor { position: position_of_cursor(number >> (PROCESS_BITS + RESTART_BITS)), restarts },
        }
    }

    fn number(self, process: u64) -> u64 {
        match self.position {
            0 => 0,
            position => (short_cursor(position) << RESTART_BITS | self.restarts) << PROCESS_BITS | process,
        }
    }
}

fn this_process() -> u64 {
    hash_bytes(b"") % (1 << PROCESS_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    const POSITION: u64 = 0xABCD << 48;

    #[test]
    fn a_scan_goes_on_in_its_own_process() {
        let cursor = Cursor { position: POSITION, restarts: 1 };
        assert_eq!(Cursor::of(cursor.number(4095), 4095), cursor);
        assert_eq!(Cursor::of(0, 7), Cursor { position: 0, restarts: 0 });
    }

    #[test]
    fn a_scan_begins_again_in_another_process_but_not_for_ever() {
        let mut cursor = Cursor::of(0, 0);
        let positions = [1, 2, 3, 4, 5].map(|process| {
            cursor = Cursor::of(Cursor { position: POSITION, ..cursor }.number(process - 1), process);
            cursor.position
        });
        assert_eq!(positions, [0, 0, 0, POSITION, POSITION]);
    }
}
