//! The content of the bytes that the machines carry: steps, their answers, and writes.

use quorate_commands::Flags;
use quorate_keyspace::{Db, Slot};
use quorate_resp::{Protocol, ReplyWriter};
use quorate_stdx::codec::Wire;
use quorate_stdx::wire;
use quorate_txn::{Piece, Query, Request, TxnId};

/// Most bytes of the copies for one command, and of the writes in one vote.
pub(super) const BYTES_MAX: usize = 64 << 20;
pub(super) const TOO_LARGE: &str =
    "ERR The request would copy more than 64 MiB between shards, and was not done. Give its keys the same hash tag";
pub(super) const NO_ROOM: &str = "ERR The request would copy more between shards than memory-limit has room for, and was not done. \
    Give its keys the same hash tag";
pub(super) const REPLY_TOO_LONG: &str = "ERR The reply would exceed the client's output limit, maxmemory-clients \
    or the room in memory-limit, so the request was not done. Ask for less at a time";
/// The beginning of that error, in each release.
pub(super) const TOO_LONG_HEAD: &[u8] = b"-ERR The reply would exceed the client's output limit";
pub(super) const MALFORMED: &str =
    "ERR Two nodes don't understand each other's transactions. Give them the same version and databases";

/// A message between the drivers of two nodes.
pub(super) enum Message {
    Request {
        request: Request,
    },
    /// It is answered when one of the keys may serve a blocked client.
    Await {
        wait: Wait,
    },
    /// The time for the next steps of an attempt, and that of its coordinator, in Unix milliseconds. It gets no response.
    Instant {
        id: TxnId,
        instant: i64,
        sent_at: i64,
    },
}

/// Identifies a blocked client in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WaiterId {
    /// The random number of its coordinator's process.
    pub(super) process: u64,
    pub(super) client: u64,
}

pub(super) struct Wait {
    pub(super) waiter: WaiterId,
    /// The type of the values that serve it.
    pub(super) kind: Vec<u8>,
    pub(super) keys: Vec<(Key, Version)>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Key {
    pub(super) db: u16,
    pub(super) name: Vec<u8>,
}

/// `None` for any value but a stream.
pub(super) type Version = Option<StreamVersion>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct StreamVersion {
    /// The two parts of the stream's last id.
    pub(super) ms: u64,
    pub(super) seq: u64,
    /// A hash of the positions of its groups.
    pub(super) groups: u64,
}

/// The copy of a key's value.
pub(super) struct Dumped {
    pub(super) payload: Vec<u8>,
    /// Unix time in milliseconds.
    pub(super) expiry: Option<i64>,
}

/// The content of a [`Query`].
pub(super) struct Step {
    pub(super) action: Action,
    pub(super) gate: Gate,
    /// The name of the client's command, if the statistics count it at this step; otherwise empty.
    pub(super) counts_as: Vec<u8>,
}

pub(super) enum Action {
    /// Only locks the slots.
    Lock {},
    /// Runs a command. One on a whole database sees only the query's slots. All replies of a round may have `room` bytes.
    Command {
        db: u16,
        words: Vec<Vec<u8>>,
        is_resp3: bool,
        is_of_script: bool,
        room: u64,
    },
    /// Asks for a copy of a key. Without `is_whole`, an empty payload stands for its value.
    Copy {
        key: Key,
        is_whole: bool,
    },
    /// Adds a write to the draft.
    Write {
        write: Write,
    },
    /// Asks whether a key has changed since the client's WATCH with this number.
    Watch {
        key: Key,
        number: u64,
    },
    Save {
        step: SaveStep,
    },
}

/// The conditions under which an owner refuses a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Gate {
    Open,
    /// If it takes no writes.
    Write,
    /// Also if its memory is full.
    Memory,
}

/// The steps of a primary in a BGSAVE over all shards.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SaveStep {
    Lock,
    Begin,
    Check,
}

pub(super) enum Answer {
    /// `version` is that of the command's first key. `is_untracked` says that the client caches keys of which it won't hear.
    Reply {
        bytes: Vec<u8>,
        version: Version,
        is_untracked: bool,
        has_changed: bool,
    },
    /// The step has not passed its gate.
    Refused {
        error: Vec<u8>,
    },
    /// `value` is set if the key exists at the owner's time `now`.
    Copy {
        value: Option<Dumped>,
        now: i64,
        is_untracked: bool,
    },
    Watch {
        has_changed: bool,
    },
    /// `next` is `None` once the primary's snapshot has begun.
    Save {
        next: Option<SaveStep>,
    },
}

/// Votes keep these in the log, so their form must not change. A piece without bytes only keeps its slot locked.
pub(super) enum Write {
    /// A request as a replica would get it. All its keys are in the piece's slot.
    Effect { db: u16, request: Vec<u8> },
    /// A keyspace notification.
    Event { key: Key, class: u32, name: Vec<u8> },
    /// FLUSHDB, FLUSHALL or SWAPDB. Each shard gets it once, and has all of its slots locked.
    Databases { db: u16, request: Vec<u8> },
    /// PUBLISH or SPUBLISH, in the slot of the channel.
    Message { channel: Vec<u8>, payload: Vec<u8>, is_sharded: bool },
}

wire!(enum Message { 1 => Request { request }, 2 => Await { wait }, 3 => Instant { id, instant, sent_at } });
wire!(struct Wait { waiter, kind, keys });
wire!(struct WaiterId { process, client });
wire!(struct StreamVersion { ms, seq, groups });
wire!(struct Dumped { payload, expiry });
wire!(struct Key { db, name });
wire!(struct Step { action, gate, counts_as });
wire!(enum Action {
    1 => Lock {},
    2 => Command { db, words, is_resp3, is_of_script, room },
    3 => Copy { key, is_whole },
    4 => Write { write },
    5 => Watch { key, number },
    6 => Save { step },
});
wire!(enum Gate { 1 => Open {}, 2 => Write {}, 3 => Memory {} });
wire!(enum Answer {
    1 => Reply { bytes, version, is_untracked, has_changed },
    2 => Refused { error },
    3 => Copy { value, now, is_untracked },
    4 => Watch { has_changed },
    5 => Save { next },
});
wire!(enum SaveStep { 1 => Lock {}, 2 => Begin {}, 3 => Check {} });
wire!(enum Write {
    1 => Effect { db, request },
    2 => Event { key, class, name },
    3 => Databases { db, request },
    4 => Message { channel, payload, is_sharded },
});

/// Whether the action of a query is [`Action::Lock`], by its number on the wire.
pub(super) fn only_locks(query: &Query) -> bool {
    query.bytes.first() == Some(&1)
}

/// Whether a piece is a [`Write::Effect`], by its number on the wire, or only keeps its slot locked.
pub(super) fn only_changes_keys(piece: &Piece) -> bool {
    matches!(piece.bytes.first(), None | Some(1))
}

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
}

impl Step {
    /// A step that no gate refuses and no statistic counts.
    pub(super) fn of(action: Action) -> Step {
        Step { action, gate: Gate::Open, counts_as: Vec::new() }
    }

    /// The query for these slots, which have one owner.
    pub(super) fn on(&self, slots: impl IntoIterator<Item = Slot>) -> Query {
        Query { slots: slots.into_iter().map(number_of).collect(), bytes: self.encode() }
    }
}

impl Gate {
    /// The gate of a command outside of a script.
    pub(super) fn of(flags: Flags) -> Gate {
        match (flags.has(Flags::DENY_OOM), flags.has(Flags::WRITE)) {
            (true, _) => Gate::Memory,
            (false, true) => Gate::Write,
            (false, false) => Gate::Open,
        }
    }
}

impl Answer {
    pub(super) fn reply(bytes: Vec<u8>, has_changed: bool) -> Answer {
        Answer::Reply { bytes, version: None, is_untracked: false, has_changed }
    }

    /// # Errors
    /// A reply for the client.
    pub(super) fn decode_all(answers: Vec<Vec<u8>>) -> Result<Vec<Answer>, Vec<u8>> {
        answers.into_iter().map(|answer| Answer::decode(&answer).ok_or_else(|| error_reply(MALFORMED))).collect()
    }
}

impl Write {
    pub(super) fn piece(&self, slot: Slot) -> Piece {
        Piece { slot: number_of(slot), bytes: self.encode() }
    }
}

pub(super) fn error_reply(text: impl AsRef<[u8]>) -> Vec<u8> {
    let mut reply = Vec::new();
    ReplyWriter::new(&mut reply, Protocol::Resp2).error(text.as_ref());
    reply
}

pub(super) fn borrowed(words: &[Vec<u8>]) -> Vec<&[u8]> {
    words.iter().map(Vec::as_slice).collect()
}
