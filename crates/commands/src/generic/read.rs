//! EXISTS, TYPE and TOUCH: the existence, type and access time of keys.

use super::GENERIC;
use crate::Arity::{AtLeast, Exactly};
use crate::{Access, Args, Exec, Flags, Keys, Outcome, Spec, Split};

const LOOK: Spec = GENERIC
    .on_keys(Flags::FAST_READ, &[(Keys::all_from(1), Access::LOOK)])
    .with_split(Split::Sum)
    .with_tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
    .complexity("O(N) for N keys");

/// EXISTS key [key ...]
pub(crate) static EXISTS: Spec = Spec::of(LOOK, "exists", AtLeast(2), exists)
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Counts the given keys that exist.")
    .arguments("key=key#0*");

/// TOUCH key [key ...]
pub(crate) static TOUCH: Spec = Spec::of(LOOK, "touch", AtLeast(2), touch)
    .since("3.2.1")
    .summary("Updates the access time of keys, and counts those that exist.")
    .arguments("key=key#0*");

/// TYPE key
pub(crate) static TYPE: Spec = Spec::of(GENERIC, "type", Exactly(2), type_of)
    .on_keys(Flags::FAST_READ, &[(Keys::At(1), Access::LOOK)])
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns the type of the value at a key.")
    .arguments("key=key#0");

fn exists(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let found = args.from(1).iter().filter(|key| cx.keys.inspect(cx.db, key).is_some()).count();
    cx.reply.count(found);
    Ok(())
}

fn touch(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let found = args.from(1).iter().filter(|key| cx.keys.access(cx.db, key)).count();
    cx.reply.count(found);
    Ok(())
}

fn type_of(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let name = cx.keys.inspect(cx.db, args.at(1)).map_or("none", |entry| entry.value().type_name());
    cx.reply.simple(name);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn keys_are_counted_as_often_as_they_are_named() {
        let mut bench = Bench::new();
        bench.script(
            "MSET a 1 b 2 => OK
             EXISTS a b none a => 3
             TOUCH a none => 1
             TYPE a => string
             TYPE none => none
             HSET h f v => 1
             TYPE h => hash
             SADD s m => 1
             TYPE s => set",
        );
        bench.now += 10_000;
        bench.check("OBJECT IDLETIME a", "10").check("EXISTS a", "1").check("TYPE a", "string");
        bench.check("OBJECT IDLETIME a", "10").check("TOUCH a", "1").check("OBJECT IDLETIME a", "0");
    }
}
