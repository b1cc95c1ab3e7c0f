//! Runs a day of a server in 10 s. `cargo xtask soak` takes longer, and also checks that memory and latency stay flat.

use quorate_interop::soak::Options;

#[test]
fn after_a_day_in_ten_seconds_all_nodes_hold_the_same_within_their_limit() {
    let outcome = Options { minutes: 10.0 / 60.0, memory: 24, longest: 4000, pace: 6000, seed: 3 }.play();
    for (name, figure) in &outcome.figures {
        assert!(*figure > 0, "{name}: {:?}", outcome.figures);
    }
    assert_eq!(outcome.digests.len(), 4);
    assert!(outcome.digests.iter().all(|digest| *digest == outcome.digests[0]), "{:?}", outcome.digests);
    assert!(outcome.flatness.is_within_limit, "{}", outcome.flatness);
}
