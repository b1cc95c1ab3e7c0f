//! Holds a voter's answers back until the votes that they show are durable. One file has the votes of all shards, but an answer
//! waits only for those of its own. So an election in one shard doesn't delay the leases of the others.

use std::collections::BTreeMap;

use quorate_stdx::ReplId;

/// More answers are dropped, as on a bad network.
const HELD_MAX: usize = 1024;

/// The driver numbers the states that it writes.
#[derive(Debug)]
pub struct HeldAnswers<T> {
    /// For each shard with votes that are not durable, the first state that has all of them.
    first_state_by_shard: BTreeMap<ReplId, u64>,
    held: Vec<Held<T>>,
}

#[derive(Debug)]
struct Held<T> {
    /// The number of the state that must be durable first.
    awaited_state: u64,
    answer: T,
}

impl<T> Default for HeldAnswers<T> {
    fn default() -> Self {
        HeldAnswers { first_state_by_shard: BTreeMap::new(), held: Vec::new() }
    }
}

impl<T> HeldAnswers<T> {
    /// The state with this number has new votes of `shard`.
    pub fn on_changed(&mut self, shard: ReplId, state_number: u64) {
        self.first_state_by_shard.insert(shard, state_number);
    }

    /// Returns an answer about `shard` if it may leave now.
    pub fn pass(&mut self, shard: ReplId, answer: T) -> Option<T> {
        let Some(state_number) = self.first_state_by_shard.get(&shard) else { return Some(answer) };
        if self.held.len() < HELD_MAX {
            self.held.push(Held { awaited_state: *state_number, answer });
        }
        None
    }

    /// The state with this number is durable. Returns the answers that may leave.
    pub fn on_saved(&mut self, state_number: u64) -> Vec<T> {
        self.first_state_by_shard.retain(|_, first_state| *first_state > state_number);
        self.take_waiting_for(state_number)
    }

    /// The state with this number could not be written. Returns the answers that have waited for it, and must not leave.
    pub fn on_failed(&mut self, state_number: u64) -> Vec<T> {
        self.take_waiting_for(state_number)
    }

    /// Takes the answers that wait for the state with this number, or for an earlier one.
    fn take_waiting_for(&mut self, state_number: u64) -> Vec<T> {
        self.held.extract_if(.., |held| held.awaited_state <= state_number).map(|held| held.answer).collect()
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    #[test]
    fn an_answer_waits_for_the_votes_of_its_own_shard_and_for_no_others() {
        let [one, other] = [1, 2].map(|seed| ReplId::random(&mut Rng::new(seed)));
        let mut answers = HeldAnswers::default();
        answers.on_changed(one, 1);
        assert_eq!((answers.pass(one, 'a'), answers.pass(other, 'b')), (None, Some('b')));
        assert_eq!(answers.on_failed(1), ['a']);
        assert_eq!(answers.pass(one, 'c'), None, "the vote is still not durable");
        answers.on_changed(other, 3);
        assert_eq!(answers.pass(other, 'd'), None);
        assert_eq!(answers.on_saved(2), ['c']);
        assert_eq!(answers.pass(one, 'e'), Some('e'));
        assert_eq!(answers.on_saved(3), ['d']);
    }
}
