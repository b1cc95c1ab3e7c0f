//! The address of the dashboard that this process serves for its deployment.

use std::net::IpAddr;

use crate::config::Config;
use crate::directives::metrics::check;
use crate::quantity::decimal;
use crate::spec::{Flags, NO_UNIT, Spec, checked_text, number};
use crate::text::Text;

#[derive(Debug, Clone, PartialEq)]
pub struct Dashboard {
    /// `dashboard`: the port; 0 disables the dashboard.
    pub port: u16,
    /// `dashboard-bind`: the IP address to listen on.
    pub bind: Text,
}

impl Default for Dashboard {
    fn default() -> Dashboard {
        Dashboard { port: 0, bind: b"127.0.0.1".as_slice().into() }
    }
}

impl Dashboard {
    /// The IP address to listen on; `None` if `bind` is not one.
    pub fn address(&self) -> Option<IpAddr> {
        std::str::from_utf8(self.bind.as_bytes()).ok()?.parse().ok()
    }
}

pub(super) static TABLE: &[Spec] = &[
    number("dashboard", decimal(0, 65535), |c: &Config| c.dashboard.port.into(), |c, n| c.dashboard.port = n as u16)
        .is(Flags::IMMUTABLE)
        .also(&["dashboard-port"])
        .ours()
        .takes(NO_UNIT)
        .means("Serve the dashboard of this process' deployment, without actions and without a password. 0 is off."),
    checked_text("dashboard-bind", check, |c| c.dashboard.bind.as_bytes(), |c, text| c.dashboard.bind = text.into())
        .is(Flags::IMMUTABLE)
        .ours()
        .takes("IP address")
        .means("The address on which the dashboard listens. 0.0.0.0 is all."),
];
