//! Measures the cost of `sync-replication`. Two primaries with two replicas each take turns, an asynchronous one and a
//! durable one. docs/performance.md has the command for the full form.

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};
use quorate_interop::delay::{distant, distant_server};
use quorate_interop::{Make, Ran, Server, TIMEOUT, Talk, is_measurement, is_redis_installed, size, skip_unless};

/// A primary and its replicas. The durable one never goes on without them.
fn shard(is_durable: bool, delay: Duration) -> [Server; 3] {
    let mode = if is_durable { "sync-replication yes\nmin-sync-replicas 2" } else { "" };
    let lines = format!("network-threads 1\n{mode}");
    // Members of a sync set follow the address that their primary announces.
    let (primary, port) = distant_server(delay, &lines);
    let lines = format!("{lines}\nreplicaof 127.0.0.1 {port}");
    let [first, second] = [(); 2].map(|()| Server::configured(Make::Ours, &lines));
    let (field, count) = if is_durable { ("sync_repl_members", "3") } else { ("connected_slaves", "2") };
    primary.await_info(field, count);
    [primary, first, second]
}

/// The p50 and p99 of each request, in milliseconds. The requests take turns.
fn latencies<const N: usize>(requests: [(SocketAddr, &[&str]); N], rounds: usize) -> [[f64; 2]; N] {
    let mut clients = requests.map(|(to, words)| (Client::connect(to, TIMEOUT).unwrap(), words, Vec::new()));
    for _ in 0..rounds {
        for (client, words, times) in &mut clients {
            let begun = Instant::now();
            assert!(matches!(client.call(words), Ok(Reply::Simple(_))));
            times.push(begun.elapsed().as_secs_f64() * 1000.0);
        }
    }
    clients.map(|(_, _, mut times)| {
        times.sort_by(f64::total_cmp);
        [times[rounds / 2], times[rounds * 99 / 100]]
    })
}

#[test]
fn a_durable_write_takes_one_round_trip_more() {
    const SET: &[&str] = &["SET", "key", "value"];
    for delay in [Duration::ZERO, Duration::from_millis(1)] {
        let plain = shard(false, delay);
        let durable = shard(true, delay);
        let ping = (distant(durable[1].address(), delay), &["PING"][..]);
        let requests = [ping, (plain[0].address(), SET), (durable[0].address(), SET)];
        let [[trip, _], plain, durable] = latencies(requests, size(50, 2000));
        println!("delay {delay:?}, round trip {trip:.2} ms; p50, p99: asynchronous {plain:.2?}, durable {durable:.2?}");
        assert!(durable[0] >= 2000.0 * delay.as_secs_f64(), "the reply does not wait for the replicas");
        assert!(!is_measurement() || (durable[0] <= trip + 0.3 && durable[1] <= trip + 2.0));
    }
}

/// SETs per second, until the replicas have them all.
fn throughput(primary: &Server, requests: u32) -> f64 {
    let line = format!("-p {} -n {requests} -t set -c 50 -P 16 -r 100000 -d 64 -q", primary.port());
    let mut client = primary.connect();
    let begun = Instant::now();
    Ran::of(Command::new("redis-benchmark").args(line.split(' '))).must();
    assert_eq!(client.ask("SET key last; WAIT 2 0"), "OK; 2");
    f64::from(requests) / begun.elapsed().as_secs_f64()
}

#[test]
fn pipelines_hide_most_of_the_wait() {
    skip_unless!(is_redis_installed());
    let (rounds, requests, least) = size((3, 20_000, 0.2), (9, 500_000, 0.8));
    let shards = [false, true].map(|is_durable| shard(is_durable, Duration::ZERO));
    let mut rates: Vec<[f64; 2]> =
        (0..rounds).map(|_| shards.each_ref().map(|shard| throughput(&shard[0], requests))).collect();
    rates.sort_by(|one, other| (one[1] / one[0]).total_cmp(&(other[1] / other[0])));
    let [plain, durable] = rates[rounds / 2];
    let share = durable / plain;
    println!("median SETs per second: asynchronous {plain:.0}, durable {durable:.0}, {:.0} %", 100.0 * share);
    assert!(share >= least);
}
