//! Control groups below that of this process, by which the kernel limits a program.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) fn write(path: &Path, value: impl ToString) -> Result<(), String> {
    fs::write(path, value.to_string()).map_err(|error| format!("{}: {error}", path.display()))
}

/// The cgroup of this process that has a controller such as `cpu`, and whether it is of version 1.
pub(crate) fn own_cgroup(controller: &str) -> Result<(PathBuf, bool), String> {
    let text = fs::read_to_string("/proc/self/cgroup").map_err(|error| error.to_string())?;
    let lines = || {
        text.lines().filter_map(|line| {
            let (_hierarchy, rest) = line.split_once(':')?;
            rest.split_once(':')
        })
    };
    let first_version = lines().find(|(names, _)| names.split(',').any(|name| name == controller));
    match (first_version, lines().find(|(names, _)| names.is_empty())) {
        (Some((_, path)), _) => Ok((format!("/sys/fs/cgroup/{controller}{path}").into(), true)),
        (None, Some((_, path))) => Ok((format!("/sys/fs/cgroup{path}").into(), false)),
        (None, None) => Err("this process has no cgroup".to_owned()),
    }
}

/// A cgroup with a memory limit and without swap, as a container has it. Drop it after its programs.
pub struct Container {
    directory: PathBuf,
    is_first_version: bool,
}

impl Container {
    /// No other container of this process may have the same name.
    ///
    /// # Errors
    /// This process may not create cgroups.
    pub fn new(name: &str, bytes: u64) -> Result<Container, String> {
        let (parent, is_first_version) = own_cgroup("memory")?;
        let directory = parent.join(format!("quorate-test-{}-{name}", std::process::id()));
        fs::create_dir(&directory).map_err(|error| format!("{}: {error}", directory.display()))?;
        let container = Container { directory, is_first_version };
        container.resize(bytes)?;
        let swap = if is_first_version { "memory.swappiness" } else { "memory.swap.max" };
        // A kernel without swap may lack the file.
        let _ = write(&container.directory.join(swap), 0);
        Ok(container)
    }

    /// # Errors
    /// Its programs need more already.
    pub fn resize(&self, bytes: u64) -> Result<(), String> {
        write(&self.directory.join(if self.is_first_version { "memory.limit_in_bytes" } else { "memory.max" }), bytes)
    }

    /// A command whose program finds the limit at its start.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", "echo $$ >\"$0\" && exec \"$@\""]).arg(self.directory.join("cgroup.procs")).arg(program);
        command
    }

    /// The number of programs that the kernel has killed for memory.
    pub fn kill_count(&self) -> u64 {
        let name = if self.is_first_version { "memory.oom_control" } else { "memory.events" };
        let text = fs::read_to_string(self.directory.join(name)).unwrap_or_default();
        let count = text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok());
        count.expect("kernels since 4.13 count their kills")
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.directory) {
            eprintln!("can't remove {}: {error}", self.directory.display());
        }
    }
}
