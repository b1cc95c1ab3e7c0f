//! A participant's part in commands on whole databases: it lists its keys, and applies FLUSHDB, FLUSHALL and SWAPDB.

use std::sync::Arc;

use quorate_commands::{Args, Origin, Readers};
use quorate_keyspace::{Db, Scope, Slot};
use quorate_txn::codec::Wire as _;
use quorate_txn::{Piece, Record};

use super::{Store, append, apply_to_keys, words_of};
use crate::control::txn::query::{BYTES_MAX, Event, Found, Search, TOO_LARGE, Write, borrowed};
use crate::control::txn::runner::private_client;
use crate::data::published::{Loading, Published, Role};
use crate::data::request::call::{Access, Cx};
use crate::data::request::dispatch;
use crate::data::request::nested::run_nested;
use crate::data::request::table::Command;
use crate::data::state::Data;
use crate::os::log;

/// Entries of a slot to scan at a time.
const BITE: usize = 1024;

pub(super) const FOREIGN_REPLICA: &[u8] =
    b"ERR A replica runs Valkey, which would ignore SWAPDB in a cluster. Nothing was done";

/// The command of a write on whole databases.
pub(super) fn resolve(args: Args<'_>) -> Option<&'static Command> {
    dispatch::resolve(args).ok().filter(|command| matches!(command.spec.name, "flushdb" | "flushall" | "swapdb"))
}

/// All that decides whether this node may log a write: its role, its ledger, its slots, and whether writes are paused.
fn standing(data: &Data, published: &Published) -> impl PartialEq + use<> {
    let map = published.cluster.as_ref().map(|routing| Arc::as_ptr(&routing.map));
    let may_write = published.role == Role::Primary && published.loading == Loading::No && !published.is_paused(true);
    (data.commit_point.roles(), data.txn.replacements(), map, may_write)
}

impl Store {
    /// Counts and lists the keys of this shard's slots, which are all locked.
    pub(super) fn search(&mut self, search: &Search) -> Result<Found, Vec<u8>> {
        let (db, now, most) = (Db(search.db), self.now.unix, search.sample.unwrap_or(u64::MAX));
        let space = &self.data.space;
        let occupied =
            std::iter::successors(space.next_occupied(db, 0), |slot| space.next_occupied(db, slot.index() + 1));
        let mut slots: Vec<Slot> = occupied.filter(|slot| self.owns(slot.index() as u16)).collect();
        let first = rand::random_range(0..slots.len().max(1));
        slots.rotate_left(first);

        let (mut found, mut bytes) = (Found::default(), 0);
        for slot in slots {
            let mut view = self.view(slot);
            found.count += view.count_in(db, slot) as u64;
            let mut cursor = Some(0);
            while let Some(from) = cursor.filter(|_| (found.names.len() as u64) < most) {
                let next = view.scan_slot(db, slot, from, BITE, |entry| {
                    let is_alive = entry.expiry().is_none_or(|at| at >= now);
                    if is_alive && search.accepts(entry.key(), entry.value().type_name().as_bytes()) {
                        bytes += entry.key().len() as u64 + 4;
                        found.names.push(entry.key().to_vec());
                    }
                });
                if bytes > BYTES_MAX {
                    return Err(TOO_LARGE.to_vec());
                }
                cursor = Some(next).filter(|next| *next != 0);
            }
        }
        Ok(found)
    }

    /// As [`Store::log`], with exclusive access. Returns the events of the writes.
    ///
    /// The thread is quiet until it has that access, so the role or the slot map may change. Then nothing is logged, and the
    /// participant starts over from its ledger, as if a failover had cut the log here.
    pub(super) fn log_exclusively(&mut self, writes: &[Piece], record: Option<Record>, scope: &Scope) -> Vec<Event> {
        let Store { data, member, local, ready, now, .. } = self;
        let (before, mut events) = (standing(data, &local.published), Vec::new());
        // No new map can get the address of this one while it lives.
        let _kept = Arc::clone(&local.published);
        member.leave();
        let is_logged = member.exclusively_and_stay_unless(
            || false,
            |exclusive| {
                local.adopt(data.published());
                if standing(data, &local.published) != before {
                    return false;
                }
                let mut client = private_client(data);
                let (client, mut session) = client.split();
                for piece in writes.iter().filter(|piece| !piece.bytes.is_empty()) {
                    let Some(Write::Databases { db, request }) = Write::decode(&piece.bytes) else {
                        let mut view = exclusive.view(scope);
                        events.extend(apply_to_keys(&mut view, local, std::slice::from_ref(piece)));
                        ready.extend(view.take_ready());
                        continue;
                    };
                    let words = words_of(&request).unwrap_or_default();
                    let words = borrowed(&words);
                    let Some(command) = words.first().and_then(|_| resolve(Args::new(&words))) else {
                        log::warning("A write of a transaction over shards has failed: its command is unknown");
                        continue;
                    };
                    session.db = Db(db);
                    let (session, access, origin) =
                        (session.reborrow(), Access::Exclusive(exclusive), Origin::Replication);
                    let (local, out, now) = (&mut *local, &mut Vec::new(), *now);
                    let mut cx = Cx {
                        data,
                        client,
                        session,
                        access,
                        scope,
                        local,
                        net: None,
                        out,
                        limit: usize::MAX,
                        now,
                        origin,
                        command,
                    };
                    run_nested(&mut cx, command, Args::new(&words), origin, Readers::All);
                }
                ready.append(&mut local.ready);
                append(data, local, record);
                true
            },
        );
        if is_logged != Some(true) {
            (self.is_outdated, self.interruptions) = (true, self.interruptions + 1);
        }
        events
    }
}
