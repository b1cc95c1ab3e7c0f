//! The network thread of a node, as the [`Node`] of the real primary's end.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_gateway::feed::is_stored_record;
use quorate_gateway::{
    Availability, ClientId, Commit, Execution, Inbox, Incarnations, LinkId, Listening, Log, Node, NodeSettings, Notice,
    Order, Owner, Planted, Primary, Profile, ProxyReport, RemoteSession, ShortReplies, Stop, Welcome,
};
use quorate_resp::Requests;
use quorate_sim::{End, MS};
use quorate_stdx::{Mono, Offset, ReplId};

use super::commands::{Commands, Phase, Remote, Shared, Store};
use super::log::{Wait, WorldLog};
use super::{Forwarded, bugs_of, send, send_frames};
use crate::Bug;
use crate::client_port::clients::number;
use crate::env::{Env, Message, Purpose, Socket};
use crate::server::Entry;
use crate::server::Server;

pub(super) const OWN_LINK: LinkId = Primary::<Wait>::OWN_LINK;

pub(super) struct PrimaryThread {
    pub(super) primary: Primary<Wait>,
    incarnations: Arc<Incarnations>,
    /// By their connections.
    pub(super) links: BTreeMap<u64, LinkId>,
    pub(super) remotes: BTreeMap<ClientId, Remote>,
    last_remote: u64,
    /// Whether the server has led in the last turn, and its replication id.
    role: Option<(bool, ReplId)>,
    pub(super) shared: Shared,
    pub(super) needs_turn: bool,
}

pub(super) struct Turn<'t> {
    pub(super) thread: &'t mut PrimaryThread,
    pub(super) env: &'t mut Env,
    pub(super) server: &'t mut Server,
}

impl PrimaryThread {
    pub(super) fn new(env: &Env) -> PrimaryThread {
        let incarnations = Arc::default();
        let incarnation_of = |secret: u64| !secret;
        let mut primary = Primary::new(env.mono(), Arc::clone(&incarnations), incarnation_of, bugs_of(env));
        let welcome = Welcome { has_feed: true, ..Welcome::default() };
        let clock_id = env.now * 256 + env.host as u64;
        primary.follow_settings(NodeSettings { welcome, directives: Vec::new(), clock_id });
        PrimaryThread {
            primary,
            incarnations,
            links: BTreeMap::new(),
            remotes: BTreeMap::new(),
            last_remote: 0,
            role: None,
            shared: Shared::default(),
            needs_turn: false,
        }
    }

    fn count_subscribers(&mut self) {
        self.shared.counted.clear();
        for Remote { session, commands } in self.remotes.values() {
            for (channel, _) in commands.channels.iter().filter(|(_, listening)| **listening == Listening::On) {
                self.shared.counted.insert((number(channel), session.client_id() as usize));
            }
        }
    }

    pub(super) fn wakes_at(&self) -> Option<Mono> {
        self.remotes.values().filter_map(|remote| remote.commands.wakes_at()).min()
    }
}

impl Turn<'_> {
    fn owner(&mut self) -> Owner<'_, Self> {
        Owner { node: self }
    }

    pub(super) fn on_socket(&mut self, socket: Socket, message: Option<Message>) {
        let thread = &mut *self.thread;
        match (message, thread.links.get(&socket.conn).copied()) {
            (Some(Message::Open), _) => {
                let proxy = matches!(socket.purpose, Purpose::Proxy { .. }).then(ProxyReport::default);
                thread.links.insert(socket.conn, thread.primary.open_link(proxy));
                send(self.env, socket.conn, End::Server, Forwarded::LoggedIn);
            }
            (Some(Message::Forwarded(message)), Some(link)) => {
                if let Forwarded::Frames(bytes) = *message {
                    self.receive(link, |inbox| inbox.bytes.extend(bytes));
                }
            }
            (None, Some(link)) => {
                thread.links.remove(&socket.conn);
                thread.primary.break_link(link);
            }
            _ => {}
        }
    }

    pub(super) fn receive(&mut self, link: LinkId, read: impl FnOnce(&mut Inbox)) {
        let leads = self.server.data.state.leads();
        let availability = || if leads { Availability::Serves } else { Availability::Stops(Stop::Wait) };
        self.thread.primary.receive(link, read, || self.env.mono(), availability);
    }

    pub(super) fn sweep(&mut self) {
        let largest_message = usize::MAX;
        self.owner().sweep(largest_message);
    }

    pub(super) fn run(&mut self) {
        self.owner().run();
        self.run_commands();
        self.send_invalidations();
        self.release_replies();
        self.owner().flush();
        self.thread.needs_turn |= self.thread.primary.timeout().is_zero();
        for (&conn, &link) in &self.thread.links {
            if let Some((_, outbox)) = self.thread.primary.outboxes_mut().find(|(id, _)| *id == link) {
                send_frames(self.env, conn, End::Server, outbox);
            }
        }
    }

    /// Notes the records of messages that a replica has got since its last turn. It precedes [`Turn::follow_role`].
    pub(super) fn follow_stream(&mut self) {
        let shared = &mut self.thread.shared;
        let Some(log) = &self.server.data.log else { return };
        let end = self.server.data.end();
        let noted_end = std::mem::replace(&mut shared.noted_end, end).clamp(log.start, end);
        let has_led = self.thread.role.is_none_or(|(leads, _)| leads);
        if has_led && self.server.data.state.leads() {
            return;
        }
        shared.recent_messages.forget_from(noted_end);
        if self.env.bug == Some(Bug::Gateway(Planted::SuccessorLacksTimes)) {
            return;
        }
        for offset in noted_end.0..end.0 {
            if let (Entry::Record(record), _) = &log.entries[(offset - log.start.0) as usize]
                && Requests::new(record).read().is_some_and(|request| is_stored_record(&request.words).is_some())
            {
                shared.recent_messages.add(self.env.mono(), Offset(offset));
            }
        }
    }

    pub(super) fn follow_role(&mut self) {
        let data = &self.server.data;
        let leads = data.state.leads() && data.log.is_some();
        let role = Some((leads, data.history.id()));
        if role == self.thread.role {
            return;
        }
        self.thread.role = role;
        self.thread.shared.role_changes += 1;
        if leads {
            self.thread.shared.messages_end = data.end();
        }
        self.thread.incarnations.fence_all();
    }

    pub(super) fn follow_shares(&mut self) {
        let PrimaryThread { remotes, shared, .. } = &mut *self.thread;
        let are_new = Store { env: self.env, server: self.server, shared }.follow_shares();
        if are_new {
            for remote in remotes.values_mut() {
                *remote.session.share_horizon_mut() = None;
            }
        }
    }

    fn run_commands(&mut self) {
        let PrimaryThread { primary, remotes, shared, .. } = &mut *self.thread;
        let now = self.env.mono();
        let mut store = Store { env: self.env, server: self.server, shared };
        let mut busy = Vec::from_iter(remotes.iter_mut().filter(|(_, remote)| remote.commands.phase != Phase::Idle));
        for at in 0..busy.len() {
            let (id, remote) = &mut busy[at];
            if let Phase::Blocked { topic, recalled_at } = remote.commands.phase
                && (recalled_at.is_some_and(|at| at <= now) || !store.server.serves_topic(topic))
            {
                remote.hand_back(Stop::Wait);
            }
            primary.note_progress(**id);
            loop {
                let (_, remote) = &mut busy[at];
                if !matches!(remote.commands.phase, Phase::Running { goes_on_at } if goes_on_at <= now) {
                    break;
                }
                let Some(pushed) = remote.step(&mut store) else { continue };
                for (_, waiter) in &mut busy {
                    if matches!(waiter.commands.phase, Phase::Blocked { topic, .. } if topic == pushed) {
                        waiter.step(&mut store);
                    }
                }
            }
        }
    }

    fn send_invalidations(&mut self) {
        let PrimaryThread { remotes, shared, .. } = &mut *self.thread;
        let topics = std::mem::take(&mut shared.changed_topics);
        let store = Store { env: self.env, server: self.server, shared };
        for topic in topics {
            for remote in remotes.values_mut() {
                remote.invalidate(&store, topic);
            }
        }
    }

    /// Passes the committed replies on, and closes the sessions whose replies will never be.
    fn release_replies(&mut self) {
        let PrimaryThread { primary, remotes, shared, .. } = &mut *self.thread;
        let mut lost = Vec::new();
        for (&id, Remote { session, commands }) in remotes {
            match commands.held.map(|held| held.poll(self.env, self.server, shared)) {
                Some(Commit::Done) => {
                    let is_taken = primary.take_output(id, session, &commands.replies, ShortReplies::Wait);
                    assert!(is_taken, "no link of this world is ever full");
                    commands.replies.clear();
                    commands.held = None;
                }
                Some(Commit::Unknown) => lost.push(id),
                Some(Commit::Pending) | None => {}
            }
        }
        for id in lost {
            self.order(id, Order::Close);
        }
    }
}

impl Node for Turn<'_> {
    type Wait = Wait;

    fn time(&self) -> Mono {
        self.env.mono()
    }

    fn primary(&mut self) -> &mut Primary<Wait> {
        &mut self.thread.primary
    }

    fn with_log<R>(&mut self, work: impl FnOnce(&mut Primary<Wait>, &mut dyn Log<Wait = Wait>) -> R) -> R {
        let PrimaryThread { primary, remotes, shared, .. } = &mut *self.thread;
        work(primary, &mut WorldLog { env: self.env, server: self.server, shared, remotes })
    }

    fn open_remote(&mut self, session: RemoteSession, _: &Profile<'_>) -> Option<ClientId> {
        self.thread.last_remote += 1;
        let id = ClientId(self.thread.last_remote);
        self.thread.remotes.insert(id, Remote { session, commands: Commands::default() });
        Some(id)
    }

    fn with_remote<R>(
        &mut self,
        id: ClientId,
        work: impl FnOnce(&mut Primary<Wait>, &mut RemoteSession, &mut dyn Execution) -> R,
    ) -> Option<R> {
        let Remote { session, commands } = self.thread.remotes.get_mut(&id)?;
        Some(work(&mut self.thread.primary, session, commands))
    }

    fn order(&mut self, id: ClientId, order: Order<'_>) {
        let Some(remote) = self.thread.remotes.get_mut(&id) else { return };
        match order {
            Order::Listen { listening, names, .. } => {
                remote.commands.listen(listening, names);
                self.thread.count_subscribers();
            }
            Order::Run(batch) => {
                self.thread.shared.scripts.extend(batch.scripts.iter().flatten().map(|source| number(source)));
                remote.begin(batch);
                let mut store = Store { env: self.env, server: self.server, shared: &mut self.thread.shared };
                remote.begin_share(&mut store, &self.thread.primary, batch);
                self.run_commands();
            }
            Order::Recall => {
                if let Phase::Blocked { recalled_at, .. } = &mut remote.commands.phase {
                    let delay = Duration::from_micros(self.env.dice.below(20 * MS));
                    recalled_at.get_or_insert(self.env.mono() + delay);
                }
            }
            Order::Close => {
                let has_overflowed = false;
                self.thread.primary.on_remote_closed(&remote.session, has_overflowed);
                self.thread.remotes.remove(&id);
                self.thread.count_subscribers();
            }
            Order::Describe(_) | Order::Flush => {}
            Order::EndPause | Order::Dismiss(_) => {
                unreachable!("no request waits here, and each client has all rights")
            }
        }
    }

    fn notify(&mut self, notice: Notice) {
        match notice {
            // A real owner closes that link a little later. Until then, its late batches are the harder case.
            Notice::ForgetLink { .. } => {}
            // The backlog of this world has a fixed length.
            Notice::LinkLost { .. } => {}
            Notice::EndShares(ids) => {
                Store { env: self.env, server: self.server, shared: &mut self.thread.shared }.end_shares(&ids)
            }
            Notice::Fenced => self.thread.needs_turn = true,
            Notice::AbortDecisions { .. } => unreachable!("this world has no transactions over shards"),
            Notice::LinkClosed { link, was_malformed } => {
                assert!(!was_malformed, "a gateway sends valid messages");
                for (conn, _) in self.thread.links.extract_if(.., |_, known| *known == link) {
                    self.env.close(conn, End::Server);
                }
            }
        }
    }
}
