//! The sender's cluster, in 30 bytes of the header that Redis and Valkey don't use. They send zeros and ignore ours.
//!
//! ```text
//! 0 version of this format   1 flags   2 cluster (8)   10 receiver (8)   18 MAC (12)
//! ```
//!
//! The MAC proves that the sender knows the cluster's secret. The driver computes and checks it, over the whole packet
//! with zeros in place of the MAC.
//!
//! The number of the sender's process takes the last 4 bytes of the field for its announced address, behind the end of the text.

use std::ops::Range;

use super::bytes::{ADDRESS, Reader, Writer};
use super::{LIGHT, Malformed};
use crate::ClusterId;

const SIZE: usize = 30;
const VERSION: u8 = 1;
/// Offset in the packet.
const START: usize = 2216;
const VOTE: u8 = 1;
const WITNESS: u8 = 2;
const LEAVES: u8 = 4;
const STARTS: u8 = 8;
const PREPARES: u8 = 16;
const SAVED_KEYS: u8 = 32;
const REJOINS: u8 = 64;
const BAD_DISK: u8 = 128;
const MAC: Range<usize> = START + 18..START + SIZE;

/// The cluster of a packet's sender. Redis, Valkey and the first release of Quorate send none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Identity {
    /// `None` before the sender belongs to a cluster with an ID.
    pub cluster: Option<ClusterId>,
    /// The beginning of the receiver's ID. `None` if the sender doesn't know the receiver, or if the packet is for
    /// several nodes.
    pub to: Option<u64>,
    /// A random number of the sender's process, not 0. `None` from earlier releases, and beside an address of more than 41 bytes.
    pub run: Option<u32>,
    /// The sender votes, with and without slots.
    pub has_vote: bool,
    /// The sender never holds data.
    pub is_witness: bool,
    /// The sender has announced its departure (CLUSTER LEAVE).
    pub leaves: bool,
    /// The sender has restarted, and has not heard from every primary with slots since.
    pub is_starting: bool,
    /// The sender loads its data, or is a primary that waits for the data of a replica.
    pub is_preparing: bool,
    /// The sender holds keys of its shard, and saves them to disk.
    pub has_saved_keys: bool,
    /// The cluster has forgotten the sender, which joins it again.
    pub rejoins: bool,
    /// The sender's disk hangs or has failed.
    pub has_bad_disk: bool,
    /// The result of the receiver's check. It is not a part of the packet.
    pub proof: Proof,
}

/// Whether a packet's MAC proves that the sender knows the cluster's secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Proof {
    /// There is no MAC, or the receiver has no secret.
    #[default]
    None,
    Valid,
    /// The sender has another secret than the receiver.
    Invalid,
}

impl Identity {
    pub(super) fn decode(reader: &mut Reader<'_>, run: Option<u32>) -> Result<Option<Identity>, Malformed> {
        let bytes: [u8; SIZE] = reader.array("the header")?;
        if bytes[0] != VERSION {
            return Ok(None);
        }
        let number = |at: usize| u64::from_be_bytes(std::array::from_fn(|index| bytes[at + index]));
        let to = Some(number(10)).filter(|to| *to != 0);
        let has = |flag: u8| bytes[1] & flag != 0;
        Ok(Some(Identity {
            cluster: ClusterId::of(number(2)),
            to,
            run,
            has_vote: has(VOTE),
            is_witness: has(WITNESS),
            leaves: has(LEAVES),
            is_starting: has(STARTS),
            is_preparing: has(PREPARES),
            has_saved_keys: has(SAVED_KEYS),
            rejoins: has(REJOINS),
            has_bad_disk: has(BAD_DISK),
            proof: Proof::None,
        }))
    }
}

/// Reads the number of the process. `bytes` begin with the field of the sender's address.
pub(super) fn decode_run(bytes: &[u8]) -> Option<u32> {
    let [0, number @ ..] = *bytes.get(..ADDRESS)?.last_chunk::<5>()? else { return None };
    Some(u32::from_be_bytes(number)).filter(|run| *run != 0)
}

/// Puts the number of the process into the field of the sender's address, which was written last.
pub(super) fn encode_run(identity: Option<Identity>, writer: &mut Writer<'_>) {
    if let Some(run) = identity.and_then(|identity| identity.run)
        && let Some([0, number @ ..]) = writer.0.last_chunk_mut::<5>()
    {
        *number = run.to_be_bytes();
    }
}

pub(super) fn encode(identity: Option<Identity>, writer: &mut Writer<'_>) {
    let mut bytes = [0; SIZE];
    if let Some(identity @ Identity { cluster, to, .. }) = identity {
        let flags = [
            (identity.has_vote, VOTE),
            (identity.is_witness, WITNESS),
            (identity.leaves, LEAVES),
            (identity.is_starting, STARTS),
            (identity.is_preparing, PREPARES),
            (identity.has_saved_keys, SAVED_KEYS),
            (identity.rejoins, REJOINS),
            (identity.has_bad_disk, BAD_DISK),
        ];
        bytes[0] = VERSION;
        bytes[1] = flags.into_iter().map(|(is_set, flag)| u8::from(is_set) * flag).sum();
        bytes[2..10].copy_from_slice(&cluster.map_or(0, ClusterId::number).to_be_bytes());
        bytes[10..18].copy_from_slice(&to.unwrap_or(0).to_be_bytes());
    }
    writer.bytes(&bytes);
}

/// The place of the MAC in an encoded packet. `None` if the packet can't have one, because its header is light or its
/// sender has no identity. A packet without a MAC has zeros there.
pub fn mac_range(packet: &[u8]) -> Option<Range<usize>> {
    let kind = u16::from_be_bytes([*packet.get(12)?, *packet.get(13)?]);
    let has_identity = packet.get(START) == Some(&VERSION) && packet.len() >= MAC.end;
    (has_identity && kind & LIGHT == 0).then_some(MAC)
}
