//! Runs a program that starts other programs, with a time limit and without leaving processes behind.
//!
//! The program becomes the leader of a process group. When it has ended or its time is up, the whole group is killed. The leader is
//! reaped only afterwards, so that no other process can get the group's number in between. A descendant that has left the group (a
//! daemon) is found by its working directory, see [`end_strays`].

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, kill_process_group, pidfd_open};

use crate::interrupt;

/// Time between two checks for an interruption, which is short enough for a person who has pressed Ctrl-C.
const INTERRUPT_CHECKS: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

/// Runs a command that does the work of one of ours, and fails if that fails.
pub(crate) fn exit_code_of(command: &mut Command) -> Result<ExitCode> {
    let status = command.status().with_context(|| format!("can't start {command:?}"))?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs a command in a new process group, and ends the whole group with it. Returns whether it has ended within the limit.
pub(crate) fn run_group(command: &mut Command, limit: Duration) -> Result<bool> {
    let deadline = Instant::now() + limit;
    let mut leader = command.process_group(0).spawn().with_context(|| format!("can't start {command:?}"))?;
    let pid = Pid::from_child(&leader);
    let waited = wait_until(pid, deadline);
    // An error does not matter: the leader may have been the last process of its group.
    let _ = kill_process_group(pid, Signal::KILL);
    leader.wait().context("can't wait for the end of a child process")?;
    waited
}

/// Whether the process has ended before the deadline. It is not reaped.
fn wait_until(pid: Pid, deadline: Instant) -> Result<bool> {
    let handle = pidfd_open(pid, PidfdFlags::empty()).context("can't open a handle of a child process")?;
    while Instant::now() < deadline {
        match poll(&mut [PollFd::new(&handle, PollFlags::IN)], Some(&INTERRUPT_CHECKS)) {
            Ok(0) | Err(rustix::io::Errno::INTR) => {}
            Ok(_) => return Ok(true),
            Err(error) => bail!("can't poll a child process: {error}"),
        }
        interrupt::check()?;
    }
    Ok(false)
}

/// Kills each process that runs one of `programs` with a working directory inside `directory`.
///
/// The caller must own the directory, because other tools' processes there would be killed, too.
pub(crate) fn end_strays(directory: &Path, programs: &[&Path]) -> Result<()> {
    for entry in fs::read_dir("/proc")? {
        let entry = entry?;
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()).and_then(Pid::from_raw) else {
            continue;
        };
        // Processes may end meanwhile, and those of other users can't be read.
        let Ok(works_in) = fs::read_link(entry.path().join("cwd")) else { continue };
        let Ok(runs) = fs::read_link(entry.path().join("exe")) else { continue };
        if works_in.starts_with(directory) && programs.contains(&runs.as_path()) {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;

    #[test]
    fn a_group_that_outlives_its_limit_is_killed_with_its_children() {
        let (mut reader, writer) = std::io::pipe().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "tail -f /dev/null & wait"]).stdout(writer);
        assert!(!run_group(&mut command, Duration::from_millis(200)).unwrap());
        drop(command);
        // The grandchild held the other end of the pipe: it reads as closed once the grandchild is dead.
        assert_eq!(reader.read_to_end(&mut Vec::new()).unwrap(), 0);
    }

    #[test]
    fn children_that_a_finished_leader_left_are_killed() {
        let (mut reader, writer) = std::io::pipe().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "tail -f /dev/null & exit"]).stdout(writer);
        assert!(run_group(&mut command, Duration::from_secs(60)).unwrap());
        drop(command);
        assert_eq!(reader.read_to_end(&mut Vec::new()).unwrap(), 0);
    }

    #[test]
    fn a_stray_is_known_by_its_program_and_its_directory() {
        let place = tempfile::tempdir().unwrap();
        let directory = place.path().canonicalize().unwrap();
        let tail = crate::workspace::program("tail").unwrap().canonicalize().unwrap();
        let start = |path: &Path| Command::new(&tail).args(["-f", "/dev/null"]).current_dir(path).spawn().unwrap();
        let mut inside = start(&directory);
        let mut outside = start(Path::new("/"));
        end_strays(&directory, &[Path::new("/nowhere/sh")]).unwrap();
        assert!(inside.try_wait().unwrap().is_none());
        end_strays(&directory, &[&tail]).unwrap();
        assert!(!inside.wait().unwrap().success());
        assert!(outside.try_wait().unwrap().is_none());
        outside.kill().unwrap();
        outside.wait().unwrap();
    }
}
