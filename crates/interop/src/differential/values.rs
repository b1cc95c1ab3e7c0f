//! The values for each kind of argument: usual ones, and odd or wrong ones.
//!
//! There are few values, so that commands meet each other's keys, members and fields. Expiry times are in the past or
//! far in the future, because keys must not expire during a run. The timeouts of blocking commands are short.

use super::syntax::{Argument, Syntax};

#[derive(Debug)]
pub(super) struct Values {
    /// Names of arguments. A command or a group before the name limits it to these, and `any` stands for a type.
    of: &'static [&'static str],
    pub(super) usual: &'static [&'static str],
    /// Values at the limits, in another form, or wrong.
    pub(super) odd: &'static [&'static str],
}

const fn values(of: &'static [&'static str], usual: &'static [&'static str], odd: &'static [&'static str]) -> Values {
    Values { of, usual, odd }
}

/// The first letter of the keys that hold the data of each group of commands.
pub(super) const LETTERS: &[(&str, char)] = &[
    ("string", 's'),
    ("list", 'l'),
    ("set", 't'),
    ("sorted-set", 'z'),
    ("hash", 'h'),
    ("stream", 'x'),
    ("geo", 'g'),
    ("bitmap", 'b'),
    ("hyperloglog", 'p'),
];

/// Arguments with a time. Another word in their place could end a key during the run, or block a client for long.
pub(super) const TIMES: &[&str] =
    &["milliseconds", "ms", "seconds", "timeout", "ttl", "unix-time-milliseconds", "unix-time-seconds"];

/// A script that calls the command in its arguments.
pub(super) const CALLER: &str = "return redis.call(unpack(ARGV))";

/// A library whose function `call` does the same.
pub(super) const LIBRARY: &str = "#!lua name=one\n\
    redis.register_function('call', function(keys, args) return redis.call(unpack(args)) end)\n\
    redis.register_function{function_name='first', callback=function(keys, args) return {keys[1], args[1]} end, flags={'no-writes'}}";

/// Payloads of DUMP from Redis 7.0: a string, a list, a set of numbers, and one with a wrong checksum.
pub(super) const PAYLOADS: &[&[u8]] = &[
    b"\x00\x01v\n\x00\x91\x08\xce\xb2\x198\x8a\xce",
    b"\x12\x01\x02\r\r\x00\x00\x00\x02\x00\x81a\x02\x81b\x02\xff\n\x00h\xeb\n\x89\x13A\xbb\xb1",
    b"\x0b\x0c\x02\x00\x00\x00\x02\x00\x00\x00\x01\x00\x02\x00\n\x00oy8\xb14\xeb .",
    b"\x00\x01v\n\x00\x91\x08\xce\xb2\x198\x8a\xcf",
];

/// The values for an argument without an entry.
const TEXTS: Values = values(
    &[],
    &["a", "b", "c", "d", "1", "2", "3.5", "10", "hello"],
    &["", "\0\u{fe}", " ", "A", "007", "longer than the longest text that is stored in a small collection"],
);

const VALUES: &[Values] = &[
    values(&["numkeys", "numfields", "numids"], &["0", "-1", "5"], &["x", "", MAX]),
    values(
        &[
            "count",
            "limit",
            "num-matches",
            "len",
            "min-match-len",
            "numreplicas",
            "entries-added",
            "entriesread",
            "frequency",
        ],
        &["1", "2", "5", "10"],
        &["0", "-1", "-3", "-0", "x", "", "1.5", "4294967296", MAX],
    ),
    values(&["numlocal"], &["0"], &["1", "2", "-1", "x"]),
    values(&["offset"], &["0", "1", "7", "10"], &["100", "8388608", "-1", "x", "", MAX]),
    values(&["any integer"], &["0", "1", "-1", "2", "3", "10"], INTEGERS),
    values(&["hincrby increment", "incrby increment"], &["1", "-1", "10"], INTEGERS),
    values(&["score", "increment", "any double"], &["1", "2.5", "-3", "0", "1e10", "3"], DOUBLES),
    values(&["setbit value", "bit"], &["0", "1"], &["2", "-1", "x", ""]),
    values(&["encoding"], &["u8", "i5", "u63", "i64", "u1"], &["u64", "i65", "u0", "i0", "x8", "I8", "u", ""]),
    values(
        &["db", "destination-db", "index1", "index2", "select index"],
        &["0", "1"],
        &["3", "4", "-1", "x", "99999999999"],
    ),
    values(&["seconds", "milliseconds", "ttl", "ms"], &["1000000", "100000000"], &["0", "-1", "x", "", "1.5", MAX]),
    values(&["unix-time-seconds"], &["33177117420"], &["0", "1", "-1", "x", MAX]),
    values(&["unix-time-milliseconds"], &["33177117420000"], &["0", "1", "-1", "x", MAX]),
    values(&["timeout"], &["0.001", "0.01"], &["-1", "-0.1", "x", "", "nan", "1e400"]),
    values(
        &["wait timeout", "waitaof timeout", "xread milliseconds", "xreadgroup milliseconds"],
        &["1", "5"],
        &["-1", "x", "", "9223372036854775808"],
    ),
    values(&["min-idle-time", "idle"], &["0", "100000000"], &["-1", "x", "", MAX]),
    // A cursor other than 0 would begin at different elements.
    values(&["cursor"], &["0"], &["00", "+0", "-1", "x", "", "18446744073709551616"]),
    values(&["min", "max", "sorted-set start", "sorted-set stop"], &["-inf", "+inf", "0", "1", "(2", "3.5"], BOUNDS),
    values(&["zlexcount min", "zrangebylex min", "zremrangebylex min", "zrevrangebylex min"], TEXT_BOUNDS, BOUNDS),
    values(&["zlexcount max", "zrangebylex max", "zremrangebylex max", "zrevrangebylex max"], TEXT_BOUNDS, BOUNDS),
    values(&["any pattern"], &["*", "s*", "?1", "[lhs]*", "a"], &["", "[", "\\", "[^a]*", "[a-"]),
    values(
        &["id", "threshold", "lastid", "last-id", "max-deleted-id"],
        &["1-1", "2-1", "2-*", "3", "5-5", "10"],
        &["*", "-", "0", "0-0", "x", "1-x", "1-1-1", "", "18446744073709551615-18446744073709551615"],
    ),
    values(&["xread id", "xreadgroup id"], &["0", "0-0", "1-1", ">", "$"], &["+", "-", "2", "x", ""]),
    values(
        &["stream start", "stream end"],
        &["-", "+", "0", "1-1", "(1-1", "2", "5"],
        &["(-", "(+", "(", "(x", "x", "", "18446744073709551615"],
    ),
    values(&["lowerbound", "upperbound"], &["0", "5", "-5", "100", "2.5"], INTEGERS),
    // The first digest is that of the text `a`.
    values(
        &["ifdeq-digest", "ifdne-digest"],
        &["e6c632b61e964e1f", "0000000000000000"],
        &["E6C632B61E964E1F", "x", ""],
    ),
    values(&["xcfgset duration", "xcfgset maxsize"], &["1000", "5000"], &["0", "-1", "x", "86401"]),
    values(&["group"], &["readers", "watchers"], &["nobody", ""]),
    values(&["consumer"], &["alice", "bob"], &["carol", ""]),
    values(&["longitude"], &["13.361389", "15.087269", "-122.4", "0"], &["180", "181", "x", "nan"]),
    values(&["latitude"], &["38.115556", "37.502669", "-33.9", "0"], &["85.05", "86", "x", "inf"]),
    values(&["radius", "width", "height"], &["100", "200", "20000"], &["0", "-1", "x", "nan", "1e400"]),
    values(
        &["script"],
        SCRIPTS,
        &["return (", "error('oh')", "local t = {} return t.x.y", "return redis.call('nosuch')"],
    ),
    values(
        &["sha1"],
        &["e0e1f9fabfc9d4800c877a703b823ac0578ff8db", "bfbf458525d6a0b19200bfd6db3af481156b367b"],
        &["x", "", "ffffffffffffffffffffffffffffffffffffffff"],
    ),
    values(
        &["function-code"],
        &[LIBRARY, "#!lua name=two\nredis.register_function('second', function(keys, args) return #keys end)"],
        &["", "return 1", "#!lua\nreturn 1", "#!js name=x\n", "#!lua name=bad\nx(", "#!lua name=empty\n"],
    ),
    values(&["library-name", "library-name-pattern"], &["one", "two"], &["three", ""]),
    values(&["function"], &["first", "second"], &["nosuch", ""]),
    values(&["username"], &["alice", "bob"], &["a b"]),
    values(&["rule"], RULES, &["", "x", "+nosuch", "~", "<none", "%X~a", "(+set"]),
    values(&["password"], &["secret", "x"], &[""]),
    values(
        &["command", "command-name"],
        &["get", "SET", "xadd", "client|list", "zunion"],
        &["nosuch", "client|nosuch", ""],
    ),
    values(&["category"], &["read", "string", "write"], &["nosuch", ""]),
    values(&["channel", "shardchannel"], &["news", "sport"], &[""]),
    values(&["parameter"], &["appendonly", "databases", "maxmemory"], &["nosuch", ""]),
    values(&["scan type"], &["string", "list", "hash", "zset"], &["STRING", "nosuch", ""]),
    values(&["protover"], &["2", "3"], &["1", "4", "x", ""]),
    values(&["clientname", "connection-name"], &["tester"], &["a b", "", "\n"]),
];

/// The largest integer of Redis.
const MAX: &str = "9223372036854775807";
const INTEGERS: &[&str] = &["x", "", " 1", "+1", "01", "-0", "1.5", MAX, "9223372036854775808", "-9223372036854775808"];
const DOUBLES: &[&str] = &["inf", "-inf", "nan", "+5", ".5", "0x10", "1e400", "1e-400", " 1", "x", ""];
const BOUNDS: &[&str] = &["(", "[", "(x", "[1", "nan", "x", ""];
const TEXT_BOUNDS: &[&str] = &["-", "+", "[a", "(b", "[c"];
const SCRIPTS: &[&str] = &[
    "return 1",
    "return {KEYS[1],ARGV[1]}",
    "return redis.call('GET', KEYS[1])",
    "return {1, 2, {3, 'a'}, false, true, nil, 5}",
    "return redis.status_reply('FINE')",
    "return redis.error_reply('MY error')",
    "redis.setresp(3) return redis.call('HGETALL', KEYS[1])",
    "return tostring(1/3)",
    "return redis.sha1hex(ARGV[1] or '')",
    "return cjson.encode({1, 2, 'x'})",
    "return {double=3.5}",
];
const RULES: &[&str] = &[
    "on",
    "off",
    "reset",
    "nopass",
    ">secret",
    "+@all",
    "-@write",
    "+get",
    "+client|list",
    "~*",
    "%R~s*",
    "allkeys",
    "resetkeys",
    "&*",
    "(+set ~x)",
];

/// The values for an argument. A name with the command comes before one with the group, and the type comes last.
pub(super) fn of(syntax: &Syntax, argument: &Argument) -> &'static Values {
    let name = &argument.name;
    let names = [
        format!("{} {name}", syntax.command),
        format!("{} {name}", syntax.group),
        name.clone(),
        format!("any {}", argument.kind),
    ];
    let with = |name: &String| VALUES.iter().find(|values| values.of.contains(&name.as_str()));
    names.iter().find_map(with).unwrap_or(&TEXTS)
}

/// Whether a word is one of the keys.
pub(super) fn is_key(word: &[u8]) -> bool {
    matches!(word, [b'k', b'0'..=b'9'])
        || matches!(word, [letter, b'1' | b'2'] if LETTERS.iter().any(|(_, known)| *known == char::from(*letter)))
}
