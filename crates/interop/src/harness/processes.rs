//! Runs one process on each host: starts it, sends it signals, and kills it.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::deployment::{Deployment, host_name};
use super::journal::quoted;
use crate::Process;
use crate::crash::end_of_log;
use crate::deadline::MISSED_DEADLINE;

/// Time limit for each condition that is awaited. It allows for several failovers on a busy machine.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Lines shown from the end of each log.
const SHOWN: usize = 25;

impl Deployment {
    /// The directory with the files of all processes.
    pub(crate) fn path(&self) -> &Path {
        self.place.path()
    }

    /// Leaves the directory where it is when the processes end, and returns it.
    pub(crate) fn keep_directory(&mut self) -> PathBuf {
        self.place.disable_cleanup(true);
        self.path().to_owned()
    }

    /// Adds a line to the shell script that repeats the run.
    pub(crate) fn note(&self, line: impl AsRef<str>) {
        self.lan.journal.note(line);
    }

    /// Gives the present addresses of all names to the clients, and to the file that programs see as `/etc/hosts`.
    pub(super) fn publish_names(&self) -> Result<(), String> {
        let names = BTreeMap::from_iter((0..self.lan.size()).map(|host| (host_name(host), self.lan.address(host))));
        // All versions have the same length, and replace each other in place. So a reader never finds the file empty.
        let text: String = names.iter().map(|(name, ip)| format!("{ip:<20} {name}\n")).collect();
        self.note(format!("printf '%s\\n' {} > hosts", quoted(names.iter().map(|(name, ip)| format!("{ip} {name}")))));
        self.directory.lock().names = names;
        let file = File::options().create(true).write(true).truncate(false).open(self.path().join("hosts"));
        file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(|error| error.to_string())
    }

    /// Prepares a program that can resolve the names of the hosts.
    pub(crate) fn command(&self, program: &OsStr) -> Command {
        if !self.layout.has_names {
            return Command::new(program);
        }
        let mut command = Command::new("unshare");
        command.args(["-m", "sh", "-c", r#"mount --bind "$0" /etc/hosts && exec "$@""#]);
        command.arg(self.path().join("hosts")).arg(program);
        command
    }

    /// Starts a program on a host. All its output goes to `output`.
    pub(crate) fn spawn(&self, host: usize, command: &mut Command, output: File) -> Result<Child, String> {
        let errors = output.try_clone().map_err(|error| error.to_string())?;
        let child = self.lan.within(host, || command.stdin(Stdio::null()).stderr(errors).stdout(output).spawn())?;
        child.map_err(|error| format!("can't start {}: {error}", command.get_program().display()))
    }

    /// Adds a text to the file `NAME.log`, and returns the file for more.
    pub(crate) fn append_log(&self, name: &str, text: &str) -> Result<File, String> {
        let file = File::options().create(true).append(true).open(self.path().join(format!("{name}.log")));
        let written = file.and_then(|mut file| file.write_all(text.as_bytes()).map(|()| file));
        written.map_err(|error| format!("can't write {name}.log: {error}"))
    }

    /// The file `NAME.log`; empty if there is none.
    pub(crate) fn read_log(&self, name: &str) -> String {
        String::from_utf8_lossy(&std::fs::read(self.path().join(format!("{name}.log"))).unwrap_or_default()).into()
    }

    /// All that the processes of a host have printed.
    pub(crate) fn log(&self, host: usize) -> String {
        self.read_log(&format!("host{host}"))
    }

    /// How often the logs of all hosts have this text.
    pub(crate) fn count_in_logs(&self, text: &str) -> usize {
        (0..self.client_host()).map(|host| self.log(host).matches(text).count()).sum()
    }

    pub(crate) fn pid(&self, host: usize) -> Option<u32> {
        self.processes.get(&host).map(|process| process.id())
    }

    /// How a host's process has ended, if it has, and was not killed. It is reported once.
    pub(crate) fn take_exit(&mut self, host: usize) -> Option<ExitStatus> {
        let status = self.processes.get_mut(&host)?.try_wait().ok()??;
        self.processes.remove(&host).map(|_| status)
    }

    /// The configuration file of a host's process.
    pub(crate) fn file(&self, host: usize) -> PathBuf {
        self.place.path().join(format!("host{host}.conf"))
    }

    /// Starts a host's process. Its arguments are the other words of `program`, its configuration file, and `options`.
    pub(crate) fn launch(&mut self, host: usize, program: &[OsString], options: &[&str]) -> Result<(), String> {
        let file = self.file(host);
        let words = quoted(program.iter().map(|word| word.to_string_lossy()));
        self.note(format!("start {host} {words} {} {}", file.display(), quoted(options)).trim_end());
        let mut command = self.command(&program[0]);
        command.args(&program[1..]).arg(file).args(options).envs(self.hardware[host].variables());
        let child = self.spawn(host, &mut command, self.append_log(&format!("host{host}"), "")?)?;
        self.processes.insert(host, Process::with_log(child, self.path().join(format!("host{host}.log"))));
        Ok(())
    }

    pub(crate) fn kill(&mut self, host: usize) {
        if self.processes.remove(&host).is_some() {
            self.note(format!("signal KILL {host}; ended {host}"));
        }
    }

    pub(crate) fn signal(&self, host: usize, signal: Signal) -> Result<(), String> {
        let child = self.processes.get(&host).ok_or("the process does not run")?;
        let names = [(Signal::STOP, "STOP"), (Signal::CONT, "CONT"), (Signal::TERM, "TERM")];
        let (_, name) = names.iter().find(|(known, _)| *known == signal).ok_or("the signal has no name")?;
        self.note(format!("signal {name} {host}"));
        kill_process(Pid::from_child(child), signal).map_err(|error| error.to_string())
    }

    /// Lets a host's process run for only 20 ms of every 100 ms.
    pub(super) fn throttle(&mut self, host: usize) -> Result<(), String> {
        let pid = Pid::from_child(self.processes.get(&host).ok_or("the process does not run")?);
        let turn = format!("signal STOP {host}; sleep 0.08; signal CONT {host}; sleep 0.02");
        self.note(format!("while :; do {turn}; done & throttle=$!"));
        let mut runs = true;
        self.throttle.repeat(move |traffic| {
            runs = !runs;
            if kill_process(pid, if runs { Signal::CONT } else { Signal::STOP }).is_err() {
                traffic.end();
            }
            Duration::from_millis(if runs { 20 } else { 80 })
        });
        Ok(())
    }

    pub(super) fn end_throttle(&mut self, host: usize) -> Result<(), String> {
        self.note("kill $throttle");
        self.throttle.finish();
        self.signal(host, Signal::CONT)
    }

    pub(crate) fn await_that(&self, what: &str, mut holds: impl FnMut() -> bool) -> Result<(), String> {
        let deadline = Instant::now() + WAIT_MAX;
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
        (0..self.lan.size()).map(|host| end_of_log(&format!("host {host}"), &self.log(host), SHOWN)).collect()
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        // The thread must not signal a process ID that is free again.
        self.throttle.finish();
    }
}
