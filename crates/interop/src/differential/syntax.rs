//! Reads the commands with their arguments from COMMAND DOCS.

use std::collections::BTreeSet;

use quorate_client::Reply;

use crate::{Server, Talk as _};

/// Commands that are never sent, with the reason. A container stands for all of its subcommands.
const EXCLUDED: &[(&str, &[&str])] = &[
    ("ends the server or the connection", &["shutdown", "quit", "client kill"]),
    ("sends messages that belong to no request", &["monitor", "client tracking", "client reply"]),
    ("sends one reply for each channel", &["subscribe", "psubscribe", "ssubscribe"]),
    ("sends one reply for each channel", &["unsubscribe", "punsubscribe", "sunsubscribe"]),
    ("opens a connection", &["cluster meet", "failover", "migrate", "replicaof", "slaveof"]),
    ("belongs to a connection between servers", &["asking", "psync", "replconf", "restore-asking", "sync"]),
    ("changes later replies of all clients", &["client pause", "config resetstat", "config rewrite", "config set"]),
    ("is for developers of the server", &["debug", "pfdebug", "pfselftest", "script debug"]),
    ("writes a file", &["acl load", "acl save", "bgrewriteaof", "bgsave", "save"]),
    ("modules are not supported", &["module"]),
    ("does not depend on other requests", &["command docs", "command info", "command count", "lolwut"]),
];

/// Groups of commands that work on keys.
const DATA: &[&str] =
    &["bitmap", "generic", "geo", "hash", "hyperloglog", "list", "set", "sorted-set", "stream", "string"];

/// A command and its arguments.
#[derive(Debug)]
pub(super) struct Syntax {
    /// In small letters, with a space before the subcommand.
    pub(super) command: String,
    pub(super) group: String,
    pub(super) arguments: Vec<Argument>,
    /// How often the command is sent, relative to others.
    pub(super) weight: u64,
    /// The words that the other reference lacks, in capitals: the command's name, or some options.
    pub(super) exclusive: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Argument {
    pub(super) name: String,
    /// As in COMMAND DOCS, for example `integer`, `key` or `oneof`.
    pub(super) kind: String,
    pub(super) token: Option<String>,
    pub(super) is_optional: bool,
    pub(super) is_repeated: bool,
    /// Whether the token stands before each repetition.
    pub(super) repeats_token: bool,
    /// The arguments of a `block`, or the choices of a `oneof`.
    pub(super) parts: Vec<Argument>,
}

impl Syntax {
    fn read(command: String, fields: &Reply) -> Syntax {
        let group = fields.field("group").map(Reply::text).unwrap_or_default();
        let weight = match &*command {
            "multi" => 60,
            "watch" => 10,
            _ if DATA.contains(&group.as_str()) => 12,
            _ if command.contains(' ') => 1,
            _ => 3,
        };
        Syntax { command, group, arguments: arguments(fields), weight, exclusive: Vec::new() }
    }

    /// The words that a server with these commands lacks: the name of this command, or some of its options.
    pub(super) fn words_not_in(&self, others: &[Syntax]) -> Vec<String> {
        let Some(other) = others.iter().find(|other| other.command == self.command) else {
            return self.command.rsplit(' ').take(1).map(str::to_uppercase).collect();
        };
        tokens(&self.arguments).difference(&tokens(&other.arguments)).cloned().collect()
    }

    /// Whether the command works on keys.
    pub(super) fn is_data(&self) -> bool {
        DATA.contains(&self.group.as_str())
    }

    fn is_excluded(&self) -> bool {
        let is_of =
            |name: &&str| self.command.strip_prefix(*name).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '));
        // Help texts are Quorate's own.
        self.command.ends_with(" help") || EXCLUDED.iter().any(|(_, names)| names.iter().any(is_of))
    }
}

/// The commands that both servers have, as the first one describes them.
///
/// # Panics
/// If a server does not answer.
pub(super) fn common(one: &Server, other: &Server) -> Vec<Syntax> {
    let known = read(other);
    let mut common = read(one);
    common.retain(|syntax| !syntax.is_excluded() && known.iter().any(|known| known.command == syntax.command));
    // The order in the reply changes with each start of the server.
    common.sort_by(|one, other| one.command.cmp(&other.command));
    common
}

/// The commands for data that `own` and Quorate have, as `own` describes them. Those that `other` lacks in whole or in
/// part are sent more often.
pub(super) fn of_data(own: &Server, other: &Server, ours: &Server) -> Vec<Syntax> {
    let others = read(other);
    let mut syntaxes = common(own, ours);
    syntaxes.retain(Syntax::is_data);
    for syntax in &mut syntaxes {
        syntax.exclusive = syntax.words_not_in(&others);
        syntax.weight *= if syntax.exclusive.is_empty() && syntax.group != "stream" { 1 } else { 8 };
    }
    syntaxes
}

fn tokens(arguments: &[Argument]) -> BTreeSet<String> {
    let own = arguments.iter().filter_map(|argument| argument.token.as_deref()).map(str::to_uppercase);
    own.chain(arguments.iter().flat_map(|argument| tokens(&argument.parts))).collect()
}

pub(super) fn read(server: &Server) -> Vec<Syntax> {
    commands(&server.connect().reply("COMMAND DOCS"))
}

fn commands(docs: &Reply) -> Vec<Syntax> {
    let read = |(name, fields): (&Reply, &Reply)| match fields.field("subcommands").map(commands) {
        Some(subcommands) if !subcommands.is_empty() => subcommands,
        _ => vec![Syntax::read(name.text().to_lowercase().replace('|', " "), fields)],
    };
    docs.pairs().flat_map(read).collect()
}

fn arguments(fields: &Reply) -> Vec<Argument> {
    let read = |argument: &Reply| {
        let text = |name| argument.field(name).map(Reply::text);
        let has = |flag| argument.field("flags").into_iter().flat_map(Reply::items).any(|known| known.text() == flag);
        Argument {
            name: text("name").unwrap_or_default(),
            kind: text("type").unwrap_or_default(),
            token: text("token"),
            is_optional: has("optional"),
            is_repeated: has("multiple"),
            repeats_token: has("multiple_token"),
            parts: arguments(argument),
        }
    };
    fields.field("arguments").into_iter().flat_map(Reply::items).map(read).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use quorate_client::Reply::Array;

    use super::*;

    fn word(text: &str) -> Reply {
        Reply::Bulk(text.as_bytes().to_vec())
    }

    fn argument(name: &str, kind: &str, more: Vec<Reply>) -> Reply {
        Array([vec![word("name"), word(name), word("type"), word(kind)], more].concat())
    }

    /// Two commands, as a server describes them.
    pub(in crate::differential) fn samples() -> Vec<Syntax> {
        let flags = |flags: &[&str]| vec![word("flags"), Array(flags.iter().map(|flag| word(flag)).collect())];
        let members = argument("member", "string", flags(&["multiple"]));
        let sadd = Array(vec![
            word("group"),
            word("set"),
            word("arguments"),
            Array(vec![argument("key", "key", vec![]), members]),
        ]);
        let list_of_clients = Array(vec![word("group"), word("connection")]);
        let client = Array(vec![word("subcommands"), Array(vec![word("client|list"), list_of_clients])]);
        commands(&Array(vec![word("sadd"), sadd, word("client"), client]))
    }

    #[test]
    fn commands_and_subcommands_are_read_with_their_arguments() {
        let found = samples();
        assert_eq!(found.iter().map(|syntax| &*syntax.command).collect::<Vec<_>>(), ["sadd", "client list"]);
        let [key, members] = &found[0].arguments[..] else { panic!("{found:?}") };
        assert!(key.kind == "key" && !key.is_repeated && members.is_repeated && !members.is_optional);
        assert!(found[0].is_data() && !found[1].is_data());
    }

    #[test]
    fn a_container_is_excluded_with_its_subcommands() {
        let is_excluded = |command: &str| Syntax::read(command.to_owned(), &Reply::Null).is_excluded();
        assert!(is_excluded("module list") && is_excluded("client kill") && is_excluded("object help"));
        assert!(!is_excluded("client list") && !is_excluded("saver"));
    }
}
