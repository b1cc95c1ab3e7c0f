//! The owner's end of links: grants, the messages for remote sessions, and the answers to status queries.

use std::collections::BTreeMap;

use quorate_gateway::{
    BatchKind, BatchOutcome, FEED_STREAM, Finding, Grantor, Inbox, Incarnations, LogPosition, Message, Outbox,
    PING_STREAM, QUERY_STREAM, StatusQuery, Welcome, fence_record,
};
use quorate_node::leadership::UNKNOWN_AFTER;
use quorate_sim::End;
use quorate_stdx::{Mono, Offset, ReplId};

use super::feeds::{Feeds, WorldLog};
use super::remote_session::{RemoteSession, Shared};
use super::{Forwarded, backlog, send, send_frames};
use crate::client_port::clients::{number, slots_of};
use crate::client_port::mistake::Mistake;
use crate::env::Env;
use crate::server::{Entry, Server};

/// Stands for the connection of a thread's link to itself.
pub(super) const OWN_CONN: u64 = u64::MAX;

#[derive(Default)]
pub(super) struct Owner {
    incarnations: Incarnations,
    /// By their connections.
    links: BTreeMap<u64, Link>,
    questions: Vec<Question>,
    /// Whether the server has led in the last turn, and its replication id.
    role: Option<(bool, ReplId)>,
    shared: Shared,
    feeds: Feeds,
}

#[derive(Default)]
pub(super) struct Link {
    conn: u64,
    key: u64,
    pub(super) inbox: Inbox,
    pub(super) outbox: Outbox,
    /// `None` before the gateway's greeting.
    grantor: Option<Grantor>,
    /// By their streams.
    pub(super) remotes: BTreeMap<u64, RemoteSession>,
}

/// A message that waits until the log is committed up to `end`.
pub(super) struct Held<T> {
    pub(super) content: T,
    pub(super) end: Offset,
    pub(super) since: Mono,
}

struct Question {
    conn: u64,
    query: StatusQuery,
    outcomes: Option<Held<Vec<BatchOutcome>>>,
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

impl Link {
    pub(super) fn send(&mut self, env: &mut Env, stream: u64, message: &Message<'_>) {
        if stream != PING_STREAM {
            env.note(|| format!("sends on {}, stream {stream}: {message:?}", self.conn));
        }
        self.outbox.send(stream, |out| message.encode(out));
    }
}

impl Owner {
    pub(super) fn new() -> Owner {
        let own = Link { conn: OWN_CONN, grantor: Some(Grantor::new(Mono(0))), ..Link::default() };
        Owner { links: BTreeMap::from([(OWN_CONN, own)]), ..Owner::default() }
    }

    pub(super) fn link(&mut self, conn: u64) -> &mut Link {
        self.links.get_mut(&conn).expect("its connection is open")
    }

    pub(super) fn wakes_at(&self) -> Option<Mono> {
        self.links.values().flat_map(|link| link.remotes.values()).filter_map(RemoteSession::goes_on_at).min()
    }

    pub(super) fn on_socket(&mut self, env: &mut Env, conn: u64, message: Option<crate::env::Message>) {
        match message {
            Some(crate::env::Message::Open) => {
                self.links.insert(conn, Link { conn, ..Link::default() });
                send(env, conn, End::Server, Forwarded::LoggedIn);
            }
            Some(crate::env::Message::Forwarded(message)) => {
                if let (Forwarded::Frames(bytes), Some(link)) = (*message, self.links.get_mut(&conn)) {
                    link.inbox.bytes.extend(bytes);
                }
            }
            Some(_) => {}
            None => {
                self.links.remove(&conn);
                self.questions.retain(|question| question.conn != conn);
                self.feeds.sender.on_link_down(conn);
            }
        }
    }

    fn read(&mut self, env: &mut Env, server: &Server, conn: u64) {
        let link = self.link(conn);
        if let Some(grantor) = &mut link.grantor {
            grantor.on_heard(env.mono());
        }
        let mut inbox = std::mem::take(&mut link.inbox);
        let drained = inbox.drain(|stream, bytes| {
            self.on_message(env, server, conn, stream, Message::decode(bytes)?);
            Ok(())
        });
        drained.expect("a gateway sends valid messages");
        self.link(conn).inbox = inbox;
    }

    fn on_message(&mut self, env: &mut Env, server: &Server, conn: u64, stream: u64, message: Message<'_>) {
        if stream != PING_STREAM {
            env.note(|| format!("gets on {conn}, stream {stream}: {message:?}"));
        }
        let link = self.links.get_mut(&conn).expect("it was just read");
        match (message, link.remotes.get_mut(&stream)) {
            (Message::Hello { key }, _) => {
                link.key = key;
                link.grantor = Some(Grantor::new(env.mono()));
                link.send(env, stream, &Message::Welcome(Welcome { has_feed: true, ..Welcome::default() }));
            }
            (Message::CarryMessages, _) => link.send(env, stream, &Message::CarryMessages),
            (Message::Ping, _) => link.send(env, stream, &Message::Pong),
            (Message::Profile(_), _) => _ = link.remotes.entry(stream).or_default(),
            (Message::Listen { is_on, names, .. }, Some(remote)) => remote.listen(is_on, &names),
            (Message::Run(batch), Some(remote)) => {
                self.shared.scripts.extend(batch.scripts.iter().flatten().map(|source| number(source)));
                remote.begin(link.grantor.as_ref().expect("the greeting comes first"), &batch);
                if batch.kind == BatchKind::Watch
                    && let Some(position) = server.log_position()
                    && !Mistake::WatchLacksPosition.is_in(env.bug)
                {
                    link.send(env, stream, &Message::Watching(position));
                }
            }
            (Message::Recall, Some(remote)) => remote.recall(),
            (Message::Close, _) => _ = link.remotes.remove(&stream),
            (Message::Ask(_), _) if Mistake::NeverAsks.is_in(env.bug) => {}
            (Message::Ask(query), _) => self.questions.push(Question { conn, query, outcomes: None }),
            (Message::FeedRequest(request), _) => {
                let log = WorldLog { env, server, links: &self.links, messages_end: self.shared.messages_end };
                self.feeds.on_request(conn, request, log);
            }
            // A real owner closes that link a little later. Until then, its late batches are the harder case.
            (Message::Forget { key }, _) => assert_ne!(key, link.key, "a gateway gives up only its former links"),
            (Message::AskUnlogged | Message::Listen { .. } | Message::Run(_) | Message::Recall, _) => {}
            (other, _) => unreachable!("only an owner sends {other:?}"),
        }
    }

    pub(super) fn sweep(&mut self, env: &Env, server: &Server) {
        self.feeds.reports_positions = true;
        for link in self.links.values_mut() {
            let Some(grantor) = &mut link.grantor else { continue };
            let mut oldest = server.data.end();
            for remote in link.remotes.values() {
                if remote.awaited_topic().is_some() && link.conn != OWN_CONN {
                    grantor.on_blocked(env.mono());
                }
                if let Some(offset) = remote.first_receipt()
                    && !Mistake::GrantPassesReceipts.is_in(env.bug)
                {
                    oldest = oldest.min(offset);
                }
            }
            grantor.advance(oldest.0);
        }
    }

    pub(super) fn turn(&mut self, env: &mut Env, server: &mut Server) {
        self.follow_role(env, server);
        while let Some(conn) = self.links.values().find(|link| !link.inbox.bytes.is_empty()).map(|link| link.conn) {
            self.read(env, server, conn);
        }
        self.run_remotes(env, server);
        for mut question in std::mem::take(&mut self.questions) {
            match question.pursue(env, server, &self.incarnations) {
                Some(finding) => self.link(question.conn).send(
                    env,
                    QUERY_STREAM,
                    &Message::Answer { id: question.query.id, finding },
                ),
                None => self.questions.push(question),
            }
        }
        self.feeds.run(WorldLog { env, server, links: &self.links, messages_end: self.shared.messages_end });
        while let Some((conn, reply)) = self.feeds.poll_reply(env) {
            self.link(conn).send(env, FEED_STREAM, &Message::FeedReply(reply));
        }
        let log_end = server.log_position();
        for link in self.links.values_mut() {
            if let Some(grantor) = &mut link.grantor {
                grantor.renew(log_end, || self.incarnations.open(env.dice.next_u64()));
                if let Some(grant) = grantor.take_news() {
                    link.send(env, PING_STREAM, &Message::Grant(grant));
                }
            }
            let mut remotes = std::mem::take(&mut link.remotes);
            remotes.retain(|stream, remote| remote.flush(env, server, link, *stream));
            link.remotes = remotes;
            if link.conn != OWN_CONN {
                send_frames(env, link.conn, End::Server, &mut link.outbox);
            }
        }
    }

    fn follow_role(&mut self, env: &mut Env, server: &Server) {
        let leads = server.data.state.leads() && server.data.log.is_some();
        let role = Some((leads, server.data.history.id()));
        if role == self.role {
            return;
        }
        self.role = role;
        if leads {
            self.shared.messages_end = server.data.end();
        }
        self.incarnations.fence_all();
        for link in self.links.values_mut() {
            for (stream, _) in Vec::from_iter(link.remotes.extract_if(.., |_, remote| remote.has_held_replies())) {
                link.send(env, stream, &Message::Close);
            }
        }
        for question in &mut self.questions {
            question.outcomes = None;
        }
    }

    fn run_remotes(&mut self, env: &mut Env, server: &mut Server) {
        let all = self.links.values_mut().flat_map(|link| link.remotes.values_mut());
        let mut remotes = Vec::from_iter(all.filter(|remote| remote.has_batch()));
        for at in 0..remotes.len() {
            if let Some(topic) = remotes[at].awaited_topic() {
                // The thread of a waiter hears of the fence a little later. Until then, a push still serves it.
                let is_recalled = remotes[at].is_fenced() && env.one_in(64);
                if is_recalled || !server.serves_topic(topic) {
                    remotes[at].recall();
                }
            }
            while remotes[at].goes_on_at().is_some_and(|time| time <= env.mono()) {
                let Some(pushed) = remotes[at].step(env, server, &mut self.shared) else { continue };
                for waiter in remotes.iter_mut().filter(|remote| remote.awaited_topic() == Some(pushed)) {
                    waiter.step(env, server, &mut self.shared);
                }
            }
        }
    }
}

impl Question {
    /// `None` while the answer must wait.
    fn pursue(&mut self, env: &mut Env, server: &mut Server, incarnations: &Incarnations) -> Option<Finding> {
        let now = env.mono();
        if self.outcomes.is_none() {
            if server.log_position().is_some_and(|position| position.shard != self.query.from.shard) {
                return Some(Finding::OtherShard);
            }
            if !server.data.state.leads() || !server.may_write(env) {
                return Some(Finding::NotLeading);
            }
            if !Mistake::NoFence.is_in(env.bug) {
                incarnations.fence(self.query.incarnation);
                if !incarnations.has_ended(self.query.incarnation) && !Mistake::SearchesBeforeEnd.is_in(env.bug) {
                    return None;
                }
            }
            server.change(env, Entry::Record(fence_record().into()));
            let content = backlog::search(env, &server.data, self.query.clone());
            self.outcomes = Some(Held { content, end: server.data.end(), since: now });
        }
        let held = self.outcomes.as_ref()?;
        if server.data.commit_point.lets(now, held.end) || Mistake::AnswersBeforeCommit.is_in(env.bug) {
            return Some(Finding::Outcomes { outcomes: held.content.clone() });
        }
        (now.since(held.since) >= UNKNOWN_AFTER).then_some(Finding::NotLeading)
    }
}
