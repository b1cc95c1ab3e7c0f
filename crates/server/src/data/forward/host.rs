//! A network thread as the [`Host`] of its gateway.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_gateway::feed::LoggedMessage;
use quorate_gateway::{Audience, BatchOutcome, Gateway, Host, Target};
use quorate_stdx::{Mono, Now};

use crate::data::clients::client::{Blocked, Client, ClientId};
use crate::data::clients::client_port::{PortClient, PortSession};
use crate::data::forward::connection::ClientDriver;
use crate::data::forward::placement::basis;
use crate::data::forward::topology;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;

/// Calls `work` if the client is a client session. No command may run meanwhile, because the client session is outside of its session.
#[inline]
pub(super) fn with<R>(
    thread: &mut Thread,
    client: &Client,
    work: impl FnOnce(&mut quorate_gateway::Client<'_, ClientDriver<'_>>) -> R,
) -> Option<R> {
    let Thread { data, presence, local, net, now, .. } = thread;
    let mut session = presence.session(client);
    let mut plain = session.port_session.take()?;
    let result = match &mut *plain {
        PortSession::Client(PortClient { client_session, profile_user, .. }) => {
            let links = &mut net.links.gateway;
            if !links.is_topology_from(basis(&local.published)) {
                topology::follow(links, data, &local.published);
            }
            if profile_user.as_ref().map(Arc::as_ptr) != session.user.as_ref().map(Arc::as_ptr) {
                profile_user.clone_from(&session.user);
                client_session.on_user_changed();
            }
            session.durability.outlast_role(data.commit_point.role_changes());
            let session = ClientDriver { data, local, client, session: &mut session, place: None };
            Some(work(&mut quorate_gateway::Client::new(client.id, now.mono, links, client_session, session)))
        }
        PortSession::Remote(_) => None,
    };
    session.port_session = Some(plain);
    result
}

impl Worker {
    pub(super) fn gateway(&mut self) -> Gateway<'_, Worker> {
        Gateway { host: self }
    }
}

impl Host for Worker {
    type Session<'s> = ClientDriver<'s>;

    #[inline]
    fn now(&self) -> Now {
        self.thread.now
    }

    fn clock(&self) -> Mono {
        self.thread.data.mono()
    }

    #[inline]
    fn links(&mut self) -> &mut quorate_gateway::Links {
        &mut self.thread.net.links.gateway
    }

    fn clients(&mut self) -> Vec<ClientId> {
        let Thread { presence, net, .. } = &mut self.thread;
        net.clients
            .values()
            .filter(|client| presence.session(client).client_session().is_some())
            .map(|client| client.id)
            .collect()
    }

    #[inline]
    fn with_client<R>(
        &mut self,
        id: ClientId,
        work: impl FnOnce(&mut quorate_gateway::Client<'_, ClientDriver<'_>>) -> R,
    ) -> Option<R> {
        let client = self.thread.client(id)?;
        with(&mut self.thread, &client, work)
    }

    #[inline]
    fn serve_client<R>(
        &mut self,
        id: ClientId,
        work: impl FnOnce(&mut quorate_gateway::Client<'_, ClientDriver<'_>>) -> R,
    ) -> Option<R> {
        let client = self.thread.client(id)?;
        let result = with(&mut self.thread, &client, work)?;
        self.note_weight(&client);
        self.queue_write(&client);
        self.limit_proxy();
        Some(result)
    }

    fn resume(&mut self, id: ClientId) {
        let Some(client) = self.thread.client(id) else { return };
        let mut session = self.thread.presence.session(&client);
        let Some(PortSession::Client(port_client)) = session.port_session.as_deref_mut() else { return };
        let may_go_on = port_client.client_session.end_wait();
        if !may_go_on {
            return;
        }
        if matches!(session.blocked, Some(Blocked::OnLink)) {
            session.blocked = None;
        }
        // The parser may have begun with a request that has left the input since.
        session.parser = quorate_resp::RequestParser::default();
        self.resume_requests(&client);
        self.limit_proxy();
        self.thread.yield_and_refresh();
    }

    fn audiences(&self, message: &LoggedMessage) -> Vec<Audience> {
        self.thread.data.pubsub.find_clients(self.thread.net.index, message)
    }

    fn settle_decision(&mut self, id: ClientId, outcome: &BatchOutcome) -> bool {
        let Some(doubt) = self.thread.net.links.decisions.remove(&id) else { return false };
        self.settle_doubt(id, *doubt, outcome);
        true
    }

    /// Tells the coordinator of transactions where that owner stands.
    fn on_owner_heard(&mut self, link: usize) {
        let Thread { data, net, now, .. } = &self.thread;
        if data.is_clustered
            && let Target::At(address) = net.links.gateway.outgoing()[link].target()
            && let Ok(ip) = address.host.parse()
        {
            data.grants.note_position(SocketAddr::new(ip, address.port), net.links.gateway.position(link), now.mono);
        }
    }
}
