//! Passes clients of a former primary to the relay; see `data/request/route/relay.rs`.

use std::time::Duration;

use quorate_resp::RequestParser;

use crate::data::clients::client::{Blocked, Client, ClientId};
use crate::data::clients::handoff::RelayHandoff;
use crate::data::network::worker::Worker;
use crate::data::request::blocked::Waiter;

impl Worker {
    /// Lets the relay connect a client to the new primary. Its request is still in its input.
    #[cold]
    pub(super) fn relay(&mut self, id: ClientId) {
        let Some(client) = self.thread.client(id) else { return };
        let mut session = self.thread.presence.session(&client);
        let is_waiting = matches!(session.blocked, Some(Blocked::OnPause)) && session.closing.is_none();
        // Replies of this turn may still be held back.
        let is_unjudged = session.pending() > 0 && session.awaits_replicas(self.thread.data.commit_point.is_on());
        if !is_waiting || session.aside || session.held.is_some() || is_unjudged {
            // If it still waits, the next sweep sends its request through the gates again.
            return;
        }
        session.stays = true;
        session.blocked = None;
        self.thread.local.stats.gauges.blocked.add(-1);
        let Ok(handoff) = RelayHandoff::of(&client, &mut session, &self.thread.data.config.load()) else {
            return self.go_on(&client);
        };
        // The poll has known it since it connected.
        let _ = session.socket.source().deregister(self.thread.net.poll.registry());
        session.aside = true;
        session.parser = RequestParser::default();
        self.thread.data.drivers().relay(handoff);
    }

    /// Runs the request of a blocked client again.
    #[cold]
    pub(super) fn ask_again(&mut self, waiter: &Waiter) {
        let Some(client) = self.thread.client(waiter.client) else { return };
        let mut session = self.thread.presence.session(&client);
        match session.blocked.take() {
            Some(Blocked::OnKeys { ticket, until, slots, keys }) if ticket == waiter.ticket => {
                self.thread.local.stats.gauges.blocked.add(-1);
                self.leave_queues(&client, ticket, until, slots, &keys);
                let left = until.map(|at| u64::try_from(at - self.thread.now.unix.0).unwrap_or(0));
                self.put_first(&client, waiter.request(left.map(Duration::from_millis)));
                self.go_on(&client);
            }
            other => session.blocked = other,
        }
    }

    /// Puts a request before those that a client has sent meanwhile.
    fn put_first(&mut self, client: &Client, mut request: Vec<u8>) {
        let mut session = self.thread.presence.session(client);
        request.append(&mut session.input);
        session.input = request;
        // It may have begun to read the next request.
        session.parser = RequestParser::default();
    }
}
