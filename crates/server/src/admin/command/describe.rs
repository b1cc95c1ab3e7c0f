//! Writes specifications in the form of COMMAND's replies.

use quorate_commands::{Access, Flags, Keys, Spec, Special, categories};
use quorate_resp::{Protocol, ReplyWriter};

use super::arguments;
use crate::admin::reply::Compound;
use crate::data::request::route;
use crate::data::table::Command;

/// The names of flags in COMMAND's replies.
static WORDS: [(Flags, &str); 19] = [
    (Flags::WRITE, "write"),
    (Flags::READONLY, "readonly"),
    (Flags::DENY_OOM, "denyoom"),
    (Flags::ADMIN, "admin"),
    (Flags::PUBSUB, "pubsub"),
    (Flags::NO_SCRIPT, "noscript"),
    (Flags::BLOCKING, "blocking"),
    (Flags::LOADING, "loading"),
    (Flags::STALE, "stale"),
    (Flags::SKIP_MONITOR, "skip_monitor"),
    (Flags::SKIP_SLOWLOG, "skip_slowlog"),
    (Flags::ASKING, "asking"),
    (Flags::FAST, "fast"),
    (Flags::NO_AUTH, "no_auth"),
    (Flags::NO_ASYNC_LOADING, "no_async_loading"),
    (Flags::NO_MULTI, "no_multi"),
    (Flags::ALLOW_BUSY, "allow_busy"),
    (Flags::ONLY_SENTINEL, "only_sentinel"),
    (Flags::TOUCHES_ARBITRARY_KEYS, "touches_arbitrary_keys"),
];

/// Flags that the first release reported, and the commands that no longer need them: blocking commands run in scripts
/// without waiting, and HEXPIRE needs no memory. They stay for programs that look for them.
static RELEASED: [(&str, &[&str]); 2] = [
    ("denyoom", &["hexpire", "hexpireat", "hpexpire", "hpexpireat"]),
    ("noscript", &["blmove", "blpop", "brpop", "brpoplpush", "bzpopmax", "bzpopmin"]),
];

/// The place of keys, as clients are told.
enum Place {
    Of(Keys),
    /// All arguments behind this word, which is searched from the end.
    Behind(&'static str),
}

/// The key specifications for clients. A few differ from those by which this server finds the keys.
fn specifications(spec: &Spec) -> Vec<(Place, Access)> {
    if spec.special == Special::Migrate {
        // Either the one key is the third argument, or that is empty and the keys are at the end.
        return vec![
            (Place::Of(Keys::At(3)), Access::READ_DELETE),
            (Place::Behind("KEYS"), Access::of(&["RW", "access", "delete", "incomplete"])),
        ];
    }
    // A shard channel is no key, but clients of a cluster must send the command to the node that serves its slot.
    let other = route::routed_otherwise(spec).map(|keys| (keys, Access::of(&["not_key"])));
    spec.keys.iter().copied().chain(other).map(|(keys, access)| (Place::Of(keys), access)).collect()
}

/// Whether a command may be called without any key, as in `EVAL script 0`.
pub(super) fn may_lack_keys(spec: &Spec) -> bool {
    spec.group == quorate_commands::Group::Scripting
}

/// Writes a set of simple strings.
pub(crate) fn words<S: AsRef<str>>(reply: &mut ReplyWriter<'_>, words: &[S]) {
    reply.set(words.len());
    for word in words {
        reply.simple(word.as_ref());
    }
}

/// Writes a command's entry in the replies of COMMAND and COMMAND INFO.
pub(super) fn info(reply: &mut ReplyWriter<'_>, command: &Command) {
    let protocol = reply.protocol();
    reply.raw(command.descriptions[usize::from(protocol == Protocol::Resp3)].get_or_init(|| {
        let mut bytes = Vec::new();
        entry(&mut ReplyWriter::new(&mut bytes, protocol), &command.full_name, command.spec, command.spec.subcommands);
        bytes.into()
    }));
}

/// Writes the entry of a command with this full name and these subcommands.
pub(crate) fn entry(reply: &mut ReplyWriter<'_>, name: &str, spec: &Spec, subcommands: &[&Spec]) {
    let specifications = specifications(spec);
    let (first, last, step) = legacy_range(&specifications);
    reply.array(10);
    reply.bulk(name.as_bytes());
    reply.int(spec.arity.wire());
    let mut flags: Vec<&str> = WORDS.iter().filter(|(flag, _)| spec.flags.has(*flag)).map(|(_, word)| *word).collect();
    if !spec.keys.is_empty() && may_lack_keys(spec) {
        flags.push("no_mandatory_keys");
    }
    if spec.flags.has(Flags::MOVABLE_KEYS) || spec.keys.iter().any(|(keys, _)| is_movable(*keys)) {
        flags.push("movablekeys");
    }
    flags.extend(RELEASED.iter().filter(|(_, commands)| commands.contains(&name)).map(|(word, _)| *word));
    words(reply, &flags);
    reply.int(first);
    reply.int(last);
    reply.int(step);
    let categories: Vec<String> = categories(spec).iter().map(|category| format!("@{category}")).collect();
    words(reply, &categories);
    reply.set(spec.tips.len());
    for tip in spec.tips {
        reply.bulk(tip.as_bytes());
    }
    reply.set(specifications.len());
    for (place, access) in &specifications {
        key_specification(reply, place, *access);
    }
    match subcommands.len() {
        // Redis and Valkey change the type if there is none.
        0 => reply.set(0),
        len => reply.array(len),
    }
    for subcommand in subcommands {
        entry(reply, &full_name(spec, subcommand), subcommand, &[]);
    }
}

/// The full name of a subcommand, for example `client|list`.
pub(crate) fn full_name(container: &Spec, subcommand: &Spec) -> String {
    format!("{}|{}", container.name, subcommand.name)
}

/// Whether first key, last key and step can't describe these keys.
fn is_movable(keys: Keys) -> bool {
    !matches!(keys, Keys::At(_) | Keys::Span { .. })
}

/// First key, last key and step, for clients that don't know key specifications.
fn legacy_range(specifications: &[(Place, Access)]) -> (i64, i64, i64) {
    let range = |place: &Place| match *place {
        Place::Of(Keys::At(index)) => Some((index as i64, index as i64, 1)),
        Place::Of(Keys::Span { first, last, step }) => Some((first as i64, i64::from(last), step as i64)),
        Place::Of(Keys::Counted { .. } | Keys::After { .. } | Keys::Parsed(_)) | Place::Behind(_) => None,
    };
    let mut ranges = specifications.iter().filter_map(|(place, _)| range(place));
    let Some(first) = ranges.next() else { return (0, 0, 0) };
    ranges.fold(first, |(first, last, step), (next_first, next_last, _)| {
        // Adjacent keys are combined into one range. Otherwise only the first range is reported.
        if last >= 0 && next_first == last + 1 { (first, next_last, step) } else { (first, last, step) }
    })
}

fn key_specification(reply: &mut ReplyWriter<'_>, place: &Place, access: Access) {
    reply.map(3);
    words(reply.field("flags"), access.flags());
    let keys = match *place {
        Place::Of(keys) => keys,
        Place::Behind(word) => {
            search_word(reply.field("begin_search"), word, -2);
            return search(reply.field("find_keys"), "range", &[("lastkey", -1), ("keystep", 1), ("limit", 0)]);
        }
    };
    reply.bulk(b"begin_search");
    match keys {
        Keys::At(index) | Keys::Span { first: index, .. } | Keys::Counted { count_at: index } => {
            search(reply, "index", &[("index", index as i64)]);
        }
        Keys::After { word, from, .. } => search_word(reply, word, from as i64),
        Keys::Parsed(_) => search(reply, "unknown", &[]),
    }
    reply.bulk(b"find_keys");
    match keys {
        Keys::At(_) => search(reply, "range", &[("lastkey", 0), ("keystep", 1), ("limit", 0)]),
        Keys::Span { first, last, step } => {
            // The reply counts from the first key, unless the last key is counted from the end.
            let last = if last < 0 { i64::from(last) } else { i64::from(last) - first as i64 };
            search(reply, "range", &[("lastkey", last), ("keystep", step as i64), ("limit", 0)]);
        }
        Keys::Counted { .. } => search(reply, "keynum", &[("keynumidx", 0), ("firstkey", 1), ("keystep", 1)]),
        Keys::After { many, .. } => {
            let (last, limit) = if many { (-1, 2) } else { (0, 0) };
            search(reply, "range", &[("lastkey", last), ("keystep", 1), ("limit", limit)]);
        }
        Keys::Parsed(_) => search(reply, "unknown", &[]),
    }
}

/// Writes that the keys are behind `word`. The search begins at the argument `from`, which is counted from the end if
/// it is negative.
fn search_word(reply: &mut ReplyWriter<'_>, word: &str, from: i64) {
    reply.map(2);
    reply.field("type").bulk(b"keyword");
    reply.field("spec").map(2);
    reply.field("keyword").bulk(word.as_bytes());
    reply.field("startfrom").int(from);
}

fn search(reply: &mut ReplyWriter<'_>, kind: &str, numbers: &[(&str, i64)]) {
    reply.map(2);
    reply.field("type").bulk(kind.as_bytes());
    reply.field("spec").map(numbers.len());
    for (name, number) in numbers {
        reply.field(name).int(*number);
    }
}

/// Writes the entry in COMMAND DOCS of a command with these subcommands.
pub(crate) fn documentation(reply: &mut ReplyWriter<'_>, spec: &Spec, subcommands: &[&Spec]) {
    let has_arguments = !spec.arguments.is_empty();
    let is_system = spec.flags.has(Flags::SYSTEM);
    let more = [is_system || spec.deprecated.is_some(), has_arguments, !subcommands.is_empty()];
    let of_deprecated = if spec.deprecated.is_some() { 2 } else { 0 };
    reply.map(4 + of_deprecated + more.into_iter().filter(|more| *more).count());
    reply.field("summary").bulk(spec.summary.as_bytes());
    reply.field("since").bulk(spec.since.as_bytes());
    reply.field("group").bulk(spec.group.name().as_bytes());
    reply.field("complexity").bulk(spec.complexity.as_bytes());
    if more[0] {
        let flags = [("syscmd", is_system), ("deprecated", spec.deprecated.is_some())];
        let flags: Vec<&str> = flags.into_iter().filter(|(_, holds)| *holds).map(|(flag, _)| flag).collect();
        words(reply.field("doc_flags"), &flags);
    }
    if let Some((since, other)) = spec.deprecated {
        reply.field("deprecated_since").bulk(since.as_bytes());
        reply.field("replaced_by").bulk(other.as_bytes());
    }
    if has_arguments {
        arguments::write(reply.field("arguments"), spec);
    }
    if !subcommands.is_empty() {
        reply.field("subcommands").map(subcommands.len());
        for subcommand in subcommands {
            let name = full_name(spec, subcommand);
            documentation(reply.field(&name), subcommand, &[]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::table::table;

    #[test]
    fn clients_learn_where_shard_channels_and_the_keys_of_migrate_are() {
        let range = |name: &str| legacy_range(&specifications(table().find(name.as_bytes()).unwrap().spec));
        let names = ["get", "mget", "spublish", "clusterscan", "ssubscribe", "sunsubscribe", "migrate"];
        let expected = [(1, 1, 1), (1, -1, 1), (1, 1, 1), (1, 1, 1), (1, -1, 1), (1, -1, 1), (3, 3, 1)];
        assert_eq!(names.map(range), expected);
    }

    #[test]
    fn no_subcommands_are_an_empty_set_in_resp3() {
        let mut out = Vec::new();
        let get = table().find(b"get").unwrap().spec;
        entry(&mut ReplyWriter::new(&mut out, Protocol::Resp3), "get", get, &[]);
        assert!(out.ends_with(b"\r\n~0\r\n"), "{}", out.escape_ascii());
    }
}
