//! The seeds must pass, reach the hard cases, and find each planted mistake.

use quorate_gateway::Planted;
use quorate_sim::{assert_all_pass, assert_caught_among, assert_reached, assert_replays};
use quorate_stdx::seeds;

use super::{Way, play, play_by};
use crate::Bug;

#[test]
fn each_request_runs_once_on_one_shard() {
    assert_all_pass(seeds(25), |seed, is_traced| play(seed, 1, None, is_traced));
}

#[test]
fn a_former_primary_rejoins_its_shard_after_some_slots_have_moved() {
    assert_eq!(play(7_005_049, 3, None, false).0, Ok(()));
}

#[test]
fn a_subscriber_may_be_closed_while_a_stalled_link_delays_its_confirmation() {
    assert_eq!(play(591, 3, None, false).0, Ok(()));
}

#[test]
fn each_request_runs_once_on_three_shards() {
    assert_all_pass(seeds(4), |seed, is_traced| play(seed, 3, None, is_traced));
}

#[test]
fn each_request_of_a_proxy_runs_once_on_one_shard() {
    assert_all_pass(seeds(15), |seed, is_traced| play_by(Way::Proxy, seed, 1, None, is_traced));
}

#[test]
fn each_request_of_a_proxy_runs_once_on_three_shards() {
    assert_all_pass(seeds(2), |seed, is_traced| play_by(Way::Proxy, seed, 3, None, is_traced));
}

#[test]
fn an_idle_proxy_costs_the_hosts_little_and_hides_their_faults() {
    assert_all_pass(seeds(10), |seed, is_traced| play_by(Way::IdleProxy, seed, 1, None, is_traced));
}

#[test]
fn a_proxy_that_never_rests_is_caught() {
    let (verdict, _) = play_by(Way::IdleProxy, 0, 1, Some(Bug::Gateway(Planted::NeverRests)), false);
    assert!(verdict.is_err_and(|why| why.contains("to an idle proxy")));
}

#[test]
fn a_proxy_without_detours_or_queries_is_caught() {
    for (mistake, first) in [(Planted::NoDetour, 65), (Planted::NeverAsks, 1)] {
        assert_caught_among(Bug::Gateway(mistake), first..500, "notices the fault", |seed, bug| {
            let (verdict, _) = play_by(Way::Proxy, 2 * seed, 1, bug, false);
            verdict
        });
    }
}

#[test]
fn a_proxy_that_repeats_a_write_because_of_a_transaction_or_a_script_is_caught() {
    for mistake in [Planted::ExecCountsAsRead, Planted::ReceiptsLackIdleScripts] {
        assert_caught_among(Bug::Gateway(mistake), 0..500, "the log has", |seed, bug| {
            let (verdict, _) = play_by(Way::Proxy, seed, 1, bug, false);
            verdict.err().filter(|why| why.contains("the log has")).map_or(Ok(()), Err)
        });
    }
}

fn trace(seed: u64, shards: usize) -> String {
    let (_, trace) = play(seed, shards, None, true);
    trace
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    assert_replays(0..4, 100, |seed| trace(seed, 1));
}

#[test]
fn the_seeds_reach_the_hard_cases() {
    let cases = [
        "outcomes: [NotRun",
        "outcomes: [Ran",
        "outcomes: [Unknown",
        "why: Gap",
        "WatchAgain",
        "on the local path",
        "Overtaking",
        "kind: Session",
        "a branch that ends with a record",
        "Some(Fenced)",
        "NotLeading",
        "-LOADING",
        "has left: true",
        "needed a full sync",
        "Drained, has left: false",
        "the successor fails too",
    ];
    assert_reached(0..500, &cases, |seed| trace(seed, 1));
    assert_reached(0..100, &["the topic has moved", "finding: OtherShard"], |seed| trace(seed, 3));
}

#[test]
fn each_planted_mistake_is_caught() {
    for (mistake, first, property) in [
        (Planted::SubscriptionStartsAtEnd, 1, "overtakes a subscription"),
        (Planted::SubscriptionStartsAtItsTurn, 1, "overtakes a subscription"),
        (Planted::SuccessorLacksTimes, 84, "has counted"),
        (Planted::SendsNoOvertaking, 1, "overtakes a subscription"),
        (Planted::RepeatsOvertaking, 0, "a message"),
        (Planted::CountsBeforeStart, 0, "has counted"),
        (Planted::EndsBeforeCommit, 0, "has counted"),
        (Planted::ReadsNoChangeAhead, 0, "overtakes a subscription"),
        (Planted::NoFence, 51, "the log has 2 runs"),
        (Planted::FenceSparesWaiters, 97, "the log has 2 runs"),
        (Planted::NoCoverageRule, 5, "the log has 2 runs"),
        (Planted::NoBranchRule, 0, "the log has 0 runs"),
        (Planted::AnswersBeforeCommit, 547, "the log has 0 runs"),
        (Planted::ReceiptHidesEffects, 0, "the log has 0 runs"),
        (Planted::ReceiptsLackReads, 2, "the log has 2 runs"),
        (Planted::GrantPassesReceipts, 2, "the log has 2 runs"),
        (Planted::SearchesBeforeEnd, 97, "the log has 2 runs"),
        (Planted::IgnoresStalls, 7, "runs late"),
        (Planted::DrainsWithoutRecall, 39, "fate: Drained"),
        (Planted::NeverAsks, 0, "notices the fault"),
        (Planted::NoReplay, 0, "misses a message"),
        (Planted::FeedSkipsGap, 5, "misses a message"),
        (Planted::FeedIgnoresCuts, 15, "no write of its own"),
        (Planted::FeedPrecedesCommit, 1, "no write of its own"),
        (Planted::BarrierOvertakes, 17, "older than its subscription"),
        (Planted::KeepsUntrackedCache, 16, "a cache stays stale"),
        (Planted::WatchMissesGap, 2, "EXEC runs although"),
        (Planted::WatchLacksPosition, 6, "EXEC fails although"),
        (Planted::KeepsRepeatedMessages, 1045, "comes twice"),
    ] {
        // Other checks catch the same mistake in other seeds.
        assert_caught_among(Bug::Gateway(mistake), first..3000, property, |seed, bug| {
            let (verdict, _) = play(seed, 1, bug, false);
            verdict.err().filter(|why| why.contains(property)).map_or(Ok(()), Err)
        });
    }
}

#[test]
fn a_read_on_several_shards_that_ignores_writes_is_caught() {
    assert_caught_among(
        Bug::Gateway(Planted::ReadIgnoresWrites),
        27..3000,
        "misses half of a transaction",
        |seed, bug| {
            let (verdict, _) = play(seed, 3, bug, false);
            verdict
        },
    );
}

#[test]
fn each_planted_mistake_of_shares_is_caught() {
    for (mistake, first, property) in [
        (Planted::WithdrawsReportedShare, 93, "the log has"),
        (Planted::ShareIgnoresLock, 21, "misses"),
        (Planted::LockIgnoresShare, 62, "misses"),
        (Planted::ShareRunsEarly, 40, "the log has 2 runs"),
        (Planted::RequestPassesShare, 50, "misses a write before"),
        (Planted::SharePassesShare, 1245, "misses a write before"),
        (Planted::ShareRunsAgain, 11, "the log has 2 runs"),
        (Planted::NeverFinishes, 62, "a write is missing before"),
        (Planted::FinishesUnasked, 62, "the log has 2 runs"),
        (Planted::AbsentShareMayCome, 230, "a write is missing before"),
    ] {
        assert_caught_among(Bug::Gateway(mistake), first..3000, property, |seed, bug| {
            let (verdict, _) = play(seed, 3, bug, false);
            verdict.err().filter(|why| why.contains(property)).map_or(Ok(()), Err)
        });
    }
}
