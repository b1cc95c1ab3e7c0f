//! Performs the machine's outputs: on sockets, threads, the log and the published state.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_gateway::feed::RecentMessages;
use quorate_node::LinkState;
use quorate_node::replication::Successor;
use quorate_replication::primary::{self, Goal, WaitEnd};
use quorate_replication::wire::{continue_line, full_resync_line};
use quorate_replication::{Event, FullReason, Input, Output, PeerEvent, PeerId, Role, WaitId, replica};

use super::link::Go;
use super::state::{Inner, Wait};
use super::upstream;
use crate::control::events;
use crate::control::server::Server;
use crate::data::clients::client::ClientId;
use crate::data::clients::sessions::Everyone;
use crate::data::mailbox::ThreadMessage;
use crate::data::published::Role as PublishedRole;
use crate::data::push::maintenance::Event as Planned;
use crate::os::log;

/// `REPLCONF GETACK *`
const GETACK: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n";
/// `PING`
const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

impl Inner {
    /// Whether the data plane must stand still for an output.
    pub(super) fn needs_exclusive(&self, output: &Output) -> bool {
        match output {
            Output::OpenLog { .. }
            | Output::CloseLog
            | Output::Role(_)
            | Output::Adopt(_)
            | Output::RecordTerm(_)
            | Output::PauseWrites
            | Output::ResumeWrites
            | Output::Primary(primary::Output::TakeSnapshot { .. }) => true,
            Output::Replica(replica::Output::Disconnect { link }) => {
                self.upstream.as_ref().is_some_and(|upstream| upstream.link == *link && upstream.streams())
            }
            Output::Answer { .. } | Output::Announce(_) | Output::Primary(_) | Output::Replica(_) => false,
        }
    }

    pub(super) fn perform(&mut self, server: &Arc<Server>, everyone: Option<&mut Everyone<'_, '_>>, output: Output) {
        match output {
            Output::OpenLog { at } => {
                server.aof.before_restart(server);
                server.commit_point.on_new_log();
                let tail = std::mem::take(&mut self.tail);
                let backlog = server.config.load().replication.backlog_size;
                server.replog.open_behind(at, server.stream.db(), tail.into_past(), backlog);
                if self.upstream.as_ref().is_some_and(|upstream| upstream.is_rewound.load(Ordering::Acquire)) {
                    let everyone = everyone.expect("a log is opened with exclusive access");
                    crate::persist::aof::start::reopen(server, everyone.exclusive());
                }
                server.aof.after_restart(server);
            }
            Output::CloseLog => {
                server.aof.suspend(server);
                server.replog.close();
                server.fence_grants();
                if let Some(set) = &server.sync_set {
                    set.on_log_closed(server);
                }
            }
            Output::Role(role) => {
                // The stream of a new primary must meet only committed data.
                everyone.expect("a change of role has exclusive access").exclusive().drop_drafts();
                events::on_role(server, &role);
                self.publish_role(server, &role);
                server.fence_grants();
            }
            Output::Adopt(history) => {
                server.history.store(Arc::new(history));
                server.aof.renamed(server);
                server.fence_grants();
            }
            Output::RecordTerm(history) => {
                server.history.store(Arc::new(history));
                server.aof.record_term(server);
            }
            Output::PauseWrites => {
                server.publish(|next| next.handover = true);
                server.maintenance.announce(server, Planned::FailingOver);
                self.drain = super::drain::Drain::begin(server);
                if self.drain.is_none() {
                    self.part.inputs.push_front(Input::WritesPaused);
                }
            }
            Output::ResumeWrites => {
                server.publish(|next| next.handover = false);
                server.maintenance.end_failover(server);
                server.send_to_all(|| ThreadMessage::Resume);
            }
            Output::Answer { .. } => unreachable!("the node keeps the answers"),
            Output::Announce(event) => announce(server, &event),
            Output::Primary(output) => self.perform_primary(server, everyone, output),
            Output::Replica(output) => self.perform_replica(server, everyone, output),
        }
    }

    pub(super) fn link_state(&self) -> LinkState {
        self.part.link_state(self.upstream.as_ref().is_some_and(|upstream| upstream.streams()))
    }

    fn publish_role(&mut self, server: &Arc<Server>, role: &Role) {
        let published = match role {
            Role::Primary => PublishedRole::Primary,
            Role::Replica { .. } => PublishedRole::Replica(server.following()),
        };
        self.told_link = LinkState::default();
        let leads = published == PublishedRole::Primary;
        server.replog.set_leading(leads);
        log::set_role(if leads { b'M' } else { b'S' });
        server.publish(|next| next.role = published);
        server.own_expiries.clear();
        self.note_primary(server, role);
        if !leads {
            crate::data::waiters::release_all(server);
        }
    }

    /// Records our primary in the configuration, for CONFIG GET and CONFIG REWRITE.
    fn note_primary(&self, server: &Server, role: &Role) {
        server.config.rcu(|config| {
            let mut config = quorate_config::Config::clone(config);
            config.replication.primary = match role {
                Role::Primary => None,
                Role::Replica { of } => {
                    Some(quorate_config::Primary { host: of.host.as_bytes().into(), port: of.port })
                }
            };
            config
        });
    }

    pub(super) fn publish_link(&mut self, server: &Arc<Server>) {
        let LinkState { up, has_history, is_stuck, accepted } = self.link_state();
        if up != self.told_link.up {
            note_streaming(server);
            server.commit_point.on_stream(server, up && self.part.machine.has_plain_primary());
        }
        self.told_link = LinkState { up, has_history, is_stuck, accepted };
        server.publish(|next| {
            if let PublishedRole::Replica(following) = &mut next.role {
                following.link_up = up;
                following.has_history = has_history;
                following.is_stuck = is_stuck;
                following.accepted = accepted;
            }
        });
        // After a crash of our primary, the failover waits for the end of its stream.
        if let Some(node) = server.node() {
            node.wake();
        }
    }

    fn perform_primary(
        &mut self,
        server: &Arc<Server>,
        everyone: Option<&mut Everyone<'_, '_>>,
        output: primary::Output,
    ) {
        use primary::Output as P;
        let peer = |replica: PeerId| server.replicas.get(ClientId(replica.0));
        match output {
            P::Continue { replica, id } => {
                if let Some(link) = peer(replica) {
                    link.write_line(format!("{}\r\n", continue_line(id)).as_bytes());
                }
            }
            P::FullResync { replica, id, at, line } => {
                let Some(link) = peer(replica) else { return };
                let is_held = link.try_hold_log(&server.replog, at);
                if !is_held && !link.is_download {
                    server.condemn(link.client);
                } else if line {
                    link.write_line(format!("{}\r\n", full_resync_line(id, at)).as_bytes());
                }
            }
            P::Refuse { replica, why } => self.refuse(server, ClientId(replica.0), why.line()),
            P::TakeSnapshot { .. } => {
                let everyone = everyone.expect("a snapshot is begun alone");
                self.take_snapshot(server, everyone.exclusive(), output);
            }
            P::SendSnapshot { id, replica, framing } => {
                if let Some(link) = peer(replica) {
                    self.send_snapshot(server, id, link, framing);
                }
            }
            P::EndSnapshot { id } => self.end_snapshot(server, id),
            P::StreamFrom { replica, from } => {
                let Some(link) = peer(replica) else { return };
                // The log may have moved on since the decision. Then the replica reconnects and asks again.
                let is_held = link.try_hold_log(&server.replog, from);
                if is_held {
                    link.go_online(&server.replog);
                } else {
                    server.condemn(link.client);
                }
            }
            P::KeepAlive { replica } => {
                if let Some(link) = peer(replica) {
                    link.write_line(b"\n");
                }
            }
            P::Drop { replica, .. } => {
                let client = ClientId(replica.0);
                server.replicas.remove(&server.replog, client);
                server.condemn(client);
            }
            P::PingReplicas => server.append_own_aside(PING),
            P::AskAcks => {
                server.append_own_aside(GETACK);
                if let Some(held) = server.replog.backlog() {
                    self.part.inputs.push_front(Input::Fed { held });
                }
            }
            P::WaitOver { id, local, replicas, why } => self.end_wait(server, id, local, replicas, why),
            P::GoodReplicas(count) => server.replicas.set_good_count(count),
        }
    }

    /// Sends the reply to a client that waited for acknowledgements.
    fn end_wait(&mut self, server: &Server, id: WaitId, local: bool, replicas: usize, why: WaitEnd) {
        let Some(Wait { goal, deadline }) = self.waits.remove(&id) else { return };
        let reply = match why {
            WaitEnd::RoleChanged if self.part.successor() == Successor::First => {
                let request = wait_request(goal, deadline.map(|at| at.since(server.mono())));
                server.send_to_client(ClientId(id.0), |client| ThreadMessage::Repeat { client, request });
                return;
            }
            WaitEnd::RoleChanged => crate::data::waiters::UNBLOCKED.to_vec(),
            WaitEnd::NoFile => {
                b"-ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.\r\n".to_vec()
            }
            // Without an append-only file nothing is on disk, not even up to offset 0.
            _ => wait_reply(goal, local && server.aof.durable_offset().is_some(), replicas),
        };
        server.send_to_client(ClientId(id.0), |client| ThreadMessage::Answer { client, reply });
    }

    /// Refuses a PSYNC. The connection becomes a normal client's again.
    fn refuse(&self, server: &Arc<Server>, client: ClientId, line: &str) {
        server.replicas.remove(&server.replog, client);
        let line = format!("{line}\r\n").into_bytes();
        server.send_to_client(client, |client| ThreadMessage::NoReplica { client, line });
    }

    fn perform_replica(
        &mut self,
        server: &Arc<Server>,
        everyone: Option<&mut Everyone<'_, '_>>,
        output: replica::Output,
    ) {
        use replica::Output as R;
        let ours = |link| self.upstream.as_ref().filter(|upstream| upstream.link == link);
        let go = |link, order| {
            if let Some(upstream) = ours(link) {
                upstream.go(order);
            }
        };
        match output {
            R::Connect { link, to } => match upstream::connect(server, link, to) {
                Ok(upstream) => self.upstream = Some(upstream),
                Err(error) => {
                    let why = format!("can't start a thread: {error}");
                    self.part.inputs.push_back(Input::Replica(replica::Input::LinkDown { link, why }));
                }
            },
            R::Disconnect { link } => {
                if let Some(upstream) = self.upstream.take_if(|upstream| upstream.link == link) {
                    upstream.end(server, everyone);
                }
            }
            R::Send { link, request } => {
                if let Some(upstream) = ours(link) {
                    upstream.report(&server.disk, &request);
                }
            }
            R::Acknowledge { link, request, sure } => {
                if let Some(upstream) = ours(link)
                    && (sure || !upstream.has_unread())
                {
                    upstream.report(&server.disk, &request);
                }
            }
            R::Receive { link, framing } => go(link, Go::Receive(framing)),
            R::Rewind { link, to } => go(link, Go::Rewind(to)),
            R::SetAside { link, tail } => go(link, Go::SetAside(tail)),
            R::Load { link, is_covered } => {
                *server.pubsub.recent_messages.lock() = RecentMessages::since(server.mono());
                go(link, Go::Load { is_covered });
            }
            R::AbortLoad { link } => {
                if let Some(upstream) = ours(link) {
                    upstream.abort();
                }
            }
            R::Stream { link, .. } => {
                note_streaming(server);
                server.pubsub.recent_messages.lock().forget_from(server.replog.end());
                if server.sync_set.is_none() {
                    server.witness.leave_shard();
                }
                go(link, Go::Stream);
            }
        }
    }
}

/// Records that our primary's stream starts or ends now. At this moment we hold its data, however briefly the stream
/// has flowed.
fn note_streaming(server: &Server) {
    server.stream.changed_at.fetch_max(server.mono().0.max(1), Ordering::Relaxed);
}

fn announce(server: &Server, event: &Event) {
    events::on_replication(server, event);
    let counts = &server.control.counts;
    match event {
        Event::Peer(PeerEvent::Continues { .. }) => {
            counts.partial.fetch_add(1, Ordering::Relaxed);
            counts.ever.fetch_add(1, Ordering::Relaxed);
        }
        Event::Peer(PeerEvent::NeedsAll { reason, .. }) => {
            counts.full.fetch_add(1, Ordering::Relaxed);
            counts.ever.fetch_add(1, Ordering::Relaxed);
            if *reason != FullReason::Requested {
                counts.refused.fetch_add(1, Ordering::Relaxed);
            }
        }
        _ => {}
    }
    match event.level() {
        quorate_replication::Level::Notice => log::notice(&events::log_line(server, event)),
        quorate_replication::Level::Warning => log::warning(&events::log_line(server, event)),
    }
}

/// Encodes a WAIT or WAITAOF for the time that is `left`; `None` waits forever.
fn wait_request(goal: Goal, left: Option<std::time::Duration>) -> Vec<u8> {
    let replicas = goal.replicas.to_string();
    let millis = left.map_or(0, |left| left.as_millis().max(1)).to_string();
    let local = if goal.local { "1" } else { "0" };
    let words: &[&str] =
        if goal.durable { &["WAITAOF", local, &replicas, &millis] } else { &["WAIT", &replicas, &millis] };
    let mut request = Vec::new();
    quorate_resp::encode_request(&mut request, words);
    request
}

/// Encodes the reply of WAIT, or of WAITAOF if `goal` is about disks.
pub(super) fn wait_reply(goal: Goal, local: bool, replicas: usize) -> Vec<u8> {
    let mut reply = Vec::new();
    if goal.durable {
        quorate_resp::push_multibulk(&mut reply, 2);
        quorate_resp::push_int(&mut reply, i64::from(local));
    }
    quorate_resp::push_int(&mut reply, replicas as i64);
    reply
}
