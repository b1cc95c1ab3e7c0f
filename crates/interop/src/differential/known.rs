//! The differences from both references that are deliberate. `docs/differences.md` describes them.

/// A kind of difference.
struct Known {
    commands: &'static [&'static str],
    /// A part of Quorate's reply that identifies it.
    given: &'static str,
    why: &'static str,
}

const DIFFERENCES: &[Known] = &[
    Known {
        commands: &["eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro"],
        given: "a nil value",
        why: "Luau does not name the variable that is nil",
    },
    Known {
        commands: &["eval", "eval_ro", "function load", "script load"],
        given: "Error compiling",
        why: "Luau words syntax errors in its own way",
    },
    Known {
        commands: &["exec"],
        given: " script: ",
        why: "the error of a script names the script in a transaction, too",
    },
    Known {
        commands: &["hsetex"],
        given: "invalid expire time",
        why: "the latest expiry of a field is that of Redis, not that of Valkey",
    },
    Known {
        commands: &["object encoding"],
        given: "int",
        why: "an integral result of INCRBYFLOAT is stored as an integer",
    },
    Known {
        commands: &["zscan"],
        given: "\"0.1\"",
        why: "ZSCAN prints the shortest text of a score in every encoding",
    },
    Known {
        commands: &["zrangebylex", "zrevrangebylex"],
        given: "",
        why: "the order of members with different scores has no meaning here",
    },
];

/// Why Quorate gives this reply; `None` if the difference is not deliberate.
pub(super) fn reason(command: &str, given: &str) -> Option<&'static str> {
    let is_it = |known: &&Known| known.commands.contains(&command) && given.contains(known.given);
    DIFFERENCES.iter().find(is_it).map(|known| known.why)
}
