//! Opens a blocking connection to the data port of another node, with the TLS and the login of a gateway.

use std::io;
use std::net::TcpStream;
use std::time::Duration;

use quorate_client::Client;
use quorate_gateway::Address;

use crate::control::server::Server;
use crate::data::forward::login::{Login, Next, Purpose};
use crate::os::dial;

/// Whether an error comes from Redis, Valkey or an earlier release.
pub fn is_unknown(error: &[u8]) -> bool {
    error.starts_with(b"ERR unknown")
}

/// `None` if the peer has no client port in its release. `limit` applies to each step.
pub fn connect(server: &Server, to: &Address, limit: Duration) -> io::Result<Option<Client>> {
    let stream = dial::connect(&server.config.load_full(), &to.host, to.port, limit)?;
    log_in(server, stream, limit)
}

/// Like [`connect`], on an open connection.
pub fn log_in(server: &Server, stream: TcpStream, limit: Duration) -> io::Result<Option<Client>> {
    let config = server.config.load_full();
    let contexts = server.tls.load_full();
    let is_encrypted = if server.is_clustered { config.tls.cluster } else { config.tls.replication };
    let tls = contexts.as_ref().filter(|_| is_encrypted).map(|contexts| contexts.outgoing());
    let mut client = Client::over(stream, tls, limit)?;
    let mut login = Login::new(&config, Purpose::Commands);
    client.push_bytes(login.first_requests());
    loop {
        client.flush()?;
        match login.on_reply(&client.receive()?) {
            Ok(Next::Send(request)) => client.push_bytes(&request),
            Ok(Next::Wait) => {}
            Ok(Next::Done) => return Ok(Some(client)),
            Err(error) if is_unknown(error.as_bytes()) => return Ok(None),
            Err(error) => return Err(io::Error::other(error)),
        }
    }
}
