//! The address that serves metrics and health probes.

use std::net::IpAddr;

use crate::declaration::directives;
use crate::spec::Flags;
use crate::text::Text;

directives! {
    pub struct Metrics in Config.metrics;

    /// Serve `/metrics` and the probes over HTTP, without a password. 0 is off.
    pub port: u16 = 0,
        port("metrics-port").is(Flags::IMMUTABLE).ours();

    /// The address on which the metrics are served. `::` is all, and `0.0.0.0` all of IPv4.
    pub bind: Text = "127.0.0.1".into(),
        checked_text("metrics-bind", check).is(Flags::IMMUTABLE).ours().takes("IP address");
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
