//! All known nodes, each with its last answers.

use std::collections::BTreeMap;
use std::fmt;

use quorate_advice::Advice;
use quorate_resp::Reply;
use quorate_stdx::UnixMs;

use crate::Address;
use crate::cluster::Cluster;
use crate::facts::{Attached, Facts, Part};
use crate::sentinel::Watched;

/// The reason why a node didn't answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// No process listens at the address.
    Refused,
    /// The connection broke.
    Closed,
    /// There was no answer within the time limit.
    Silent,
    /// The host name can't be resolved.
    Unresolved,
    /// The node requires another login or more permissions. The text is its error.
    Denied(String),
    /// The answer doesn't come from Quorate, Redis or Valkey. The text says why.
    Foreign(String),
    /// The server refuses requests until a long script ends.
    Busy { is_function: bool },
    /// Another error, in the words of the operating system.
    Other(String),
}

impl Fault {
    /// Converts an error reply to INFO.
    pub(crate) fn of_reply(reply: Option<&Reply>) -> Fault {
        let Some(said) = reply.and_then(Reply::error) else {
            return Fault::Foreign("its INFO names no known role".to_owned());
        };
        match said.split(' ').next() {
            Some("NOAUTH" | "WRONGPASS" | "NOPERM") => Fault::Denied(said),
            Some("BUSY") => Fault::Busy { is_function: said.contains("FUNCTION") },
            _ => Fault::Foreign(format!("it answers INFO with: {said}")),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Refused => f.write_str("connection refused"),
            Fault::Closed => f.write_str("connection closed"),
            Fault::Silent => f.write_str("no answer in time"),
            Fault::Unresolved => f.write_str("no such host"),
            Fault::Denied(said) => write!(f, "access denied: {said}"),
            Fault::Foreign(why) => write!(f, "no Redis there: {why}"),
            Fault::Busy { is_function } => {
                let advice = Advice::KillScript { is_function: *is_function };
                write!(f, "it runs a long script. {advice}. If the script has written, restart this server")
            }
            Fault::Other(why) => f.write_str(why),
        }
    }
}

/// Whether a node answers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// The first round of questions is not complete.
    Unknown,
    /// The node answered the last questions.
    Up,
    /// The node didn't answer the last questions.
    Down {
        fault: Fault,
        /// The time at which the node was first found down.
        since: UnixMs,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub struct Node {
    /// The address for questions.
    pub address: Address,
    pub state: State,
    /// The last answers, which may be old. None if the node has never answered.
    pub facts: Option<Facts>,
    /// Whether the user has named the node. Otherwise another node has reported it.
    pub is_seed: bool,
}

impl Node {
    /// The last answers, if the node is up.
    pub fn live(&self) -> Option<&Facts> {
        self.facts.as_ref().filter(|_| self.state == State::Up)
    }

    /// The reason why the node is down.
    pub fn fault(&self) -> Option<&Fault> {
        match &self.state {
            State::Down { fault, .. } => Some(fault),
            State::Unknown | State::Up => None,
        }
    }

    /// Whether the node refuses our login. It may be healthy all the same.
    pub(crate) fn denies_access(&self) -> bool {
        matches!(self.fault(), Some(Fault::Denied(_)))
    }

    /// Whether it has answered, or was not asked yet.
    pub(crate) fn may_answer(&self) -> bool {
        self.fault().is_none()
    }

    /// The node's kind: server, cluster node or Sentinel. None if it is unknown.
    pub fn part(&self) -> Option<Part> {
        self.facts.as_ref().map(|facts| facts.part)
    }
}

/// All known nodes, and their additional addresses.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Topology {
    /// The nodes by address.
    pub nodes: BTreeMap<Address, Node>,
    /// Additional addresses of nodes, each with the address under which the node is in `nodes`.
    pub aliases: BTreeMap<Address, Address>,
    /// The names that the user knows nodes by. They come from `quorate up`, or are the names of their hosts.
    pub names: BTreeMap<Address, String>,
}

impl Topology {
    /// Finds a node by any of its addresses.
    pub fn node(&self, address: &Address) -> Option<&Node> {
        self.nodes.get(self.known_as(address))
    }

    /// The last answers of a node that is up, by any of its addresses.
    pub fn facts_of(&self, address: &Address) -> Option<&Facts> {
        self.node(address)?.live()
    }

    pub(crate) fn is_unasked(&self, address: &Address) -> bool {
        self.node(address).is_some_and(|node| node.state == State::Unknown)
    }

    /// The main address of a node.
    pub fn known_as<'a>(&'a self, address: &'a Address) -> &'a Address {
        self.aliases.get(address).unwrap_or(address)
    }

    /// The address of a node, behind its name if it has one.
    pub fn label(&self, address: &Address) -> String {
        self.names.get(address).map_or_else(|| address.to_string(), |name| format!("{name} {address}"))
    }

    /// The name of a node, or else its address.
    pub fn name(&self, address: &Address) -> String {
        self.names.get(self.known_as(address)).cloned().unwrap_or_else(|| address.to_string())
    }

    /// Replaces the addresses in a text by names. The commands at its end need their addresses.
    pub fn with_names(&self, text: &str) -> String {
        let first_command = [" run ", " send "].into_iter().filter_map(|verb| text.find(verb)).min();
        let (prose, commands) = text.split_at(first_command.unwrap_or(text.len()));
        crate::with_names(prose, |word| self.names.get(self.known_as(&Address::parse(word)?)).cloned()) + commands
    }

    /// The replication lag of a replica, as its primary reports it: bytes of the replication stream, and seconds since the last
    /// acknowledgement. None if one of the two doesn't answer.
    pub fn lag(&self, replica: &Address) -> Option<(u64, u64)> {
        let replica = self.node(replica)?;
        let primary = self.facts_of(replica.live()?.primary()?)?;
        let is_it = |attached: &&Attached| *self.known_as(&attached.address) == replica.address;
        let attached = primary.replicas.iter().find(is_it)?;
        Some((primary.offset.saturating_sub(attached.offset), attached.lag))
    }

    /// The primaries that the live Sentinels watch, each with its Sentinel.
    pub(crate) fn watches(&self) -> impl Iterator<Item = (&Node, &Watched)> {
        self.live().flat_map(|(node, facts)| facts.watched.iter().map(move |watched| (node, watched)))
    }

    /// The live cluster nodes, each with its view of the cluster.
    pub(crate) fn views(&self) -> impl Iterator<Item = (&Node, &Cluster)> {
        self.live().filter_map(|(node, facts)| Some((node, facts.cluster.as_ref()?)))
    }

    /// The nodes that are up, with their last answers.
    pub fn live(&self) -> impl Iterator<Item = (&Node, &Facts)> {
        self.nodes.values().filter_map(|node| Some((node, node.live()?)))
    }
}
