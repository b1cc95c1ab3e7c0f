//! The ports of a deployment. All move with the client port, so that a store fits beside Redis or beside another store.

use anyhow::{Result, ensure};
use quorate_access::{InitFile, OWN_PORT, PLAIN_PORT};

const BUS_OFFSET: u16 = 10_000;
const SENTINEL_OFFSET: u16 = 20_000;
/// These go with the usual client port.
const USUAL_METRICS: u16 = 9121;
const USUAL_LINK: u16 = 7400;
const USUAL_PROXY: u16 = 7000;
/// The two Sentinel ports must fit above it.
pub(super) const CLIENT_MAX: u16 = u16::MAX - SENTINEL_OFFSET - 1;
pub(super) const DATA_MAX: u16 = u16::MAX - BUS_OFFSET;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Ports {
    pub(super) client: u16,
    pub(super) data: u16,
    pub(super) metrics: u16,
}

impl Ports {
    pub(super) const USUAL: Ports = Ports { client: PLAIN_PORT, data: OWN_PORT, metrics: USUAL_METRICS };

    pub(super) fn around(client: u16) -> Ports {
        Ports { client, data: client + 1, metrics: client + (USUAL_METRICS - PLAIN_PORT) }
    }

    /// The directory of an earlier release names none.
    pub(super) fn read(stored: &InitFile) -> Result<Ports> {
        Ok(Ports {
            client: stored.port("port", PLAIN_PORT, CLIENT_MAX)?,
            data: stored.port("data_port", OWN_PORT, DATA_MAX)?,
            metrics: stored.port("metrics_port", USUAL_METRICS, u16::MAX)?,
        })
    }

    fn bus(self) -> u16 {
        self.data + BUS_OFFSET
    }

    pub(super) fn sentinel(self) -> u16 {
        self.client + SENTINEL_OFFSET
    }

    pub(super) fn link(self) -> u16 {
        self.client + (USUAL_LINK - PLAIN_PORT)
    }

    /// The port of a proxy or a load balancer.
    pub(super) fn proxy(self) -> u16 {
        self.client + (USUAL_PROXY - PLAIN_PORT)
    }

    fn of_server(self) -> [(&'static str, u16); 6] {
        [
            ("clients", self.client),
            ("data", self.data),
            ("the bus", self.bus()),
            ("Sentinel clients", self.sentinel()),
            ("their reads", self.sentinel() + 1),
            ("metrics", self.metrics),
        ]
    }

    pub(super) fn require_distinct(self) -> Result<()> {
        let all = self.of_server();
        for (index, (purpose, port)) in all.iter().enumerate() {
            for (other, other_port) in &all[..index] {
                ensure!(port != other_port, "port {port} would be for both {other} and {purpose}; choose another");
            }
        }
        Ok(())
    }

    pub(super) fn summary(self) -> String {
        Vec::from_iter(self.of_server().map(|(purpose, port)| format!("{port} for {purpose}"))).join(", ")
    }

    /// The lines for the client port and the data port, unless they are those of the profile.
    pub(super) fn directives(self, has_tls: bool) -> String {
        if self.client == PLAIN_PORT && self.data == OWN_PORT {
            return String::new();
        }
        let tls = if has_tls { "tls-" } else { "" };
        format!("plain-{tls}port {}\n{tls}port {}\n", self.client, self.data)
    }
}
