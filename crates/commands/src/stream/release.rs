//! XNACK: a consumer gives entries back to its group without acknowledging them. They stay pending without a consumer,
//! and can be claimed at once.

use quorate_values::stream::StreamId;

use super::{STREAM, ids, no_group, with_stream};
use crate::Arity::AtLeast;
use crate::exec::as_stream;
use crate::{Access, Args, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// XNACK key group SILENT | FAIL | FATAL IDS numids id [id ...] [RETRYCOUNT count] [FORCE]
pub(crate) static XNACK: Spec = Spec::of(STREAM, "xnack", AtLeast(7), xnack)
    .on_keys(Flags::FAST_WRITE, &[(Keys::At(1), Access::UPDATE)])
    .since("8.8.0")
    .complexity("O(log(N)) for each ID, with N pending entries")
    .also(Flags::ELEMENTWISE)
    .summary("Releases pending entries of a group, so that other consumers can claim them at once.")
    .arguments(
        "key=key#0 group mode( silent=token`SILENT` | fail=token`FAIL` | fatal=token`FATAL` ) ids`IDS`{ \
             numids=integer id* } count=integer`RETRYCOUNT`? force=token`FORCE`?",
    );

struct Request {
    /// Makes the new number of deliveries from the old one.
    count: fn(u64) -> u64,
    ids: Vec<StreamId>,
    /// The new number of deliveries, if it is given.
    deliveries: Option<u64>,
    /// Whether to release also entries that are not pending.
    force: bool,
}

impl Request {
    fn parse(args: Args<'_>) -> Outcome<Request> {
        const POSITIVE: CommandError = CommandError::text("ERR numids must be a positive integer");
        const MISMATCH: CommandError = CommandError::text("ERR number of IDs doesn't match numids");
        const RETRIES: CommandError = CommandError::text("ERR Invalid RETRYCOUNT value, must be >= 0");
        let count: fn(u64) -> u64 = match () {
            () if args.is(3, "SILENT") => |deliveries| deliveries.saturating_sub(1),
            () if args.is(3, "FAIL") => |deliveries| deliveries,
            () if args.is(3, "FATAL") => |_| i64::MAX as u64,
            () => return Err(CommandError::text("ERR mode must be SILENT, FAIL, or FATAL")),
        };
        let mut texts = None;
        let mut deliveries = None;
        let mut force = false;
        let mut at = 4;
        while at < args.len() {
            let has_value = at + 1 < args.len();
            if args.is(at, "IDS") && has_value {
                let number = args.positive(at + 1).ok_or(POSITIVE)?;
                texts = Some(args.from(at + 2).get(..number).ok_or(MISMATCH)?);
                at += 2 + number;
            } else if args.is(at, "RETRYCOUNT") && has_value {
                deliveries = Some(u64::try_from(args.int(at + 1)?).map_err(|_| RETRIES)?);
                at += 2;
            } else if args.is(at, "FORCE") {
                force = true;
                at += 1;
            } else {
                return Err(CommandError::Bytes([b"ERR Unrecognized XNACK option '", args.at(at), b"'"].concat()));
            }
        }
        let texts = texts.ok_or(CommandError::text("ERR syntax error, expected IDS keyword"))?;
        let ids = texts.iter().map(|text| ids::strict(text)).collect::<Result<_, _>>()?;
        Ok(Request { count, ids, deliveries, force })
    }
}

fn xnack(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let name = args.at(2);
    let stream = as_stream(cx.keys.find(cx.db, key))?;
    stream.and_then(|stream| stream.group(name)).ok_or_else(|| no_group(key, name, b""))?;
    let request = Request::parse(args)?;
    let released = with_stream(cx, key, |stream, _| {
        let release = |id: &&StreamId| {
            let is_forced = request.force && stream.get(**id).is_some();
            let Some(group) = stream.group_mut(name) else { return false };
            let before = group.pending(**id).map(|pending| pending.deliveries).or(is_forced.then_some(0));
            let deliveries = before.map(|before| request.deliveries.unwrap_or((request.count)(before)));
            deliveries.inspect(|deliveries| group.release(**id, *deliveries)).is_some()
        };
        request.ids.iter().filter(release).count()
    })?;
    let released = released.unwrap_or(0);
    if released > 0 {
        // Wakes the consumers that wait with CLAIM.
        cx.keys.signal(cx.db, key);
        cx.changed(released);
    }
    cx.reply.count(released);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn released_entries_have_no_consumer_and_are_claimed_first_in_the_order_of_their_release() {
        let mut bench = Bench::new();
        for ms in 1..=4 {
            drop(bench.run(&format!("XADD s {ms}-0 f v")));
        }
        bench.run("XGROUP CREATE s g 0");
        bench.run("XREADGROUP GROUP g alice COUNT 3 STREAMS s >");
        bench.now += 50;
        bench.script(
            "XNACK s g FATAL IDS 2 3-0 4-0 => 1
             XNACK s g SILENT IDS 1 2-0 => 1
             XPENDING s g => [3 1-0 3-0 [[alice 1]]]
             XPENDING s g IDLE 100 - + 9 => [[2-0  -1 0] [3-0  -1 9223372036854775807]]
             XREADGROUP GROUP g bob CLAIM 100 STREAMS s > => \
                [[s [[3-0 [f v] 1000050 9223372036854775807] [2-0 [f v] 1000050 0] [4-0 [f v] 0 0]]]]
             XREADGROUP GROUP g bob CLAIM 50 STREAMS s > => [[s [[1-0 [f v] 50 1]]]]
             XPENDING s g - + 9 => [[1-0 bob 0 2] [2-0 bob 0 1] [3-0 bob 0 9223372036854775807] [4-0 bob 0 1]]",
        );
    }
}
