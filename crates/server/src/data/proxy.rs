//! The settings that make a process a proxy: a gateway without data, which is no member of its cluster.

use std::sync::atomic::{AtomicBool, AtomicUsize};

use parking_lot::Mutex;
use quorate_client::Login;
pub use quorate_gateway::Address;
use quorate_gateway::{PROXY_PASSWORDS_MAX, ProxyLogin, ProxyReport};

/// The part of a proxy that its threads share.
pub struct Proxy {
    /// Any ports of some hosts.
    pub seeds: Vec<Address>,
    /// It only opens links. Each client has a login of its own.
    pub login: Login,
    /// The limit for the buffers of all clients, in bytes.
    pub buffer_limit: AtomicUsize,
    /// `--wait-limit`, if it was given. Otherwise the proxy follows its hosts.
    pub own_wait_limit: Option<std::time::Duration>,
    /// The network thread adds the state of the links. It must read no files, so another thread keeps the login current.
    pub report: Mutex<ProxyReport>,
    /// The hosts that the network thread knows.
    pub hosts: Mutex<Vec<Address>>,
    pub has_reached_store: AtomicBool,
}

/// The login for the next link, as the proxy's files have it now. It has at least one password.
pub fn present_login(login: &Login) -> ProxyLogin {
    let login = login.refreshed();
    let mut passwords = Vec::from_iter(login.passwords.into_iter().take(PROXY_PASSWORDS_MAX).map(String::into_bytes));
    if passwords.is_empty() {
        passwords.push(Vec::new());
    }
    ProxyLogin { user: login.user.map_or_else(|| quorate_acl::DEFAULT.to_vec(), String::into_bytes), passwords }
}
