//! A network thread as the [`Node`] of the primary's end.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use quorate_gateway::{
    Check, Execution, Log, Node, Notice, Order, Owner, Permission, Primary, Profile, Progress, RemoteSession,
    RemoteWait, Rest, SHARE_WAIT_MAX, TimeLeft, Topic,
};
use quorate_stdx::{Mono, Now};
use quorate_txn::TxnId;

use crate::data::clients::client::{Blocked, Client, ClientId, Peer, Session, Socket};
use crate::data::clients::client_port::{PortRemote, PortSession, ProxiedRemote};
use crate::data::clients::durability::Held;
use crate::data::clients::subscriptions::Kind;
use crate::data::forward::log::OwnLog;
use crate::data::forward::orders;
use crate::data::forward::proxied::rights;
use crate::data::mailbox::ThreadMessage;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::published::Published;
use crate::data::state::Data;
use crate::data::txn::Event;
use crate::os::clock::unix_now;
use crate::os::log;

impl Worker {
    pub(super) fn owner(&mut self) -> Owner<'_, Worker> {
        Owner { node: self }
    }
}

impl Node for Worker {
    type Wait = Held;

    fn time(&self) -> Mono {
        self.thread.now.mono
    }

    #[inline]
    fn primary(&mut self) -> &mut Primary<Held> {
        &mut self.thread.net.links.primary
    }

    fn with_log<R>(&mut self, work: impl FnOnce(&mut Primary<Held>, &mut dyn Log<Wait = Held>) -> R) -> R {
        let Thread { data, local, net, .. } = &mut self.thread;
        let worker = net.index;
        let links = &mut *net.links;
        work(
            &mut links.primary,
            &mut OwnLog { data, published: &local.published, worker, reader: &mut links.log_reader },
        )
    }

    /// `None` if the process lacks a descriptor.
    fn open_remote(&mut self, remote: RemoteSession, profile: &Profile<'_>) -> Option<ClientId> {
        let Thread { data, local, net, now, .. } = &mut self.thread;
        let socket = Socket::absent().ok()?;
        let ends = net.links.accepted.get(&remote.link()).map(|link| link.ends);
        let named = std::str::from_utf8(profile.address).ok().and_then(|address| address.parse::<SocketAddr>().ok());
        let mut address = named.unwrap_or_else(|| ([0, 0, 0, 0], 0).into());
        if let Some(ends) = ends
            && (address.ip().to_canonical().is_loopback() || profile.proxied.is_some())
        {
            // A client on the gateway's machine is no local client of this one.
            address.set_ip(ends.gateway.ip());
        }
        let peer = Peer::Inet { remote: address, local: ends.map_or(address, |ends| ends.own) };
        let mut session = Session::new(socket, peer, now.mono);
        session.write_blocked = true;
        let mut proxied = None;
        if profile.proxied.is_some() {
            let max = data.config.load().clients.max as usize;
            let permit = data.clients.proxy_places.take(remote.client_key(), &data.clients.permits_taken, max);
            proxied = Some(ProxiedRemote { permit, ..ProxiedRemote::default() });
        }
        session.port_session = Some(Box::new(PortSession::Remote(PortRemote { remote, proxied, is_monitor: false })));
        let client = net.register(data, session)?;
        local.stats.gateway.remotes.add(1);
        Some(client.id)
    }

    #[inline]
    fn with_remote<R>(
        &mut self,
        id: ClientId,
        work: impl FnOnce(&mut Primary<Held>, &mut RemoteSession, &mut dyn Execution) -> R,
    ) -> Option<R> {
        let client = self.thread.client(id)?;
        let Thread { data, presence, local, net, now, .. } = &mut self.thread;
        let mut session = presence.session(&client);
        let mut port_session = session.port_session.take()?;
        let result = match &mut *port_session {
            PortSession::Remote(PortRemote { remote, proxied, .. }) => {
                let mut execution = RemoteExecution {
                    data,
                    published: &local.published,
                    client: &client,
                    session: &mut session,
                    is_proxied: proxied.is_some(),
                    now: *now,
                };
                Some(work(&mut net.links.primary, remote, &mut execution))
            }
            PortSession::Client(_) => None,
        };
        session.port_session = Some(port_session);
        result
    }

    #[inline]
    fn order(&mut self, id: ClientId, order: Order<'_>) {
        let Some(client) = self.thread.client(id) else { return };
        match order {
            Order::Describe(profile) => self.describe_remote(&client, profile),
            Order::Listen { topic, listening, names } => {
                orders::listen(&mut self.thread, &client, topic, listening, names)
            }
            Order::Run(batch) => {
                self.run_batch(&client, batch);
                self.thread.yield_and_refresh();
            }
            Order::Recall => self.recall(&client),
            Order::EndPause => {
                self.thread.local.stats.gauges.blocked.add(-1);
                self.thread.presence.session(&client).blocked = Some(Blocked::OnLink);
            }
            Order::Flush => self.queue_write(&client),
            Order::Close => self.close(&client),
            Order::Dismiss(error) => self.dismiss_remote(&client, error),
        }
    }

    fn notify(&mut self, notice: Notice) {
        let data = &self.thread.data;
        match notice {
            Notice::LinkLost { link } => data.pubsub.on_link_lost(self.thread.net.index, link),
            Notice::Fenced => data.send_to_all(|| ThreadMessage::Fenced),
            Notice::ForgetLink { key } => data.send_to_all(|| ThreadMessage::ForgetLink(key)),
            Notice::EndShares(ids) => self.end_shares(ids),
            Notice::AbortDecisions { .. } if !data.is_clustered => {}
            Notice::AbortDecisions { process, serials, unfinished } => {
                let ids = serials.into_iter().map(|serial| TxnId { process, serial }).collect();
                data.txn.send(data, Event::Abort { ids, unfinished });
            }
            Notice::LinkClosed { link, was_malformed } => {
                if was_malformed {
                    log::warning("Closing a link for the client port: the gateway has sent an invalid message");
                }
                self.thread.net.links.accepted.remove(&link);
            }
        }
    }
}

/// The ordinary session in which the commands of a remote session run.
struct RemoteExecution<'e> {
    data: &'e Data,
    published: &'e Published,
    client: &'e Client,
    session: &'e mut Session,
    is_proxied: bool,
    now: Now,
}

impl RemoteExecution<'_> {
    /// Such a wait is part of normal work, so the request goes back only after some time.
    fn awaits_share(&self) -> bool {
        self.session.routing.share_wait.as_ref().is_some_and(|wait| {
            wait.command_count == self.session.command_count && self.now.mono.since(wait.since) < SHARE_WAIT_MAX
        })
    }

    /// A gateway decides about the users of its clients. But it may have missed a change on the client port, which all nodes share.
    #[cold]
    fn has_lost_right(&self, topic: Topic, names: &[&[u8]]) -> bool {
        let (Some(described), Some(kind)) = (&self.session.user, Kind::of(topic)) else { return false };
        let user = self.published.users.get(described.name());
        let may_listen = user.is_some_and(|user| names.iter().all(|name| user.may_listen(name, kind == Kind::Pattern)));
        !may_listen && self.data.drivers().shares_user(described.name())
    }
}

impl Execution for RemoteExecution<'_> {
    #[inline]
    fn progress(&self) -> Progress {
        let session = &*self.session;
        let wait = match session.blocked {
            None => RemoteWait::None,
            Some(Blocked::OnKeys { ticket, .. }) if self.data.waiters.is_being_served(ticket) => {
                RemoteWait::BeingServed
            }
            Some(Blocked::OnKeys { .. }) => RemoteWait::Keys,
            // MIGRATE holds other writes back while it waits, and has a limit of its own.
            Some(Blocked::OnPause) if session.durability.export_deadline.is_some() => RemoteWait::Other,
            Some(Blocked::OnPause) if self.published.pause.is_some_and(|pause| unix_now() < pause.until) => {
                RemoteWait::OperatorPause
            }
            Some(Blocked::OnPause) if self.awaits_share() => RemoteWait::Other,
            Some(Blocked::OnPause) => RemoteWait::Pause,
            Some(Blocked::OnDisk) => RemoteWait::Commit,
            Some(Blocked::OnLink) => RemoteWait::Link,
            Some(_) => RemoteWait::Other,
        };
        let has_output = session.unsent_len() > 0 || session.durability.held.is_some() || session.closing.is_some();
        Progress { wait, has_input: !session.input.is_empty(), has_output }
    }

    #[inline]
    fn check(&self, check: Check<'_>) -> Permission {
        if !self.is_proxied {
            let is_outdated =
                matches!(check, Check::Listen { topic, is_on: true, names } if self.has_lost_right(topic, names));
            return if is_outdated { Permission::Forbidden } else { Permission::Allowed };
        }
        if self.client.is_condemned.load(Ordering::Acquire) {
            return Permission::Ended;
        }
        let is_allowed = match check {
            Check::Nothing => true,
            Check::Listen { topic, is_on, names } => rights::may_listen(self.session, topic, is_on, names),
            Check::Batch(batch) => rights::may_have_state(self.session, batch),
        };
        if is_allowed { Permission::Allowed } else { Permission::Forbidden }
    }

    fn blocked_request(&self) -> Option<(Vec<u8>, Option<TimeLeft>)> {
        let Some(Blocked::OnKeys { ticket, .. }) = self.session.blocked else { return None };
        let waiter = self.data.waiters.get(ticket)?;
        Some((waiter.request(self.now.unix), waiter.time_left(self.now.unix)))
    }

    #[inline]
    fn end_batch(&mut self, names_replicas: bool) -> Rest {
        let data = self.data;
        let session = &mut *self.session;
        session.blocked = None;
        session.transaction = None;
        let replicas =
            if names_replicas && !data.is_clustered { data.drivers().replica_addresses() } else { Vec::new() };
        Rest { input: std::mem::take(&mut session.input), db: session.db.0, replicas }
    }
}
