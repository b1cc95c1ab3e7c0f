//! APPEND, STRLEN, SETRANGE and GETRANGE: parts of strings.

use super::STRING;
use crate::Arity::Exactly;
use crate::exec::as_str;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// APPEND key value
pub(crate) static APPEND: Spec = Spec::of(STRING, "append", Exactly(3), append)
    .on_keys(Flags::FAST_GROWING, &[(Keys::At(1), Access::INSERT)])
    .since("2.0.0")
    .summary("Appends to the string at a key. Creates the key if it does not exist.")
    .arguments("key=key#0 value");

/// GETRANGE key start end
pub(crate) static GETRANGE: Spec = Spec::of(STRING, "getrange", Exactly(4), getrange)
    .on_keys(Flags::READONLY, &[(Keys::At(1), Access::READ)])
    .since("2.4.0")
    .complexity("O(N) for N bytes returned")
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns a part of the string at a key.")
    .arguments("key=key#0 start=integer end=integer");

/// SETRANGE key offset value
pub(crate) static SETRANGE: Spec = Spec::of(STRING, "setrange", Exactly(4), setrange)
    .on_keys(Flags::GROWING, &[(Keys::At(1), Access::UPDATE)])
    .since("2.2.0")
    .complexity("O(N) for N bytes written")
    .also(Flags::ELEMENTWISE)
    .summary("Overwrites a part of the string at a key. Fills a gap with zero bytes.")
    .arguments("key=key#0 offset=integer value");

/// STRLEN key
pub(crate) static STRLEN: Spec = Spec::of(STRING, "strlen", Exactly(2), strlen)
    .on_keys(Flags::FAST_READ, &[(Keys::At(1), Access::LOOK)])
    .since("2.2.0")
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns the length in bytes of the string at a key.")
    .arguments("key=key#0");

/// SUBSTR key start end
pub(crate) static SUBSTR: Spec = Spec::of(STRING, "substr", Exactly(4), getrange)
    .on_keys(Flags::READONLY, &[(Keys::At(1), Access::READ)])
    .replaced_by("2.0.0", "GETRANGE")
    .complexity("O(N) for N bytes returned")
    .summary("Returns a part of the string at a key. It is the old name of GETRANGE.")
    .arguments("key=key#0 start=integer end=integer");

fn append(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let more = args.at(2);
    let max = cx.max_string();
    let len = if let Some(mut entry) = cx.keys.modify(cx.db, key) {
        let len = as_str(Some(&entry))?.expect("there is an entry").text_len() + more.len();
        if len > max {
            return Err(CommandError::TooLong);
        }
        entry.bytes_mut(|bytes| bytes.extend_from_slice(more));
        len
    } else {
        cx.keys.set_str(cx.db, key, more, None);
        more.len()
    };
    cx.announce(key, 1, Class::STRING, "append");
    cx.reply.count(len);
    Ok(())
}

fn strlen(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let len = cx.string(args.at(1))?.map_or(0, |text| text.text_len());
    cx.reply.count(len);
    Ok(())
}

fn getrange(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let start = args.int(2)?;
    let end = args.int(3)?;
    match as_str(cx.keys.read(cx.db, args.at(1)))? {
        None => cx.reply.bulk(b""),
        Some(text) => cx.reply.bulk(part(text.text(&mut itoa::Buffer::new()), start, end)),
    }
    Ok(())
}

/// The bytes from `start` to `end`, both included; negative indices count from the end.
fn part(text: &[u8], start: i64, end: i64) -> &[u8] {
    &text[crate::span::of_string(start, end, text.len())]
}

fn setrange(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let value = args.at(3);
    let offset = usize::try_from(args.int(2)?).map_err(|_| CommandError::text("ERR offset is out of range"))?;
    let old = as_str(cx.keys.find(cx.db, key))?.map(|text| text.text_len());
    if value.is_empty() {
        cx.reply.count(old.unwrap_or(0));
        return Ok(());
    }
    let end = offset.checked_add(value.len()).filter(|&end| end <= cx.max_string());
    let end = end.ok_or(CommandError::TooLong)?;
    cx.with_bytes(key, old.is_none(), end, |bytes| bytes[offset..end].copy_from_slice(value));
    cx.announce(key, 1, Class::STRING, "setrange");
    cx.reply.count(end.max(old.unwrap_or(0)));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::part;
    use crate::testing::Bench;

    #[test]
    fn a_part_is_what_its_bounds_say() {
        let text = b"Hello World";
        for (start, end, expected) in [
            (0, 4, "Hello"),
            (-5, -1, "World"),
            (0, -1, "Hello World"),
            (6, 100, "World"),
            (5, 4, ""),
            (-1, -5, ""),
            (-100, 0, "H"),
            (11, 20, ""),
            (i64::MIN, i64::MAX, "Hello World"),
            (0, i64::MIN, "H"),
        ] {
            assert_eq!(part(text, start, end), expected.as_bytes(), "{start} {end}");
        }
        assert_eq!(part(b"", 0, -1), b"");
    }

    #[test]
    fn strings_grow_at_their_end_and_in_their_middle() {
        let mut bench = Bench::new();
        bench.script(
            "APPEND k abc => 3
             APPEND k def => 6
             SETRANGE k 1 XY => 6
             GET k => aXYdef
             SETRANGE k 0 \"\" => 6
             SETRANGE none 3 \"\" => 0
             EXISTS none => 0
             SETRANGE k -1 x => ERR offset is out of range
             SETRANGE k 536870912 x => ERR string exceeds maximum allowed size (proto-max-bulk-len)
             SETRANGE k 9223372036854775807 x => ERR string exceeds maximum allowed size (proto-max-bulk-len)
             SET n 12345 => OK
             STRLEN n => 5
             STRLEN none => 0
             GETRANGE n 1 2 => 23
             SUBSTR n 0 -2 => 1234
             SETRANGE n 1 9 => 5
             GET n => 19345
             SETRANGE new 2 x => 3
             STRLEN new => 3",
        );
        bench.check("APPEND k !", "7").propagates("APPEND k !").notifies("append k");
        assert_eq!(bench.run("GET new"), "\0\0x");
    }
}
