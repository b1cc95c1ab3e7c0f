//! Which process a replica takes for its primary. Another one may get that address at any time.

use quorate_stdx::ReplId;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Acceptance {
    /// No handshake has shown yet that the primary has our dataset, or may replace it.
    #[default]
    Nobody,
    /// The replica keeps its data, and refuses those of its primary.
    Refused,
    /// The same, although the primary has writes. Only an operator may promote this replica.
    RefusedWrites,
    /// The primary leads another sync set than ours, as after a recovery without us. The replica keeps its data.
    OtherShard {
        /// The primary has each write of this replica.
        is_covered: bool,
    },
    /// The process with this `run_id`.
    Process(ReplId),
    /// A process that doesn't tell replicas its `run_id`.
    Unnamed,
}

impl Acceptance {
    pub fn is_refusal(self) -> bool {
        matches!(self, Acceptance::Refused | Acceptance::RefusedWrites | Acceptance::OtherShard { .. })
    }

    pub(crate) fn of(run: Option<ReplId>) -> Acceptance {
        run.map_or(Acceptance::Unnamed, Acceptance::Process)
    }

    pub fn includes(self, run_id: &[u8]) -> bool {
        match self {
            Acceptance::Nobody | Acceptance::Refused | Acceptance::RefusedWrites | Acceptance::OtherShard { .. } => {
                false
            }
            Acceptance::Process(accepted) => accepted.as_bytes() == run_id,
            Acceptance::Unnamed => true,
        }
    }
}
