//! HGETDEL, HGETEX and HSETEX: read or set hash fields, and remove or expire them in the same step.

use quorate_stdx::UnixMs;

use super::expire::{self, pass_on};
use super::{HASH, fields};
use crate::Arity::AtLeast;
use crate::exec::{answer_item, as_hash};
use crate::expiry::Wish;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec};

const WORDING: fields::Wording = "ERR Number of fields must be a positive integer";

const EXTENDED: Spec = HASH.since("8.0.0").complexity("O(N) for N fields");

/// HGETDEL key FIELDS numfields field [field ...]
pub(crate) static HGETDEL: Spec = Spec::of(EXTENDED, "hgetdel", AtLeast(5), hgetdel)
    .on_keys(Flags::FAST_WRITE.and(Flags::RETURNS_VALUES), &[(Keys::At(1), Access::READ_DELETE)])
    .also(Flags::LOGS_DELETION)
    .summary("Returns the values of fields of a hash and removes them.")
    .arguments("key=key#0 fields`FIELDS`{ numfields=integer field* }");

/// HGETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST] FIELDS numfields field [field ...]
pub(crate) static HGETEX: Spec = Spec::of(EXTENDED, "hgetex", AtLeast(5), hgetex)
    .on_keys(Flags::FAST_WRITE.and(Flags::RETURNS_VALUES), &[(Keys::At(1), Access::READ_UPDATE)])
    .summary("Returns the values of fields of a hash, and sets their expiration time.")
    .arguments(
        "key=key#0 expiration?( seconds=integer`EX` | milliseconds=integer`PX` | \
             unix-time-seconds=unix-time`EXAT` | unix-time-milliseconds=unix-time`PXAT` | persist=token`PERSIST` \
             ) fields`FIELDS`{ numfields=integer field* }",
    );

/// HSETEX key [NX | XX] [FNX | FXX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL] FIELDS numfields field value
/// [field value ...]
pub(crate) static HSETEX: Spec = Spec::of(EXTENDED, "hsetex", AtLeast(6), hsetex)
    .on_keys(Flags::FAST_GROWING, &[(Keys::At(1), Access::UPDATE)])
    .summary("Sets fields of a hash and their expiration time.")
    .arguments(
        "key=key#0 key-condition?( nx=token`NX` | xx=token`XX` ) fields-condition?( fnx=token`FNX` | \
             fxx=token`FXX` ) expiration?( seconds=integer`EX` | milliseconds=integer`PX` | \
             unix-time-seconds=unix-time`EXAT` | unix-time-milliseconds=unix-time`PXAT` | keepttl=token`KEEPTTL` \
             ) fields`FIELDS`{ numfields=integer data*{ field value } }",
    );

/// Replies with the values of `fields`, and returns the fields that exist.
fn answer<'a>(cx: &mut Exec<'_, '_>, key: &[u8], fields: &[&'a [u8]]) -> Outcome<Vec<&'a [u8]>> {
    let hash = as_hash(cx.keys.find(cx.db, key))?;
    let mut present = Vec::new();
    cx.reply.array(fields.len());
    for field in fields {
        let value = hash.and_then(|hash| hash.get(field));
        if value.is_some() {
            present.push(*field);
        }
        answer_item(&mut cx.reply, value);
    }
    Ok(present)
}

/// Parses the expiry; `None` if the options set none.
fn point(cx: &Exec<'_, '_>, wish: Wish<'_>, name: &'static str) -> Outcome<Option<UnixMs>> {
    let Wish::At(unit, text) = wish else { return Ok(None) };
    match quorate_values::parse_i64(text).ok_or(CommandError::NotInteger)? {
        ..0 => Err(CommandError::InvalidExpire(name)),
        value => expire::point(cx, unit, value, name).map(Some),
    }
}

fn hgetdel(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    cx.hash(key)?;
    take(cx, key, fields::parse(args, 2, 1, WORDING)?)
}

/// Removes `fields` and replies with their values. A field that is named twice exists only the first time.
fn take(cx: &mut Exec<'_, '_>, key: &[u8], fields: &[&[u8]]) -> Outcome {
    let values = cx.with_hash(key, fields, |hash, _| {
        let remove = |field: &&[u8]| {
            let value = hash.get(field).map(|value| value.to_vec());
            hash.remove(field);
            value
        };
        fields.iter().map(remove).collect::<Vec<_>>()
    })?;
    let values = values.unwrap_or_else(|| vec![None; fields.len()]);
    cx.reply.array(values.len());
    let mut removed = Vec::new();
    for (field, value) in fields.iter().zip(&values) {
        if value.is_some() {
            removed.push(*field);
        }
        cx.reply.bulk_or_null(value.as_deref());
    }
    pass_on(cx, key, UnixMs(0), &[], &removed);
    Ok(())
}

fn hgetex(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    cx.hash(key)?;
    let mut wish = Wish::None;
    let fields =
        fields::parse_among(args, 2, (1, WORDING), CommandError::Syntax, |at| wish.option(args, at, "PERSIST"))?;
    let until = point(cx, wish, "hgetex")?;
    if until.is_some_and(|at| cx.expires_at_once(at)) {
        return take(cx, key, fields);
    }
    let present = answer(cx, key, fields)?;
    match (wish, until) {
        (Wish::None, _) => {}
        (_, Some(at)) => set_expiry(cx, key, at, &present)?,
        (_, None) => {
            let changed = cx.with_hash(key, fields, |hash, _| {
                let expiring = Vec::from_iter(present.into_iter().filter(|field| hash.expiry(field).is_some()));
                for field in &expiring {
                    hash.set_expiry(field, None);
                }
                expiring
            })?;
            let changed = changed.unwrap_or_default();
            if !changed.is_empty() {
                cx.announce(key, changed.len(), Class::HASH, "hpersist");
                let count = changed.len().to_string();
                cx.propagate(&fields::request(&[b"HPERSIST", key], &count, &changed));
            }
        }
    }
    Ok(())
}

/// Sets the expiry of existing fields. If `at` has passed, they are removed at once.
fn set_expiry(cx: &mut Exec<'_, '_>, key: &[u8], at: UnixMs, fields: &[&[u8]]) -> Outcome {
    let goes_at_once = cx.expires_at_once(at);
    cx.with_hash(key, fields, |hash, _| {
        for field in fields {
            if goes_at_once {
                hash.remove(field);
            } else {
                hash.set_expiry(field, Some(at));
            }
        }
    })?;
    let (set, removed) = if goes_at_once { (&[][..], fields) } else { (fields, &[][..]) };
    pass_on(cx, key, at, set, removed);
    Ok(())
}

fn hsetex(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    cx.hash(key)?;
    // Whether the key and the fields must exist; `None` if that doesn't matter.
    let mut of_key = None;
    let mut of_fields = None;
    let mut wish = Wish::None;
    let pairs = fields::parse_among(args, 2, (2, WORDING), CommandError::Syntax, |at| {
        let (condition, present) = match () {
            () if args.is(at, "NX") => (&mut of_key, false),
            () if args.is(at, "XX") => (&mut of_key, true),
            () if args.is(at, "FNX") => (&mut of_fields, false),
            () if args.is(at, "FXX") => (&mut of_fields, true),
            () => return wish.option(args, at, "KEEPTTL"),
        };
        condition.replace(present).is_none_or(|before| before == present).then_some(1)
    })?;
    let until = point(cx, wish, "hsetex")?;
    let names: Vec<&[u8]> = pairs.as_chunks::<2>().0.iter().map(|pair| pair[0]).collect();
    let hash = as_hash(cx.keys.peek(cx.db, key))?;
    let has = |name: &&[u8]| hash.is_some_and(|hash| hash.contains(name));
    let allowed = of_key.is_none_or(|present| hash.is_some() == present)
        && of_fields.is_none_or(|present| names.iter().all(|name| has(name) == present));
    cx.reply.int(i64::from(allowed));
    if !allowed {
        return Ok(());
    }
    let keeps = wish == Wish::Word;
    cx.with_hash_or_new(key, &names, |hash, limits| {
        for pair in pairs.as_chunks::<2>().0 {
            if keeps {
                hash.set_value(pair[0], pair[1], limits);
            } else {
                hash.insert(pair[0], pair[1], limits);
            }
        }
    })?;
    cx.announce(key, names.len(), Class::HASH, "hset");
    if keeps {
        // The conditions are decided, and Redis 8 doesn't know all of them.
        cx.propagate(&fields::request(&[b"HSETEX", key, b"KEEPTTL"], &names.len().to_string(), pairs));
    } else {
        cx.propagate(&[&[b"HSET", key], pairs].concat());
    }
    if let Some(at) = until {
        let mut names = names;
        names.sort_unstable();
        names.dedup();
        set_expiry(cx, key, at, &names)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn fields_are_read_and_removed_in_one_step() {
        let mut bench = Bench::new();
        bench.check("HSET h a 1 b 2 c 3", "3").check("HGETDEL h FIELDS 3 a none b", "[1 nil 2]");
        bench.propagates("HDEL h a b").notifies("hdel h");
        bench.check("HGETDEL h FIELDS 2 c c", "[3 nil]").propagates("HDEL h c").notifies("hdel h; del h");
        bench.check("HGETDEL h FIELDS 1 c", "[nil]").propagates("");
    }

    #[test]
    fn fields_are_read_and_expire_in_one_step() {
        let mut bench = Bench::new();
        bench.check("HSET h a 1 b 2", "2").check("HGETEX h FIELDS 2 a none", "[1 nil]").propagates("");
        bench.check("HGETEX h EX 10 FIELDS 2 a none", "[1 nil]").notifies("hexpire h");
        bench.propagates("HPEXPIREAT h 1010000 FIELDS 1 a");
        bench.check("HGETEX h PERSIST FIELDS 2 a b", "[1 2]").notifies("hpersist h");
        bench.propagates("HPERSIST h FIELDS 1 a");
        bench.check("HGETEX h PXAT 1 FIELDS 1 a", "[1]").propagates("HDEL h a").check("HGETALL h", "[b 2]");
        bench.check("HGETEX none EX 10 FIELDS 1 a", "[nil]").propagates("");
        bench.check("HGETEX h EX 0 FIELDS 2 b b", "[2 nil]").propagates("HDEL h b").notifies("hdel h; del h");
    }

    #[test]
    fn fields_are_set_with_their_expiry() {
        let mut bench = Bench::new();
        bench.check("HSETEX h EX 10 FIELDS 2 a 1 b 2", "1").notifies("hset h; hexpire h");
        bench.propagates("HSET h a 1 b 2; HPEXPIREAT h 1010000 FIELDS 2 a b").check("HTTL h FIELDS 1 a", "[10]");
        bench.check("HSETEX h KEEPTTL FIELDS 1 a 3", "1").propagates("HSETEX h KEEPTTL FIELDS 1 a 3");
        bench.check("HTTL h FIELDS 1 a", "[10]").check("HSETEX h FIELDS 1 a 4", "1").propagates("HSET h a 4");
        bench.check("HTTL h FIELDS 2 a b", "[-1 10]").check("HSETEX h FNX FIELDS 2 a 5 new 6", "0").propagates("");
        bench.check("HSETEX h FXX FIELDS 2 a 5 new 6", "0").check("HSETEX h FXX EX 5 FIELDS 1 a 5", "1");
        bench.check("HSETEX new FNX FIELDS 1 a 1", "1").check("HSETEX none FXX FIELDS 1 a 1", "0");
        bench.check("EXISTS none", "0").check("HSETEX gone PXAT 1 FIELDS 1 a 1", "1").check("EXISTS gone", "0");
        bench.check("HSETEX h EX 0 FIELDS 1 b 9", "1").propagates("HSET h b 9; HDEL h b").check("HGETALL h", "[a 5]");
        bench.check("HSETEX none XX FIELDS 1 a 1", "0").check("HSETEX h NX FIELDS 1 a 1", "0").propagates("");
        bench.check("HSETEX h XX FNX KEEPTTL FIELDS 1 c 1", "1").propagates("HSETEX h KEEPTTL FIELDS 1 c 1");
    }

    #[test]
    fn what_is_not_as_the_grammar_says_is_refused() {
        let mut bench = Bench::new();
        bench.script(
            "SET s v => OK
             HGETDEL s FIELDS 1 a => WRONGTYPE Operation against a key holding the wrong kind of value
             HGETEX s FIELDS 1 a => WRONGTYPE Operation against a key holding the wrong kind of value
             HSETEX s FIELDS 1 a 1 => WRONGTYPE Operation against a key holding the wrong kind of value
             HGETDEL h FOO 1 a => ERR Mandatory argument FIELDS is missing or not at the right position
             HGETDEL h FIELDS 0 a => ERR Number of fields must be a positive integer
             HGETDEL h FIELDS 2 a => ERR The `numfields` parameter must match the number of arguments
             HGETEX h EX 1 PERSIST FIELDS 1 a => ERR syntax error
             HGETEX h EX -1 FIELDS 1 a => ERR invalid expire time in 'hgetex' command
             HGETEX h EX x FIELDS 1 a => ERR value is not an integer or out of range
             HSETEX h FNX FXX FIELDS 1 a 1 => ERR syntax error
             HSETEX h NX XX FIELDS 1 a 1 => ERR syntax error
             HSETEX h FIELDS 1 a 1 b => ERR The `numfields` parameter must match the number of arguments",
        );
    }

    #[test]
    fn options_may_follow_the_fields() {
        Bench::new().script(
            "HSETEX h FIELDS 2 a 1 EX 2 FNX EX 10 => 1
             HTTL h FIELDS 2 a EX => [10 10]
             HEXPIRE h 20 FIELDS 1 a NX => [0]
             HGETEX h FIELDS 1 a PERSIST => [1]
             HEXPIRE h 20 FIELDS 1 a NX => [1]
             HEXPIRE h 20 FIELDS 1 a b => ERR The `numfields` parameter must match the number of arguments",
        );
    }
}
