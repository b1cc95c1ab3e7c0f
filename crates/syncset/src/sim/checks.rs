//! Checks what clients see. The data are one list: a client appends a value or reads the whole list.
//!
//! Each operation that has succeeded shows the list up to some length. The histories are strictly serializable if
//!
//! - of two shown lists, one continues the other, and
//! - an operation shows at least as much as each operation that had succeeded before it began.
//!
//! So an acknowledged value is in every later read, no read goes back, and no two servers accept different values.

/// An operation that a primary has run, and whose reply waits.
#[derive(Debug)]
pub(crate) struct Operation {
    pub(crate) is_append: bool,
    /// The time at which the client sent it.
    pub(crate) began: u64,
    /// The longest list that had been shown at that time.
    pub(crate) floor: usize,
    /// The length of the list that its reply shows.
    pub(crate) end: usize,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    /// The longest list that a successful operation has shown.
    shown: Vec<u32>,
    /// Only operations that began later count as served.
    since: u64,
    served: [u32; 2],
    /// The time of the last successful append, and the longest time between two.
    appended: u64,
    pause: u64,
    pub(crate) stopped: u64,
}

impl History {
    pub(crate) fn shown(&self) -> &[u32] {
        &self.shown
    }

    /// Checks a successful operation, which shows this list.
    pub(crate) fn succeed(&mut self, now: u64, operation: &Operation, list: &[u32]) -> Result<(), String> {
        let kind = if operation.is_append { "append" } else { "read" };
        if list.len() < operation.floor {
            let (ours, theirs) = (list.len(), operation.floor);
            return Err(format!("a {kind} shows {ours} values, but {theirs} were committed when it began"));
        }
        let common = list.len().min(self.shown.len());
        if let Some(at) = (0..common).find(|&at| list[at] != self.shown[at]) {
            let (ours, theirs) = (list[at], self.shown[at]);
            return Err(format!("a {kind} shows value {ours} at {at}, where another operation has shown {theirs}"));
        }
        self.shown.extend(&list[common..]);
        if operation.is_append {
            self.pause = self.longest_pause(now);
            self.stopped += (now - self.appended).saturating_sub(40_000);
            self.appended = now;
        }
        if operation.began >= self.since {
            self.served[usize::from(operation.is_append)] += 1;
        }
        Ok(())
    }

    /// Accepts the loss of all values but the first ones, because no copy of the others exists.
    pub(crate) fn keep(&mut self, count: usize) {
        self.shown.truncate(count);
    }

    /// Begins to count served operations anew.
    pub(crate) fn count_from(&mut self, now: u64) {
        (self.since, self.served) = (now, [0; 2]);
        (self.appended, self.pause, self.stopped) = (now, 0, 0);
    }

    /// The longest time without a successful append since the count began.
    pub(crate) fn longest_pause(&self, now: u64) -> u64 {
        self.pause.max(now - self.appended)
    }

    /// Whether some reads and some appends were served.
    pub(crate) fn is_served(&self) -> bool {
        self.served.iter().all(|count| *count >= 3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(floor: usize, end: usize) -> Operation {
        Operation { is_append: true, began: 0, floor, end }
    }

    #[test]
    fn lost_and_forked_values_are_found() {
        let mut history = History::default();
        assert_eq!(history.succeed(1, &operation(0, 2), &[1, 2]), Ok(()));
        assert_eq!(history.succeed(2, &operation(0, 1), &[1]), Ok(()), "it began before the other one had succeeded");
        let lost = history.succeed(3, &operation(2, 1), &[1]).unwrap_err();
        assert!(lost.contains("2 were committed"), "{lost}");
        let forked = history.succeed(4, &operation(0, 3), &[1, 3, 4]).unwrap_err();
        assert!(forked.contains("value 3 at 1"), "{forked}");
        assert_eq!(history.shown(), [1, 2]);
    }
}
