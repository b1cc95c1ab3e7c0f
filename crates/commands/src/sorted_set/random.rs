//! ZRANDMEMBER: random members of a sorted set.

use quorate_values::ZSetView;

use super::SORTED_SET;
use super::reply::Scores;
use crate::Arity::AtLeast;
use crate::exec::{answer_item, as_zset};
use crate::sample::{Count, distinct, pick, repeat};
use crate::{Access, Args, Exec, Flags, Keys, Outcome, Spec};

/// ZRANDMEMBER key [count [WITHSCORES]]
pub(crate) static ZRANDMEMBER: Spec = Spec::of(SORTED_SET, "zrandmember", AtLeast(2), zrandmember)
    .on_keys(Flags::READONLY, &[(Keys::At(1), Access::READ)])
    .with_tips(&["nondeterministic_output"])
    .since("6.2.0")
    .complexity("O(N) for N members returned")
    .summary("Returns one or more members of a sorted set, chosen at random.")
    .arguments("key=key#0 options?{ count=integer withscores=token`WITHSCORES`? }");

fn zrandmember(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let request = Count::parse_with(args, "WITHSCORES")?;
    let rng = &cx.keys.scope().rng;
    let zset = as_zset(cx.keys.read(cx.db, args.at(1)))?;
    let mut rng = rng.borrow_mut();
    let Some((count, with_scores)) = request else {
        answer_item(&mut cx.reply, zset.and_then(|zset| zset.random(&mut rng)).map(|(member, _)| member));
        return Ok(());
    };
    let Some(zset) = zset else {
        cx.reply.array(0);
        return Ok(());
    };
    let scores = Scores::wanted(with_scores, cx.reply.protocol());
    let amount = count.among(zset.len());
    scores.head(&mut cx.reply, amount);
    match count {
        Count::Distinct(_) => {
            let ranks = distinct(zset.len(), amount, &mut rng);
            match zset.view() {
                ZSetView::Listpack(_) => {
                    for (member, score) in pick(zset.iter(), &ranks) {
                        scores.member(&mut cx.reply, member, score);
                    }
                }
                ZSetView::Table(_) => {
                    for (member, score) in ranks.iter().flat_map(|&rank| zset.range(rank..rank + 1)) {
                        scores.member(&mut cx.reply, member, score);
                    }
                }
            }
        }
        Count::Repeating(_) => repeat(&mut cx.reply, cx.settings.max_string, amount, |reply| {
            let (member, score) = zset.random(&mut rng).expect("a sorted set has at least one member");
            scores.member(reply, member, score);
        })?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_resp::Protocol;

    use crate::testing::Bench;

    #[test]
    fn members_are_chosen_as_the_count_says() {
        let mut bench = Bench::new();
        bench.script(
            "ZADD z 1 a 2 b 3 c => 3
             ZRANDMEMBER z 5 => [a b c]
             ZRANDMEMBER z 3 WITHSCORES => [a 1 b 2 c 3]
             ZRANDMEMBER z 0 => []
             ZRANDMEMBER none => nil
             ZRANDMEMBER none 3 => []
             ZRANDMEMBER z 1 FOO => ERR syntax error
             ZRANDMEMBER z x => ERR value is not an integer or out of range
             ZRANDMEMBER z -9223372036854775807 WITHSCORES => ERR value is out of range
             ZRANDMEMBER z -9223372036854775807 => ERR value is out of range
             SET s v => OK
             ZRANDMEMBER s => WRONGTYPE Operation against a key holding the wrong kind of value",
        );
        let seen: std::collections::HashSet<String> = (0..50).map(|_| bench.run("ZRANDMEMBER z")).collect();
        assert_eq!(seen.len(), 3);
        assert_eq!(bench.run("ZRANDMEMBER z -10").split_whitespace().count(), 10);
        bench.protocol = Protocol::Resp3;
        bench.check("ZRANDMEMBER z 9 WITHSCORES", "[[a Double(1.0)] [b Double(2.0)] [c Double(3.0)]]");
    }
}
