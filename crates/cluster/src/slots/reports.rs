//! Derives what the node shows of its slots: the map for the threads that serve clients, and the list of ended migrations.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::slots::transfer::{CANCELLED, Ending, TransferView};
use crate::{Cluster, Event, Map, NodeEndpoint, NodeId};

/// Number of ended migrations that are remembered.
const REMEMBERED: usize = 1000;

impl Cluster {
    /// The present slot map. `nodes` are all known nodes, by index.
    pub(crate) fn slot_map(&self, nodes: Arc<[NodeEndpoint]>) -> Map {
        let place = |id: NodeId| self.nodes.place(id).map(|place| place as u16);
        // A replica only keeps these states in case it becomes the primary.
        let leads = self.myself().is_primary();
        let moving = |slots: &BTreeMap<u16, NodeId>| {
            slots.iter().filter(|_| leads).filter_map(|(&slot, node)| Some((slot, place(*node)?))).collect()
        };
        let failed = self.nodes.iter().filter(|node| self.config.is_quick() && node.is_failed());
        Map {
            is_ok: self.is_ok(),
            may_serve: self.is_ok() || self.state.lacks_only_coverage,
            nodes,
            owners: self.nodes.owners().into(),
            migrating: moving(&self.migrating),
            importing: moving(&self.importing),
            held: self.held(),
            imports: self.imports.iter().map(|(id, import)| (*id, import.slots.clone())).collect(),
            failed: failed.filter_map(|node| place(node.id)).collect(),
            me: place(self.id()).expect("we know ourselves"),
            primary: self.myself().primary().and_then(place),
        }
    }

    /// Logs the end of a migration, and remembers it.
    pub(crate) fn end_transfer(&mut self, view: TransferView, ending: Ending) {
        let (state, message) = match ending {
            Ending::Success => ("success", String::new()),
            Ending::Cancelled => (CANCELLED, String::new()),
            Ending::Failed(why) => ("failed", why),
        };
        self.announce(Event::TransferEnded { id: view.id, how: state, why: message.clone() });
        self.ended.push_front(TransferView { state, message, updated: self.now.unix, ..view });
        self.ended.truncate(REMEMBERED);
        self.is_map_dirty = true;
    }
}
