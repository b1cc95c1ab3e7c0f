//! Serves HTTP/1.1, for the metrics of a server and for the dashboard.
//!
//! Probes share these ports with everybody, so no other connection may make a new one wait.

#![forbid(unsafe_code)]

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::rc::Rc;
use std::time::Duration;

use hyper::body::{Body, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use tokio::task::{JoinHandle, LocalSet};

/// Connections that the kernel keeps until they are accepted.
const BACKLOG: i32 = 1024;
/// The time limit for the headers of a request, and for its body. A slower client would only hold its connection.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The content type of plain text.
pub const TEXT: &str = "text/plain; charset=utf-8";

/// Listens without blocking. `::` stands for all addresses of both families, also on a system without IPv6.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let is_all = address.ip() == Ipv6Addr::UNSPECIFIED;
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = match rustix::net::socket_with(family, SocketType::STREAM, flags, None) {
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

/// Binds `address`, and runs `serve` on a thread of its own. Returns the address, because port 0 picks any free port.
pub fn spawn(
    name: &str,
    address: SocketAddr,
    serve: impl AsyncFnOnce(tokio::net::TcpListener) + Send + 'static,
) -> io::Result<SocketAddr> {
    let listener = bind(address)?;
    let place = listener.local_addr()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let run = move || {
        runtime.block_on(async {
            // The conversion can hardly fail, since the listener was valid a moment ago.
            if let Ok(listener) = tokio::net::TcpListener::from_std(listener) {
                serve(listener).await;
            }
        });
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(run)?;
    Ok(place)
}

struct Connection {
    task: JoinHandle<hyper::Result<()>>,
    /// Whether a request has arrived.
    has_asked: Rc<Cell<bool>>,
}

/// Accepts connections forever, and answers their requests. A connection beyond `limit` closes an older one. Each has a buffer of at
/// most `buffer` bytes.
pub async fn serve<B: Body<Error = Infallible> + 'static>(
    listener: tokio::net::TcpListener,
    limit: usize,
    buffer: usize,
    answer: impl AsyncFn(Request<Incoming>) -> Response<B> + 'static,
) {
    let answer = Rc::new(answer);
    let mut server = hyper::server::conn::http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT).max_buf_size(buffer);
    let mut open: Vec<Connection> = Vec::new();
    let accept = async {
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                // File descriptors may be short for a moment.
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            open.retain(|connection| !connection.task.is_finished());
            if open.len() >= limit {
                let have_asked: Vec<bool> = open.iter().map(|connection| connection.has_asked.get()).collect();
                open.remove(which_to_close(&have_asked)).task.abort();
            }
            let has_asked = Rc::<Cell<bool>>::default();
            let flag = Rc::clone(&has_asked);
            let answer = Rc::clone(&answer);
            let service = service_fn(move |request| {
                flag.set(true);
                let answer = Rc::clone(&answer);
                async move { Ok::<_, Infallible>(answer(request).await) }
            });
            // Clients may disconnect at any time, so the outcome doesn't matter.
            let task = tokio::task::spawn_local(server.serve_connection(TokioIo::new(stream), service));
            open.push(Connection { task, has_asked });
            // A request that has arrived gets its answer before a burst of connections can close it.
            tokio::task::yield_now().await;
        }
    };
    LocalSet::new().run_until(accept).await;
}

/// A response with this status and content type.
pub fn response<B>(status: StatusCode, kind: &'static str, body: B) -> Response<B> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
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
