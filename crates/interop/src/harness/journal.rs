//! Runs the programs that change hosts, and records all that is done to the hosts as shell commands. `days/prelude.sh` defines the
//! functions that these call.

use std::io::Write as _;
use std::process::{Command, Stdio};

use crate::Shared;

#[derive(Default)]
struct Pages {
    script: String,
    /// Texts that differ in each run, with the shell variables that stand for them.
    variables: Vec<(String, String)>,
}

#[derive(Default)]
pub(crate) struct Journal(Shared<Pages>);

impl Journal {
    /// Writes `variable` in place of `text` from now on.
    pub(crate) fn abbreviate(&self, text: impl ToString, variable: &str) {
        self.0.lock().variables.push((text.to_string(), variable.to_owned()));
    }

    /// Adds a command, unless it repeats the last one.
    pub(crate) fn note(&self, line: impl AsRef<str>) {
        let mut pages = self.0.lock();
        let line = pages
            .variables
            .iter()
            .fold(format!("\n{}\n", line.as_ref()), |line, (text, name)| line.replace(text, name));
        if !pages.script.ends_with(&line) {
            pages.script += &line[1..];
        }
    }

    /// Like [`run`], with an entry in the journal.
    pub(crate) fn run(&self, words: &[&str], input: &str) -> Result<(), String> {
        let pipe =
            if input.is_empty() { String::new() } else { format!("printf '%s\\n' {} | ", quoted(input.lines())) };
        self.note(pipe + &quoted(words));
        run(words, input)
    }

    pub(crate) fn script(&self) -> String {
        self.0.lock().script.clone()
    }
}

/// Runs a program with this standard input.
pub(crate) fn run(words: &[&str], input: &str) -> Result<(), String> {
    let what = words.join(" ");
    let failed = |error: std::io::Error| format!("{what}: {error}");
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(failed)?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input.as_bytes()).map_err(failed)?;
    }
    let output = child.wait_with_output().map_err(failed)?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{what}: {}", String::from_utf8_lossy(&output.stderr).trim()))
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
