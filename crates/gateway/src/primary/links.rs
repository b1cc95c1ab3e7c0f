//! The links that one thread serves as an owner, and the state that their remote sessions share. The driver moves their bytes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_stdx::{Mono, Offset};

use crate::client::driver::ClientId;
use crate::planted::Bugs;
use crate::primary::feeds::sender::{Round, Sender};
use crate::primary::grant::{Grantor, Incarnations};
use crate::primary::link_table::LinkTable;
use crate::timers::{POLL_INTERVAL, SWEEP_INTERVAL, WATCH_INTERVAL};
use crate::wire::frame::{Inbox, Malformed, Outbox, PING_STREAM};
use crate::wire::layout::Layout;
use crate::wire::message::{Directive, End, LinkVersion, Message, Stop, Welcome};
use crate::wire::query::{BatchOutcome, LogPosition, StatusQuery};
use crate::wire::report::ProxyReport;

/// No other link of the thread ever has the same one.
pub type LinkId = u64;

/// A thread's link to itself.
pub(super) const OWN_LINK: LinkId = 0;
/// A longer report of a proxy counts as a ping, in bytes.
const REPORT_MAX_BYTES: usize = 16 << 10;

/// The state of the primary's end on one thread. `W` is the driver's wait for a commit.
pub struct Primary<W> {
    pub(super) links: LinkTable,
    pub(super) incarnations: Arc<Incarnations>,
    pub(super) incarnation_of: fn(u64) -> u64,
    pub(super) settings: NodeSettings,
    /// A time behind the messages up to `stamped_messages_end`.
    pub(super) stamp: Mono,
    pub(super) stamped_messages_end: Offset,
    /// Messages that were read and not handled yet.
    pub(super) arrived: VecDeque<Arrived>,
    /// Remote sessions whose batch may have ended.
    pub(super) touched: Vec<ClientId>,
    pub(super) queries: Vec<OpenQuery<W>>,
    pub(super) feeds: Feeds<W>,
    /// The time of the last regular sweep.
    pub(super) swept_at: Option<Mono>,
    /// The end of the log when the grants were last checked.
    pub(super) swept_log_end: Offset,
    /// A request of another node's client waits for keys here.
    pub(super) has_blocked: bool,
    /// Set once a gateway has sent a `BatchKind::Read`: the end of the log, as the turn has found it.
    pub(super) log_end: Option<LogPosition>,
    /// The log has grown, and the granted positions must stay within the backlog.
    pub(super) needs_early_sweep: bool,
    /// That of `Message::Room`.
    pub(super) limit: u64,
    pub(super) may_have_offers: bool,
    pub(super) bugs: Bugs,
    last_link: LinkId,
}

/// The settings of a node that its gateways must know.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeSettings {
    pub welcome: Welcome,
    pub directives: Vec<Directive>,
    /// A random number that all threads of the process share.
    pub clock_id: u64,
}

/// A link from a gateway.
#[derive(Default)]
pub(super) struct Link {
    pub(super) inbox: Inbox,
    pub(super) outbox: Outbox,
    /// The time for which this thread has listened in vain.
    pub(super) silent_for: Duration,
    pub(super) is_broken: bool,
    /// Its last message was `Message::Rest`.
    pub(super) rests: bool,
    /// The remote session of each stream.
    pub(super) remotes: BTreeMap<u64, ClientId>,
    /// Those whose output waits for room.
    pub(super) stalled: Vec<ClientId>,
    /// `None` for a gateway of 0.2.0.
    pub(super) grantor: Option<Grantor>,
    /// That of `Message::Hello`; `None` for a gateway of an earlier release.
    pub(super) key: Option<u64>,
    version: LinkVersion,
    /// The last one that the gateway was sent.
    stamp: Mono,
    /// The gateway has sent `Message::CarryMessages`.
    carries_messages: bool,
    /// Set once the gateway has sent a `BatchKind::Read`: the latest position that it is known to have.
    pub(super) told_log_end: Option<LogPosition>,
    /// The gateway has sent `Message::Room`.
    pub(super) knows_offers: bool,
    /// The limit of our last one.
    pub(super) told_limit: Option<u64>,
    /// `None` for the link of a node.
    pub(super) proxy: Option<ProxyLink>,
}

#[derive(Default)]
pub(super) struct ProxyLink {
    /// The last one that the proxy was sent.
    layout: Arc<Layout>,
    report: Arc<ProxyReport>,
    /// The id of its present incarnation, which is the hash of `secret`.
    pub(super) incarnation: u64,
    pub(super) secret: u64,
}

/// A message from a gateway.
pub(super) struct Arrived {
    pub(super) link: LinkId,
    pub(super) stream: u64,
    pub(super) message: Vec<u8>,
}

/// A status query that this thread has to answer.
pub(super) struct OpenQuery<W> {
    pub(super) link: LinkId,
    pub(super) query: StatusQuery,
    pub(super) stage: QueryStage<W>,
}

pub(super) enum QueryStage<W> {
    /// Other threads may still run its requests. `aborts` is dead when the driver of transactions has ended its attempts.
    Fencing { aborts: Weak<()> },
    /// The fence is in the log.
    Committing { wait: W, outcomes: Vec<BatchOutcome> },
}

/// The feeds that this thread sends.
pub(super) struct Feeds<W> {
    pub(super) sender: Sender,
    /// The oldest comes first.
    pub(super) rounds: VecDeque<(Round, W)>,
    /// The driver keeps a part of the log for them.
    pub(super) keeps_log: bool,
    /// A further step can follow at once.
    pub(super) has_more: bool,
    pub(super) reports_positions: bool,
}

/// The state of a node, as the answer to a ping tells it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Availability {
    Serves,
    /// A request about data would go back for this reason.
    Stops(Stop),
    /// A script keeps the thread from its turns.
    IsBusy,
}

impl Link {
    pub(super) fn send(&mut self, stream: u64, message: &Message<'_>) {
        self.outbox.send(stream, |out| message.encode(out));
    }

    fn send_settings(&mut self, settings: &NodeSettings) {
        self.send(PING_STREAM, &Message::Welcome { welcome: settings.welcome, version: self.version });
        if self.proxy.is_some() && self.version >= LinkVersion::CHANGES {
            self.send(PING_STREAM, &Message::Directives(settings.directives.clone()));
        }
    }

    /// It precedes each reply that may acknowledge or show a new message (`client/owner_clocks.rs`).
    #[inline]
    pub(super) fn send_new_stamp(&mut self, stamp: Mono, settings: &NodeSettings) {
        if stamp > self.stamp && self.version >= LinkVersion::CHANGES {
            self.stamp = stamp;
            self.send(PING_STREAM, &Message::Stamp { clock_id: settings.clock_id, micros: stamp.0 });
        }
    }

    /// Handles a message about the link itself.
    fn on_link_message(
        &mut self,
        bytes: &[u8],
        now: Mono,
        settings: &NodeSettings,
        availability: impl Fn() -> Availability,
    ) {
        let message = Message::decode(bytes);
        if matches!(message, Ok(Message::Rest)) && self.proxy.is_some() {
            self.rests = true;
            if let Some(grantor) = &self.grantor {
                grantor.fence();
            }
        }
        match message {
            Ok(greeting @ (Message::Open | Message::Hello { .. })) => {
                if let Message::Hello { key, version } = greeting {
                    self.key = Some(key);
                    self.version = version.min(LinkVersion::NEWEST);
                    self.send_settings(settings);
                    self.send_new_stamp(now, settings);
                }
                self.grantor = Some(Grantor::new(now));
                // The first grant answers it. During a busy script, that has to wait.
                if availability() == Availability::IsBusy {
                    self.send(PING_STREAM, &Message::Pong);
                }
            }
            Ok(Message::Room { limit }) => {
                self.knows_offers = true;
                self.outbox.set_peer_limit(limit);
            }
            Ok(Message::CarryMessages) => {
                self.carries_messages = true;
                self.send(PING_STREAM, &Message::CarryMessages);
            }
            Ok(Message::Report(report))
                if let Some(proxy) = &mut self.proxy
                    && bytes.len() <= REPORT_MAX_BYTES =>
            {
                proxy.report = report.into();
            }
            _ => {
                let answer = match availability() {
                    Availability::Serves => Message::End(End::default()),
                    Availability::Stops(stop) => Message::End(End { stop: Some(stop), ..End::default() }),
                    Availability::IsBusy => Message::Pong,
                };
                self.send_new_stamp(now, settings);
                self.send(PING_STREAM, &answer);
            }
        }
    }
}

/// Has no link, and stands in until the thread starts.
impl<W> Default for Primary<W> {
    fn default() -> Primary<W> {
        let feeds = Feeds {
            sender: Sender::default(),
            rounds: VecDeque::new(),
            keeps_log: false,
            has_more: false,
            reports_positions: false,
        };
        Primary {
            links: LinkTable::default(),
            incarnations: Arc::default(),
            incarnation_of: std::convert::identity,
            settings: NodeSettings::default(),
            stamp: Mono(0),
            stamped_messages_end: Offset(0),
            arrived: VecDeque::new(),
            touched: Vec::new(),
            queries: Vec::new(),
            feeds,
            swept_at: None,
            swept_log_end: Offset(0),
            has_blocked: false,
            log_end: None,
            needs_early_sweep: false,
            limit: 0,
            may_have_offers: false,
            bugs: Bugs::default(),
            last_link: OWN_LINK,
        }
    }
}

impl<W> Primary<W> {
    /// The link to the thread's own gateway.
    pub const OWN_LINK: LinkId = OWN_LINK;

    /// All threads of a process share the `incarnations`.
    ///
    /// Receipts contain replies, and all readers of the log see the ids of their incarnations. So a proxy is granted a secret, and
    /// `incarnation_of` is the one-way function that makes the id of it. Only the holder of the secret can fence or ask.
    pub fn new(now: Mono, incarnations: Arc<Incarnations>, incarnation_of: fn(u64) -> u64, bugs: Bugs) -> Primary<W> {
        let mut primary = Primary { incarnations, incarnation_of, bugs, ..Primary::default() };
        primary.feeds.sender.bugs = bugs;
        primary.links.active.insert(OWN_LINK, Link { grantor: Some(Grantor::new(now)), ..Link::default() });
        primary
    }

    /// A gateway has logged in. `proxy` describes it if it is a proxy.
    pub fn open_link(&mut self, proxy: Option<ProxyReport>) -> LinkId {
        let proxy = proxy.map(|report| ProxyLink { report: Arc::new(report), ..ProxyLink::default() });
        self.last_link += 1;
        self.links.active.insert(self.last_link, Link { proxy, ..Link::default() });
        self.last_link
    }

    /// The socket of a link has failed. The messages that have arrived still count.
    pub fn break_link(&mut self, id: LinkId) {
        if let Some(link) = self.links.get_mut(&id) {
            link.is_broken = true;
        }
    }

    /// Closes a link that its gateway has given up, so that its remote sessions count no longer.
    pub fn forget_link(&mut self, key: u64) {
        self.links.activate(|link| link.key == Some(key));
        for link in self.links.active.values_mut() {
            link.is_broken |= link.key == Some(key);
        }
    }

    /// Lets `read` add the bytes of a link to its inbox. Answers pings, and keeps all other messages for [`Owner::run`](crate::Owner::run).
    #[inline]
    pub fn receive(
        &mut self,
        id: LinkId,
        read: impl FnOnce(&mut Inbox),
        clock: impl Fn() -> Mono,
        availability: impl Fn() -> Availability,
    ) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let len_before = link.inbox.bytes.len();
        read(&mut link.inbox);
        if link.inbox.bytes.is_empty() {
            return;
        }
        if link.inbox.bytes.len() > len_before && id != OWN_LINK {
            link.silent_for = Duration::ZERO;
            if let Some(grantor) = &mut link.grantor {
                grantor.on_heard(clock());
            }
        }
        let mut inbox = std::mem::take(&mut link.inbox);
        let drained = inbox.drain_owned(|stream, message| {
            link.rests = false;
            match stream {
                PING_STREAM => link.on_link_message(&message, clock(), &self.settings, &availability),
                _ => self.arrived.push_back(Arrived { link: id, stream, message: message.into_owned() }),
            }
            Ok(())
        });
        link.tell_limit(self.limit);
        self.may_have_offers |= inbox.offers().len() > 0;
        link.outbox.follow_takes(&mut inbox);
        link.inbox = inbox;
        link.is_broken |= drained == Err(Malformed);
    }

    /// The messages that wait for the sockets. Resting links without any are left out.
    #[inline]
    pub fn outboxes(&self) -> impl Iterator<Item = (LinkId, &Outbox)> {
        self.links.active.iter().map(|(id, link)| (*id, &link.outbox))
    }

    #[inline]
    pub fn outboxes_mut(&mut self) -> impl Iterator<Item = (LinkId, &mut Outbox)> {
        self.links.active.iter_mut().map(|(id, link)| (*id, &mut link.outbox))
    }

    /// `None` if the link is closed.
    #[inline]
    pub fn outbox(&self, id: LinkId) -> Option<&Outbox> {
        self.links.get(&id).map(|link| &link.outbox)
    }

    #[inline]
    pub fn outbox_mut(&mut self, id: LinkId) -> Option<&mut Outbox> {
        self.links.get_mut(&id).map(|link| &mut link.outbox)
    }

    /// The socket of a link has room again, so [`Primary::outboxes`] includes it in this turn.
    pub fn on_writable(&mut self, id: LinkId) {
        self.links.get_mut(&id);
    }

    /// Whether the gateway of a link wants all messages that are published at this node, and not only those that no bus carries.
    pub fn carries_messages(&self, id: LinkId) -> bool {
        self.links.get(&id).is_some_and(|link| link.carries_messages)
    }

    /// The batch of a remote session may have ended, or has begun to wait for keys.
    #[inline]
    pub fn note_progress(&mut self, id: ClientId) {
        self.touched.push(id);
    }

    /// Tells the gateways of a change of this node's settings.
    pub fn follow_settings(&mut self, settings: NodeSettings) {
        if self.settings == settings {
            return;
        }
        self.settings = settings;
        self.links.activate(|_| true);
        for link in self.links.active.values_mut().filter(|link| link.key.is_some()) {
            link.send_settings(&self.settings);
        }
    }

    /// Sends a proxy the layout, unless it has it.
    pub fn follow_layout(&mut self, id: LinkId, layout: &Arc<Layout>) {
        let proxy = self.links.get(&id).and_then(|link| link.proxy.as_ref());
        if proxy.is_some_and(|proxy| proxy.layout != *layout)
            && let Some(link) = self.links.get_mut(&id)
            && let Some(proxy) = &mut link.proxy
        {
            proxy.layout = Arc::clone(layout);
            link.send(PING_STREAM, &Message::Layout(Layout::clone(layout)));
        }
    }

    /// The last report of a proxy, and the number of its remote sessions. `None` for the link of a node.
    pub fn proxy_of(&self, id: LinkId) -> Option<(&Arc<ProxyReport>, usize)> {
        let link = self.links.get(&id)?;
        Some((&link.proxy.as_ref()?.report, link.remotes.len()))
    }

    /// The thread has run a slow command, and has told the gateways that it lives.
    pub fn on_busy(&mut self, busy_for: Duration) {
        for grantor in self.links.active.values_mut().filter_map(|link| link.grantor.as_mut()) {
            grantor.on_busy(busy_for);
        }
    }

    /// Memory of the requests and replies on their way, in bytes.
    pub fn heap_bytes(&self) -> usize {
        let of_links: usize =
            self.links.active.values().map(|link| link.inbox.heap_bytes() + link.outbox.heap_bytes()).sum();
        let arrived: usize = self.arrived.iter().map(|arrived| arrived.message.len()).sum();
        of_links + arrived
    }

    /// The longest time until the next turn, if no bytes come or wait for a socket.
    pub fn timeout(&self) -> Duration {
        let has_work = |(id, link): (&LinkId, &Link)| {
            let has_room = !link.stalled.is_empty() && !link.outbox.is_full();
            link.is_broken || has_room || (*id == OWN_LINK && !link.outbox.is_empty())
        };
        if !self.arrived.is_empty() || self.feeds.has_more || self.links.active.iter().any(has_work) {
            Duration::ZERO
        } else if !self.queries.is_empty() {
            POLL_INTERVAL
        } else if self.needs_early_sweep {
            SWEEP_INTERVAL
        } else if self.has_blocked {
            WATCH_INTERVAL
        } else {
            Duration::MAX
        }
    }
}
