//! SET and its older forms: replace the value of a key by a string.
//!
//! Replicas get the expiry as a point in time. So the key expires there at the same moment, even if the command arrives
//! late.

use quorate_stdx::UnixMs;

use super::STRING;
use super::compare::Comparison;
use crate::Arity::{AtLeast, Exactly};
use crate::exec::as_str;
use crate::expiry::{self, Unit, Wish};
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// PSETEX key milliseconds value
pub(crate) static PSETEX: Spec =
    Spec::of(STRING, "psetex", Exactly(4), |cx, args| set_until(cx, args, Unit::Milliseconds, "psetex"))
        .on_keys(Flags::GROWING, &[(Keys::At(1), Access::OVERWRITE)])
        .since("2.6.0")
        .summary("Sets the string value of a key, and its time to live in milliseconds.")
        .arguments("key=key#0 milliseconds=integer value");

/// SET key value [NX | XX | IFEQ value | IFNE value | IFDEQ digest | IFDNE digest] [GET]
/// [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]
pub(crate) static SET: Spec = Spec::of(STRING, "set", AtLeast(3), set)
    .on_keys(
        Flags::GROWING.and(Flags::RETURNS_VALUES),
        &[(Keys::At(1), Access::of(&["RW", "access", "update", "variable_flags"]))],
    )
    .with_precise_access(|args| {
        // Only GET and the comparisons read the old value.
        let reads = (3..args.len()).any(|at| args.is(at, "GET") || Comparison::parse(args, at).is_some());
        if reads { Access::READ_UPDATE } else { Access::OVERWRITE }
    })
    .summary("Sets the string value of a key, ignoring its type.")
    .arguments(
        "key=key#0 value condition?( nx=token`NX`@2.6.12 | xx=token`XX`@2.6.12 | comparison-value`IFEQ`@8.1.0 \
             | ifne-value`IFNE`@8.4.0 | ifdeq-digest`IFDEQ`@8.4.0 | ifdne-digest`IFDNE`@8.4.0 ) \
             get=token`GET`@6.2.0? expiration?( seconds=integer`EX`@2.6.12 | milliseconds=integer`PX`@2.6.12 | \
             unix-time-seconds=unix-time`EXAT`@6.2.0 | unix-time-milliseconds=unix-time`PXAT`@6.2.0 | \
             keepttl=token`KEEPTTL`@6.0.0 )",
    );

/// SETEX key seconds value
pub(crate) static SETEX: Spec =
    Spec::of(STRING, "setex", Exactly(4), |cx, args| set_until(cx, args, Unit::Seconds, "setex"))
        .on_keys(Flags::GROWING, &[(Keys::At(1), Access::OVERWRITE)])
        .since("2.0.0")
        .summary("Sets the string value of a key, and its time to live in seconds.")
        .arguments("key=key#0 seconds=integer value");

/// SETNX key value
pub(crate) static SETNX: Spec = Spec::of(STRING, "setnx", Exactly(3), setnx)
    .on_keys(Flags::FAST_GROWING, &[(Keys::At(1), Access::CREATE)])
    .summary("Sets the string value of a key if the key does not exist.")
    .arguments("key=key#0 value");

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition<'a> {
    Always,
    IfAbsent,
    IfPresent,
    If(Comparison<'a>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lifetime {
    Forever,
    Keep,
    Until(UnixMs),
}

pub(super) struct Options<'a> {
    pub(super) condition: Condition<'a>,
    pub(super) lifetime: Lifetime,
    pub(super) get: bool,
}

/// Whether this SET changes only a key that exists.
pub(crate) fn needs_key(cx: &mut Exec<'_, '_>, args: Args<'_>) -> bool {
    options(cx, args, 3, "set").is_ok_and(|options| match options.condition {
        Condition::IfPresent => true,
        Condition::If(comparison) => comparison.wants_equal,
        Condition::Always | Condition::IfAbsent => false,
    })
}

/// Parses the options of `command` from `at` on.
pub(super) fn options<'a>(
    cx: &Exec<'_, '_>,
    args: Args<'a>,
    mut at: usize,
    command: &'static str,
) -> Outcome<Options<'a>> {
    let mut condition = Condition::Always;
    let mut get = false;
    let mut wish = Wish::None;
    while at < args.len() {
        let may_be = |other: Condition<'_>| condition == Condition::Always || condition == other;
        if args.is(at, "NX") && may_be(Condition::IfAbsent) {
            condition = Condition::IfAbsent;
        } else if args.is(at, "XX") && may_be(Condition::IfPresent) {
            condition = Condition::IfPresent;
        } else if args.is(at, "GET") {
            get = true;
        } else if let Some(words) = wish.option(args, at, "KEEPTTL") {
            at += words - 1;
        } else {
            let fits = |comparison: &Comparison<'_>| match condition {
                Condition::If(before) => before.is_like(*comparison),
                other => other == Condition::Always,
            };
            condition = Condition::If(Comparison::parse(args, at).filter(fits).ok_or(CommandError::Syntax)?);
            at += 1;
        }
        at += 1;
    }
    let lifetime = match wish {
        Wish::None => Lifetime::Forever,
        Wish::Word => Lifetime::Keep,
        Wish::At(unit, value) => Lifetime::Until(expiry::parse(value, unit, cx.now, command)?),
    };
    Ok(Options { condition, lifetime, get })
}

fn set(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let value = args.at(2);
    if args.len() == 3 {
        cx.keys.set_str(cx.db, key, value, None);
        cx.changed(1);
        cx.notify(Class::STRING, "set", key);
        cx.reply.ok();
        return Ok(());
    }
    let options = options(cx, args, 3, "set")?;
    if options.get {
        super::get::answer(cx, key)?;
    }
    let found = cx.keys.find(cx.db, key);
    let refused = match options.condition {
        Condition::Always => false,
        Condition::IfAbsent => found.is_some(),
        Condition::IfPresent => found.is_none(),
        Condition::If(comparison) => !comparison.holds(as_str(found)?)?,
    };
    if refused {
        if !options.get {
            cx.reply.null();
        }
        return Ok(());
    }
    match options.lifetime {
        Lifetime::Until(at) if cx.expires_at_once(at) => {
            if cx.keys.find(cx.db, key).is_some() {
                cx.delete_instead(key, cx.keys.scope().lazy.expire);
            }
        }
        lifetime => store(cx, key, value, lifetime),
    }
    if matches!(options.condition, Condition::If(_)) {
        // The condition is decided, and some replicas don't know it. So they get a SET without it.
        match options.lifetime {
            Lifetime::Forever => cx.propagate(&[b"SET", key, value]),
            Lifetime::Keep => cx.propagate(&[b"SET", key, value, b"KEEPTTL"]),
            Lifetime::Until(_) => {}
        }
    }
    if !options.get {
        cx.reply.ok();
    }
    Ok(())
}

/// Stores the value, and propagates an expiry as a point in time.
pub(super) fn store(cx: &mut Exec<'_, '_>, key: &[u8], value: &[u8], lifetime: Lifetime) {
    let expiry = match lifetime {
        Lifetime::Forever => None,
        Lifetime::Keep => cx.keys.find(cx.db, key).and_then(|entry| entry.expiry()),
        Lifetime::Until(at) => Some(at),
    };
    cx.keys.set_str(cx.db, key, value, expiry);
    cx.changed(1);
    cx.notify(Class::STRING, "set", key);
    if let Lifetime::Until(at) = lifetime {
        cx.notify(Class::GENERIC, "expire", key);
        let at = at.0.to_string();
        cx.propagate(&[b"SET", key, value, b"PXAT", at.as_bytes()]);
    }
}

fn setnx(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let absent = cx.keys.find(cx.db, key).is_none();
    if absent {
        store(cx, key, args.at(2), Lifetime::Forever);
    }
    cx.reply.int(i64::from(absent));
    Ok(())
}

fn set_until(cx: &mut Exec<'_, '_>, args: Args<'_>, unit: Unit, command: &'static str) -> Outcome {
    let at = expiry::parse(args.at(2), unit, cx.now, command)?;
    store(cx, args.at(1), args.at(3), Lifetime::Until(at));
    cx.reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn an_expiry_in_the_past_stores_nothing_and_removes_the_old_value() {
        let mut bench = Bench::new();
        bench.check("SET k v PXAT 1", "OK").propagates("").check("DBSIZE", "0").check("SET k v", "OK");
        bench.check("SET k w PXAT 1 GET", "v").propagates("DEL k").notifies("del k").check("DBSIZE", "0");
    }

    #[test]
    fn set_keeps_its_conditions() {
        Bench::new().script(
            "SET k v XX => nil
             SET k v NX => OK
             SET k w NX => nil
             SET k w XX GET => v
             SET k x NX GET => w
             GET k => w
             SET new x NX GET => nil
             GET new => x
             SET k v NX XX => ERR syntax error
             SET k v EX => ERR syntax error
             SET k v EX 1 PX 1 => ERR syntax error
             SET k v EX 0 => ERR invalid expire time in 'set' command
             SET k v EX x => ERR value is not an integer or out of range
             SETNX k v => 0
             SETNX k2 v => 1
             HSET h f v => 1
             SET h v GET => WRONGTYPE Operation against a key holding the wrong kind of value
             SET h v => OK",
        );
    }

    #[test]
    fn expiries_are_passed_on_as_points_in_time() {
        let mut bench = Bench::new();
        bench.check("SET k v EX 10", "OK").propagates("SET k v PXAT 1010000").notifies("set k; expire k");
        bench.check("SETEX k 5 v", "OK").propagates("SET k v PXAT 1005000");
        bench.check("PSETEX k 5 v", "OK").propagates("SET k v PXAT 1000005");
        bench.check("SET k w KEEPTTL", "OK").propagates("SET k w KEEPTTL").check("PTTL k", "5");
        bench.check("SET k w", "OK").propagates("SET k w").check("PTTL k", "-1");
        bench.check("SETEX k 0 v", "ERR invalid expire time in 'setex' command");
        bench.check("SETEX k 9223372036854775807 v", "ERR invalid expire time in 'setex' command");
    }

    #[test]
    fn a_value_is_replaced_or_removed_only_if_it_is_the_one_that_was_named() {
        let mut bench = Bench::new();
        bench.check("SET k a PX 1000", "OK").check("SET k b IFEQ x", "nil").propagates("").check("GET k", "a");
        bench.check("SET k b IFEQ a KEEPTTL", "OK").propagates("SET k b KEEPTTL").check("PTTL k", "1000");
        bench.check("SET k c IFEQ b GET", "b").propagates("SET k c").check("SET k d IFEQ b GET", "c").propagates("");
        bench.check("SET k 5 PX 10 IFEQ c", "OK").propagates("SET k 5 PXAT 1000010").check("SET k 6 IFEQ 5", "OK");
        bench.script(
            "SET none a IFEQ a => nil
             SET k a NX IFEQ a => ERR syntax error
             SET k a IFEQ a XX => ERR syntax error
             SET k a IFEQ => ERR syntax error
             HSET h f v => 1
             SET h a IFEQ a => WRONGTYPE Operation against a key holding the wrong kind of value
             DELIFEQ h a => WRONGTYPE Operation against a key holding the wrong kind of value
             DELIFEQ none a => 0",
        );
        bench.check("DELIFEQ k 5", "0").propagates("").check("DELIFEQ k 6", "1").propagates("DEL k").notifies("del k");
        bench.check("EXISTS k", "0");
    }
}
