//! The journal's records in a shard's replication log, and the state that follows from them.
//!
//! A record is the argument of a PING, or an AUX field of a snapshot. Redis and Valkey ignore both.

use std::collections::{BTreeMap, BTreeSet};

use quorate_stdx::codec::Wire;
use quorate_stdx::{Offset, ReplId, Slots, UnixMs, wire};

use crate::{Holder, Inheritance, Role, SiteRecord};

/// Begins the text of a record. The number is the version of its form.
const TEXT_PREFIX: &[u8] = b"quorate-journal-1 ";
/// Most branches of other shards that a shard remembers.
const MAX_INHERITED: usize = 256;

/// The last batch that a slot of a target has got. A server whose slots have positions refuses the writes of clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub journal: u64,
    pub batch: u64,
}

wire!(struct Position { journal, batch });

impl Position {
    /// For data that no journal can continue.
    pub const VOID: Position = Position { journal: 0, batch: 0 };

    pub fn parse(text: &[u8]) -> Option<Position> {
        let (journal, batch) = std::str::from_utf8(text).ok()?.split_once(':')?;
        Some(Position { journal: u64::from_str_radix(journal, 16).ok()?, batch: batch.parse().ok()? })
    }
}

impl std::fmt::Display for Position {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:x}:{}", self.journal, self.batch)
    }
}

/// The slots of a primary at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Service {
    /// It has all their keys, and no other shard can be writing to them.
    pub serves: Slots,
    /// Other shards are sending it these.
    pub imports: Slots,
}

wire!(struct Service { serves, imports });

/// A primary's reply to JOURNAL POLL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PollReply {
    pub history: ReplId,
    pub offset: Offset,
    /// `None` unless it has been a replica.
    pub promoted: Option<PromotionAge>,
    pub service: Service,
    pub keys: u64,
}

wire!(struct PollReply { history, offset, promoted, service, keys });

/// A primary's reply to JOURNAL POLL DETAILS.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Details {
    /// The slots that it still owns, but no longer serves.
    pub leaving_slots: Slots,
    pub inherited: Vec<Inheritance>,
    /// The new and the original name of each renamed command.
    pub renamed: Vec<(String, String)>,
}

wire!(struct Details { leaving_slots, inherited, renamed });

/// How long ago a replica became the primary, and its offset then.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PromotionAge {
    pub micros: u64,
    pub offset: Offset,
}

wire!(struct PromotionAge { micros, offset });

/// A backup or a link that a shard expects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    /// `backup`, `link`, `standby` or `restore`.
    pub kind: String,
    /// The term of a link's site; 0 for a backup.
    pub term: u64,
}

wire!(struct Registration { kind, term });

/// The reply to JOURNAL VALUE: a part of a key of the target, for a command that needs this key at another shard.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Piece {
    /// Requests in RESP that add the part to a copy of the key. A key that doesn't exist has none.
    pub requests: Vec<u8>,
    pub expiry: Option<UnixMs>,
    /// The cursor of the next piece; `None` behind the last one.
    pub next: Option<Vec<u8>>,
}

wire!(struct Piece { requests, expiry, next });

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// From here on, the log has all writes to these slots. Its commands on other slots only import or drop keys.
    Owns { slots: Slots },
    /// The last write before a slot migration hands these slots over.
    Give { transfer: ReplId, slots: Slots },
    /// The imported keys now equal those of the old owner at its `Give`.
    Take { transfer: ReplId, slots: Slots },
    /// `None` opens the slots for clients.
    Reach { slots: Slots, position: Option<Position> },
    /// A backup or a link relies on this shard. `None` ends that.
    Register { name: String, registration: Option<Registration> },
    /// A slot migration brings slots with this past.
    Inherit { inheritance: Inheritance },
    /// A standby begins or ends a copy. Meanwhile it lacks keys, and refuses reads.
    Loading { is_loading: bool },
    /// `None` forgets the role that this link has stored.
    Site { name: String, record: Option<SiteRecord> },
    /// Whether the process of a registration can record a [`Derivation`](crate::Derivation). Those of version 0.5.0 need its results.
    ReadsDerivations { name: String, is_able: bool },
}

wire!(enum Record {
    1 => Owns { slots },
    2 => Give { transfer, slots },
    3 => Take { transfer, slots },
    4 => Reach { slots, position },
    5 => Register { name, registration },
    6 => Inherit { inheritance },
    7 => Loading { is_loading },
    8 => Site { name, record },
    9 => ReadsDerivations { name, is_able },
});

impl Record {
    /// The name of the AUX fields.
    pub const FIELD: &str = "quorate-journal";

    pub fn to_text(&self) -> Vec<u8> {
        [TEXT_PREFIX, &self.encode()].concat()
    }

    pub fn is_text(text: &[u8]) -> bool {
        text.starts_with(TEXT_PREFIX)
    }

    /// `None` if `text` is no record.
    pub fn parse(text: &[u8]) -> Option<Record> {
        Record::decode(text.strip_prefix(TEXT_PREFIX)?)
    }
}

/// It follows from the log, so a replica has the same state as its primary.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogState {
    /// Empty while nothing is registered.
    pub owns: Slots,
    positions: BTreeMap<Position, Slots>,
    pub registered: BTreeMap<String, Registration>,
    /// The names of the registrations that can record a derivation.
    derivation_readers: BTreeSet<String>,
    /// By the names of their links. A migration has its own.
    pub sites: BTreeMap<String, SiteRecord>,
    /// The oldest first.
    pub inherited: Vec<Inheritance>,
    pub is_loading: bool,
}

impl LogState {
    /// Follows the next record. Returns whether the log needs it.
    pub fn follow(&mut self, record: &Record) -> bool {
        match record {
            Record::Owns { slots } => {
                let has_changed = self.owns != *slots;
                self.owns = slots.clone();
                has_changed
            }
            Record::Give { .. } | Record::Take { .. } => !self.registered.is_empty(),
            Record::Reach { slots, position } => {
                if self.positions_of(slots).iter().all(|(present, _)| present == position) {
                    return false;
                }
                remove_from_all(&mut self.positions, slots);
                self.is_loading &= position.is_some();
                if let Some(position) = position {
                    let reached = self.positions.entry(*position).or_default();
                    *reached = reached.union(slots);
                }
                true
            }
            Record::Register { name, registration: None } => {
                self.derivation_readers.remove(name);
                let had_site = self.sites.remove(name).is_some();
                self.registered.remove(name).is_some() || had_site
            }
            Record::Site { name, record: None } => self.sites.remove(name).is_some(),
            Record::Site { name, record: Some(new) } => {
                let old = self.sites.insert(name.clone(), new.clone());
                old.as_ref() != Some(new)
            }
            Record::Register { name, registration: Some(new) } => {
                // Only a link of an earlier release begins a term without its record.
                self.sites.retain(|known, record| known != name || record.site.term >= new.term);
                let old = self.registered.insert(name.clone(), new.clone());
                old.as_ref() != Some(new)
            }
            Record::ReadsDerivations { name, is_able: true } => self.derivation_readers.insert(name.clone()),
            Record::ReadsDerivations { name, is_able: false } => self.derivation_readers.remove(name),
            Record::Inherit { inheritance } => {
                self.inherit(inheritance.clone());
                true
            }
            Record::Loading { is_loading } => std::mem::replace(&mut self.is_loading, *is_loading) != *is_loading,
        }
    }

    fn inherit(&mut self, mut new: Inheritance) {
        if let Some(index) = self.inherited.iter().position(|old| old.end.history == new.end.history) {
            let old = self.inherited.remove(index);
            new.slots = new.slots.union(&old.slots);
            new.end.offset = new.end.offset.max(old.end.offset);
        }
        if self.inherited.len() >= MAX_INHERITED {
            self.inherited.remove(0);
        }
        self.inherited.push(new);
    }

    /// The names of the backups and links that read the log. Standbys and restores only write.
    pub fn recorders(&self) -> impl Iterator<Item = &String> {
        let is_player = |kind: &str| kind == "standby" || kind == crate::restoration::KIND;
        self.registered.iter().filter(move |(_, registration)| !is_player(&registration.kind)).map(|(name, _)| name)
    }

    pub fn has_recorder_that_needs_results(&self) -> bool {
        self.recorders().any(|name| !self.derivation_readers.contains(name))
    }

    /// Whether a link has closed the slots for good, as those of a standby or of a fenced site.
    pub fn is_closed_by_link(&self) -> bool {
        let has = |kind: &str| self.registered.values().any(|registration| registration.kind == kind);
        has("standby") || (has("link") && self.positions.contains_key(&Position::VOID))
    }

    /// Whether a backup records this shard while no link writes to it. Then only a restore sends batches.
    pub fn is_backed_up_source(&self) -> bool {
        self.registered.values().any(|registration| registration.kind == "backup") && !self.is_closed_by_link()
    }

    /// Whether a site that was promoted in `term` may stop the writes of this shard. `name` is the link of the site that it replaces.
    ///
    /// A link that returns after an outage may not know that it has been replaced itself. So only a higher term counts.
    pub fn yields_to(&self, name: &str, term: u64) -> bool {
        self.registered.get(name).is_some_and(|link| link.term < term)
    }

    /// Whether this process of the link `name` may change positions and keys.
    pub fn admits(&self, name: &str, holder: Holder) -> bool {
        self.sites.get(name).is_none_or(|record| record.admits(holder))
    }

    /// Whether the link `name` has reached a later term than `term`.
    pub fn outdates(&self, name: &str, term: u64) -> bool {
        self.sites.get(name).is_some_and(|record| record.site.term > term)
    }

    /// Whether the other site has the writes. A request that names no holder can't open slots then.
    pub fn has_yielded(&self) -> bool {
        self.sites.iter().any(|(name, record)| {
            let takes_writes = matches!(record.site.role, Role::Source | Role::Closing | Role::Opening);
            !takes_writes && !record.is_migration && self.registered.contains_key(name)
        })
    }

    pub fn has_positions(&self) -> bool {
        !self.positions.is_empty()
    }

    /// Divides `slots` by their positions.
    pub fn positions_of(&self, slots: &Slots) -> Vec<(Option<Position>, Slots)> {
        let closed: Slots = self.positions.values().sum();
        let mut groups = vec![(None, slots.without(&closed))];
        for (position, reached) in &self.positions {
            groups.push((Some(*position), reached.intersection(slots)));
        }
        groups.retain(|(_, slots)| !slots.is_empty());
        groups
    }

    /// The records that make this state, for a snapshot.
    pub fn records(&self) -> Vec<Record> {
        let mut records = Vec::new();
        if !self.owns.is_empty() {
            records.push(Record::Owns { slots: self.owns.clone() });
        }
        for (position, slots) in &self.positions {
            records.push(Record::Reach { slots: slots.clone(), position: Some(*position) });
        }
        for (name, registration) in &self.registered {
            records.push(Record::Register { name: name.clone(), registration: Some(registration.clone()) });
        }
        for name in &self.derivation_readers {
            records.push(Record::ReadsDerivations { name: name.clone(), is_able: true });
        }
        for (name, record) in &self.sites {
            records.push(Record::Site { name: name.clone(), record: Some(record.clone()) });
        }
        for inheritance in &self.inherited {
            records.push(Record::Inherit { inheritance: inheritance.clone() });
        }
        if self.is_loading {
            records.push(Record::Loading { is_loading: true });
        }
        records
    }
}

/// Also removes the sets that become empty.
pub(crate) fn remove_from_all<K: Ord>(sets: &mut BTreeMap<K, Slots>, slots: &Slots) {
    for set in sets.values_mut() {
        *set = set.without(slots);
    }
    sets.retain(|_, set| !set.is_empty());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_of_a_record_stays_the_same() {
        let record = Record::Reach { slots: Slots::of_range(1, 258), position: Position::parse(b"a:2") };
        let text = b"quorate-journal-1 \x04\x01\0\0\0\x01\0\x02\x01\x01\x0a\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0";
        assert_eq!(record.to_text(), text);
        assert_eq!(Record::parse(text), Some(record));
    }

    #[test]
    fn a_slot_has_the_position_of_its_last_record_also_after_a_snapshot() {
        let mut state = LogState::default();
        let mut loaded = LogState::default();
        let first = Position::parse(b"1:1");
        let second = Position::parse(b"1:2");
        let range = Slots::of_range;
        assert!(state.follow(&Record::Reach { slots: range(0, 9), position: first }));
        assert!(state.follow(&Record::Reach { slots: range(5, 9), position: second }));
        assert!(!state.follow(&Record::Reach { slots: range(10, 20), position: None }));
        for record in &state.records() {
            let _ = loaded.follow(record);
        }
        let expected = [(None, range(10, 12)), (first, range(3, 4)), (second, range(5, 9))];
        assert_eq!(loaded.positions_of(&range(3, 12)), expected);
    }
}
