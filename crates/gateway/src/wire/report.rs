//! The self-description of a proxy. The hosts show it in INFO, and keep enough of their backlog for its wait limit.

use std::fmt;

use quorate_stdx::codec::Wire;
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
    /// It has as many clients as it takes.
    pub is_full: bool,
}

#[derive(Clone, Default, PartialEq, Eq)]
pub struct ProxyLogin {
    pub user: Vec<u8>,
    pub passwords: Vec<Vec<u8>>,
}

/// A proxy of 0.5.0 sends no `is_full`, and a host of that release ignores it.
impl Wire for ProxyReport {
    fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        self.number.put(out);
        self.machine.put(out);
        self.listener.put(out);
        self.version.put(out);
        self.wait_limit_millis.put(out);
        self.is_ready.put(out);
        self.detours.put(out);
        self.refused_links.put(out);
        self.login.put(out);
        if self.is_full {
            self.is_full.put(out);
        }
    }

    fn take(input: &mut &[u8]) -> Option<ProxyReport> {
        Some(ProxyReport {
            id: Wire::take(input)?,
            number: Wire::take(input)?,
            machine: Wire::take(input)?,
            listener: Wire::take(input)?,
            version: Wire::take(input)?,
            wait_limit_millis: Wire::take(input)?,
            is_ready: Wire::take(input)?,
            detours: Wire::take(input)?,
            refused_links: Wire::take(input)?,
            login: Wire::take(input)?,
            is_full: !input.is_empty() && bool::take(input)?,
        })
    }
}

wire!(struct ProxyLogin { user, passwords });

/// Leaves out the passwords.
impl fmt::Debug for ProxyLogin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ProxyLogin").field("user", &self.user).finish_non_exhaustive()
    }
}
