//! The thread that finds busy network threads, and speaks for them (`data/heartbeat.rs`).
//!
//! A thread is *busy* if it has had no turn since the last look, while the process has computed. A process that is frozen or waits
//! for a disk stays silent.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::data::state::Data;
use crate::data::stats::progress::{COMPUTING_SHARE, SCRIPT_MAX};
use crate::os::process::processor_time;

/// A link counts as silent after five times as long.
const INTERVAL: Duration = Duration::from_millis(100);

/// The last look at a network thread.
#[derive(Clone, Default)]
struct Seen {
    turns: i64,
    /// The time since its last turn.
    stalled_for: Duration,
}

/// Starts the thread if gateways or the replies of other threads may wait for a busy one. It ends with the process.
pub fn start(data: &Arc<Data>) -> io::Result<()> {
    if data.config.load().plain.is_on() || data.commit_point.is_on() {
        let data = Arc::clone(data);
        std::thread::Builder::new().name("heartbeat".to_owned()).spawn(move || run(&data))?;
    }
    Ok(())
}

fn run(data: &Data) {
    let workers = data.workers.get().expect("the network threads start first");
    let mut threads = vec![Seen::default(); workers.len()];
    let mut looked_at = data.mono();
    let mut used_before = processor_time();
    while !data.stopping.load(Ordering::Acquire) {
        std::thread::park_timeout(INTERVAL);
        let now = data.mono();
        let used = processor_time();
        let elapsed = now.since(looked_at);
        let has_computed = used.saturating_sub(used_before) >= elapsed / COMPUTING_SHARE;
        looked_at = now;
        used_before = used;

        let mut is_any_busy = false;
        for (index, (worker, seen)) in workers.iter().zip(&mut threads).enumerate() {
            let turns = worker.stats.turns.get();
            if turns != seen.turns || worker.stats.idles.get() != 0 {
                *seen = Seen { turns, stalled_for: Duration::ZERO };
                continue;
            }
            seen.stalled_for += elapsed;
            if has_computed && seen.stalled_for < SCRIPT_MAX {
                data.heartbeats.of(index).beat(elapsed);
                is_any_busy = true;
            }
        }
        if is_any_busy {
            data.commit_point.on_busy(elapsed);
        }
    }
}
