//! The address that serves metrics and health probes.

use std::net::IpAddr;

use crate::config::Config;
use crate::quantity::decimal;
use crate::spec::{Flags, NO_UNIT, Spec, checked_text, number};
use crate::text::Text;

#[derive(Debug, Clone, PartialEq)]
pub struct Metrics {
    /// `metrics-port`: the port; 0 disables it.
    pub port: u16,
    /// `metrics-bind`: the IP address to listen on.
    pub bind: Text,
}

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics { port: 0, bind: b"127.0.0.1".as_slice().into() }
    }
}

impl Metrics {
    /// The IP address to listen on; `None` if `bind` is not one.
    pub fn address(&self) -> Option<IpAddr> {
        std::str::from_utf8(self.bind.as_bytes()).ok()?.parse().ok()
    }
}

pub(super) fn check(text: &[u8]) -> Result<(), crate::spec::Refusal> {
    let is_address = std::str::from_utf8(text).is_ok_and(|text| text.parse::<IpAddr>().is_ok());
    if is_address { Ok(()) } else { Err("argument must be an IP address; use 0.0.0.0 for all".into()) }
}

pub(super) static TABLE: &[Spec] = &[
    number("metrics-port", decimal(0, 65535), |c: &Config| c.metrics.port.into(), |c, n| c.metrics.port = n as u16)
        .is(Flags::IMMUTABLE)
        .ours()
        .takes(NO_UNIT)
        .means("Serve `/metrics` and the probes over HTTP, without a password. 0 is off."),
    checked_text("metrics-bind", check, |c| c.metrics.bind.as_bytes(), |c, text| c.metrics.bind = text.into())
        .is(Flags::IMMUTABLE)
        .ours()
        .takes("IP address")
        .means("The address on which the metrics are served. `::` is all, and `0.0.0.0` all of IPv4."),
];
