//! Connections on their way between a network thread and another thread: the observers' thread, the relay, or the
//! thread that has connected to our primary.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use quorate_config::Config;
use quorate_keyspace::Db;
use quorate_replication::LinkId;
use quorate_resp::{Protocol, encode_request};

use crate::data::clients::client::{Client, Session, Socket};

/// Identifies the observers' thread where the number of a network thread is expected.
pub const OBSERVERS: usize = usize::MAX;

/// A Sentinel's connection on its way to the observers' thread.
pub struct ObserverHandoff {
    pub client: Arc<Client>,
    pub socket: Socket,
    pub protocol: Protocol,
    pub is_subscriber: bool,
}

impl ObserverHandoff {
    /// Copies a client's descriptor, and the parts of its session on which the answers depend.
    ///
    /// # Errors
    /// The process has no descriptor left.
    pub fn of(client: &Arc<Client>, session: &Session) -> io::Result<ObserverHandoff> {
        let (protocol, is_subscriber) = (session.protocol, session.is_subscriber());
        Ok(ObserverHandoff { client: Arc::clone(client), socket: session.socket.try_clone()?, protocol, is_subscriber })
    }
}

/// State of a connection that returns to its network thread.
pub struct ReturnHandoff {
    /// Requests that were not answered.
    pub input: Vec<u8>,
    /// Replies that were not sent.
    pub out: Vec<u8>,
    /// The connection is closed.
    pub ended: bool,
}

/// The link to our primary, as the network thread that applies its stream sees it.
pub struct UpstreamHandle {
    pub link: LinkId,
    ended: AtomicBool,
    /// The client that applies the stream; set when a network thread has taken the socket.
    pub client: OnceLock<Arc<Client>>,
}

impl UpstreamHandle {
    pub fn new(link: LinkId) -> UpstreamHandle {
        UpstreamHandle { link, ended: AtomicBool::new(false), client: OnceLock::new() }
    }

    pub fn end(&self) {
        self.ended.store(true, Ordering::Release);
    }

    pub fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }
}

/// A client on its way from its network thread to the relay.
pub struct RelayHandoff {
    pub client: Arc<Client>,
    pub near: Socket,
    /// Its requests that were not run.
    pub input: Vec<u8>,
    /// Replies that were not sent yet.
    pub unsent: Vec<u8>,
    pub greeting: Vec<u8>,
    /// For each request of the greeting: whether the new primary must accept it.
    pub steps: VecDeque<bool>,
    /// The greeting opens a transaction.
    pub has_transaction: bool,
}

impl RelayHandoff {
    /// Takes the connection and its buffers out of a session.
    ///
    /// # Errors
    /// The process has no descriptor left.
    pub fn of(client: &Arc<Client>, session: &mut Session, config: &Config) -> io::Result<RelayHandoff> {
        let near = session.socket.try_clone()?;
        let (greeting, steps) = greet(config, session);
        let unsent = session.out.split_off(session.sent);
        (session.out, session.sent) = (Vec::new(), 0);
        let input = std::mem::take(&mut session.input);
        let has_transaction = session.transaction.is_some();
        Ok(RelayHandoff { client: Arc::clone(client), near, input, unsent, greeting, steps, has_transaction })
    }
}

/// The requests that give a connection the state of a session. For each, whether the session depends on it.
fn greet(config: &Config, session: &Session) -> (Vec<u8>, VecDeque<bool>) {
    let (mut requests, mut steps) = (Vec::new(), VecDeque::new());
    let mut ask = |words: &[&[u8]], is_needed: bool| {
        encode_request(&mut requests, words);
        steps.push_back(is_needed);
    };
    match (&config.replication.user, &config.replication.password) {
        (Some(user), Some(password)) => ask(&[b"AUTH", user.as_bytes(), password.reveal()], true),
        (None, Some(password)) => ask(&[b"AUTH", password.reveal()], true),
        (_, None) => {}
    }
    // Without any other request, its reply shows that the new primary answers.
    ask(&[b"PING"], true);
    if session.protocol == Protocol::Resp3 {
        ask(&[b"HELLO", b"3"], true);
    }
    if session.db != Db(0) {
        ask(&[b"SELECT", session.db.0.to_string().as_bytes()], true);
    }
    if !session.name.is_empty() {
        ask(&[b"CLIENT", b"SETNAME", &session.name], false);
    }
    for (option, value) in [("LIB-NAME", &session.lib_name), ("LIB-VER", &session.lib_version)] {
        if !value.is_empty() {
            ask(&[b"CLIENT", b"SETINFO", option.as_bytes(), value], false);
        }
    }
    for (option, is_set) in [("NO-EVICT", session.no_evict), ("NO-TOUCH", session.no_touch)] {
        if is_set {
            ask(&[b"CLIENT", option.as_bytes(), b"ON"], false);
        }
    }
    if let Some(waits) = session.waits {
        let choice: &[u8] = if waits { b"ON" } else { b"OFF" };
        // A client that relies on durable replies must not lose them.
        ask(&[b"CLIENT", b"SYNC-REPLICATION", choice], waits);
    }
    if let Some(endpoint) = session.maintenance {
        let word = endpoint.word().as_bytes();
        ask(&[b"CLIENT", b"MAINT_NOTIFICATIONS", b"ON", b"moving-endpoint-type", word], false);
    }
    if let Some(transaction) = &session.transaction {
        ask(&[b"MULTI"], true);
        for queued in &transaction.queue {
            ask(&queued.words.iter().map(Vec::as_slice).collect::<Vec<_>>(), true);
        }
    }
    (requests, steps)
}
