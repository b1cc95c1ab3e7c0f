//! Plays several long runs at once. Most of a run is waiting, so a small machine has room for some.

use std::sync::Mutex;

/// Calls `work` for all items, on `jobs` threads. The results have the order of the items.
///
/// # Panics
/// If `work` does.
pub fn in_parallel<T: Send, R: Send>(jobs: usize, items: Vec<T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    let queue = Mutex::new(items.into_iter().enumerate());
    let next = || queue.lock().expect("no thread panics while it takes an item").next();
    let drain = || std::iter::from_fn(next).map(|(place, item)| (place, work(item))).collect::<Vec<_>>();
    let mut results: Vec<(usize, R)> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(drain)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("a run does not panic")).collect()
    });
    results.sort_by_key(|(place, _)| *place);
    results.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn items_run_at_once_and_keep_their_order() {
        let together = Barrier::new(3);
        let double = |number: u32| {
            together.wait();
            2 * number
        };
        assert_eq!(in_parallel(3, (1..=6).collect(), double), [2, 4, 6, 8, 10, 12]);
    }
}
