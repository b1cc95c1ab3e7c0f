//! The cache of TLS sessions: a client that comes back saves half of the handshake.
//!
//! The library's own cache drops the oldest session when it is full. This one also drops sessions that are older than
//! `tls-session-cache-timeout`. Taking a session removes it, because TLS 1.3 wants each to be used once.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls::server::StoresServerSessions;

/// The memory of a session beside its value: two copies of its key, and its places in tables that may be half empty.
const OVERHEAD_BYTES: usize = 320;

/// A reload creates another cache, and open connections keep the old one.
static BYTES_OF_ALL_CACHES: AtomicUsize = AtomicUsize::new(0);

/// An estimate of the memory that this process uses for cached sessions.
pub fn session_bytes() -> usize {
    BYTES_OF_ALL_CACHES.load(Ordering::Relaxed)
}

pub(crate) struct Sessions {
    /// Most sessions in the cache; 0 is no limit.
    capacity: usize,
    lifetime: Duration,
    kept: Mutex<Kept>,
}

struct Session {
    /// Its key in [`Kept::by_age`].
    number: u64,
    added: Instant,
    value: Vec<u8>,
}

impl Session {
    fn new(number: u64, added: Instant, value: Vec<u8>) -> Session {
        BYTES_OF_ALL_CACHES.fetch_add(OVERHEAD_BYTES + value.capacity(), Ordering::Relaxed);
        Session { number, added, value }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        BYTES_OF_ALL_CACHES.fetch_sub(OVERHEAD_BYTES + self.value.capacity(), Ordering::Relaxed);
    }
}

#[derive(Default)]
struct Kept {
    by_key: HashMap<Vec<u8>, Session>,
    /// The keys in the order in which they were added, by an increasing number.
    by_age: BTreeMap<u64, Vec<u8>>,
    next: u64,
}

impl Sessions {
    pub(crate) fn new(capacity: usize, lifetime: Duration) -> Sessions {
        Sessions { capacity, lifetime, kept: Mutex::default() }
    }

    fn find(&self, key: &[u8], takes: bool) -> Option<Vec<u8>> {
        let mut kept = self.kept.lock();
        kept.forget_before(Instant::now().checked_sub(self.lifetime));
        if !takes {
            return kept.by_key.get(key).map(|session| session.value.clone());
        }
        let session = kept.by_key.remove(key)?;
        kept.by_age.remove(&session.number);
        Some(session.value.clone())
    }
}

impl Kept {
    fn forget_before(&mut self, limit: Option<Instant>) {
        while let Some(oldest) = self.by_age.first_entry()
            && self.by_key.get(oldest.get()).is_none_or(|session| limit.is_some_and(|limit| session.added < limit))
        {
            let key = oldest.remove();
            self.by_key.remove(&key);
        }
    }
}

impl StoresServerSessions for Sessions {
    fn put(&self, key: Vec<u8>, value: Vec<u8>) -> bool {
        let mut kept = self.kept.lock();
        let now = Instant::now();
        kept.forget_before(now.checked_sub(self.lifetime));
        while self.capacity > 0
            && kept.by_key.len() >= self.capacity
            && let Some((_, oldest)) = kept.by_age.pop_first()
        {
            kept.by_key.remove(&oldest);
        }
        let number = kept.next;
        kept.next += 1;
        if let Some(earlier) = kept.by_key.insert(key.clone(), Session::new(number, now, value)) {
            kept.by_age.remove(&earlier.number);
        }
        kept.by_age.insert(number, key);
        true
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.find(key, false)
    }

    fn take(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.find(key, true)
    }

    fn can_cache(&self) -> bool {
        true
    }
}

/// Shows no session, because sessions are secret.
impl fmt::Debug for Sessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sessions").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(sessions: &Sessions, key: &str) {
        assert!(sessions.put(key.into(), key.to_uppercase().into()));
    }

    #[test]
    fn the_oldest_goes_where_there_is_no_room() {
        let sessions = Sessions::new(2, Duration::from_secs(300));
        for key in ["a", "b", "a", "c"] {
            put(&sessions, key);
        }
        assert_eq!(sessions.get(b"b"), None);
        assert_eq!(sessions.get(b"a"), Some(b"A".to_vec()));
        assert_eq!(sessions.take(b"a"), Some(b"A".to_vec()));
        assert_eq!(sessions.take(b"a"), None, "a session is used once");
        assert_eq!(sessions.take(b"c"), Some(b"C".to_vec()));
    }

    #[test]
    fn none_is_older_than_it_may_be() {
        let sessions = Sessions::new(0, Duration::ZERO);
        put(&sessions, "a");
        while sessions.kept.lock().by_key.values().any(|session| session.added.elapsed().is_zero()) {}
        assert_eq!(sessions.get(b"a"), None);
        assert!(sessions.kept.lock().by_age.is_empty());
    }
}
