//! SINTER, SUNION, SDIFF and related commands: intersection, union and difference of sets.
//!
//! The commands that store a result are propagated as the client sent them, because replicas hold the same sets.

use foldhash::{HashSet, HashSetExt as _};
use quorate_values::listpack::Item;
use quorate_values::{Intset, Limits, Set, SetView, Value};

use super::SET;
use crate::Arity::AtLeast;
use crate::args::{NO_KEYS, parse_limit};
use crate::exec::as_set;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec};

const READING: Spec = SET
    .on_keys(Flags::READONLY, &[(Keys::all_from(1), Access::READ)])
    .with_tips(&["nondeterministic_output_order"])
    .complexity("O(N) for N members in all sets");

const STORING: Spec = SET
    .on_keys(Flags::GROWING, &[(Keys::At(1), Access::OVERWRITE), (Keys::all_from(2), Access::READ)])
    .complexity("O(N) for N members in all sets");

/// SDIFF key [key ...]
pub(crate) static SDIFF: Spec = Spec::of(READING, "sdiff", AtLeast(2), |cx, args| answer(cx, args, difference))
    .summary("Returns the members of the first set that are in none of the others.")
    .arguments("key=key#0*");

/// SDIFFSTORE destination key [key ...]
pub(crate) static SDIFFSTORE: Spec =
    Spec::of(STORING, "sdiffstore", AtLeast(3), |cx, args| store(cx, args, difference, "sdiffstore"))
        .summary("Stores the members of the first set that are in none of the others.")
        .arguments("destination=key#0 key=key#1*");

/// SINTER key [key ...]
pub(crate) static SINTER: Spec = Spec::of(READING, "sinter", AtLeast(2), |cx, args| answer(cx, args, intersection))
    .complexity("O(N*M) for M sets, the smallest of N members")
    .summary("Returns the members that all sets have.")
    .arguments("key=key#0*");

/// SINTERCARD numkeys key [key ...] [LIMIT limit]
pub(crate) static SINTERCARD: Spec = Spec::of(SET, "sintercard", AtLeast(3), sintercard)
    .on_keys(Flags::READONLY, &[(Keys::Counted { count_at: 1 }, Access::READ)])
    .since("7.0.0")
    .complexity("O(N*M) for M sets, the smallest of N members")
    .summary("Counts the members that all sets have.")
    .arguments("numkeys=integer key=key#0* limit=integer`LIMIT`?");

/// SINTERSTORE destination key [key ...]
pub(crate) static SINTERSTORE: Spec =
    Spec::of(STORING, "sinterstore", AtLeast(3), |cx, args| store(cx, args, intersection, "sinterstore"))
        .complexity("O(N*M) for M sets, the smallest of N members")
        .summary("Stores the members that all sets have.")
        .arguments("destination=key#0 key=key#1*");

/// SUNION key [key ...]
pub(crate) static SUNION: Spec = Spec::of(READING, "sunion", AtLeast(2), |cx, args| answer(cx, args, union))
    .summary("Returns the members that at least one set has.")
    .arguments("key=key#0*");

/// SUNIONSTORE destination key [key ...]
pub(crate) static SUNIONSTORE: Spec =
    Spec::of(STORING, "sunionstore", AtLeast(3), |cx, args| store(cx, args, union, "sunionstore"))
        .summary("Stores the members that at least one set has.")
        .arguments("destination=key#0 key=key#1*");

/// The sets at some keys in order; `None` for a missing key.
type Sources<'s> = Vec<Option<&'s Set>>;
/// Calls its second argument once for each member of the result, until that returns [`Flow::Enough`].
type Operation = for<'s> fn(&Sources<'s>, &mut dyn FnMut(Item<'s>) -> Flow);

/// Whether to go on with the next member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flow {
    More,
    Enough,
}

/// The sets at `keys`. Fails if any of the keys has another type.
fn sources<'s>(cx: &'s mut Exec<'_, '_>, keys: &[&[u8]]) -> Outcome<Sources<'s>> {
    for key in keys {
        cx.keys.read(cx.db, key);
    }
    keys.iter().map(|key| as_set(cx.keys.peek(cx.db, key))).collect()
}

fn intersection<'s>(sources: &Sources<'s>, each: &mut dyn FnMut(Item<'s>) -> Flow) {
    let Some(mut sets) = sources.iter().copied().collect::<Option<Vec<&Set>>>() else { return };
    sets.sort_by_key(|set| set.len());
    let Some((smallest, others)) = sets.split_first() else { return };
    sift(smallest, others, true, each);
}

fn difference<'s>(sources: &Sources<'s>, each: &mut dyn FnMut(Item<'s>) -> Flow) {
    let Some((Some(first), others)) = sources.split_first() else { return };
    sift(first, &Vec::from_iter(others.iter().flatten().copied()), false, each);
}

/// Passes on those members of `first` that all `others` have, or those that none has.
fn sift<'s>(first: &'s Set, others: &[&Set], keeps_members: bool, each: &mut dyn FnMut(Item<'s>) -> Flow) {
    if let (SetView::Intset(first), Some(others)) = (first.view(), intsets(others.iter().copied())) {
        let mut numbers = first.to_vec();
        for other in &others {
            other.sift(&mut numbers, keeps_members);
        }
        return pass_on(numbers.into_iter().map(Item::Int), each);
    }
    pass_on(first.iter().filter(|&member| others.iter().all(|set| set.has(member) == keeps_members)), each);
}

fn union<'s>(sources: &Sources<'s>, each: &mut dyn FnMut(Item<'s>) -> Flow) {
    let sets = || sources.iter().flatten().copied();
    // A request may name the same set thousands of times, and only the table takes no memory for that.
    if let Some(intsets) = intsets(sets()).filter(|intsets| intsets.len() <= 16) {
        let mut numbers = Vec::new();
        for intset in &intsets {
            numbers.append(&mut intset.to_vec());
        }
        // The stable sort merges ascending runs.
        numbers.sort();
        numbers.dedup();
        return pass_on(numbers.into_iter().map(Item::Int), each);
    }
    let mut seen = HashSet::with_capacity(sets().map(Set::len).max().unwrap_or(0) * 3 / 2);
    pass_on(sets().flat_map(Set::iter).filter(|member| seen.insert(member.canonical())), each);
}

/// The sets as intsets, if all of them are. These are sorted, so they can be merged.
fn intsets<'s>(sets: impl Iterator<Item = &'s Set>) -> Option<Vec<&'s Intset>> {
    sets.map(|set| if let SetView::Intset(numbers) = set.view() { Some(numbers) } else { None }).collect()
}

fn pass_on<'s>(mut members: impl Iterator<Item = Item<'s>>, each: &mut dyn FnMut(Item<'s>) -> Flow) {
    members.any(|member| each(member) == Flow::Enough);
}

fn answer(cx: &mut Exec<'_, '_>, args: Args<'_>, operation: Operation) -> Outcome {
    let place = cx.reply.deferred();
    let mut found = Vec::with_capacity(1024);
    let mut count = 0;
    operation(&sources(cx, args.from(1))?, &mut |member| {
        quorate_resp::push_bulk(&mut found, member.text(&mut itoa::Buffer::new()));
        count += 1;
        Flow::More
    });
    cx.reply.raw(&found);
    cx.reply.close_set(place, count);
    Ok(())
}

fn collect(sources: &Sources<'_>, operation: Operation, limits: &Limits) -> Option<Set> {
    let mut members = Vec::with_capacity(64);
    operation(sources, &mut |member| {
        members.push(member);
        Flow::More
    });
    (!members.is_empty()).then(|| Set::from_distinct(&members, limits))
}

fn store(cx: &mut Exec<'_, '_>, args: Args<'_>, operation: Operation, event: &'static str) -> Outcome {
    let key = args.at(1);
    let limits = cx.settings.limits;
    let set = collect(&sources(cx, args.from(2))?, operation, &limits);
    let len = set.as_ref().map_or(0, Set::len);
    match set {
        Some(set) => cx.store(key, Value::Set(Box::new(set)), len, Class::SET, event),
        None => _ = cx.delete(key, cx.keys.scope().lazy.server_del),
    }
    cx.reply.count(len);
    Ok(())
}

fn sintercard(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let number = args.positive(1).ok_or(NO_KEYS)?;
    if number > args.len() - 2 {
        return Err(CommandError::text("ERR Number of keys can't be greater than number of args"));
    }
    let limit = parse_limit(args, 2 + number)?;
    let mut count = 0;
    intersection(&sources(cx, &args.words()[2..2 + number])?, &mut |_| {
        count += 1;
        if count == limit { Flow::Enough } else { Flow::More }
    });
    cx.reply.count(count);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::testing::{Bench, WRONG_TYPE};

    #[test]
    fn sets_are_combined() {
        let mut bench = Bench::new();
        bench.script(
            "SADD a 1 2 3 x => 4
             SADD b 2 3 4 => 3
             SADD c 3 x => 2
             SINTER a b => ~[2 3]
             SINTER a b c => [3]
             SINTER a none => []
             SINTER a => ~[1 2 3 x]
             SUNION a b none => ~[1 2 3 4 x]
             SUNION none => []
             SDIFF a b => ~[1 x]
             SDIFF a b c none => [1]
             SDIFF none a => []
             SDIFF a a => []
             SINTERCARD 2 a b => 2
             SINTERCARD 2 a b LIMIT 1 => 1
             SINTERCARD 2 a b LIMIT 0 => 2
             SINTERCARD 0 a => ERR numkeys should be greater than 0
             SINTERCARD x a => ERR numkeys should be greater than 0
             SINTERCARD 2 a => ERR Number of keys can't be greater than number of args
             SINTERCARD 1 a LIMIT -1 => ERR LIMIT can't be negative
             SINTERCARD 1 a LIMIT => ERR syntax error
             SINTERCARD 1 a FOO 1 => ERR syntax error
             SET text v => OK",
        );
        for line in ["SINTER none text", "SUNION a text", "SDIFF none text", "SINTERSTORE d none text"] {
            bench.check(line, WRONG_TYPE).propagates("");
        }
    }

    #[test]
    fn a_combination_is_stored_in_place_of_whatever_was_there() {
        let mut bench = Bench::new();
        bench.check("SADD a 1 2 3", "3").check("SADD b 2 3 y", "3").check("SET d v EX 10", "OK");
        bench.check("SINTERSTORE d a b", "2").propagates("SINTERSTORE d a b").notifies("sinterstore d");
        bench.check("SMEMBERS d", "[2 3]").check("TTL d", "-1").check("OBJECT ENCODING d", "intset");
        bench.check("SUNIONSTORE a a b", "4").check("SMEMBERS a", "~[1 2 3 y]");
        bench.check("SDIFFSTORE d a b", "1").notifies("sdiffstore d").check("SMEMBERS d", "[1]");
        bench.check("SDIFFSTORE d b b", "0").propagates("SDIFFSTORE d b b").notifies("del d").check("EXISTS d", "0");
        bench.check("SUNIONSTORE d none", "0").propagates("");
    }

    #[test]
    fn merged_intsets_give_the_results_of_ordinary_sets() {
        let mut rng = quorate_stdx::Rng::new(1);
        for round in 0..600 {
            let models = [(); 3].map(|()| {
                let len = 1 + rng.below([5, 300][rng.clone().below(2) as usize]);
                let scale = 1 << (round % 3 * 20);
                BTreeSet::from_iter((0..len).map(|_| (rng.below(200) as i64 - 100) * scale))
            });
            let sets = models.each_ref().map(|model| {
                Set::from_distinct(&Vec::from_iter(model.iter().copied().map(Item::Int)), &Limits::default())
            });
            let [a, b, c] = &models;
            let operations: [(Operation, _); 3] =
                [(union, &(a | b) | c), (intersection, &(a & b) & c), (difference, &(a - b) - c)];
            for (operation, expected) in operations {
                let mut found = Vec::new();
                operation(&sets.iter().map(Some).collect(), &mut |member| {
                    found.extend(member.as_int());
                    Flow::More
                });
                assert_eq!(found, Vec::from_iter(expected), "round {round}");
            }
        }
    }
}
