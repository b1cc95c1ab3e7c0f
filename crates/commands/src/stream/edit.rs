//! XDEL, XLEN and XSETID: delete single entries, count entries, and set the metadata of a stream.

use quorate_values::stream::{Stream, StreamId};

use super::{STREAM, ids, with_stream};
use crate::Arity::{AtLeast, Exactly};
use crate::exec::as_stream;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// XDEL key id [id ...]
pub(crate) static XDEL: Spec = Spec::of(STREAM, "xdel", AtLeast(3), xdel)
    .on_keys(Flags::FAST_WRITE, &[(Keys::At(1), Access::DELETE)])
    .summary("Removes entries from a stream.")
    .arguments("key=key#0 id*");

/// XLEN key
pub(crate) static XLEN: Spec = Spec::of(STREAM, "xlen", Exactly(2), xlen)
    .on_keys(Flags::FAST_READ, &[(Keys::At(1), Access::LOOK)])
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Counts the entries of a stream.")
    .arguments("key=key#0");

/// XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]
pub(crate) static XSETID: Spec = Spec::of(STREAM, "xsetid", AtLeast(3), xsetid)
    .on_keys(Flags::FAST_GROWING, &[(Keys::At(1), Access::UPDATE)])
    .summary("Sets the last ID of a stream. Replication and AOF rewrites use it.")
    .arguments("key=key#0 last-id entries-added=integer`ENTRIESADDED`@7.0.0? max-deleted-id`MAXDELETEDID`@7.0.0?");

fn xlen(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let len = as_stream(cx.keys.read(cx.db, args.at(1)))?.map_or(0, |stream| stream.len());
    cx.reply.int(len as i64);
    Ok(())
}

/// Deletes an entry, and returns whether it was there.
pub(super) fn delete(stream: &mut Stream, id: StreamId) -> bool {
    let is_first = id == stream.first_id();
    let is_deleted = stream.delete(id);
    if is_deleted {
        stream.set_max_deleted_id(stream.max_deleted_id().max(id));
        if is_first || stream.is_empty() {
            stream.refresh_first_id();
        }
    }
    is_deleted
}

fn xdel(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    if as_stream(cx.keys.find(cx.db, key))?.is_none() {
        cx.reply.int(0);
        return Ok(());
    }
    // Parses all ids first, so that an error changes nothing.
    let ids = args.from(2).iter().map(|text| ids::strict(text)).collect::<Result<Vec<StreamId>, _>>()?;
    let deleted = with_stream(cx, key, |stream, _| ids.into_iter().filter(|id| delete(stream, *id)).count())?;
    let deleted = deleted.unwrap_or(0);
    if deleted > 0 {
        cx.announce(key, deleted, Class::STREAM, "xdel");
    }
    cx.reply.count(deleted);
    Ok(())
}

fn xsetid(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let id = ids::strict(args.at(2))?;
    let mut added = None;
    let mut max_deleted = None;
    for at in (3..args.len()).step_by(2) {
        if args.is(at, "ENTRIESADDED") && at + 1 < args.len() {
            const POSITIVE: CommandError = CommandError::text("ERR entries_added must be positive");
            added = Some(u64::try_from(args.int(at + 1)?).map_err(|_| POSITIVE)?);
        } else if args.is(at, "MAXDELETEDID") && at + 1 < args.len() {
            let deleted = ids::strict(args.at(at + 1))?;
            if id < deleted {
                const TEXT: &str = "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id";
                return Err(CommandError::text(TEXT));
            }
            max_deleted = Some(deleted);
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let stream = as_stream(cx.keys.find(cx.db, key))?.ok_or(CommandError::NoSuchKey)?;
    if id < stream.max_deleted_id() {
        const TEXT: &str = "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id";
        return Err(CommandError::text(TEXT));
    }
    if stream.last_entry_id().is_some_and(|last| id < last) {
        return Err(CommandError::text("ERR The ID specified in XSETID is smaller than the target stream top item"));
    }
    if added.is_some_and(|added| added < stream.len()) {
        const TEXT: &str = "ERR The entries_added specified in XSETID is smaller than the target stream length";
        return Err(CommandError::text(TEXT));
    }
    with_stream(cx, key, |stream, _| {
        stream.last_id = id;
        stream.set_entries_added(added.unwrap_or(stream.entries_added()));
        if let Some(id) = max_deleted {
            stream.set_max_deleted_id(id);
        }
    })?;
    cx.changed(1);
    cx.notify(Class::STREAM, "xsetid", key);
    cx.reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn single_entries_go_and_the_stream_stays() {
        let mut bench = Bench::new();
        bench.script(
            "XADD s 1-1 a b => 1-1
             XADD s 2-1 a b => 2-1
             XADD s 3-1 c d => 3-1",
        );
        bench.check("XDEL s 2-1 9-9 2-1", "1").propagates("XDEL s 2-1 9-9 2-1").notifies("xdel s");
        bench.check("XDEL s 2-1", "0").propagates("").check("XDEL none 1", "0").check("XDEL s 1-1 3-1", "2");
        bench.script(
            "XLEN s => 0
             XLEN none => 0
             XDEL none x => 0
             EXISTS s => 1
             XDEL s x => ERR Invalid stream ID specified as stream command argument
             XADD s 3-1 a b => ERR The ID specified in XADD is equal or smaller than the target stream top item
             XADD s 4-1 a b => 4-1
             SET str v => OK
             XDEL str 1 => WRONGTYPE Operation against a key holding the wrong kind of value
             XLEN str => WRONGTYPE Operation against a key holding the wrong kind of value",
        );
    }

    #[test]
    fn the_last_id_is_set_where_that_makes_sense() {
        let mut bench = Bench::new();
        bench.check("XADD s 5-1 a b", "5-1").check("XSETID s 200-0", "OK").propagates("XSETID s 200-0");
        bench.notifies("xsetid s").script(
            "XADD s 199 a b => ERR The ID specified in XADD is equal or smaller than the target stream top item
             XSETID s 5-0 => ERR The ID specified in XSETID is smaller than the target stream top item
             XSETID s 5-1 ENTRIESADDED 0 => ERR The entries_added specified in XSETID is smaller than the target stream length
             XSETID s 9 ENTRIESADDED -1 => ERR entries_added must be positive
             XSETID s 9 MAXDELETEDID 10 => ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id
             XSETID s 9 ENTRIESADDED => ERR syntax error
             XSETID s 9 ENTRIESADDED 7 MAXDELETEDID 8 => OK
             XSETID s 7 => ERR The ID specified in XSETID is smaller than current max_deleted_entry_id
             XSETID none 9 => ERR no such key",
        );
    }
}
