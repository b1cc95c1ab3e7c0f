//! The measured commands as data: the request, the shape of its reply, and the data that a server must hold before.
//!
//! All requests of a case have the same length. So a batch is encoded once. Before each send, only the digits that differ are
//! overwritten: the number of a key or a member, or a score. The load generator never allocates memory and hardly computes.

mod families;

use anyhow::{Context, Result};

use super::server::Kind;

/// Number of clients in an ordinary case.
pub(super) const CLIENTS: usize = 50;
/// Size of a stored value, in bytes. Keys have 16 bytes.
const VALUE_LEN: usize = 64;
/// Number of digits that can differ between requests, at the end of a key, a member or a score.
const DIGITS: usize = 8;
/// The most keys that these digits can number.
pub(super) const MOST_KEYS: u64 = 100_000_000;
/// Number of elements in each key before an ordinary case begins.
const ELEMENTS: u8 = 4;
/// Number of elements in a large collection: enough for every server to leave its compact encoding.
const LARGE: u64 = 1000;
/// The cases beyond the caches have this many times the keys of the run. By default, that is over a gigabyte.
const COLD: u64 = 10;

/// The directives for an append-only file that is synced every second, or before each reply. No server rewrites it during the run.
pub(super) const EVERYSEC: &[&str] =
    &["--appendonly", "yes", "--appendfsync", "everysec", "--auto-aof-rewrite-percentage", "0"];
pub(super) const ALWAYS: &[&str] =
    &["--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0"];

pub(super) struct Case {
    pub(super) name: &'static str,
    pub(super) request: &'static [Part],
    pub(super) reply: Reply,
    /// Number of requests that each connection sends without waiting for replies.
    pub(super) pipeline: usize,
    /// Sent for each key before the case; empty if the case needs an empty server.
    pub(super) fill: &'static [Part],
    pub(super) fill_reply: Reply,
    /// Number of times that the fill visits each key.
    pub(super) fill_laps: u64,
    pub(super) supply: Supply,
    /// Factor for the number of keys of the run.
    times_keys: u64,
    /// Limits the number of keys, if it is smaller than that of the run.
    most_keys: u64,
    /// Number of connections.
    pub(super) clients: usize,
    /// Number of threads that serve clients, on any core; `None` for one on the core of the servers.
    pub(super) threads: Option<u32>,
    /// Clients use TLS.
    pub(super) encrypted: bool,
    /// Directives for the servers, in addition to those of the run.
    pub(super) directives: &'static [&'static str],
    /// Each connection sends this request first. Its reply is OK.
    pub(super) greeting: &'static [Part],
    /// Another case makes the server execute the same code. Only the data, the clients or the threads differ.
    pub(super) repeats_code: bool,
}

/// How long a filled server can serve a case before the data have changed too much.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Supply {
    /// The requests do not change the size of the data.
    Steady,
    /// Each round fills an empty server again. The requests visit each key at most this many times.
    Laps(u64),
    /// Each round fills an empty server again, because the requests make the data grow.
    Grows,
}

/// One argument of a request.
#[derive(Clone, Copy)]
pub(super) enum Part {
    Word(&'static str),
    /// 16 bytes. Every key is visited once per lap, in a scattered order.
    Key,
    /// As `Key`, but with this text before its eight digits.
    Numbered(&'static str),
    /// 64 bytes, always the same.
    Value,
    /// This many bytes, always the same.
    Bytes(usize),
    /// An element of 16 bytes, for fills: one of the [`ELEMENTS`] that each lap adds to a key.
    Element(u8),
    /// One of this many elements that the fill stored.
    AnyElement(u64),
    /// An element that no request has used before.
    NewElement,
    /// A whole number of eight digits.
    Score,
    /// No argument: the next command of a transaction begins.
    Next,
}
use Part::{AnyElement, Bytes, Element, Key, NewElement, Next, Numbered, Score, Value, Word};

/// The expected reply.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Reply {
    Ok,
    Integer,
    /// A bulk string of this many bytes.
    Bulk(usize),
    /// A bulk string of any length.
    AnyBulk,
    /// An array of any depth.
    Array,
    /// The replies to MULTI, this many commands, and EXEC.
    Transaction(usize),
}

/// One element stays in each key. Otherwise a server that pops faster would delete more keys in its round.
const POPS: Supply = Supply::Laps(ELEMENTS as u64 - 1);
const ANY: Part = AnyElement(ELEMENTS as u64);
const SET_4K: &[Part] = &[Word("SET"), Key, Bytes(4 << 10)];
const SET_64K: &[Part] = &[Word("SET"), Key, Bytes(64 << 10)];
const FILL_HASHES: &[Part] =
    &[Word("HSET"), Key, Element(0), Value, Element(1), Value, Element(2), Value, Element(3), Value];
const FILL_SORTED_SETS: &[Part] =
    &[Word("ZADD"), Key, Score, Element(0), Score, Element(1), Score, Element(2), Score, Element(3)];

/// Streams of four entries, with a group that has read none of them.
const FILL_STREAMS: &[Part] = &[
    Word("EVAL"),
    Word(
        "for id = 1, 4 do redis.call('XADD', KEYS[1], id, 'field', ARGV[1]) end \
         return redis.call('XGROUP', 'CREATE', KEYS[1], 'group', 0)",
    ),
    Word("1"),
    Key,
    Value,
];

const BLANK: Case = Case {
    name: "",
    request: &[],
    reply: Reply::Ok,
    pipeline: 16,
    fill: &[Word("SET"), Key, Value],
    fill_reply: Reply::Ok,
    fill_laps: 1,
    supply: Supply::Steady,
    times_keys: 1,
    most_keys: u64::MAX,
    clients: CLIENTS,
    threads: None,
    encrypted: false,
    directives: &[],
    greeting: &[],
    repeats_code: false,
};

const GET: Case = Case { request: &[Word("GET"), Key], reply: Reply::Bulk(VALUE_LEN), ..BLANK };
const SET: Case = Case { request: &[Word("SET"), Key, Value], ..BLANK };
const INCR: Case = Case {
    request: &[Word("INCR"), Key],
    reply: Reply::Integer,
    fill: &[Word("INCRBY"), Key, Word("100000")],
    fill_reply: Reply::Integer,
    ..BLANK
};
const LISTS: Case =
    Case { fill: &[Word("RPUSH"), Key, Value, Value, Value, Value], fill_reply: Reply::Integer, ..BLANK };
const SETS: Case = Case {
    fill: &[Word("SADD"), Key, Element(0), Element(1), Element(2), Element(3)],
    fill_reply: Reply::Integer,
    ..BLANK
};
const HSET: Case = Case {
    request: &[Word("HSET"), Key, ANY, Value],
    reply: Reply::Integer,
    fill: FILL_HASHES,
    fill_reply: Reply::Integer,
    ..BLANK
};
const ZADD: Case = Case {
    request: &[Word("ZADD"), Key, Score, ANY],
    reply: Reply::Integer,
    fill: FILL_SORTED_SETS,
    fill_reply: Reply::Integer,
    ..BLANK
};

/// A plain SET at pipeline 16. Other measurements use it as their write load.
pub(super) static SET_P16: Case = Case { name: "set-p16", ..SET };

/// The most common requests, in the order of the report.
pub(super) static CASES: &[Case] = &[
    Case { name: "get", pipeline: 1, ..GET },
    Case { name: "set", pipeline: 1, ..SET },
    Case { name: "get-p16", ..GET },
    Case { name: "set-p16", ..SET },
    Case { name: "get-tls", pipeline: 1, encrypted: true, ..GET },
    Case { name: "get-tls-p16", encrypted: true, ..GET },
    Case { name: "set-tls-p16", encrypted: true, ..SET },
    // So few keys stay in the CPU's caches: this measures the cost of the code without that of the memory.
    Case { name: "get-hot-p16", most_keys: 1000, repeats_code: true, ..GET },
    Case { name: "set-hot-p16", most_keys: 1000, repeats_code: true, ..SET },
    Case { name: "get-cold-p16", times_keys: COLD, repeats_code: true, ..GET },
    Case { name: "set-cold-p16", times_keys: COLD, repeats_code: true, ..SET },
    Case {
        name: "get-10k-clients",
        pipeline: 1,
        clients: 10_000,
        // Servers accept 10,000 clients by default, and may still count some that have just left.
        directives: &["--maxclients", "11000"],
        repeats_code: true,
        ..GET
    },
    // Large values have fewer keys, because all servers must fit into memory together.
    Case { name: "get-4k", pipeline: 1, reply: Reply::Bulk(4 << 10), fill: SET_4K, most_keys: 100_000, ..GET },
    Case { name: "set-4k", pipeline: 1, request: SET_4K, fill: SET_4K, most_keys: 100_000, ..SET },
    Case { name: "get-64k", pipeline: 1, reply: Reply::Bulk(64 << 10), fill: SET_64K, most_keys: 10_000, ..GET },
    Case { name: "set-64k", pipeline: 1, request: SET_64K, fill: SET_64K, most_keys: 10_000, ..SET },
    // Two threads and the load generator share two cores. Contention between the threads shows in their CPU time.
    Case { name: "get-2-threads-p16", threads: Some(2), repeats_code: true, ..GET },
    Case { name: "set-2-threads-p16", threads: Some(2), repeats_code: true, ..SET },
    Case { name: "get-one-key-2-threads-p16", threads: Some(2), most_keys: 1, repeats_code: true, ..GET },
    Case { name: "incr-one-key-2-threads-p16", threads: Some(2), most_keys: 1, repeats_code: true, ..INCR },
    Case { name: "incr-p16", ..INCR },
    Case {
        name: "lpush-p16",
        request: &[Word("LPUSH"), Key, Value],
        reply: Reply::Integer,
        supply: Supply::Grows,
        ..LISTS
    },
    Case { name: "rpop-p16", request: &[Word("RPOP"), Key], reply: Reply::Bulk(VALUE_LEN), supply: POPS, ..LISTS },
    Case {
        name: "sadd-p16",
        request: &[Word("SADD"), Key, NewElement],
        reply: Reply::Integer,
        supply: Supply::Grows,
        ..SETS
    },
    Case { name: "spop-p16", request: &[Word("SPOP"), Key], reply: Reply::Bulk(16), supply: POPS, ..SETS },
    Case { name: "hget-p16", request: &[Word("HGET"), Key, ANY], reply: Reply::Bulk(VALUE_LEN), ..HSET },
    Case { name: "hset-p16", ..HSET },
    Case {
        name: "hset-large-p16",
        request: &[Word("HSET"), Key, AnyElement(LARGE), Value],
        fill_laps: LARGE / ELEMENTS as u64,
        most_keys: 1000,
        ..HSET
    },
    Case { name: "zscore-p16", request: &[Word("ZSCORE"), Key, ANY], reply: Reply::AnyBulk, ..ZADD },
    Case { name: "zadd-p16", ..ZADD },
    Case {
        name: "zadd-large-p16",
        request: &[Word("ZADD"), Key, Score, AnyElement(LARGE)],
        fill_laps: LARGE / ELEMENTS as u64,
        most_keys: 1000,
        ..ZADD
    },
    Case { name: "zrange-p16", request: &[Word("ZRANGE"), Key, Word("0"), Word("-1")], reply: Reply::Array, ..ZADD },
    Case {
        name: "xadd-p16",
        request: &[Word("XADD"), Key, Word("*"), Word("field"), Value],
        reply: Reply::AnyBulk,
        fill: FILL_STREAMS,
        supply: Supply::Grows,
        ..BLANK
    },
    Case {
        name: "xreadgroup-p16",
        request: &[
            Word("XREADGROUP"),
            Word("GROUP"),
            Word("group"),
            Word("consumer"),
            Word("COUNT"),
            Word("1"),
            Word("STREAMS"),
            Key,
            Word(">"),
        ],
        reply: Reply::Array,
        fill: FILL_STREAMS,
        supply: POPS,
        ..BLANK
    },
    Case {
        name: "eval-get-p16",
        request: &[Word("EVAL"), Word("return redis.call('GET', KEYS[1])"), Word("1"), Key],
        reply: Reply::Bulk(VALUE_LEN),
        ..BLANK
    },
    Case {
        name: "eval-set-p16",
        request: &[Word("EVAL"), Word("return redis.call('SET', KEYS[1], ARGV[1])"), Word("1"), Key, Value],
        ..BLANK
    },
    Case { name: "set-everysec-p16", directives: EVERYSEC, ..SET },
    Case { name: "set-always-p16", directives: ALWAYS, ..SET },
    Case { name: "set-always", pipeline: 1, directives: ALWAYS, ..SET },
];

/// Every throughput case, in the order of the report.
pub(super) fn all() -> impl Iterator<Item = &'static Case> {
    CASES.iter().chain(families::FAMILIES)
}

pub(super) fn find(name: &str) -> Result<&'static Case> {
    let found = all().find(|case| case.name == name);
    found.with_context(|| format!("there is no throughput case {name:?}; cargo xtask bench --list shows all"))
}

impl Case {
    /// A batch of this case's requests, in a run with `keys` keys.
    pub(super) fn batch(&self, keys: u64) -> Batch {
        Batch::new(self.request, self.pipeline, Walk::scattered(self.keys(keys)))
    }

    /// The number of keys of this case, in a run with `keys` keys.
    pub(super) fn keys(&self, keys: u64) -> u64 {
        keys.saturating_mul(self.times_keys).min(self.most_keys).min(MOST_KEYS)
    }

    /// Whether this kind of server can run the case.
    pub(super) fn suits(&self, kind: Kind) -> bool {
        // kevy has other settings than Redis, but takes any number of clients. Its SCAN ignores COUNT, and returns all keys.
        let needs_settings =
            self.encrypted || !self.greeting.is_empty() || !matches!(self.directives, [] | ["--maxclients", _]);
        kind != Kind::Kevy || !needs_settings && !matches!(self.request, [Word("SCAN"), ..])
    }

    /// Number of requests that a server can serve before it must be filled again.
    pub(super) fn requests(&self, keys: u64) -> u64 {
        match self.supply {
            Supply::Laps(laps) => laps * self.keys(keys),
            Supply::Steady | Supply::Grows => u64::MAX,
        }
    }
}

/// A batch of encoded requests. Its digits are overwritten before each send.
pub(super) struct Batch {
    bytes: Vec<u8>,
    request_len: usize,
    /// The offsets of the digits that differ, from the start of a request.
    variables: Vec<(usize, Part)>,
    keys: Walk,
    /// Number of new elements so far.
    fresh: u64,
}

impl Batch {
    /// `pipeline` requests over the numbers of `keys`. Cases visit their keys in scattered order, and fills in ascending order. If
    /// both orders were the same, the memory would be laid out in the order of the visits, which would flatter every server.
    pub(super) fn new(request: &[Part], pipeline: usize, keys: Walk) -> Batch {
        let (one, variables) = encode(request);
        Batch { request_len: one.len(), bytes: one.repeat(pipeline), variables, keys, fresh: 0 }
    }

    /// Number of requests in a whole batch.
    pub(super) fn pipeline(&self) -> usize {
        self.bytes.len() / self.request_len
    }

    /// Bytes of one request.
    pub(super) fn request_len(&self) -> usize {
        self.request_len
    }

    /// The next requests, at most as many as the pipeline is deep.
    pub(super) fn next(&mut self, requests: usize) -> &[u8] {
        let bytes = &mut self.bytes[..requests * self.request_len];
        for request in bytes.chunks_exact_mut(self.request_len) {
            for &(at, variable) in &self.variables {
                let number = match variable {
                    Key | Numbered(_) => self.keys.step(),
                    Element(number) => self.keys.lap() * u64::from(ELEMENTS) + u64::from(number),
                    AnyElement(stored) => self.keys.noise() % stored,
                    NewElement => {
                        self.fresh += 1;
                        u64::from(ELEMENTS) + self.fresh
                    }
                    Score => self.keys.noise() % 100_000_000,
                    Word(_) | Value | Bytes(_) | Next => unreachable!("these parts have no digits that differ"),
                };
                write_digits(&mut request[at..at + DIGITS], number);
            }
        }
        bytes
    }
}

fn encode(request: &[Part]) -> (Vec<u8>, Vec<(usize, Part)>) {
    let mut lengths = request.split(|part| matches!(part, Next)).map(<[Part]>::len);
    let (mut bytes, mut variables) = (Vec::new(), Vec::new());
    for part in [Next].iter().chain(request) {
        let text = match part {
            Next => {
                bytes.extend_from_slice(format!("*{}\r\n", lengths.next().unwrap_or(0)).as_bytes());
                continue;
            }
            Word(word) => word.to_string(),
            Value => "x".repeat(VALUE_LEN),
            Bytes(len) => "x".repeat(*len),
            Key => format!("key:{:012}", 0),
            Numbered(prefix) => format!("{prefix}{}", "0".repeat(DIGITS)),
            Element(_) | AnyElement(_) | NewElement => format!("mem:{:012}", 0),
            Score => "0".repeat(DIGITS),
        };
        bytes.extend_from_slice(format!("${}\r\n{text}\r\n", text.len()).as_bytes());
        if !matches!(part, Word(_) | Value | Bytes(_)) {
            variables.push((bytes.len() - 2 - DIGITS, *part));
        }
    }
    (bytes, variables)
}

fn write_digits(digits: &mut [u8], mut number: u64) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

/// Visits every number below a bound once per lap, either in ascending order or in one that no prefetcher guesses.
///
/// The scattered order comes from a linear congruential generator with full period over the next power of two. Its bits are mixed,
/// and numbers out of bounds are skipped. Cases that pop need equal laps, so that all lists run empty at the same time.
pub(super) struct Walk {
    below: u64,
    mask: u64,
    state: u64,
    /// Number of steps so far.
    steps: u64,
    order: Order,
    noise: u64,
}

#[derive(Clone, Copy, PartialEq)]
enum Order {
    Scattered,
    Ascending,
}

impl Walk {
    pub(super) fn scattered(below: u64) -> Walk {
        Walk::new(below, Order::Scattered)
    }

    pub(super) fn ascending(below: u64) -> Walk {
        Walk::new(below, Order::Ascending)
    }

    fn new(below: u64, order: Order) -> Walk {
        assert!((1..=MOST_KEYS).contains(&below), "a key's number has {DIGITS} digits");
        Walk { below, mask: below.next_power_of_two() - 1, state: 0, steps: 0, order, noise: 0x9e37_79b9_7f4a_7c15 }
    }

    /// The next number of the lap.
    fn step(&mut self) -> u64 {
        self.steps += 1;
        if self.order == Order::Ascending {
            let number = self.state;
            self.state = (number + 1) % self.below;
            return number;
        }
        loop {
            // A multiplier of 1 mod 4 and an odd increment visit every residue of a power of two.
            self.state = self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let number = self.scatter(self.state & self.mask);
            if number < self.below {
                return number;
            }
        }
    }

    /// The lap of the last step; the first one is 0.
    fn lap(&self) -> u64 {
        self.steps.saturating_sub(1) / self.below
    }

    /// Folds the high bits, which differ most between steps, into the low ones. This is a bijection, so each lap stays complete.
    fn scatter(&self, number: u64) -> u64 {
        number ^ (number >> (self.mask.count_ones() / 2).max(1))
    }

    /// A pseudo-random number that does not depend on the walk.
    fn noise(&mut self) -> u64 {
        self.noise ^= self.noise << 13;
        self.noise ^= self.noise >> 7;
        self.noise ^= self.noise << 17;
        self.noise
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lap_visits_every_key_once() {
        for below in [1, 2, 3, 1000, 1024, 1025] {
            let mut walk = Walk::scattered(below);
            for _lap in 0..3 {
                let mut lap: Vec<u64> = (0..below).map(|_| walk.step()).collect();
                lap.sort_unstable();
                assert!(lap.iter().copied().eq(0..below), "{below}");
            }
        }
    }

    #[test]
    fn a_scattered_lap_hardly_ever_steps_to_a_neighbour() {
        let mut walk = Walk::scattered(1_000_000);
        let steps: Vec<u64> = (0..10_000).map(|_| walk.step()).collect();
        let near = steps.windows(2).filter(|pair| pair[0].abs_diff(pair[1]) < 100).count();
        assert!(near < 10, "{near} of 10000 steps are short");
    }

    #[test]
    fn requests_of_a_batch_differ_in_their_keys_only() {
        let mut batch = Batch::new(&[Word("GET"), Key], 2, Walk::ascending(3));
        assert_eq!(
            batch.next(2),
            b"*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000000\r\n*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000001\r\n"
        );
        assert_eq!(batch.next(1), b"*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000002\r\n");
        assert_eq!(batch.next(1), b"*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000000\r\n");
        let mut batch = Batch::new(&[Numbered("item:0")], 1, Walk::ascending(3));
        assert_eq!(batch.next(1), b"*1\r\n$14\r\nitem:000000000\r\n");
        assert_eq!(batch.next(1), b"*1\r\n$14\r\nitem:000000001\r\n");
    }

    #[test]
    fn a_new_element_is_none_of_the_stored_ones() {
        let mut batch = Batch::new(&[NewElement], 1, Walk::ascending(1));
        assert_eq!(batch.next(1), b"*1\r\n$16\r\nmem:000000000005\r\n");
        assert_eq!(batch.next(1), b"*1\r\n$16\r\nmem:000000000006\r\n");
    }

    #[test]
    fn each_lap_of_a_fill_adds_other_elements() {
        let mut batch = Batch::new(&[Key, Element(1)], 1, Walk::ascending(2));
        let elements: Vec<String> = (0..5)
            .map(|_| String::from_utf8_lossy(batch.next(1)).trim_end().rsplit("mem:").next().unwrap_or("").to_owned())
            .collect();
        let number = |number: u64| format!("{number:012}");
        assert_eq!(elements, [1, 1, 5, 5, 9].map(number));
    }

    #[test]
    fn a_case_has_as_many_keys_as_it_asks_for() {
        let keys = |name| find(name).unwrap().keys(1_000_000);
        assert_eq!(["get", "get-cold-p16", "get-64k"].map(keys), [1_000_000, 10_000_000, 10_000]);
        assert_eq!(find("get-cold-p16").unwrap().keys(MOST_KEYS), MOST_KEYS);
    }

    #[test]
    fn kevy_is_left_out_where_it_lacks_the_feature() {
        for (name, suits) in
            [("get", true), ("get-10k-clients", true), ("get-tls", false), ("set-always", false), ("scan-p16", false)]
        {
            assert_eq!(find(name).unwrap().suits(Kind::Kevy), suits, "{name}");
            assert!(find(name).unwrap().suits(Kind::Redis), "{name}");
        }
    }

    #[test]
    fn case_names_are_unique() {
        for case in all() {
            assert!(std::ptr::eq(find(case.name).unwrap(), case), "{}", case.name);
        }
    }
}
