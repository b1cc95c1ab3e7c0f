//! Says which two replies to a request count as equal. Sets have no order, for example, and no two servers read their
//! clocks at the same moment.

use std::mem::discriminant;

use quorate_client::Reply;

/// How the replies to a request are compared. Errors must always have the same text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rule {
    Exact,
    /// Lists may have another order.
    AnyOrder,
    /// Names and their values, in any order of the names.
    Pairs,
    /// A cursor and elements in any order. Replies count as equal if one of them is only a part.
    Scan,
    /// Numbers are times, which may differ by 1 %, and at most by this many units.
    Times(u64),
    /// As `Exact`, but without the fields that are times.
    Clocks,
    /// Elements are chosen at random, so only their number is compared.
    Random,
    /// Only the type is compared.
    Type,
}

const RULES: &[(Rule, &[&str])] = &[
    (Rule::AnyOrder, &["keys", "smembers", "sinter", "sunion", "sdiff", "hkeys", "hvals", "command list"]),
    (Rule::AnyOrder, &["acl cat", "acl getuser", "acl list", "acl users", "function list", "pubsub channels"]),
    (Rule::AnyOrder, &["pubsub shardchannels"]),
    (Rule::Pairs, &["hgetall", "config get"]),
    (Rule::Scan, &["scan", "hscan", "sscan", "zscan"]),
    (Rule::Times(5), &["ttl", "expiretime", "httl", "hexpiretime"]),
    (Rule::Times(5000), &["pttl", "pexpiretime", "hpttl", "hpexpiretime"]),
    (Rule::Clocks, &["hello", "xpending", "xinfo consumers", "xinfo groups", "xinfo stream"]),
    (Rule::Random, &["hrandfield", "randomkey", "spop", "srandmember", "zrandmember"]),
    (
        Rule::Type,
        &["acl genpass", "acl log", "client id", "client info", "client list", "dump", "function dump", "info"],
    ),
    (Rule::Type, &["function stats", "lastsave", "latency doctor", "latency graph", "latency histogram"]),
    (Rule::Type, &["latency history", "latency latest", "latency reset", "memory doctor", "memory malloc-stats"]),
    (Rule::Type, &["memory stats", "memory usage", "object freq", "object idletime", "object refcount", "role"]),
    (Rule::Type, &["slowlog get", "slowlog len", "time"]),
];

/// Fields whose values depend on the time, or on the connection.
const CLOCKS: &[&[u8]] = &[b"idle", b"inactive", b"seen-time", b"active-time", b"id"];

impl Rule {
    /// The rule for a command, in small letters, with these words.
    pub(super) fn of(command: &str, words: &[Vec<u8>]) -> Rule {
        // The server makes the ID of the entry from its clock.
        if command == "xadd" && words.iter().any(|word| word == b"*") {
            return Rule::Type;
        }
        if command == "xreadgroup" && words.iter().any(|word| word == b"CLAIM") {
            return Rule::Clocks;
        }
        let rule = RULES.iter().find(|(_, commands)| commands.contains(&command));
        rule.map_or(Rule::Exact, |(rule, _)| *rule)
    }

    pub(super) fn are_alike(self, one: &Reply, other: &Reply) -> bool {
        match (one, other) {
            (Reply::Error(one), Reply::Error(other)) => return without_place(one) == without_place(other),
            (Reply::Error(_), _) | (_, Reply::Error(_)) => return false,
            _ => {}
        }
        let has_same_type = discriminant(one) == discriminant(other);
        let lengths = |reply: &Reply| [reply.items().len(), reply.pairs().count()];
        match self {
            Rule::Exact => one == other,
            Rule::AnyOrder => sorted(one) == sorted(other),
            Rule::Pairs => sorted(&paired(one)) == sorted(&paired(other)),
            Rule::Scan => match (complete(one), complete(other)) {
                (Some(one), Some(other)) => sorted(one) == sorted(other),
                _ => has_same_type,
            },
            Rule::Times(most) => are_near(one, other, most),
            Rule::Clocks => without_clocks(one) == without_clocks(other),
            Rule::Random => has_same_type && lengths(one) == lengths(other),
            Rule::Type => has_same_type,
        }
    }
}

/// Whether two replies to EXEC count as equal. `rules` are those of the transaction's commands.
pub(super) fn are_all_alike(rules: &[Rule], one: &Reply, other: &Reply) -> bool {
    match (one, other) {
        (Reply::Array(one), Reply::Array(other)) if one.len() == rules.len() && other.len() == rules.len() => {
            rules.iter().zip(one.iter().zip(other)).all(|(rule, (one, other))| rule.are_alike(one, other))
        }
        _ => one == other,
    }
}

/// An error without the end that names the script. The two references write it differently.
fn without_place(error: &[u8]) -> &[u8] {
    const PLACE: &[u8] = b" script: ";
    let end = error.windows(PLACE.len()).position(|part| part == PLACE);
    &error[..end.unwrap_or(error.len())]
}

/// The reply with all lists in the order of their elements' text.
fn sorted(reply: &Reply) -> Reply {
    let in_order = |items: &[Reply]| {
        let mut items: Vec<Reply> = items.iter().map(sorted).collect();
        items.sort_by_cached_key(|item| format!("{item:?}"));
        items
    };
    match reply {
        Reply::Array(items) => Reply::Array(in_order(items)),
        Reply::Set(items) => Reply::Set(in_order(items)),
        Reply::Map(pairs) => {
            let mut pairs: Vec<(Reply, Reply)> =
                pairs.iter().map(|(name, value)| (sorted(name), sorted(value))).collect();
            pairs.sort_by_cached_key(|pair| format!("{pair:?}"));
            Reply::Map(pairs)
        }
        other => other.clone(),
    }
}

/// RESP2 has no maps, so names and values alternate there.
fn paired(reply: &Reply) -> Reply {
    match reply {
        Reply::Array(_) => Reply::Map(reply.pairs().map(|(name, value)| (name.clone(), value.clone())).collect()),
        other => other.clone(),
    }
}

/// The elements in the reply of a scan; `None` if there are more.
fn complete(reply: &Reply) -> Option<&Reply> {
    let Reply::Array(parts) = reply else { return None };
    match &parts[..] {
        [Reply::Bulk(cursor), elements] if cursor == b"0" => Some(elements),
        _ => None,
    }
}

fn are_near(one: &Reply, other: &Reply, most: u64) -> bool {
    match (one, other) {
        (Reply::Int(one), Reply::Int(other)) => one.abs_diff(*other) <= most.min(one.unsigned_abs() / 100),
        (Reply::Array(one), Reply::Array(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(one, other)| are_near(one, other, most))
        }
        _ => one == other,
    }
}

fn is_clock(name: &Reply) -> bool {
    matches!(name, Reply::Bulk(name) if CLOCKS.contains(&name.as_slice()))
}

fn without_clocks(reply: &Reply) -> Reply {
    match reply {
        Reply::Array(items) => {
            let mut items: Vec<Reply> = items.iter().map(without_clocks).collect();
            for index in 1..items.len() {
                if is_clock(&items[index - 1]) {
                    items[index] = Reply::Null;
                }
            }
            // A pending entry of a stream: its ID, perhaps its consumer, the time, and the number of deliveries.
            // An entry that was claimed has its fields in the place of the consumer.
            if let [Reply::Bulk(_), Reply::Bulk(_) | Reply::Array(_), time @ Reply::Int(_), Reply::Int(_)]
            | [Reply::Bulk(_), time @ Reply::Int(_), Reply::Int(_)] = &mut items[..]
            {
                *time = Reply::Null;
            }
            Reply::Array(items)
        }
        Reply::Map(pairs) => {
            let value = |name: &Reply, value: &Reply| if is_clock(name) { Reply::Null } else { without_clocks(value) };
            Reply::Map(pairs.iter().map(|(name, old)| (name.clone(), value(name, old))).collect())
        }
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bulk(text: &str) -> Reply {
        Reply::Bulk(text.as_bytes().to_vec())
    }

    fn list(items: &[&str]) -> Reply {
        Reply::Array(items.iter().map(|item| bulk(item)).collect())
    }

    #[test]
    fn each_command_tolerates_only_the_differences_of_its_rule() {
        let scan = |cursor: &str, items: &[&str]| Reply::Array(vec![bulk(cursor), list(items)]);
        let entry = |time| Reply::Array(vec![bulk("1-1"), bulk("alice"), Reply::Int(time), Reply::Int(1)]);
        let error = |text: &str| Reply::Error(text.into());
        for (command, one, other, are_alike) in [
            ("smembers", list(&["a", "b"]), list(&["b", "a"]), true),
            ("lrange", list(&["a", "b"]), list(&["b", "a"]), false),
            ("hgetall", list(&["a", "1", "b", "2"]), list(&["b", "2", "a", "1"]), true),
            ("hgetall", list(&["a", "1", "b", "2"]), list(&["a", "2", "b", "1"]), false),
            ("sscan", scan("0", &["a", "b"]), scan("0", &["b", "a"]), true),
            ("sscan", scan("5", &["a"]), scan("0", &["b", "a"]), true),
            ("sscan", scan("0", &["a"]), scan("0", &["b", "a"]), false),
            ("srandmember", list(&["a"]), list(&["b"]), true),
            ("srandmember", list(&["a"]), list(&[]), false),
            ("ttl", Reply::Int(1000), Reply::Int(999), true),
            ("ttl", Reply::Int(1000), Reply::Int(900), false),
            ("ttl", Reply::Int(-1), Reply::Int(-2), false),
            ("ttl", Reply::Int(-2), Reply::Int(1000), false),
            ("xpending", Reply::Array(vec![entry(3)]), Reply::Array(vec![entry(5)]), true),
            ("info", error("ERR x script: on @user_script:1."), error("ERR x script: f, on @user_script:1."), true),
            ("info", error("ERR x"), error("ERR y"), false),
            ("info", error("ERR x"), bulk("ERR x"), false),
        ] {
            assert_eq!(Rule::of(command, &[]).are_alike(&one, &other), are_alike, "{command}: {one:?}, {other:?}");
        }
    }

    #[test]
    fn each_reply_of_a_transaction_has_the_rule_of_its_command() {
        let rules = ["smembers", "lrange"].map(|command| Rule::of(command, &[]));
        let replies = |first: &[&str], second: &[&str]| Reply::Array(vec![list(first), list(second)]);
        let one = replies(&["a", "b"], &["a", "b"]);
        assert!(are_all_alike(&rules, &one, &replies(&["b", "a"], &["a", "b"])));
        assert!(!are_all_alike(&rules, &one, &replies(&["a", "b"], &["b", "a"])));
    }
}
