//! IDs of nodes and shards: 40 lower-case hexadecimal digits, chosen at random. The ID of a cluster has 16.
//!
//! The ID identifies a node, not the address: a node that comes back at another address is the same node.

use std::num::NonZeroU64;

use quorate_stdx::Rng;

/// The default has only zeros.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct NodeId {
    // Three integers compare faster than twenty bytes, and in the same order.
    first: u64,
    second: u64,
    third: u32,
}

/// A primary and its replicas share this ID.
pub type ShardId = NodeId;

impl NodeId {
    /// The IDs with commas between them.
    pub(crate) fn join(ids: &[NodeId]) -> String {
        ids.iter().map(NodeId::to_string).collect::<Vec<_>>().join(",")
    }

    /// The inverse of [`NodeId::join`].
    pub(crate) fn parse_list(text: &[u8]) -> Option<Vec<NodeId>> {
        text.split(|byte| *byte == b',').filter(|_| !text.is_empty()).map(NodeId::parse).collect()
    }

    /// Parses exactly 40 lower-case hexadecimal digits; `None` for anything else.
    pub fn parse(text: &[u8]) -> Option<NodeId> {
        let digits: &[u8; 40] = text.try_into().ok()?;
        let mut bytes = [0; 20];
        for (byte, pair) in bytes.iter_mut().zip(digits.as_chunks::<2>().0) {
            *byte = digit(pair[0])? << 4 | digit(pair[1])?;
        }
        Some(NodeId::of_bytes(bytes))
    }

    fn of_bytes(bytes: [u8; 20]) -> NodeId {
        let [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, q, r, s, t] = bytes;
        NodeId {
            first: u64::from_be_bytes([a, b, c, d, e, f, g, h]),
            second: u64::from_be_bytes([i, j, k, l, m, n, o, p]),
            third: u32::from_be_bytes([q, r, s, t]),
        }
    }

    fn bytes(self) -> impl Iterator<Item = u8> {
        let NodeId { first, second, third } = self;
        first.to_be_bytes().into_iter().chain(second.to_be_bytes()).chain(third.to_be_bytes())
    }

    pub fn random(rng: &mut Rng) -> NodeId {
        let mut bytes = [0; 20];
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&rng.next_u64().to_le_bytes()[..chunk.len()]);
        }
        NodeId::of_bytes(bytes)
    }

    /// The first 16 digits as a number.
    pub(crate) fn start(self) -> u64 {
        self.first
    }

    /// About how many of `count` random IDs are smaller than this one.
    pub(crate) fn rank_among(self, count: usize) -> usize {
        ((u128::from(self.first) * count as u128) >> 64) as usize
    }

    pub fn digits(&self) -> [u8; 40] {
        let mut digits = [0; 40];
        for (pair, byte) in digits.as_chunks_mut::<2>().0.iter_mut().zip(self.bytes()) {
            pair[0] = b"0123456789abcdef"[usize::from(byte >> 4)];
            pair[1] = b"0123456789abcdef"[usize::from(byte & 15)];
        }
        digits
    }
}

fn digit(character: u8) -> Option<u8> {
    match character {
        b'0'..=b'9' => Some(character - b'0'),
        b'a'..=b'f' => Some(character - b'a' + 10),
        _ => None,
    }
}

impl std::fmt::Display for NodeId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(std::str::from_utf8(&self.digits()).expect("hexadecimal digits are ASCII"))
    }
}

impl std::fmt::Debug for NodeId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}..", std::str::from_utf8(&self.digits()[..8]).expect("hexadecimal digits are ASCII"))
    }
}

/// The ID of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(NonZeroU64);

impl ClusterId {
    /// Parses exactly 16 lower-case hexadecimal digits; `None` for anything else, and for sixteen zeros.
    pub fn parse(text: &[u8]) -> Option<ClusterId> {
        let is_plain = text.len() == 16 && text.iter().all(|byte| digit(*byte).is_some());
        let digits = std::str::from_utf8(text).ok().filter(|_| is_plain)?;
        ClusterId::of(u64::from_str_radix(digits, 16).ok()?)
    }

    pub(crate) fn random(rng: &mut Rng) -> ClusterId {
        ClusterId(NonZeroU64::new(rng.next_u64()).unwrap_or(NonZeroU64::MIN))
    }

    /// `None` for 0.
    pub(crate) fn of(number: u64) -> Option<ClusterId> {
        NonZeroU64::new(number).map(ClusterId)
    }

    pub(crate) fn number(self) -> u64 {
        self.0.get()
    }
}

impl std::fmt::Display for ClusterId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl std::fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self}")
    }
}

/// A link of the cluster bus.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LinkId {
    /// A link that this node made. The machine numbers these links.
    To(u64),
    /// A link that another node made. The driver numbers these links, and uses no number twice.
    From(u64),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_read_as_it_is_written_and_nothing_else_is_read() {
        let id = NodeId::random(&mut Rng::new(1));
        assert_eq!(NodeId::parse(&id.digits()), Some(id));
        assert_eq!(id.to_string().len(), 40);
        assert_eq!(NodeId::parse(&id.digits()[1..]), None);
        assert_eq!(NodeId::parse(&[b'A'; 40]), None);
        assert_eq!(NodeId::parse(&[0; 40]), None);
    }

    #[test]
    fn the_id_of_a_cluster_is_read_as_it_is_written_and_nothing_else_is_read() {
        let id = ClusterId::random(&mut Rng::new(1));
        assert_eq!(ClusterId::parse(id.to_string().as_bytes()), Some(id));
        assert_eq!(ClusterId::parse(b"000000000000000a").map(ClusterId::number), Some(10));
        for bad in [&b"a"[..], b"+00000000000000a", b"000000000000000A", b"0000000000000000", b"00000000000000000a"] {
            assert_eq!(ClusterId::parse(bad), None, "{}", bad.escape_ascii());
        }
    }
}
