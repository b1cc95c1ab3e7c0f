//! The log of a server, as the primary's end sees it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use quorate_gateway::feed::{Excerpt, LoggedMessage};
use quorate_gateway::{BatchOutcome, ClientId, Commit, LinkId, Log, LogPosition, LogState, StatusQuery, fence_record};
use quorate_node::leadership::UNKNOWN_AFTER;
use quorate_stdx::{Lineage, Mono, Offset};

use super::backlog;
use super::commands::{Remote, Shared};
use crate::client_port::clients::slots_of;
use crate::env::Env;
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

    fn messages_start_after(&self, time: Mono) -> Option<Offset> {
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
        backlog::read_messages(self.env, &self.server.data, range, cuts)
    }

    fn find_links(&self, message: &LoggedMessage, links: &mut Vec<LinkId>) {
        for Remote { session, commands } in self.remotes.values() {
            if commands.channels.contains_key(&message.channel) {
                links.push(session.link());
            }
        }
    }

    fn search(&mut self, query: &StatusQuery, lineage: &Lineage, _: Offset) -> Vec<BatchOutcome> {
        backlog::search(self.env, &self.server.data, lineage, query.clone())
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
