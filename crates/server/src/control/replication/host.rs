//! The server as the replication part of the node sees it.

use std::ops::Range;
use std::sync::atomic::Ordering;

use quorate_node::replication::Host;
use quorate_node::{LinkState, Role, State};
use quorate_replication::{Writes, lease};
use quorate_stdx::{Now, Offset};

use crate::control::server::Server;
use crate::data::published::{self, Following, Loading};

impl Server {
    /// Whether this primary waits for its Sentinels after a restart, or the sync set keeps it from leading. Then its offset is
    /// compared with those of other servers, and must not grow.
    pub fn is_closed(&self) -> bool {
        self.is_unconfirmed.load(Ordering::Relaxed) || self.commit_point.closed().is_some()
    }

    /// The published state, for the parts of the node.
    pub fn node_state(&self) -> State {
        let published = self.published();
        let role = match published.role {
            published::Role::Primary => Role::Primary,
            published::Role::Replica(Following { link_up: up, has_history, is_stuck, refuses, .. }) => {
                Role::Replica(LinkState { up, has_history, is_stuck, refuses })
            }
        };
        let is_loading = published.loading != Loading::No;
        State { role, is_loading, hands_over: published.handover, is_clustered: self.node().is_some() }
    }
}

pub(super) struct ServerHost<'a>(pub(super) &'a Server);

impl Host for ServerHost<'_> {
    fn now(&self) -> Now {
        self.0.now()
    }

    fn state(&self) -> State {
        self.0.node_state()
    }

    fn backlog(&self) -> Option<Range<Offset>> {
        self.0.replog.backlog()
    }

    fn writes(&self) -> Writes {
        self.0.writes()
    }

    fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    fn acknowledgeable(&self, applied: Offset) -> Offset {
        self.0.commit_point.acknowledgeable(self.0, applied)
    }

    fn tell_lease(&mut self, input: lease::Input) {
        self.0.lease.submit(self.0, input);
    }

    fn tell_sync_set(&mut self, input: quorate_syncset::Input) {
        if let Some(set) = &self.0.sync_set {
            set.order(input);
        }
    }

    fn tell_commit_point(&mut self, leads: bool) {
        self.0.commit_point.on_role(self.0, leads);
    }
}
