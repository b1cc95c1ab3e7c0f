//! Generates the load: connections that send mixed requests at a steady pace, and one that measures the latency.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_client::Client;
use quorate_stdx::Rng;

use super::Options;
use crate::Server;
use crate::harness::crew::{Crew, Stop};
use crate::router::{error_code, pipeline};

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
    /// Each thread returns the requests of the load that were answered.
    crew: Crew<u64>,
    /// Those of the probe in the current stretch.
    round_trips: Arc<Mutex<Vec<Duration>>>,
}

impl Load {
    pub(super) fn start(server: &Server, options: &Options) -> Load {
        let mut load = Load::default();
        let pause = Duration::from_secs_f64(BATCH as f64 * CONNECTIONS as f64 / options.pace.max(100) as f64);
        for number in 0..CONNECTIONS {
            let (client, rng, longest) =
                (server.connect(), Rng::new(options.seed.wrapping_add(number)), options.longest);
            load.crew.spawn(move |stop| send_batches(client, rng, longest, pause, &stop));
        }
        let (client, round_trips) = (server.connect(), Arc::clone(&load.round_trips));
        load.crew.spawn(move |stop| {
            probe(client, &round_trips, &stop);
            0
        });
        load
    }

    /// Returns the latency since the last call.
    pub(super) fn take_latency(&self) -> Latency {
        let mut times = std::mem::take(&mut *self.round_trips.lock().expect("no thread panics here"));
        times.sort_unstable();
        let at = |percent: usize| times.get(times.len() * percent / 100).or(times.last()).copied().unwrap_or_default();
        Latency { median: at(50), tail: at(99), longest: at(100) }
    }

    /// Returns the number of requests that were answered.
    pub(super) fn finish(mut self) -> u64 {
        self.crew.finish().iter().sum()
    }
}

/// Returns the number of requests.
fn send_batches(mut client: Client, mut rng: Rng, longest: u64, pause: Duration, stop: &Stop) -> u64 {
    let (mut due, mut answered) = (Instant::now(), 0);
    while !stop.is_due() {
        let requests: [_; BATCH] = std::array::from_fn(|_| request(&mut rng, longest));
        for reply in pipeline(&mut client, &requests).expect("the server answers") {
            assert!(error_code(&reply).is_none(), "{}", crate::shown(&reply));
        }
        answered += BATCH as u64;
        // A connection that is late skips the requests that it missed.
        due = (due + pause).max(Instant::now());
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
    }
    answered
}

fn probe(mut client: Client, round_trips: &Mutex<Vec<Duration>>, stop: &Stop) {
    for turn in (1_u64..).take_while(|_| !stop.is_due()) {
        let key = format!("probe:{}", turn % 100);
        let request: &[&str] = if turn.is_multiple_of(2) { &["GET", &key] } else { &["SET", &key, "v"] };
        let began = Instant::now();
        client.call(request).expect("the server answers");
        let took = began.elapsed();
        round_trips.lock().expect("no thread panics here").push(took);
        std::thread::sleep(PROBE_PAUSE);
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
