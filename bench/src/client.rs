//! A blocking connection for everything but the load, with replies as text.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use quorate_client::Reply;

/// Long enough for a FLUSHALL of all keys, and short enough to notice a hanging server.
pub(super) const SLOWEST_REPLY: Duration = Duration::from_secs(60);

pub(super) struct Client(quorate_client::Client);

impl Client {
    pub(super) fn connect(port: u16) -> Result<Client> {
        Client::connect_to((Ipv4Addr::LOCALHOST, port).into())
    }

    pub(super) fn connect_to(address: SocketAddr) -> Result<Client> {
        Ok(Client(quorate_client::Client::connect(address, SLOWEST_REPLY).context("can't connect")?))
    }

    /// Sends a command. Returns its reply as text, which is empty for nil. An error reply is an error.
    pub(super) fn call(&mut self, words: &[&str]) -> Result<String> {
        match self.0.call(words).with_context(|| words.join(" "))? {
            reply @ (Reply::Simple(_) | Reply::Bulk(_) | Reply::Int(_) | Reply::Null) => Ok(reply.text()),
            Reply::Error(error) => bail!("{}: {}", words.join(" "), String::from_utf8_lossy(&error)),
            other => bail!("{}: unexpected reply {other:?}", words.join(" ")),
        }
    }

    /// One field of `INFO section`; empty if the server does not have it.
    pub(super) fn info(&mut self, section: &str, field: &str) -> Result<String> {
        let text = self.call(&["INFO", section])?;
        Ok(quorate_stdx::info::field(&text, field).unwrap_or_default().to_owned())
    }
}
