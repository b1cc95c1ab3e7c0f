//! The clients of one network thread.

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::HashMap;

use crate::data::clients::client::{Client, ClientId};

#[derive(Default)]
pub struct ClientTable {
    /// Paused clients continue in this order, the oldest first.
    ordered: BTreeMap<ClientId, Arc<Client>>,
    /// Each event of the poll looks its client up. A search in the tree would cost more with each connection.
    hashed: HashMap<ClientId, Arc<Client>>,
}

impl ClientTable {
    pub fn insert(&mut self, client: &Arc<Client>) {
        self.ordered.insert(client.id, Arc::clone(client));
        self.hashed.insert(client.id, Arc::clone(client));
    }

    /// Returns whether the client was there.
    pub fn remove(&mut self, id: ClientId) -> bool {
        self.ordered.remove(&id);
        self.hashed.remove(&id).is_some()
    }

    #[inline]
    pub fn get(&self, id: ClientId) -> Option<&Arc<Client>> {
        self.hashed.get(&id)
    }

    pub fn contains(&self, id: ClientId) -> bool {
        self.hashed.contains_key(&id)
    }

    /// In the order of their IDs.
    pub fn values(&self) -> impl Iterator<Item = &Arc<Client>> {
        self.ordered.values()
    }
}
