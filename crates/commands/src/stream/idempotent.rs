//! XCFGSET, XIDMPRECORD and the options IDMP and IDMPAUTO of XADD: a producer that sends an entry again, for example
//! after a lost reply, gets the id of the first one.

use std::borrow::Cow;

use quorate_values::stream::{Stream, StreamId, Window};
use xxhash_rust::xxh3::Xxh3;

use super::{STREAM, ids, with_stream};
use crate::Arity::{AtLeast, Exactly};
use crate::exec::as_stream;
use crate::{Access, Args, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE ids]
pub(crate) static XCFGSET: Spec = Spec::of(STREAM, "xcfgset", AtLeast(2), xcfgset)
    .on_keys(Flags::FAST_WRITE, &[(Keys::At(1), Access::UPDATE)])
    .since("8.6.0")
    .summary("Sets how long, and how many, idempotent IDs a stream keeps for each producer.")
    .arguments("key=key#0 duration=integer`IDMP-DURATION`? maxsize=integer`IDMP-MAXSIZE`?");

/// XIDMPRECORD key producer idempotent-id id
pub(crate) static XIDMPRECORD: Spec = Spec::of(STREAM, "xidmprecord", Exactly(5), xidmprecord)
    .on_keys(Flags::FAST_GROWING, &[(Keys::At(1), Access::UPDATE)])
    .since("8.6.2")
    .also(Flags::ELEMENTWISE)
    .summary("Records the idempotent ID of an entry. AOF rewrites of Redis use it.")
    .arguments("key=key#0 producer idempotent-id id");

/// The producer of a new entry, and the idempotent id that it has given; `None` for one made from the content.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mark<'a> {
    producer: &'a [u8],
    id: Option<&'a [u8]>,
}

impl<'a> Mark<'a> {
    /// The option at `at` with its number of arguments, if there is one.
    pub(super) fn parse(args: Args<'a>, at: usize) -> Option<(Mark<'a>, usize)> {
        let producer = args.get(at + 1)?;
        match args.get(at + 2) {
            _ if args.is(at, "IDMPAUTO") => Some((Mark { producer, id: None }, 2)),
            Some(id) if args.is(at, "IDMP") => Some((Mark { producer, id: Some(id) }, 3)),
            _ => None,
        }
    }

    pub(super) fn check(self) -> Outcome {
        Err(CommandError::text(match (self.producer, self.id) {
            ([], None) => "ERR syntax error, IDMPAUTO requires a non-empty producer ID",
            ([], Some(_)) => "ERR syntax error, IDMP requires a non-empty producer ID",
            (_, Some([])) => "ERR syntax error, IDMP requires a non-empty idempotent ID",
            _ => return Ok(()),
        }))
    }

    /// The producer and the idempotent id of an entry with these fields and values.
    pub(super) fn resolve(self, pairs: &[&[u8]]) -> Marked<'a> {
        Marked { producer: self.producer, id: self.id.map_or_else(|| content_id(pairs).to_vec().into(), Cow::from) }
    }
}

/// The idempotent id of IDMPAUTO. It is that of Redis, so that an entry is also recognised after a migration.
fn content_id(pairs: &[&[u8]]) -> [u8; 16] {
    // For the low and the high half of the pairs' hashes: their sum, and their XOR.
    let mut sums = [0u64; 2];
    let mut xors = [0u64; 2];
    for pair in pairs.as_chunks::<2>().0 {
        let mut hasher = Xxh3::new();
        for part in [pair[0], &(pair[0].len() as u64).to_le_bytes(), pair[1]] {
            hasher.update(part);
        }
        let hash = hasher.digest128();
        for (index, half) in [hash as u64, (hash >> 64) as u64].into_iter().enumerate() {
            sums[index] = sums[index].wrapping_add(half);
            xors[index] ^= half;
        }
    }
    let low = sums[0] ^ xors[1].rotate_left(1);
    let high = sums[1] ^ xors[0].rotate_left(1);
    (u128::from(high) << 64 | u128::from(low)).to_le_bytes()
}

pub(super) struct Marked<'a> {
    producer: &'a [u8],
    id: Cow<'a, [u8]>,
}

impl Marked<'_> {
    /// The entry that was added with the same idempotent id before. It counts as a duplicate.
    pub(super) fn find_duplicate(&self, stream: &mut Stream, now: i64) -> Option<StreamId> {
        let entry = stream.producers()?.find(self.producer, &self.id, now as u64)?;
        let producers = stream.producers_mut(Window::default());
        producers.duplicates = producers.duplicates.wrapping_add(1);
        Some(entry)
    }

    /// Records the entry. A stream without a window of its own gets `usual`.
    pub(super) fn record(&self, stream: &mut Stream, entry: StreamId, usual: Window, now: i64) {
        let producers = stream.producers_mut(usual);
        producers.sweep(now as u64);
        producers.record(self.producer, &self.id, entry);
    }
}

fn xcfgset(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let stream = as_stream(cx.keys.find(cx.db, key))?.ok_or(CommandError::NoSuchKey)?;
    let before = stream.producers().map_or(cx.settings.limits.stream_idmp, |producers| producers.window());
    let mut seconds = None;
    let mut most = None;
    for at in (2..args.len()).step_by(2) {
        let (value, name, range, unit) = match () {
            () if at + 1 == args.len() => return Err(CommandError::Syntax),
            () if args.is(at, "IDMP-DURATION") => (&mut seconds, "IDMP-DURATION", Window::SECONDS, "seconds"),
            () if args.is(at, "IDMP-MAXSIZE") => (&mut most, "IDMP-MAXSIZE", Window::IDS, "entries"),
            () => return Err(CommandError::Syntax),
        };
        if value.is_some() {
            return Err(CommandError::Text(format!("ERR {name} specified multiple times").into()));
        }
        *value = u32::try_from(args.int(at + 1)?).ok().filter(|number| range.contains(number));
        if value.is_none() {
            let text = format!("ERR {name} must be between {} and {} {unit}", range.start(), range.end());
            return Err(CommandError::Text(text.into()));
        }
    }
    if seconds.or(most).is_none() {
        return Err(CommandError::text("ERR At least one parameter must be specified"));
    }
    let window = Window { seconds: seconds.unwrap_or(before.seconds), ids: most.unwrap_or(before.ids) };
    if window != before {
        with_stream(cx, key, |stream, _| stream.producers_mut(before).set_window(window))?;
        cx.changed(1);
    }
    cx.reply.ok();
    Ok(())
}

fn xidmprecord(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let marked = Marked { producer: args.at(2), id: args.at(3).into() };
    let now = cx.now.0;
    let entry = ids::strict(args.at(4))?;
    if marked.producer.is_empty() {
        return Err(CommandError::text("ERR producer ID must be non-empty"));
    }
    if marked.id.is_empty() {
        return Err(CommandError::text("ERR idempotent ID must be non-empty"));
    }
    let stream = as_stream(cx.keys.find(cx.db, key))?.ok_or(CommandError::NoSuchKey)?;
    if stream.get(entry).is_none() {
        return Err(CommandError::text("ERR No such message in stream"));
    }
    // A primary has checked this with its own clock.
    let known = stream.producers().and_then(|producers| producers.find(marked.producer, &marked.id, now as u64));
    match known {
        Some(known) if known == entry => {}
        Some(_) if cx.origin != crate::Origin::Replication => {
            return Err(CommandError::text("ERR IID already exists for this producer with a different stream ID"));
        }
        Some(_) | None => {
            with_stream(cx, key, |stream, limits| marked.record(stream, entry, limits.stream_idmp, now))?;
            cx.changed(1);
        }
    }
    cx.reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn a_repeated_entry_gets_the_id_of_the_first_until_its_window_has_passed() {
        let mut bench = Bench::new();
        bench.check("XADD s IDMP p 1 * f v", "1000000-0").propagates("XADD s IDMP p 1 1000000-0 f v");
        bench.check("XADD s IDMP p 1 * f other", "1000000-0").propagates("").notifies("");
        bench.script(
            "XADD s IDMP q 1 * f v => 1000000-1
             XADD s IDMPAUTO p * a 1 b 2 => 1000000-2
             XADD s IDMPAUTO p * b 2 a 1 => 1000000-2
             XADD s IDMP p 2 5-5 f v => ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs
             XIDMPRECORD s p 1 1000000-1 => ERR IID already exists for this producer with a different stream ID
             XCFGSET s IDMP-DURATION 1 => OK
             XADD s IDMP p 1 * f v => 1000000-3",
        );
        bench.now += 999;
        bench.check("XADD s IDMP p 1 * f v", "1000000-3").now += 1;
        bench.check("XADD s IDMP p 1 * f v", "1001000-0");
    }

    #[test]
    fn a_duplicate_that_redis_replicates_adds_nothing_however_late_it_is_replayed() {
        let mut bench = Bench::new();
        bench.origin = crate::Origin::Replication;
        bench.script(
            "XADD s IDMP p 1 5-0 f v => 5-0
             XADD s IDMPAUTO p 6-0 f v => 6-0
             XADD s IDMP p 1 * f v => nil
             XADD s IDMPAUTO p * f v => nil
             XLEN s => 2",
        );
    }
}
