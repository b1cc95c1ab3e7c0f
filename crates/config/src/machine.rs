//! The size of the machine, for the defaults of a profile.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_stdx::file;

/// 0 before the first measurement.
static MEMORY: AtomicU64 = AtomicU64::new(0);

/// The memory that this process may use, in bytes: that of the machine, or less by the limit of a cgroup.
/// It is the result of the last [`measure_memory`].
pub fn memory() -> Option<u64> {
    match MEMORY.load(Ordering::Relaxed) {
        0 => measure_memory(),
        bytes => Some(bytes),
    }
}

/// Asks the kernel for [`memory`].
pub fn measure_memory() -> Option<u64> {
    let bytes = memory_by(|path| String::from_utf8(file::read_text(path).ok()?).ok())?;
    MEMORY.store(bytes, Ordering::Relaxed);
    Some(bytes)
}

fn memory_by(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let kilobytes = |text: String| {
        text.lines().find_map(|line| line.strip_prefix("MemTotal:")?.split_whitespace().next()?.parse::<u64>().ok())
    };
    let mut limits = Vec::from_iter(read(Path::new("/proc/meminfo")).and_then(kilobytes).map(|total| total << 10));
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let (root, names, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            // The kernel kills a process at the first limit, and stalls it at the second.
            [_, "", group] => ("/sys/fs/cgroup", &["memory.max", "memory.high"][..], group),
            [_, "memory", group] => ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"][..], group),
            _ => continue,
        };
        for name in names {
            let limit = |group: &Path| read(&Path::new(root).join(group).join(name))?.trim().parse::<u64>().ok();
            limits.extend(Path::new(group.trim_start_matches('/')).ancestors().filter_map(limit));
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_limit_of_the_machine_and_of_all_enclosing_cgroups_counts() {
        let memory = |files: &[(&str, &str)]| {
            let all = [files, &[("/proc/meminfo", "MemTotal:    8 kB\nMemFree: 1 kB\n")]].concat();
            memory_by(|path| all.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned()))
        };
        assert_eq!(memory(&[]), Some(8192));
        let inner = ("/sys/fs/cgroup/a/b/memory.max", "max\n");
        let outer = ("/sys/fs/cgroup/a/memory.max", "500\n");
        assert_eq!(memory(&[("/proc/self/cgroup", "0::/a/b\n"), inner, outer]), Some(500));
        for file in ["/sys/fs/cgroup/a/b/memory.high", "/sys/fs/cgroup/a/memory.high", "/sys/fs/cgroup/memory.high"] {
            for (high, least) in [("400\n", 400), ("600\n", 500), ("max\n", 500)] {
                assert_eq!(memory(&[("/proc/self/cgroup", "0::/a/b\n"), inner, outer, (file, high)]), Some(least));
            }
        }
        let old = ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "700\n");
        assert_eq!(memory(&[("/proc/self/cgroup", "3:cpu:/x\n4:memory:/x\n"), old]), Some(700));
    }
}
