//! Declares a command that needs the server: its specification, its function and its subcommands, all in one place.
//!
//! A [`Spec`] can't hold the function, because the crate `commands` knows no server. The setters are named like its fields.

use quorate_commands::{Access, Args, Arity, Flags, Group, Keys, Run, Spec, Special, Split};

use crate::data::request::call::functions::{Entry, ServerRun};

/// The command also runs during loading, and on a replica that refuses to serve stale data.
pub(super) const ANY_STATE: Flags = Flags::LOADING.and(Flags::STALE);
/// The same for a command of administrators, which no script may call.
pub(super) const OPERATOR: Flags = ANY_STATE.and(Flags::ADMIN).and(Flags::NO_SCRIPT);

/// The tips of commands that must succeed everywhere in a cluster.
pub(super) const TO_ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];
pub(super) const TO_ALL_SHARDS: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];

pub(super) struct Declaration {
    /// It lacks the subcommands.
    pub(super) spec: Spec,
    /// `None` for a container.
    run: Option<ServerRun>,
    subcommands: &'static [Declaration],
}

/// A command or a subcommand.
pub(super) const fn command(
    group: Group,
    name: &'static str,
    arity: Arity,
    flags: Flags,
    run: ServerRun,
) -> Declaration {
    let spec = Spec { name, group, arity, flags, run: Run::Server, ..Spec::BLANK };
    Declaration { spec, run: Some(run), subcommands: &[] }
}

/// A command of which only the subcommands can run.
pub(super) const fn container(group: Group, name: &'static str, subcommands: &'static [Declaration]) -> Declaration {
    let spec = Spec { name, group, arity: Arity::AtLeast(2), complexity: "Depends on subcommand.", ..Spec::BLANK };
    Declaration { spec, run: None, subcommands }
}

/// The usual subcommand HELP.
pub(super) const fn help(group: Group, since: &'static str, run: ServerRun) -> Declaration {
    command(group, "help", Arity::Exactly(2), ANY_STATE, run).about(since, "Explains the subcommands.")
}

impl Declaration {
    pub(super) const fn about(self, since: &'static str, summary: &'static str) -> Declaration {
        Declaration { spec: Spec { since, summary, ..self.spec }, ..self }
    }

    pub(super) const fn arguments(self, arguments: &'static str) -> Declaration {
        Declaration { spec: Spec { arguments, ..self.spec }, ..self }
    }

    pub(super) const fn complexity(self, complexity: &'static str) -> Declaration {
        Declaration { spec: Spec { complexity, ..self.spec }, ..self }
    }

    pub(super) const fn tips(self, tips: &'static [&'static str]) -> Declaration {
        Declaration { spec: Spec { tips, ..self.spec }, ..self }
    }

    pub(super) const fn categories(self, categories: &'static [&'static str]) -> Declaration {
        Declaration { spec: Spec { categories, ..self.spec }, ..self }
    }

    pub(super) const fn keys(self, keys: &'static [(Keys, Access)]) -> Declaration {
        Declaration { spec: Spec { keys, ..self.spec }, ..self }
    }

    pub(super) const fn special(self, special: Special) -> Declaration {
        Declaration { spec: Spec { special, ..self.spec }, ..self }
    }

    pub(super) const fn split(self, split: Split) -> Declaration {
        Declaration { spec: Spec { split, ..self.spec }, ..self }
    }

    pub(super) const fn reaches(self, reaches: fn(Args<'_>) -> bool) -> Declaration {
        Declaration { spec: Spec { reaches: Some(reaches), ..self.spec }, ..self }
    }

    pub(super) const fn replaced_by(self, since: &'static str, other: &'static str) -> Declaration {
        Declaration { spec: self.spec.replaced_by(since, other), ..self }
    }

    pub(super) const fn subcommands(self, subcommands: &'static [Declaration]) -> Declaration {
        Declaration { subcommands, ..self }
    }

    /// The form for the command table. It is never freed, as the table lives as long as the process.
    pub(super) fn entry(&'static self) -> Entry {
        let subcommands = Vec::from_iter(self.subcommands.iter().map(|sub| &sub.spec)).leak();
        let runs = std::iter::once(self).chain(self.subcommands).map(|command| command.run).collect();
        Entry { spec: Box::leak(Box::new(Spec { subcommands, ..self.spec })), runs }
    }
}
