//! The differences from both references that are deliberate. `docs/differences.md` describes them.

/// A kind of difference.
struct Known {
    commands: &'static [&'static str],
    /// A part of Quorate's reply that identifies it.
    given: &'static str,
    /// A part of the references' reply.
    expected: &'static str,
    why: &'static str,
}

const LENIENT: &str = "an empty weight counts as 0 as in Redis 7.0, whose replicas must repeat a SORT with STORE";
const SHORTEST: &str = "a score has its shortest text here too, and not 17 digits";

const DIFFERENCES: &[Known] = &[
    Known {
        commands: &["eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro"],
        given: "a nil value",
        expected: "",
        why: "Luau does not name the variable that is nil",
    },
    Known {
        commands: &["eval", "eval_ro", "function load", "script load"],
        given: "Error compiling",
        expected: "",
        why: "Luau words syntax errors in its own way",
    },
    Known {
        commands: &["exec"],
        given: " script: ",
        expected: "",
        why: "the error of a script names the script in a transaction, too",
    },
    Known {
        commands: &["hsetex"],
        given: "invalid expire time",
        expected: "",
        why: "the latest expiry of a field is that of Redis, not that of Valkey",
    },
    Known {
        commands: &["object encoding"],
        given: "int",
        expected: "",
        why: "an integral result of INCRBYFLOAT is stored as an integer",
    },
    Known {
        commands: &["zrangebylex", "zrevrangebylex"],
        given: "",
        expected: "",
        why: "the order of members with different scores has no meaning here",
    },
    Known { commands: &["sort", "sort_ro"], given: "", expected: "converted into double", why: LENIENT },
    Known { commands: &["zscan"], given: "", expected: "00000000", why: SHORTEST },
    Known { commands: &["zscan"], given: "", expected: "99999999", why: SHORTEST },
];

/// Why Quorate gives this reply; `None` if the difference is not deliberate.
pub(super) fn reason(command: &str, expected: &str, given: &str) -> Option<&'static str> {
    let is_it = |known: &&Known| {
        known.commands.contains(&command) && given.contains(known.given) && expected.contains(known.expected)
    };
    DIFFERENCES.iter().find(is_it).map(|known| known.why)
}
