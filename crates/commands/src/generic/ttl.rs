//! TTL, EXPIRETIME and related commands: return the expiry of a key.

use super::GENERIC;
use crate::Arity::Exactly;
use crate::{Access, Args, Exec, Flags, Keys, Outcome, Spec};

const ASKING: Spec = GENERIC.on_keys(Flags::FAST_READ, &[(Keys::At(1), Access::READ)]);

/// EXPIRETIME key
pub(crate) static EXPIRETIME: Spec =
    Spec::of(ASKING, "expiretime", Exactly(2), |cx, args| answer(cx, args, |at, _| in_seconds(at)))
        .since("7.0.0")
        .also(Flags::SAME_AT_REPLICAS)
        .summary("Returns the expiration time of a key, as Unix time in seconds.")
        .arguments("key=key#0");

/// PEXPIRETIME key
pub(crate) static PEXPIRETIME: Spec =
    Spec::of(ASKING, "pexpiretime", Exactly(2), |cx, args| answer(cx, args, |at, _| at))
        .since("7.0.0")
        .also(Flags::SAME_AT_REPLICAS)
        .summary("Returns the expiration time of a key, as Unix time in milliseconds.")
        .arguments("key=key#0");

/// PTTL key
pub(crate) static PTTL: Spec =
    Spec::of(ASKING, "pttl", Exactly(2), |cx, args| answer(cx, args, |at, now| (at - now).max(0)))
        .with_tips(&["nondeterministic_output"])
        .since("2.6.0")
        .summary("Returns the time to live of a key in milliseconds.")
        .arguments("key=key#0");

/// TTL key
pub(crate) static TTL: Spec =
    Spec::of(ASKING, "ttl", Exactly(2), |cx, args| answer(cx, args, |at, now| in_seconds((at - now).max(0))))
        .with_tips(&["nondeterministic_output"])
        .summary("Returns the time to live of a key in seconds.")
        .arguments("key=key#0");

fn in_seconds(milliseconds: i64) -> i64 {
    milliseconds.saturating_add(500) / 1000
}

/// Replies with `show(expiry, now)`, -1 for a key without expiry, or -2 if there is no such key.
fn answer(cx: &mut Exec<'_, '_>, args: Args<'_>, show: fn(i64, i64) -> i64) -> Outcome {
    let now = cx.now.0;
    let number = match cx.keys.inspect(cx.db, args.at(1)).map(|entry| entry.expiry()) {
        None => -2,
        Some(None) => -1,
        Some(Some(at)) => show(at.0, now),
    };
    cx.reply.int(number);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn what_is_left_is_rounded_to_the_nearest_second() {
        Bench::new().script(
            "SET k v PX 1499 => OK
             TTL k => 1
             PTTL k => 1499
             EXPIRETIME k => 1001
             PEXPIRETIME k => 1001499
             PEXPIRE k 1500 => 1
             TTL k => 2
             PERSIST k => 1
             TTL k => -1
             PTTL none => -2
             EXPIRETIME none => -2
             PEXPIRETIME k => -1",
        );
    }
}
