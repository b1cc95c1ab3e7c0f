//! The text of `quorate --help`. Names and purposes come from the commands themselves; this file only groups them by task.

use clap::Command;

/// Columns of a line with names of subcommands.
const WIDTH: usize = 100;
/// The column at which the purposes begin.
const INDENT: usize = 15;

struct Task {
    title: &'static str,
    commands: &'static [&'static str],
}

const TASKS: [Task; 7] = [
    Task { title: "Set up", commands: &["init", "server", "sentinel"] },
    Task { title: "Try on this machine", commands: &["up", "chaos", "down", "demo"] },
    Task { title: "Watch", commands: &["status", "doctor", "events", "top", "dashboard"] },
    Task { title: "Use", commands: &["proxy", "cli", "lock"] },
    Task { title: "Maintain", commands: &["password", "handover", "cluster"] },
    Task { title: "Back up, keep a standby, migrate", commands: &["backup", "link", "migrate"] },
    Task { title: "Repair files", commands: &["set-aside", "check-rdb", "check-aof"] },
];

/// The place of a command in all lists. Those without a task come last.
pub(crate) fn rank(command: &Command) -> usize {
    TASKS.iter().flat_map(|task| task.commands).take_while(|name| **name != command.get_name()).count()
}

/// The subcommands of `root` must be in the order of [`rank`].
pub(crate) fn text(root: &Command) -> String {
    let mut text = format!("{}\n\nUsage: quorate COMMAND [ARGUMENTS]\n", root.get_about().unwrap_or_default());
    text += "       quorate COMMAND --help\n       quorate --version\n";
    let mut last_title = "";
    for command in visible(root) {
        let task = TASKS.iter().find(|task| task.commands.contains(&command.get_name()));
        let title = task.map_or("Other", |task| task.title);
        if title != last_title {
            text += &format!("\n{title}:\n");
            last_title = title;
        }
        text += &entry(command);
    }
    format!("{text}\n{}", root.get_after_help().unwrap_or_default())
}

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|below| !below.is_hide_set())
}

/// The line of a command, and below it the names of its subcommands.
fn entry(command: &Command) -> String {
    let name = format!("  {} ", command.get_name());
    let mut text = format!("{name:INDENT$}{}", command.get_about().unwrap_or_default());
    let names = Vec::from_iter(visible(command).map(Command::get_name)).join(", ");
    if !names.is_empty() {
        let mut column = WIDTH;
        for word in format!("({names})").split(' ') {
            if column + word.len() >= WIDTH {
                text += &format!("\n{:INDENT$}{word}", "");
                column = INDENT;
            } else {
                text += &format!(" {word}");
            }
            column += word.len() + 1;
        }
    }
    text + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_begins_with_init_and_lists_each_command_once_also_a_new_one() {
        let root = crate::manual::command().subcommand(Command::new("novel").about("Do something new"));
        let help = text(&root);
        assert!(help.contains("--version\n\nSet up:\n  init "), "{help}");
        for command in root.get_subcommands() {
            assert_eq!(help.matches(&format!("\n  {} ", command.get_name())).count(), 1, "{command}: {help}");
        }
    }
}
