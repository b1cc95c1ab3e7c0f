//! Refuses the commands that may take a lock, while the server may have lost some (`lock-quarantine`).
//!
//! Libraries build locks from strings, hashes, lists and sets. So each command that may add data is refused, but for a SET that
//! extends a lock. Commands that release one add nothing.

use crate::exec::Origin;
use crate::string::set;
use crate::{Args, CommandError, Exec, Flags, Outcome, Spec};

impl Exec<'_, '_> {
    /// Call it before each data command.
    ///
    /// # Errors
    /// The quarantine refuses the command.
    #[inline(always)]
    pub fn pass_quarantine(&mut self, spec: &Spec, args: Args<'_>) -> Outcome {
        if self.settings.refuses_locks { check(self, spec, args) } else { Ok(()) }
    }
}

#[cold]
fn check(cx: &mut Exec<'_, '_>, spec: &Spec, args: Args<'_>) -> Outcome {
    let only_extends = spec.name == "set" && set::needs_key(cx, args);
    if !spec.flags.has(Flags::DENY_OOM) || only_extends || cx.origin == Origin::Replication {
        return Ok(());
    }
    Err(CommandError::text(
        "QUARANTINE This server may have lost locks in a restart. It grants no locks until the longest possible one has \
         expired (lock-quarantine).",
    ))
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn nothing_is_written_that_may_be_a_lock_and_a_held_one_can_be_extended_and_released() {
        let mut bench = Bench::new();
        bench.script("SET held v => OK");
        bench.settings.refuses_locks = true;
        let strings = ["SET k v", "SET k v NX PX 9", "SETNX k v", "SETEX k 9 v", "GETSET k v", "MSETNX k v", "INCR k"];
        let others = ["HINCRBY k me 1", "HSETNX k me 1", "ZADD k 1 me", "SADD k me", "RPUSH k me", "XADD k * me 1"];
        for lock in strings.into_iter().chain(others) {
            assert!(bench.run(lock).starts_with("QUARANTINE "), "{lock}");
        }
        bench.script("SET held v XX PX 9000 => OK\nSET held v IFEQ v => OK\nPEXPIRE held 9000 => 1\nDEL held => 1");
    }
}
