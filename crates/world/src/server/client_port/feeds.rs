//! Drives an owner's `feed::Sender`.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use quorate_gateway::feed::{Excerpt, LoggedMessage};
use quorate_gateway::{LogPosition, feed};
use quorate_node::leadership::UNKNOWN_AFTER;
use quorate_stdx::{Lineage, Offset};

use super::backlog;
use super::owner::{Held, Link, OWN_CONN};
use crate::client_port::mistake::Mistake;
use crate::env::Env;
use crate::server::Server;

#[derive(Default)]
pub(super) struct Feeds {
    pub(super) sender: feed::Sender,
    pub(super) reports_positions: bool,
    rounds: VecDeque<Held<feed::Round>>,
}

#[derive(Clone, Copy)]
pub(super) struct WorldLog<'l> {
    pub(super) env: &'l Env,
    pub(super) server: &'l Server,
    pub(super) links: &'l BTreeMap<u64, Link>,
    pub(super) messages_end: Offset,
}

impl Feeds {
    pub(super) fn on_request(&mut self, conn: u64, mut request: feed::Request, mut log: WorldLog<'_>) {
        if let feed::Request::Start { start } = &mut request
            && Mistake::NoReplay.is_in(log.env.bug)
        {
            start.positions.clear();
            start.has_subscribers = false;
        }
        if Mistake::BarrierOvertakes.is_in(log.env.bug) {
            log.messages_end = Offset(0);
        }
        self.sender.on_request(conn, request, &log);
    }

    pub(super) fn run(&mut self, log: WorldLog<'_>) {
        if self.sender.is_idle() {
            return;
        }
        let now = log.env.mono();
        if let Some(round) = self.sender.begin_round(&log) {
            self.rounds.push_back(Held { content: round, end: round.end, since: now });
        }
        self.rounds.retain(|held| self.sender.awaits(held.content));
        let is_committed =
            |end| log.server.data.commit_point.lets(now, end) || Mistake::FeedPrecedesCommit.is_in(log.env.bug);
        while let Some(held) = self.rounds.pop_front_if(|held| is_committed(held.end)) {
            self.sender.on_round_confirmed(held.content);
        }
        if self.rounds.front().is_some_and(|held| now.since(held.since) >= UNKNOWN_AFTER) {
            self.sender.on_round_failed();
        }
        while self.sender.send(&log) {}
        if std::mem::take(&mut self.reports_positions) {
            self.sender.report_positions(&log);
        }
    }

    pub(super) fn poll_reply(&mut self, env: &Env) -> Option<(u64, feed::Reply)> {
        let (conn, mut reply) = self.sender.poll_reply()?;
        if let feed::Reply::Messages { messages, .. } = &mut reply
            && Mistake::MessagesLackOffsets.is_in(env.bug)
        {
            for message in messages {
                message.offset = Offset(u64::MAX);
            }
        }
        Some((conn, reply))
    }
}

impl feed::Log for WorldLog<'_> {
    fn end(&self) -> Option<LogPosition> {
        if self.server.data.state.leads() { self.server.log_position() } else { None }
    }

    fn committed(&self) -> Offset {
        self.server.data.commit_point.committed.unwrap_or(self.server.data.end())
    }

    fn messages_end(&self) -> Offset {
        self.messages_end
    }

    /// Each shard of this world has slots from its start to its end.
    fn takes_messages(&self) -> bool {
        true
    }

    fn first_slot_at(&self) -> Option<Offset> {
        None
    }

    /// The files of this world keep all records.
    fn is_from_files(&self, _: Offset) -> bool {
        false
    }

    fn lineage(&self) -> Lineage {
        self.server.data.lineage()
    }

    fn read(&self, mut range: Range<Offset>, mut cuts: &[Offset]) -> Option<Excerpt> {
        if Mistake::FeedSkipsGap.is_in(self.env.bug) {
            range.start = self.server.data.backlog()?.start.clamp(range.start, range.end);
        }
        if Mistake::FeedIgnoresCuts.is_in(self.env.bug) {
            cuts = &[];
        }
        if range.is_empty() {
            return Some(Excerpt { messages: Vec::new(), end: range.end });
        }
        backlog::read_messages(self.env, &self.server.data, range, cuts)
    }

    fn is_ready(&self, _: u64) -> bool {
        true
    }

    fn find_links(&self, message: &LoggedMessage, links: &mut Vec<u64>) {
        for (&conn, link) in self.links {
            if conn == OWN_CONN || link.remotes.values().any(|remote| remote.channels.contains(&message.channel)) {
                links.push(conn);
            }
        }
    }
}
