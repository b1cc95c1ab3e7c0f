//! Delays TCP connections in a relay, because not every kernel can delay packets.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

/// Passes bytes on after `delay`, until either side closes.
fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) {
    let (sender, pieces) = std::sync::mpsc::channel::<(Instant, Vec<u8>)>();
    to.set_nodelay(true).expect("the socket is open");
    std::thread::spawn(move || {
        let mut bytes = vec![0; 64 << 10];
        while let Ok(count @ 1..) = from.read(&mut bytes)
            && sender.send((Instant::now() + delay, bytes[..count].to_vec())).is_ok()
        {}
    });
    std::thread::spawn(move || {
        let _ = pieces.iter().try_for_each(|(due, piece)| {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&piece)
        });
        let _ = to.shutdown(Shutdown::Both);
    });
}

/// An address that leads to `server`, with `delay` in each direction.
pub fn distant(server: SocketAddr, delay: Duration) -> SocketAddr {
    if delay.is_zero() {
        return server;
    }
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
    let address = listener.local_addr().expect("the socket is open");
    std::thread::spawn(move || {
        while let (Ok((near, _)), Ok(far)) = (listener.accept(), TcpStream::connect(server)) {
            forward(
                near.try_clone().expect("a descriptor is free"),
                far.try_clone().expect("a descriptor is free"),
                delay,
            );
            forward(far, near, delay);
        }
    });
    address
}
