//! HSET, HDEL and related commands: set and remove hash fields.

use super::HASH;
use crate::Arity::{AtLeast, Exactly};
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// HDEL key field [field ...]
pub(crate) static HDEL: Spec = Spec::of(HASH, "hdel", AtLeast(3), hdel)
    .on_keys(Flags::FAST_WRITE, &[(Keys::At(1), Access::DELETE)])
    .complexity("O(N) for N fields")
    .also(Flags::ELEMENTWISE.and(Flags::LOGS_DELETION))
    .summary("Removes fields of a hash. Removes the hash with its last field.")
    .arguments("key=key#0 field*");

/// HMSET key field value [field value ...]
pub(crate) static HMSET: Spec = Spec::of(HASH, "hmset", AtLeast(4), hmset)
    .on_keys(Flags::FAST_GROWING, &[(Keys::At(1), Access::UPDATE)])
    .replaced_by("4.0.0", "HSET")
    .complexity("O(N) for N fields")
    .also(Flags::ELEMENTWISE)
    .summary("Sets fields of a hash like HSET, and replies OK.")
    .arguments("key=key#0 data*{ field value }");

/// HSET key field value [field value ...]
pub(crate) static HSET: Spec = Spec::of(HASH, "hset", AtLeast(4), hset)
    .on_keys(Flags::FAST_GROWING, &[(Keys::At(1), Access::UPDATE)])
    .complexity("O(N) for N fields")
    .also(Flags::ELEMENTWISE)
    .summary("Sets fields of a hash. Creates the hash if it does not exist.")
    .arguments("key=key#0 data*{ field value }");

/// HSETNX key field value
pub(crate) static HSETNX: Spec = Spec::of(HASH, "hsetnx", Exactly(4), hsetnx)
    .on_keys(Flags::FAST_GROWING, &[(Keys::At(1), Access::INSERT)])
    .also(Flags::ELEMENTWISE)
    .summary("Sets a field of a hash if the field does not exist.")
    .arguments("key=key#0 field value");

fn hset(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let added = set_fields(cx, args, "hset")?;
    cx.reply.count(added);
    Ok(())
}

fn hmset(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    set_fields(cx, args, "hmset")?;
    cx.reply.ok();
    Ok(())
}

/// Sets the fields, and returns the number of new ones.
fn set_fields(cx: &mut Exec<'_, '_>, args: Args<'_>, name: &str) -> Outcome<usize> {
    if args.len() % 2 == 1 {
        return Err(CommandError::Arity(name.to_owned()));
    }
    let key = args.at(1);
    let pairs = args.from(2).as_chunks::<2>().0.iter();
    let count = pairs.len();
    let added = cx.with_hash_or_new(key, args.from(2).iter().step_by(2), |hash, limits| {
        if count > 1 {
            hash.reserve_for(args.from(2), limits);
        }
        pairs.filter(|pair| hash.insert(pair[0], pair[1], limits)).count()
    })?;
    cx.announce(key, count, Class::HASH, "hset");
    Ok(added)
}

fn hsetnx(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let field = args.at(2);
    let present = cx.hash(key)?.is_some_and(|hash| hash.contains(field));
    if !present {
        cx.with_hash_or_new(key, [&field], |hash, limits| hash.insert(field, args.at(3), limits))?;
        cx.announce(key, 1, Class::HASH, "hset");
    }
    cx.reply.int(i64::from(!present));
    Ok(())
}

fn hdel(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let fields = args.from(2);
    let removed = cx.with_hash(key, fields, |hash, _| fields.iter().filter(|field| hash.remove(field)).count())?;
    let removed = removed.unwrap_or(0);
    cx.shrunk(key, removed, Class::HASH, "hdel");
    cx.reply.count(removed);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::{Bench, WRONG_TYPE};

    #[test]
    fn fields_come_and_go_and_with_the_last_one_the_hash() {
        let mut bench = Bench::new();
        bench.check("HSET h a 1 b 2", "2").propagates("HSET h a 1 b 2").notifies("hset h");
        bench.script(
            "HSET h a 3 c 4 => 1
             HMSET h d 5 => OK
             HSETNX h a 9 => 0
             HSETNX h e 6 => 1
             HSETNX new a 1 => 1
             HGETALL h => [a 3 b 2 c 4 d 5 e 6]",
        );
        bench.check("HSET h a 1 b", "ERR wrong number of arguments for 'hset' command").propagates("");
        bench.check("HDEL h none", "0").propagates("").check("HDEL h a b a", "2").notifies("hdel h");
        bench.check("HDEL h c d e", "3").notifies("hdel h; del h").check("EXISTS h", "0");
        bench.check("SET s v", "OK").check("HDEL none a", "0");
        for line in ["HSET s a 1", "HSETNX s a 1", "HDEL s a"] {
            bench.check(line, WRONG_TYPE).propagates("");
        }
    }
}
