//! The state that the gateway keeps for a client.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use quorate_stdx::{Mono, Offset, ReplId, UnixMs};

use crate::client::division::Division;
use crate::client::driver::Command;
use crate::client::feeds::receiver::Place;
use crate::client::flow::Flow;
use crate::client::forwarder::{Effect, Sent};
use crate::client::merge::{Answer, Merge};
use crate::client::proxy::path::Target;
use crate::client::start_times::StartTimes;
use crate::wire::frame::Unfinished;
use crate::wire::message::{Address, BatchKind, ClientLogin, Proxied, TimeLeft, Topic};
use crate::wire::query::LogPosition;
use crate::wire::share::ShareId;

/// A client on the client port.
#[derive(Default)]
pub struct ClientSession {
    pub(crate) task: Task,
    /// The words of its last request that has left for another node or the driver. Empty unless that may block.
    pub(crate) blocking_request: Box<[Vec<u8>]>,
    /// The keys that were invalidated since then; `None` stands for all. They may belong behind its reply, if it spans shards.
    pub(crate) invalidated_keys: Option<Vec<Box<[u8]>>>,
    /// The requests up to this value of `State::command_count` don't run as one transaction.
    pub(crate) last_unbundled_request: u64,
    /// Nor do those up to this one read on several shards in one round.
    pub(crate) last_slow_read: u64,
    /// Nor do those up to this one form shares.
    pub(crate) last_unshared_request: u64,
    pub(crate) attempt: Attempt,
    pub(crate) flow: Flow,
    pub(crate) remotes: Vec<RemoteHandle>,
    /// Set while requests change its subscriptions.
    pub(crate) changes: Option<Box<Changes>>,
    pub(crate) start_times: StartTimes,
    /// Since when it has had subscriptions.
    pub(crate) subscribed_at: Mono,
    /// The message that describes the client to its remote sessions.
    pub(crate) profile: Vec<u8>,
    /// Number of changes of `profile`.
    pub(crate) profile_version: u32,
    /// No command has changed the session since `profile` was made.
    pub(crate) is_profile_current: bool,
    /// A random number for the current set of watched keys; never 0.
    pub(crate) watch_number: u64,
    /// The name by which it has called WATCH, which may be renamed.
    pub(crate) watch_command: Vec<u8>,
    /// The origin of each key in `Connection::watched_keys`, in the same order.
    pub(crate) watch_origins: Vec<WatchOrigin>,
    /// The remote sessions must watch these keys anew before EXEC.
    pub(crate) is_watch_lost: bool,
    /// A remote session that has written is gone. Without durable writes, the next WAIT can confirm nothing.
    pub(crate) has_lost_writer: bool,
    /// The client uses BCAST, and each further remote session may come too late for some writes.
    pub(crate) has_had_tracking_gap: bool,
    /// The links on which this subscriber needed a remote session at the last look, and could reach none.
    pub(crate) unreached_primaries: Vec<usize>,
    /// It has once had CLIENT SYNC-REPLICATION OFF.
    pub(crate) has_skipped_commits: bool,
    /// A request on several shards has written, so WAIT asks each primary about its whole log.
    pub(crate) has_written_anywhere: bool,
    /// The current request has closed its own connection, which ends behind the reply.
    pub(crate) closes_after_reply: bool,
    /// The directives and users that the current request has changed, as arguments of GATEWAY ADOPT.
    pub(crate) changed_settings: Box<[Vec<u8>]>,
    /// Set at a proxy.
    pub(crate) proxied: Option<Proxied>,
    /// At a proxy: the large messages of its remote sessions that have arrived in part.
    pub(crate) arriving: Vec<Unfinished>,
    /// At a proxy: set while its batch may have scripts.
    pub(crate) sent_scripts: Option<Box<SentScripts>>,
}

impl ClientSession {
    /// The driver calls it when it reads more of a client that waits, with [`State::input_end`](crate::State::input_end) and
    /// [`State::read_at`](crate::State::read_at) as they were before.
    #[cold]
    pub fn note_earlier_read(&mut self, input_end: u64, at: Mono) {
        self.start_times.note_earlier_read(input_end, at);
    }

    /// The words of its last request that has left this thread. Empty unless that may block.
    pub fn blocking_request(&self) -> &[Vec<u8>] {
        &self.blocking_request
    }

    /// A random number for the current set of watched keys.
    pub fn watch_number(&self) -> u64 {
        self.watch_number
    }

    /// Whether its gateway is a proxy.
    #[inline]
    pub fn is_proxied(&self) -> bool {
        self.proxied.is_some()
    }

    /// At a proxy: the login that a primary has accepted.
    pub fn login(&self) -> Option<&ClientLogin> {
        self.proxied.as_ref()?.login.as_ref()
    }

    /// Only a proxy keeps it.
    pub fn set_login(&mut self, login: Option<ClientLogin>) {
        if let Some(proxied) = &mut self.proxied {
            proxied.login = login;
        }
    }

    /// The client has another user, or its user has other rules.
    pub fn on_user_changed(&mut self) {
        self.is_profile_current = false;
    }

    /// The current request has changed these directives and users, given as arguments of GATEWAY ADOPT.
    pub fn on_settings_changed(&mut self, arguments: Vec<Vec<u8>>) {
        self.changed_settings = arguments.into();
    }

    pub fn has_changed_settings(&self) -> bool {
        !self.changed_settings.is_empty()
    }

    /// Whether it refers to no request in the client's input.
    pub fn is_idle(&self) -> bool {
        matches!(self.task, Task::None)
    }

    /// Returns whether the client may go on with its input. A timer may end while a later request is under way.
    pub fn end_wait(&mut self) -> bool {
        if matches!(self.task, Task::Waiting) {
            self.task = Task::None;
        }
        self.is_idle()
    }

    /// Whether this node coordinates its pipeline.
    pub fn has_bundle(&self) -> bool {
        matches!(self.task, Task::Bundle { .. })
    }

    /// The memory of replies and messages that wait for earlier ones, in bytes.
    pub fn held_bytes(&self) -> usize {
        match &self.task {
            Task::Scatter(scatter) => scatter.replies.capacity(),
            Task::Reading(reading) => reading.held_bytes(),
            Task::Sharing(sharing) => sharing.shares.iter().map(|share| share.reply.capacity()).sum(),
            _ => self
                .changes
                .as_ref()
                .map_or(0, |changes| changes.held_bytes + changes.queue.len() * size_of::<Change>()),
        }
    }

    /// Whether requests are changing its subscriptions, so that each message must go through
    /// [`Client::on_published`](crate::Client::on_published).
    pub fn is_changing_subscriptions(&self) -> bool {
        self.changes.is_some()
    }

    /// The names that the driver may have got by `Connection::listen`, and that are no subscriptions yet.
    pub fn pending_subscriptions(&self) -> impl Iterator<Item = (Topic, &[u8])> {
        self.changes.iter().flat_map(|changes| changes.starts.keys()).map(|pending| (pending.topic, &*pending.name))
    }

    /// Whether the next request has neither waited nor been at another node.
    #[inline]
    pub fn is_first_try(&self) -> bool {
        self.attempt.outcome.is_none() && self.attempt.ask_address.is_none() && !self.flow.has_waited()
    }

    /// Records a request that leaves this thread.
    pub fn note_sent(&mut self, command: impl Command, words: &[&[u8]]) {
        let words = if command.is_blocking() { words } else { &[] };
        self.blocking_request = words.iter().map(|word| word.to_vec()).collect();
        self.invalidated_keys = Some(Vec::new());
    }

    /// Whether it waits for keys or replicas at an owner.
    pub fn is_blocked(&self) -> bool {
        match &self.task {
            Task::Batch(_) => self.flow.is_blocked(),
            Task::Gather(gather) => gather.kind == GatherKind::Wait,
            Task::None
            | Task::Ready(_)
            | Task::ReadyToDivide
            | Task::Waiting
            | Task::Scatter(_)
            | Task::Reading(_)
            | Task::Sharing(_)
            | Task::Bundle { .. } => false,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WatchOrigin {
    /// The position of the key's shard at the client's WATCH. `None` without durable writes.
    pub(crate) since: Option<LogPosition>,
    /// The link of the remote session that watches the key. `None` until one does so again.
    pub(crate) link: Option<usize>,
}

/// A remote session, as its client knows it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RemoteHandle {
    /// Index of its link.
    pub(crate) link: usize,
    /// Its stream on that link. No other remote session of this thread ever has the same one.
    pub(crate) number: u64,
    /// The version of the profile that it has.
    pub(crate) profile_version: u32,
    pub(crate) has_written: bool,
    /// The number of the last set of which it has watched keys.
    pub(crate) watch_number: u64,
}

/// The reason why a client session is blocked.
#[derive(Default)]
pub(crate) enum Task {
    #[default]
    None,
    /// Its next requests go to this link before the turn ends.
    Ready(usize),
    /// The same for a request on several shards, which this node would coordinate otherwise.
    ReadyToDivide,
    /// Its next request is routed again when its timer ends.
    Waiting,
    Batch(SentBatch),
    Gather(Box<Gather>),
    Scatter(Box<Scatter>),
    Reading(Box<Reading>),
    Sharing(Box<Sharing>),
    /// Its first `count` requests, which have `len` bytes, run as one transaction.
    Bundle {
        len: usize,
        count: u64,
    },
}

/// The history of the request at the start of a client's input.
#[derive(Default)]
pub(crate) struct Attempt {
    /// `State::command_count` before that request. With another count, this is the history of an earlier one.
    pub(crate) request_number: u64,
    /// The statistics count it as delayed.
    pub(crate) has_waited: bool,
    /// The node to which its keys have moved ahead of their slot.
    pub(crate) ask_address: Option<Address>,
    /// Its keys are on several shards.
    pub(crate) spans_shards: bool,
    /// The owner has asked for the sources of its scripts.
    pub(crate) sends_scripts: bool,
    /// The other nodes have got its new scripts, and were asked for the unknown ones.
    pub(crate) has_shared_scripts: bool,
    /// At a proxy: a primary has found that the client may send it.
    pub(crate) is_checked: bool,
    /// The tries of that check.
    pub(crate) check_count: usize,
    /// Its place among the requests of this gateway that have waited for keys.
    pub(crate) wait_number: Option<u64>,
    pub(crate) outcome: Option<RequestOutcome>,
}

/// The results of a request at other nodes.
pub(crate) enum RequestOutcome {
    /// A whole reply.
    Reply(Vec<u8>),
    /// It was not done, and gets this error.
    Refused(Vec<u8>),
}

/// The session's side of the batch in [`ClientSession::flow`].
pub(crate) struct SentBatch {
    pub(crate) remote: RemoteHandle,
    /// Its length in the client's input, in bytes.
    pub(crate) input_len: usize,
    pub(crate) blocked: Option<Box<BlockedRequest>>,
    pub(crate) is_exec: bool,
    pub(crate) kind: BatchKind,
}

/// The replies to a batch that may have scripts.
#[derive(Default)]
pub(crate) struct SentScripts {
    pub(crate) reply_count: u64,
    /// The places of the requests whose scripts are invalid.
    pub(crate) invalid: Vec<u64>,
}

/// A request that waits for keys, as its owner has reported it.
pub(crate) struct BlockedRequest {
    pub(crate) request: Vec<u8>,
    pub(crate) time_left: Option<TimeLeft>,
    pub(crate) since: Mono,
}

/// A request that several nodes are running.
pub(crate) struct Gather {
    pub(crate) kind: GatherKind,
    pub(crate) merge: Merge,
    pub(crate) began_at: Mono,
    /// In RESP; empty if the nodes only have to confirm earlier messages.
    pub(crate) request: Vec<u8>,
    /// The request for nodes of an earlier release that don't know `request`; empty if all do.
    pub(crate) fallback_request: Vec<u8>,
    /// The keys of WATCH. Each part gets those of its node, and `request` is only the command's name.
    pub(crate) watched_keys: Vec<(Target, Box<[u8]>)>,
    pub(crate) parts: Vec<Part>,
}

/// The requests at the start of a client's input that change its subscriptions, or must follow its messages.
#[derive(Default)]
pub(crate) struct Changes {
    /// When the requests before the first change were done.
    pub(crate) reached_at: Mono,
    /// One for each request, in their order.
    pub(crate) queue: VecDeque<Change>,
    /// The length of those requests, in bytes; 0 until they are read ahead.
    pub(crate) input_len: usize,
    /// A request of another kind follows them.
    pub(crate) is_closed: bool,
    /// For each name that they add, the barrier at which each of its additions starts.
    pub(crate) starts: BTreeMap<Subscription, VecDeque<u64>>,
    /// The last message of each shard that the client has got meanwhile for a name.
    pub(crate) last_written: BTreeMap<(Subscription, ReplId), Origin>,
    /// The number of their removals that are sent, for each name.
    pub(crate) removals: BTreeMap<Removal, usize>,
    /// The messages that belong behind a confirmation.
    pub(crate) held: VecDeque<HeldMessage>,
    pub(crate) held_bytes: usize,
    /// No message in `held` has an earlier barrier.
    pub(crate) least_held_barrier: u64,
}

/// The place of a message in its shard's feed.
#[derive(Clone, Copy)]
pub(crate) struct Origin {
    pub(crate) place: Place,
    /// The end of its record.
    pub(crate) offset: Offset,
}

impl Changes {
    /// Whether a message behind this barrier is for a subscription that is being added.
    pub(crate) fn has_started(&self, subscription: &Subscription, barrier: Option<u64>) -> bool {
        let start = self.starts.get(subscription).and_then(VecDeque::front);
        start.is_some_and(|start| barrier.is_none_or(|barrier| barrier >= *start))
    }

    pub(crate) fn awaits_removal(&self, Subscription { topic, name }: &Subscription) -> bool {
        let is_sent = |name| self.removals.contains_key(&Removal { topic: *topic, name });
        is_sent(None) || is_sent(Some(name.clone()))
    }

    pub(crate) fn end_removal(&mut self, listen: &Listen) {
        for removed in listen.removed() {
            let count = self.removals.get_mut(&removed).expect("each removal that is sent is counted");
            *count -= 1;
            if *count == 0 {
                self.removals.remove(&removed);
            }
        }
    }

    pub(crate) fn end_addition(&mut self, subscription: &Subscription) {
        let Some(starts) = self.starts.get_mut(subscription) else { return };
        starts.pop_front();
        if starts.is_empty() {
            self.starts.remove(subscription);
        }
    }
}

/// One of these requests, until it has run.
pub(crate) struct Change {
    /// A later change of the thread has a greater one.
    pub(crate) number: u64,
    /// Its subscriptions start at this time.
    pub(crate) began_at: Mono,
    pub(crate) listens: Vec<Listen>,
    /// The length of the request, in bytes; 0 until it is read ahead.
    pub(crate) input_len: usize,
    pub(crate) stage: Stage,
    pub(crate) right: Right,
    /// A node has not taken its names, and needs them again when the right is checked.
    pub(crate) is_lacking: bool,
    /// The request runs behind this barrier of the feeds; 0 until it is sent.
    pub(crate) ready_barrier: u64,
    /// The subscriptions that the request may end without naming them.
    pub(crate) at_stake: Vec<Subscription>,
}

impl Change {
    pub(crate) fn new(number: u64, began_at: Mono, listens: Vec<Listen>, right: Right) -> Change {
        Change {
            number,
            began_at,
            listens,
            input_len: 0,
            stage: Stage::Unsent,
            right,
            is_lacking: false,
            ready_barrier: 0,
            at_stake: Vec::new(),
        }
    }

    pub(crate) fn additions(&self) -> impl Iterator<Item = Subscription> {
        let adding = self.listens.iter().filter(|listen| listen.is_on);
        adding
            .flat_map(|listen| listen.names.iter().map(|name| Subscription { topic: listen.topic, name: name.clone() }))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Unsent,
    Sent,
    /// The nodes were asked to confirm it.
    Asked,
    Confirmed,
}

/// The right of a client to a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Right {
    /// The hosts refuse the change if the client lacks it.
    Assumed,
    /// A primary must check the request before it runs.
    Doubted,
    Checked,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Subscription {
    pub(crate) topic: Topic,
    pub(crate) name: Box<[u8]>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Removal {
    topic: Topic,
    /// `None` stands for all names.
    name: Option<Box<[u8]>>,
}

pub(crate) struct HeldMessage {
    pub(crate) subscription: Subscription,
    /// `None` if it has come by another way than a feed.
    pub(crate) origin: Option<Origin>,
    /// In RESP.
    pub(crate) bytes: Vec<u8>,
}

impl HeldMessage {
    /// The last one before it in its feed.
    pub(crate) fn barrier(&self) -> Option<u64> {
        self.origin.map(|origin| origin.place.barrier)
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        size_of::<HeldMessage>() + self.subscription.name.len() + self.bytes.capacity()
    }
}

/// For a removal, no name means all names.
#[derive(PartialEq, Eq)]
pub(crate) struct Listen {
    pub(crate) topic: Topic,
    pub(crate) is_on: bool,
    pub(crate) names: Vec<Box<[u8]>>,
}

impl Listen {
    pub(crate) fn removes_all(&self) -> bool {
        !self.is_on && self.names.is_empty()
    }

    /// Its keys in [`Changes::removals`].
    pub(crate) fn removed(&self) -> impl Iterator<Item = Removal> {
        let names = self.names.iter().cloned().map(Some);
        names.chain(self.names.is_empty().then_some(None)).map(|name| Removal { topic: self.topic, name })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GatherKind {
    /// All primaries must answer, or it begins again. With `covers`, their slots must add up too.
    Read { covers: bool },
    /// It begins again only if no primary has done it.
    Write,
    /// It goes to all nodes, also to those that the answers name.
    Nodes,
    /// It waits only for a moment, and only for primaries that are known to work.
    Quick,
    /// The same for nodes that only confirm a change of subscriptions. The request itself runs afterwards.
    Listen,
    /// It exchanges scripts with all nodes that answer in a moment. The request itself runs afterwards.
    Scripts,
    /// One primary watches these keys of `Connection::watched_keys` again. EXEC runs afterwards.
    WatchAgain { first: usize, count: usize },
    /// WAIT or WAITAOF.
    Wait,
    /// A proxy asks one primary whether the client may send the request, which runs afterwards.
    Check,
}

/// The share of one node in a [`Gather`].
pub(crate) struct Part {
    pub(crate) target: Target,
    pub(crate) state: PartState,
    pub(crate) answer: Answer,
    pub(crate) coverage: u64,
    /// Its node gets [`Gather::fallback_request`].
    pub(crate) gets_fallback: bool,
    /// That of `Message::Watching`.
    pub(crate) watched_since: Option<LogPosition>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PartState {
    /// Its link is being opened.
    Unsent,
    /// To the remote session with this number.
    Sent(u64),
    /// Its node has asked to wait, and gets it again.
    HandedBack,
    Answered,
    NotDone,
    Unknown,
}

/// Requests of a pipeline that several owners are running side by side.
pub(crate) struct Scatter {
    pub(crate) requests: Vec<Scattered>,
    pub(crate) began_at: Mono,
    /// The replies, as they have arrived.
    pub(crate) replies: Vec<u8>,
    /// The batches that are under way.
    pub(crate) shares: Vec<Share>,
    /// The next round has only this request.
    pub(crate) moved_request: Option<MovedRequest>,
    /// An owner has handed requests back, so the next round must not follow at once.
    pub(crate) must_wait: bool,
    /// The outcome of a lost share stays unknown.
    pub(crate) has_unknown_outcome: bool,
}

/// A request whose key has moved to another node ahead of its slot.
pub(crate) struct MovedRequest {
    /// Its place in [`Scatter::requests`].
    pub(crate) index: usize,
    pub(crate) address: Address,
}

pub(crate) struct Scattered {
    /// Its place in the client's input.
    pub(crate) bytes: Range<usize>,
    pub(crate) slot: u16,
    pub(crate) effect: Effect,
    /// Its place in [`Scatter::replies`].
    pub(crate) reply: Option<Range<usize>>,
}

/// The batch of one remote session in a [`Scatter`].
pub(crate) struct Share {
    pub(crate) remote: u64,
    pub(crate) identity: Sent,
    pub(crate) request_count: usize,
    /// The indices of its requests that have no reply yet.
    pub(crate) unanswered: VecDeque<usize>,
}

/// The reads at the start of a client's input, while several owners run them in one round.
#[derive(Default)]
pub(crate) struct Reading {
    /// Their length in the input, in bytes.
    pub(crate) input_len: usize,
    pub(crate) division: Division,
    /// One for each portion.
    pub(crate) shares: Vec<ReadShare>,
    pub(crate) round_count: u32,
    /// An owner has found a write in this round, or its replies have no room.
    pub(crate) is_disturbed: bool,
    pub(crate) has_failed: bool,
}

#[derive(Default)]
pub(crate) struct ReadShare {
    /// The remote session that is running it.
    pub(crate) remote: Option<u64>,
    pub(crate) replies: Vec<u8>,
}

/// The pipeline or the transaction at the start of a client's input, while the owners prepare and run its shares.
pub(crate) struct Sharing {
    pub(crate) id: ShareId,
    /// The length of the requests in the input, in bytes.
    pub(crate) input_len: usize,
    pub(crate) division: Division,
    /// One for each portion.
    pub(crate) shares: Vec<SentShare>,
    pub(crate) began_at: Mono,
    /// The latest time at which an owner has prepared its share.
    pub(crate) instant: UnixMs,
    /// It is a transaction, and no owner was asked to give its share up yet.
    pub(crate) may_withdraw: bool,
}

pub(crate) struct SentShare {
    /// That of its address.
    pub(crate) slot: u16,
    /// That of its last batch.
    pub(crate) link: usize,
    pub(crate) step: ShareStep,
    /// That of its last batch.
    pub(crate) reply: Vec<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ShareStep {
    Preparing {
        remote: u64,
        sent: Sent,
    },
    /// A status query asks about the batch with this number.
    InDoubt {
        number: u64,
    },
    /// It is not prepared or has ended, and never runs.
    Refused,
    Prepared,
    Withdrawing {
        remote: u64,
        sent: Sent,
    },
    WithdrawalInDoubt {
        number: u64,
    },
    Running {
        remote: u64,
    },
    /// The order to run goes out again at the next sweep.
    Postponed,
    Done,
    Unknown,
}
