//! Lists the commands, options and directives that a reference has and Quorate lacks.

use std::collections::BTreeSet;

use quorate_client::Reply;

use super::syntax;
use crate::{Make, Server, Talk as _};

/// One line for each thing that Quorate lacks: `command NAME`, `option COMMAND WORD` or `directive NAME`. If the
/// reference is not installed, prints a line and returns `None`.
///
/// # Panics
/// If a server does not answer.
pub fn lacking(version: Make) -> Option<BTreeSet<String>> {
    let reference = Server::of(version, &[])?;
    let server = Server::start(&[]);
    let mut ours = server.connect();
    let known = syntax::read(&server);
    let mut lines = BTreeSet::new();
    for syntax in syntax::read(&reference) {
        let name = syntax.command.replace(' ', "|");
        if known.iter().any(|known| known.command == syntax.command) {
            lines.extend(syntax.words_not_in(&known).iter().map(|word| format!("option {name} {word}")));
        } else {
            lines.insert(format!("command {name}"));
        }
    }
    let all = reference.connect().reply("CONFIG GET *");
    for name in all.pairs().map(|(name, _)| name.text()) {
        if ours.reply_to(&["CONFIG", "GET", &name]) == Reply::Array(Vec::new()) {
            lines.insert(format!("directive {name}"));
        }
    }
    Some(lines)
}
