//! Asks the processes of a deployment by the numbers of their hosts, with the login and TLS of its clients.

use std::io;
use std::time::Duration;

use quorate_client::{Client, Reply};

use super::sentinels::NAME;
use super::{Hosts, Origin};
use crate::Server;
use crate::harness::deployment::Role;
use crate::router::{Directory, Limits, text, texts};

/// Time limits for questions to a process.
const LIMITS: Limits = Limits::of(Duration::from_secs(5));

/// The reply to INFO or CLUSTER INFO; empty if there was none.
pub(crate) struct Info(pub(super) String);

impl Info {
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        quorate_stdx::info::field(&self.0, name)
    }

    pub(crate) fn number(&self, name: &str) -> Option<i64> {
        self.get(name)?.parse().ok()
    }
}

impl Hosts {
    pub(super) fn has_machines(&self) -> bool {
        matches!(self.origin, Origin::Machines(_))
    }

    /// Sentinels without machines of their own have the numbers behind the servers.
    pub(super) fn process(&self, host: usize) -> &Server {
        self.servers.iter().chain(&self.sentinels).nth(host).expect("there is such a host")
    }

    pub(crate) fn role(&self, host: usize) -> Role {
        match self.nodes.get(&host) {
            Some((role, _)) => *role,
            None if self.has_machines() || !self.process(host).is_started() => Role::Separate,
            None if host < self.servers.len() => Role::Server,
            None => Role::Sentinel,
        }
    }

    fn with_role(&self, role: Role) -> Vec<usize> {
        (0..self.servers.len() + self.sentinels.len()).filter(|host| self.role(*host) == role).collect()
    }

    /// The primaries and replicas that should run.
    pub(crate) fn servers(&self) -> Vec<usize> {
        self.with_role(Role::Server)
    }

    pub(crate) fn sentinels(&self) -> Vec<usize> {
        self.with_role(Role::Sentinel)
    }

    /// Connects to a process from its own host, which no partition prevents. `None` if it does not answer.
    pub(crate) fn with_client<R: Send>(
        &self,
        host: usize,
        work: impl FnOnce(&mut Client) -> io::Result<R> + Send,
    ) -> Option<R> {
        let directory = self.directory.get();
        let address = self.process(host).address();
        let connect = if self.role(host) == Role::Sentinel { Directory::connect_sentinel } else { Directory::connect };
        self.within(host, || work(&mut connect(&directory, address, LIMITS)?)).ok()
    }

    pub(crate) fn call(&self, host: usize, words: &[&str]) -> Option<Reply> {
        self.with_client(host, |client| client.call(words))
    }

    /// Sends the words of `line`, and returns the text of the reply, or the error.
    pub(crate) fn say(&self, host: usize, line: &str) -> Result<String, String> {
        self.say_words(host, &line.split(' ').collect::<Vec<_>>())
    }

    pub(crate) fn say_words(&self, host: usize, words: &[&str]) -> Result<String, String> {
        let reply = self.call(host, words).ok_or_else(|| format!("host {host} does not answer"))?;
        match reply.error() {
            Some(error) => Err(format!("host {host} answers {} with {error}", words.join(" "))),
            None => Ok(text(reply).unwrap_or_default()),
        }
    }

    pub(crate) fn info(&self, host: usize, request: &str) -> Info {
        Info(self.say(host, request).unwrap_or_default())
    }

    /// The servers that say that they are primaries.
    pub(crate) fn primaries(&self) -> Vec<usize> {
        self.servers().into_iter().filter(|host| self.leads(*host)).collect()
    }

    /// The other servers, also those that don't answer.
    pub(crate) fn replicas(&self) -> Vec<usize> {
        self.servers().into_iter().filter(|host| !self.leads(*host)).collect()
    }

    /// A server's offset in the replication log.
    pub(crate) fn offset(&self, host: usize) -> Option<i64> {
        self.info(host, "INFO replication").number("master_repl_offset")
    }

    /// Whether the Sentinels have given a primary its leader lease.
    pub(crate) fn is_confirmed(&self, host: usize) -> bool {
        self.info(host, "INFO replication").get("tenure") == Some("confirmed")
    }

    /// The number of members and of voters in the sync set of a primary.
    pub(crate) fn sync_set(&self, host: usize) -> Option<(usize, usize)> {
        let info = self.call(host, &["SYNCSET", "INFO"])?;
        Some((info.field("sync-set")?.items().len(), info.field("voters")?.items().len()))
    }

    /// The fields of a Sentinel's reply to SENTINEL MASTER; empty if there was none.
    pub(crate) fn view_of(&self, sentinel: usize) -> Info {
        let fields = self.call(sentinel, &["SENTINEL", "MASTER", NAME]).map(texts).unwrap_or_default();
        Info(fields.chunks(2).map(|pair| pair.join(":") + "\n").collect())
    }

    /// The server that a Sentinel names as the primary.
    pub(crate) fn named_by(&self, sentinel: usize) -> Option<usize> {
        let reply = self.call(sentinel, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME])?;
        let [name, port] = &texts(reply)[..] else { return None };
        self.server_at(name, port)
    }

    /// The server that others know by this name and port. With `tls-replication`, that is its TLS port.
    pub(super) fn server_at(&self, name: &str, port: &str) -> Option<usize> {
        let address = self.directory.lock().resolve(name, port)?;
        let has_address = |host: &usize| self.process(*host).address() == address;
        let has_tls_port = |host: &usize| {
            let setting = || self.call(*host, &["CONFIG", "GET", "tls-port"]).map(texts).unwrap_or_default();
            self.process(*host).address().ip() == address.ip() && setting() == ["tls-port", port]
        };
        self.servers().into_iter().find(has_address).or_else(|| self.servers().into_iter().find(has_tls_port))
    }
}
