//! Sentinels that are far from their servers. `QUORATE_MEASURE=1` also checks the rate of writes.

use std::time::{Duration, Instant};

use quorate_interop::delay::distant_server;
use quorate_interop::{Make, Server, Talk, await_that, is_measurement, pause, side_by_side, size};

use super::{SERVER, await_sentinels};

/// The number of writes of one client in this time.
fn writes(server: &Server, time: Duration) -> usize {
    let mut client = server.connect();
    let begun = Instant::now();
    let mut count = 0;
    while begun.elapsed() < time {
        client.order("SET key value");
        count += 1;
        if !is_measurement() {
            pause();
        }
    }
    count
}

fn play(millis: u64) {
    let round_trip = Duration::from_millis(millis);
    let (primary, port) = distant_server(round_trip / 2, SERVER);
    let (replica, _) = distant_server(round_trip / 2, &format!("{SERVER}\n{}", primary.replicaof()));
    replica.await_link();
    let time = Duration::from_secs(size(1, 5));
    let unwatched = is_measurement().then(|| writes(&primary, time));
    let start = |number: u64| {
        let lines =
            format!("sentinel myid {:040x}\nsentinel monitor mymaster 127.0.0.1 {port} 2", number << 32 | millis);
        Server::sentinel(Make::Ours, &format!("{lines}\nsentinel down-after-milliseconds mymaster 3000"))
    };
    let sentinels = [1, 2, 3].map(start);
    await_sentinels(&sentinels, 1, Server::ask);
    await_that("all Sentinels confirm the primary", || primary.info("tenure_monitors") == "3");
    let term: u64 = primary.info("lease_term_ms").parse().unwrap();
    assert!((3 * millis..=3000).contains(&term), "a term of {term} ms");

    let holds = || primary.log().matches("Writes are held back").count();
    let before = holds();
    let watched = writes(&primary, time);
    let held = holds() - before;
    println!(
        "round trip {millis} ms: term {term} ms, {watched} writes ({unwatched:?} without Sentinels), {held} holds"
    );
    assert!(unwatched.is_none_or(|unwatched| held == 0 && watched >= unwatched * 8 / 10));

    primary.signal("-STOP");
    await_that("the replica is promoted", || replica.is_primary());
    primary.signal("-CONT");
    assert_ne!(primary.try_ask("SET key late"), "OK", "the old primary has accepted a write");
}

#[test]
fn distant_sentinels_neither_stop_writes_nor_miss_a_failure() {
    // A measurement needs the machine for each distance.
    for distances in [30, 150, 300].chunks(size(3, 1)) {
        side_by_side(distances.iter().copied(), play);
    }
}
