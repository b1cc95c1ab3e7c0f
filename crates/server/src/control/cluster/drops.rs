//! Deletes the keys of slots that belong to other nodes: on a separate thread, a few keys at a time, here and at our
//! replicas. Clients of the cluster can't see these keys any more. So no client waits for the deletion, and it must not
//! delay any.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_cluster::Slots;
use quorate_keyspace::{Db, Member, Scope, Slot, SlotSet};
use quorate_stdx::Rng;

use crate::data::published::Role;
use crate::data::state::Data;
use crate::os::log;
use crate::os::process::{self, Yielder};

/// Most keys to delete before other threads have their turn.
const BITE: usize = 64;
/// Most bytes of a DEL in the log, beside its key.
const DEL_BYTES: usize = 32;
/// How often to check whether the log takes writes again.
const ENTRANCE_CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_millis(20);

/// Slots whose keys are to be deleted.
#[derive(Default, Clone)]
pub(super) struct Drops(Arc<Mutex<Work>>);

#[derive(Default)]
struct Work {
    slots: VecDeque<Slots>,
    /// Whether the deleting thread runs.
    is_running: bool,
}

impl Drops {
    /// Queues slots for deletion of their keys.
    pub(super) fn add(&self, data: &Arc<Data>, slots: Slots) {
        let mut work = self.0.lock();
        work.slots.push_back(slots);
        if work.is_running {
            return;
        }
        let data = Arc::clone(data);
        let drops = self.clone();
        let spawned = std::thread::Builder::new().name("drop".to_owned()).spawn(move || run(&data, &drops));
        match spawned {
            Ok(_) => work.is_running = true,
            // The keys stay, invisible to clients, until the next call.
            Err(error) => {
                log::warning(&format!("Can't start a thread that deletes keys of other nodes' slots: {error}"))
            }
        }
    }

    fn next(&self) -> Option<Slots> {
        let mut work = self.0.lock();
        let next = work.slots.pop_front();
        work.is_running = next.is_some();
        next
    }
}

fn run(data: &Data, drops: &Drops) {
    process::step_back();
    let mut yielder = Yielder::begin();

    let mut member = data.space.join();
    while let Some(slots) = drops.next() {
        for slot in slots.iter().filter_map(|slot| Slot::new(usize::from(slot))) {
            let goes_on = || !data.stopping.load(std::sync::atomic::Ordering::Acquire);
            while goes_on() && drop_some(data, &mut member, slot) {
                yielder.take();
            }
        }
    }
}

/// Deletes some keys of a slot if it belongs to another node. Returns whether there may be more.
fn drop_some(data: &Data, member: &mut Member, slot: Slot) -> bool {
    let published = data.published();
    let scope: Scope = published.scope(data.now().unix, Rng::new(0));
    if member.space().next_occupied_in_any(slot.index()) != Some(slot) {
        return false;
    }
    member.enter();
    // Read while active, so the map can't change until this member leaves.
    let published = data.published();
    let is_elsewhere = published.cluster.as_ref().is_some_and(|routing| routing.map.may_drop(slot.index() as u16));
    let mut has_dropped = false;
    if is_elsewhere && published.role == Role::Primary {
        let db = member.view(SlotSet::None, &scope).next_database(slot, 0).unwrap_or(Db(0));
        let keys = member.view(SlotSet::None, &scope).keys_in(db, slot, BITE);
        let bytes: usize = keys.iter().map(|key| key.len() + DEL_BYTES).sum();
        if !data.admits_own_write(bytes as u64) {
            member.leave();
            std::thread::park_timeout(ENTRANCE_CHECK_INTERVAL);
            return true;
        }
        let mut view = member.view(SlotSet::One(slot), &scope);
        for key in keys {
            if let Some(entry) = view.remove_raw(db, &key) {
                view.discard(entry, true);
            }
            if data.replog.is_on() {
                let mut request = Vec::new();
                quorate_resp::encode_request(&mut request, &[b"DEL", &*key]);
                data.replog.append(db, &request);
            }
            has_dropped = true;
        }
    }
    member.leave();
    data.replicas.flush(&data.replog);
    has_dropped
}
