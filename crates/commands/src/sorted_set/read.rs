//! ZCARD, ZSCORE, ZRANK, ZCOUNT, ZSCAN and related commands: read members, scores and counts.

use quorate_values::listpack::Item;
use quorate_values::{ZSet, ZSetView, write_double};

use super::SORTED_SET;
use super::bounds::{lex_range, score_range};
use super::reply::push_score;
use crate::Arity::{AtLeast, Exactly};
use crate::exec::as_zset;
use crate::generic::cursor::{Cursor, Page};
use crate::generic::scan::{Options, Scanned};
use crate::{Access, Args, CommandError, Exec, Flags, Keys, Outcome, Spec};

const FAST: Spec =
    SORTED_SET.on_keys(Flags::FAST_READ, &[(Keys::At(1), Access::READ)]).complexity("O(log(N)) for N members");

/// ZCARD key
pub(crate) static ZCARD: Spec = Spec::of(SORTED_SET, "zcard", Exactly(2), zcard)
    .on_keys(Flags::FAST_READ, &[(Keys::At(1), Access::LOOK)])
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns the number of members of a sorted set.")
    .arguments("key=key#0");

/// ZCOUNT key min max
pub(crate) static ZCOUNT: Spec = Spec::of(FAST, "zcount", Exactly(4), zcount)
    .since("2.0.0")
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Counts the members with scores in a range.")
    .arguments("key=key#0 min=double max=double");

/// ZLEXCOUNT key min max
pub(crate) static ZLEXCOUNT: Spec = Spec::of(FAST, "zlexcount", Exactly(4), zlexcount)
    .since("2.8.9")
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Counts the members in a lexicographical range. All scores must be equal.")
    .arguments("key=key#0 min max");

/// ZMSCORE key member [member ...]
pub(crate) static ZMSCORE: Spec = Spec::of(FAST, "zmscore", AtLeast(3), zmscore)
    .since("6.2.0")
    .complexity("O(N) for N requested members")
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns the scores of several members.")
    .arguments("key=key#0 member*");

/// ZRANK key member [WITHSCORE]
pub(crate) static ZRANK: Spec = Spec::of(FAST, "zrank", AtLeast(3), |cx, args| rank(cx, args, "zrank", |rank, _| rank))
    .since("2.0.0")
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns the rank of a member, counted from the lowest score.")
    .arguments("key=key#0 member withscore=token`WITHSCORE`?");

/// ZREVRANK key member [WITHSCORE]
pub(crate) static ZREVRANK: Spec =
    Spec::of(FAST, "zrevrank", AtLeast(3), |cx, args| rank(cx, args, "zrevrank", |rank, len| len - 1 - rank))
        .since("2.0.0")
        .also(Flags::SAME_AT_REPLICAS)
        .summary("Returns the rank of a member, counted from the highest score.")
        .arguments("key=key#0 member withscore=token`WITHSCORE`?");

/// ZSCAN key cursor [MATCH pattern] [COUNT count] [NOSCORES]
pub(crate) static ZSCAN: Spec = Spec::of(SORTED_SET, "zscan", AtLeast(3), zscan)
    .on_keys(Flags::READONLY, &[(Keys::At(1), Access::READ)])
    .with_tips(&["nondeterministic_output"])
    .since("2.8.0")
    .complexity("O(1) for each call, O(N) for a complete iteration over N members")
    .summary("Iterates over the members and scores of a sorted set.")
    .arguments("key=key#0 cursor=integer pattern=pattern`MATCH`? count=integer`COUNT`? noscores=token`NOSCORES`?");

/// ZSCORE key member
pub(crate) static ZSCORE: Spec = Spec::of(SORTED_SET, "zscore", Exactly(3), zscore)
    .on_keys(Flags::FAST_READ, &[(Keys::At(1), Access::READ)])
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns the score of a member.")
    .arguments("key=key#0 member");

fn zcard(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let len = cx.zset(args.at(1))?.map_or(0, ZSet::len);
    cx.reply.count(len);
    Ok(())
}

fn zscore(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    match cx.zset(args.at(1))?.and_then(|zset| zset.score(args.at(2))) {
        Some(score) => push_score(&mut cx.reply, score),
        None => cx.reply.null(),
    }
    Ok(())
}

fn zmscore(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let zset = as_zset(cx.keys.read(cx.db, args.at(1)))?;
    cx.reply.array(args.len() - 2);
    for member in args.from(2) {
        match zset.and_then(|zset| zset.score(member)) {
            Some(score) => push_score(&mut cx.reply, score),
            None => cx.reply.null(),
        }
    }
    Ok(())
}

fn rank(cx: &mut Exec<'_, '_>, args: Args<'_>, name: &str, place: fn(usize, usize) -> usize) -> Outcome {
    let with_score = match args.len() {
        3 => false,
        4 if args.is(3, "WITHSCORE") => true,
        4 => return Err(CommandError::Syntax),
        _ => return Err(CommandError::Arity(name.to_owned())),
    };
    let zset = cx.zset(args.at(1))?;
    let found = zset.and_then(|zset| zset.rank(args.at(2)).map(|(rank, score)| (place(rank, zset.len()), score)));
    match found {
        Some((rank, score)) if with_score => {
            cx.reply.array(2);
            cx.reply.count(rank);
            push_score(&mut cx.reply, score);
        }
        Some((rank, _)) => cx.reply.count(rank),
        None if with_score => cx.reply.null_array(),
        None => cx.reply.null(),
    }
    Ok(())
}

fn zcount(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let range = score_range(args.at(2), args.at(3))?;
    let count = cx.zset(args.at(1))?.map_or(0, |zset| zset.ranks_by_score(&range).len());
    cx.reply.count(count);
    Ok(())
}

fn zlexcount(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let range = lex_range(args.at(2), args.at(3))?;
    let count = cx.zset(args.at(1))?.map_or(0, |zset| zset.ranks_by_lex(&range).len());
    cx.reply.count(count);
    Ok(())
}

fn zscan(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let cursor = Cursor::parse(args.at(2))?;
    let Some(zset) = as_zset(cx.keys.read(cx.db, args.at(1)))? else {
        return cursor.answer(&mut cx.reply, 0, &Page::default());
    };
    let options = Options::parse(args, 3, Scanned::SortedSet)?;
    let mut page = Page::default();
    let next = if let ZSetView::Listpack(pack) = zset.view() {
        // Its scores are text already.
        let mut items = pack.iter();
        while let (Some(member), Some(score)) = (items.next(), items.next()) {
            page.add(&options, member, Some(score));
        }
        0
    } else {
        let mut text = Vec::with_capacity(24);
        zset.scan(cursor.position, options.count, |member, score| {
            text.clear();
            write_double(&mut text, score);
            page.add(&options, member, Some(Item::Bytes(&text)));
        })
    };
    cursor.answer(&mut cx.reply, next, &page)
}

#[cfg(test)]
mod tests {
    use quorate_resp::Protocol;

    use crate::testing::Bench;

    #[test]
    fn a_sorted_set_is_asked_in_every_way() {
        let mut bench = Bench::new();
        bench.script(
            "ZADD z 1 a 2 b 2.5 c -inf low => 4
             ZCARD z => 4
             ZCARD none => 0
             ZSCORE z c => 2.5
             ZSCORE z low => -inf
             ZSCORE z x => nil
             ZMSCORE z a x b => [1 nil 2]
             ZMSCORE none a => [nil]
             ZRANK z b => 2
             ZREVRANK z b => 1
             ZRANK z x => nil
             ZRANK none x => nil
             ZRANK z b WITHSCORE => [2 2]
             ZREVRANK z low WITHSCORE => [3 -inf]
             ZRANK z x WITHSCORE => nil
             ZRANK z b SCORE => ERR syntax error
             ZRANK z b WITHSCORE x => ERR wrong number of arguments for 'zrank' command
             ZCOUNT z -inf +inf => 4
             ZCOUNT z (1 2 => 1
             ZCOUNT z (2 (2 => 0
             ZCOUNT z 3 1 => 0
             ZCOUNT none 0 1 => 0
             ZCOUNT z x 1 => ERR min or max is not a float
             SET s v => OK
             ZSCORE s a => WRONGTYPE Operation against a key holding the wrong kind of value
             ZSCAN s 0 => WRONGTYPE Operation against a key holding the wrong kind of value
             ZCOUNT s 0 1 => WRONGTYPE Operation against a key holding the wrong kind of value
             ZADD e 0 a 0 b 0 c 0 d => 4
             ZLEXCOUNT e - + => 4
             ZLEXCOUNT e [b (d => 2
             ZLEXCOUNT e + - => 0
             ZLEXCOUNT e b d => ERR min or max not valid string range item",
        );
        bench.protocol = Protocol::Resp3;
        bench.check("ZSCORE z c", "Double(2.5)").check("ZMSCORE z a x", "[Double(1.0) nil]");
    }

    #[test]
    fn a_sorted_set_is_scanned() {
        let mut bench = Bench::new();
        bench.script(
            "ZADD z 1 a 2.5 b 3 ab => 3
             ZSCAN z 0 => [0 [a 1 b 2.5 ab 3]]
             ZSCAN z 0 MATCH a* COUNT 1 => [0 [a 1 ab 3]]
             ZSCAN z 0 NOSCORES MATCH a* => [0 [a ab]]
             ZSCAN z 0 NOVALUES => ERR NOVALUES option can only be used in HSCAN
             ZSCAN none 0 => [0 []]
             ZSCAN z x => ERR invalid cursor
             ZSCAN z 0 TYPE zset => ERR syntax error",
        );
        bench.settings.limits.zset_max_listpack_entries = 0;
        for number in 0..100 {
            assert_eq!(bench.run(&format!("ZADD large {number} m{number}")), "1");
        }
        assert_eq!(bench.scan("ZSCAN large", "").0.len(), 200);
    }
}
