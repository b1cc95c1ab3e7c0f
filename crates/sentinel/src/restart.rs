//! Finds out whether a primary has lost data in a restart. Such a primary counts as down (`down.rs`), so that a replica
//! with the data takes over.
//!
//! A server reports its offset only when it has loaded its files. Until then the primary is *unchecked*: it is not down,
//! but it gets no lease.

use std::time::Duration;

use crate::address::Addr;
use crate::core::Core;
use crate::event::Level;
use crate::primary::Primary;

/// Time between INFO requests while the primary is unchecked.
pub(crate) const LOOK: Duration = Duration::from_millis(100);

impl Primary {
    /// Handles an INFO with a new run id.
    pub(crate) fn on_restart(&mut self, core: &mut Core, is_primary: bool, addr: &Addr) {
        if is_primary {
            self.server.rebooted = Some(core.mono());
            self.server.is_unchecked = self.watch.crash_evidence;
            self.announce_self(core, Level::Warning, "+reboot");
        } else {
            self.announce_replica(core, Level::Notice, "+reboot", addr);
        }
    }

    /// Compares the data of a restarted primary with those of its replicas, as soon as it has loaded them.
    pub(crate) fn check_data(&mut self, core: &Core) {
        let Some(info) = self.server.info.as_ref().filter(|info| self.server.is_unchecked && !info.is_loading) else {
            return;
        };
        if self.server.says_it_leads && info.offset < self.most_held() {
            self.server.emptied = Some(core.mono());
        }
        self.server.is_unchecked = false;
    }
}
