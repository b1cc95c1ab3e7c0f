//! The differences from both references that are deliberate. `docs/differences.md` describes them.

use super::report::line;
use super::requests::Request;

/// A kind of difference.
struct Known {
    /// Empty for all commands.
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
    by_reply(
        &["eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro"],
        "a nil value",
        "Luau does not name the variable that is nil",
    ),
    by_reply(
        &["eval", "eval_ro", "function load", "script load"],
        "Error compiling",
        "Luau words syntax errors in its own way",
    ),
    by_reply(&["exec"], " script: ", "the error of a script names the script in a transaction, too"),
    by_reply(&["hsetex"], "invalid expire time", "the latest expiry of a field is that of Redis, not that of Valkey"),
    by_reply(&["object encoding"], "int", "an integral result of INCRBYFLOAT is stored as an integer"),
    by_reply(
        &["zrangebylex", "zrevrangebylex", "zremrangebylex", "zlexcount"],
        "",
        "the order of members with different scores has no meaning here",
    ),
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

/// The differences of the client port from one server. `docs/plain-port.md` describes them.
const ON_PLAIN_PORT: &[Known] = &[
    by_reply(&[], "can't be part of a request on several shards", "most commands of the server can't be taken back"),
    by_reply(&[], "after its SWAPDB", "a request on several shards uses no database that it has swapped"),
    by_reply(
        &[],
        "both use data and change its connection",
        "the gateway has the connection, and other nodes have the data",
    ),
    by_reply(&[], "refuses it inside a transaction", "a command for several nodes is not atomic"),
    by_reply(&[], "This command is about one node", "the client port stands for all nodes"),
    by_reply(&[], "embstr", "the copy of a short string doesn't show that it has been changed in place"),
];

/// A difference that Quorate's reply alone identifies.
const fn by_reply(commands: &'static [&'static str], given: &'static str, why: &'static str) -> Known {
    Known { commands, request: "", given, expected: "", why }
}

/// Why Quorate gives this reply; `None` if the difference is not deliberate.
pub(super) fn reason(is_plain: bool, request: &Request, expected: &str, given: &str) -> Option<&'static str> {
    let is_it = |known: &&Known| {
        (known.commands.is_empty() || known.commands.contains(&&*request.command))
            && line(request).to_uppercase().contains(known.request)
            && given.contains(known.given)
            && expected.contains(known.expected)
    };
    if is_plain { ON_PLAIN_PORT } else { DIFFERENCES }.iter().find(is_it).map(|known| known.why)
}

/// Whether a request may leave other data than at the references, although the replies are equal. They lose a value that is
/// restored with a TTL near 2^63.
pub(super) fn changes_other_data(words: &[Vec<u8>]) -> bool {
    words
        .windows(3)
        .any(|words| words[0].eq_ignore_ascii_case(b"RESTORE") && words[2] == i64::MAX.to_string().as_bytes())
}
