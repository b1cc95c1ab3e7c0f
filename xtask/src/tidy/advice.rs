//! Checks that log lines and `quorate status` recommend commands only through the crate `advice`, whose kinds have tests.

use proc_macro2::{TokenStream, TokenTree};

use super::Findings;
use super::source::{Source, Sources};

/// The crates whose texts reach a server's log or `quorate status`.
const CHECKED: &[&str] = &["cluster", "node", "replication", "sentinel", "server", "syncset", "tls", "topology"];
/// These answer one command or one click, and have no advice for a state.
const REPLIES: &[&str] = &[
    "cluster/src/balance/driver.rs",
    "cluster/src/failover/manual.rs",
    "cluster/src/orders/",
    "server/src/admin/",
    "server/src/data/",
    "topology/src/effect.rs",
    "topology/src/plan.rs",
];

pub(super) fn check(sources: &Sources<'_>, found: &mut Findings) {
    for source in &sources.0 {
        let Some(path) = source.path.strip_prefix("crates/") else { continue };
        let is_checked = path.split('/').next().is_some_and(|name| CHECKED.contains(&name));
        if is_checked && !source.is_test && !REPLIES.iter().any(|start| path.starts_with(start)) {
            check_tokens(source, source.text.parse().unwrap_or_default(), found);
        }
    }
}

fn check_tokens(source: &Source<'_>, tokens: TokenStream, found: &mut Findings) {
    for token in tokens {
        match token {
            TokenTree::Ident(name) if name == "doc" => return,
            TokenTree::Group(group) => check_tokens(source, group.stream(), found),
            TokenTree::Literal(text) => {
                let line = text.span().start().line;
                if recommends_command(&text.to_string()) && !source.is_test_line(line) {
                    found.push(source.path, line, "this text recommends a command; add a kind to crates/advice");
                }
            }
            TokenTree::Ident(_) | TokenTree::Punct(_) => {}
        }
    }
}

fn recommends_command(text: &str) -> bool {
    let words = text.split(|c: char| !c.is_alphanumeric() && c != '-');
    let words = Vec::from_iter(words.filter(|word| !word.is_empty() && *word != "it"));
    (0..words.len()).any(|at| match &words[at..] {
        // A user's right, and commands that only report.
        _ if words[..at].ends_with(&["may"]) || words[..at].ends_with(&["let", "this", "server"]) => false,
        [_, "quorate", "status", ..] | [_, "quorate", "link", "status", ..] => false,
        ["run" | "Run" | "send" | "Send", next, ..] => {
            ["quorate", "redis-cli"].contains(next) || (next.len() > 4 && next.chars().all(char::is_uppercase))
        }
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tidy::tree::Tree;

    #[test]
    fn commands_are_found_in_texts_but_not_in_comments() {
        let text = "/// Send it REJOIN.\nfn f() {\nlog!(\"Send it REJOIN\");\n\"or run quorate cluster fix\";\n\"run quorate status\"; }";
        let tree = Tree::of(&[("crates/node/src/a.rs", text)]);
        let mut found = Findings::default();
        let sources = Sources::parse(&tree, &mut found);
        check(&sources, &mut found);
        assert_eq!(found.places(), ["crates/node/src/a.rs:3", "crates/node/src/a.rs:4"]);
    }
}
