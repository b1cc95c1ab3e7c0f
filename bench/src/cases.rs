//! The measured commands as data: the request, the shape of its reply, and the data that a server must hold before.
//!
//! All requests of a case have the same length. So a batch is encoded once. Before each send, only the digits that differ are
//! overwritten: the number of a key or a member, or a score. The load generator never allocates memory and hardly computes.
//!
//! A request is written as an inline command, and the word `;` separates the commands of a transaction. These words stand for others:
//!
//! | word | argument |
//! | --- | --- |
//! | `$key` | 16 bytes. Every key is visited once per lap |
//! | `$numbered:TEXT` | as `$key`, but with this text before its eight digits |
//! | `$value`, `$bytes:N` | 64 or N bytes, always the same |
//! | `$element:N` | an element of 16 bytes, for fills: one of the [`ELEMENTS`] that each lap adds to a key |
//! | `$any:N` | one of N elements that the fill stored |
//! | `$new` | an element that no request has used before |
//! | `$score` | a whole number of eight digits |

mod families;

use anyhow::{Context, Result};
use quorate_resp::{push_bulk, push_multibulk, split_words};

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
const ELEMENTS: u64 = 4;
/// Number of elements in a large collection: enough for every server to leave its compact encoding.
const LARGE: u64 = 1000;
/// The cases beyond the caches have this many times the keys of the run. By default, that is over a gigabyte.
const COLD: u64 = 10;

/// The directives for an append-only file that is synced every second, or before each reply. No server rewrites it during the run.
pub(super) const EVERYSEC: &[&str] =
    &["--appendonly", "yes", "--appendfsync", "everysec", "--auto-aof-rewrite-percentage", "0"];
const ALWAYS: &[&str] = &["--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0"];

pub(super) struct Case {
    pub(super) name: &'static str,
    pub(super) request: &'static str,
    pub(super) reply: Reply,
    /// Number of requests that each connection sends without waiting for replies.
    pub(super) pipeline: usize,
    /// Sent for each key before the case; empty if the case needs an empty server.
    pub(super) fill: &'static str,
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
    pub(super) greeting: &'static str,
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

/// The meaning of digits that differ between requests.
#[derive(Clone, Copy)]
enum Variable {
    Key,
    Element(u64),
    AnyElement(u64),
    NewElement,
    Score,
}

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
    /// This many replies of any kind but errors.
    Several(usize),
}

/// One element stays in each key. Otherwise a server that pops faster would delete more keys in its round.
const POPS: Supply = Supply::Laps(ELEMENTS - 1);
const SET_4K: &str = "SET $key $bytes:4096";
const SET_64K: &str = "SET $key $bytes:65536";
const FILL_HASHES: &str = "HSET $key $element:0 $value $element:1 $value $element:2 $value $element:3 $value";
const FILL_SORTED_SETS: &str = "ZADD $key $score $element:0 $score $element:1 $score $element:2 $score $element:3";

/// Streams of four entries, with a group that has read none of them.
const FILL_STREAMS: &str = "EVAL \"for id = 1, 4 do redis.call('XADD', KEYS[1], id, 'field', ARGV[1]) end \
         return redis.call('XGROUP', 'CREATE', KEYS[1], 'group', 0)\" 1 $key $value";

const BLANK: Case = Case {
    name: "",
    request: "",
    reply: Reply::Ok,
    pipeline: 16,
    fill: "SET $key $value",
    fill_reply: Reply::Ok,
    fill_laps: 1,
    supply: Supply::Steady,
    times_keys: 1,
    most_keys: u64::MAX,
    clients: CLIENTS,
    threads: None,
    encrypted: false,
    directives: &[],
    greeting: "",
    repeats_code: false,
};

const GET: Case = Case { request: "GET $key", reply: Reply::Bulk(VALUE_LEN), ..BLANK };
const SET: Case = Case { request: "SET $key $value", ..BLANK };
const INCR: Case = Case {
    request: "INCR $key",
    reply: Reply::Integer,
    fill: "INCRBY $key 100000",
    fill_reply: Reply::Integer,
    ..BLANK
};
const LISTS: Case = Case { fill: "RPUSH $key $value $value $value $value", fill_reply: Reply::Integer, ..BLANK };
const SETS: Case =
    Case { fill: "SADD $key $element:0 $element:1 $element:2 $element:3", fill_reply: Reply::Integer, ..BLANK };
const HSET: Case = Case {
    request: "HSET $key $any:4 $value",
    reply: Reply::Integer,
    fill: FILL_HASHES,
    fill_reply: Reply::Integer,
    ..BLANK
};
const ZADD: Case = Case {
    request: "ZADD $key $score $any:4",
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
    Case { name: "lpush-p16", request: "LPUSH $key $value", reply: Reply::Integer, supply: Supply::Grows, ..LISTS },
    Case { name: "rpop-p16", request: "RPOP $key", reply: Reply::Bulk(VALUE_LEN), supply: POPS, ..LISTS },
    Case { name: "sadd-p16", request: "SADD $key $new", reply: Reply::Integer, supply: Supply::Grows, ..SETS },
    Case { name: "spop-p16", request: "SPOP $key", reply: Reply::Bulk(16), supply: POPS, ..SETS },
    Case { name: "hget-p16", request: "HGET $key $any:4", reply: Reply::Bulk(VALUE_LEN), ..HSET },
    Case { name: "hset-p16", ..HSET },
    Case { name: "hset-large-p16", request: "HSET $key $any:1000 $value", ..HSET.large(1000) },
    Case { name: "zscore-p16", request: "ZSCORE $key $any:4", reply: Reply::AnyBulk, ..ZADD },
    Case { name: "zadd-p16", ..ZADD },
    Case { name: "zadd-large-p16", request: "ZADD $key $score $any:1000", ..ZADD.large(1000) },
    Case { name: "zrange-p16", request: "ZRANGE $key 0 -1", reply: Reply::Array, ..ZADD },
    Case {
        name: "xadd-p16",
        request: "XADD $key * field $value",
        reply: Reply::AnyBulk,
        fill: FILL_STREAMS,
        supply: Supply::Grows,
        ..BLANK
    },
    Case {
        name: "xreadgroup-p16",
        request: "XREADGROUP GROUP group consumer COUNT 1 STREAMS $key >",
        reply: Reply::Array,
        fill: FILL_STREAMS,
        supply: POPS,
        ..BLANK
    },
    Case {
        name: "eval-get-p16",
        request: r#"EVAL "return redis.call('GET', KEYS[1])" 1 $key"#,
        reply: Reply::Bulk(VALUE_LEN),
        ..BLANK
    },
    Case {
        name: "eval-set-p16",
        request: r#"EVAL "return redis.call('SET', KEYS[1], ARGV[1])" 1 $key $value"#,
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
    /// The same with at most this many keys, each with [`LARGE`] elements.
    const fn large(self, most_keys: u64) -> Case {
        Case { fill_laps: LARGE / ELEMENTS, most_keys, ..self }
    }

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
        kind != Kind::Kevy || !needs_settings && !self.request.starts_with("SCAN ")
    }

    /// Number of requests that a server can serve before it must be filled again.
    pub(super) fn requests(&self, keys: u64) -> u64 {
        match self.supply {
            Supply::Laps(laps) => laps * self.keys(keys),
            Supply::Steady | Supply::Grows => u64::MAX,
        }
    }
}

/// Digits that differ from request to request.
struct Placeholder {
    /// Offset from the start of a request, bytes.
    at: usize,
    variable: Variable,
}

/// A batch of encoded requests. Its digits are overwritten before each send.
pub(super) struct Batch {
    bytes: Vec<u8>,
    request_len: usize,
    variables: Vec<Placeholder>,
    keys: Walk,
    /// Number of new elements so far.
    fresh: u64,
}

impl Batch {
    /// `pipeline` requests over the numbers of `keys`. Cases visit their keys in scattered order, and fills in ascending order. If
    /// both orders were the same, the memory would be laid out in the order of the visits, which would flatter every server.
    pub(super) fn new(request: &str, pipeline: usize, keys: Walk) -> Batch {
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
            for &Placeholder { at, variable } in &self.variables {
                let number = match variable {
                    Variable::Key => self.keys.step(),
                    Variable::Element(number) => self.keys.lap() * ELEMENTS + number,
                    Variable::AnyElement(stored) => self.keys.noise() % stored,
                    Variable::NewElement => {
                        self.fresh += 1;
                        ELEMENTS + self.fresh
                    }
                    Variable::Score => self.keys.noise() % 100_000_000,
                };
                write_digits(&mut request[at..at + DIGITS], number);
            }
        }
        bytes
    }
}

/// The bytes of a request, and the offsets of its variables.
fn encode(request: &str) -> (Vec<u8>, Vec<Placeholder>) {
    let words = split_words(request.as_bytes()).expect("the quotes of a request are balanced");
    let mut bytes = Vec::new();
    let mut variables = Vec::new();
    for command in words.split(|word| word == b";") {
        push_multibulk(&mut bytes, command.len());
        for word in command {
            let (text, variable) = argument(&String::from_utf8_lossy(word));
            push_bulk(&mut bytes, text.as_bytes());
            if let Some(variable) = variable {
                variables.push(Placeholder { at: bytes.len() - 2 - DIGITS, variable });
            }
        }
    }
    (bytes, variables)
}

/// The text that a word stands for, and the variable at its end.
fn argument(word: &str) -> (String, Option<Variable>) {
    let Some(placeholder) = word.strip_prefix('$') else { return (word.to_owned(), None) };
    let (name, parameter) = placeholder.split_once(':').unwrap_or((placeholder, ""));
    let (prefix, variable) = match (name, parameter.parse::<u64>()) {
        ("value", _) => return ("x".repeat(VALUE_LEN), None),
        ("bytes", Ok(len)) => return ("x".repeat(len as usize), None),
        ("key", _) => ("key:0000", Variable::Key),
        ("numbered", _) => (parameter, Variable::Key),
        ("element", Ok(number)) => ("mem:0000", Variable::Element(number)),
        ("any", Ok(stored)) => ("mem:0000", Variable::AnyElement(stored)),
        ("new", _) => ("mem:0000", Variable::NewElement),
        ("score", _) => ("", Variable::Score),
        _ => panic!("{word} stands for no argument"),
    };
    (format!("{prefix}{}", "0".repeat(DIGITS)), Some(variable))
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
        let mut batch = Batch::new("GET $key", 2, Walk::ascending(3));
        assert_eq!(
            batch.next(2),
            b"*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000000\r\n*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000001\r\n"
        );
        assert_eq!(batch.next(1), b"*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000002\r\n");
        assert_eq!(batch.next(1), b"*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000000\r\n");
        let mut batch = Batch::new("$numbered:item:0", 1, Walk::ascending(3));
        assert_eq!(batch.next(1), b"*1\r\n$14\r\nitem:000000000\r\n");
        assert_eq!(batch.next(1), b"*1\r\n$14\r\nitem:000000001\r\n");
    }

    #[test]
    fn a_new_element_is_none_of_the_stored_ones() {
        let mut batch = Batch::new("$new", 1, Walk::ascending(1));
        assert_eq!(batch.next(1), b"*1\r\n$16\r\nmem:000000000005\r\n");
        assert_eq!(batch.next(1), b"*1\r\n$16\r\nmem:000000000006\r\n");
    }

    #[test]
    fn each_lap_of_a_fill_adds_other_elements() {
        let mut batch = Batch::new("$key $element:1", 1, Walk::ascending(2));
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
        let cases =
            [("get", true), ("get-10k-clients", true), ("get-tls", false), ("set-always", false), ("scan-p16", false)];
        for (name, suits) in cases {
            assert_eq!(find(name).unwrap().suits(Kind::Kevy), suits, "{name}");
            assert!(find(name).unwrap().suits(Kind::Redis), "{name}");
        }
    }

    #[test]
    fn each_case_has_a_name_of_its_own_and_only_known_words() {
        for case in all() {
            let _ = [case.request, case.fill, case.greeting].map(encode);
            assert!(std::ptr::eq(find(case.name).unwrap(), case), "{}", case.name);
        }
    }
}
