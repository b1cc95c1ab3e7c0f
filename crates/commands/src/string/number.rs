//! INCR, DECR and related commands: change strings that are numbers.

use quorate_values::LongDouble;

use super::STRING;
use crate::Arity::Exactly;
use crate::exec::as_str;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec};

const COUNTER: Spec = STRING.on_keys(Flags::FAST_GROWING, &[(Keys::At(1), Access::READ_UPDATE)]);

/// DECR key
pub(crate) static DECR: Spec = Spec::of(COUNTER, "decr", Exactly(2), |cx, args| count(cx, args.at(1), -1))
    .summary("Decrements the integer at a key by one. A missing key counts as 0.")
    .arguments("key=key#0");

/// DECRBY key decrement
pub(crate) static DECRBY: Spec = Spec::of(COUNTER, "decrby", Exactly(3), decrby)
    .summary("Decrements the integer at a key by a number. A missing key counts as 0.")
    .arguments("key=key#0 decrement=integer");

/// INCR key
pub(crate) static INCR: Spec = Spec::of(COUNTER, "incr", Exactly(2), |cx, args| count(cx, args.at(1), 1))
    .summary("Increments the integer at a key by one. A missing key counts as 0.")
    .arguments("key=key#0");

/// INCRBY key increment
pub(crate) static INCRBY: Spec =
    Spec::of(COUNTER, "incrby", Exactly(3), |cx, args| count(cx, args.at(1), args.int(2)?))
        .summary("Increments the integer at a key by a number. A missing key counts as 0.")
        .arguments("key=key#0 increment=integer");

/// INCRBYFLOAT key increment
pub(crate) static INCRBYFLOAT: Spec = Spec::of(COUNTER, "incrbyfloat", Exactly(3), incrbyfloat)
    .since("2.6.0")
    .summary("Increments the floating-point number at a key. A missing key counts as 0.")
    .arguments("key=key#0 increment=double");

fn decrby(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let by = args.int(2)?.checked_neg().ok_or(CommandError::text("ERR decrement would overflow"))?;
    count(cx, args.at(1), by)
}

#[inline]
fn count(cx: &mut Exec<'_, '_>, key: &[u8], by: i64) -> Outcome {
    let sum = if let Some(mut entry) = cx.keys.modify(cx.db, key) {
        let text = as_str(Some(&entry))?.expect("there is an entry");
        let number = text.as_int().ok_or(CommandError::NotInteger)?;
        let sum = number.checked_add(by).ok_or(CommandError::Overflow)?;
        entry.set_int(sum);
        sum
    } else {
        cx.keys.set_str(cx.db, key, itoa::Buffer::new().format(by).as_bytes(), None);
        by
    };
    cx.announce(key, 1, Class::STRING, "incrby");
    cx.reply.int(sum);
    Ok(())
}

fn incrbyfloat(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let (number, expiry) = match cx.keys.find(cx.db, key) {
        None => (LongDouble::parse(b"0"), None),
        Some(entry) => {
            let text = as_str(Some(entry))?.expect("there is an entry");
            (LongDouble::parse(text.text(&mut itoa::Buffer::new())), entry.expiry())
        }
    };
    let number = number.ok_or(CommandError::NotFloat)?;
    let by = LongDouble::parse(args.at(2)).ok_or(CommandError::NotFloat)?;
    let sum = number.checked_add(by).ok_or(CommandError::text("ERR increment would produce NaN or Infinity"))?;
    let mut text = Vec::new();
    sum.write(&mut text);
    cx.keys.set_str(cx.db, key, &text, expiry);
    cx.changed(1);
    cx.notify(Class::STRING, "incrbyfloat", key);
    // Floating-point sums may differ between machines, so replicas get the result.
    cx.propagate(&[b"SET", key, &text, b"KEEPTTL"]);
    cx.reply.bulk(&text);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn integers_are_counted_up_and_down() {
        let mut bench = Bench::new();
        bench.script(
            "INCR n => 1
             INCRBY n 41 => 42
             DECR n => 41
             DECRBY n 50 => -9
             GET n => -9
             SET text abc => OK
             INCR text => ERR value is not an integer or out of range
             INCRBY n x => ERR value is not an integer or out of range
             DECRBY n -9223372036854775808 => ERR decrement would overflow
             SET big 9223372036854775807 EX 100 => OK
             INCR big => ERR increment or decrement would overflow
             DECR big => 9223372036854775806
             TTL big => 100
             HSET h f v => 1
             INCR h => WRONGTYPE Operation against a key holding the wrong kind of value
             APPEND joined 12 => 2
             APPEND joined 3 => 3
             INCR joined => 124
             OBJECT ENCODING joined => int",
        );
        bench.check("INCR n", "-8").propagates("INCR n").notifies("incrby n");
    }

    #[test]
    fn sums_of_floats_are_passed_on_as_values() {
        let mut bench = Bench::new();
        bench.check("SET f 10.50 EX 100", "OK").check("INCRBYFLOAT f 0.1", "10.6").propagates("SET f 10.6 KEEPTTL");
        bench.check("TTL f", "100").check("INCRBYFLOAT none 3.0e3", "3000");
        bench.check("INCRBYFLOAT f x", "ERR value is not a valid float");
        bench.check("INCRBYFLOAT f inf", "ERR increment would produce NaN or Infinity").propagates("");
    }
}
