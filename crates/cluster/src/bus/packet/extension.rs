//! Extensions of heartbeats. Each has a length, a type and a padded value.
//!
//! Redis and Valkey number their new extensions independently, and each may allow texts that the others don't know. So an unexpected
//! value is ignored, and is no reason to close the link.

use std::net::{Ipv4Addr, Ipv6Addr};

use quorate_stdx::{Lineage, UnixMs};

use super::Malformed;
use super::bytes::{Reader, Writer, until_zero};
use crate::last_write::LastWrite;
use crate::membership::absent_voters::AbsentVoters;
use crate::membership::bootstrap::AcceptorState;
use crate::{NodeId, ShardId, text};

const HOSTNAME: u16 = 0;
const HUMAN_NAME: u16 = 1;
const FORGOTTEN: u16 = 2;
const SHARD: u16 = 3;
/// In Valkey. Redis 8 sends its nodes' internal secret under this number.
const CLIENT_IPV4: u16 = 4;
const CLIENT_IPV6: u16 = 5;
const CLIENT_PORT: u16 = 6;
const CLIENT_TLS_PORT: u16 = 7;
/// Ours. They are far from the numbers of Redis and Valkey, which count up from 0.
const ZONE: u16 = 0x5101;
const ACCEPTOR_STATE: u16 = 0x5102;
const ABSENT_VOTERS: u16 = 0x5103;
const LINEAGE: u16 = 0x5104;
const LAST_WRITE: u16 = 0x5105;
const STOPPING: u16 = 0x5106;
const NO_FAREWELL: u16 = 0x5107;
const MACHINE: u16 = 0x5108;
const CLOCKS: u16 = 0x5110;

/// Size of the length, the type and two unused bytes.
const PREFIX: usize = 8;
/// Longest extension that is accepted, in bytes. A longer text would only fill memory and logs.
const LONGEST: usize = 64 << 10;
/// Size of the longest IPv4 address with its padding, in bytes. The secret of Redis 8 has 40 bytes.
const LONGEST_IPV4: usize = 16;

/// An extension of a heartbeat. An empty text revokes what was announced before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Extension {
    /// `cluster-announce-hostname` of the sender.
    Hostname(String),
    /// `cluster-announce-human-nodename` of the sender.
    HumanName(String),
    /// The receiver should forget a node.
    Forgotten {
        node: NodeId,
        /// How long the node may not come back.
        seconds: u64,
    },
    Shard(ShardId),
    /// `cluster-announce-client-ipv4` of the sender.
    ClientIpv4(Ipv4Addr),
    /// `cluster-announce-client-ipv6` of the sender.
    ClientIpv6(Ipv6Addr),
    /// `cluster-announce-client-port` of the sender, for clients without TLS.
    ClientPort(u16),
    /// `cluster-announce-client-tls-port` of the sender.
    ClientTlsPort(u16),
    /// `availability-zone` of the sender.
    Zone(String),
    /// `machine-name` of the sender. It follows the zone, unless it is empty.
    Machine(String),
    /// The sender takes part in founding a cluster, or tells of the plan by which its cluster was founded.
    AcceptorState(AcceptorState),
    /// The voters that the sender can't reach.
    AbsentVoters(AbsentVoters),
    /// The past of the sender's data, while a primary that has restarted may have to be compared with a replica.
    Lineage(Box<Lineage>),
    /// That of the sender, or of the receiver's failed primary.
    LastWrite(LastWrite),
    /// The sender's process ends on request, so its end is no crash.
    Stopping,
    /// The last process of the receiver that the sender has followed has announced no stop.
    NoFarewell,
    /// The wall clock of the sender, and the time by which it expires keys if it has that from its cluster.
    Clocks {
        wall: UnixMs,
        time: Option<UnixMs>,
    },
    /// An extension that is ignored: its type, and its padded value.
    Unknown(u16, Vec<u8>),
}

impl Extension {
    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Extension, Malformed> {
        const WHAT: &str = "an extension";
        let length = reader.u32(WHAT)? as usize;
        let kind = reader.u16(WHAT)?;
        let _unused = reader.u16(WHAT)?;
        if length < PREFIX || !length.is_multiple_of(8) || length > LONGEST {
            return Err(Malformed::Length { kind, length });
        }
        let value = reader.take(length - PREFIX, WHAT)?;
        Ok(match kind {
            FORGOTTEN => {
                let mut reader = Reader(value);
                let node = reader.name("a forgotten node")?;
                Extension::Forgotten { node, seconds: reader.u64(WHAT)? }
            }
            SHARD => Extension::Shard(Reader(value).name("a shard")?),
            _ => Extension::announced(kind, value).unwrap_or_else(|| Extension::Unknown(kind, value.to_vec())),
        })
    }

    /// Decodes a name or an address that the sender announces; `None` if this node can't use the value.
    fn announced(kind: u16, value: &[u8]) -> Option<Extension> {
        let address = || std::str::from_utf8(until_zero(value)?).ok();
        let port = || value.first_chunk::<2>().map(|port| u16::from_be_bytes(*port));
        match kind {
            HOSTNAME => text::host_name(until_zero(value)?).map(|name| Extension::Hostname(name.to_owned())),
            HUMAN_NAME => text::node_name(until_zero(value)?).map(|name| Extension::HumanName(name.to_owned())),
            CLIENT_IPV4 if value.len() <= LONGEST_IPV4 => address()?.parse().ok().map(Extension::ClientIpv4),
            CLIENT_IPV6 => address()?.parse().ok().map(Extension::ClientIpv6),
            CLIENT_PORT => port().map(Extension::ClientPort),
            CLIENT_TLS_PORT => port().map(Extension::ClientTlsPort),
            ZONE => text::node_name(until_zero(value)?).map(|zone| Extension::Zone(zone.to_owned())),
            MACHINE => text::node_name(until_zero(value)?).map(|name| Extension::Machine(name.to_owned())),
            ACCEPTOR_STATE => AcceptorState::parse(until_zero(value)?).map(Extension::AcceptorState),
            ABSENT_VOTERS => AbsentVoters::parse(until_zero(value)?).map(Extension::AbsentVoters),
            LINEAGE => Lineage::parse(until_zero(value)?).map(Box::new).map(Extension::Lineage),
            LAST_WRITE => LastWrite::parse(until_zero(value)?).map(Extension::LastWrite),
            STOPPING => Some(Extension::Stopping),
            NO_FAREWELL => Some(Extension::NoFarewell),
            CLOCKS => {
                let mut times = value.as_chunks::<8>().0.iter().map(|bytes| UnixMs(i64::from_be_bytes(*bytes)));
                Some(Extension::Clocks { wall: times.next()?, time: times.next() })
            }
            _ => None,
        }
    }

    pub(super) fn encode(&self, writer: &mut Writer<'_>) {
        let (kind, mut value) = match self {
            Extension::Hostname(text) => (HOSTNAME, terminated(text)),
            Extension::HumanName(text) => (HUMAN_NAME, terminated(text)),
            Extension::ClientIpv4(ip) => (CLIENT_IPV4, terminated(&ip.to_string())),
            Extension::ClientIpv6(ip) => (CLIENT_IPV6, terminated(&ip.to_string())),
            Extension::ClientPort(port) => (CLIENT_PORT, port.to_be_bytes().to_vec()),
            Extension::ClientTlsPort(port) => (CLIENT_TLS_PORT, port.to_be_bytes().to_vec()),
            Extension::Lineage(lineage) => (LINEAGE, terminated(&lineage.to_string())),
            Extension::LastWrite(last_write) => (LAST_WRITE, terminated(&last_write.to_string())),
            Extension::Stopping => (STOPPING, vec![0]),
            Extension::NoFarewell => (NO_FAREWELL, vec![0]),
            Extension::Zone(zone) => (ZONE, terminated(zone)),
            Extension::Machine(name) => (MACHINE, terminated(name)),
            Extension::AbsentVoters(absent) => (ABSENT_VOTERS, terminated(&absent.to_word())),
            Extension::AcceptorState(acceptor_state) => (ACCEPTOR_STATE, terminated(&acceptor_state.to_word())),
            Extension::Forgotten { node, seconds } => {
                (FORGOTTEN, [&node.digits()[..], &seconds.to_be_bytes()].concat())
            }
            Extension::Clocks { wall, time } => {
                (CLOCKS, std::iter::once(wall).chain(time).flat_map(|time| time.0.to_be_bytes()).collect())
            }
            Extension::Shard(shard) => (SHARD, shard.digits().to_vec()),
            Extension::Unknown(kind, value) => (*kind, value.clone()),
        };
        value.resize(value.len().next_multiple_of(8), 0);
        writer.u32((PREFIX + value.len()) as u32);
        writer.u16(kind);
        writer.u16(0);
        writer.bytes(&value);
    }
}

fn terminated(text: &str) -> Vec<u8> {
    [text.as_bytes(), &[0]].concat()
}
