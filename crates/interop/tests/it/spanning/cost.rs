//! Measures the time of requests on several shards, against one Redis in the same run. It runs only with `QUORATE_MEASURE`.

use std::process::Command;
use std::time::Instant;

use quorate_client::{Client, Reply};
use quorate_interop::{Make, Nodes, Server, Talk, await_that, is_measurement, median};

type Requests = Vec<Vec<String>>;

const READ_ALL: &str = "local sum = 0 for n = 1, ARGV[1] do sum = sum + redis.call('get', 'key:' .. n) end return sum";
const DURABLE: [&str; 4] = ["--network-threads", "1", "--sync-replication", "yes"];

fn lines(text: &str) -> Requests {
    text.split("; ").map(|line| line.split(' ').map(str::to_owned).collect()).collect()
}

fn script(keys: usize) -> Requests {
    vec![["EVAL", READ_ALL, "0", &keys.to_string()].map(str::to_owned).into()]
}

fn each(count: usize, form: &str) -> String {
    (1..=count).map(|n| form.replace('#', &n.to_string())).collect()
}

/// The median time of requests that are sent together, in milliseconds.
fn time(client: &mut Client, requests: &Requests, runs: usize) -> f64 {
    let run = |_| {
        requests.iter().for_each(|request| client.push(request));
        let began = Instant::now();
        client.flush().unwrap();
        requests.iter().for_each(|_| assert!(!matches!(client.receive().unwrap(), Reply::Error(_))));
        began.elapsed().as_secs_f64() * 1000.0
    };
    median((0..runs).map(run).collect())
}

fn filled(mut client: Client) -> Client {
    await_that("the shards take writes", || client.ask("MSET k{a} 0 k{b} 0 k{c} 0") == "OK");
    time(&mut client, &lines(&format!("{}PING", each(100_000, "SET key:# 1; "))), 1);
    client
}

#[test]
fn requests_on_three_shards_keep_their_times() {
    let Some(redis) = is_measurement().then(|| Server::of(Make::Redis88, &[])).flatten() else { return };
    let (one, three) = (Nodes::cluster(1, 2, &DURABLE), Nodes::cluster(3, 1, &DURABLE));
    let mut clients = [redis.connect(), one.connect(1), three.connect(0)].map(filled);
    let get = time(&mut clients[0], &lines("GET key:1"), 5000);
    println!("A GET takes {get:.3} ms on Redis.\nrequest: Redis, one shard at a replica, three shards");
    let mut missed = Vec::new();
    // The last number is the most that three shards may take, in GETs of Redis.
    for (name, requests, runs, most) in [
        ("GET", lines("GET key:1"), 2000, 5.0),
        ("MGET of 50", lines(&format!("MGET{}", each(50, " key:#"))), 2000, 35.0),
        ("MULTI on 2 keys", lines("MULTI; INCR k{b}; DECR k{a}; EXEC"), 2000, 40.0),
        ("pipeline of 1,000 SETs", lines(each(1000, "SET key:# 1; ").trim_end_matches("; ")), 100, 560.0),
        ("script that reads 100 keys", script(100), 100, 700.0),
        ("script that reads 10,000 keys", script(10_000), 5, 52_000.0),
        ("script that reads 100,000 keys", script(100_000), 1, 550_000.0),
    ] {
        let [redis, one, three] = clients.each_mut().map(|client| time(client, &requests, runs));
        println!("{name}: {redis:.2}, {one:.2}, {three:.2} ms");
        missed.extend((three > most * get).then_some(name));
    }
    assert_eq!(missed, [""; 0]);
}

#[test]
fn reads_that_share_a_key_do_not_take_turns() {
    if !is_measurement() {
        return;
    }
    let nodes = Nodes::cluster(3, 1, &DURABLE);
    drop(filled(nodes.connect(0)));
    let rate = |first: &str| {
        let options =
            format!("-p {} -c 50 -n 20000 -r 100000 MGET {first} a:__rand_int__ b:__rand_int__", nodes.plain_ports[0]);
        let began = Instant::now();
        assert!(Command::new("redis-benchmark").args(options.split(' ')).output().unwrap().status.success());
        20_000.0 / began.elapsed().as_secs_f64()
    };
    let share = median((0..5).map(|_| rate("key:1") / rate("c:__rand_int__")).collect());
    println!("With a shared key, 50 clients reach {:.0} % of their rate", share * 100.0);
    assert!(share >= 0.8);
}
