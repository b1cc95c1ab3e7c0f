//! The address and the ports of a node, as packets, nodes.conf and the machine have them.

use std::sync::Arc;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Address {
    /// `None` if unknown.
    pub ip: Option<Arc<str>>,
    /// Port for clients: the TLS port if the bus uses TLS.
    pub port: u16,
    /// The other port for clients, with or without TLS; 0 if there is none.
    pub second_port: u16,
    pub bus_port: u16,
}

impl Address {
    /// `IP:PORT`, for people.
    pub(crate) fn to_text(&self) -> String {
        match self.ip.as_deref().unwrap_or_default() {
            ip if ip.contains(':') => format!("[{ip}]:{}", self.port),
            ip => format!("{ip}:{}", self.port),
        }
    }

    /// The port for a client. With `otherwise`, the client uses TLS and the nodes don't, or the other way round.
    pub fn port_for(&self, otherwise: bool) -> u16 {
        if otherwise && self.second_port > 0 { self.second_port } else { self.port }
    }
}
