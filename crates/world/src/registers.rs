//! Checks that reads of single keys are linearizable, at the primary and at its members.
//!
//! The world's keys are only created, so they stand for the writes to a few *registers*, each in a slot of its own. A register has the
//! value of its greatest key. Some of these writes count as deletions, and some have an expiry.

use std::collections::BTreeMap;

use quorate_stdx::UnixMs;

use crate::keys::{Key, Keys};

pub(crate) const REGISTERS: usize = 13;

/// A deliberate bug in the data plane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadMistake {
    ReadsUncommitted,
    /// The lease is compared with the time of the member's last read.
    ChecksLeaseEarly,
    OvertakesOwnWrite,
    IgnoresExpiry,
    ForgetsDeletions,
    KeepsLeasesInMigration,
}

/// Values are ordered by time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Value {
    pub(crate) write: Option<Key>,
    pub(crate) has_expired: bool,
}

/// A read that has run, and whose reply may wait.
#[derive(Debug)]
pub(crate) struct Reading {
    pub(crate) register: usize,
    pub(crate) value: Value,
    /// The latest value that a client had seen before the request.
    pub(crate) floor: Value,
}

/// The migration of all registers to another shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Migration {
    #[default]
    None,
    /// The primary holds their requests back.
    Held,
    Moved,
}

#[derive(Debug, Default)]
pub(crate) struct Registers {
    latest: [Value; REGISTERS],
    pub(crate) expiries: BTreeMap<Key, UnixMs>,
    pub(crate) migration: Migration,
    /// The writes that reads have shown. None may be lost.
    pub(crate) shown: Keys,
    pub(crate) reads_at_members: u64,
}

pub(crate) fn register_of(key: Key) -> usize {
    key as usize % REGISTERS
}

pub(crate) fn is_deletion(key: Key) -> bool {
    key.is_multiple_of(3)
}

pub(crate) fn last_write(keys: &Keys, register: usize) -> Option<Key> {
    keys.iter().filter(|key| register_of(*key) == register).last()
}

impl Registers {
    /// `acknowledged` has the writes that other replies have shown.
    pub(crate) fn floor(&self, acknowledged: &Keys, register: usize) -> Value {
        self.latest[register].max(Value { write: last_write(acknowledged, register), has_expired: false })
    }

    pub(crate) fn on_reply(&mut self, Reading { register, value, floor }: Reading) -> Result<(), String> {
        if value < floor {
            return Err(format!("a read of register {register} shows {value:?} after {floor:?}"));
        }
        self.latest[register] = self.latest[register].max(value);
        if let Some(key) = value.write {
            self.shown.set(key, true);
        }
        Ok(())
    }
}
