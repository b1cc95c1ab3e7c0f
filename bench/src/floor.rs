//! The *floor*: an epoll server that does the network's work and nothing else.
//!
//! It reads the available bytes, finds the ends of the requests in them, and answers each request with the same fixed reply. All
//! replies to one read go out in one write. The floor has no commands, no keys and no data. So its CPU time per request is the
//! price that every single-threaded server pays for its socket. The other servers are judged as multiples of it, because this ratio
//! depends on the kernel and the machine far less than nanoseconds do.
//!
//! It is no server for other uses: it trusts its load. It drops a connection that sends anything but RESP arrays, or that does not
//! read its replies.

use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;

use anyhow::{Context, Result, bail};
use rustix::buffer::spare_capacity;
use rustix::event::epoll;

use super::cases::Reply;

/// Larger than any single read: a batch of the load has a few KiB.
const INBOX: usize = 64 * 1024;
/// Size of the shortest possible request, `*1\r\n$0\r\n\r\n`. It limits the number of replies to one read.
const SHORTEST_REQUEST: usize = 10;
/// Bytes of replies that are kept ready. Cases with large values send one request at a time.
const MOST_REPLIES: usize = 4 << 20;
const LISTENER: u64 = u64::MAX;

/// Serves `PORT REPLY` until it is killed. `REPLY` has the form that `Display` gives a [`Reply`]; the default is `+OK`.
pub(super) fn run(args: &[String]) -> Result<()> {
    let (port, reply) = match args {
        [port] => (port, Reply::Ok),
        [port, reply] => (port, reply.parse()?),
        _ => bail!("usage: bench floor PORT [ok | integer:VALUE | bulk:BYTES | any-bulk:BYTES | array:ELEMENTS]"),
    };
    let port = port.parse().with_context(|| format!("{port:?} is not a port"))?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).context("can't bind the floor's port")?;
    serve(listener, reply)
}

/// Answers every request at `listener` with `reply`. Only returns on an error.
pub(super) fn serve(listener: TcpListener, reply: Reply) -> Result<()> {
    Floor::new(listener, &reply.canned())?.serve()
}

struct Floor {
    epoll: OwnedFd,
    listener: TcpListener,
    /// Indexed by the epoll token. The entry of a closed connection stays empty, because a run has few connections.
    connections: Vec<Option<Connection>>,
    inbox: Vec<u8>,
    /// As many replies in a row as one read can require, up to [`MOST_REPLIES`]. So any number of them is one slice.
    replies: Vec<u8>,
    reply_len: usize,
}

struct Connection {
    stream: TcpStream,
    /// The beginning of a request whose length is not known yet.
    partial: Vec<u8>,
    /// Number of bytes that are missing of a request with a known length. They are not copied.
    missing: usize,
}

/// Whether a connection stays open.
#[derive(PartialEq)]
enum Fate {
    Open,
    Closed,
}

impl Floor {
    fn new(listener: TcpListener, reply: &[u8]) -> Result<Floor> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        epoll::add(&epoll, &listener, epoll::EventData::new_u64(LISTENER), epoll::EventFlags::IN)?;
        Ok(Floor {
            epoll,
            listener,
            connections: Vec::new(),
            inbox: vec![0; INBOX],
            replies: reply.repeat((INBOX / SHORTEST_REQUEST).min(MOST_REPLIES / reply.len()) + 1),
            reply_len: reply.len(),
        })
    }

    fn serve(&mut self) -> Result<()> {
        let mut events = Vec::with_capacity(256);
        loop {
            match epoll::wait(&self.epoll, spare_capacity(&mut events), None) {
                Err(rustix::io::Errno::INTR) => continue,
                waited => waited?,
            };
            for event in events.drain(..) {
                match event.data.u64() {
                    LISTENER => self.accept()?,
                    token => self.answer(token as usize),
                }
            }
        }
    }

    fn accept(&mut self) -> Result<()> {
        let (stream, _) = self.listener.accept()?;
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        let token = epoll::EventData::new_u64(self.connections.len() as u64);
        epoll::add(&self.epoll, &stream, token, epoll::EventFlags::IN)?;
        self.connections.push(Some(Connection::new(stream)));
        Ok(())
    }

    fn answer(&mut self, token: usize) {
        let Some(connection) = &mut self.connections[token] else { return };
        if connection.answer(&mut self.inbox, &self.replies, self.reply_len) == Fate::Closed {
            self.connections[token] = None;
        }
    }
}

impl Connection {
    fn new(stream: TcpStream) -> Connection {
        Connection { stream, partial: Vec::new(), missing: 0 }
    }

    fn answer(&mut self, inbox: &mut [u8], replies: &[u8], reply_len: usize) -> Fate {
        let read = match rustix::io::read(&self.stream, &mut *inbox) {
            Ok(0) => return Fate::Closed,
            Ok(read) => read,
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => return Fate::Open,
            Err(_) => return Fate::Closed,
        };
        let Some(requests) = self.count(&inbox[..read]) else { return Fate::Closed };
        let owed = requests * reply_len;
        if owed == 0 {
            return Fate::Open;
        }
        match rustix::io::write(&self.stream, &replies[..owed.min(replies.len())]) {
            Ok(written) if written == owed => Fate::Open,
            _ => Fate::Closed,
        }
    }

    /// Number of requests that end in `fresh`; `None` if it is not RESP. The beginning of an incomplete request is remembered.
    fn count(&mut self, fresh: &[u8]) -> Option<usize> {
        let (rest, ended) = match fresh.split_at_checked(self.missing) {
            None => {
                self.missing -= fresh.len();
                return Some(0);
            }
            Some((_, rest)) => (rest, usize::from(self.missing > 0)),
        };
        let found = if self.partial.is_empty() {
            let found = whole_requests(rest)?;
            self.partial.extend_from_slice(&rest[found.end..]);
            found
        } else {
            self.partial.extend_from_slice(rest);
            let found = whole_requests(&self.partial)?;
            self.partial.drain(..found.end);
            found
        };
        self.missing = found.missing;
        Some(ended + found.count)
    }
}

/// The requests at the start of a buffer.
#[derive(Debug, Default, PartialEq)]
struct Requests {
    /// Number of complete requests.
    count: usize,
    /// The end of the last request with a known length, but not more than the end of the buffer.
    end: usize,
    /// Number of bytes that this request lacks; 0 if it is complete.
    missing: usize,
}

/// Finds the requests at the start of `bytes`; `None` if they are not RESP.
fn whole_requests(bytes: &[u8]) -> Option<Requests> {
    let mut found = Requests::default();
    loop {
        match request_len(&bytes[found.end..]) {
            Length::Known(len) if len <= bytes.len() - found.end => {
                found.end += len;
                found.count += 1;
            }
            Length::Known(len) => {
                found.missing = len - (bytes.len() - found.end);
                found.end = bytes.len();
                return Some(found);
            }
            Length::Incomplete => return Some(found),
            Length::NotResp => return None,
        }
    }
}

enum Length {
    Known(usize),
    Incomplete,
    NotResp,
}

/// Jumps from header to header, without a look at the arguments. The length is known when all headers are there.
fn request_len(bytes: &[u8]) -> Length {
    let mut at = 0;
    let arguments = match header(bytes, b'*', &mut at) {
        Length::Known(arguments) => arguments,
        unknown => return unknown,
    };
    for _ in 0..arguments {
        match header(bytes, b'$', &mut at) {
            Length::Known(len) => at = at.saturating_add(len).saturating_add(2),
            unknown => return unknown,
        }
    }
    Length::Known(at)
}

/// Reads `<mark><digits>\r\n` at `at` and steps over it. Returns the number as a length.
fn header(bytes: &[u8], mark: u8, at: &mut usize) -> Length {
    match bytes.get(*at) {
        None => return Length::Incomplete,
        Some(&found) if found != mark => return Length::NotResp,
        Some(_) => *at += 1,
    }
    let mut number = 0_usize;
    while let Some(&byte) = bytes.get(*at) {
        *at += 1;
        match byte {
            b'0'..=b'9' => number = number.saturating_mul(10).saturating_add(usize::from(byte - b'0')),
            // The line feed needs no check: a body or the next header follows it.
            b'\r' => {
                *at += 1;
                return Length::Known(number);
            }
            _ => return Length::NotResp,
        }
    }
    Length::Incomplete
}

#[cfg(test)]
mod tests {
    use super::*;

    const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$12\r\n*1\r\n$4\r\nPING\r\n";

    #[test]
    fn a_value_that_looks_like_a_request_is_not_counted() {
        let whole = |count| Some(Requests { count, end: count * SET.len(), missing: 0 });
        assert_eq!(whole_requests(SET), whole(1));
        assert_eq!(whole_requests(&SET.repeat(3)), whole(3));
    }

    #[test]
    fn a_request_counts_only_when_its_last_byte_is_there() {
        for cut in 0..SET.len() {
            let found = whole_requests(&SET[..cut]).unwrap();
            assert_eq!(found.count, 0, "cut at {cut}");
            assert!(found.missing == 0 || cut + found.missing == SET.len(), "cut at {cut}: {found:?}");
        }
    }

    #[test]
    fn what_is_not_resp_is_refused() {
        for bytes in [&b"PING\r\n"[..], b"*1\r\n:4\r\n", b"*x\r\n", b"*1\r\n$-1\r\n"] {
            assert_eq!(whole_requests(bytes), None, "{:?}", bytes.escape_ascii().to_string());
        }
        let endless = whole_requests(b"*1\r\n$99999999999999999999999\r\n").unwrap();
        assert_eq!(endless.count, 0, "a length past the end of memory is never complete");
    }

    fn connection() -> Connection {
        let (local, _peer) = std::os::unix::net::UnixStream::pair().unwrap();
        Connection::new(TcpStream::from(OwnedFd::from(local)))
    }

    #[test]
    fn requests_split_over_reads_are_counted_once() {
        let bytes = SET.repeat(5);
        for size in 1..=bytes.len() {
            let mut connection = connection();
            let counted: usize = bytes.chunks(size).map(|chunk| connection.count(chunk).unwrap()).sum();
            assert_eq!(counted, 5, "in pieces of {size} bytes");
            assert!(connection.partial.is_empty() && connection.missing == 0);
        }
    }

    #[test]
    fn a_large_value_is_not_copied() {
        let mut connection = connection();
        assert_eq!(connection.count(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$65536\r\nxxx"), Some(0));
        assert_eq!((connection.partial.len(), connection.missing), (0, 65536 - 3 + 2));
        assert_eq!(connection.count(&[b'x'; 65533]), Some(0));
        assert_eq!(connection.count(b"\r\n*1\r\n$4\r\nPING\r\n"), Some(2));
    }

    #[test]
    fn ready_replies_are_few_if_they_are_large() {
        let floor = |reply: Reply| {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
            Floor::new(listener, &reply.canned()).unwrap().replies.len()
        };
        assert!(floor(Reply::Bulk(64 << 10)) < 2 * MOST_REPLIES);
        assert!(floor(Reply::Ok) >= INBOX / SHORTEST_REQUEST * b"+OK\r\n".len());
    }
}
