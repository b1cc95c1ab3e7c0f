//! Performs the outputs of replication, and serves both ends of its links.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_node::leadership::Application;
use quorate_node::{LinkState, Role};
use quorate_replication::primary::{self, Asks};
use quorate_replication::wire::{self, Origin, Reply, Request};
use quorate_replication::{
    Answer, Event, Input, Introduction, LinkId, Order, Output, PeerEvent, PeerId, Psync, Resync, SnapshotId, replica,
    resync,
};
use quorate_sim::{End, MS};
use quorate_stdx::{Mono, Offset, ReplId};

use super::Server;
use super::data::{Entry, Log, Moment};
use crate::env::{Env, Message, Purpose, Socket, Timer, host_at, ip_of, voter_at};
use crate::folder::Image;
use crate::keys::Keys;

/// A replica tells its machine at most this often that the stream flows.
const NEWS: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Links {
    /// The options of connections that have not sent PSYNC yet.
    introductions: BTreeMap<u64, Introduction>,
    pub(super) peers: BTreeMap<u64, Peer>,
    snapshots: BTreeMap<SnapshotId, Image>,
    upstream: Option<Upstream>,
    /// When our primary's stream last began or ended.
    pub(super) streamed_at: Option<Mono>,
    /// Number of full and partial syncs of replicas.
    pub(super) syncs: u64,
    /// Writes are paused, and some replies still wait for replicas.
    pub(super) is_draining: bool,
}

/// A replica of ours.
pub(super) struct Peer {
    pub(super) host: usize,
    pub(super) member: Option<ReplId>,
    /// The end of the stream that was sent; `None` before the stream.
    pub(super) sent: Option<Offset>,
    pub(super) acked: Offset,
    /// When `acked` last grew.
    pub(super) heard: Option<Mono>,
}

/// The link to our primary.
struct Upstream {
    link: LinkId,
    conn: u64,
    snapshot: Option<Image>,
    /// The machine has asked for the snapshot, and has not been offered it yet.
    receives: bool,
    /// Our snapshot file has writes that the primary lacks.
    must_save: bool,
    streams: bool,
    /// The beginning of a stream may take long, because it has all that the replica has missed.
    applies: bool,
    unapplied: Vec<Entry>,
    noted_at: Mono,
    acked: Offset,
}

impl Links {
    pub(super) fn online(&self) -> impl Iterator<Item = &Peer> + Clone {
        self.peers.values().filter(|peer| peer.sent.is_some())
    }

    /// Whether the replica keeps up with its stream.
    pub(super) fn applies(&self) -> bool {
        self.upstream.as_ref().is_some_and(|upstream| upstream.applies)
    }

    fn upstream(&mut self, link: LinkId) -> Option<&mut Upstream> {
        self.upstream.as_mut().filter(|upstream| upstream.link == link)
    }
}

fn send_line(env: &mut Env, replica: PeerId, line: &str) {
    env.send(replica.0, End::Server, Message::Reply(Reply::parse(line.as_bytes())));
}

impl Server {
    pub(super) fn order(&mut self, env: &mut Env, order: Order) -> Answer {
        env.note(|| format!("is told {order:?}"));
        let by = self.replication.order(order);
        self.run_replication(env);
        self.replication.take_answer(by)
    }

    pub(super) fn run_replication(&mut self, env: &mut Env) {
        while self.has_begun {
            if let Some(output) = self.replication.next_output() {
                if let Some(output) = self.replication.relay(&mut Moment(&mut self.data, env.clock()), output) {
                    self.perform(env, output);
                }
                continue;
            }
            if let Role::Replica(published) = &mut self.data.state.role {
                let link =
                    self.replication.link_state(self.links.upstream.as_ref().is_some_and(|upstream| upstream.streams));
                if std::mem::replace(published, link).up != link.up {
                    self.links.streamed_at = Some(env.mono());
                }
            }
            if self.links.is_draining && self.data.commit_point.is_drained() {
                self.links.is_draining = false;
                self.on_writes_paused(env);
            }
            if !self.replication.step(&Moment(&mut self.data, env.clock())) {
                return;
            }
        }
    }

    fn perform(&mut self, env: &mut Env, output: Output) {
        let data = &mut self.data;
        match output {
            Output::OpenLog { at } => {
                (data.log, data.written) = (Some(Log { start: at, entries: Vec::new() }), at);
                data.commit_point.committed = data.commit_point.committed.map(|_| Offset(0));
            }
            Output::CloseLog => data.close_log(env.mono()),
            Output::Role(quorate_replication::Role::Primary) => (data.state.role, data.primary) = (Role::Primary, None),
            Output::Role(quorate_replication::Role::Replica { of }) => {
                (data.state.role, data.primary) = (Role::Replica(LinkState::default()), Some(host_at(&of.host)));
            }
            Output::Adopt(history) => data.history = history,
            Output::PauseWrites => (data.state.hands_over, self.links.is_draining) = (true, true),
            Output::ResumeWrites => data.state.hands_over = false,
            Output::Answer { .. } => unreachable!("the node keeps the answers"),
            Output::Announce(event) => {
                self.links.syncs +=
                    u64::from(matches!(event, Event::Peer(PeerEvent::Continues { .. } | PeerEvent::NeedsAll { .. })));
                env.note(|| event.to_string());
            }
            Output::Primary(output) => self.perform_as_primary(env, output),
            Output::Replica(output) => self.perform_as_replica(env, output),
        }
    }

    // ---- our replicas -----------------------------------------------------------------------------------

    fn tell_primary(&mut self, input: primary::Input) {
        self.replication.inputs.push_back(Input::Primary(input));
    }

    fn perform_as_primary(&mut self, env: &mut Env, output: primary::Output) {
        use primary::Output as P;
        match output {
            P::Continue { replica, id } => send_line(env, replica, &wire::continue_line(id)),
            P::FullResync { replica, id, at, .. } => send_line(env, replica, &wire::full_resync_line(id, at)),
            P::Refuse { replica, why } => {
                self.links.peers.remove(&replica.0);
                send_line(env, replica, why.line());
            }
            P::TakeSnapshot { id, .. } => {
                self.links.snapshots.insert(id, self.data.image());
                self.replication
                    .inputs
                    .push_front(Input::Primary(primary::Input::SnapshotTaken { id, at: self.data.end() }));
            }
            P::SendSnapshot { id, replica, framing } => {
                send_line(env, replica, &framing.line());
                env.within(100 * MS, Timer::SnapshotSent(id, replica));
            }
            P::EndSnapshot { id } => drop(self.links.snapshots.remove(&id)),
            P::StreamFrom { replica, from } => {
                self.links.peers.entry(replica.0).and_modify(|peer| peer.sent = Some(from));
            }
            P::KeepAlive { replica } => send_line(env, replica, ""),
            P::Drop { replica, .. } => {
                self.links.peers.remove(&replica.0);
                env.close(replica.0, End::Server);
            }
            P::PingReplicas => self.data.apply(env.mono(), Entry::Ping),
            P::AskAcks => {
                self.data.apply(env.mono(), Entry::GetAck);
                self.data
                    .backlog()
                    .into_iter()
                    .for_each(|held| self.replication.inputs.push_front(Input::Fed { held }));
            }
            P::WaitOver { .. } | P::GoodReplicas(_) => {}
        }
    }

    pub(super) fn on_snapshot_sent(&mut self, env: &mut Env, id: SnapshotId, replica: PeerId) {
        if let Some(image) = self.links.snapshots.get(&id).filter(|_| self.links.peers.contains_key(&replica.0)) {
            env.send(replica.0, End::Server, Message::Snapshot(image.clone()));
            self.tell_primary(primary::Input::SnapshotSent { id, replica });
        }
    }

    pub(super) fn flush_stream(&mut self, env: &mut Env) {
        let (Some(log), end) = (&self.data.log, self.data.end()) else { return };
        for (conn, peer) in &mut self.links.peers {
            if let Some(sent) = peer.sent.filter(|sent| *sent < end) {
                env.send(*conn, End::Server, Message::Stream(log.entries[(sent.0 - log.start.0) as usize..].to_vec()));
                peer.sent = Some(end);
            }
        }
    }

    pub(super) fn on_replica(&mut self, env: &mut Env, socket: Socket, message: Option<Message>) {
        let replica = PeerId(socket.conn);
        match message {
            Some(Message::Request(Request::Ack { applied, fsynced })) => {
                let Some(peer) = self.links.peers.get_mut(&socket.conn) else { return };
                if applied > peer.acked || peer.heard.is_none() {
                    (peer.acked, peer.heard) = (applied, Some(env.mono()));
                }
                self.count_acks();
                self.tell_primary(primary::Input::Acked { replica, applied, fsynced });
            }
            Some(Message::Request(Request::KeepAlive)) => self.tell_primary(primary::Input::Heard { replica }),
            Some(Message::Request(Request::Info)) => {
                env.send(
                    socket.conn,
                    End::Server,
                    Message::Reply(Reply::Info(Origin::parse(self.info(env).as_bytes()))),
                );
            }
            Some(Message::Request(request)) => {
                if let Some(line) = self.on_handshake(env, socket, &request) {
                    send_line(env, replica, &line);
                }
            }
            None => self.forget_replica(socket.conn),
            Some(_) => {}
        }
    }

    fn forget_replica(&mut self, conn: u64) {
        self.links.introductions.remove(&conn);
        if self.links.peers.remove(&conn).is_some() {
            self.tell_primary(primary::Input::Left { replica: PeerId(conn) });
        }
    }

    /// Returns the reply, unless the machine gives it.
    fn on_handshake(&mut self, env: &mut Env, socket: Socket, request: &Request) -> Option<String> {
        let mut bytes = Vec::new();
        request.encode(&mut bytes);
        let words: Vec<&[u8]> =
            bytes.split(|byte| *byte == b'\n').skip(2).step_by(2).map(<[u8]>::trim_ascii_end).collect();
        let line = match &words[..] {
            [b"REPLCONF", b"cluster-primary", id]
                if self.cluster().is_some_and(|machine| machine.id().digits() == *id) =>
            {
                "+OK"
            }
            [b"REPLCONF", b"cluster-primary", _] => "-WRONGNODE",
            [b"REPLCONF", options @ ..] => {
                let introduction = self.links.introductions.entry(socket.conn).or_default();
                introduction.replconf(options).expect("the machine sends valid options");
                let is_plain = options.contains(&&b"sync-shard"[..]) && !self.data.commit_point.is_on();
                if is_plain { "-ERR sync-replication is off on this server" } else { "+OK" }
            }
            _ if self.data.state.is_loading => "-LOADING",
            [b"PSYNC", id, next, rest @ ..] => {
                let psync = Psync::parse(id, next, rest).expect("the machine writes numbers");
                return self.on_psync(env, socket, psync).err().map(|error| format!("-{error}"));
            }
            _ => "+PONG",
        };
        Some(line.to_owned())
    }

    fn on_psync(&mut self, env: &mut Env, socket: Socket, psync: Psync) -> Result<(), &'static str> {
        let introduction = self.links.introductions.get(&socket.conn).cloned().unwrap_or_default();
        let needs_all = matches!(resync(&self.data.history, self.data.backlog(), &psync), Resync::Full(_));
        let member = introduction.member.filter(|_| self.data.commit_point.is_on());
        let mut earlier = self.replication.machine.view(env.clock()).replicas;
        earlier.retain(|view| {
            member.is_some() && self.links.peers.get(&view.id.0).is_some_and(|peer| peer.member == member)
        });
        let application = Application {
            introduction: &introduction,
            addr: &voter_at(socket.peer),
            needs_all,
            other_lag: earlier.iter().filter(|view| host_at(&view.addr.host) != socket.peer).map(|view| view.lag).min(),
            view: self.sync_set.as_ref().and_then(|thread| thread.view.as_ref()),
            lease: self.data.commit_point.lease,
            is_clustered: self.data.state.is_clustered,
        };
        self.data.commit_point.leadership.admit(&application, env.mono())?;
        for view in earlier {
            env.close(view.id.0, End::Server);
            self.forget_replica(view.id.0);
        }
        if let Some(machine) = self.cluster() {
            quorate_node::cluster::admit(machine, needs_all)?;
        }
        let peer = Peer { host: socket.peer, member: introduction.member, sent: None, acked: Offset(0), heard: None };
        self.links.peers.insert(socket.conn, peer);
        let (replica, ip) = (PeerId(socket.conn), ip_of(socket.peer));
        self.tell_primary(primary::Input::Asked { replica, ip, asks: Asks::Psync(psync), introduction });
        Ok(())
    }

    // ---- our primary ------------------------------------------------------------------------------------

    fn tell_replica(&mut self, input: replica::Input) {
        self.replication.inputs.push_back(Input::Replica(input));
    }

    fn perform_as_replica(&mut self, env: &mut Env, output: replica::Output) {
        use replica::Output as R;
        let (R::Connect { link, .. }
        | R::Disconnect { link }
        | R::Send { link, .. }
        | R::Acknowledge { link, .. }
        | R::Receive { link, .. }
        | R::SetAside { link, .. }
        | R::Load { link, .. }
        | R::AbortLoad { link }
        | R::Stream { link, .. }) = output;
        match (output, self.links.upstream.as_mut().filter(|upstream| upstream.link == link)) {
            (R::Connect { to, .. }, _) => {
                let conn = env.dial(host_at(&to.host), Purpose::Replication(link));
                let (noted_at, acked, unapplied) = (env.mono(), Offset(0), Vec::new());
                self.links.upstream = Some(Upstream {
                    link,
                    conn,
                    snapshot: None,
                    receives: false,
                    must_save: false,
                    streams: false,
                    applies: false,
                    unapplied,
                    noted_at,
                    acked,
                });
            }
            (_, None) => {}
            (R::Disconnect { .. }, Some(upstream)) => {
                env.close(upstream.conn, End::Client);
                (self.links.upstream, self.data.state.is_loading) = (None, false);
            }
            (R::Send { request, .. } | R::Acknowledge { request, .. }, Some(upstream)) => {
                env.send(upstream.conn, End::Client, Message::Request(request));
            }
            (R::Receive { .. }, Some(upstream)) => upstream.receives = true,
            (R::SetAside { tail, .. }, Some(upstream)) => {
                let result = self.data.set_aside(env, tail, upstream.snapshot.as_ref().expect("it was offered"));
                self.tell_replica(replica::Input::SetAside { link, result });
            }
            (R::Load { is_covered, .. }, Some(upstream)) => {
                upstream.must_save = !is_covered;
                self.data.check_replacement(env, upstream.snapshot.as_ref().expect("it was offered"));
                (self.data.keys, self.data.writes, self.data.state.is_loading) =
                    (Keys::default(), Keys::default(), true);
                env.within(100 * MS, Timer::SnapshotLoaded(link));
            }
            (R::AbortLoad { .. }, Some(upstream)) => (upstream.snapshot, upstream.receives) = (None, false),
            (R::Stream { .. }, Some(upstream)) => {
                (upstream.streams, self.links.streamed_at) = (true, Some(env.mono()));
                self.data.is_given_up = false;
                let longest = [MS, MS, MS, 400 * MS][env.dice.below(4) as usize];
                env.within(longest, Timer::Apply(link));
            }
        }
    }

    pub(super) fn on_upstream(&mut self, env: &mut Env, link: LinkId, message: Option<Message>) {
        let Some(upstream) = self.links.upstream(link) else { return };
        match message {
            Some(Message::Opened) => self.tell_replica(replica::Input::LinkUp { link }),
            Some(Message::Reply(reply)) => self.tell_replica(replica::Input::Replied { link, reply }),
            Some(Message::Snapshot(image)) if upstream.receives => {
                let (theirs, ours, lineage) = (Some(image.keys.len()), self.data.keys.len(), image.lineage.clone());
                (upstream.snapshot, upstream.receives) = (Some(image), false);
                self.tell_replica(replica::Input::Offered { link, theirs, ours, lineage });
            }
            Some(Message::Snapshot(_)) => {}
            Some(Message::Stream(entries)) => {
                upstream.unapplied.extend(entries);
                self.apply_stream(env, link);
            }
            _ => self.tell_replica(replica::Input::LinkDown { link, why: "closed".to_owned() }),
        }
    }

    pub(super) fn on_snapshot_loaded(&mut self, env: &mut Env, link: LinkId) {
        let Some(upstream) = self.links.upstream(link) else { return };
        let (Some(image), must_save) = (upstream.snapshot.take(), upstream.must_save) else { return };
        self.data.writes = image.writes;
        (self.data.loaded_keys, self.data.keys, self.data.state.is_loading) = (image.keys.len(), image.keys, false);
        self.tell_replica(replica::Input::Loaded {
            link,
            lineage: image.lineage,
            has_keys: !self.data.keys.is_empty(),
        });
        self.run_replication(env);
        if must_save {
            self.save();
        }
        // The append-only file is written anew.
        if self.data.folder.settings.persistence.appends() {
            self.data.folder.save(Some(self.data.image()));
        }
    }

    pub(super) fn begin_to_apply(&mut self, env: &mut Env, link: LinkId) {
        self.links.upstream(link).into_iter().for_each(|upstream| upstream.applies = true);
        self.apply_stream(env, link);
    }

    fn apply_stream(&mut self, env: &mut Env, link: LinkId) {
        let Some(upstream) = self.links.upstream(link).filter(|upstream| upstream.applies) else { return };
        let (entries, is_news) = (std::mem::take(&mut upstream.unapplied), env.mono().since(upstream.noted_at) >= NEWS);
        let applied = self.data.acknowledgeable(self.data.end().advance(entries.len()));
        if self.data.commit_point.is_on() && std::mem::replace(&mut upstream.acked, applied) != applied {
            env.send(upstream.conn, End::Client, Message::Request(Request::Ack { applied, fsynced: None }));
        }
        if is_news {
            upstream.noted_at = env.mono();
            self.tell_replica(replica::Input::Heard { link, read: 0 });
        }
        for entry in entries {
            match &entry {
                Entry::GetAck => self.tell_replica(replica::Input::AckWanted { link }),
                Entry::SlotStates(states) => {
                    self.tell_cluster(env, quorate_cluster::Input::SlotStates((**states).clone()))
                }
                Entry::Set(_) | Entry::Delete(_) | Entry::Remove { .. } | Entry::Ping => {}
            }
            self.data.apply(env.mono(), entry);
        }
    }
}
