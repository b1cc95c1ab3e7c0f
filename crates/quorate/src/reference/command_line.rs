//! docs/command-line.md, from the texts of `--help`.

use clap::{Arg, Command};

use super::{head, row};
use crate::manual;

const INTRODUCTION: &str = "# The command line

`quorate` is one program with these commands. `quorate COMMAND --help` prints the same texts, from which this page is generated.
`quorate --version` prints the version and the commit. All commands share [their units, JSON and exit statuses](targets.md).

";

pub(super) fn page() -> String {
    let mut root = manual::command();
    root.build();
    let mut page = String::from(INTRODUCTION) + &overview(&root, "quorate");
    for command in below(&root) {
        describe(&mut page, command, "quorate", &[]);
    }
    page
}

fn below(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|below| below.get_name() != "help" && !below.is_hide_set())
}

fn about(command: &Command) -> String {
    let about = command.get_about().unwrap_or_else(|| panic!("{} has no text", command.get_name()));
    format!("{}.", about.to_string().trim_end_matches('.'))
}

/// The table of a command's subcommands, with links to their sections.
fn overview(command: &Command, name: &str) -> String {
    let linked = |below: &Command| {
        let name = format!("{name} {}", below.get_name());
        row(&[&format!("[`{name}`](#{})", name.replace(' ', "-")), &about(below)])
    };
    head(&["command", "purpose"]) + &below(command).map(linked).collect::<String>()
}

/// Appends the sections of a command and of its subcommands. They leave out the `inherited` rows, which the parent's section has.
fn describe(page: &mut String, command: &Command, parent: &str, inherited: &[String]) {
    let name = format!("{parent} {}", command.get_name());
    let level = "#".repeat(name.split(' ').count());
    let shown = |argument: &&Arg| !argument.is_hide_set() && !["help", "version"].contains(&argument.get_id().as_str());
    let usage = command.clone().bin_name(&name).render_usage().to_string();
    let usage: Vec<&str> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    *page += &format!("\n{level} {name}\n\n{}\n\n```text\n{}\n```\n", about(command), usage.join("\n"));
    let (positional, options): (Vec<&Arg>, Vec<&Arg>) =
        command.get_arguments().filter(shown).partition(|argument| argument.is_positional());
    let rows: Vec<String> = positional.into_iter().chain(options).map(described).collect();
    let own: String = rows.iter().filter(|row| !inherited.contains(row)).cloned().collect();
    if !own.is_empty() {
        *page += &format!("\n{}{own}", head(&["argument", "meaning"]));
    }
    if let Some(text) = command.get_after_help() {
        *page += &format!("\n```text\n{}\n```\n", wrapped(text.to_string().trim_end()));
    }
    if below(command).next().is_some() {
        *page += &format!("\n{}", overview(command, &name));
    }
    for subcommand in below(command) {
        describe(page, subcommand, &name, &rows);
    }
}

/// The text in lines of at most 120 characters, unless a word is longer.
fn wrapped(text: &str) -> String {
    let mut out = String::new();
    for word in text.split_inclusive([' ', '\n']) {
        let column = out.rsplit('\n').next().unwrap_or_default().len();
        if column + word.trim_end().len() > 120 {
            out = format!("{}\n", out.trim_end());
        }
        out += word;
    }
    out
}

fn described(argument: &Arg) -> String {
    let help = argument.get_help().unwrap_or_else(|| panic!("{} has no text", argument.get_id()));
    let mut text = format!("{}.", help.to_string().trim_end_matches('.').replace('<', "&lt;"));
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        let values = values.iter().filter(|value| !value.is_hide_set()).map(|value| value.get_name().to_owned());
        let defaults = argument.get_default_values().iter().map(|value| value.to_string_lossy().into_owned());
        let facts: [(&str, Vec<String>); 2] = [("Values", values.collect()), ("Default", defaults.collect())];
        for (title, words) in facts.into_iter().filter(|(_, words)| !words.is_empty()) {
            text += &format!(" {title}: `{}`.", words.join("`, `"));
        }
    }
    let short = argument.get_short().filter(|_| argument.get_long().is_some());
    row(&[&format!("`{}{argument}`", short.map(|short| format!("-{short}, ")).unwrap_or_default()), &text])
}
