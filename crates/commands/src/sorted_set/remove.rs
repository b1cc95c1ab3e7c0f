//! ZREMRANGEBYRANK, ZREMRANGEBYSCORE and ZREMRANGEBYLEX: remove members by range.

use super::SORTED_SET;
use super::range::{Bounds, By};
use crate::Arity::Exactly;
use crate::{Access, Args, Class, Exec, Flags, Keys, Outcome, Spec};

const REMOVING: Spec = SORTED_SET
    .on_keys(Flags::WRITE, &[(Keys::At(1), Access::DELETE)])
    .complexity("O(log(N)+M) for M members removed of N");

/// ZREMRANGEBYLEX key min max
pub(crate) static ZREMRANGEBYLEX: Spec =
    Spec::of(REMOVING, "zremrangebylex", Exactly(4), |cx, args| remove(cx, args, By::Lex, "zremrangebylex"))
        .since("2.8.9")
        .also(Flags::ELEMENTWISE)
        .summary("Removes the members in a lexicographical range. All scores must be equal.")
        .arguments("key=key#0 min max");

/// ZREMRANGEBYRANK key start stop
pub(crate) static ZREMRANGEBYRANK: Spec =
    Spec::of(REMOVING, "zremrangebyrank", Exactly(4), |cx, args| remove(cx, args, By::Rank, "zremrangebyrank"))
        .since("2.0.0")
        .summary("Removes the members in a range of ranks.")
        .arguments("key=key#0 start=integer stop=integer");

/// ZREMRANGEBYSCORE key min max
pub(crate) static ZREMRANGEBYSCORE: Spec =
    Spec::of(REMOVING, "zremrangebyscore", Exactly(4), |cx, args| remove(cx, args, By::Score, "zremrangebyscore"))
        .also(Flags::ELEMENTWISE)
        .summary("Removes the members with scores in a range.")
        .arguments("key=key#0 min=double max=double");

fn remove(cx: &mut Exec<'_, '_>, args: Args<'_>, by: By, event: &'static str) -> Outcome {
    let key = args.at(1);
    let bounds = Bounds::parse(by, args, 2)?;
    let removed = cx.with_zset(key, |zset, _| {
        let ranks = bounds.ranks(zset);
        let count = ranks.len();
        zset.remove_range(ranks);
        count
    })?;
    let removed = removed.unwrap_or(0);
    cx.shrunk(key, removed, Class::ZSET, event);
    cx.reply.count(removed);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn ranges_are_removed() {
        let mut bench = Bench::new();
        bench.check("ZADD z 1 a 2 b 3 c 4 d 5 e", "5");
        bench.check("ZREMRANGEBYRANK z -1 -1", "1").propagates("ZREMRANGEBYRANK z -1 -1").notifies("zremrangebyrank z");
        bench.check("ZREMRANGEBYRANK z 9 10", "0").propagates("").notifies("");
        bench.check("ZREMRANGEBYSCORE z (1 2", "1").notifies("zremrangebyscore z").check("ZRANGE z 0 -1", "[a c d]");
        bench.check("ZREMRANGEBYSCORE z -inf +inf", "3").notifies("zremrangebyscore z; del z");
        bench.check("ZADD z 0 a 0 b 0 c", "3").check("ZREMRANGEBYLEX z [b +", "2").notifies("zremrangebylex z");
        bench.script(
            "ZREMRANGEBYLEX z b + => ERR min or max not valid string range item
             ZREMRANGEBYRANK z x 1 => ERR value is not an integer or out of range
             ZREMRANGEBYSCORE z x 1 => ERR min or max is not a float
             ZREMRANGEBYSCORE none 0 1 => 0
             SET s v => OK
             ZREMRANGEBYRANK s 0 1 => WRONGTYPE Operation against a key holding the wrong kind of value",
        );
    }
}
