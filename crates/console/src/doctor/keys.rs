//! Measures the sizes of keys in small steps, between which the server serves its clients.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use quorate_access::Connection;
use quorate_topology::Info;

use super::cause::{percent, quoted};
use crate::text::{bytes, counted, thousands};

/// The keys of one step.
const STEP: &str = "100";
/// Bytes from which a key is large. Sending it takes tens of milliseconds at 1 Gbit/s.
const LARGE: u64 = 4 << 20;
const MOST_LARGE_KEYS: usize = 3;
/// Further prefixes count as none.
const MOST_PREFIXES: usize = 1000;

#[derive(Default)]
pub(super) struct KeySample {
    /// The largest first.
    pub(super) large: Vec<LargeKey>,
    prefixes: BTreeMap<Vec<u8>, Usage>,
    all_keys: u64,
    is_partial: bool,
}

pub(super) struct LargeKey {
    pub(super) name: Vec<u8>,
    pub(super) db: u32,
    pub(super) bytes: u64,
}

#[derive(Default, Clone, Copy)]
struct Usage {
    keys: u64,
    bytes: u64,
}

impl Usage {
    fn add(&mut self, other: Usage) {
        self.keys += other.keys;
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

impl KeySample {
    pub(super) fn take(
        &mut self,
        node: &mut Connection,
        info: &Info,
        suspects: &[Vec<u8>],
        time: Duration,
    ) -> Result<()> {
        self.all_keys = info.keys();
        let databases = Vec::from_iter(info.numbered("db").map(|(db, _)| db));
        for db in &databases {
            node.in_database(*db, |node| {
                self.measure(node, *db, suspects)?;
                self.scan(node, *db, time / databases.len() as u32)
            })?;
        }
        Ok(())
    }

    fn scan(&mut self, node: &mut Connection, db: u32, time: Duration) -> Result<()> {
        let begun = Instant::now();
        let mut cursor = "0".to_owned();
        while begun.elapsed() < time {
            let reply = node.call(&["SCAN", &cursor, "COUNT", STEP])?;
            let [next, keys] = reply.items() else { bail!("the answer to SCAN is invalid") };
            let keys = Vec::from_iter(keys.items().iter().map(|key| key.bytes().to_vec()));
            for (key, bytes) in keys.iter().zip(self.measure(node, db, &keys)?) {
                let mut prefix = &key[..key.iter().position(|byte| *byte == b':').map_or(0, |colon| colon + 1)];
                if self.prefixes.len() >= MOST_PREFIXES && !self.prefixes.contains_key(prefix) {
                    prefix = b"";
                }
                self.prefixes.entry(prefix.to_vec()).or_default().add(Usage { keys: 1, bytes });
            }
            cursor = next.text();
            if cursor == "0" {
                return Ok(());
            }
        }
        self.is_partial = true;
        Ok(())
    }

    /// Returns the size of each key, and remembers the large ones.
    fn measure(&mut self, node: &mut Connection, db: u32, keys: &[Vec<u8>]) -> Result<Vec<u64>> {
        let requests = Vec::from_iter(keys.iter().map(|key| vec![b"MEMORY".to_vec(), b"USAGE".to_vec(), key.clone()]));
        let mut sizes = Vec::new();
        for (key, reply) in keys.iter().zip(node.call_all(&requests)?) {
            if let Some(error) = reply.error().filter(|error| !error.starts_with("MOVED") && !error.starts_with("ASK"))
            {
                bail!("{error}");
            }
            let bytes = reply.integer().unwrap_or(0).unsigned_abs();
            if bytes >= LARGE && !self.large.iter().any(|known| known.name == *key && known.db == db) {
                self.large.push(LargeKey { name: key.clone(), db, bytes });
            }
            sizes.push(bytes);
        }
        self.large.sort_by_key(|key| Reverse(key.bytes));
        self.large.truncate(MOST_LARGE_KEYS);
        Ok(sizes)
    }
}

pub(super) fn title(samples: &[&KeySample]) -> String {
    if !samples.iter().any(|sample| sample.is_partial) {
        return "memory by key prefix".to_owned();
    }
    let measured = samples.iter().flat_map(|sample| sample.prefixes.values()).map(|usage| usage.keys).sum();
    let all = samples.iter().map(|sample| sample.all_keys).fold(0, u64::saturating_add);
    format!("memory by key prefix, in {} of {} keys; --all-keys measures all", thousands(measured), thousands(all))
}

pub(super) fn largest_prefixes(samples: &[&KeySample], most: usize) -> Vec<Vec<String>> {
    let mut total = Usage::default();
    let mut sums: BTreeMap<&[u8], Usage> = BTreeMap::new();
    for (prefix, usage) in samples.iter().flat_map(|sample| &sample.prefixes) {
        sums.entry(prefix).or_default().add(*usage);
        total.add(*usage);
    }
    let mut sums = Vec::from_iter(sums);
    sums.sort_by_key(|(_, usage)| Reverse(usage.bytes));
    let row = |(prefix, usage): (&[u8], Usage)| {
        let name = if prefix.is_empty() { "others".to_owned() } else { quoted(prefix) };
        vec![name, format!("{} %", percent(usage.bytes, total.bytes)), bytes(usage.bytes), counted(usage.keys, "key")]
    };
    sums.into_iter().take(most).map(row).collect()
}
