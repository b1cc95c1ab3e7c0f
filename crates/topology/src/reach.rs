//! The results of a node's own attempts, as INFO tells them: whether it could take over, and which ports of its peers answer it.
//! `quorate status`, the probe `/ready` and the alerts all judge by them. Redis, Valkey and earlier releases report none, and that
//! counts as no failure.

use crate::Address;
use crate::causes::{CauseKind, Findings};
use crate::facts::{Facts, LONGEST_LIST, Role};
use crate::groups::Shard;
use crate::health::HealthVerdict::{Degraded, Healthy};
use crate::info::{Info, part};
use crate::kind::Kind;
use crate::node::{Node, Topology};

/// The obstacle that `survival` explains.
const TOO_FEW_VOTERS: &str = "too_few_voters";
pub(crate) const LACKS_WRITES: &str = "lacks_writes";
const FORBIDDEN: &str = "forbidden";
pub(crate) const OUTSIDE: &str = "it is outside of the sync set";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reach {
    /// The word for the reason why this replica could not take over.
    pub obstacle: Option<String>,
    pub peers: Vec<PeerReach>,
    /// A primary to which its gateway can't open a link.
    pub unreached_primary: Option<Address>,
    /// Its client port turns applications away, because the node is cut off.
    is_port_cut_off: bool,
}

/// Whether the ports of another node answer. `None` until the first attempt has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerReach {
    pub address: Address,
    pub bus: Option<bool>,
    pub data: Option<bool>,
    /// The reason why the data port is down.
    pub error: String,
}

impl Reach {
    pub fn of(info: &Info) -> Reach {
        let peers = info.numbered("cluster_peer").filter_map(|(_, value)| PeerReach::read(value));
        // The election hears of a new link only at its next tick.
        let is_outdated = |obstacle: &str| obstacle == "stale_data" && info.is_linked();
        Reach {
            obstacle: info
                .get("cluster_takeover_obstacle")
                .filter(|obstacle| !is_outdated(obstacle))
                .map(str::to_owned),
            peers: peers.take(LONGEST_LIST).collect(),
            unreached_primary: info.get("plain_unreached_primary").and_then(Address::parse),
            is_port_cut_off: info.says("plain_obstacle", "cut_off"),
        }
    }
}

impl PeerReach {
    /// Whether its packets get lost. A wrong certificate or secret gives another error.
    pub(crate) fn is_silent(&self) -> bool {
        self.bus == Some(false) && ["no answer in time", "no route"].contains(&self.error.as_str())
    }

    /// `ip=10.0.0.2,port=6380,bus=up,data=down,error=connection refused`
    fn read(value: &str) -> Option<PeerReach> {
        let answers = |port| part(value, port).filter(|state| *state != "untried").map(|state| state == "up");
        Some(PeerReach {
            address: Address::of(part(value, "ip")?, part(value, "port")?)?,
            bus: answers("bus"),
            data: answers("data"),
            error: part(value, "error").unwrap_or_default().to_owned(),
        })
    }
}

impl Topology {
    /// The reason that a replica gives why it could not take over. Before its answer, only its flags in the cluster tell.
    pub(crate) fn obstacle_of(&self, replica: &Address) -> Option<&str> {
        if self.is_unasked(replica) {
            let mut members = self.views().flat_map(|(_, view)| &view.members);
            let member = members.find(|member| member.address.as_ref() == Some(replica))?;
            return member.has("nofailover").then_some(FORBIDDEN);
        }
        self.facts_of(replica)?.reach.obstacle.as_deref()
    }

    pub(crate) fn judge_reach(&self, address: &Address, facts: &Facts, found: &mut Findings) {
        let is_cut_off = |node: &Address| found.kind_of(self.known_as(node)) == Some(CauseKind::CutOff);
        if is_cut_off(address) {
            return;
        }
        let mut complaints = Vec::new();
        // A peer that doesn't answer us either, or is cut off from all, has a problem of its own in the list.
        let answers_us = |peer: &Address| self.node(peer).is_none_or(Node::may_answer) && !is_cut_off(peer);
        for PeerReach { address: peer, bus, data, error } in &facts.reach.peers {
            if !answers_us(peer) {
                continue;
            }
            if *bus == Some(false) {
                let text = format!("does not reach the bus port of {peer}. Check the firewall");
                complaints.push(Kind::PeerUnreachable.says(text));
            }
            if *data == Some(false) {
                complaints.push(Kind::PeerUnreachable.says(format!(
                    "does not reach the data port of {peer}: {error}. Check the firewall, the certificates and the secrets"
                )));
            }
            if bus.is_none() || data.is_none() {
                complaints.push(format!("has not reached both ports of {peer} yet").into());
            }
        }
        if let Some(primary) = facts.reach.unreached_primary.as_ref().filter(|primary| answers_us(primary)) {
            let text =
                format!("its client port does not reach the primary {primary}. Send its clients to another host");
            complaints.push(Kind::GatewayCutOff.says(text));
        } else if facts.reach.is_port_cut_off && facts.reach.unreached_primary.is_none() && !found.explains(address) {
            let text = "its client port is cut off from most other hosts. Send its clients to another host";
            complaints.push(Kind::GatewayCutOff.says(text));
        }
        for complaint in complaints {
            found.add(Degraded, Some(address), complaint);
        }
        let is_linked = matches!(facts.role, Role::Replica { is_linked: true, .. });
        let (verdict, reason) = match facts.reach.obstacle.as_deref() {
            None | Some(TOO_FEW_VOTERS) => return,
            Some(FORBIDDEN) => (Healthy, "it has cluster-replica-no-failover yes"),
            Some(_) if found.explains(address) => return,
            Some("cut_off") if facts.reach.peers.iter().any(|peer| found.explains(self.known_as(&peer.address))) => {
                return;
            }
            Some("cut_off") => (Degraded, "without its primary, it reaches no majority of the voters"),
            // The missing link explains more.
            Some(_) if !is_linked => return,
            Some(LACKS_WRITES) if found.kind_of(address).is_some() => return found.mention(address, Degraded, OUTSIDE),
            Some(LACKS_WRITES) => (Degraded, OUTSIDE),
            Some(other) => (Degraded, other),
        };
        found.add(verdict, Some(address), Kind::CannotTakeOver.says(format!("could not take over: {reason}")));
    }

    /// Whether each replica of the shard that may answer says that it could not take over.
    pub(crate) fn lacks_successor(&self, shard: &Shard) -> bool {
        let mut live = shard.replicas.iter().filter(|replica| self.node(replica).is_some_and(Node::may_answer));
        live.all(|replica| self.obstacle_of(replica).is_some_and(|obstacle| obstacle != TOO_FEW_VOTERS))
    }
}
