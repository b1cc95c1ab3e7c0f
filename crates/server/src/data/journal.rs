//! This server's part in backups and standbys: the journal's records in its log, and the reports of the processes that follow it.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_cluster::Map;
use quorate_journal::{LogState, Record, Service};
use quorate_replog::ReplicationLog;
use quorate_stdx::{Mono, Offset, SLOTS, Slots};

pub struct Journal(Mutex<State>);

pub struct State {
    /// It changes together with the log, while the changing thread is active or has exclusive access.
    pub logged: LogState,
    /// The slots of this server's shard.
    pub shard: Slots,
    /// The slots of which this node has all keys. A migration may be handing some of them over.
    owned: Slots,
    pub service: Service,
    /// The last time that this server turned from a replica into a primary.
    pub promoted: Option<Promotion>,
    pub reports: BTreeMap<String, Report>,
}

#[derive(Clone, Copy)]
pub struct Promotion {
    pub at: Mono,
    /// The end of the replication log then.
    pub offset: Offset,
}

/// The last JOURNAL REPORT of a backup or a link.
pub struct Report {
    pub at: Mono,
    pub lag: Duration,
    pub problem: String,
}

impl Default for Journal {
    fn default() -> Journal {
        Journal(Mutex::new(State {
            logged: LogState::default(),
            shard: Slots::all(),
            owned: Slots::all(),
            service: Service { serves: Slots::all(), imports: Slots::none() },
            promoted: None,
            reports: BTreeMap::new(),
        }))
    }
}

impl Journal {
    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

/// The PING that carries a record.
pub fn request(record: &Record) -> Vec<u8> {
    let mut ping = Vec::new();
    quorate_resp::encode_request(&mut ping, &[b"PING", &record.to_text()[..]]);
    ping
}

impl State {
    pub fn is_recorded(&self) -> bool {
        !self.logged.registered.is_empty()
    }

    /// Whether only a journal may write here.
    pub fn is_standby(&self) -> bool {
        self.logged.has_positions()
            && self.logged.positions_of(&self.shard).iter().any(|(position, _)| position.is_some())
    }

    pub fn follow_map(&mut self, map: &Map) {
        self.shard = (0..SLOTS).filter(|slot| map.is_held_here(*slot)).collect();
        self.owned = self.shard.iter().filter(|slot| map.is_ours(*slot) && !map.is_moving(*slot)).collect();
        self.service = Service { serves: self.owned.without(map.held()), imports: map.imported() };
    }

    /// Follows a record of this primary, and logs it if it changes anything.
    pub fn log(&mut self, log: &ReplicationLog, record: &Record) {
        if self.logged.follow(record) && log.is_on() {
            log.append_raw(&request(record));
        }
    }

    /// Lets the log name the slots of this primary, before a client can write to a new one.
    pub fn log_slots(&mut self, log: &ReplicationLog) {
        let slots = if self.is_recorded() { self.owned.clone() } else { Slots::none() };
        self.log(log, &Record::Owns { slots });
    }
}
