//! Looks at the server once a second, and records when a trouble begins and ends. So requests pay nothing for the record.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_cluster::{Map, SLOTS};
use quorate_gateway::Counter;
use quorate_node::service::Verdict;
use quorate_stdx::Mono;
use quorate_syncset::Closed;
use quorate_topology::{RecordKind as Kind, SLOW_FSYNC};

use crate::control::server::Server;
use crate::control::sync_set::events::reason;
use crate::data::replication::disk_watch::DiskState;
use crate::persist::aof::waits_for_disk;

const PERIOD: Duration = Duration::from_secs(1);
/// The precision of a failover's pause.
const PAUSE_CHECK: Duration = Duration::from_millis(5);
/// A series of refusals has ended after this time without one.
const QUIET: Duration = Duration::from_secs(10);

/// The codes of errors that refuse a valid request, with their meanings.
const REFUSALS: [(&str, &str); 6] = [
    ("OOM", "the memory was at maxmemory"),
    ("MISCONF", "a disk took no writes"),
    ("NOREPLICAS", "too few replicas or voters answered"),
    ("READONLY", "they were writes to a replica or a standby"),
    ("CLUSTERDOWN", "the cluster was down"),
    (TIMED_OUT, "no primary answered in time"),
];
const TIMED_OUT: &str = "LOADING";

#[derive(Default)]
struct Watch {
    /// By the text for their end.
    troubles: BTreeMap<&'static str, Trouble>,
    errors: BTreeMap<String, u64>,
    refusals: BTreeMap<&'static str, Series>,
    /// The last map of this primary, and the count of slots that was last recorded.
    map: Option<Arc<Map>>,
    slots: Option<usize>,
    planned: [u64; 5],
    waits: i64,
    waited: i64,
}

struct Trouble {
    since: Mono,
    is_recorded: bool,
}

struct Series {
    first_at: Mono,
    last_at: Mono,
    count: u64,
}

pub(super) fn start(server: &Arc<Server>) -> std::io::Result<()> {
    let own = Arc::clone(server);
    let watcher = std::thread::Builder::new().name("events".to_owned()).spawn(move || run(&own))?;
    server.recorder.watcher.get_or_init(|| watcher.thread().clone());
    Ok(())
}

fn run(server: &Server) {
    let mut watch = Watch::default();
    let mut looked_at = server.mono();
    loop {
        let is_paused = server.recorder.paused_since.lock().is_some();
        let due = if is_paused { server.mono() + PAUSE_CHECK } else { server.mono().max(looked_at + PERIOD) };
        std::thread::park_timeout(due.since(server.mono()));
        if server.stopping.load(Ordering::Acquire) {
            return;
        }
        let now = server.mono();
        if now.since(due) >= PERIOD {
            let seconds = now.since(due).as_secs_f64();
            server.record(
                Kind::Trouble,
                &format!("stood still for at least {seconds:.1} s, as in a suspended process or machine"),
            );
        }
        end_pause(server, now);
        if now.since(looked_at) >= PERIOD {
            looked_at = now;
            watch.note_troubles(server, now);
            watch.note_refusals(server, now);
            watch.note_slots(server);
            watch.note_planned(server);
            watch.note_waits(server);
        }
    }
}

fn end_pause(server: &Server, now: Mono) {
    let Some(since) = *server.recorder.paused_since.lock() else { return };
    if server.published().leads() && reason_to_wait(server).is_none() {
        *server.recorder.paused_since.lock() = None;
        let seconds = now.since(since).as_secs_f64();
        server.record(Kind::Pause, &format!("took writes after a pause of about {seconds:.2} s"));
    }
}

/// Why the sync set lets this server commit no write.
fn reason_to_wait(server: &Server) -> Option<&'static str> {
    let view = server.sync_set.as_ref()?.view();
    if let Some(why) = server.commit_point.closed_reason() {
        return Some(reason(why));
    }
    let lacks_copy = server.commit_point.leadership().lacks_copy();
    (lacks_copy || view.is_some_and(|view| !view.lagging.is_empty())).then_some("a replica has to confirm them")
}

/// The texts for the end and the beginning of each present trouble.
fn troubles(server: &Server, now: Mono) -> BTreeMap<&'static str, String> {
    let mut found = BTreeMap::new();
    if server.disk.state(now) != DiskState::Works {
        found.insert("got an answer from its disk", "waited for a disk that hung".to_owned());
    }
    if server.disk.is_full() {
        found.insert("had room on its disk again", "ran out of disk space".to_owned());
    }
    if let Some(time) = server.disk.watch.sync_times.recent(now)
        && time >= SLOW_FSYNC
        && waits_for_disk(&server.config.load())
    {
        found.insert("saw no more slow fsyncs", format!("had a slow disk: an fsync took {} ms", time.as_millis()));
    }
    if let Some(script) = server.scripts.busy_scripts().first() {
        found.insert("ended the long script", format!("ran a long script of the client {}", script.sender.address));
    }
    if let Verdict::Withdraws(obstacle) = server.service.verdict() {
        found.insert(
            "opened the port for applications",
            format!("closed the port for applications. {}", obstacle.text()),
        );
    }
    let has_shard = !matches!(server.commit_point.closed_reason(), Some(Closed::Follows | Closed::NeedsReplica));
    let state = server.node_state();
    if let Some(why) = reason_to_wait(server)
        && has_shard
        && !state.is_loading
    {
        found.insert("no longer held writes back", format!("held writes back: {why}"));
    }
    found
}

impl Watch {
    /// A trouble counts at the second look, because each start and each failover has short ones.
    fn note_troubles(&mut self, server: &Server, now: Mono) {
        let before = std::mem::take(&mut self.troubles);
        for (end, beginning) in troubles(server, now) {
            let known = before.get(end);
            if known.is_some_and(|trouble| !trouble.is_recorded) {
                server.record(Kind::Trouble, &beginning);
            }
            let since = known.map_or(now, |trouble| trouble.since);
            self.troubles.insert(end, Trouble { since, is_recorded: known.is_some() });
        }
        for (end, trouble) in before {
            if trouble.is_recorded && !self.troubles.contains_key(end) {
                server.record(Kind::Relief, &format!("{end}, after {} s", now.since(trouble.since).as_secs()));
            }
        }
    }

    fn note_refusals(&mut self, server: &Server, now: Mono) {
        let mut errors = BTreeMap::new();
        for stats in server.statistics() {
            stats.add_errors(&mut errors);
        }
        // Other nodes get this code at each start, so only the requests of applications count.
        errors.insert(
            TIMED_OUT.to_owned(),
            server.sum(|stats| stats.gateway.counter(Counter::TimedOutRequests).get()).unsigned_abs(),
        );
        for (code, meaning) in REFUSALS {
            let [before, total] = [&self.errors, &errors].map(|counts| counts.get(code).copied().unwrap_or(0));
            let count = total.checked_sub(before).unwrap_or(total);
            match self.refusals.get_mut(code) {
                None if count > 0 => {
                    server.record(Kind::Refusal, &format!("began to refuse requests with {code}, because {meaning}"));
                    self.refusals.insert(code, Series { first_at: now, last_at: now, count });
                }
                Some(series) if count > 0 => {
                    series.count += count;
                    series.last_at = now;
                }
                Some(series) if now.since(series.last_at) >= QUIET => {
                    let seconds = (series.last_at.since(series.first_at) + PERIOD).as_secs();
                    let text = format!(
                        "no longer refused requests with {code}, after refusing {} within {seconds} s",
                        series.count
                    );
                    server.record(Kind::Refusal, &text);
                    self.refusals.remove(code);
                }
                _ => {}
            }
        }
        self.errors = errors;
    }

    fn note_slots(&mut self, server: &Server) {
        let published = server.published();
        let Some(map) = published.cluster.as_ref().map(|routing| &routing.map) else { return };
        if self.map.as_ref().is_some_and(|known| Arc::ptr_eq(known, map)) {
            return;
        }
        let slots = map.is_of_primary().then(|| (0..SLOTS).filter(|slot| map.is_ours(*slot)).count());
        if let (Some(had), Some(has)) = (self.slots, slots)
            && had != has
        {
            server.record(Kind::Slots, &format!("went from {had} to {has} slots"));
        }
        self.map = Some(Arc::clone(map));
        self.slots = slots;
    }

    fn note_planned(&mut self, server: &Server) {
        let planned = &server.maintenance;
        let counters =
            [&planned.operations, &planned.waited, &planned.moved, &server.relay.total, &server.relay.refused];
        let totals = counters.map(|counter| counter.load(Ordering::Relaxed));
        let [operations, waited, moved, relayed, refused] =
            std::array::from_fn(|index| totals[index].saturating_sub(self.planned[index]));
        self.planned = totals;
        if operations > 0 {
            let clients = format!("{moved} clients moved, {relayed} were relayed, {refused} could not be relayed");
            server
                .record(Kind::Planned, &format!("performed a planned operation: {waited} requests waited, {clients}"));
        }
    }

    fn note_waits(&mut self, server: &Server) {
        let waits = server.sum(|stats| stats.replica_waits.get());
        let waited = server.sum(|stats| stats.replica_wait_micros.get());
        let mean = if waits > self.waits { (waited - self.waited) / (waits - self.waits) } else { 0 };
        server.recorder.recent_wait.store(u64::try_from(mean).unwrap_or(0), Ordering::Relaxed);
        self.waits = waits;
        self.waited = waited;
    }
}
