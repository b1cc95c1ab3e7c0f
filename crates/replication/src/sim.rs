//! Simulates a whole deployment in one thread: machines, an unreliable network, crashes and checks.
//!
//! - `world.rs`: the queue of events, and the drivers of all nodes.
//! - `node.rs`: a model of one server's data. The dataset is a set of write numbers. The log is a list of entries, and
//!   a hash identifies each of its prefixes.
//! - `net.rs`: connections that keep messages in order, with delays, cuts and partitions.
//! - `checks.rs`: one function for each property that must hold.
//! - `swarm.rs`: draws a deployment and its faults from a seed, ends the faults, and then requires convergence.
//!
//! Requests and replies cross the network as the bytes of `wire.rs`. `trace.rs` formats the trace of a run.

pub(crate) mod checks;
pub(crate) mod net;
pub(crate) mod node;
pub(crate) mod swarm;
pub(crate) mod world;

#[cfg(test)]
mod tests {
    use super::swarm::{run, run_traced};
    use crate::config::Planted;

    /// A planted bug must show within this many seeds.
    const TRIES: u64 = 3000;

    #[test]
    fn nothing_breaks_under_faults_and_all_converge_when_they_end() {
        quorate_stdx::print_trace(|seed| run_traced(seed, None).1);
        for seed in quorate_stdx::seeds(3000) {
            if let Err(violation) = run(seed, None) {
                panic!("seed {seed}: {violation}\nreplay: SIM_SEED={seed} SIM_SEEDS=1, trace: SIM_TRACE={seed}");
            }
        }
    }

    #[test]
    fn the_same_seed_gives_the_same_trace() {
        for seed in [1, 2, 3, 500, 1_000_000] {
            let (first, second) = (run_traced(seed, None).1, run_traced(seed, None).1);
            assert!(first.lines().count() > 100, "seed {seed} does too little to be a test");
            assert!(first == second, "seed {seed} gives two traces");
        }
    }

    /// Checks that the seeds reach all these cases. Cases that they miss are not tested.
    #[test]
    fn the_seeds_reach_every_corner_that_has_a_name() {
        let traces: String = (0..1100).map(|seed| run_traced(seed, None).1).collect();
        let corners = [
            "Diverged",
            "ForeignHistory",
            "Trimmed",
            "Ahead",
            "Continues",
            "Refuse",
            "KeepAlive",
            "HistoryChanged",
            "DataReplaced",
            "RoleChanged",
            "Silent",
            "Stuck",
            "SnapshotFailed",
            "TimedOut",
            "Met",
            "BacklogReleased",
            "GoodReplicas",
            "OfferRefused",
            "Unapplied",
            "Empty",
            "StartedEmpty",
            "Shrunk",
            "AbortLoad",
            "Failover(Synced",
            "Failover(Forced",
            "Failover(Aborted",
            "Failover(Unanswered",
            "Failover(Done",
            "Failover(Received",
            "rejected psync",
            "Continued { renamed: Some",
            "Continued { renamed: None",
            "phase: Loading",
            "phase: Receiving",
            "phase: Handshake",
            "phase: Awaiting",
            "phase: Connecting",
        ];
        let missed: Vec<_> = corners.iter().filter(|corner| !traces.contains(**corner)).collect();
        assert!(missed.is_empty(), "never seen: {missed:?}");
    }

    /// Shows that a check works: with this bug, a seed must fail, and the message must contain `property`.
    fn is_caught(bug: Planted, property: &str) {
        let caught = (0..TRIES).find_map(|seed| run(seed, Some(bug)).err().map(|violation| (seed, violation)));
        let Some((seed, violation)) = caught else { panic!("{bug:?} was not caught by {TRIES} seeds") };
        assert!(violation.contains(property), "{bug:?}, seed {seed}, was caught as something else: {violation}");
    }

    #[test]
    fn a_promotion_that_keeps_the_old_id_is_caught() {
        is_caught(Planted::KeepsIdOnPromotion, "prefix");
    }

    #[test]
    fn a_forgotten_limit_of_the_previous_history_is_caught() {
        is_caught(Planted::ForgetsTheLimit, "prefix");
    }

    #[test]
    fn an_acknowledgement_that_was_never_given_is_caught() {
        is_caught(Planted::CountsUnacknowledged, "WAIT");
    }

    #[test]
    fn a_claim_to_another_primarys_history_is_caught() {
        is_caught(Planted::ClaimsForeignHistory, "claims the history");
    }

    #[test]
    fn a_takeover_by_a_replica_with_other_data_is_caught() {
        is_caught(Planted::TakesOverForAnybody, "never had");
    }

    #[test]
    fn half_a_transaction_that_is_built_upon_is_caught() {
        is_caught(Planted::GoesOnAfterHalf, "prefix");
    }

    #[test]
    fn a_question_in_a_stream_that_must_stand_still_is_caught() {
        is_caught(Planted::IgnoresHold, "while writes are held");
    }

    #[test]
    fn emptiness_that_is_loaded_is_caught() {
        is_caught(Planted::LoadsEmptiness, "empty");
    }
}
