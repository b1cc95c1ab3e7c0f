//! The address of the dashboard that this process serves for its deployment.

use std::net::IpAddr;

use crate::declaration::directives;
use crate::directives::metrics::check;
use crate::spec::Flags;
use crate::text::Text;

directives! {
    pub struct Dashboard in Config.dashboard;

    /// Serve the dashboard of this process' deployment, without actions and without a password. 0 is off.
    pub port: u16 = 0,
        port("dashboard").is(Flags::IMMUTABLE).also(&["dashboard-port"]).ours();

    /// The address on which the dashboard listens. 0.0.0.0 is all.
    pub bind: Text = "127.0.0.1".into(),
        checked_text("dashboard-bind", check).is(Flags::IMMUTABLE).ours().takes("IP address");
}

impl Dashboard {
    /// The IP address to listen on; `None` if `bind` is not one.
    pub fn address(&self) -> Option<IpAddr> {
        std::str::from_utf8(self.bind.as_bytes()).ok()?.parse().ok()
    }
}
