//! The random choice of elements for SPOP, SRANDMEMBER, HRANDFIELD and ZRANDMEMBER.

use foldhash::{HashSet, HashSetExt as _};
use quorate_resp::ReplyWriter;
use quorate_stdx::Rng;
use quorate_values::listpack::Item;

use crate::{Args, CommandError, Outcome};

/// The count of SRANDMEMBER, HRANDFIELD and ZRANDMEMBER.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Count {
    /// This number of different elements, or all if there are fewer.
    Distinct(usize),
    /// Exactly this number of elements, which may repeat.
    Repeating(usize),
}

impl Count {
    /// Parses the count at `index`. A negative one allows repetitions.
    pub(crate) fn parse(args: Args<'_>, index: usize) -> Outcome<Count> {
        let count = args.negatable(index)?;
        let amount = count.unsigned_abs() as usize;
        Ok(if count < 0 { Count::Repeating(amount) } else { Count::Distinct(amount) })
    }

    /// The number of elements to choose from a collection of `len`.
    pub(crate) fn among(self, len: usize) -> usize {
        match self {
            Count::Distinct(amount) => amount.min(len),
            Count::Repeating(amount) => amount,
        }
    }

    /// Parses `[count [word]]` after the key. Returns the count, and whether `word` asks for values or scores too.
    pub(crate) fn parse_with(args: Args<'_>, word: &str) -> Outcome<Option<(Count, bool)>> {
        if args.len() == 2 {
            return Ok(None);
        }
        let count @ (Count::Distinct(amount) | Count::Repeating(amount)) = Count::parse(args, 2)?;
        match args.len() {
            3 => Ok(Some((count, false))),
            // The reply has two items for each element, and their number must fit an integer.
            4 if args.is(3, word) && amount > i64::MAX as usize / 2 => Err(CommandError::OutOfRange),
            4 if args.is(3, word) => Ok(Some((count, true))),
            _ => Err(CommandError::Syntax),
        }
    }
}

/// Calls `answer` for each of `amount` random elements. Fails if the reply exceeds `longest` bytes, the maximum length
/// of a value. A client that asks for more has made a mistake, or tries to exhaust the memory.
pub(crate) fn repeat(
    reply: &mut ReplyWriter<'_>,
    longest: usize,
    amount: usize,
    mut answer: impl FnMut(&mut ReplyWriter<'_>),
) -> Outcome {
    if amount.saturating_mul(SHORTEST) > longest {
        return Err(CommandError::OutOfRange);
    }
    let start = reply.len();
    for _ in 0..amount {
        answer(reply);
        if reply.is_cut() {
            break;
        }
        if reply.len() - start > longest {
            return Err(CommandError::OutOfRange);
        }
    }
    Ok(())
}

/// Minimum size of an element in a reply, in bytes: `$0` and two line ends.
const SHORTEST: usize = 6;

/// Chooses `amount` different indices below `len`, in ascending order. Each choice has the same probability (Floyd's
/// algorithm). `amount` must not exceed `len`.
pub(crate) fn distinct(len: usize, amount: usize, rng: &mut Rng) -> Vec<usize> {
    assert!(amount <= len, "{amount} of {len} elements");
    let mut chosen = HashSet::with_capacity(amount);
    for last in len - amount..len {
        let index = rng.below(last as u64 + 1) as usize;
        if !chosen.insert(index) {
            chosen.insert(last);
        }
    }
    let mut indices: Vec<usize> = chosen.into_iter().collect();
    indices.sort_unstable();
    indices
}

/// The items at `indices`, which must be in ascending order.
pub(crate) fn pick<T>(mut items: impl Iterator<Item = T>, indices: &[usize]) -> impl Iterator<Item = T> {
    let mut next = 0;
    indices.iter().map_while(move |&index| items.nth(index - std::mem::replace(&mut next, index + 1)))
}

/// Calls `draw` until it has given `amount` elements with different names. The collection must have many more.
pub(crate) fn draw_distinct<'a, T>(
    amount: usize,
    draw: impl FnMut() -> Option<T>,
    name: impl Fn(&T) -> Item<'a>,
) -> Vec<T> {
    let mut seen = HashSet::with_capacity(amount);
    let mut drawn = Vec::with_capacity(amount);
    drawn.extend(std::iter::from_fn(draw).filter(|element| seen.insert(name(element))).take(amount));
    drawn
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_choice_comes_up_and_none_has_an_element_twice() {
        let mut rng = Rng::new(7);
        let mut seen = HashSet::new();
        for _ in 0..500 {
            let indices = distinct(5, 3, &mut rng);
            assert!(indices.windows(2).all(|pair| pair[0] < pair[1]) && indices.len() == 3 && indices[2] < 5);
            seen.insert(indices);
        }
        assert_eq!(seen.len(), 10);
        assert_eq!(distinct(3, 3, &mut rng), [0, 1, 2]);
        assert_eq!(distinct(3, 0, &mut rng), [0_usize; 0]);
        assert_eq!(pick(["a", "b", "c"].into_iter(), &[0, 2]).collect::<Vec<_>>(), ["a", "c"]);
    }

    #[test]
    fn few_elements_of_a_large_collection_are_different_and_any_can_come_up() {
        let mut bench = crate::testing::Bench::new();
        for index in 0..600 {
            for command in [format!("SADD s m{index}"), format!("HSET h m{index} 1"), format!("ZADD z 0.5 m{index}")] {
                bench.run(&command);
            }
        }
        let cases = [("SRANDMEMBER s 30", 600), ("HRANDFIELD h 30", 600), ("ZRANDMEMBER z 30", 600), ("SPOP s 30", 20)];
        for (command, times) in cases {
            let mut seen = HashSet::new();
            for _ in 0..times {
                let reply = bench.run(command);
                let words = reply.split(|letter: char| !letter.is_alphanumeric()).filter(|word| word.starts_with('m'));
                let names: HashSet<String> = words.map(str::to_owned).collect();
                assert_eq!(names.len(), 30, "{command}");
                seen.extend(names);
            }
            assert_eq!(seen.len(), 600, "{command}");
        }
    }
}
