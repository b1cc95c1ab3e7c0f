//! Opens connections to other processes.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_config::{Config, Text};
use quorate_stdx::Addr;
use socket2::{Domain, Protocol, Socket as RawSocket, Type};

static HELD: Mutex<Vec<SocketAddr>> = Mutex::new(Vec::new());

/// Lets each connection to these addresses fail until [`release`]. A process that may be a copy must not reach its original's peers.
pub fn hold<'a>(addresses: impl Iterator<Item = &'a Addr>) {
    let resolved = addresses.flat_map(|addr| resolve(&addr.host, addr.port).unwrap_or_default()).collect();
    *HELD.lock() = resolved;
}

pub fn release() {
    HELD.lock().clear();
}

fn require_free(address: SocketAddr) -> io::Result<()> {
    if HELD.lock().contains(&address) { Err(io::ErrorKind::HostUnreachable.into()) } else { Ok(()) }
}

/// The address at which this process can connect to itself. Its port is `tls-port` if `port` is 0.
pub fn own_address(config: &Config) -> SocketAddr {
    let host = config.network.bind.iter().find_map(|name| std::str::from_utf8(name.as_bytes()).ok()?.parse().ok());
    // A process that listens on all addresses also listens on this one.
    let host = host.filter(|host: &std::net::IpAddr| !host.is_unspecified()).unwrap_or([127, 0, 0, 1].into());
    let port = if config.network.port > 0 { config.network.port } else { config.tls.port };
    SocketAddr::new(host, port)
}

/// The addresses of a host: at least one. A name may take seconds.
pub fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let found: Vec<SocketAddr> = (host, port).to_socket_addrs()?.collect();
    match found.is_empty() {
        true => Err(io::Error::new(io::ErrorKind::NotFound, format!("{host} has no address"))),
        false => Ok(found),
    }
}

/// Resolves a host on a thread of its own, and passes the first address to `done`.
///
/// # Errors
/// The operating system has no thread left.
pub fn resolve_in_background(
    host: String,
    port: u16,
    done: impl FnOnce(io::Result<SocketAddr>) + Send + 'static,
) -> io::Result<()> {
    let look_up = move || done(resolve(&host, port).map(|found| found[0]));
    std::thread::Builder::new().name("resolver".to_owned()).spawn(look_up).map(drop)
}

/// Connects to the first address of `host` that accepts within `timeout`, from `bind-source-addr` if that is set.
pub fn connect(config: &Config, host: &str, port: u16, timeout: Duration) -> io::Result<std::net::TcpStream> {
    let addresses = resolve(host, port)?;
    for address in &addresses {
        require_free(*address)?;
    }
    connect_to_any(config, addresses, timeout)
}

/// Like [`connect`], for the question that ends a [`hold`].
pub fn connect_despite_hold(
    config: &Config,
    host: &str,
    port: u16,
    timeout: Duration,
) -> io::Result<std::net::TcpStream> {
    connect_to_any(config, resolve(host, port)?, timeout)
}

fn connect_to_any(config: &Config, addresses: Vec<SocketAddr>, timeout: Duration) -> io::Result<std::net::TcpStream> {
    let mut connected = Err(io::ErrorKind::NotFound.into());
    for address in addresses {
        connected = connected.or_else(|_: io::Error| {
            let socket = outgoing(address, config.network.source_address.as_ref())?;
            socket.connect_timeout(&address.into(), timeout).map(|()| socket.into())
        });
    }
    connected
}

/// Begins to connect without waiting for the result. `source` is the local address, if it is given.
///
/// # Errors
/// There is no route to the address, or this machine doesn't have the address `source`.
pub fn begin_to_connect(address: SocketAddr, source: Option<&Text>) -> io::Result<mio::net::TcpStream> {
    require_free(address)?;
    let socket = outgoing(address, source)?;
    socket.set_nonblocking(true)?;
    match socket.connect(&address.into()) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
        _ => Ok(mio::net::TcpStream::from_std(socket.into())),
    }
}

fn outgoing(address: SocketAddr, source: Option<&Text>) -> io::Result<RawSocket> {
    let socket = RawSocket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_tcp_nodelay(true)?;
    if let Some(source) = source {
        let mut own = (source.to_string().as_str(), 0).to_socket_addrs()?;
        let Some(own) = own.find(|own| own.is_ipv4() == address.is_ipv4()) else {
            return Err(io::Error::from_raw_os_error(libc::EADDRNOTAVAIL));
        };
        socket.bind(&own.into())?;
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_comes_from_the_address_that_it_is_told_to_come_from() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let from = |source: &str| {
            let mut config = Config::default();
            config.network.source_address = Some(source.into());
            connect(&config, "127.0.0.1", listener.local_addr().unwrap().port(), Duration::from_secs(5))
        };
        assert_eq!(from("127.0.0.2").unwrap().local_addr().unwrap().ip().to_string(), "127.0.0.2");
        assert!(from("192.0.2.1").is_err());
    }
}
