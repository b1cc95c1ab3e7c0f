//! Distance, busy machines and suspended machines.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quorate_interop::delay::distant_server;
use quorate_interop::{Server, Talk, await_that, is_measurement, median, side_by_side, size};

use super::*;

/// A primary and two replicas that reach each other with this round trip.
fn distant_shard(round_trip: Duration) -> [Server; 3] {
    let (primary, port) = distant_server(round_trip / 2, DURABLE);
    let replica = || distant_server(round_trip / 2, &format!("{DURABLE}\nreplicaof 127.0.0.1 {port}")).0;
    [primary, replica(), replica()]
}

#[test]
fn the_lease_follows_the_round_trip_and_a_failure_is_still_handled() {
    side_by_side([30, 150, 300].map(Duration::from_millis), |round_trip| {
        let [mut primary, first, _second] = distant_shard(round_trip);
        await_members(&primary, 3);
        await_that("the replica is complete", || is_complete(&first) && members(&first) == 3);
        let mut client = primary.connect();
        let write = |number: i32| {
            let began = Instant::now();
            assert_eq!(client.ask("INCR counter"), number.to_string());
            began.elapsed().as_secs_f64()
        };
        let count = size(5, 41);
        let median = Duration::from_secs_f64(median((1..=count).map(write).collect()));
        let lease = primary.figure("sync_repl_lease_ms");
        println!("round trip {round_trip:?}: median write {median:?}, lease {lease} ms");
        assert!(Duration::from_millis(lease) > 2 * round_trip, "{lease} ms");
        // A busy machine adds to each write, and may cost a member.
        if is_measurement() {
            assert!(median < round_trip + Duration::from_millis(10) && !primary.log().contains("was silent"));
        }
        await_members(&primary, 3);
        primary.kill();
        first.order("REPLICAOF NO ONE");
        await_value(&first, "counter", &count.to_string());
    });
}

/// The two servers never run at the same time, so each renewal takes longer than the shortest lease.
#[test]
fn servers_that_stand_still_in_turns_only_delay_replies() {
    let [primary, replica] = shard("");
    let [first, second] = [&primary, &replica].map(|server| server.info("process_id"));
    let turns = "for _ in $(seq 12); do echo; kill -STOP $0; kill -CONT $1; sleep 0.1; \
                 kill -STOP $1; kill -CONT $0; sleep 0.1; done; kill -CONT $1";
    let mut limit = Command::new("sh").args(["-c", turns, &first, &second]).stdout(Stdio::piped()).spawn().unwrap();
    let rounds = BufReader::new(limit.stdout.take().unwrap()).lines();
    // Each round has a new client, because one that waits is not refused any more.
    let replies = side_by_side(rounds, |_| primary.try_ask("SET order paid"));
    limit.wait().unwrap();
    assert_eq!(replies, ["OK"; 12]);
}

/// Lets the clock that counts suspensions jump by an hour once the file `SUSPENDED` exists.
const SUSPENSION: &str = "#include <stdlib.h>\n#include <sys/syscall.h>\n#include <time.h>\n#include <unistd.h>\n\
    int clock_gettime(clockid_t clock, struct timespec *now) {\n\
        int result = syscall(SYS_clock_gettime, clock, now);\n\
        if (clock == CLOCK_BOOTTIME && access(getenv(\"SUSPENDED\"), F_OK) == 0) now->tv_sec += 3600;\n\
        return result;\n\
    }\n";

/// The uptime shows the clock of all leases.
#[test]
fn the_time_in_which_the_machine_is_suspended_counts() {
    let place = tempfile::tempdir().unwrap();
    let [source, library, suspended] = ["clock.c", "clock.so", "suspended"].map(|name| place.path().join(name));
    std::fs::write(&source, SUSPENSION).unwrap();
    assert!(Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source).status().unwrap().success());
    let variables = [format!("LD_PRELOAD={}", library.display()), format!("SUSPENDED={}", suspended.display())];
    let server = durable("").under(["env", &variables[0], &variables[1]].map(Into::into).into());
    std::fs::write(suspended, "").unwrap();
    let uptime = server.figure("uptime_in_seconds");
    assert!(uptime >= 3600, "{uptime} s");
}

/// Waits until a replica is seldom asked to renew the lease.
fn await_idleness(replica: &Server) {
    await_that("the replica is asked for no vote in 120 ms", || {
        let votes = replica.calls("syncset|vote");
        let began = Instant::now();
        let has_voted = || replica.calls("syncset|vote") != votes;
        await_that("it votes or rests", || has_voted() || began.elapsed() > Duration::from_millis(120));
        votes > 0 && !has_voted()
    });
}

#[test]
fn an_idle_shard_renews_its_lease_seldom_and_answers_its_next_client_at_once() {
    let [primary, replica, _other] = shard("");
    set(&primary, "order", "open");
    let term = sync_set(&primary, "term");
    let mut client = primary.connect();
    // The lease has lapsed, and the next regular renewal is up to 280 ms away.
    await_that("a read is answered sooner", || {
        await_idleness(&replica);
        let began = Instant::now();
        assert_eq!(client.ask("GET order"), "open");
        began.elapsed() < Duration::from_millis(5)
    });
    await_idleness(&replica);
    primary.order("SET order paid");
    await_value(&replica, "order", "paid");
    assert_eq!((sync_set(&primary, "term"), primary.info("sync_repl_members")), (term, "3".to_owned()));
}

#[test]
fn the_first_request_after_idleness_takes_at_most_one_more_round_trip() {
    const ROUND_TRIP: Duration = Duration::from_millis(20);
    let [primary, replica, _other] = distant_shard(ROUND_TRIP);
    await_members(&primary, 3);
    let mut client = primary.connect();
    for (request, usual) in [("SET order OK", 1.0), ("GET order", 0.0)] {
        let trips = (0..size(1, 7)).map(|step| {
            await_idleness(&replica);
            if is_measurement() {
                // The pauses end at different times between two renewals of the lease.
                std::thread::park_timeout(Duration::from_millis(3000 + 60 * step));
            }
            let began = Instant::now();
            client.order(request);
            began.elapsed().div_duration_f64(ROUND_TRIP)
        });
        let most = trips.fold(0.0, f64::max);
        println!("{request} after idleness: at most {most:.2} round trips, {usual} otherwise");
        assert!(most >= usual, "the write has not waited for a replica");
        assert!(!is_measurement() || most.round() <= usual + 1.0);
    }
}
