//! docs/commands.md, from the texts of COMMAND DOCS, DEBUG HELP and SENTINEL HELP.

use quorate_commands::{Flags, Group, Spec};
use quorate_server::admin::command::arguments::syntax;
use quorate_server::admin::debug;
use quorate_server::data::table::table;
use quorate_server::sentinel;

use super::{head, row};

const INTRODUCTION: &str = "# Every command

A server has the core commands of Redis 8.6, and most of those of Redis 8.8 and Valkey 9.1. [Some differ on purpose](differences.md).
Brackets mark optional arguments, and `<a | b>` a choice. FAILOVER also has the forms
[HOLD and CANCEL](protocols/handover.md#the-steps).

This page is generated from the texts that COMMAND DOCS and the HELP subcommands return.
";

const GROUPS: [(Group, &str); 16] = [
    (Group::Generic, "Keys"),
    (Group::String, "Strings"),
    (Group::Bitmap, "Bitmaps"),
    (Group::List, "Lists"),
    (Group::Hash, "Hashes"),
    (Group::Set, "Sets"),
    (Group::SortedSet, "Sorted sets"),
    (Group::Geo, "Geospatial indexes"),
    (Group::HyperLogLog, "HyperLogLog"),
    (Group::Stream, "Streams"),
    (Group::PubSub, "Pub/Sub"),
    (Group::Transactions, "Transactions"),
    (Group::Scripting, "Scripts and functions"),
    (Group::Connection, "Connections"),
    (Group::Server, "Server and replication"),
    (Group::Cluster, "Cluster"),
];

pub(super) fn page() -> String {
    let mut page = String::from(INTRODUCTION);
    let commands = table().commands();
    for command in commands {
        assert!(GROUPS.iter().any(|(group, _)| *group == command.spec.group), "{} has no section", command.full_name);
    }
    for (group, title) in GROUPS {
        page += &format!("\n## {title}\n\n{}", head(&["command", "meaning"]));
        for command in commands.iter().filter(|command| command.spec.group == group) {
            let all = std::iter::once(command).chain(&command.subcommands);
            page.extend(all.map(|command| described(&command.full_name, command.spec)));
        }
    }
    page += "\n## DEBUG\n\n`enable-debug-command` allows these subcommands. They are for tests, and some end the process.\n\n";
    page += &subcommands("DEBUG", debug::HELP, debug::subcommands());
    let shared: Vec<String> = sentinel::commands().filter(|name| *name != "sentinel").map(str::to_uppercase).collect();
    page +=
        "\n## Sentinel\n\nA Sentinel has the subcommands of SENTINEL below. Of a server's commands, it has these:\n\n";
    page += &shared.chunks(10).map(|names| names.join(", ")).collect::<Vec<_>>().join(",\n");
    page + ".\n\n" + &subcommands("SENTINEL", &sentinel::HELP[1..], sentinel::subcommands())
}

/// The names of the commands that a primary may send to its replicas, one a line.
pub(super) fn replicated() -> String {
    let mut names = vec!["exec", "multi", "publish", "spublish"];
    for command in table().commands() {
        let mut family = std::iter::once(command).chain(&command.subcommands);
        if family.any(|member| member.spec.flags.has(Flags::WRITE)) {
            names.push(&command.full_name);
        }
    }
    names.sort_unstable();
    names.join("\n") + "\n"
}

fn described(name: &str, spec: &Spec) -> String {
    assert!(spec.summary.ends_with('.'), "{name} needs a sentence as its summary");
    let call = format!("{} {}", name.replace('|', " ").to_uppercase(), syntax(spec));
    let deprecated = spec.deprecated.map(|(_, instead)| format!(" *Deprecated:* use {instead}.")).unwrap_or_default();
    row(&[&format!("`{}`", call.trim_end()), &[spec.summary, &deprecated].concat()])
}

/// The table of a help text, in which indented lines explain the line before them. It must explain each of `names` but HELP.
fn subcommands(command: &str, help: &[&str], names: impl Iterator<Item = &'static str>) -> String {
    let entries: Vec<&[&str]> = help.chunk_by(|_, next| next.starts_with(' ')).collect();
    for name in names.filter(|name| *name != "help") {
        let is_named = |entry: &&[&str]| entry[0].split(' ').next().is_some_and(|word| word.eq_ignore_ascii_case(name));
        assert!(
            entries.iter().any(|entry| is_named(entry) && entry.len() > 1),
            "{command} HELP does not explain {name}"
        );
    }
    let described = |entry: &&[&str]| {
        let text: Vec<&str> = entry[1..].iter().map(|line| line.trim()).collect();
        row(&[&format!("`{command} {}`", entry[0]), &text.join(" ").replace('<', "&lt;")])
    };
    head(&["command", "meaning"]) + &entries.iter().map(described).collect::<String>()
}
