//! The kinds of problems, by which the alerts of `deploy/prometheus/alerts.yml` select them.
//!
//! A kind is told by the problem's words, as in docs/alerts.md: servers report many problems as texts, and a cause lists all its
//! effects. A new problem needs no entry here. Without one it is of the kind `other`, and raises the general alert of its verdict.

use crate::disk;
use crate::facts::{CERTIFICATE_EXPIRED, MAXCLIENTS, NEARLY_FULL, ONLY_COPY};
use crate::health::{CLUSTER_DOWN, FAR_BEHIND_TEXT, NO_REPLICA, Problem, WRITES_HELD};
use crate::own_view::{KEEPS_DATA, UNRESPONSIVE};
use crate::refusal::Limit;

const OTHER: &str = "other";

/// Each kind, with the words that show it.
const KINDS: &[(&str, &[&str])] = &[
    ("unresponsive", &[UNRESPONSIVE]),
    (
        "takes_no_writes",
        &[" no writes: its primary ", " no writes: their owner ", Limit::Memory.problem(), Limit::Replicas.problem()],
    ),
    ("writes_held", &[WRITES_HELD]),
    ("read_only", &["the deployment is read-only"]),
    ("cluster_down", &[CLUSTER_DOWN, "slots have no owner"]),
    ("slots_failed", &["their owner does not answer"]),
    ("keeps_data", &[KEEPS_DATA, "keys that its primary would replace"]),
    ("gateway_cut_off", &["its client port does not reach", "its client port is cut off"]),
    ("refuses_clients", &[MAXCLIENTS, CERTIFICATE_EXPIRED]),
    ("no_link", &["no link to its primary", "copies the dataset of", "it can't follow its primary"]),
    ("far_behind", &[FAR_BEHIND_TEXT]),
    ("no_replica", &[NO_REPLICA]),
    ("cannot_take_over", &["could not take over: ", "none of its replicas could take over"]),
    ("peer_unreachable", &["does not reach the bus port", "does not reach the data port"]),
    ("only_copy", &[ONLY_COPY]),
    ("memory_nearly_full", &[NEARLY_FULL]),
    ("snapshot_failed", &["its last snapshot failed", "the last rewrite of its append-only file failed"]),
    ("append_only_file", &[disk::FULL_FINDING, disk::CANNOT_APPEND]),
    ("sentinel_finds_down", &[" down, and a quorum of Sentinels agrees", " down, but no quorum agrees"]),
    ("sentinel_without_quorum", &["could not fail "]),
    ("sentinel_knows_no_replica", &["knows no replica of "]),
    ("proxy", &["the proxy "]),
];

impl Problem {
    /// The values of the label `kind` of the metric `quorate_problem`. There is at least one.
    pub fn kinds(&self) -> Vec<&'static str> {
        let mut kinds = Vec::new();
        for (kind, phrases) in KINDS {
            if phrases.iter().any(|phrase| self.text.contains(phrase)) {
                kinds.push(*kind);
            }
        }
        if kinds.is_empty() {
            kinds.push(OTHER);
        }
        kinds
    }

    /// All that [`Problem::kinds`] may return.
    pub fn all_kinds() -> impl Iterator<Item = &'static str> {
        KINDS.iter().map(|(kind, _)| *kind).chain([OTHER])
    }
}
