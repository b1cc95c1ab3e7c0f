//! The functions of the commands that need the server. They take a [`Cx`], so the command table below can't hold them.

use std::sync::{LazyLock, OnceLock};

use quorate_commands::{Args, Outcome, Spec};

use super::Cx;
use crate::data::table::{self, Runner, table};

pub type ServerRun = fn(&mut Cx<'_, '_>, Args<'_>) -> Outcome;

/// A command that needs the server, and the functions of it and its subcommands, by name ("" is the command itself).
pub type Entry = (&'static Spec, &'static [(&'static str, ServerRun)]);

static ENTRIES: OnceLock<Vec<Entry>> = OnceLock::new();

/// By [`table::Command::index`].
static FUNCTIONS: LazyLock<Box<[ServerRun]>> = LazyLock::new(|| {
    let none: ServerRun = |cx, _| unreachable!("{} is no command of the server", cx.command.full_name);
    let mut functions = vec![none; table().count()];
    for (spec, runs) in entries() {
        let top = table().by_own_name(spec.name);
        let named = top.subcommands.iter().map(|command| (command.spec.name, *command)).chain([("", top)]);
        for (name, command) in named.filter(|(_, command)| matches!(command.runner, Runner::Server)) {
            let run = runs.iter().find(|(of, _)| *of == name);
            functions[command.index] = run.unwrap_or_else(|| panic!("{} has no function", command.full_name)).1;
        }
    }
    functions.into()
});

/// Sets the commands that need the server. They are defined in `admin/`, so the program passes them in, first of all.
pub fn set_server_commands(entries: Vec<Entry>) {
    table::set_server_specs(entries.iter().map(|(spec, _)| *spec).collect());
    ENTRIES.get_or_init(|| entries);
}

#[cfg(not(test))]
fn entries() -> &'static [Entry] {
    ENTRIES.get().expect("the program sets them when it starts")
}

/// Unit tests begin in the middle of the program.
#[cfg(test)]
fn entries() -> &'static [Entry] {
    ENTRIES.get_or_init(crate::admin::table)
}

impl Cx<'_, '_> {
    /// Runs the function of [`Cx::command`], which is a [`Runner::Server`], and nothing else.
    #[inline]
    pub fn run_function(&mut self, args: Args<'_>) -> Outcome {
        FUNCTIONS[self.command.index](self, args)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_of_the_server_has_a_function() {
        assert_eq!(FUNCTIONS.len(), table().count());
    }
}
