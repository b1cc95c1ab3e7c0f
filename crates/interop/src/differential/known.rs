//! The differences from both references that are deliberate. `docs/differences.md` describes them.

/// A kind of difference.
struct Known {
    commands: &'static [&'static str],
    /// A part of the request, in capitals.
    request: &'static str,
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
        request: "",
        given: "a nil value",
        expected: "",
        why: "Luau does not name the variable that is nil",
    },
    Known {
        commands: &["eval", "eval_ro", "function load", "script load"],
        request: "",
        given: "Error compiling",
        expected: "",
        why: "Luau words syntax errors in its own way",
    },
    Known {
        commands: &["exec"],
        request: "",
        given: " script: ",
        expected: "",
        why: "the error of a script names the script in a transaction, too",
    },
    Known {
        commands: &["hsetex"],
        request: "",
        given: "invalid expire time",
        expected: "",
        why: "the latest expiry of a field is that of Redis, not that of Valkey",
    },
    Known {
        commands: &["object encoding"],
        request: "",
        given: "int",
        expected: "",
        why: "an integral result of INCRBYFLOAT is stored as an integer",
    },
    Known {
        commands: &["zrangebylex", "zrevrangebylex", "zremrangebylex", "zlexcount"],
        request: "",
        given: "",
        expected: "",
        why: "the order of members with different scores has no meaning here",
    },
    Known { commands: &["sort", "sort_ro"], request: "", given: "", expected: "converted into double", why: LENIENT },
    Known {
        commands: &["sort", "sort_ro"],
        request: "* ALPHA",
        given: "[",
        expected: "[",
        why: "with ALPHA, elements of equal weight are ordered by their text",
    },
    Known { commands: &["zscan"], request: "", given: "", expected: "00000000", why: SHORTEST },
    Known { commands: &["zscan"], request: "", given: "", expected: "99999999", why: SHORTEST },
];

/// Why Quorate gives this reply; `None` if the difference is not deliberate.
pub(super) fn reason(command: &str, request: &str, expected: &str, given: &str) -> Option<&'static str> {
    let is_it = |known: &&Known| {
        known.commands.contains(&command)
            && request.to_uppercase().contains(known.request)
            && given.contains(known.given)
            && expected.contains(known.expected)
    };
    DIFFERENCES.iter().find(is_it).map(|known| known.why)
}

/// Whether a request may leave other data than at the references, although the replies are equal. They lose a value that is
/// restored with a TTL near 2^63.
pub(super) fn changes_other_data(words: &[Vec<u8>]) -> bool {
    words
        .windows(3)
        .any(|words| words[0].eq_ignore_ascii_case(b"RESTORE") && words[2] == i64::MAX.to_string().as_bytes())
}
