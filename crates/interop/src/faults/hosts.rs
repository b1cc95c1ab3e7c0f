//! Runs one process on each host: starts it, sends it signals, and kills it.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::Lan;
use super::hardware::Hardware;
use crate::deadline::MISSED_DEADLINE;

/// Time limit for each condition that is awaited.
const LIMIT: Duration = Duration::from_secs(60);
/// Lines shown from the end of each log.
const SHOWN: usize = 25;

pub(crate) struct Hosts {
    pub(crate) lan: Lan,
    pub(crate) hardware: Hardware,
    processes: Vec<Option<Child>>,
    directory: tempfile::TempDir,
}

impl Hosts {
    /// Creates `hosts` hosts, without processes.
    pub(crate) fn create(hosts: usize) -> Result<Hosts, String> {
        let lan = Lan::create(hosts)?;
        let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
        let hardware = Hardware::create(directory.path(), hosts)?;
        Ok(Hosts { lan, hardware, processes: (0..hosts).map(|_| None).collect(), directory })
    }

    /// The directory with the files of all processes.
    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Leaves the directory where it is when the processes end.
    pub(crate) fn keep_directory(&mut self) {
        self.directory.disable_cleanup(true);
    }

    /// Writes the configuration file of a host's process.
    pub(crate) fn configure(&self, host: usize, text: &str) -> Result<(), String> {
        std::fs::write(self.file(host), text).map_err(|error| error.to_string())
    }

    fn file(&self, host: usize) -> PathBuf {
        self.directory.path().join(format!("host{host}.conf"))
    }

    /// Starts a host's process. Its arguments are the other words of `program`, its configuration file, and `options`.
    pub(crate) fn launch(&mut self, host: usize, program: &[OsString], options: &[&str]) -> Result<(), String> {
        let file = self.file(host);
        let log = std::fs::OpenOptions::new().create(true).append(true).open(file.with_extension("log"));
        let log = log.map_err(|error| error.to_string())?;
        let mut command = Command::new(&program[0]);
        command.args(&program[1..]).arg(file).args(options);
        let errors = log.try_clone().map_err(|error| error.to_string())?;
        command.stdin(Stdio::null()).stderr(errors).stdout(log);
        self.hardware.attach(host, &mut command);
        let child = self.lan.within(host, || command.spawn())?;
        let child = child.map_err(|error| format!("can't start {}: {error}", program[0].display()))?;
        self.processes[host] = Some(child);
        Ok(())
    }

    pub(crate) fn kill(&mut self, host: usize) {
        if let Some(mut child) = self.processes[host].take() {
            // The process may have ended already. A stopped one can be killed too.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Sends a signal to a host's process, and returns the time after that.
    pub(crate) fn signal(&self, host: usize, signal: Signal) -> Result<Instant, String> {
        let child = self.processes[host].as_ref().ok_or("the process does not run")?;
        let sent = kill_process(Pid::from_child(child), signal);
        sent.map(|()| Instant::now()).map_err(|error| error.to_string())
    }

    pub(crate) fn await_that(&self, what: &str, mut holds: impl FnMut() -> bool) -> Result<(), String> {
        let deadline = Instant::now() + LIMIT;
        while !holds() {
            if Instant::now() > deadline {
                let logs = self.logs();
                let mark = if logs.contains("panicked at ") { "" } else { MISSED_DEADLINE };
                return Err(format!("{mark}timed out after 60 s waiting until {what}\n{logs}"));
            }
            // Each question takes a thread and a connection, and must not disturb the measurement.
            std::thread::sleep(Duration::from_millis(25));
        }
        Ok(())
    }

    /// The last lines of each log.
    pub(crate) fn logs(&self) -> String {
        let mut text = String::new();
        for host in 0..self.processes.len() {
            let path = self.file(host).with_extension("log");
            let Ok(log) = std::fs::read_to_string(&path) else { continue };
            let lines: Vec<&str> = log.lines().collect();
            let end = lines[lines.len().saturating_sub(SHOWN)..].join("\n");
            text += &format!("---- {}\n{end}\n", path.display());
        }
        text
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for host in 0..self.processes.len() {
            self.kill(host);
        }
    }
}
