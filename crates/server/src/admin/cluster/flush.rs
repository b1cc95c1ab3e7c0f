//! CLUSTER FLUSHSLOT: removes the keys of a slot. A Valkey primary also sends it to its replicas, for example when it
//! gives up a slot.

use quorate_commands::{Args, Class, CommandError, Origin, Outcome};
use quorate_keyspace::{Db, Slot};

use super::{error, node, slot};
use crate::data::request::call::Cx;
use crate::data::request::dispatch::bad_subcommand;

/// Most keys in one DEL of the replication log.
const BITE: usize = 1024;

/// FLUSHSLOT slot [ASYNC | SYNC]. Replicas get DEL instead, because older ones don't know this command.
pub(super) fn flush_slot(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    // A replica of a cluster's node may itself run outside of any cluster.
    if cx.origin != Origin::Replication {
        node(cx.server())?;
    }
    if args.len() > 4 {
        return Err(bad_subcommand(args));
    }
    let slot = Slot::new(usize::from(slot(args, 2)?)).ok_or_else(|| error("Invalid or out of range slot"))?;
    let lazily = match args.len() {
        3 => cx.local.published.lazy_user_flush,
        _ if args.is(3, "ASYNC") => true,
        _ if args.is(3, "SYNC") => false,
        _ => return Err(CommandError::Syntax),
    };
    let mut view = cx.access.exclusive().view(cx.scope);
    for number in 0..cx.data.space.databases() {
        let db = Db(number as u16);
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
    cx.local.ready.extend(view.take_ready());
    drop(view);
    cx.reply().ok();
    Ok(())
}
