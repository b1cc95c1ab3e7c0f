//! Tests that Quorate replies as Valkey 9.1 and Redis 8.8 do, where these two agree, and that it follows their writes.
//!
//! For more replies or other seeds, run `cargo xtask differential`. `crates/interop/src/differential/known.rs` lists the deliberate
//! differences.

use std::collections::BTreeSet;

use quorate_interop::differential::{Source, compare_replicas, lacking, run};
use quorate_interop::{Make, setting, tests};

fn seed() -> u64 {
    setting("DIFFERENTIAL_SEED", 1)
}

fn compare(source: Source, replies: usize) {
    let Some(report) = run(source, replies, seed()) else { return };
    println!("{report}");
    assert!(report.is_good(), "{report}");
    assert!(report.agreed * 10 > report.replies * 9, "the references must agree on most replies: {report}");
    assert!(report.unreached.is_empty(), "no request of {:?} has succeeded", report.unreached);
}

tests! {
    replies_are_those_on_which_valkey_and_redis_agree => compare(Source::Syntax, 5000);
    so_are_the_replies_to_the_written_cases => compare(Source::Cases, 20_000);
    what_only_redis_has_replies_as_there => compare(Source::Only(Make::Redis88), 1500);
    what_only_valkey_has_replies_as_there => compare(Source::Only(Make::Valkey), 300);
    drawn_writes_of_redis_7_arrive_equal_at_a_replica => compare_replicas(Make::Redis, 3000, seed());
    drawn_writes_of_redis_8_6_arrive_equal_at_a_replica => compare_replicas(Make::Redis86, 3000, seed());
    drawn_writes_of_redis_8_8_arrive_equal_at_a_replica => compare_replicas(Make::Redis88, 3000, seed());
    drawn_writes_of_valkey_arrive_equal_at_a_replica => compare_replicas(Make::Valkey, 3000, seed());
}

/// With a newer reference, this test fails and shows what there is to do.
#[test]
fn everything_that_a_reference_has_and_we_lack_is_listed_with_a_reason() {
    let (Some(redis), Some(valkey)) = (lacking(Make::Redis88), lacking(Make::Valkey)) else { return };
    let found: BTreeSet<&str> = redis.union(&valkey).map(String::as_str).collect();
    let mut listed = BTreeSet::new();
    for group in include_str!("lacking.txt").split("\n\n").skip(1) {
        assert!(group.starts_with("# "), "a group begins with its reason: {group}");
        listed.extend(group.lines().filter(|line| !line.starts_with('#')));
    }
    let [new, gone] = [&found - &listed, &listed - &found].map(|lines| Vec::from_iter(lines).join("\n"));
    assert!(new.is_empty() && gone.is_empty(), "missing in lacking.txt:\n{new}\n\nno longer lacking:\n{gone}");
}

#[test]
fn the_plain_port_of_three_shards_replies_as_one_server_does() {
    let Some(report) = run(Source::Plain, 3000, seed()) else { return };
    // The sample is too small for the share of 99.9 %, which `cargo xtask differential --plain` checks.
    assert!(report.share() > 0.997, "{report}");
    assert!(report.differences.iter().all(|difference| difference.reason.is_some()), "{report}");
}
