//! ZUNION, ZINTER, ZDIFF and related commands: union, intersection and difference of sorted sets. Sets are allowed too;
//! their members have the score 1.
//!
//! The commands that store a result are propagated as the client sent them, because replicas hold the same sets.

use foldhash::{HashMap, HashMapExt as _};
use quorate_values::listpack::Item;
use quorate_values::{Set, ValueRef, ZSet, parse_double};

use super::SORTED_SET;
use super::range::store;
use super::reply::Scores;
use crate::Arity::AtLeast;
use crate::args::parse_limit;
use crate::set::algebra::Flow;
use crate::{Access, Args, CommandError, Exec, Flags, Keys, Outcome, Spec};

const READING: Spec = SORTED_SET
    .on_keys(Flags::READONLY, &[(Keys::Counted { count_at: 1 }, Access::READ)])
    .since("6.2.0")
    .complexity("O(N)+O(M*log(M)) for N members in all sorted sets, and M members of the result");

const STORING: Spec = SORTED_SET
    .on_keys(Flags::GROWING, &[(Keys::At(1), Access::OVERWRITE), (Keys::Counted { count_at: 2 }, Access::READ)])
    .since("6.2.0")
    .complexity("O(N)+O(M*log(M)) for N members in all sorted sets, and M members of the result");

/// ZDIFF numkeys key [key ...] [WITHSCORES]
pub(crate) static ZDIFF: Spec =
    Spec::of(READING, "zdiff", AtLeast(3), |cx, args| answer(cx, args, Operation::Difference, "zdiff"))
        .summary("Returns the members of the first sorted set that are in none of the others.")
        .arguments("numkeys=integer key=key#0* withscores=token`WITHSCORES`?");

/// ZDIFFSTORE destination numkeys key [key ...]
pub(crate) static ZDIFFSTORE: Spec =
    Spec::of(STORING, "zdiffstore", AtLeast(4), |cx, args| combine(cx, args, Operation::Difference, "zdiffstore"))
        .summary("Stores the members of the first sorted set that are in none of the others.")
        .arguments("destination=key#0 numkeys=integer key=key#1*");

/// ZINTER numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM|MIN|MAX|COUNT] [WITHSCORES]
pub(crate) static ZINTER: Spec =
    Spec::of(READING, "zinter", AtLeast(3), |cx, args| answer(cx, args, Operation::Intersection, "zinter"))
        .complexity("O(N*K)+O(M*log(M)) for K sorted sets, the smallest of N members, and M members of the result")
        .summary("Returns the members that all sorted sets have.")
        .arguments(
            "numkeys=integer key=key#0* weight=integer`WEIGHTS`?* aggregate`AGGREGATE`?( sum=token`SUM` | \
             min=token`MIN` | max=token`MAX` | count=token`COUNT`@8.8.0 ) withscores=token`WITHSCORES`?",
        );

/// ZINTERCARD numkeys key [key ...] [LIMIT limit]
pub(crate) static ZINTERCARD: Spec = Spec::of(READING, "zintercard", AtLeast(3), zintercard)
    .since("7.0.0")
    .complexity("O(N*K) for K sorted sets, the smallest of N members")
    .summary("Counts the members that all sorted sets have.")
    .arguments("numkeys=integer key=key#0* limit=integer`LIMIT`?");

/// ZINTERSTORE destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM|MIN|MAX|COUNT]
pub(crate) static ZINTERSTORE: Spec =
    Spec::of(STORING, "zinterstore", AtLeast(4), |cx, args| combine(cx, args, Operation::Intersection, "zinterstore"))
        .since("2.0.0")
        .complexity("O(N*K)+O(M*log(M)) for K sorted sets, the smallest of N members, and M members of the result")
        .summary("Stores the members that all sorted sets have.")
        .arguments(
            "destination=key#0 numkeys=integer key=key#1* weight=integer`WEIGHTS`?* aggregate`AGGREGATE`?( \
             sum=token`SUM` | min=token`MIN` | max=token`MAX` | count=token`COUNT`@8.8.0 )",
        );

/// ZUNION numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM|MIN|MAX|COUNT] [WITHSCORES]
pub(crate) static ZUNION: Spec =
    Spec::of(READING, "zunion", AtLeast(3), |cx, args| answer(cx, args, Operation::Union, "zunion"))
        .summary("Returns the members that at least one sorted set has.")
        .arguments(
            "numkeys=integer key=key#0* weight=integer`WEIGHTS`?* aggregate`AGGREGATE`?( sum=token`SUM` | \
             min=token`MIN` | max=token`MAX` | count=token`COUNT`@8.8.0 ) withscores=token`WITHSCORES`?",
        );

/// ZUNIONSTORE destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM|MIN|MAX|COUNT]
pub(crate) static ZUNIONSTORE: Spec =
    Spec::of(STORING, "zunionstore", AtLeast(4), |cx, args| combine(cx, args, Operation::Union, "zunionstore"))
        .since("2.0.0")
        .summary("Stores the members that at least one sorted set has.")
        .arguments(
            "destination=key#0 numkeys=integer key=key#1* weight=integer`WEIGHTS`?* aggregate`AGGREGATE`?( \
             sum=token`SUM` | min=token`MIN` | max=token`MAX` | count=token`COUNT`@8.8.0 )",
        );

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

/// The combination of the scores that a member has in several sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights of the sets that have the member.
    Count,
}

impl Aggregate {
    const WORDS: [(&str, Aggregate); 4] =
        [("SUM", Aggregate::Sum), ("MIN", Aggregate::Min), ("MAX", Aggregate::Max), ("COUNT", Aggregate::Count)];

    fn of(self, one: f64, other: f64) -> f64 {
        match self {
            Aggregate::Sum | Aggregate::Count => number_or_zero(one + other),
            Aggregate::Min if other < one => other,
            Aggregate::Max if other > one => other,
            Aggregate::Min | Aggregate::Max => one,
        }
    }
}

/// Replaces NaN by 0. NaN is the sum of opposite infinities, or an infinity with the weight 0.
fn number_or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// The members of one source.
#[derive(Clone, Copy)]
enum Members<'s> {
    None,
    Set(&'s Set),
    Sorted(&'s ZSet),
}

#[derive(Clone, Copy)]
struct Source<'s> {
    members: Members<'s>,
    weight: f64,
    /// Whether every member counts with the score 1.
    ignores_scores: bool,
}

impl Source<'_> {
    fn len(&self) -> usize {
        match self.members {
            Members::None => 0,
            Members::Set(set) => set.len(),
            Members::Sorted(zset) => zset.len(),
        }
    }

    fn weighted(&self, score: f64) -> f64 {
        if self.ignores_scores { self.weight } else { score * self.weight }
    }

    /// The weighted score of a member, which may be NaN. `None` if there is no such member.
    fn score(&self, member: &[u8]) -> Option<f64> {
        let score = match self.members {
            Members::None => None,
            Members::Set(set) => set.contains(member).then_some(1.0),
            Members::Sorted(zset) => zset.score(member),
        };
        score.map(|score| self.weighted(score))
    }

    /// Calls `each` with the members and their weighted scores, until it returns [`Flow::Enough`].
    fn each(&self, mut each: impl FnMut(&[u8], f64) -> Flow) {
        let mut show = |member: Item<'_>, score: f64| {
            each(member.text(&mut itoa::Buffer::new()), number_or_zero(self.weighted(score))) == Flow::More
        };
        match self.members {
            Members::None => {}
            Members::Set(set) => {
                set.iter().all(|member| show(member, 1.0));
            }
            Members::Sorted(zset) => {
                zset.iter().all(|(member, score)| show(member, score));
            }
        }
    }
}

/// The keys of a request, whose number stands at `at`. Also returns the index of the argument after them.
fn keys<'a>(args: Args<'a>, at: usize, name: &str) -> Outcome<(&'a [&'a [u8]], usize)> {
    let number = args.int(at)?;
    if number < 1 {
        let text = format!("ERR at least 1 input key is needed for '{name}' command");
        return Err(CommandError::Text(text.into()));
    }
    let behind = usize::try_from(number).ok().and_then(|number| number.checked_add(at + 1));
    let behind = behind.filter(|&behind| behind <= args.len()).ok_or(CommandError::Syntax)?;
    Ok((&args.words()[at + 1..behind], behind))
}

/// The sets and sorted sets at `keys`, each with the weight 1. Fails if any of the keys has another type.
fn sources<'s>(cx: &'s mut Exec<'_, '_>, keys: &[&[u8]]) -> Outcome<Vec<Source<'s>>> {
    for key in keys {
        cx.keys.read(cx.db, key);
    }
    let members = keys.iter().map(|key| match cx.keys.peek(cx.db, key).map(|entry| entry.value()) {
        None => Ok(Members::None),
        Some(ValueRef::Set(set)) => Ok(Members::Set(set)),
        Some(ValueRef::ZSet(zset)) => Ok(Members::Sorted(zset)),
        Some(_) => Err(CommandError::WrongType),
    });
    members.map(|members| Ok(Source { members: members?, weight: 1.0, ignores_scores: false })).collect()
}

/// The options after the keys.
struct Options {
    /// One weight for each key; empty without WEIGHTS.
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
}

impl Options {
    /// Parses the options from the argument at `at` on. A difference takes neither WEIGHTS nor AGGREGATE. A command
    /// that stores its result takes no WITHSCORES.
    fn parse(args: Args<'_>, mut at: usize, keys: usize, operation: Operation, stores: bool) -> Outcome<Options> {
        let mut options = Options { weights: Vec::new(), aggregate: Aggregate::Sum, with_scores: false };
        let is_weighted = operation != Operation::Difference;
        while at < args.len() {
            let behind = args.len() - at - 1;
            if is_weighted && behind >= keys && args.is(at, "WEIGHTS") {
                let weights = args.words()[at + 1..at + 1 + keys].iter().map(|text| parse_double(text));
                let weights = weights.collect::<Option<Vec<f64>>>();
                options.weights = weights.ok_or(CommandError::text("ERR weight value is not a float"))?;
                at += 1 + keys;
            } else if is_weighted && behind >= 1 && args.is(at, "AGGREGATE") {
                options.aggregate = args.choice(at + 1, &Aggregate::WORDS).ok_or(CommandError::Syntax)?;
                at += 2;
            } else if !stores && args.is(at, "WITHSCORES") {
                options.with_scores = true;
                at += 1;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }
}

/// The members of the result with their scores, unsorted.
fn result(mut sources: Vec<Source<'_>>, operation: Operation, options: &Options) -> Vec<(Vec<u8>, f64)> {
    for (source, weight) in sources.iter_mut().zip(&options.weights) {
        source.weight = *weight;
    }
    for source in &mut sources {
        source.ignores_scores = options.aggregate == Aggregate::Count;
    }
    match operation {
        Operation::Difference => difference(&sources),
        Operation::Union => {
            // The sum of doubles depends on their order, so we add them in the order of Redis.
            sources.sort_by_key(Source::len);
            union(&sources, options.aggregate)
        }
        Operation::Intersection => {
            sources.sort_by_key(Source::len);
            let mut found = Vec::new();
            intersection(&sources, options.aggregate, |member, score| {
                found.push((member.to_vec(), score));
                Flow::More
            });
            found
        }
    }
}

fn union(sources: &[Source<'_>], aggregate: Aggregate) -> Vec<(Vec<u8>, f64)> {
    let mut scores: HashMap<Vec<u8>, f64> = HashMap::with_capacity(sources.iter().map(Source::len).max().unwrap_or(0));
    for source in sources {
        source.each(|member, score| {
            scores.entry(member.to_vec()).and_modify(|total| *total = aggregate.of(*total, score)).or_insert(score);
            Flow::More
        });
    }
    scores.into_iter().collect()
}

/// Calls `each` with the members that all sources have. The smallest source must come first.
fn intersection(sources: &[Source<'_>], aggregate: Aggregate, mut each: impl FnMut(&[u8], f64) -> Flow) {
    let Some((smallest, others)) = sources.split_first() else { return };
    smallest.each(|member, score| {
        let total = others.iter().try_fold(score, |total, other| Some(aggregate.of(total, other.score(member)?)));
        total.map_or(Flow::More, |total| each(member, total))
    });
}

fn difference(sources: &[Source<'_>]) -> Vec<(Vec<u8>, f64)> {
    let Some((first, others)) = sources.split_first() else { return Vec::new() };
    let mut found = Vec::new();
    first.each(|member, score| {
        if others.iter().all(|other| other.score(member).is_none()) {
            found.push((member.to_vec(), score));
        }
        Flow::More
    });
    found
}

fn answer(cx: &mut Exec<'_, '_>, args: Args<'_>, operation: Operation, name: &str) -> Outcome {
    let (keys, behind) = keys(args, 1, name)?;
    let sources = sources(cx, keys)?;
    let options = Options::parse(args, behind, keys.len(), operation, false)?;
    let mut found = result(sources, operation, &options);
    found.sort_unstable_by(|(one, one_score), (two, two_score)| {
        one_score.partial_cmp(two_score).expect("no score is NaN").then_with(|| one.cmp(two))
    });
    let scores = Scores::wanted(options.with_scores, cx.reply.protocol());
    scores.members(&mut cx.reply, found.iter().map(|(member, score)| (Item::Bytes(member), *score)));
    Ok(())
}

fn combine(cx: &mut Exec<'_, '_>, args: Args<'_>, operation: Operation, name: &'static str) -> Outcome {
    let (keys, behind) = keys(args, 2, name)?;
    let limits = cx.settings.limits;
    let sources = sources(cx, keys)?;
    let options = Options::parse(args, behind, keys.len(), operation, true)?;
    let found = ZSet::from_members(result(sources, operation, &options), &limits).expect("no member comes twice");
    store(cx, args.at(1), found, name);
    Ok(())
}

fn zintercard(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let (keys, behind) = keys(args, 1, "zintercard")?;
    let mut sources = sources(cx, keys)?;
    let limit = parse_limit(args, behind)?;
    sources.sort_by_key(Source::len);
    let mut count = 0;
    intersection(&sources, Aggregate::Sum, |_, _| {
        count += 1;
        if count == limit { Flow::Enough } else { Flow::More }
    });
    cx.reply.count(count);
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_resp::Protocol;

    use crate::testing::Bench;

    #[test]
    fn sorted_sets_and_sets_are_combined() {
        let mut bench = Bench::new();
        bench.script(
            "ZADD a 1 x 2 y 3 z => 3
             ZADD b 10 y 20 z 30 w => 3
             SADD s x w => 2
             ZUNION 2 a b => [x y z w]
             ZUNION 2 a b WITHSCORES => [x 1 y 12 z 23 w 30]
             ZUNION 3 a none s WITHSCORES => [w 1 x 2 y 2 z 3]
             ZUNION 2 a b WEIGHTS 2 -1 WITHSCORES => [w -30 z -14 y -6 x 2]
             ZUNION 2 a b AGGREGATE MIN WITHSCORES => [x 1 y 2 z 3 w 30]
             ZUNION 2 a b AGGREGATE max WEIGHTS 1 0.1 WITHSCORES => [x 1 y 2 w 3 z 3]
             ZINTER 2 a b WITHSCORES => [y 12 z 23]
             ZINTER 2 a s WITHSCORES => [x 2]
             ZINTER 2 a none => []
             ZINTER 2 a a WITHSCORES => [x 2 y 4 z 6]
             ZDIFF 2 a b => [x]
             ZDIFF 2 a s WITHSCORES => [y 2 z 3]
             ZDIFF 2 none a => []
             ZDIFF 2 a a => []
             ZINTERCARD 2 a b => 2
             ZINTERCARD 2 a b LIMIT 1 => 1
             ZINTERCARD 2 a b LIMIT 0 => 2",
        );
        bench.protocol = Protocol::Resp3;
        bench.check("ZDIFF 2 a b WITHSCORES", "[[x Double(1.0)]]");
    }

    #[test]
    fn what_is_no_number_counts_as_zero() {
        let mut bench = Bench::new();
        bench.script(
            "ZADD a +inf x => 1
             ZADD b -inf x => 1
             ZUNION 2 a b WITHSCORES => [x 0]
             ZINTER 2 a b WITHSCORES => [x 0]
             ZUNION 1 a WEIGHTS 0 WITHSCORES => [x 0]
             ZADD c 3 x 0 y => 2
             ZADD d 0 x 5 y => 2
             ZUNION 2 c d WEIGHTS 1 inf WITHSCORES => [x 3 y inf]
             ZINTER 2 c d WEIGHTS 1 inf WITHSCORES => [x 0 y inf]
             ZINTER 2 c d WEIGHTS 1 inf AGGREGATE MIN WITHSCORES => [y 0 x 3]",
        );
    }

    #[test]
    fn malformed_requests_are_refused() {
        let mut bench = Bench::new();
        bench.script(
            "ZADD a 1 x => 1
             ZUNION 0 a => ERR at least 1 input key is needed for 'zunion' command
             ZUNIONSTORE d 0 a => ERR at least 1 input key is needed for 'zunionstore' command
             ZINTERCARD 0 a => ERR at least 1 input key is needed for 'zintercard' command
             ZUNION x a => ERR value is not an integer or out of range
             ZUNION 2 a => ERR syntax error
             ZUNION 9223372036854775807 a => ERR syntax error
             ZUNION 1 a WEIGHTS => ERR syntax error
             ZUNION 1 a WEIGHTS x => ERR weight value is not a float
             ZUNION 1 a AGGREGATE => ERR syntax error
             ZUNION 1 a AGGREGATE avg => ERR syntax error
             ZDIFF 1 a WEIGHTS 1 => ERR syntax error
             ZUNIONSTORE d 1 a WITHSCORES => ERR syntax error
             ZINTERCARD 1 a LIMIT -1 => ERR LIMIT can't be negative
             ZINTERCARD 1 a LIMIT x => ERR LIMIT can't be negative
             ZINTERCARD 1 a WITHSCORES => ERR syntax error
             SET t v => OK
             ZUNION 2 none t FOO => WRONGTYPE Operation against a key holding the wrong kind of value",
        );
    }

    #[test]
    fn a_combination_is_stored_in_place_of_whatever_was_there() {
        let mut bench = Bench::new();
        bench.check("ZADD a 1 x 2 y", "2").check("ZADD b 3 y", "1").check("SET d v EX 10", "OK");
        bench.check("ZUNIONSTORE d 2 a b", "2").propagates("ZUNIONSTORE d 2 a b").notifies("zunionstore d");
        bench.check("ZRANGE d 0 -1 WITHSCORES", "[x 1 y 5]").check("TTL d", "-1");
        bench.check("ZINTERSTORE a 2 a b WEIGHTS 1 2", "1").notifies("zinterstore a");
        bench.check("ZRANGE a 0 -1 WITHSCORES", "[y 8]");
        bench.check("ZDIFFSTORE d 2 d b", "1").notifies("zdiffstore d").check("ZRANGE d 0 -1", "[x]");
        bench
            .check("ZDIFFSTORE d 2 b b", "0")
            .propagates("ZDIFFSTORE d 2 b b")
            .notifies("del d")
            .check("EXISTS d", "0");
        bench.check("ZUNIONSTORE d 1 none", "0").propagates("");
    }

    #[test]
    fn count_adds_the_weights_of_the_sets_that_have_a_member() {
        Bench::new().script(
            "ZADD a 5 x 7 y => 2
             ZADD b inf x => 1
             ZUNION 2 a b AGGREGATE COUNT WITHSCORES => [y 1 x 2]
             ZINTER 2 a b WEIGHTS 2 3 AGGREGATE COUNT WITHSCORES => [x 5]",
        );
    }
}
