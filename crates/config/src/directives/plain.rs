//! The plain port, at which a primary with replicas or a whole cluster looks like one standalone server.

use std::time::Duration;

use crate::choice::Choice;
use crate::config::{from_millis, millis};
use crate::quantity::decimal;
use crate::spec::{Flags, NO_UNIT, Spec, choice, number, switch};

#[derive(Debug, Clone, PartialEq)]
pub struct Plain {
    /// `plain-port`; 0 disables it.
    pub port: u16,
    /// `plain-tls-port`; 0 disables it.
    pub tls_port: u16,
    /// `plain-port-shared`
    pub is_shared: bool,
    /// `plain-wait-limit`: how long a request waits for a primary.
    pub wait_limit: Duration,
    /// `plain-pipeline-order`
    pub order: PipelineOrder,
}

/// The order in which the requests of one pipeline take effect in a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PipelineOrder {
    /// As they were sent.
    Connection,
    /// As they were sent for each key. Shards work side by side.
    Key,
}

impl Choice for PipelineOrder {
    const WORDS: &'static [(&'static str, PipelineOrder)] =
        &[("connection", PipelineOrder::Connection), ("key", PipelineOrder::Key)];
}

impl Plain {
    pub fn is_on(&self) -> bool {
        self.port > 0 || self.tls_port > 0
    }
}

impl Default for Plain {
    fn default() -> Plain {
        // redis-py gives up after 5 s.
        Plain {
            port: 0,
            tls_port: 0,
            is_shared: false,
            wait_limit: Duration::from_secs(4),
            order: PipelineOrder::Connection,
        }
    }
}

pub(super) static TABLE: &[Spec] = &[
    number("plain-port", decimal(0, 65535), |c| c.plain.port.into(), |c, n| c.plain.port = n as u16)
        .is(Flags::IMMUTABLE)
        .ours()
        .takes(NO_UNIT)
        .means("The TCP port at which [the whole deployment looks like one server](plain-port.md). 0 is off."),
    number("plain-tls-port", decimal(0, 65535), |c| c.plain.tls_port.into(), |c, n| c.plain.tls_port = n as u16)
        .is(Flags::IMMUTABLE)
        .ours()
        .takes(NO_UNIT)
        .means("The same for clients with TLS. 0 is off."),
    switch("plain-port-shared", |c| c.plain.is_shared, |c, on| c.plain.is_shared = on)
        .is(Flags::IMMUTABLE)
        .ours()
        .means("Let several nodes of one deployment on one machine listen at the same plain port, which then outlives each."),
    number(
        "plain-wait-limit",
        decimal(100, 3_600_000),
        |c| millis(c.plain.wait_limit),
        |c, n| c.plain.wait_limit = from_millis(n),
    )
    .ours()
    .takes("milliseconds")
    .means("How long a request on the plain port waits during a failover or a slot move. Then it gets LOADING."),
    choice(
        "plain-pipeline-order",
        PipelineOrder::words,
        |c| c.plain.order.as_word(),
        |c, word| c.plain.order = Choice::named(word),
    )
    .ours()
    .means("The order in which a pipeline takes effect in a cluster. With `key`, its shards work at the same time."),
];
