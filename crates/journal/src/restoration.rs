//! Decides the steps of a restore. All its state is at the target, so the same command resumes it.
//!
//! A running backup adds instants and flushes, so a second choice of the end could differ. The first one is kept in the name of a
//! registration, which the target logs and replicates like its positions.

use quorate_stdx::UnixMs;

use crate::Position;
use crate::mistake::Mistake;

/// The kind of that registration.
pub const KIND: &str = "restore";
/// The batch of slots that only wait to be opened. Others may be open already, and have keys.
pub const DONE_BATCH: u64 = u64::MAX;

/// The options that choose the instant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wish {
    pub at: Option<UnixMs>,
    pub is_before_flush: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Start {
    /// The target is a standby, or has a part of another backup.
    Refuse,
    /// An earlier run has played all batches of this journal.
    Open { journal: u64 },
    /// `chosen_end` is that of an earlier run with the same wish.
    Play { chosen_end: Option<Position> },
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Closes the open slots at this position, unless they have keys.
    Close(Position),
    /// Slots of a restore to another instant begin again. The first batch empties them.
    Rewind {
        from: Position,
        to: Position,
    },
    /// Plays this batch into the slots that stand right before it.
    Play(u64),
    Finish,
}

impl Wish {
    fn prefix(self) -> String {
        let rule = if self.is_before_flush { "before-flush" } else { "at" };
        format!("{KIND}/{rule}/{}/", self.at.map_or("newest".to_owned(), |at| at.0.to_string()))
    }

    /// The name that all shards must have before the first step.
    pub fn name(self, end: Position) -> String {
        format!("{}{end}", self.prefix())
    }

    /// `journals` are those of the backup. `positions` and `names` are those at the target.
    pub fn start(self, journals: &[u64], positions: &[Position], names: &[String]) -> Start {
        if !positions.iter().all(|position| journals.contains(&position.journal)) {
            return Start::Refuse;
        }
        if let Some(done) = positions.iter().find(|position| position.batch == DONE_BATCH)
            && !Mistake::UnmarkedEnd.is_planted()
        {
            return Start::Open { journal: done.journal };
        }
        if positions.is_empty() || Mistake::SecondChoice.is_planted() {
            return Start::Play { chosen_end: None };
        }
        let prefix = self.prefix();
        Start::Play {
            chosen_end: names.iter().find_map(|name| Position::parse(name.strip_prefix(&prefix)?.as_bytes())),
        }
    }
}

/// `positions` are those of all slots, with `None` for open ones.
pub fn next_step(end: Position, positions: &[Option<Position>]) -> Step {
    let start = Position { batch: 0, ..end };
    if positions.contains(&None) {
        return Step::Close(start);
    }
    let is_usable =
        |at: &Position| at.journal == end.journal && (at.batch <= end.batch || Mistake::KeptFuture.is_planted());
    if let Some(&from) = positions.iter().flatten().find(|at| !is_usable(at)) {
        return Step::Rewind { from, to: start };
    }
    match positions.iter().flatten().min() {
        Some(lowest) if lowest.batch < end.batch => Step::Play(lowest.batch + 1),
        _ => Step::Finish,
    }
}
