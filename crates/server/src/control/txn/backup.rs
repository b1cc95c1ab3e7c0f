//! BGSAVE over all shards: a transaction that locks every slot until each primary has begun its snapshot.
//!
//! No key changes anywhere meanwhile, and no vote is open. So the files show one instant, without half a transaction.

use quorate_txn::codec::Wire as _;
use quorate_txn::{Piece, Ran, Slot};

use super::query::{Answer, Query, SaveStep};
use crate::persist::Persistence;

/// The coordinator's next step, after these answers; `None` begins an attempt.
pub(super) fn next(answers: Option<Vec<Piece>>) -> Ran {
    let piece = |slot, step| Piece { slot, bytes: Query::Save { step }.encode() };
    let Some(answers) = answers else {
        return Ran::Needs((0..Slot::COUNT).map(|slot| piece(Slot(slot), SaveStep::Lock)).collect());
    };
    let next = |answer: Piece| match Answer::decode(&answer.bytes)? {
        Answer::Save { next } => Some(piece(answer.slot, next)),
        _ => None,
    };
    let queries = Vec::from_iter(answers.into_iter().filter_map(next));
    if queries.is_empty() { Ran::Complete(Vec::new()) } else { Ran::Needs(queries) }
}

/// A primary's step. Returns its next one; `None` once its snapshot has begun.
pub(super) fn take(persistence: &Persistence, step: SaveStep) -> Result<Option<Answer>, Vec<u8>> {
    let next = match step {
        SaveStep::Lock if persistence.is_walking() || persistence.is_saving() => {
            return Err(b"ERR Background save already in progress".to_vec());
        }
        SaveStep::Lock => Some(SaveStep::Begin),
        SaveStep::Begin => {
            persistence.schedule();
            Some(SaveStep::Check)
        }
        SaveStep::Check => persistence.is_scheduled().then_some(SaveStep::Check),
    };
    Ok(next.map(|next| Answer::Save { next }))
}
