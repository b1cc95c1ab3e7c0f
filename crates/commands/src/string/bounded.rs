//! INCREX: increments a number within bounds, and sets its expiry in the same step. Replicas get the result as a SET.

use quorate_resp::ReplyWriter;
use quorate_stdx::UnixMs;
use quorate_values::{LongDouble, parse_i64};

use super::STRING;
use crate::Arity::AtLeast;
use crate::exec::as_str;
use crate::expiry::{self, Wish};
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// INCREX key [BYFLOAT increment | BYINT increment] [LBOUND bound] [UBOUND bound] [SATURATE]
/// [EX s | PX ms | EXAT s | PXAT ms | PERSIST] [ENX]
pub(crate) static INCREX: Spec = Spec::of(STRING, "increx", AtLeast(2), increx)
    .on_keys(Flags::FAST_GROWING, &[(Keys::At(1), Access::READ_UPDATE)])
    .since("8.8.0")
    .summary("Increments the number at a key within bounds, and sets its expiration time.")
    .arguments(
        "key=key#0 increment?( float=double`BYFLOAT` | integer=integer`BYINT` ) saturate=token`SATURATE`? \
             lowerbound`LBOUND`? upperbound`UBOUND`? expiration?( seconds=integer`EX` | milliseconds=integer`PX` \
             | unix-time-seconds=unix-time`EXAT` | unix-time-milliseconds=unix-time`PXAT` | \
             persist=token`PERSIST` ) enx=token`ENX`?",
    );

/// The two kinds of numbers.
trait Number: Copy + PartialOrd + From<i64> {
    /// The keyspace event of an increment.
    const EVENT: &'static str;
    /// Ends the error about a text that is no such number.
    const INVALID: &'static str;
    const OVERFLOW: CommandError;
    fn parse(text: &[u8]) -> Option<Self>;
    /// The lowest and the highest number.
    fn limits() -> (Self, Self);
    fn plus(self, other: Self) -> Option<Self>;
    fn minus(self, other: Self) -> Option<Self>;
    fn text(self) -> Vec<u8>;
    fn reply(self, reply: &mut ReplyWriter<'_>);
}

impl Number for i64 {
    const EVENT: &'static str = "incrby";
    const INVALID: &'static str = "is not an integer or out of range";
    const OVERFLOW: CommandError = CommandError::text("ERR applied increment would overflow");

    fn parse(text: &[u8]) -> Option<i64> {
        parse_i64(text)
    }

    fn limits() -> (i64, i64) {
        (i64::MIN, i64::MAX)
    }

    fn plus(self, other: i64) -> Option<i64> {
        self.checked_add(other)
    }

    fn minus(self, other: i64) -> Option<i64> {
        self.checked_sub(other)
    }

    fn text(self) -> Vec<u8> {
        self.to_string().into_bytes()
    }

    fn reply(self, reply: &mut ReplyWriter<'_>) {
        reply.int(self);
    }
}

impl Number for LongDouble {
    const EVENT: &'static str = "incrbyfloat";
    const INVALID: &'static str = "is not a valid float";
    const OVERFLOW: CommandError = CommandError::text("ERR applied increment would be Infinity");

    fn parse(text: &[u8]) -> Option<LongDouble> {
        LongDouble::parse(text)
    }

    fn limits() -> (LongDouble, LongDouble) {
        (LongDouble::largest().negated(), LongDouble::largest())
    }

    fn plus(self, other: LongDouble) -> Option<LongDouble> {
        self.checked_add(other)
    }

    fn minus(self, other: LongDouble) -> Option<LongDouble> {
        self.checked_add(other.negated())
    }

    fn text(self) -> Vec<u8> {
        let mut text = Vec::new();
        self.write(&mut text);
        text
    }

    fn reply(self, reply: &mut ReplyWriter<'_>) {
        reply.double_text(&self.text());
    }
}

#[derive(Default)]
struct Options<'a> {
    by_int: Option<&'a [u8]>,
    by_float: Option<&'a [u8]>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturates: bool,
    persists: bool,
    /// An error in the time comes after those in the numbers, as in Redis.
    until: Option<Outcome<UnixMs>>,
    /// Whether an existing expiry stays (ENX).
    keeps_expiry: bool,
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>, now: UnixMs) -> Outcome<Options<'a>> {
        let mut options = Options::default();
        let mut wish = Wish::None;
        let mut at = 2;
        while at < args.len() {
            let has_increment = options.by_int.or(options.by_float).is_some();
            let valued = match () {
                () if args.is(at, "BYINT") && !has_increment => Some(&mut options.by_int),
                () if args.is(at, "BYFLOAT") && !has_increment => Some(&mut options.by_float),
                () if args.is(at, "LBOUND") => Some(&mut options.lower),
                () if args.is(at, "UBOUND") => Some(&mut options.upper),
                () => None,
            };
            at += match valued {
                Some(value @ None) => {
                    let text = args.get(at + 1).ok_or(CommandError::Syntax)?;
                    // Redis reports an invalid increment before it reads the next option.
                    if args.is(at, "BYINT") {
                        number::<i64>(text, "Increment")?;
                    } else if args.is(at, "BYFLOAT") {
                        number::<LongDouble>(text, "Increment")?;
                    }
                    *value = Some(text);
                    2
                }
                None if args.is(at, "SATURATE") && !std::mem::replace(&mut options.saturates, true) => 1,
                None if args.is(at, "ENX") && !std::mem::replace(&mut options.keeps_expiry, true) => 1,
                None if wish == Wish::None => wish.option(args, at, "PERSIST").ok_or(CommandError::Syntax)?,
                Some(Some(_)) | None => return Err(CommandError::Syntax),
            };
        }
        match wish {
            Wish::Word if options.keeps_expiry => return Err(CommandError::Syntax),
            Wish::None if options.keeps_expiry => {
                options.until = Some(Err(CommandError::text("ERR ENX flag requires an expiration")));
            }
            Wish::None => {}
            Wish::Word => options.persists = true,
            Wish::At(unit, text) => options.until = Some(expiry::parse(text, unit, now, "increx")),
        }
        Ok(options)
    }
}

/// Parses a number. Errors call it `name`.
fn number<N: Number>(text: &[u8], name: &str) -> Outcome<N> {
    N::parse(text).ok_or_else(|| CommandError::Text(format!("ERR {name} {}", N::INVALID).into()))
}

fn increx(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let options = Options::parse(args, cx.now)?;
    let Some(by) = options.by_float else {
        let by = options.by_int.map_or(Ok(1), |text| number::<i64>(text, "Increment"))?;
        return increment(cx, args.at(1), by, options);
    };
    match number::<LongDouble>(by, "Increment")? {
        by if by.is_finite() => increment(cx, args.at(1), by, options),
        _ => Err(CommandError::text("ERR BYFLOAT increment cannot be Infinity")),
    }
}

fn increment<N: Number>(cx: &mut Exec<'_, '_>, key: &[u8], by: N, mut options: Options<'_>) -> Outcome {
    let zero = N::from(0);
    let (lowest, highest) = N::limits();
    let lower = options.lower.map_or(Ok(lowest), |text| number(text, "LBOUND"))?;
    let upper = options.upper.map_or(Ok(highest), |text| number(text, "UBOUND"))?;
    if lower > upper {
        return Err(CommandError::text("ERR LBOUND can't be greater than UBOUND"));
    }
    let until = options.until.take().transpose()?;
    let entry = cx.keys.find(cx.db, key);
    let expiry = entry.and_then(|entry| entry.expiry());
    let old = as_str(entry)?.map_or(Ok(zero), |text| number::<N>(text.text(&mut itoa::Buffer::new()), "value"))?;
    if !(lowest..=highest).contains(&old) {
        return Err(CommandError::text("ERR value cannot be Infinity"));
    }
    let new = match old.plus(by) {
        Some(sum) if (lower..=upper).contains(&sum) => Some(sum),
        _ if !options.saturates => None,
        Some(sum) => Some(if sum < lower { lower } else { upper }),
        None => Some(if by < zero { lower } else { upper }),
    };
    let applied = new.map_or(Ok(zero), |new| new.minus(old).ok_or(N::OVERFLOW))?;
    if let Some(new) = new {
        let until = until.filter(|_| !options.keeps_expiry || expiry.is_none());
        store(cx, key, (&new.text(), N::EVENT), (expiry, until), options.persists);
    }
    cx.reply.array(2);
    new.unwrap_or(old).reply(&mut cx.reply);
    applied.reply(&mut cx.reply);
    Ok(())
}

/// Stores the new number. `before` is the key's expiry so far, and `until` its new one.
fn store(
    cx: &mut Exec<'_, '_>,
    key: &[u8],
    (text, event): (&[u8], &'static str),
    (before, until): (Option<UnixMs>, Option<UnixMs>),
    persists: bool,
) {
    if until.is_some_and(|at| cx.expires_at_once(at)) {
        cx.delete_instead(key, cx.keys.scope().lazy.expire);
        return;
    }
    let expiry = until.or(before.filter(|_| !persists));
    cx.keys.set_str(cx.db, key, text, expiry);
    cx.changed(1);
    cx.notify(Class::STRING, event, key);
    match expiry {
        Some(at) => cx.propagate(&[b"SET", key, text, b"PXAT", itoa::Buffer::new().format(at.0).as_bytes()]),
        None => cx.propagate(&[b"SET", key, text]),
    }
    if until.is_some() {
        cx.notify(Class::GENERIC, "expire", key);
    } else if expiry != before {
        cx.notify(Class::GENERIC, "persist", key);
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn a_rate_limit_counts_up_to_its_bound_within_one_window() {
        let mut bench = Bench::new();
        bench.check("INCREX k UBOUND 3 EX 10 ENX", "[1 1]").propagates("SET k 1 PXAT 1010000");
        bench.notifies("incrby k; expire k").now += 1000;
        bench.check("INCREX k UBOUND 3 EX 10 ENX", "[2 1]").propagates("SET k 2 PXAT 1010000");
        bench.check("INCREX k BYINT 5 UBOUND 3 PERSIST", "[2 0]").propagates("");
        bench.check("INCREX k BYINT 5 UBOUND 3 SATURATE PERSIST", "[3 1]").propagates("SET k 3");
        bench.script(
            "INCREX k BYFLOAT -9.5 LBOUND 0.5 SATURATE => [0.5 -2.5]
             INCREX k => ERR value is not an integer or out of range
             INCREX n BYINT 9223372036854775807 => [9223372036854775807 9223372036854775807]
             INCREX n => [9223372036854775807 0]
             INCREX n LBOUND 2 UBOUND 1 => ERR LBOUND can't be greater than UBOUND
             INCREX n ENX => ERR ENX flag requires an expiration",
        );
    }
}
