//! Runs `quorate` and other programs as an operator does: to their end, or in the background.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use serde_json::Value;

use crate::{await_that, binary, crash, field};

/// Prepares `quorate` with the words of `line`. It gets no input, and no password from the environment of the test.
pub fn quorate(line: &str) -> Command {
    let mut command = Command::new(binary());
    command.args(line.split_whitespace()).env_remove("REDISCLI_AUTH").env_remove("QUORATE_AUTH").stdin(Stdio::null());
    command
}

/// Runs [`quorate`] to its end.
pub fn tool(line: &str) -> Ran {
    Ran::of(&mut quorate(line))
}

/// A path in the repository.
pub fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

/// Builds the Debian package in a directory. The package of a debug build is large, so compression would only take time.
pub fn build_package(directory: &Path) {
    let mut build = Command::new(repository("deploy/debian/build.sh"));
    Ran::of(build.arg(binary()).arg(directory).env("COMPRESSION", "none")).must();
}

/// A size in `/proc/PID/status`, such as `VmHWM`, in bytes.
///
/// # Panics
/// If the process has ended.
pub fn memory_of(pid: u32, name: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    field(&status, name).trim_end_matches("kB").trim().parse::<u64>().expect("the process runs") << 10
}

/// A program that has ended.
#[derive(Debug)]
pub struct Ran {
    /// `None` if a signal has ended it.
    pub code: Option<i32>,
    pub out: String,
    pub errors: String,
    command: String,
}

impl Ran {
    /// Runs a program to its end.
    ///
    /// # Panics
    /// If it can't be started.
    pub fn of(command: &mut Command) -> Ran {
        let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        crate::deadline::HAS_RUN_PROGRAM.store(true, std::sync::atomic::Ordering::Relaxed);
        let [out, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text).into_owned());
        Ran { code: output.status.code(), out, errors, command: format!("{command:?}") }
    }

    pub fn is_ok(&self) -> bool {
        self.code == Some(0)
    }

    /// All that it has printed.
    pub fn said(&self) -> String {
        format!("{}{}", self.out, self.errors)
    }

    /// The same, as an error if it has failed.
    pub(crate) fn result(&self) -> Result<String, String> {
        if self.is_ok() { Ok(self.said()) } else { Err(self.said()) }
    }

    /// Its standard output as JSON; null if that is none.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_default()
    }

    /// Its standard output.
    ///
    /// # Panics
    /// If it has failed.
    #[track_caller]
    pub fn must(self) -> String {
        self.require(0, "");
        self.out
    }

    /// # Panics
    /// Unless it has ended with `code`, and has printed `text`.
    #[track_caller]
    pub fn require(&self, code: i32, text: &str) {
        assert!(self.code == Some(code) && self.said().contains(text), "expected {code} and {text:?}: {self}");
    }

    /// # Panics
    /// Unless it has failed, with `reason` on its standard error.
    #[track_caller]
    pub fn require_refusal(&self, reason: &str) {
        assert!(!self.is_ok() && self.errors.contains(reason), "expected a failure with {reason:?}: {self}");
    }
}

impl std::fmt::Display for Ran {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ended with {:?}\n{}\n{}", self.command, self.code, self.out, self.errors)
    }
}

/// A program in the background. It ends with the test, which fails if the program has crashed.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// The file whose end a failed test shows.
    log: Option<PathBuf>,
    /// The caller of [`Process::take_exit`] judges its end.
    is_judged: bool,
}

impl Process {
    /// # Panics
    /// If the program can't be started.
    pub fn start(command: &mut Command) -> Process {
        let child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        Process { child, log: None, is_judged: false }
    }

    /// Like [`Process::start`], and appends all output to a file. A failed test shows its end.
    pub fn logged(command: &mut Command, path: PathBuf) -> Process {
        let log = std::fs::File::options().create(true).append(true).open(&path).expect("the log can be opened");
        let errors = log.try_clone().expect("a descriptor can be duplicated");
        let mut process = Process::start(command.stdin(Stdio::null()).stdout(log).stderr(errors));
        process.log = Some(path);
        process
    }

    /// How it has ended; `None` if it runs. A crash then no longer fails the test by itself.
    pub(crate) fn take_exit(&mut self) -> Option<ExitStatus> {
        let status = self.try_wait().ok()??;
        self.is_judged = true;
        Some(status)
    }

    /// Sends a signal, such as `-TERM`.
    pub fn signal(&self, signal: &str) {
        crate::signal(self.id(), signal);
    }

    pub fn has_ended(&mut self) -> bool {
        !matches!(self.try_wait(), Ok(None))
    }

    /// Waits for its end, and returns its exit code; `None` if a signal has ended it.
    #[track_caller]
    pub fn await_end(&mut self) -> Option<i32> {
        await_that("the program ends", || self.has_ended());
        self.wait().ok()?.code()
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.child
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.child
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let name = self.log.as_ref().map_or("a program in the background".to_owned(), |log| log.display().to_string());
        let read = || self.log.as_ref().and_then(|log| std::fs::read_to_string(log).ok()).unwrap_or_default();
        if !self.is_judged {
            crash::stop(&mut self.child, &name, read);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_fails_the_test_unless_its_caller_has_taken_it() {
        for is_taken in [false, true] {
            let mut process = Process::start(Command::new("sh").args(["-c", "exit 101"]));
            await_that("it ends", || if is_taken { process.take_exit().is_some() } else { process.has_ended() });
            assert_eq!(std::panic::catch_unwind(|| drop(process)).is_ok(), is_taken);
        }
    }
}
