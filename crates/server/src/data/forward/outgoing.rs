//! The sockets of the gateway's links: connects, logs in, reads and writes.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use mio::{Registry, Token};
use parking_lot::Mutex;
use quorate_config::Config;
use quorate_gateway::{Action, Address, Counter, Level, LinkFailure, Message, Target};
use quorate_resp::parse_reply;
use quorate_stdx::Mono;

use crate::data::clients::client::Socket;
use crate::data::forward::links::{Dialed, FIRST_OUTGOING_TOKEN, Links};
use crate::data::forward::login::{Login, Next, Purpose};
use crate::data::forward::topology::check_process;
use crate::data::forward::transport::Transport;
use crate::data::mailbox::ThreadMessage;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::state::Data;
use crate::os::dial;
use crate::os::link::Link;
use crate::os::log;

/// No reply of a login is longer, in bytes.
const LOGIN_REPLY_MAX_BYTES: usize = 16 << 10;

impl Links {
    pub(super) fn flush_outgoing(&mut self) {
        for (Dialed { transport, .. }, link) in self.dialed.iter_mut().zip(self.gateway.outgoing_mut()) {
            // The next turn first reads the replies that came before the error.
            if transport.flush(link.outbox_mut()).is_err() {
                transport.is_readable = true;
                transport.has_ended = true;
                link.on_write_failed();
            }
        }
    }

    /// Reads the socket of a link, and goes on with the login if it is under way.
    fn read_socket(&mut self, index: usize, data: &Data, now: Mono) -> Result<(), LinkFailure> {
        let Dialed { transport, login: opening, .. } = &mut self.dialed[index];
        let link = &mut self.gateway.outgoing_mut()[index];
        let (Some(login), Some(socket)) = (opening.as_mut(), &transport.link) else {
            return transport.read(link.inbox_mut()).map_err(LinkFailure::other);
        };
        let socket = Arc::clone(socket);
        socket.lock().try_open().map_err(LinkFailure::other)?;
        // Replies that came before an error still count.
        let result = transport.read(link.inbox_mut()).map_err(LinkFailure::other);
        let bytes = &mut link.inbox_mut().bytes;
        loop {
            let (reply, len) = match parse_reply(bytes) {
                Ok(Some(parsed)) => parsed,
                Ok(None) if bytes.len() < LOGIN_REPLY_MAX_BYTES => return result,
                _ => return Err(LinkFailure::Login("the other end doesn't speak RESP".to_owned())),
            };
            bytes.drain(..len);
            match login.on_reply(&reply).map_err(failure_of_login)? {
                Next::Send(request) => socket.lock().output.extend_from_slice(&request),
                Next::Wait => {}
                Next::Done => break,
            }
        }
        if let Target::At(address) = link.target() {
            check_process(data, address, &login.run_id).map_err(LinkFailure::other)?;
        }
        let is_loop = login.run_id == data.run_id.as_bytes();
        *opening = None;
        self.gateway.on_opened(index, now, rand::random(), is_loop);
        self.heartbeat.register(&socket, &Message::Ping);
        result
    }
}

impl Worker {
    pub(super) fn read_outgoing(&mut self, index: usize) {
        let Thread { data, net, now, .. } = &mut self.thread;
        let links = &mut *net.links;
        if !links.dialed[index].transport.is_readable {
            return;
        }
        let len_before = links.gateway.outgoing()[index].inbox().bytes.len();
        let mut failure = links.read_socket(index, data, now.mono).err();
        let link = &links.gateway.outgoing()[index];
        if link.has_write_failed() {
            failure.get_or_insert_with(|| LinkFailure::other("a write has failed"));
        }
        if link.is_open() {
            let has_new_bytes = link.inbox().bytes.len() > len_before;
            self.gateway().receive(index, has_new_bytes);
            if !self.thread.net.links.gateway.outgoing()[index].is_open() {
                return;
            }
        }
        if let Some(why) = failure {
            self.gateway().fail_link(index, why);
        }
    }

    /// It must run before the sockets are used, because the gateway may have closed some.
    #[inline]
    pub(super) fn perform_link_actions(&mut self) {
        while let Some(action) = self.thread.net.links.gateway.poll_action() {
            let links = &mut *self.thread.net.links;
            links.dialed.resize_with(links.gateway.outgoing().len(), Dialed::default);
            match action {
                Action::Dial { link, address } => self.dial(link, address),
                Action::Close { link, was_open } => {
                    links.dialed[link] = Dialed::default();
                    self.thread.local.stats.gateway.counter(Counter::BrokenLinks).add(was_open.into());
                }
                Action::Configure(directives) => self.follow_directives(&directives),
                Action::Log(Level::Verbose, text) => log::verbose(&text),
                Action::Log(Level::Notice, text) => log::notice(&text),
                Action::Log(Level::Warning, text) => log::warning(&text),
            }
        }
    }

    #[cold]
    fn dial(&mut self, index: usize, address: Address) {
        if let Ok(ip) = address.host.parse::<IpAddr>() {
            self.on_resolved(index, Ok(SocketAddr::new(ip, address.port)));
            return;
        }
        let data = Arc::clone(&self.thread.data);
        let worker = self.thread.net.index;
        let failures = self.thread.net.links.gateway.outgoing()[index].failure_count();
        let look_up = move || {
            // A server may listen on only one of its name's addresses.
            let addresses = dial::resolve(&address.host, address.port);
            let found = addresses.map(|addresses| addresses[failures as usize % addresses.len()]);
            data.send_to_worker(worker, ThreadMessage::Resolved { link: index, found });
        };
        if let Err(error) = std::thread::Builder::new().name("resolver".to_owned()).spawn(look_up) {
            self.on_resolved(index, Err(error));
        }
    }

    /// Connects a link whose host has been resolved.
    pub(crate) fn on_resolved(&mut self, index: usize, found: io::Result<SocketAddr>) {
        let Thread { data, net, now, .. } = &mut self.thread;
        let link = &mut net.links.gateway.outgoing_mut()[index];
        if !link.is_resolving() {
            return;
        }
        let config = data.config.load();
        let token = Token(FIRST_OUTGOING_TOKEN + index);
        let mut socket = match found.and_then(|address| connect(data, &config, address, net.poll.registry(), token)) {
            Ok(socket) => socket,
            Err(error) => return self.gateway().fail_link(index, LinkFailure::other(error)),
        };
        let login = match (data.proxy.get(), link.target()) {
            (None, _) => Login::new(&config, Purpose::Link),
            (Some(proxy), Target::Detour(node)) => Login::of_proxy(&proxy.login, Some(node)),
            (Some(proxy), _) => Login::of_proxy(&proxy.login, None),
        };
        socket.output.extend_from_slice(login.first_requests());
        link.on_connecting(now.mono);
        let transport = Transport { link: Some(Arc::new(Mutex::new(socket))), ..Transport::default() };
        net.links.dialed[index] = Dialed { transport, login: Some(Box::new(login)), report_number: 0 };
    }
}

fn failure_of_login(why: String) -> LinkFailure {
    if why.starts_with("WRONGPASS") { LinkFailure::WrongPassword(why) } else { LinkFailure::Login(why) }
}

/// Begins to connect a socket.
fn connect(data: &Data, config: &Config, address: SocketAddr, registry: &Registry, token: Token) -> io::Result<Link> {
    let stream = dial::begin_to_connect(address, config.network.source_address.as_ref())?;
    let is_encrypted = if data.is_clustered { config.tls.cluster } else { config.tls.replication };
    let socket = match data.proxy.get().and_then(|proxy| proxy.login.tls.as_ref()) {
        Some(tls) => Socket::Tls(stream, Arc::new(tls.connect().map_err(io::Error::other)?)),
        None => data.outgoing(stream, is_encrypted)?,
    };
    let is_open = false;
    Link::new(socket, is_open, registry, token)
}
