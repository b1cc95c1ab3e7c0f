//! Performs the outputs of replication, and serves both ends of its links.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_node::leadership::Application;
use quorate_node::{LinkState, Role};
use quorate_replication::primary::{self, Asks, Target};
use quorate_replication::wire::{self, KEEP_YOUR_DATA, Origin, Reply, Request};
use quorate_replication::{
    Answer, Event, Input, Introduction, LinkId, Order, Output, PeerEvent, PeerId, Psync, Resync, SnapshotId, WaitId,
    replica, resync,
};
use quorate_sim::{End, MS};
use quorate_stdx::{Mono, Offset, ReplId};

use super::Server;
use super::data::{Entry, Log, Moment};
use crate::Bug;
use crate::directory::Image;
use crate::env::{Env, Message, Purpose, Socket, Timer, host_at, ip_of, voter_at};
use crate::keys::{Key, Keys};

/// The digest of a dataset that is being replaced, or that has got half of an entry. No primary has had it.
const DAMAGED: u64 = u64::MAX;
/// A replica tells its machine at most this often that the stream flows.
const NEWS: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Links {
    /// The options of connections that have not sent PSYNC yet.
    introductions: BTreeMap<u64, Introduction>,
    pub(super) peers: BTreeMap<u64, Peer>,
    pub(super) snapshots: BTreeMap<SnapshotId, Image>,
    upstream: Option<Upstream>,
    group_commit: quorate_node::group_commit::GroupCommit,
    /// When the writes that wait for the next group are sent at the latest.
    pub(super) group_due_at: Option<Mono>,
    /// When our primary's stream last began or ended.
    pub(super) streamed_at: Option<Mono>,
    /// Number of full and partial syncs of replicas.
    pub(super) syncs: u64,
    pub(super) full_syncs: u64,
    /// Writes are paused, and some replies still wait for replicas.
    pub(super) is_draining: bool,
    /// Writes are held for a handover that isn't the machine's.
    pub(super) is_held: bool,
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
    pub(super) ack_timer: quorate_node::sync_set::AckTimer,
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
    unapplied: Vec<(Entry, u64)>,
    noted_at: Mono,
    acked: Offset,
}

impl Upstream {
    fn new(link: LinkId, conn: u64, now: Mono) -> Upstream {
        Upstream {
            link,
            conn,
            snapshot: None,
            receives: false,
            must_save: false,
            streams: false,
            applies: false,
            unapplied: Vec::new(),
            noted_at: now,
            acked: Offset(0),
        }
    }
}

impl Links {
    pub(super) fn online(&self) -> impl Iterator<Item = &Peer> + Clone {
        self.peers.values().filter(|peer| peer.sent.is_some())
    }

    /// Whether the replica keeps up with its stream.
    pub(super) fn applies(&self) -> bool {
        self.upstream.as_ref().is_some_and(|upstream| upstream.applies)
    }

    /// The connection to our primary.
    pub(super) fn upstream_conn(&self) -> Option<u64> {
        self.upstream.as_ref().map(|upstream| upstream.conn)
    }

    fn upstream(&mut self, link: LinkId) -> Option<&mut Upstream> {
        self.upstream.as_mut().filter(|upstream| upstream.link == link)
    }
}

fn send_line(env: &mut Env, replica: PeerId, line: &str) {
    env.send(replica.0, End::Server, Message::Reply(Box::new(Reply::parse(line.as_bytes()))));
}

impl Server {
    /// Unlike a command, it is also obeyed while a snapshot is loaded.
    pub(crate) fn order(&mut self, env: &mut Env, order: Order) -> Answer {
        env.note(|| format!("is told {order:?}"));
        self.audit_order(env, &order);
        let by = self.replication.order(order);
        self.run_replication(env);
        self.replication.take_answer(by)
    }

    /// Begins or ends a hold of writes, as a cluster does for a handover. It may ask for acknowledgements at any time.
    pub(crate) fn hold_writes(&mut self, held: bool) {
        self.data.state.hands_over = held;
        self.links.is_held = held;
        self.replication.inputs.push_back(Input::WritesHeld { held });
        self.tell_primary(primary::Input::AcksWanted);
    }

    pub(crate) fn holds_writes(&self) -> bool {
        self.links.is_held
    }

    /// WAIT, after the write of `key`.
    pub(crate) fn wait(&mut self, env: &Env, key: Key, replicas: usize, timeout: u64) {
        let goal = primary::Goal { offset: self.data.end(), replicas, durable: false, local: false };
        let deadline = Some(env.mono() + Duration::from_micros(timeout));
        self.tell_primary(primary::Input::Wait { id: WaitId(key.into()), goal, deadline });
    }

    pub(super) fn run_replication(&mut self, env: &mut Env) {
        while self.has_begun {
            if let Some(output) = self.replication.next_output() {
                if let Some(output) =
                    self.replication.relay(&mut Moment { data: &mut self.data, now: env.clock() }, output)
                {
                    self.audit_output(env, &output);
                    self.perform(env, output);
                }
                continue;
            }
            self.audit_state(env);
            if let Role::Replica(published) = &mut self.data.state.role {
                let link =
                    self.replication.link_state(self.links.upstream.as_ref().is_some_and(|upstream| upstream.streams));
                if std::mem::replace(published, link).up != link.up {
                    self.data.leases.held.end(env.mono());
                    self.links.streamed_at = Some(env.mono());
                }
            }
            if self.links.is_draining && self.data.commit_point.is_drained() {
                self.links.is_draining = false;
                self.on_writes_paused(env);
            }
            if !self.replication.step(&Moment { data: &mut self.data, now: env.clock() }) {
                return;
            }
        }
    }

    fn perform(&mut self, env: &mut Env, output: Output) {
        let data = &mut self.data;
        match output {
            Output::OpenLog { at } => {
                data.log = Some(Log { start: at, entries: Vec::new() });
                data.written = at;
                data.commit_point.committed = data.commit_point.committed.map(|_| Offset(0));
            }
            Output::CloseLog => data.close_log(env.mono()),
            Output::Role(quorate_replication::Role::Primary) => {
                data.state.role = Role::Primary;
                data.primary = None;
            }
            Output::Role(quorate_replication::Role::Replica { of }) => {
                data.state.role = Role::Replica(LinkState::default());
                data.primary = Some(host_at(&of.host));
            }
            Output::Adopt(history) | Output::RecordTerm(history) => data.history = history,
            Output::PauseWrites => {
                data.state.hands_over = true;
                self.links.is_draining = true;
            }
            Output::ResumeWrites => data.state.hands_over = false,
            Output::Answer { .. } => unreachable!("the node keeps the answers"),
            Output::Announce(event) => {
                self.links.syncs +=
                    u64::from(matches!(event, Event::Peer(PeerEvent::Continues { .. } | PeerEvent::NeedsAll { .. })));
                self.links.full_syncs += u64::from(matches!(event, Event::Peer(PeerEvent::NeedsAll { .. })));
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
            P::TakeSnapshot { id, target, .. } => self.take_snapshot(env, id, target),
            P::SendSnapshot { id, replica, framing } => {
                send_line(env, replica, &framing.line());
                env.within(env.pace.transfer, Timer::SnapshotSent(id, replica));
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
            P::PingReplicas => self.data.apply(env, Entry::Ping),
            P::AskAcks => {
                self.data.apply(env, Entry::GetAck);
                if let Some(held) = self.data.backlog() {
                    self.replication.inputs.push_front(Input::Fed { held });
                }
            }
            P::WaitOver { .. } | P::GoodReplicas(_) => {}
        }
    }

    fn take_snapshot(&mut self, env: &mut Env, id: SnapshotId, target: Target) {
        if !self.links.snapshots.is_empty() {
            env.fail("an earlier snapshot still holds the log".to_owned());
        }
        let fails = env.one_in(env.odds.failed_snapshot);
        if fails {
            self.replication.inputs.push_front(Input::Primary(primary::Input::SnapshotFailed { id }));
        } else if target == Target::Disk {
            env.within(env.pace.snapshot, Timer::SnapshotWritten(id));
        }
        // Every other failure comes after the snapshot has begun.
        if !fails || env.one_in(2) {
            self.links.snapshots.insert(id, self.data.image());
            self.replication
                .inputs
                .push_front(Input::Primary(primary::Input::SnapshotTaken { id, at: self.data.end() }));
        }
    }

    pub(super) fn on_snapshot_written(&mut self, id: SnapshotId) {
        if let Some(image) = self.links.snapshots.get(&id) {
            self.tell_primary(primary::Input::SnapshotWritten { id, bytes: 100 + image.keys.len() });
        }
    }

    pub(super) fn on_snapshot_sent(&mut self, env: &mut Env, id: SnapshotId, replica: PeerId) {
        if let Some(image) = self.links.snapshots.get(&id).filter(|_| self.links.peers.contains_key(&replica.0)) {
            env.send(replica.0, End::Server, Message::Snapshot(Box::new(image.clone())));
            self.tell_primary(primary::Input::SnapshotSent { id, replica });
        }
    }

    pub(super) fn flush_stream(&mut self, env: &mut Env) {
        self.links.group_due_at = None;
        let Some(log) = &self.data.log else { return };
        let end = self.data.end();
        let now = env.mono();
        let group_commit = &mut self.links.group_commit;
        let round_trip = std::time::Duration::from_micros(2 * env.net.delay.least);
        group_commit.on_measured(self.data.directory.settings.fsync_time, round_trip);
        if self.data.state.leads()
            && let Some(committed) = self.data.commit_point.committed
            && let Some(delay) = group_commit.delay(now, committed, end)
        {
            self.links.group_due_at = Some(now + delay);
            return;
        }
        group_commit.on_sending(now, end);
        for (conn, peer) in &mut self.links.peers {
            if let Some(sent) = peer.sent.filter(|sent| *sent < end) {
                let mut entries = &log.entries[(sent.0 - log.start.0) as usize..];
                // A replica may get a receipt without its effects.
                if self.client_port.is_some() && entries.len() > 1 && env.one_in(2) {
                    let len = 1 + env.dice.below(entries.len() as u64 - 1) as usize;
                    env.send(*conn, End::Server, Message::Stream(entries[..len].to_vec()));
                    entries = &entries[len..];
                }
                env.send(*conn, End::Server, Message::Stream(entries.to_vec()));
                peer.sent = Some(end);
                peer.ack_timer.on_sent(end, || env.mono());
            }
        }
    }

    pub(super) fn on_replica(&mut self, env: &mut Env, socket: Socket, message: Option<Message>) {
        let replica = PeerId(socket.conn);
        match message {
            Some(Message::Request(Request::Ack { applied, fsynced })) => {
                let Some(peer) = self.links.peers.get_mut(&socket.conn) else { return };
                peer.ack_timer.on_acked(applied, || env.mono());
                if applied > peer.acked || peer.heard.is_none() {
                    peer.acked = applied;
                    peer.heard = Some(env.mono());
                }
                self.count_acks();
                self.tell_primary(primary::Input::Acked { replica, applied, fsynced });
            }
            Some(Message::Request(Request::KeepAlive)) => self.tell_primary(primary::Input::Heard { replica }),
            Some(Message::Request(Request::Info)) => {
                let reply = Reply::Info(Origin::parse(self.info(env).as_bytes()));
                env.send(socket.conn, End::Server, Message::Reply(Box::new(reply)));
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
        };
        match self.data.commit_point.leadership.admit(&application, env.mono()) {
            Err(KEEP_YOUR_DATA) if env.bug == Some(Bug::ReplacesFreely) => {}
            verdict => verdict?,
        }
        for view in earlier {
            env.close(view.id.0, End::Server);
            self.forget_replica(view.id.0);
        }
        if let Some(machine) = self.cluster() {
            quorate_node::cluster::admit(machine, needs_all)?;
        }
        let peer = Peer {
            host: socket.peer,
            member: introduction.member,
            sent: None,
            acked: Offset(0),
            heard: None,
            ack_timer: Default::default(),
        };
        self.links.peers.insert(socket.conn, peer);
        self.audit_psync(env, socket.peer);
        let replica = PeerId(socket.conn);
        let ip = ip_of(socket.peer);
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
        | R::Rewind { link, .. }
        | R::SetAside { link, .. }
        | R::Load { link, .. }
        | R::AbortLoad { link }
        | R::Stream { link, .. }) = output;
        match (output, self.links.upstream.as_mut().filter(|upstream| upstream.link == link)) {
            (R::Connect { to, .. }, _) => {
                let conn = env.dial(host_at(&to.host), Purpose::Replication(link));
                self.links.upstream = Some(Upstream::new(link, conn, env.mono()));
            }
            (_, None) => {}
            (R::Disconnect { .. }, Some(upstream)) => {
                env.close(upstream.conn, End::Client);
                if upstream.streams {
                    let applied = replica::Input::Applied { link, upto: self.data.end() };
                    self.replication.inputs.push_front(Input::Replica(applied));
                }
                self.links.upstream = None;
                self.data.state.is_loading = false;
            }
            (R::Send { request, .. } | R::Acknowledge { request, .. }, Some(upstream)) => {
                env.send(upstream.conn, End::Client, Message::Request(request));
            }
            (R::Receive { .. }, Some(upstream)) => upstream.receives = true,
            (R::Rewind { to, .. }, Some(upstream)) => {
                upstream.snapshot = self.data.image_at(to);
                let input = match upstream.snapshot {
                    Some(_) => {
                        replica::Input::Offered { link, theirs: None, ours: self.data.keys.len(), lineage: None }
                    }
                    None => replica::Input::LoadFailed { link, why: "rewritten".to_owned(), lasting: false },
                };
                self.tell_replica(input);
            }
            (R::SetAside { tail, .. }, Some(upstream)) => {
                let result = self.data.set_aside(env, tail, upstream.snapshot.as_ref().expect("it was offered"));
                self.tell_replica(replica::Input::SetAside { link, result });
            }
            (R::Load { is_covered, .. }, Some(upstream)) => {
                upstream.must_save = !is_covered;
                self.data.check_replacement(env, upstream.snapshot.as_ref().expect("it was offered"));
                self.data.keys = Keys::default();
                self.data.writes = Keys::default();
                self.data.digest = DAMAGED;
                self.data.state.is_loading = true;
                env.within(env.pace.load, Timer::SnapshotLoaded(link));
            }
            (R::AbortLoad { .. }, Some(upstream)) => {
                upstream.snapshot = None;
                upstream.receives = false;
                self.data.state.is_loading = false;
            }
            (R::Stream { .. }, Some(upstream)) => {
                upstream.streams = true;
                self.links.streamed_at = Some(env.mono());
                self.data.is_given_up = false;
                let longest = [MS, MS, MS, env.pace.catch_up][env.dice.below(4) as usize];
                env.within(longest, Timer::Apply(link));
            }
        }
    }

    pub(super) fn on_upstream(&mut self, env: &mut Env, link: LinkId, message: Option<Message>) {
        let Some(upstream) = self.links.upstream(link) else { return };
        match message {
            Some(Message::Opened) => self.tell_replica(replica::Input::LinkUp { link }),
            Some(Message::Reply(reply)) => self.tell_replica(replica::Input::Replied { link, reply: *reply }),
            Some(Message::Snapshot(image)) if upstream.receives => {
                let theirs = Some(image.keys.len());
                let ours = self.data.keys.len();
                let lineage = image.lineage.clone();
                upstream.snapshot = Some(*image);
                upstream.receives = false;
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
        let Some(image) = upstream.snapshot.take() else { return };
        let must_save = upstream.must_save;
        self.data.writes = image.writes;
        self.data.digest = image.digest;
        self.data.loaded_keys = image.keys.len();
        self.data.keys = image.keys;
        self.data.state.is_loading = false;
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
        if self.data.directory.settings.persistence.appends() {
            self.data.directory.save(Some(self.data.image()));
        }
    }

    pub(super) fn begin_to_apply(&mut self, env: &mut Env, link: LinkId) {
        if let Some(upstream) = self.links.upstream(link) {
            upstream.applies = true;
        }
        self.apply_stream(env, link);
    }

    fn apply_stream(&mut self, env: &mut Env, link: LinkId) {
        let Some(upstream) = self.links.upstream(link).filter(|upstream| upstream.applies) else { return };
        let entries = std::mem::take(&mut upstream.unapplied);
        let is_news = env.mono().since(upstream.noted_at) >= NEWS;
        let applied = self.data.acknowledgeable(self.data.end().advance(entries.len()));
        if self.data.commit_point.is_on() && std::mem::replace(&mut upstream.acked, applied) != applied {
            env.send(upstream.conn, End::Client, Message::Request(Request::Ack { applied, fsynced: None }));
        }
        if is_news {
            upstream.noted_at = env.mono();
            self.tell_replica(replica::Input::Heard { link, read: 0 });
        }
        for (entry, digest) in entries {
            if env.one_in(env.odds.unapplied) {
                return self.fail_to_apply(env, link, &entry);
            }
            match &entry {
                Entry::Recall => self.data.leases.held.end(env.mono()),
                Entry::GetAck => self.tell_replica(replica::Input::AckWanted { link }),
                Entry::SlotStates(states) => {
                    self.tell_cluster(env, quorate_cluster::Input::SlotStates((**states).clone()))
                }
                Entry::Set(_) | Entry::Delete(_) | Entry::Remove { .. } | Entry::Record(_) | Entry::Ping => {}
            }
            self.data.apply(env, entry);
            if self.data.digest != digest {
                env.fail(format!("it has no prefix of its primary's stream at {}", self.data.end()));
            }
        }
    }

    fn fail_to_apply(&mut self, env: &mut Env, link: LinkId, entry: &Entry) {
        let partly = env.one_in(2);
        if partly {
            // Neither the log nor the files get this part.
            self.data.close_log(env.mono());
            self.data.digest = DAMAGED;
            if let Some(key) = entry.number() {
                self.data.keys.set(key, true);
            }
        }
        self.tell_replica(replica::Input::Unapplied { link, why: "'new': ERR unknown command".to_owned(), partly });
    }
}
