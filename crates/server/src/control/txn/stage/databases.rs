//! Runs the commands on whole databases within a spanning request: KEYS, SCAN, DBSIZE, RANDOMKEY, FLUSHDB, FLUSHALL and SWAPDB.
//!
//! They lock every slot. The shards report their keys as these were before the request. The run corrects that for the keys that it
//! has used since.

use std::collections::{BTreeMap, BTreeSet};

use quorate_commands::{Args, CommandError};
use quorate_keyspace::{Db, Expiry, Scope, Slot};
use quorate_resp::encode_request;
use quorate_route::slot_of_cursor;
use quorate_stdx::Rng;
use quorate_txn::Piece;
use quorate_txn::codec::Wire as _;
use quorate_values::{Case, glob_matches, parse_u64_leniently};

use super::Run;
use crate::control::txn::query::{Found, Key, Query, Search, Value, Write};
use crate::control::txn::store;
use crate::data::request::call::{Cx, write_error};
use crate::data::request::table::{Command, Runner};

/// The knowledge of an attempt about whole databases.
#[derive(Default)]
pub(in crate::control::txn) struct Catalog {
    /// One slot of each shard. Empty until all slots are locked.
    shards: Vec<quorate_txn::Slot>,
    found: BTreeMap<Search, Found>,
}

impl Catalog {
    pub(in crate::control::txn) fn add_shard(&mut self, slot: quorate_txn::Slot) {
        self.shards.push(slot);
    }

    pub(in crate::control::txn) fn add_found(&mut self, search: Search, found: Found) {
        let all = self.found.entry(search).or_default();
        all.count += found.count;
        all.names.extend(found.names);
    }
}

/// The use of whole databases by one run.
#[derive(Default)]
pub(super) struct Databases {
    lacks_locks: bool,
    missing: BTreeSet<Search>,
    /// Their keys count as absent, whatever the shards have.
    pub(super) flushed: BTreeSet<u16>,
    /// Their keys can't be used any more.
    pub(super) swapped: BTreeSet<u16>,
}

pub(super) fn takes(command: &Command) -> bool {
    matches!(command.spec.name, "keys" | "scan" | "dbsize" | "randomkey" | "flushdb" | "flushall" | "swapdb")
}

fn all_slots(bytes: Vec<u8>) -> impl Iterator<Item = Piece> {
    (0..quorate_txn::Slot::COUNT).map(move |slot| Piece { slot: quorate_txn::Slot(slot), bytes: bytes.clone() })
}

impl Run {
    /// The queries about whole databases that this run has lacked.
    pub(in crate::control::txn) fn database_queries(&self) -> Vec<Piece> {
        if self.databases.lacks_locks {
            return all_slots(Query::Shard {}.encode()).collect();
        }
        let queries = self.databases.missing.iter().map(|search| Query::Names { search: search.clone() }.encode());
        let at_each_shard =
            |bytes: Vec<u8>| self.catalog.shards.iter().map(move |slot| Piece { slot: *slot, bytes: bytes.clone() });
        queries.flat_map(at_each_shard).collect()
    }

    pub(super) fn run_on_databases(&mut self, cx: &mut Cx<'_, '_>, command: &'static Command, args: Args<'_>) {
        let start = cx.out.len();
        if let Err(error) = check_arguments(cx, command, args) {
            return write_error(cx.out, start, &error, &cx.local.stats);
        }
        if cx.out[start..].starts_with(b"-") {
            return;
        }
        cx.out.truncate(start);
        if self.catalog.shards.is_empty() {
            self.databases.lacks_locks = true;
            self.become_dry();
        }
        let db = cx.session.db.0;
        match command.spec.name {
            "flushdb" => self.flush(cx, db..db + 1),
            "flushall" => self.flush(cx, 0..cx.data.space.databases() as u16),
            "swapdb" => self.databases.swapped.extend([1, 2].map(|at| args.int(at).unwrap_or_default() as u16)),
            name => return self.look(cx, name, args),
        }
        let mut request = Vec::new();
        encode_request(&mut request, args.words());
        let write = Write::Databases { db, request }.encode();
        let at_each_shard = self.catalog.shards.iter().map(|slot| Piece { slot: *slot, bytes: write.clone() });
        // A vote keeps only the slots locked that have a piece.
        self.add_writes(all_slots(Vec::new()).chain(at_each_shard).collect());
        cx.reply().ok();
    }

    fn flush(&mut self, cx: &mut Cx<'_, '_>, databases: std::ops::Range<u16>) {
        for db in databases {
            drop(cx.access.exclusive().flush(Db(db)));
            self.databases.flushed.insert(db);
            self.databases.swapped.remove(&db);
        }
    }

    /// Answers KEYS, SCAN, DBSIZE or RANDOMKEY.
    fn look(&mut self, cx: &mut Cx<'_, '_>, name: &str, args: Args<'_>) {
        let db = cx.session.db.0;
        self.refuse_if_swapped(db);
        let used =
            BTreeSet::from_iter(self.installed.iter().chain(self.steps.keys()).filter(|key| key.db == db).cloned());
        let search = search_of(name, args, db, used.len());
        let Found { mut count, mut names } = self.find(&search);
        names.retain(|name| !used.contains(&Key::new(Db(db), name)));
        for key in used {
            let has_existed = !self.databases.flushed.contains(&db)
                && self.known.get(&key).is_some_and(|(_, value)| !matches!(value, Value::Absent));
            let reply = self.step(cx, &[b"TYPE", &key.name]);
            let kind = reply.trim_ascii_end().strip_prefix(b"+").filter(|kind| *kind != b"none");
            count = (count + u64::from(kind.is_some())).saturating_sub(u64::from(has_existed));
            names.extend(kind.is_some_and(|kind| search.accepts(&key.name, kind)).then_some(key.name));
        }
        // The shards answer in any order, but each run must see the same.
        names.sort_unstable();
        let mut reply = cx.reply();
        match name {
            "dbsize" => return reply.int(count as i64),
            "randomkey" if names.is_empty() => return reply.null(),
            "randomkey" => return reply.bulk(&names[self.seed as usize % names.len()]),
            "scan" => {
                reply.array(2);
                reply.bulk(b"0");
            }
            _ => {}
        }
        reply.array(names.len());
        names.iter().for_each(|name| reply.bulk(name));
    }

    /// The shards' answer; an empty one if it must be fetched first.
    fn find(&mut self, search: &Search) -> Found {
        if self.databases.flushed.contains(&search.db) {
            return Found::default();
        }
        self.catalog.found.get(search).cloned().unwrap_or_else(|| {
            self.databases.missing.insert(search.clone());
            self.become_dry();
            Found::default()
        })
    }

    pub(super) fn refuse_if_swapped(&mut self, db: u16) {
        if self.databases.swapped.contains(&db) {
            self.fail("ERR A request on several shards can't use a database after its SWAPDB. Nothing was done");
        }
    }
}

/// Finds wrong arguments: returns their error, or writes it. Most commands can simply run on the copies for that.
fn check_arguments(cx: &mut Cx<'_, '_>, command: &'static Command, args: Args<'_>) -> Result<(), CommandError> {
    match command.runner {
        Runner::Server(run) if command.spec.name == "swapdb" => run(cx, args),
        Runner::Data(_) if command.spec.name == "scan" => {
            // No key may expire here, because its removal would not be among the writes.
            let scope = Scope { expiry: Expiry::Ignore, ..cx.local.published.scope(cx.scope.now, Rng::new(0)) };
            let (place, mut view) =
                ((cx.session.db, cx.session.protocol, cx.origin), cx.access.exclusive().view(&scope));
            store::run_for_writes(&mut view, cx.local, (command, args), place, (cx.out, cx.limit));
            Ok(())
        }
        Runner::Server(_) if args.len() > 2 || (args.len() == 2 && !args.is(1, "SYNC") && !args.is(1, "ASYNC")) => {
            Err(CommandError::Syntax)
        }
        _ => Ok(()),
    }
}

/// `used` is the number of keys whose state only the run knows.
fn search_of(name: &str, args: Args<'_>, db: u16, used: usize) -> Search {
    let all = Search { db, first_slot: 0, pattern: b"*".to_vec(), kind: None, sample: None };
    let option = |word| (2..args.len() - 1).step_by(2).rfind(|at| args.is(*at, word)).map(|at| args.at(at + 1));
    match name {
        "keys" => Search { pattern: args.at(1).to_vec(), ..all },
        "scan" => Search {
            first_slot: slot_of_cursor(parse_u64_leniently(args.at(1)).unwrap_or(0)),
            pattern: option("MATCH").unwrap_or(b"*").to_vec(),
            kind: option("TYPE").map(<[u8]>::to_ascii_lowercase),
            ..all
        },
        "randomkey" => Search { sample: Some(used as u64 + 1), ..all },
        _ => Search { sample: Some(0), ..all },
    }
}

impl Search {
    /// Whether a key with a value of this type is among the wanted ones.
    pub(in crate::control::txn) fn accepts(&self, name: &[u8], kind: &[u8]) -> bool {
        self.kind.as_ref().is_none_or(|wanted| wanted == kind)
            && (self.pattern == b"*" || glob_matches(&self.pattern, name, Case::Sensitive))
            && (self.first_slot == 0 || Slot::of(name).index() >= usize::from(self.first_slot))
    }
}
