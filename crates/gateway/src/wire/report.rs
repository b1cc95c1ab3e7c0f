//! The self-description of a proxy. The hosts show it in INFO, and keep enough of their backlog for its wait limit.

use std::fmt;

use quorate_stdx::wire;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProxyReport {
    /// A random number for the process.
    pub id: u64,
    /// A later report of the process has a greater one.
    pub number: u64,
    /// The name of its machine, container or pod.
    pub machine: String,
    /// The address or the path at which it accepts clients.
    pub listener: String,
    pub version: String,
    pub wait_limit_millis: u64,
    /// It reaches a primary for each slot.
    pub is_ready: bool,
    pub detours: u64,
    pub refused_links: u64,
    /// The login of its next link.
    pub login: ProxyLogin,
}

#[derive(Clone, Default, PartialEq, Eq)]
pub struct ProxyLogin {
    pub user: Vec<u8>,
    pub passwords: Vec<Vec<u8>>,
}

wire!(struct ProxyReport {
    id, number, machine, listener, version, wait_limit_millis, is_ready, detours, refused_links, login
});
wire!(struct ProxyLogin { user, passwords });

/// Leaves out the passwords.
impl fmt::Debug for ProxyLogin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ProxyLogin").field("user", &self.user).finish_non_exhaustive()
    }
}
