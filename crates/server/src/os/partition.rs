//! A simulated network partition (DEBUG DROP-FROM). The process drops all segments from some peers, as if a cable were
//! unplugged. This is for tests on one machine, where every node uses the loopback interface and firewall rules are
//! unwanted.
//!
//! Each TCP socket of the process gets a kernel filter that drops segments by their sender. Nothing is acknowledged or
//! refused: an existing connection hangs, and a new one isn't established. Accepted connections inherit the filter of
//! their listener. If both sides drop each other's segments, nothing passes in either direction. When the filters are
//! removed, the kernels send the lost segments again.
//!
//! It can't simulate a slow or lossy network, because it drops everything or nothing. It also doesn't keep clients
//! away, because they have other addresses.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::{FromRawFd as _, OwnedFd, RawFd};

use socket2::{Protocol, SockFilter, SockRef};

/// Maximum number of peers in a filter.
const PEERS_MAX: usize = 500;

/// A peer whose segments are dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    address: Ipv4Addr,
    /// `None` stands for every port.
    port: Option<u16>,
}

impl Peer {
    /// Parses `10.0.0.1` or `10.0.0.1:6379`.
    pub fn parse(text: &[u8]) -> Option<Peer> {
        let text = std::str::from_utf8(text).ok()?;
        let whole = text.parse().ok().map(|address| Peer { address, port: None });
        whole.or_else(|| {
            let place: SocketAddrV4 = text.parse().ok()?;
            Some(Peer { address: *place.ip(), port: Some(place.port()) })
        })
    }
}

/// Drops all segments from these peers from now on, and none from others. Returns the number of sockets with the
/// filter.
///
/// # Errors
/// The kernel refuses the filter, or there are too many peers.
pub fn drop_from(peers: &[Peer]) -> io::Result<usize> {
    if peers.len() > PEERS_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("more than {PEERS_MAX} peers")));
    }
    let program = program(peers);
    let mut sockets: Vec<OwnedFd> = own_descriptors()?.into_iter().filter_map(duplicate).collect();
    sockets.retain(|socket| SockRef::from(socket).protocol().is_ok_and(|protocol| protocol == Some(Protocol::TCP)));
    // Listeners come first, so that connections that they accept from now on already have the filter.
    sockets.sort_by_key(|socket| !SockRef::from(socket).is_listener().unwrap_or(false));
    for socket in &sockets {
        match peers {
            [] => match SockRef::from(socket).detach_filter() {
                // The socket has no filter.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                detached => detached?,
            },
            _ => SockRef::from(socket).attach_filter(&program).map_err(explain_refusal)?,
        }
    }
    Ok(sockets.len())
}

/// Newer versions of Linux let only privileged processes filter TCP sockets.
fn explain_refusal(error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::PermissionDenied {
        return error;
    }
    let text = "this kernel lets only privileged processes drop packets; start the node as root, or with CAP_NET_ADMIN";
    io::Error::new(error.kind(), text)
}

fn own_descriptors() -> io::Result<Vec<RawFd>> {
    let entries = std::fs::read_dir("/proc/self/fd")?;
    Ok(entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).collect())
}

/// Duplicates a descriptor, so that it keeps referring to the same file while we use it.
fn duplicate(descriptor: RawFd) -> Option<OwnedFd> {
    // SAFETY: if another thread has closed the descriptor in the meantime, the call fails, or it duplicates the file
    // that has the number now. That file belongs to this process too. The new descriptor belongs to nobody else.
    unsafe {
        let copy = libc::fcntl(descriptor, libc::F_DUPFD_CLOEXEC, 0);
        (copy >= 0).then(|| OwnedFd::from_raw_fd(copy))
    }
}

/// Constants of classic BPF, from the kernel's networking/filter documentation.
mod code {
    /// Load a word, or half of one, from an offset.
    pub(super) const LOAD: u16 = 0x20;
    pub(super) const LOAD_HALF: u16 = 0x28;
    pub(super) const JUMP_IF_EQUAL: u16 = 0x15;
    pub(super) const RETURN: u16 = 0x06;
    /// Offsets from here on count from the IP header. Others count from the TCP header.
    pub(super) const NETWORK: u32 = -0x0010_0000_i32 as u32;
    /// Offset of the sender's address.
    pub(super) const SOURCE: u32 = NETWORK + 12;
    /// Offset of the sender's port.
    pub(super) const SOURCE_PORT: u32 = 0;
}

fn program(peers: &[Peer]) -> Vec<SockFilter> {
    use code::{JUMP_IF_EQUAL, LOAD, LOAD_HALF, RETURN, SOURCE, SOURCE_PORT};
    let mut program = Vec::new();
    for peer in peers {
        let address = u32::from(peer.address);
        program.push(SockFilter::new(LOAD, 0, 0, SOURCE));
        match peer.port {
            None => program.push(SockFilter::new(JUMP_IF_EQUAL, 0, 1, address)),
            Some(port) => program.extend([
                SockFilter::new(JUMP_IF_EQUAL, 0, 3, address),
                SockFilter::new(LOAD_HALF, 0, 0, SOURCE_PORT),
                SockFilter::new(JUMP_IF_EQUAL, 0, 1, u32::from(port)),
            ]),
        }
        // Keep 0 bytes of the segment, which drops it.
        program.push(SockFilter::new(RETURN, 0, 0, 0));
    }
    program.push(SockFilter::new(RETURN, 0, 0, u32::MAX));
    program
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read as _, Write as _};
    use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
    use std::time::Duration;

    use socket2::{Domain, Socket, Type};

    const LONG: Duration = Duration::from_secs(30);
    const SHORT: Duration = Duration::from_millis(300);
    /// A filter applies to the whole process, so only one test at a time may set one.
    static EXCLUSIVE: std::sync::Mutex<()> = std::sync::Mutex::new(());
    /// No other test in this process uses this address.
    const ASIDE: Ipv4Addr = Ipv4Addr::new(127, 9, 8, 7);

    fn dial(from: Ipv4Addr, to: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, Some(Protocol::TCP))?;
        socket.bind(&SocketAddr::from((from, 0)).into())?;
        socket.connect_timeout(&to.into(), timeout)?;
        Ok(socket.into())
    }

    fn hears(stream: &mut TcpStream, timeout: Duration) -> bool {
        stream.set_read_timeout(Some(timeout)).unwrap();
        stream.read_exact(&mut [0]).is_ok()
    }

    /// Asks the kernel itself, so that a fault in `drop_from` is no reason to skip a test. Without the privilege, only the error can
    /// be tested.
    fn may_filter() -> bool {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, Some(Protocol::TCP)).unwrap();
        let pass_all = [SockFilter::new(code::RETURN, 0, 0, u32::MAX)];
        let Err(refusal) = socket.attach_filter(&pass_all) else { return true };
        assert_eq!(refusal.kind(), io::ErrorKind::PermissionDenied);
        let error = drop_from(&[Peer { address: ASIDE, port: None }]).unwrap_err();
        assert!(error.to_string().contains("as root, or with CAP_NET_ADMIN"), "{error}");
        quorate_stdx::report_skip("DEBUG DROP-FROM: this kernel lets only root filter TCP sockets");
        false
    }

    #[test]
    fn what_peers_send_is_lost_until_they_are_let_in_again() {
        let _exclusive = EXCLUSIVE.lock();
        if !may_filter() {
            return;
        }
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let place = listener.local_addr().unwrap();
        let mut old = dial(ASIDE, place, LONG).unwrap();
        let (mut accepted, _) = listener.accept().unwrap();
        assert!(drop_from(&[Peer::parse(ASIDE.to_string().as_bytes()).unwrap()]).unwrap() >= 3);
        old.write_all(b"x").unwrap();
        assert!(!hears(&mut accepted, SHORT), "the old connection passes something");
        assert!(dial(ASIDE, place, SHORT).is_err(), "a new connection is made");
        let mut client = dial(Ipv4Addr::LOCALHOST, place, LONG).unwrap();
        let (mut served, _) = listener.accept().unwrap();
        client.write_all(b"y").unwrap();
        assert!(hears(&mut served, LONG), "other peers are cut off, too");
        drop_from(&[]).unwrap();
        assert!(hears(&mut accepted, LONG), "lost segments are not sent again");
        dial(ASIDE, place, LONG).unwrap();
    }

    #[test]
    fn a_peer_is_an_address_with_a_port_or_without() {
        assert_eq!(Peer::parse(b"127.0.1.2"), Some(Peer { address: Ipv4Addr::new(127, 0, 1, 2), port: None }));
        let one = Peer { address: Ipv4Addr::LOCALHOST, port: Some(7000) };
        assert_eq!(Peer::parse(b"127.0.0.1:7000"), Some(one));
        for bad in [&b"localhost"[..], b"", b"::1", b"127.0.0.1:", b"127.0.0.1:70000", b"\xff"] {
            assert_eq!(Peer::parse(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn a_port_makes_the_difference_where_all_have_one_address() {
        let _exclusive = EXCLUSIVE.lock();
        if !may_filter() {
            return;
        }
        let [one, other] = [0, 1].map(|_| TcpListener::bind("127.0.0.1:0").unwrap());
        let place = |listener: &TcpListener| listener.local_addr().unwrap();
        let mut streams =
            [&one, &other].map(|listener| (TcpStream::connect(place(listener)).unwrap(), listener.accept().unwrap().0));
        drop_from(&[Peer::parse(place(&one).to_string().as_bytes()).unwrap()]).unwrap();
        for (_, accepted) in &mut streams {
            accepted.write_all(b"x").unwrap();
        }
        assert!(hears(&mut streams[1].0, LONG) && !hears(&mut streams[0].0, SHORT));
        drop_from(&[]).unwrap();
        assert!(hears(&mut streams[0].0, LONG));
    }
}
