//! Completes the commands that a report advises, so that they log in as the reporting command does.

use quorate_topology::{Address, Health};

/// `node` is the subject of the problem.
pub(crate) fn completed(text: &str, node: Option<&str>, login_words: &[String]) -> String {
    quorate_advice::with_cli(&quorate_advice::with_options(text, login_words), login_words, node)
}

pub(crate) fn complete(health: &mut Health, login_words: &[String]) {
    for problem in health.problems.iter_mut().chain(&mut health.warnings) {
        let node = problem.node.as_ref().map(Address::to_string);
        problem.text = completed(&problem.text, node.as_deref(), login_words);
    }
}
