//! Generates the load: connections that send mixed requests at a steady pace, and one that measures the latency.

use std::time::{Duration, Instant};

use quorate_stdx::Rng;

use super::Options;
use crate::router::pipeline;
use crate::traffic::Crew;
use crate::{Server, Shared, Talk as _, Traffic};

const CONNECTIONS: u64 = 4;
/// Requests in flight on each connection.
const BATCH: usize = 16;
/// Distinct names of string keys. Keys of other kinds have fewer.
const NAMES: u64 = 100_000;
/// Longest TTL in milliseconds. It is short, so that no volatile key is left soon after the load has ended.
const TTL_MAX: u64 = 4000;
/// Pause between two requests of the probe. It is short, so that the probe meets each stall.
const PROBE_PAUSE: Duration = Duration::from_millis(1);

/// Round-trip times of the probe in one stretch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Latency {
    pub(super) median: Duration,
    /// 99th percentile.
    pub(super) tail: Duration,
    pub(super) longest: Duration,
}

#[derive(Default)]
pub(super) struct Load {
    /// A step is a request of the load that was answered.
    crew: Crew,
    /// Those of the probe in the current stretch.
    round_trips: Shared<Vec<Duration>>,
}

impl Load {
    pub(super) fn start(server: &Server, options: &Options) -> Load {
        let mut load = Load::default();
        let pause = Duration::from_secs_f64(BATCH as f64 * CONNECTIONS as f64 / options.pace.max(100) as f64);
        for number in 0..CONNECTIONS {
            let mut client = server.connect();
            let mut rng = Rng::new(options.seed.wrapping_add(number));
            let mut due = Instant::now();
            let longest = options.longest;
            load.crew.repeat(move |traffic| {
                let requests: [_; BATCH] = std::array::from_fn(|_| request(&mut rng, longest));
                for reply in pipeline(&mut client, &requests).expect("the server answers") {
                    assert_eq!(reply.error(), None);
                    traffic.step();
                }
                // A connection that is late skips the requests that it missed.
                due = (due + pause).max(Instant::now());
                due.saturating_duration_since(Instant::now())
            });
        }
        let mut probe = server.connect();
        let mut turn = 0_u64;
        let round_trips = load.round_trips.clone();
        load.crew.repeat(move |_| {
            turn += 1;
            let key = format!("probe:{}", turn % 100);
            let request: &[&str] = if turn.is_multiple_of(2) { &["GET", &key] } else { &["SET", &key, "v"] };
            let began = Instant::now();
            probe.reply_to(request);
            let took = began.elapsed();
            round_trips.lock().push(took);
            PROBE_PAUSE
        });
        load
    }

    /// Returns the latency since the last call.
    pub(super) fn take_latency(&self) -> Latency {
        let mut times = std::mem::take(&mut *self.round_trips.lock());
        times.sort_unstable();
        let at = |percent: usize| times.get(times.len() * percent / 100).or(times.last()).copied().unwrap_or_default();
        Latency { median: at(50), tail: at(99), longest: at(100) }
    }

    /// Returns the number of requests that were answered.
    pub(super) fn finish(mut self) -> u64 {
        let answered = self.crew.traffic().map(Traffic::steps).sum();
        self.crew.finish();
        answered
    }
}

fn request(rng: &mut Rng, longest: u64) -> Vec<String> {
    let name = rng.below(NAMES);
    let value = "v".repeat(1 + rng.below(longest.max(1)) as usize);
    let member = format!("member:{}", rng.below(50));
    let time = (1 + rng.below(TTL_MAX)).to_string();
    // Types that grow have fewer keys, because each such key holds as much as many strings.
    let key = |kind: &str, names: u64| format!("{kind}:{}", name % names);
    let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
    match rng.below(20) {
        0..=3 => words(&["SET", &key("string", NAMES), &value]),
        4 | 5 => words(&["SET", &key("short", NAMES), &value, "PX", &time]),
        6..=8 => words(&["GET", &key("string", NAMES)]),
        9 => words(&["INCR", &key("count", 1000)]),
        10 => words(&["HSET", &key("hash", 50), &member, &value]),
        11 => words(&["HPEXPIRE", &key("hash", 50), &time, "FIELDS", "1", &member]),
        12 => words(&["LPUSH", &key("list", 1000), &value]),
        13 => words(&["LTRIM", &key("list", 1000), "0", "20"]),
        14 => words(&["SADD", &key("set", 10_000), &member]),
        15 => words(&["ZADD", &key("zset", 10_000), &time, &member]),
        16 => words(&["XADD", &key("stream", 100), "MAXLEN", "~", "50", "*", "field", &value]),
        17 => words(&["PEXPIRE", &key("set", 10_000), &time]),
        18 => words(&["DEL", &key("string", NAMES)]),
        _ => {
            let script = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('STRLEN', KEYS[1])";
            words(&["EVAL", script, "1", &key("script", 10_000), &value])
        }
    }
}
