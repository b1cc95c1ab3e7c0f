//! A client that finds the server of a key as client libraries do: it asks Sentinels, or follows the redirections of a
//! cluster. Only [`Router::call`] repeats a request that may have run.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};
use quorate_tls::Outgoing;

use crate::cluster::slot;
use crate::sentinels::NAME;
use crate::{Server, Shared, TIMEOUT, pause};

/// After a node did not answer, a client ignores redirections to it for this time.
const REDIRECTION_BAN: Duration = Duration::from_millis(100);
/// Errors after which a client looks for another server.
const NOT_HERE: [&str; 4] = ["CLUSTERDOWN", "LOADING", "MASTERDOWN", "READONLY"];
/// Errors of durable writes that may pass while the server still leads.
const TEMPORARY: [&str; 2] = ["NOREPLICAS", "UNCOMMITTED"];

/// How a client gets from its seeds to a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Discovery {
    /// It uses the first seed, whatever that answers.
    Pinned,
    /// It uses the first seed while that is a primary. An operator changes the seed after a failover.
    Configured,
    /// The seeds are Sentinels.
    Sentinels,
    /// It tries the seeds in turn, and follows redirections.
    Nodes,
}

/// The configuration of clients.
#[derive(Debug, Clone)]
pub struct Directory {
    pub discovery: Discovery,
    pub seeds: Vec<SocketAddr>,
    /// The arguments of AUTH; empty for no login.
    pub login: Vec<String>,
    pub sentinel_login: Vec<String>,
    pub tls: Option<Outgoing>,
    /// The host names that servers may announce.
    pub names: BTreeMap<String, IpAddr>,
}

impl Directory {
    pub fn new(discovery: Discovery, seeds: Vec<SocketAddr>) -> Directory {
        Directory { discovery, seeds, login: Vec::new(), sentinel_login: Vec::new(), tls: None, names: BTreeMap::new() }
    }

    /// With these servers or Sentinels as its seeds.
    pub fn of<'s>(discovery: Discovery, seeds: impl IntoIterator<Item = &'s Server>) -> Directory {
        Directory::new(discovery, seeds.into_iter().map(Server::address).collect())
    }

    /// Connects to a server and logs in.
    ///
    /// # Errors
    /// The server does not answer within the limits.
    pub fn connect(&self, address: SocketAddr, limits: Limits) -> io::Result<Client> {
        self.log_in(address, limits, &self.login)
    }

    pub(crate) fn connect_sentinel(&self, address: SocketAddr, limits: Limits) -> io::Result<Client> {
        self.log_in(address, limits, &self.sentinel_login)
    }

    fn log_in(&self, address: SocketAddr, limits: Limits, login: &[String]) -> io::Result<Client> {
        let mut client = Client::connect_over(address, self.tls.as_ref(), limits.connect)?;
        client.set_limit(limits.reply)?;
        if !login.is_empty() {
            client.call(&[&["AUTH".to_owned()], login].concat())?;
        }
        Ok(client)
    }

    /// The address in a reply to SENTINEL GET-MASTER-ADDR-BY-NAME.
    pub fn named_primary(&self, reply: Reply) -> Option<SocketAddr> {
        let [host, port] = &texts(reply)[..] else { return None };
        self.resolve(host, port)
    }

    /// The address of a host and a port as servers write them.
    pub fn resolve(&self, host: &str, port: &str) -> Option<SocketAddr> {
        let ip = self.names.get(host).copied().or_else(|| host.parse().ok())?;
        Some(SocketAddr::new(ip, port.parse().ok()?))
    }
}

/// Time limits for a connection attempt and for a reply.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub connect: Duration,
    pub reply: Duration,
}

impl Limits {
    /// The same limit for both.
    pub const fn of(limit: Duration) -> Limits {
        Limits { connect: limit, reply: limit }
    }
}

/// Why requests have no replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unanswered {
    /// No server has got them.
    NotSent(io::ErrorKind),
    /// A server may have run them.
    Broken(io::ErrorKind),
}

pub struct Router {
    /// An operator may change it meanwhile.
    directory: Shared<Directory>,
    limits: Limits,
    /// Whether the client stays with a server after NOREPLICAS and UNCOMMITTED.
    pub is_patient: bool,
    /// A request for the beginning of each connection.
    pub greeting: Option<Vec<String>>,
    /// The server of the last requests, and a time before they were sent.
    pub(crate) last_sent: Option<(SocketAddr, Instant)>,
    /// The server of each slot that was used.
    owners: HashMap<u16, SocketAddr>,
    /// The server of all other slots.
    fallback: Option<SocketAddr>,
    clients: HashMap<SocketAddr, Client>,
    /// When each server last failed to answer.
    silent: HashMap<SocketAddr, Instant>,
    /// Counts the servers that the client has left. Each time it asks the next seed.
    turn: usize,
}

impl Router {
    /// Creates a client of a cluster that asks the node at `start` first. It logs in if there is a password.
    pub fn new(start: SocketAddr, password: Option<String>) -> Router {
        let directory = Directory { login: Vec::from_iter(password), ..Directory::new(Discovery::Nodes, vec![start]) };
        Router::with(directory.into(), Limits::of(TIMEOUT))
    }

    pub fn with(directory: Shared<Directory>, limits: Limits) -> Router {
        let (owners, clients, silent) = Default::default();
        Router {
            directory,
            limits,
            is_patient: false,
            greeting: None,
            last_sent: None,
            owners,
            fallback: None,
            clients,
            silent,
            turn: 0,
        }
    }

    /// Sends a request about `key` to the node that owns it. If a node does not answer, another known one is asked.
    /// Errors other than MOVED and CLUSTERDOWN are returned.
    ///
    /// # Panics
    /// If no node answers within 30 s.
    pub fn call(&mut self, key: &[u8], words: &[&[u8]]) -> Reply {
        let deadline = Instant::now() + TIMEOUT;
        let mut is_first = true;
        loop {
            crate::assert_in_time!(Instant::now() < deadline, "no node answers {}", words[0].escape_ascii());
            if let Some(reply) = self.send(key, &[words]).ok().and_then(|(_, mut replies)| replies.pop())
                && !matches!(error_code(&reply), Some("MOVED" | "CLUSTERDOWN"))
            {
                return reply;
            }
            if !std::mem::take(&mut is_first) {
                pause();
            }
        }
    }

    /// Sends requests about `key` until a server runs or refuses them. It follows MOVED, ASK and TRYAGAIN, and connects
    /// again if no server got the requests.
    ///
    /// # Errors
    /// A server did not answer, or none was found within the time limit of a reply.
    pub fn follow(&mut self, key: &[u8], requests: &[Vec<String>]) -> Result<Vec<Reply>, Unanswered> {
        let deadline = Instant::now() + self.limits.reply;
        let mut asked = None;
        for attempt in 0_u32.. {
            let answered = match asked.take() {
                Some(to) => self
                    .exchange(to, &[&[vec!["ASKING".to_owned()]], requests].concat())
                    .map(|mut all| all.split_off(1)),
                None => self.send(key, requests).map(|(_, replies)| replies),
            };
            match &answered {
                Ok(replies) => {
                    match replies.iter().find(|reply| matches!(error_code(reply), Some("MOVED" | "ASK" | "TRYAGAIN"))) {
                        Some(reply) if error_code(reply) == Some("ASK") => {
                            asked = self.redirection(reply).map(|(_, to)| to)
                        }
                        Some(_) => {}
                        None => return answered,
                    }
                }
                Err(Unanswered::NotSent(_)) => {}
                Err(Unanswered::Broken(_)) => return answered,
            }
            if Instant::now() > deadline {
                break;
            }
            std::thread::sleep(Duration::from_millis(5) * attempt.min(20));
        }
        Err(Unanswered::NotSent(io::ErrorKind::TimedOut))
    }

    /// Sends requests about `key` once, and returns the server with its replies.
    ///
    /// # Errors
    /// No server was found, or it did not answer.
    pub fn send<W: AsRef<[u8]>>(
        &mut self,
        key: &[u8],
        requests: &[impl AsRef<[W]>],
    ) -> Result<(SocketAddr, Vec<Reply>), Unanswered> {
        let to = self.route(key).ok_or(Unanswered::NotSent(io::ErrorKind::NotFound))?;
        Ok((to, self.exchange(to, requests)?))
    }

    /// The server that gets the next request about `key`; `None` if a Sentinel names none.
    pub fn route(&mut self, key: &[u8]) -> Option<SocketAddr> {
        let slot = slot(key);
        if let Some(owner) = self.owners.get(&slot) {
            return Some(*owner);
        }
        self.fallback = self.fallback.or_else(|| self.discover());
        self.turn += usize::from(self.fallback.is_none());
        self.owners.insert(slot, self.fallback?);
        self.fallback
    }

    fn discover(&self) -> Option<SocketAddr> {
        let directory = self.directory.get();
        let mut seeds = directory.seeds.clone();
        if directory.discovery == Discovery::Nodes {
            seeds.extend(self.clients.keys().filter(|known| !directory.seeds.contains(known)));
        }
        let mut in_turn = seeds.iter().copied().cycle().skip(self.turn % seeds.len()).take(seeds.len());
        match directory.discovery {
            Discovery::Pinned | Discovery::Configured => seeds.first().copied(),
            Discovery::Nodes => in_turn.clone().find(|seed| !self.is_silent(*seed)).or(in_turn.next()),
            Discovery::Sentinels => {
                let mut sentinel = directory.connect_sentinel(in_turn.next()?, self.limits).ok()?;
                directory.named_primary(sentinel.call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME]).ok()?)
            }
        }
    }

    /// Sends requests to a server in one pipeline, and learns from the replies where the next ones belong.
    ///
    /// # Errors
    /// The server did not answer all of them.
    pub fn exchange<W: AsRef<[u8]>>(
        &mut self,
        to: SocketAddr,
        requests: &[impl AsRef<[W]>],
    ) -> Result<Vec<Reply>, Unanswered> {
        self.last_sent = Some((to, Instant::now()));
        let client = self.clients.remove(&to).map_or_else(|| self.connect(to), Ok);
        let replies = client.map_err(|error| Unanswered::NotSent(error.kind())).and_then(|mut client| {
            let replies = pipeline(&mut client, requests);
            self.clients.insert(to, client);
            replies.map_err(|error| Unanswered::Broken(error.kind()))
        });
        match &replies {
            Ok(replies) => {
                for reply in replies {
                    self.learn(to, reply);
                }
            }
            Err(_) => {
                self.silent.insert(to, Instant::now());
                self.leave(to);
            }
        }
        replies
    }

    fn connect(&self, to: SocketAddr) -> io::Result<Client> {
        let directory = self.directory.get();
        let mut client = directory.connect(to, self.limits)?;
        // A replica would answer reads, with old data. Replicas in a cluster redirect them.
        if matches!(directory.discovery, Discovery::Configured | Discovery::Sentinels)
            && texts(client.call(&["ROLE"])?).first().is_none_or(|role| role != "master")
        {
            return Err(io::ErrorKind::NotFound.into());
        }
        if let Some(greeting) = &self.greeting
            && let Reply::Error(_) = client.call(greeting)?
        {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(client)
    }

    fn learn(&mut self, from: SocketAddr, reply: &Reply) {
        match error_code(reply) {
            Some("MOVED") => match self.redirection(reply) {
                // A redirection to a silent node is out of date. The other nodes are asked until one knows better.
                Some((slot, owner)) if owner != from && !self.is_silent(owner) => {
                    self.owners.insert(slot, owner);
                    // Like a library, this client closes its connection to a node without slots.
                    if !self.owners.values().any(|owner| *owner == from) {
                        self.clients.remove(&from);
                    }
                }
                _ => self.leave(from),
            },
            Some(code) if NOT_HERE.contains(&code) || TEMPORARY.contains(&code) && !self.is_patient => self.leave(from),
            _ => {}
        }
    }

    /// The slot and the node in an error such as `MOVED 3999 10.77.0.2:6379`; `None` if this client is pinned.
    fn redirection(&self, reply: &Reply) -> Option<(u16, SocketAddr)> {
        let Reply::Error(text) = reply else { return None };
        let mut words = std::str::from_utf8(text).ok()?.split(' ').skip(1);
        let slot = words.next()?.parse().ok()?;
        let (host, port) = words.next()?.rsplit_once(':')?;
        let directory = self.directory.lock();
        Some((slot, directory.resolve(host, port).filter(|_| directory.discovery == Discovery::Nodes)?))
    }

    pub(crate) fn follows_redirections(&self) -> bool {
        self.directory.lock().discovery == Discovery::Nodes
    }

    fn is_silent(&self, server: SocketAddr) -> bool {
        self.silent.get(&server).is_some_and(|at| at.elapsed() < REDIRECTION_BAN)
    }

    fn leave(&mut self, server: SocketAddr) {
        // Several replies of a pipeline may each ask for this.
        let before = self.owners.len();
        self.clients.remove(&server);
        self.owners.retain(|_, owner| *owner != server);
        self.turn += usize::from(self.owners.len() < before);
        self.fallback = None;
    }
}

/// Sends requests at once, and returns their replies.
pub fn pipeline<W: AsRef<[u8]>>(client: &mut Client, requests: &[impl AsRef<[W]>]) -> io::Result<Vec<Reply>> {
    for request in requests {
        client.push(request.as_ref());
    }
    client.flush()?;
    requests.iter().map(|_| client.receive()).collect()
}

/// The request in a line, with a space between its words.
pub fn words(line: impl AsRef<str>) -> Vec<String> {
    line.as_ref().split(' ').map(str::to_owned).collect()
}

/// The first word of an error; `None` for other replies.
pub fn error_code(reply: &Reply) -> Option<&str> {
    let Reply::Error(text) = reply else { return None };
    std::str::from_utf8(text.split(|byte| *byte == b' ').next()?).ok()
}

/// The text of a reply that is a string.
pub fn text(reply: Reply) -> Option<String> {
    match reply {
        Reply::Bulk(text) | Reply::Simple(text) => Some(String::from_utf8_lossy(&text).into_owned()),
        _ => None,
    }
}

/// The strings in a reply that is a list or a set.
pub fn texts(reply: Reply) -> Vec<String> {
    let (Reply::Array(items) | Reply::Set(items)) = reply else { return Vec::new() };
    items.into_iter().filter_map(text).collect()
}
