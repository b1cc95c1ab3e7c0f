//! Draws what applications do, and what happens meanwhile.

use quorate_interop::one_of;
use quorate_stdx::Rng;

const KB: usize = 1000;
const MB: usize = 1000 * KB;
/// The bytes of one load. They are several times the limit for the clients of a host.
const LOAD_BYTES: usize = 120 * MB;

#[derive(Debug)]
pub(super) struct Story {
    pub(super) shard_count: u8,
    /// The part of `maxmemory` that keys take before the first scene.
    pub(super) fill_percent: usize,
    pub(super) scenes: Vec<Scene>,
}

/// Its loads and its incident happen at once.
#[derive(Debug)]
pub(super) struct Scene {
    pub(super) loads: Vec<Load>,
    pub(super) incident: Incident,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Load {
    pub(super) entry: Entry,
    pub(super) work: Work,
}

/// The process to which the clients of a load connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Entry {
    Proxy,
    Primary,
    Replica,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    /// Each client writes `bytes`, and counts that in the store.
    Writes { clients: usize, bytes: usize, form: Form },
    /// Each client reads `bytes`.
    Reads { clients: usize, bytes: usize, form: Form, pace: Pace },
    /// One entry wakes them all.
    Woken { clients: usize, bytes: usize },
    /// Each of a few messages goes to all.
    Messages { clients: usize, bytes: usize },
    /// One thread has all connections, and sends a write on each before it reads.
    Connections { clients: usize, bytes: usize },
    /// A hash of this size is renamed between slots, and saved.
    Collection { bytes: usize },
    /// A request, a transaction and a reply that no process can hold.
    TooLarge,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// One value, in a plain command.
    Pipeline,
    /// One value, in a script.
    Script,
    /// Many small values, in one command.
    Arguments,
    /// The same on all shards.
    Spread,
    /// A small value at one shard, and the rest at the other one.
    Skewed,
    /// Many commands between MULTI and EXEC.
    Transaction,
    /// Many commands. The client sends them all before it reads.
    LongPipeline,
    /// The same, and each command is for another shard than the one before.
    SpreadPipeline,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    Fast,
    Slow,
    /// Some further clients ask for the same, and never read.
    BesideStalled,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Incident {
    None,
    Backup,
    MovingSlots,
    /// A replica stands still for a moment.
    SilentReplica,
    /// So does the primary, for less time than a failover takes.
    SilentPrimary,
    Handover,
    /// The primary is killed, and starts again afterwards.
    Crash,
}

impl Story {
    pub(super) fn draw(seed: u64, shard_count: u8) -> Story {
        let mut rng = Rng::new(seed * 2 + u64::from(shard_count));
        let fill_percent = one_of(&mut rng, &[10, 45, 75, 100]);
        let scenes = Vec::from_iter((0..2).map(|_| Scene::draw(&mut rng, shard_count)));
        Story { shard_count, fill_percent, scenes }
    }
}

impl Scene {
    fn draw(rng: &mut Rng, shard_count: u8) -> Scene {
        use Incident::{Backup, Crash, Handover, MovingSlots, SilentPrimary, SilentReplica};
        let of_shards = if shard_count > 1 { MovingSlots } else { Incident::None };
        let incident = one_of(rng, &[Incident::None, of_shards, Backup, SilentReplica, SilentPrimary, Handover, Crash]);
        let mut entries = vec![Entry::Proxy, Entry::Replica];
        // The clients of a host end with it, and those of a former primary may have to reconnect.
        if !matches!(incident, Crash | Handover) {
            entries.push(Entry::Primary);
        }
        let load_count = 1 + rng.below(2);
        let loads = (0..load_count).map(|_| Load { entry: one_of(rng, &entries), work: Work::draw(rng) });
        Scene { loads: loads.collect(), incident }
    }
}

impl Work {
    fn draw(rng: &mut Rng) -> Work {
        use Form::{Arguments, LongPipeline, Pipeline, Script, Skewed, Spread, SpreadPipeline, Transaction};
        let form =
            one_of(rng, &[Pipeline, Skewed, Script, Arguments, Spread, Transaction, LongPipeline, SpreadPipeline]);
        let largest = if form == Transaction { 4 * MB } else { 8 * MB };
        let bytes = one_of(rng, &[100 * KB, MB, 3 * MB, largest]);
        let clients = (LOAD_BYTES / bytes).min(500);
        let short_bytes = one_of(rng, &[10 * KB, 60 * KB, 200 * KB]);
        let many_clients = (LOAD_BYTES / short_bytes).min(2000);
        match rng.below(13) {
            0..4 => Work::Writes { clients, bytes, form },
            4..8 => {
                Work::Reads { clients, bytes, form, pace: one_of(rng, &[Pace::Fast, Pace::Slow, Pace::BesideStalled]) }
            }
            8 => Work::Woken { clients: many_clients, bytes: short_bytes },
            9 => Work::Messages { clients: many_clients / 2, bytes: short_bytes },
            10 => Work::Connections { clients: many_clients, bytes: short_bytes },
            11 => Work::Collection { bytes: one_of(rng, &[20 * MB, 60 * MB]) },
            _ => Work::TooLarge,
        }
    }

    /// The bytes that it adds to the log.
    pub(super) fn logged_bytes(self) -> usize {
        match self {
            Work::Writes { clients, bytes, .. } | Work::Connections { clients, bytes } => clients * bytes,
            Work::Reads { .. } | Work::Collection { .. } | Work::TooLarge => 0,
            Work::Woken { bytes, .. } | Work::Messages { bytes, .. } => 2 * bytes,
        }
    }
}
