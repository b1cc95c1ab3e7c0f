//! The request of a blocking command to wait.

use quorate_stdx::UnixMs;

use crate::{Args, CommandError, Outcome};

/// The timeout of a blocking command, with the argument that gives it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeout {
    /// `None` waits forever.
    pub until: Option<UnixMs>,
    /// The place of the timeout among the words.
    pub index: usize,
    pub is_in_seconds: bool,
}

impl Timeout {
    /// Parses the argument at `index` as seconds. 0 is no timeout.
    pub(crate) fn seconds(args: Args<'_>, index: usize, now: UnixMs) -> Outcome<Timeout> {
        Ok(Timeout { until: args.deadline(index, now)?, index, is_in_seconds: true })
    }

    /// The same for milliseconds.
    pub(crate) fn millis(args: Args<'_>, index: usize, now: UnixMs) -> Outcome<Timeout> {
        const NO_INTEGER: CommandError = CommandError::text("ERR timeout is not an integer or out of range");
        let until = match args.int(index).map_err(|_| NO_INTEGER)? {
            ..0 => return Err(CommandError::TimeoutNegative),
            0 => None,
            wait => Some(UnixMs(now.0.checked_add(wait).ok_or(CommandError::TimeoutOutOfRange)?)),
        };
        Ok(Timeout { until, index, is_in_seconds: false })
    }

    /// Replaces the timeout in the command's words by the time that is left at `now`.
    pub fn shorten(self, words: &mut [Vec<u8>], now: UnixMs) {
        let Some(until) = self.until else { return };
        // Zero would wait forever.
        let left = (until.0 - now.0).max(1);
        let text = if self.is_in_seconds { format!("{}.{:03}", left / 1000, left % 1000) } else { left.to_string() };
        words[self.index] = text.into_bytes();
    }
}

/// A command that waits, and is run again when one of its keys may serve it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    /// The keys to wait for, in the order in which the command looks at them.
    pub keys: Vec<Box<[u8]>>,
    /// After it, the reply is a null array.
    pub timeout: Timeout,
    /// The request to run again; `None` repeats the waiting request.
    pub again: Option<Vec<Vec<u8>>>,
    /// Whether to run it again also when one of its keys is removed or changes its type. It then replies with an error.
    pub wakes_on_loss: bool,
    /// Whether the passing of time may serve it, so that it is run again regularly. This needs `wakes_on_loss`.
    pub polls: bool,
}

impl Block {
    /// Waits for `keys`, and then repeats the same request.
    pub fn new(keys: &[&[u8]], timeout: Timeout) -> Block {
        let keys = keys.iter().map(|key| Box::from(*key)).collect();
        Block { keys, timeout, again: None, wakes_on_loss: false, polls: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_goes_on_with_the_time_that_is_left() {
        type Parse = fn(Args<'_>, usize, UnixMs) -> Outcome<Timeout>;
        let table: [(Parse, &str, i64, &str); 4] = [
            (Timeout::seconds, "10", 7950, "2.050"),
            (Timeout::millis, "10000", 7950, "2050"),
            (Timeout::seconds, "1", 5000, "0.001"),
            (Timeout::millis, "0", 5000, "0"),
        ];
        for (parse, given, now, left) in table {
            let timeout = parse(Args::new(&[b"NAME", given.as_bytes()]), 1, UnixMs(0)).unwrap();
            let mut words = [b"NAME".to_vec(), given.into()];
            timeout.shorten(&mut words, UnixMs(now));
            assert_eq!(words[1], left.as_bytes());
        }
    }
}
