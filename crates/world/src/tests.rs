//! The seeds must pass, and must find the faults that earlier versions had when these are planted again.
//!
//! Each bug comes with the first seed that has found it. That only saves time: if the seeds draw differently, the search goes on.

use quorate_cluster::Planted as InCluster;
use quorate_node::Planted as InNode;
use quorate_replication::Planted as InReplication;
use quorate_sim::{assert_all_pass, assert_caught_among, assert_replays};
use quorate_stdx::{print_trace, seeds};
use quorate_syncset::Planted as InSyncSet;

use crate::year::Plan;
use crate::{Bug, day, year};

#[cfg(test)]
mod passing {
    use super::*;

    #[test]
    fn a_shard_keeps_its_promises_through_a_day() {
        assert_all_pass(seeds(50), |seed, is_traced| day::play(seed, None, is_traced));
    }

    #[test]
    fn a_shard_recovers_from_an_outage_and_drops_no_write() {
        assert_all_pass(seeds(25), |seed, is_traced| day::outage::play(seed, None, is_traced));
    }

    #[test]
    fn a_cluster_recovers_from_an_outage_and_drops_no_write() {
        assert_all_pass(seeds(8), |seed, is_traced| year::play(seed, &Plan::outage(seed), None, is_traced));
    }

    /// The winner of the last failover loses its directory (124, 610) or gets an old one (239, 568, 657). Or a sync set splits (485).
    /// A replica moves to a primary without an address (1140), is only a copy of a closed primary (3303), still loads (3447), meets
    /// earlier votes (7161), follows an empty primary with a log (12686), or has another dataset (14864).
    #[test]
    fn a_cluster_recovers_from_rare_outages() {
        for seed in [124, 610, 239, 568, 657, 485, 1140, 3303, 3447, 7161, 12686, 14864] {
            assert_eq!(year::play(seed, &Plan::outage(seed), None, false).0, Ok(()), "seed {seed}");
        }
    }

    /// Two of three Sentinels return with old files, and fail over in an epoch that the third one has already used.
    #[test]
    fn sentinels_agree_although_two_failovers_have_one_epoch() {
        assert_eq!(day::outage::play(27675, None, false).0, Ok(()));
    }

    #[test]
    fn a_cluster_runs_itself_for_a_year() {
        assert_all_pass(seeds(4), |seed, is_traced| year::play(seed, &Plan::year(seed), None, is_traced));
    }

    #[test]
    fn a_silent_primary_is_replaced_at_once_and_flapping_links_lose_nothing() {
        assert_all_pass(seeds(8), |seed, is_traced| year::play(seed, &Plan::profile(seed), None, is_traced));
    }

    #[test]
    fn the_other_hosts_serve_when_one_has_a_blocked_port_or_never_returns() {
        assert_all_pass(seeds(6), |seed, is_traced| year::play(seed, &Plan::hosts(seed), None, is_traced));
    }

    #[test]
    fn a_store_that_is_healthy_survives_each_zone() {
        assert_all_pass(seeds(4), |seed, is_traced| year::zones::play(seed, None, is_traced));
    }

    /// A replica follows a former sibling that has become a spare (187), or misses that its primary has joined another shard (449).
    /// `status` meets a replica that changes its shard (35), or that has just left it (1133).
    #[test]
    fn a_store_survives_each_zone_while_replicas_change_their_shards() {
        for seed in [35, 187, 449, 1133] {
            assert_eq!(year::zones::play(seed, None, false).0, Ok(()), "seed {seed}");
        }
    }

    /// A replica of a shard without slots follows its former sibling (2961). A coordinator restarts and gets its term again (2920).
    /// A new shard takes a copy just after a zone has failed (3590). A target confirms its keys late (4367).
    /// A seed crashes just after it has met a new host (5598). A spare has just restarted (6932). A replaced primary
    /// meets another one with its epoch (8170). A shard wants a replica of another one right after a zone has failed (8450).
    #[test]
    fn a_store_finishes_its_growth_after_faults() {
        for seed in [2920, 2961, 3590, 4367, 5598, 6932, 8170, 8450] {
            assert_eq!(year::zones::play(seed, None, false).0, Ok(()), "seed {seed}");
        }
    }

    #[test]
    fn failovers_that_follow_each_other_stay_quick() {
        let (verdict, _) = year::play(0, &Plan::silence_in_turn(0), None, false);
        assert_eq!(verdict, Ok(()));
    }

    #[test]
    fn writes_go_on_when_the_successor_fails_in_a_handover() {
        assert_all_pass(seeds(40), |seed, is_traced| year::play(seed, &Plan::broken_handover(seed), None, is_traced));
    }

    #[test]
    fn a_primary_that_is_cut_off_from_only_its_replicas_is_replaced() {
        assert_all_pass(seeds(2), |seed, is_traced| year::play(seed, &Plan::cut_primary(seed), None, is_traced));
    }

    #[test]
    fn a_former_primary_returns_unless_its_lost_successor_has_written() {
        assert_all_pass(seeds(6), |seed, is_traced| year::play(seed, &Plan::lost_successor(seed), None, is_traced));
    }

    #[test]
    fn a_moved_replica_never_stands_in_its_former_shard() {
        assert_all_pass(seeds(3), |seed, is_traced| year::play(seed, &Plan::moved_replica(seed), None, is_traced));
    }

    #[test]
    fn rare_failovers_are_neither_late_nor_needless() {
        let passes = |plan: fn(u64) -> Plan, seed: u64, story: &str| {
            let (verdict, _) = year::play(seed, &plan(seed), None, false);
            assert_eq!(verdict, Ok(()), "{story}");
        };
        passes(Plan::profile, 7_000_244, "a deaf primary extends its log during the election");
        passes(Plan::profile, 7_000_961, "a candidate stands with an outdated membership");
        passes(Plan::hosts, 7_000_883, "the cause of a resignation passes");
        passes(Plan::cut_primary, 7_000_040, "witnesses keep a separated primary open");
        passes(Plan::cut_primary, 7_000_602, "gossip hides a separation from the primary");
    }

    #[test]
    fn a_store_with_one_old_disk_loses_nothing_and_needs_no_operator() {
        assert_all_pass(seeds(6), |seed, is_traced| year::play(seed, &Plan::old_disks(seed), None, is_traced));
    }

    #[test]
    fn the_longer_log_of_a_barred_replica_blocks_nobody() {
        assert_all_pass(seeds(6), |seed, is_traced| year::play(seed, &Plan::barred_replica(seed), None, is_traced));
    }

    #[test]
    fn a_store_returns_with_a_member_and_a_replica_outside_of_the_sync_set() {
        assert_all_pass(seeds(6), |seed, is_traced| year::play(seed, &Plan::outsider(seed), None, is_traced));
    }

    #[test]
    fn two_former_primaries_that_follow_each_other_recall_the_last_election() {
        assert_eq!(year::play(6476, &Plan::old_disks(6476), None, false).0, Ok(()));
    }

    #[test]
    fn a_drained_primary_follows_the_node_that_has_once_replaced_it() {
        assert_eq!(year::play(293, &Plan::year(293), None, false).0, Ok(()));
    }

    /// Its replica's link to the former process is still open. That link was older than the primary's first packet.
    #[test]
    fn a_primary_that_returns_at_a_new_address_yields_to_a_replica_with_more() {
        assert_eq!(year::play(481, &Plan::year(481), None, false).0, Ok(()));
    }

    /// Later in that year, a primary returns at a new address, too.
    #[test]
    fn a_node_that_leaves_soon_after_a_failure_learns_that_it_may_stop() {
        assert_eq!(year::play(519, &Plan::year(519), None, false).0, Ok(()));
    }

    #[test]
    fn a_durable_cluster_keeps_its_promises_through_maintenance() {
        assert_all_pass(seeds(2), |seed, is_traced| year::play(seed, &Plan::maintenance(seed), None, is_traced));
    }
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    assert_replays(0..20, 10, |seed| day::play(seed, None, true).1);
    assert_replays([1], 100, |seed| year::play(seed, &Plan::year(seed), None, true).1);
}

#[test]
fn each_planted_bug_is_caught_in_a_day() {
    for (bug, first, property) in [
        (Bug::Node(InNode::StartsWithoutShard), 653, "all start with old roles"),
        (Bug::Node(InNode::TrustsSettings), 51, "no server leads"),
        (Bug::Link(InNode::OverwritesMembers, InReplication::TrustsPlainPrimary), 8, "without the directive"),
        (Bug::SyncSet(InSyncSet::IgnoresOutsiders), 8, "returns with less"),
        (Bug::Node(InNode::AdmitsDuplicates), 21, "one identity"),
        (Bug::SyncSet(InSyncSet::NeverCompares), 98, "no server leads"),
        (Bug::SyncSet(InSyncSet::MissesCircles), 63, "no server leads"),
        (Bug::SyncSet(InSyncSet::StaysBehindReplica), 58, "follows another one"),
        (Bug::SyncSet(InSyncSet::HidesAddresses), 12, "doesn't take over"),
        (Bug::SyncSet(InSyncSet::GuardsNothing), 2, "backup"),
        (Bug::Replication(InReplication::IgnoresTail), 32, "the log has the tail"),
    ] {
        print_trace(|seed| day::play(seed, Some(bug), true).1);
        assert_caught_among(bug, first..1000, property, |seed, bug| day::play(seed, bug, false).0);
    }
}

#[test]
fn each_planted_bug_is_caught_in_an_outage() {
    for (bug, first, property) in [
        (Bug::Replication(InReplication::SkipsSetAside), 3, "dropped without an order"),
        (Bug::Replication(InReplication::LoadsEmptiness), 30, "dropped without an order"),
        (Bug::Replication(InReplication::ForgetsWrites), 804, "is covered by"),
        (Bug::AdvisesReplicaof, 546, "dropped without an order"),
    ] {
        assert_caught_among(bug, first..5000, property, |seed, bug| day::outage::play(seed, bug, false).0);
    }
}

#[test]
fn each_planted_bug_is_caught_in_a_year() {
    for (bug, first, property) in [
        (Bug::Cluster(InCluster::LeadsAfterRestart), 1, "LosePower"),
        (Bug::Cluster(InCluster::MovesWithoutConsent), 0, "without its primary's stream"),
        (Bug::Cluster(InCluster::KeepsDeadVoters), 0, "a dead node in a table"),
        (Bug::Cluster(InCluster::IgnoresSeeds), 0, "a second cluster"),
    ] {
        assert_caught_among(bug, first..60, property, |seed, bug| year::play(seed, &Plan::year(seed), bug, false).0);
    }
}

#[test]
fn each_planted_bug_is_caught_in_maintenance() {
    for (bug, first, property) in [
        (Bug::Node(InNode::ResetPromotes), 4, "deposed"),
        (Bug::SyncSet(InSyncSet::NeverLeaves), 0, "without its primary's stream"),
    ] {
        assert_caught_among(bug, first..20, property, |seed, bug| {
            year::play(seed, &Plan::maintenance(seed), bug, false).0
        });
    }
}

#[test]
fn a_moved_replica_that_stands_in_its_former_shard_is_caught() {
    assert_caught_among(Bug::Node(InNode::StandsInFormerShard), 0..40, "its former shard", |seed, bug| {
        year::play(seed, &Plan::moved_replica(seed), bug, false).0
    });
}

#[test]
fn an_outsider_that_blocks_a_member_is_caught() {
    assert_caught_among(Bug::SyncSet(InSyncSet::BlockedByOutsider), 0..20, "neither leads", |seed, bug| {
        year::play(seed, &Plan::outsider(seed), bug, false).0
    });
}

#[test]
fn each_rule_that_keeps_quick_failovers_calm_is_needed() {
    for (bug, first, property) in [
        (Bug::Cluster(InCluster::AccusesAfterPause), 0, "FreezeAll"),
        (Bug::Cluster(InCluster::NeverWaitsLonger), 3, "Stutter"),
        (Bug::Cluster(InCluster::KeepsOldReports), 46, "FlapReplicas"),
    ] {
        assert_caught_among(bug, first..200, property, |seed, bug| {
            year::play(seed, &Plan::profile(seed), bug, false).0
        });
    }
}

#[test]
fn witnesses_from_one_zone_are_caught() {
    assert_caught_among(Bug::Node(InNode::IgnoresZones), 8..20, "voters of the shard", |seed, bug| {
        year::zones::play(seed, bug, false).0
    });
}

#[test]
fn a_primary_that_stays_behind_a_blocked_port_is_caught() {
    assert_caught_among(Bug::Cluster(InCluster::TrustsBus), 0..40, "BlockPort", |seed, bug| {
        year::play(seed, &Plan::hosts(seed), bug, false).0
    });
}

#[test]
fn sentinels_that_compare_no_lineages_are_caught() {
    // Other checks catch this bug in other seeds.
    for (first, property) in [(288, "another deployment"), (876, "a worse copy leads")] {
        assert_caught_among(Bug::SentinelsSeeNoLineage, first..5000, property, |seed, bug| {
            day::outage::play(seed, bug, false).0.err().filter(|why| why.contains(property)).map_or(Ok(()), Err)
        });
    }
}
