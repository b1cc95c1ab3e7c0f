//! The events that this server remembers for `quorate events`. Adding one only touches memory, so no decision waits for a disk.
//! `persist/events.rs` keeps them across restarts, and `control/events.rs` has most of their texts.

use std::collections::{BTreeMap, VecDeque};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::Thread;

use parking_lot::Mutex;
use quorate_cluster::{Map, NodeEndpoint};
use quorate_topology::{Address, Record, RecordKind, with_names};

/// Each kind has its own limit, so a flood of one kind displaces no failover.
const KEPT_OF_EACH_KIND: usize = 200;

#[derive(Default)]
pub struct Events {
    by_kind: Mutex<BTreeMap<RecordKind, VecDeque<Record>>>,
    /// Changes under that lock.
    last_number: AtomicU64,
    /// The thread that writes the file, if there is one.
    pub writer: OnceLock<Thread>,
    /// The last number that this thread has tried to write.
    pub written: AtomicU64,
}

impl Events {
    /// The record gets the next number, unless its own is higher.
    pub fn add(&self, mut record: Record) {
        let mut by_kind = self.by_kind.lock();
        record.id.number = record.id.number.max(self.last_number().saturating_add(1));
        self.last_number.store(record.id.number, Ordering::Release);
        let records = by_kind.entry(record.kind).or_default();
        if records.len() == KEPT_OF_EACH_KIND {
            records.pop_front();
        }
        records.push_back(record);
        drop(by_kind);
        if let Some(writer) = self.writer.get() {
            writer.unpark();
        }
    }

    pub fn last_number(&self) -> u64 {
        self.last_number.load(Ordering::Acquire)
    }

    /// The records with higher numbers, oldest first.
    pub fn after(&self, number: u64) -> Vec<Record> {
        let mut found = Vec::new();
        for records in self.by_kind.lock().values() {
            found.extend(records.iter().rev().take_while(|record| record.id.number > number).cloned());
        }
        found.sort_by_key(|record| record.id);
        found
    }
}

pub fn address_of(node: &NodeEndpoint) -> Option<Address> {
    Address::of(&node.ip, &node.port.to_string())
}

/// Replaces the IDs and addresses of nodes by the names of their hosts. Nodes without a name of their own get their address.
pub fn named(map: &Map, text: &str) -> String {
    let nodes = || map.other_nodes().chain([map.own_node()]);
    with_names(text, |word| {
        let node = match Address::parse(word) {
            Some(address) => nodes().find(|node| *node.ip == address.host && node.port == address.port)?,
            None => nodes().find(|node| word.len() == 40 && node.id.to_string() == word)?,
        };
        let is_shared = nodes().any(|other| other.id != node.id && other.hostname == node.hostname);
        if node.hostname.is_empty() || is_shared {
            return address_of(node).map(|address| address.to_string());
        }
        Some(node.hostname.clone())
    })
}
