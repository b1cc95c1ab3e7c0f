//! Carries the bytes of a proxy's link to a node that the proxy can't reach itself.
//!
//! This host sends the proxy's login, and passes nothing else on before that has succeeded. So the far end always takes the connection
//! for a proxy's, and never for this host's. Each detour has a thread, so that no command here delays it.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use mio::{Events, Poll, Token};
use quorate_gateway::GATEWAY_SILENCE_MAX;

use crate::data::clients::client::Socket;
use crate::data::clients::client_port::Detour;
use crate::data::clients::permit::ConnectionPermit;
use crate::data::state::Data;
use crate::os::link::Link;
use crate::os::{dial, log};

/// A detour holds at most this many bytes in each direction.
const BUFFER_BYTES: usize = 64 << 10;

/// `socket` leads to the proxy, and belongs to no poll.
pub(in crate::data::forward) fn start(
    data: &Arc<Data>,
    socket: Socket,
    permit: Option<ConnectionPermit>,
    detour: Detour,
) {
    let data = Arc::clone(data);
    let run = move || {
        let Err(error) = carry(&data, socket, &detour);
        log::verbose(&format!("The detour of a proxy to {} has ended: {error}", detour.node));
        drop(permit);
    };
    if let Err(error) = std::thread::Builder::new().name("detour".to_owned()).spawn(run) {
        log::warning(&format!("Can't start the thread for the detour of a proxy: {error}"));
    }
}

fn carry(data: &Data, socket: Socket, detour: &Detour) -> io::Result<std::convert::Infallible> {
    let address = dial::resolve(&detour.node.host, detour.node.port)?[0];
    let stream = dial::begin_to_connect(address, data.config.load().network.source_address.as_ref())?;
    let mut poll = Poll::new()?;
    let is_connected = false;
    let mut node = Link::new(data.outgoing(stream, socket.is_encrypted())?, is_connected, poll.registry(), Token(0))?;
    node.output.extend_from_slice(&detour.login_request);
    let is_connected = true;
    let mut proxy = Link::new(socket, is_connected, poll.registry(), Token(1))?;

    let mut events = Events::with_capacity(2);
    let mut is_logged_in = false;
    loop {
        node.try_open()?;
        node.flush()?;
        proxy.flush()?;
        let has_replies = node.is_open && read(&node, &mut proxy)?;
        if has_replies && !is_logged_in {
            is_logged_in = proxy.output.starts_with(b"+");
            if !is_logged_in {
                proxy.flush()?;
                return Err(ErrorKind::PermissionDenied.into());
            }
        }
        let has_requests = is_logged_in && read(&proxy, &mut node)?;
        if has_replies || has_requests {
            continue;
        }
        match poll.poll(&mut events, Some(GATEWAY_SILENCE_MAX)) {
            Ok(()) if events.is_empty() => return Err(ErrorKind::TimedOut.into()),
            Ok(())
                if !is_logged_in && events.iter().any(|event| event.token() == Token(1) && event.is_read_closed()) =>
            {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            Err(error) if error.kind() != ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
    }
}

/// Reads into the output of the other end, if that is empty. Returns whether there were bytes.
fn read(from: &Link, to: &mut Link) -> io::Result<bool> {
    if to.unsent() > 0 {
        return Ok(false);
    }
    to.output.reserve(BUFFER_BYTES);
    match from.socket.read_behind(&mut to.output) {
        Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
        Err(error) => Err(error),
    }
}
