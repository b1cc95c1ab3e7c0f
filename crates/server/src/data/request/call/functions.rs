//! The functions of the commands that need the server. They take a [`Cx`], so the command table below can't hold them.

use std::sync::{LazyLock, OnceLock};

use quorate_commands::{Args, Outcome, Spec};

use super::Cx;
use crate::data::table::{self, table};

pub type ServerRun = fn(&mut Cx<'_, '_>, Args<'_>) -> Outcome;

/// A command that needs the server.
pub struct Entry {
    pub spec: &'static Spec,
    /// Its own function, and then those of its subcommands. A container has none.
    pub runs: Vec<Option<ServerRun>>,
}

static ENTRIES: OnceLock<Vec<Entry>> = OnceLock::new();

/// By [`table::Command::index`].
static FUNCTIONS: LazyLock<Box<[ServerRun]>> = LazyLock::new(|| {
    let none: ServerRun = |cx, _| unreachable!("{} is no command of the server", cx.command.full_name);
    let mut functions = vec![none; table().count()];
    for Entry { spec, runs } in entries() {
        let first = table().by_own_name(spec.name).index;
        for (offset, run) in runs.iter().enumerate() {
            functions[first + offset] = run.unwrap_or(none);
        }
    }
    functions.into()
});

/// Sets the commands that need the server. They are defined in `admin/`, so the program passes them in, first of all.
pub fn set_server_commands(entries: Vec<Entry>) {
    table::set_server_specs(entries.iter().map(|entry| entry.spec).collect());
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
    /// Runs the function of [`Cx::command`], which is a [`table::Runner::Server`], and nothing else.
    #[inline]
    pub fn run_function(&mut self, args: Args<'_>) -> Outcome {
        FUNCTIONS[self.command.index](self, args)
    }
}
