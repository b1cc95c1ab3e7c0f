//! The content of the pieces that the machines carry for each slot: queries, answers and writes.

use quorate_keyspace::{Db, Slot};
use quorate_txn::codec::Wire;
use quorate_txn::{Piece, Request, wire};

/// A key up to this weight travels to the coordinator as a copy. The limit doubles with each further query for the key, so that
/// a script which makes many dependent calls on one key ends up with a copy.
pub(super) const COPY_UP_TO: u64 = 16 << 10;
/// Most bytes that an attempt may fetch, and that it may write.
pub(super) const BYTES_MAX: u64 = 64 << 20;
pub(super) const TOO_LARGE: &[u8] =
    b"ERR The request would copy more than 64 MiB between shards, and was not done. Give its keys the same hash tag";
pub(super) const REPLY_TOO_LONG: &[u8] =
    b"ERR The reply would exceed the client's output limit, so the request was not done. Ask for less at a time";

/// A message between the drivers of two nodes.
pub(super) enum Message {
    Request {
        request: Request,
    },
    /// It is answered when one of the keys may serve a blocked client.
    Await {
        wait: Wait,
    },
    Unwatch {
        ids: Vec<WatchId>,
    },
}

/// The number of a gateway's process, and a number of its choice.
pub(super) type WatchId = (u64, u64);

pub(super) struct Wait {
    /// Identifies the blocked client in the cluster.
    pub(super) waiter: (u64, u64),
    /// The type of the values that serve it.
    pub(super) kind: Vec<u8>,
    pub(super) keys: Vec<(Key, Version)>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) db: u16,
    pub(super) name: Vec<u8>,
}

/// The last id of a stream; `None` for any other value.
pub(super) type Version = Option<(u64, u64)>;

/// A command on one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) words: Vec<Vec<u8>>,
    pub(super) is_resp3: bool,
}

pub(super) enum Query {
    /// Asks for a copy of a key. The participant tries `steps` on a heavier key, with this time and seed, and takes them back.
    /// Without steps, a heavier key is an error.
    Key {
        key: Key,
        copy_up_to: u64,
        steps: Vec<Step>,
        now: i64,
        seed: u64,
    },
    /// Begins to watch a key, or asks whether it has changed since.
    Watch {
        key: Key,
        id: WatchId,
        begins: bool,
    },
    Save {
        step: SaveStep,
    },
    /// Only locks its slot. The answer for one slot stands for all of a shard.
    Shard {},
    /// Asks for the keys of a shard whose slots are all locked.
    Names {
        search: Search,
    },
}

/// The keys that KEYS, SCAN, DBSIZE or RANDOMKEY needs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Search {
    pub(super) db: u16,
    pub(super) first_slot: u16,
    pub(super) pattern: Vec<u8>,
    /// The type of their values; `None` for any.
    pub(super) kind: Option<Vec<u8>>,
    /// This number of random keys is enough; `None` asks for all.
    pub(super) sample: Option<u64>,
}

#[derive(Clone, Default)]
pub(super) struct Found {
    /// The number of all keys in the database.
    pub(super) count: u64,
    pub(super) names: Vec<Vec<u8>>,
}

/// The steps of a primary in a BGSAVE over all shards.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SaveStep {
    Lock,
    Begin,
    Check,
}

pub(super) enum Answer {
    Key { key: Key, version: Version, value: Value },
    Watch { has_changed: bool },
    Save { next: SaveStep },
    Shard {},
    Names { search: Search, found: Found },
}

pub(super) enum Value {
    Absent,
    /// The key may have expired. The run then removes it, like any command.
    Copy {
        payload: Vec<u8>,
        expiry: Option<i64>,
    },
    Tried {
        steps: Vec<Tried>,
    },
}

pub(super) struct Tried {
    pub(super) step: Step,
    pub(super) reply: Vec<u8>,
    pub(super) writes: Vec<Piece>,
}

/// Votes keep these in the log, so their form must not change. A piece without bytes only keeps its slot locked.
pub(super) enum Write {
    /// A request as a replica would get it. All its keys are in the piece's slot.
    Effect { db: u16, request: Vec<u8> },
    /// A keyspace notification.
    Event { key: Key, class: u32, name: Vec<u8> },
    /// FLUSHDB, FLUSHALL or SWAPDB. Each shard gets it once, and has all of its slots locked.
    Databases { db: u16, request: Vec<u8> },
}

/// The key, the class and the name of a keyspace notification.
pub(super) type Event = (Key, u32, Vec<u8>);

wire!(enum Message { 1 => Request { request }, 2 => Await { wait }, 3 => Unwatch { ids } });
wire!(struct Wait { waiter, kind, keys });
wire!(struct Key { db, name });
wire!(struct Step { words, is_resp3 });
wire!(struct Search { db, first_slot, pattern, kind, sample });
wire!(struct Found { count, names });
wire!(enum Query {
    1 => Key { key, copy_up_to, steps, now, seed },
    2 => Watch { key, id, begins },
    3 => Save { step },
    4 => Shard {},
    5 => Names { search },
});
wire!(enum Answer {
    1 => Key { key, version, value },
    2 => Watch { has_changed },
    3 => Save { next },
    4 => Shard {},
    5 => Names { search, found },
});
wire!(enum SaveStep { 1 => Lock {}, 2 => Begin {}, 3 => Check {} });
wire!(enum Value { 1 => Absent {}, 2 => Copy { payload, expiry }, 3 => Tried { steps } });
wire!(struct Tried { step, reply, writes });
wire!(enum Write { 1 => Effect { db, request }, 2 => Event { key, class, name }, 3 => Databases { db, request } });

pub(super) fn number_of(slot: Slot) -> quorate_txn::Slot {
    quorate_txn::Slot(slot.index() as u16)
}

impl Key {
    pub(super) fn new(db: Db, name: &[u8]) -> Key {
        Key { db: db.0, name: name.to_vec() }
    }

    pub(super) fn slot(&self) -> Slot {
        Slot::of(&self.name)
    }

    /// A piece for the slot of this key.
    pub(super) fn piece(&self, content: &impl Wire) -> Piece {
        Piece { slot: number_of(self.slot()), bytes: content.encode() }
    }
}

pub(super) fn borrowed(words: &[Vec<u8>]) -> Vec<&[u8]> {
    words.iter().map(Vec::as_slice).collect()
}
