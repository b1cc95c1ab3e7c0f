//! Pub/Sub: the registry of subscriptions, and the delivery of messages.
//!
//! The registry knows each subscriber and its network thread. A publisher puts one shared message into the mailbox of
//! each such thread, with the list of its subscribers. The thread writes the message to them in the form of each one's
//! protocol. So all subscribers get the messages of one publisher in order.
//!
//! Clients of client ports and proxies get a message from the replication log instead, if it is there (`message_log.rs`).

use std::cell::LazyCell;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use quorate_cluster::{NodeId, packet};
use quorate_commands::{Class, Events};
use quorate_gateway::feed::{LoggedMessage, RecentMessages};
use quorate_gateway::{Audience, Listening, OwnerClocks, Push, Topic};
use quorate_keyspace::{Db, Slot};
use quorate_resp::Protocol;
use quorate_stdx::{Mono, Offset};
use quorate_values::{Case, glob_matches};
use smallvec::SmallVec;

use crate::data::clients::client::{ClientId, Session};
use crate::data::clients::client_port::{PortRemote, PortSession};
use crate::data::clients::sessions::Everyone;
use crate::data::clients::subscriptions::Kind;
use crate::data::mailbox::ThreadMessage;
use crate::data::published::{Loading, Published, Role};
use crate::data::state::Data;

type Name = Box<[u8]>;

/// All subscriptions: the subscribers of each channel and pattern.
#[derive(Default)]
pub struct PubSub {
    /// By [`Kind`].
    tables: [RwLock<HashMap<Name, Subscribers>>; 3],
    /// The names in each table that have only uncounted subscribers. It changes under the lock of the table.
    uncounted_names: [AtomicUsize; 3],
    /// Lock it before the replication log.
    pub recent_messages: parking_lot::Mutex<RecentMessages>,
    pub owner_clocks: Arc<OwnerClocks>,
    /// The network threads whose feeds wait for the next logged message.
    waiting_feeds: parking_lot::Mutex<Vec<usize>>,
    /// When a message was last published here that is in no log; 0 if none was.
    unlogged_at: AtomicU64,
    /// This process has got the stream of a primary, so its log doesn't come from its files alone.
    pub has_followed: AtomicBool,
    /// The end of the files that this process has loaded after a boot. A power failure may have taken each sign of later messages.
    pub end_after_boot: OnceLock<Offset>,
    pub bus_queue: super::bus_queue::BusQueue,
    /// Lock it after a table.
    census: parking_lot::Mutex<Census>,
}

/// The subscriptions by the way on which the messages of other nodes reach them.
#[derive(Default)]
struct Census {
    at_data_port: usize,
    /// Since when there are such; `None` if there are none.
    at_data_port_since: Option<Mono>,
    /// By the thread and the link of their feed.
    by_link: HashMap<(usize, u64), usize>,
    /// One of these links was silent or has ended since [`PubSub::take_gap`].
    has_gap: bool,
}

impl Census {
    /// A subscriber has come, gone or changed.
    fn follow(&mut self, before: Option<Subscriber>, after: Option<Subscriber>) {
        if let Some(subscriber) = after {
            self.at_data_port += usize::from(subscriber.is_at_data_port);
            if let Way::Link(link) = subscriber.way {
                *self.by_link.entry((subscriber.listener.worker, link)).or_default() += 1;
            }
        }
        let Some(gone) = before else { return };
        self.at_data_port -= usize::from(gone.is_at_data_port);
        if self.at_data_port == 0 {
            self.at_data_port_since = None;
        }
        if let Way::Link(link) = gone.way
            && let Entry::Occupied(mut count) = self.by_link.entry((gone.listener.worker, link))
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

/// The subscribers of one name.
#[derive(Default)]
struct Subscribers {
    /// Sorted by [`Subscriber::rank`].
    list: Vec<Subscriber>,
    /// The number of counted connections. One may have two remote sessions here while its gateway changes the link.
    connection_count: usize,
}

#[derive(Clone, Copy)]
struct Subscriber {
    listener: Listener,
    /// Its own ID, or that of a remote session's client.
    connection: u64,
    way: Way,
    /// A subscription that is being added or removed gets messages without being counted.
    is_counted: bool,
    is_at_data_port: bool,
}

/// The way of logged messages to a subscriber.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    ThreadMessage,
    /// A client session gets them from the feeds of its thread.
    OwnFeed,
    /// The feed of this link takes them to the client of a remote session.
    Link(u64),
}

impl Subscriber {
    fn rank(&self) -> (u64, ClientId) {
        (self.connection, self.listener.client)
    }
}

impl Subscribers {
    fn place_of(&self, session: &Session, client: ClientId) -> Result<usize, usize> {
        self.list.binary_search_by_key(&(connection_of(session, client), client), Subscriber::rank)
    }

    fn counts(&self, connection: u64) -> bool {
        let first = self.list.partition_point(|subscriber| subscriber.connection < connection);
        self.list[first..]
            .iter()
            .take_while(|subscriber| subscriber.connection == connection)
            .any(|subscriber| subscriber.is_counted)
    }

    fn is_uncounted(&self) -> bool {
        self.connection_count == 0 && !self.list.is_empty()
    }
}

fn connection_of(session: &Session, client: ClientId) -> u64 {
    session.remote().map_or(client.0, |remote| remote.client_key())
}

/// A subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listener {
    pub client: ClientId,
    /// Index of its network thread.
    pub worker: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// A request at this node. The replication log has the message.
    Logged,
    /// The same if it has not.
    Unlogged,
    /// A message for Sentinels. They repeat theirs, so it may be missed.
    Hello,
    /// PUBLISH in the stream of our primary.
    Stream,
    /// A keyspace event of a write that is repeated, from the stream of a primary or from a file.
    RepeatedEvent,
    /// A request at another node of the cluster.
    Bus { sender: Option<NodeId> },
}

/// A message on its way to subscribers.
pub struct Message {
    /// The pattern that matched; `None` for subscribers of the channel itself.
    pattern: Option<Name>,
    channel: Name,
    /// Shared by the messages for all patterns that match.
    payload: Arc<[u8]>,
    pub source: Source,
    pub is_sharded: bool,
    /// The message in RESP2 and in RESP3, encoded for the first subscriber that needs it.
    written: [OnceLock<Box<[u8]>>; 2],
}

impl Message {
    pub fn new(
        source: Source,
        is_sharded: bool,
        pattern: Option<&[u8]>,
        channel: &[u8],
        payload: Arc<[u8]>,
    ) -> Message {
        Message {
            pattern: pattern.map(Box::from),
            channel: channel.into(),
            payload,
            source,
            is_sharded,
            written: Default::default(),
        }
    }

    pub fn is_event(&self) -> bool {
        self.channel.starts_with(b"__keyspace@") || self.channel.starts_with(b"__keyevent@")
    }

    pub fn push(&self) -> Push<'_> {
        Push {
            is_sharded: self.is_sharded,
            pattern: self.pattern.as_deref(),
            channel: &self.channel,
            payload: &self.payload,
        }
    }

    /// Appends the message in the form of this protocol.
    pub fn write(&self, out: &mut Vec<u8>, protocol: Protocol) {
        let written = match protocol {
            Protocol::Resp2 => &self.written[0],
            Protocol::Resp3 => &self.written[1],
        };
        out.extend_from_slice(written.get_or_init(|| {
            let mut bytes = Vec::new();
            self.push().write(&mut bytes, protocol);
            bytes.into()
        }));
    }
}

impl PubSub {
    fn table(&self, kind: Kind) -> &RwLock<HashMap<Name, Subscribers>> {
        &self.tables[kind as usize]
    }

    /// Adds a subscription, or lets one count again that the client has.
    pub fn subscribe(&self, session: &mut Session, kind: Kind, name: &[u8], listener: Listener) {
        let is_new = session.subscriptions.insert(kind, name);
        let way = match session.port_session.as_deref() {
            None if !is_new => return,
            Some(PortSession::Client(_)) => Way::OwnFeed,
            Some(PortSession::Remote(PortRemote { remote, .. })) if remote.has_feed() => Way::Link(remote.link()),
            _ => Way::ThreadMessage,
        };
        let connection = connection_of(session, listener.client);
        let subscriber =
            Subscriber { listener, connection, way, is_counted: true, is_at_data_port: session.port_session.is_none() };
        // The gateway decides when a name counts that it has announced, because its removal may be under way already.
        let is_of_gateway = session.client_session().is_some();
        self.change(kind, name, subscriber.rank(), |known| known.filter(|_| is_of_gateway).or(Some(subscriber)));
    }

    /// Lets a subscription that is about to end get its last messages.
    pub fn stop_counting(&self, session: &Session, kind: Kind, name: &[u8], client: ClientId) {
        let rank = (connection_of(session, client), client);
        self.change(kind, name, rank, |known| known.map(|known| Subscriber { is_counted: false, ..known }));
    }

    /// Decides about the messages for a client of this node's gateway, before its request changes the subscription.
    pub fn listen_ahead(&self, topic: Topic, name: &[u8], listener: Listener, listening: Listening) {
        let Some(kind) = Kind::of(topic) else { return };
        let subscriber = Subscriber {
            listener,
            connection: listener.client.0,
            way: Way::OwnFeed,
            is_counted: listening == Listening::On,
            is_at_data_port: false,
        };
        self.change(kind, name, subscriber.rank(), |_| (listening != Listening::Off).then_some(subscriber));
    }

    /// Replaces, adds or removes the subscriber with this rank.
    fn change(
        &self,
        kind: Kind,
        name: &[u8],
        rank: (u64, ClientId),
        change: impl FnOnce(Option<Subscriber>) -> Option<Subscriber>,
    ) {
        let (connection, _) = rank;
        let mut table = self.table(kind).write();
        if !table.contains_key(name) {
            table.insert(name.into(), Subscribers::default());
        }
        let subscribers = table.get_mut(name).expect("it was just added");
        let was_uncounted = subscribers.is_uncounted();
        subscribers.connection_count -= usize::from(subscribers.counts(connection));
        let found = subscribers.list.binary_search_by_key(&rank, Subscriber::rank);
        let before = found.ok().map(|place| subscribers.list[place]);
        let after = change(before);
        match (found, after) {
            (Ok(place), Some(subscriber)) => subscribers.list[place] = subscriber,
            (Ok(place), None) => _ = subscribers.list.remove(place),
            (Err(place), Some(subscriber)) => subscribers.list.insert(place, subscriber),
            (Err(_), None) => {}
        }
        subscribers.connection_count += usize::from(subscribers.counts(connection));
        match (was_uncounted, subscribers.is_uncounted()) {
            (false, true) => _ = self.uncounted_names[kind as usize].fetch_add(1, Ordering::Relaxed),
            (true, false) => _ = self.uncounted_names[kind as usize].fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
        if subscribers.list.is_empty() {
            table.remove(name);
        }
        self.census.lock().follow(before, after);
    }

    /// The gateway at this link may miss messages. Call it before the link's remote sessions are closed.
    pub fn on_link_lost(&self, worker: usize, link: u64) {
        let mut census = self.census.lock();
        census.has_gap |= census.by_link.contains_key(&(worker, link));
    }

    /// Whether a gateway with subscribers was lost since the last call.
    pub fn take_gap(&self) -> bool {
        std::mem::take(&mut self.census.lock().has_gap)
    }

    /// Call it after subscriptions at the data port. Returns whether they are the first, of which the cluster bus must hear.
    pub fn begin_to_need_bus(&self, now: Mono) -> bool {
        let mut census = self.census.lock();
        let is_first = census.at_data_port_since.is_none() && census.at_data_port > 0;
        if is_first {
            census.at_data_port_since = Some(now);
        }
        is_first
    }

    /// Since when the data port has subscribers.
    pub fn bus_subscribed_since(&self) -> Option<Mono> {
        self.census.lock().at_data_port_since
    }

    /// Sends the messages for this client to another thread from now on.
    pub fn relocate(&self, session: &Session, listener: Listener) {
        for (kind, name) in session.subscriptions.iter() {
            if let Some(subscribers) = self.table(kind).write().get_mut(name)
                && let Ok(place) = subscribers.place_of(session, listener.client)
            {
                subscribers.list[place].listener = listener;
            }
        }
    }

    fn unsubscribe(&self, session: &Session, kind: Kind, name: &[u8], client: ClientId) {
        self.change(kind, name, (connection_of(session, client), client), |_| None);
    }

    /// Calls `visit` for the subscribers of a channel, and for those of each pattern that matches it.
    #[inline]
    fn find(&self, is_sharded: bool, channel: &[u8], mut visit: impl FnMut(Option<&[u8]>, &Subscribers)) {
        let kind = if is_sharded { Kind::Shard } else { Kind::Channel };
        if let Some(subscribers) = self.table(kind).read().get(channel) {
            visit(None, subscribers);
        }
        if is_sharded {
            return;
        }
        for (pattern, subscribers) in self.table(Kind::Pattern).read().iter() {
            if glob_matches(pattern, channel, Case::Sensitive) {
                visit(Some(pattern), subscribers);
            }
        }
    }

    /// Publishes a message for Sentinels. Returns the number of receivers.
    pub fn publish_hello(&self, data: &Data, channel: &[u8], payload: &[u8]) -> usize {
        let is_sharded = false;
        self.publish_as(data, Source::Hello, is_sharded, channel, payload)
    }

    /// Passes a message from the cluster bus to the subscribers.
    pub fn deliver(&self, data: &Data, published: &packet::Published, sender: Option<NodeId>) {
        self.publish_as(data, Source::Bus { sender }, published.sharded, &published.channel, &published.message);
    }

    /// Returns the number of receivers.
    pub fn publish_as(&self, data: &Data, source: Source, is_sharded: bool, channel: &[u8], payload: &[u8]) -> usize {
        // Only a cluster or a primary with a log can have gateways.
        if source == Source::Unlogged && (data.is_clustered || data.replog.is_on()) {
            // The locks of the tables order this: a new subscriber gets the message, or sees its time.
            self.unlogged_at.fetch_max(data.mono().0, Ordering::Relaxed);
        }
        let mut count = 0;
        let payload = LazyCell::new(|| Arc::<[u8]>::from(payload));
        self.find(is_sharded, channel, |pattern, subscribers| {
            count += subscribers.connection_count;
            send(data, subscribers, source, || {
                Message::new(source, is_sharded, pattern, channel, Arc::clone(&payload))
            });
        });
        count
    }

    /// Number of subscribers that a message would reach.
    pub fn receivers(&self, channel: &[u8], is_sharded: bool) -> usize {
        let mut count = 0;
        self.find(is_sharded, channel, |_, subscribers| count += subscribers.connection_count);
        count
    }

    /// Behind an offset up to this one, the log that this node has inherited may lack messages without a sign.
    pub fn files_end(&self) -> Option<Offset> {
        if self.has_followed.load(Ordering::Acquire) {
            self.end_after_boot.get().copied()
        } else {
            Some(Offset(u64::MAX))
        }
    }

    pub fn unlogged_at(&self) -> Option<Mono> {
        let micros = self.unlogged_at.load(Ordering::Relaxed);
        (micros > 0).then_some(Mono(micros))
    }

    /// Adds the links of a thread whose feeds must carry a message.
    pub fn find_links(&self, worker: usize, message: &LoggedMessage, links: &mut Vec<u64>) {
        self.find(message.is_sharded, &message.channel, |_, subscribers| {
            for subscriber in subscribers.list.iter().filter(|subscriber| subscriber.listener.worker == worker) {
                if let Way::Link(link) = subscriber.way
                    && links.last() != Some(&link)
                {
                    links.push(link);
                }
            }
        });
    }

    /// Each form of a message from a feed, with the client sessions of a thread that get it.
    pub fn find_clients(&self, worker: usize, logged: &LoggedMessage) -> Vec<Audience> {
        let is_own_client =
            |subscriber: &&Subscriber| subscriber.way == Way::OwnFeed && subscriber.listener.worker == worker;

        let mut found = Vec::new();
        self.find(logged.is_sharded, &logged.channel, |pattern, subscribers| {
            let clients = Vec::from_iter(
                subscribers.list.iter().filter(is_own_client).map(|subscriber| subscriber.listener.client),
            );
            found.push(Audience { pattern: pattern.map(Box::from), clients });
        });
        found
    }

    /// Lets the next logged message wake a thread. The thread must look at the log afterwards.
    pub fn await_logged(&self, worker: usize) {
        let mut waiting = self.waiting_feeds.lock();
        if !waiting.contains(&worker) {
            waiting.push(worker);
        }
    }

    pub fn wake_feeds(&self, data: &Data) {
        for worker in self.waiting_feeds.lock().drain(..) {
            data.send_to_worker(worker, ThreadMessage::Logged);
        }
    }

    /// The names that have a subscriber.
    pub fn names(&self, kind: Kind) -> Vec<Name> {
        let table = self.table(kind).read();
        table.iter().filter(|(_, subscribers)| !subscribers.is_uncounted()).map(|(name, _)| name.clone()).collect()
    }

    /// Number of clients that subscribe to `name`.
    pub fn listeners(&self, kind: Kind, name: &[u8]) -> usize {
        self.table(kind).read().get(name).map_or(0, |subscribers| subscribers.connection_count)
    }

    /// Number of names that have a subscriber.
    pub fn len(&self, kind: Kind) -> usize {
        let table = self.table(kind).read();
        table.len() - self.uncounted_names[kind as usize].load(Ordering::Relaxed)
    }
}

fn send(data: &Data, subscribers: &Subscribers, source: Source, message: impl FnOnce() -> Message) {
    // There are few threads, but maybe many subscribers on each.
    let mut of_threads: SmallVec<(usize, Vec<ClientId>), 4> = SmallVec::new();
    for Subscriber { listener, way, .. } in &subscribers.list {
        let gets_messages = match way {
            Way::ThreadMessage => true,
            Way::OwnFeed => source != Source::Logged,
            Way::Link(_) => matches!(source, Source::Unlogged | Source::Hello),
        };
        if !gets_messages {
            continue;
        }
        match of_threads.iter_mut().find(|(thread, _)| *thread == listener.worker) {
            Some((_, clients)) => clients.push(listener.client),
            None => of_threads.push((listener.worker, vec![listener.client])),
        }
    }
    let message = LazyCell::new(|| Arc::new(message()));
    for (thread, clients) in of_threads {
        data.send_to_worker(thread, ThreadMessage::Message { clients, message: Arc::clone(&message) });
    }
}

/// Ends one subscription of a client. Returns false if the client does not have it.
pub fn leave(data: &Data, client: ClientId, session: &mut Session, kind: Kind, name: &[u8]) -> bool {
    let was_subscribed = session.subscriptions.remove(kind, name);
    if was_subscribed {
        data.pubsub.unsubscribe(session, kind, name, client);
    }
    was_subscribed
}

/// Ends all subscriptions of a client that disconnects or is reset.
pub fn forget(data: &Data, client: ClientId, session: &mut Session) {
    for (kind, name) in std::mem::take(&mut session.subscriptions).iter() {
        data.pubsub.unsubscribe(session, kind, name, client);
    }
}

/// Ends the subscriptions to shard channels that another node serves now, and informs their subscribers.
pub fn end_shard_channels(data: &Data, everyone: &mut Everyone<'_, '_>, is_elsewhere: impl Fn(&[u8]) -> bool) {
    if data.pubsub.len(Kind::Shard) == 0 {
        return;
    }
    let clients = data.clients.all();
    for client in clients {
        let session = everyone.session(&client);
        if session.port_session.is_some() {
            continue;
        }
        for name in session.subscriptions.of(Kind::Shard).iter().filter(|name| is_elsewhere(name)) {
            // The session keeps the name until its thread has written the messages that are under way.
            data.pubsub.unsubscribe(&session, Kind::Shard, name, client.id);
            data.send_to_worker(
                client.worker,
                ThreadMessage::ShardChannelMoved { client: client.id, name: name.clone() },
            );
        }
    }
}

#[cold]
pub fn publish_events(data: &Data, published: &Published, events: &mut Events) {
    let mask = events.mask;
    for event in events.take().into_iter().filter(|event| !is_foreign(published, &event.key)) {
        let source = match published.role {
            _ if event.is_logged => Source::Logged,
            Role::Primary if published.loading == Loading::No => Source::Unlogged,
            _ => Source::RepeatedEvent,
        };
        publish_event(data, source, mask, event.name, event.db, &event.key);
    }
}

/// Only the shard that has a key's slot reports its events, so that a slot's move causes none.
pub fn is_foreign(published: &Published, key: &[u8]) -> bool {
    published.cluster.as_ref().is_some_and(|routing| routing.map.is_foreign(Slot::of(key).index() as u16))
}

pub fn publish_event(data: &Data, source: Source, mask: Class, name: &str, db: Db, key: &[u8]) {
    let is_sharded = false;
    for (channel, payload) in event_messages(mask, name, db, key) {
        data.pubsub.publish_as(data, source, is_sharded, &channel, payload);
    }
}

/// The channel and the payload of a keyspace event, for each kind of channels that `mask` enables.
pub fn event_messages<'e>(mask: Class, name: &'e str, db: Db, key: &'e [u8]) -> SmallVec<(Vec<u8>, &'e [u8]), 2> {
    let mut messages = SmallVec::new();
    if mask.intersects(Class::KEYSPACE) {
        messages.push(([format!("__keyspace@{}__:", db.0).as_bytes(), key].concat(), name.as_bytes()));
    }
    if mask.intersects(Class::KEYEVENT) {
        messages.push((format!("__keyevent@{}__:{name}", db.0).into_bytes(), key));
    }
    messages
}
