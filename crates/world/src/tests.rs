//! The seeds must pass, and must find the faults that earlier versions had when these are planted again.

use quorate_cluster::Planted as InCluster;
use quorate_node::Planted as InNode;
use quorate_replication::Planted as InReplication;
use quorate_sim::{assert_all_pass, assert_caught, assert_replays};
use quorate_stdx::{print_trace, seeds};
use quorate_syncset::Planted as InSyncSet;

use crate::year::Plan;
use crate::{Bug, day, year};

#[cfg(test)]
mod passing {
    use super::*;

    #[test]
    fn a_shard_keeps_its_promises_through_a_day() {
        assert_all_pass(seeds(200), |seed, is_traced| day::play(seed, None, is_traced));
    }

    #[test]
    fn a_shard_recovers_from_an_outage_and_drops_no_write() {
        assert_all_pass(seeds(100), |seed, is_traced| day::outage::play(seed, None, is_traced));
    }

    #[test]
    fn a_cluster_recovers_from_an_outage_and_drops_no_write() {
        assert_all_pass(seeds(8), |seed, is_traced| year::play(seed, &Plan::outage(seed), None, is_traced));
    }

    /// The winner of the last failover loses its folder (124, 610) or gets an old one (239, 568, 657). Or a sync set splits (485).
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
    fn a_drained_primary_follows_the_node_that_has_once_replaced_it() {
        assert_eq!(year::play(293, &Plan::year(293), None, false).0, Ok(()));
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

fn is_caught_in_a_day(bug: Bug, property: &str) {
    print_trace(|seed| day::play(seed, Some(bug), true).1);
    assert_caught(bug, 1000, property, |seed, bug| day::play(seed, bug, false).0);
}

fn is_caught_in_a_year(bug: Bug, property: &str) {
    assert_caught(bug, 60, property, |seed, bug| year::play(seed, &Plan::year(seed), bug, false).0);
}

#[test]
fn a_member_that_starts_without_its_shard_is_caught() {
    is_caught_in_a_day(Bug::Node(InNode::StartsWithoutShard), "no server leads");
}

#[test]
fn a_server_that_trusts_its_files_because_of_its_settings_is_caught() {
    is_caught_in_a_day(Bug::Node(InNode::TrustsSettings), "key");
}

#[test]
fn members_that_load_the_snapshot_of_a_plain_primary_are_caught() {
    is_caught_in_a_day(
        Bug::Link(InNode::OverwritesMembers, InReplication::TrustsPlainPrimary),
        "without the directive",
    );
}

#[test]
fn a_primary_that_ignores_a_removed_member_with_more_data_is_caught() {
    is_caught_in_a_day(Bug::SyncSet(InSyncSet::IgnoresOutsiders), "returns with less");
}

#[test]
fn two_servers_with_one_identity_are_caught() {
    is_caught_in_a_day(Bug::Node(InNode::AdmitsDuplicates), "one identity");
}

#[test]
fn a_restarted_primary_that_never_leads_again_is_caught() {
    is_caught_in_a_day(Bug::SyncSet(InSyncSet::NeverCompares), "no server leads");
}

#[test]
fn servers_that_follow_each_other_for_ever_are_caught() {
    is_caught_in_a_day(Bug::SyncSet(InSyncSet::MissesCircles), "no server leads");
}

#[test]
fn a_member_that_stays_behind_another_replica_is_caught() {
    is_caught_in_a_day(Bug::SyncSet(InSyncSet::StaysBehindReplica), "follows another one");
}

#[test]
fn a_candidate_that_never_finds_the_moved_members_is_caught() {
    is_caught_in_a_day(Bug::SyncSet(InSyncSet::HidesAddresses), "doesn't take over");
}

#[test]
fn empty_replicas_that_refuse_a_restored_backup_are_caught() {
    is_caught_in_a_day(Bug::SyncSet(InSyncSet::GuardsNothing), "backup");
}

#[test]
fn a_reset_that_counts_as_a_promotion_is_caught() {
    assert_caught(Bug::Node(InNode::ResetPromotes), 20, "deposed", |seed, bug| {
        year::play(seed, &Plan::maintenance(seed), bug, false).0
    });
}

#[test]
fn a_replica_that_can_never_change_shards_is_caught() {
    assert_caught(Bug::SyncSet(InSyncSet::NeverLeaves), 20, "", |seed, bug| {
        year::play(seed, &Plan::maintenance(seed), bug, false).0
    });
}

#[test]
fn a_primary_that_leads_with_less_after_a_power_failure_is_caught() {
    is_caught_in_a_year(Bug::Cluster(InCluster::LeadsAfterRestart), "LosePower");
}

#[test]
fn a_spare_replica_that_refuses_its_new_primary_is_caught() {
    is_caught_in_a_year(Bug::Cluster(InCluster::MovesWithoutConsent), "without its primary's stream");
}

#[test]
fn dead_nodes_that_keep_their_votes_are_caught() {
    is_caught_in_a_year(Bug::Cluster(InCluster::KeepsDeadVoters), "a dead node in a table");
}

#[test]
fn seeds_that_found_a_second_cluster_are_caught() {
    is_caught_in_a_year(Bug::Cluster(InCluster::IgnoresSeeds), "a second cluster");
}

#[test]
fn each_rule_that_keeps_quick_failovers_calm_is_needed() {
    let bugs = [
        (InCluster::AccusesAfterPause, "FreezeAll"),
        (InCluster::NeverWaitsLonger, "Stutter"),
        (InCluster::KeepsOldReports, "FlapReplicas"),
    ];
    for (bug, incident) in bugs {
        assert_caught(Bug::Cluster(bug), 200, incident, |seed, bug| {
            year::play(seed, &Plan::profile(seed), bug, false).0
        });
    }
}

fn is_caught_in_an_outage(bug: Bug, property: &str) {
    assert_caught(bug, 5000, property, |seed, bug| day::outage::play(seed, bug, false).0);
}

#[test]
fn a_replica_that_sets_nothing_aside_is_caught() {
    is_caught_in_an_outage(Bug::Replication(InReplication::SkipsSetAside), "dropped without an order");
}

#[test]
fn a_replica_that_loads_a_refused_dataset_is_caught() {
    is_caught_in_an_outage(Bug::Replication(InReplication::LoadsEmptiness), "dropped without an order");
}

#[test]
fn a_snapshot_in_place_of_a_tail_is_caught() {
    is_caught_in_a_day(Bug::Replication(InReplication::IgnoresTail), "the log has the tail");
}

#[test]
fn a_lineage_that_misses_writes_is_caught() {
    is_caught_in_an_outage(Bug::Replication(InReplication::ForgetsWrites), "is covered by");
}

#[test]
fn sentinels_that_compare_no_lineages_are_caught() {
    // Other checks catch this bug in earlier seeds.
    for property in ["another deployment", "a worse copy leads"] {
        assert_caught(Bug::SentinelsSeeNoLineage, 5000, property, |seed, bug| {
            day::outage::play(seed, bug, false).0.err().filter(|why| why.contains(property)).map_or(Ok(()), Err)
        });
    }
}

#[test]
fn advice_that_destroys_a_copy_is_caught() {
    is_caught_in_an_outage(Bug::AdvisesReplicaof, "dropped without an order");
}
