//! Declares tests that differ only in their arguments, and lets the cases of one test wait at the same time.

/// Declares a test for each row, which has its name and its one call.
#[macro_export]
macro_rules! tests {
    ($($(#[$note:meta])* $name:ident => $call:expr;)+) => {
        $($(#[$note])* #[test] fn $name() { $call; })+
    };
}

/// Ends a test early unless this machine has what it needs. The check itself reports the skip.
#[macro_export]
macro_rules! skip_unless {
    ($is_there:expr) => {
        if !$is_there {
            return;
        }
    };
}

/// Runs each case in its own thread, and returns the results in order. The cases must leave the processors mostly idle.
///
/// # Panics
/// If a case does. It adds no message, so CI still recognizes a missed deadline.
pub fn side_by_side<C: Send, T: Send>(cases: impl IntoIterator<Item = C>, play: impl Fn(C) -> T + Sync) -> Vec<T> {
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(cases.into_iter().map(|case| scope.spawn(|| play(case))));
        threads.into_iter().map(|it| it.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    })
}
