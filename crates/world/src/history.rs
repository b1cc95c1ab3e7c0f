//! Checks what clients see. A client creates a key or only reads, and each reply shows all keys.
//!
//! The requests that have succeeded are strictly serializable if
//!
//! - of two replies, one shows all keys of the other, and
//! - a reply shows at least as much as each reply that was sent before its request.
//!
//! So an acknowledged key is in every later read, no read goes back, and no two servers accept different keys.

use crate::keys::Keys;

/// A request that a primary has run, and whose reply waits.
#[derive(Debug)]
pub(crate) struct Operation {
    is_write: bool,
    /// The time at which the client sent it.
    began: u64,
    /// The most keys that had been shown at that time.
    floor: u64,
    shows: Keys,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    /// The most keys that a reply has shown.
    pub(crate) shown: Keys,
    /// Only requests that began later count as served.
    since: u64,
    /// The numbers of served reads and writes.
    served: [u32; 2],
    /// The time of the last successful write, and the longest time between two.
    written_at: u64,
    pause: u64,
}

impl History {
    pub(crate) fn begin(&self, now: u64, is_write: bool, shows: Keys) -> Operation {
        Operation { is_write, began: now, floor: self.shown.len(), shows }
    }

    pub(crate) fn succeed(&mut self, now: u64, operation: Operation) -> Result<(), String> {
        let Operation { is_write, began, floor, shows } = operation;
        if shows.len() < floor {
            return Err(format!("a reply shows {shows:?}, but {floor} were committed before its request"));
        }
        let differences = (shows.without(&self.shown).next(), self.shown.without(&shows).next());
        match differences {
            (Some(ours), Some(theirs)) => {
                return Err(format!("one reply shows key {ours}, and another one key {theirs}"));
            }
            (Some(_), None) => self.shown = shows,
            (None, _) => {}
        }
        if is_write {
            self.pause = self.longest_pause(now);
            self.written_at = now;
        }
        self.served[usize::from(is_write)] += u32::from(began >= self.since);
        Ok(())
    }

    /// Begins to count served requests anew.
    pub(crate) fn count_from(&mut self, now: u64) {
        self.since = now;
        self.served = [0; 2];
        self.written_at = now;
        self.pause = 0;
    }

    /// The longest time without a successful write since the count began.
    pub(crate) fn longest_pause(&self, now: u64) -> u64 {
        self.pause.max(now - self.written_at)
    }

    /// Whether some reads and some writes were served.
    pub(crate) fn is_served(&self) -> bool {
        self.served.iter().all(|count| *count >= 3)
    }
}

#[test]
fn lost_and_forked_keys_are_found() {
    let mut history = History::default();
    let mut reply = |floor, keys: &[u32]| {
        let mut shows = Keys::default();
        for key in keys {
            shows.set(*key, true);
        }
        history.succeed(1, Operation { is_write: true, began: 0, floor, shows })
    };
    assert_eq!(reply(0, &[1, 2]), Ok(()));
    assert_eq!(reply(0, &[1]), Ok(()), "it began before the other one had succeeded");
    assert!(reply(2, &[1]).unwrap_err().contains("2 were committed"));
    assert!(reply(0, &[1, 3, 4]).unwrap_err().contains("key 3, and another one key 2"));
    assert_eq!(Vec::from_iter(history.shown.iter()), [1, 2]);
}
