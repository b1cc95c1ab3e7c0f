//! SPOP and SRANDMEMBER: random members of a set.
//!
//! Replicas can't repeat a random choice, so SPOP is propagated as the removal of the chosen members.

use quorate_keyspace::ValueMut;
use quorate_stdx::Rng;
use quorate_values::Set;
use quorate_values::listpack::Item;

use super::SET;
use crate::Arity::AtLeast;
use crate::exec::{answer_item, as_set};
use crate::sample::{Count, distinct, draw_distinct, pick, repeat};
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// SPOP key [count]
pub(crate) static SPOP: Spec = Spec::of(SET, "spop", AtLeast(2), spop)
    .on_keys(Flags::FAST_WRITE.and(Flags::RETURNS_VALUES), &[(Keys::At(1), Access::READ_DELETE)])
    .with_tips(&["nondeterministic_output"])
    .complexity("O(N) for N members taken; O(M) for a set of M members if there are several")
    .summary("Removes and returns one or more members of a set, chosen at random.")
    .arguments("key=key#0 count=integer@3.2.0?");

/// SRANDMEMBER key [count]
pub(crate) static SRANDMEMBER: Spec = Spec::of(SET, "srandmember", AtLeast(2), srandmember)
    .on_keys(Flags::READONLY, &[(Keys::At(1), Access::READ)])
    .with_tips(&["nondeterministic_output"])
    .complexity("O(N) for N members returned; O(M) for a set of M members if there are several")
    .summary("Returns one or more members of a set, chosen at random.")
    .arguments("key=key#0 count=integer@2.6.0?");

/// Maximum number of members in one propagated SREM.
const BATCH: usize = 1024;

/// Chooses `amount` different members, which the set must have.
fn choose<'s>(set: &'s Set, amount: usize, rng: &mut Rng) -> Vec<Item<'s>> {
    if set.is_cheap_to_draw(amount) {
        draw_distinct(amount, || set.random(rng), |member| *member)
    } else {
        pick(set.iter(), &distinct(set.len(), amount, rng)).collect()
    }
}

fn srandmember(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let count = match args.len() {
        2 => None,
        3 => Some(Count::parse(args, 2)?),
        _ => return Err(CommandError::Syntax),
    };
    let rng = &cx.keys.scope().rng;
    let set = as_set(cx.keys.read(cx.db, args.at(1)))?;
    let mut rng = rng.borrow_mut();
    match (count, set) {
        (None, _) => answer_item(&mut cx.reply, set.map(|set| set.random(&mut rng).expect("no set is empty"))),
        (Some(_), None) => cx.reply.array(0),
        (Some(Count::Repeating(amount)), Some(set)) => {
            cx.reply.array(amount);
            repeat(&mut cx.reply, cx.settings.max_string, amount, |reply| {
                let member = set.random(&mut rng).expect("a set has at least one member");
                reply.bulk(member.text(&mut itoa::Buffer::new()));
            })?;
        }
        (Some(Count::Distinct(amount)), Some(set)) => {
            let amount = amount.min(set.len());
            cx.reply.array(amount);
            for member in choose(set, amount, &mut rng) {
                cx.reply.bulk(member.text(&mut itoa::Buffer::new()));
            }
        }
    }
    Ok(())
}

fn spop(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    match args.len() {
        2 => spop_one(cx, args.at(1)),
        3 => spop_many(cx, args.at(1), args.count(2).ok_or(CommandError::NotPositive)?),
        _ => Err(CommandError::Syntax),
    }
}

fn spop_one(cx: &mut Exec<'_, '_>, key: &[u8]) -> Outcome {
    let rng = &cx.keys.scope().rng;
    let reply = &mut cx.reply;
    let effects = &mut cx.effects;
    let db = cx.db;
    let Some(mut entry) = cx.keys.modify(db, key) else {
        reply.null();
        return Ok(());
    };
    let ValueMut::Set(set) = entry.value_mut() else { return Err(CommandError::WrongType) };
    set.take_random(&mut rng.borrow_mut(), |member| {
        let mut buffer = itoa::Buffer::new();
        let member = member.text(&mut buffer);
        reply.bulk(member);
        effects.record(db, &[b"SREM", key, member]);
    });
    let empty = set.is_empty();
    drop(entry);
    cx.announce(key, 1, Class::SET, "spop");
    if empty {
        cx.drop_if_empty(key);
    }
    Ok(())
}

fn spop_many(cx: &mut Exec<'_, '_>, key: &[u8], count: usize) -> Outcome {
    let rng = &cx.keys.scope().rng;
    let set = as_set(cx.keys.find(cx.db, key))?;
    let Some(set) = set.filter(|_| count > 0) else {
        cx.reply.set(0);
        return Ok(());
    };
    let len = set.len();
    if count >= len {
        return spop_all(cx, key);
    }
    let members: Vec<Vec<u8>> =
        choose(set, count, &mut rng.borrow_mut()).iter().map(|member| member.to_vec()).collect();
    cx.with_set(key, |set, _| {
        for member in &members {
            assert!(set.remove(member), "chosen from the set");
        }
    })?;
    cx.announce(key, count, Class::SET, "spop");
    for batch in members.chunks(BATCH) {
        let mut words: Vec<&[u8]> = vec![b"SREM", key];
        words.extend(batch.iter().map(|member| &member[..]));
        cx.propagate(&words);
    }
    cx.reply.set(count);
    for member in &members {
        cx.reply.bulk(member);
    }
    Ok(())
}

/// Replies with all members, and removes the key.
fn spop_all(cx: &mut Exec<'_, '_>, key: &[u8]) -> Outcome {
    let set = as_set(cx.keys.find(cx.db, key))?;
    let len = set.map_or(0, Set::len);
    cx.reply.set(len);
    for member in set.iter().flat_map(|set| set.iter()) {
        cx.reply.bulk(member.text(&mut itoa::Buffer::new()));
    }
    cx.notify(Class::SET, "spop", key);
    cx.delete_instead(key, cx.keys.scope().lazy.server_del);
    cx.changed(len.saturating_sub(1));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use crate::testing::Bench;

    #[test]
    fn what_was_popped_is_what_replicas_remove() {
        let mut bench = Bench::new();
        bench.check("SADD s a b c d e", "5");
        let member = bench.run("SPOP s");
        bench.propagates(&format!("SREM s {member}")).notifies("spop s").check(&format!("SISMEMBER s {member}"), "0");
        let members = bench.run("SPOP s 2");
        bench.propagates(&format!("SREM s {}", &members[1..members.len() - 1])).check("SCARD s", "2");
        bench.check("SPOP s 0", "[]").propagates("");
        let members = bench.run("SPOP s 9");
        assert_eq!(members.split_whitespace().count(), 2);
        bench.propagates("DEL s").notifies("spop s; del s").check("EXISTS s", "0");
        bench.check("SPOP s", "nil").check("SPOP s 3", "[]").propagates("");
        bench.check("SADD s x", "1").check("SPOP s", "x").propagates("SREM s x").notifies("spop s; del s");
        bench.check("SPOP s -1", "ERR value is out of range, must be positive");
        bench.check("SPOP s x", "ERR value is out of range, must be positive").check("SPOP s 1 2", "ERR syntax error");
        bench.lazy.server_del = true;
        bench.check("SADD s x", "1").check("SPOP s 1", "[x]").propagates("UNLINK s");
    }

    #[test]
    fn members_are_chosen_as_the_count_says() {
        let mut bench = Bench::new();
        bench.script(
            "SADD s 1 2 3 => 3
             SRANDMEMBER s 5 => [1 2 3]
             SRANDMEMBER s 0 => []
             SRANDMEMBER none => nil
             SRANDMEMBER none 2 => []
             SRANDMEMBER s x => ERR value is not an integer or out of range
             SRANDMEMBER s 1 2 => ERR syntax error",
        );
        let seen: HashSet<String> = (0..50).map(|_| bench.run("SRANDMEMBER s")).collect();
        assert_eq!(seen.len(), 3);
        assert_eq!(bench.run("SRANDMEMBER s -10").split_whitespace().count(), 10);
        let pairs: HashSet<String> = (0..50).map(|_| bench.run("SRANDMEMBER s 2")).collect();
        assert_eq!(pairs.len(), 3);
    }
}
