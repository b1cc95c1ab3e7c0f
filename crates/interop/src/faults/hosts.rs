//! Runs one process on each host: starts it, sends it signals and requests, and kills it.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, UNIX_EPOCH};

use quorate_client::{Client, Reply};
use rustix::process::{Pid, Signal, kill_process};

use super::Lan;
use super::hardware::Hardware;
use crate::binary;

/// Time limit for each condition that is awaited.
const LIMIT: Duration = Duration::from_secs(60);
/// Time limit for a process to accept a connection and to answer.
const TIMEOUT: Duration = Duration::from_secs(5);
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
    pub(crate) fn directory(&self) -> std::path::Display<'_> {
        self.path().display()
    }

    /// The same directory as a path.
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

    /// Configures a server with a folder of its own, and with `lines`.
    pub(crate) fn configure_server(&self, host: usize, port: u16, lines: &str) -> Result<(), String> {
        let (ip, folder) = (Lan::ip(host), self.path().join(format!("data{host}")));
        std::fs::create_dir(&folder).map_err(|error| error.to_string())?;
        let folder = folder.display();
        self.configure(host, &format!("port {port}\nbind {ip}\nprotected-mode no\nsave \"\"\ndir {folder}\n{lines}"))
    }

    /// Lets the wall clock of a server jump, and checks that the server sees it. `seconds` is its distance from the true
    /// time afterwards.
    pub(crate) fn jump(&self, host: usize, port: u16, seconds: i64) -> Result<(), String> {
        self.hardware.set_clock(host, seconds)?;
        self.await_that("a server reads its new clock", || {
            let read = self.info(host, port, "server", "server_time_usec").and_then(|time| time.parse::<i64>().ok());
            let expected = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() as i64 + seconds;
            read.is_some_and(|read| (read / 1_000_000 - expected).abs() <= 1)
        })
    }

    /// The number of members and of voters in the sync set of a primary.
    pub(crate) fn sync_set(&self, host: usize, port: u16) -> Option<(usize, usize)> {
        let Reply::Array(items) = self.ask(host, port, &["SYNCSET", "INFO"])? else { return None };
        let count = |wanted: &str| {
            items.chunks(2).find_map(|pair| match pair {
                [Reply::Bulk(name), Reply::Array(servers)] if name == wanted.as_bytes() => Some(servers.len()),
                _ => None,
            })
        };
        count("sync-set").zip(count("voters"))
    }

    fn file(&self, host: usize) -> PathBuf {
        self.directory.path().join(format!("host{host}.conf"))
    }

    /// Starts Quorate on a host. `kind` is the subcommand, `server` or `sentinel`.
    pub(crate) fn start(&mut self, host: usize, kind: &str) -> Result<(), String> {
        self.launch(host, &[binary(), kind.into()], &[])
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

    /// Sends a request to a host's process from the same host.
    pub(crate) fn ask(&self, host: usize, port: u16, words: &[&str]) -> Option<Reply> {
        let address = SocketAddr::from((Lan::ip(host), port));
        self.lan.within(host, || Client::connect(address, TIMEOUT).ok()?.call(words).ok()).ok()?
    }

    /// Like [`Hosts::ask`], but does not wait for the reply.
    pub(crate) fn send(&self, host: usize, port: u16, words: &[&str]) -> Result<(), String> {
        let address = SocketAddr::from((Lan::ip(host), port));
        let send = || {
            let mut client = Client::connect(address, TIMEOUT)?;
            client.push(words);
            client.flush()
        };
        self.lan.within(host, send)?.map_err(|error: std::io::Error| error.to_string())
    }

    /// Reads a field of a section of INFO.
    pub(crate) fn info(&self, host: usize, port: u16, part: &str, field: &str) -> Option<String> {
        let text = super::text(self.ask(host, port, &["INFO", part])?)?;
        let value = |line: &str| line.strip_prefix(field)?.strip_prefix(':').map(|value| value.trim().to_owned());
        text.lines().find_map(value)
    }

    pub(crate) fn await_that(&self, what: &str, mut holds: impl FnMut() -> bool) -> Result<(), String> {
        let deadline = Instant::now() + LIMIT;
        while !holds() {
            if Instant::now() > deadline {
                return Err(format!(
                    "{}timed out waiting until {what}\n{}",
                    crate::deadline::MISSED_DEADLINE,
                    self.logs()
                ));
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
