//! FLUSHALL, FLUSHDB and SWAPDB: commands on whole databases.
//!
//! They run while every other thread is quiet. The slow part is to free the removed data. This happens after the other
//! threads have continued: on the freeing thread if the client asks for it (ASYNC).

use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::Server;
use quorate_commands::split::Shards;
use quorate_commands::{Args, CommandError, Flags, Origin, Outcome, Split};
use quorate_keyspace::{Db, Flushed, SlotSet};

use crate::admin::declaration::{Declaration, TO_ALL_SHARDS, command};
use crate::data::published::Role;
use crate::data::request::call::{Cx, gather_notices, log_notices};
use crate::data::request::gates::VALKEY_IGNORES_SWAP;
use crate::data::request::route::swapped_databases;

const WHOLE: Flags = Flags::WRITE.and(Flags::EXCLUSIVE).and(Flags::DANGEROUS);

pub(super) static COMMANDS: &[Declaration] = &[
    // FLUSHALL [ASYNC | SYNC]
    command(Server, "flushall", AtLeast(1), WHOLE, flushall)
        .about("1.0.0", "Removes all keys of all databases.")
        .arguments("flush-type?( async=token`ASYNC`@4.0.0 | sync=token`SYNC`@6.2.0 )")
        .complexity("O(N) for N keys")
        .categories(&["keyspace"])
        .tips(TO_ALL_SHARDS)
        .split(Split::Shards(Shards::FlushAll)),
    // FLUSHDB [ASYNC | SYNC]
    command(Server, "flushdb", AtLeast(1), WHOLE, flushdb)
        .about("1.0.0", "Removes all keys of the selected database.")
        .arguments("flush-type?( async=token`ASYNC`@4.0.0 | sync=token`SYNC`@6.2.0 )")
        .complexity("O(N) for N keys")
        .categories(&["keyspace"])
        .tips(TO_ALL_SHARDS)
        .split(Split::Shards(Shards::Flush)),
    // SWAPDB index index
    command(Server, "swapdb", Exactly(3), WHOLE.and(Flags::FAST), swapdb)
        .about("4.0.0", "Swaps two databases.")
        .arguments("index1=integer index2=integer")
        .complexity("O(N) for N hash slots with keys in either database")
        .split(Split::Shards(Shards::Swap))
        .categories(&["keyspace"]),
];

/// Whether the freeing thread frees the removed data. SYNC or ASYNC may be the last argument, at the index `at`.
pub(super) fn lazily(cx: &Cx<'_, '_>, args: Args<'_>, at: usize) -> Result<bool, CommandError> {
    match args.from(at) {
        [] => Ok(cx.local.published.lazy_user_flush),
        [_] if args.is(at, "SYNC") => Ok(false),
        [_] if args.is(at, "ASYNC") => Ok(true),
        _ => Err(CommandError::Syntax),
    }
}

/// Ends the migrations of slots to this node. Their sources would hand the slots over although their keys are gone here.
fn end_imports(cx: &Cx<'_, '_>) {
    let published = &cx.local.published;
    if let Some(routing) = published.cluster.as_ref().filter(|_| published.role == Role::Primary) {
        for id in routing.map.imports() {
            cx.data.drivers().on_import_closed(id);
        }
    }
}

/// Removes all keys of `db`.
fn flush(cx: &mut Cx<'_, '_>, db: Db, lazily: bool) {
    end_imports(cx);
    let flushed: Flushed = cx.access.exclusive().flush(db);
    if cx.data.waiters.anybody_minds_loss() {
        let awaited = cx.access.exclusive().awaited_keys();
        cx.local.ready_keys.extend(awaited.into_iter().filter(|(of, _)| *of == db));
    }
    cx.local.effects.changed(flushed.keys());
    if lazily || cx.origin == Origin::Replication {
        cx.data.space.reclaim().tables(flushed);
    } else {
        cx.local.flushed_databases.push(flushed);
    }
}

fn flushdb(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let lazily = lazily(cx, args, 1)?;
    flush(cx, cx.session.db, lazily);
    // The command is propagated even if nothing was removed, because replicas may hold keys.
    cx.local.effects.force();
    cx.ok()
}

fn flushall(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let lazily = lazily(cx, args, 1)?;
    for number in 0..cx.data.space.databases() {
        flush(cx, Db(number as u16), lazily);
    }
    if cx.server().persistence.flushed_all(cx.server(), cx.access.exclusive()) {
        // This command's changes are saved already, but they are counted only when it is done.
        let changed = i64::try_from(cx.local.effects.dirty()).unwrap_or(0);
        cx.data.saved_dirty.fetch_add(changed, std::sync::atomic::Ordering::Relaxed);
    }
    cx.local.effects.force();
    cx.ok()
}

/// Removes expired watched keys from both databases. Clients could not see them, so the exchange must not count as a
/// change of these keys.
fn settle_watched(cx: &mut Cx<'_, '_>, swapped: [Db; 2]) {
    let watched = cx.access.exclusive().watched_keys();
    if watched.is_empty() {
        return;
    }
    let mut view = cx.access.view(SlotSet::None, cx.scope);
    // With an undo, the view may remove keys of the slots that a swap on several shards has locked.
    view.keep_undo();
    for (_, key) in watched.iter().filter(|(db, _)| swapped.contains(db)) {
        for db in swapped {
            view.settle(db, key);
        }
    }
    view.keep_changes();
    match cx.origin {
        Origin::Client => log_notices(cx.data, &mut view, cx.local),
        _ => gather_notices(&mut view, cx.local),
    }
}

fn swapdb(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    // The client port swaps the databases of all shards in one transaction, or those of the only one.
    if cx.data.is_clustered && cx.origin != Origin::Replication && !cx.local.logs_by_slot {
        return Err(CommandError::text("ERR SWAPDB is not allowed in cluster mode"));
    }
    let [first, second] = swapped_databases(args, cx.data.space.databases())?;
    if cx.data.is_clustered && cx.origin != Origin::Replication && cx.data.replicas.has_valkey() {
        return Err(CommandError::text(VALKEY_IGNORES_SWAP));
    }
    end_imports(cx);
    settle_watched(cx, [first, second]);
    let exclusive = cx.access.exclusive();
    exclusive.swap(first, second);
    // Clients that wait for a key may find it now. They are served after this command in the log.
    cx.local.ready_keys.extend(exclusive.awaited_keys());
    cx.local.effects.changed(1);
    cx.ok()
}
