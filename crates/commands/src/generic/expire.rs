//! EXPIRE, PERSIST and related commands: set and remove the expiry of keys.
//!
//! Replicas get the expiry as a point in time, so that late delivery changes nothing. An expiry that has passed removes
//! the key at once, and replicas get the removal.

use quorate_stdx::UnixMs;

use super::GENERIC;
use crate::Arity::{AtLeast, Exactly};
use crate::expiry::Unit;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec};

const EXPIRING: Spec = GENERIC.on_keys(Flags::FAST_WRITE, &[(Keys::At(1), Access::UPDATE)]);

/// EXPIRE key seconds [NX | XX | GT | LT]
pub(crate) static EXPIRE: Spec =
    Spec::of(EXPIRING, "expire", AtLeast(3), |cx, args| expire(cx, args, Unit::Seconds, "expire"))
        .also(Flags::LOGS_DELETION)
        .summary("Sets the time to live of a key in seconds.")
        .arguments(
            "key=key#0 seconds=integer condition@7.0.0?( nx=token`NX` | xx=token`XX` | gt=token`GT` | \
             lt=token`LT` )",
        );

/// EXPIREAT key unix-seconds [NX | XX | GT | LT]
pub(crate) static EXPIREAT: Spec =
    Spec::of(EXPIRING, "expireat", AtLeast(3), |cx, args| expire(cx, args, Unit::UnixSeconds, "expireat"))
        .since("1.2.0")
        .also(Flags::LOGS_DELETION)
        .summary("Sets the expiration time of a key, as Unix time in seconds.")
        .arguments(
            "key=key#0 unix-time-seconds=unix-time condition@7.0.0?( nx=token`NX` | xx=token`XX` | gt=token`GT` | \
             lt=token`LT` )",
        );

/// PERSIST key
pub(crate) static PERSIST: Spec = Spec::of(EXPIRING, "persist", Exactly(2), persist)
    .since("2.2.0")
    .also(Flags::ELEMENTWISE)
    .summary("Removes the expiration time of a key.")
    .arguments("key=key#0");

/// PEXPIRE key milliseconds [NX | XX | GT | LT]
pub(crate) static PEXPIRE: Spec =
    Spec::of(EXPIRING, "pexpire", AtLeast(3), |cx, args| expire(cx, args, Unit::Milliseconds, "pexpire"))
        .since("2.6.0")
        .also(Flags::LOGS_DELETION)
        .summary("Sets the time to live of a key in milliseconds.")
        .arguments(
            "key=key#0 milliseconds=integer condition@7.0.0?( nx=token`NX` | xx=token`XX` | gt=token`GT` | \
             lt=token`LT` )",
        );

/// PEXPIREAT key unix-milliseconds [NX | XX | GT | LT]
pub(crate) static PEXPIREAT: Spec =
    Spec::of(EXPIRING, "pexpireat", AtLeast(3), |cx, args| expire(cx, args, Unit::UnixMilliseconds, "pexpireat"))
        .since("2.6.0")
        .also(Flags::ELEMENTWISE.and(Flags::LOGS_DELETION))
        .summary("Sets the expiration time of a key, as Unix time in milliseconds.")
        .arguments(
            "key=key#0 unix-time-milliseconds=unix-time condition@7.0.0?( nx=token`NX` | xx=token`XX` | \
             gt=token`GT` | lt=token`LT` )",
        );

/// Conditions for replacing an expiry. All that are set must hold.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Conditions {
    if_none: bool,
    if_any: bool,
    if_later: bool,
    if_sooner: bool,
}

impl Conditions {
    /// The condition that the argument at `at` names.
    #[inline]
    pub(crate) fn named(&mut self, args: Args<'_>, at: usize) -> Option<&mut bool> {
        match () {
            () if args.is(at, "NX") => Some(&mut self.if_none),
            () if args.is(at, "XX") => Some(&mut self.if_any),
            () if args.is(at, "GT") => Some(&mut self.if_later),
            () if args.is(at, "LT") => Some(&mut self.if_sooner),
            () => None,
        }
    }

    fn parse(args: Args<'_>) -> Outcome<Conditions> {
        let mut conditions = Conditions::default();
        for at in 3..args.len() {
            let unknown = || CommandError::Bytes([b"ERR Unsupported option ", args.at(at)].concat());
            *conditions.named(args, at).ok_or_else(unknown)? = true;
        }
        if conditions.if_none && (conditions.if_any || conditions.if_later || conditions.if_sooner) {
            return Err(CommandError::text("ERR NX and XX, GT or LT options at the same time are not compatible"));
        }
        if conditions.if_later && conditions.if_sooner {
            return Err(CommandError::text("ERR GT and LT options at the same time are not compatible"));
        }
        Ok(conditions)
    }

    /// Whether `at` may replace `current`. No expiry counts as later than any other.
    pub(crate) fn allow(self, current: Option<UnixMs>, at: UnixMs) -> bool {
        !(self.if_none && current.is_some()
            || self.if_any && current.is_none()
            || self.if_later && current.is_none_or(|current| at <= current)
            || self.if_sooner && current.is_some_and(|current| at >= current))
    }
}

fn expire(cx: &mut Exec<'_, '_>, args: Args<'_>, unit: Unit, name: &'static str) -> Outcome {
    let key = args.at(1);
    let conditions = Conditions::parse(args)?;
    let at = unit.at(args.int(2)?, cx.now).ok_or(CommandError::InvalidExpire(name))?;
    let allowed = cx.keys.find(cx.db, key).is_some_and(|entry| conditions.allow(entry.expiry(), at));
    cx.reply.int(i64::from(allowed));
    if allowed {
        expire_at(cx, key, at);
    }
    Ok(())
}

/// Sets the expiry of an existing key, or removes the key if `at` has passed.
#[inline(always)]
pub(crate) fn expire_at(cx: &mut Exec<'_, '_>, key: &[u8], at: UnixMs) {
    if cx.expires_at_once(at) {
        return cx.delete_instead(key, cx.keys.scope().lazy.expire);
    }
    set_expiry(cx, key, Some(at));
    cx.propagate(&[b"PEXPIREAT", key, itoa::Buffer::new().format(at.0).as_bytes()]);
}

/// Sets or removes the expiry of an existing key, and counts and notifies the change.
#[inline(always)]
pub(crate) fn set_expiry(cx: &mut Exec<'_, '_>, key: &[u8], expiry: Option<UnixMs>) {
    if let Some(mut entry) = cx.keys.modify(cx.db, key) {
        entry.set_expiry(expiry);
    }
    cx.announce(key, 1, Class::GENERIC, if expiry.is_some() { "expire" } else { "persist" });
}

fn persist(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let expires = cx.keys.find(cx.db, key).is_some_and(|entry| entry.expiry().is_some());
    if expires {
        set_expiry(cx, key, None);
    }
    cx.reply.int(i64::from(expires));
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn a_key_expires_when_it_was_told_to() {
        let mut bench = Bench::new();
        bench.check("SET k v", "OK").check("EXPIRE k 10", "1").propagates("PEXPIREAT k 1010000").notifies("expire k");
        bench.check("PEXPIRE k 5", "1").propagates("PEXPIREAT k 1000005");
        bench.check("EXPIREAT k 2000", "1").propagates("PEXPIREAT k 2000000");
        bench.check("PEXPIREAT k 3000000", "1").propagates("PEXPIREAT k 3000000").check("EXPIRE none 1", "0");
        bench.now = 2_999_999;
        bench.check("GET k", "v");
        bench.now = 3_000_000;
        bench.check("GET k", "nil").check("DBSIZE", "0");
    }

    #[test]
    fn a_point_in_the_past_removes_the_key_at_once() {
        let mut bench = Bench::new();
        for line in ["EXPIRE k 0", "EXPIRE k -1", "EXPIREAT k 1", "PEXPIREAT k 999999"] {
            bench.check("SET k v", "OK").check(line, "1").propagates("DEL k").notifies("del k").check("EXISTS k", "0");
        }
    }

    #[test]
    fn conditions_look_at_the_expiry_that_there_is() {
        Bench::new().script(
            "SET k v => OK
             EXPIRE k 100 XX => 0
             EXPIRE k 100 GT => 0
             EXPIRE k 100 NX => 1
             EXPIRE k 100 NX => 0
             EXPIRE k 50 GT => 0
             EXPIRE k 200 GT => 1
             EXPIRE k 300 LT => 0
             EXPIRE k 100 LT XX => 1
             TTL k => 100
             PERSIST k => 1
             PERSIST k => 0
             PERSIST none => 0
             EXPIRE k 100 LT => 1
             EXPIRE k 1 FOO => ERR Unsupported option FOO
             EXPIRE k 1 NX GT => ERR NX and XX, GT or LT options at the same time are not compatible
             EXPIRE k 1 GT LT => ERR GT and LT options at the same time are not compatible
             EXPIRE k x => ERR value is not an integer or out of range
             EXPIRE k 9223372036854775807 => ERR invalid expire time in 'expire' command
             PEXPIRE k 9223372036854775807 => ERR invalid expire time in 'pexpire' command",
        );
    }
}
