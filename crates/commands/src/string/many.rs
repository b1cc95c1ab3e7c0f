//! MGET, MSET, MSETEX and MSETNX: read and set several strings at once.

use std::ops::Range;

use quorate_values::ValueRef;

use super::STRING;
use super::set::{self, Condition, Lifetime};
use crate::Arity::AtLeast;
use crate::spec::Indices;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec, Split};

const PAIRS: Keys = Keys::Span { first: 1, last: -1, step: 2 };

/// MGET key [key ...]
pub(crate) static MGET: Spec = Spec::of(STRING, "mget", AtLeast(2), mget)
    .on_keys(Flags::FAST_READ, &[(Keys::all_from(1), Access::READ)])
    .with_split(Split::Items)
    .with_tips(&["request_policy:multi_shard"])
    .complexity("O(N) for N keys")
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns the string values of several keys.")
    .arguments("key=key#0*");

/// MSET key value [key value ...]
pub(crate) static MSET: Spec = Spec::of(STRING, "mset", AtLeast(3), mset)
    .on_keys(Flags::GROWING, &[(PAIRS, Access::OVERWRITE)])
    .with_split(Split::Pairs)
    .with_tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
    .since("1.0.1")
    .complexity("O(N) for N keys")
    .summary("Sets the string values of several keys at once.")
    .arguments("data*{ key=key#0 value }");

/// MSETEX numkeys key value [key value ...] [NX | XX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL] (from Valkey 9.1)
pub(crate) static MSETEX: Spec = Spec::of(STRING, "msetex", AtLeast(4), msetex)
    .on_keys(Flags::GROWING, &[(Keys::Parsed(find_counted), Access::OVERWRITE)])
    .with_tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
    .since("9.1.0")
    .complexity("O(N) for N keys")
    .summary("Sets the string values of several keys, and optionally their expiry.")
    .arguments(
        "numkeys=integer data*{ key=key#0 value } condition?( nx=token`NX` | xx=token`XX` ) expiration?( \
             seconds=integer`EX` | milliseconds=integer`PX` | unix-time-seconds=unix-time`EXAT` | \
             unix-time-milliseconds=unix-time`PXAT` | keepttl=token`KEEPTTL` )",
    );

/// MSETNX key value [key value ...]
pub(crate) static MSETNX: Spec = Spec::of(STRING, "msetnx", AtLeast(3), msetnx)
    .on_keys(Flags::GROWING, &[(PAIRS, Access::CREATE)])
    .since("1.0.1")
    .complexity("O(N) for N keys")
    .summary("Sets the string values of several keys if none of the keys exists.")
    .arguments("data*{ key=key#0 value }");

fn mget(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    cx.reply.array(args.len() - 1);
    for key in args.from(1) {
        match cx.keys.read(cx.db, key).map(|entry| entry.value()) {
            Some(ValueRef::Str(text)) => cx.reply.bulk(text.text(&mut itoa::Buffer::new())),
            _ => cx.reply.null(),
        }
    }
    Ok(())
}

fn mset(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    pairs(args, "mset")?;
    store(cx, args);
    cx.reply.ok();
    Ok(())
}

/// The arguments of MSETEX that are keys and values.
fn counted(args: Args<'_>) -> Outcome<Range<usize>> {
    const RANGE: CommandError = CommandError::text("ERR invalid numkeys value or out of range");
    let count = args.int(1).ok().and_then(|count| i32::try_from(count).ok()).filter(|count| *count > 0);
    let end = 2 + 2 * count.ok_or(RANGE)? as usize;
    if end <= args.len() { Ok(2..end) } else { Err(CommandError::Syntax) }
}

fn find_counted(args: Args<'_>, indices: &mut Indices) {
    indices.extend(counted(args).unwrap_or_default().step_by(2));
}

fn msetex(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let counted = counted(args)?;
    let options = set::options(cx, args, counted.end, "msetex")?;
    let wanted = match options.condition {
        Condition::Always => None,
        Condition::IfAbsent => Some(false),
        Condition::IfPresent => Some(true),
        Condition::If(_) => return Err(CommandError::Syntax),
    };
    if options.get {
        return Err(CommandError::Syntax);
    }
    let pairs = &args.words()[counted];
    let mut keys = pairs.iter().step_by(2);
    if wanted.is_some_and(|wanted| keys.any(|key| cx.keys.find(cx.db, key).is_some() != wanted)) {
        cx.reply.int(0);
        return Ok(());
    }
    for pair in pairs.as_chunks::<2>().0 {
        set::store(cx, pair[0], pair[1], options.lifetime);
        // Other servers don't know MSETEX.
        if options.lifetime == Lifetime::Keep {
            cx.propagate(&[b"SET", pair[0], pair[1], b"KEEPTTL"]);
        }
    }
    if options.lifetime == Lifetime::Forever {
        cx.propagate(&[&[&b"MSET"[..]], pairs].concat());
    }
    cx.reply.int(1);
    Ok(())
}

fn msetnx(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    pairs(args, "msetnx")?;
    let are_free = args.from(1).as_chunks::<2>().0.iter().all(|pair| cx.keys.find(cx.db, pair[0]).is_none());
    if are_free {
        store(cx, args);
    }
    cx.reply.int(i64::from(are_free));
    Ok(())
}

fn pairs(args: Args<'_>, name: &str) -> Outcome {
    if args.len() % 2 == 1 { Ok(()) } else { Err(CommandError::Arity(name.to_owned())) }
}

fn store(cx: &mut Exec<'_, '_>, args: Args<'_>) {
    for pair in args.from(1).as_chunks::<2>().0 {
        cx.keys.set_str(cx.db, pair[0], pair[1], None);
        cx.notify(Class::STRING, "set", pair[0]);
    }
    cx.changed(args.len() / 2);
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn several_keys_are_read_and_written_at_once() {
        Bench::new().script(
            "MSET a 1 b 2 a 3 => OK
             HSET h f v => 1
             MGET a b none h a => [3 2 nil nil 3]
             MSET a 1 b => ERR wrong number of arguments for 'mset' command
             MSETNX c 1 a 2 => 0
             MGET c a => [nil 3]
             MSETNX c 1 d 2 => 1
             MGET c d => [1 2]",
        );
    }

    #[test]
    fn several_keys_get_the_same_expiry() {
        let mut bench = Bench::new();
        bench.check("MSETEX 2 {t}a 1 {t}b 2 EX 10", "1").notifies("set {t}a; expire {t}a; set {t}b; expire {t}b");
        bench.propagates("SET {t}a 1 PXAT 1010000; SET {t}b 2 PXAT 1010000");
        bench.check("MSETEX 2 {t}a 3 {t}c 4 NX", "0").propagates("").check("MSETEX 2 {t}a 3 {t}c 4 XX", "0");
        bench.check("MSETEX 2 {t}a 3 {t}b 4 XX KEEPTTL", "1").check("PTTL {t}b", "10000");
        bench.check("MSETEX 1 {t}a 5", "1").propagates("MSET {t}a 5").check("PTTL {t}a", "-1");
        bench.script(
            "MSETEX 0 {t}a 1 => ERR invalid numkeys value or out of range
             MSETEX x {t}a 1 => ERR invalid numkeys value or out of range
             MSETEX 2 {t}a 1 => ERR syntax error
             MSETEX 1 {t}a 1 GET => ERR syntax error
             MSETEX 1 {t}a 1 NX XX => ERR syntax error
             MSETEX 1 {t}a 1 EX 1 PX 1 => ERR syntax error
             MSETEX 1 {t}a 1 EX 0 => ERR invalid expire time in 'msetex' command",
        );
        bench.settings.refuses_locks = true;
        assert!(bench.run("MSETEX 1 {t}a 1 PX 9").starts_with("QUARANTINE "));
    }
}
