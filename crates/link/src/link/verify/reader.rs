//! Reads the keys of a deployment for a comparison, with commands that Redis and Valkey have too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use quorate_client::Reply;
use quorate_journal::Catalog;
use quorate_stdx::{Slots, UnixMs};
use quorate_topology::Info;

use super::digest::digest;
use crate::connection::{Connection, bytes, items};
use crate::deployment::{Deployment, Facts, own_slots, read_cluster};
use crate::link::message::Key;
use crate::player::catalog::KeptUsers;
use crate::recording::{read_catalog, slot_of};
use crate::timing::{GRACE, PATIENCE, retry};

/// Keys of one step. Each step costs two round trips between the sites.
const PAGE: usize = 4000;
/// Keys whose values a server may have to hold for us at a time.
const PIPELINE: usize = 32;

/// The scan of one primary.
struct Scan {
    primary: Arc<Facts>,
    /// The databases that are left, the present one last.
    dbs: Vec<u16>,
    cursor: Vec<u8>,
}

pub(in crate::link) struct Reader {
    servers: Arc<Deployment>,
    /// By process.
    connections: BTreeMap<String, Connection>,
    scanned: Slots,
    scan: Option<Scan>,
}

impl Reader {
    pub(in crate::link) fn new(servers: &Arc<Deployment>) -> Reader {
        Reader { servers: Arc::clone(servers), connections: BTreeMap::new(), scanned: Slots::none(), scan: None }
    }

    /// A connection is kept only if `work` succeeds.
    fn at<T>(&mut self, primary: &Facts, work: impl FnOnce(&mut Connection) -> Result<T>) -> Result<T> {
        let mut connection =
            self.connections.remove(&primary.process).map_or_else(|| self.servers.connect(primary, GRACE), Ok)?;
        let result = work(&mut connection).inspect_err(|_| self.servers.hurry())?;
        self.connections.insert(primary.process.clone(), connection);
        Ok(result)
    }

    fn at_first<T>(&mut self, work: impl Fn(&Deployment, &mut Connection) -> Result<T>) -> Result<T> {
        let servers = Arc::clone(&self.servers);
        retry(PATIENCE, || {
            let primaries = servers.all_primaries()?;
            let primary =
                primaries.into_iter().find(|primary| primary.slots.has(0)).context("slot 0 has no primary")?;
            self.at(&primary, |connection| work(&servers, connection))
        })
    }

    pub(in crate::link) fn catalog(&mut self) -> Result<Catalog> {
        self.at_first(|_, connection| read_catalog(connection))
    }

    pub(super) fn kept_users(&mut self, users: &KeptUsers) -> Result<BTreeSet<Vec<u8>>> {
        self.at_first(|servers, connection| users.at(servers, connection))
    }

    /// The next keys; `None` at the end. After a failover or a slot migration, the scan of these slots begins again.
    pub(super) fn scan(&mut self) -> Result<Option<Vec<Key>>> {
        retry(PATIENCE, || {
            let primaries = self.servers.all_primaries()?;
            let next = primaries.iter().find(|primary| !primary.slots.are_in(&self.scanned));
            let mut scan = match (self.scan.take(), next) {
                (Some(scan), _) => scan,
                (None, None) => return Ok(None),
                (None, Some(primary)) => {
                    let info = Info::read(&self.at(primary, |connection| connection.call(&["INFO", "keyspace"]))?);
                    let dbs = info.numbered("db").map(|(db, _)| db as u16).collect();
                    Scan { primary: Arc::clone(primary), dbs, cursor: b"0".to_vec() }
                }
            };
            let wanted = scan.primary.slots.without(&self.scanned);
            let mut keys = Vec::new();
            while let Some(&db) = scan.dbs.last().filter(|_| keys.len() < PAGE) {
                let reply = self.at(&scan.primary, |connection| {
                    connection.call(&["SELECT", &db.to_string()])?;
                    items(connection.call(&[b"SCAN".as_slice(), &scan.cursor, b"COUNT", b"1000"])?)
                })?;
                let Ok([cursor, names]) = <[Reply; 2]>::try_from(reply) else { bail!("SCAN has an unknown reply") };
                let names = items(names)?.into_iter().map(bytes);
                keys.extend(names.filter(|name| wanted.has(slot_of(name))).map(|name| (db, name)));
                scan.cursor = bytes(cursor);
                scan.dbs.pop_if(|_| scan.cursor == b"0");
            }
            // The slots that we know may be a second old, and their keys may have left meanwhile.
            let still = match scan.dbs.is_empty() && scan.primary.cluster.is_some() {
                true => own_slots(&self.at(&scan.primary, read_cluster)?),
                false => Slots::all(),
            };
            if wanted.common(&still).is_empty() {
                self.servers.hurry();
                bail!("{} has other slots now", scan.primary.address);
            }
            match scan.dbs.is_empty() {
                true => self.scanned = self.scanned.and(&wanted.common(&still)),
                false => self.scan = Some(scan),
            }
            Ok(Some(keys))
        })
    }

    /// `None` for a key that is missing, or expires before `horizon`.
    pub(super) fn digests(&mut self, keys: &[Key], horizon: UnixMs) -> Result<Vec<Option<u64>>> {
        retry(PATIENCE, || {
            let mut digests = vec![None; keys.len()];
            for primary in self.servers.all_primaries()? {
                let mut own = Vec::from_iter(keys.iter().zip(&mut digests));
                own.retain(|((_, name), _)| primary.slots.has(slot_of(name)));
                for of_db in own.chunk_by_mut(|(left, _), (right, _)| left.0 == right.0) {
                    self.at(&primary, |connection| read(connection, of_db, horizon))?;
                }
            }
            Ok(digests)
        })
    }
}

/// Finds the digests of keys in one database.
fn read(connection: &mut Connection, keys: &mut [(&Key, &mut Option<u64>)], horizon: UnixMs) -> Result<()> {
    match connection.ask(&["SELECT", &keys[0].0.0.to_string()])? {
        // A database that doesn't exist has no keys.
        Reply::Error(error) if error.starts_with(b"ERR") => return Ok(()),
        reply => connection.judge(reply)?,
    };
    for some in keys.chunks_mut(PIPELINE) {
        for ((_, name), _) in &*some {
            connection.client.push(&[b"DUMP".as_slice(), name]);
            connection.client.push(&[b"PEXPIRETIME".as_slice(), name]);
        }
        connection.client.flush()?;
        for ((_, name), found) in some {
            let value = connection.client.receive()?;
            let expiry = connection.client.receive()?;
            if let (Reply::Bulk(payload), Reply::Int(expiry)) = (connection.judge(value)?, connection.judge(expiry)?) {
                **found = digest(&payload, expiry, horizon)
                    .with_context(|| format!("can't read the key {}", name.escape_ascii()))?;
            }
        }
    }
    Ok(())
}
