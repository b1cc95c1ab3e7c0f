//! Pub/Sub: the registry of subscriptions, and the delivery of messages.
//!
//! The registry knows each subscriber and its network thread. A publisher puts one shared message into the mailbox of
//! each such thread, with the list of its subscribers. The thread writes the message to them in the form of each one's
//! protocol. So all subscribers get the messages of one publisher in order.

use std::cell::LazyCell;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use quorate_cluster::{NodeId, packet};
use quorate_commands::{Class, Events};
use quorate_resp::{Protocol, ReplyWriter};
use quorate_values::{Case, glob_matches};
use smallvec::SmallVec;

use crate::data::clients::client::{ClientId, Session};
use crate::data::clients::sessions::Everyone;
use crate::data::clients::subscriptions::Kind;
use crate::data::mail::Mail;
use crate::data::state::Data;

type Name = Box<[u8]>;

/// All subscriptions: the subscribers of each channel and pattern, sorted by their IDs.
#[derive(Default)]
pub struct PubSub {
    /// By [`Kind`].
    tables: [RwLock<HashMap<Name, Vec<Listener>>>; 3],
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
    /// PUBLISH at this node, or in the stream of its primary.
    Publish,
    /// PUBLISH at another node of the cluster.
    Bus { sender: Option<NodeId> },
    /// SPUBLISH.
    Shard,
    /// A keyspace event.
    Event,
}

/// A message on its way to subscribers.
pub struct Message {
    /// The pattern that matched; `None` for subscribers of the channel itself.
    pattern: Option<Name>,
    channel: Name,
    /// Shared by the messages for all patterns that match.
    payload: Arc<[u8]>,
    pub source: Source,
    /// The message in RESP2 and in RESP3, encoded for the first subscriber that needs it.
    written: [OnceLock<Box<[u8]>>; 2],
}

impl Message {
    /// Appends the message in the form of this protocol.
    pub fn write(&self, out: &mut Vec<u8>, protocol: Protocol) {
        let written = match protocol {
            Protocol::Resp2 => &self.written[0],
            Protocol::Resp3 => &self.written[1],
        };
        out.extend_from_slice(written.get_or_init(|| {
            let mut bytes = Vec::new();
            self.write_anew(&mut bytes, protocol);
            bytes.into()
        }));
    }

    fn write_anew(&self, out: &mut Vec<u8>, protocol: Protocol) {
        let mut reply = ReplyWriter::new(out, protocol);
        match &self.pattern {
            Some(pattern) => {
                reply.push(4);
                reply.bulk(b"pmessage");
                reply.bulk(pattern);
            }
            None => {
                reply.push(3);
                reply.bulk(if self.source == Source::Shard { b"smessage" } else { b"message" });
            }
        }
        reply.bulk(&self.channel);
        reply.bulk(&self.payload);
    }
}

impl PubSub {
    fn table(&self, kind: Kind) -> &RwLock<HashMap<Name, Vec<Listener>>> {
        &self.tables[kind as usize]
    }

    /// Adds a subscription, unless the client has it already.
    pub fn subscribe(&self, session: &mut Session, kind: Kind, name: &[u8], listener: Listener) {
        if !session.subscriptions.insert(kind, name) {
            return;
        }
        let mut table = self.table(kind).write();
        let listeners = table.entry(name.into()).or_default();
        let (Ok(place) | Err(place)) = place_of(listeners, listener.client);
        listeners.insert(place, listener);
    }

    /// Sends the messages for this client to another thread from now on.
    pub fn relocate(&self, session: &Session, listener: Listener) {
        for (kind, name) in session.subscriptions.iter() {
            if let Some(listeners) = self.table(kind).write().get_mut(name)
                && let Ok(place) = place_of(listeners, listener.client)
            {
                listeners[place] = listener;
            }
        }
    }

    fn unsubscribe(&self, kind: Kind, name: &[u8], client: ClientId) {
        let mut table = self.table(kind).write();
        if let Some(listeners) = table.get_mut(name)
            && let Ok(place) = place_of(listeners, client)
        {
            listeners.remove(place);
            if listeners.is_empty() {
                table.remove(name);
            }
        }
    }

    /// Publishes to the subscribers of the channel and of matching patterns. Returns the number of receivers.
    pub fn publish(&self, data: &Data, channel: &[u8], payload: &[u8]) -> usize {
        self.publish_from(Source::Publish, data, channel, payload)
    }

    /// Passes a message from the cluster bus to the subscribers.
    pub fn deliver(&self, data: &Data, published: &packet::Published, sender: Option<NodeId>) {
        if published.sharded {
            self.publish_to_shard(data, &published.channel, &published.message);
        } else {
            self.publish_from(Source::Bus { sender }, data, &published.channel, &published.message);
        }
    }

    fn publish_from(&self, source: Source, data: &Data, channel: &[u8], payload: &[u8]) -> usize {
        let mut count = 0;
        let payload = LazyCell::new(|| Arc::from(payload));
        if let Some(listeners) = self.table(Kind::Channel).read().get(channel) {
            count += send(data, listeners, None, channel, &payload, source);
        }
        let patterns = self.table(Kind::Pattern).read();
        for (pattern, listeners) in patterns.iter() {
            if glob_matches(pattern, channel, Case::Sensitive) {
                count += send(data, listeners, Some(pattern), channel, &payload, source);
            }
        }
        count
    }

    /// Publishes to the subscribers of a shard channel. Returns the number of receivers.
    pub fn publish_to_shard(&self, data: &Data, channel: &[u8], payload: &[u8]) -> usize {
        match self.table(Kind::Shard).read().get(channel) {
            Some(listeners) => send(data, listeners, None, channel, &payload.into(), Source::Shard),
            None => 0,
        }
    }

    /// [`PubSub::publish_to_shard`] or [`PubSub::publish`].
    pub fn publish_as(&self, data: &Data, is_sharded: bool, channel: &[u8], payload: &[u8]) -> usize {
        if is_sharded { self.publish_to_shard(data, channel, payload) } else { self.publish(data, channel, payload) }
    }

    /// Number of subscribers that a message would reach.
    pub fn receivers(&self, channel: &[u8], shard: bool) -> usize {
        if shard {
            return self.listeners(Kind::Shard, channel);
        }
        let patterns = self.table(Kind::Pattern).read();
        let matching = patterns.iter().filter(|(pattern, _)| glob_matches(pattern, channel, Case::Sensitive));
        self.listeners(Kind::Channel, channel) + matching.map(|(_, listeners)| listeners.len()).sum::<usize>()
    }

    /// The names that have a subscriber.
    pub fn names(&self, kind: Kind) -> Vec<Name> {
        self.table(kind).read().keys().cloned().collect()
    }

    /// Number of clients that subscribe to `name`.
    pub fn listeners(&self, kind: Kind, name: &[u8]) -> usize {
        self.table(kind).read().get(name).map_or(0, Vec::len)
    }

    /// Number of names that have a subscriber.
    pub fn len(&self, kind: Kind) -> usize {
        self.table(kind).read().len()
    }
}

fn place_of(listeners: &[Listener], client: ClientId) -> Result<usize, usize> {
    listeners.binary_search_by_key(&client, |listener| listener.client)
}

fn send(
    data: &Data,
    listeners: &[Listener],
    pattern: Option<&Name>,
    channel: &[u8],
    payload: &Arc<[u8]>,
    source: Source,
) -> usize {
    let pattern = pattern.cloned();
    let channel = channel.into();
    let payload = Arc::clone(payload);
    let written = Default::default();
    let message = Arc::new(Message { pattern, channel, payload, source, written });
    // There are few threads, but maybe many subscribers on each.
    let mut of_threads: SmallVec<[(usize, Vec<ClientId>); 4]> = SmallVec::new();
    for listener in listeners {
        match of_threads.iter_mut().find(|(thread, _)| *thread == listener.worker) {
            Some((_, clients)) => clients.push(listener.client),
            None => of_threads.push((listener.worker, vec![listener.client])),
        }
    }
    for (thread, clients) in of_threads {
        data.mail(thread, Mail::Message { clients, message: Arc::clone(&message) });
    }
    listeners.len()
}

/// Ends one subscription of a client. Returns false if the client does not have it.
pub fn leave(data: &Data, client: ClientId, session: &mut Session, kind: Kind, name: &[u8]) -> bool {
    let was_subscribed = session.subscriptions.remove(kind, name);
    if was_subscribed {
        data.pubsub.unsubscribe(kind, name, client);
    }
    was_subscribed
}

/// Ends all subscriptions of a client that disconnects or is reset.
pub fn forget(data: &Data, client: ClientId, session: &mut Session) {
    for (kind, name) in std::mem::take(&mut session.subscriptions).iter() {
        data.pubsub.unsubscribe(kind, name, client);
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
        if session.plain.is_some() {
            continue;
        }
        for name in session.subscriptions.of(Kind::Shard).iter().filter(|name| is_elsewhere(name)) {
            // The session keeps the name until its thread has written the messages that are under way.
            data.pubsub.unsubscribe(Kind::Shard, name, client.id);
            data.mail(client.worker, Mail::ShardChannelMoved { client: client.id, name: name.clone() });
        }
    }
}

#[cold]
pub fn publish_events(data: &Data, events: &mut Events) {
    let mask = events.mask;
    for event in events.take() {
        publish_event(data, mask, event.name, event.db, &event.key);
    }
}

/// Publishes one keyspace notification to the kinds of channels that `mask` enables. In a cluster, only the shard that
/// has the key's slot does that, so that a slot's move causes no events.
pub fn publish_event(data: &Data, mask: Class, name: &str, db: quorate_keyspace::Db, key: &[u8]) {
    let slot = || quorate_keyspace::Slot::of(key).index() as u16;
    if data.is_clustered && data.published().cluster.as_ref().is_some_and(|routing| routing.map.is_foreign(slot())) {
        return;
    }
    if mask.intersects(Class::KEYSPACE) {
        let channel = [format!("__keyspace@{}__:", db.0).as_bytes(), key].concat();
        data.pubsub.publish_from(Source::Event, data, &channel, name.as_bytes());
    }
    if mask.intersects(Class::KEYEVENT) {
        let channel = format!("__keyevent@{}__:{name}", db.0);
        data.pubsub.publish_from(Source::Event, data, channel.as_bytes(), key);
    }
}
