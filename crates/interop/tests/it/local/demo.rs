//! Runs the demonstrations to their end.
//!
//! Most of them count lost acknowledged writes, and these tests accept losses. On a busy machine, a replica can be far
//! behind when its primary is killed.

use quorate_interop::{tests, tool};

/// The output must have these parts, and end with the lost writes. The exit status must tell whether there are any. Returns whether
/// there are none.
fn counts_its_losses(name: &str, parts: &[&str]) -> bool {
    let demo = tool(&format!("demo {name} --seconds 1"));
    assert!(parts.iter().all(|part| demo.out.contains(part)), "{parts:?}: {demo}");
    assert!(demo.out.ends_with(" acknowledged writes were lost\n"), "{demo}");
    assert_eq!(demo.out.ends_with("\n0 acknowledged writes were lost\n"), demo.is_ok(), "{demo}");
    demo.is_ok()
}

tests! {
    writes_go_on_after_the_best_replica_was_made_primary => counts_its_losses("replication", &["writes are acknowledged again"]);
    durable_writes_wait_for_the_replicas_and_none_is_lost =>
        assert!(counts_its_losses("durable", &[" 0 writes were acknowledged meanwhile"]));
    writes_go_on_when_sentinels_have_found_another_primary =>
        counts_its_losses("sentinel", &["writes are acknowledged again", "it follows port"]);
    writes_to_a_cluster_go_on_when_a_primary_dies_and_when_slots_move =>
        counts_its_losses("cluster", &[" has taken over, and writes go on", "it follows port", "it owns ", " follows it and is in sync"]);
}

#[test]
fn nobody_is_under_a_lock_that_another_holds() {
    let told = tool("demo redlock --seconds 1").must();
    assert!(told.ends_with("\n0 violations (0 additions lost), 0 requests refused\n"), "{told}");
}
