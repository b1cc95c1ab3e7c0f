//! Decides whether the data of a server allow its pod to end. The last working member of a shard stays, however long that takes.
//! Only a server that is of no use to the others is let go after a while, so that an update can repair it.

use crate::pod::Mode;

/// A server whose pod ends.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Server {
    pub(crate) mode: Mode,
    pub(crate) place: Place,
    /// Whether it has keys in memory, and no volume.
    pub(crate) would_lose_keys: bool,
    pub(crate) has_volume: bool,
    /// Whether it has waited for longer than a failover takes.
    pub(crate) has_waited: bool,
    pub(crate) are_others_ready: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Place {
    Primary {
        /// Whether the deployment is meant to have a replica for it.
        needs_replica: bool,
        /// Whether a replica receives its stream.
        has_replica: bool,
        takes_writes: bool,
    },
    Replica {
        /// Whether it is linked to a primary that answers.
        has_primary: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Stop,
    /// Stop if a replica takes over. Otherwise ask [`Server::may_stop_as_primary`].
    HandOver,
    /// Move all slots to other nodes.
    Leave,
    /// With the event to wait for.
    Wait(&'static str),
}

impl Server {
    pub(crate) fn step(&self) -> Step {
        match self.place {
            Place::Replica { has_primary: true } => Step::Stop,
            Place::Replica { .. } if self.has_waited && (!self.would_lose_keys || self.are_others_ready) => Step::Stop,
            Place::Replica { .. } => Step::Wait("a link to the primary, or this replica's promotion"),
            Place::Primary { needs_replica: false, .. } if self.mode == Mode::Cluster && !self.has_volume => {
                Step::Leave
            }
            Place::Primary { needs_replica: false, .. } => Step::Stop,
            Place::Primary { .. } if self.mode != Mode::Replication => Step::HandOver,
            // At SIGTERM, the server waits until its replicas have all writes. The next pod copies them back.
            Place::Primary { has_replica, .. } if has_replica || !self.would_lose_keys => Step::Stop,
            Place::Primary { .. } => Step::Wait("a replica to have the data"),
        }
    }

    /// Whether a primary may stop although its handover has failed: it serves nobody, or its replicas are not allowed to take over.
    pub(crate) fn may_stop_as_primary(&self) -> bool {
        let is_futile =
            matches!(self.place, Place::Primary { has_replica, takes_writes, .. } if has_replica || !takes_writes);
        is_futile && self.has_waited && !self.would_lose_keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(mode: Mode, place: Place, has_volume: bool) -> Server {
        Server { mode, place, would_lose_keys: !has_volume, has_volume, has_waited: true, are_others_ready: false }
    }

    fn primary(needs_replica: bool, has_replica: bool, takes_writes: bool) -> Place {
        Place::Primary { needs_replica, has_replica, takes_writes }
    }

    #[test]
    fn the_only_copy_of_the_keys_never_stops_while_a_replica_is_expected() {
        for mode in [Mode::Cluster, Mode::Sentinel, Mode::Replication] {
            for place in
                [primary(true, false, true), primary(true, false, false), Place::Replica { has_primary: false }]
            {
                let server = server(mode, place, false);
                assert!(server.step() != Step::Stop && !server.may_stop_as_primary(), "{server:?}");
            }
        }
        assert_eq!(server(Mode::Cluster, primary(false, false, true), false).step(), Step::Leave);
    }

    #[test]
    fn a_primary_that_serves_clients_waits_for_its_replica_also_with_a_volume() {
        let alone = server(Mode::Cluster, primary(true, false, true), true);
        assert_eq!((alone.step(), alone.may_stop_as_primary()), (Step::HandOver, false));
        assert_eq!(server(Mode::Cluster, primary(false, false, true), true).step(), Step::Stop);
        assert_eq!(server(Mode::Replication, primary(true, false, true), true).step(), Step::Stop);
    }

    #[test]
    fn a_broken_server_with_a_volume_stops_after_a_while() {
        let replica = server(Mode::Sentinel, Place::Replica { has_primary: false }, true);
        assert_eq!(replica.step(), Step::Stop);
        assert_ne!(Server { has_waited: false, ..replica }.step(), Step::Stop);
        let down = server(Mode::Cluster, primary(true, false, false), true);
        assert!(down.may_stop_as_primary() && !Server { has_waited: false, ..down }.may_stop_as_primary());
    }
}
