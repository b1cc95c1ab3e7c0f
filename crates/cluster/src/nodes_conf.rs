//! nodes.conf: the state that a node must remember. The file has one line for each known node, and one for the epochs.
//!
//! ```text
//! <id> <ip>:<port>@<bus port>[,<host name>] <flags> <primary or -> <ping> <pong> <epoch> <link> <slots...>
//! vars currentEpoch <n> lastVoteEpoch <n> [nodes <id>,<key>=<value>[,...][;...]]
//!      [granted|claimed <migration>:<node>:<epoch>:<slots>]... [dirty <slots>] [data <origin>]
//!      [cluster <id>] [founding <acceptor state>] [balance <limits>] [seats <id>[,...]] [savers <id>[,...]]
//!      [lastWrite <id>:<place>]...
//! ```
//!
//! CLUSTER NODES answers with the same lines, without the last one.
//!
//! The file is replaced as a whole, in one step. So a file without its last line is damaged, and is refused: a node that forgets
//! its vote could vote twice. This module also reads the files of Redis 7.0 to 8 and Valkey. These servers also read ours, and only
//! report the variables that they don't know. Redis 7.2 and Valkey write the keys of `nodes` behind the host name. We only read them
//! there, because Redis 7.0 would take them for a part of the name.
//!
//! This module only converts the text. The machine decides when to write the file, and the server writes it.

use std::fmt::Write as _;

use crate::address::Address;
use crate::balance::SavedBalance;
use crate::last_write::LastWrite;
use crate::membership::bootstrap::AcceptorState;
use crate::{ClientAddress, ClusterId, Epoch, NodeFlags, NodeId, Reach, SLOTS, ShardId, Slots, TransferId, text};

/// The content of nodes.conf.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodesConf {
    /// Exactly one of them is [`NodeFlags::MYSELF`].
    pub nodes: Vec<SavedNode>,
    /// `None` while the cluster has no ID.
    pub cluster: Option<ClusterId>,
    /// This node's part in founding the cluster, until all proposers know the result.
    pub acceptor_state: AcceptorState,
    /// The greatest epoch that this node has seen.
    pub current_epoch: Epoch,
    /// The epoch of this node's last vote.
    pub last_vote_epoch: Epoch,
    /// Slots that this node has granted to others, which may have claimed them since.
    pub granted: Vec<SavedGrant>,
    /// Slots that were granted to this node and that it has claimed, until their source shows that it knows.
    pub claimed: Vec<SavedGrant>,
    /// Slots of other shards whose keys here, if there are any, are out of date; see [`crate::SlotStates`].
    pub dirty: Slots,
    pub data: DataOrigin,
    /// The nodes that vote with and without slots.
    pub voters: Vec<NodeId>,
    /// The replicas of this node that save keys to disk.
    pub savers: Vec<NodeId>,
    /// Those that other primaries announce.
    pub(crate) last_writes: Vec<LastWrite>,
    pub(crate) balance: SavedBalance,
}

/// The origin of a node's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DataOrigin {
    /// The node's own data, or those of the primary that it follows.
    #[default]
    Primary,
    /// Data of the same shard under an earlier primary. The node has not synced with the present primary yet.
    EarlierPrimary,
    /// Data of another shard, which the node belonged to before.
    OtherShard,
}

/// Slots of a migration after its grant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedGrant {
    pub id: TransferId,
    /// The other node of the migration.
    pub other: NodeId,
    /// The epoch of the claim.
    pub epoch: Epoch,
    pub slots: Slots,
}

/// A line of nodes.conf or of CLUSTER NODES.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SavedNode {
    pub id: NodeId,
    pub address: Address,
    pub client: ClientAddress,
    /// Empty if the node announces none.
    pub hostname: String,
    /// `cluster-announce-human-nodename`; may be empty.
    pub human_name: String,
    /// `None` if unknown.
    pub shard: Option<ShardId>,
    pub flags: NodeFlags,
    /// `None` for a primary, and for a replica that has not named its primary.
    pub primary: Option<NodeId>,
    /// Time of the ping that the node has not answered yet, Unix milliseconds; 0 if there is none.
    pub ping_sent: i64,
    /// Time of the last answer, Unix milliseconds; 0 for never.
    pub pong_received: i64,
    /// The epoch of the claim to the slots.
    pub config_epoch: Epoch,
    pub is_linked: bool,
    pub slots: Slots,
    /// Slots in state MIGRATING, with the node that their keys move to. Only the node's own line has them.
    pub migrating: Vec<(u16, NodeId)>,
    /// Slots in state IMPORTING, with the node that their keys come from. Only the node's own line has them.
    pub importing: Vec<(u16, NodeId)>,
}

/// Why a file is not a valid nodes.conf.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfError {
    /// The last line is incomplete, or the line with the epochs is missing.
    #[error("the file is incomplete, or was not written by a cluster node")]
    CutOff,
    #[error("line {line}: {what}")]
    Line {
        /// Number of the line, from 1.
        line: usize,
        what: &'static str,
    },
    /// The number of nodes that are marked as myself, if it is not 1.
    #[error("exactly one node must have the flag myself, but {0} nodes have it")]
    Myself(usize),
}

impl NodesConf {
    /// The part that heartbeats and slot maps may show only when it is on disk. It lacks the news of other nodes, and the epochs
    /// of elections: only requests for votes and their answers rely on these.
    #[must_use]
    pub fn own_state(&self) -> NodesConf {
        let mut own = NodesConf { current_epoch: Epoch(0), last_vote_epoch: Epoch(0), ..self.clone() };
        own.nodes.retain(|node| node.flags.any(NodeFlags::MYSELF));
        own.last_writes.clear();
        own
    }

    /// Parses a file. Returns `None` if it is empty, like a file that was just created.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn parse(file: &[u8]) -> Result<Option<NodesConf>, ConfError> {
        if file.is_empty() {
            return Ok(None);
        }
        let lines = file.strip_suffix(b"\n").ok_or(ConfError::CutOff)?;
        let mut nodes: Vec<SavedNode> = Vec::new();
        let mut remembered = None;
        let mut details = None;
        for (line, index) in lines.split(|&byte| byte == b'\n').zip(1..) {
            let at = |what| ConfError::Line { line: index, what };
            let words: Vec<&[u8]> = line.split(|&byte| byte == b' ').filter(|word| !word.is_empty()).collect();
            match words.first() {
                None => continue,
                Some(&b"vars") => {
                    remembered = Some(vars(&words[1..]).map_err(at)?);
                    let (variables, _) = words[1..].as_chunks();
                    details = variables.iter().find(|[name, _]| *name == b"nodes").map(|[_, value]| (index, *value));
                }
                Some(_) => {
                    let node = SavedNode::parse_line(line).map_err(at)?;
                    if nodes.iter().any(|other| other.id == node.id) {
                        return Err(at("an earlier line has the same node ID"));
                    }
                    nodes.push(node);
                }
            }
        }
        if let Some((line, details)) = details {
            read_details(&mut nodes, details).map_err(|what| ConfError::Line { line, what })?;
        }
        let conf = NodesConf { nodes, ..remembered.ok_or(ConfError::CutOff)? };
        match conf.nodes.iter().filter(|node| node.flags.any(NodeFlags::MYSELF)).count() {
            1 => Ok(Some(conf)),
            count => Err(ConfError::Myself(count)),
        }
    }

    /// The text of the file. With `encrypted`, nodes use TLS among themselves, so the second port is the plain one.
    pub fn to_text(&self, encrypted: bool) -> String {
        let mut file: String = self.nodes.iter().map(|node| node.to_line() + "\n").collect();
        // Writing to a string can't fail.
        let _ = write!(file, "vars currentEpoch {} lastVoteEpoch {}", self.current_epoch, self.last_vote_epoch);
        let details: Vec<String> = self.nodes.iter().filter_map(|node| node.details(encrypted)).collect();
        if !details.is_empty() {
            let _ = write!(file, " nodes {}", details.join(";"));
        }
        let granted = self.granted.iter().map(|grant| ("granted", grant));
        for (name, grant) in granted.chain(self.claimed.iter().map(|grant| ("claimed", grant))) {
            let SavedGrant { id, other, epoch, slots } = grant;
            let _ = write!(file, " {name} {id}:{other}:{epoch}:{}", slots.to_words(","));
        }
        if !self.dirty.is_empty() {
            let _ = write!(file, " dirty {}", self.dirty.to_words(","));
        }
        match self.data {
            DataOrigin::Primary => {}
            DataOrigin::EarlierPrimary => file.push_str(" data earlier-primary"),
            DataOrigin::OtherShard => file.push_str(" data other-shard"),
        }
        if let Some(cluster) = self.cluster {
            let _ = write!(file, " cluster {cluster}");
        }
        if self.acceptor_state.promised.is_some() {
            let _ = write!(file, " founding {}", self.acceptor_state.to_word());
        }
        if self.balance != SavedBalance::default() {
            let _ = write!(file, " balance {}", self.balance);
        }
        for (name, ids) in [("seats", &self.voters), ("savers", &self.savers)] {
            if !ids.is_empty() {
                let _ = write!(file, " {name} {}", NodeId::join(ids));
            }
        }
        for last_write in &self.last_writes {
            let _ = write!(file, " lastWrite {last_write}");
        }
        file.push('\n');
        file
    }
}

/// Reads the last line, without its first word.
fn vars(words: &[&[u8]]) -> Result<NodesConf, &'static str> {
    let mut conf = NodesConf::default();
    let mut current = None;
    let mut vote = None;
    for pair in words.chunks(2) {
        let [name, value] = pair else { return Err("a variable has no value") };
        let epoch = || number::<u64>(value).map(Epoch).ok_or("an epoch is not a number");
        match *name {
            b"currentEpoch" => current = Some(epoch()?),
            b"lastVoteEpoch" => vote = Some(epoch()?),
            b"granted" => conf.granted.push(SavedGrant::parse(value)?),
            b"claimed" => conf.claimed.push(SavedGrant::parse(value)?),
            b"dirty" => conf.dirty = read_slots(value)?,
            b"data" if value == b"earlier-primary" => conf.data = DataOrigin::EarlierPrimary,
            b"data" if value == b"other-shard" => conf.data = DataOrigin::OtherShard,
            b"founding" => {
                conf.acceptor_state = AcceptorState::parse(value).ok_or("the plan of a new cluster is invalid")?
            }
            b"cluster" => conf.cluster = Some(ClusterId::parse(value).ok_or("the cluster's ID is invalid")?),
            b"seats" => conf.voters = NodeId::parse_list(value).ok_or("the ID of a voter is invalid")?,
            b"savers" => conf.savers = NodeId::parse_list(value).ok_or("the ID of a replica is invalid")?,
            // A later version may write more.
            b"balance" => conf.balance = SavedBalance::parse(value).unwrap_or_default(),
            b"lastWrite" => conf.last_writes.extend(LastWrite::parse(value)),
            _ => {} // A later version may remember more.
        }
    }
    (conf.current_epoch, conf.last_vote_epoch) = current.zip(vote).ok_or("currentEpoch or lastVoteEpoch is missing")?;
    Ok(conf)
}

/// Reads what the variable `nodes` says about the nodes: `id,key=value[,...][;...]`
fn read_details(nodes: &mut [SavedNode], details: &[u8]) -> Result<(), &'static str> {
    for item in details.split(|&byte| byte == b';') {
        let mut parts = item.split(|&byte| byte == b',');
        let id = parts.next().and_then(NodeId::parse).ok_or("the variable nodes contains an invalid ID")?;
        if let Some(node) = nodes.iter_mut().find(|node| node.id == id) {
            for pair in parts {
                node.parse_detail(pair)?;
            }
        }
    }
    Ok(())
}

impl SavedGrant {
    /// `migration:node:epoch:slots`
    fn parse(word: &[u8]) -> Result<SavedGrant, &'static str> {
        let parts: Vec<&[u8]> = word.split(|&byte| byte == b':').collect();
        let [id, other, epoch, ranges] = parts[..] else { return Err("a grant must have four parts") };
        let name = |digits| NodeId::parse(digits).ok_or("a grant contains an invalid ID");
        let epoch = Epoch(number(epoch).ok_or("an epoch is not a number")?);
        Ok(SavedGrant { id: name(id)?, other: name(other)?, epoch, slots: read_slots(ranges)? })
    }
}

/// `0-100,200`
pub(crate) fn read_slots(ranges: &[u8]) -> Result<Slots, &'static str> {
    ranges.split(|&byte| byte == b',').try_fold(Slots::none(), |slots, range| Ok(slots.union(&slot_range(range)?)))
}

/// `5` or `0-100`
fn slot_range(word: &[u8]) -> Result<Slots, &'static str> {
    let (first, last) = split_once(word, b'-').unwrap_or((word, word));
    Ok(Slots::of_range(read_slot(first)?, read_slot(last)?))
}

pub(crate) fn read_slot(digits: &[u8]) -> Result<u16, &'static str> {
    number::<u16>(digits).filter(|&slot| slot < SLOTS).ok_or(NO_SLOT)
}

const NO_SLOT: &str = "a slot is not a number below 16384";

/// The bytes before and after the first `separator`.
pub(crate) fn split_once(word: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    word.iter().position(|&byte| byte == separator).map(|at| (&word[..at], &word[at + 1..]))
}

/// A decimal number without a sign.
fn number<N: std::str::FromStr>(word: &[u8]) -> Option<N> {
    let is_plain = word.first().is_some_and(u8::is_ascii_digit);
    std::str::from_utf8(word).ok().filter(|_| is_plain)?.parse().ok()
}

impl SavedNode {
    /// A node of which only the ID is known.
    pub fn new(id: NodeId) -> SavedNode {
        SavedNode { id, ..SavedNode::default() }
    }

    /// Parses a line of CLUSTER NODES.
    ///
    /// # Errors
    /// The text says what is wrong with the line.
    pub fn parse_line(line: &[u8]) -> Result<SavedNode, &'static str> {
        let words: Vec<&[u8]> = line.split(|&byte| byte == b' ').filter(|word| !word.is_empty()).collect();
        let [id, address, flags, primary, ping, pong, epoch, link, slots @ ..] = &words[..] else {
            return Err("a node must have at least eight fields");
        };
        let mut node = SavedNode::new(NodeId::parse(id).ok_or("the first field is not a node ID")?);
        node.parse_address(address)?;
        node.flags = NodeFlags::parse(flags).ok_or("a flag is unknown")?;
        node.primary = match *primary {
            b"-" => None,
            name => Some(NodeId::parse(name).ok_or("the primary is not a node ID")?),
        };
        node.ping_sent = number(ping).ok_or("the time of a ping is not a number")?;
        node.pong_received = number(pong).ok_or("the time of a pong is not a number")?;
        node.config_epoch = Epoch(number(epoch).ok_or("an epoch is not a number")?);
        node.is_linked = match *link {
            b"connected" => true,
            b"disconnected" => false,
            _ => return Err("the state of the link is unknown"),
        };
        for slot in slots {
            node.parse_slots(slot)?;
        }
        Ok(node)
    }

    /// `ip:port@bus port[,host name[,key=value...]]`
    fn parse_address(&mut self, field: &[u8]) -> Result<(), &'static str> {
        const WHAT: &str = "the second field is not an address";
        let mut parts = field.split(|&byte| byte == b',');
        let place = parts.next().unwrap_or_default();
        let colon = place.iter().rposition(|&byte| byte == b':').ok_or(WHAT)?;
        let ip = &place[..colon];
        let ports = &place[colon + 1..];
        let (port, bus_port) = split_once(ports, b'@').unzip();
        self.address.port = number(port.unwrap_or(ports)).ok_or(WHAT)?;
        // Before Redis 4, the file did not name the port of the bus, because it was always this one.
        self.address.bus_port = bus_port.map_or(Some(self.address.port.wrapping_add(10000)), number).ok_or(WHAT)?;
        self.address.ip = if ip.is_empty() { None } else { Some(text::address(ip).ok_or(WHAT)?.into()) };
        self.hostname = text::host_name(parts.next().unwrap_or_default()).ok_or("a host name is invalid")?.to_owned();
        for pair in parts {
            self.parse_detail(pair)?;
        }
        Ok(())
    }

    /// `key=value`
    fn parse_detail(&mut self, pair: &[u8]) -> Result<(), &'static str> {
        let (key, value) = split_once(pair, b'=').ok_or("an auxiliary field has no value")?;
        let port = || number(value).ok_or("a port is invalid");
        let address = std::str::from_utf8(value).unwrap_or_default();
        match key {
            b"shard-id" => self.shard = Some(ShardId::parse(value).ok_or("a shard ID is invalid")?),
            // Redis 8 allows more characters.
            b"nodename" => self.human_name = text::node_name(value).unwrap_or_default().to_owned(),
            b"tls-port" | b"tcp-port" => self.address.second_port = port()?,
            // Valkey saves the secret of a Redis 8 node here.
            b"client-ipv4" => self.client.ipv4 = address.parse().ok(),
            b"client-ipv6" => self.client.ipv6 = address.parse().ok(),
            b"client-tcp-port" => self.client.port = port()?,
            b"client-tls-port" => self.client.tls_port = port()?,
            _ => {} // A later version may remember more.
        }
        Ok(())
    }

    /// `5`, `0-100`, `[5->-node]` or `[5-<-node]`
    fn parse_slots(&mut self, word: &[u8]) -> Result<(), &'static str> {
        if let Some(moving) = word.strip_prefix(b"[") {
            let moving = moving.strip_suffix(b"]").ok_or(NO_SLOT)?;
            let dash = moving.iter().position(|&byte| byte == b'-').ok_or(NO_SLOT)?;
            let (digits, rest) = moving.split_at(dash);
            let node = rest.get(3..).and_then(NodeId::parse).ok_or(NO_SLOT)?;
            match &rest[..3] {
                b"->-" => self.migrating.push((read_slot(digits)?, node)),
                b"-<-" => self.importing.push((read_slot(digits)?, node)),
                _ => return Err(NO_SLOT),
            }
            return Ok(());
        }
        self.slots = self.slots.union(&slot_range(word)?);
        Ok(())
    }

    /// The line of CLUSTER NODES for a client, without a line break.
    pub fn to_line_for(&self, reach: Reach) -> String {
        if !reach.otherwise && self.client == ClientAddress::default() {
            return self.to_line();
        }
        let mut shown = self.clone();
        shown.address.ip = self.client.ip(reach.uses_ipv6).map(|ip| ip.to_string().into()).or(shown.address.ip);
        shown.address.port = self.client.port_or(self.address.port_for(reach.otherwise), reach.uses_tls);
        shown.to_line()
    }

    /// The part of the variable `nodes` for this node; `None` if its line says everything. With `encrypted`, the second port is the
    /// plain one.
    fn details(&self, encrypted: bool) -> Option<String> {
        let ClientAddress { ipv4, ipv6, port, tls_port } = self.client;
        let shown = |port: u16| if port > 0 { port.to_string() } else { String::new() };
        let details = [
            ("nodename", self.human_name.clone()),
            (if encrypted { "tcp-port" } else { "tls-port" }, shown(self.address.second_port)),
            ("client-ipv4", ipv4.map(|ip| ip.to_string()).unwrap_or_default()),
            ("client-ipv6", ipv6.map(|ip| ip.to_string()).unwrap_or_default()),
            ("client-tcp-port", shown(port)),
            ("client-tls-port", shown(tls_port)),
            ("shard-id", self.shard.map(|shard| shard.to_string()).unwrap_or_default()),
        ];
        let known = details.iter().filter(|(_, value)| !value.is_empty());
        let text: String = known.map(|(key, value)| format!(",{key}={value}")).collect();
        (!text.is_empty()).then(|| format!("{}{text}", self.id))
    }

    /// The line of nodes.conf and of CLUSTER NODES, without a line break.
    pub fn to_line(&self) -> String {
        let Self { id, address: Address { ip, port, bus_port, .. }, .. } = self;
        let mut line = format!("{id} {}:{port}@{bus_port}", ip.as_deref().unwrap_or_default());
        // Writing to a string can't fail.
        if !self.hostname.is_empty() {
            let _ = write!(line, ",{}", self.hostname);
        }
        let primary = self.primary.map_or_else(|| "-".to_owned(), |primary| primary.to_string());
        let _ = write!(line, " {} {primary}", self.flags.words());
        let link = if self.is_linked { "connected" } else { "disconnected" };
        let _ = write!(line, " {} {} {} {link}", self.ping_sent, self.pong_received, self.config_epoch);
        if !self.slots.is_empty() {
            let _ = write!(line, " {}", self.slots.to_words(" "));
        }
        for (slot, node) in &self.migrating {
            let _ = write!(line, " [{slot}->-{node}]");
        }
        for (slot, node) in &self.importing {
            let _ = write!(line, " [{slot}-<-{node}]");
        }
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "07c37dfeb235213a872192d90877d0cd55635b91";
    const B: &str = "e7d1eecce10fd6bb5eb35b9f99a514335d9ba9ca";

    fn file() -> String {
        format!(
            "{A} 127.0.0.1:30004@31004,host4,nodename=four,tls-port=0,shard-id={B} slave {B} 0 1426238317239 4 connected\n\
             {B} ::1:30001@31001,,tls-port=0,shard-id={B} myself,master - 0 0 12 connected 0-5 7 9-16383 [93-<-{A}] [77->-{A}]\n\
             vars currentEpoch 12 lastVoteEpoch 3\n"
        )
    }

    #[test]
    fn a_file_is_read_as_it_is_meant() {
        let conf = NodesConf::parse(file().as_bytes()).unwrap().unwrap();
        assert_eq!((conf.current_epoch, conf.last_vote_epoch), (Epoch(12), Epoch(3)));
        let [replica, myself] = &conf.nodes[..] else { panic!("two nodes") };
        assert_eq!((&*replica.address.to_text(), replica.address.bus_port), ("127.0.0.1:30004", 31004));
        assert_eq!((&*replica.hostname, &*replica.human_name), ("host4", "four"));
        assert_eq!(replica.primary, Some(myself.id));
        assert_eq!(myself.address.ip.as_deref(), Some("::1"));
        assert_eq!(myself.slots.len(), 16384 - 2);
        assert_eq!((&myself.importing[..], &myself.migrating[..]), (&[(93, replica.id)][..], &[(77, replica.id)][..]));
    }

    #[test]
    fn what_was_written_is_read_again() {
        let mut conf = NodesConf::parse(file().as_bytes()).unwrap().unwrap();
        let client = ClientAddress { ipv4: Some([10, 0, 0, 1].into()), ipv6: None, port: 7000, tls_port: 7001 };
        conf.nodes[1].address.second_port = 30002;
        conf.nodes[1].client = client;
        conf.cluster = ClusterId::parse(b"00000000000000ff");
        conf.acceptor_state = AcceptorState::parse(format!("2:{A}:1:{B}:00000000000000ff:{A},{B}").as_bytes()).unwrap();
        for place in ["none", "memory", &format!("{B}:70")] {
            conf.last_writes.push(LastWrite::parse(format!("{A}:{place}").as_bytes()).unwrap());
        }
        for encrypted in [false, true] {
            assert_eq!(NodesConf::parse(conf.to_text(encrypted).as_bytes()), Ok(Some(conf.clone())));
        }
    }

    /// Redis 7.0 takes everything between the first comma and the next space for the host name.
    #[test]
    fn the_lines_of_nodes_have_only_fields_that_redis_7_0_knows() {
        let text = NodesConf::parse(file().as_bytes()).unwrap().unwrap().to_text(false);
        let expected = format!(
            "{A} 127.0.0.1:30004@31004,host4 slave {B} 0 1426238317239 4 connected\n\
             {B} ::1:30001@31001 myself,master - 0 0 12 connected 0-5 7 9-16383 [77->-{A}] [93-<-{A}]\n\
             vars currentEpoch 12 lastVoteEpoch 3 nodes {A},nodename=four,shard-id={B};{B},shard-id={B}\n"
        );
        assert_eq!(text, expected);
    }

    #[test]
    fn a_file_of_valkey_9_is_read() {
        let file = format!(
            "{A} 127.0.0.1:1@2,,client-ipv4=e762323b14d600e655adfc175e21b61414c128f1,tls-port=0,shard-id={A} master - 0 0 2 connected\n\
             {B} 127.0.0.1:3@4,host.v,client-tls-port=7778,client-tcp-port=7777,client-ipv6=::5,client-ipv4=10.1.2.3,tls-port=0,\
             nodename=a:b/c\u{fc},shard-id={B} myself,master - 0 0 1 connected 0-5000\n\
             vars currentEpoch 2 lastVoteEpoch 0\n"
        );
        let conf = NodesConf::parse(file.as_bytes()).unwrap().unwrap();
        assert_eq!(conf.nodes[0].client, ClientAddress::default(), "this is the secret of a Redis 8 node");
        let ipv4 = Some([10, 1, 2, 3].into());
        let ipv6 = Some([0, 0, 0, 0, 0, 0, 0, 5].into());
        assert_eq!(conf.nodes[1].client, ClientAddress { ipv4, ipv6, port: 7777, tls_port: 7778 });
        assert_eq!(conf.nodes[1].human_name, "a:b/c\u{fc}");
    }

    #[test]
    fn clients_get_the_address_that_a_node_announces_for_them() {
        let client = ClientAddress { ipv4: Some([10, 1, 2, 3].into()), ipv6: None, port: 0, tls_port: 7778 };
        let address = Address { ip: Some("127.0.0.1".into()), port: 1, second_port: 2, bus_port: 3 };
        let node = SavedNode { address, client, ..SavedNode::default() };
        let place = |reach| node.to_line_for(reach).split(' ').nth(1).unwrap().to_owned();
        assert_eq!(place(Reach::default()), "10.1.2.3:1@3");
        assert_eq!(place(Reach { uses_ipv6: true, ..Reach::default() }), "127.0.0.1:1@3");
        assert_eq!(place(Reach { uses_tls: true, otherwise: true, ..Reach::default() }), "10.1.2.3:7778@3");
    }

    #[test]
    fn what_was_granted_is_remembered() {
        let mut conf = NodesConf::parse(file().as_bytes()).unwrap().unwrap();
        let grant = |epoch| {
            let slots = [0, 1, 2, 7, 16383].into_iter().collect();
            SavedGrant { id: conf.nodes[0].id, other: conf.nodes[1].id, epoch: Epoch(epoch), slots }
        };
        conf.granted = vec![grant(13)];
        conf.claimed = vec![grant(14)];
        let text = conf.to_text(false);
        let granted = format!("{A}:{B}:13:0-2,7,16383");
        let claimed = format!("{A}:{B}:14:0-2,7,16383");
        assert!(text.ends_with(&format!(" granted {granted} claimed {claimed}\n")));
        assert_eq!(NodesConf::parse(text.as_bytes()), Ok(Some(conf)));
        for (from, to) in [(":13:", ":x:"), (":13:", ":"), (",16383 ", ",16384 "), ("0-2,", ","), (":14:", ":14:1:")] {
            assert!(NodesConf::parse(text.replacen(from, to, 1).as_bytes()).is_err(), "{from} as {to}");
        }
    }

    #[test]
    fn files_of_older_versions_are_read() {
        let file = format!("{B} :0@0 myself,master - 0 0 0 connected\nvars currentEpoch 0 lastVoteEpoch 0\n");
        let conf = NodesConf::parse(file.as_bytes()).unwrap().unwrap();
        assert_eq!(conf.nodes[0].address, Address::default());
        assert_eq!(NodesConf::parse(b""), Ok(None));
    }

    #[test]
    fn a_file_that_was_cut_off_anywhere_is_refused() {
        let file = file();
        for end in 1..file.len() {
            assert!(NodesConf::parse(&file.as_bytes()[..end]).is_err(), "{}", &file[..end]);
        }
    }

    #[test]
    fn a_damaged_line_is_refused_with_its_number() {
        let whole = file();
        let changes = [
            ("31004,host4", "31004@1,host4"),
            ("slave", "serf"),
            ("0-5", "0-16384"),
            ("0-5", "x"),
            (" 12 connected", " -12 connected"),
            ("[93-<-", "[93<<-"),
            (",nodename=four", ",nodename"),
            ("host4", "host_4"),
            ("currentEpoch 12", "currentEpoch"),
        ];
        for (from, to) in changes {
            let damaged = whole.replacen(from, to, 1);
            assert!(matches!(NodesConf::parse(damaged.as_bytes()), Err(ConfError::Line { .. })), "{from} as {to}");
        }
        assert_eq!(NodesConf::parse(whole.replace("myself,", "").as_bytes()), Err(ConfError::Myself(0)));
        assert_eq!(NodesConf::parse(whole.replace("slave", "myself,slave").as_bytes()), Err(ConfError::Myself(2)));
    }
}
