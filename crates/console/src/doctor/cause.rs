//! A cause of slowness or of used memory.

use quorate_topology::Address;

/// In the order of the report. An earlier kind can bring later ones about: a throttled server also has slow commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// It stops its server, whatever else is slow.
    RunningScript,
    Throttled,
    Swap,
    Disk,
    Network,
    SlowCommand,
    ClientBuffers,
    FullMemory,
    Eviction,
    Spanning,
    LargeKey,
    HotKey,
    /// One that has not run during the measurement.
    EarlierSlowCommand,
    Stall,
    BusyHost,
}

impl Kind {
    pub(super) fn word(self) -> &'static str {
        match self {
            Kind::Throttled => "throttled-cpu",
            Kind::Swap => "swap",
            Kind::Disk => "disk",
            Kind::Network => "network",
            Kind::RunningScript | Kind::SlowCommand | Kind::EarlierSlowCommand => "slow-command",
            Kind::ClientBuffers => "client-buffers",
            Kind::FullMemory => "full-memory",
            Kind::Eviction => "eviction",
            Kind::Spanning => "spanning",
            Kind::LargeKey => "large-key",
            Kind::HotKey => "hot-key",
            Kind::Stall => "stall",
            Kind::BusyHost => "busy-host",
        }
    }

    pub(super) fn at(self, node: &Address, text: String, advice: &str) -> Cause {
        Cause { kind: self, node: node.clone(), text, advice: advice.to_owned() }
    }
}

#[derive(Debug)]
pub(super) struct Cause {
    pub(super) kind: Kind,
    pub(super) node: Address,
    pub(super) text: String,
    pub(super) advice: String,
}

pub(super) fn time(micros: u64) -> String {
    match micros {
        0..1000 => format!("{micros} µs"),
        1000..10_000 => format!("{:.1} ms", micros as f64 / 1e3),
        _ => format!("{} ms", micros / 1000),
    }
}

pub(super) fn client(address: &str, name: &str) -> String {
    if name.is_empty() { address.to_owned() } else { format!("{name} at {address}") }
}

pub(super) fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100).checked_div(whole).unwrap_or(0).min(100)
}

/// A key or an argument in quotes, as redis-cli reads it.
pub(super) fn quoted(bytes: &[u8]) -> String {
    const LONGEST: usize = 100;
    let rest = if bytes.len() > LONGEST { "..." } else { "" };
    format!("\"{}\"{rest}", bytes[..bytes.len().min(LONGEST)].escape_ascii())
}
