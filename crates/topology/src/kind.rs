//! The kinds of problems, by which the alerts of `deploy/prometheus/alerts.yml` select them.
//!
//! A new problem needs no kind of its own. As [`Kind::Other`], it raises the general alert of its verdict.

use crate::health::Problem;

/// Declares the kinds, each with its word in the metric `quorate_problem`.
macro_rules! kinds {
    ($($kind:ident => $word:literal,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind {
            $($kind,)*
        }

        impl Kind {
            pub const ALL: &[Kind] = &[$(Kind::$kind,)*];

            pub fn word(self) -> &'static str {
                match self {
                    $(Kind::$kind => $word,)*
                }
            }
        }
    };
}

kinds! {
    Unresponsive => "unresponsive",
    TakesNoWrites => "takes_no_writes",
    MemoryFull => "takes_no_writes",
    WritesHeld => "writes_held",
    ReadOnly => "read_only",
    ClusterDown => "cluster_down",
    SlotsFailed => "slots_failed",
    KeepsData => "keeps_data",
    GatewayCutOff => "gateway_cut_off",
    RefusesClients => "refuses_clients",
    NoLink => "no_link",
    FarBehind => "far_behind",
    NoReplica => "no_replica",
    CannotTakeOver => "cannot_take_over",
    PeerUnreachable => "peer_unreachable",
    OnlyCopy => "only_copy",
    Placement => "placement",
    MemoryNearlyFull => "memory_nearly_full",
    Overcommitted => "other",
    SnapshotFailed => "snapshot_failed",
    AppendOnlyFile => "append_only_file",
    SentinelFindsDown => "sentinel_finds_down",
    SentinelWithoutQuorum => "sentinel_without_quorum",
    SentinelKnowsNoReplica => "sentinel_knows_no_replica",
    Proxy => "proxy",
    Other => "other",
}

impl Kind {
    pub(crate) fn says(self, text: impl Into<String>) -> Finding {
        Finding { kind: self, text: text.into() }
    }
}

/// One thing that is wrong. A plain text is of the kind [`Kind::Other`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    /// The first sentence is the finding, and the rest is the advice.
    pub text: String,
    pub kind: Kind,
}

impl<T: Into<String>> From<T> for Finding {
    fn from(text: T) -> Finding {
        Kind::Other.says(text)
    }
}

impl Problem {
    /// The values of the label `kind` of the metric `quorate_problem`. There is at least one.
    pub fn kind_words(&self) -> Vec<&'static str> {
        // An effect with an alert of its own stands for its cause.
        let is_shown = |kind: &&Kind| **kind != Kind::Other || self.kinds.len() == 1;
        self.kinds.iter().filter(is_shown).map(|kind| kind.word()).collect()
    }
}
