//! Performs the decisions of each incoming link's `Grantor`: sends its grants, and ends the requests of fenced incarnations.

use std::sync::Arc;

use quorate_gateway::{Message, OWN, PING_STREAM, Stop};
use quorate_stdx::Offset;

use crate::data::clients::client::{Blocked, Client};
use crate::data::forward::links::{Incoming, ProxyLink};
use crate::data::forward::proxied::incarnation_of;
use crate::data::forward::remote_session::hand_back;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;

/// The unfinished writes of a link.
struct Unfinished {
    /// All their receipts are behind this offset.
    receipts_from: Offset,
    has_blocked: bool,
}

/// Draws the id of a link's next incarnation.
fn new_incarnation(proxy: Option<&mut ProxyLink>) -> u64 {
    let Some(proxy) = proxy else { return rand::random() };
    proxy.secret = rand::random();
    proxy.incarnation = incarnation_of(proxy.secret);
    proxy.incarnation
}

impl Worker {
    /// Gives new and fenced links a grant, before their next batches run.
    #[inline]
    pub(super) fn replace_fenced_grants(&mut self) {
        let mut grantors = self.thread.net.links.incoming.values().filter_map(|link| link.grantor.as_ref());
        if grantors.any(|grantor| grantor.is_fenced()) {
            self.sweep_grants();
        }
    }

    pub(super) fn sweep_grants(&mut self) {
        // A request that is found blocked after this line has its receipt behind this position.
        let position = self.thread.data.receipt_position();
        let log_end = Offset(position.map_or(0, |position| position.offset));
        let links = &mut *self.thread.net.links;
        links.swept_log_end = log_end;
        links.has_blocked_remotes = false;
        for number in Vec::from_iter(links.incoming.keys().copied()) {
            let Thread { data, net, .. } = &mut self.thread;
            let Some(Incoming { grantor: Some(grantor), proxy, .. }) = net.links.incoming.get_mut(&number) else {
                continue;
            };
            grantor.renew(position, || data.grants.incarnations.lock().open(new_incarnation(proxy.as_mut())));
            let unfinished = self.sweep_writers(number, log_end);

            let links = &mut *self.thread.net.links;
            let Some(link) = links.incoming.get_mut(&number) else { continue };
            let Some(grantor) = &mut link.grantor else { continue };
            if link.wire.outbox.keeps_order() {
                grantor.advance(unfinished.receipts_from.0);
            }
            if let Some(mut grant) = grantor.take_news() {
                if let Some(proxy) = &link.proxy {
                    grant.incarnation = proxy.secret;
                }
                link.wire.send(PING_STREAM, &Message::Grant(grant));
                // While the log grows, the position must stay within the backlog.
                links.gateway.needs_early_sweep = true;
            }
            if unfinished.has_blocked && number != OWN as u64 {
                links.has_blocked_remotes = true;
                grantor.on_blocked(self.thread.now.mono);
            }
        }
    }

    fn sweep_writers(&mut self, link: u64, log_end: Offset) -> Unfinished {
        let mut unfinished = Unfinished { receipts_from: log_end, has_blocked: false };
        for id in Vec::from_iter(self.thread.net.links.incoming[&link].remotes.values().copied()) {
            let Some(client) = self.thread.client(id) else { continue };
            self.end_if_fenced(&client);
            let Thread { data, presence, .. } = &mut self.thread;
            let mut session = presence.session(&client);
            let is_blocked = matches!(session.blocked, Some(Blocked::OnKeys { ticket, .. }) if !data.waiters.is_being_served(ticket));
            let Some(from) = session.remote_mut().and_then(|remote| remote.receipts_from.as_mut()) else { continue };
            if is_blocked {
                // A blocking request is alone in its batch.
                *from = log_end;
                unfinished.has_blocked = true;
            }
            unfinished.receipts_from = unfinished.receipts_from.min(*from);
        }
        unfinished
    }

    /// Hands back the waiting request of a fenced incarnation. Other requests meet the fence before they begin.
    fn end_if_fenced(&mut self, client: &Arc<Client>) {
        let mut session = self.thread.presence.session(client);
        if !session.write_right().is_some_and(|right| right.incarnation.is_fenced()) {
            return;
        }
        match session.blocked {
            Some(Blocked::OnKeys { .. }) => self.recall(client),
            Some(Blocked::OnPause) if session.durability.export_deadline.is_none() => {
                self.thread.local.stats.gauges.blocked.add(-1);
                hand_back(&mut session, Stop::Wait);
                self.thread.net.links.touched_remotes.push(client.id);
            }
            _ => {}
        }
        // The incarnation must end even if the gateway takes no more replies.
        let mut session = self.thread.presence.session(client);
        let runs_no_more = match session.blocked {
            None | Some(Blocked::OnDisk) => session.input.is_empty(),
            Some(Blocked::OnLink) => true,
            Some(_) => false,
        };
        if runs_no_more && let Some(remote) = session.remote_mut() {
            remote.write_right = None;
        }
    }
}
