//! Makes a link of a client's connection, on which a gateway or a proxy has logged in.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_gateway::{Message, ProxyReport};

use crate::data::clients::client::{Client, ClientId, NodeLogin, Peer, Socket};
use crate::data::forward::links::{Ends, Incoming, Links, ProxyLink};
use crate::data::forward::proxied::detour;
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
        NodeLogin::Proxy(login) => Some(ProxyLink {
            report: Arc::new(ProxyReport { login: *login, ..ProxyReport::default() }),
            permit: session.permit.take(),
            is_encrypted: socket.is_encrypted(),
            ..ProxyLink::default()
        }),
        NodeLogin::Detour(far_end) => {
            detour::start(data, socket, session.permit.take(), *far_end);
            return Ok(());
        }
        NodeLogin::None | NodeLogin::Challenged(_) => return Ok(()),
    };

    net.links.is_used = true;
    let number = net.links.next_number();
    let is_open = true;
    let mut link = Link::new(socket, is_open, net.poll.registry(), Links::token_of_incoming(number))?;
    link.output.extend_from_slice(&session.out[session.sent_len..]);
    let link = Arc::new(Mutex::new(link));
    net.links.heartbeat.register(&link, &Message::Pong);
    let mut incoming = Incoming { ends: Some(Ends { own: local, gateway: remote }), proxy, ..Incoming::default() };
    incoming.wire.transport.link = Some(link);
    incoming.wire.transport.is_readable = true;
    incoming.wire.inbox.bytes = std::mem::take(&mut session.input);
    net.links.incoming.insert(number, incoming);
    Ok(())
}
