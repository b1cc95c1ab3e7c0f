//! How a server reaches itself, its replicas and its Sentinels when it hands over before a shutdown. The server fills this in,
//! and the code of `quorate handover` uses it.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use quorate_tls::Outgoing;

use crate::Login;

/// The means of a server that hands over by itself.
pub struct StepDown<'a> {
    /// Opens a connection to this server that needs no login, and may run every command.
    pub connect: &'a dyn Fn() -> io::Result<UnixStream>,
    /// The logins to try at its replicas, in this order.
    pub servers: Vec<Login>,
    /// The same for Sentinels.
    pub sentinels: Vec<Login>,
    /// The TLS settings for both; `None` for connections without TLS.
    pub tls: Option<Outgoing>,
    pub within: Duration,
    /// Whether it must be in a cluster, or a Sentinel must watch it.
    pub needs_coordinator: bool,
    /// Another thread sets this to call the handover off.
    pub is_called_off: &'a AtomicBool,
}
