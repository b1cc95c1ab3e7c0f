//! COMMAND for the commands of a Sentinel. The specifications are those of the server, except for SENTINEL, which a
//! server doesn't have.

use quorate_commands::{Arity, Flags, Group, Run, Spec};

use super::{COMMANDS, Cx, Outcome, unknown_subcommand};
use crate::admin::command::describe::{documentation, entry, full_name};
use crate::data::table::table;

use Arity::{AtLeast, Exactly};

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

const fn sub(name: &'static str, arity: Arity, since: &'static str, summary: &'static str) -> Spec {
    let (group, flags) = (Group::Sentinel, Flags::ADMIN);
    Spec { name, group, arity, flags, since, summary, run: Run::Server, ..Spec::BLANK }
}

/// The subcommands of SENTINEL, without those that only Quorate has. SENTINEL HELP shows those, too.
static SUBCOMMANDS: &[&Spec] = &[
    &sub("ckquorum", Exactly(3), "2.8.4", "Checks whether a failover could be authorized."),
    &sub("config", AtLeast(4), "6.2.0", "Shows or changes settings that apply to all primaries."),
    &sub("debug", AtLeast(2), "7.0.0", "Shows or changes the time settings of the protocol."),
    &sub("failover", AtLeast(3), "2.8.4", "Fails over without asking other Sentinels."),
    &sub("flushconfig", Exactly(2), "2.8.4", "Writes the configuration and the state to disk."),
    &sub("get-master-addr-by-name", Exactly(3), "2.8.4", "Returns the address of a primary."),
    &sub("get-primary-addr-by-name", Exactly(3), "8.0.0", "Returns the address of a primary."),
    &Spec { flags: Flags::LOADING.and(Flags::STALE), ..sub("help", Exactly(2), "6.2.0", "Describes the subcommands.") },
    &sub("info-cache", AtLeast(3), "3.2.0", "Returns the last INFO of primaries and their replicas."),
    &sub("is-master-down-by-addr", Exactly(6), "2.8.4", "Tells whether a primary seems down, and votes."),
    &sub("is-primary-down-by-addr", Exactly(6), "8.0.0", "Tells whether a primary seems down, and votes."),
    &sub("master", Exactly(3), "2.8.4", "Shows the state of a primary."),
    &sub("masters", Exactly(2), "2.8.4", "Shows the state of all primaries."),
    &sub("monitor", Exactly(6), "2.8.4", "Starts to monitor a primary."),
    &sub("myid", Exactly(2), "6.2.0", "Returns the ID of this Sentinel."),
    &sub("pending-scripts", Exactly(2), "2.8.4", "Shows running and waiting scripts."),
    &sub("primaries", Exactly(2), "8.0.0", "Shows the state of all primaries."),
    &sub("primary", Exactly(3), "8.0.0", "Shows the state of a primary."),
    &sub("remove", Exactly(3), "2.8.4", "Stops monitoring a primary."),
    &sub("replicas", Exactly(3), "5.0.0", "Shows the state of the replicas of a primary."),
    &sub("reset", Exactly(3), "2.8.4", "Forgets what is known about some primaries."),
    &sub("sentinels", Exactly(3), "2.8.4", "Shows the state of the other Sentinels of a primary."),
    &sub("set", AtLeast(5), "2.8.4", "Changes the settings of a primary."),
    &sub("simulate-failure", AtLeast(3), "3.2.0", "Makes this Sentinel crash after a given step."),
    &sub("slaves", Exactly(3), "2.8.0", "Shows the state of the replicas of a primary."),
];

static SENTINEL: Spec = Spec {
    run: Run::Container,
    complexity: "Depends on subcommand.",
    subcommands: SUBCOMMANDS,
    ..sub("sentinel", AtLeast(2), "2.8.4", "A container for Sentinel commands.")
};

/// Commands and subcommands that COMMAND leaves out, as Redis' Sentinel does. QUIT and RESET belong to the connection.
/// DEBUG is for our tests, and exists in no other Sentinel. CLIENT CAPA and NO-TOUCH are about keys. CLIENT
/// MAINT_NOTIFICATIONS and SYNC-REPLICATION, and SYNCSET FORCE, INFO, LEAVE and RETIRE are about a server.
const UNLISTED: [&str; 11] = [
    "quit",
    "reset",
    "debug",
    "client|capa",
    "client|maint_notifications",
    "client|no-touch",
    "client|sync-replication",
    "syncset|force",
    "syncset|info",
    "syncset|leave",
    "syncset|retire",
];

/// A command with those of its subcommands that COMMAND lists.
type Listed = (&'static Spec, Vec<&'static Spec>);

fn all() -> Vec<Listed> {
    let names = COMMANDS.iter().map(|command| command.name).filter(|name| !UNLISTED.contains(name));
    let spec = |name: &str| match name {
        "sentinel" => Some(&SENTINEL),
        name => table().find(name.as_bytes()).map(|command| command.spec),
    };
    let with_subcommands = |spec: &'static Spec| {
        let is_listed = |sub: &&Spec| !UNLISTED.contains(&full_name(spec, sub).as_str());
        (spec, spec.subcommands.iter().copied().filter(is_listed).collect::<Vec<_>>())
    };
    names.filter_map(spec).map(with_subcommands).collect()
}

/// Finds a command, or a subcommand in the form `command|subcommand`. Also returns its full name.
fn find(name: &[u8]) -> Option<(String, Listed)> {
    let name = String::from_utf8_lossy(name).to_lowercase();
    all().into_iter().find_map(|(spec, subcommands)| {
        if spec.name == name {
            return Some((name.clone(), (spec, subcommands)));
        }
        let found = subcommands.into_iter().find(|sub| full_name(spec, sub) == name)?;
        Some((name.clone(), (found, Vec::new())))
    })
}

pub(super) fn command(cx: &mut Cx<'_>) -> Outcome {
    let sub = cx.text(1).to_lowercase();
    let words = cx.words;
    match (sub.as_str(), words.get(2..).unwrap_or_default()) {
        ("" | "info", []) => {
            let commands = all();
            let mut reply = cx.reply();
            reply.array(commands.len());
            for (spec, subcommands) in &commands {
                entry(&mut reply, spec.name, spec, subcommands);
            }
        }
        ("info", names) => {
            let mut reply = cx.reply();
            reply.array(names.len());
            for name in names {
                match find(name) {
                    Some((name, (spec, subcommands))) => entry(&mut reply, &name, spec, &subcommands),
                    None => reply.null_array(),
                }
            }
        }
        ("docs", names) => docs(cx, names),
        ("count", _) => cx.reply().count(all().len()),
        ("list", _) => {
            let with_subcommands = |(spec, subcommands): Listed| {
                let subcommands = subcommands.into_iter().map(|sub| full_name(spec, sub));
                std::iter::once(spec.name.to_owned()).chain(subcommands).collect::<Vec<_>>()
            };
            return cx.lines(&all().into_iter().flat_map(with_subcommands).collect::<Vec<_>>());
        }
        ("help", _) => return cx.lines(&HELP),
        ("getkeys" | "getkeysandflags", _) => return Err("ERR The command has no key arguments".to_owned()),
        _ => return Err(unknown_subcommand(cx)),
    }
    Ok(())
}

/// Writes the documentation of these commands, or of all if there are no names.
fn docs(cx: &mut Cx<'_>, names: &[&[u8]]) {
    let commands: Vec<(String, Listed)> = match names {
        [] => all().into_iter().map(|(spec, subcommands)| (spec.name.to_owned(), (spec, subcommands))).collect(),
        names => names.iter().filter_map(|name| find(name)).collect(),
    };
    let mut reply = cx.reply();
    reply.map(commands.len());
    for (name, (spec, subcommands)) in commands {
        reply.bulk(name.as_bytes());
        documentation(&mut reply, &name, spec, &subcommands);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentinel_is_described_with_all_subcommands_but_our_own() {
        let mut known: Vec<&str> = super::super::sentinel::all_subcommands().collect();
        for sub in SUBCOMMANDS {
            assert!(known.contains(&sub.name), "there is no SENTINEL {}", sub.name);
            known.retain(|name| *name != sub.name);
        }
        assert_eq!(known, ["explain", "forget", "tilt"]);
    }

    #[test]
    fn commands_are_found_by_their_full_names_in_any_case() {
        let found =
            |name: &str| find(name.as_bytes()).map(|(name, (spec, subcommands))| (name, spec.name, subcommands.len()));
        assert_eq!(found("PING"), Some(("ping".to_owned(), "ping", 0)));
        assert_eq!(found("Sentinel|Masters"), Some(("sentinel|masters".to_owned(), "masters", 0)));
        assert_eq!(found("sentinel").map(|(.., count)| count), Some(SUBCOMMANDS.len()));
        assert_eq!(found("syncset"), Some(("syncset".to_owned(), "syncset", 2)), "HELP and VOTE");
        for absent in ["get", "debug", "client|capa", "sentinel|tilt", "syncset|force", ""] {
            assert_eq!(found(absent), None, "{absent}");
        }
    }
}
