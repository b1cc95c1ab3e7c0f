//! OBJECT: the encoding, access data and reference count of a value.

use quorate_keyspace::{AccessPolicy, decayed, idle_seconds};

use super::GENERIC;
use crate::Arity::Exactly;
use crate::{Access, Args, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// OBJECT subcommand ...
pub(crate) static OBJECT: Spec = Spec::container(GENERIC, "object", &[&ENCODING, &FREQ, &HELP, &IDLETIME, &REFCOUNT])
    .since("2.2.3")
    .summary("A container for commands that show how values are stored.");

const ASKING: Spec = GENERIC
    .on_keys(Flags::READONLY, &[(Keys::At(2), Access::LOOK)])
    .with_tips(&["nondeterministic_output"])
    .since("2.2.3");

static ENCODING: Spec = Spec::of(ASKING, "encoding", Exactly(3), encoding)
    .summary("Returns the internal encoding of a value.")
    .arguments("key=key#0");

static FREQ: Spec = Spec::of(ASKING, "freq", Exactly(3), freq)
    .since("4.0.0")
    .summary("Returns the access frequency of a key, as a logarithmic counter.")
    .arguments("key=key#0");

static IDLETIME: Spec = Spec::of(ASKING, "idletime", Exactly(3), idletime)
    .summary("Returns the seconds since the last access to a key.")
    .arguments("key=key#0");

static REFCOUNT: Spec = Spec::of(ASKING, "refcount", Exactly(3), refcount)
    .summary("Returns the number of references to a value, which is 1.")
    .arguments("key=key#0");

static HELP: Spec = Spec::help(GENERIC, help).since("6.2.0");

fn encoding(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    cx.reply.bulk_or_null(cx.keys.inspect(cx.db, args.at(2)).map(|entry| entry.encoding().as_bytes()));
    Ok(())
}

fn refcount(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    cx.reply.int_or_null(cx.keys.inspect(cx.db, args.at(2)).map(|_| 1));
    Ok(())
}

fn idletime(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let Some(access) = cx.keys.inspect(cx.db, args.at(2)).map(|entry| entry.access()) else {
        cx.reply.null();
        return Ok(());
    };
    if matches!(cx.keys.scope().access, AccessPolicy::Lfu { .. }) {
        return Err(CommandError::text(
            "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching \
             between policies at runtime LRU and LFU data will take some time to adjust.",
        ));
    }
    cx.reply.count(idle_seconds(access, cx.now) as usize);
    Ok(())
}

fn freq(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let Some(access) = cx.keys.inspect(cx.db, args.at(2)).map(|entry| entry.access()) else {
        cx.reply.null();
        return Ok(());
    };
    let AccessPolicy::Lfu { decay_minutes, .. } = cx.keys.scope().access else {
        return Err(CommandError::text(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when \
             switching between policies at runtime LRU and LFU data will take some time to adjust.",
        ));
    };
    cx.reply.count(decayed(access, cx.now, decay_minutes) as usize);
    Ok(())
}

fn help(cx: &mut Exec<'_, '_>, _args: Args<'_>) -> Outcome {
    cx.help(&[
        "OBJECT <subcommand> [<arg> ...]. Subcommands are:",
        "ENCODING <key>",
        "    Return the internal encoding of the key's value.",
        "FREQ <key>",
        "    Return the access frequency of the key, as a logarithmic counter (LFU policies only).",
        "IDLETIME <key>",
        "    Return the seconds since the last access to the key (not with LFU policies).",
        "REFCOUNT <key>",
        "    Return the number of references to the key's value.",
        "HELP",
        "    Print this help.",
    ])
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn values_are_described() {
        let mut bench = Bench::new();
        bench.script(
            "MSET n 5 t text => OK
             HSET h f v => 1
             SADD ints 1 2 => 2
             OBJECT ENCODING n => int
             OBJECT encoding t => embstr
             OBJECT ENCODING h => listpack
             OBJECT ENCODING ints => intset
             OBJECT ENCODING none => nil
             OBJECT REFCOUNT t => 1
             OBJECT REFCOUNT n => 1
             OBJECT REFCOUNT none => nil
             OBJECT IDLETIME none => nil
             OBJECT FREQ none => nil",
        );
        assert!(bench.run("OBJECT FREQ n").starts_with("ERR An LFU maxmemory policy is not selected"));
        assert!(bench.run("OBJECT HELP").starts_with("[OBJECT <subcommand>"));
    }
}
