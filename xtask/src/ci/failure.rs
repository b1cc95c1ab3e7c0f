//! Decides from the output of a failed test whether it may be tried again.
//!
//! Only a missed deadline or a failed set-up may (`crates/interop/src/deadline.rs`). Every panic in the output counts, also those of
//! other threads and of servers. In doubt the test is not repeated.

/// The beginnings of the panics of `deadline.rs`.
const MARKS: [&str; 2] = ["MISSED DEADLINE: ", "FAILED SET-UP: "];
/// `unwrap` puts this before an error that is a text.
const UNWRAPPED: &str = "called `Result::unwrap()` on an `Err` value: \"";
/// The ends of the panics of `unwrap` and `expect`, when the time limit of a socket, of redis-rs or of a channel has passed.
const TIMEOUTS: [&str; 4] = [
    ": Os { code: 11, kind: WouldBlock, message: \"Resource temporarily unavailable\" }",
    ": Error { kind: TimedOut, message: \"connection timed out\" }",
    ": Resource temporarily unavailable (os error 11)",
    ": Timeout",
];
/// The ends of panics that only pass on the panic of another thread.
const ECHOES: [&str; 2] = ["a scoped thread panicked", ": Any { .. }"];
/// Begins the line of `crates/interop/src/crash.rs`.
const CRASHED: &str = "CRASHED ";

/// The first line of the failure, if it may be repeated.
pub(super) fn reason_to_retry(output: &str) -> Option<&str> {
    if output.lines().any(|line| line.starts_with(CRASHED)) {
        return None;
    }
    // The message of a panic is on the line after its place.
    let messages = output.split("panicked at ").skip(1).map(|rest| rest.lines().nth(1).unwrap_or_default());
    let causes: Vec<&str> = messages.filter(|message| !ECHOES.iter().any(|end| message.ends_with(end))).collect();
    causes.first().copied().filter(|_| causes.iter().all(|message| is_excusable(message)))
}

/// The place of the first panic, and the beginning of its message.
pub(super) fn first_panic(output: &str) -> Option<String> {
    let (_, rest) = output.split_once("panicked at ")?;
    // `assert_eq!` has its values in the two lines behind the message.
    let lines = rest.lines().take(4).take_while(|line| !line.is_empty() && !line.starts_with("note: "));
    Some(Vec::from_iter(lines.map(|line| format!("{:.300}", line.trim()))).join(" "))
}

fn is_excusable(message: &str) -> bool {
    let text = message.strip_prefix(UNWRAPPED).unwrap_or(message);
    MARKS.iter().any(|mark| text.starts_with(mark))
        || !message.starts_with("assertion") && TIMEOUTS.iter().any(|end| message.ends_with(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_panic_has_its_place_and_the_values_of_its_assertion() {
        let output =
            "a log\nthread 'a' panicked at a.rs:1:1:\nassertion failed\n  left: 1\n right: 2\npanicked at b.rs";
        assert_eq!(first_panic(output).unwrap(), "a.rs:1:1: assertion failed left: 1 right: 2");
        assert_eq!(first_panic("panicked at a.rs:1:1:\nlate\nnote: run with").unwrap(), "a.rs:1:1: late");
    }

    #[test]
    fn only_the_beginning_of_a_message_excuses_it() {
        let is_retried =
            |message: &str| reason_to_retry(&format!("thread 'a' panicked at a.rs:1:1:\n{message}\n")).is_some();
        assert!(is_retried("MISSED DEADLINE: late\nthe log"));
        assert!(is_retried(&format!("{UNWRAPPED}FAILED SET-UP: no port\"")));
        assert!(!is_retried("3 writes are lost; MISSED DEADLINE: late"));
        assert!(!is_retried("3 writes are lost\nMISSED DEADLINE: late"));
        assert!(!is_retried("assertion `left == right` failed: Timeout"));
        assert!(!is_retried("a scoped thread panicked"));
        assert_eq!(reason_to_retry("MISSED DEADLINE: no panic\n"), None);
    }
}
