//! A client's session, as the real gateway sees it. Clients here have one database and all rights.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_gateway::{
    Address, Call, Connection, Counter, Effect, KeyMerge, Listening, Needs, Policy, Profile, Proxied, Role,
    SessionDriver, State, Topic, Tracking, TrackingMode, TrackingOptions, Transaction, Wait,
};
use quorate_resp::{Limits, Protocol, ReplyWriter};
use quorate_stdx::{Mono, Now, Offset, Rng};

use crate::client_port::clients::{Command, TOPICS, number, slots_of};

#[derive(Default)]
pub(super) struct SessionState {
    pub(super) input: Vec<u8>,
    pub(super) output: Vec<u8>,
    pub(super) read_at: Mono,
    pub(super) input_end: u64,
    pub(super) has_input_ended: bool,
    pub(super) is_blocked: bool,
    pub(super) is_closing: bool,
    pub(super) has_unknown_outcome: bool,
    pub(super) channels: BTreeSet<Vec<u8>>,
    /// The channels that it is about to get.
    pub(super) pending_channels: BTreeSet<Vec<u8>>,
    /// CLIENT TRACKING is on.
    pub(super) caches: bool,
    command_count: u64,
    transaction: Option<Box<Transaction<Command>>>,
    watch: Option<Watch>,
}

#[derive(Default)]
struct Watch {
    keys: Vec<Box<[u8]>>,
    is_broken: bool,
}

pub(super) struct WorldSession<'s> {
    pub(super) connection: usize,
    pub(super) state: &'s mut SessionState,
    pub(super) now: Now,
    pub(super) has_left: bool,
    /// Whether this node may write to each topic now.
    pub(super) own_topics: [bool; TOPICS],
    pub(super) dice: &'s mut Rng,
}

/// `None` stands for all keys.
pub(super) fn write_invalidation(out: &mut Vec<u8>, keys: Option<&[&[u8]]>) {
    let mut push = ReplyWriter::new(out, Protocol::Resp3);
    push.push(2);
    push.bulk(b"invalidate");
    let Some(keys) = keys else { return push.null() };
    push.array(keys.len());
    for key in keys {
        push.bulk(key);
    }
}

impl SessionState {
    /// Runs a request about the connection.
    pub(super) fn run(&mut self, words: &[&[u8]]) {
        match (Command::named(words[0]), &mut self.transaction) {
            (Command::Multi, None) => self.transaction = Some(Box::default()),
            (queued @ (Command::Queued | Command::Incr), Some(transaction)) => transaction.push(queued, words),
            (Command::Subscribe, None) => _ = self.channels.insert(words[1].to_vec()),
            (Command::Unsubscribe, None) => _ = self.channels.remove(words[1]),
            (command, _) => panic!("the gateway is wrong about the transaction at {command:?}"),
        }
        self.command_count += 1;
        self.output.extend_from_slice(b"+OK\r\n");
    }

    pub(super) fn abort_transaction(&mut self) {
        self.transaction = None;
        self.command_count += 1;
        self.output.extend_from_slice(b"_\r\n");
    }

    pub(super) fn refuse(&mut self, command: Command, error: &[u8]) {
        if matches!(command, Command::Exec | Command::SpanningExec) {
            self.transaction = None;
            self.watch = None;
        }
        self.command_count += 1;
        ReplyWriter::new(&mut self.output, Protocol::Resp2).error(error);
    }
}

impl quorate_gateway::Command for Command {
    fn resolve(words: &[&[u8]]) -> Option<Command> {
        Some(Command::named(words[0]))
    }

    fn role(self) -> Role {
        match self {
            Command::Multi => Role::Multi,
            Command::Exec | Command::SpanningExec => Role::Exec,
            Command::Wait => Role::Wait,
            _ => Role::Other,
        }
    }

    fn is_write(self) -> bool {
        self.has_written(1) || matches!(self, Command::Queued | Command::SpanningExec)
    }

    fn is_write_with_short_reply(self, _: &[&[u8]]) -> bool {
        self.is_write()
    }

    fn is_blocking(self) -> bool {
        self == Command::Pop
    }

    fn is_repeatable(self) -> bool {
        !self.is_write()
    }

    fn may_publish(self) -> bool {
        self.publishes()
    }

    fn changes_session(self) -> bool {
        matches!(self, Command::Subscribe | Command::Unsubscribe)
    }

    fn is_never_queued(self) -> bool {
        matches!(self, Command::Multi | Command::Exec | Command::SpanningExec | Command::Watch)
    }

    fn is_refused_in_transaction(self) -> bool {
        false
    }

    /// The world has no coordinator, so its pipelines are too short for bundles.
    fn only_slot(self, words: &[&[u8]]) -> Option<u16> {
        matches!(self, Command::Get | Command::Incr | Command::Push).then(|| slots_of(number(words[1])).start)
    }

    fn key_merge(self) -> Option<KeyMerge> {
        None
    }
}

impl Connection for WorldSession<'_> {
    type Command = Command;

    fn state(&self) -> State {
        let state = &*self.state;
        State {
            db: 0,
            protocol: Protocol::Resp2,
            command_count: state.command_count,
            read_at: state.read_at,
            input_end: state.input_end,
            has_input_ended: state.has_input_ended,
            is_closing: state.is_closing,
            wants_replies: true,
            is_subscriber: !state.channels.is_empty(),
            is_monitor: false,
            watches: state.watch.is_some(),
            no_touch: false,
            waits_for_replicas: None,
            tracking: state.caches.then_some(Tracking {
                mode: TrackingMode::Read,
                has_sent_caching: false,
                caches: true,
            }),
            last_write_end: Offset(0),
            wait: if state.is_blocked { Wait::Gateway } else { Wait::None },
            is_spanning: false,
        }
    }

    fn input(&self) -> &[u8] {
        &self.state.input
    }

    fn input_mut(&mut self) -> &mut Vec<u8> {
        &mut self.state.input
    }

    fn output(&mut self) -> &mut Vec<u8> {
        &mut self.state.output
    }

    fn socket_has_input(&self) -> bool {
        false
    }

    fn socket_has_ended(&self) -> bool {
        self.has_left
    }

    fn block(&mut self) {
        self.state.is_blocked = true;
    }

    fn close_after_replies(&mut self) {
        self.state.is_closing = true;
    }

    fn close_now(&mut self) {
        self.state.is_closing = true;
        self.state.output.clear();
    }

    fn note_command(&mut self, _: Command) {}

    fn count_requests(&mut self, count: u64) {
        self.state.command_count += count;
    }

    fn select(&mut self, db: u16) {
        assert_eq!(db, 0);
    }

    fn forget_own_writes(&mut self) {}

    fn profile(&self, proxied: Option<Proxied>) -> Vec<u8> {
        let mut bytes = Vec::new();
        let tracking = self.state.caches.then(TrackingOptions::default);
        quorate_gateway::Message::Profile(Profile {
            id: self.connection as u64,
            proxied,
            tracking,
            ..Profile::default()
        })
        .encode(&mut bytes);
        bytes
    }

    fn transaction(&self) -> Option<&Transaction<Command>> {
        self.state.transaction.as_deref()
    }

    fn transaction_mut(&mut self) -> &mut Option<Box<Transaction<Command>>> {
        &mut self.state.transaction
    }

    fn watched_keys(&self) -> Vec<(u16, &[u8])> {
        self.state.watch.iter().flat_map(|watch| &watch.keys).map(|key| (0, &**key)).collect()
    }

    fn begin_watch(&mut self) {
        self.state.watch = Some(Watch::default());
    }

    fn add_watched(&mut self, key: Box<[u8]>) {
        self.state.watch.get_or_insert_default().keys.push(key);
    }

    fn break_watch(&mut self) {
        self.state.watch.get_or_insert_default().is_broken = true;
    }

    fn is_watch_broken(&self) -> bool {
        self.state.watch.as_ref().is_some_and(|watch| watch.is_broken)
    }

    fn end_watch(&mut self) {
        self.state.watch = None;
    }

    fn subscriptions(&self, topic: Topic) -> Vec<&[u8]> {
        if topic == Topic::Channel { self.state.channels.iter().map(Vec::as_slice).collect() } else { Vec::new() }
    }

    fn is_subscribed(&self, topic: Topic, name: &[u8]) -> bool {
        topic == Topic::Channel && self.state.channels.contains(name)
    }

    fn listen(&mut self, _: Topic, name: &[u8], listening: Listening) {
        if listening == Listening::Off {
            self.state.pending_channels.remove(name);
        } else {
            self.state.pending_channels.insert(name.to_vec());
        }
    }

    fn note_caching(&mut self, _: bool) {}

    fn invalidate(&mut self, keys: Option<&[&[u8]]>) {
        if self.state.caches {
            write_invalidation(&mut self.state.output, keys);
        }
    }
}

impl SessionDriver for WorldSession<'_> {
    type Slots = Vec<u16>;

    fn slot_of(key: &[u8]) -> u16 {
        slots_of(number(key)).start
    }

    fn slot_numbers(slots: &Vec<u16>) -> impl Iterator<Item = u16> + Clone {
        slots.iter().copied()
    }

    fn matches(pattern: &[u8], channel: &[u8]) -> bool {
        pattern == channel
    }

    fn clock(&self) -> Now {
        self.now
    }

    fn random(&mut self) -> u64 {
        self.dice.next_u64()
    }

    fn count(&mut self, counter: Counter, _: u64) {
        self.state.has_unknown_outcome |= counter == Counter::UnknownOutcomes;
    }

    fn limits(&self) -> Limits {
        Limits::authenticated(usize::MAX)
    }

    fn database_count(&self) -> usize {
        1
    }

    fn is_admitted(&self, _: Command, _: &[&[u8]]) -> bool {
        true
    }

    fn policy(&self, command: Command, _: &[&[u8]]) -> Policy {
        match command {
            Command::Multi => Policy::Here,
            Command::Exec | Command::SpanningExec => Policy::Exec,
            Command::Watch => Policy::Watch,
            Command::Wait => Policy::Wait,
            Command::Subscribe | Command::Unsubscribe => {
                Policy::Listen { topic: Topic::Channel, is_on: command == Command::Subscribe }
            }
            _ => Policy::Keys,
        }
    }

    fn refusal(&self, _: Command, _: Policy, _: &[&[u8]]) -> Option<Vec<u8>> {
        None
    }

    fn slots(&self, command: Command, words: &[&[u8]]) -> Vec<u16> {
        match command {
            Command::Exec | Command::SpanningExec => {
                let queue = self.transaction().into_iter().flat_map(|transaction| &transaction.queue);
                queue.map(|queued| Self::slot_of(queued.words()[1])).collect()
            }
            _ => vec![Self::slot_of(words[1])],
        }
    }

    fn needs(&self, _: Command, _: &[&[u8]]) -> Needs {
        Needs::default()
    }

    fn effect(&self, command: Command) -> Effect {
        if command == Command::Get { Effect::None } else { Effect::Logged }
    }

    fn note_together(&self, _: &Vec<u16>) {}

    fn leads(&self) -> bool {
        false
    }

    fn leads_alone(&self) -> bool {
        false
    }

    fn may_run_here(&self, command: Command, _: Needs, slots: &Vec<u16>) -> bool {
        let is_own = (0..TOPICS).any(|topic| self.own_topics[topic] && *slots == [slots_of(topic).start]);
        is_own && command.has_local_path() && !self.state.caches
    }

    /// A node of the world has one thread.
    fn may_publish_now(&mut self, _: usize, _: bool) -> bool {
        true
    }

    fn has_obstacle(&self) -> bool {
        false
    }

    fn replicas(&self) -> Vec<Address> {
        Vec::new()
    }

    fn use_scripts(&self, _: Command, _: &[&[u8]]) -> bool {
        true
    }

    fn scripts_to_share(&mut self, _: Command, _: &[&[u8]]) -> Option<Vec<Vec<u8>>> {
        None
    }

    fn script_sources(&self, _: Command, words: &[&[u8]]) -> Vec<Arc<[u8]>> {
        vec![words[1].into()]
    }

    fn remember_script(&self, _: &[u8]) {}

    fn pin_script(&self, _: &[u8]) {}

    fn coordinate(&mut self, _: Vec<Call<Command>>) {
        unreachable!("the world forms no bundles");
    }

    fn give_up_spanning(&mut self) {}
}
