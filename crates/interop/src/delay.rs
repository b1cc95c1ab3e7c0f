//! Delays and cuts TCP connections in a relay, because not every kernel can delay packets.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::{Make, Server, fake, free_port, localhost};

/// A network between two sites. Its relays last as long as the process.
#[derive(Clone)]
pub struct Network {
    /// In each direction.
    delay: Duration,
    is_cut: Arc<AtomicBool>,
}

impl Network {
    pub fn with_delay(delay: Duration) -> Network {
        Network { delay, is_cut: Arc::default() }
    }

    /// While the network is cut, bytes vanish without an error. A connection that has lost some never works again.
    pub fn set_cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, Relaxed);
    }

    /// An address that leads to `server` through this network.
    pub fn relay(&self, server: SocketAddr) -> SocketAddr {
        let (listener, address) = fake::listen();
        let network = self.clone();
        std::thread::spawn(move || {
            for near in listener.incoming().map_while(Result::ok) {
                let Ok(far) = TcpStream::connect(server) else { continue };
                let copy = |socket: &TcpStream| socket.try_clone().expect("a descriptor is free");
                network.forward(copy(&near), copy(&far));
                network.forward(far, near);
            }
        });
        address
    }

    /// Passes bytes on, until either side closes.
    fn forward(&self, mut from: TcpStream, mut to: TcpStream) {
        let (sender, pieces) = std::sync::mpsc::channel::<(Instant, Vec<u8>)>();
        let Network { delay, is_cut } = self.clone();
        to.set_nodelay(true).expect("the socket is open");
        std::thread::spawn(move || {
            let mut bytes = vec![0; 64 << 10];
            while let Ok(count @ 1..) = from.read(&mut bytes)
                && sender.send((Instant::now() + delay, bytes[..count].to_vec())).is_ok()
            {}
        });
        std::thread::spawn(move || {
            let mut has_lost = false;
            for (due, piece) in &pieces {
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                has_lost |= is_cut.load(Relaxed);
                if has_lost {
                    continue;
                }
                if to.write_all(&piece).is_err() {
                    break;
                }
            }
            let _ = to.shutdown(Shutdown::Both);
        });
    }
}

/// An address that leads to `server`, with `delay` in each direction.
pub fn distant(server: SocketAddr, delay: Duration) -> SocketAddr {
    if delay.is_zero() { server } else { Network::with_delay(delay).relay(server) }
}

/// Starts a server of ours that announces a port with `delay` in each direction. Returns that port too.
pub fn distant_server(delay: Duration, lines: &str) -> (Server, u16) {
    let address = localhost(free_port());
    let port = distant(address, delay).port();
    (Server::configured_at(address, Make::Ours, &format!("replica-announce-port {port}\n{lines}")), port)
}
