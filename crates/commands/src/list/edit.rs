//! LSET, LINSERT, LREM and LTRIM: change elements within a list.

use quorate_values::list::{End, Needle};

use super::LIST;
use super::read::from_front;
use crate::Arity::Exactly;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// LINSERT key BEFORE|AFTER pivot element
pub(crate) static LINSERT: Spec = Spec::of(LIST, "linsert", Exactly(5), linsert)
    .on_keys(Flags::GROWING, &[(Keys::At(1), Access::INSERT)])
    .since("2.2.0")
    .complexity("O(N) for N elements up to the pivot")
    .summary("Inserts an element before or after another element of a list.")
    .arguments("key=key#0 where( before=token`BEFORE` | after=token`AFTER` ) pivot element");

/// LREM key count element
pub(crate) static LREM: Spec = Spec::of(LIST, "lrem", Exactly(4), lrem)
    .on_keys(Flags::WRITE, &[(Keys::At(1), Access::DELETE)])
    .complexity("O(N) for N elements")
    .summary("Removes elements that equal a value. Removes the list with its last element.")
    .arguments("key=key#0 count=integer element");

/// LSET key index element
pub(crate) static LSET: Spec = Spec::of(LIST, "lset", Exactly(4), lset)
    .on_keys(Flags::GROWING, &[(Keys::At(1), Access::UPDATE)])
    .complexity("O(log N) for N nodes, and O(M) for the elements of one")
    .summary("Replaces the element at an index.")
    .arguments("key=key#0 index=integer element");

/// LTRIM key start stop
pub(crate) static LTRIM: Spec = Spec::of(LIST, "ltrim", Exactly(4), ltrim)
    .on_keys(Flags::WRITE, &[(Keys::At(1), Access::DELETE)])
    .complexity("O(N) for N elements removed")
    .summary("Removes all elements outside a range of indices. Removes an empty list.")
    .arguments("key=key#0 start=integer stop=integer");

fn lset(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let element = args.at(3);
    let changed = cx.with_list(key, |list, limits| {
        let index = args.int(2)?;
        // Redis 8 and Valkey 9 only use the low 32 bits. So the lowest integer stands for the first element.
        let low = i64::from(index as i32);
        let place = |index: i64| from_front(index, list.len()).filter(|&index| index < list.len());
        let exact = place(index);
        let index = exact.or_else(|| place(low)).ok_or(CommandError::text("ERR index out of range"))?;
        list.set(index, element, limits);
        Outcome::Ok((index, exact.is_some()))
    })?;
    let (index, is_exact) = changed.ok_or(CommandError::NoSuchKey)??;
    cx.announce(key, 1, Class::LIST, "lset");
    if !is_exact {
        // Older servers refuse the index of the request.
        cx.propagate(&[b"LSET", key, itoa::Buffer::new().format(index).as_bytes(), element]);
    }
    cx.reply.ok();
    Ok(())
}

fn linsert(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let behind = args.choice(2, &[("BEFORE", 0), ("AFTER", 1)]).ok_or(CommandError::Syntax)?;
    let key = args.at(1);
    let pivot = Needle::new(args.at(3));
    let element = args.at(4);
    let Some(list) = crate::exec::as_list(cx.keys.find(cx.db, key))? else {
        cx.reply.int(0);
        return Ok(());
    };
    let Some(index) = list.position(&pivot) else {
        cx.reply.int(-1);
        return Ok(());
    };
    let len = cx.with_list(key, |list, limits| {
        list.insert(index + behind, element, limits);
        list.len()
    })?;
    cx.announce(key, 1, Class::LIST, "linsert");
    cx.reply.count(len.unwrap_or(0));
    Ok(())
}

fn lrem(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let needle = Needle::new(args.at(3));
    let (most, end) = match args.negatable(2)? {
        0 => (usize::MAX, End::Front),
        count @ 1.. => (usize::try_from(count).unwrap_or(usize::MAX), End::Front),
        count => (usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX), End::Back),
    };
    let gone = cx.with_list(key, |list, limits| list.remove_matching(&needle, most, end, limits))?.unwrap_or(0);
    cx.shrunk(key, gone, Class::LIST, "lrem");
    cx.reply.count(gone);
    Ok(())
}

fn ltrim(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let start = args.int(2)?;
    let stop = args.int(3)?;
    let gone = cx.with_list(key, |list, _| {
        let len = list.len();
        let kept = crate::span::of_elements(start, stop, len);
        list.remove_front(kept.start);
        list.remove_back(len - kept.end);
        len - kept.len()
    })?;
    if let Some(gone) = gone {
        // As in Redis, a trim that removed nothing still counts for watching clients and subscribers. Replicas don't
        // get it.
        cx.announce(key, gone, Class::LIST, "ltrim");
        cx.drop_if_empty(key);
    }
    cx.reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::{Bench, WRONG_TYPE};

    #[test]
    fn elements_are_replaced_by_index() {
        let mut bench = Bench::new();
        bench.check("RPUSH l a b c", "3").check("LSET l -1 z", "OK").propagates("LSET l -1 z").notifies("lset l");
        bench.check("LRANGE l 0 -1", "[a b z]").check("LSET l 3 x", "ERR index out of range").propagates("");
        bench.check("LSET l -4 x", "ERR index out of range").check("LSET none x y", "ERR no such key");
        bench.check("LSET l x y", "ERR value is not an integer or out of range").check("SET text v", "OK");
        bench.check("LSET text 0 x", WRONG_TYPE);
        bench.check("LSET l -9223372036854775808 first", "OK").propagates("LSET l 0 first");
        bench.check("LSET l 9223372036854775807 last", "OK").propagates("LSET l 2 last");
        bench.check("LRANGE l 0 -1", "[first b last]").check("LSET l 2147483647 x", "ERR index out of range");
    }

    #[test]
    fn elements_are_put_beside_a_pivot() {
        let mut bench = Bench::new();
        bench.check("RPUSH l a b 3", "3");
        bench.check("LINSERT l BEFORE a 0", "4").propagates("LINSERT l BEFORE a 0").notifies("linsert l");
        bench
            .check("LINSERT l after 3 4", "5")
            .check("LINSERT l AFTER a x", "6")
            .check("LRANGE l 0 -1", "[0 a x b 3 4]");
        bench.check("LINSERT l AFTER none x", "-1").propagates("").check("LINSERT none AFTER a x", "0");
        bench.check("LINSERT l BESIDE a x", "ERR syntax error").check("SET text v", "OK");
        bench.check("LINSERT text BEFORE a b", WRONG_TYPE);
    }

    #[test]
    fn matches_are_removed_from_the_end_that_the_count_says() {
        let mut bench = Bench::new();
        bench.check("RPUSH l x 1 x 2 x 3 x", "7");
        bench
            .check("LREM l 1 x", "1")
            .propagates("LREM l 1 x")
            .notifies("lrem l")
            .check("LRANGE l 0 -1", "[1 x 2 x 3 x]");
        bench.check("LREM l -2 x", "2").check("LRANGE l 0 -1", "[1 x 2 3]").check("LREM l 0 none", "0").propagates("");
        bench.check("LREM l 0 x", "1").check("LREM l 0 2", "1").check("LREM l 5 1", "1");
        bench.check("LREM l 0 3", "1").notifies("lrem l; del l").check("EXISTS l", "0").check("LREM l 0 3", "0");
        bench.check("LREM l x 3", "ERR value is not an integer or out of range").check("SET text v", "OK");
        bench.check("LREM text 0 x", WRONG_TYPE).check("LREM l -9223372036854775807 x", "0");
        bench.check(
            "LREM text -9223372036854775808 x",
            "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        );
    }

    #[test]
    fn what_is_outside_of_the_range_goes() {
        let mut bench = Bench::new();
        bench.check("RPUSH l a b c d e", "5");
        bench
            .check("LTRIM l 1 -2", "OK")
            .propagates("LTRIM l 1 -2")
            .notifies("ltrim l")
            .check("LRANGE l 0 -1", "[b c d]");
        bench.check("LTRIM l 0 -1", "OK").propagates("").notifies("ltrim l").check("LLEN l", "3");
        bench.check("LTRIM l 5 9", "OK").propagates("LTRIM l 5 9").notifies("ltrim l; del l").check("EXISTS l", "0");
        bench.check("LTRIM l 0 1", "OK").propagates("").notifies("").check("SET text v", "OK");
        bench.check("LTRIM text 0 1", WRONG_TYPE).check("LTRIM l x 1", "ERR value is not an integer or out of range");
    }
}
