//! BITOP: combines strings with a bitwise operation.

use std::borrow::Cow;

use quorate_values::ValueRef;
use quorate_values::vector::{self, Bitwise};

use super::BITMAP;
use crate::Arity::AtLeast;
use crate::exec::as_str;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// BITOP AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE destination key [key ...]
pub(crate) static BITOP: Spec = Spec::of(BITMAP, "bitop", AtLeast(4), bitop)
    .on_keys(Flags::GROWING, &[(Keys::At(2), Access::OVERWRITE), (Keys::all_from(3), Access::READ)])
    .since("2.6.0")
    .complexity("O(N) for N bytes in all strings")
    .summary("Combines strings with a bitwise operation and stores the result.")
    .arguments(
        "operation( and=token`AND` | or=token`OR` | xor=token`XOR` | not=token`NOT` | diff=token`DIFF` | \
             diff1=token`DIFF1` | andor=token`ANDOR` | one=token`ONE` ) destkey=key#0 key=key#1*",
    );

/// The operations; `X` is the first string.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
    /// The bits of `X` that no other string has.
    Diff,
    /// The bits that `X` lacks and another string has.
    Diff1,
    /// The bits of `X` that another string has too.
    AndOr,
    /// The bits that exactly one string has.
    One,
}

impl Operation {
    fn of(args: Args<'_>) -> Outcome<Operation> {
        const ALL: [(&str, Operation); 8] = [
            ("AND", Operation::And),
            ("OR", Operation::Or),
            ("XOR", Operation::Xor),
            ("NOT", Operation::Not),
            ("DIFF", Operation::Diff),
            ("DIFF1", Operation::Diff1),
            ("ANDOR", Operation::AndOr),
            ("ONE", Operation::One),
        ];
        let (name, operation) = ALL.into_iter().find(|(name, _)| args.is(1, name)).ok_or(CommandError::Syntax)?;
        match operation {
            Operation::Not if args.len() != 4 => {
                Err(CommandError::text("ERR BITOP NOT must be called with a single source key."))
            }
            Operation::Diff | Operation::Diff1 | Operation::AndOr if args.len() < 5 => {
                let text = format!("ERR BITOP {name} must be called with at least two source keys.");
                Err(CommandError::Text(text.into()))
            }
            operation => Ok(operation),
        }
    }

    /// Combines strings of at most `len` bytes. Missing bytes count as 0.
    fn apply(self, sources: &[Cow<'_, [u8]>], len: usize) -> Vec<u8> {
        let with_first = |operation| {
            let mut result = combine(&sources[1..], len, Bitwise::Or);
            fold(&mut result, &sources[0], operation);
            result
        };
        match self {
            Operation::And => combine(sources, len, Bitwise::And),
            Operation::Or => combine(sources, len, Bitwise::Or),
            Operation::Xor => combine(sources, len, Bitwise::Xor),
            Operation::Not => {
                let mut result = vec![0xff; len];
                fold(&mut result, &sources[0], Bitwise::Xor);
                result
            }
            Operation::Diff => combine(sources, len, Bitwise::AndNot),
            Operation::Diff1 => with_first(Bitwise::AndNot),
            Operation::AndOr => with_first(Bitwise::And),
            Operation::One => {
                let mut any = vec![0_u8; len];
                let mut several = vec![0_u8; len];
                for source in sources {
                    let mut again = source.to_vec();
                    vector::combine(&mut again, &any, Bitwise::And);
                    vector::combine(&mut several, &again, Bitwise::Or);
                    vector::combine(&mut any, source, Bitwise::Or);
                }
                fold(&mut any, &several, Bitwise::AndNot);
                any
            }
        }
    }
}

/// Combines all strings in order.
fn combine(sources: &[Cow<'_, [u8]>], len: usize, operation: Bitwise) -> Vec<u8> {
    let mut result = Vec::with_capacity(len);
    if let [first, second, ..] = sources {
        vector::append_combined(&mut result, first, second, operation);
    }
    let done = result.len();
    result.extend_from_slice(&sources[0][done..]);
    result.resize(len, 0);
    if let [_, second, others @ ..] = sources {
        fold(&mut result[done..], &second[done..], operation);
        for source in others {
            fold(&mut result, source, operation);
        }
    }
    result
}

/// Combines `more` into `result`, which must be at least as long.
fn fold(result: &mut [u8], more: &[u8], operation: Bitwise) {
    vector::combine(result, more, operation);
    if operation == Bitwise::And {
        result[more.len()..].fill(0);
    }
}

fn bitop(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let operation = Operation::of(args)?;
    let key = args.at(2);
    let sources = args.from(3);
    let mut len = 0;
    for source in sources {
        len = len.max(as_str(cx.keys.read(cx.db, source))?.map_or(0, |text| text.text_len()));
    }
    let text = |source: &&[u8]| match cx.keys.peek(cx.db, source).map(|entry| entry.value()) {
        Some(ValueRef::Str(text)) => text.to_cow(),
        _ => Cow::Borrowed(&b""[..]),
    };
    let result = operation.apply(&sources.iter().map(text).collect::<Vec<_>>(), len);
    if len > 0 {
        // Replicas of version 8.0 or older don't know these operations.
        if matches!(operation, Operation::Diff | Operation::Diff1 | Operation::AndOr | Operation::One) {
            cx.propagate(&[b"SET", key, &result]);
        }
        cx.with_bytes(key, true, 0, |bytes| *bytes = result);
        cx.changed(1);
        cx.notify(Class::STRING, "set", key);
    } else {
        cx.delete(key, cx.keys.scope().lazy.server_del);
    }
    cx.reply.count(len);
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_resp::Reply;

    use crate::testing::Bench;

    #[test]
    fn strings_are_combined_and_the_shorter_ones_padded() {
        let mut bench = Bench::new();
        bench.script(
            r#"SET {t}a "abc" => OK
             SET {t}b "aB" => OK
             BITOP AND {t}d {t}a {t}b => 3
             BITCOUNT {t}d 2 2 => 0
             GETRANGE {t}d 0 1 => aB
             BITOP or {t}d {t}a {t}b => 3
             GET {t}d => abc
             BITOP XOR {t}d {t}a {t}a {t}b => 3
             GETRANGE {t}d 0 1 => aB
             BITOP AND {t}d {t}a {t}none => 3
             BITCOUNT {t}d => 0
             BITOP NOT {t}d {t}a => 3
             BITOP NOT {t}d {t}d => 3
             GET {t}d => abc
             BITOP NOT {t}d {t}a {t}b => ERR BITOP NOT must be called with a single source key.
             BITOP NAND {t}d {t}a {t}b => ERR syntax error
             HSET {t}h f v => 1
             BITOP OR {t}d {t}a {t}h => WRONGTYPE Operation against a key holding the wrong kind of value"#,
        );
        bench.check("BITOP OR {t}h {t}a", "3").check("OBJECT ENCODING {t}h", "raw").check("SET {t}h v", "OK");
        bench.check("BITOP OR {t}h {t}a", "3").propagates("BITOP OR {t}h {t}a").notifies("set {t}h");
        bench.check("BITOP OR {t}h {t}none", "0").propagates("BITOP OR {t}h {t}none").notifies("del {t}h");
        bench.check("BITOP OR {t}h {t}none", "0").propagates("").notifies("");
    }

    #[test]
    fn the_first_string_is_compared_with_all_others() {
        let mut bench = Bench::new();
        for (key, text) in [("{t}x", "\\x0f\\xff"), ("{t}y", "\\x03"), ("{t}z", "\\x11\\x01\\x80")] {
            bench.check(&format!("SET {key} \"{text}\""), "OK");
        }
        for (operation, result) in [
            ("DIFF", [0x0c, 0xfe, 0]),
            ("DIFF1", [0x10, 0, 0x80]),
            ("ANDOR", [0x03, 0x01, 0]),
            ("ONE", [0x1c, 0xfe, 0x80]),
        ] {
            bench.check(&format!("BITOP {operation} {{t}}d {{t}}x {{t}}y {{t}}z"), "3");
            assert_eq!(bench.reply(&[b"GET", b"{t}d"]), Reply::Bulk(result.to_vec()), "{operation}");
        }
        bench.script(
            "BITOP ONE {t}d {t}y => 1
             BITOP DIFF {t}d {t}x => ERR BITOP DIFF must be called with at least two source keys.
             BITOP andor {t}d {t}x => ERR BITOP ANDOR must be called with at least two source keys.
             BITOP DIFF {t}d {t}none {t}none => 0",
        );
    }
}
