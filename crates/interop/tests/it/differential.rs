//! Tests that Quorate replies as Valkey 9.1 and Redis 8.2 do, where these two agree.
//!
//! The test is short. For more, set `DIFFERENTIAL_REPLIES=100000` and perhaps `QUORATE_SEED`, or run
//! `cargo xtask differential`. `crates/interop/src/differential/known.rs` lists the deliberate differences.

use quorate_interop::differential::{WANTED, run};

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().unwrap())
}

#[test]
fn replies_are_those_on_which_valkey_and_redis_agree() {
    let (replies, seed) = (number("DIFFERENTIAL_REPLIES", 5000), number("QUORATE_SEED", 1));
    let Some(report) = run(replies as usize, seed) else { return };
    println!("seed {seed}\n{report}");
    assert!(report.agreed * 10 > report.replies * 9, "the references must agree on most replies");
    assert!(report.share() >= WANTED, "Quorate must agree on {} % of the replies", WANTED * 100.0);
}
