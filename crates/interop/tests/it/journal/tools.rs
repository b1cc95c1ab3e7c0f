//! Runs the commands of the manual in a directory of their own.

use std::path::PathBuf;
use std::process::Command;

use quorate_interop::{Process, Ran, Server, await_that, free_port, quorate, signal};
use serde_json::Value;
use tempfile::{NamedTempFile, TempDir};

pub(super) struct Tools {
    directory: TempDir,
    pub(super) environment: Vec<(String, String)>,
}

impl Tools {
    pub(super) fn new() -> Tools {
        let secret = ("QUORATE_LINK_SECRET".to_owned(), "a secret of the test".to_owned());
        Tools { directory: tempfile::tempdir().unwrap(), environment: vec![secret] }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The files in a directory, by their names. A missing directory has none.
    pub(super) fn files(&self, name: &str) -> Vec<PathBuf> {
        let mut files = Vec::from_iter(self.path(name).read_dir().into_iter().flatten().map(|it| it.unwrap().path()));
        files.sort();
        files
    }

    fn command(&self, line: &str) -> Command {
        let mut command = quorate(line);
        command.current_dir(&self.directory).envs(self.environment.clone());
        command
    }

    pub(super) fn run(&self, line: &str) -> Ran {
        Ran::of(&mut self.command(line))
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

    /// Starts the link of a migration, and waits until it follows. Returns its address, too.
    pub(super) fn start_migration(&self, from: &Server, to: &Server) -> (Service, String) {
        let at = format!("127.0.0.1:{}", free_port());
        let link =
            self.start(&format!("link serve {} --dir link --listen {at} --from {}", to.address(), from.address()));
        await_that("the link follows", || self.run(&format!("link status {at}")).is_ok());
        (link, at)
    }

    pub(super) fn start(&self, line: &str) -> Service {
        let mut service = Service { process: None, command: self.command(line), log: NamedTempFile::new().unwrap() };
        service.restart();
        service
    }
}

/// A command that runs in the background.
pub(super) struct Service {
    process: Option<Process>,
    command: Command,
    log: NamedTempFile,
}

impl Service {
    pub(super) fn pid(&self) -> u32 {
        self.process.as_ref().unwrap().id()
    }

    /// All that it has printed since its first start.
    pub(super) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    pub(super) fn kill(&mut self) {
        self.process = None;
    }

    pub(super) fn restart(&mut self) {
        self.kill();
        self.process = Some(Process::logged(&mut self.command, self.log.path().to_owned()));
    }

    /// Waits for its end. Returns whether it has succeeded.
    pub(super) fn wait(&mut self) -> bool {
        self.process.as_mut().unwrap().await_end() == Some(0)
    }

    #[track_caller]
    pub(super) fn stop(&mut self) {
        signal(self.pid(), "-TERM");
        assert!(self.wait(), "it fails after SIGTERM");
    }
}
