//! The server as the replication part of the node sees it.

use std::ops::Range;

use quorate_node::State;
use quorate_node::replication::Host;
use quorate_replication::{Writes, lease};
use quorate_stdx::{Now, Offset};

use crate::control::server::Server;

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
        self.0.commit_point.acknowledgeable_offset(self.0, applied)
    }

    fn outdates(&self, primary: &quorate_replication::wire::Origin) -> bool {
        self.0.commit_point.leadership().outdates(primary)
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
