//! LPOP, RPOP, LMPOP and their blocking forms BLPOP, BRPOP and BLMPOP: take elements from an end of a list.
//!
//! LMPOP and the blocking forms are propagated as the LPOP or RPOP that they performed.

use quorate_resp::ReplyWriter;
use quorate_values::list::End;

use super::{ENDS, LIST};
use crate::Arity::AtLeast;
use crate::exec::as_list;
use crate::pop::from_first;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec, Split, Timeout};

const POP: Spec = LIST
    .on_keys(Flags::FAST_WRITE.and(Flags::RETURNS_VALUES), &[(Keys::At(1), Access::READ_DELETE)])
    .complexity("O(N) for N elements");

const BPOP: Spec = LIST
    .on_keys(Flags::WRITE.and(Flags::BLOCKING), &[(Keys::Span { first: 1, last: -2, step: 1 }, Access::READ_DELETE)])
    .with_split(Split::FirstFound)
    .since("2.0.0")
    .complexity("O(N) for N keys");

/// BLMPOP timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]
pub(crate) static BLMPOP: Spec =
    Spec::of(LIST, "blmpop", AtLeast(5), |cx, args| from_first(cx, args, true, &ENDS, mpop))
        .on_keys(Flags::WRITE.and(Flags::BLOCKING), &[(Keys::Counted { count_at: 2 }, Access::READ_DELETE)])
        .with_split(Split::FirstFound)
        .since("7.0.0")
        .complexity("O(N+M) for N keys and M elements")
        .summary("Removes and returns elements from one end of the first non-empty list. Waits if all are empty.")
        .arguments(
            "timeout=double numkeys=integer key=key#0* where( left=token`LEFT` | right=token`RIGHT` ) \
             count=integer`COUNT`?",
        );

/// BLPOP key [key ...] timeout
pub(crate) static BLPOP: Spec = Spec::of(BPOP, "blpop", AtLeast(3), |cx, args| bpop(cx, args, End::Front))
    .summary("Removes and returns the first element of the first non-empty list. Waits if all are empty.")
    .arguments("key=key#0* timeout=double");

/// BRPOP key [key ...] timeout
pub(crate) static BRPOP: Spec = Spec::of(BPOP, "brpop", AtLeast(3), |cx, args| bpop(cx, args, End::Back))
    .summary("Removes and returns the last element of the first non-empty list. Waits if all are empty.")
    .arguments("key=key#0* timeout=double");

/// LMPOP numkeys key [key ...] LEFT|RIGHT [COUNT count]
pub(crate) static LMPOP: Spec =
    Spec::of(LIST, "lmpop", AtLeast(4), |cx, args| from_first(cx, args, false, &ENDS, mpop))
        .on_keys(Flags::WRITE.and(Flags::RETURNS_VALUES), &[(Keys::Counted { count_at: 1 }, Access::READ_DELETE)])
        .with_split(Split::FirstFound)
        .since("7.0.0")
        .complexity("O(N+M) for N keys and M elements")
        .summary("Removes and returns elements from one end of the first non-empty list.")
        .arguments("numkeys=integer key=key#0* where( left=token`LEFT` | right=token`RIGHT` ) count=integer`COUNT`?");

/// LPOP key [count]
pub(crate) static LPOP: Spec = Spec::of(POP, "lpop", AtLeast(2), |cx, args| pop(cx, args, End::Front))
    .summary("Removes and returns the first elements of a list. Removes the list with its last element.")
    .arguments("key=key#0 count=integer@6.2.0?");

/// RPOP key [count]
pub(crate) static RPOP: Spec = Spec::of(POP, "rpop", AtLeast(2), |cx, args| pop(cx, args, End::Back))
    .summary("Removes and returns the last elements of a list. Removes the list with its last element.")
    .arguments("key=key#0 count=integer@6.2.0?");

/// The event of a pop at this end, which is also the command's name.
pub(super) fn event(end: End) -> &'static str {
    match end {
        End::Front => "lpop",
        End::Back => "rpop",
    }
}

fn request(end: End) -> &'static [u8] {
    match end {
        End::Front => b"LPOP",
        End::Back => b"RPOP",
    }
}

fn pop(cx: &mut Exec<'_, '_>, args: Args<'_>, end: End) -> Outcome {
    let key = args.at(1);
    match args.len() {
        2 => {
            if !take_one(cx, key, end, None)? {
                cx.reply.null();
            }
        }
        3 => {
            let count = args.count(2).ok_or(CommandError::NotPositive)?;
            if as_list(cx.keys.find(cx.db, key))?.is_none() {
                cx.reply.null_array();
            } else {
                take(cx, key, end, count)?;
            }
        }
        _ => return Err(CommandError::Arity(event(end).to_owned())),
    }
    Ok(())
}

/// Takes one element and replies with it, after `name` if that is given. Returns false if there is no list.
fn take_one(cx: &mut Exec<'_, '_>, key: &[u8], end: End, name: Option<&[u8]>) -> Outcome<bool> {
    let reply = &mut cx.reply;
    let Some(mut entry) = cx.keys.modify(cx.db, key) else { return Ok(false) };
    let quorate_keyspace::ValueMut::List(list) = entry.value_mut() else { return Err(CommandError::WrongType) };
    let Some(element) = list.peek(end) else { return Ok(false) };
    if let Some(name) = name {
        reply.array(2);
        reply.bulk(name);
    }
    reply.bulk(element.text(&mut itoa::Buffer::new()));
    list.remove(end, 1);
    let empty = list.is_empty();
    drop(entry);
    taken(cx, key, end, 1, empty);
    Ok(true)
}

/// Takes up to `count` elements of an existing list, replies with them, and returns their number.
fn take(cx: &mut Exec<'_, '_>, key: &[u8], end: End, count: usize) -> Outcome<usize> {
    let Some(list) = as_list(cx.keys.find(cx.db, key))? else { return Ok(0) };
    let len = list.len();
    let amount = count.min(list.len());
    cx.reply.array(amount);
    let mut text = itoa::Buffer::new();
    match end {
        End::Front => {
            for element in list.iter().take(amount) {
                cx.reply.bulk(element.text(&mut text));
            }
        }
        End::Back => {
            for element in list.iter_rev().take(amount) {
                cx.reply.bulk(element.text(&mut text));
            }
        }
    }
    if amount > 0 {
        cx.with_list(key, |list, _| list.remove(end, amount))?;
        taken(cx, key, end, amount, amount == len);
    }
    Ok(amount)
}

/// Counts and notifies that `amount` elements were taken. Removes the key if it is `empty`.
pub(super) fn taken(cx: &mut Exec<'_, '_>, key: &[u8], end: End, amount: usize, empty: bool) {
    cx.announce(key, amount, Class::LIST, event(end));
    if empty {
        cx.drop_if_empty(key);
    }
}

fn bpop(cx: &mut Exec<'_, '_>, args: Args<'_>, end: End) -> Outcome {
    let last = args.len() - 1;
    let timeout = Timeout::seconds(args, last, cx.now)?;
    let keys = &args.words()[1..last];
    for &key in keys {
        if take_one(cx, key, end, Some(key))? {
            cx.propagate(&[request(end), key]);
            return Ok(());
        }
    }
    cx.wait(keys, timeout, ReplyWriter::null_array);
    Ok(())
}

/// Serves LMPOP from the list at `key`, and returns whether there is one.
fn mpop(cx: &mut Exec<'_, '_>, key: &[u8], end: End, count: usize) -> Outcome<bool> {
    if as_list(cx.keys.find(cx.db, key))?.is_none() {
        return Ok(false);
    }
    cx.reply.array(2);
    cx.reply.bulk(key);
    let amount = take(cx, key, end, count)?;
    cx.propagate(&[request(end), key, itoa::Buffer::new().format(amount).as_bytes()]);
    Ok(true)
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn elements_leave_at_both_ends_and_with_the_last_one_the_list() {
        let mut bench = Bench::new();
        bench.check("RPUSH l a b c d e", "5");
        bench.check("LPOP l", "a").propagates("LPOP l").notifies("lpop l");
        bench.check("RPOP l 2", "[e d]").propagates("RPOP l 2").notifies("rpop l");
        bench.check("LPOP l 0", "[]").propagates("").notifies("");
        bench.check("LPOP l 9", "[b c]").propagates("LPOP l 9").notifies("lpop l; del l").check("EXISTS l", "0");
        bench.check("LPOP l", "nil").check("RPOP l 1", "nil").propagates("").check("RPUSH l x", "1");
        bench.check("RPOP l", "x").notifies("rpop l; del l");
        bench.script(
            "LPOP l -1 => ERR value is out of range, must be positive
             LPOP l x => ERR value is out of range, must be positive
             LPOP l 1 2 => ERR wrong number of arguments for 'lpop' command
             RPOP l 1 2 => ERR wrong number of arguments for 'rpop' command
             SET text v => OK
             LPOP text => WRONGTYPE Operation against a key holding the wrong kind of value
             RPOP text 1 => WRONGTYPE Operation against a key holding the wrong kind of value",
        );
    }

    #[test]
    fn the_first_list_that_has_any_is_popped() {
        let mut bench = Bench::new();
        bench.check("RPUSH b 1 2 3", "3").check("SET text v", "OK");
        bench.check("LMPOP 2 a b LEFT COUNT 2", "[b [1 2]]").propagates("LPOP b 2").notifies("lpop b");
        bench.check("LMPOP 2 a b right", "[b [3]]").propagates("RPOP b 1").notifies("rpop b; del b");
        bench.check("LMPOP 2 a b RIGHT", "nil").propagates("");
        bench.script(
            "LMPOP 2 a text LEFT => WRONGTYPE Operation against a key holding the wrong kind of value
             LMPOP 0 a LEFT => ERR numkeys should be greater than 0
             LMPOP x a LEFT => ERR numkeys should be greater than 0
             LMPOP 9 a LEFT => ERR syntax error
             LMPOP 1 a UP => ERR syntax error
             LMPOP 1 a LEFT COUNT => ERR syntax error
             LMPOP 1 a LEFT COUNT 0 => ERR count should be greater than 0
             LMPOP 1 a LEFT COUNT x => ERR count should be greater than 0
             LMPOP 1 a LEFT COUNT 1 COUNT 1 => ERR syntax error
             BLMPOP x 0 a LEFT => ERR numkeys should be greater than 0
             BLMPOP x 1 a LEFT => ERR timeout is not a float or out of range",
        );
    }

    #[test]
    fn who_finds_nothing_waits_and_replicas_never_do() {
        let mut bench = Bench::new();
        bench.check("BLPOP a b 0", "(waits for a b)").propagates("");
        bench.check("BRPOP a b 1.5", "(waits for a b until 1001500)");
        bench.check("BLMPOP 0.001 2 a b LEFT COUNT 9", "(waits for a b until 1000001)");
        bench.check("RPUSH b 1 2 3 4 5", "5");
        bench.check("BLPOP a b 0", "[b 1]").propagates("LPOP b").notifies("lpop b");
        bench.check("BRPOP a b 0", "[b 5]").propagates("RPOP b").notifies("rpop b");
        bench.check("BLMPOP 0 2 a b RIGHT COUNT 2", "[b [4 3]]").propagates("RPOP b 2");
        bench.check("BLPOP a b 0", "[b 2]").notifies("lpop b; del b");
        bench.script(
            "SET text v => OK
             BLPOP text 0 => WRONGTYPE Operation against a key holding the wrong kind of value
             BLPOP a text 0 => WRONGTYPE Operation against a key holding the wrong kind of value
             BLPOP a -1 => ERR timeout is negative
             BLPOP a x => ERR timeout is not a float or out of range
             BRPOP a 1e100 => ERR timeout is out of range",
        );
        bench.origin = crate::Origin::Transaction;
        bench.check("BLPOP a 0", "nil").check("BRPOP a 0", "nil").check("BLMPOP 0 1 a LEFT", "nil");
    }
}
