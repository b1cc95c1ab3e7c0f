//! Tests that Quorate replies as Valkey 9.1 and Redis 8 do, where these two agree.
//!
//! For more replies or other seeds, run `cargo xtask differential`. `crates/interop/src/differential/known.rs` lists the deliberate
//! differences.

use quorate_interop::differential::{Source, run};

fn compare(source: Source, replies: usize) {
    let Some(report) = run(source, replies, 1) else { return };
    assert!(report.is_good(), "{report}");
    assert!(report.agreed * 10 > report.replies * 9, "the references must agree on most replies: {report}");
    assert!(report.unreached.is_empty(), "no request of {:?} has succeeded", report.unreached);
}

#[test]
fn replies_are_those_on_which_valkey_and_redis_agree() {
    compare(Source::Syntax, 5000);
}

#[test]
fn so_are_the_replies_to_the_written_cases() {
    compare(Source::Cases, 50_000);
}
