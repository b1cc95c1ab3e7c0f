//! Expiry times of hash fields, in a table beside the fields, because few hashes have any.
//!
//! A thread that reads a hash removes expired fields, if it may do so. Those that remain, for example on a replica, are
//! hidden. For this the table stores the time up to which expired fields are hidden.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use quorate_stdx::UnixMs;

/// Bytes per field besides its name: an entry in each of the two collections, and the reference counts of the shared
/// name.
const FIELD_BYTES: usize = 96;

#[derive(Default, Clone)]
pub(super) struct Expiries {
    by_field: HashMap<Arc<[u8]>, UnixMs>,
    in_order: BTreeSet<(UnixMs, Arc<[u8]>)>,
    name_bytes: usize,
    /// Fields that expire up to this time are hidden. A thread that reads the hash writes it, under the slot's lock.
    hidden_until: HiddenUntil,
}

struct HiddenUntil(AtomicI64);

impl Default for HiddenUntil {
    fn default() -> HiddenUntil {
        HiddenUntil(AtomicI64::new(i64::MIN))
    }
}

/// A copy hides no field.
impl Clone for HiddenUntil {
    fn clone(&self) -> HiddenUntil {
        HiddenUntil::default()
    }
}

impl Expiries {
    pub(super) fn len(&self) -> usize {
        self.by_field.len()
    }

    pub(super) fn get(&self, field: &[u8]) -> Option<UnixMs> {
        self.by_field.get(field).copied()
    }

    pub(super) fn soonest(&self) -> Option<UnixMs> {
        self.in_order.first().map(|(at, _)| *at)
    }

    pub(super) fn set(&mut self, field: &[u8], at: UnixMs) {
        let name: Arc<[u8]> = match self.by_field.get_key_value(field) {
            Some((name, before)) => {
                let name = Arc::clone(name);
                self.in_order.remove(&(*before, Arc::clone(&name)));
                name
            }
            None => {
                self.name_bytes += field.len();
                field.into()
            }
        };
        self.by_field.insert(Arc::clone(&name), at);
        self.in_order.insert((at, name));
    }

    pub(super) fn remove(&mut self, field: &[u8]) {
        let Some((name, at)) = self.by_field.remove_entry(field) else { return };
        self.name_bytes -= name.len();
        self.in_order.remove(&(at, name));
    }

    /// Removes up to `most` expired fields from the table, the soonest first, and returns their names.
    pub(super) fn take_due(&mut self, now: UnixMs, most: usize) -> Vec<Arc<[u8]>> {
        let mut due = Vec::new();
        while due.len() < most && self.soonest().is_some_and(|at| at <= now) {
            let (_, name) = self.in_order.pop_first().expect("there is a soonest");
            self.by_field.remove(&name);
            self.name_bytes -= name.len();
            due.push(name);
        }
        due
    }

    /// Hides the fields that expire up to `until`. `None` hides no field.
    pub(super) fn hide(&self, until: Option<UnixMs>) {
        self.hidden_until.0.store(until.map_or(i64::MIN, |until| until.0), Ordering::Relaxed);
    }

    fn hidden_until(&self) -> UnixMs {
        UnixMs(self.hidden_until.0.load(Ordering::Relaxed))
    }

    pub(super) fn hides_any(&self) -> bool {
        self.soonest().is_some_and(|at| at <= self.hidden_until())
    }

    pub(super) fn hides_all(&self) -> bool {
        self.in_order.last().is_none_or(|(at, _)| *at <= self.hidden_until())
    }

    pub(super) fn hides(&self, field: &[u8]) -> bool {
        self.hides_any() && self.get(field).is_some_and(|at| at <= self.hidden_until())
    }

    pub(super) fn hidden(&self) -> usize {
        let until = self.hidden_until();
        self.in_order.iter().take_while(|(at, _)| *at <= until).count()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        size_of::<Expiries>() + self.len() * FIELD_BYTES + self.name_bytes
    }
}
