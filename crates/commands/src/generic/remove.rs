//! DEL and UNLINK: remove keys.

use super::GENERIC;
use crate::Arity::AtLeast;
use crate::{Access, Args, Exec, Flags, Keys, Outcome, Spec, Split};

const EACH: &[(Keys, Access)] = &[(Keys::all_from(1), Access::REMOVE)];
const REMOVING: Spec =
    GENERIC.with_split(Split::Sum).with_tips(&["request_policy:multi_shard", "response_policy:agg_sum"]);

/// DEL key [key ...]
pub(crate) static DEL: Spec =
    Spec::of(REMOVING, "del", AtLeast(2), |cx, args| remove(cx, args, cx.settings.lazy_user_del))
        .on_keys(Flags::WRITE, EACH)
        .complexity("O(N) for N keys, and O(M) for a key of M elements")
        .also(Flags::LOGS_DELETION)
        .summary("Removes keys.")
        .arguments("key=key#0*");

/// UNLINK key [key ...]
pub(crate) static UNLINK: Spec = Spec::of(REMOVING, "unlink", AtLeast(2), |cx, args| remove(cx, args, true))
    .on_keys(Flags::FAST_WRITE, EACH)
    .since("4.0.0")
    .complexity("O(1) for each key")
    .also(Flags::LOGS_DELETION)
    .summary("Removes keys, and may free their memory in the background.")
    .arguments("key=key#0*");

fn remove(cx: &mut Exec<'_, '_>, args: Args<'_>, lazily: bool) -> Outcome {
    let removed = args.from(1).iter().filter(|key| cx.delete(key, lazily)).count();
    cx.reply.count(removed);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn keys_are_removed_once() {
        let mut bench = Bench::new();
        bench.check("MSET a 1 b 2 c 3", "OK");
        bench.check("DEL a none b a", "2").propagates("DEL a none b a").notifies("del a; del b");
        bench.check("UNLINK c", "1").check("UNLINK c", "0").propagates("").check("DBSIZE", "0");
        bench.check("SET k v PX 10", "OK");
        bench.now += 10;
        bench.check("DEL k", "0");
    }
}
