//! GET, GETDEL, GETEX and GETSET: read a string, and change or remove its key in the same step.

use quorate_keyspace::{Record, SHARED};
use quorate_values::StrRef;

use super::STRING;
use crate::Arity::{AtLeast, Exactly};
use crate::exec::as_str;
use crate::expiry::{self, Wish};
use crate::generic::expire::{expire_at, set_expiry};
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// GET key
pub(crate) static GET: Spec = Spec::of(STRING, "get", Exactly(2), get)
    .on_keys(Flags::FAST_READ, &[(Keys::At(1), Access::READ)])
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns the string value of a key.")
    .arguments("key=key#0");

/// GETDEL key
pub(crate) static GETDEL: Spec = Spec::of(STRING, "getdel", Exactly(2), getdel)
    .on_keys(Flags::FAST_WRITE.and(Flags::RETURNS_VALUES), &[(Keys::At(1), Access::READ_DELETE)])
    .since("6.2.0")
    .also(Flags::LOGS_DELETION)
    .summary("Returns the string value of a key and removes the key.")
    .arguments("key=key#0");

/// GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]
pub(crate) static GETEX: Spec = Spec::of(STRING, "getex", AtLeast(2), getex)
    .on_keys(Flags::FAST_WRITE.and(Flags::RETURNS_VALUES), &[(Keys::At(1), Access::READ_UPDATE)])
    .since("6.2.0")
    .also(Flags::LOGS_DELETION)
    .summary("Returns the string value of a key, and sets or removes its expiration time.")
    .arguments(
        "key=key#0 expiration?( seconds=integer`EX` | milliseconds=integer`PX` | \
             unix-time-seconds=unix-time`EXAT` | unix-time-milliseconds=unix-time`PXAT` | persist=token`PERSIST` \
             )",
    );

/// GETSET key value
pub(crate) static GETSET: Spec = Spec::of(STRING, "getset", Exactly(3), getset)
    .on_keys(Flags::FAST_GROWING.and(Flags::RETURNS_VALUES), &[(Keys::At(1), Access::READ_UPDATE)])
    .replaced_by("6.2.0", "SET with GET")
    .summary("Sets the string value of a key, and returns the old value.")
    .arguments("key=key#0 value");

/// Replies with the string at `key` or null, and returns whether there is one.
#[inline]
pub(super) fn answer(cx: &mut Exec<'_, '_>, key: &[u8]) -> Outcome<bool> {
    let text = as_str(cx.keys.read(cx.db, key))?;
    match text {
        Some(text) => cx.reply.bulk(text.text(&mut itoa::Buffer::new())),
        None => cx.reply.null(),
    }
    Ok(text.is_some())
}

fn get(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let entry = cx.keys.read(cx.db, args.at(1));
    match (as_str(entry)?, cx.lent.as_deref_mut()) {
        (Some(StrRef::Bytes(bytes)), Some(lent))
            if bytes.len() >= SHARED
                && let Some(string) = entry.and_then(Record::share) =>
        {
            cx.reply.lend_bulk(string, lent);
        }
        (Some(text), _) => cx.reply.bulk(text.text(&mut itoa::Buffer::new())),
        (None, _) => cx.reply.null(),
    }
    Ok(())
}

fn getdel(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    if answer(cx, args.at(1))? {
        cx.delete_instead(args.at(1), cx.settings.lazy_user_del);
    }
    Ok(())
}

fn getex(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let mut wish = Wish::None;
    let mut at = 2;
    while at < args.len() {
        at += wish.option(args, at, "PERSIST").ok_or(CommandError::Syntax)?;
    }
    if !answer(cx, key)? {
        return Ok(());
    }
    match wish {
        Wish::At(unit, value) => expire_at(cx, key, expiry::parse(value, unit, cx.now, "getex")?),
        Wish::Word if cx.keys.peek(cx.db, key).is_some_and(|entry| entry.expiry().is_some()) => {
            set_expiry(cx, key, None);
            cx.propagate(&[b"PERSIST", key]);
        }
        Wish::Word | Wish::None => {}
    }
    Ok(())
}

fn getset(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let value = args.at(2);
    answer(cx, key)?;
    cx.keys.set_str(cx.db, key, value, None);
    cx.changed(1);
    cx.notify(Class::STRING, "set", key);
    cx.propagate(&[b"SET", key, value]);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::{Bench, WRONG_TYPE};

    #[test]
    fn a_value_is_read_and_its_key_removed_or_replaced() {
        let mut bench = Bench::new();
        bench.check("GET k", "nil").check("SET k v", "OK").check("GET k", "v").propagates("");
        bench.check("GETDEL k", "v").propagates("DEL k").notifies("del k").check("GETDEL k", "nil").propagates("");
        bench.check("GETSET k 5", "nil").propagates("SET k 5").check("GETSET k x", "5").check("GET k", "x");
        bench.check("HSET h f v", "1");
        for line in ["GET h", "GETDEL h", "GETEX h", "GETSET h v"] {
            bench.check(line, WRONG_TYPE).propagates("");
        }
    }

    #[test]
    fn getex_passes_on_what_it_does_to_the_expiry() {
        let mut bench = Bench::new();
        bench.check("SET k v", "OK").check("GETEX k", "v").propagates("");
        bench.check("GETEX k EX 10", "v").propagates("PEXPIREAT k 1010000").notifies("expire k");
        bench.check("GETEX k PERSIST", "v").propagates("PERSIST k").check("GETEX k PERSIST", "v").propagates("");
        bench.check("GETEX k EX 0", "ERR invalid expire time in 'getex' command");
        bench.check("GETEX k EX", "ERR syntax error").check("GETEX k PERSIST EX 1", "ERR syntax error");
        bench.check("GETEX k PXAT 1", "v").propagates("DEL k").check("EXISTS k", "0");
    }
}
