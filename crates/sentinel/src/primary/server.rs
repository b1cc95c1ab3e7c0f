//! What a Sentinel knows about one monitored server.

use quorate_stdx::{Addr, CopyEnd, Lineage, Mono, ReplId};

use crate::core::Core;
use crate::info::{DEFAULT_PRIORITY, Following, Info, Role};
use crate::link::{Conn, Node};

/// The primary or one of its replicas.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) node: Node,
    pub(crate) run_id: Option<ReplId>,
    /// Its last INFO.
    pub(crate) info: Option<Info>,
    pub(crate) info_text: Vec<u8>,
    pub(crate) info_at: Option<Mono>,
    /// Whether it reports the role of a primary. `role_since` is the time of the last change.
    pub(crate) says_it_leads: bool,
    pub(crate) role_since: Mono,
    /// The time at which it began to follow its current primary.
    pub(crate) follows_since: Mono,
    pub(crate) script_killed: bool,
    /// The run id of its last process that has announced its own end.
    stopped_run: Option<ReplId>,
    /// The present process still loads its files, and the one before it has announced its end.
    loads_after_stop: bool,
    /// Whether it was the primary before a failover, and has not reported the role of a replica since.
    pub(crate) was_primary: bool,
    /// The time at which this former primary was first seen in the role of a primary again.
    pub(crate) leads_since: Option<Mono>,
    /// The time at which a restart was noticed; `None` once it serves requests again.
    pub(crate) rebooted: Option<Mono>,
    /// The time at which this primary was noticed to have restarted with less data than its replicas hold.
    pub(crate) emptied: Option<Mono>,
    /// The priority and the offset in its last INFO as a replica. As in Redis, they stay while it leads beside the primary.
    pub(crate) priority: u32,
    pub(crate) replica_offset: CopyEnd,
    /// No primary has listed it. It gets no order before its INFO shows that it belongs here.
    pub(crate) is_unverified: bool,
    /// It is known only because the primary follows it (`upstream.rs`).
    pub(crate) is_found_upstream: bool,
    /// Its progress in following the promoted replica.
    pub(crate) reconfiguration: Reconfiguration,
    /// The time at which it was last told its primary outside of a failover.
    pub(crate) corrected: Option<Mono>,
    /// Whether it was unreachable during the last switch, so the failover's leader can't have told it the new primary.
    pub(crate) missed_switch: bool,
}

/// See [`Server::reconfiguration`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reconfiguration {
    /// It was not told yet.
    No,
    /// It was told at this time.
    Sent(Mono),
    /// It reports the new primary, but the replication link is not up.
    InProgress,
    /// The replication link is up.
    Done,
}

impl Reconfiguration {
    /// Whether the replica counts towards `parallel-syncs`.
    pub(crate) fn is_under_way(self) -> bool {
        matches!(self, Reconfiguration::Sent(_) | Reconfiguration::InProgress)
    }
}

impl Server {
    pub(crate) fn new(core: &mut Core, addr: Addr, leads: bool) -> Server {
        let now = core.mono();
        Server {
            node: Node::new(core, addr),
            run_id: None,
            info: None,
            info_text: Vec::new(),
            info_at: None,
            says_it_leads: leads,
            role_since: now,
            follows_since: now,
            script_killed: false,
            stopped_run: None,
            loads_after_stop: false,
            was_primary: false,
            leads_since: None,
            rebooted: None,
            emptied: None,
            priority: DEFAULT_PRIORITY,
            replica_offset: CopyEnd::ZERO,
            is_unverified: false,
            is_found_upstream: false,
            reconfiguration: Reconfiguration::No,
            corrected: None,
            missed_switch: false,
        }
    }

    pub(crate) fn on_alive(&mut self, now: Mono, serves: bool) {
        self.node.link.on_pong(now, true);
        if serves {
            self.rebooted = None;
        }
    }

    pub(crate) fn on_farewell(&mut self, run_id: ReplId) {
        if self.run_id == Some(run_id) {
            self.stopped_run = Some(run_id);
        }
    }

    /// Whether its process has ended on request. As in Redis, it then has `down-after-milliseconds` to return.
    pub(crate) fn was_stopped(&self) -> bool {
        self.loads_after_stop || (self.run_id.is_some() && self.run_id == self.stopped_run)
    }

    /// A start that fails while it loads has changed no data, so it is no crash.
    pub(crate) fn note_run(&mut self, info: &Info) {
        self.loads_after_stop =
            info.is_loading && (self.loads_after_stop || (self.was_stopped() && self.has_restarted(info)));
        self.run_id = info.run_id.or(self.run_id);
    }

    /// Its INFO, if that is not older than `since`.
    pub(crate) fn info_since(&self, since: Mono) -> Option<&Info> {
        if self.info_at? >= since { self.info.as_ref() } else { None }
    }

    /// Whether its INFO has arrived on the present connection. An earlier one may describe a process that has ended.
    pub(crate) fn has_reported(&self) -> bool {
        match self.node.link.commands {
            Conn::Up { since, .. } => self.info_since(since).is_some(),
            Conn::Idle { .. } | Conn::Opening { .. } => false,
        }
    }

    pub(crate) fn lineage(&self) -> Option<&Lineage> {
        self.info.as_ref()?.lineage.as_ref()
    }

    /// Whether this new INFO comes from another process than the previous one.
    pub(crate) fn has_restarted(&self, info: &Info) -> bool {
        self.run_id.is_some() && info.run_id.is_some() && self.run_id != info.run_id
    }

    /// Whether it holds writes back until Sentinels confirm it again.
    pub(crate) fn is_held_primary(&self) -> bool {
        self.says_it_leads && self.info.as_ref().is_some_and(|info| info.awaits_lease)
    }

    pub(crate) fn has_keys(&self) -> bool {
        self.info.as_ref().is_some_and(|info| info.has_keys)
    }

    pub(crate) fn is_linked(&self) -> bool {
        self.following().is_some_and(|following| following.is_linked)
    }

    /// Whether its INFO has only replication ids, like that of Redis.
    pub(crate) fn states_no_lineage(&self) -> bool {
        self.info.as_ref().is_some_and(|info| !info.states_lineage)
    }

    /// Whether it reports that it is a replica of the server at `addr`.
    pub(crate) fn follows(&self, core: &Core, addr: &Addr) -> bool {
        self.following().is_some_and(|following| core.names.same_place(&following.of, addr))
    }

    /// Its replication state; `None` if it is a primary or has sent no INFO.
    pub(crate) fn following(&self) -> Option<&Following> {
        match &self.info.as_ref()?.role {
            Role::Replica(following) => Some(following),
            Role::Primary { .. } => None,
        }
    }
}
