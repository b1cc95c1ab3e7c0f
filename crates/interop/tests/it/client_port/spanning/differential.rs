//! Compares a cluster with one Redis: the replies to drawn requests, the messages of subscribers, and the data.
//!
//! Each request goes to another gateway. The replicas among them have wrong clocks, the memory is full at times, and the primaries
//! keep dropping their drafts. `QUORATE_SEED` is the first seed, and `QUORATE_REQUESTS` the number of requests.

mod requests;

use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};
use quorate_interop::{
    Hosts, Make, Server, Talk, Traffic, await_data, await_that, items, one_of, pause, setting, shown,
};
use quorate_stdx::Rng;

use super::{Words, exchange, pipeline, sum, words};

/// Requests of one seed. Each seed begins with the same data.
const SESSION: u64 = 1000;
/// Returns the fields of a hash that expire, and keeps them. A digest has their times, which no two servers share.
const PERSIST_FIELDS: &str = "local all = {} for n = 1, 99 do \
    if (redis.pcall('hpersist', KEYS[1], 'fields', 1, n)[1] or 0) > 0 then all[#all + 1] = n end end return all";
const SETTINGS: [&str; 4] = ["--cluster-databases", "16", "--enable-debug-command", "yes"];
const HOUR_MS: i64 = 3_600_000;

/// A client of a gateway, and one of Redis with the same settings.
struct Pair {
    ours: Client,
    redis: Client,
}

fn short(text: &str) -> String {
    let runs = text.as_bytes().chunk_by(|one, other| one == other).map(|run| &run[..run.len().min(12)]);
    runs.flatten().take(600).map(|byte| *byte as char).collect()
}

fn listed(requests: &[Words]) -> String {
    Vec::from_iter(requests.iter().map(|request| short(&request.join(" ")))).join("\n")
}

impl Pair {
    #[track_caller]
    fn compare(&mut self, requests: &[Words], place: &str) {
        let expected = exchange(&mut self.redis, requests);
        let given = exchange(&mut self.ours, requests);
        if let Some(at) = (0..requests.len()).find(|at| expected[*at] != given[*at]) {
            let [expected, given] = [&expected[at], &given[at]].map(|reply| short(&shown(reply)));
            panic!("{place}\n{}\nRedis: {expected}\nours:  {given}", listed(&requests[at.saturating_sub(20)..=at]));
        }
    }

    /// Compares the messages that two subscribers have got since the last call. Only each channel has an order.
    fn compare_messages(&mut self, place: &str) {
        self.redis.send("ping");
        let parts = |reply: Reply| Vec::from_iter(items(&reply).iter().map(shown));
        let messages = std::iter::repeat_with(|| parts(self.redis.receive().unwrap()));
        let mut expected = Vec::from_iter(messages.take_while(|message| message[0] != "pong"));
        let mut next =
            || parts(self.ours.receive().unwrap_or_else(|error| panic!("{place}: a message is missing: {error}")));
        let mut given = Vec::from_iter(expected.iter().map(|_| next()));
        for messages in [&mut expected, &mut given] {
            messages.sort_by_key(|message| message[..message.len() - 1].to_vec());
        }
        let text = |messages: &[Words]| short(&messages.concat().join(" "));
        assert!(given == expected, "{place}\nRedis: {}\nours:  {}", text(&expected), text(&given));
    }

    fn compare_data(&mut self, place: &str) {
        for db in ["select 1", "select 0"] {
            self.compare(&[words(db), words("dbsize")], place);
            let keys = Vec::from_iter(items(&self.redis.reply("keys *")).iter().map(shown));
            let may_be_hash = keys.iter().filter(|key| key.starts_with(['H', 'D', 'T']));
            let persist = |key: &String| requests::eval(PERSIST_FIELDS, words(format!("1 {key}")));
            self.compare(&Vec::from_iter(may_be_hash.map(persist)), place);
            self.compare(&Vec::from_iter(keys.iter().map(|key| words(format!("debug digest-value {key}")))), place);
        }
        let groups = ["{a}", "{b}", "{c}"].map(|tag| format!("xpending X{tag} g; xinfo groups X{tag}"));
        self.compare(&pipeline(&groups.join("; ")), place);
    }
}

/// Plays one seed, and returns the number of its requests.
fn play(seed: u64, gateways: &mut [Pair], [subscribers, operator]: &mut [Pair; 2]) -> u64 {
    let mut rng = Rng::new(seed);
    let mut count = 0;
    operator.compare(&requests::filling(), "the filling");
    while count < SESSION {
        let index = rng.below(gateways.len() as u64) as usize;
        let gateway = &mut gateways[index];
        let place = format!("seed {seed}, request {count}, gateway {index}");
        let requests = requests::draw(&mut rng);
        match rng.below(100) {
            // Gateways queue the commands of a transaction themselves, so a full shard shows at EXEC.
            0..8 => {
                let (last, first) = requests.split_last().expect("there is a request");
                gateway.compare(first, &place);
                operator.compare(&[words("config set maxmemory 1")], &place);
                let full = format!("{place}, with a full memory, after {}", listed(first));
                gateway.compare(std::slice::from_ref(last), &full);
                operator.compare(&[words("config set maxmemory 0")], &place);
            }
            8 => {
                let key = format!("{}{{{}}}", one_of(&mut rng, &["T", "D"]), one_of(&mut rng, &["a", "b", "c"]));
                operator.compare(&[words(format!("pexpire {key} 1"))], &place);
                let since = Instant::now();
                await_that("the key has expired", || since.elapsed() > Duration::from_millis(2));
                gateway.compare(&[vec![words(format!("mget {key} T{{a}} T{{b}}"))], requests.clone()].concat(), &place);
            }
            _ => gateway.compare(&requests, &place),
        }
        subscribers.compare_messages(&place);
        count += requests.len() as u64;
    }
    operator.compare_data(&format!("the data after seed {seed}"));
    count
}

fn behaves_like_redis(primaries: usize, options: &[&str]) -> Option<Hosts> {
    let redis = Server::of(Make::Redis88, &["--enable-debug-command", "yes"])?;
    let shards = Hosts::with_client_ports(primaries, 1, &[&SETTINGS, options].concat());
    let (leaders, replicas) = shards.split_at(primaries);
    let skew = |hours: i64| {
        for (replica, sign) in replicas.iter().zip([1, -1, 1]) {
            replica.order(&format!("CONFIG SET wall-clock-offset {}", sign * hours * HOUR_MS));
        }
    };
    skew(1);
    let pair = |node: usize| Pair { ours: shards.connect(node), redis: redis.connect() };
    let mut gateways = Vec::from_iter((0..4 * primaries).map(|index| pair(index / 2)));
    for gateway in gateways.iter_mut().skip(1).step_by(2) {
        for client in [&mut gateway.ours, &mut gateway.redis] {
            client.call(&["hello", "3"]).unwrap();
        }
    }
    let mut others = [pair(primaries), pair(0)];
    let subscriptions = ["psubscribe C*", "subscribe C{a}", "ssubscribe C{b}", "ssubscribe C{c}"];
    others[0].compare(&subscriptions.map(words), "the subscriptions");

    let mut count = 0;
    let digester = |_, traffic: &Traffic| {
        // A digest reads all keys, so it drops the drafts.
        for leader in leaders.iter().cycle().take_while(|_| traffic.goes_on()) {
            leader.ask("DEBUG DIGEST");
            for _ in 0..15 {
                pause();
            }
        }
    };
    Traffic::during(0..1, digester, |_| {
        for seed in (setting("QUORATE_SEED", 0)..).take(setting("QUORATE_REQUESTS", 4000).div_ceil(SESSION) as usize) {
            count += play(seed, &mut gateways, &mut others);
        }
    });
    skew(0);
    for (leader, replica) in leaders.iter().zip(replicas) {
        await_data("its replica has the same data", || leader.ask("DEBUG DIGEST") == replica.ask("DEBUG DIGEST"));
    }
    println!("{primaries} shards: {count} of {count} replies are those of Redis");
    Some(shards)
}

#[test]
fn one_shard_is_one_redis_and_coordinates_nothing() {
    let Some(shards) = behaves_like_redis(1, &[]) else { return };
    assert_eq!(sum(&shards, "txn_tried_commands"), 0);
}

#[test]
fn three_shards_are_one_redis() {
    for options in [&[][..], &["--sync-replication", "yes", "--plain-pipeline-order", "causal"]] {
        let Some(shards) = behaves_like_redis(3, options) else { return };
        assert!(sum(&shards, "txn_committed") > 100);
        await_that("no slot is locked", || sum(&shards, "txn_locked_slots") == 0);
    }
}
