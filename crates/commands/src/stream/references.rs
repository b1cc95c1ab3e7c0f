//! XDELEX and XACKDEL, which delete entries depending on the groups that refer to them. XADD and XTRIM have the same
//! options for the entries that they trim.
//!
//! A group refers to an entry if the entry is pending there, or was not delivered to it yet. Replicas get the results as
//! XACK, XDEL and XSETID, because older servers do not know these commands and options.

use std::collections::BTreeMap;

use quorate_values::stream::{Keep, Stream, StreamId};

use super::edit::delete;
use super::{STREAM, ids, with_stream};
use crate::Arity::AtLeast;
use crate::exec::as_stream;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]
pub(crate) static XACKDEL: Spec = Spec::of(STREAM, "xackdel", AtLeast(6), |cx, args| run(cx, args, Some(args.at(2))))
    .on_keys(Flags::FAST_WRITE, &[(Keys::At(1), Access::of(&["RW", "update", "delete"]))])
    .since("8.2.0")
    .complexity("O(log(N)) for each ID, with N pending entries")
    .summary("Acknowledges entries of a group, and deletes them from the stream.")
    .arguments(
        "key=key#0 group condition?( keepref=token`KEEPREF` | delref=token`DELREF` | acked=token`ACKED` ) \
             ids`IDS`{ numids=integer id* }",
    );

/// XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]
pub(crate) static XDELEX: Spec = Spec::of(STREAM, "xdelex", AtLeast(5), |cx, args| run(cx, args, None))
    .on_keys(Flags::FAST_WRITE, &[(Keys::At(1), Access::DELETE)])
    .since("8.2.0")
    .summary("Deletes entries of a stream, and optionally the references of groups to them.")
    .arguments(
        "key=key#0 condition?( keepref=token`KEEPREF` | delref=token`DELREF` | acked=token`ACKED` ) ids`IDS`{ \
             numids=integer id* }",
    );

/// The treatment of entries to which a group refers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum References {
    /// KEEPREF: they are deleted, and stay pending.
    #[default]
    Keep,
    /// DELREF: they are deleted, and acknowledged in all groups.
    Delete,
    /// ACKED: they are not deleted.
    Respect,
}

impl References {
    /// The option at `at`, if there is one.
    pub(super) fn parse(args: Args<'_>, at: usize) -> Option<References> {
        args.choice(
            at,
            &[("KEEPREF", References::Keep), ("DELREF", References::Delete), ("ACKED", References::Respect)],
        )
    }
}

/// The entries that a request removed from a stream and from the pending entries of its groups.
#[derive(Debug, Default)]
pub(super) struct Removal {
    deleted: Vec<StreamId>,
    /// By the name of the group.
    acknowledged: BTreeMap<Vec<u8>, Vec<StreamId>>,
    /// Set if XDEL would leave replicas with another `max-deleted-entry-id` than a trim does.
    kept_ids: Option<KeptIds>,
}

#[derive(Debug)]
struct KeptIds {
    last: StreamId,
    max_deleted: StreamId,
}

// The replies for an entry.
const ABSENT: i64 = -1;
const DELETED: i64 = 1;
const REFERENCED: i64 = 2;

impl Removal {
    /// Trims the stream by up to `most` entries. Entries that must stay do not count as trimmed.
    pub(super) fn trim(stream: &mut Stream, keep: Keep, most: u64, references: References) -> Removal {
        let (from, excess) = match keep {
            Keep::Newest(len) => (StreamId::MAX, stream.len().saturating_sub(len)),
            Keep::From(id) => (id, u64::MAX),
        };
        // All entries after this id are still to be delivered to a group.
        let delivered = match references {
            References::Respect => stream.groups().map(|(_, group)| group.last_id).min(),
            References::Keep | References::Delete => None,
        };
        let ids = stream.range(StreamId::MIN, delivered.unwrap_or(StreamId::MAX)).map(|entry| entry.id);
        let free = |id: &StreamId| references != References::Respect || !is_referenced(stream, *id);
        let doomed = ids.take_while(|id| *id < from).filter(free).take(excess.min(most) as usize);
        let doomed: Vec<StreamId> = doomed.collect();
        let mut removal = Removal::default();
        let max_deleted = stream.max_deleted_id();
        for id in doomed {
            removal.remove(stream, id, references);
        }
        // A trim doesn't count as a deletion, which would make the lag of groups unknown.
        if stream.max_deleted_id() != max_deleted {
            stream.set_max_deleted_id(max_deleted);
            removal.kept_ids = Some(KeptIds { last: stream.last_id, max_deleted });
        }
        removal
    }

    /// The number of deleted entries.
    pub(super) fn len(&self) -> usize {
        self.deleted.len()
    }

    /// Deletes an entry if `references` allows that, and returns the reply for it.
    fn remove(&mut self, stream: &mut Stream, id: StreamId, references: References) -> i64 {
        match references {
            References::Respect if is_referenced(stream, id) => return REFERENCED,
            References::Delete => {
                let groups = stream.groups().filter(|(_, group)| group.pending(id).is_some());
                let names: Vec<Vec<u8>> = groups.map(|(name, _)| name.to_vec()).collect();
                for name in names {
                    self.acknowledge(stream, &name, id);
                }
            }
            References::Keep | References::Respect => {}
        }
        if !delete(stream, id) {
            return ABSENT;
        }
        self.deleted.push(id);
        DELETED
    }

    /// Acknowledges an entry in a group, and returns whether it was pending there.
    fn acknowledge(&mut self, stream: &mut Stream, group: &[u8], id: StreamId) -> bool {
        let was_pending = stream.group_mut(group).is_some_and(|group| group.acknowledge(id));
        if was_pending {
            self.acknowledged.entry(group.to_vec()).or_default().push(id);
        }
        was_pending
    }

    /// Propagates the changes of the stream at `key`.
    pub(super) fn propagate(&self, cx: &mut Exec<'_, '_>, key: &[u8]) {
        for (group, ids) in &self.acknowledged {
            propagate_with(cx, &[b"XACK", key, group], ids);
        }
        if !self.deleted.is_empty() {
            propagate_with(cx, &[b"XDEL", key], &self.deleted);
        }
        if let Some(KeptIds { last, max_deleted }) = &self.kept_ids {
            cx.propagate(&[b"XSETID", key, &last.text(), b"MAXDELETEDID", &max_deleted.text()]);
        }
    }
}

fn propagate_with(cx: &mut Exec<'_, '_>, head: &[&[u8]], ids: &[StreamId]) {
    let ids: Vec<_> = ids.iter().map(|id| id.text()).collect();
    let words: Vec<&[u8]> = head.iter().copied().chain(ids.iter().map(|id| &**id)).collect();
    cx.propagate(&words);
}

fn is_referenced(stream: &Stream, id: StreamId) -> bool {
    stream.groups().any(|(_, group)| group.last_id < id || group.pending(id).is_some())
}

/// Parses the option and the block of ids from `at` on. They may come in any order.
fn options<'a>(args: Args<'a>, mut at: usize) -> Outcome<(References, &'a [&'a [u8]])> {
    const POSITIVE: CommandError = CommandError::text("ERR Number of IDs must be a positive integer");
    const COUNT: CommandError = CommandError::text("ERR The `numids` parameter must match the number of arguments");
    let mut references = None;
    let mut ids = None;
    while at < args.len() {
        if let Some(option) = References::parse(args, at).filter(|_| references.is_none()) {
            references = Some(option);
            at += 1;
        } else if args.is(at, "IDS") && at + 1 < args.len() {
            let found = args.from(at + 2).get(..args.positive(at + 1).ok_or(POSITIVE)?).ok_or(COUNT)?;
            at += 2 + found.len();
            ids = Some(found);
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Ok((references.unwrap_or_default(), ids.ok_or(CommandError::Syntax)?))
}

/// Runs XACKDEL on entries of `group`, or XDELEX without a group.
fn run(cx: &mut Exec<'_, '_>, args: Args<'_>, group: Option<&[u8]>) -> Outcome {
    let key = args.at(1);
    let stream = as_stream(cx.keys.find(cx.db, key))?;
    let is_there = stream.is_some_and(|stream| group.is_none_or(|group| stream.group(group).is_some()));
    let (references, texts) = options(args, if group.is_some() { 3 } else { 2 })?;
    if !is_there {
        cx.reply.array(texts.len());
        for _ in texts {
            cx.reply.int(ABSENT);
        }
        return Ok(());
    }
    let ids = texts.iter().map(|text| ids::strict(text)).collect::<Result<Vec<StreamId>, _>>()?;
    let mut removal = Removal::default();
    let results = with_stream(cx, key, |stream, _| {
        let each = ids.into_iter().map(|id| match group {
            None => removal.remove(stream, id, references),
            Some(group) if !removal.acknowledge(stream, group, id) => ABSENT,
            // An acknowledged entry may have been deleted before.
            Some(_) => removal.remove(stream, id, references).max(DELETED),
        });
        each.collect::<Vec<i64>>()
    })?;
    if removal.len() > 0 {
        cx.announce(key, removal.len(), Class::STREAM, "xdel");
    }
    cx.changed(removal.acknowledged.values().map(Vec::len).sum());
    removal.propagate(cx, key);
    let results = results.unwrap_or_default();
    cx.reply.array(results.len());
    for result in results {
        cx.reply.int(result);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    /// A stream with three entries. All were delivered to group `g`, and the first two to group `h`.
    fn filled() -> Bench {
        let mut bench = Bench::new();
        bench.script(
            "XADD s 1-1 f 1 => 1-1
             XADD s 2-1 f 2 => 2-1
             XADD s 3-1 f 3 => 3-1
             XGROUP CREATE s g 0 => OK
             XGROUP CREATE s h 0 => OK
             XREADGROUP GROUP h c COUNT 2 STREAMS s > => [[s [[1-1 [f 1]] [2-1 [f 2]]]]]
             XREADGROUP GROUP g c STREAMS s > => [[s [[1-1 [f 1]] [2-1 [f 2]] [3-1 [f 3]]]]]",
        );
        bench
    }

    #[test]
    fn entries_are_deleted_with_or_without_their_references() {
        let mut bench = filled();
        bench.check("XDELEX s IDS 2 1-1 9-9", "[1 -1]").propagates("XDEL s 1-1").notifies("xdel s");
        bench.check("XPENDING s h", "[2 1-1 2-1 [[c 2]]]");
        // The entry is gone, but its references are not.
        bench.check("XDELEX s IDS 1 1-1 DELREF", "[-1]").propagates("XACK s g 1-1; XACK s h 1-1").notifies("");
        bench.check("XDELEX s DELREF IDS 1 2-1", "[1]").propagates("XACK s g 2-1; XACK s h 2-1; XDEL s 2-1");
        bench.check("XPENDING s g", "[1 3-1 3-1 [[c 1]]]").check("XPENDING s h", "[0 nil nil nil]");
        bench.check("XACK s g 3-1", "1").check("XDELEX s ACKED IDS 1 3-1", "[2]").propagates("").notifies("");
        bench.check("XGROUP DESTROY s h", "1").check("XDELEX s ACKED IDS 1 3-1", "[1]").check("XLEN s", "0");
    }

    #[test]
    fn entries_are_acknowledged_and_deleted_at_once() {
        let mut bench = filled();
        bench.check("XACKDEL s g IDS 2 1-1 1-1", "[1 -1]").propagates("XACK s g 1-1; XDEL s 1-1").notifies("xdel s");
        bench.check("XACKDEL s h IDS 1 1-1", "[1]").propagates("XACK s h 1-1").notifies("");
        bench.check("XACKDEL s g ACKED IDS 2 2-1 3-1", "[2 2]").propagates("XACK s g 2-1 3-1").notifies("");
        bench.check("XACKDEL s h ACKED IDS 2 2-1 3-1", "[1 -1]").propagates("XACK s h 2-1; XDEL s 2-1");
        bench.check("XRANGE s - +", "[[3-1 [f 3]]]");
    }

    #[test]
    fn wrong_requests_change_nothing() {
        let mut bench = filled();
        bench.script(
            "XDELEX s IDS 0 1-1 => ERR Number of IDs must be a positive integer
             XDELEX s IDS x 1-1 => ERR Number of IDs must be a positive integer
             XDELEX s IDS 2 1-1 => ERR The `numids` parameter must match the number of arguments
             XDELEX s IDS 1 1-1 2-1 => ERR syntax error
             XDELEX s KEEPREF IDS 1 1-1 DELREF => ERR syntax error
             XDELEX s KEEPREF DELREF ACKED 1-1 => ERR syntax error
             XDELEX s IDS 2 1-1 x => ERR Invalid stream ID specified as stream command argument
             XLEN s => 3
             XDELEX none IDS 2 x 1 => [-1 -1]
             XACKDEL s none IDS 1 x => [-1]
             SET str v => OK
             XACKDEL str g IDS 0 x => WRONGTYPE Operation against a key holding the wrong kind of value",
        );
    }
}
