//! Finds out whether a primary has lost data in a restart. Such a primary counts as down (`down.rs`), so that a replica
//! with the data takes over. Until that is known, the primary is not down, but it gets no lease.
//!
//! There are two kinds of evidence:
//!
//! - This Sentinel has seen the restart, and the primary's offset is below that of a replica.
//! - The primary is *blank*: it has no keys, and has taken no write since its start. And a replica refuses to give up its
//!   keys for it. This needs no earlier INFO, so it also holds if the Sentinels or the replicas have restarted, too. The
//!   failover can only lose writes that the primary takes after its last INFO.

use std::time::Duration;

use quorate_stdx::{Mono, ReplId};

use crate::address::Addr;
use crate::core::Core;
use crate::event::Level;
use crate::info::{Following, Info};
use crate::machine::Timer;
use crate::primary::{Primary, Server};

/// Time between INFO requests while the data of the primary are checked.
pub(crate) const LOOK: Duration = Duration::from_millis(100);

/// Maximum wait for a replica to accept or refuse a blank primary. It begins again while a replica loads its files.
const VERDICT_WAIT: Duration = Duration::from_secs(10);

/// The progress of the check of a primary's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DataCheck {
    /// This Sentinel has started. The primary has not reported its data yet.
    Unseen,
    /// The primary has restarted, and has not reported its data since.
    Restarted,
    /// The primary has been blank since this time. Its replicas have yet to accept or refuse it.
    Blank {
        since: Mono,
        until: Mono,
    },
    /// The primary is blank, and no replica has refused it in time. One that does so later still takes over.
    Tolerated,
    Done,
}

impl DataCheck {
    /// Whether the primary must take no write yet.
    pub(crate) fn is_open(self) -> bool {
        !matches!(self, DataCheck::Tolerated | DataCheck::Done)
    }
}

impl Server {
    /// Its INFO, if that is not older than `since`.
    fn info_since(&self, since: Mono) -> Option<&Info> {
        self.info.as_ref().filter(|_| self.info_at.is_some_and(|at| at >= since))
    }
}

impl Primary {
    /// Handles an INFO with a new run id.
    pub(crate) fn on_restart(&mut self, core: &mut Core, is_primary: bool, addr: &Addr) {
        if is_primary {
            self.server.rebooted = Some(core.mono());
            self.data_check = if self.watch.crash_evidence { DataCheck::Restarted } else { DataCheck::Done };
            self.announce_self(core, Level::Warning, "+reboot");
        } else {
            self.announce_replica(core, Level::Notice, "+reboot", addr);
        }
    }

    /// Handles an INFO of the primary. A server reports its data only when it has loaded its files.
    pub(crate) fn check_data(&mut self, core: &Core) {
        let Some(info) = self.server.info.as_ref().filter(|info| !info.is_loading) else { return };
        let now = core.mono();
        self.data_check = match self.data_check {
            _ if !self.server.says_it_leads => DataCheck::Done,
            DataCheck::Restarted if info.offset < self.most_held() => {
                self.server.emptied = Some(now);
                DataCheck::Done
            }
            _ if !info.is_blank() => DataCheck::Done,
            // The other Sentinels may return much later, and a failover needs this one's opinion then.
            DataCheck::Done if self.server.emptied.is_some() && self.is_refused(core) => {
                self.server.emptied = Some(now);
                DataCheck::Done
            }
            DataCheck::Tolerated if !self.is_refused(core) => DataCheck::Tolerated,
            DataCheck::Unseen | DataCheck::Restarted | DataCheck::Tolerated => {
                self.replicas.values_mut().for_each(|replica| replica.node.link.want_info());
                DataCheck::Blank { since: now, until: now + VERDICT_WAIT }
            }
            unchanged => unchanged,
        };
    }

    /// Decides about a blank primary when all replicas have accepted or refused it.
    pub(crate) fn collect_verdicts(&mut self, core: &mut Core) {
        let DataCheck::Blank { since, mut until } = self.data_check else { return };
        let (mut is_open, mut kept) = (false, Vec::new());
        for replica in self.replicas.values() {
            let Some(info) = replica.info_since(since) else {
                is_open = true;
                continue;
            };
            if let Some(at) = replica.info_at.filter(|_| info.is_loading) {
                until = until.max(at + VERDICT_WAIT);
            }
            if let Some(following) = self.possible_successor(core, replica) {
                kept.extend(info.history.filter(|_| following.refuses));
                is_open |= (info.is_loading || info.has_keys) && !following.is_linked && !following.refuses;
            }
        }
        #[cfg(test)]
        let is_open = is_open && core.planted != Some(crate::sim::Planted::AwaitsNoVerdict);
        if is_open && !core.due(until, Timer::Down) {
            self.data_check = DataCheck::Blank { since, until };
            return;
        }
        self.data_check = DataCheck::Tolerated;
        for history in kept {
            self.lineage.note(history);
            (self.server.emptied, self.data_check) = (Some(core.mono()), DataCheck::Done);
        }
    }

    /// The state of a replica that follows the primary and may be promoted.
    fn possible_successor<'s>(&self, core: &Core, replica: &'s Server) -> Option<&'s Following> {
        replica.following().filter(|it| it.priority > 0 && core.names.same_place(&it.of, &self.server.node.addr))
    }

    /// Whether a replica that could take over refuses the primary.
    fn is_refused(&self, core: &Core) -> bool {
        let reachable = self.replicas.values().filter(|replica| replica.node.is_reachable());
        reachable.filter_map(|replica| self.possible_successor(core, replica)).any(|following| following.refuses)
    }

    /// Whether a write to the primary would prevent a failover that saves the data of a replica, or be lost in it.
    pub(crate) fn may_lack_all_data(&self, core: &Core) -> bool {
        let loads =
            |replica: &Server| replica.node.is_reachable() && replica.info.as_ref().is_some_and(|it| it.is_loading);
        match self.data_check {
            DataCheck::Blank { .. } => true,
            // A client that knows the address would write before the primary's first INFO arrives.
            DataCheck::Unseen => self.replicas.values().any(loads),
            _ => self.refused_history(core).is_some(),
        }
    }

    /// Whether the primary is down because a replica has refused it. That replica may be down itself by now.
    pub(crate) fn was_refused(&self) -> bool {
        self.server.emptied.is_some() && self.replicas.values().filter_map(Server::following).any(|it| it.refuses)
    }

    /// The history of a primary that is down because it has lost its data, if a replica refuses it. A replica that has
    /// accepted this history lacks the data, too.
    pub(crate) fn refused_history(&self, core: &Core) -> Option<ReplId> {
        self.server.emptied.filter(|_| self.is_refused(core)).and(self.server.info.as_ref()?.history)
    }
}
