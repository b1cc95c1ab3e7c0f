//! The kernel's figures on how the host holds this process back. Each is 0 if the kernel doesn't tell it.

use std::fs;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::path::Path;

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// The number behind the first word of a line.
fn figure(text: &str, word: &str) -> u64 {
    text.lines().find_map(|line| line.strip_prefix(word)?.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

pub fn swapped_bytes() -> u64 {
    figure(&read("/proc/self/status"), "VmSwap:") << 10
}

/// The time for which the CPU limits of its cgroup, and of those above, have stopped it.
pub fn throttled_micros() -> u64 {
    let mut micros = 0;
    for line in read("/proc/self/cgroup").lines() {
        let (root, group) = match Vec::from_iter(line.splitn(3, ':'))[..] {
            [_, "", group] => ("/sys/fs/cgroup", group),
            [_, names, group] if names.split(',').any(|name| name == "cpu") => ("/sys/fs/cgroup/cpu", group),
            _ => continue,
        };
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let text = read(Path::new(root).join(group).join("cpu.stat"));
            micros += figure(&text, "throttled_usec ") + figure(&text, "throttled_time ") / 1000;
        }
    }
    micros
}

/// Sums over the network threads.
#[derive(Default)]
pub struct Scheduling {
    pub running_micros: u64,
    /// The time for which they had work, but no processor.
    pub waiting_micros: u64,
}

pub fn scheduling() -> Scheduling {
    let mut sums = Scheduling::default();
    for thread in fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
        if read(thread.path().join("comm")).starts_with("net-") {
            let text = read(thread.path().join("schedstat"));
            let mut nanos = text.split(' ').map(|word| word.parse::<u64>().unwrap_or(0));
            sums.running_micros += nanos.next().unwrap_or(0) / 1000;
            sums.waiting_micros += nanos.next().unwrap_or(0) / 1000;
        }
    }
    sums
}

/// The path of a TCP connection.
#[derive(Default)]
pub struct TcpPath {
    pub sent_packets: u32,
    /// Without those whose first copy had arrived, too.
    pub resent_packets: u32,
    /// The shortest of the last minutes.
    pub round_trip_micros: u32,
}

pub fn tcp_path(socket: BorrowedFd<'_>) -> TcpPath {
    // Indices of tcpi_total_retrans, tcpi_min_rtt, tcpi_data_segs_out and tcpi_dsack_dups. The C library has only the first.
    const RESENT: usize = 25;
    const ROUND_TRIP: usize = 37;
    const SENT: usize = 39;
    const RESENT_IN_VAIN: usize = 54;
    let mut words = [0_u32; RESENT_IN_VAIN + 1];
    let mut len = size_of_val(&words) as libc::socklen_t;
    // SAFETY: the kernel writes at most `len` bytes, and nothing if the call fails.
    unsafe {
        libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, words.as_mut_ptr().cast(), &raw mut len)
    };
    TcpPath {
        sent_packets: words[SENT],
        resent_packets: words[RESENT].saturating_sub(words[RESENT_IN_VAIN]),
        round_trip_micros: words[ROUND_TRIP],
    }
}
