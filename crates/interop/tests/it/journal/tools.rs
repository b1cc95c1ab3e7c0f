//! Runs the commands of the manual in a directory of their own.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

use quorate_interop::{Ran, Server, await_that, binary, quorate};
use serde_json::Value;
use tempfile::TempDir;

use super::now;

/// Options with which a backup is up to date within moments.
pub(super) const QUICK: &str = "--dir spool --upload-every 100ms";

pub(super) struct Tools {
    directory: TempDir,
    pub(super) environment: Vec<(String, String)>,
    /// The place of the backup.
    pub(super) location: String,
}

impl Tools {
    pub(super) fn new() -> Tools {
        let secret = ("QUORATE_LINK_SECRET".to_owned(), "a secret of the test".to_owned());
        Tools { directory: tempfile::tempdir().unwrap(), environment: vec![secret], location: "archive".to_owned() }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The complete files in a directory, by their names. A missing directory has none.
    pub(super) fn files(&self, name: &str) -> Vec<PathBuf> {
        let mut files = Vec::from_iter(self.path(name).read_dir().into_iter().flatten().map(|it| it.unwrap().path()));
        files.retain(|file| !file.to_string_lossy().contains("/.quorate-partial-"));
        files.sort();
        files
    }

    pub(super) fn run(&self, line: &str) -> Ran {
        Ran::of(quorate(line).current_dir(&self.directory).envs(self.environment.clone()))
    }

    /// All that a command has printed, which must succeed.
    #[track_caller]
    pub(super) fn must(&self, line: &str) -> String {
        let ran = self.run(line);
        ran.require(0, "");
        ran.said()
    }

    /// Null if the command prints no JSON.
    pub(super) fn json(&self, line: &str) -> Value {
        self.run(&format!("{line} --json")).json()
    }

    /// The first and the last time that can be restored.
    pub(super) fn span(&self) -> Option<(i64, i64)> {
        let list = self.json(&format!("backup list {}", self.location));
        let ranges = list["ranges"].as_array()?;
        ranges.first()?["from_ms"].as_i64().zip(ranges.last()?["to_ms"].as_i64())
    }

    /// Waits until the backup has all writes up to now.
    #[track_caller]
    pub(super) fn await_upload(&self) {
        let asked = now();
        await_that("the backup is up to date", || self.span().is_some_and(|(_, last)| last > asked));
    }

    /// Starts a backup with these options, and waits for its first upload.
    #[track_caller]
    pub(super) fn record(&self, source: SocketAddr, options: &str) -> Server {
        let backup = self.start(&format!("backup run {source} {} {options}", self.location));
        self.await_upload();
        backup
    }

    /// Starts a command in the background. [`Server::spawn`] starts it again.
    pub(super) fn start(&self, line: &str) -> Server {
        let mut words = Vec::from(["env", "-u", "REDISCLI_AUTH", "-u", "QUORATE_AUTH", "-C"].map(OsString::from));
        words.push(self.directory.path().into());
        words.extend(self.environment.iter().map(|(name, value)| format!("{name}={value}").into()));
        words.push(binary());
        words.extend(line.split_whitespace().map(OsString::from));
        Server::background(words)
    }
}
