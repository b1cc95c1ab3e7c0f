//! Completes the commands that the page advises, so that they work in any terminal of this machine.

use quorate_access::{LoginOptions, Target};
use serde_json::Value;

/// The options with which a command logs in as the dashboard does. The reader's terminal may be in another directory.
pub(super) fn login_words(options: &LoginOptions, target: &Target) -> Vec<String> {
    let mut words = options.words(target);
    for index in 1..words.len() {
        let is_path = ["--login", "--cacert", "--cacertdir", "--cert", "--key"].contains(&words[index - 1].as_str());
        if is_path && let Ok(path) = std::path::absolute(&words[index]) {
            words[index] = path.display().to_string();
        }
    }
    words
}

pub(super) fn complete(state: &mut Value, login_words: &[String]) {
    for list in ["problems", "warnings"] {
        for problem in state[list].as_array_mut().into_iter().flatten() {
            let text = problem["text"].as_str().unwrap_or_default();
            problem["text"] = crate::advice::completed(text, problem["node"].as_str(), login_words).into();
        }
    }
}
