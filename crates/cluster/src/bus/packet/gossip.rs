//! Gossip: a node's report about another node, in an entry of 104 bytes.

use super::Malformed;
use super::bytes::{Reader, Writer};
use crate::{Address, NodeFlags, NodeId};

/// Size of an entry, in bytes.
pub(super) const ENTRY: usize = 104;

/// A node's report about another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gossip {
    /// The reported node.
    pub node: NodeId,
    /// Time of the ping that the node has not answered yet, Unix seconds; 0 if there is none.
    pub ping_sent: u32,
    /// Time of the last answer, Unix seconds; 0 for never.
    pub pong_received: u32,
    pub address: Address,
    /// The sender's flags for the node.
    pub flags: NodeFlags,
}

impl Gossip {
    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Gossip, Malformed> {
        const WHAT: &str = "a gossip entry";
        let node = reader.name("the node of a gossip entry")?;
        let ping_sent = reader.u32(WHAT)?;
        let pong_received = reader.u32(WHAT)?;
        let ip = reader.address("the address in a gossip entry")?;
        let port = reader.u16(WHAT)?;
        let bus_port = reader.u16(WHAT)?;
        let flags = NodeFlags(reader.u16(WHAT)?);
        let second_port = reader.u16(WHAT)?;
        let _unused = reader.u16(WHAT)?;
        Ok(Gossip { node, ping_sent, pong_received, address: Address { ip, port, second_port, bus_port }, flags })
    }

    pub(super) fn encode(&self, writer: &mut Writer<'_>) {
        writer.bytes(&self.node.digits());
        writer.u32(self.ping_sent);
        writer.u32(self.pong_received);
        writer.address(self.address.ip.as_deref());
        writer.u16(self.address.port);
        writer.u16(self.address.bus_port);
        writer.u16(self.flags.0);
        writer.u16(self.address.second_port);
        writer.u16(0);
    }
}
