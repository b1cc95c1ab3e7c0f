//! A connection to a node.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use quorate_client::{Client, Reply};
use quorate_cluster::SavedNode;
use quorate_tls::Outgoing;
use quorate_topology::{Address, Info};

/// How long to wait for an answer, and for a node that loads its data.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to try to connect. A host that is gone doesn't answer at all.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before another request to a node that loads its data or moves slots. Both often end within milliseconds.
pub(crate) const POLL_PAUSE: Duration = Duration::from_millis(20);

/// Options for login and encryption.
#[derive(Debug, clap::Args)]
pub(crate) struct AccessOptions {
    /// Password for the nodes (default: the variable REDISCLI_AUTH).
    #[arg(short = 'a', long = "pass", global = true, value_name = "PASSWORD")]
    password: Option<String>,
    /// User name for the nodes.
    #[arg(long, global = true, value_name = "NAME")]
    user: Option<String>,
    #[command(flatten)]
    pub(crate) encryption: quorate_tls::Encryption,
}

impl AccessOptions {
    /// Reads the files for TLS, and the password from the environment if there is none on the command line.
    ///
    /// # Errors
    /// A file for TLS can't be read, or is invalid.
    pub(crate) fn credentials(self) -> Result<Credentials> {
        let tls = self.encryption.outgoing()?;
        let password = self.password.or_else(|| std::env::var("REDISCLI_AUTH").ok());
        Ok(Credentials { user: self.user, password, tls })
    }
}

/// Login and encryption for connections to the nodes.
#[derive(Debug, Clone, Default)]
pub struct Credentials {
    /// None for the default user.
    pub user: Option<String>,
    /// None if the nodes require no login.
    pub password: Option<String>,
    /// None for connections without TLS.
    pub tls: Option<Outgoing>,
}

impl Credentials {
    /// For a command that begins at `node`. Nodes are known by their addresses, so its host is the only name to send them for TLS.
    pub(crate) fn entering_at(&self, node: &str) -> Credentials {
        let host = node.rsplit_once(':').map_or("", |(host, _)| host);
        Credentials { tls: self.tls.clone().map(|tls| tls.named(host)), ..self.clone() }
    }

    /// The words of an AUTH request. None if the nodes require no login.
    pub(crate) fn auth(&self) -> Option<Vec<&str>> {
        let password = self.password.as_deref()?;
        Some(["AUTH"].into_iter().chain(self.user.as_deref()).chain([password]).collect())
    }
}

/// A connection to a node.
pub(crate) struct Node {
    pub(crate) address: SocketAddr,
    client: Client,
}

impl Node {
    /// Connects, and sends AUTH if there is a password.
    ///
    /// # Errors
    /// The node can't be reached, or refuses the login.
    pub(crate) fn connect(address: SocketAddr, credentials: &Credentials) -> Result<Node> {
        let connect = || {
            let mut client = Client::connect_over(address, credentials.tls.as_ref(), CONNECT_TIMEOUT)?;
            client.set_limit(ANSWER_TIMEOUT).map(|()| client)
        };
        let client = connect().with_context(|| format!("can't connect to {address}"))?;
        let mut node = Node { address, client };
        if let Some(words) = credentials.auth() {
            node.call(&words)?;
        }
        Ok(node)
    }

    /// Sends a request, and returns an error reply as an error. A node that answers LOADING has done nothing yet, so the request is
    /// repeated. Replicas load whenever they get another primary.
    ///
    /// # Errors
    /// The connection breaks, the node refuses, or it loads for over a minute.
    pub(crate) fn call(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Reply> {
        // The second word of AUTH may be a password.
        let shown = if words.first().is_some_and(|word| word.as_ref().eq_ignore_ascii_case(b"AUTH")) { 1 } else { 2 };
        let name = || Vec::from_iter(words.iter().take(shown).map(|it| String::from_utf8_lossy(it.as_ref()))).join(" ");
        let begun = Instant::now();
        loop {
            let reply = self.client.call(words);
            match reply.with_context(|| format!("{} does not answer {}", self.address, name()))? {
                Reply::Error(text) if text.starts_with(b"LOADING ") && begun.elapsed() < ANSWER_TIMEOUT => {
                    thread::sleep(POLL_PAUSE)
                }
                Reply::Error(text) => bail!("{} answers {}: {}", self.address, name(), String::from_utf8_lossy(&text)),
                reply => return Ok(reply),
            }
        }
    }

    /// As [`Node::call`], for a request without spaces in its arguments; the reply as text.
    ///
    /// # Errors
    /// As [`Node::call`].
    pub(crate) fn say(&mut self, line: &str) -> Result<String> {
        let words: Vec<&str> = line.split(' ').collect();
        Ok(text(&self.call(&words)?))
    }

    /// As [`Node::say`], for a reply in the form of INFO.
    pub(crate) fn info(&mut self, line: &str) -> Result<Info> {
        Ok(Info::of(&self.say(line)?))
    }

    pub(crate) fn is_primary(&mut self) -> Result<bool> {
        Ok(self.info("INFO replication")?.is_primary())
    }

    pub(crate) fn sees_working_cluster(&mut self) -> Result<bool> {
        Ok(self.info("CLUSTER INFO")?.says("cluster_state", "ok"))
    }

    /// The number of keys in all databases. A durable primary that may not lead refuses DBSIZE, but not INFO.
    pub(crate) fn count_keys(&mut self) -> Result<u64> {
        Ok(self.info("INFO keyspace")?.keys())
    }

    /// The databases that have keys. A cluster node of Valkey 9 may have several.
    pub(crate) fn databases(&mut self) -> Result<Vec<u32>> {
        Ok(self.info("INFO keyspace")?.numbered("db").map(|(number, _)| number).collect())
    }

    /// Calls `work` with a database selected, and then returns to database 0.
    pub(crate) fn in_database<T>(&mut self, db: u32, work: impl FnOnce(&mut Node) -> Result<T>) -> Result<T> {
        if db == 0 {
            return work(self);
        }
        self.say(&format!("SELECT {db}"))?;
        let result = work(self);
        let back = self.say("SELECT 0");
        result.and_then(|result| back.map(|_| result))
    }

    /// The number of keys in each of these slots, in all databases together.
    pub(crate) fn count_in_slots(&mut self, slots: &[u16]) -> Result<Vec<i64>> {
        let mut sums = vec![0; slots.len()];
        for db in self.databases()? {
            let counts = self.count_in_database(db, slots)?;
            for (sum, count) in sums.iter_mut().zip(counts) {
                *sum += count;
            }
        }
        Ok(sums)
    }

    /// The number of keys that a database has in each of these slots.
    pub(crate) fn count_in_database(&mut self, db: u32, slots: &[u16]) -> Result<Vec<i64>> {
        let ask = |slot: &u16| vec![b"CLUSTER".to_vec(), b"COUNTKEYSINSLOT".to_vec(), slot.to_string().into_bytes()];
        let replies = self.in_database(db, |node| node.call_all(&slots.iter().map(ask).collect::<Vec<_>>()))?;
        let count = |(slot, reply): (&u16, Reply)| match reply {
            Reply::Int(count) => Ok(count),
            other => bail!("{} does not count the keys of slot {slot}: {}", self.address, text(&other)),
        };
        slots.iter().zip(replies).map(count).collect()
    }

    /// What a Quorate node says about its own problems in its cluster, in sentences without a subject.
    pub(crate) fn problems(&mut self) -> Result<Vec<String>> {
        let is_text = |name: &str| name.starts_with("cluster_problem") || name.starts_with("cluster_warning");
        let info = self.info("INFO cluster")?;
        Ok(info.fields().filter(|(name, _)| is_text(name)).map(|(_, text)| text.to_owned()).collect())
    }

    /// Sends several requests at once, and returns their replies in order.
    ///
    /// # Errors
    /// The connection breaks.
    pub(crate) fn call_all(&mut self, requests: &[Vec<Vec<u8>>]) -> Result<Vec<Reply>> {
        for words in requests {
            self.client.push(words);
        }
        self.client.flush().with_context(|| format!("can't send to {}", self.address))?;
        let receive = |_| self.client.receive().with_context(|| format!("{} does not answer", self.address));
        requests.iter().map(receive).collect()
    }
}

/// A reply as text.
pub(crate) fn text(reply: &Reply) -> String {
    match reply {
        Reply::Simple(_) | Reply::Bulk(_) | Reply::Verbatim(..) | Reply::Int(_) | Reply::Null => reply.text(),
        Reply::Error(text) => String::from_utf8_lossy(text).into_owned(),
        Reply::Array(items) => items.iter().map(text).collect::<Vec<_>>().join("\n"),
        other => format!("{other:?}"),
    }
}

/// The address in a line of CLUSTER NODES, as `host:port`.
pub(crate) fn place(line: &SavedNode) -> Option<String> {
    Some(Address { host: line.address.ip.as_deref()?.to_owned(), port: line.address.port }.to_string())
}

/// Resolves `host:port`.
///
/// # Errors
/// The text has another form, or the host is unknown.
pub(crate) fn address(named: &str) -> Result<SocketAddr> {
    let mut found = named.to_socket_addrs().with_context(|| format!("can't resolve {named} as HOST:PORT"))?;
    found.next().with_context(|| format!("{named} has no address"))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;

    use super::*;

    /// Starts a server that gives these answers to its first client, one for each request.
    pub(crate) fn answering(answers: Vec<String>) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("its address");
        thread::spawn(move || {
            let (mut socket, _) = listener.accept().expect("a client");
            for answer in answers {
                if socket.read(&mut [0; 512]).expect("a request") > 0 {
                    socket.write_all(answer.as_bytes()).expect("a client that listens");
                }
            }
        });
        address
    }

    #[test]
    fn a_node_that_loads_its_data_is_asked_again() {
        let address = answering(vec!["-LOADING Redis is loading the dataset in memory\r\n".into(), "+OK\r\n".into()]);
        let mut node = Node::connect(address, &Credentials::default()).expect("it listens");
        assert_eq!(node.say("CLUSTER FORGET x").expect("it has loaded"), "OK");
    }
}
