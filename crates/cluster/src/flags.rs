//! Flags of nodes, as bits on the bus and as words in nodes.conf and CLUSTER NODES.

/// The flags of a node, as packets carry them.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct NodeFlags(pub u16);

impl NodeFlags {
    pub const PRIMARY: NodeFlags = NodeFlags(1);
    pub const REPLICA: NodeFlags = NodeFlags(1 << 1);
    /// PFAIL: the sender can't reach the node.
    pub const SUSPECTED: NodeFlags = NodeFlags(1 << 2);
    /// FAIL: a majority of the primaries can't reach the node.
    pub const FAILED: NodeFlags = NodeFlags(1 << 3);
    /// The node that reports these flags.
    pub const MYSELF: NodeFlags = NodeFlags(1 << 4);
    /// The node has been contacted, but its ID is unknown.
    pub const HANDSHAKE: NodeFlags = NodeFlags(1 << 5);
    /// The address of the node is unknown.
    pub const NO_ADDRESS: NodeFlags = NodeFlags(1 << 6);
    /// The first packet to the node must be MEET.
    pub const MEET: NodeFlags = NodeFlags(1 << 7);
    /// A primary that accepts replicas of other primaries if it has none left.
    pub const MIGRATE_TO: NodeFlags = NodeFlags(1 << 8);
    /// A replica with `cluster-replica-no-failover`.
    pub const NO_FAILOVER: NodeFlags = NodeFlags(1 << 9);
    /// The node understands extensions of heartbeats.
    pub const EXTENSIONS: NodeFlags = NodeFlags(1 << 10);
    /// The node understands Pub/Sub messages with a light header.
    pub const LIGHT_PUBLISH: NodeFlags = NodeFlags(1 << 11);

    /// Whether `self` has any flag of `other`.
    pub fn any(self, other: NodeFlags) -> bool {
        self.0 & other.0 != 0
    }

    /// The union.
    pub const fn and(self, other: NodeFlags) -> NodeFlags {
        NodeFlags(self.0 | other.0)
    }

    /// The union if `on`, otherwise `self`.
    pub fn and_if(self, on: bool, other: NodeFlags) -> NodeFlags {
        if on { self.and(other) } else { self }
    }

    /// The words of CLUSTER NODES and nodes.conf, in the order of Redis; `noflags` if there are none.
    pub fn words(self) -> String {
        let words: Vec<&str> = WORDS.iter().filter(|(flag, _)| self.any(*flag)).map(|(_, word)| *word).collect();
        if words.is_empty() { "noflags".into() } else { words.join(",") }
    }

    /// Parses a comma-separated list of words; `None` if one of them is unknown.
    pub fn parse(list: &[u8]) -> Option<NodeFlags> {
        list.split(|&byte| byte == b',').try_fold(NodeFlags::default(), |flags, word| {
            if word == b"noflags" {
                return Some(flags);
            }
            let known = WORDS.iter().find(|(_, known)| known.as_bytes() == word);
            known.map(|(flag, _)| flags.and(*flag))
        })
    }
}

/// The words are "slave" and "master" because scripts read them.
const WORDS: &[(NodeFlags, &str)] = &[
    (NodeFlags::MYSELF, "myself"),
    (NodeFlags::PRIMARY, "master"),
    (NodeFlags::REPLICA, "slave"),
    (NodeFlags::SUSPECTED, "fail?"),
    (NodeFlags::FAILED, "fail"),
    (NodeFlags::HANDSHAKE, "handshake"),
    (NodeFlags::NO_ADDRESS, "noaddr"),
    (NodeFlags::NO_FAILOVER, "nofailover"),
];

impl std::fmt::Debug for NodeFlags {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.words())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_and_bits_are_the_same_flags() {
        let flags = NodeFlags::MYSELF.and(NodeFlags::REPLICA).and(NodeFlags::NO_FAILOVER);
        assert_eq!(flags.words(), "myself,slave,nofailover");
        assert_eq!(NodeFlags::parse(b"myself,slave,nofailover"), Some(flags));
        assert_eq!(NodeFlags::parse(b"noflags"), Some(NodeFlags::default()));
        assert_eq!(NodeFlags::parse(b"master,king"), None);
        assert_eq!(NodeFlags::EXTENSIONS.words(), "noflags");
    }
}
