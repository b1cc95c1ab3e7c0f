//! Performs the decisions of each link's `Grantor`: sends its grants, and ends the requests of fenced incarnations.

use quorate_stdx::Offset;

use crate::client::driver::ClientId;
use crate::planted::Planted;
use crate::primary::driver::{Log, Node, Order, Owner, RemoteWait};
use crate::primary::links::{Link, LinkId, OWN_LINK, Primary};
use crate::wire::frame::PING_STREAM;
use crate::wire::message::Message;
use crate::wire::query::LogPosition;

/// The unfinished writes of a link.
struct Unfinished {
    /// All their receipts are behind this offset.
    receipts_from: Offset,
    has_blocked: bool,
}

impl<W> Primary<W> {
    /// Opens a new incarnation for each link that needs one.
    fn renew_grants(&mut self, position: Option<LogPosition>, log: &mut dyn Log<Wait = W>) {
        for Link { grantor, proxy, .. } in self.links.active.values_mut().filter(|link| !link.rests) {
            let Some(grantor) = grantor else { continue };
            grantor.renew(position, || {
                let mut id = log.random();
                if let Some(proxy) = proxy {
                    proxy.secret = id;
                    id = (self.incarnation_of)(id);
                    proxy.incarnation = id;
                }
                self.incarnations.open(id)
            });
        }
    }
}

impl<N: Node> Owner<'_, N> {
    /// Gives new and fenced links a grant, before their next batches run.
    #[inline]
    pub(super) fn replace_fenced_grants(&mut self) {
        let awake = self.node.primary().links.active.values().filter(|link| !link.rests);
        let mut grantors = awake.filter_map(|link| link.grantor.as_ref());
        if grantors.any(|grantor| grantor.is_fenced()) {
            self.sweep_grants();
        }
    }

    pub(super) fn sweep_grants(&mut self) {
        // A request that is found blocked after this step has its receipt behind this position.
        let log_end = self.node.with_log(|primary, log| {
            let position = log.state().end;
            primary.renew_grants(position, log);
            Offset(position.map_or(0, |position| position.offset))
        });
        let now = self.node.time();
        let primary = self.node.primary();
        primary.swept_log_end = log_end;
        primary.has_blocked = false;
        primary.needs_early_sweep = false;
        for id in Vec::from_iter(primary.links.active.keys().copied()) {
            let unfinished = self.sweep_writers(id, log_end);
            let primary = self.node.primary();
            let Some(link) = primary.links.get_mut(&id).filter(|link| !link.rests) else { continue };
            let Some(grantor) = &mut link.grantor else { continue };
            if link.outbox.keeps_order() {
                grantor.advance(unfinished.receipts_from.0);
            }
            let news = grantor.take_news();
            if unfinished.has_blocked && id != OWN_LINK {
                primary.has_blocked = true;
                grantor.on_blocked(now);
            }
            if let Some(mut grant) = news {
                if let Some(proxy) = &link.proxy {
                    grant.incarnation = proxy.secret;
                }
                link.send(PING_STREAM, &Message::Grant(grant));
                primary.needs_early_sweep = true;
            }
        }
    }

    fn sweep_writers(&mut self, link: LinkId, log_end: Offset) -> Unfinished {
        let mut unfinished = Unfinished { receipts_from: log_end, has_blocked: false };
        let Some(link) = self.node.primary().links.get(&link) else { return unfinished };
        for id in Vec::from_iter(link.remotes.values().copied()) {
            self.end_if_fenced(id);
            self.node.with_remote(id, |primary, remote, execution| {
                let Some(from) = &mut remote.batch.receipts_from else { return };
                if execution.progress().wait == RemoteWait::Keys {
                    // A blocking request is alone in its batch.
                    *from = log_end;
                    unfinished.has_blocked = true;
                }
                if !primary.bugs.has(Planted::GrantPassesReceipts) {
                    unfinished.receipts_from = unfinished.receipts_from.min(*from);
                }
            });
        }
        unfinished
    }

    /// Hands back the waiting request of a fenced incarnation. Other requests meet the fence before they begin.
    fn end_if_fenced(&mut self, id: ClientId) {
        let wait = self.node.with_remote(id, |_, remote, execution| {
            let is_fenced = remote.write_right().is_some_and(|right| right.is_fenced());
            is_fenced.then(|| execution.progress().wait)
        });
        match wait.flatten() {
            None => return,
            Some(RemoteWait::Keys | RemoteWait::BeingServed) => self.node.order(id, Order::Recall),
            Some(RemoteWait::Pause | RemoteWait::OperatorPause) => self.end_pause(id),
            Some(_) => {}
        }
        // The incarnation must end even if the gateway takes no more replies.
        self.node.with_remote(id, |_, remote, execution| {
            let progress = execution.progress();
            let runs_no_more = match progress.wait {
                RemoteWait::None | RemoteWait::Commit => !progress.has_input,
                RemoteWait::Link => true,
                _ => false,
            };
            if runs_no_more {
                remote.batch.write_right = None;
            }
        });
    }
}
