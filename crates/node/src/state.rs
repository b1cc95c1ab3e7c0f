//! The state of a server as its clients see it. It may lag behind the machines, whose outputs wait for exclusive access.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct State {
    pub role: Role,
    /// A dataset is being loaded, from disk or from our primary.
    pub is_loading: bool,
    /// Writes are held, because a replica is about to take over.
    pub hands_over: bool,
    pub is_clustered: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Primary,
    Replica(LinkState),
}

/// The link to our primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LinkState {
    /// Whether the stream flows.
    pub up: bool,
    /// See [`quorate_replication::Replication::has_history`].
    pub has_history: bool,
    /// See [`quorate_replication::Replication::is_stuck`].
    pub is_stuck: bool,
    /// See [`quorate_replication::Replication::accepted`].
    pub accepted: quorate_replication::Acceptance,
}

impl State {
    pub fn leads(self) -> bool {
        self.role == Role::Primary
    }

    /// A primary has a link that is down.
    pub(crate) fn link(self) -> LinkState {
        match self.role {
            Role::Primary => LinkState::default(),
            Role::Replica(link) => link,
        }
    }

    /// Whether a replica in the cluster takes over. It waits until it has exactly our data, so nothing may be appended to the log.
    pub(crate) fn is_log_held(self) -> bool {
        self.is_clustered && self.hands_over
    }
}
