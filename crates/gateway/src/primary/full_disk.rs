//! Decides whether a primary with a full disk lets forwarded writes wait for its successor, or refuses them.

use std::time::Duration;

#[derive(Debug, Clone, Copy)]
pub struct FullDisk {
    /// With a profile, a replica that has room takes over within moments.
    pub has_profile: bool,
    pub full_for: Duration,
    /// `plain-wait-limit`
    pub wait_limit: Duration,
}

impl FullDisk {
    /// The wait ends before a gateway gives up, so that clients get the true reason if no replica takes over.
    pub fn holds_writes(self) -> bool {
        self.has_profile && self.full_for < self.wait_limit / 2
    }
}
