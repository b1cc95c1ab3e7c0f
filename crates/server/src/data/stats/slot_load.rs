//! The load of each slot of a cluster: CPU time and traffic of the commands on its keys, for CLUSTER SLOT-STATS.
//! Threads that run commands update it, but only with `cluster-slot-stats-enabled`.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_commands::{Args, Spec};
use quorate_keyspace::Slot;

#[derive(Debug, Default)]
struct Counts {
    nanos: AtomicU64,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
}

/// The load of a slot since its counts began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Load {
    /// CPU time of its commands, nanoseconds.
    pub nanos: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

/// Measures the commands of one transaction. The first with keys also bears the traffic of MULTI and EXEC.
#[derive(Debug)]
pub struct TransactionLoad {
    /// Where the replies begin that no command has counted yet.
    counted: usize,
    is_first: bool,
}

impl TransactionLoad {
    /// Begins at a reply buffer of this length, before the reply of EXEC.
    pub fn new(out: usize) -> TransactionLoad {
        TransactionLoad { counted: out, is_first: true }
    }

    /// The load of a command that took `nanos`, and after which the reply buffer has the length `out`.
    pub fn next(&mut self, spec: &Spec, args: Args<'_>, nanos: u64, out: usize) -> Load {
        const FRAME: usize = "*1\r\n$5\r\nMULTI\r\n*1\r\n$4\r\nEXEC\r\n".len();
        let frame = if !spec.keys.is_empty() && std::mem::take(&mut self.is_first) { FRAME } else { 0 };
        let reply = out.saturating_sub(std::mem::replace(&mut self.counted, out)) + "+QUEUED\r\n".len();
        Load { nanos, bytes_in: (frame + request_bytes(args)) as u64, bytes_out: reply as u64 }
    }
}

#[derive(Debug)]
pub struct SlotLoad {
    slots: Box<[Counts]>,
}

impl Default for SlotLoad {
    fn default() -> SlotLoad {
        SlotLoad { slots: (0..quorate_cluster::SLOTS).map(|_| Counts::default()).collect() }
    }
}

impl SlotLoad {
    /// Adds a command that has run to its slot. A command without keys belongs to no slot.
    pub fn note(&self, spec: &Spec, args: Args<'_>, load: Load) {
        let Some(key) = spec.keys_of(args).next() else { return };
        let counts = &self.slots[Slot::of(key).index()];
        counts.nanos.fetch_add(load.nanos, Ordering::Relaxed);
        counts.bytes_in.fetch_add(load.bytes_in, Ordering::Relaxed);
        counts.bytes_out.fetch_add(load.bytes_out, Ordering::Relaxed);
    }

    pub fn of(&self, slot: Slot) -> Load {
        let Counts { nanos, bytes_in, bytes_out } = &self.slots[slot.index()];
        let [nanos, bytes_in, bytes_out] = [nanos, bytes_in, bytes_out].map(|count| count.load(Ordering::Relaxed));
        Load { nanos, bytes_in, bytes_out }
    }

    /// Resets the counts of all slots that are not `kept`.
    pub fn forget(&self, kept: impl Fn(Slot) -> bool) {
        let gone = self.slots.iter().zip((0..).filter_map(Slot::new)).filter(|(_, slot)| !kept(*slot));
        for (counts, _) in gone {
            for count in [&counts.nanos, &counts.bytes_in, &counts.bytes_out] {
                count.store(0, Ordering::Relaxed);
            }
        }
    }
}

/// Length of a request in RESP, bytes.
pub fn request_bytes(args: Args<'_>) -> usize {
    let header = |number: usize| number.checked_ilog10().unwrap_or(0) as usize + 1 + "$\r\n".len();
    let words = args.words();
    header(words.len()) + words.iter().map(|word| header(word.len()) + word.len() + "\r\n".len()).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::table::table;

    #[test]
    fn a_command_costs_its_keys_slot_and_one_without_keys_none() {
        let load = SlotLoad::default();
        let one = Load { nanos: 700, bytes_in: 20, bytes_out: 5 };
        for words in [&[&b"GET"[..], b"{a}1"][..], &[b"MGET", b"{a}1", b"{a}2"], &[b"PING"]] {
            let spec = table().find(words[0]).unwrap().spec;
            load.note(spec, Args::new(words), one);
        }
        let slot = Slot::of(b"a");
        let other = Slot::of(b"b");
        assert_eq!(load.of(slot), Load { nanos: 1400, bytes_in: 40, bytes_out: 10 });
        load.note(table().find(b"GET").unwrap().spec, Args::new(&[b"GET", b"b"]), one);
        load.forget(|slot| slot == other);
        assert_eq!((load.of(slot), load.of(other)), (Load::default(), one));
    }

    #[test]
    fn a_request_is_as_long_as_it_is_on_the_wire() {
        for words in [&[&b"GET"[..], b"k"][..], &[b"SET", b"key", &[b'x'; 1000]], &[b"APPEND", b"", b""]] {
            let mut wire = Vec::new();
            quorate_resp::encode_request(&mut wire, words);
            assert_eq!(request_bytes(Args::new(words)), wire.len());
        }
    }
}
