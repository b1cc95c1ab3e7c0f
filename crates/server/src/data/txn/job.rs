//! A client's request on several shards, on its way to the driver and back.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use quorate_acl::User;
use quorate_commands::{Args, Flags};
use quorate_gateway::{PendingDecision, Reads, WriteRight};
use quorate_keyspace::Db;
use quorate_resp::Protocol;
use quorate_stdx::codec::Wire;

use crate::data::clients::client::{ClientId, Peer};
use crate::data::table::Command;

pub const GIVEN_UP: &str = "LOADING The client has closed its connection while the request waited. Nothing was done";

#[derive(Clone)]
pub struct Job {
    /// The client session or the remote session that waits for the reply, and its network thread.
    pub client: ClientId,
    pub worker: usize,
    /// Dead once that client is gone, or has given the request up.
    pub alive: Weak<()>,
    pub asker: Asker,
    pub db: Db,
    pub protocol: Protocol,
    /// Most bytes of its reply in this try.
    pub limit: usize,
    /// The same in any try.
    pub longest_reply: usize,
    /// It may wait for room, and has reserved none. So the driver lowers `limit`.
    pub lacks_room: bool,
    pub user: Option<Arc<User>>,
    /// Its user may do everything.
    pub is_unrestricted: bool,
    pub kind: JobKind,
    pub calls: Vec<Call>,
    pub watched: Option<Watched>,
    pub write_right: Option<WriteRight>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobKind {
    Command,
    /// The commands between MULTI and EXEC.
    Transaction,
    /// Requests that the client has sent together. Each has a reply of its own.
    Pipeline,
}

#[derive(Clone)]
pub struct Call {
    pub command: &'static Command,
    pub words: Vec<Vec<u8>>,
    /// Its reply, if it may not run. For EXEC in a pipeline, the replies up to the head of its array.
    pub refusal: Option<Vec<u8>>,
}

/// The client, as the owners of its keys must know it.
#[derive(Clone)]
pub struct Asker {
    /// Its ID at the gateway, by which an owner finds its remote session.
    pub client_key: u64,
    /// Its IP address and port.
    pub address: Vec<u8>,
    /// CLIENT NO-TOUCH.
    pub no_touch: bool,
    /// It caches the keys that it reads.
    pub caches: bool,
    /// It wants no invalidations for its own writes.
    pub noloop: bool,
    /// Its requests are a pipeline of writes, with `plain-pipeline-order causal`.
    pub is_causal_pipeline: bool,
}

/// The last field is left out unless it is set, because the release 0.5.0 doesn't know it.
impl Wire for Asker {
    fn put(&self, out: &mut Vec<u8>) {
        self.client_key.put(out);
        self.address.put(out);
        self.no_touch.put(out);
        self.caches.put(out);
        self.noloop.put(out);
        if self.is_causal_pipeline {
            self.is_causal_pipeline.put(out);
        }
    }

    fn take(input: &mut &[u8]) -> Option<Asker> {
        Some(Asker {
            client_key: Wire::take(input)?,
            address: Wire::take(input)?,
            no_touch: Wire::take(input)?,
            caches: Wire::take(input)?,
            noloop: Wire::take(input)?,
            is_causal_pipeline: !input.is_empty() && bool::take(input)?,
        })
    }
}

/// The keys that a client watches when it sends EXEC.
#[derive(Clone)]
pub struct Watched {
    /// The number under which its remote sessions watch them.
    pub number: u64,
    pub keys: Vec<(Db, Box<[u8]>)>,
}

/// The end of a [`Job`].
pub enum Spanned {
    /// `db` is the database that it has left selected.
    Done { reply: Vec<u8>, db: Db, has_written: bool, reads: Reads },
    /// Nothing was changed.
    NotDone { reply: Vec<u8> },
    /// The same, because its reply is too long for this try.
    NeedsRoom(Box<Job>),
    /// It has taken effect on all shards or on none.
    Unknown,
    /// The same, but the decider's shard may have a receipt.
    InDoubt(Box<InDoubt>),
    /// Nothing was changed, and the remote session returns this request to its gateway.
    HandedBack { request: Vec<u8> },
    /// The same for a blocking command that has got nothing yet. Its gateway sends it again at once.
    StillBlocked { request: Vec<u8> },
}

pub struct InDoubt {
    pub decision: PendingDecision,
    /// It runs again if it has not taken effect.
    pub job: Job,
    /// Its end otherwise. `None` for a blocking command that has got nothing, and so runs again too.
    pub done: Option<Spanned>,
}

impl Job {
    /// Set if its receipt is that of a remote session's batch.
    pub fn recorder(&self) -> Option<&quorate_gateway::Recorder> {
        self.write_right.as_ref()?.recorder()
    }

    /// Whether it is a blocking command whose client is gone. Other requests run even then, as on one server.
    pub fn is_abandoned(&self) -> bool {
        self.is_client_gone() && self.is_blocking()
    }

    pub fn request_bytes(&self) -> usize {
        self.calls.iter().flat_map(|call| &call.words).map(Vec::len).sum()
    }

    pub fn is_client_gone(&self) -> bool {
        self.alive.strong_count() == 0
    }

    pub fn is_blocking(&self) -> bool {
        self.kind == JobKind::Command && self.calls[0].command.spec.flags.has(Flags::BLOCKING)
    }
}

impl Call {
    pub fn new(command: &'static Command, args: Args<'_>) -> Call {
        Call { command, words: args.words().iter().map(|word| word.to_vec()).collect(), refusal: None }
    }
}

impl Asker {
    pub fn peer(&self) -> Peer {
        let address = std::str::from_utf8(&self.address).ok().and_then(|address| address.parse::<SocketAddr>().ok());
        match address {
            Some(address) => Peer::Inet { remote: address, local: address },
            None => Peer::Unix(String::new()),
        }
    }
}
