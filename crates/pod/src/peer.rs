//! A connection to a server or a Sentinel, which is logged in.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use quorate_client::{Client, Reply};
use quorate_tls::Outgoing;
use quorate_topology::Info;

use crate::roster::Component;

/// The longest wait for a connection or a reply.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Access {
    /// The passwords to try, in this order.
    pub(crate) passwords: Vec<String>,
    pub(crate) tls: Option<Outgoing>,
}

pub(crate) struct Peer {
    client: Client,
    address: SocketAddr,
}

impl Access {
    pub(crate) fn connect(&self, ip: IpAddr, component: Component) -> Result<Peer> {
        let address = SocketAddr::new(ip, component.port());
        let client = Client::connect_over(address, self.tls.as_ref(), ANSWER_TIMEOUT);
        let mut client = client.with_context(|| format!("can't reach {address}"))?;
        for password in &self.passwords {
            let reply = client.call(&["AUTH", password]).with_context(|| format!("{address} does not answer"))?;
            // A process without a password answers with another error.
            if !matches!(reply, Reply::Error(error) if error.starts_with(b"WRONGPASS")) {
                return Ok(Peer { client, address });
            }
        }
        bail!("{address} refuses the password")
    }

    /// Connects to the process in this pod.
    pub(crate) fn own(&self, component: Component) -> Result<Peer> {
        self.connect(Ipv4Addr::LOCALHOST.into(), component)
    }

    /// Connects to the server that a replica with this INFO follows.
    pub(crate) fn primary_of(&self, replica: &Info) -> Result<Peer> {
        let host = replica.get("master_host").context("the server follows no other one")?;
        let found = (host, 0).to_socket_addrs().ok().and_then(|mut found| found.next());
        self.connect(found.with_context(|| format!("can't resolve {host}"))?.ip(), Component::Server)
    }
}

impl Peer {
    /// Sends a request. An error names only its command, because the other words may be passwords.
    pub(crate) fn call(&mut self, words: &[&str]) -> Result<Reply> {
        let address = self.address;
        let command = words[0];
        match self.client.call(words).with_context(|| format!("{address} does not answer {command}"))? {
            Reply::Error(error) => bail!("{address} refuses {command}: {}", String::from_utf8_lossy(&error)),
            reply => Ok(reply),
        }
    }

    pub(crate) fn has_durable_writes(&mut self) -> Result<bool> {
        Ok(self.fields(&["CONFIG", "GET", "sync-replication"])?.get("sync-replication") == Some("yes"))
    }

    /// Sends a request whose reply has the form of INFO.
    pub(crate) fn info(&mut self, words: &[&str]) -> Result<Info> {
        self.call(words).map(|reply| Info::read(&reply))
    }

    /// Sends a request whose reply is a list of names and values.
    pub(crate) fn fields(&mut self, words: &[&str]) -> Result<Info> {
        let Reply::Array(items) = self.call(words)? else {
            bail!("{} has no answer to {} yet", self.address, words[0])
        };
        let lines = items.chunks_exact(2).map(|pair| format!("{}:{}\n", text(&pair[0]), text(&pair[1])));
        Ok(Info::of(&lines.collect::<String>()))
    }
}

/// The text of a string, or of all strings in a list.
pub(crate) fn text(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(_) | Reply::Simple(_) | Reply::Verbatim(..) => reply.text(),
        Reply::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(" "),
        _ => String::new(),
    }
}

pub(crate) fn has_keys(info: &Info) -> bool {
    info.numbered("db").next().is_some() || info.flag("loading")
}
