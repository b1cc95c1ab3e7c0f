//! BGSAVE over all shards: a transaction that locks every slot until each primary has begun its snapshot.
//!
//! No key changes anywhere meanwhile, and no vote is open. So the files show one instant, without half a transaction.

use super::query::{Answer, SaveStep};
use crate::persist::Persistence;

/// A primary's step.
pub(super) fn take(persistence: &Persistence, step: SaveStep) -> Answer {
    let next = match step {
        SaveStep::Lock if persistence.is_walking() || persistence.is_saving() => {
            return Answer::Refused { error: b"ERR Background save already in progress".to_vec() };
        }
        SaveStep::Lock => Some(SaveStep::Begin),
        SaveStep::Begin => {
            persistence.schedule();
            Some(SaveStep::Check)
        }
        SaveStep::Check => persistence.is_scheduled().then_some(SaveStep::Check),
    };
    Answer::Save { next }
}
