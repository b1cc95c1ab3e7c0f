//! Counts connections against `maxclients`.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

/// A client's place within `maxclients`, released when dropped.
pub struct ConnectionPermit(Arc<AtomicUsize>);

impl ConnectionPermit {
    /// Adds a client to the counter `taken`. Returns `None` if it has reached `max`.
    pub fn take(taken: &Arc<AtomicUsize>, max: usize) -> Option<ConnectionPermit> {
        let before = taken.fetch_add(1, Ordering::Relaxed);
        let permit = ConnectionPermit(Arc::clone(taken));
        if before >= max {
            // This takes the client off the counter again.
            drop(permit);
            return None;
        }
        Some(permit)
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// When a proxy changes its path, the remote sessions of the old link stay until the host notices its silence.
const GUESTS_PER_PLACE: usize = 2;

/// The places of the proxies' clients, by the number of their client.
#[derive(Clone, Default)]
pub struct ProxyPlaces(Arc<Mutex<HashMap<u64, Place>>>);

struct Place {
    _permit: ConnectionPermit,
    remote_count: usize,
}

/// A remote session's share of its client's place, released when dropped.
pub struct RemotePermit {
    places: ProxyPlaces,
    client_key: u64,
    /// A remote session beyond [`GUESTS_PER_PLACE`] counts by itself.
    _own: Option<ConnectionPermit>,
}

impl ProxyPlaces {
    /// Like [`ConnectionPermit::take`].
    pub fn take(&self, client_key: u64, taken: &Arc<AtomicUsize>, max: usize) -> Option<RemotePermit> {
        let mut places = self.0.lock();
        let mut own = None;
        if let Some(place) = places.get_mut(&client_key) {
            if place.remote_count >= GUESTS_PER_PLACE {
                own = Some(ConnectionPermit::take(taken, max)?);
            }
            place.remote_count += 1;
        } else {
            places.insert(client_key, Place { _permit: ConnectionPermit::take(taken, max)?, remote_count: 1 });
        }
        Some(RemotePermit { places: self.clone(), client_key, _own: own })
    }
}

impl Drop for RemotePermit {
    fn drop(&mut self) {
        let mut places = self.places.0.lock();
        let place = places.get_mut(&self.client_key).expect("a place stays while it has remote sessions");
        place.remote_count -= 1;
        if place.remote_count == 0 {
            places.remove(&self.client_key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_of_a_proxy_keeps_its_place_on_a_second_link() {
        let places = ProxyPlaces::default();
        let taken = Arc::default();
        let take = |client_key| places.take(client_key, &taken, 1);
        let direct = take(7).unwrap();
        let detoured = take(7).unwrap();
        assert!(take(7).is_none());
        drop(direct);
        assert!(take(8).is_none());
        drop(detoured);
        assert!(take(8).is_some());
    }
}
