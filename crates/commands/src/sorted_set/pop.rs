//! ZPOPMIN, ZPOPMAX, ZMPOP and their blocking forms: take members from an end of a sorted set.
//!
//! ZMPOP and the blocking forms are propagated as the ZPOPMIN or ZPOPMAX that they performed.

use quorate_resp::ReplyWriter;

use super::SORTED_SET;
use super::reply::Scores;
use crate::Arity::AtLeast;
use crate::exec::as_zset;
use crate::pop::from_first;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec, Split, Timeout};

const POPPING: Spec = SORTED_SET
    .on_keys(Flags::FAST_WRITE.and(Flags::RETURNS_VALUES), &[(Keys::At(1), Access::READ_DELETE)])
    .since("5.0.0")
    .complexity("O(log(N)*M) for M members taken of N");

const BLOCKING: Spec = SORTED_SET
    .on_keys(
        Flags::FAST_WRITE.and(Flags::BLOCKING),
        &[(Keys::Span { first: 1, last: -2, step: 1 }, Access::READ_DELETE)],
    )
    .with_split(Split::FirstFound)
    .since("5.0.0")
    .complexity("O(log(N)) for N members");

/// BZMPOP timeout numkeys key [key ...] MIN|MAX [COUNT count]
pub(crate) static BZMPOP: Spec =
    Spec::of(SORTED_SET, "bzmpop", AtLeast(5), |cx, args| from_first(cx, args, true, &ENDS, mpop))
        .on_keys(Flags::WRITE.and(Flags::BLOCKING), &[(Keys::Counted { count_at: 2 }, Access::READ_DELETE)])
        .with_split(Split::FirstFound)
        .since("7.0.0")
        .complexity("O(K)+O(M*log(N)) for K keys and M members taken of N")
        .summary("Removes and returns members from the first non-empty sorted set. Waits if all are empty.")
        .arguments(
            "timeout=double numkeys=integer key=key#0* where( min=token`MIN` | max=token`MAX` ) \
             count=integer`COUNT`?",
        );

/// BZPOPMAX key [key ...] timeout
pub(crate) static BZPOPMAX: Spec = Spec::of(BLOCKING, "bzpopmax", AtLeast(3), |cx, args| bzpop(cx, args, End::Max))
    .summary("Removes and returns the highest-scored member of the first non-empty sorted set. Waits if all are empty.")
    .arguments("key=key#0* timeout=double");

/// BZPOPMIN key [key ...] timeout
pub(crate) static BZPOPMIN: Spec = Spec::of(BLOCKING, "bzpopmin", AtLeast(3), |cx, args| bzpop(cx, args, End::Min))
    .summary("Removes and returns the lowest-scored member of the first non-empty sorted set. Waits if all are empty.")
    .arguments("key=key#0* timeout=double");

/// ZMPOP numkeys key [key ...] MIN|MAX [COUNT count]
pub(crate) static ZMPOP: Spec =
    Spec::of(SORTED_SET, "zmpop", AtLeast(4), |cx, args| from_first(cx, args, false, &ENDS, mpop))
        .on_keys(Flags::WRITE.and(Flags::RETURNS_VALUES), &[(Keys::Counted { count_at: 1 }, Access::READ_DELETE)])
        .with_split(Split::FirstFound)
        .since("7.0.0")
        .complexity("O(K)+O(M*log(N)) for K keys and M members taken of N")
        .summary("Removes and returns members from the first non-empty sorted set.")
        .arguments("numkeys=integer key=key#0* where( min=token`MIN` | max=token`MAX` ) count=integer`COUNT`?");

/// ZPOPMAX key [count]
pub(crate) static ZPOPMAX: Spec = Spec::of(POPPING, "zpopmax", AtLeast(2), |cx, args| zpop(cx, args, End::Max))
    .summary("Removes and returns the members with the highest scores.")
    .arguments("key=key#0 count=integer?");

/// ZPOPMIN key [count]
pub(crate) static ZPOPMIN: Spec = Spec::of(POPPING, "zpopmin", AtLeast(2), |cx, args| zpop(cx, args, End::Min))
    .summary("Removes and returns the members with the lowest scores.")
    .arguments("key=key#0 count=integer?");

/// The end from which members are taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Min,
    Max,
}

const ENDS: [(&str, End); 2] = [("MIN", End::Min), ("MAX", End::Max)];

impl End {
    fn event(self) -> &'static str {
        match self {
            End::Min => "zpopmin",
            End::Max => "zpopmax",
        }
    }

    /// The command for a pop at this end.
    fn command(self) -> &'static [u8] {
        match self {
            End::Min => b"ZPOPMIN",
            End::Max => b"ZPOPMAX",
        }
    }
}

/// Takes `count` members, which must be [`available`], and replies with them. The caller writes the array's head.
fn take(cx: &mut Exec<'_, '_>, key: &[u8], end: End, count: usize, scores: Scores) -> Outcome {
    let Some(zset) = as_zset(cx.keys.find(cx.db, key))? else { return Ok(()) };
    let len = zset.len();
    let (ranks, members) = match end {
        End::Min => (0..count, zset.range(0..count)),
        End::Max => (len - count..len, zset.range_rev(len - count..len)),
    };
    for (member, score) in members {
        scores.member(&mut cx.reply, member, score);
    }
    if count == len {
        cx.keys.remove(cx.db, key);
        cx.changed(count);
        cx.notify(Class::ZSET, end.event(), key);
        cx.notify(Class::GENERIC, "del", key);
    } else {
        cx.with_zset(key, |zset, _| zset.remove_range(ranks))?;
        cx.announce(key, count, Class::ZSET, end.event());
    }
    Ok(())
}

/// The number of members at `key`; 0 if there is no such key.
fn available(cx: &mut Exec<'_, '_>, key: &[u8]) -> Outcome<usize> {
    Ok(as_zset(cx.keys.find(cx.db, key))?.map_or(0, |zset| zset.len()))
}

fn zpop(cx: &mut Exec<'_, '_>, args: Args<'_>, end: End) -> Outcome {
    let count = match args.len() {
        2 => None,
        3 => Some(args.count(2).ok_or(CommandError::NotPositive)?),
        _ => return Err(CommandError::Syntax),
    };
    let key = args.at(1);
    let taken = available(cx, key)?.min(count.unwrap_or(1));
    if taken == 0 {
        cx.reply.array(0);
        return Ok(());
    }
    // Without a count the reply is one member with its score, in a flat array.
    let scores = match count {
        Some(_) => Scores::wanted(true, cx.reply.protocol()),
        None => Scores::Flat,
    };
    scores.head(&mut cx.reply, taken);
    take(cx, key, end, taken, scores)
}

/// Serves ZMPOP from the sorted set at `key`, and returns whether there is one.
fn mpop(cx: &mut Exec<'_, '_>, key: &[u8], end: End, count: usize) -> Outcome<bool> {
    let taken = available(cx, key)?.min(count);
    if taken == 0 {
        return Ok(false);
    }
    cx.reply.array(2);
    cx.reply.bulk(key);
    cx.reply.array(taken);
    take(cx, key, end, taken, Scores::Nested)?;
    cx.propagate(&[end.command(), key, itoa::Buffer::new().format(taken).as_bytes()]);
    Ok(true)
}

fn bzpop(cx: &mut Exec<'_, '_>, args: Args<'_>, end: End) -> Outcome {
    let last = args.len() - 1;
    let timeout = Timeout::seconds(args, last, cx.now)?;
    let keys = &args.words()[1..last];
    for key in keys {
        if available(cx, key)? == 0 {
            continue;
        }
        cx.reply.array(3);
        cx.reply.bulk(key);
        take(cx, key, end, 1, Scores::Flat)?;
        cx.propagate(&[end.command(), key]);
        return Ok(());
    }
    cx.wait(keys, timeout, ReplyWriter::null_array);
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_resp::Protocol;

    use crate::testing::{Bench, WRONG_TYPE};

    #[test]
    fn members_are_taken_from_both_ends() {
        for most in [128, 0] {
            let mut bench = Bench::new();
            bench.settings.limits.zset_max_listpack_entries = most;
            bench.check("ZADD z 1 a 2 b 3 c 4 d 5 e", "5");
            bench.check("ZPOPMIN z", "[a 1]").propagates("ZPOPMIN z").notifies("zpopmin z");
            bench.check("ZPOPMAX z 2", "[e 5 d 4]").propagates("ZPOPMAX z 2").notifies("zpopmax z");
            bench.check("ZPOPMIN z 0", "[]").propagates("").notifies("");
            bench.protocol = Protocol::Resp3;
            bench.check("ZPOPMAX z", "[c Double(3.0)]");
            bench.check("ZPOPMAX z 7", "[[b Double(2.0)]]").notifies("zpopmax z; del z").check("EXISTS z", "0");
        }
        let mut bench = Bench::new();
        bench.script(
            "ZPOPMIN none => []
             ZPOPMIN none 3 => []
             ZPOPMIN none -1 => ERR value is out of range, must be positive
             ZPOPMIN none x => ERR value is out of range, must be positive
             ZPOPMIN none 1 1 => ERR syntax error
             SET s v => OK
             ZPOPMIN s => WRONGTYPE Operation against a key holding the wrong kind of value
             ZPOPMIN s 0 => WRONGTYPE Operation against a key holding the wrong kind of value",
        );
    }

    #[test]
    fn the_first_sorted_set_with_members_gives_them() {
        let mut bench = Bench::new();
        bench.check("ZADD z 1 a 2 b 3 c", "3").check("ZADD y 9 i", "1");
        bench.check("ZMPOP 3 none z y MIN", "[z [[a 1]]]").propagates("ZPOPMIN z 1").notifies("zpopmin z");
        bench.check("ZMPOP 2 z y MAX COUNT 9", "[z [[c 3] [b 2]]]").propagates("ZPOPMAX z 2");
        bench.notifies("zpopmax z; del z").check("ZMPOP 1 none MIN", "nil").propagates("");
        bench.script(
            "ZMPOP 0 z MIN => ERR numkeys should be greater than 0
             ZMPOP x z MIN => ERR numkeys should be greater than 0
             ZMPOP 2 z MIN => ERR syntax error
             ZMPOP 9223372036854775807 z MIN => ERR syntax error
             ZMPOP 1 z MIDDLE => ERR syntax error
             ZMPOP 1 z MIN COUNT => ERR syntax error
             ZMPOP 1 z MIN COUNT 0 => ERR count should be greater than 0
             ZMPOP 1 z MIN COUNT 1 COUNT 2 => ERR syntax error
             BZMPOP x 1 z MIN => ERR timeout is not a float or out of range
             BZMPOP -1 1 y MIN => ERR timeout is negative
             SET s v => OK
             ZMPOP 2 none s MIN => WRONGTYPE Operation against a key holding the wrong kind of value",
        );
        bench.check("BZMPOP 1 2 none y MIN COUNT 2", "[y [[i 9]]]").propagates("ZPOPMIN y 1");
    }

    #[test]
    fn what_need_not_wait_is_a_plain_pop_for_replicas() {
        let mut bench = Bench::new();
        bench.check("ZADD z 1.5 a 2 b", "2");
        bench.check("BZPOPMIN none z 0", "[z a 1.5]").propagates("ZPOPMIN z").notifies("zpopmin z");
        bench.protocol = Protocol::Resp3;
        bench.check("BZPOPMAX z 0.1", "[z b Double(2.0)]").propagates("ZPOPMAX z").notifies("zpopmax z; del z");
        bench.check("BZPOPMIN z x", "ERR timeout is not a float or out of range");
        bench.check("SET s v", "OK").check("BZPOPMIN none s 0", WRONG_TYPE);
    }
}
