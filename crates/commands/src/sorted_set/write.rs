//! ZADD, ZINCRBY and ZREM: add members, change their scores, and remove them.
//!
//! All three are propagated as the client sent them: the same additions of the same doubles have the same results
//! there.

use quorate_values::{ZSet, parse_double};
use smallvec::SmallVec;

use super::SORTED_SET;
use super::reply::push_score;
use crate::Arity::{AtLeast, Exactly};
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// ZADD key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]
pub(crate) static ZADD: Spec = Spec::of(SORTED_SET, "zadd", AtLeast(4), zadd)
    .on_keys(Flags::FAST_GROWING, &[(Keys::At(1), Access::UPDATE)])
    .complexity("O(log(N)) for each member, with N members in the sorted set")
    .also(Flags::ELEMENTWISE)
    .summary("Adds members to a sorted set, or updates their scores. Creates the sorted set if it does not exist.")
    .arguments(
        "key=key#0 condition@3.0.2?( nx=token`NX` | xx=token`XX` ) comparison@6.2.0?( gt=token`GT` | \
             lt=token`LT` ) change=token`CH`@3.0.2? increment=token`INCR`@3.0.2? data*{ score=double member }",
    );

/// ZINCRBY key increment member
pub(crate) static ZINCRBY: Spec = Spec::of(SORTED_SET, "zincrby", Exactly(4), zincrby)
    .on_keys(Flags::FAST_GROWING, &[(Keys::At(1), Access::READ_UPDATE)])
    .complexity("O(log(N)) for N members")
    .also(Flags::ELEMENTWISE)
    .summary("Increments the score of a member.")
    .arguments("key=key#0 increment=integer member");

/// ZREM key member [member ...]
pub(crate) static ZREM: Spec = Spec::of(SORTED_SET, "zrem", AtLeast(3), zrem)
    .on_keys(Flags::FAST_WRITE, &[(Keys::At(1), Access::DELETE)])
    .complexity("O(M*log(N)) for M members of N")
    .also(Flags::ELEMENTWISE)
    .summary("Removes members of a sorted set. Removes the sorted set with its last member.")
    .arguments("key=key#0 member*");

/// The options of ZADD.
#[derive(Debug, Clone, Copy, Default)]
struct Options {
    /// Only add new members.
    nx: bool,
    /// Only change existing members.
    xx: bool,
    /// Change existing members only to higher scores.
    gt: bool,
    /// Change existing members only to lower scores.
    lt: bool,
    /// The reply counts changed members too.
    ch: bool,
    /// The score is an increment.
    incr: bool,
}

/// The result for one member.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Fate {
    Added(f64),
    /// The member has this score now, and had another one.
    Moved(f64),
    /// The member has this score, as before.
    Kept(f64),
    /// The options don't allow the change.
    Refused,
    /// The sum of the old score and the increment is NaN.
    NotANumber,
}

impl Options {
    /// Parses the options, and returns them with the index of the first score.
    fn parse(args: Args<'_>) -> (Options, usize) {
        let mut options = Options::default();
        let mut at = 2;
        while at < args.len() {
            let option = match args.at(at) {
                word if word.eq_ignore_ascii_case(b"NX") => &mut options.nx,
                word if word.eq_ignore_ascii_case(b"XX") => &mut options.xx,
                word if word.eq_ignore_ascii_case(b"GT") => &mut options.gt,
                word if word.eq_ignore_ascii_case(b"LT") => &mut options.lt,
                word if word.eq_ignore_ascii_case(b"CH") => &mut options.ch,
                word if word.eq_ignore_ascii_case(b"INCR") => &mut options.incr,
                _ => break,
            };
            *option = true;
            at += 1;
        }
        (options, at)
    }

    /// Checks that the options are compatible with each other and with this number of members.
    fn check(self, members: usize) -> Outcome {
        if self.nx && self.xx {
            return Err(CommandError::text("ERR XX and NX options at the same time are not compatible"));
        }
        if [self.nx, self.gt, self.lt].into_iter().filter(|on| *on).count() > 1 {
            return Err(CommandError::text("ERR GT, LT, and/or NX options at the same time are not compatible"));
        }
        if self.incr && members > 1 {
            return Err(CommandError::text("ERR INCR option supports a single increment-element pair"));
        }
        Ok(())
    }

    /// The result for a member with the score `old` (`None` if it is new) that is given `score`.
    fn decide(self, old: Option<f64>, score: f64) -> Fate {
        let Some(old) = old else { return if self.xx { Fate::Refused } else { Fate::Added(score) } };
        if self.nx {
            return Fate::Refused;
        }
        let new = if self.incr { old + score } else { score };
        if new.is_nan() {
            Fate::NotANumber
        } else if self.lt && new >= old || self.gt && new <= old {
            Fate::Refused
        } else if new == old {
            Fate::Kept(new)
        } else {
            Fate::Moved(new)
        }
    }

    fn apply(self, zset: &mut ZSet, limits: &quorate_values::Limits, member: &[u8], score: f64) -> Fate {
        let mut fate = Fate::Refused;
        zset.update(member, limits, |old| {
            fate = self.decide(old, score);
            match fate {
                Fate::Added(score) | Fate::Moved(score) => Some(score),
                Fate::Kept(_) | Fate::Refused | Fate::NotANumber => None,
            }
        });
        fate
    }
}

pub(crate) fn zadd(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let (options, first) = Options::parse(args);
    let (pairs, rest) = args.from(first).as_chunks::<2>();
    if pairs.is_empty() || !rest.is_empty() {
        return Err(CommandError::Syntax);
    }
    options.check(pairs.len())?;
    // Parses all scores first, so that an error changes nothing.
    let mut scores = SmallVec::<f64, 8>::new();
    for [text, _] in pairs {
        scores.push(score(text)?);
    }
    if options.incr {
        return increment(cx, args.at(1), options, scores[0], pairs[0][1]);
    }
    let key = args.at(1);
    let (added, moved) = cx.with_zset_or_new(key, |zset, limits| {
        if pairs.len() > 1 {
            zset.reserve_for(pairs, &scores, limits);
        }
        let mut added = 0;
        let mut moved = 0;
        for ([_, member], score) in pairs.iter().zip(&scores) {
            match options.apply(zset, limits, member, *score) {
                Fate::Added(_) => added += 1,
                Fate::Moved(_) => moved += 1,
                Fate::Kept(_) | Fate::Refused | Fate::NotANumber => {}
            }
        }
        (added, moved)
    })?;
    if added + moved > 0 {
        cx.announce(key, added + moved, Class::ZSET, "zadd");
    }
    cx.reply.count(if options.ch { added + moved } else { added });
    Ok(())
}

fn zincrby(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    if ["NX", "XX", "GT", "LT", "CH", "INCR"].iter().any(|option| args.is(2, option)) {
        // Redis runs ZINCRBY as a ZADD with INCR. It takes this word for another option, and then lacks a score.
        return Err(CommandError::Syntax);
    }
    let options = Options { incr: true, ..Options::default() };
    increment(cx, args.at(1), options, score(args.at(2))?, args.at(3))
}

fn score(text: &[u8]) -> Outcome<f64> {
    parse_double(text).ok_or(CommandError::NotFloat)
}

fn increment(cx: &mut Exec<'_, '_>, key: &[u8], options: Options, by: f64, member: &[u8]) -> Outcome {
    let fate = cx.with_zset_or_new(key, |zset, limits| options.apply(zset, limits, member, by))?;
    match fate {
        Fate::Added(score) | Fate::Moved(score) => {
            cx.announce(key, 1, Class::ZSET, "zincr");
            push_score(&mut cx.reply, score);
        }
        Fate::Kept(score) => push_score(&mut cx.reply, score),
        Fate::Refused => cx.reply.null(),
        Fate::NotANumber => return Err(CommandError::text("ERR resulting score is not a number (NaN)")),
    }
    Ok(())
}

fn zrem(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let removed =
        cx.with_zset(key, |zset, _| args.from(2).iter().filter(|member| zset.remove(member).is_some()).count())?;
    let removed = removed.unwrap_or(0);
    cx.shrunk(key, removed, Class::ZSET, "zrem");
    cx.reply.count(removed);
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_resp::Protocol;

    use crate::testing::Bench;

    #[test]
    fn members_are_added_and_moved() {
        let mut bench = Bench::new();
        bench.check("ZADD z 1 a 2 b", "2").propagates("ZADD z 1 a 2 b").notifies("zadd z");
        bench.check("ZADD z 1 a", "0").propagates("").notifies("");
        bench.check("ZADD z 3 a", "0").propagates("ZADD z 3 a").notifies("zadd z");
        bench.check("ZADD z CH 4 a 1 c 2 b", "2").check("ZRANGE z 0 -1 WITHSCORES", "[c 1 b 2 a 4]");
        bench.check("ZADD z 1 d 2 d", "1").check("ZSCORE z d", "2");
        bench.script(
            "ZADD z x a => ERR value is not a valid float
             ZADD z nan a => ERR value is not a valid float
             ZADD z 1 e x f => ERR value is not a valid float
             ZSCORE z e => nil
             ZADD z 1 a 2 => ERR syntax error
             ZADD z nx xx => ERR syntax error
             ZADD z nx xx 1 a => ERR XX and NX options at the same time are not compatible
             ZADD z nx gt 1 a => ERR GT, LT, and/or NX options at the same time are not compatible
             ZADD z gt lt 1 a => ERR GT, LT, and/or NX options at the same time are not compatible
             ZADD z incr 1 a 2 b => ERR INCR option supports a single increment-element pair
             SET s v => OK
             ZADD s 1 a => WRONGTYPE Operation against a key holding the wrong kind of value
             ZADD none XX 1 a => 0
             EXISTS none => 0",
        );
    }

    #[test]
    fn options_say_who_may_be_touched() {
        let mut bench = Bench::new();
        bench.check("ZADD z 10 a 20 b", "2");
        bench.check("ZADD z NX 11 a 30 c", "1").check("ZADD z XX CH 21 b 40 d", "1");
        bench.check("ZRANGE z 0 -1 WITHSCORES", "[a 10 b 21 c 30]");
        bench.check("ZADD z GT CH 5 a 25 b 40 d", "2").check("ZADD z LT CH 5 a 26 b 50 e", "2");
        bench.check("ZRANGE z 0 -1 WITHSCORES", "[a 5 b 25 c 30 d 40 e 50]");
        bench.check("ZADD z XX GT CH 4 a 60 f", "0").propagates("");
    }

    #[test]
    fn scores_are_incremented() {
        let mut bench = Bench::new();
        bench.check("ZINCRBY z 1.5 a", "1.5").propagates("ZINCRBY z 1.5 a").notifies("zincr z");
        bench.check("ZINCRBY z 0 a", "1.5").propagates("").notifies("");
        bench.check("ZINCRBY z nx a", "ERR syntax error");
        bench.check("ZADD z INCR 1 a", "2.5").notifies("zincr z");
        bench.check("ZADD z NX INCR 1 a", "nil").check("ZADD z XX INCR 1 b", "nil").propagates("");
        bench.check("ZADD z GT INCR -1 a", "nil").check("ZADD z LT INCR -1 a", "1.5");
        bench.check("ZADD z -inf low", "1").check("ZINCRBY z +inf low", "ERR resulting score is not a number (NaN)");
        bench.check("ZSCORE z low", "-inf").check("ZINCRBY z x a", "ERR value is not a valid float");
        bench.protocol = Protocol::Resp3;
        bench.check("ZINCRBY z 1 a", "Double(2.5)");
    }

    #[test]
    fn the_last_member_takes_the_key_along() {
        let mut bench = Bench::new();
        bench.check("ZADD z 1 a 2 b 3 c", "3");
        bench.check("ZREM z a x", "1").propagates("ZREM z a x").notifies("zrem z");
        bench.check("ZREM z x", "0").propagates("").check("ZREM none x", "0");
        bench.check("ZREM z b c", "2").notifies("zrem z; del z").check("EXISTS z", "0");
    }
}
