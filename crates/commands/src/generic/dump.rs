//! DUMP and RESTORE: a single value in the format of RDB files.
//!
//! A payload may come from any client. So `quorate-formats` validates all of it before it creates a value, whatever
//! `sanitize-dump-payload` says.
//!
//! Redis 8 and Valkey 9 can't read each other's payloads, and older servers read neither. So if RESTORE gets such a
//! payload, replicas and the append-only file get the value in a form that all servers read.

use quorate_formats::dump;
use quorate_formats::rdb::{Checksums, ReadOptions, Sanitize, WriteOptions};
use quorate_keyspace::{AccessPolicy, Entry, from_frequency, from_idle_seconds};
use quorate_stdx::UnixMs;
use quorate_values::ValueRef;

use super::{GENERIC, SERVER};
use crate::Arity::{AtLeast, Exactly};
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Origin, Outcome, Spec};

/// Most bytes of a key's name in the log.
const NAMED: usize = 128;

/// DUMP key
pub(crate) static DUMP: Spec = Spec::of(GENERIC, "dump", Exactly(2), dump)
    .on_keys(Flags::READONLY, &[(Keys::At(1), Access::READ)])
    .with_tips(&["nondeterministic_output"])
    .since("2.6.0")
    .complexity("O(N) for a value of N bytes")
    .summary("Returns the serialized value of a key, which RESTORE accepts.")
    .arguments("key=key#0");

/// RESTORE key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]
pub(crate) static RESTORE: Spec = Spec::of(GENERIC, "restore", AtLeast(4), restore)
    .on_keys(Flags::GROWING.and(Flags::DANGEROUS), &[(Keys::At(1), Access::OVERWRITE)])
    .since("2.6.0")
    .complexity("O(N) for a value of N bytes; O(N*log(N)) for a sorted set")
    .summary("Creates a key from the output of DUMP.")
    .arguments(
        "key=key#0 ttl=integer serialized-value replace=token`REPLACE`@3.0.0? absttl=token`ABSTTL`@5.0.0? \
             seconds=integer`IDLETIME`@5.0.0? frequency=integer`FREQ`@5.0.0?",
    );

/// RESTORE-ASKING key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]
pub(crate) static RESTORE_ASKING: Spec = Spec::of(SERVER, "restore-asking", AtLeast(4), restore)
    .on_keys(
        Flags::GROWING.and(Flags::DANGEROUS).and(Flags::ASKING).and(Flags::SYSTEM),
        &[(Keys::At(1), Access::OVERWRITE)],
    )
    .since("3.0.0")
    .complexity("O(N) for a value of N bytes; O(N*log(N)) for a sorted set")
    .summary("Creates a key from the output of DUMP, in a slot that this node is importing.")
    .arguments(
        "key=key#0 ttl=integer serialized-value replace=token`REPLACE`@3.0.0? absttl=token`ABSTTL`@5.0.0? \
             seconds=integer`IDLETIME`@5.0.0? frequency=integer`FREQ`@5.0.0?",
    );

fn dump(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    match cx.keys.read(cx.db, args.at(1)) {
        Some(entry) => {
            let mut payload = Vec::new();
            dump::encode(&mut payload, entry.value(), &WriteOptions::default());
            cx.reply.bulk(&payload);
        }
        None => cx.reply.null(),
    }
    Ok(())
}

/// The options of RESTORE.
#[derive(Debug, Default)]
struct Options {
    replace: bool,
    is_absolute: bool,
    /// In seconds.
    idle: Option<u64>,
    frequency: Option<u8>,
}

impl Options {
    fn parse(args: Args<'_>, from: usize) -> Outcome<Options> {
        const IDLE: CommandError = CommandError::text("ERR Invalid IDLETIME value, must be >= 0");
        const FREQUENCY: CommandError = CommandError::text("ERR Invalid FREQ value, must be >= 0 and <= 255");
        let mut options = Options::default();
        let mut at = from;
        while at < args.len() {
            let has_value = at + 1 < args.len();
            if args.is(at, "REPLACE") {
                options.replace = true;
            } else if args.is(at, "ABSTTL") {
                options.is_absolute = true;
            } else if args.is(at, "IDLETIME") && has_value && options.frequency.is_none() {
                at += 1;
                options.idle = Some(u64::try_from(args.int(at)?).map_err(|_| IDLE)?);
            } else if args.is(at, "FREQ") && has_value && options.idle.is_none() {
                at += 1;
                options.frequency = Some(u8::try_from(args.int(at)?).map_err(|_| FREQUENCY)?);
            } else {
                return Err(CommandError::Syntax);
            }
            at += 1;
        }
        Ok(options)
    }

    /// The access data of the new entry; 0 stands for that of any new entry. IDLETIME has no effect under an LFU
    /// policy, and FREQ none under an LRU policy.
    fn access(&self, policy: AccessPolicy, now: UnixMs) -> u32 {
        match (policy, self.idle, self.frequency) {
            (AccessPolicy::Lru | AccessPolicy::Lrm, Some(idle), _) => from_idle_seconds(idle, now),
            (AccessPolicy::Lfu { .. }, _, Some(frequency)) => from_frequency(frequency, now),
            _ => 0,
        }
    }
}

/// Parses the TTL. `None` (0) is no expiry. The sum of the time and a very long TTL has no number. Redis and Valkey
/// then take the value for expired, and lose it; here it gets the latest expiry there is.
fn expiry(cx: &Exec<'_, '_>, text: &[u8], is_absolute: bool) -> Outcome<Option<UnixMs>> {
    const TTL: CommandError = CommandError::text("ERR Invalid TTL value, must be >= 0");
    let ttl = quorate_values::parse_i64(text).ok_or(CommandError::NotInteger)?;
    match ttl {
        ..0 => Err(TTL),
        0 => Ok(None),
        ttl if is_absolute => Ok(Some(UnixMs(ttl))),
        ttl => Ok(Some(UnixMs(cx.now.0.saturating_add(ttl)))),
    }
}

/// A value in a form that all servers read.
pub struct CommonDump {
    pub payload: Vec<u8>,
    /// When fields of a hash expire. The payload lacks this.
    pub times: Vec<(UnixMs, Vec<u8>)>,
}

impl CommonDump {
    pub fn of(value: ValueRef<'_>) -> CommonDump {
        let mut payload = Vec::new();
        let mut times = Vec::new();
        match value {
            ValueRef::Hash(hash) if hash.expiring() > 0 => {
                let mut lasting = hash.clone();
                for (field, _) in hash.iter_all() {
                    let field = field.to_vec();
                    let Some(at) = hash.expiry(&field) else { continue };
                    lasting.set_expiry(&field, None);
                    times.push((at, field));
                }
                dump::encode(&mut payload, ValueRef::Hash(&lasting), &WriteOptions::default());
            }
            value => dump::encode(&mut payload, value, &WriteOptions::default()),
        }
        CommonDump { payload, times }
    }
}

/// Propagates a RESTORE with its expiry as a point in time, and with the payload in its common form if there is one.
fn pass_on(cx: &mut Exec<'_, '_>, args: Args<'_>, at: Option<UnixMs>, common: Option<&CommonDump>) {
    let mut buffer = itoa::Buffer::new();
    let mut words = args.words().to_vec();
    if let Some(at) = at {
        words[2] = buffer.format(at.0).as_bytes();
        words.push(b"ABSTTL");
    }
    let Some(common) = common else { return cx.propagate(&words) };
    words[3] = &common.payload;
    cx.propagate(&words);
    for (at, field) in &common.times {
        let mut buffer = itoa::Buffer::new();
        cx.propagate(&[b"HPEXPIREAT", args.at(1), buffer.format(at.0).as_bytes(), b"FIELDS", b"1", field]);
    }
}

fn restore(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let options = Options::parse(args, 4)?;
    if !options.replace && cx.keys.find(cx.db, key).is_some() {
        return Err(CommandError::text("BUSYKEY Target key name already exists."));
    }
    let expiry = expiry(cx, args.at(2), options.is_absolute)?;
    // In its atomic slot migration, Redis sends zeros instead of a checksum.
    let lacks_checksum = cx.origin == Origin::Replication && args.at(3).ends_with(&[0; 8]);
    let reading = ReadOptions {
        limits: cx.settings.limits,
        sanitize: if cx.origin == Origin::Replication { Sanitize::No } else { Sanitize::Yes },
        checksums: if cx.settings.skip_checksums || lacks_checksum { Checksums::Ignore } else { Checksums::Verify },
    };
    let value = dump::decode(args.at(3), &reading).map_err(|error| match error {
        dump::Error::Version | dump::Error::Checksum => {
            CommandError::text("ERR DUMP payload version or checksum are wrong")
        }
        dump::Error::Value(_) | dump::Error::Empty | dump::Error::Trailing { .. } => {
            let name = key[..key.len().min(NAMED)].escape_ascii();
            CommandError::BadPayload(format!("{error} (key '{name}')"))
        }
    })?;
    cx.reply.ok();
    if expiry.is_some_and(|at| cx.expires_at_once(at)) {
        // A value that has expired already is not stored. It only removes the old value.
        cx.delete_instead(key, cx.keys.scope().lazy.server_del);
        return Ok(());
    }
    let is_told = cx.origin != Origin::Replication && cx.effects.are_heard();
    let common = (is_told && !dump::is_common(args.at(3))).then(|| CommonDump::of(value.as_ref()));
    cx.keys.settle(cx.db, key);
    let mut entry = Entry::new(key, value);
    entry.set_expiry(expiry);
    entry.set_access(options.access(cx.keys.scope().access, cx.now));
    cx.put_anew(cx.db, entry);
    cx.changed(1);
    cx.notify(Class::GENERIC, "restore", key);
    let at = expiry.filter(|_| !options.is_absolute);
    if at.is_some() || common.is_some() {
        pass_on(cx, args, at, common.as_ref());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quorate_resp::Reply;

    use crate::testing::Bench;

    /// A bench with a key of each type and encoding.
    fn furnished() -> (Bench, Vec<&'static str>) {
        let mut bench = Bench::new();
        for number in 0..600 {
            bench.run(&format!("HSET large-hash field{number} value{number}"));
            bench.run(&format!("ZADD large-zset {number}.5 member{number}"));
            bench.run(&format!("SADD large-set member{number}"));
            bench.run(&format!("SADD ints {number}"));
            bench.run(&format!("RPUSH large-list {number}-some-text-that-makes-it-longer-than-one-node"));
        }
        for line in [
            "SET text some-text",
            "SET int 12345",
            "HSET hash a 1 b two",
            "ZADD zset 1 a -inf low 2.5 b 3 17",
            "SADD set a b 17",
            "SADD few-ints 1 2 70000",
            "RPUSH list a 2 c",
        ] {
            bench.run(line);
        }
        let keys = "text int hash zset set few-ints list large-hash large-zset large-set ints large-list";
        (bench, keys.split(' ').collect())
    }

    fn dump(bench: &mut Bench, key: &str) -> Vec<u8> {
        match bench.reply(&[b"DUMP", key.as_bytes()]) {
            Reply::Bulk(payload) => payload,
            other => panic!("{other:?}"),
        }
    }

    fn restore(bench: &mut Bench, key: &str, ttl: &str, payload: &[u8], options: &[&str]) -> String {
        let mut words: Vec<&[u8]> = vec![b"RESTORE", key.as_bytes(), ttl.as_bytes(), payload];
        words.extend(options.iter().map(|option| option.as_bytes()));
        match bench.reply(&words) {
            Reply::Simple(text) | Reply::Error(text) => String::from_utf8(text).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn what_was_dumped_is_restored_in_its_encoding() {
        let (mut bench, keys) = furnished();
        for key in keys {
            let payload = dump(&mut bench, key);
            assert_eq!(restore(&mut bench, "copy", "0", &payload, &["REPLACE"]), "OK");
            assert_eq!(dump(&mut bench, "copy").len(), payload.len(), "{key}");
            let encoding = bench.run(&format!("OBJECT ENCODING {key}"));
            bench.check("OBJECT ENCODING copy", &encoding);
        }
        bench.check("DUMP none", "nil");
    }

    #[test]
    fn a_taken_name_is_only_replaced_on_demand() {
        let mut bench = Bench::new();
        bench.check("SET k v", "OK");
        let payload = dump(&mut bench, "k");
        assert_eq!(restore(&mut bench, "k", "0", &payload, &[]), "BUSYKEY Target key name already exists.");
        assert_eq!(restore(&mut bench, "k", "0", &payload, &["replace"]), "OK");
        bench.notifies("restore k").check("GET k", "v");
    }

    #[test]
    fn replicas_are_told_when_a_restored_key_expires() {
        let mut bench = Bench::new();
        bench.check("SET k 1", "OK");
        let payload = dump(&mut bench, "k");
        assert_eq!(restore(&mut bench, "a", "500", &payload, &[]), "OK");
        bench.propagates(&format!("RESTORE a 1000500 {} ABSTTL", String::from_utf8_lossy(&payload)));
        bench.check("PTTL a", "500");
        assert_eq!(restore(&mut bench, "b", "1000700", &payload, &["ABSTTL"]), "OK");
        bench.check("PTTL b", "700");
        assert_eq!(restore(&mut bench, "far", "9223372036854775807", &payload, &[]), "OK");
        bench.propagates(&format!("RESTORE far 9223372036854775807 {} ABSTTL", String::from_utf8_lossy(&payload)));
        bench.check("GET far", "1").check("PEXPIRETIME far", "9223372036854775807");
        // A value that has expired already is not stored, but removes the old one.
        assert_eq!(restore(&mut bench, "b", "999", &payload, &["ABSTTL", "REPLACE"]), "OK");
        bench.propagates("DEL b").notifies("del b").check("EXISTS b", "0");
        assert_eq!(restore(&mut bench, "c", "999", &payload, &["ABSTTL"]), "OK");
        bench.propagates("").check("EXISTS c", "0");
    }

    #[test]
    fn replicas_get_payloads_of_redis_8_and_valkey_9_in_a_form_that_all_servers_read() {
        let mut bench = Bench::new();
        bench.check("SET n 5", "OK").check("HSET lasting a 1 b 2", "2");
        let number = dump(&mut bench, "n");
        let hash = dump(&mut bench, "lasting");
        for version in [12, 80] {
            assert_eq!(restore(&mut bench, "n", "0", &sealed(b"\x00\xc0\x05", version), &["REPLACE"]), "OK");
            bench.propagates(&format!("RESTORE n 0 {} REPLACE", String::from_utf8_lossy(&number)));
        }
        let body = b"\x16\x02\x01a\xc0\x01\0\0\0\0\x01\0\0\0\x01b\xc0\x02\xff\xff\xff\xff\xff\xff\xff\xff";
        assert_eq!(restore(&mut bench, "h", "500", &sealed(body, 80), &[]), "OK");
        let hash = String::from_utf8_lossy(&hash).into_owned();
        bench.propagates(&format!("RESTORE h 1000500 {hash} ABSTTL; HPEXPIREAT h 4294967296 FIELDS 1 a"));
        bench.check("HPEXPIRETIME h FIELDS 2 a b", "[4294967296 -1]");
        let payload = sealed(b"\x00\xc0\x05", 11);
        assert_eq!(restore(&mut bench, "n", "0", &payload, &["REPLACE"]), "OK");
        bench.propagates(&format!("RESTORE n 0 {} REPLACE", String::from_utf8_lossy(&payload)));
    }

    #[test]
    fn options_are_read_or_refused() {
        let mut bench = Bench::new();
        bench.check("SET k 1", "OK");
        let payload = dump(&mut bench, "k");
        assert_eq!(restore(&mut bench, "a", "0", &payload, &["IDLETIME", "700"]), "OK");
        bench.check("OBJECT IDLETIME a", "700");
        for (ttl, options, expected) in [
            ("x", &[][..], "ERR value is not an integer or out of range"),
            ("-1", &[], "ERR Invalid TTL value, must be >= 0"),
            ("0", &["IDLETIME", "-1"], "ERR Invalid IDLETIME value, must be >= 0"),
            ("0", &["IDLETIME", "x"], "ERR value is not an integer or out of range"),
            ("0", &["FREQ", "256"], "ERR Invalid FREQ value, must be >= 0 and <= 255"),
            ("0", &["IDLETIME", "1", "FREQ", "1"], "ERR syntax error"),
            ("0", &["FREQ"], "ERR syntax error"),
            ("0", &["FOO"], "ERR syntax error"),
        ] {
            assert_eq!(restore(&mut bench, "b", ttl, &payload, options), expected, "{ttl} {options:?}");
        }
        bench.check("EXISTS b", "0");
    }

    #[test]
    fn what_is_no_payload_is_refused() {
        let mut bench = Bench::new();
        bench.check("SET k some-text", "OK");
        let payload = dump(&mut bench, "k");
        const WRONG: &str = "ERR DUMP payload version or checksum are wrong";
        for len in 0..payload.len() {
            assert_eq!(restore(&mut bench, "a", "0", &payload[..len], &[]), WRONG);
        }
        let mut flipped = payload.clone();
        flipped[3] ^= 1;
        assert_eq!(restore(&mut bench, "a", "0", &flipped, &[]), WRONG);
        assert_eq!(restore(&mut bench, "a", "0", &sealed(&payload[..payload.len() - 10], 1000), &[]), WRONG);
        let bad = "ERR Bad data format";
        assert_eq!(restore(&mut bench, "a", "0", &sealed(b"\x00\x7f\xffshort", 10), &[]), bad);
        assert_eq!(restore(&mut bench, "a", "0", &sealed(b"\x63text", 10), &[]), bad);
        assert_eq!(restore(&mut bench, "a", "0", &sealed(b"\x02\x00", 10), &[]), bad);
        assert_eq!(restore(&mut bench, "a", "0", &sealed(b"\x00\x01xy", 10), &[]), bad);
        // A length far beyond the end of the payload must not allocate memory.
        for kind in 0..=30 {
            let mut body = vec![kind, 0x81];
            body.extend_from_slice(&u64::MAX.to_be_bytes());
            assert_eq!(restore(&mut bench, "a", "0", &sealed(&body, 10), &[]), bad, "type {kind}");
        }
    }

    /// Adds version and checksum to the body of a payload.
    fn sealed(body: &[u8], version: u16) -> Vec<u8> {
        let mut payload = [body, &version.to_le_bytes()].concat();
        let checksum = quorate_formats::crc64(&payload);
        payload.extend_from_slice(&checksum.to_le_bytes());
        payload
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]
        #[test]
        fn damaged_payloads_yield_an_error_or_a_value_that_works(
            which in 0usize..7, cuts in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        ) {
            let mut bench = Bench::new();
            let setup = [
                "SET text aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaab", "HSET hash a 1 b two c 70000", "SADD set a b 17",
                "ZADD zset 1 a -inf low 2.5 b 3 17", "SADD ints 1 2 70000", "RPUSH list a 2 cccccccccc",
            ];
            for line in setup {
                bench.run(line);
            }
            bench.settings.limits.zset_max_listpack_entries = 0;
            bench.run("ZADD large 1 a 2 b 2.5 c");
            let key = ["text", "hash", "set", "zset", "ints", "list", "large"][which];
            let payload = dump(&mut bench, key);
            let mut body = payload[..payload.len() - 10].to_vec();
            for (at, byte) in cuts {
                let at = at.index(body.len());
                body[at] = byte;
            }
            if restore(&mut bench, "copy", "0", &sealed(&body, 10), &[]) == "OK" {
                // Commands must work on any value that RESTORE accepts.
                let uses = [
                    "DUMP copy", "TYPE copy", "OBJECT ENCODING copy", "HGETALL copy", "HSET copy x y",
                    "ZADD copy 1 x", "ZRANGE copy 0 -1 WITHSCORES", "ZRANGEBYSCORE copy -inf +inf", "ZPOPMIN copy 2",
                    "ZREMRANGEBYRANK copy 0 -1", "SADD copy 5", "SADD copy x", "SMEMBERS copy", "SPOP copy", "LPUSH copy x",
                    "LRANGE copy 0 -1", "LREM copy 0 a", "RPOP copy 9", "GET copy", "APPEND copy x", "DEL copy",
                ];
                for line in uses {
                    bench.run(line);
                }
            }
        }
    }
}
