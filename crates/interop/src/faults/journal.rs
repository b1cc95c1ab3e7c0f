//! Records what is done to the hosts, as shell commands. `days/prelude.sh` defines the functions that they call.

use std::sync::{Arc, Mutex, MutexGuard};

#[derive(Default)]
struct Pages {
    script: String,
    /// Texts that differ in each run, with the shell variables that stand for them.
    variables: Vec<(String, String)>,
}

#[derive(Clone, Default)]
pub(crate) struct Journal(Arc<Mutex<Pages>>);

impl Journal {
    fn pages(&self) -> MutexGuard<'_, Pages> {
        self.0.lock().expect("no thread panics while it holds the journal")
    }

    /// Writes `variable` in place of `text` from now on.
    pub(crate) fn abbreviate(&self, text: impl ToString, variable: &str) {
        self.pages().variables.push((text.to_string(), variable.to_owned()));
    }

    /// Adds a command, unless it repeats the last one.
    pub(crate) fn note(&self, line: impl AsRef<str>) {
        let mut pages = self.pages();
        let line = pages
            .variables
            .iter()
            .fold(format!("\n{}\n", line.as_ref()), |line, (text, name)| line.replace(text, name));
        if !pages.script.ends_with(&line) {
            pages.script += &line[1..];
        }
    }

    pub(crate) fn script(&self) -> String {
        self.pages().script.clone()
    }
}

/// Joins words so that a shell reads them as they are. The variables of [`Journal::abbreviate`] still work in them.
pub(crate) fn quoted(words: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let quote = |word: &str| {
        if !word.is_empty() && word.chars().all(|char| char.is_ascii_alphanumeric() || "-_./:=,@+".contains(char)) {
            return word.to_owned();
        }
        let escape = |char| if "\"\\$`".contains(char) { format!("\\{char}") } else { String::from(char) };
        format!("\"{}\"", word.chars().map(escape).collect::<String>())
    };
    words.into_iter().map(|word| quote(word.as_ref())).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_the_words_that_were_noted() {
        let words = ["plain", "", "two words", "$HOME `id` \"it's\" \\b", "{1}a\n>b", "/old/file"];
        let journal = Journal::default();
        journal.abbreviate("/old", "$D");
        journal.note(format!("printf '%s|' {}", quoted(words)));
        let output =
            std::process::Command::new("sh").args(["-c", &journal.script()]).env("D", "/new").output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), words.join("|").replace("/old", "/new") + "|");
    }
}
