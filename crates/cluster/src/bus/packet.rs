//! The packets of the cluster bus, version 1, bit for bit as Redis and Valkey send them.
//!
//! ```text
//!    0 "RCmb"   4 length   8 version  10 port     12 type     14 entries
//!   16 current epoch      24 config epoch        32 replication offset
//!   40 sender (40)        80 slots (2048)      2128 primary of the sender (40)
//! 2168 address (46)     2214 extensions        2216 the sender's cluster (30)
//! 2246 second port      2248 bus port          2250 flags     2252 state    2253 three bytes of message flags
//! 2256 the body
//! ```
//!
//! Numbers are big-endian. Messages of Pub/Sub and of modules may instead follow a *light* header. It consists of the first 16
//! bytes, of which only signature, length, version and type mean something, and the type has its highest bit set.
//!
//! No malformed bytes pass this module. The texts of a decoded [`Packet`] can safely be printed and written into nodes.conf, and
//! its IDs and lengths are valid. The module does not know links or nodes.

mod body;
mod bytes;
mod extension;
mod gossip;
mod identity;

use crate::{Address, Epoch, NodeFlags, NodeId, Slots};
use bytes::{Reader, Writer};

pub use body::{Body, Heartbeat, Published};
pub use extension::Extension;
pub use gossip::Gossip;
pub use identity::{Identity, Proof, mac_range};

/// Size of a full header, in bytes.
pub const HEADER: usize = 2256;
/// Size of a light header, in bytes. No packet is shorter.
pub const LIGHT_HEADER: usize = 16;

const SIGNATURE: &[u8; 4] = b"RCmb";
const VERSION: u16 = 1;
const LIGHT: u16 = 0x8000;

/// Longest packet without a message or a module's data, in bytes. This is enough for as many entries and extensions as the header
/// can count, if no node has names longer than a few KiB.
const MAX_CONTROL: usize = 32 << 20;
/// Longest packet, in bytes: the longest channel and message that a client can publish.
const MAX_PUBLISH: usize = (512 << 20) * 2 + HEADER + 8;

const PAUSED: u8 = 1;
const FORCE_ACK: u8 = 1 << 1;
const HAS_EXTENSIONS: u8 = 1 << 2;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packet {
    /// `None` if the header is light.
    pub header: Option<Box<Header>>,
    pub body: Body,
}

/// State of the sender, which every packet has unless its header is light.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Header {
    pub sender: NodeId,
    /// The greatest epoch that the sender has seen.
    pub current_epoch: Epoch,
    /// The epoch of `slots`.
    pub config_epoch: Epoch,
    /// Replication offset, in bytes.
    pub offset: u64,
    /// The slots of the sender; for a replica, those of its primary.
    pub slots: Slots,
    /// The primary of the sender; `None` if the sender is one.
    pub primary: Option<NodeId>,
    /// The address that the sender announces. Without an IP, receivers use the one that it connects from. A bus port of 0 means
    /// `port` + 10000.
    pub address: Address,
    /// The sender's flags for itself.
    pub flags: NodeFlags,
    /// Whether cluster_state is ok, as the sender sees it.
    pub state_ok: bool,
    /// The sender is a primary that holds writes back for a manual failover.
    pub paused: bool,
    /// The sender wants votes although its primary works, because an operator asked for the failover.
    pub force_ack: bool,
    /// The sender understands extensions. The packet may have some.
    pub knows_extensions: bool,
    /// `None` if the sender has none, as with Redis and Valkey.
    pub identity: Option<Identity>,
}

/// Why bytes are not a valid packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The packet does not begin with the signature.
    #[error("bad signature")]
    Signature,
    /// No packet of this type can have this length.
    #[error("a packet of type {kind} can't have {length} bytes")]
    Length {
        /// The type as received.
        kind: u16,
        /// The length as received, in bytes.
        length: usize,
    },
    /// A part of the body ends beyond the packet.
    #[error("the packet ends within {0}")]
    Truncated(&'static str),
    /// The packet is longer than its counts tell.
    #[error("the packet has {0} extra bytes")]
    TooLong(usize),
    /// A field is not a valid ID.
    #[error("{0} is not a valid ID")]
    Name(&'static str),
    /// A text has forbidden characters.
    #[error("{0} contains invalid characters")]
    Text(&'static str),
    /// This type has no light form.
    #[error("a packet of type {0} can't have a light header")]
    Light(u16),
}

/// The length of the packet that `bytes` begin with; `None` if there are too few bytes to tell.
///
/// # Errors
/// No packet begins like this, so the link can't be read any further.
pub fn length(bytes: &[u8]) -> Result<Option<usize>, Malformed> {
    let known = bytes.len().min(4);
    if bytes[..known] != SIGNATURE[..known] {
        return Err(Malformed::Signature);
    }
    let Some(start) = bytes.first_chunk::<LIGHT_HEADER>() else { return Ok(None) };
    let length = u32::from_be_bytes([start[4], start[5], start[6], start[7]]) as usize;
    let kind = u16::from_be_bytes([start[12], start[13]]);
    let is_light = kind & LIGHT != 0;
    let shortest = if is_light { LIGHT_HEADER } else { HEADER };
    let longest = if body::carries_data(kind & !LIGHT) { MAX_PUBLISH } else { MAX_CONTROL };
    if !(shortest..=longest).contains(&length) {
        return Err(Malformed::Length { kind, length });
    }
    Ok(Some(length))
}

/// The word under which CLUSTER INFO counts a packet, even if the rest of the packet is invalid.
pub fn word(bytes: &[u8]) -> Option<&'static str> {
    kind(bytes).and_then(body::word_of)
}

/// The type of a packet, even if the rest of the packet is invalid.
pub fn kind(bytes: &[u8]) -> Option<u16> {
    let start = bytes.first_chunk::<LIGHT_HEADER>().filter(|start| start.starts_with(SIGNATURE))?;
    Some(u16::from_be_bytes([start[12], start[13]]) & !LIGHT)
}

impl Packet {
    /// A packet with a full header.
    pub(crate) fn new(header: Header, body: Body) -> Packet {
        Packet { header: Some(Box::new(header)), body }
    }

    /// Decodes a packet. `bytes` must have the length that [`length`] returns. Returns `None` for an unknown version or type, which
    /// a later release may send.
    ///
    /// # Errors
    /// The packet is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Option<Packet>, Malformed> {
        if length(bytes)? != Some(bytes.len()) {
            return Err(Malformed::Truncated("the header"));
        }
        let mut reader = Reader(bytes);
        let start: [u8; LIGHT_HEADER] = reader.array("the header")?;
        let number = |at: usize| u16::from_be_bytes([start[at], start[at + 1]]);
        let kind = number(12);
        if number(8) != VERSION || body::word_of(kind & !LIGHT).is_none() {
            return Ok(None);
        }
        if kind & LIGHT != 0 {
            let body = Body::decode_light(kind & !LIGHT, &mut reader)?;
            return Ok(Some(Packet { header: None, body }));
        }
        let (header, extensions) = Header::decode(number(10), &mut reader)?;
        let counts = body::Counts { entries: number(14), extensions };
        let body = Body::decode(kind, counts, &mut reader)?;
        Ok(Some(Packet::new(header, body)))
    }

    /// The packet with the result of the check of its MAC.
    pub fn proven(mut self, proof: Proof) -> Packet {
        if let Some(identity) = self.header.as_mut().and_then(|header| header.identity.as_mut()) {
            identity.proof = proof;
        }
        self
    }

    /// Appends the packet to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        let mut writer = Writer(out);
        let kind = self.body.kind() | if self.header.is_some() { 0 } else { LIGHT };
        let body::Counts { entries, extensions } = self.body.counts();
        writer.bytes(SIGNATURE);
        writer.u32(0);
        writer.u16(VERSION);
        writer.u16(self.header.as_ref().map_or(0, |header| header.address.port));
        writer.u16(kind);
        writer.u16(if self.header.is_some() { entries } else { 0 });
        if let Some(header) = &self.header {
            header.encode(extensions, &mut writer);
        }
        self.body.encode(&mut writer);
        let length = u32::try_from(out.len() - start).expect("no message is longer than clients may send");
        out[start + 4..start + 8].copy_from_slice(&length.to_be_bytes());
    }
}

impl Header {
    /// Decodes the header after its first 16 bytes. Also returns the number of extensions that it announces.
    fn decode(port: u16, reader: &mut Reader<'_>) -> Result<(Header, u16), Malformed> {
        const WHAT: &str = "the header";
        let current_epoch = Epoch(reader.u64(WHAT)?);
        let config_epoch = Epoch(reader.u64(WHAT)?);
        let offset = reader.u64(WHAT)?;
        let sender = reader.name("the sender")?;
        let slots = Slots::from_bytes(&reader.array(WHAT)?);
        let primary = reader.optional_name("the sender's primary")?;
        let run = identity::decode_run(reader.0);
        let ip = reader.address("the sender's address")?;
        let extensions = reader.u16(WHAT)?;
        let identity = Identity::decode(reader, run)?;
        let second_port = reader.u16(WHAT)?;
        let bus_port = reader.u16(WHAT)?;
        let flags = NodeFlags(reader.u16(WHAT)?);
        let [state, message, _, _] = reader.array(WHAT)?;
        let header = Header {
            sender,
            current_epoch,
            config_epoch,
            offset,
            slots,
            primary,
            address: Address { ip, port, second_port, bus_port },
            flags,
            state_ok: state == 0,
            paused: message & PAUSED != 0,
            force_ack: message & FORCE_ACK != 0,
            knows_extensions: message & HAS_EXTENSIONS != 0,
            identity,
        };
        Ok((header, extensions))
    }

    fn encode(&self, extensions: u16, writer: &mut Writer<'_>) {
        writer.u64(self.current_epoch.0);
        writer.u64(self.config_epoch.0);
        writer.u64(self.offset);
        writer.bytes(&self.sender.digits());
        writer.bytes(&self.slots.to_bytes());
        writer.optional_name(self.primary);
        writer.address(self.address.ip.as_deref());
        identity::encode_run(self.identity, writer);
        writer.u16(extensions);
        identity::encode(self.identity, writer);
        writer.u16(self.address.second_port);
        writer.u16(self.address.bus_port);
        writer.u16(self.flags.0);
        let flag = |on: bool, bit: u8| if on { bit } else { 0 };
        let message =
            flag(self.paused, PAUSED) | flag(self.force_ack, FORCE_ACK) | flag(self.knows_extensions, HAS_EXTENSIONS);
        writer.bytes(&[u8::from(!self.state_ok), message, 0, 0]);
    }
}

#[cfg(test)]
mod tests;
