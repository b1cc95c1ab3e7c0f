//! The log of a server, as the primary's end sees it.
//!
//! The searches get it in RESP. The world's offsets count entries, and those of a search count bytes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use quorate_gateway::feed::{Excerpt, LaterMessages, LoggedMessage};
use quorate_gateway::{
    BatchOutcome, ClientId, Commit, LinkId, Log, LogPosition, LogState, StatusQuery, feed, fence_record, watch,
};
use quorate_node::leadership::UNKNOWN_AFTER;
use quorate_resp::encode_request;
use quorate_stdx::{Lineage, Mono, Offset, ReplId};

use super::commands::{Remote, Shared};
use crate::client_port::clients::{Clients, TOPICS, slots_of, topic_of};
use crate::env::Env;
use crate::server::data::Data;
use crate::server::{Entry, Server};

/// A wait until the log is committed up to `end`.
#[derive(Clone, Copy)]
pub(super) struct Wait {
    pub(super) end: Offset,
    since: Mono,
    role_changes: u64,
}

impl Wait {
    pub(super) fn begin(env: &Env, shared: &Shared, end: Offset) -> Wait {
        Wait { end, since: env.mono(), role_changes: shared.role_changes }
    }

    pub(super) fn poll(self, env: &Env, server: &Server, shared: &Shared) -> Commit {
        let has_role = self.role_changes == shared.role_changes;
        if has_role && server.data.commit_point.lets(env.mono(), self.end) {
            Commit::Done
        } else if has_role && env.mono().since(self.since) < UNKNOWN_AFTER {
            Commit::Pending
        } else {
            Commit::Unknown
        }
    }
}

impl Server {
    pub(super) fn log_position(&self) -> Option<LogPosition> {
        let (_, shard) = self.data.commit_point.leadership.identity()?;
        Some(LogPosition { shard: shard?, branch: self.data.history.id(), offset: self.data.backlog()?.end.0 })
    }

    pub(crate) fn serves_topic(&self, topic: usize) -> bool {
        self.data.state.leads() && self.cluster.as_ref().is_some_and(|node| node.serves(slots_of(topic).start))
    }
}

pub(super) struct WorldLog<'l> {
    pub(super) env: &'l mut Env,
    pub(super) server: &'l mut Server,
    pub(super) shared: &'l Shared,
    pub(super) remotes: &'l BTreeMap<ClientId, Remote>,
}

impl Log for WorldLog<'_> {
    type Wait = Wait;

    fn state(&self) -> LogState {
        LogState {
            end: self.server.log_position(),
            is_primary: self.server.data.state.leads(),
            // Each shard of this world has slots from its start to its end, and its files keep all records.
            takes_messages: true,
            first_slot_at: None,
            files_end: None,
        }
    }

    fn takes_writes(&mut self) -> bool {
        self.server.data.state.leads() && self.server.may_write(self.env)
    }

    fn committed(&self) -> Offset {
        self.server.data.commit_point.committed.unwrap_or(self.server.data.end())
    }

    fn messages_end(&self) -> Offset {
        self.shared.messages_end
    }

    fn messages_start_after(&self, time: Mono) -> LaterMessages {
        self.shared.recent_messages.start_after(time)
    }

    fn clock(&self) -> Mono {
        self.env.mono()
    }

    fn unlogged_message_age(&self) -> Option<Duration> {
        None
    }

    fn lineage(&self) -> Lineage {
        self.server.data.lineage()
    }

    fn read_messages(&self, range: Range<Offset>, cuts: &[Offset]) -> Option<Excerpt> {
        if range.is_empty() {
            return Some(Excerpt { messages: Vec::new(), end: range.end });
        }
        read_messages(self.env, &self.server.data, range, cuts)
    }

    fn find_links(&self, message: &LoggedMessage, links: &mut Vec<LinkId>) {
        for Remote { session, commands } in self.remotes.values() {
            if commands.channels.contains_key(&message.channel) {
                links.push(session.link());
            }
        }
    }

    fn search(&mut self, query: &StatusQuery, lineage: &Lineage, _: Offset) -> Vec<BatchOutcome> {
        search(self.env, &self.server.data, lineage, query.clone())
    }

    fn append_fence(&mut self) -> (Offset, Wait) {
        self.server.change(self.env, Entry::Record(fence_record().into()));
        let end = self.server.data.end();
        (end, self.begin_wait(end))
    }

    fn begin_wait(&mut self, end: Offset) -> Wait {
        Wait::begin(self.env, self.shared, end)
    }

    fn poll_wait(&mut self, wait: Wait) -> Commit {
        wait.poll(self.env, self.server, self.shared)
    }

    /// Each event of a server gives its only thread a turn.
    fn await_message(&mut self) {}

    /// Only the backlog counts here, which is the harder case.
    fn keep_from(&mut self, _: Option<Offset>) {}

    fn random(&mut self) -> u64 {
        self.env.dice.next_u64()
    }
}

struct Rendering {
    /// The same in both units: each entry outside of the backlog counts as one byte.
    start: Offset,
    bytes: Vec<u8>,
    /// The index of each entry's first byte.
    starts: Vec<usize>,
}

impl Rendering {
    /// `None` if the backlog lacks the range.
    fn new(data: &Data, range: Range<Offset>, lineage: &Lineage, clients: &Clients) -> Option<Rendering> {
        let log = data.log.as_ref()?;
        let start = range.start;
        if start < data.backlog()?.start {
            return None;
        }
        let mut bytes = Vec::new();
        let mut starts = Vec::new();
        for (entry, _) in &log.entries[(start.0 - log.start.0) as usize..(range.end.0 - log.start.0) as usize] {
            let begins_branch = lineage.branch_ends().any(|(_, end)| end == start.advance(starts.len()));
            starts.push(bytes.len());
            match entry {
                Entry::Record(record) => bytes.extend_from_slice(record),
                Entry::Ping | Entry::Recall | Entry::SlotStates(_) => encode_request(&mut bytes, &["PING"]),
                Entry::GetAck => encode_request(&mut bytes, &["REPLCONF", "GETACK", "*"]),
                Entry::Set(_) | Entry::Delete(_) | Entry::Remove { .. } => {
                    if begins_branch {
                        encode_request(&mut bytes, &["SELECT", "0"]);
                    }
                    let topic = if let Entry::Set(key) | Entry::Delete(key) = entry { topic_of(*key) } else { None };
                    let topic = topic.filter(|_| !matches!(entry, Entry::Set(key) if clients.is_only_record(*key)));
                    let write = &["INCR", &topic.unwrap_or(TOPICS).to_string()];
                    let requests: &[&[&str]] = match entry {
                        Entry::Set(key) if clients.is_transaction(*key) => &[&["MULTI"], write, write, &["EXEC"]],
                        _ => &[write],
                    };
                    for request in requests {
                        encode_request(&mut bytes, request);
                    }
                }
            }
        }
        Some(Rendering { start, bytes, starts })
    }

    fn in_bytes(&self, offset: Offset) -> Offset {
        let Some(index) = offset.0.checked_sub(self.start.0) else { return offset };
        match self.starts.get(index as usize) {
            Some(at) => self.start.advance(*at),
            None => offset.advance(self.bytes.len() - self.starts.len()),
        }
    }
}

fn search(env: &mut Env, data: &Data, lineage: &Lineage, mut query: StatusQuery) -> Vec<BatchOutcome> {
    let rendering = data
        .backlog()
        .and_then(|all| Rendering::new(data, all, &data.lineage(), &env.clients))
        .expect("a durable primary has a log");
    let mut in_bytes = Lineage::default();
    for (id, end) in lineage.branch_ends() {
        if id == query.from.branch && is_torn_at(data, end) {
            env.note(|| "searches a branch that ends with a record".to_owned());
        }
        in_bytes.begin(id, Offset(0));
        in_bytes.advance(rendering.in_bytes(end), Offset(0));
    }
    query.from.offset = rendering.in_bytes(Offset(query.from.offset)).0;
    let piece_len = 1 + env.dice.below(200) as usize;
    let log_from = |from: Offset| {
        let skipped = from.0.checked_sub(rendering.start.0)?;
        Some(rendering.bytes.get(skipped as usize..)?.chunks(piece_len))
    };
    query.search(&in_bytes, log_from, |_| None)
}

fn is_torn_at(data: &Data, end: Offset) -> bool {
    let Some(log) = data.log.as_ref().filter(|log| log.start < end && end < data.end()) else { return false };
    matches!(log.entries[(end.0 - log.start.0 - 1) as usize], (Entry::Record(_), _))
}

fn read_messages(env: &Env, data: &Data, range: Range<Offset>, cuts: &[Offset]) -> Option<Excerpt> {
    let rendering = Rendering::new(data, range.clone(), &Lineage::default(), &env.clients)?;
    // A receipt may follow behind the range, so cuts are measured in a longer one.
    let ahead =
        Rendering::new(data, range.start..data.end().min(range.end.advance(2)), &Lineage::default(), &env.clients)?;
    let cuts = Vec::from_iter(cuts.iter().map(|cut| ahead.in_bytes(*cut)));
    let mut excerpt = feed::read_messages(rendering.bytes.chunks(100), range.start, &cuts)?;
    let in_entries =
        |end: Offset| range.start.advance(rendering.starts.partition_point(|at| range.start.advance(*at) < end));
    excerpt.end = in_entries(excerpt.end);
    for message in &mut excerpt.messages {
        message.offset = in_entries(message.offset);
    }
    Some(excerpt)
}

/// Whether a topic may have changed since a position. `shard` is that of this log.
pub(super) fn may_have_changed(env: &Env, data: &Data, shard: ReplId, topic: usize, since: LogPosition) -> bool {
    let lineage = data.lineage();
    let start = watch::start_of_search(since, shard, &lineage);
    let rendering = start.and_then(|start| Rendering::new(data, start..data.end(), &lineage, &env.clients));
    rendering.is_none_or(|rendering| watch::may_change(rendering.bytes.chunks(100), &[topic.to_string().as_bytes()]))
}
