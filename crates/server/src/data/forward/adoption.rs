//! Makes a link of a client's connection, on which a gateway or a proxy has logged in.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_gateway::{Message, ProxyReport};

use crate::data::clients::client::{Client, ClientId, NodeLogin, Peer, Socket};
use crate::data::forward::links::{Accepted, Ends, Links};
use crate::data::forward::proxied::detour;
use crate::data::forward::transport::Transport;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::os::link::Link;
use crate::os::log;

impl Worker {
    pub(crate) fn adopt_link(&mut self, id: ClientId) {
        let Some(client) = self.thread.client(id) else { return };
        if let Err(error) = adopt(&mut self.thread, &client) {
            log::warning(&format!("Can't open a link for the client port: {error}"));
        }
        self.close(&client);
        self.tell_proxies();
    }
}

fn adopt(thread: &mut Thread, client: &Client) -> io::Result<()> {
    let Thread { data, presence, net, .. } = thread;
    let mut session = presence.session(client);
    let Peer::Inet { remote, local } = session.peer else { return Ok(()) };
    let absent = Socket::absent()?;
    session.socket.source().deregister(net.poll.registry())?;
    let socket = std::mem::replace(&mut session.socket, absent);
    let proxy = match std::mem::take(&mut session.node_login) {
        NodeLogin::Open => None,
        NodeLogin::Proxy(login) => Some(ProxyReport { login: *login, ..ProxyReport::default() }),
        NodeLogin::Detour(far_end) => {
            detour::start(data, socket, session.permit.take(), *far_end);
            return Ok(());
        }
        NodeLogin::None | NodeLogin::Challenged(_) => return Ok(()),
    };

    net.links.is_used = true;
    let permit = if proxy.is_some() { session.permit.take() } else { None };
    let id = net.links.primary.open_link(proxy);
    let is_encrypted = socket.is_encrypted();
    let is_open = true;
    let link = Link::new(socket, is_open, net.poll.registry(), Links::token_of_incoming(id));
    let mut link = link.inspect_err(|_| net.links.primary.break_link(id))?;
    link.output.extend_from_slice(&session.out[session.sent_len..]);
    let link = Arc::new(Mutex::new(link));
    net.links.heartbeat.register(&link, &Message::Pong);
    let accepted = Accepted {
        transport: Transport { link: Some(link), is_readable: true, ..Transport::default() },
        ends: Ends { own: local, gateway: remote },
        is_encrypted,
        early_input: std::mem::take(&mut session.input),
        _permit: permit,
    };
    net.links.accepted.insert(id, accepted);
    net.links.readable.push(id);
    Ok(())
}
