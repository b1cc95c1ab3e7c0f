//! PFADD, PFCOUNT, PFMERGE and their debugging commands. `quorate_values::hll` has the representation.

use quorate_keyspace::Expiry;
use quorate_values::hll::{self, Corrupt, REGISTERS, Union};

use crate::Arity::{AtLeast, Exactly};
use crate::exec::as_str;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Group, Keys, Outcome, Spec};

const HYPERLOGLOG: Spec = Spec { group: Group::HyperLogLog, since: "2.8.9", ..Spec::BLANK };

/// PFADD key [element ...]
pub(crate) static PFADD: Spec = Spec::of(HYPERLOGLOG, "pfadd", AtLeast(2), pfadd)
    .on_keys(Flags::FAST_GROWING, &[(Keys::At(1), Access::INSERT)])
    .complexity("O(1) for each element")
    .summary("Adds elements to a HyperLogLog. Creates it if it does not exist.")
    .arguments("key=key#0 element?*");

/// PFCOUNT key [key ...]
pub(crate) static PFCOUNT: Spec = Spec::of(HYPERLOGLOG, "pfcount", AtLeast(2), pfcount)
    .on_keys(Flags::READONLY.and(Flags::MAY_REPLICATE), &[(Keys::all_from(1), Access::of(&["RW", "access"]))])
    .complexity("O(N) for N HyperLogLogs, O(1) for a single one with a cached count")
    .summary("Estimates the number of distinct elements in one or more HyperLogLogs.")
    .arguments("key=key#0*");

/// PFDEBUG GETREG | DECODE | ENCODING | TODENSE key
pub(crate) static PFDEBUG: Spec = Spec::of(HYPERLOGLOG, "pfdebug", Exactly(3), pfdebug)
    .on_keys(Flags::GROWING.and(Flags::ADMIN).and(Flags::SYSTEM), &[(Keys::At(2), Access::of(&["RW", "access"]))])
    .complexity("N/A")
    .summary("Shows or converts the internal representation of a HyperLogLog.")
    .arguments("subcommand key=key#0");

/// PFMERGE destination [source ...]
pub(crate) static PFMERGE: Spec = Spec::of(HYPERLOGLOG, "pfmerge", AtLeast(2), pfmerge)
    .on_keys(
        Flags::GROWING,
        &[(Keys::At(1), Access::of(&["RW", "access", "insert"])), (Keys::all_from(2), Access::READ)],
    )
    .complexity("O(N) for N HyperLogLogs")
    .summary("Merges HyperLogLogs into one.")
    .arguments("destkey=key#0 sourcekey=key#1?*");

/// PFSELFTEST
pub(crate) static PFSELFTEST: Spec = Spec::of(HYPERLOGLOG, "pfselftest", Exactly(1), pfselftest)
    .with_flags(Flags::ADMIN.and(Flags::SYSTEM))
    .complexity("N/A")
    .summary("Tests the accuracy of HyperLogLogs.");

impl From<Corrupt> for CommandError {
    fn from(_: Corrupt) -> CommandError {
        CommandError::text("INVALIDOBJ Corrupted HLL object detected")
    }
}

/// Runs `look` on the HyperLogLog at `key`; `None` if there is no such key.
fn look<R>(cx: &Exec<'_, '_>, key: &[u8], look: impl FnOnce(&[u8]) -> R) -> Outcome<Option<R>> {
    let Some(text) = as_str(cx.keys.peek(cx.db, key))? else { return Ok(None) };
    let mut buffer = itoa::Buffer::new();
    let bytes = text.text(&mut buffer);
    if hll::is_hll(bytes) {
        return Ok(Some(look(bytes)));
    }
    Err(CommandError::text("WRONGTYPE Key is not a valid HyperLogLog string value."))
}

/// Creates an empty HyperLogLog if `key` doesn't exist. Returns true if it was created.
fn make(cx: &mut Exec<'_, '_>, key: &[u8]) -> Outcome<bool> {
    cx.keys.find(cx.db, key);
    let is_new = look(cx, key, |_| ())?.is_none();
    if is_new {
        cx.keys.set_str(cx.db, key, &hll::empty(), None);
    }
    Ok(is_new)
}

/// Runs `change` on the HyperLogLog at `key`, which must exist.
fn change<R>(cx: &mut Exec<'_, '_>, key: &[u8], change: impl FnOnce(&mut Vec<u8>) -> R) -> R {
    let mut entry = cx.keys.modify(cx.db, key).expect("it has been looked at or made just now");
    entry.bytes_mut(change)
}

fn pfadd(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let sparse_max = cx.settings.limits.hll_sparse_max_bytes;
    let is_new = make(cx, key)?;
    let mut outcome = Ok(());
    let added = change(cx, key, |bytes| {
        let mut changes = usize::from(is_new);
        outcome = hll::add_all(bytes, args.from(2), sparse_max, &mut changes);
        if changes > 0 {
            hll::forget_count(bytes);
        }
        changes
    });
    if added > 0 {
        cx.announce(key, added, Class::STRING, "pfadd");
    }
    outcome?;
    cx.reply.int(i64::from(added > 0));
    Ok(())
}

fn union_of(cx: &Exec<'_, '_>, keys: &[&[u8]]) -> Outcome<Union> {
    let mut union = Union::default();
    for key in keys {
        look(cx, key, |bytes| union.add(bytes))?.transpose()?;
    }
    Ok(union)
}

fn pfcount(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    for key in args.from(1) {
        cx.keys.read(cx.db, key);
    }
    let count = if args.len() > 2 { union_of(cx, args.from(1))?.count() } else { count_one(cx, args.at(1))? };
    cx.reply.int(count as i64);
    Ok(())
}

/// The estimate of the HyperLogLog at `key`, which then has it in its cache.
fn count_one(cx: &mut Exec<'_, '_>, key: &[u8]) -> Outcome<u64> {
    let count = match look(cx, key, |bytes| hll::cached_count(bytes).ok_or_else(|| hll::count(bytes)))? {
        None => return Ok(0),
        Some(Ok(cached)) => return Ok(cached),
        Some(Err(counted)) => counted?,
    };
    change(cx, key, |bytes| hll::cache_count(bytes, count));
    // A replica caches the count only for itself. Only a primary propagates it.
    if cx.keys.scope().expiry != Expiry::Hide {
        cx.modified(key, 1);
    }
    Ok(count)
}

fn pfmerge(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    for source in args.from(2) {
        cx.keys.read(cx.db, source);
    }
    cx.keys.settle(cx.db, key);
    let union = union_of(cx, args.from(1))?;
    let sparse_max = cx.settings.limits.hll_sparse_max_bytes;
    make(cx, key)?;
    change(cx, key, |bytes| union.store(bytes, sparse_max))?;
    cx.announce(key, 1, Class::STRING, "pfadd");
    cx.reply.ok();
    Ok(())
}

fn pfdebug(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(2);
    cx.keys.find(cx.db, key);
    let Some(is_sparse) = look(cx, key, hll::is_sparse)? else {
        return Err(CommandError::text("ERR The specified key does not exist"));
    };
    if args.is(1, "GETREG") {
        let registers = union_of(cx, &[key])?.registers();
        densify(cx, key, is_sparse)?;
        cx.reply.array(REGISTERS);
        for register in &registers {
            cx.reply.int((*register).into());
        }
    } else if args.is(1, "DECODE") {
        if !is_sparse {
            return Err(CommandError::text("ERR HLL encoding is not sparse"));
        }
        let text = look(cx, key, hll::describe_sparse)?.unwrap_or_default();
        cx.reply.bulk(text.as_bytes());
    } else if args.is(1, "ENCODING") {
        cx.reply.simple(if is_sparse { "sparse" } else { "dense" });
    } else if args.is(1, "TODENSE") {
        densify(cx, key, is_sparse)?;
        cx.reply.int(is_sparse.into());
    } else {
        let name = [b"ERR Unknown PFDEBUG subcommand '", args.at(1), b"'"].concat();
        return Err(CommandError::Bytes(name));
    }
    Ok(())
}

fn densify(cx: &mut Exec<'_, '_>, key: &[u8], is_sparse: bool) -> Outcome {
    if is_sparse {
        change(cx, key, hll::make_dense)?;
        cx.modified(key, 1);
    }
    Ok(())
}

fn pfselftest(cx: &mut Exec<'_, '_>, _: Args<'_>) -> Outcome {
    const FAILED: CommandError = CommandError::text("ERR TESTFAILED The estimate is too far from the truth");
    let mut grows = hll::empty();
    let mut dense = hll::empty();
    for number in 1..=100_000_u64 {
        hll::add(&mut grows, &number.to_le_bytes(), cx.settings.limits.hll_sparse_max_bytes)?;
        hll::add(&mut dense, &number.to_le_bytes(), 0)?;
        if number.is_power_of_two() || number % 10_000 == 0 {
            let estimate = hll::count(&grows)?;
            // Six standard errors of 1.04 / sqrt(16384), plus 1 for small numbers.
            let most = (number as f64 * 6.0 * 0.008_125).ceil() as u64 + 1;
            if estimate.abs_diff(number) > most || hll::count(&dense)? != estimate {
                return Err(FAILED);
            }
        }
    }
    cx.reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn different_elements_are_counted() {
        let mut bench = Bench::new();
        bench.check("PFADD {t}a", "1").propagates("PFADD {t}a").notifies("pfadd {t}a");
        bench.check("PFADD {t}a", "0").propagates("").notifies("");
        bench
            .check("PFADD {t}a x y z x", "1")
            .propagates("PFADD {t}a x y z x")
            .check("PFADD {t}a z", "0")
            .propagates("");
        bench.check("PFCOUNT {t}a", "3").propagates("PFCOUNT {t}a").check("PFCOUNT {t}a", "3").propagates("");
        bench.script(
            "PFADD {t}b z w => 1
             PFCOUNT {t}a {t}b {t}none => 4
             PFCOUNT {t}none => 0
             PFMERGE {t}c {t}a {t}b {t}none => OK
             PFCOUNT {t}c => 4
             PFDEBUG ENCODING {t}c => sparse
             PFDEBUG TODENSE {t}c => 1
             PFDEBUG TODENSE {t}c => 0
             PFDEBUG encoding {t}c => dense
             PFDEBUG DECODE {t}c => ERR HLL encoding is not sparse
             PFDEBUG FOO {t}c => ERR Unknown PFDEBUG subcommand 'FOO'
             PFDEBUG DECODE {t}none => ERR The specified key does not exist
             PFCOUNT {t}c => 4
             PFMERGE {t}a {t}c => OK
             PFDEBUG ENCODING {t}a => dense
             PFCOUNT {t}a => 4
             PFSELFTEST => OK",
        );
        bench.check("PFMERGE {t}a {t}b", "OK").propagates("PFMERGE {t}a {t}b").notifies("pfadd {t}a");
    }

    #[test]
    fn what_is_none_is_refused() {
        Bench::new().script(
            r#"SET k foo => OK
             PFADD k x => WRONGTYPE Key is not a valid HyperLogLog string value.
             PFCOUNT k => WRONGTYPE Key is not a valid HyperLogLog string value.
             PFMERGE new{k} k => WRONGTYPE Key is not a valid HyperLogLog string value.
             SET k "HYLL\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x80" => OK
             PFCOUNT k => INVALIDOBJ Corrupted HLL object detected
             PFADD k x => INVALIDOBJ Corrupted HLL object detected
             PFMERGE new{k} k => INVALIDOBJ Corrupted HLL object detected
             EXISTS new{k} => 0
             SET k "HYLL\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x80" => OK
             PFCOUNT k => WRONGTYPE Key is not a valid HyperLogLog string value.
             HSET h f v => 1
             PFADD h x => WRONGTYPE Operation against a key holding the wrong kind of value"#,
        );
    }
}
