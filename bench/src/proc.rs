//! Figures that the kernel keeps for a process: CPU time, resident memory, children.
//!
//! The CPU time comes from the scheduler, in nanoseconds (`/proc/PID/task/*/schedstat`). `utime` and `stime` count clock ticks,
//! which are too coarse for a ratio. The value is at most a tick old, at both ends of a window alike.

use std::fs;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Pid, PidfdFlags, pidfd_open};

/// CPU time of all living threads of a process, in user and kernel code.
pub(super) fn cpu(pid: u32) -> Result<Duration> {
    let mut nanos = 0;
    for task in fs::read_dir(format!("/proc/{pid}/task")).with_context(|| format!("process {pid} is gone"))? {
        // A thread may end between the listing and the reading.
        let Ok(text) = fs::read_to_string(task?.path().join("schedstat")) else { continue };
        nanos += text.split(' ').next().and_then(|field| field.parse::<u64>().ok()).context("can't read schedstat")?;
    }
    Ok(Duration::from_nanos(nanos))
}

/// Resident bytes of a process, without the pages of its program and libraries. Those come and go with the code that runs.
pub(super) fn resident(pid: u32) -> Result<u64> {
    rollup(pid, "Anonymous:").with_context(|| format!("can't read the memory of process {pid}"))
}

/// Fills up each huge page that a process has asked for and has begun to use. The kernel's `khugepaged` does the same, but takes
/// minutes. It needs Linux 6.1 and root, and does nothing otherwise.
pub(super) fn collapse_huge_pages(pid: u32) -> Result<()> {
    const HUGE: usize = 2 << 20;
    const MADV_COLLAPSE: i32 = 25;
    let Some(Ok(process)) = Pid::from_raw(pid.cast_signed()).map(|pid| pidfd_open(pid, PidfdFlags::empty())) else {
        return Ok(());
    };
    let mut mapping = 0..0;
    for line in fs::read_to_string(format!("/proc/{pid}/smaps"))?.lines() {
        if let Some((start, end)) = line.split(' ').next().and_then(|addresses| addresses.split_once('-')) {
            mapping =
                usize::from_str_radix(start, 16)?.next_multiple_of(HUGE)..usize::from_str_radix(end, 16)? / HUGE * HUGE;
        } else if line.starts_with("VmFlags:") && line.contains(" hg") {
            for start in mapping.clone().step_by(HUGE) {
                let page = libc::iovec { iov_base: std::ptr::without_provenance_mut(start), iov_len: HUGE };
                // SAFETY: the kernel only reads `page`, and changes no content. It refuses pages that were never used.
                unsafe { libc::syscall(libc::SYS_process_madvise, process.as_raw_fd(), &page, 1, MADV_COLLAPSE, 0) };
            }
        }
    }
    Ok(())
}

/// Bytes that a process and its children occupy together. Shared pages count once.
pub(super) fn footprint(pid: u32) -> Result<u64> {
    let own = rollup(pid, "Pss:").with_context(|| format!("can't read the memory of process {pid}"))?;
    // A child that has ended meanwhile occupies no memory.
    Ok(own + children(pid)?.into_iter().filter_map(|child| rollup(child, "Pss:")).sum::<u64>())
}

fn rollup(pid: u32, field: &str) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(field))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
}

/// A server that forks for a snapshot has no other descendants.
fn children(pid: u32) -> Result<Vec<u32>> {
    let processes = fs::read_dir("/proc")?.filter_map(|entry| parentage(&entry.ok()?.path()));
    Ok(processes.filter(|&(_, parent)| parent == pid).map(|(child, _)| child).collect())
}

/// The process that `path` describes, and its parent; `None` if it describes none.
fn parentage(path: &Path) -> Option<(u32, u32)> {
    let pid = path.file_name()?.to_str()?.parse().ok()?;
    let stat = fs::read_to_string(path.join("stat")).ok()?;
    // The name is in parentheses and may contain anything, including parentheses.
    let (_, after_name) = stat.rsplit_once(')')?;
    let parent = after_name.split_ascii_whitespace().nth(1)?.parse().ok()?;
    Some((pid, parent))
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};
    use std::time::Instant;

    use super::*;

    #[test]
    fn the_cpu_time_of_this_process_grows_with_its_work() {
        let pid = std::process::id();
        let before = cpu(pid).unwrap();
        let deadline = Instant::now() + Duration::from_secs(30);
        // The sum falls when the thread of another test ends.
        while cpu(pid).unwrap() < before + Duration::from_millis(30) {
            assert!(Instant::now() < deadline, "the CPU time does not grow");
        }
    }

    #[test]
    fn a_child_is_found_and_adds_to_the_footprint() {
        let own = std::process::id();
        let mut child = Command::new("cat").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        assert!(children(own).unwrap().contains(&child.id()));
        assert!(footprint(own).unwrap() > rollup(own, "Pss:").unwrap() / 2);
        assert!(resident(own).unwrap() > 100 * 1024);
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(resident(child.id()).is_err());
    }
}
