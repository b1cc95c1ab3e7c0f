//! HEXPIRE, HTTL, HPERSIST and related commands: the expiry of hash fields.
//!
//! As with keys, replicas get the expiry as a point in time. If a field is removed at once, they get the removal.

use quorate_stdx::UnixMs;
use quorate_values::Hash;

use super::{HASH, fields};
use crate::Arity::AtLeast;
use crate::expiry::Unit;
use crate::generic::expire::Conditions;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Origin, Outcome, Spec};

/// The latest expiry of a field. Redis has 46 bits for it.
const LATEST: UnixMs = UnixMs((1 << 46) - 1);

const WORDING: fields::Wording = "ERR Parameter `numFields` should be greater than 0";

const EXPIRING: Spec =
    HASH.on_keys(Flags::FAST_WRITE, &[(Keys::At(1), Access::UPDATE)]).since("7.4.0").complexity("O(N) for N fields");

/// HEXPIRE key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
pub(crate) static HEXPIRE: Spec =
    Spec::of(EXPIRING, "hexpire", AtLeast(6), |cx, args| hexpire(cx, args, Unit::Seconds, "hexpire"))
        .summary("Sets the time to live of fields of a hash in seconds.")
        .arguments(
            "key=key#0 seconds=integer condition?( nx=token`NX` | xx=token`XX` | gt=token`GT` | lt=token`LT` ) \
             fields`FIELDS`{ numfields=integer field* }",
        );

/// HEXPIREAT key unix-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
pub(crate) static HEXPIREAT: Spec =
    Spec::of(EXPIRING, "hexpireat", AtLeast(6), |cx, args| hexpire(cx, args, Unit::UnixSeconds, "hexpireat"))
        .summary("Sets the expiration time of fields of a hash, as Unix time in seconds.")
        .arguments(
            "key=key#0 unix-time-seconds=unix-time condition?( nx=token`NX` | xx=token`XX` | gt=token`GT` | \
             lt=token`LT` ) fields`FIELDS`{ numfields=integer field* }",
        );

/// HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
pub(crate) static HPEXPIRE: Spec =
    Spec::of(EXPIRING, "hpexpire", AtLeast(6), |cx, args| hexpire(cx, args, Unit::Milliseconds, "hpexpire"))
        .summary("Sets the time to live of fields of a hash in milliseconds.")
        .arguments(
            "key=key#0 milliseconds=integer condition?( nx=token`NX` | xx=token`XX` | gt=token`GT` | lt=token`LT` \
             ) fields`FIELDS`{ numfields=integer field* }",
        );

/// HPEXPIREAT key unix-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
pub(crate) static HPEXPIREAT: Spec =
    Spec::of(EXPIRING, "hpexpireat", AtLeast(6), |cx, args| hexpire(cx, args, Unit::UnixMilliseconds, "hpexpireat"))
        .summary("Sets the expiration time of fields of a hash, as Unix time in milliseconds.")
        .arguments(
            "key=key#0 unix-time-milliseconds=unix-time condition?( nx=token`NX` | xx=token`XX` | gt=token`GT` | \
             lt=token`LT` ) fields`FIELDS`{ numfields=integer field* }",
        );

/// HPERSIST key FIELDS numfields field [field ...]
pub(crate) static HPERSIST: Spec = Spec::of(EXPIRING, "hpersist", AtLeast(5), hpersist)
    .summary("Removes the expiration time of fields of a hash.")
    .arguments("key=key#0 fields`FIELDS`{ numfields=integer field* }");

const ASKING: Spec =
    HASH.on_keys(Flags::FAST_READ, &[(Keys::At(1), Access::READ)]).since("7.4.0").complexity("O(N) for N fields");

/// HEXPIRETIME key FIELDS numfields field [field ...]
pub(crate) static HEXPIRETIME: Spec =
    Spec::of(ASKING, "hexpiretime", AtLeast(5), |cx, args| show(cx, args, |at, _| in_seconds(at)))
        .summary("Returns the expiration time of fields of a hash, as Unix time in seconds.")
        .arguments("key=key#0 fields`FIELDS`{ numfields=integer field* }");

/// HPEXPIRETIME key FIELDS numfields field [field ...]
pub(crate) static HPEXPIRETIME: Spec =
    Spec::of(ASKING, "hpexpiretime", AtLeast(5), |cx, args| show(cx, args, |at, _| at))
        .summary("Returns the expiration time of fields of a hash, as Unix time in milliseconds.")
        .arguments("key=key#0 fields`FIELDS`{ numfields=integer field* }");

/// HTTL key FIELDS numfields field [field ...]
pub(crate) static HTTL: Spec =
    Spec::of(ASKING, "httl", AtLeast(5), |cx, args| show(cx, args, |at, now| in_seconds((at - now).max(0))))
        .with_tips(&["nondeterministic_output"])
        .summary("Returns the time to live of fields of a hash in seconds.")
        .arguments("key=key#0 fields`FIELDS`{ numfields=integer field* }");

/// HPTTL key FIELDS numfields field [field ...]
pub(crate) static HPTTL: Spec =
    Spec::of(ASKING, "hpttl", AtLeast(5), |cx, args| show(cx, args, |at, now| (at - now).max(0)))
        .with_tips(&["nondeterministic_output"])
        .summary("Returns the time to live of fields of a hash in milliseconds.")
        .arguments("key=key#0 fields`FIELDS`{ numfields=integer field* }");

/// The point in time at which fields expire. A later one than [`LATEST`] is an error. But Valkey has later ones, which
/// become this one in its replicas.
pub(super) fn point(cx: &Exec<'_, '_>, unit: Unit, value: i64, name: &'static str) -> Outcome<UnixMs> {
    let at = unit.at(value, cx.now).filter(|at| *at <= LATEST || cx.origin == Origin::Replication);
    at.map(|at| at.min(LATEST)).ok_or(CommandError::InvalidExpire(name))
}

/// Rounds up, so that a remaining time below one second is not 0.
fn in_seconds(milliseconds: i64) -> i64 {
    milliseconds.saturating_add(999) / 1000
}

/// HEXPIRE replies with one of these four numbers for each field.
const ABSENT: i64 = -2;
const REFUSED: i64 = 0;
const SET: i64 = 1;
const REMOVED: i64 = 2;

/// Runs `change` on each field that exists. Replies with a number for each field, and returns these.
fn change_each(
    cx: &mut Exec<'_, '_>,
    key: &[u8],
    fields: &[&[u8]],
    change: impl Fn(&mut Hash, &[u8]) -> i64,
) -> Outcome<Vec<i64>> {
    let outcomes = cx.with_hash(key, fields, |hash, _| {
        fields.iter().map(|field| if hash.contains(field) { change(hash, field) } else { ABSENT }).collect()
    })?;
    let outcomes = outcomes.unwrap_or_else(|| vec![ABSENT; fields.len()]);
    cx.reply.array(outcomes.len());
    for outcome in &outcomes {
        cx.reply.int(*outcome);
    }
    Ok(outcomes)
}

fn hexpire(cx: &mut Exec<'_, '_>, args: Args<'_>, unit: Unit, name: &'static str) -> Outcome {
    let key = args.at(1);
    cx.hash(key)?;
    let value = args.int(2)?;
    if value < 0 {
        return Err(CommandError::text("ERR invalid expire time, must be >= 0"));
    }
    let at = point(cx, unit, value, name)?;
    let mut conditions = Conditions::default();
    let fields = fields::parse_among(args, 3, (1, WORDING), fields::MISSING, |at| {
        // Unlike a key, fields take only one condition.
        let is_first = conditions == Conditions::default();
        *conditions.named(args, at)? = true;
        is_first.then_some(1)
    })?;
    let goes_at_once = cx.expires_at_once(at);
    let outcomes = change_each(cx, key, fields, |hash, field| {
        if !conditions.allow(hash.expiry(field), at) {
            return REFUSED;
        }
        if goes_at_once {
            hash.remove(field);
            return REMOVED;
        }
        hash.set_expiry(field, Some(at));
        SET
    })?;
    let those = |outcome| -> Vec<&[u8]> {
        fields.iter().zip(&outcomes).filter(|(_, other)| **other == outcome).map(|(field, _)| *field).collect()
    };
    pass_on(cx, key, at, &those(SET), &those(REMOVED));
    Ok(())
}

/// Propagates and notifies that the fields `set` expire at `at`, and that the fields `removed` are gone.
pub(super) fn pass_on(cx: &mut Exec<'_, '_>, key: &[u8], at: UnixMs, set: &[&[u8]], removed: &[&[u8]]) {
    if !set.is_empty() {
        cx.announce(key, set.len(), Class::HASH, "hexpire");
        let mut at_text = itoa::Buffer::new();
        let count = set.len().to_string();
        let at = at_text.format(at.0).as_bytes();
        cx.propagate(&fields::request(&[b"HPEXPIREAT", key, at], &count, set));
    }
    if !removed.is_empty() {
        cx.shrunk(key, removed.len(), Class::HASH, "hdel");
        cx.propagate(&[&[b"HDEL", key], removed].concat());
    }
}

fn hpersist(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    cx.hash(key)?;
    let fields = fields::parse(args, 2, 1, WORDING)?;
    let outcomes = change_each(cx, key, fields, |hash, field| {
        if hash.expiry(field).is_none() {
            return -1;
        }
        hash.set_expiry(field, None);
        SET
    })?;
    let changed = outcomes.iter().filter(|outcome| **outcome == SET).count();
    if changed > 0 {
        cx.announce(key, changed, Class::HASH, "hpersist");
    }
    Ok(())
}

/// Replies for each field with `show(expiry, now)`, -1 without expiry, or -2 if there is no such field.
fn show(cx: &mut Exec<'_, '_>, args: Args<'_>, show: fn(i64, i64) -> i64) -> Outcome {
    let key = args.at(1);
    let now = cx.now.0;
    cx.hash(key)?;
    let fields = fields::parse(args, 2, 1, WORDING)?;
    let hash = crate::exec::as_hash(cx.keys.peek(cx.db, key))?;
    cx.reply.array(fields.len());
    for field in fields {
        let number = match hash.filter(|hash| hash.contains(field)).map(|hash| hash.expiry(field)) {
            None => ABSENT,
            Some(None) => -1,
            Some(Some(at)) => show(at.0, now),
        };
        cx.reply.int(number);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn fields_expire_when_they_were_told_to_and_the_hash_with_the_last() {
        let mut bench = Bench::new();
        bench.check("HSET h a 1 b 2 c 3", "3");
        bench.check("HEXPIRE h 10 FIELDS 3 a b none", "[1 1 -2]").notifies("hexpire h");
        bench.propagates("HPEXPIREAT h 1010000 FIELDS 2 a b");
        bench.check("HPEXPIRE h 5 FIELDS 1 a", "[1]").propagates("HPEXPIREAT h 1000005 FIELDS 1 a");
        bench.check("HEXPIREAT h 2000 FIELDS 1 c", "[1]").propagates("HPEXPIREAT h 2000000 FIELDS 1 c");
        bench.check("HPEXPIREAT h 3000000 FIELDS 1 c", "[1]").propagates("HPEXPIREAT h 3000000 FIELDS 1 c");
        bench.check("HTTL h FIELDS 4 a b c none", "[1 10 2000 -2]").check("HPTTL h FIELDS 2 a b", "[5 10000]");
        bench.check("HEXPIRETIME h FIELDS 1 a", "[1001]").check("HPEXPIRETIME h FIELDS 1 a", "[1000005]");
        bench.now += 5;
        bench.check("HGETALL h", "[b 2 c 3]").check("HLEN h", "2");
        bench.now = 1_010_000;
        bench.check("HGET h b", "nil").check("HKEYS h", "[c]").check("HRANDFIELD h 5", "[c]");
        bench.now = 3_000_000;
        bench.check("HEXISTS h c", "0").check("DBSIZE", "0");
    }

    #[test]
    fn a_point_in_the_past_removes_fields_at_once() {
        let mut bench = Bench::new();
        for line in ["HEXPIRE h 0", "HPEXPIRE h 0", "HEXPIREAT h 1", "HPEXPIREAT h 999999"] {
            bench.check("HSET h a 1 b 2", "2").check(&format!("{line} FIELDS 1 a"), "[2]");
            bench.propagates("HDEL h a").notifies("hdel h");
            bench.check(&format!("{line} FIELDS 2 b a"), "[2 -2]").notifies("hdel h; del h").check("EXISTS h", "0");
        }
    }

    #[test]
    fn replicas_of_valkey_take_times_that_clients_can_not_set() {
        let mut bench = Bench::new();
        bench.check("HSET h a 1 b 2", "2").origin = crate::Origin::Replication;
        bench.check("HPEXPIREAT h 9000000000000000 FIELDS 1 a", "[1]");
        bench.check("HSETEX h PXAT 9000000000000000 FIELDS 1 b 3", "1");
        bench.check("HPEXPIRETIME h FIELDS 2 a b", "[70368744177663 70368744177663]");
    }

    #[test]
    fn conditions_look_at_the_expiry_of_each_field() {
        let mut bench = Bench::new();
        bench.script(
            "HSET h a 1 b 2 => 2
             HEXPIRE h 100 XX FIELDS 1 a => [0]
             HEXPIRE h 100 GT FIELDS 1 a => [0]
             HEXPIRE h 100 NX FIELDS 1 a => [1]
             HEXPIRE h 100 NX FIELDS 2 a b => [0 1]
             HEXPIRE h 50 GT FIELDS 1 a => [0]
             HEXPIRE h 200 GT FIELDS 1 a => [1]
             HEXPIRE h 300 LT FIELDS 1 a => [0]
             HPERSIST h FIELDS 3 a b none => [1 1 -2]
             HPERSIST h FIELDS 1 a => [-1]
             HEXPIRE h 100 LT FIELDS 1 a => [1]
             HTTL h FIELDS 2 a b => [100 -1]
             HEXPIRE none 100 FIELDS 2 a b => [-2 -2]
             HPERSIST none FIELDS 1 a => [-2]
             HTTL none FIELDS 1 a => [-2]",
        );
        bench.check("HPERSIST h FIELDS 1 a", "[1]").propagates("HPERSIST h FIELDS 1 a").notifies("hpersist h");
    }

    #[test]
    fn what_changes_a_value_leaves_its_expiry_and_what_replaces_it_does_not() {
        let mut bench = Bench::new();
        bench.check("HSET h n 1 f 1.5 s x", "3").check("HEXPIRE h 100 FIELDS 3 n f s", "[1 1 1]");
        bench.check("HINCRBY h n 1", "2").propagates("HINCRBY h n 1");
        bench.check("HINCRBYFLOAT h f 1", "2.5");
        bench.propagates("HSET h f 2.5; HPEXPIREAT h 1100000 FIELDS 1 f");
        bench.check("HSET h s y", "0").check("HTTL h FIELDS 3 n f s", "[100 100 -1]");
        bench.check("COPY h g", "1").check("HTTL g FIELDS 2 n s", "[100 -1]");
        bench.check("RENAME g k", "OK").check("HTTL k FIELDS 1 n", "[100]");
        bench.check("HDEL h n", "1").check("HSET h n 1", "1").check("HTTL h FIELDS 1 n", "[-1]");
    }

    #[test]
    fn what_is_not_as_the_grammar_says_is_refused() {
        let mut bench = Bench::new();
        bench.script(
            "HSET h a 1 => 1
             SET s v => OK
             HEXPIRE s 1 FIELDS 1 a => WRONGTYPE Operation against a key holding the wrong kind of value
             HTTL s FIELDS 1 a => WRONGTYPE Operation against a key holding the wrong kind of value
             HPERSIST s FIELDS 1 a => WRONGTYPE Operation against a key holding the wrong kind of value
             HEXPIRE h x FIELDS 1 a => ERR value is not an integer or out of range
             HEXPIRE h -1 FIELDS 1 a => ERR invalid expire time, must be >= 0
             HEXPIRE h 70368744177664 FIELDS 1 a => ERR invalid expire time in 'hexpire' command
             HPEXPIREAT h 70368744177664 FIELDS 1 a => ERR invalid expire time in 'hpexpireat' command
             HPEXPIREAT h 70368744177663 FIELDS 1 a => [1]
             HEXPIRE h 1 NX XX FIELDS 1 a => ERR Mandatory argument FIELDS is missing or not at the right position
             HEXPIRE h 1 FOO 1 a b => ERR Mandatory argument FIELDS is missing or not at the right position
             HEXPIRE h 1 FIELDS 0 a => ERR Parameter `numFields` should be greater than 0
             HEXPIRE h 1 FIELDS x a => ERR Parameter `numFields` should be greater than 0
             HEXPIRE h 1 FIELDS 2 a => ERR The `numfields` parameter must match the number of arguments
             HTTL h FIELDS 1 a b => ERR The `numfields` parameter must match the number of arguments
             HTTL h FIELDS 9223372036854775807 a => ERR The `numfields` parameter must match the number of arguments",
        );
    }
}
