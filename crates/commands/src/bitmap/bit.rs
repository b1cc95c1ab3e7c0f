//! SETBIT and GETBIT: single bits of strings. Bit 0 is the highest bit of the first byte.

use quorate_values::{StrRef, parse_i64};

use super::BITMAP;
use crate::Arity::Exactly;
use crate::exec::as_str;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// GETBIT key offset
pub(crate) static GETBIT: Spec = Spec::of(BITMAP, "getbit", Exactly(3), getbit)
    .on_keys(Flags::FAST_READ, &[(Keys::At(1), Access::READ)])
    .since("2.2.0")
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns the bit at an offset in a string.")
    .arguments("key=key#0 offset=integer");

/// SETBIT key offset bit
pub(crate) static SETBIT: Spec = Spec::of(BITMAP, "setbit", Exactly(4), setbit)
    .on_keys(Flags::GROWING, &[(Keys::At(1), Access::READ_UPDATE)])
    .since("2.2.0")
    .also(Flags::ELEMENTWISE)
    .summary("Sets or clears the bit at an offset in a string, and returns its old value.")
    .arguments("key=key#0 offset=integer value=integer");

/// Parses the bit offset at index 2. Returns the index of its byte, and the mask of the bit in that byte.
fn place(cx: &Exec<'_, '_>, args: Args<'_>) -> Outcome<(usize, u8)> {
    let offset = parse_i64(args.at(2)).and_then(|offset| u64::try_from(offset).ok());
    let offset = offset.filter(|offset| offset >> 3 < cx.max_string() as u64);
    let offset = offset.ok_or(CommandError::text("ERR bit offset is not an integer or out of range"))?;
    Ok(((offset >> 3) as usize, 0x80 >> (offset & 7)))
}

/// Whether the bit is set. Bits after the end of the string are 0.
fn bit(text: Option<StrRef<'_>>, byte: usize, mask: u8) -> bool {
    text.is_some_and(|text| {
        let mut buffer = itoa::Buffer::new();
        text.text(&mut buffer).get(byte).is_some_and(|byte| byte & mask != 0)
    })
}

fn getbit(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let (byte, mask) = place(cx, args)?;
    let is_set = bit(cx.string(args.at(1))?, byte, mask);
    cx.reply.int(i64::from(is_set));
    Ok(())
}

fn setbit(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let (byte, mask) = place(cx, args)?;
    let on = match parse_i64(args.at(3)) {
        Some(0) => false,
        Some(1) => true,
        _ => return Err(CommandError::text("ERR bit is not an integer or out of range")),
    };
    let text = as_str(cx.keys.find(cx.db, key))?;
    let was = bit(text, byte, mask);
    let len = text.map(StrRef::text_len);
    if was != on || len.is_none_or(|len| len <= byte) {
        cx.with_bytes(key, len.is_none(), byte + 1, |bytes| {
            bytes[byte] = if on { bytes[byte] | mask } else { bytes[byte] & !mask };
        });
        cx.announce(key, 1, Class::STRING, "setbit");
    }
    cx.reply.int(i64::from(was));
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn bits_are_set_and_read_wherever_they_lie() {
        let mut bench = Bench::new();
        bench.check("SETBIT k 1 1", "0").propagates("SETBIT k 1 1").notifies("setbit k").check("GET k", "@");
        bench.check("SETBIT k 1 1", "1").propagates("").notifies("");
        bench.script(
            "SETBIT k 7 1 => 0
             GET k => A
             SETBIT k 1 0 => 1
             SETBIT k 23 0 => 0
             STRLEN k => 3
             GETBIT k 7 => 1
             GETBIT k 6 => 0
             GETBIT k 4294967295 => 0
             GETBIT none 0 => 0
             SET n 1 => OK
             GETBIT n 3 => 1
             SETBIT n 6 1 => 0
             GET n => 3
             SETBIT n 0 2 => ERR bit is not an integer or out of range
             SETBIT n 0 x => ERR bit is not an integer or out of range
             SETBIT n -1 1 => ERR bit offset is not an integer or out of range
             GETBIT n x => ERR bit offset is not an integer or out of range
             GETBIT n 4294967296 => ERR bit offset is not an integer or out of range
             HSET h f v => 1
             SETBIT h 0 1 => WRONGTYPE Operation against a key holding the wrong kind of value
             GETBIT h 0 => WRONGTYPE Operation against a key holding the wrong kind of value",
        );
    }
}
