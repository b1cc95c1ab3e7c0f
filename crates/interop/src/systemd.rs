//! Boots Debian with systemd in a container. Its changes to files end with it.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::harness::lan::within_network;
use crate::{Ran, await_that, crash, peers};

/// A container that runs until it is dropped.
pub struct Container {
    script: Child,
    /// The process ID of its systemd, outside of the container.
    init: String,
}

impl Container {
    /// Boots a container that has a private network, and sees the directory `shared` as `/media`. If this system can't, prints a line
    /// and returns `None`.
    ///
    /// # Panics
    /// If systemd does not come up.
    pub fn boot(shared: &Path) -> Option<Container> {
        Container::boot_with(shared, "--private-network")
    }

    /// The same in the network of the calling thread. The container keeps `/var/lib/quorate` in the directory `data`.
    pub fn boot_as_host(shared: &Path, data: &Path) -> Option<Container> {
        Container::boot_with(shared, &format!("--bind={}:/var/lib/quorate", data.display()))
    }

    fn boot_with(shared: &Path, option: &str) -> Option<Container> {
        let root = peers::installed("debian");
        if !root.join("lib/systemd/systemd").is_file() {
            quorate_stdx::skip_without("Debian with systemd");
            return None;
        }
        if !peers::has_program("systemd-nspawn") {
            return None;
        }
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", include_str!("systemd.sh"), "sh"]).args([&root, shared]).arg(option);
        let mut script = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("unshare can be started");
        let output = BufReader::new(script.stdout.take().expect("its output is a pipe"));
        let mut container = Container { script, init: String::new() };
        let Some(Ok(nspawn)) = output.lines().next() else {
            println!("SKIPPED mount: can't give a container its own mounts and control group");
            return None;
        };
        await_that("systemd runs in the container", || {
            let children = fs::read_to_string(format!("/proc/{nspawn}/task/{nspawn}/children")).unwrap_or_default();
            let is_systemd =
                |pid: &&str| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "systemd\n");
            container.init = children.split_whitespace().find(is_systemd).unwrap_or_default().to_owned();
            !container.init.is_empty() && container.try_run("systemctl is-active basic.target").is_ok()
        });
        Some(container)
    }

    /// Runs a shell script as root in the container, and returns its output.
    ///
    /// # Panics
    /// If the script fails.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        match self.try_run(script) {
            Ok(output) => output,
            Err(output) => panic!("{script}: {output}"),
        }
    }

    fn try_run(&self, script: &str) -> Result<String, String> {
        let mut command = Command::new("nsenter");
        command.args(["--all", "--target", &self.init, "sh", "-ec", script]).stdin(Stdio::null());
        Ran::of(command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")).result()
    }

    /// Runs `work` in a thread whose sockets belong to the network of the container.
    pub fn within(&self, work: impl FnOnce() + Send) {
        within_network(&format!("/proc/{}/ns/net", self.init), work);
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        if std::thread::panicking() && !self.init.is_empty() {
            crash::show_log("the units", &self.try_run("journalctl --unit 'quorate*'").unwrap_or_default());
        }
        // This closes the script's input. Then it ends the container, and removes the control group.
        let _ = self.script.wait();
    }
}
