//! Takes processor time from the servers: with busy processes beside them, or with the CPU limit of a cgroup.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use crate::Process;
use crate::cgroup::{own_cgroup, write};

/// Each limited server gets this many microseconds in each period of 100 ms.
const QUOTA: u32 = 10_000;

/// Dropping it ends the busy processes, and removes the cgroups.
#[derive(Default)]
pub struct Load {
    spinners: Vec<Process>,
    /// Each with the server in it.
    groups: Vec<(PathBuf, u32)>,
}

/// Starts a busy process, which ends with this one at the latest.
fn spin() -> Process {
    Process::start(Command::new("sh").args(["-c", "while kill -0 $PPID; do :; done"]))
}

impl Load {
    pub(super) fn busy() -> Load {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Load { spinners: (0..2 * cores).map(|_| spin()).collect(), groups: Vec::new() }
    }

    /// The busy process in each cgroup uses the quota up, so the server stands still for most of each period.
    ///
    /// # Errors
    /// This process may not create cgroups.
    pub fn limit(servers: &[u32]) -> Result<Load, String> {
        let mut load = Load::default();
        let (parent, is_first_version) = own_cgroup("cpu")?;
        for server in servers {
            let group = parent.join(format!("quorate-test-{server}"));
            fs::create_dir(&group).map_err(|error| format!("{}: {error}", group.display()))?;
            load.groups.push((group.clone(), *server));
            write(&group.join(if is_first_version { "cpu.cfs_quota_us" } else { "cpu.max" }), QUOTA)?;
            write(&group.join("cgroup.procs"), server)?;
            let spinner = spin();
            write(&group.join("cgroup.procs"), spinner.id())?;
            load.spinners.push(spinner);
        }
        Ok(load)
    }

    /// # Errors
    /// A limit has never throttled its server, so nothing was tested.
    pub(super) fn run_for(self, time: Duration) -> Result<(), String> {
        std::thread::sleep(time);
        for (group, _) in &self.groups {
            let stat = fs::read_to_string(group.join("cpu.stat")).unwrap_or_default();
            let periods =
                stat.lines().find_map(|line| line.strip_prefix("nr_throttled ")).filter(|periods| *periods != "0");
            eprintln!("a server was throttled in {} periods", periods.ok_or("the limit has had no effect")?);
        }
        Ok(())
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.spinners.clear();
        for (group, server) in &self.groups {
            let moved = write(&group.with_file_name("cgroup.procs"), server);
            if let Err(error) = fs::remove_dir(group) {
                eprintln!("can't remove {}: {error} ({moved:?})", group.display());
            }
        }
    }
}
