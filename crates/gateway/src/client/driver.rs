//! All that the gateway needs from its driver for one client: the commands, the state of the connection, and the node that has it.

use std::sync::Arc;

use quorate_resp::{Limits, Protocol};
use quorate_stdx::{Mono, Now, Offset};

use crate::client::destination::Needs;
use crate::client::forwarder::Effect;
use crate::client::messages::Push;
use crate::client::policy::Policy;
use crate::client::transaction::Transaction;
use crate::counter::Counter;
use crate::primary::driver::Listening;
use crate::wire::message::{Address, Proxied, Topic};

/// No other client gets the same one while the process runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u64);

/// The commands that the gateway treats in a way of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Multi,
    Exec,
    Select,
    /// CLIENT CACHING.
    Caching,
    /// CLIENT REPLY.
    ReplyMode,
    /// PING and ECHO.
    Echo,
    Reset,
    /// DISCARD, UNWATCH and QUIT.
    Release,
    /// READONLY and READWRITE.
    ReadMode,
    Wait,
    BgSave,
    ConfigSet,
    /// EVAL and EVAL_RO.
    Eval,
    ScriptLoad,
    /// PUBLISH and SPUBLISH.
    Publish,
    Other,
}

pub trait Command: Copy {
    /// `None` for an unknown command, or a wrong number of arguments.
    fn resolve(words: &[&[u8]]) -> Option<Self>;
    fn role(self) -> Role;
    fn is_write(self) -> bool;
    /// Whether it is a write that returns no stored value.
    fn is_write_with_short_reply(self, words: &[&[u8]]) -> bool;
    fn is_blocking(self) -> bool;
    /// Whether it is harmless to run it again after its reply was lost.
    fn is_repeatable(self) -> bool;
    fn may_publish(self) -> bool;
    fn changes_session(self) -> bool;
    /// Whether it runs at once within a transaction.
    fn is_never_queued(self) -> bool;
    fn is_refused_in_transaction(self) -> bool;
    /// The slot of a request that needs nothing else, and doesn't block.
    fn only_slot(self, words: &[&[u8]]) -> Option<u16>;
    /// Set if it treats each of its keys by itself.
    fn key_merge(self) -> Option<KeyMerge>;
}

/// How the replies for some keys of a command form its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyMerge {
    Sum,
    /// Each is an array with one item for each key.
    Items,
    /// A value follows each key, and each reply is OK.
    Pairs,
}

/// The simple facts about a connection.
#[derive(Debug, Clone, Copy)]
pub struct State {
    pub db: u16,
    pub protocol: Protocol,
    /// The number of its requests that are answered.
    pub command_count: u64,
    /// When its latest input was read.
    pub read_at: Mono,
    /// The number of bytes that were read from it so far.
    pub input_end: u64,
    pub has_input_ended: bool,
    pub is_closing: bool,
    /// CLIENT REPLY lets it get the next reply.
    pub wants_replies: bool,
    pub is_subscriber: bool,
    pub is_monitor: bool,
    pub watches: bool,
    /// CLIENT NO-TOUCH.
    pub no_touch: bool,
    /// CLIENT SYNC-REPLICATION.
    pub waits_for_replicas: Option<bool>,
    pub tracking: Option<Tracking>,
    /// The end of the last write that it has run at this node without a remote session; 0 if there is none.
    pub last_write_end: Offset,
    pub wait: Wait,
    /// This node coordinates its request over shards.
    pub is_spanning: bool,
}

/// The reason why a client's next request doesn't run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    None,
    /// See [`Connection::block`].
    Gateway,
    /// The node has postponed it.
    Pause,
    /// An earlier one runs at this node.
    Node,
}

#[derive(Debug, Clone, Copy)]
pub struct Tracking {
    pub mode: TrackingMode,
    pub has_sent_caching: bool,
    /// The client caches the keys that its next request reads.
    pub caches: bool,
}

/// The keys about which a client gets invalidation messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrackingMode {
    /// Keys that it has read.
    Read,
    /// Keys that it has read just after CLIENT CACHING yes (OPTIN).
    OptIn,
    /// Keys that it has read, but not just after CLIENT CACHING no (OPTOUT).
    OptOut,
    /// All keys with one of its prefixes (BCAST).
    Broadcast,
}

/// A command of a pipeline that runs as one transaction.
pub struct Call<C> {
    pub command: C,
    pub words: Vec<Vec<u8>>,
    /// Set for EXEC, which doesn't run: the replies of its transaction up to the head of the array.
    pub replies: Option<Vec<u8>>,
}

/// The state of a client's connection. Commands that run at this node change it too.
pub trait Connection {
    type Command: Command;

    fn state(&self) -> State;
    /// The unanswered requests, while none of them runs.
    fn input(&self) -> &[u8];
    fn input_mut(&mut self) -> &mut Vec<u8>;
    fn output(&mut self) -> &mut Vec<u8>;
    /// Adds a message to the output. A driver may let its clients share the bytes.
    fn write_message(&mut self, message: Push<'_>, protocol: Protocol) {
        message.write(self.output(), protocol);
    }
    /// Whether the client may hold the first parts of a read while other shards answer. The argument is their total size, in bytes.
    fn has_room_for_parts(&self, _bytes: usize) -> bool {
        true
    }
    fn socket_has_input(&self) -> bool;
    /// Whether the end of the connection has arrived, maybe behind unread input.
    fn socket_has_ended(&self) -> bool;
    /// No request of the client runs until [`Host::resume`](crate::Host::resume).
    fn block(&mut self);
    fn close_after_replies(&mut self);
    fn close_now(&mut self);

    fn note_command(&mut self, command: Self::Command);
    /// Counts answered requests, and ends CLIENT REPLY SKIP.
    fn count_requests(&mut self, count: u64);
    fn select(&mut self, db: u16);
    fn forget_own_writes(&mut self);
    /// The `Message::Profile` for its remote sessions.
    fn profile(&self, proxied: Option<Proxied>) -> Vec<u8>;

    fn transaction(&self) -> Option<&Transaction<Self::Command>>;
    fn transaction_mut(&mut self) -> &mut Option<Box<Transaction<Self::Command>>>;

    /// Each with its database, in the order of [`Connection::add_watched`].
    fn watched_keys(&self) -> Vec<(u16, &[u8])>;
    fn begin_watch(&mut self);
    fn add_watched(&mut self, key: Box<[u8]>);
    /// Lets the next EXEC fail.
    fn break_watch(&mut self);
    fn is_watch_broken(&self) -> bool;
    fn end_watch(&mut self);

    fn subscriptions(&self, topic: Topic) -> Vec<&[u8]>;
    fn is_subscribed(&self, topic: Topic, name: &[u8]) -> bool;
    /// Decides whether the client is in the audience of a name at this node, while a request changes that subscription.
    fn listen(&mut self, topic: Topic, name: &[u8], listening: Listening);

    /// Sets [`Tracking::has_sent_caching`].
    fn note_caching(&mut self, has_sent: bool);
    /// Tells a client that tracks keys that its copies are stale; `None` stands for all.
    fn invalidate(&mut self, keys: Option<&[&[u8]]>);
}

/// A connection together with its node. For EXEC, each question is about the open transaction.
pub trait SessionDriver: Connection {
    /// The default has no slot.
    type Slots: Default;

    fn slot_of(key: &[u8]) -> u16;
    fn slot_numbers(slots: &Self::Slots) -> impl Iterator<Item = u16> + Clone;
    fn matches(pattern: &[u8], channel: &[u8]) -> bool;

    /// The present time, which may be later than that of the turn.
    fn clock(&self) -> Now;
    fn random(&mut self) -> u64;
    fn count(&mut self, counter: Counter, count: u64);
    fn limits(&self) -> Limits;
    fn database_count(&self) -> usize;

    /// Whether the client may send this request. If not, it gets its error when it runs here.
    fn is_admitted(&self, command: Self::Command, words: &[&[u8]]) -> bool;
    fn policy(&self, command: Self::Command, words: &[&[u8]]) -> Policy;
    /// The error if the client port doesn't take this request.
    fn refusal(&self, command: Self::Command, policy: Policy, words: &[&[u8]]) -> Option<Vec<u8>>;
    /// The slots that decide where a request runs. Those of EXEC include the watched keys.
    fn slots(&self, command: Self::Command, words: &[&[u8]]) -> Self::Slots;
    fn needs(&self, command: Self::Command, words: &[&[u8]]) -> Needs;
    fn effect(&self, command: Self::Command) -> Effect;
    /// One primary runs a request on these slots, so the balancer must keep them together.
    fn note_together(&self, slots: &Self::Slots);

    fn leads(&self) -> bool;
    /// Whether this node is the primary of the only shard, and is not about to hand over.
    fn leads_alone(&self) -> bool;
    /// Whether a request for this node can do without a remote session.
    fn may_run_here(&self, command: Self::Command, needs: Needs, slots: &Self::Slots) -> bool;
    /// Whether the other threads have read the requests that had arrived before a PUBLISH. `rest_len` bytes of the input follow it.
    /// With `has_changes`, clients of this thread are changing their subscriptions.
    fn may_publish_now(&mut self, rest_len: usize, has_changes: bool) -> bool;
    /// Whether this node has found that it can't serve.
    fn has_obstacle(&self) -> bool;
    /// Outside of a cluster: the replicas of this node.
    fn replicas(&self) -> Vec<Address>;

    /// Records the use of a request's scripts. Returns false if this node lacks one.
    fn use_scripts(&self, command: Self::Command, words: &[&[u8]]) -> bool;
    /// Loads the new scripts of a request. Returns the request that gives them to other nodes, and asks for the unknown ones.
    fn scripts_to_share(&mut self, command: Self::Command, words: &[&[u8]]) -> Option<Vec<Vec<u8>>>;
    /// The sources that this node has for the scripts that a request names.
    fn script_sources(&self, command: Self::Command, words: &[&[u8]]) -> Vec<Arc<[u8]>>;
    fn remember_script(&self, source: &[u8]);
    /// Keeps a script as SCRIPT LOAD does.
    fn pin_script(&self, source: &[u8]);

    /// Runs a pipeline as one transaction over shards. [`Client::end_bundle`](crate::Client::end_bundle) follows.
    fn coordinate(&mut self, calls: Vec<Call<Self::Command>>);
    /// Lets its request over shards begin no further attempt.
    fn give_up_spanning(&mut self);
}
