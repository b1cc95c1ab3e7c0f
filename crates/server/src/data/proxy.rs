//! The settings that make a process a proxy: a gateway without data, which is no member of its cluster.

use quorate_client::Login;
pub use quorate_route::Address;

pub struct ProxySettings {
    /// Any ports of some hosts.
    pub seeds: Vec<Address>,
    /// It only opens links. Each client has a login of its own.
    pub login: Login,
}
