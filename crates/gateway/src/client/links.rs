//! The links that one thread has opened as a gateway, and the state that its clients share. The driver moves their bytes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_stdx::{Machine, Mono};

use crate::client::drain_rule::Drain;
use crate::client::driver::ClientId;
use crate::client::finisher::Finisher;
use crate::client::forwarder::Forwarder;
use crate::client::lateness::Lateness;
use crate::client::liveness::{Health, Liveness};
use crate::client::owner_clocks::OwnerClocks;
use crate::client::proxy::path::Target;
use crate::client::proxy::rest::Activity;
use crate::client::session::ClientSession;
use crate::client::topology::Topology;
use crate::feed;
use crate::planted::{Bugs, Planted};
use crate::timers::WATCH_INTERVAL;
use crate::timers::{LOGIN_TIMEOUT, POLL_INTERVAL, RETRY_MAX, RETRY_MIN, REUSED_AFTER, SWEEP_INTERVAL};
use crate::wire::frame::{Contents, Inbox, Outbox, PING_STREAM};
use crate::wire::layout::Directory;
use crate::wire::message::{Address, Directive, LinkVersion, Message, Proxied, Welcome};
use crate::wire::query::LogPosition;
use crate::wire::share::ShareId;

/// The number of a thread's link to itself, at both ends.
pub const OWN: usize = 0;

#[derive(Debug, Clone, Copy, Default)]
pub struct Settings {
    /// The process takes clients on a client port.
    pub is_on: bool,
    pub is_clustered: bool,
    /// `plain-wait-limit`
    pub wait_limit: Duration,
    /// `busy-reply-threshold`
    pub busy_threshold: Duration,
    pub order: PipelineOrder,
}

/// `plain-pipeline-order`
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PipelineOrder {
    #[default]
    Connection,
    Causal,
    Key,
}

/// Work for the driver, in its order.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Connect to this address, and log in. For a detour, it is that of the carrier.
    Dial {
        link: usize,
        address: Address,
    },
    Close {
        link: usize,
        was_open: bool,
    },
    Log(Level, String),
    /// A proxy puts these directives of its hosts in force.
    Configure(Vec<Directive>),
}

/// The reason why a link is down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkFailure {
    /// The text is the reply.
    WrongPassword(String),
    /// The login has failed for another reason.
    Login(String),
    OtherDeployment,
    Unneeded,
    Other(String),
}

impl LinkFailure {
    pub fn other(why: impl ToString) -> LinkFailure {
        LinkFailure::Other(why.to_string())
    }

    /// Whether only an operator can end it.
    fn is_refusal(&self) -> bool {
        matches!(self, LinkFailure::WrongPassword(_) | LinkFailure::Login(_) | LinkFailure::OtherDeployment)
    }
}

impl fmt::Display for LinkFailure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LinkFailure::WrongPassword(why) | LinkFailure::Login(why) => {
                write!(formatter, "the login has failed: {why}")
            }
            LinkFailure::OtherDeployment => formatter.write_str(
                "the login has found another deployment, or a host that has not joined yet. \
                 If you have replaced the whole deployment, restart the proxy",
            ),
            LinkFailure::Unneeded => formatter.write_str("it is no longer needed"),
            LinkFailure::Other(why) => formatter.write_str(why),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    Verbose,
    Notice,
    Warning,
}

/// The figures of the last sweep.
#[derive(Debug, Clone, Copy, Default)]
pub struct Gauges {
    pub waiting_clients: usize,
    pub open_links: usize,
    pub detours: usize,
    pub refused_links: usize,
}

pub(crate) enum Phase {
    Down,
    /// The driver looks the name of the host up.
    Resolving,
    Opening,
    Open,
}

/// A link to an owner.
pub struct Outgoing {
    pub(crate) target: Target,
    pub(crate) outbox: Outbox,
    pub(crate) inbox: Inbox,
    pub(crate) phase: Phase,
    /// When the phase last changed.
    pub(crate) phase_since: Mono,
    /// Tries that have failed since it was last open.
    pub(crate) failure_count: u32,
    /// The reason of the last failure.
    pub(crate) last_failure: Option<LinkFailure>,
    pub(crate) liveness: Liveness,
    pub(crate) health: Health,
    /// When a client has last needed it.
    pub(crate) used_at: Mono,
    /// The other end is this process, under an address that another node has named.
    pub(crate) is_loop: bool,
    /// The owner has answered `Message::Open`, so it is known whether writes get a tag.
    pub(crate) is_greeted: bool,
    /// `None` for an owner of an earlier release.
    pub(crate) welcome: Option<Welcome>,
    pub(crate) version: LinkVersion,
    /// That of the last `Message::LogEnd`.
    pub(crate) log_end: Option<LogPosition>,
    /// That of the owner's stamps; `None` before the first.
    pub(crate) clock_id: Option<u64>,
    /// The pipelines of which the owner doesn't know yet that they have ended.
    pub(crate) ended_shares: Vec<ShareId>,
    /// At a proxy: those of the owner.
    pub(crate) directives: Vec<Directive>,
    /// Its name at the owner; see `Message::Hello`.
    pub(crate) key: u64,
    /// The owner has been a primary since the link last opened.
    pub(crate) has_led: bool,
    /// By its last answer to a ping, the owner runs requests about data.
    pub(crate) serves: bool,
    /// The owner has once agreed to `Message::CarryMessages`.
    pub(crate) carries_messages: bool,
    /// The limit of our last `Message::Room`.
    pub(crate) told_limit: Option<u64>,
    /// The reason to close it, which one of its messages has shown.
    pub(crate) refusal: Option<LinkFailure>,
    /// The client of each remote session.
    pub(crate) clients: BTreeMap<u64, ClientId>,
}

/// The time at which a waiting client session goes on. The earliest sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Timer {
    pub(crate) at: Mono,
    pub(crate) client: ClientId,
}

/// Whether a link can take a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    Usable(usize),
    /// It wakes, or is being opened for the first time since it worked.
    Soon,
    No,
}

#[derive(Default)]
pub struct Links {
    pub(crate) settings: Settings,
    /// The first addresses of a proxy; `None` at a node.
    pub(crate) seeds: Option<Vec<Address>>,
    /// At a proxy: the limit for the buffers of all clients, in bytes.
    pub(crate) buffer_limit: Option<usize>,
    pub(crate) actions: VecDeque<Action>,
    pub(crate) gauges: Gauges,
    pub(crate) may_have_offers: bool,
    /// This node's own. A proxy takes that of its first primary.
    pub(crate) welcome: Welcome,
    /// At a proxy: those that the driver has got.
    directives: Vec<Directive>,
    /// The one with which it greets owners.
    version: LinkVersion,
    /// The site was a standby at the last sweep.
    pub(crate) was_standby: bool,
    /// The key of the last link to each node that has failed, until the next one opens.
    pub(crate) failed_keys: BTreeMap<Address, u64>,
    /// The client sessions that have subscriptions, or are about to.
    pub(crate) subscribers: BTreeSet<ClientId>,
    /// Those whose request changes their subscriptions.
    pub(crate) changing_subscribers: BTreeSet<ClientId>,
    /// Those among them that add a name behind a removal.
    pub(crate) switching_subscribers: BTreeSet<ClientId>,
    pub(crate) has_unsent_changes: bool,
    pub(crate) feed_receiver: feed::Receiver,
    pub(crate) pending_feeds: feed::Pending,
    pub(crate) owner_clocks: Arc<OwnerClocks>,
    /// The messages that this turn has written to subscribers, as `feeds.rs` counts them.
    pub(crate) deliveries: usize,

    pub(crate) topology: Topology,
    /// Only a proxy has layouts.
    pub(crate) directory: Directory,

    pub(crate) outgoing: Vec<Outgoing>,
    index_of_target: BTreeMap<Target, usize>,
    /// Client sessions whose next requests go to a link.
    pub(crate) ready_clients: Vec<ClientId>,
    /// The same for requests that have waited for keys before, by `Attempt::wait_number`. They keep their order.
    pub(crate) returning_waiters: BTreeMap<u64, ClientId>,
    /// The last of these numbers.
    pub(crate) wait_count: u64,
    /// Client sessions that go on with their input.
    pub(crate) resumed_clients: Vec<ClientId>,
    pub(crate) timers: BTreeSet<Timer>,
    /// A link has opened or failed, so waiting requests may go on.
    pub(crate) has_link_changed: bool,
    /// A request may need a timeout, so the thread sweeps often.
    pub(crate) needs_early_sweep: bool,
    pub(crate) swept_at: Option<Mono>,
    /// Set while the process stops.
    pub(crate) drain: Option<Drain>,
    pub(crate) forwarder: Forwarder,
    pub(crate) finisher: Finisher,
    /// A link may have [`Outgoing::ended_shares`].
    pub(crate) has_ended_shares: bool,
    pub(crate) lateness: Lateness,
    /// The end of the last stall that the client sessions know of.
    pub(crate) noted_stall: Option<Mono>,
    /// Client sessions whose input has a delay.
    pub(crate) delayed_clients: BTreeSet<ClientId>,
    pub(crate) bugs: Bugs,
    last_number: u64,
}

impl Outgoing {
    fn new(target: Target, now: Mono) -> Outgoing {
        Outgoing {
            phase: if target == Target::Own { Phase::Open } else { Phase::Down },
            is_greeted: target == Target::Own,
            target,
            outbox: Outbox::default(),
            inbox: Inbox::default(),
            phase_since: now,
            failure_count: 0,
            last_failure: None,
            liveness: Liveness::new(now),
            health: Health::Fine,
            used_at: now,
            is_loop: false,
            welcome: None,
            version: LinkVersion::NEWEST,
            log_end: None,
            clock_id: None,
            ended_shares: Vec::new(),
            directives: Vec::new(),
            key: 0,
            has_led: false,
            serves: false,
            carries_messages: false,
            told_limit: None,
            refusal: None,
            clients: BTreeMap::default(),
        }
    }

    pub fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open)
    }

    /// Whether batches may be sent.
    pub(crate) fn is_ready(&self) -> bool {
        self.is_open() && self.is_greeted
    }

    /// Whether it is ready, and its owner is not silent.
    pub(crate) fn answers(&self) -> bool {
        self.is_ready() && self.health == Health::Fine
    }

    /// Whether its last try has failed at the login, which needs an operator.
    pub(crate) fn is_refused(&self) -> bool {
        self.last_failure.as_ref().is_some_and(LinkFailure::is_refusal)
    }

    pub(crate) fn is_login_overdue(&self, now: Mono) -> bool {
        matches!(self.phase, Phase::Opening) && now.since(self.phase_since) > LOGIN_TIMEOUT
    }

    /// `is_busy` says whether a request waits for the owner.
    pub(crate) fn ping_if_due(&mut self, now: Mono, is_busy: bool) {
        let is_due = self.liveness.on_tick(now, is_busy);
        if is_due {
            let rests = self.liveness.activity == Activity::Resting;
            self.send(PING_STREAM, if rests { &Message::Rest } else { &Message::Ping });
        }
    }

    /// Tells the owner to close a remote session, unless the link has failed since the remote session was made.
    pub(crate) fn close_remote(&mut self, number: u64) {
        let was_known = self.clients.remove(&number).is_some();
        if was_known {
            self.inbox.drop_unfinished(number);
            self.send(number, &Message::Close);
        }
    }

    /// How long the link stays down before the next try.
    fn retry_delay(&self) -> Duration {
        if self.failure_count == 0 {
            return Duration::ZERO;
        }
        let doublings = self.failure_count.min(8);
        let backoff = RETRY_MIN * (1 << doublings);
        backoff.min(RETRY_MAX)
    }

    pub(crate) fn send(&mut self, stream: u64, message: &Message<'_>) {
        let contents = if matches!(message, Message::Run(_)) { Contents::Requests } else { Contents::Other };
        self.outbox.send_as(contents, stream, |out| message.encode(out));
    }

    /// The driver has found the address, and connects.
    pub fn on_connecting(&mut self, now: Mono) {
        self.phase = Phase::Opening;
        self.phase_since = now;
    }

    pub fn is_resolving(&self) -> bool {
        matches!(self.phase, Phase::Resolving)
    }

    /// No further request may take this link. The driver reports its failure when it has read the last replies.
    pub fn on_write_failed(&mut self) {
        self.health = Health::Dead;
    }

    pub fn has_write_failed(&self) -> bool {
        self.health == Health::Dead
    }
}

impl Links {
    /// A proxy has `seeds`.
    pub fn new(settings: Settings, seeds: Option<Vec<Address>>, owner_clocks: Arc<OwnerClocks>, now: Mono) -> Links {
        Links {
            owner_clocks,
            settings,
            // A proxy opens its links at once.
            has_link_changed: seeds.is_some(),
            seeds,
            version: LinkVersion::NEWEST,
            outgoing: vec![Outgoing::new(Target::Own, now)],
            ..Links::default()
        }
    }

    /// Lets a simulation play a gateway of an earlier release.
    pub fn limit_version(&mut self, version: LinkVersion) {
        self.version = version;
    }

    pub fn plant(&mut self, bugs: Bugs) {
        self.bugs = bugs;
        self.feed_receiver.bugs = bugs;
    }

    #[inline]
    pub fn is_proxy(&self) -> bool {
        self.seeds.is_some()
    }

    /// The login has succeeded. `key` is a secret random number. `is_loop` says that the other end is this process.
    pub fn on_opened(&mut self, index: usize, now: Mono, key: u64, is_loop: bool) {
        let link = &mut self.outgoing[index];
        assert!(link.clients.is_empty() && link.outbox.is_empty(), "a link that is down carries nothing");
        link.is_loop = is_loop;
        link.phase = Phase::Open;
        link.phase_since = now;
        link.is_greeted = false;
        link.welcome = None;
        link.version = LinkVersion::FEEDS;
        link.clock_id = None;
        link.directives = Vec::new();
        link.log_end = None;
        link.has_led = false;
        link.told_limit = None;
        link.serves = false;
        link.key = key;
        link.liveness = Liveness::new(now);
        link.health = Health::Fine;
        link.send(PING_STREAM, &Message::Hello { key, version: self.version });
        link.send(PING_STREAM, &Message::CarryMessages);
        self.has_link_changed = true;
    }

    /// The owner has answered `Message::Hello`.
    pub(crate) fn on_greeted(&mut self, index: usize) {
        let is_proxy = self.is_proxy();
        let link = &mut self.outgoing[index];
        let host = &link.target;
        if is_proxy && link.failure_count > 0 {
            self.actions.push_back(Action::Log(Level::Notice, format!("The link to {host} is up")));
        }
        if is_proxy && link.welcome.is_none() {
            let text = format!(
                "The host {host} runs Quorate 0.4.0, so a fault closes subscribers, and fails WATCH and WAIT. Upgrade the hosts"
            );
            self.actions.push_back(Action::Log(Level::Warning, text));
        }
        if is_proxy {
            link.send(PING_STREAM, &Message::Ping);
        }
        link.is_greeted = true;
        link.failure_count = 0;
        link.last_failure = None;
        self.has_link_changed = true;
    }

    /// Closes a link, and returns the client session of each remote session that it had.
    pub(crate) fn close(&mut self, index: usize, why: LinkFailure, now: Mono) -> BTreeMap<u64, ClientId> {
        assert!(index != OWN, "a link in memory never fails");
        // The log of a proxy names each failure, because no other process knows of it. At a node, only a refusal needs an operator.
        let is_noteworthy = why.is_refusal() || (self.is_proxy() && why != LinkFailure::Unneeded);
        let link = &mut self.outgoing[index];
        self.topology.has_lost_primary |= link.is_ready() && self.topology.primaries.contains(&link.target);
        if Some(&why) != link.last_failure.as_ref() {
            let level = if is_noteworthy { Level::Warning } else { Level::Verbose };
            self.actions.push_back(Action::Log(
                level,
                format!("The link for the client port to {} is down: {why}", link.target),
            ));
        }
        self.actions.push_back(Action::Close { link: index, was_open: link.is_open() });
        if let Some(node) = link.target.address()
            && !link.clients.is_empty()
        {
            self.failed_keys.insert(node.clone(), link.key);
        }
        // Only requests that wait for the first try care about a further failure.
        self.has_link_changed |= link.failure_count == 0;
        link.ended_shares.clear();
        link.outbox = Outbox::default();
        link.inbox = Inbox::default();
        link.phase = Phase::Down;
        link.phase_since = now;
        link.liveness.activity = Activity::Awake;
        link.health = Health::Fine;
        link.failure_count = link.failure_count.saturating_add(1);
        link.last_failure = Some(why);
        self.directory.on_link_down(index);
        self.finisher.on_link_down(index);
        self.feed_receiver.on_link_down(index);
        if self.topology.primaries.contains(&link.target) {
            self.topology.forget_chain();
        }
        std::mem::take(&mut link.clients)
    }

    /// The session of a new client. `random` draws its key at a proxy.
    pub fn new_session(&self, random: impl FnOnce() -> u64) -> ClientSession {
        let proxied = self.is_proxy().then(|| Proxied { key: random(), login: None });
        ClientSession { proxied, ..ClientSession::default() }
    }

    /// A client's connection has ended.
    pub fn on_client_closed(&mut self, id: ClientId, session: &ClientSession) {
        self.subscribers.remove(&id);
        self.changing_subscribers.remove(&id);
        self.switching_subscribers.remove(&id);
        for remote in &session.remotes {
            self.outgoing[remote.link].close_remote(remote.number);
        }
    }

    /// Pings while a busy script keeps the thread from its turns.
    pub fn ping_while_busy(&mut self, now: Mono) {
        for link in self.outgoing.iter_mut().skip(OWN + 1).filter(|link| link.is_open()) {
            // The answers are read after the script, so this silence is not the owner's.
            link.liveness.on_heard(now);
            let is_busy = false;
            link.ping_if_due(now, is_busy);
        }
    }

    /// A number for a remote session.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(crate) fn find(&self, target: &Target) -> Option<usize> {
        if *target == Target::Own { Some(OWN) } else { self.index_of_target.get(target).copied() }
    }

    /// The owner at the end of an open link has given a sign of life.
    pub(crate) fn on_heard(&mut self, index: usize, now: Mono) {
        let link = &mut self.outgoing[index];
        self.has_link_changed |= link.health != Health::Fine || link.is_waking();
        link.liveness.on_heard(now);
        link.health = Health::Fine;
    }

    pub(crate) fn is_usable(&self, index: usize) -> bool {
        self.outgoing[index].answers()
    }

    /// Finds the link to a node for a client. Begins to open it if it is down, and to wake it if it rests.
    pub(crate) fn reach(&mut self, target: &Target, now: Mono) -> Reach {
        let index = self.keep_open(target, now);
        self.outgoing[index].note_use(now);
        let link = &self.outgoing[index];
        if self.is_usable(index) && !link.is_waking() {
            return Reach::Usable(index);
        }
        match link.phase {
            Phase::Resolving | Phase::Opening if link.failure_count == 0 => Reach::Soon,
            Phase::Open if (!link.is_greeted || link.is_waking()) && link.health == Health::Fine => Reach::Soon,
            _ => Reach::No,
        }
    }

    /// Finds the link to a node, and begins to open it if it is down.
    #[inline]
    pub(crate) fn keep_open(&mut self, target: &Target, now: Mono) -> usize {
        let index = match self.find(target) {
            Some(index) => index,
            None => self.add(target, now),
        };
        let link = &self.outgoing[index];
        if matches!(link.phase, Phase::Down) && now.since(link.phase_since) >= link.retry_delay() {
            self.open_now(index);
        }
        index
    }

    /// Begins to open a link that is down, even if its next try is not due.
    pub(crate) fn open_now(&mut self, index: usize) {
        let link = &self.outgoing[index];
        if matches!(link.phase, Phase::Down)
            && let Some(address) = self.first_hop(link).cloned()
        {
            self.outgoing[index].phase = Phase::Resolving;
            self.actions.push_back(Action::Dial { link: index, address });
            self.needs_early_sweep = true;
        }
    }

    /// The address to which a link connects. The hosts that answer take turns in carrying a detour.
    fn first_hop<'l>(&'l self, link: &'l Outgoing) -> Option<&'l Address> {
        match &link.target {
            Target::Own => None,
            Target::At(address) => Some(address),
            Target::Detour(_) if self.bugs.has(Planted::NoDetour) => None,
            Target::Detour(_) => {
                let may_carry =
                    |other: &&Outgoing| matches!(other.target, Target::At(_)) && other.answers() && !other.is_waking();
                let carriers = Vec::from_iter(self.outgoing.iter().filter(may_carry));
                self.first_hop(carriers[(link.failure_count as usize).checked_rem(carriers.len())?])
            }
        }
    }

    /// Lets the next [`Links::reach`] try at once, and count as the first try.
    pub(crate) fn reset_failures(&mut self, target: &Target) {
        if let Some(index) = self.find(target) {
            self.outgoing[index].failure_count = 0;
        }
    }

    fn add(&mut self, target: &Target, now: Mono) -> usize {
        let is_forgotten =
            |link: &Outgoing| matches!(link.phase, Phase::Down) && now.since(link.phase_since) > REUSED_AFTER;
        let link = Outgoing::new(target.clone(), now);
        let index = self.outgoing.iter().position(is_forgotten).unwrap_or(self.outgoing.len());
        match self.outgoing.get_mut(index) {
            Some(place) => {
                let forgotten = std::mem::replace(place, link);
                self.index_of_target.remove(&forgotten.target);
            }
            None => self.outgoing.push(link),
        }
        self.index_of_target.insert(target.clone(), index);
        index
    }

    /// The settings of the owner at the end of a link; `None` for one of an earlier release.
    pub(crate) fn welcome_of(&self, link: usize) -> Option<Welcome> {
        if link == OWN { Some(self.welcome) } else { self.outgoing[link].welcome }
    }

    pub(crate) fn offers_feed(&self, link: usize) -> bool {
        self.welcome_of(link).is_some_and(|welcome| welcome.has_feed)
    }

    /// A proxy follows the settings of its first primary.
    pub(crate) fn follow_welcome(&mut self) {
        let link = self.topology.primaries.first().and_then(|primary| self.find(primary));
        let Some(link) = link.map(|link| &self.outgoing[link]).filter(|link| self.is_proxy() && link.is_ready()) else {
            return;
        };
        self.welcome = link.welcome.unwrap_or_default();
        let directives = match link.welcome {
            Some(welcome) if link.version < LinkVersion::CHANGES => welcome.directives(),
            _ => link.directives.clone(),
        };
        if directives != self.directives {
            self.directives.clone_from(&directives);
            self.actions.push_back(Action::Configure(directives));
        }
    }

    /// Memory of the requests and replies on their way, in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.outgoing.iter().map(|link| link.inbox.heap_bytes() + link.outbox.heap_bytes()).sum()
    }

    /// The longest time until the next turn, if no bytes come or wait.
    pub fn timeout(&self, now: Mono) -> Duration {
        let has_ready = !self.ready_clients.is_empty() || !self.returning_waiters.is_empty();
        let has_clients = has_ready || !self.resumed_clients.is_empty();
        let has_work = has_clients || !self.actions.is_empty() || !self.pending_feeds.is_empty();
        let has_changes = self.has_unsent_changes && !self.changing_subscribers.is_empty();
        if has_work || has_changes || self.has_link_changed || self.topology.have_keys_moved {
            return Duration::ZERO;
        }
        let asks_again = self.forwarder.poll_timeout().is_some() || self.feed_receiver.poll_timeout().is_some();
        if self.drain.is_some() || asks_again {
            return POLL_INTERVAL;
        }
        let until_timer = self.timers.first().map_or(Duration::MAX, |timer| timer.at.since(now));
        if self.needs_early_sweep || self.is_proxy() {
            return until_timer.min(SWEEP_INTERVAL);
        }
        let has_blocked = self.outgoing.iter().any(|link| link.liveness.has_blocked);
        if has_blocked { until_timer.min(WATCH_INTERVAL) } else { until_timer }
    }

    pub fn has_changing_subscribers(&self) -> bool {
        !self.changing_subscribers.is_empty()
    }

    /// The clients whose changes of subscriptions a PUBLISH must not overtake.
    ///
    /// With a feed, an addition starts early enough. But a removal ends only with its confirmation, so a client that switches would
    /// get the message under its old name.
    pub fn unconfirmed_subscribers(&self) -> impl Iterator<Item = ClientId> {
        let clients = if self.welcome.has_feed { &self.switching_subscribers } else { &self.changing_subscribers };
        clients.iter().copied()
    }

    /// Whether the next [`Gateway::sweep_if_due`](crate::Gateway::sweep_if_due) is a regular one.
    pub fn is_sweep_due(&self, now: Mono) -> bool {
        self.swept_at.is_none_or(|at| now.since(at) >= SWEEP_INTERVAL)
    }
}
