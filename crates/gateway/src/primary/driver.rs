//! All that the primary's end needs from the thread that drives it. The driver moves bytes, runs commands and keeps the log.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quorate_stdx::{Lineage, Mono, Offset};

use crate::client::driver::ClientId;
use crate::primary::feeds::recent::LaterMessages;
use crate::primary::links::{LinkId, Primary};
use crate::primary::session::RemoteSession;
use crate::wire::feed::LoggedMessage;
use crate::wire::feed::record::Excerpt;
use crate::wire::message::{Address, Batch, Profile, TimeLeft, Topic};
use crate::wire::query::{BatchOutcome, LogPosition, StatusQuery};
use crate::wire::share::ShareId;

/// A network thread of a node.
pub trait Node {
    /// A wait for a commit.
    type Wait: Copy;

    /// The time of the turn.
    fn time(&self) -> Mono;
    fn primary(&mut self) -> &mut Primary<Self::Wait>;
    fn with_log<R>(&mut self, work: impl FnOnce(&mut Primary<Self::Wait>, &mut dyn Log<Wait = Self::Wait>) -> R) -> R;
    /// Gives a remote session a place in which commands run. `None` if there is no room.
    fn open_remote(&mut self, remote: RemoteSession, profile: &Profile<'_>) -> Option<ClientId>;
    /// Calls `work` unless the session is closed. No command runs meanwhile.
    fn with_remote<R>(
        &mut self,
        id: ClientId,
        work: impl FnOnce(&mut Primary<Self::Wait>, &mut RemoteSession, &mut dyn Execution) -> R,
    ) -> Option<R>;
    /// Does nothing if the session is closed.
    fn order(&mut self, id: ClientId, order: Order<'_>);
    fn notify(&mut self, notice: Notice);
}

/// The primary's end of one thread, with all its links and remote sessions.
pub struct Owner<'n, N> {
    pub node: &'n mut N,
}

/// Work for the place in which the commands of a remote session run.
#[derive(Debug)]
pub enum Order<'o> {
    /// Take the login, the name and the tracking of the client.
    Describe(&'o Profile<'o>),
    /// No name means all names. [`Listening::Uncounted`] adds none.
    Listen { topic: Topic, listening: Listening, names: &'o [&'o [u8]] },
    /// Take the state of the batch, and run its requests between [`RemoteSession::begin_request`] and [`RemoteSession::end_request`].
    Run(&'o Batch<'o>),
    /// Put a request that waits for keys back into the input, unless another thread is serving it, and hand the batch back.
    Recall,
    /// The batch goes back, so its request no longer waits for a failover or a slot.
    EndPause,
    /// Offer the output to [`Primary::take_output`] again.
    Flush,
    /// [`Primary::on_remote_closed`] must follow.
    Close,
    /// The same, and [`RemoteSession::dismiss`] precedes it if this node leads. Another one may have outdated users.
    Dismiss(&'static str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listening {
    On,
    /// The session gets the messages, but PUBLISH and PUBSUB don't count it.
    Uncounted,
    Off,
}

/// Work that concerns no single remote session.
#[derive(Debug)]
pub enum Notice {
    /// An incarnation is fenced, so all threads need a turn.
    Fenced,
    /// Call [`Primary::forget_link`] on all threads.
    ForgetLink { key: u64 },
    /// End these attempts of a coordinator, and drop `unfinished` afterwards.
    AbortDecisions { process: u64, serials: Vec<u64>, unfinished: Arc<()> },
    /// The gateway at this link may miss messages, so the backlog must keep them if it has subscribers.
    LinkLost { link: LinkId },
    /// A primary that takes writes logs [`ShareRecord::Ended`](crate::ShareRecord::Ended).
    EndShares(Vec<ShareId>),
    /// Close the socket.
    LinkClosed { link: LinkId, was_malformed: bool },
}

/// The place in which the commands of a remote session run.
pub trait Execution {
    fn progress(&self) -> Progress;
    /// Judges a message of the gateway by the rights of the client.
    fn check(&self, check: Check<'_>) -> Permission;
    /// The request that waits for keys, in a form that can take its place.
    fn blocked_request(&self) -> Option<(Vec<u8>, Option<TimeLeft>)>;
    /// Forgets the batch with its open transaction. `names_replicas` asks for [`Rest::replicas`].
    fn end_batch(&mut self, names_replicas: bool) -> Rest;
}

#[derive(Debug, Clone, Copy)]
pub struct Progress {
    pub wait: RemoteWait,
    /// Some requests of the batch have not begun.
    pub has_input: bool,
    /// Some replies have not reached the link, or never will.
    pub has_output: bool,
}

/// The reason why a remote session runs no request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemoteWait {
    None,
    Keys,
    /// Another thread runs the request that has waited for keys.
    BeingServed,
    /// A failover or a slot move.
    Pause,
    /// CLIENT PAUSE.
    OperatorPause,
    /// The commit of its earlier replies.
    Commit,
    /// The batch goes back, or another thread coordinates it.
    Link,
    Other,
}

#[derive(Debug, Clone, Copy)]
pub enum Check<'c> {
    /// A message that needs no right.
    Nothing,
    Listen {
        topic: Topic,
        is_on: bool,
        names: &'c [&'c [u8]],
    },
    Batch(&'c Batch<'c>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    Allowed,
    Forbidden,
    /// The node is about to close the session.
    Ended,
}

/// The state that a batch leaves.
#[derive(Debug, Default)]
pub struct Rest {
    /// The requests that have not run.
    pub input: Vec<u8>,
    pub db: u16,
    /// The node's replicas, outside of a cluster.
    pub replicas: Vec<Address>,
}

/// A node's replication log. Other threads append to it at any time.
pub trait Log {
    type Wait;

    fn state(&self) -> LogState;
    /// Whether the node is a primary that is neither paused nor about to follow another node.
    fn takes_writes(&mut self) -> bool;
    fn committed(&self) -> Offset;
    /// No record of messages ends behind this offset.
    fn messages_end(&self) -> Offset;
    /// See [`RecentMessages::start_after`](crate::feed::RecentMessages::start_after).
    fn messages_start_after(&self, time: Mono) -> LaterMessages;
    /// The present time, which may be later than that of the turn.
    fn clock(&self) -> Mono;
    /// The time since the node has last published a message that is in no log.
    fn unlogged_message_age(&self) -> Option<Duration>;
    fn lineage(&self) -> Lineage;
    /// See [`read_messages`](crate::feed::read_messages). Also `None` if the backlog lacks the range.
    fn read_messages(&self, range: Range<Offset>, cuts: &[Offset]) -> Option<Excerpt>;
    /// Adds the links of this thread that have a subscriber of the message.
    fn find_links(&self, message: &LoggedMessage, links: &mut Vec<LinkId>);
    /// Runs [`StatusQuery::search`] on the backlog before `end`.
    fn search(&mut self, query: &StatusQuery, lineage: &Lineage, end: Offset) -> Vec<BatchOutcome>;
    /// Appends the [`fence_record`](crate::fence_record). Returns its end, and the wait until it is durable.
    fn append_fence(&mut self) -> (Offset, Self::Wait);
    /// Begins to wait until the messages before `end` are committed, and the node has its lease.
    fn begin_wait(&mut self, end: Offset) -> Self::Wait;
    /// A wait that is pending gives the thread a turn when it ends.
    fn poll_wait(&mut self, wait: Self::Wait) -> Commit;
    /// Gives the thread a turn when the next message is logged.
    fn await_message(&mut self);
    /// Keeps the log from this offset on, even beyond the backlog.
    fn keep_from(&mut self, offset: Option<Offset>);
    fn random(&mut self) -> u64;
}

#[derive(Debug, Clone, Copy)]
pub struct LogState {
    /// The end of the log; `None` without durable writes.
    pub end: Option<LogPosition>,
    /// The node is a primary with its data.
    pub is_primary: bool,
    /// Further messages enter the log. They don't at a primary without slots.
    pub takes_messages: bool,
    /// The end of the log when the shard got its first slot, if this node has led since.
    pub first_slot_at: Option<Offset>,
    /// Up to here, the earlier branches may end with the node's files. These may lack the last messages, and don't show that.
    pub files_end: Option<Offset>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Commit {
    Done,
    Pending,
    /// The node has lost its role, or has waited too long.
    Unknown,
}
