//! Lets the cases of one test wait at the same time: a new cluster alone takes 2 s until it accepts writes.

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
