//! Listens for HTTP clients. Probes share these ports with everybody, so no other connection may make a new one wait.

use std::cell::Cell;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::rc::Rc;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use tokio::net::TcpStream;
use tokio::task::{JoinHandle, LocalSet};

/// Connections that the kernel keeps until they are accepted.
const BACKLOG: i32 = 1024;

/// Listens without blocking. `::` stands for all addresses of both families, also on a system without IPv6.
pub(crate) fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let is_all = address.ip() == Ipv6Addr::UNSPECIFIED;
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = match rustix::net::socket_with(
        family,
        SocketType::STREAM,
        SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
        None,
    ) {
        Err(Errno::AFNOSUPPORT) if is_all => return bind((Ipv4Addr::UNSPECIFIED, address.port()).into()),
        socket => socket?,
    };
    if is_all {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    sockopt::set_socket_reuseaddr(&socket, true)?;
    rustix::net::bind(&socket, &address)?;
    rustix::net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}

/// Accepts connections forever, and runs `talk` for each. `talk` sets its flag when a request has arrived. A connection beyond
/// `limit` closes an older one.
pub(crate) async fn serve<F: Future<Output = ()> + 'static>(
    listener: tokio::net::TcpListener,
    limit: usize,
    talk: impl Fn(TcpStream, Rc<Cell<bool>>) -> F,
) {
    let mut open: Vec<(JoinHandle<()>, Rc<Cell<bool>>)> = Vec::new();
    let accept = async {
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                // File descriptors may be short for a moment.
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            open.retain(|(task, _)| !task.is_finished());
            if open.len() >= limit {
                let have_asked: Vec<bool> = open.iter().map(|(_, has_asked)| has_asked.get()).collect();
                open.remove(which_to_close(&have_asked)).0.abort();
            }
            let has_asked = Rc::<Cell<bool>>::default();
            open.push((tokio::task::spawn_local(talk(stream, Rc::clone(&has_asked))), has_asked));
            // A request that has arrived gets its answer before a burst of connections can close it.
            tokio::task::yield_now().await;
        }
    };
    LocalSet::new().run_until(accept).await;
}

/// The index of the oldest connection without a request, if most have none. Otherwise these few may be new, and the oldest of all goes.
fn which_to_close(have_asked: &[bool]) -> usize {
    let silent = || have_asked.iter().enumerate().filter(|(_, has_asked)| !**has_asked);
    silent().map(|(index, _)| index).next().filter(|_| silent().count() > have_asked.len() / 2).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_silent_connections_replace_each_other_and_a_few_are_spared() {
        assert_eq!(which_to_close(&[true, false, false, false]), 1);
        assert_eq!(which_to_close(&[true, true, true, false]), 0);
    }
}
