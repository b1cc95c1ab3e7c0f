//! Finds out which replicas have the data of the monitored primary.
//!
//! A replica that was just told to follow the primary still has its earlier data, perhaps with a higher offset. Offsets
//! are only comparable within one history, which the replication id identifies. So this module records the ids of the
//! primary. They come from its own INFO and from the INFO of replicas linked to it. A replica with another id has never
//! synced with the primary.

use quorate_stdx::ReplId;

use crate::address::Addr;
use crate::core::Core;
use crate::info::{Info, Role};
use crate::primary::{Primary, Server};

/// Maximum number of recorded ids. A primary gets a new id when it restarts or is promoted.
const IDS_MAX: usize = 16;

/// The replication ids of a primary, the latest last.
#[derive(Debug, Default)]
pub(crate) struct Lineage(Vec<ReplId>);

impl Lineage {
    pub(crate) fn note(&mut self, id: ReplId) {
        if self.0.last() != Some(&id) {
            self.0.retain(|known| *known != id);
            self.0.push(id);
            let surplus = self.0.len().saturating_sub(IDS_MAX);
            self.0.drain(..surplus);
        }
    }

    /// Whether a replica with this INFO has synced with the primary. `None` if the server is too old for replication
    /// ids, or if no id of the primary is known.
    pub(crate) fn has_synced(&self, info: &Info) -> Option<bool> {
        let id = info.history.filter(|_| !self.0.is_empty())?;
        Some(self.0.contains(&id))
    }

    /// The replica's position in the primary's replication stream, as far as it is known. After a restart, a replica
    /// only knows the end of its own log. This is the same position if the replication ids are equal.
    pub(crate) fn offset(&self, info: &Info) -> u64 {
        match info.history.is_some() && info.history == self.0.last().copied() {
            true => info.offset.max(info.log_end),
            false => info.offset,
        }
    }
}

impl Primary {
    /// Records the primary's replication id from a server's INFO.
    pub(crate) fn note_lineage(&mut self, core: &Core, of_primary: bool, info: &Info) {
        let leads = |addr: &Addr| core.names.same_place(addr, &self.server.node.addr);
        let tells = match &info.role {
            Role::Primary { .. } => of_primary,
            Role::Replica(following) => !of_primary && following.is_linked && leads(&following.of),
        };
        if let (true, Some(id)) = (tells, info.history) {
            self.lineage.note(id);
        }
    }

    /// The greatest position of any replica in the primary's replication stream.
    pub(crate) fn most_held(&self) -> u64 {
        let infos = self.replicas.values().filter_map(|server: &Server| server.info.as_ref());
        let synced = infos.filter(|info| self.lineage.has_synced(info) != Some(false));
        synced.map(|info| self.lineage.offset(info)).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(digit: u8) -> ReplId {
        ReplId::parse(&[digit; 40]).unwrap()
    }

    fn info(history: Option<u8>, offset: u64, log_end: u64) -> Info {
        Info { history: history.map(id), offset, log_end, ..crate::info::parse(b"role:master").unwrap() }
    }

    #[test]
    fn only_an_id_that_the_primary_had_shows_that_a_replica_has_synced() {
        let mut lineage = Lineage::default();
        assert_eq!(lineage.has_synced(&info(Some(b'a'), 1, 1)), None);
        lineage.note(id(b'a'));
        lineage.note(id(b'b'));
        assert_eq!(lineage.has_synced(&info(Some(b'a'), 1, 1)), Some(true));
        assert_eq!(lineage.has_synced(&info(Some(b'c'), 1, 1)), Some(false));
        assert_eq!(lineage.has_synced(&info(None, 1, 1)), None);
    }

    #[test]
    fn the_end_of_a_log_counts_only_in_the_latest_history() {
        let mut lineage = Lineage::default();
        assert_eq!(lineage.offset(&info(None, 5, 9)), 5);
        lineage.note(id(b'a'));
        lineage.note(id(b'b'));
        assert_eq!(lineage.offset(&info(Some(b'a'), 5, 9)), 5);
        assert_eq!(lineage.offset(&info(Some(b'b'), 0, 9)), 9);
    }

    #[test]
    fn an_id_that_comes_back_is_the_latest_and_the_oldest_are_forgotten() {
        let mut lineage = Lineage::default();
        (0..40).for_each(|digit| lineage.note(id(b'0' + digit % 10)));
        assert_eq!(lineage.0.len(), 10);
        assert_eq!(lineage.0.last(), Some(&id(b'9')));
        (0..40).for_each(|number| lineage.note(ReplId::parse(format!("{number:040}").as_bytes()).unwrap()));
        assert_eq!(lineage.0.len(), IDS_MAX);
    }
}
