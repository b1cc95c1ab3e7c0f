//! Simulates a whole deployment in one thread: machines, an unreliable network, crashes and checks.
//!
//! - `world.rs`: the queue of events, and the drivers of all nodes.
//! - `node.rs`: a model of one server's data. The dataset is a set of write numbers. The log is a list of entries, and
//!   a hash identifies each of its prefixes.
//! - `net.rs`: the messages, and the state of a connection.
//! - `checks.rs`: one function for each property that must hold.
//! - `swarm.rs`: draws a deployment and its faults from a seed, ends the faults, and then requires convergence.
//!
//! Requests and replies cross the network as the bytes of `wire.rs`.

pub(crate) mod checks;
pub(crate) mod net;
pub(crate) mod node;
pub(crate) mod swarm;
pub(crate) mod world;

#[cfg(test)]
mod tests {
    use super::swarm::play;
    use crate::config::Planted;

    /// A planted bug must show within this many seeds.
    const TRIES: u64 = 3000;

    #[test]
    fn nothing_breaks_under_faults_and_all_converge_when_they_end() {
        quorate_sim::assert_all_pass(quorate_stdx::seeds(3000), |seed, is_traced| play(seed, None, is_traced));
    }

    #[test]
    fn the_same_seed_gives_the_same_trace() {
        quorate_sim::assert_replays([1, 2, 3, 500, 1_000_000], 100, |seed| play(seed, None, true).1);
    }

    /// Checks that the seeds reach all these cases. Cases that they miss are not tested.
    #[test]
    fn the_seeds_reach_every_corner_that_has_a_name() {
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
        quorate_sim::assert_reached(0..1100, &corners, |seed| play(seed, None, true).1);
    }

    /// Shows that a check works: with this bug, a seed must fail, and the message must contain `property`.
    fn is_caught(bug: Planted, property: &str) {
        quorate_sim::assert_caught(bug, TRIES, property, |seed, bug| play(seed, bug, false).0);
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
