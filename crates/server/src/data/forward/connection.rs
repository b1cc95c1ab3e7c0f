//! The session of a client session as a [`Connection`] of the gateway.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_gateway::{AclUser, Connection, Listening, Message, Profile, Proxied, Push, State, Topic, Wait};
use quorate_keyspace::{Db, Place};
use quorate_resp::Protocol;
use quorate_stdx::Offset;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::data::clients::claim::{Account, FREE_BYTES, Side};
use crate::data::clients::client::{Blocked, Client, Closing, Kind, ReplyMode, Session, WatchedKey};
use crate::data::clients::subscriptions;
use crate::data::clients::tracking::Tracking;
use crate::data::clients::transaction::Transaction;
use crate::data::forward::watching;
use crate::data::memory::room::Need;
use crate::data::push::pubsub::Listener;
use crate::data::push::tracking;
use crate::data::request::call::Local;
use crate::data::request::shared_replies::{SHARED_MESSAGE_BYTES, may_share};
use crate::data::state::Data;
use crate::data::table::Command;

pub struct ClientDriver<'s> {
    pub(super) data: &'s Arc<Data>,
    pub(super) local: &'s mut Local,
    pub(super) client: &'s Client,
    pub(super) session: &'s mut Session,
    /// The place of the current request's first argument, if that is known.
    pub(super) place: Option<Place>,
}

fn tracking_of(tracking: &Tracking) -> quorate_gateway::Tracking {
    quorate_gateway::Tracking {
        mode: tracking.mode,
        has_sent_caching: tracking.has_sent_caching,
        caches: tracking.remembers_reads(),
    }
}

impl ClientDriver<'_> {
    #[cold]
    fn socket_has(&self, event: PollFlags) -> bool {
        let mut wanted = [PollFd::new(&self.session.socket, event)];
        let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
        poll(&mut wanted, Some(&at_once)).is_ok_and(|count| count > 0)
    }
}

impl Connection for ClientDriver<'_> {
    type Command = &'static Command;

    #[inline(always)]
    fn state(&self) -> State {
        let session = &*self.session;
        State {
            db: session.db.0,
            protocol: session.protocol,
            command_count: session.command_count,
            read_at: session.active_at,
            input_end: session.traffic.bytes_in,
            has_input_ended: session.has_input_ended,
            is_closing: session.closing.is_some(),
            wants_replies: session.reply_mode == ReplyMode::On,
            is_subscriber: session.is_subscriber(),
            is_monitor: session.kind == Kind::Monitor,
            watches: session.watch.is_some(),
            no_touch: session.no_touch,
            waits_for_replicas: session.durability.waits_for_replicas,
            tracking: session.tracking.as_deref().map(tracking_of),
            last_write_end: session.last_write_end,
            wait: match session.blocked {
                None if session.claim.is_waiting() => Wait::Pause,
                None => Wait::None,
                Some(Blocked::OnLink) => Wait::Gateway,
                Some(Blocked::OnPause) => Wait::Pause,
                Some(_) => Wait::Node,
            },
            is_spanning: session.spanning.is_some(),
        }
    }

    fn input(&self) -> &[u8] {
        &self.session.input
    }

    fn input_mut(&mut self) -> &mut Vec<u8> {
        &mut self.session.input
    }

    fn output(&mut self) -> &mut Vec<u8> {
        &mut self.session.out
    }

    #[inline]
    fn write_message(&mut self, message: Push<'_>, protocol: Protocol) {
        let published = &self.local.published;
        let is_worth_it = message.payload.len() >= SHARED_MESSAGE_BYTES && published.isolates_clients;
        if is_worth_it && may_share(published.client_memory, self.local.stats.gauges.loose_bytes.get(), self.session) {
            self.session.share_message(self.local.shared_replies.share_message(message, protocol));
        } else {
            message.write(&mut self.session.out, protocol);
        }
    }

    fn has_room_for_parts(&self, bytes: usize) -> bool {
        let claim = &self.session.claim;
        let account = Account::of(Side::Replies, bytes);
        let need = Need { account, bytes: bytes.saturating_sub(claim.holdings[account]) };
        bytes <= FREE_BYTES || self.data.memory.room.has_room_for_part(claim, need)
    }

    fn socket_has_input(&self) -> bool {
        self.socket_has(PollFlags::IN)
    }

    fn socket_has_ended(&self) -> bool {
        self.socket_has(PollFlags::RDHUP)
    }

    fn block(&mut self) {
        self.session.blocked = Some(Blocked::OnLink);
    }

    fn close_after_replies(&mut self) {
        self.session.closing.get_or_insert(Closing::AfterReplies);
    }

    fn close_now(&mut self) {
        self.session.closing = Some(Closing::Now);
    }

    fn note_command(&mut self, command: &'static Command) {
        self.session.last_command = Some(command);
    }

    fn count_requests(&mut self, count: u64) {
        self.session.command_count += count;
        if self.session.reply_mode == ReplyMode::Skip {
            self.session.reply_mode = ReplyMode::On;
        }
    }

    fn select(&mut self, db: u16) {
        self.session.db = Db(db);
    }

    fn forget_own_writes(&mut self) {
        self.session.last_write_end = Offset(0);
    }

    fn profile(&self, proxied: Option<Proxied>) -> Vec<u8> {
        let session = &*self.session;
        let rules = session.user.as_deref().filter(|_| proxied.is_none()).map(|user| {
            let mut user = user.clone();
            user.set_password(None);
            user.rules()
        });
        let tracking = session.tracking.as_ref().map(|tracking| quorate_gateway::TrackingOptions {
            noloop: tracking.noloop,
            prefixes: tracking.prefixes.iter().collect(),
        });
        let address = session.peer.remote();
        let user = rules.as_deref().map(|rules| AclUser { name: session.user_name(), rules });
        let profile =
            Profile { id: self.client.id.0, address: address.as_bytes(), name: &session.name, user, tracking, proxied };
        let mut bytes = Vec::new();
        Message::Profile(profile).encode(&mut bytes);
        bytes
    }

    fn transaction(&self) -> Option<&Transaction> {
        self.session.transaction.as_deref()
    }

    fn transaction_mut(&mut self) -> &mut Option<Box<Transaction>> {
        &mut self.session.transaction
    }

    fn watched_keys(&self) -> Vec<(u16, &[u8])> {
        self.session.watch.iter().flat_map(|watch| &watch.keys).map(|watched| (watched.db.0, &*watched.key)).collect()
    }

    fn begin_watch(&mut self) {
        self.session.watch = Some(Box::default());
    }

    fn add_watched(&mut self, key: Box<[u8]>) {
        let watch = self.session.watch.get_or_insert_default();
        watch.key_bytes += key.len();
        watch.keys.push(WatchedKey { db: self.session.db, key, was_expired: false });
    }

    fn break_watch(&mut self) {
        watching::break_watch(self.session);
    }

    fn is_watch_broken(&self) -> bool {
        self.session.watch.as_ref().is_some_and(|watch| watch.changed_flag.load(Ordering::Acquire))
    }

    fn end_watch(&mut self) {
        self.session.watch = None;
    }

    fn subscriptions(&self, topic: Topic) -> Vec<&[u8]> {
        let names = subscriptions::Kind::of(topic).into_iter().flat_map(|kind| self.session.subscriptions.of(kind));
        names.map(|name| &**name).collect()
    }

    fn is_subscribed(&self, topic: Topic, name: &[u8]) -> bool {
        subscriptions::Kind::of(topic).is_some_and(|kind| self.session.subscriptions.of(kind).contains(name))
    }

    fn listen(&mut self, topic: Topic, name: &[u8], listening: Listening) {
        self.data.pubsub.listen_ahead(
            topic,
            name,
            Listener { client: self.client.id, worker: self.client.worker },
            listening,
        );
    }

    fn note_caching(&mut self, has_sent: bool) {
        if let Some(tracking) = &mut self.session.tracking {
            tracking.has_sent_caching = has_sent;
        }
    }

    fn invalidate(&mut self, keys: Option<&[&[u8]]>) {
        tracking::tell_keys(self.data, self.session, keys);
    }
}
