//! LPUSH, RPUSH, LPUSHX and RPUSHX: add elements at an end of a list.

use quorate_values::list::End;

use super::LIST;
use crate::Arity::AtLeast;
use crate::{Access, Args, Class, Exec, Flags, Keys, Outcome, Spec};

const PUSH: Spec =
    LIST.on_keys(Flags::FAST_GROWING, &[(Keys::At(1), Access::INSERT)]).complexity("O(N) for N elements");

/// LPUSH key element [element ...]
pub(crate) static LPUSH: Spec = Spec::of(PUSH, "lpush", AtLeast(3), |cx, args| push(cx, args, End::Front))
    .summary("Adds elements at the start of a list. Creates the list if it does not exist.")
    .arguments("key=key#0 element*");

/// LPUSHX key element [element ...]
pub(crate) static LPUSHX: Spec = Spec::of(PUSH, "lpushx", AtLeast(3), |cx, args| push_if_there(cx, args, End::Front))
    .since("2.2.0")
    .summary("Adds elements at the start of a list if it exists.")
    .arguments("key=key#0 element*");

/// RPUSH key element [element ...]
pub(crate) static RPUSH: Spec = Spec::of(PUSH, "rpush", AtLeast(3), |cx, args| push(cx, args, End::Back))
    .summary("Adds elements at the end of a list. Creates the list if it does not exist.")
    .arguments("key=key#0 element*");

/// RPUSHX key element [element ...]
pub(crate) static RPUSHX: Spec = Spec::of(PUSH, "rpushx", AtLeast(3), |cx, args| push_if_there(cx, args, End::Back))
    .since("2.2.0")
    .summary("Adds elements at the end of a list if it exists.")
    .arguments("key=key#0 element*");

/// The event of a push at this end.
pub(super) fn event(end: End) -> &'static str {
    match end {
        End::Front => "lpush",
        End::Back => "rpush",
    }
}

fn push(cx: &mut Exec<'_, '_>, args: Args<'_>, end: End) -> Outcome {
    let key = args.at(1);
    let elements = args.from(2);
    let len = cx.with_list_or_new(key, |list, limits| {
        for element in elements {
            list.push(end, element, limits);
        }
        list.len()
    })?;
    cx.announce(key, elements.len(), Class::LIST, event(end));
    cx.reply.count(len);
    Ok(())
}

fn push_if_there(cx: &mut Exec<'_, '_>, args: Args<'_>, end: End) -> Outcome {
    let key = args.at(1);
    let elements = args.from(2);
    let len = cx.with_list(key, |list, limits| {
        for element in elements {
            list.push(end, element, limits);
        }
        list.len()
    })?;
    if len.is_some() {
        cx.announce(key, elements.len(), Class::LIST, event(end));
    }
    cx.reply.count(len.unwrap_or(0));
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::{Bench, WRONG_TYPE};

    #[test]
    fn elements_come_in_at_both_ends() {
        let mut bench = Bench::new();
        bench.check("RPUSH l c d", "2").propagates("RPUSH l c d").notifies("rpush l");
        bench.check("LPUSH l b a", "4").propagates("LPUSH l b a").notifies("lpush l");
        bench.check("LRANGE l 0 -1", "[a b c d]");
        bench.check("LPUSHX l 0", "5").notifies("lpush l").check("RPUSHX l e f", "7").notifies("rpush l");
        bench.check("LRANGE l 0 -1", "[0 a b c d e f]");
        bench.check("LPUSHX none x", "0").propagates("").notifies("").check("RPUSHX none x", "0").propagates("");
        bench.check("EXISTS none", "0").check("SET text v", "OK");
        for name in ["LPUSH", "RPUSH", "LPUSHX", "RPUSHX"] {
            bench.check(&format!("{name} text x"), WRONG_TYPE);
        }
    }
}
