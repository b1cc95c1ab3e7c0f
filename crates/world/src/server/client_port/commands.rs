//! Runs the commands of remote sessions, and holds their replies until the commit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_gateway::feed::{RecentMessages, RecordWriter};
use quorate_gateway::{
    Batch, BatchKind, CHECK, Check, Execution, Follows, Listening, LogPosition, Permission, Progress, Recorder,
    RemoteSession, RemoteWait, Rest, Shares, Stop, TimeLeft,
};
use quorate_resp::Requests;
use quorate_sim::MS;
use quorate_stdx::{Mono, Offset};

use super::log;
use super::log::Wait;
use super::session::write_invalidation;
use crate::client_port::clients::{Command, Request, TOPICS};
use crate::env::Env;
use crate::keys::Key;
use crate::server::{Entry, Server};

/// The state of a server that the commands of all sessions share.
#[derive(Default)]
pub(super) struct Shared {
    /// The topics whose script this process has got.
    pub(super) scripts: BTreeSet<usize>,
    /// No record of messages ends behind this offset.
    pub(super) messages_end: Offset,
    pub(super) recent_messages: RecentMessages,
    /// The end of the log at the last turn.
    pub(super) noted_end: Offset,
    /// Each topic with a connection that PUBLISH would count.
    pub(super) counted: BTreeSet<(usize, usize)>,
    pub(super) role_changes: u64,
    /// The topics whose counters have changed since the last invalidations.
    pub(super) changed_topics: BTreeSet<usize>,
    pub(super) shares: Shares,
    /// The number of role changes for which `shares` holds, and whether the server had each topic.
    pub(super) basis_of_shares: Option<(u64, [bool; TOPICS])>,
}

/// A server while it runs commands.
pub(super) struct Store<'s> {
    pub(super) env: &'s mut Env,
    pub(super) server: &'s mut Server,
    pub(super) shared: &'s mut Shared,
}

pub(super) struct Remote {
    pub(super) session: RemoteSession,
    pub(super) commands: Commands,
}

#[derive(Default)]
pub(super) struct Commands {
    pub(super) channels: BTreeMap<Vec<u8>, Listening>,
    /// The last write to the watched topic at the time of WATCH, by its serial. The outer `None` lets EXEC fail.
    watched: Option<Option<usize>>,
    /// The client caches the replies of this batch.
    caches: bool,
    tracked_topics: BTreeSet<usize>,
    input: Vec<u8>,
    pub(super) phase: Phase,
    is_in_transaction: bool,
    pub(super) awaits_share_since: Option<Mono>,
    pub(super) replies: Vec<u8>,
    /// Set while there are replies.
    pub(super) held: Option<Wait>,
}

#[derive(Default, Clone, Copy, PartialEq)]
pub(super) enum Phase {
    #[default]
    Idle,
    /// Other sessions and messages may come between two requests, as they do on other threads.
    Running {
        goes_on_at: Mono,
    },
    /// The thread of a waiter hears of a recall a little later. Until then, a push still serves it.
    Blocked {
        topic: usize,
        recalled_at: Option<Mono>,
    },
    Stopped,
}

impl Execution for Commands {
    fn progress(&self) -> Progress {
        let wait = match self.phase {
            Phase::Idle | Phase::Running { .. } => RemoteWait::None,
            Phase::Blocked { .. } => RemoteWait::Keys,
            Phase::Stopped => RemoteWait::Link,
        };
        Progress { wait, has_input: !self.input.is_empty(), has_output: self.held.is_some() }
    }

    fn check(&self, _: Check<'_>) -> Permission {
        Permission::Allowed
    }

    fn blocked_request(&self) -> Option<(Vec<u8>, Option<TimeLeft>)> {
        Some((self.input.clone(), None))
    }

    fn end_batch(&mut self, _: bool) -> Rest {
        self.phase = Phase::Idle;
        Rest { input: std::mem::take(&mut self.input), ..Rest::default() }
    }
}

impl Commands {
    pub(super) fn listen(&mut self, listening: Listening, names: &[&[u8]]) {
        for &name in names {
            match listening {
                Listening::Off => _ = self.channels.remove(name),
                Listening::Uncounted if !self.channels.contains_key(name) => {}
                _ => _ = self.channels.insert(name.to_vec(), listening),
            }
        }
    }

    pub(super) fn wakes_at(&self) -> Option<Mono> {
        match self.phase {
            Phase::Running { goes_on_at } => Some(goes_on_at),
            Phase::Blocked { recalled_at, .. } => recalled_at,
            Phase::Idle | Phase::Stopped => None,
        }
    }

    fn hold(&mut self, store: &Store<'_>, reply: &[u8]) {
        self.replies.extend(reply);
        let end = store.server.data.end();
        self.held.get_or_insert(Wait::begin(store.env, store.shared, end)).end = end;
    }

    /// The request with its length in bytes. A proxy's check looks like the request that it is about.
    fn next_request(&self) -> (Request, usize) {
        let mut requests = Requests::new(&self.input);
        let request = requests.read().expect("a batch that runs has a request");
        (Request::decode(request.words.strip_prefix(&[CHECK]).unwrap_or(&request.words)), request.bytes.len())
    }
}

impl Remote {
    pub(super) fn begin(&mut self, batch: &Batch<'_>) {
        let commands = &mut self.commands;
        if self.session.has_new_watch() || batch.is_watch_broken {
            commands.watched = None;
        }
        commands.caches = batch.caches;
        commands.input = batch.requests.to_vec();
        commands.awaits_share_since = None;
        commands.is_in_transaction = batch.queue.is_some();
        commands.phase = match batch.requests {
            _ if self.session.is_stopped() => Phase::Stopped,
            [] => Phase::Idle,
            _ => Phase::Running { goes_on_at: Mono(0) },
        };
    }

    pub(super) fn invalidate(&mut self, store: &Store<'_>, topic: usize) {
        let commands = &mut self.commands;
        if commands.tracked_topics.remove(&topic) {
            write_invalidation(&mut commands.replies, Some(&[topic.to_string().as_bytes()]));
            let end = store.server.data.end();
            commands.held.get_or_insert(Wait::begin(store.env, store.shared, end)).end = end;
        }
    }

    pub(super) fn hand_back(&mut self, stop: Stop) {
        self.session.hand_back(stop);
        self.commands.phase = Phase::Stopped;
    }

    /// Ends a batch that has only one reply.
    pub(super) fn end_with(&mut self, store: &Store<'_>, reply: &[u8]) {
        self.commands.hold(store, reply);
        self.commands.input.clear();
        self.commands.phase = Phase::Idle;
    }

    /// Runs the next request, blocks on it, or hands it back. Returns the topic to whose queue it has pushed.
    pub(super) fn step(&mut self, store: &mut Store<'_>) -> Option<usize> {
        if let BatchKind::RunShare { id, slot, .. } = self.session.batch_kind() {
            return self.run_share(store, id, slot);
        }
        let (request, len) = self.commands.next_request();
        let is_repeatable = quorate_gateway::Command::is_repeatable(request.command);
        // A waiter has begun before it blocked.
        let mut begun = None;
        if !matches!(self.commands.phase, Phase::Blocked { .. }) {
            begun = self.session.begin_request(|| is_repeatable);
            if begun.is_none() {
                self.commands.phase = Phase::Stopped;
                return None;
            }
            if !matches!(request.command, Command::Multi | Command::Queued) && self.follows_share(store, request.topic)
            {
                self.await_share(store);
                return None;
            }
        }
        let reply = self.run(store, request)?;
        if let Some(begun) = begun {
            self.session.end_request(begun, Some(&reply));
        }
        let commands = &mut self.commands;
        commands.hold(store, &reply);
        if commands.caches {
            commands.tracked_topics.insert(request.topic);
        }
        commands.input.drain(..len);
        if commands.input.is_empty() {
            commands.phase = Phase::Idle;
        } else if store.env.one_in(4) {
            let pause = Duration::from_micros(store.env.dice.below(8 * MS));
            commands.phase = Phase::Running { goes_on_at: store.env.mono() + pause };
        }
        matches!(request.command, Command::Push | Command::Exec).then_some(request.topic)
    }

    /// Returns the reply; `None` if the request blocks or goes back.
    fn run(&mut self, store: &mut Store<'_>, request: Request) -> Option<Vec<u8>> {
        let Request { command, topic, .. } = request;
        let commands = &mut self.commands;
        assert_eq!(
            commands.is_in_transaction,
            matches!(command, Command::Queued | Command::Exec | Command::SpanningExec),
            "{request:?}"
        );
        let may_run = match command {
            Command::Multi | Command::Queued => true,
            Command::Wait | Command::Subscribe | Command::Unsubscribe | Command::SpanningExec => {
                store.server.data.state.leads() && store.may_write()
            }
            _ => store.server.serves_topic(topic) && store.may_write(),
        };
        let watched = if command == Command::Exec { commands.watched.take() } else { None };
        if !may_run || (command == Command::Script && !store.shared.scripts.contains(&topic)) {
            self.hand_back(if may_run { Stop::NoScript } else { Stop::Wait });
            return None;
        }
        if self.session.read_since().is_some_and(|since| store.may_have_changed(topic, since)) {
            self.hand_back(Stop::Disturbed);
            return None;
        }
        commands.is_in_transaction = matches!(command, Command::Multi | Command::Queued);
        let reply: &[u8] = match command {
            Command::Multi | Command::Queued | Command::Subscribe | Command::Unsubscribe => b"+OK\r\n",
            // The reply waits for the commit, which needs a replica.
            Command::Wait => b":1\r\n",
            Command::Watch => {
                let has_changed =
                    self.session.watched_since().is_some_and(|since| store.may_have_changed(topic, since));
                commands.watched = (!has_changed).then(|| store.last_write(topic));
                b"+OK\r\n"
            }
            Command::SpanningExec => b"_\r\n",
            Command::Exec if self.session.watch_number() != 0 && watched != Some(store.last_write(topic)) => b"_\r\n",
            _ => {
                let reply = store.run_on_values(request, self.session.recorder());
                if reply.is_none() && !matches!(commands.phase, Phase::Blocked { .. }) {
                    commands.phase = Phase::Blocked { topic, recalled_at: None };
                }
                return reply;
            }
        };
        Some(reply.to_vec())
    }
}

impl Store<'_> {
    pub(super) fn may_write(&mut self) -> bool {
        self.server.may_write(self.env)
    }

    fn may_have_changed(&self, topic: usize, since: LogPosition) -> bool {
        let shard = self.server.log_position().expect("it leads").shard;
        log::may_have_changed(self.env, &self.server.data, shard, topic, since)
    }

    fn last_write(&self, topic: usize) -> Option<usize> {
        self.env.clients.log(topic, self.server.keys()).last().map(|run| run.serial)
    }

    /// Returns the reply; `None` if the request blocks.
    pub(super) fn run_on_values(&mut self, request: Request, recorder: Option<&mut Recorder>) -> Option<Vec<u8>> {
        let mut values = self.env.clients.values(request.topic, self.server.keys());
        let value = values.run(request)?;
        let reply = match request.command {
            Command::Exec => format!("*2\r\n:{value}\r\n:{}\r\n", values.queue.len()).into_bytes(),
            _ => format!(":{value}\r\n").into_bytes(),
        };
        if request.command.has_written(value) {
            self.write(request, &reply, recorder);
        }
        Some(reply)
    }

    fn write(&mut self, request: Request, reply: &[u8], recorder: Option<&mut Recorder>) {
        let mut receipt = Vec::new();
        if let Some(recorder) = recorder {
            recorder.write(reply, Follows::Effects, &mut receipt);
        }
        let key = self.env.clients.next_key(request.topic);
        self.log_runs(&[request], key, receipt);
    }

    /// Logs writes to one topic as one key, behind their messages and their receipt, which may be empty.
    pub(super) fn log_runs(&mut self, requests: &[Request], key: Key, receipt: Vec<u8>) {
        let Store { env, server, shared } = self;
        let mut entries = Vec::new();
        if !receipt.is_empty() {
            entries.push(Entry::Record(receipt.as_slice().into()));
        }
        entries.push(Entry::Set(key));
        let mut writer = RecordWriter::default();
        for &request in requests {
            env.note(|| format!("runs {request:?} at {}", server.data.end()));
            env.clients.note_run(env.now, request, key);
            if request.command.publishes() {
                writer.add_event(request.topic.to_string().as_bytes(), request.id.to_string().as_bytes());
                let counted = shared.counted.iter().filter(|(topic, _)| *topic == request.topic);
                let connections = counted.map(|(_, connection)| *connection).collect();
                env.clients.counted.insert(request.id, connections);
                shared.changed_topics.insert(request.topic);
            }
        }
        if requests.iter().any(|request| request.command.publishes()) {
            let mut record = Vec::new();
            writer.finish(receipt.len(), Follows::Effects, &mut record);
            entries.insert(0, Entry::Record(record.into()));
            let start = server.data.end();
            shared.messages_end = start.advance(1);
            shared.recent_messages.add(env.mono(), start);
        }
        for entry in entries {
            server.change(env, entry);
        }
    }
}
