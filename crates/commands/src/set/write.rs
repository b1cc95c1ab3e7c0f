//! SADD, SREM and SMOVE: add, remove and move members.

use super::SET;
use crate::Arity::{AtLeast, Exactly};
use crate::exec::as_set;
use crate::{Access, Args, Class, Exec, Flags, Keys, Outcome, Spec, Split};

/// SADD key member [member ...]
pub(crate) static SADD: Spec = Spec::of(SET, "sadd", AtLeast(3), sadd)
    .on_keys(Flags::FAST_GROWING, &[(Keys::At(1), Access::INSERT)])
    .complexity("O(N) for N members")
    .also(Flags::ELEMENTWISE)
    .summary("Adds members to a set. Creates the set if it does not exist.")
    .arguments("key=key#0 member*");

/// SMOVE source destination member
pub(crate) static SMOVE: Spec = Spec::of(SET, "smove", Exactly(4), smove)
    .on_keys(Flags::FAST_WRITE, &[(Keys::At(1), Access::READ_DELETE), (Keys::At(2), Access::INSERT)])
    .with_split(Split::Member)
    .summary("Moves a member from one set to another.")
    .arguments("source=key#0 destination=key#1 member");

/// SREM key member [member ...]
pub(crate) static SREM: Spec = Spec::of(SET, "srem", AtLeast(3), srem)
    .on_keys(Flags::FAST_WRITE, &[(Keys::At(1), Access::DELETE)])
    .complexity("O(N) for N members")
    .also(Flags::ELEMENTWISE)
    .summary("Removes members of a set. Removes the set with its last member.")
    .arguments("key=key#0 member*");

fn sadd(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let members = args.from(2).iter();
    let added =
        cx.with_set_or_new(key, args.at(2), |set, limits| members.filter(|member| set.insert(member, limits)).count())?;
    if added > 0 {
        cx.announce(key, added, Class::SET, "sadd");
    }
    cx.reply.count(added);
    Ok(())
}

fn srem(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let members = args.from(2).iter();
    let removed = cx.with_set(key, |set, _| members.filter(|member| set.remove(member)).count())?.unwrap_or(0);
    cx.shrunk(key, removed, Class::SET, "srem");
    cx.reply.count(removed);
    Ok(())
}

fn smove(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let from = args.at(1);
    let to = args.at(2);
    let member = args.at(3);
    let Some(source) = as_set(cx.keys.find(cx.db, from))? else {
        cx.reply.int(0);
        return Ok(());
    };
    let present = source.contains(member);
    as_set(cx.keys.find(cx.db, to))?;
    cx.reply.int(i64::from(present));
    if !present || from == to {
        return Ok(());
    }
    cx.with_set(from, |set, _| set.remove(member))?;
    cx.shrunk(from, 1, Class::SET, "srem");
    if cx.with_set_or_new(to, member, |set, limits| set.insert(member, limits))? {
        cx.announce(to, 1, Class::SET, "sadd");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::{Bench, WRONG_TYPE};

    #[test]
    fn members_come_and_go_and_with_the_last_one_the_set() {
        let mut bench = Bench::new();
        bench.check("SADD s a b a", "2").propagates("SADD s a b a").notifies("sadd s");
        bench.check("SADD s a", "0").propagates("").check("SREM s none", "0").propagates("");
        bench.check("SREM s a", "1").notifies("srem s").check("SREM s b", "1").notifies("srem s; del s");
        bench.check("EXISTS s", "0").check("SREM s a", "0").check("SET text v", "OK");
        for line in ["SADD text a", "SREM text a", "SMOVE text s a"] {
            bench.check(line, WRONG_TYPE);
        }
    }

    #[test]
    fn a_member_moves_from_set_to_set() {
        let mut bench = Bench::new();
        bench.check("SADD a 1 2", "2").check("SADD b 2", "1").check("SET text v", "OK");
        bench.check("SMOVE a b 1", "1").propagates("SMOVE a b 1").notifies("srem a; sadd b");
        bench.check("SMOVE a b 3", "0").propagates("").check("SMOVE none text 1", "0").check("SMOVE a a 2", "1");
        bench.propagates("").check("SMOVE a text 9", WRONG_TYPE);
        bench.check("SMOVE a b 2", "1").notifies("srem a; del a").check("SMEMBERS b", "~[1 2]");
        bench.check("SMOVE b new 1", "1").check("SMEMBERS new", "[1]");
    }
}
