//! A server or Sentinel that takes part in a handover. Its connection is opened on demand, with the first login that may
//! run the command.

use std::os::unix::net::UnixStream;
use std::{fmt, io};

use quorate_access::{ANSWER_TIMEOUT, AsyncConnection, Login};
use quorate_resp::Reply;
use quorate_topology::{Address, Fault};

#[derive(Clone)]
enum Route<'a> {
    Network(Address, &'a [Login]),
    /// The server in this process.
    Own(&'a dyn Fn() -> io::Result<UnixStream>),
}

pub(super) struct Peer<'a> {
    route: Route<'a>,
    connection: Option<AsyncConnection>,
}

/// The reason why a request has failed.
#[derive(Debug, thiserror::Error)]
#[error("{peer} {cause}")]
pub(super) struct Failure {
    peer: String,
    pub(super) cause: Cause,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    /// The text of an error reply.
    #[error("answers: {0}")]
    Said(String),
    #[error("does not answer: {0}")]
    Fault(Fault),
}

impl Failure {
    /// Whether the peer has answered with an error that contains one of these texts.
    pub(super) fn says(&self, texts: &[&str]) -> bool {
        matches!(&self.cause, Cause::Said(said) if texts.iter().any(|text| said.contains(text)))
    }

    /// Whether the refusal is temporary: a replica has just connected, or a failover is under way.
    pub(super) fn will_pass(&self) -> bool {
        let of_sentinel = ["INPROG", "NOGOODSLAVE", "NOGOODPRIMARY"];
        let of_server = ["LOADING", "CLUSTERDOWN", "is not online", "already in progress", "Master is down or failed"];
        self.says(&of_sentinel) || self.says(&of_server)
    }

    pub(super) fn is_silence(&self) -> bool {
        matches!(self.cause, Cause::Fault(Fault::Silent))
    }

    /// Whether the peer may have run the command all the same.
    pub(super) fn is_ambiguous(&self) -> bool {
        matches!(self.cause, Cause::Fault(Fault::Closed | Fault::Silent | Fault::Other(_)))
    }
}

impl<'a> Peer<'a> {
    pub(super) fn at(address: Address, logins: &'a [Login]) -> Peer<'a> {
        Peer { route: Route::Network(address, logins), connection: None }
    }

    pub(super) fn own(connect: &'a dyn Fn() -> io::Result<UnixStream>) -> Peer<'a> {
        Peer { route: Route::Own(connect), connection: None }
    }

    /// The same peer with a connection of its own.
    pub(super) fn another(&self) -> Peer<'a> {
        Peer { route: self.route.clone(), connection: None }
    }

    /// Sends a request, and waits for its reply. Cancel-safe: a connection with a missing reply is not used again.
    pub(super) async fn ask(&mut self, words: &[&str]) -> Result<Reply, Failure> {
        let cause = match self.exchange(words).await {
            Ok(Reply::Error(said)) => Cause::Said(String::from_utf8_lossy(&said).into_owned()),
            Ok(reply) => return Ok(reply),
            Err(fault) => Cause::Fault(fault),
        };
        Err(Failure { peer: self.to_string(), cause })
    }

    /// Waits for the next message after SUBSCRIBE. `None` if the connection has ended.
    pub(super) async fn receive(&mut self) -> Option<Reply> {
        let received = self.connection.as_mut()?.receive().await;
        received.inspect_err(|_| self.connection = None).ok()
    }

    async fn exchange(&mut self, words: &[&str]) -> Result<Reply, Fault> {
        if let Some(connection) = self.connection.take() {
            match self.exchange_over(connection, words).await {
                // Sentinels close the clients of a server whose role they change.
                Err(Fault::Closed | Fault::Denied(_)) => {}
                done => return done,
            }
        }
        let (address, logins) = match self.route.clone() {
            Route::Network(address, logins) => (address, logins),
            Route::Own(connect) => {
                let connection = connect().and_then(|socket| AsyncConnection::within_process(socket, ANSWER_TIMEOUT));
                return self.exchange_over(connection.map_err(|error| Fault::Other(error.to_string()))?, words).await;
            }
        };
        let mut denial = None;
        for login in logins {
            let attempt = async { self.exchange_over(AsyncConnection::connect(&address, login).await?, words).await };
            match attempt.await {
                Err(fault @ Fault::Denied(_)) => denial = denial.or(Some(fault)),
                done => return done,
            }
        }
        Err(denial.expect("there is at least one login"))
    }

    async fn exchange_over(&mut self, mut connection: AsyncConnection, words: &[&str]) -> Result<Reply, Fault> {
        match connection.call(words).await? {
            Reply::Error(said) if said.starts_with(b"NOAUTH") || said.starts_with(b"NOPERM") => {
                Err(Fault::Denied(String::from_utf8_lossy(&said).into_owned()))
            }
            reply => {
                self.connection = Some(connection);
                Ok(reply)
            }
        }
    }
}

impl fmt::Display for Peer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.route {
            Route::Network(address, _) => address.fmt(f),
            Route::Own(_) => f.write_str("this server"),
        }
    }
}
