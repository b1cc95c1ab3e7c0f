//! COMMAND for the commands of a Sentinel. The specifications are those of the server, except for SENTINEL, which a
//! server doesn't have.

use quorate_commands::Spec;

use super::sentinel::{SENTINEL, SUBCOMMANDS};
use super::{COMMANDS, Cx, Outcome, unknown_subcommand};
use crate::admin::command::describe::{documentation, entry, full_name};
use crate::admin::reply::Compound;
use crate::data::table::table;

const HELP: [&str; 11] = [
    "COMMAND <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "(no subcommand)",
    "    Describe all commands.",
    "COUNT",
    "    Return the number of commands.",
    "DOCS [<command-name> ...]",
    "    Return the documentation of these commands (default: all).",
    "INFO [<command-name> ...]",
    "    Describe these commands (default: all).",
    "LIST",
    "    List the names of all commands.",
];

/// Commands and subcommands that COMMAND leaves out, as Redis' Sentinel does. QUIT and RESET belong to the connection.
/// DEBUG is for our tests, and exists in no other Sentinel. CLIENT CAPA and NO-TOUCH are about keys. CLIENT
/// MAINT_NOTIFICATIONS and SYNC-REPLICATION, and SYNCSET ALONE, FORCE, INFO, LEAVE and RETIRE are about a server. Only Quorate
/// has SENTINEL EXPLAIN, FORGET and TILT; SENTINEL HELP shows them.
const UNLISTED: [&str; 15] = [
    "quit",
    "reset",
    "debug",
    "client|capa",
    "client|maint_notifications",
    "client|no-touch",
    "client|sync-replication",
    "sentinel|explain",
    "sentinel|forget",
    "sentinel|tilt",
    "syncset|alone",
    "syncset|force",
    "syncset|info",
    "syncset|leave",
    "syncset|retire",
];

/// A command or a subcommand.
struct Listed {
    /// The full name, such as `sentinel|masters`.
    name: String,
    spec: &'static Spec,
    /// The subcommands that COMMAND lists.
    subcommands: Vec<&'static Spec>,
}

fn commands() -> impl Iterator<Item = Listed> {
    COMMANDS.iter().filter(|command| !UNLISTED.contains(&command.name)).filter_map(|command| {
        let (spec, mut subcommands) = match command.name {
            "sentinel" => (&SENTINEL, SUBCOMMANDS.iter().map(|sub| &sub.spec).collect()),
            name => table().find(name.as_bytes()).map(|command| (command.spec, command.spec.subcommands.to_vec()))?,
        };
        subcommands.retain(|sub| !UNLISTED.contains(&full_name(spec, sub).as_str()));
        Some(Listed { name: spec.name.to_owned(), spec, subcommands })
    })
}

/// Each command, followed by its subcommands.
fn every() -> impl Iterator<Item = Listed> {
    commands().flat_map(|command| {
        let parent = command.spec;
        let listed = move |spec| Listed { name: full_name(parent, spec), spec, subcommands: Vec::new() };
        let below = command.subcommands.clone().into_iter().map(listed);
        std::iter::once(command).chain(below)
    })
}

/// Finds a command, or a subcommand in the form `command|subcommand`.
fn find(name: &[u8]) -> Option<Listed> {
    let name = String::from_utf8_lossy(name).to_lowercase();
    every().find(|command| command.name == name)
}

pub(super) fn command(cx: &mut Cx<'_>) -> Outcome {
    let names = cx.words.get(2..).unwrap_or_default();
    let asked = || -> Vec<Option<Listed>> {
        if names.is_empty() { commands().map(Some).collect() } else { names.iter().map(|name| find(name)).collect() }
    };
    match (cx.text(1).to_lowercase().as_str(), names) {
        ("", []) | ("info", _) => {
            let asked = asked();
            let mut reply = cx.reply();
            reply.array(asked.len());
            for command in asked {
                match command {
                    Some(Listed { name, spec, subcommands }) => entry(&mut reply, &name, spec, &subcommands),
                    None => reply.null_array(),
                }
            }
        }
        ("docs", _) => {
            let asked = asked();
            let mut reply = cx.reply();
            reply.map(asked.iter().flatten().count());
            for Listed { name, spec, subcommands } in asked.into_iter().flatten() {
                documentation(reply.field(&name), spec, &subcommands);
            }
        }
        ("count", _) => return cx.count(commands().count()),
        ("list", _) => return cx.lines(&Vec::from_iter(every().map(|command| command.name))),
        ("help", _) => return cx.lines(&HELP),
        ("getkeys" | "getkeysandflags", _) => return Err("ERR The command has no key arguments".to_owned()),
        _ => return Err(unknown_subcommand(cx)),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_found_by_their_full_names_in_any_case() {
        let found =
            |name: &str| find(name.as_bytes()).map(|found| (found.name, found.spec.name, found.subcommands.len()));
        assert_eq!(found("PING"), Some(("ping".to_owned(), "ping", 0)));
        assert_eq!(found("Sentinel|Masters"), Some(("sentinel|masters".to_owned(), "masters", 0)));
        assert_eq!(found("sentinel").map(|(.., count)| count), Some(SUBCOMMANDS.len() - 3));
        for own in ["explain", "forget", "tilt"] {
            assert_eq!(found(&format!("sentinel|{own}")), None, "{own}");
        }
        assert_eq!(found("syncset"), Some(("syncset".to_owned(), "syncset", 3)), "HELP, LOCATE and VOTE");
        for absent in ["get", "debug", "client|capa", "syncset|force", ""] {
            assert_eq!(found(absent), None, "{absent}");
        }
    }
}
