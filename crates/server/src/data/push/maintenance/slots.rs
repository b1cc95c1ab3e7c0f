//! Announces slots that move to another node. The moves follow from the changes of the slot map. So this covers CLUSTER
//! MIGRATESLOTS as well as CLUSTER SETSLOT with MIGRATE.
//!
//! Clients may read the whole slot map after each SMIGRATED. So all moves within a second share one message. Until it
//! comes, clients are redirected as usual.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_cluster::{NodeId, SLOTS, Slots};
use quorate_stdx::Mono;

use super::{Ends, Event, MoveAddresses, SlotMove};
use crate::data::routing::Routing;

/// Shortest time between two SMIGRATED.
const ANNOUNCEMENT_PAUSE: Duration = Duration::from_secs(1);

/// The moves of which clients know only a part.
#[derive(Default)]
pub(super) struct Moves {
    /// Clients have got SMIGRATING, and expect a message that ends it.
    is_open: bool,
    /// Moves that were not announced yet.
    pending: Vec<SlotMove>,
    /// Time of the last SMIGRATED.
    announced_at: Option<Mono>,
}

impl Moves {
    /// Handles a change of the slot map: some slots have moved, and others are about to move. Returns the events to
    /// announce.
    pub(super) fn on_change(&mut self, now: Mono, moved: Vec<SlotMove>, leaving: Slots) -> Vec<Event> {
        for new in moved {
            match self.pending.iter_mut().find(|known| known.addresses == new.addresses) {
                Some(known) => known.slots = known.slots.union(&new.slots),
                None => self.pending.push(new),
            }
        }
        let mut events = Vec::from_iter(self.due(now));
        if self.is_open && leaving.is_empty() && self.pending.is_empty() {
            // The slots stay here. No other message says so.
            self.is_open = false;
            events.push(Event::Migrated);
        }
        if !self.is_open && !leaving.is_empty() {
            self.is_open = true;
            events.push(Event::SlotsMigrating(leaving));
        }
        events
    }

    /// The event for the pending moves, if its time has come.
    pub(super) fn due(&mut self, now: Mono) -> Option<Event> {
        if self.pending.is_empty() || self.announced_at.is_some_and(|at| now.since(at) < ANNOUNCEMENT_PAUSE) {
            return None;
        }
        self.announced_at = Some(now);
        self.is_open = false;
        Some(Event::SlotsMigrated(std::mem::take(&mut self.pending)))
    }
}

/// The slots that have moved from this node to others between two maps. A failover is no move: clients know the new
/// primary as a replica, and node-redis refuses to give slots to one.
pub(super) fn moved(old: &Routing, new: &Routing) -> Vec<SlotMove> {
    let mut taken: BTreeMap<NodeId, Slots> = BTreeMap::new();
    for slot in (0..SLOTS).filter(|&slot| old.map.is_ours(slot) && !new.map.is_ours(slot)) {
        if let Some(owner) = new.map.owner(slot) {
            taken.entry(owner.id).or_default().insert(slot);
        }
    }
    let led = |id: NodeId| (0..SLOTS).any(|slot| old.map.owner(slot).is_some_and(|owner| owner.id == id));
    let announced = |(id, slots): (NodeId, Slots)| {
        let first = slots.iter().next()?;
        let source = old.map.owner(first)?;
        let target = new.map.owner(first)?;
        let ends =
            |uses_tls| Ends { source: old.address_for(source, uses_tls), target: new.address_for(target, uses_tls) };
        let addresses = MoveAddresses { without_tls: ends(false), with_tls: ends(true) };
        let are_usable = |ends: &Ends| is_usable(&ends.source) && is_usable(&ends.target);
        let is_known = are_usable(&addresses.without_tls) && are_usable(&addresses.with_tls);
        let has_taken_over = new.map.is_held_here(first) && !led(id);
        (is_known && !has_taken_over).then_some(SlotMove { addresses, slots })
    };
    taken.into_iter().filter_map(announced).collect()
}

/// Whether clients can connect to an address. IPv6 has no notation that all of them understand.
fn is_usable(address: &str) -> bool {
    address.matches(':').count() == 1 && !address.starts_with([':', '?'])
}

/// The slots of this node that are about to move.
pub(super) fn leaving(routing: &Routing) -> Slots {
    let map = &routing.map;
    if !map.holds_any() && !map.has_moving() {
        return Slots::none();
    }
    (0..SLOTS).filter(|&slot| map.is_held(slot) || (map.is_ours(slot) && map.is_moving(slot))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn a_move(slot: u16) -> SlotMove {
        let ends = |source: &str, target: &str| Ends { source: source.to_owned(), target: target.to_owned() };
        let addresses = MoveAddresses { without_tls: ends("a:1", "b:1"), with_tls: ends("a:2", "b:2") };
        SlotMove { addresses, slots: Slots::of_range(slot, slot) }
    }

    #[test]
    fn moves_within_a_second_share_one_message() {
        let mut moves = Moves::default();
        let second = |number: u64| Mono(number * 1_000_000);
        let leaving = |slot| Slots::of_range(slot, slot);
        assert_eq!(moves.on_change(second(5), Vec::new(), leaving(1)), [Event::SlotsMigrating(leaving(1))]);
        assert!(moves.on_change(second(5), Vec::new(), leaving(1)).is_empty());
        let moved = Event::SlotsMigrated(vec![a_move(1)]);
        assert_eq!(moves.on_change(second(5), vec![a_move(1)], Slots::none()), [moved]);
        for slot in [2, 3] {
            moves.on_change(second(5), Vec::new(), leaving(slot));
            assert!(moves.on_change(second(5), vec![a_move(slot)], Slots::none()).is_empty());
        }
        assert_eq!(moves.due(second(5)), None);
        let both = SlotMove { slots: Slots::of_range(2, 3), ..a_move(2) };
        assert_eq!(moves.due(second(6)), Some(Event::SlotsMigrated(vec![both])));
        assert_eq!(moves.due(second(9)), None);
    }

    #[test]
    fn a_move_that_was_given_up_ends_too() {
        let mut moves = Moves::default();
        moves.on_change(Mono(0), Vec::new(), Slots::of_range(1, 1));
        assert_eq!(moves.on_change(Mono(0), Vec::new(), Slots::none()), [Event::Migrated]);
        assert!(moves.on_change(Mono(0), Vec::new(), Slots::none()).is_empty());
    }

    #[test]
    fn only_addresses_that_every_client_understands_are_announced() {
        let all = ["10.0.0.1:6379", "node-1.example:6379", ":6379", "?:6379", "::1:6379"];
        assert_eq!(all.map(is_usable), [true, true, false, false, false]);
    }
}
