//! SCAN, KEYS, RANDOMKEY and DBSIZE, and the options that SCAN, HSCAN, SSCAN and ZSCAN share.

use quorate_values::{Case, glob_is_literal, glob_matches, glob_prefix, parse_u64_leniently};

use super::{GENERIC, SERVER};
use crate::Arity::{AtLeast, Exactly};
use crate::split::Shards;
use crate::{Args, CommandError, Exec, Flags, Outcome, Spec, Split};

/// DBSIZE
pub(crate) static DBSIZE: Spec = Spec::of(SERVER, "dbsize", Exactly(1), dbsize)
    .with_flags(Flags::FAST_READ)
    .with_split(Split::Shards(Shards::Count))
    .with_tips(&["request_policy:all_shards", "response_policy:agg_sum"])
    .summary("Returns the number of keys in the selected database.");

/// KEYS pattern
pub(crate) static KEYS: Spec = Spec::of(GENERIC, "keys", Exactly(2), keys)
    .with_flags(Flags::READONLY.and(Flags::EXCLUSIVE).and(Flags::DANGEROUS))
    .with_split(Split::Shards(Shards::Names))
    .with_tips(&["request_policy:all_shards", "nondeterministic_output_order"])
    .complexity("O(N) for N keys in the database")
    .summary("Returns all keys that match a pattern.")
    .arguments("pattern=pattern");

/// RANDOMKEY
pub(crate) static RANDOMKEY: Spec = Spec::of(GENERIC, "randomkey", Exactly(1), randomkey)
    .with_flags(Flags::READONLY.and(Flags::WALKS))
    .with_split(Split::Shards(Shards::Random))
    .with_tips(&["request_policy:all_shards", "response_policy:special", "nondeterministic_output"])
    .summary("Returns a key chosen at random.");

/// SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]
pub(crate) static SCAN: Spec = Spec::of(GENERIC, "scan", AtLeast(2), scan)
    .with_flags(Flags::READONLY.and(Flags::WALKS))
    .with_split(Split::Shards(Shards::Cursor))
    .with_tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"])
    .since("2.8.0")
    .complexity("O(1) for each call, O(N) for a complete iteration over N keys")
    .summary("Iterates over the keys of the selected database.")
    .arguments("cursor=integer pattern=pattern`MATCH`? count=integer`COUNT`? type`TYPE`@6.0.0?");

/// What SCAN, HSCAN, SSCAN and ZSCAN iterate over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scanned {
    Keyspace,
    Hash,
    Set,
    SortedSet,
}

/// The options of SCAN, HSCAN, SSCAN and ZSCAN.
pub(crate) struct Options<'a> {
    /// Approximate number of elements to look at.
    pub(crate) count: usize,
    /// Whether to leave out values or scores (NOVALUES, NOSCORES).
    pub(crate) names_only: bool,
    pattern: Option<&'a [u8]>,
    kind: Option<&'static str>,
}

impl<'a> Options<'a> {
    /// Parses the options from the argument at `from` on.
    pub(crate) fn parse(args: Args<'a>, from: usize, scanned: Scanned) -> Outcome<Options<'a>> {
        let mut options = Options { count: 10, names_only: false, pattern: None, kind: None };
        let mut at = from;
        while at < args.len() {
            if is_names_only(args, at, scanned)? {
                options.names_only = true;
                at += 1;
                continue;
            }
            let value = args.get(at + 1).ok_or(CommandError::Syntax)?;
            if args.is(at, "COUNT") {
                let count = args.int(at + 1)?;
                options.count = usize::try_from(count).ok().filter(|&count| count > 0).ok_or(CommandError::Syntax)?;
            } else if args.is(at, "MATCH") {
                options.pattern = Some(value).filter(|pattern| *pattern != b"*");
            } else if args.is(at, "TYPE") && scanned == Scanned::Keyspace {
                options.kind = Some(type_name(value)?);
            } else {
                return Err(CommandError::Syntax);
            }
            at += 2;
        }
        Ok(options)
    }

    /// Whether `name` matches the pattern of MATCH. True without MATCH.
    pub(crate) fn accepts(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob_matches(pattern, name, Case::Sensitive))
    }
}

/// Whether the argument at `at` leaves out values or scores. Fails if the command has none.
fn is_names_only(args: Args<'_>, at: usize, scanned: Scanned) -> Outcome<bool> {
    match scanned {
        Scanned::Hash if args.is(at, "NOVALUES") => Ok(true),
        Scanned::SortedSet if args.is(at, "NOSCORES") => Ok(true),
        _ if args.is(at, "NOVALUES") => Err(CommandError::text("ERR NOVALUES option can only be used in HSCAN")),
        _ if args.is(at, "NOSCORES") => Err(CommandError::text("ERR NOSCORES option can only be used in ZSCAN")),
        _ => Ok(false),
    }
}

/// The type of this name, ignoring case.
fn type_name(name: &[u8]) -> Outcome<&'static str> {
    let all = ["string", "list", "set", "zset", "hash", "stream"];
    let named = all.into_iter().find(|known| name.eq_ignore_ascii_case(known.as_bytes()));
    named.ok_or_else(|| CommandError::Bytes([b"ERR unknown type name '", name, b"'"].concat()))
}

pub(super) fn parse_cursor(text: &[u8]) -> Outcome<u64> {
    parse_u64_leniently(text).ok_or(CommandError::text("ERR invalid cursor"))
}

fn scan(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let cursor = parse_cursor(args.at(1))?;
    let options = Options::parse(args, 2, Scanned::Keyspace)?;
    let mut found = Vec::with_capacity(1024);
    let mut count = 0;
    let next = cx.keys.scan(cx.db, cursor, options.count, |entry| {
        let is_wanted = options.kind.is_none_or(|wanted| entry.value().type_name() == wanted);
        if options.accepts(entry.key()) && is_wanted {
            quorate_resp::push_bulk(&mut found, entry.key());
            count += 1;
        }
    });
    cx.reply.array(2);
    cx.reply.bulk(itoa::Buffer::new().format(next).as_bytes());
    cx.reply.array(count);
    cx.reply.raw(&found);
    Ok(())
}

fn keys(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let pattern = args.at(1);
    let place = cx.reply.deferred();
    let mut found = 0;
    if glob_is_literal(pattern) {
        if cx.keys.has_committed(cx.db, pattern) {
            cx.reply.bulk(pattern);
            found = 1;
        }
        cx.reply.close_array(place, found);
        return Ok(());
    }
    let prefix = glob_prefix(pattern);
    let mut cursor = 0;
    loop {
        cursor = cx.keys.scan(cx.db, cursor, usize::MAX, |entry| {
            // In KEYS, a single `*` matches the empty key too. `glob_matches` doesn't do that.
            let key = entry.key();
            if pattern == b"*" || key.starts_with(prefix) && glob_matches(pattern, key, Case::Sensitive) {
                cx.reply.bulk(key);
                found += 1;
            }
        });
        if cursor == 0 {
            break;
        }
    }
    cx.reply.close_array(place, found);
    Ok(())
}

fn randomkey(cx: &mut Exec<'_, '_>, _args: Args<'_>) -> Outcome {
    cx.reply.bulk_or_null(cx.keys.random_key(cx.db).as_deref());
    Ok(())
}

fn dbsize(cx: &mut Exec<'_, '_>, _args: Args<'_>) -> Outcome {
    let len = cx.keys.space().committed_len(cx.db);
    cx.reply.count(len);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use crate::testing::Bench;

    #[test]
    fn a_scan_sees_each_key_once() {
        let mut bench = Bench::new();
        for number in 0..500 {
            bench.check(&format!("SET {{tag{}}}key{number} v", number % 7), "OK");
        }
        let (keys, calls) = bench.scan("SCAN", "COUNT 20");
        assert_eq!((keys.len(), keys.iter().collect::<HashSet<_>>().len()), (500, 500));
        assert!(calls >= 15, "{calls} calls for 500 keys, 20 each");
    }

    #[test]
    fn keys_are_filtered_by_pattern_and_type() {
        let mut bench = Bench::new();
        bench.script(
            "MSET one 1 two 2 three 3 => OK
             HSET hash f v => 1
             KEYS t* => ~[two three]
             KEYS * => ~[one two three hash]
             KEYS one => [one]
             KEYS none => []
             SCAN 0 TYPE HASH COUNT 100 => [0 [hash]]
             SCAN 0 MATCH t[w]o COUNT 100 => [0 [two]]
             SCAN 0 TYPE stream COUNT 100 => [0 []]
             SCAN 0 TYPE foo => ERR unknown type name 'foo'
             SCAN 0 NOVALUES => ERR NOVALUES option can only be used in HSCAN
             SCAN \" +0\" COUNT 100 TYPE hash => [0 [hash]]
             SCAN x => ERR invalid cursor
             SCAN 0 COUNT 0 => ERR syntax error
             SCAN 0 COUNT x => ERR value is not an integer or out of range
             SCAN 0 MATCH => ERR syntax error
             HSCAN hash 0 TYPE hash => ERR syntax error
             DBSIZE => 4",
        );
    }

    #[test]
    fn a_random_key_is_one_that_is_there() {
        let mut bench = Bench::new();
        bench.check("RANDOMKEY", "nil").check("SET gone v PX 1", "OK").check("MSET a 1 b 2", "OK");
        bench.now += 1;
        let seen: HashSet<String> = (0..50).map(|_| bench.run("RANDOMKEY")).collect();
        assert_eq!(seen, HashSet::from(["a".to_owned(), "b".to_owned()]));
    }
}
