//! A map from a database and a key to a value. A lookup allocates nothing.

use std::collections::HashMap;

use smallvec::SmallVec;

use crate::space::Db;

/// The values of one name. Few names are in use in several databases at once.
type Values<T> = SmallVec<(Db, T), 1>;

pub(crate) struct ByKey<T>(HashMap<Box<[u8]>, Values<T>>);

impl<T> Default for ByKey<T> {
    fn default() -> Self {
        ByKey(HashMap::new())
    }
}

impl<T> ByKey<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn get(&self, db: Db, key: &[u8]) -> Option<&T> {
        self.0.get(key)?.iter().find(|(at, _)| *at == db).map(|(_, value)| value)
    }

    pub(crate) fn get_mut(&mut self, db: Db, key: &[u8]) -> Option<&mut T> {
        // `HashMap::get_mut` hashes the key even if the map is empty.
        if self.is_empty() {
            return None;
        }
        self.0.get_mut(key)?.iter_mut().find(|(at, _)| *at == db).map(|(_, value)| value)
    }

    /// Changes the value of a key, and returns whether the key is new.
    pub(crate) fn add(&mut self, db: Db, key: &[u8], change: impl FnOnce(&mut T)) -> bool
    where
        T: Default,
    {
        let values = self.0.entry(key.into()).or_default();
        let known = values.iter().position(|(at, _)| *at == db);
        let index = known.unwrap_or_else(|| {
            values.push((db, T::default()));
            values.len() - 1
        });
        let (_, value) = &mut values[index];
        change(value);
        known.is_none()
    }

    /// Changes the value of a key if there is one, and removes it if `change` returns true. Returns whether it was removed.
    pub(crate) fn remove_if(&mut self, db: Db, key: &[u8], change: impl FnOnce(&mut T) -> bool) -> bool {
        let Some(values) = self.0.get_mut(key) else { return false };
        let Some(index) = values.iter().position(|(at, _)| *at == db) else { return false };
        let (_, value) = &mut values[index];
        if !change(value) {
            return false;
        }
        values.swap_remove(index);
        if values.is_empty() {
            self.0.remove(key);
        }
        true
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Db, &[u8], &T)> {
        self.0.iter().flat_map(|(key, values)| values.iter().map(move |(db, value)| (*db, &**key, value)))
    }
}
