//! Measures the load of this node for the automatic balance: the processor time of its clients, and the weight of each
//! slot.

use std::sync::Arc;

use quorate_cluster::{Input, Measure, NodeLoad, SLOTS};
use quorate_keyspace::{Member, Scope, Slot, SlotSet};
use quorate_replication::RoleView;
use quorate_stdx::{Mono, Rng};

use crate::control::server::Server;
use crate::data::stats::slot_load::{Load, SlotLoad};
use crate::os::log;
use crate::os::process;

/// Slots to count before other threads may have exclusive access.
const BITE: usize = 256;
/// Keys of a slot and a database to weigh.
const WEIGHED: usize = 16_384;

/// The loads of the slots at the last measurement, from which the rates follow.
#[derive(Default)]
pub(super) struct Rates {
    measured_at: Mono,
    /// Microseconds or bytes.
    totals: Vec<u64>,
    /// The same per second, averaged over the last measurements.
    rates: Vec<u64>,
}

impl Rates {
    /// Takes the present totals. The first measurement yields no rates.
    fn measure(&mut self, now: Mono, totals: Vec<u64>) -> Vec<u64> {
        let millis = now.since(self.measured_at).as_millis().max(1) as u64;
        let before = std::mem::replace(&mut self.totals, totals);
        self.measured_at = now;
        if before.len() == self.totals.len() {
            // A count starts again when the slot moves here.
            let grown = self.totals.iter().zip(&before).map(|(now, before)| now.saturating_sub(*before));
            let latest = grown.map(|grown| grown.saturating_mul(1000) / millis);
            self.rates = match self.rates.is_empty() {
                true => latest.collect(),
                false => latest.zip(&self.rates).map(|(latest, known)| latest.midpoint(*known)).collect(),
            };
        }
        self.rates.clone()
    }
}

/// Reports the load to the machine, with the sizes of the slots in `grouped`. This may take a moment, and must not delay the bus.
pub(super) fn report(server: &Arc<Server>, rates: &mut Rates, measure: Measure, grouped: Vec<u16>) {
    let mut rates_of = |loads: &SlotLoad, total: fn(Load) -> u64| {
        rates.measure(server.mono(), Slot::all().map(|slot| total(loads.of(slot))).collect())
    };
    let weights = match (measure, &server.published().slot_load) {
        // Without `cluster-slot-stats-enabled`, all slots weigh the same.
        (Measure::Slots | Measure::Keys, _) | (Measure::Load | Measure::Traffic, None) => Vec::new(),
        (Measure::Load, Some(loads)) => rates_of(loads, |load| load.nanos / 1000),
        (Measure::Traffic, Some(loads)) => rates_of(loads, |load| load.bytes_in + load.bytes_out),
    };
    if measure != Measure::Keys && grouped.is_empty() {
        return tell(server, NodeLoad { weights, ..NodeLoad::default() });
    }
    // The rest takes the locks of slots, so it gets a thread of its own.
    let server = Arc::clone(server);
    let weigh = move || {
        process::step_back();
        let mut member = server.space.join();
        let weights = if measure == Measure::Keys { count_keys(&server, &mut member) } else { weights };
        let sizes = grouped.into_iter().map(|slot| (slot, size_of(&server, &mut member, slot))).collect();
        tell(&server, NodeLoad { weights, sizes, ..NodeLoad::default() });
    };
    if let Err(error) = std::thread::Builder::new().name("weigh".to_owned()).spawn(weigh) {
        log::warning(&format!("Can't start a thread that weighs the keys of each slot: {error}"));
    }
}

fn tell(server: &Server, load: NodeLoad) {
    let micros = server.sum(|stats| stats.gauges.cpu_micros_a_second.get()).max(0);
    let threads = server.serving().count().max(1) as i64;
    let strain = (micros / 10_000 / threads).min(100) as u8;
    let node = server.node().expect("only a node is asked for its load");
    let (is_syncing, link_error) = match server.control.view(server).role {
        RoleView::Replica(primary) => (primary.sync.is_some() && !primary.refused, primary.error),
        RoleView::Primary => (false, None),
    };
    let is_empty = server.space.is_empty();
    let pairs = server.txn.pairs.lock().take_hot();
    node.submit(server, Input::Load(NodeLoad { pairs, is_empty, strain, is_syncing, link_error, ..load }));
}

fn count_keys(server: &Server, member: &mut Member) -> Vec<u64> {
    let mut weights = Vec::with_capacity(usize::from(SLOTS));
    while weights.len() < usize::from(SLOTS) {
        let scope: Scope = server.published().scope(server.now().unix, Rng::new(0));
        member.enter();
        let mut view = member.view(SlotSet::None, &scope);
        let slots = (weights.len()..usize::from(SLOTS)).filter_map(Slot::new).take(BITE);
        weights.extend(slots.map(|slot| view.count_in_all(slot) as u64));
        drop(view);
        member.leave();
    }
    weights
}

/// The weight of a slot's heaviest key, in bytes. Of many keys, only the first ones are looked at.
fn size_of(server: &Server, member: &mut Member, slot: u16) -> u64 {
    let Some(slot) = Slot::new(slot.into()) else { return 0 };
    let scope: Scope = server.published().scope(server.now().unix, Rng::new(0));
    member.enter();
    let mut view = member.view(SlotSet::One(slot), &scope);
    let mut heaviest = 0;
    let mut from = 0;
    while let Some(db) = view.next_database(slot, from) {
        view.scan_slot(db, slot, 0, WEIGHED, |entry| heaviest = heaviest.max(entry.weight()));
        from = db.index() + 1;
    }
    drop(view);
    member.leave();
    heaviest as u64
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_rate_follows_from_two_measurements_and_changes_slowly() {
        let mut rates = Rates::default();
        let at = |seconds| Mono(0) + Duration::from_secs(seconds);
        assert!(rates.measure(at(5), vec![100, 0]).is_empty());
        assert_eq!(rates.measure(at(10), vec![1100, 0]), [200, 0]);
        assert_eq!(rates.measure(at(15), vec![1100, 500]), [100, 50]);
        assert_eq!(rates.measure(at(20), vec![0, 500]), [50, 25], "the slot was away");
    }
}
