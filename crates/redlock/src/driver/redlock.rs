//! The client: a list of servers, and the operations on their locks.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;

use super::builder::Builder;
use super::error::{CheckError, LockError, WithError};
use super::guard::{Guard, Held};
use super::inspect::{self, NodeView};
use super::request::Request;
use super::session::Nodes;
use crate::{Drift, Fault, Retry, quorum};

/// When a majority has answered a check, the other servers have this much more time. A wrong one gets no vote later, either.
const MINORITY_WAIT: Duration = Duration::from_millis(250);

/// A majority lock over independent servers. Clones are cheap and share the connections.
///
/// ```
/// # use quorate_redlock::test_servers::Servers;
/// use std::time::Duration;
/// use quorate_redlock::RedLock;
///
/// # tokio::runtime::Runtime::new()?.block_on(async {
/// # let Some(servers) = Servers::start(3) else { return Ok(()) };
/// # let addresses = servers.addresses();
/// let redlock = RedLock::builder().nodes(addresses).fenced(true).connect().await?;
/// let lock = redlock.lock("invoice:17", Duration::from_secs(10)).await?;
/// // Send the token with each write; the store refuses an older one.
/// println!("ours for {:?}, with token {:?}", lock.valid_for(), lock.fence());
/// let release = lock.release().await;
/// assert!(release.was_held);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct RedLock {
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) addresses: Arc<[String]>,
    pub(crate) defaults: Arc<Defaults>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Defaults {
    pub(crate) drift: Drift,
    pub(crate) node_timeout: Option<Duration>,
    pub(crate) retry: Retry,
    pub(crate) wait: Duration,
    pub(crate) is_fenced: bool,
    pub(crate) is_fair: bool,
    pub(crate) extend_for: Duration,
}

impl Default for Defaults {
    fn default() -> Defaults {
        Defaults {
            drift: Drift::default(),
            node_timeout: None,
            retry: Retry::default(),
            wait: Duration::from_secs(10),
            is_fenced: false,
            is_fair: false,
            extend_for: Duration::from_secs(600),
        }
    }
}

impl fmt::Debug for RedLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedLock").field("nodes", &self.addresses).finish_non_exhaustive()
    }
}

impl RedLock {
    /// Starts the configuration of a lock.
    pub fn builder() -> Builder {
        Builder::default()
    }

    pub(crate) fn new(nodes: Nodes, defaults: Defaults) -> RedLock {
        let addresses = nodes.all.iter().map(|node| node.address.clone()).collect();
        RedLock { nodes: Arc::new(nodes), addresses, defaults: Arc::new(defaults) }
    }

    /// Connects to each server, and reports servers that must not be used. Such a server is a replica, is listed under another name
    /// too, or refuses our login. It is no error if a minority can't be reached, or if a shard has no primary for a moment.
    ///
    /// # Errors
    /// Names each faulty server with the reason.
    pub async fn check(&self) -> Result<(), CheckError> {
        let unusable = self.check_majority().await?;
        if unusable.is_empty() { Ok(()) } else { Err(CheckError(unusable)) }
    }

    /// Like [`check`](RedLock::check), but a minority may also be replicas or refuse our login. Returns these servers with the reasons.
    ///
    /// # Errors
    /// No majority can be used, or a server is listed under two names.
    pub async fn check_majority(&self) -> Result<Vec<(String, Fault)>, CheckError> {
        let looks = await_majority(self.nodes.all.iter().map(|node| node.link()).collect()).await;
        let named = self.addresses.iter().cloned().zip(looks.into_iter().map(|look| look.err()));
        let faults: Vec<(String, Fault)> = named.filter_map(|(address, fault)| Some((address, fault?))).collect();
        let reached = self.addresses.len() - faults.len();
        let mistakes = Vec::from_iter(faults.iter().filter(|(_, fault)| is_mistake(fault)).cloned());
        let may_pass = mistakes.is_empty() && self.nodes.all.iter().any(|node| node.is_shard());
        let is_short = reached < quorum(self.addresses.len()) && !may_pass;
        let has_duplicate = faults.iter().any(|(_, fault)| matches!(fault, Fault::Duplicate(_)));
        if is_short || has_duplicate { Err(CheckError(faults)) } else { Ok(mistakes) }
    }

    /// The addresses of the servers whose `maxmemory-policy` may evict a held lock, which a second client could then get. Servers
    /// that don't answer INFO are left out. Of a shard, only the primary is asked.
    pub async fn evicting_servers(&self) -> Vec<String> {
        let answers = await_majority(self.nodes.all.iter().map(|node| node.may_evict()).collect()).await;
        let named = self.addresses.iter().zip(answers);
        named.filter(|(_, may_evict)| *may_evict == Ok(true)).map(|(address, _)| address.clone()).collect()
    }

    /// Acquires a lock on a resource. Waits for at most the time that the builder has set.
    ///
    /// # Errors
    /// The lock could not be acquired. The error has the vote of each server.
    pub async fn lock(&self, resource: impl Into<String>, ttl: Duration) -> Result<Guard, LockError> {
        self.request([resource], ttl).lock().await
    }

    /// Acquires a lock on a resource with a single attempt.
    ///
    /// # Errors
    /// The lock could not be acquired. The error has the vote of each server.
    pub async fn try_lock(&self, resource: impl Into<String>, ttl: Duration) -> Result<Guard, LockError> {
        self.request([resource], ttl).wait(Duration::ZERO).lock().await
    }

    /// Acquires one lock on several resources: all of them, or none.
    ///
    /// ```
    /// # use quorate_redlock::{RedLock, test_servers::Servers};
    /// # use std::time::Duration;
    /// # tokio::runtime::Runtime::new()?.block_on(async {
    /// # let Some(servers) = Servers::start(3) else { return Ok(()) };
    /// # let redlock = RedLock::builder().nodes(servers.addresses()).node_timeout(Duration::from_secs(20)).connect().await?;
    /// let both = redlock.lock_many(["account:1", "account:2"], Duration::from_secs(30)).await?;
    /// assert!(redlock.try_lock("account:2", Duration::from_secs(30)).await.is_err());
    /// both.extend(Duration::from_secs(60)).await?;
    /// both.release().await;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// The lock could not be acquired. The error has the vote of each server.
    pub async fn lock_many<R: Into<String>>(
        &self,
        resources: impl IntoIterator<Item = R>,
        ttl: Duration,
    ) -> Result<Guard, LockError> {
        self.request(resources, ttl).lock().await
    }

    /// Runs `work` under a lock that is extended automatically, until the work is done or the builder's limit is reached. If the
    /// lock is lost, the future of the work is dropped.
    ///
    /// ```
    /// # use quorate_redlock::{RedLock, test_servers::Servers};
    /// # use std::time::Duration;
    /// # tokio::runtime::Runtime::new()?.block_on(async {
    /// # let Some(servers) = Servers::start(3) else { return Ok(()) };
    /// # let redlock = RedLock::builder().nodes(servers.addresses()).fenced(true).connect().await?;
    /// let written = redlock
    ///     .with_lock("report", Duration::from_secs(30), |lock| async move {
    ///         // Takes as long as it needs, up to the limit; `lock.lost()` is the signal to stop at once.
    ///         format!("written with token {}", lock.fence().unwrap_or_default())
    ///     })
    ///     .await?;
    /// assert!(written.starts_with("written with token"));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// The lock could not be acquired, or was lost before the work was done.
    pub async fn with_lock<T, F: Future<Output = T>>(
        &self,
        resource: impl Into<String>,
        ttl: Duration,
        work: impl FnOnce(Held) -> F,
    ) -> Result<T, WithError> {
        self.request([resource], ttl).with(work).await
    }

    /// Prepares a lock whose terms differ from the builder's.
    ///
    /// ```
    /// # use quorate_redlock::{RedLock, test_servers::Servers};
    /// # use std::time::Duration;
    /// # tokio::runtime::Runtime::new()?.block_on(async {
    /// # let Some(servers) = Servers::start(3) else { return Ok(()) };
    /// # let redlock = RedLock::builder().nodes(servers.addresses()).node_timeout(Duration::from_secs(20)).connect().await?;
    /// let ttl = Duration::from_secs(30);
    /// let lock = redlock.request(["r"], ttl).fenced(true).fair(true).wait(Duration::from_secs(60)).lock().await?;
    /// let error = redlock.try_lock("r", ttl).await.unwrap_err();
    /// assert!(error.to_string().starts_with("not locked after 1 attempts: no majority; 0 of 3 said yes"));
    /// drop(lock); // released in the background
    /// redlock.lock("r", ttl).await?.release().await;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn request<R: Into<String>>(&self, resources: impl IntoIterator<Item = R>, ttl: Duration) -> Request {
        Request::new(self.clone(), resources.into_iter().map(Into::into).collect(), ttl)
    }

    /// Reads the state of a resource on each server.
    pub async fn inspect(&self, resource: &str) -> Vec<NodeView> {
        let looks = self.nodes.all.iter().map(|node| inspect::look(node, resource));
        join_all(looks).await
    }
}

/// Whether the fault shows an error in the list of servers, and won't pass by itself.
fn is_mistake(fault: &Fault) -> bool {
    match fault {
        Fault::Unreachable(_) | Fault::Silent => false,
        Fault::Refused(text) => !["LOADING", "BUSY", "max number of clients"].iter().any(|state| text.contains(state)),
        Fault::Replica { .. } | Fault::Duplicate(_) => true,
    }
}

/// The answer of each server. A minority that is late counts as silent.
async fn await_majority<T>(questions: Vec<impl Future<Output = Result<T, Fault>>>) -> Vec<Result<T, Fault>> {
    let mut open = FuturesUnordered::new();
    let mut answers = Vec::new();
    for (index, question) in questions.into_iter().enumerate() {
        open.push(async move { (index, question.await) });
        answers.push(Err(Fault::Silent));
    }
    while answers.iter().flatten().count() < quorum(answers.len())
        && let Some((index, answer)) = open.next().await
    {
        answers[index] = answer;
    }
    let deadline = tokio::time::Instant::now() + MINORITY_WAIT;
    while let Ok(Some((index, answer))) = tokio::time::timeout_at(deadline, open.next()).await {
        answers[index] = answer;
    }
    answers
}
