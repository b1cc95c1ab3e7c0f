//! ZRANGE, ZRANGESTORE and the older commands for single forms of ZRANGE: the members in a range, in order.
//!
//! ZRANGESTORE is propagated as the client sent it, because replicas hold the same sorted set.

use std::ops::Range;

use quorate_values::{Members, Value, ZSet};

use super::SORTED_SET;
use super::bounds::{lex_range, score_range};
use super::reply::Scores;
use crate::Arity::AtLeast;
use crate::exec::as_zset;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec};

const RANGE: Spec = SORTED_SET
    .on_keys(Flags::READONLY, &[(Keys::At(1), Access::READ)])
    .complexity("O(log(N)+M) for M members returned of N");

/// ZRANGE key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]
pub(crate) static ZRANGE: Spec = Spec::of(RANGE, "zrange", AtLeast(4), |cx, args| answer(cx, args, None, None))
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns the members in a range, by rank, by score or in lexicographical order.")
    .arguments(
        "key=key#0 start stop sortby@6.2.0?( byscore=token`BYSCORE` | bylex=token`BYLEX` ) \
             rev=token`REV`@6.2.0? limit`LIMIT`@6.2.0?{ offset=integer count=integer } \
             withscores=token`WITHSCORES`?",
    );

/// ZRANGEBYLEX key min max [LIMIT offset count]
pub(crate) static ZRANGEBYLEX: Spec =
    Spec::of(RANGE, "zrangebylex", AtLeast(4), |cx, args| answer(cx, args, Some(By::Lex), Some(Order::Forward)))
        .since("2.8.9")
        .replaced_by("6.2.0", "ZRANGE with BYLEX")
        .also(Flags::SAME_AT_REPLICAS)
        .summary("Returns the members in a lexicographical range. All scores must be equal.")
        .arguments("key=key#0 min max limit`LIMIT`?{ offset=integer count=integer }");

/// ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]
pub(crate) static ZRANGEBYSCORE: Spec =
    Spec::of(RANGE, "zrangebyscore", AtLeast(4), |cx, args| answer(cx, args, Some(By::Score), Some(Order::Forward)))
        .since("1.0.5")
        .replaced_by("6.2.0", "ZRANGE with BYSCORE")
        .also(Flags::SAME_AT_REPLICAS)
        .summary("Returns the members with scores in a range.")
        .arguments(
            "key=key#0 min=double max=double withscores=token`WITHSCORES`@2.0.0? limit`LIMIT`?{ offset=integer \
             count=integer }",
        );

/// ZRANGESTORE destination source min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]
pub(crate) static ZRANGESTORE: Spec = Spec::of(SORTED_SET, "zrangestore", AtLeast(5), zrangestore)
    .on_keys(Flags::GROWING, &[(Keys::At(1), Access::OVERWRITE), (Keys::At(2), Access::READ)])
    .since("6.2.0")
    .complexity("O(log(N)+M) for M members stored of N")
    .summary("Stores the members in a range, by rank, by score or in lexicographical order.")
    .arguments(
        "dst=key#0 src=key#1 min max sortby?( byscore=token`BYSCORE` | bylex=token`BYLEX` ) rev=token`REV`? \
             limit`LIMIT`?{ offset=integer count=integer }",
    );

/// ZREVRANGE key start stop [WITHSCORES]
pub(crate) static ZREVRANGE: Spec =
    Spec::of(RANGE, "zrevrange", AtLeast(4), |cx, args| answer(cx, args, Some(By::Rank), Some(Order::Reverse)))
        .replaced_by("6.2.0", "ZRANGE with REV")
        .also(Flags::SAME_AT_REPLICAS)
        .summary("Returns the members in a range of ranks, counted from the highest score.")
        .arguments("key=key#0 start=integer stop=integer withscores=token`WITHSCORES`?");

/// ZREVRANGEBYLEX key max min [LIMIT offset count]
pub(crate) static ZREVRANGEBYLEX: Spec =
    Spec::of(RANGE, "zrevrangebylex", AtLeast(4), |cx, args| answer(cx, args, Some(By::Lex), Some(Order::Reverse)))
        .since("2.8.9")
        .replaced_by("6.2.0", "ZRANGE with REV and BYLEX")
        .also(Flags::SAME_AT_REPLICAS)
        .summary("Returns the members in a lexicographical range, in reverse order. All scores must be equal.")
        .arguments("key=key#0 max min limit`LIMIT`?{ offset=integer count=integer }");

/// ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]
pub(crate) static ZREVRANGEBYSCORE: Spec =
    Spec::of(RANGE, "zrevrangebyscore", AtLeast(4), |cx, args| answer(cx, args, Some(By::Score), Some(Order::Reverse)))
        .since("2.2.0")
        .replaced_by("6.2.0", "ZRANGE with REV and BYSCORE")
        .also(Flags::SAME_AT_REPLICAS)
        .summary("Returns the members with scores in a range, the highest first.")
        .arguments(
            "key=key#0 max=double min=double withscores=token`WITHSCORES`? limit`LIMIT`?{ offset=integer \
             count=integer }",
        );

/// The kind of the bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum By {
    Rank,
    Score,
    Lex,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    Forward,
    Reverse,
}

/// The bounds of a range. They are parsed before the key is read.
pub(crate) enum Bounds<'a> {
    Rank(i64, i64),
    Score(quorate_values::ScoreRange),
    Lex(quorate_values::LexRange<'a>),
}

impl<'a> Bounds<'a> {
    /// Parses the bounds at `from` and after it.
    pub(crate) fn parse(by: By, args: Args<'a>, from: usize) -> Outcome<Bounds<'a>> {
        Bounds::of(by, args.at(from), args.at(from + 1))
    }

    fn of(by: By, min: &'a [u8], max: &'a [u8]) -> Outcome<Bounds<'a>> {
        let rank = |text| quorate_values::parse_i64(text).ok_or(CommandError::NotInteger);
        Ok(match by {
            By::Rank => Bounds::Rank(rank(min)?, rank(max)?),
            By::Score => Bounds::Score(score_range(min, max)?),
            By::Lex => Bounds::Lex(lex_range(min, max)?),
        })
    }

    /// The ranks of the members within the bounds. [`Bounds::Rank`] counts from the lowest score here.
    pub(crate) fn ranks(&self, zset: &ZSet) -> Range<usize> {
        match self {
            Bounds::Rank(start, end) => crate::span::of_elements(*start, *end, zset.len()),
            Bounds::Score(range) => zset.ranks_by_score(range),
            Bounds::Lex(range) => zset.ranks_by_lex(range),
        }
    }
}

/// A range with its options.
struct Request<'a> {
    bounds: Bounds<'a>,
    order: Order,
    offset: i64,
    /// Maximum number of members; a negative number is no limit.
    limit: i64,
    with_scores: bool,
}

impl<'a> Request<'a> {
    /// Parses bounds and options from the argument at `from` on. Options can't change `by` or `order` if the command
    /// sets them.
    fn parse(args: Args<'a>, from: usize, by: Option<By>, order: Option<Order>, stores: bool) -> Outcome<Request<'a>> {
        let mut offset = 0;
        let mut limit = -1;
        let mut with_scores = false;
        let mut chosen_by = by;
        let mut chosen_order = order;
        let mut at = from + 2;
        while at < args.len() {
            if !stores && args.is(at, "WITHSCORES") {
                with_scores = true;
            } else if args.is(at, "LIMIT") && at + 2 < args.len() {
                offset = args.int(at + 1)?;
                limit = args.int(at + 2)?;
                at += 2;
            } else if chosen_order.is_none() && args.is(at, "REV") {
                chosen_order = Some(Order::Reverse);
            } else if chosen_by.is_none() && args.is(at, "BYLEX") {
                chosen_by = Some(By::Lex);
            } else if chosen_by.is_none() && args.is(at, "BYSCORE") {
                chosen_by = Some(By::Score);
            } else {
                return Err(CommandError::Syntax);
            }
            at += 1;
        }
        let by = chosen_by.unwrap_or(By::Rank);
        let order = chosen_order.unwrap_or(Order::Forward);
        if limit != -1 && by == By::Rank {
            return Err(CommandError::text(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && by == By::Lex {
            return Err(CommandError::text("ERR syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        if by == By::Rank {
            // Ranks take no LIMIT. Redis accepts a limit of -1, which has no effect.
            offset = 0;
        }
        let first = args.at(from);
        let second = args.at(from + 1);
        // A reverse range begins with its upper bound. Ranks keep their order, but count from the other end.
        let is_swapped = order == Order::Reverse && by != By::Rank;
        let (min, max) = if is_swapped { (second, first) } else { (first, second) };
        Ok(Request { bounds: Bounds::of(by, min, max)?, order, offset, limit, with_scores })
    }

    /// The members within the bounds and the limit.
    fn members<'z>(&self, zset: &'z ZSet) -> Members<'z> {
        let mut ranks = self.bounds.ranks(zset);
        if self.order == Order::Reverse && matches!(self.bounds, Bounds::Rank(..)) {
            ranks = zset.len() - ranks.end..zset.len() - ranks.start;
        }
        // A negative offset skips all members. A negative limit is no limit.
        let skipped = usize::try_from(self.offset).unwrap_or(usize::MAX).min(ranks.len());
        let taken = usize::try_from(self.limit).unwrap_or(usize::MAX).min(ranks.len() - skipped);
        match self.order {
            Order::Forward => zset.range(ranks.start + skipped..ranks.start + skipped + taken),
            Order::Reverse => zset.range_rev(ranks.end - skipped - taken..ranks.end - skipped),
        }
    }
}

fn answer(cx: &mut Exec<'_, '_>, args: Args<'_>, by: Option<By>, order: Option<Order>) -> Outcome {
    let request = Request::parse(args, 2, by, order, false)?;
    let scores = Scores::wanted(request.with_scores, cx.reply.protocol());
    match as_zset(cx.keys.read(cx.db, args.at(1)))? {
        Some(zset) => scores.range(&mut cx.reply, request.members(zset)),
        None => cx.reply.array(0),
    }
    Ok(())
}

fn zrangestore(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let request = Request::parse(args, 3, None, None, true)?;
    let limits = cx.settings.limits;
    let zset = as_zset(cx.keys.read(cx.db, args.at(2)))?;
    let members = zset.map(|zset| request.members(zset).map(|(member, score)| (member.to_vec(), score)).collect());
    let result = ZSet::from_members(members.unwrap_or_default(), &limits).expect("no member is there twice");
    store(cx, args.at(1), result, "zrangestore");
    Ok(())
}

/// Stores the result at `key`, or removes the key if the result is empty. Replies with the number of members.
pub(super) fn store(cx: &mut Exec<'_, '_>, key: &[u8], zset: ZSet, event: &'static str) {
    let len = zset.len();
    if len > 0 {
        cx.store(key, Value::ZSet(Box::new(zset)), 1, Class::ZSET, event);
    } else if cx.keys.remove(cx.db, key).is_some() {
        cx.changed(1);
        cx.notify(Class::GENERIC, "del", key);
    }
    cx.reply.count(len);
}

#[cfg(test)]
mod tests {
    use quorate_resp::Protocol;

    use crate::testing::Bench;

    fn in_both_forms(test: impl Fn(&mut Bench)) {
        for most in [128, 0] {
            let mut bench = Bench::new();
            bench.settings.limits.zset_max_listpack_entries = most;
            test(&mut bench);
        }
    }

    #[test]
    fn ranges_of_ranks_and_scores_are_answered() {
        in_both_forms(|bench| {
            bench.script(
                "ZADD z 1 a 2 b 3 c 4 d 5 e => 5
                 ZRANGE z 0 -1 => [a b c d e]
                 ZRANGE z 1 2 WITHSCORES => [b 2 c 3]
                 ZRANGE z -2 -1 REV => [b a]
                 ZREVRANGE z 0 1 WITHSCORES => [e 5 d 4]
                 ZRANGE z 3 1 => []
                 ZRANGE z 0 0 REV => [e]
                 ZRANGEBYSCORE z 2 4 => [b c d]
                 ZRANGEBYSCORE z (2 +inf WITHSCORES LIMIT 1 2 => [d 4 e 5]
                 ZREVRANGEBYSCORE z 4 (2 => [d c]
                 ZREVRANGEBYSCORE z +inf -inf LIMIT 1 2 => [d c]
                 ZRANGE z (1 3 BYSCORE => [b c]
                 ZRANGE z 3 (1 BYSCORE REV LIMIT 0 1 => [c]
                 ZRANGEBYSCORE z 0 9 LIMIT 2 -1 => [c d e]
                 ZRANGEBYSCORE z 0 9 LIMIT 0 0 => []
                 ZRANGEBYSCORE z 0 9 LIMIT -1 2 => []
                 ZRANGEBYSCORE z 0 9 LIMIT 9 2 => []
                 ZREVRANGEBYSCORE z 9 0 LIMIT 4 5 => [a]
                 ZRANGE z 0 1 LIMIT 1 -1 => [a b]
                 ZRANGE none 0 -1 WITHSCORES => []",
            );
        });
    }

    #[test]
    fn ranges_of_names_are_answered() {
        in_both_forms(|bench| {
            bench.script(
                "ZADD z 0 a 0 b 0 c 0 d 0 17 => 5
                 ZRANGEBYLEX z - + => [17 a b c d]
                 ZRANGEBYLEX z [b (d => [b c]
                 ZREVRANGEBYLEX z (d [b => [c b]
                 ZRANGE z [b + BYLEX LIMIT 1 1 => [c]
                 ZRANGE z + [b BYLEX REV => [d c b]
                 ZRANGEBYLEX z + - => []
                 ZRANGEBYLEX z [x [y => []",
            );
        });
    }

    #[test]
    fn what_does_not_go_together_is_refused() {
        let limit = "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
        let mut bench = Bench::new();
        bench.script(
            "ZADD z 1 a => 1
             ZRANGE z 0 x => ERR value is not an integer or out of range
             ZRANGE z 0 1 FOO => ERR syntax error
             ZRANGE z 0 1 LIMIT 1 => ERR syntax error
             ZRANGE z 0 1 BYLEX LIMIT x 1 => ERR value is not an integer or out of range
             ZREVRANGE z 0 1 REV => ERR syntax error
             ZREVRANGE z 0 1 BYSCORE => ERR syntax error
             ZRANGEBYSCORE z 0 x => ERR min or max is not a float
             ZRANGEBYLEX z 0 x => ERR min or max not valid string range item
             ZRANGESTORE d z 0 1 WITHSCORES => ERR syntax error
             ZRANGEBYLEX z - + WITHSCORES => ERR syntax error, WITHSCORES not supported in combination with BYLEX
             SET s v => OK
             ZRANGE s 0 1 => WRONGTYPE Operation against a key holding the wrong kind of value",
        );
        bench.check("ZRANGE z 0 1 LIMIT 1 1", limit).check("ZREVRANGE z 0 1 LIMIT 1 1", limit);
    }

    #[test]
    fn scores_are_nested_in_the_new_protocol() {
        let mut bench = Bench::new();
        bench.check("ZADD z 1 a 2.5 b", "2");
        bench.protocol = Protocol::Resp3;
        bench.check("ZRANGE z 0 -1 WITHSCORES", "[[a Double(1.0)] [b Double(2.5)]]");
        bench.check("ZRANGE z 0 -1", "[a b]");
    }

    #[test]
    fn a_range_is_stored() {
        let mut bench = Bench::new();
        bench.check("ZADD z 1 a 2 b 3 c", "3").check("SET d v EX 9", "OK");
        bench.check("ZRANGESTORE d z 0 1", "2").propagates("ZRANGESTORE d z 0 1").notifies("zrangestore d");
        bench.check("ZRANGE d 0 -1 WITHSCORES", "[a 1 b 2]").check("TTL d", "-1");
        bench.check("ZRANGESTORE z z 2 +inf BYSCORE REV LIMIT 0 1", "0").check("EXISTS z", "0");
        bench.check("ZRANGESTORE d d +inf 2 BYSCORE REV LIMIT 0 1", "1").check("ZRANGE d 0 -1", "[b]");
        bench.check("ZRANGESTORE d none 0 -1", "0").propagates("ZRANGESTORE d none 0 -1").notifies("del d");
        bench.check("ZRANGESTORE d none 0 -1", "0").propagates("").check("EXISTS d", "0");
    }
}
