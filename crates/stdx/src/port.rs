//! Ports for the servers that tests start.
//!
//! Binding port 0 and closing the socket reserves nothing: the kernel may name that port again before the server has started. It
//! may also give it to an outgoing connection while the server restarts.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::{LazyLock, Mutex};

use crate::Rng;

/// Below the ports of outgoing connections.
const PORTS: Range<u16> = 12_000..32_000;
/// `cargo test` runs all tests in one process, which may have only 1024 descriptors. So it returns its oldest ports.
const RESERVED_MAX: usize = 400;

/// A port belongs to the process that has bound it for UDP, which no server uses.
static RESERVED: LazyLock<Mutex<(Rng, VecDeque<UdpSocket>)>> =
    LazyLock::new(|| Mutex::new((Rng::new(std::process::id().into()), VecDeque::new())));

/// Finds a free TCP port that no other test gets while this process runs.
///
/// # Panics
/// If 1000 tries find none.
pub fn free_port() -> u16 {
    let (rng, reserved) = &mut *RESERVED.lock().expect("one of many ports was free");
    let tries = std::iter::repeat_with(|| PORTS.start + rng.below(PORTS.len() as u64) as u16);
    let free = tries.take(1000).find_map(|port| {
        let reservation = UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
        TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).is_ok().then_some((port, reservation))
    });
    let (port, reservation) = free.expect("one of many ports is free");
    reserved.truncate(RESERVED_MAX);
    reserved.push_front(reservation);
    port
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_port_is_given_twice_though_nobody_listens_yet() {
        let ports: BTreeSet<u16> = std::iter::repeat_with(free_port).take(RESERVED_MAX).collect();
        assert_eq!(ports.len(), RESERVED_MAX);
    }
}
