//! Measures how many writes a second the replication log takes from one thread and from several, without clients and commands.
//!
//! `cargo run --release -p quorate-replog --example append_rate`

use std::time::Instant;

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;
use quorate_keyspace::{Db, SLOTS, Slot};
use quorate_replog::ReplicationLog;
use quorate_stdx::{Offset, Rng};

/// As long as a SET with a key of 16 bytes and a value of 64.
const REQUEST: [u8; 107] = [b'x'; 107];
const WRITES_OF_A_TURN: usize = 50;
const TURNS: usize = 100_000;
const ROUNDS: usize = 5;

type Append = fn(&ReplicationLog, usize, Slot);

/// Millions of writes a second of all threads together. Each write locks a random slot, as a command does.
fn rate(threads: usize, append: Append) -> f64 {
    let log = ReplicationLog::default();
    log.open(Offset(0), 1 << 20);
    let locks = Vec::from_iter((0..SLOTS).map(|_| CachePadded::new(Mutex::new(()))));
    let write = |thread: usize| {
        let mut rng = Rng::new(thread as u64);
        for _ in 0..TURNS {
            for _ in 0..WRITES_OF_A_TURN {
                let slot = Slot::new(rng.below(SLOTS as u64) as usize).expect("it is below the bound");
                let _held = locks[slot.index()].lock();
                append(&log, thread, slot);
            }
            // As the end of a turn does.
            log.end();
        }
    };
    let began = Instant::now();
    std::thread::scope(|scope| (0..threads).for_each(|thread| _ = scope.spawn(move || write(thread))));
    let (writes, elapsed) = (threads * TURNS * WRITES_OF_A_TURN, began.elapsed());
    assert!(log.end().0 >= (writes * REQUEST.len()) as u64, "writes are missing");
    writes as f64 / elapsed.as_secs_f64() / 1e6
}

fn main() {
    let ways: [Append; 2] = [
        |log, _, _| _ = log.append(Db(0), &REQUEST),
        |log, thread, slot| _ = log.append_buffered(thread, slot, Db(0), &REQUEST),
    ];
    println!(
        "millions of writes a second, medians of {ROUNDS} rounds\nthreads  each under the log's lock  through buffers"
    );
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    for threads in (0..=cores.ilog2()).map(|power| 1 << power) {
        let [direct, buffered] = ways.map(|append| {
            let mut rates = [(); ROUNDS].map(|()| rate(threads, append));
            rates.sort_by(f64::total_cmp);
            rates[ROUNDS / 2]
        });
        println!("{threads:>7} {direct:>26.1} {buffered:>16.1}");
    }
}
