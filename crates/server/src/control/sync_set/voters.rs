//! The connections to the voters of our shard, with a thread for each. A voter that doesn't answer delays no other.
//!
//! **The login.** A voter is a server or a Sentinel, and `masterauth` is the password for both. A Sentinel may have a
//! password of its own. But it knows that of its servers (`sentinel auth-pass`), and lets us in with it as
//! [`SERVER_USER`]. If every login fails, the voter may still need none.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use quorate_client::Client;
use quorate_resp::Reply as Answer;
use quorate_stdx::Mono;
use quorate_syncset::{Addr, Input, Reply, Request};

use super::{SERVER_USER, UNKNOWN_HOST};
use crate::control::server::Server;
use crate::os::dial;
use crate::os::log;

/// Time for a connection attempt or a reply. The machine repeats its requests.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Pause after a failed attempt. Requests that come meanwhile are dropped.
const PAUSE: Duration = Duration::from_millis(50);
/// Pause after a refusal that only an operator can end.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);
/// The beginnings of such refusals. Redis' Sentinels, for example, don't know SYNCSET.
const LASTING: [&str; 5] = ["ERR unknown command", "NOAUTH", "NOPERM", "WRONGPASS", "DENIED"];
/// A connection without requests for this time is closed.
const IDLE: Duration = Duration::from_secs(10);
/// Requests that wait for a connection. Newer ones replace them when the machine repeats itself.
const QUEUE: usize = 2;
/// Maximum number of connections.
const VOTERS_MAX: usize = 64;

pub(super) struct Voters {
    server: Arc<Server>,
    replies: Sender<Input>,
    links: BTreeMap<Addr, Sender<Request>>,
}

impl Voters {
    pub(super) fn new(server: &Arc<Server>, replies: Sender<Input>) -> Voters {
        Voters { server: Arc::clone(server), replies, links: BTreeMap::new() }
    }

    /// Sends a request, or drops it if the voter is slow.
    pub(super) fn send(&mut self, to: Addr, request: Request) {
        let request = match self.links.get(&to) {
            None => request,
            Some(link) => match link.try_send(request) {
                Err(crossbeam_channel::TrySendError::Disconnected(request)) => request,
                Ok(()) | Err(crossbeam_channel::TrySendError::Full(_)) => return,
            },
        };
        if self.links.len() >= VOTERS_MAX && !self.links.contains_key(&to) {
            self.links.clear();
        }
        let (link, requests) = bounded(QUEUE);
        // The channel is empty, so there is room.
        let _ = link.try_send(request);
        let (server, replies, addr) = (Arc::clone(&self.server), self.replies.clone(), to.clone());
        let run = move || talk(&server, &addr, &requests, &replies);
        match std::thread::Builder::new().name("voter".to_owned()).spawn(run) {
            Ok(_) => {
                self.links.insert(to, link);
            }
            Err(error) => log::warning(&format!("Can't start a thread for voter {}:{}: {error}", to.host, to.port)),
        }
    }
}

/// A connection to a voter.
struct Link {
    client: Client,
    /// Our address on this connection.
    own: String,
    /// The error of the login, if it failed.
    refusal: Option<String>,
}

/// The reason why a voter gives no reply.
enum Failure {
    /// There is no connection, or the voter is too slow.
    Lost(io::Error),
    /// The voter replies with this error.
    Refused(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Lost(error)
    }
}

/// Sends the requests to one voter until there are none for a while.
fn talk(server: &Server, to: &Addr, requests: &Receiver<Request>, replies: &Sender<Input>) {
    let mut link: Option<Link> = None;
    let (mut rests_until, mut told) = (Mono(0), String::new());
    while let Ok(request) = requests.recv_timeout(IDLE) {
        if server.stopping.load(Ordering::Acquire) {
            return;
        }
        if server.mono() < rests_until {
            continue;
        }
        let reply = match &mut link {
            Some(link) => ask(link, request),
            None => connect(server, to).and_then(|open| ask(link.insert(open), request)),
        };
        let pause = match reply {
            Ok(reply) => {
                let _ = replies.try_send(Input::Replied { from: to.clone(), reply });
                continue;
            }
            Err(Failure::Lost(error)) => {
                log::verbose(&format!("Voter {}:{} doesn't answer: {error}", to.host, to.port));
                PAUSE
            }
            Err(Failure::Refused(error)) => {
                let is_lasting = LASTING.iter().any(|start| error.starts_with(start));
                if told != error {
                    log::notice(&format!(
                        "{}:{} doesn't vote for this shard: {error}. Voters are servers and Sentinels of Quorate that \
                         let this server run SYNCSET VOTE",
                        to.host, to.port
                    ));
                    told = error;
                }
                if is_lasting { REFUSED_PAUSE } else { PAUSE }
            }
        };
        (link, rests_until) = (None, server.mono() + pause);
    }
}

/// Connects as a replica does, with `tls-replication`, and logs in.
fn connect(server: &Server, to: &Addr) -> Result<Link, Failure> {
    let config = server.config.load();
    let contexts = server.tls.load();
    let tls = contexts.as_ref().filter(|_| config.tls.replication).map(|contexts| contexts.outgoing());
    let is_sentinel = server.sync_set.as_ref().is_some_and(|set| set.is_sentinel(to));
    let stream = dial::connect(&config, &to.host, to.port, TIMEOUT)?;
    let own = own_address(stream.peer_addr()?)?;
    let mut client = Client::over(stream, tls, TIMEOUT)?;
    let refusal = log_in(&mut client, &config, is_sentinel)?;
    Ok(Link { client, own, refusal })
}

/// Logs in with `masterauth`. Returns the last error if no login works.
fn log_in(client: &mut Client, config: &quorate_config::Config, is_sentinel: bool) -> io::Result<Option<String>> {
    let Some(password) = &config.replication.password else { return Ok(None) };
    let own = config.replication.user.as_ref().map(quorate_config::Text::as_bytes);
    let mut users = [own, Some(SERVER_USER)];
    // The right user comes first, because the voter logs each failure.
    if is_sentinel {
        users.reverse();
    }
    let mut refusal = None;
    for user in users {
        let mut words: Vec<&[u8]> = vec![b"AUTH"];
        words.extend(user);
        words.push(password.reveal());
        match client.call(&words)? {
            Answer::Error(error) if error.starts_with(b"WRONGPASS") => {
                refusal = Some(String::from_utf8_lossy(&error).into_owned());
            }
            // Any other error means that the voter has no passwords.
            _ => return Ok(None),
        }
    }
    Ok(refusal)
}

/// The address from which this machine reaches `to`. Connecting a UDP socket sends nothing.
fn own_address(to: SocketAddr) -> io::Result<String> {
    let any: SocketAddr = match to {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any)?;
    socket.connect(to)?;
    Ok(socket.local_addr()?.ip().to_string())
}

fn ask(link: &mut Link, mut request: Request) -> Result<Reply, Failure> {
    if let Request::Propose { membership, .. } = &mut request {
        let unknown = membership.voters.values_mut().filter(|addr| addr.host == UNKNOWN_HOST);
        unknown.for_each(|addr| addr.host.clone_from(&link.own));
    }
    let invalid = |reason: String| Failure::Lost(io::Error::new(io::ErrorKind::InvalidData, reason));
    match link.client.call(&["SYNCSET", "VOTE", &request.to_text()])? {
        Answer::Bulk(text) => {
            let text = String::from_utf8_lossy(&text);
            Reply::parse(&text).map_err(|error| invalid(error.to_string()))
        }
        Answer::Error(error) => {
            let error = String::from_utf8_lossy(&error).into_owned();
            Err(Failure::Refused(match &link.refusal {
                Some(refusal) => format!("{error} (after {refusal})"),
                None => error,
            }))
        }
        _ => Err(invalid("the reply has another form".to_owned())),
    }
}
