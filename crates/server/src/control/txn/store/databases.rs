//! A participant's part in commands on whole databases: it lists its keys, and applies FLUSHDB, FLUSHALL and SWAPDB.

use std::sync::Arc;

use quorate_commands::split::Shards;
use quorate_commands::{Args, Origin, Readers, Split};
use quorate_keyspace::{Db, KeyView, Scope, Slot, SlotSet};
use quorate_resp::{Reply, Requests, parse_reply, push_int};
use quorate_stdx::Rng;
use quorate_txn::Record;

use super::drafts::{Draft, Order, Scopes};
use super::{Store, append, job, take_effect};
use crate::control::txn::query::{MALFORMED, Write};
use crate::control::txn::runner::private_client;
use crate::data::forward::walks;
use crate::data::published::{Loading, Published, Role};
use crate::data::request::call::{Access, Cx, Job, Local, run_data, write_error};
use crate::data::request::dispatch;
use crate::data::request::nested::run_nested;
use crate::data::state::Data;
use crate::data::table::Runner;
use crate::os::log;

/// Most tries of a command whose drafts another thread drops meanwhile, or that picks keys of other shards.
const TRIES: usize = 64;

/// The kind of a write on whole databases.
pub(super) fn kind_of(request: &[u8]) -> Option<Shards> {
    match dispatch::resolve(Args::new(&Requests::new(request).read()?.words)).ok()?.spec.split {
        Split::Shards(kind @ (Shards::Flush | Shards::FlushAll | Shards::Swap)) => Some(kind),
        _ => None,
    }
}

/// All that decides whether this node may log a write: its role, its ledger, its slots, and whether writes are paused.
fn standing(data: &Data, published: &Published) -> impl PartialEq + use<> {
    let map = published.cluster.as_ref().map(|routing| Arc::as_ptr(&routing.map));
    let may_write = published.role == Role::Primary && published.loading == Loading::No && !published.is_paused(true);
    (data.commit_point.role_changes(), data.txn.replacements(), map, may_write)
}

impl Store {
    /// Runs a command that only looks at `slots`, and locks each of them itself.
    pub(super) fn look(
        &mut self,
        draft: &mut Draft,
        scopes: &Scopes,
        order: &Order<'_>,
        slots: &SlotSet,
    ) -> Result<Vec<u8>, &'static str> {
        for _ in 0..TRIES {
            let mut drafted = Vec::new();
            for slot in Vec::from_iter(slots.iter().filter(|slot| draft.needs_redo(*slot))) {
                let mut view = self.member.view(SlotSet::One(slot), &scopes.step);
                draft.resume(&mut view, &mut self.local, scopes, &SlotSet::One(slot));
                view.add_to_drafts();
                if view.space().drafts().has(slot) {
                    drafted.push(slot);
                }
            }
            let reply = match (order.command.runner, order.command.spec.split) {
                (Runner::Data(_), Split::Shards(kind)) => {
                    let mut view = self.member.view(SlotSet::None, &scopes.step);
                    // An undo lets the view see the drafts.
                    view.keep_undo();
                    walk(&mut view, &mut self.local, (order, kind), slots, self.data.process_tag())
                }
                (Runner::Server, _)
                    if order.command.spec.only_reads() && !order.command.spec.needs_exclusive(order.args) =>
                {
                    let (client, mut session) = self.client.get_or_insert_with(|| private_client(&self.data)).split();
                    session.db = order.db;
                    session.protocol = order.protocol;
                    let mut reply = Vec::new();
                    let mut cx = Cx {
                        data: &self.data,
                        client,
                        session,
                        access: Access::Active(&mut self.member),
                        scope: &scopes.step,
                        local: &mut self.local,
                        net: None,
                        out: &mut reply,
                        output_limit: order.limit,
                        now: self.now,
                        origin: Origin::Transaction,
                        command: order.command,
                    };
                    cx.run_function(order.args).unwrap_or_else(|error| write_error(cx.out, 0, &error, &cx.local.stats));
                    reply
                }
                _ => return Err(MALFORMED),
            };
            if drafted.iter().all(|slot| self.data.space.drafts().has(*slot)) {
                return Ok(reply);
            }
        }
        Err("LOADING The keys of the request are being moved. Nothing was done")
    }

    /// As [`Store::commit`], with exclusive access. Returns whether the writes are logged.
    ///
    /// The thread is quiet until it has that access, so the role or the slot map may change. Then nothing is logged, and the
    /// participant starts over from its ledger, as if a failover had cut the log here.
    pub(super) fn commit_exclusively(
        &mut self,
        writes: &[(Slot, Write)],
        record: Option<Record>,
        scope: &Scope,
    ) -> bool {
        let Store { data, member, local, ready, now, .. } = self;
        let before = standing(data, &local.published);
        // No new map can get the address of this one while it lives.
        let _kept = Arc::clone(&local.published);
        member.leave();
        let commit = |exclusive: &mut quorate_keyspace::Exclusive<'_>| {
            local.adopt(data.published());
            if standing(data, &local.published) != before {
                return false;
            }
            exclusive.drop_drafts();
            let mut client = private_client(data);
            let (client, mut session) = client.split();
            for (slot, write) in writes {
                let Write::Databases { db, request } = write else {
                    let mut view = exclusive.view(scope);
                    take_effect(&mut view, local, *slot, write, false);
                    ready.extend(view.take_ready());
                    continue;
                };
                let mut requests = Requests::new(request);
                let words = requests.read().filter(|_| kind_of(request).is_some()).map(|request| request.words);
                let Some((command, args)) =
                    words.as_deref().map(Args::new).and_then(|args| Some((dispatch::resolve(args).ok()?, args)))
                else {
                    log::warning("A write of a transaction over shards has failed: its command is unknown");
                    continue;
                };
                session.db = Db(*db);
                let session = session.reborrow();
                let access = Access::Exclusive(exclusive);
                let origin = Origin::Replication;
                let local = &mut *local;
                let out = &mut Vec::new();
                let now = *now;
                // Unlike an effect, a swap must see which keys have expired.
                let scope = &local.published.scope(now.unix, Rng::new(0));
                let mut cx = Cx {
                    data,
                    client,
                    session,
                    access,
                    scope,
                    local,
                    net: None,
                    out,
                    output_limit: usize::MAX,
                    now,
                    origin,
                    command,
                };
                run_nested(&mut cx, command, args, origin, Readers::All);
            }
            ready.append(&mut local.ready_keys);
            append(data, local, record);
            true
        };
        let is_logged = member.exclusively_and_stay_unless(|| false, commit) == Some(true);
        if !is_logged {
            self.is_outdated = true;
            self.interruptions += 1;
        }
        is_logged
    }
}

/// Runs DBSIZE, KEYS, RANDOMKEY or SCAN, and leaves out the keys of other slots. `process` tags the cursors.
fn walk(
    view: &mut KeyView<'_>,
    local: &mut Local,
    (order, kind): (&Order<'_>, Shards),
    slots: &SlotSet,
    process: u64,
) -> Vec<u8> {
    let is_covered = |slot: u16| Slot::new(slot.into()).is_some_and(|slot| slots.contains(slot));
    let mut run = |args: Args<'_>| {
        let mut reply = Vec::new();
        let job = job(order.command, args, order.db, order.protocol, Origin::Transaction);
        run_data(view, local, &Job { output_limit: order.limit, ..job }, &mut reply);
        reply
    };
    let mut reply = Vec::new();
    match kind {
        Shards::Names => {
            reply = run(order.args);
            walks::restrict_keys(&mut reply, 0, is_covered);
        }
        Shards::Cursor => match walks::own_cursor(order.args.at(1), process) {
            Some((first, cursor)) => {
                reply = run(Args::new(&[&[order.args.at(0), cursor.as_bytes()], order.args.from(2)].concat()));
                walks::restrict_scan(&mut reply, 0, first, process, is_covered);
            }
            None => reply = run(order.args),
        },
        Shards::Random => {
            let is_ours = |reply: &Vec<u8>| match parse_reply(reply) {
                Ok(Some((Reply::Bulk(key), _))) => slots.contains(Slot::of(&key)),
                _ => true,
            };
            reply = (0..TRIES).map(|_| run(order.args)).find(is_ours).unwrap_or_else(|| b"$-1\r\n".to_vec());
        }
        _ => push_int(&mut reply, slots.iter().map(|slot| view.count_in(order.db, slot) as i64).sum()),
    }
    reply
}
