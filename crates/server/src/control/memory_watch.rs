//! Follows the memory of the machine or container, which an operator may change while the server runs, and the part that keys take.

use std::time::{Duration, Instant};

use quorate_config::{Change, Conditions, machine, resized};
use quorate_keyspace::Member;

use crate::control::apply;
use crate::control::server::Server;
use crate::data::memory::evict;
use crate::os::log;

/// The kernel announces no new limit, so its files are read at this interval.
const INTERVAL: Duration = Duration::from_secs(2);
const KEYS_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct MemoryWatch {
    bytes: Option<u64>,
    measured_at: Instant,
    keys_measured_at: Instant,
}

impl MemoryWatch {
    pub(super) fn start() -> MemoryWatch {
        MemoryWatch { bytes: machine::memory(), measured_at: Instant::now(), keys_measured_at: Instant::now() }
    }

    pub(super) fn look(&mut self, server: &Server, member: &mut Member) {
        if self.keys_measured_at.elapsed() >= KEYS_INTERVAL {
            self.keys_measured_at = Instant::now();
            follow_keys(server, member);
        }
        if self.measured_at.elapsed() < INTERVAL || server.config.load().memory.limit == 0 {
            return;
        }
        self.measured_at = Instant::now();
        let Some(new) = machine::measure_memory() else { return };
        if let Some(old) = self.bytes.replace(new).filter(|old| *old != new) {
            member.exclusively(|_| resize(server, old, new));
        }
    }
}

fn follow_keys(server: &Server, member: &mut Member) {
    let published = server.published();
    let key_bytes = || server.memory.without_clients().saturating_sub(evict::uncounted(server, published.memory.max));
    // Each change stops all threads, so keys that hover at the mark must not cause many.
    let percent = if published.is_nearly_full { 98 } else { 100 };
    let is_nearly_full = published.budget.is_some_and(|budget| key_bytes() > budget.nearly_full() / 100 * percent);
    if is_nearly_full != published.is_nearly_full {
        member.exclusively(|_| server.publish(|published| published.is_nearly_full = is_nearly_full));
    }
}

fn resize(server: &Server, old: u64, new: u64) {
    let config = server.config.load_full();
    let changes = resized(&config, old, new);
    let event = format!("The memory for this process has changed from {old} to {new} bytes");
    if changes.is_empty() {
        if new < config.memory.limit {
            log::warning(&format!("{event}, which is less than memory-limit. Lower memory-limit and maxmemory"));
        }
        return;
    }
    let pairs = Vec::from_iter(changes.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())));
    let change = Change::of(&config, &pairs, Conditions { loading: false, local: true });
    match change.and_then(|change| apply::apply(server, &change)) {
        Ok(()) => {
            let names = Vec::from_iter(changes.iter().map(|(name, _)| *name));
            log::notice(&format!("{event}. These directives follow: {}", names.join(", ")));
        }
        Err(error) => log::warning(&format!("{event}, but memory-limit can't follow: {error}")),
    }
}
