//! A connection to a link. Both ends prove that they know the secret, without sending it.
//!
//! Each end sends a greeting with a random number. The secret and both greetings give one key for each direction. Every message has an
//! HMAC of its count and its bytes, so none can be changed or repeated. Only TLS hides them.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use aws_lc_rs::hmac;
use quorate_access::{dial, secret, secret_in};
use quorate_stdx::codec::Wire;
use quorate_tls::{Connection, Contexts, Outgoing};
use quorate_topology::Address;

use super::message::{Message, Order};
use crate::process::spawn;
use crate::timing::{DAY, GRACE, HEARTBEAT, SILENCE_LIMIT, TIMEOUT};

/// The number is the version of the messages.
const GREETING: &[u8] = b"QUORATE-LINK 1\r\n";
/// Bytes of a random number, and of an HMAC.
const TAG_BYTES: usize = 32;
const MAX_MESSAGE_BYTES: u32 = u32::MAX;
const SECRET_VARIABLE: &str = "QUORATE_LINK_SECRET";
const MIN_SECRET_BYTES: usize = 16;

pub(super) struct Security {
    secret: hmac::Key,
    pub(super) is_secret_short: bool,
    pub(super) outgoing: Option<Outgoing>,
    incoming: Option<Contexts>,
}

/// An end of a connection. Its number goes into the key of the messages that it sends.
#[derive(Clone, Copy)]
enum End {
    Listener = 0,
    Dialler = 1,
}

/// One direction of a channel.
struct Signer {
    key: hmac::Key,
    message_count: u64,
}

impl Signer {
    fn sign(&mut self, bytes: &[u8]) -> hmac::Tag {
        let mut context = hmac::Context::with_key(&self.key);
        self.message_count += 1;
        context.update(&self.message_count.to_le_bytes());
        context.update(bytes);
        context.sign()
    }
}

pub(super) struct Channel {
    connection: Connection,
    send_signer: Signer,
    receive_signer: Signer,
}

impl Security {
    pub(super) fn find_secret(secret_file: Option<&Path>) -> Result<Option<String>> {
        let secret = secret_file.map(secret_in).transpose()?.or_else(|| secret(SECRET_VARIABLE));
        Ok(secret.filter(|secret| !secret.trim().is_empty()))
    }

    pub(super) fn new(
        secret_file: Option<&Path>,
        outgoing: Option<Outgoing>,
        incoming: Option<Contexts>,
    ) -> Result<Security> {
        let secret = Security::find_secret(secret_file)?.with_context(|| {
            format!(
                "set {SECRET_VARIABLE} to a long random text, the same for both links and all commands. For a link of quorate init \
                 or of a migration, name its directory instead"
            )
        })?;
        let is_secret_short = secret.trim().len() < MIN_SECRET_BYTES;
        Ok(Security {
            is_secret_short,
            secret: hmac::Key::new(hmac::HMAC_SHA256, secret.trim().as_bytes()),
            outgoing,
            incoming,
        })
    }

    /// If no link answers at `address`, it may have moved to the host of one of `servers`. It keeps its port and its certificate.
    pub(super) fn dial(&self, address: &Address, servers: &[String]) -> Result<Channel> {
        let mut hosts = BTreeSet::from_iter(servers.iter().filter_map(|it| Address::parse(it)).map(|it| it.host));
        hosts.remove(&address.host);
        if hosts.is_empty() {
            return self.open(dial(address, SILENCE_LIMIT)?, address);
        }
        let (sender, sockets) = crossbeam_channel::unbounded();
        let connect = |host: String| {
            let sender = sender.clone();
            let place = Address { host, port: address.port };
            spawn(move || _ = sender.send((dial(&place, SILENCE_LIMIT), place)));
        };
        connect(address.host.clone());
        let mut result = Err(anyhow!("can't connect to {address}"));
        if let Ok((socket, _)) = sockets.recv_timeout(HEARTBEAT / 4) {
            result = socket.and_then(|socket| self.open(socket, address));
        }
        if result.is_ok() {
            return result;
        }
        for host in hosts {
            connect(host);
        }
        drop(sender);
        for (socket, place) in sockets {
            match socket.and_then(|socket| self.open(socket, address)) {
                Ok(channel) => return Ok(channel),
                Err(error) if place == *address => result = Err(error),
                Err(_) => {}
            }
        }
        result
    }

    fn open(&self, socket: TcpStream, address: &Address) -> Result<Channel> {
        let tls = self.outgoing.clone().map(|tls| tls.named(&address.host));
        let connection = Connection::over(socket, tls.as_ref(), SILENCE_LIMIT).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset => {
                anyhow!("TLS with {address} fails, because it has closed the connection. Check that it runs, with TLS")
            }
            _ => anyhow!(error).context(format!("TLS with {address} fails. Check its certificate and the CA")),
        })?;
        let mut channel = self.greet(connection, End::Dialler).with_context(|| {
            format!("{address} doesn't answer as a link. Check the port, TLS, and the log of the link")
        })?;
        let proven = channel.write_proof().and_then(|()| channel.read_proof());
        proven.map_err(|_| {
            anyhow!("the link at {address} has another {SECRET_VARIABLE}, or a secret in its directory. Name that")
        })?;
        channel.connection.set_timeout(GRACE)?;
        Ok(channel)
    }

    /// A stranger learns nothing that would help to guess the secret, and can't make us hold a long message.
    pub(super) fn accept(&self, socket: TcpStream) -> Result<Channel> {
        socket.set_nodelay(true)?;
        let connection = match &self.incoming {
            Some(contexts) => Connection::encrypted(socket, contexts.accept()?, SILENCE_LIMIT)?,
            None => Connection::over(socket, None, SILENCE_LIMIT)?,
        };
        let mut channel = self.greet(connection, End::Listener)?;
        channel.read_proof()?;
        channel.write_proof()?;
        Ok(channel)
    }

    fn greet(&self, mut connection: Connection, own_end: End) -> Result<Channel> {
        let own_greeting = [GREETING, &rand::random::<[u8; TAG_BYTES]>()].concat();
        let mut other_greeting = vec![0; own_greeting.len()];
        connection.write_all(&own_greeting)?;
        connection.read_exact(&mut other_greeting)?;
        ensure!(other_greeting.starts_with(GREETING), "its greeting is unknown");
        let signer = |from: &[u8], to: &[u8], sender: End| {
            let key = hmac::sign(&self.secret, &[from, to, &[sender as u8]].concat());
            Signer { key: hmac::Key::new(hmac::HMAC_SHA256, key.as_ref()), message_count: 0 }
        };
        let other_end = match own_end {
            End::Listener => End::Dialler,
            End::Dialler => End::Listener,
        };
        let send_signer = signer(&own_greeting, &other_greeting, own_end);
        let receive_signer = signer(&other_greeting, &own_greeting, other_end);
        Ok(Channel { connection, send_signer, receive_signer })
    }
}

impl Channel {
    pub(super) fn send(&mut self, message: &Message) -> Result<()> {
        self.write(&message.encode())
    }

    pub(super) fn receive(&mut self) -> Result<Message> {
        Message::decode(&self.read(MAX_MESSAGE_BYTES)?).context("the other end runs another release")
    }

    /// Sends an order, and waits for its result.
    pub(super) fn order(&mut self, order: Order) -> Result<Vec<u8>> {
        self.connection.set_timeout(match order {
            Order::Status | Order::Readiness | Order::Outline | Order::AcceptBreaks | Order::Name => GRACE,
            Order::Identity => GRACE,
            Order::Contents { .. } => SILENCE_LIMIT,
            Order::Cut => TIMEOUT,
            _ => DAY,
        })?;
        self.send(&Message::Order { order })?;
        match self.receive().context("the link has not answered; quorate link status shows what it has done")? {
            Message::Reply { is_done: true, bytes } => Ok(bytes),
            Message::Reply { bytes, .. } => bail!("{}", String::from_utf8_lossy(&bytes)),
            _ => bail!("the link has sent no reply"),
        }
    }

    pub(super) fn expect_heartbeats(&mut self) -> Result<()> {
        Ok(self.connection.set_timeout(SILENCE_LIMIT)?)
    }

    /// The next order may take a while.
    pub(super) fn reply(&mut self, result: Result<Vec<u8>>) -> Result<()> {
        self.connection.set_timeout(TIMEOUT * 2)?;
        let is_done = result.is_ok();
        let bytes = result.unwrap_or_else(|error| format!("{error:#}").into());
        self.send(&Message::Reply { is_done, bytes })
    }

    /// An empty message with a valid signature proves the secret.
    fn write_proof(&mut self) -> Result<()> {
        self.write(b"")
    }

    fn read_proof(&mut self) -> Result<()> {
        let max_bytes = 0;
        self.read(max_bytes)?;
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let length = u32::try_from(bytes.len())?.to_le_bytes();
        let tag = self.send_signer.sign(bytes);
        self.connection.write_all(&[&length, bytes, tag.as_ref()].concat())?;
        Ok(())
    }

    fn read(&mut self, max_bytes: u32) -> Result<Vec<u8>> {
        let mut length = [0; 4];
        let mut bytes = Vec::new();
        let mut tag = [0; TAG_BYTES];
        self.connection.read_exact(&mut length)?;
        let length = u32::from_le_bytes(length);
        ensure!(length <= max_bytes, "a message is too long");
        (&mut self.connection).take(length.into()).read_to_end(&mut bytes)?;
        self.connection.read_exact(&mut tag)?;
        let expected = self.receive_signer.sign(&bytes);
        let is_signed = aws_lc_rs::constant_time::verify_slices_are_equal(expected.as_ref(), &tag).is_ok();
        ensure!(is_signed, "a message has a wrong signature");
        Ok(bytes)
    }
}
