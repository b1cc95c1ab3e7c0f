//! The client port, at which a primary with replicas or a whole cluster looks like one standalone server.

use std::time::Duration;

use crate::choice::Choice;
use crate::declaration::directives;
use crate::spec::{Flags, Refusal};
use crate::text::Text;

/// From 6379 to 26379.
const SENTINEL_PORT_OFFSET: u16 = 20_000;

directives! {
    pub struct Plain in Config.plain;

    /// The TCP port at which [the whole deployment looks like one server](plain-port.md). 0 is off.
    pub port: u16 = 0,
        port("plain-port").is(Flags::IMMUTABLE).ours();

    /// The same for clients with TLS. 0 is off.
    pub tls_port: u16 = 0,
        port("plain-tls-port").is(Flags::IMMUTABLE).ours();

    /// Let several nodes of one deployment on one machine listen at the same client port, which then outlives each.
    pub is_shared: bool = false,
        switch("plain-port-shared").is(Flags::IMMUTABLE).ours();

    /// How long a request on the client port waits during a failover or a slot move. Then it gets LOADING.
    ///
    /// The default is below the 5 s after which redis-py gives up.
    pub wait_limit: Duration = Duration::from_secs(4),
        milliseconds("plain-wait-limit", 100, 3_600_000).ours().is(Flags::AT_PROXIES);

    /// Let the replicas of a cluster with one durable shard [answer reads](durable.md#reads-from-replicas) on their client ports.
    pub replica_reads: bool = false,
        switch("plain-replica-reads").ours();

    /// [The order](transactions.md#pipelines) in which a pipeline takes effect in a cluster. `quorate init` chooses `causal`,
    /// which also makes simple transactions quicker.
    pub order: PipelineOrder = PipelineOrder::Connection,
        choice("plain-pipeline-order").ours().is(Flags::AT_PROXIES);

    /// Answer [the clients of Sentinels](applications.md#sentinel-clients), which ask for a primary of this name. Empty is off.
    pub sentinel_name: Option<Text> = None,
        checked_text("plain-sentinel-name", check_sentinel_name).takes("name").ours();

    /// The TCP port for those clients. 0 is the client port plus 20000.
    pub sentinel_port: u16 = 0,
        port("plain-sentinel-port").is(Flags::IMMUTABLE).ours();
}

/// Events separate their words by spaces, and INFO by commas.
fn check_sentinel_name(name: &[u8]) -> Result<(), Refusal> {
    let is_word = name.iter().all(|byte| byte.is_ascii_graphic() && *byte != b',');
    if is_word { Ok(()) } else { Err("The name may have only ASCII characters, and no spaces or commas".into()) }
}

/// The order in which the requests of one pipeline take effect in a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PipelineOrder {
    /// As they were sent.
    Connection,
    /// A client that has seen a write also sees the earlier ones. Shards work side by side.
    Causal,
    /// As they were sent for each key. Shards work side by side.
    Key,
}

impl Choice for PipelineOrder {
    const WORDS: &'static [(&'static str, PipelineOrder)] =
        &[("connection", PipelineOrder::Connection), ("causal", PipelineOrder::Causal), ("key", PipelineOrder::Key)];
}

impl Plain {
    pub fn is_on(&self) -> bool {
        self.port > 0 || self.tls_port > 0
    }

    /// The port to which Sentinel clients are sent.
    pub fn preferred_port(&self) -> u16 {
        if self.tls_port > 0 { self.tls_port } else { self.port }
    }

    /// `None` if the default would be above 65535.
    pub fn port_of_sentinel(&self) -> Option<u16> {
        match self.sentinel_port {
            0 => self.preferred_port().checked_add(SENTINEL_PORT_OFFSET),
            port => Some(port),
        }
    }
}
