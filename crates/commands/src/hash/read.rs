//! HGET, HGETALL, HSCAN and related commands: read a hash.

use quorate_values::Hash;

use super::HASH;
use crate::Arity::{AtLeast, Exactly};
use crate::exec::{answer_item, as_hash};
use crate::generic::cursor::{Cursor, Page};
use crate::generic::scan::{Options, Scanned};
use crate::{Access, Args, Exec, Flags, Keys, Outcome, Spec};

const FAST: Spec = HASH.on_keys(Flags::FAST_READ, &[(Keys::At(1), Access::READ)]);

const WHOLE: Spec = HASH
    .on_keys(Flags::READONLY, &[(Keys::At(1), Access::READ)])
    .with_tips(&["nondeterministic_output_order"])
    .complexity("O(N) for a hash of N fields");

/// HEXISTS key field
pub(crate) static HEXISTS: Spec = Spec::of(HASH, "hexists", Exactly(3), hexists)
    .on_keys(Flags::FAST_READ, &[(Keys::At(1), Access::LOOK)])
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Checks whether a hash has a field.")
    .arguments("key=key#0 field");

/// HGET key field
pub(crate) static HGET: Spec = Spec::of(FAST, "hget", Exactly(3), hget)
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns the value of a field of a hash.")
    .arguments("key=key#0 field");

/// HGETALL key
pub(crate) static HGETALL: Spec = Spec::of(WHOLE, "hgetall", Exactly(2), hgetall)
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns all fields of a hash with their values.")
    .arguments("key=key#0");

/// HKEYS key
pub(crate) static HKEYS: Spec =
    Spec::of(WHOLE, "hkeys", Exactly(2), hkeys).summary("Returns all fields of a hash.").arguments("key=key#0");

/// HLEN key
pub(crate) static HLEN: Spec = Spec::of(HASH, "hlen", Exactly(2), hlen)
    .on_keys(Flags::FAST_READ, &[(Keys::At(1), Access::LOOK)])
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns the number of fields of a hash.")
    .arguments("key=key#0");

/// HMGET key field [field ...]
pub(crate) static HMGET: Spec = Spec::of(FAST, "hmget", AtLeast(3), hmget)
    .complexity("O(N) for N fields")
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns the values of several fields of a hash.")
    .arguments("key=key#0 field*");

/// HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]
pub(crate) static HSCAN: Spec = Spec::of(WHOLE, "hscan", AtLeast(3), hscan)
    .with_tips(&["nondeterministic_output"])
    .since("2.8.0")
    .complexity("O(1) for each call, O(N) for a complete iteration over N fields")
    .summary("Iterates over the fields and values of a hash.")
    .arguments("key=key#0 cursor=integer pattern=pattern`MATCH`? count=integer`COUNT`? novalues=token`NOVALUES`?");

/// HSTRLEN key field
pub(crate) static HSTRLEN: Spec = Spec::of(HASH, "hstrlen", Exactly(3), hstrlen)
    .on_keys(Flags::FAST_READ, &[(Keys::At(1), Access::LOOK)])
    .since("3.2.0")
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns the length in bytes of the value of a field of a hash.")
    .arguments("key=key#0 field");

/// HVALS key
pub(crate) static HVALS: Spec =
    Spec::of(WHOLE, "hvals", Exactly(2), hvals).summary("Returns all values of a hash.").arguments("key=key#0");

fn hget(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let hash = as_hash(cx.keys.read(cx.db, args.at(1)))?;
    answer_item(&mut cx.reply, hash.and_then(|hash| hash.get(args.at(2))));
    Ok(())
}

fn hmget(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let hash = as_hash(cx.keys.read(cx.db, args.at(1)))?;
    cx.reply.array(args.len() - 2);
    for field in args.from(2) {
        answer_item(&mut cx.reply, hash.and_then(|hash| hash.get(field)));
    }
    Ok(())
}

fn hexists(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let found = cx.hash(args.at(1))?.is_some_and(|hash| hash.contains(args.at(2)));
    cx.reply.int(i64::from(found));
    Ok(())
}

fn hlen(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let len = cx.hash(args.at(1))?.map_or(0, Hash::len);
    cx.reply.count(len);
    Ok(())
}

fn hstrlen(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let value = cx.hash(args.at(1))?.and_then(|hash| hash.get(args.at(2)));
    let len = value.map_or(0, |value| value.text_len());
    cx.reply.count(len);
    Ok(())
}

fn hkeys(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let hash = as_hash(cx.keys.read(cx.db, args.at(1)))?;
    cx.reply.array(hash.map_or(0, Hash::len));
    for (field, _) in hash.iter().flat_map(|hash| hash.iter()) {
        answer_item(&mut cx.reply, Some(field));
    }
    Ok(())
}

fn hvals(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let hash = as_hash(cx.keys.read(cx.db, args.at(1)))?;
    cx.reply.array(hash.map_or(0, Hash::len));
    for (_, value) in hash.iter().flat_map(|hash| hash.iter()) {
        answer_item(&mut cx.reply, Some(value));
    }
    Ok(())
}

fn hgetall(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let hash = as_hash(cx.keys.read(cx.db, args.at(1)))?;
    cx.reply.map(hash.map_or(0, Hash::len));
    for (field, value) in hash.iter().flat_map(|hash| hash.iter()) {
        answer_item(&mut cx.reply, Some(field));
        answer_item(&mut cx.reply, Some(value));
    }
    Ok(())
}

fn hscan(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let cursor = Cursor::parse(args.at(2))?;
    let Some(hash) = as_hash(cx.keys.read(cx.db, args.at(1)))? else {
        return cursor.answer(&mut cx.reply, 0, &Page::default());
    };
    let options = Options::parse(args, 3, Scanned::Hash)?;
    let mut page = Page::default();
    let next = hash.scan(cursor.position, options.count, |field, value| page.add(&options, field, Some(value)));
    cursor.answer(&mut cx.reply, next, &page)
}

#[cfg(test)]
mod tests {
    use crate::testing::{Bench, WRONG_TYPE};

    #[test]
    fn a_hash_is_read_in_every_way() {
        let mut bench = Bench::new();
        bench.script(
            "HSET h a 1 b two => 2
             HGET h a => 1
             HGET h none => nil
             HGET none a => nil
             HMGET h a none b => [1 nil two]
             HMGET none a b => [nil nil]
             HEXISTS h a => 1
             HEXISTS h c => 0
             HLEN h => 2
             HLEN none => 0
             HSTRLEN h b => 3
             HSTRLEN h c => 0
             HKEYS h => [a b]
             HVALS h => [1 two]
             HGETALL h => [a 1 b two]
             HGETALL none => []
             HSCAN h 0 => [0 [a 1 b two]]
             HSCAN h 0 MATCH b* => [0 [b two]]
             HSCAN h 0 NOVALUES => [0 [a b]]
             HSCAN h 0 novalues MATCH b* COUNT 5 => [0 [b]]
             HSCAN h 0 NOSCORES => ERR NOSCORES option can only be used in ZSCAN
             HSCAN h 00 TYPE hash => ERR syntax error
             HSCAN none 0 FOO => [0 []]
             HSCAN none x => ERR invalid cursor
             HSCAN h 0 FOO => ERR syntax error
             SET s v => OK",
        );
        for line in ["HGET s a", "HMGET s a", "HGETALL s", "HKEYS s", "HLEN s", "HSCAN s 0", "HSTRLEN s a"] {
            bench.check(line, WRONG_TYPE);
        }
        bench.protocol = quorate_resp::Protocol::Resp3;
        bench.check("HGETALL h", "{a: 1, b: two}");
    }

    #[test]
    fn a_scan_of_a_large_hash_sees_each_field_once() {
        let mut bench = Bench::new();
        for number in 0..1000 {
            bench.check(&format!("HSET h field{number} {number}"), "1");
        }
        let (words, calls) = bench.scan("HSCAN h", "COUNT 50");
        let fields: std::collections::HashSet<_> = words.iter().step_by(2).collect();
        assert_eq!((words.len(), fields.len()), (2000, 1000));
        assert!(calls > 10, "{calls} calls for 1000 fields, 50 each");
    }
}
