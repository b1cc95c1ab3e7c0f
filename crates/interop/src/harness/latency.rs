//! Delays the packets that leave a host, because not every kernel has `netem`.
//!
//! A rule routes the packets that the host creates into a TUN device. A thread reads them, waits, and writes them back.
//! The host then forwards them to its cables, so a cut still drops them.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

use crate::Traffic;

pub(super) const DEVICE: &str = "delay";
/// `TUNSETIFF`
const ATTACH: Opcode = opcode::write::<i32>(b'T', 202);
/// `IFF_TUN | IFF_NO_PI`: IP packets without a header of the device.
const FLAGS: u16 = 0x1001;
/// The longest wait for a packet, so that the thread notices its end.
const PACKET_WAIT_MAX: Duration = Duration::from_millis(200);

/// Creates the device in the namespace of this thread.
pub(super) fn create() -> io::Result<File> {
    let device = File::options().read(true).write(true).open("/dev/net/tun")?;
    // A `struct ifreq`: the name, and then the flags.
    let mut request = [0_u8; 40];
    request[..DEVICE.len()].copy_from_slice(DEVICE.as_bytes());
    request[16..18].copy_from_slice(&FLAGS.to_ne_bytes());
    // SAFETY: for this opcode, the kernel reads and writes a `struct ifreq`, which has 40 bytes.
    unsafe { ioctl(&device, Updater::<ATTACH, [u8; 40]>::new(&mut request)) }?;
    let settings = [("ipv4/ip_forward", "1"), ("ipv4/conf/all/accept_local", "1"), ("ipv6/conf/all/forwarding", "1")];
    for (name, value) in settings {
        std::fs::write(format!("/proc/sys/net/{name}"), value)?;
    }
    Ok(device)
}

/// Returns the turn of the thread.
pub(super) fn relay(mut device: File, delay: Duration) -> impl FnMut(&Traffic) -> Duration {
    let mut waiting = VecDeque::<(Instant, Vec<u8>)>::new();
    let mut packet = [0; 2048];
    move |traffic| {
        while let Some((_, due)) = waiting.pop_front_if(|(due, _)| *due <= Instant::now()) {
            // A network may lose a packet.
            let _ = device.write(&due);
        }
        let time = waiting.front().map_or(PACKET_WAIT_MAX, |(due, _)| due.saturating_duration_since(Instant::now()));
        if poll(&mut [PollFd::new(&device, PollFlags::IN)], Timespec::try_from(time).ok().as_ref()) == Ok(1) {
            match device.read(&mut packet) {
                Ok(length) => waiting.push_back((Instant::now() + delay, packet[..length].to_vec())),
                Err(_) => traffic.end(),
            }
        }
        Duration::ZERO
    }
}
