//! Plays the seeds of a test, and checks the simulator itself.

use std::fmt::Debug;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The first violation of a run, and its trace if one was wanted.
pub type Outcome = (Result<(), String>, String);

/// Plays the seeds on all processors, and returns their results in any order.
///
/// # Panics
/// A seed fails. No further seed begins then, unless `SIM_GO_ON` is set.
pub fn play_all<T: Send>(seeds: Range<u64>, play: impl Fn(u64) -> Result<T, String> + Sync) -> Vec<T> {
    let next = AtomicU64::new(seeds.start);
    let goes_on = std::env::var_os("SIM_GO_ON").is_some();
    let play_next = || {
        let seed = Some(next.fetch_add(1, Relaxed)).filter(|seed| seeds.contains(seed))?;
        let result = catch_unwind(AssertUnwindSafe(|| play(seed))).unwrap_or_else(|_| Err("a panic".to_owned()));
        if let Err(why) = &result {
            println!("seed {seed}: {why}");
            next.fetch_max(if goes_on { 0 } else { seeds.end }, Relaxed);
        }
        Some(result.map_err(|_| seed))
    };
    let results: Vec<Result<T, u64>> = std::thread::scope(|scope| {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let parts: Vec<_> =
            (0..processors).map(|_| scope.spawn(|| Vec::from_iter(std::iter::from_fn(play_next)))).collect();
        parts.into_iter().flat_map(|part| part.join().expect("panics are caught")).collect()
    });
    let failed: Vec<&u64> = results.iter().filter_map(|result| result.as_ref().err()).collect();
    assert!(failed.is_empty(), "seeds {failed:?} fail. For a trace, run: cargo xtask sim NAME --trace SEED");
    results.into_iter().flatten().collect()
}

/// Like [`play_all`], for a simulator that takes a seed and whether to trace it. Prints the trace that `SIM_TRACE` asks for.
pub fn assert_all_pass(seeds: Range<u64>, play: impl Fn(u64, bool) -> Outcome + Sync) {
    quorate_stdx::print_trace(|seed| {
        let (_, trace) = play(seed, true);
        trace
    });
    play_all(seeds, |seed| {
        let (verdict, _) = play(seed, false);
        verdict
    });
}

/// Proves that a check works: one of the first `tries` seeds must fail with `bug` and pass without it. The first violation must
/// contain `property`.
pub fn assert_caught<B: Copy + Debug>(
    bug: B,
    tries: u64,
    property: &str,
    play: impl Fn(u64, Option<B>) -> Result<(), String>,
) {
    assert_caught_among(bug, 0..tries, property, play);
}

/// Like [`assert_caught`]. For a bug that few seeds find, the range can begin at the first of these.
pub fn assert_caught_among<B: Copy + Debug>(
    bug: B,
    seeds: Range<u64>,
    property: &str,
    play: impl Fn(u64, Option<B>) -> Result<(), String>,
) {
    let caught = seeds.clone().find_map(|seed| Some((seed, play(seed, Some(bug)).err()?)));
    let Some((seed, why)) = caught else { panic!("{bug:?} is not caught by the seeds {seeds:?}") };
    println!("{bug:?}: seed {seed}: {why}");
    assert!(why.contains(property), "{bug:?} is caught as something else than {property:?}");
    assert_eq!(play(seed, None), Ok(()), "seed {seed} fails without {bug:?}, too");
}

/// Each seed must give the same trace twice, with more than `lines` lines.
pub fn assert_replays(seeds: impl IntoIterator<Item = u64>, lines: usize, trace: impl Fn(u64) -> String) {
    for seed in seeds {
        let first = trace(seed);
        assert!(first.lines().count() > lines, "seed {seed} does too little to be a test");
        assert!(first == trace(seed), "seed {seed} gives two traces");
    }
}

/// Each of these texts must occur in a trace. Seeds can't test a case that they never reach.
pub fn assert_reached(seeds: Range<u64>, cases: &[&str], trace: impl Fn(u64) -> String) {
    let mut missed = cases.to_vec();
    for trace in seeds.map(trace) {
        missed.retain(|case| !trace.contains(case));
        if missed.is_empty() {
            break;
        }
    }
    assert!(missed.is_empty(), "never seen: {missed:?}");
}
