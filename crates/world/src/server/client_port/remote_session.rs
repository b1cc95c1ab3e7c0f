//! The session in which an owner runs the requests of one client.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_gateway::feed::RecordWriter;
use quorate_gateway::{Batch, BatchKind, CHECK, End, Follows, Grantor, Incarnation, Message, Recorder, Stop};
use quorate_node::leadership::UNKNOWN_AFTER;
use quorate_resp::Requests;
use quorate_sim::MS;
use quorate_stdx::{Mono, Offset};

use super::backlog;
use super::owner::{Held, Link};
use crate::client_port::clients::{Command, Request};
use crate::client_port::mistake::Mistake;
use crate::env::Env;
use crate::server::{Entry, Server};

/// The state of an owner that its remote sessions share.
#[derive(Default)]
pub(super) struct Shared {
    /// The topics whose script this process has got.
    pub(super) scripts: BTreeSet<usize>,
    /// No record of messages ends behind this offset.
    pub(super) messages_end: Offset,
}

#[derive(Default)]
pub(super) struct RemoteSession {
    pub(super) channels: BTreeSet<Vec<u8>>,
    watch_number: u64,
    /// The last write to the watched topic at the time of WATCH, by its serial. The outer `None` lets EXEC fail.
    watched: Option<Option<usize>>,
    batch: Option<Running>,
}

#[derive(PartialEq)]
enum Phase {
    /// Other remote sessions and messages may come between two requests, as they do on other threads.
    Running {
        goes_on_at: Mono,
    },
    Blocked {
        topic: usize,
    },
    Ended(Option<Stop>),
}

struct Running {
    input: Vec<u8>,
    kind: BatchKind,
    phase: Phase,
    is_in_transaction: bool,
    has_reported_block: bool,
    incarnation: Option<Arc<Incarnation>>,
    recorder: Option<Recorder>,
    first_receipt: Option<Offset>,
    replies: Option<Held<Vec<u8>>>,
}

fn last_write(env: &Env, server: &Server, topic: usize) -> Option<usize> {
    env.clients.log(topic, server.keys()).last().map(|run| run.serial)
}

impl RemoteSession {
    pub(super) fn listen(&mut self, is_on: bool, names: &[&[u8]]) {
        for &name in names {
            if is_on {
                self.channels.insert(name.to_vec());
            } else {
                self.channels.remove(name);
            }
        }
    }

    pub(super) fn begin(&mut self, grantor: &Grantor, batch: &Batch<'_>) {
        assert!(self.batch.is_none(), "a remote session has one batch at a time");
        if batch.watch != self.watch_number || batch.is_watch_broken {
            self.watched = None;
        }
        self.watch_number = batch.watch;
        let mut running = Running {
            input: batch.requests.to_vec(),
            kind: batch.kind,
            phase: if batch.requests.is_empty() { Phase::Ended(None) } else { Phase::Running { goes_on_at: Mono(0) } },
            is_in_transaction: batch.queue.is_some(),
            has_reported_block: false,
            incarnation: None,
            recorder: None,
            first_receipt: None,
            replies: None,
        };
        if let Some(tag) = batch.tag {
            running.incarnation = grantor.admit(tag);
            running.recorder = grantor.has_receipts().then(|| Recorder::new(tag));
            if running.incarnation.is_none() {
                running.end(Some(Stop::Fenced));
            }
        }
        self.batch = Some(running);
    }

    pub(super) fn has_batch(&self) -> bool {
        self.batch.is_some()
    }

    pub(super) fn has_held_replies(&self) -> bool {
        self.batch.as_ref().is_some_and(|batch| batch.replies.is_some())
    }

    pub(super) fn first_receipt(&self) -> Option<Offset> {
        self.batch.as_ref()?.first_receipt
    }

    pub(super) fn goes_on_at(&self) -> Option<Mono> {
        if let Phase::Running { goes_on_at } = self.batch.as_ref()?.phase { Some(goes_on_at) } else { None }
    }

    /// Set while it is blocked.
    pub(super) fn awaited_topic(&self) -> Option<usize> {
        if let Phase::Blocked { topic } = self.batch.as_ref()?.phase { Some(topic) } else { None }
    }

    pub(super) fn is_fenced(&self) -> bool {
        self.batch
            .as_ref()
            .and_then(|batch| batch.incarnation.as_ref())
            .is_some_and(|incarnation| incarnation.is_fenced())
    }

    pub(super) fn recall(&mut self) {
        if let Some(batch @ Running { phase: Phase::Blocked { .. }, .. }) = &mut self.batch {
            batch.end(Some(Stop::Wait));
        }
    }

    /// Runs the next request, blocks on it, or hands it back. Returns the topic to whose queue it has pushed.
    pub(super) fn step(&mut self, env: &mut Env, server: &mut Server, shared: &mut Shared) -> Option<usize> {
        let meets_fence = self.is_fenced() && self.awaited_topic().is_none();
        let batch = self.batch.as_mut()?;
        let (request, len) = batch.next_request();
        let command = request.command;
        assert_eq!(batch.is_in_transaction, matches!(command, Command::Queued | Command::Exec), "{request:?}");
        let may_run = match command {
            Command::Multi | Command::Queued => true,
            Command::Wait | Command::Subscribe | Command::Unsubscribe => {
                server.data.state.leads() && server.may_write(env)
            }
            _ => !meets_fence && server.serves_topic(request.topic) && server.may_write(env),
        };
        let watched = if command == Command::Exec { self.watched.take() } else { None };
        if !may_run || (command == Command::Script && !shared.scripts.contains(&request.topic)) {
            batch.end(Some(if may_run { Stop::NoScript } else { Stop::Wait }));
            return None;
        }
        batch.is_in_transaction = matches!(command, Command::Multi | Command::Queued);
        let reply: &[u8] = match command {
            Command::Multi | Command::Queued | Command::Subscribe | Command::Unsubscribe => b"+OK\r\n",
            // The reply waits for the commit, which needs a replica.
            Command::Wait => b":1\r\n",
            Command::Watch => {
                let has_changed = batch.has_missed_change(env, server, request.topic);
                self.watched = (!has_changed).then(|| last_write(env, server, request.topic));
                b"+OK\r\n"
            }
            Command::Exec if self.watch_number != 0 && watched != Some(last_write(env, server, request.topic)) => {
                b"_\r\n"
            }
            _ => {
                batch.run_on_values(env, server, shared, request, len);
                return matches!(command, Command::Push | Command::Exec).then_some(request.topic);
            }
        };
        if let Some(recorder) = &mut batch.recorder {
            recorder.note_read(reply);
        }
        batch.answer(env, server, reply, len);
        None
    }

    /// Sends the replies that are committed. Returns whether the remote session stays.
    pub(super) fn flush(&mut self, env: &mut Env, server: &Server, link: &mut Link, stream: u64) -> bool {
        let Some(batch) = &mut self.batch else { return true };
        if let Some(held) = batch.replies.take_if(|held| server.data.commit_point.lets(env.mono(), held.end)) {
            link.send(env, stream, &Message::Output { has_pushes: false, bytes: &held.content });
        }
        match (&batch.replies, &batch.phase) {
            (Some(held), _) if env.mono().since(held.since) >= UNKNOWN_AFTER => {
                link.send(env, stream, &Message::Close);
                return false;
            }
            (None, Phase::Blocked { .. }) if !batch.has_reported_block => {
                batch.has_reported_block = true;
                link.send(env, stream, &Message::Blocked { request: &batch.input, time_left: None });
            }
            (None, Phase::Ended(stop)) => {
                link.send(
                    env,
                    stream,
                    &Message::End(End { stop: stop.clone(), rest: batch.input.len() as u64, ..End::default() }),
                );
                self.batch = None;
            }
            _ => {}
        }
        true
    }
}

impl Running {
    /// The request with its length in bytes. A proxy's check looks like the request that it is about.
    fn next_request(&self) -> (Request, usize) {
        let mut requests = Requests::new(&self.input);
        let request = requests.read().expect("a batch that runs has a request");
        (Request::decode(request.words.strip_prefix(&[CHECK]).unwrap_or(&request.words)), request.bytes.len())
    }

    fn end(&mut self, stop: Option<Stop>) {
        self.phase = Phase::Ended(stop);
        self.incarnation = None;
    }

    fn has_missed_change(&self, env: &Env, server: &Server, topic: usize) -> bool {
        let BatchKind::WatchAgain { since } = self.kind else { return false };
        let shard = server.log_position().expect("it leads").shard;
        backlog::may_have_changed(env, &server.data, shard, topic, since) && !Mistake::WatchMissesGap.is_in(env.bug)
    }

    fn run_on_values(&mut self, env: &mut Env, server: &mut Server, shared: &mut Shared, request: Request, len: usize) {
        let mut values = env.clients.values(request.topic, server.keys());
        let Some(value) = values.run(request) else {
            self.phase = Phase::Blocked { topic: request.topic };
            if Mistake::FenceSparesWaiters.is_in(env.bug) {
                self.incarnation = None;
            }
            return;
        };
        let reply = match request.command {
            Command::Exec => format!("*2\r\n:{value}\r\n:{}\r\n", values.queue.len()).into_bytes(),
            _ => format!(":{value}\r\n").into_bytes(),
        };
        let omission = if request.command == Command::Script {
            Mistake::ReceiptsLackIdleScripts
        } else {
            Mistake::ReceiptsLackReads
        };
        if request.command.has_written(value) {
            self.write(env, server, shared, request, &reply);
        } else if let Some(recorder) = &mut self.recorder
            && !omission.is_in(env.bug)
        {
            recorder.note_read(&reply);
        }
        self.answer(env, server, &reply, len);
    }

    fn answer(&mut self, env: &mut Env, server: &Server, reply: &[u8], request_len: usize) {
        let now = env.mono();
        let end = server.data.end();
        let held = self.replies.get_or_insert(Held { content: Vec::new(), end, since: now });
        held.content.extend(reply);
        held.end = end;
        self.input.drain(..request_len);
        if self.input.is_empty() {
            self.end(None);
        } else if env.one_in(4) {
            self.phase = Phase::Running { goes_on_at: now + Duration::from_micros(env.dice.below(8 * MS)) };
        }
    }

    fn write(&mut self, env: &mut Env, server: &mut Server, shared: &mut Shared, request: Request, reply: &[u8]) {
        env.note(|| format!("runs {request:?} at {}", server.data.end()));
        let mut entries = Vec::new();
        let mut receipt = Vec::new();
        if let Some(recorder) = &mut self.recorder {
            recorder.write(reply, Follows::Effects, &mut receipt);
            self.first_receipt.get_or_insert(server.data.end());
            entries.push(Entry::Record(receipt.as_slice().into()));
        }
        entries.push(Entry::Set(env.clients.note_run(env.now, request)));
        if Mistake::ReceiptFollowsEffects.is_in(env.bug) {
            entries.reverse();
        }
        if request.command.publishes() {
            let mut writer = RecordWriter::default();
            let mut record = Vec::new();
            writer.add_event(request.topic.to_string().as_bytes(), request.id.to_string().as_bytes());
            writer.finish(receipt.len(), Follows::Effects, &mut record);
            let place = if Mistake::MessagesFollowEffects.is_in(env.bug) { entries.len() } else { 0 };
            entries.insert(place, Entry::Record(record.into()));
            shared.messages_end = server.data.end().advance(place + 1);
        }
        for entry in entries {
            server.change(env, entry);
        }
    }
}
