//! The clients of one network thread, by their IDs.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::Arc;

use foldhash::HashMap;

pub struct ClientTable<Id, Client> {
    /// Paused clients continue in this order, the oldest first.
    ordered: BTreeMap<Id, Arc<Client>>,
    /// Each event of the poll looks its client up. A search in the tree would cost more with each connection.
    hashed: HashMap<Id, Arc<Client>>,
}

impl<Id, Client> Default for ClientTable<Id, Client> {
    fn default() -> Self {
        ClientTable { ordered: BTreeMap::new(), hashed: HashMap::default() }
    }
}

impl<Id: Copy + Ord + Hash, Client> ClientTable<Id, Client> {
    pub fn insert(&mut self, id: Id, client: &Arc<Client>) {
        self.ordered.insert(id, Arc::clone(client));
        self.hashed.insert(id, Arc::clone(client));
    }

    /// Returns whether the client was there.
    pub fn remove(&mut self, id: Id) -> bool {
        self.ordered.remove(&id);
        self.hashed.remove(&id).is_some()
    }

    #[inline]
    pub fn get(&self, id: Id) -> Option<&Arc<Client>> {
        self.hashed.get(&id)
    }

    pub fn contains(&self, id: Id) -> bool {
        self.hashed.contains_key(&id)
    }

    /// In the order of their IDs.
    pub fn values(&self) -> impl Iterator<Item = &Arc<Client>> {
        self.ordered.values()
    }
}
