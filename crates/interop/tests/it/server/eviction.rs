//! Eviction by `maxmemory` while other threads react to it.

use quorate_client::Client;
use quorate_interop::{Make, Server, Talk};

use crate::server::scripts::begin_script;

#[test]
fn news_of_evicted_keys_is_no_reason_to_evict_more() {
    const KEYS: u64 = 300;
    const LINES: &str =
        "network-threads 2\nnotify-keyspace-events KEA\nmaxmemory-policy allkeys-lru\nmaxmemory-eviction-tenacity 100";
    let mut counts = Vec::new();
    // Within milliseconds, evictions are reported to the thread that watches the limit and to the threads of clients.
    for _ in 0..10 {
        let server = Server::configured(Make::Ours, LINES);
        let mut client = server.connect();
        let mut readers: Vec<Client> = (0..10).map(|_| server.connect()).collect();
        for reader in &mut readers {
            reader.ask("HELLO 3; CLIENT TRACKING ON");
        }
        for number in 0..KEYS {
            let key = format!("{number:01000}");
            client.ask_words(&["SET", &key, "x"]);
            for reader in &mut readers {
                reader.send(&format!("GET {key}"));
            }
            for reader in &mut readers {
                assert_eq!(reader.hear(), "x");
            }
        }
        // The first INFO requests themselves need memory. A key with all its data takes more than 1 KB.
        let used = (0..5).map(|_| client.figure("used_memory")).max().expect("five answers");
        let limit = used - 40_000;
        client.order(&format!("CONFIG SET maxmemory {limit}"));
        // Each command checks the limit first.
        counts.push((0..10).map(|_| client.figure("evicted_keys")).max().expect("ten answers"));
    }
    counts.sort_unstable();
    // About 45 evictions free enough memory. A single sample of the allocator may be wrong by the size of 50 keys. If the
    // invalidations counted as used memory, each eviction would cause the next ones, until no key is left.
    assert!((10..=60).contains(&counts[5]) && counts[9] < 2 * KEYS / 3, "{counts:?}");
}

/// A single network thread knows its own memory use before the next request.
fn start_with_one_thread() -> Server {
    Server::start(&["--network-threads", "1", "--hz", "500", "--maxmemory-policy", "volatile-random"])
}

/// In each round, the server exceeds its memory limit by a string of 200 KB, which `grow` creates. So it evicts a key
/// of which `holder` has a copy. Returns the number of rounds in which `holder` got its next reply before the
/// invalidation. Each round uses a new key for the string. Otherwise, memory that was freed just before a sample might
/// hide the excess for a moment.
fn late_news(server: &Server, rounds: usize, mut grow: impl FnMut(&str)) -> usize {
    let mut holder = server.connect();
    let mut other = server.connect();
    holder.ask("HELLO 3; CLIENT TRACKING ON");
    let late = (0..rounds).filter(|round| {
        other.ask("CONFIG SET maxmemory 0");
        holder.ask("SETEX copied 10000 x");
        assert_eq!(holder.ask("GET copied"), "x");
        let limit = other.figure("used_memory") + 100_000;
        other.order(&format!("CONFIG SET maxmemory {limit}"));
        let key = format!("large{round}");
        grow(&key);
        // If this runs before the string exists, it fails, and there is no invalidation yet. It creates no copy.
        let first = holder.ask_words(&["RENAME", &key, &key]);
        holder.receive().expect("the reply or the news");
        first == "OK"
    });
    late.count()
}

/// A client's command and the thread that watches the limit may find at the same time that a key must be evicted.
#[test]
fn who_holds_a_copy_of_an_evicted_key_hears_so_before_the_next_reply() {
    let server = start_with_one_thread();
    let mut other = server.connect();
    let late = late_news(&server, 1000, |key| assert_eq!(other.ask_words(&["SETBIT", key, "1600000", "0"]), "0"));
    assert_eq!(late, 0);
}

/// This may also happen while commands of other clients run before the client's next request, which has already been
/// read.
#[test]
fn who_holds_a_copy_of_a_key_evicted_meanwhile_hears_so_before_the_next_reply() {
    const SPINS: &str = "for number = 1, 1000000 do end";
    let server = start_with_one_thread();
    let mut others = [server.connect(), server.connect()];
    for other in &mut others {
        other.push(&["CLIENT", "REPLY", "OFF"]);
    }
    let late = late_news(&server, 50, |key| {
        // While the first script runs, the other requests arrive, and they are read together.
        let scripts = [SPINS, &format!("redis.call('SETBIT', KEYS[1], 1600000, 0) {SPINS}")];
        for (other, script) in others.iter_mut().zip(scripts) {
            begin_script(other, script, &[key]);
        }
    });
    assert_eq!(late, 0);
}

/// Evictions that follow each other quickly share their samples.
#[test]
fn a_pipeline_evicts_the_keys_that_expire_first_and_fails_when_none_is_left() {
    const KEYS: usize = 10_000;
    let server = Server::start(&["--network-threads", "1", "--maxmemory-policy", "volatile-ttl"]);
    let mut client = server.connect();
    let value = "x".repeat(500);
    let fill = format!("for i = 1, {KEYS} do redis.call('SETEX', 'old:' .. i, 10000 + i, ARGV[1]) end");
    client.ask_words(&["EVAL", &fill, "0", &value]);
    let used = client.figure("used_memory");
    client.order(&format!("CONFIG SET maxmemory {used}"));
    let mut add = |numbers: std::ops::Range<usize>| {
        let requests = Vec::from_iter(numbers.map(|number| format!("SET new:{number} {value}")));
        let replies = Vec::from_iter(requests.chunks(50).map(|requests| client.ask(&requests.join("; "))));
        replies.join("; ").rsplit("; ").next().unwrap().to_owned()
    };
    assert_eq!(add(0..KEYS / 4), "OK");
    let count = "local n = 0 for i = ARGV[1], ARGV[2] do n = n + redis.call('EXISTS', 'old:' .. i) end return n";
    let [early, late] = [1, KEYS / 2 + 1].map(|first| {
        let left = server.ask_words(&["EVAL", count, "0", &first.to_string(), &(first + KEYS / 2 - 1).to_string()]);
        KEYS / 2 - left.parse::<usize>().expect("a number")
    });
    // A random choice would take as many of each half.
    assert!(early > KEYS / 5 && late < early / 10, "evicted: {early} of the early half, {late} of the late one");
    assert!(add(KEYS..3 * KEYS).contains("OOM command not allowed"));
}
