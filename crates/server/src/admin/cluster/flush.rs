//! CLUSTER FLUSHSLOT and TRIMSLOTS: remove the keys of slots. Primaries of Valkey and of Redis send these to their
//! replicas when they give up slots. Our replicas get DEL instead, because older ones know neither command.

use quorate_cluster::Slots;
use quorate_commands::{Args, Class, Origin, Outcome};
use quorate_keyspace::{Db, Slot};

use super::{error, node, range, slot};
use crate::admin::flush::lazily;
use crate::data::request::call::Cx;
use crate::data::request::dispatch::bad_subcommand;

/// Most keys in one DEL of the replication log.
const BITE: usize = 1024;

pub(super) fn trim_slots(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if cx.origin != Origin::Replication {
        node(cx.server())?;
    }
    if !args.is(1, "RANGES") {
        return Err(error("missing ranges argument"));
    }
    if args.int(2)?.checked_mul(2) != Some(args.len() as i64 - 3) {
        return Err(error("invalid number of ranges"));
    }
    let mut slots = Slots::none();
    for at in (3..args.len()).step_by(2) {
        let (first, last) = range(args, at)?;
        slots = slots.union(&Slots::of_range(first, last));
    }
    // Our primary knows better than our map, which may be older than its stream.
    if let Some(routing) = cx.local.published.cluster.as_ref().filter(|_| cx.origin != Origin::Replication)
        && let Some(slot) = slots.iter().find(|slot| routing.map.is_held_here(*slot) || routing.map.is_moving(*slot))
    {
        return Err(error(format!("the slot {slot} is served by this node")));
    }
    for slot in slots.iter().filter_map(|slot| Slot::new(slot.into())) {
        remove_keys(cx, slot, databases(cx), true);
    }
    cx.ok()
}

/// FLUSHSLOT slot [ASYNC | SYNC]
pub(super) fn flush_slot(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    // A replica of a cluster's node may itself run outside of any cluster.
    if cx.origin != Origin::Replication {
        node(cx.server())?;
    }
    if args.len() > 4 {
        return Err(bad_subcommand(args));
    }
    let slot = Slot::new(usize::from(slot(args, 2)?)).ok_or_else(|| error("Invalid or out of range slot"))?;
    remove_keys(cx, slot, databases(cx), lazily(cx, args, 3)?);
    cx.ok()
}

fn databases(cx: &Cx<'_, '_>) -> impl Iterator<Item = Db> + use<> {
    (0..cx.data.space.databases()).map(|number| Db(number as u16))
}

/// Removes the keys of a slot from these databases.
pub(crate) fn remove_keys(cx: &mut Cx<'_, '_>, slot: Slot, dbs: impl Iterator<Item = Db>, lazily: bool) {
    // The source of an import would hand the slot over although its keys are gone here.
    if let Some(routing) = &cx.local.published.cluster {
        let imports = routing.map.imports().filter(|id| routing.map.may_import(*id, slot.index() as u16));
        for id in imports {
            cx.data.drivers().on_import_closed(id);
        }
    }
    let mut view = cx.access.exclusive().view(cx.scope);
    for db in dbs {
        for keys in view.keys_in(db, slot, usize::MAX).chunks(BITE) {
            let mut words: Vec<&[u8]> = vec![b"DEL"];
            for key in keys {
                if let Some(entry) = view.remove_raw(db, key) {
                    view.discard(entry, lazily);
                }
                cx.local.events.note(Class::GENERIC, "del", db, key);
                words.push(key);
            }
            cx.local.effects.changed(keys.len());
            cx.local.effects.record(db, &words);
        }
    }
    // Clients that wait for entries of a removed stream get an error.
    cx.local.ready_keys.extend(view.take_ready());
}
