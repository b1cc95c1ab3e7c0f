//! SMEMBERS, SISMEMBER, SSCAN and related commands: read a set.

use quorate_values::Set;

use super::SET;
use crate::Arity::{AtLeast, Exactly};
use crate::exec::as_set;
use crate::generic::cursor::{Cursor, Page};
use crate::generic::scan::{Options, Scanned};
use crate::{Access, Args, Exec, Flags, Keys, Outcome, Spec};

const FAST: Spec = SET.on_keys(Flags::FAST_READ, &[(Keys::At(1), Access::LOOK)]);

/// SCARD key
pub(crate) static SCARD: Spec = Spec::of(FAST, "scard", Exactly(2), scard)
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns the number of members of a set.")
    .arguments("key=key#0");

/// SISMEMBER key member
pub(crate) static SISMEMBER: Spec = Spec::of(FAST, "sismember", Exactly(3), sismember)
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Checks whether a set has a member.")
    .arguments("key=key#0 member");

/// SMEMBERS key
pub(crate) static SMEMBERS: Spec = Spec::of(SET, "smembers", Exactly(2), smembers)
    .on_keys(Flags::READONLY, &[(Keys::At(1), Access::READ)])
    .with_tips(&["nondeterministic_output_order"])
    .complexity("O(N) for a set of N members")
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns all members of a set.")
    .arguments("key=key#0");

/// SMISMEMBER key member [member ...]
pub(crate) static SMISMEMBER: Spec = Spec::of(SET, "smismember", AtLeast(3), smismember)
    .on_keys(Flags::FAST_READ, &[(Keys::At(1), Access::READ)])
    .since("6.2.0")
    .complexity("O(N) for N members")
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Checks whether a set has each of several members.")
    .arguments("key=key#0 member*");

/// SSCAN key cursor [MATCH pattern] [COUNT count]
pub(crate) static SSCAN: Spec = Spec::of(SET, "sscan", AtLeast(3), sscan)
    .on_keys(Flags::READONLY, &[(Keys::At(1), Access::READ)])
    .with_tips(&["nondeterministic_output"])
    .since("2.8.0")
    .complexity("O(1) for each call, O(N) for a complete iteration over N members")
    .summary("Iterates over the members of a set.")
    .arguments("key=key#0 cursor=integer pattern=pattern`MATCH`? count=integer`COUNT`?");

fn scard(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let len = cx.set(args.at(1))?.map_or(0, Set::len);
    cx.reply.count(len);
    Ok(())
}

fn sismember(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let found = cx.set(args.at(1))?.is_some_and(|set| set.contains(args.at(2)));
    cx.reply.int(i64::from(found));
    Ok(())
}

fn smismember(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let set = as_set(cx.keys.read(cx.db, args.at(1)))?;
    cx.reply.array(args.len() - 2);
    for member in args.from(2) {
        cx.reply.int(i64::from(set.is_some_and(|set| set.contains(member))));
    }
    Ok(())
}

fn smembers(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let set = as_set(cx.keys.read(cx.db, args.at(1)))?;
    cx.reply.set(set.map_or(0, Set::len));
    for member in set.iter().flat_map(|set| set.iter()) {
        cx.reply.bulk(member.text(&mut itoa::Buffer::new()));
    }
    Ok(())
}

fn sscan(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let cursor = Cursor::parse(args.at(2))?;
    let Some(set) = as_set(cx.keys.read(cx.db, args.at(1)))? else {
        return cursor.answer(&mut cx.reply, 0, &Page::default());
    };
    let options = Options::parse(args, 3, Scanned::Set)?;
    let mut page = Page::default();
    let next = set.scan(cursor.position, options.count, |member| page.add(&options, member, None));
    cursor.answer(&mut cx.reply, next, &page)
}

#[cfg(test)]
mod tests {
    use crate::testing::{Bench, WRONG_TYPE};

    #[test]
    fn a_set_is_read_in_every_way() {
        let mut bench = Bench::new();
        bench.script(
            "SADD s 3 1 2 => 3
             SCARD s => 3
             SCARD none => 0
             SISMEMBER s 1 => 1
             SISMEMBER s x => 0
             SISMEMBER none x => 0
             SMISMEMBER s 1 x 2 => [1 0 1]
             SMISMEMBER none 1 => [0]
             SMEMBERS s => [1 2 3]
             SMEMBERS none => []
             SSCAN s 0 => [0 [1 2 3]]
             SSCAN s 0 MATCH 2 => [0 [2]]
             SSCAN none 0 FOO => [0 []]
             SSCAN s x => ERR invalid cursor
             SET text v => OK",
        );
        for line in ["SCARD text", "SISMEMBER text a", "SMISMEMBER text a", "SMEMBERS text", "SSCAN text 0"] {
            bench.check(line, WRONG_TYPE);
        }
    }
}
