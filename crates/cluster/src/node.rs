//! The state of one node, as this node knows it. This node has such a state, too.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use quorate_stdx::{CopyEnd, Holding, Lineage, Mono, Now, ReplId};

use crate::bus::packet::{Extension, Gossip, Identity};
use crate::last_write::LastWrite;
use crate::membership::absent_voters::AbsentVoters;
use crate::membership::bootstrap::AcceptorState;
use crate::{Address, Epoch, LinkId, NodeFlags, NodeId, SavedNode, ShardId, Slots};

/// The address and the ports that a node announces for clients, if other nodes reach it elsewhere (`cluster-announce-client-*` of
/// Valkey).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClientAddress {
    /// `None` for the address of the node.
    pub ipv4: Option<Ipv4Addr>,
    /// `None` for the address of the node.
    pub ipv6: Option<Ipv6Addr>,
    /// Port without TLS; 0 for that of the node.
    pub port: u16,
    /// Port for TLS; 0 for that of the node.
    pub tls_port: u16,
}

impl ClientAddress {
    /// The address for a client that uses IPv6 or IPv4; `None` for the address of the node.
    pub fn ip(&self, uses_ipv6: bool) -> Option<IpAddr> {
        if uses_ipv6 { self.ipv6.map(IpAddr::V6) } else { self.ipv4.map(IpAddr::V4) }
    }

    /// The port for a client, if the node's own one is `port`.
    pub fn port_or(&self, port: u16, uses_tls: bool) -> u16 {
        let announced = if uses_tls { self.tls_port } else { self.port };
        if announced > 0 && port > 0 { announced } else { port }
    }

    /// The extensions that announce the address.
    pub(crate) fn extensions(&self) -> impl Iterator<Item = Extension> {
        let is_set = |port: &u16| *port > 0;
        let addresses = [self.ipv4.map(Extension::ClientIpv4), self.ipv6.map(Extension::ClientIpv6)];
        let port = Some(self.port).filter(is_set).map(Extension::ClientPort);
        let tls_port = Some(self.tls_port).filter(is_set).map(Extension::ClientTlsPort);
        addresses.into_iter().chain([port, tls_port]).flatten()
    }
}

/// How a client is connected. It gets addresses and ports that it can reach in the same way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reach {
    pub uses_tls: bool,
    pub uses_ipv6: bool,
    /// The client uses TLS and the nodes don't, or the other way round.
    pub otherwise: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Role {
    /// The node has not announced its role yet.
    #[default]
    Unknown,
    /// With slots or without.
    Primary,
    Replica {
        /// `None` if the replica has not named its primary.
        of: Option<NodeId>,
    },
}

/// A vote that this node has given in an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Vote {
    pub(crate) candidate: NodeId,
    pub(crate) at: Mono,
}

impl Role {
    /// The role in a gossip entry, or in a line of nodes.conf.
    pub(crate) fn of(flags: NodeFlags, primary: Option<NodeId>) -> Role {
        match (flags.any(NodeFlags::REPLICA), flags.any(NodeFlags::PRIMARY)) {
            (true, _) => Role::Replica { of: primary },
            (false, true) => Role::Primary,
            (false, false) => Role::Unknown,
        }
    }
}

/// Whether a node can be reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Health {
    /// As far as this node knows.
    #[default]
    Fine,
    /// PFAIL: this node can't reach it.
    Suspected,
    /// FAIL: a majority of the primaries can't reach it.
    Failed {
        /// When this node learned of the failure.
        since: Mono,
    },
}

/// The replication stream from our primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Stream {
    /// The primary has run without it.
    #[default]
    Missed,
    Flows,
    /// It may have ended together with the primary.
    Ended {
        at: Mono,
    },
}

/// How this node has heard of another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Contact {
    /// From other nodes, or from nodes.conf.
    #[default]
    Gossip,
    /// An operator has told this node to meet it (CLUSTER MEET).
    Order,
    /// It has sent a MEET.
    Meet,
    /// `cluster-join` names its address.
    Seed,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) address: Address,
    pub(crate) client: ClientAddress,
    pub(crate) hostname: String,
    pub(crate) human_name: String,
    /// `availability-zone` of the node; empty if it announces none.
    pub(crate) zone: String,
    /// The same for `machine-name`.
    pub(crate) machine: String,
    pub(crate) shard: Option<ShardId>,
    pub(crate) role: Role,
    pub(crate) slots: Slots,
    pub(crate) config_epoch: Epoch,
    pub(crate) offset: CopyEnd,
    /// `None` unless the node announces it; see `restart`.
    pub(crate) lineage: Option<Box<Lineage>>,
    /// `None` unless the node announces it.
    pub(crate) last_write: Option<LastWrite>,
    /// The last write of our failed primary, as this node knows it.
    pub(crate) relayed_write: Option<LastWrite>,
    pub(crate) health: Health,
    /// When this node found that it can't reach the other one; `None` if it can.
    pub(crate) missed_at: Option<Mono>,
    /// The primaries that can't reach the node either, and when they last said so.
    pub(crate) reports: BTreeMap<NodeId, Mono>,
    /// When the last failure report came.
    pub(crate) reported: Mono,
    /// The process of the node is gone: it closed the link, and its port refuses connections.
    pub(crate) is_gone: bool,
    /// The number of its last process that has announced its own end.
    pub(crate) stopped_run: Option<u32>,
    /// This replica has heard of no stop of its primary. It says so only while its link is down.
    pub(crate) misses_farewell: bool,
    /// Number of working replicas, when they were last counted.
    pub(crate) replicas: usize,
    /// The node should have a replica: it had one before, or got its slots when the cluster had replicas.
    pub(crate) had_replicas: bool,
    /// Those of NO_FAILOVER, EXTENSIONS and LIGHT_PUBLISH that the node has announced.
    pub(crate) told: NodeFlags,
    /// The node itself has announced its slots since this node started.
    pub(crate) claims_heard: bool,
    /// The primary that the node has replaced since this node started.
    pub(crate) replaces: Option<NodeId>,
    /// The node announces its shard, so it understands that of this node, too.
    pub(crate) tells_shard: bool,
    /// When the handshake began; `None` if there is none.
    pub(crate) handshake_since: Option<Mono>,
    /// The first packet to the node must be MEET.
    pub(crate) greet: bool,
    /// When this node last sent it a MEET, until an answer shows that it knows this one.
    pub(crate) met_at: Option<Mono>,
    pub(crate) contact: Contact,
    /// The identity in the node's last heartbeat; `None` for nodes that have none.
    pub(crate) identity: Option<Identity>,
    /// The node votes with and without slots; see `voters`.
    pub(crate) has_vote: bool,
    /// Whether the node knows of such votes; `None` if it has sent nothing since this node started.
    pub(crate) counts_all_voters: Option<bool>,
    /// The node's last report of the voters that it can't reach; `None` if it has sent none.
    pub(crate) absent_voters: Option<AbsentVoters>,
    /// Whether the node's last answer has shown that it knows this one; `None` before the first.
    pub(crate) knows_us: Option<bool>,
    /// When this node first heard of the node; 0 if that was before its own start.
    pub(crate) joined: Mono,
    /// The node holds keys of its shard, and saves them to disk. nodes.conf remembers this of our own replicas.
    pub(crate) has_saved_keys: bool,
    /// When the node last reported itself as failed.
    pub(crate) resigned_at: Option<Mono>,
    /// The node has proved since this node started that it knows `cluster-secret`.
    pub(crate) is_proven: bool,
    /// The node has been told that this node knows it.
    pub(crate) is_confirmed: bool,
    /// The node's part in founding a cluster; `None` if it takes none.
    pub(crate) acceptor_state: Option<AcceptorState>,
    /// Time of the ping that the node has not answered yet.
    pub(crate) ping_sent: Option<Now>,
    /// That ping is so old that other nodes should ping the node, too.
    pub(crate) is_late: bool,
    /// Since when it has called itself a replica, although it still owns slots here (`slots/demotion.rs`).
    pub(crate) demoted_since: Option<Mono>,
    /// Another node has reported that its own ping to the node is as old.
    pub(crate) is_doubted: bool,
    /// When the node last answered this node or another one.
    pub(crate) pong_received: Option<Now>,
    /// When the last packet from the node arrived.
    pub(crate) heard: Mono,
    /// How long the last two answers to our pings took.
    pub(crate) round_trips: [Duration; 2],
    /// Until when its last answer shows that it would not vote for a replica of ours; see `isolation`.
    pub(crate) backs_until: Mono,
    pub(crate) link: Option<Outgoing>,
    /// Our last vote for a replica of the node.
    pub(crate) last_vote: Option<Vote>,
    /// Since when the node has had slots but no working replica, although it had one before.
    pub(crate) orphaned_since: Option<Mono>,
}

/// This node's link to another one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Outgoing {
    pub(crate) id: LinkId,
    pub(crate) is_up: bool,
    /// The process that has answered on this link.
    pub(crate) run: Option<u32>,
    pub(crate) since: Mono,
}

impl NodeId {
    /// The copy of a node that announces this offset in the stream of this primary. The bus names no replication id, so a replica
    /// announces 0 until it has its primary's history.
    pub(crate) fn stream_up_to(self, offset: CopyEnd) -> Holding<'static> {
        let stream = ReplId::parse(&self.digits()).expect("both IDs have 40 hexadecimal digits");
        Holding::at(stream, offset)
    }
}

impl Node {
    pub(crate) fn new(id: NodeId, address: Address, now: Mono) -> Node {
        Node { id, address, joined: now, heard: now, ..Node::default() }
    }

    /// Restores a node without its slots, because two saved nodes may claim the same ones.
    pub(crate) fn of_saved(saved: &SavedNode, now: Now) -> Node {
        let health = if saved.flags.any(NodeFlags::FAILED) {
            Health::Failed { since: now.mono }
        } else if saved.flags.any(NodeFlags::SUSPECTED) {
            Health::Suspected
        } else {
            Health::Fine
        };
        Node {
            client: saved.client,
            hostname: saved.hostname.clone(),
            human_name: saved.human_name.clone(),
            shard: saved.shard,
            role: Role::of(saved.flags, saved.primary),
            config_epoch: saved.config_epoch,
            joined: Mono(0),
            health,
            told: NodeFlags::default().and_if(saved.flags.any(NodeFlags::NO_FAILOVER), NodeFlags::NO_FAILOVER),
            // The times of the file don't count: this node did not listen while it was down.
            ping_sent: (saved.ping_sent != 0).then_some(now),
            pong_received: (saved.pong_received != 0).then_some(now),
            ..Node::new(saved.id, saved.address.clone(), now.mono)
        }
    }

    /// Whether the node has said that its disk hangs or has failed.
    pub(crate) fn has_bad_disk(&self) -> bool {
        self.identity.is_some_and(|identity| identity.has_bad_disk)
    }

    pub(crate) fn to_saved(&self, me: NodeId) -> SavedNode {
        let unix = |moment: Option<Now>| moment.map_or(0, |moment| moment.unix.0);
        SavedNode {
            address: self.address.clone(),
            client: self.client,
            hostname: self.hostname.clone(),
            human_name: self.human_name.clone(),
            shard: self.shard,
            flags: self.flags(me),
            primary: self.primary(),
            ping_sent: unix(self.ping_sent),
            pong_received: unix(self.pong_received),
            config_epoch: self.config_epoch,
            is_linked: self.id == me || self.is_linked(),
            slots: self.slots.clone(),
            ..SavedNode::new(self.id)
        }
    }

    pub(crate) fn flags(&self, me: NodeId) -> NodeFlags {
        let role = match self.role {
            Role::Unknown => NodeFlags::default(),
            Role::Primary => NodeFlags::PRIMARY,
            Role::Replica { .. } => NodeFlags::REPLICA,
        };
        role.and(self.told)
            .and_if(self.id == me, NodeFlags::MYSELF)
            .and_if(self.health == Health::Suspected, NodeFlags::SUSPECTED)
            .and_if(self.is_failed(), NodeFlags::FAILED)
            .and_if(self.is_in_handshake(), NodeFlags::HANDSHAKE)
            .and_if(self.greet, NodeFlags::MEET)
            .and_if(self.had_replicas, NodeFlags::MIGRATE_TO)
            .and_if(self.id != me && self.address.ip.is_none(), NodeFlags::NO_ADDRESS)
    }

    /// This node's gossip entry about the node.
    pub(crate) fn gossip(&self, me: NodeId) -> Gossip {
        let seconds =
            |moment: Option<Now>| moment.map_or(0, |moment| u32::try_from(moment.unix.seconds()).unwrap_or(0));
        Gossip {
            node: self.id,
            // A ping is only reported if its answer is late.
            ping_sent: seconds(self.ping_sent.filter(|_| self.is_late)),
            pong_received: seconds(self.pong_received),
            address: self.address.clone(),
            flags: self.flags(me),
        }
    }

    /// Takes note of the node's epoch. The slots that are known for an earlier epoch may have other owners by now.
    pub(crate) fn raise_epoch(&mut self, epoch: Epoch) {
        if epoch > self.config_epoch {
            // The node was elected again, so our last vote to replace it must not delay the next one.
            self.config_epoch = epoch;
            self.claims_heard = false;
            self.last_vote = None;
        }
    }

    pub(crate) fn is_primary(&self) -> bool {
        self.role == Role::Primary
    }

    pub(crate) fn is_replica(&self) -> bool {
        matches!(self.role, Role::Replica { .. })
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.has_vote || self.leads_shard()
    }

    /// Whether another node has announced that it never holds data.
    pub(crate) fn is_witness(&self) -> bool {
        self.identity.is_some_and(|identity| identity.is_witness)
    }

    /// Whether it could take over as a replica.
    pub(crate) fn may_stand(&self) -> bool {
        !self.is_failed() && !self.told.any(NodeFlags::NO_FAILOVER)
    }

    /// Whether a replica that announces this offset has all that this primary has announced.
    pub(crate) fn is_covered_by(&self, offset: CopyEnd) -> bool {
        self.id.stream_up_to(offset).order(&self.id.stream_up_to(self.offset)).covers()
    }

    /// Whether it is a primary with slots.
    pub(crate) fn leads_shard(&self) -> bool {
        self.is_primary() && !self.slots.is_empty()
    }

    pub(crate) fn primary(&self) -> Option<NodeId> {
        match self.role {
            Role::Replica { of } => of,
            Role::Unknown | Role::Primary => None,
        }
    }

    /// Whether its last heartbeat has announced its departure. `Cluster::leaves` tells that of our own node.
    pub(crate) fn leaves(&self) -> bool {
        self.identity.is_some_and(|identity| identity.leaves)
    }

    /// Whether the node has sent a heartbeat since this one started.
    pub(crate) fn is_heard(&self) -> bool {
        self.counts_all_voters.is_some()
    }

    /// Whether the node loads its data or waits for those of a replica.
    pub(crate) fn is_preparing(&self) -> bool {
        self.identity.is_some_and(|identity| identity.is_preparing)
    }

    /// Whether this is a handshake with an address of `cluster-join`, where no node may run at all.
    pub(crate) fn is_probe(&self) -> bool {
        self.is_in_handshake() && self.contact == Contact::Seed
    }

    pub(crate) fn is_failed(&self) -> bool {
        matches!(self.health, Health::Failed { .. })
    }

    pub(crate) fn is_fine(&self) -> bool {
        self.health == Health::Fine
    }

    pub(crate) fn is_in_handshake(&self) -> bool {
        self.handshake_since.is_some()
    }

    pub(crate) fn is_linked(&self) -> bool {
        self.link.is_some_and(|link| link.is_up)
    }

    pub(crate) fn knows_extensions(&self) -> bool {
        self.told.any(NodeFlags::EXTENSIONS)
    }

    /// Whether it understands more extensions than the hostname. Redis 7.0 does not.
    pub(crate) fn knows_shards(&self) -> bool {
        self.tells_shard || self.told.any(NodeFlags::LIGHT_PUBLISH)
    }

    /// Whether it understands clients' addresses. Redis 8 would take one for its internal secret.
    pub(crate) fn knows_client_addresses(&self) -> bool {
        self.told.any(NodeFlags::LIGHT_PUBLISH)
    }

    /// How long the node has owed an answer without sending anything else.
    pub(crate) fn silence(&self, now: Mono) -> Duration {
        self.ping_sent.map_or(Duration::ZERO, |ping| now.since(ping.mono).min(now.since(self.heard)))
    }

    /// Whether the node has answered a ping since this one started.
    pub(crate) fn has_answered(&self) -> bool {
        self.round_trips.iter().any(|time| !time.is_zero())
    }

    /// The distance of the node. After a standstill of either process, one answer seems to take long.
    pub(crate) fn round_trip(&self) -> Duration {
        self.round_trips[0].min(self.round_trips[1])
    }

    /// The shard of the node. If it announces none, the ID of its primary stands for it, or its own.
    pub(crate) fn shard(&self) -> ShardId {
        self.shard.unwrap_or(self.primary().unwrap_or(self.id))
    }
}
