//! DELEX, DELIFEQ and DIGEST, and the comparisons that they share with SET: act on a key only if it holds a certain
//! string. Replicas get the result, because older servers know none of these.

use quorate_values::StrRef;

use super::STRING;
use crate::Arity::{AtLeast, Exactly};
use crate::exec::as_str;
use crate::{Access, Args, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]
pub(crate) static DELEX: Spec = Spec::of(STRING, "delex", AtLeast(2), delex)
    .on_keys(Flags::FAST_WRITE, &[(Keys::At(1), Access::of(&["RW", "delete", "variable_flags"]))])
    .with_precise_access(|args| if args.len() > 2 { Access::DELETE } else { Access::REMOVE })
    .since("8.4.0")
    .complexity("O(N) for a string of N bytes")
    .also(Flags::LOGS_DELETION)
    .summary("Removes a key if its value, or the digest of its value, meets a condition.")
    .arguments(
        "key=key#0 condition?( ifeq-value`IFEQ` | ifne-value`IFNE` | ifdeq-digest`IFDEQ` | \
             ifdne-digest`IFDNE` )",
    );

/// DELIFEQ key value (from Valkey 9)
pub(crate) static DELIFEQ: Spec = Spec::of(STRING, "delifeq", Exactly(3), delifeq)
    .on_keys(Flags::FAST_WRITE, &[(Keys::At(1), Access::REMOVE)])
    .since("9.0.0")
    .also(Flags::LOGS_DELETION)
    .summary("Removes a key if its value equals the given string.")
    .arguments("key=key#0 value");

/// DIGEST key
pub(crate) static DIGEST: Spec = Spec::of(STRING, "digest", Exactly(2), digest)
    .on_keys(Flags::FAST_READ, &[(Keys::At(1), Access::READ)])
    .since("8.4.0")
    .complexity("O(N) for a string of N bytes")
    .summary("Returns the XXH3 hash of a string in hexadecimal digits.")
    .arguments("key=key#0");

/// Hexadecimal digits of a digest.
const DIGITS: usize = 16;

/// A condition on the string at a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Comparison<'a> {
    /// Whether the string must equal the operand, or differ from it. A missing key differs from everything.
    pub(super) wants_equal: bool,
    by_digest: bool,
    operand: &'a [u8],
}

impl<'a> Comparison<'a> {
    /// The comparison whose word stands at `at`, before its operand.
    pub(super) fn parse(args: Args<'a>, at: usize) -> Option<Comparison<'a>> {
        let words = [("IFEQ", true, false), ("IFNE", false, false), ("IFDEQ", true, true), ("IFDNE", false, true)];
        let (_, wants_equal, by_digest) = words.into_iter().find(|(word, ..)| args.is(at, word))?;
        Some(Comparison { wants_equal, by_digest, operand: args.get(at + 1)? })
    }

    /// Whether both have the same word.
    pub(super) fn is_like(self, other: Comparison<'_>) -> bool {
        (self.wants_equal, self.by_digest) == (other.wants_equal, other.by_digest)
    }

    pub(super) fn holds(self, text: Option<StrRef<'_>>) -> Outcome<bool> {
        let Some(text) = text else { return Ok(!self.wants_equal) };
        let is_equal = match self.by_digest {
            true if self.operand.len() != DIGITS => {
                return Err(CommandError::text("ERR must be exactly 16 hexadecimal characters"));
            }
            true => digest_of(text).as_bytes().eq_ignore_ascii_case(self.operand),
            false => text.text(&mut itoa::Buffer::new()) == self.operand,
        };
        Ok(is_equal == self.wants_equal)
    }
}

fn digest_of(text: StrRef<'_>) -> String {
    format!("{:0DIGITS$x}", xxhash_rust::xxh3::xxh3_64(text.text(&mut itoa::Buffer::new())))
}

fn digest(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let digest = cx.string(args.at(1))?.map(digest_of);
    cx.reply.bulk_or_null(digest.as_deref().map(str::as_bytes));
    Ok(())
}

fn delex(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    const NO_STRING: CommandError = CommandError::text("ERR Key should be of string type if conditions are specified");
    const INVALID: CommandError = CommandError::text("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
    let is_wanted = match args.len() {
        2 => true,
        4 => match as_str(cx.keys.find(cx.db, args.at(1))).map_err(|_| NO_STRING)? {
            None => false,
            text => Comparison::parse(args, 2).ok_or(INVALID)?.holds(text)?,
        },
        _ => return Err(CommandError::Arity("delex".to_owned())),
    };
    remove_if(cx, args.at(1), is_wanted)
}

fn delifeq(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let comparison = Comparison { wants_equal: true, by_digest: false, operand: args.at(2) };
    let is_wanted = comparison.holds(as_str(cx.keys.find(cx.db, args.at(1)))?)?;
    remove_if(cx, args.at(1), is_wanted)
}

fn remove_if(cx: &mut Exec<'_, '_>, key: &[u8], is_wanted: bool) -> Outcome {
    let removed = is_wanted && cx.delete(key, cx.settings.lazy_user_del);
    if removed {
        cx.propagate(&[b"DEL", key]);
    }
    cx.reply.int(removed.into());
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn a_key_is_removed_or_set_only_if_its_value_or_digest_meets_the_condition() {
        let mut bench = Bench::new();
        bench.script(
            "SET k \"Hello world\" IFNE x => OK
             DIGEST k => b6acb9d84a38ff74
             DIGEST none => nil
             SET k b IFDNE B6ACB9D84A38FF74 => nil
             SET k b IFDEQ b6ac => ERR must be exactly 16 hexadecimal characters
             SET none b IFDEQ b6acb9d84a38ff74 => nil
             DELEX k IFNE \"Hello world\" => 0
             DELEX k IFX a => ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE
             RPUSH l a => 1
             DELEX l IFEQ a => ERR Key should be of string type if conditions are specified
             DELEX l => 1",
        );
        bench.check("SET k b IFDEQ b6acb9d84a38ff74", "OK").propagates("SET k b");
        bench.check("DELEX k IFEQ b", "1").propagates("DEL k").notifies("del k");
        bench.settings.refuses_locks = true;
        assert!(bench.run("SET lock me IFNE other").starts_with("QUARANTINE"));
    }
}
