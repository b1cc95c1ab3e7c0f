//! A connection to one node. Requests are sent together, replies come in their order, and every exchange has a time limit.

use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use quorate_resp::{Reply, ReplyReader, encode_request};
use quorate_topology::{Address, Fault, OBSERVER};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::maybe_tls::MaybeTlsStream;
use crate::options::ConnectOptions;

/// The maximum length of a reply, in bytes; the connection fails if a server sends more.
const LONGEST: usize = 16 << 20;

pub(crate) struct NodeConnection {
    stream: MaybeTlsStream,
    input: ReplyReader,
    limit: Duration,
    /// Whether the next request must be preceded by the name [`OBSERVER`].
    owes_name: bool,
}

impl NodeConnection {
    /// Connects, and sends AUTH if there are passwords. Only WRONGPASS counts as a refusal, so servers without a password work as
    /// well.
    pub(crate) async fn connect(address: &Address, options: &ConnectOptions) -> Result<NodeConnection, Fault> {
        let connecting = TcpStream::connect((address.host.as_str(), address.port));
        let stream = timeout(options.limit, connecting).await.map_err(|_| Fault::Silent)?.map_err(|e| fault(&e))?;
        // Without it, replies come later, and nothing else changes.
        let _ = stream.set_nodelay(true);
        let handshake = MaybeTlsStream::over(stream, options.tls.as_ref());
        let stream = timeout(options.limit, handshake).await.map_err(|_| Fault::Silent)?.map_err(|e| fault(&e))?;
        let mut connection =
            NodeConnection { stream, input: ReplyReader::default(), limit: options.limit, owes_name: false };
        let mut refusal = None;
        for password in &options.passwords {
            let words = Vec::from_iter([Some("AUTH"), options.user.as_deref(), Some(password)].into_iter().flatten());
            refusal = connection
                .call(&words)
                .await?
                .error()
                .filter(|said| said.starts_with("WRONGPASS") || said.starts_with("LOADING"));
            if refusal.is_none() {
                // The login succeeded, or no password is needed. Otherwise the next command fails with a clear error.
                break;
            }
        }
        refusal.map_or(Ok(connection), |said| Err(Fault::Denied(said)))
    }

    /// Takes over a connection to the server in this process. `limit` is the longest wait for an answer.
    pub(crate) fn within_process(socket: UnixStream, limit: Duration) -> std::io::Result<NodeConnection> {
        socket.set_nonblocking(true)?;
        let stream = MaybeTlsStream::Local(tokio::net::UnixStream::from_std(socket)?);
        Ok(NodeConnection { stream, input: ReplyReader::default(), limit, owes_name: false })
    }

    /// Changes the longest wait for an answer.
    pub(crate) fn with_limit(self, limit: Duration) -> NodeConnection {
        NodeConnection { limit, ..self }
    }

    /// Gives the connection the name [`OBSERVER`] with its next request.
    pub(crate) fn name_as_observer(&mut self) {
        self.owes_name = true;
    }

    /// Sends a request, and waits for its reply.
    pub(crate) async fn call(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Reply, Fault> {
        Ok(self.ask(&[words]).await?.remove(0))
    }

    /// Sends the requests, and waits for all replies.
    pub(crate) async fn ask<W: AsRef<[u8]>>(&mut self, requests: &[impl AsRef<[W]>]) -> Result<Vec<Reply>, Fault> {
        let mut output = Vec::new();
        let sends_name = std::mem::take(&mut self.owes_name);
        if sends_name {
            // Unlike CLIENT SETNAME, this needs no permission.
            encode_request(&mut output, &["HELLO", "2", "SETNAME", OBSERVER]);
        }
        for words in requests {
            encode_request(&mut output, words.as_ref());
        }
        let limit = self.limit;
        let exchange = async {
            self.stream.write_all(&output).await.map_err(|error| fault(&error))?;
            if sends_name {
                // A server before Redis 6 refuses, and the connection has no name.
                self.receive().await?;
            }
            let mut replies = Vec::with_capacity(requests.len());
            for _ in requests {
                replies.push(self.receive().await?);
            }
            Ok(replies)
        };
        timeout(limit, exchange).await.map_err(|_| Fault::Silent)?
    }

    /// Waits for the next reply or message, without a time limit.
    pub(crate) async fn receive(&mut self) -> Result<Reply, Fault> {
        loop {
            match self.input.take() {
                Ok(Some((reply, _))) => return Ok(reply),
                Ok(None) => {}
                Err(_) => return Err(self.foreign()),
            }
            if self.input.unread().len() > LONGEST {
                return Err(Fault::Foreign("its answer is longer than 16 MiB".to_owned()));
            }
            self.read().await?;
        }
    }

    /// Waits until the connection breaks. Cancel-safe.
    pub(crate) async fn broken(&mut self) -> Fault {
        loop {
            if let Err(fault) = self.read().await {
                return fault;
            }
            if self.input.unread().len() > LONGEST {
                return Fault::Foreign("it sends data without a request".to_owned());
            }
        }
    }

    async fn read(&mut self) -> Result<(), Fault> {
        match self.stream.read(self.input.buffer()).await {
            Ok(0) => Err(Fault::Closed),
            Ok(_) => Ok(()),
            Err(error) => Err(fault(&error)),
        }
    }

    fn foreign(&self) -> Fault {
        let rest = self.input.unread();
        if rest.starts_with(b"HTTP/") {
            return Fault::Foreign("it speaks HTTP".to_owned());
        }
        match rest.first() {
            Some(0x15 | 0x16) => Fault::Foreign("it speaks TLS; try --tls".to_owned()),
            _ => Fault::Foreign("it does not speak RESP".to_owned()),
        }
    }
}

/// Sends a request over a connection of its own.
pub(crate) async fn call_once(address: &Address, options: &ConnectOptions, words: &[&str]) -> Result<Reply, Fault> {
    NodeConnection::connect(address, options).await?.call(words).await
}

fn fault(error: &std::io::Error) -> Fault {
    match error.kind() {
        ErrorKind::ConnectionRefused => Fault::Refused,
        ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::ConnectionAborted => Fault::Closed,
        ErrorKind::TimedOut => Fault::Silent,
        ErrorKind::UnexpectedEof => Fault::Closed,
        ErrorKind::InvalidData => Fault::Foreign(format!("TLS failed: {error}")),
        // Errors of the resolver have no kind of their own.
        _ if error.raw_os_error().is_none() => Fault::Unresolved,
        _ => Fault::Other(error.to_string()),
    }
}
