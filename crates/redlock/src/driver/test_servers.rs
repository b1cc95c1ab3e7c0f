//! Real servers on free ports, for examples and tests. They end when their handle is dropped. Not part of the API.

use std::net::{Ipv4Addr, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

/// Servers that run until this value is dropped.
#[derive(Debug)]
pub struct Servers(Vec<(Option<Child>, u16)>);

impl Servers {
    /// Starts `count` servers. `QUORATE_BINARY` names the program. The default is the `quorate` that cargo has built with the test,
    /// or else `redis-server`. Returns `None` and prints a line if it can't be started.
    ///
    /// # Panics
    /// If a server doesn't answer.
    pub fn start(count: usize) -> Option<Servers> {
        Servers::start_with(count, &[])
    }

    /// As [`Servers::start`], with additional options.
    ///
    /// # Panics
    /// If a server doesn't answer.
    pub fn start_with(count: usize, options: &[&str]) -> Option<Servers> {
        let mut servers = Servers(Vec::new());
        for _ in 0..count {
            let port = quorate_stdx::free_port();
            let Some(child) = launch(port, options) else {
                quorate_stdx::report_skip("redlock: there is no server; run cargo build, or install redis-server");
                return None;
            };
            servers.0.push((Some(child), port));
        }
        for (_, port) in &servers.0 {
            await_ready(*port);
        }
        Some(servers)
    }

    /// The addresses of the servers, as `host:port`.
    pub fn addresses(&self) -> Vec<String> {
        self.0.iter().map(|(_, port)| format!("127.0.0.1:{port}")).collect()
    }

    /// Kills a server.
    pub fn kill(&mut self, index: usize) {
        let (child, _) = &mut self.0[index];
        if let Some(mut child) = child.take() {
            // It may have ended by itself.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Starts a server again, on the same port.
    ///
    /// # Panics
    /// If it doesn't answer.
    pub fn restart(&mut self, index: usize, options: &[&str]) {
        self.kill(index);
        let (child, port) = &mut self.0[index];
        *child = launch(*port, options);
        await_ready(*port);
    }

    /// The PID of a server. None if it was killed.
    pub fn pid(&self, index: usize) -> Option<u32> {
        let (child, _) = &self.0[index];
        child.as_ref().map(Child::id)
    }

    /// Suspends a server, or resumes it.
    pub fn hang(&self, index: usize, hangs: bool) {
        let (child, _) = &self.0[index];
        let Some(pid) = child.as_ref().map(Pid::from_child) else { return };
        // It may have ended already.
        let _ = kill_process(pid, if hangs { Signal::STOP } else { Signal::CONT });
        if hangs {
            // Its other threads go on answering until one of them has taken the signal.
            let _ = waitid(WaitId::Pid(pid), WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
        }
    }
}

/// The program `quorate` in the build of the running test. An example runs in a temporary directory, so its own path says nothing.
/// But cargo puts the build's directory on the search path for libraries.
fn built_server() -> Option<PathBuf> {
    let search_path = std::env::var_os("LD_LIBRARY_PATH")?;
    std::env::split_paths(&search_path).map(|directory| directory.join("quorate")).find(|program| program.is_file())
}

fn launch(port: u16, options: &[&str]) -> Option<Child> {
    let named = std::env::var_os("QUORATE_BINARY").map(PathBuf::from);
    let program = named.or_else(built_server).unwrap_or_else(|| "redis-server".into());
    let mut command = Command::new(&program);
    if !program.to_string_lossy().ends_with("-server") {
        command.arg("server");
    }
    command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", "", "--appendonly", "no", "--dir"]);
    command.arg(std::env::temp_dir()).args(options);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok()
}

fn await_ready(port: u16) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err() {
        assert!(Instant::now() < deadline, "the server on port {port} does not answer");
        std::thread::yield_now();
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for index in 0..self.0.len() {
            self.kill(index);
        }
    }
}
