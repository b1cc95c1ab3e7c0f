//! The two steps that links add to the turn of a network thread, and the sweep over them.
//!
//! [`Worker::run_links`] comes before the log is handed on, because it runs commands. [`Worker::flush_links`] comes behind the replies
//! to other clients, and runs none.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_route::{End, Health, Malformed, Message, Stop, short_wait};

use crate::data::clients::client::{Blocked, Client, ClientId, Peer, PeerSide, Socket};
use crate::data::clients::plain::{Plain, Task};
use crate::data::forward::links::{Dialer, Incoming, Links, OWN, State};
use crate::data::forward::placement::basis;
use crate::data::forward::{gateway, guest};
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::os::clock::unix_now;
use crate::os::link::Link;
use crate::os::log;

const SWEEP: Duration = Duration::from_millis(100);
/// An owner closes the link of a gateway that is silent for this long. Its blocked guests would take elements that nobody gets.
const GATEWAY_SILENCE: Duration = Duration::from_secs(15);
/// A longer time between two sweeps means that this thread has stood still, which says nothing about a gateway.
const STALL: Duration = Duration::from_secs(2);
/// A script that has become busy answers pings within this time.
const BUSY_MARGIN: Duration = Duration::from_secs(1);

impl Worker {
    /// Longest wait for events that the links allow.
    pub(crate) fn timeout_of_links(&self) -> Duration {
        let links = &self.thread.net.links;
        let now = self.thread.data.mono();
        let timer = links.timers.first().map_or(Duration::MAX, |(at, _)| at.since(now));
        match links.has_work() {
            true => Duration::ZERO,
            false => timer.min(if links.is_restless { SWEEP } else { Duration::MAX }),
        }
    }

    /// Handles the messages that have arrived, and sends the next batches.
    #[inline(never)]
    pub(crate) fn run_links(&mut self) {
        let Thread { data, local, net, now, .. } = &mut self.thread;
        let links = &mut *net.links;
        let now = now.mono;
        let is_due = links.swept_at.is_none_or(|at| now.since(at) >= SWEEP);
        if is_due || !links.topology.is_of(basis(&local.published)) {
            links.topology.follow(basis(&local.published), &data.config.load());
        }
        if let Some(own) = links.incoming.get_mut(&(OWN as u64)) {
            own.wire.pass_to(&mut links.outgoing[OWN].wire);
        }
        for index in 0..links.outgoing.len() {
            self.read_outgoing(index);
        }
        let links = &mut *self.thread.net.links;
        if is_due || links.has_changed || links.topology.has_moved {
            self.sweep_links(is_due);
        }
        self.run_fronts();
        self.run_guests();
    }

    fn run_fronts(&mut self) {
        let links = &mut *self.thread.net.links;
        let now = self.thread.now.mono;
        while let Some(&(_, id)) = links.timers.first().filter(|(at, _)| *at <= now) {
            links.timers.pop_first();
            links.resumed.push(id);
        }
        for id in std::mem::take(&mut links.resumed) {
            self.resume_front(id);
            self.thread.make_way();
        }
        for id in std::mem::take(&mut self.thread.net.links.ready) {
            let Some(client) = self.thread.client(id) else { continue };
            gateway::with(&mut self.thread, &client, |gateway| {
                if let Task::Ready(link) = gateway.front.task {
                    gateway.send_batch(link);
                }
            });
        }
    }

    fn resume_front(&mut self, id: ClientId) {
        let Some(client) = self.thread.client(id) else { return };
        let mut session = self.thread.presence.session(&client);
        let Some(front) = session.front_mut().filter(|front| matches!(front.task, Task::None | Task::Waiting)) else {
            return;
        };
        front.task = Task::None;
        let has_unread = std::mem::take(&mut front.has_unread);
        session.blocked.take_if(|blocked| matches!(blocked, Blocked::OnLink));
        // The parser may have begun with a request that has left the input since.
        session.parser = quorate_resp::RequestParser::default();
        self.go_on(&client);
        if has_unread && self.thread.net.clients.contains(id) {
            self.read(&client, PeerSide::Open);
        }
    }

    fn run_guests(&mut self) {
        let links = &mut *self.thread.net.links;
        if let Some(own) = links.incoming.get_mut(&(OWN as u64)) {
            links.outgoing[OWN].wire.pass_to(&mut own.wire);
        }
        let data = &self.thread.data;
        let published = &self.thread.local.published;
        links.read_incoming(|| Message::End(End { stop: guest::absence(data, published), ..End::default() }));
        while let Some((link, stream, message)) = self.thread.net.links.arrived.pop_front() {
            if self.on_gateway(link, stream, &message) == Err(Malformed) {
                log::warning("Closing a link for the plain port: the gateway has sent an invalid message");
                self.close_incoming(link);
            }
            self.thread.make_way();
        }
        let mut broken = Vec::new();
        let mut stalled = Vec::new();
        for (number, link) in &mut self.thread.net.links.incoming {
            if link.is_broken {
                broken.push(*number);
            }
            if !link.wire.is_full() {
                stalled.append(&mut link.stalled);
            }
        }
        for number in broken {
            self.close_incoming(number);
        }
        for id in stalled {
            let Some(client) = self.thread.client(id) else { continue };
            if let Some(guest) = self.thread.presence.session(&client).guest_mut() {
                guest.is_stalled = false;
            }
            self.queue_write(&client);
        }
    }

    /// Reports the batches that have ended, and writes to the sockets.
    #[inline(never)]
    pub(crate) fn flush_links(&mut self) {
        while let Some(id) = self.thread.net.links.touched.pop() {
            self.end_if_done(id);
        }
        let links = &mut *self.thread.net.links;
        for link in links.incoming.values_mut() {
            link.is_broken |= link.wire.flush().is_err();
        }
        for link in &mut links.outgoing {
            // The next turn first reads the replies that came before the error.
            if link.wire.flush().is_err() {
                link.wire.is_readable = true;
                link.wire.has_ended = true;
                link.health = Health::Dead;
            }
        }
    }

    fn read_outgoing(&mut self, index: usize) {
        let Thread { data, net, now, .. } = &mut self.thread;
        let link = &mut net.links.outgoing[index];
        if !link.wire.is_readable && link.wire.inbox.bytes.is_empty() {
            return;
        }
        let was_usable = link.is_open() && link.health == Health::Fine;
        let had = link.wire.inbox.bytes.len();
        let mut failure = link.read(data, now.mono).err();
        if link.health == Health::Dead {
            failure.get_or_insert_with(|| "a write has failed".to_owned());
        }
        if link.is_open() && (link.wire.inbox.bytes.len() > had || index == OWN) {
            link.liveness.on_heard(now.mono);
            link.health = Health::Fine;
        }
        if link.is_open() {
            let mut inbox = std::mem::take(&mut link.wire.inbox);
            net.links.has_changed |= !was_usable && net.links.outgoing[index].health == Health::Fine;
            if inbox.drain(|stream, message| self.on_owner(index, stream, message)).is_err() {
                failure = Some("the other node has sent an invalid message".to_owned());
            }
            self.thread.net.links.outgoing[index].wire.inbox = inbox;
        }
        if let Some(why) = failure {
            self.fail_outgoing(index, why);
        }
    }

    fn on_owner(&mut self, link: usize, stream: u64, message: &[u8]) -> Result<(), Malformed> {
        let message = Message::decode(message)?;
        let Links { topology, outgoing, .. } = &mut *self.thread.net.links;
        if let (0, Message::End(end)) = (stream, &message) {
            match &end.stop {
                None => topology.on_leads(&outgoing[link].target),
                Some(Stop::Follows(primary)) => topology.on_follows(&outgoing[link].target, primary.clone()),
                Some(_) => {}
            }
        }
        let front = outgoing[link].fronts.get(&stream).copied();
        let Some(client) = front.and_then(|id| self.thread.client(id)) else { return Ok(()) };
        let handled = gateway::with(&mut self.thread, &client, |gateway| gateway.on_message(stream, message));
        self.queue_write(&client);
        handled.unwrap_or(Ok(()))
    }

    fn fail_outgoing(&mut self, index: usize, why: String) {
        let links = &mut *self.thread.net.links;
        let link = &mut links.outgoing[index];
        self.thread.local.stats.gateway.broken_links.add(i64::from(link.is_open()));
        // Only requests that wait for the first try care about a further failure.
        links.has_changed |= link.failures == 0;
        link.fail(why, self.thread.now.mono);
        let fronts = std::mem::take(&mut link.fronts);
        if links.topology.primaries.contains(&link.target) {
            links.topology.forget_chain();
        }
        for (guest, id) in fronts {
            let Some(client) = self.thread.client(id) else { continue };
            gateway::with(&mut self.thread, &client, |gateway| gateway.on_lost(guest));
            self.queue_write(&client);
        }
    }

    fn close_incoming(&mut self, number: u64) {
        let Some(link) = self.thread.net.links.incoming.remove(&number) else { return };
        assert!(number != OWN as u64, "a thread sends itself only valid messages");
        for id in link.guests.into_values() {
            if let Some(client) = self.thread.client(id) {
                self.close(&client);
            }
        }
    }

    /// Checks the links and all requests that wait. `is_regular` is false if a change is the reason.
    fn sweep_links(&mut self, is_regular: bool) {
        let links = &mut *self.thread.net.links;
        let now = self.thread.now.mono;
        let has_moved = std::mem::take(&mut links.topology.has_moved);
        if std::mem::take(&mut links.has_changed) || has_moved {
            links.resumed.extend(std::mem::take(&mut links.timers).into_iter().map(|(_, id)| id));
        }
        let last_sweep = if is_regular { links.swept_at.replace(now) } else { None };
        let mut is_busy = vec![false; links.outgoing.len()];
        let mut waiting = 0;
        links.is_restless = false;
        for client in self.thread.net.clients.values().cloned().collect::<Vec<_>>() {
            let awaited = gateway::with(&mut self.thread, &client, |gateway| {
                if has_moved {
                    gateway.invalidate_all();
                }
                gateway.on_tick();
                waiting += i64::from(matches!(gateway.front.task, Task::Waiting));
                gateway.links.is_restless |= !matches!(gateway.front.task, Task::None) && !gateway.front.is_blocked();
                if let Task::Batch(sent) = &gateway.front.task {
                    Some(sent.guest.link).filter(|_| !sent.is_blocking)
                } else {
                    None
                }
            });
            match awaited {
                Some(link) => {
                    if let Some(is_busy) = link.and_then(|link| is_busy.get_mut(link)) {
                        *is_busy = true;
                    }
                }
                None if is_regular && self.sweep_guest(&client) => {}
                None => continue,
            }
            self.queue_write(&client);
        }
        self.thread.local.stats.gateway.waiting.set(waiting);
        self.check_links(&is_busy, last_sweep.map_or(Duration::ZERO, |at| now.since(at).min(STALL)));
    }

    /// Hands a request back that waits for a failover or a slot, so that its gateway keeps the time. Returns whether the client is a
    /// guest with a batch.
    fn sweep_guest(&mut self, client: &Arc<Client>) -> bool {
        let Thread { presence, local, net, .. } = &mut self.thread;
        let mut session = presence.session(client);
        if !session.guest().is_some_and(|guest| guest.is_running) {
            return false;
        }
        let is_wanted = local.published.pause.is_some_and(|pause| unix_now() < pause.until);
        // MIGRATE holds other writes back while it waits, and has a limit of its own.
        if matches!(session.blocked, Some(Blocked::OnPause))
            && !is_wanted
            && session.durability.export_deadline.is_none()
        {
            local.stats.gauges.blocked.add(-1);
            guest::hand_back(&mut session, Stop::Wait);
        }
        // A busy script may have answered it meanwhile.
        net.links.touched.push(client.id);
        true
    }

    /// Opens the links to the primaries, pings, and closes links that are silent. `is_busy` says for each whether a request waits for it.
    /// `watched` is the time for which this thread has listened since the last check.
    fn check_links(&mut self, is_busy: &[bool], watched: Duration) {
        let Thread { data, net, now, .. } = &mut self.thread;
        let links = &mut *net.links;
        let now = now.mono;
        let config = data.config.load();
        let primaries = if config.plain.is_on() { links.topology.primaries.clone() } else { Vec::new() };
        let dialer = Dialer { data, registry: net.poll.registry(), worker: net.index, now };
        for target in &primaries {
            let _ = links.reach(target, dialer);
        }
        let limits = (
            short_wait(config.plain.wait_limit),
            config.plain.wait_limit.max(config.busy_reply_threshold.0 + BUSY_MARGIN),
        );
        let mut failed = Vec::new();
        for (index, link) in links.outgoing.iter_mut().enumerate().skip(OWN + 1) {
            if link.takes_too_long(now) {
                failed.push((index, "the other node doesn't accept it"));
            } else if link.is_open() && link.health != Health::Dead {
                let is_busy = is_busy.get(index) == Some(&true);
                let is_replaced = !primaries.contains(&link.target);
                if link.liveness.on_tick(now, is_busy) {
                    link.wire.send(0, &Message::Ping);
                }
                link.liveness.set_stranded(now, is_busy && is_replaced);
                link.health = match is_busy && is_replaced && links.topology.has_failed(&link.target) {
                    true => Health::Dead,
                    false => link.liveness.health(now, limits, is_replaced),
                };
                if link.health == Health::Dead {
                    failed.push((index, "the other node is silent"));
                }
            }
        }
        for link in links.incoming.values_mut().filter(|link| link.ends.is_some()) {
            link.silence += watched;
            link.is_broken |= link.silence > GATEWAY_SILENCE;
        }
        for (index, why) in failed {
            self.fail_outgoing(index, why.to_owned());
        }
        let open = self.thread.net.links.outgoing.iter().skip(OWN + 1).filter(|link| link.is_open()).count();
        self.thread.local.stats.gateway.links.set(open as i64);
    }

    /// Connects a link whose host has been resolved.
    pub(crate) fn on_resolved(&mut self, index: usize, found: io::Result<SocketAddr>) {
        let Thread { data, net, now, .. } = &mut self.thread;
        let dialer = Dialer { data, registry: net.poll.registry(), worker: net.index, now: now.mono };
        if let Some(link) = net.links.outgoing.get_mut(index).filter(|link| matches!(link.state, State::Resolving)) {
            dialer.connect(index, link, found);
        }
    }

    /// Makes a link of a connection on which a gateway has logged in.
    pub(crate) fn adopt_link(&mut self, id: ClientId) {
        let Some(client) = self.thread.client(id) else { return };
        let Thread { presence, net, now, .. } = &mut self.thread;
        let mut session = presence.session(&client);
        net.links.begin(now.mono);
        let number = net.links.next_number();
        let taken = Socket::absent().and_then(|absent| {
            session.socket.source().deregister(net.poll.registry())?;
            Link::new(
                std::mem::replace(&mut session.socket, absent),
                true,
                net.poll.registry(),
                Links::token_of_incoming(number),
            )
        });
        if let (Ok(mut link), Peer::Inet { remote, local }) = (taken, &session.peer) {
            let mut incoming = Incoming { ends: Some((*local, *remote)), ..Incoming::default() };
            link.output.extend_from_slice(&session.out[session.sent..]);
            incoming.wire.link = Some(link);
            incoming.wire.is_readable = true;
            incoming.wire.inbox.bytes = std::mem::take(&mut session.input);
            net.links.incoming.insert(number, incoming);
        }
        self.close(&client);
    }

    /// Tells the other ends that a front or a guest is closed.
    #[cold]
    pub(crate) fn forget_plain(&mut self, client: &Client, plain: &Plain, has_overflowed: bool) {
        let links = &mut *self.thread.net.links;
        let stats = &self.thread.local.stats.gateway;
        match plain {
            Plain::Front(front) => {
                stats.clients.add(-1);
                for guest in &front.guests {
                    let link = &mut links.outgoing[guest.link];
                    if link.fronts.remove(&guest.number).is_some() {
                        link.wire.send(guest.number, &Message::Close);
                    }
                }
            }
            Plain::Guest(guest) => {
                stats.guests.add(-1);
                self.thread.data.txn.guests.forget(client.id, guest.front);
                if guest.is_monitor {
                    self.thread.data.monitors.remove(client.id);
                }
                if let Some(link) = links.incoming.get_mut(&guest.link) {
                    link.guests.remove(&guest.stream);
                    if has_overflowed {
                        link.wire.send(guest.stream, &Message::OVERFLOW);
                    }
                    link.wire.send(guest.stream, &Message::Close);
                }
            }
        }
    }
}
