//! The view that a node has of its cluster: CLUSTER NODES and CLUSTER INFO.

use std::collections::BTreeMap;

use quorate_resp::Reply;
use quorate_stdx::Slots;

use crate::Address;
use crate::info::{Info, part};

/// The number of slots in a cluster.
pub(crate) const SLOTS: u32 = 16384;

/// The maximum number of texts of one kind that are read from a node.
pub(crate) const MOST_TEXTS: usize = 32;

/// A range of slots, including both ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotRange {
    /// Below 16384.
    pub first: u16,
    /// Not below `first`.
    pub last: u16,
}

impl SlotRange {
    /// The number of slots in the range.
    pub fn count(self) -> u32 {
        u32::from(self.last - self.first) + 1
    }
}

/// A slot that is marked as migrating or importing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenSlot {
    pub slot: u16,
    /// The ID of the other node.
    pub other: String,
    /// True if the slot is migrating, false if it is importing.
    pub leaves: bool,
}

/// A line of CLUSTER NODES.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node ID: 40 hexadecimal digits.
    pub id: String,
    /// None if the reporting node doesn't know the address.
    pub address: Option<Address>,
    /// `cluster-announce-hostname`
    pub hostname: Option<String>,
    /// The port of its cluster bus.
    pub bus: Option<u16>,
    /// `myself`, `master`, `slave`, `fail?`, `fail`, `handshake`, `noaddr`, `nofailover`.
    pub flags: Vec<String>,
    /// The ID of its primary. None for a primary.
    pub primary: Option<String>,
    /// Its configuration epoch.
    pub epoch: u64,
    /// Whether the reporting node has a connection to it.
    pub is_linked: bool,
    pub slots: Vec<SlotRange>,
    /// Only the hosts of a store report it, and only for the other hosts.
    pub place: Option<Place>,
}

/// The place of a node, and whether it has a vote.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    pub zone: Option<String>,
    pub machine: Option<String>,
    pub votes: bool,
}

impl Place {
    /// `...,votes=1,zone=eu-a,machine=m1`
    fn read(value: &str) -> Place {
        let name = |field| part(value, field).filter(|name| !name.is_empty()).map(unescaped);
        Place { zone: name("zone"), machine: name("machine"), votes: part(value, "votes") == Some("1") }
    }
}

/// The bus carries a letter such as a space as a backtick and two hexadecimal digits.
fn unescaped(name: &str) -> String {
    let mut pieces = name.split('`');
    let mut bytes = Vec::from(pieces.next().unwrap_or_default());
    for piece in pieces {
        let escaped = piece.split_at_checked(2).and_then(|(hex, rest)| Some((u8::from_str_radix(hex, 16).ok()?, rest)));
        let (byte, rest) = escaped.unwrap_or((b'`', piece));
        bytes.push(byte);
        bytes.extend(rest.bytes());
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

impl Member {
    /// Whether this is the reporting node itself.
    pub fn is_myself(&self) -> bool {
        self.has("myself")
    }

    pub fn has(&self, flag: &str) -> bool {
        self.flags.iter().any(|other| other == flag)
    }

    /// Whether the reporting node suspects it, or counts it as failed.
    pub fn is_suspected(&self) -> bool {
        self.has("fail?") || self.has("fail")
    }

    pub fn slot_set(&self) -> Slots {
        self.slots.iter().fold(Slots::none(), |slots, range| slots.union(&Slots::of_range(range.first, range.last)))
    }

    /// The number of slots that it owns.
    pub fn slot_count(&self) -> u32 {
        self.slots.iter().map(|range| range.count()).sum()
    }
}

/// The automatic balance as a node reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Balance {
    /// `coordinated` if another node coordinates it; only that one has more to tell.
    pub state: String,
    /// The change that is under way, with the addresses of its nodes; empty if there is none.
    pub change: String,
    /// The next change, in the same form, while none is under way.
    pub next: String,
    /// The kinds of changes that an operator has forbidden.
    pub forbidden: Vec<String>,
}

/// The cluster as one of its nodes sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cluster {
    /// Whether the node serves requests.
    pub is_ok: bool,
    /// The highest epoch that the node has seen.
    pub epoch: u64,
    /// All nodes, including the reporting one.
    pub members: Vec<Member>,
    /// An invalid line or slot was left out.
    pub has_gaps: bool,
    /// The slots that the node has marked as migrating or importing.
    pub moving: Vec<OpenSlot>,
    /// The node only votes, and takes no slots.
    pub is_witness: bool,
    /// The node votes even without slots.
    pub always_votes: bool,
    /// The node has a `profile`, which promises to survive any host.
    pub has_profile: bool,
    /// None if the cluster doesn't balance itself.
    pub balance: Option<Balance>,
    /// Conditions that the node reports, but that an operator may have intended.
    pub warnings: Vec<String>,
    /// What all nodes should have in common, by name: `functions`, `users` and some directives. Empty for other servers than Quorate.
    pub common: BTreeMap<String, String>,
}

impl Cluster {
    /// Reads both replies. Invalid lines are left out.
    pub fn read(nodes: &Reply, state: &Reply) -> Cluster {
        let state = Info::read(state);
        let mut cluster = Cluster::default();
        for line in nodes.text().lines() {
            match member(line, &mut cluster) {
                Some(member) => cluster.members.push(member),
                None => cluster.has_gaps = true,
            }
        }
        let text = |field| state.get(field).unwrap_or_default();
        let with_addresses = |field| {
            let known = cluster.members.iter().filter_map(|member| Some((&member.id, member.address.as_ref()?)));
            known.fold(text(field).to_owned(), |text, (id, address)| text.replace(id, &address.to_string()))
        };
        let balance = state.get("cluster_balance_state").map(|balance| Balance {
            state: balance.to_owned(),
            change: with_addresses("cluster_balance_change"),
            next: with_addresses("cluster_balance_next"),
            forbidden: text("cluster_balance_forbidden").split_terminator(',').map(str::to_owned).collect(),
        });
        Cluster {
            is_ok: state.says("cluster_state", "ok"),
            epoch: state.number("cluster_current_epoch"),
            is_witness: state.flag("cluster_witness"),
            balance,
            ..cluster
        }
    }

    /// Adds the fields of INFO about the cluster.
    pub(crate) fn with_info(mut self, info: &Info) -> Cluster {
        let peers = info.numbered("cluster_peer").filter_map(|(_, value)| Some((part(value, "id")?, value)));
        let peers = BTreeMap::from_iter(peers);
        for member in &mut self.members {
            member.place = peers.get(member.id.as_str()).map(|value| Place::read(value));
        }
        let warnings = info.numbered("cluster_warning").take(MOST_TEXTS).map(|(_, text)| text.to_owned()).collect();
        let digests = [("functions", "cluster_functions_digest"), ("users", "cluster_users_digest")];
        let digests = digests.into_iter().filter_map(|(name, field)| Some((name, info.get(field)?)));
        let directives =
            info.get("cluster_directives").unwrap_or_default().split(',').filter_map(|pair| pair.split_once('='));
        let common =
            digests.chain(directives).take(MOST_TEXTS).map(|(name, value)| (name.to_owned(), value.to_owned()));
        let always_votes = info.get("cluster_vote").is_some();
        let has_profile = info.flag("cluster_profile");
        Cluster { warnings, common: common.collect(), always_votes, has_profile, ..self }
    }

    /// The entry of the reporting node.
    pub fn myself(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.is_myself())
    }

    /// Puts the address at which the reporting node has answered into its own line. After a move, Redis 7.0 keeps the old one
    /// there. The other members know where the node is, so only a node that is alone is believed.
    pub(crate) fn answers_at(&mut self, address: &Address) {
        if self.members.len() > 1 {
            for own in self.members.iter_mut().filter(|member| member.is_myself()) {
                own.address = Some(address.clone());
            }
        }
    }

    /// The entry with this ID.
    pub fn member(&self, id: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }
}

/// Notes the line's open slots and invalid slots in `cluster`.
fn member(line: &str, cluster: &mut Cluster) -> Option<Member> {
    let mut words = line.split_ascii_whitespace();
    let mut word = || words.next();
    let id = word()?;
    let place = word()?;
    let flags = word()?;
    let primary = word()?;
    let _ping = word()?;
    let _pong = word()?;
    let epoch = word()?;
    let link = word()?;
    let mut slots = Vec::new();
    for word in words {
        if let Some(open) = open_slot(word) {
            cluster.moving.push(open);
        } else if let Some(range) = range(word) {
            slots.push(range);
        } else {
            cluster.has_gaps = true;
        }
    }
    Some(Member {
        id: id.to_owned(),
        address: place_of(place),
        hostname: hostname_of(place).map(str::to_owned),
        bus: place.split_once('@').and_then(|(_, rest)| rest.split(',').next()?.parse().ok()).filter(|port| *port > 0),
        flags: flags.split(',').map(str::to_owned).collect(),
        primary: (primary != "-").then(|| primary.to_owned()),
        epoch: epoch.parse().ok()?,
        is_linked: link == "connected",
        slots,
        place: None,
    })
}

fn hostname_of(place: &str) -> Option<&str> {
    let (_, rest) = place.split_once('@')?;
    rest.split(',').nth(1).filter(|name| !name.is_empty() && !name.contains('='))
}

/// `ip:port@bus,hostname,aux=value`
fn place_of(place: &str) -> Option<Address> {
    let address = place.split(['@', ',']).next()?;
    match address.rsplit_once(':') {
        // A node without an announced IP address has only a host name.
        Some(("", port)) => Address::of(hostname_of(place)?, port),
        _ => Address::parse(address),
    }
}

fn range(word: &str) -> Option<SlotRange> {
    let (first, last) = word.split_once('-').unwrap_or((word, word));
    let first: u16 = first.parse().ok()?;
    let last: u16 = last.parse().ok()?;
    (first <= last && u32::from(last) < SLOTS).then_some(SlotRange { first, last })
}

/// `[slot->-id]` or `[slot-<-id]`
fn open_slot(word: &str) -> Option<OpenSlot> {
    let word = word.strip_prefix('[')?.strip_suffix(']')?;
    let leaves = word.contains("->-");
    let (slot, other) = word.split_once(if leaves { "->-" } else { "-<-" })?;
    let slot: u16 = slot.parse().ok().filter(|slot| u32::from(*slot) < SLOTS)?;
    Some(OpenSlot { slot, other: other.to_owned(), leaves })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_each_kind_is_read() {
        let nodes = "a 127.0.0.1:7000@17000,host,shard-id=5 myself,master - 0 0 1 connected 0-5460 5462 [93->-b] [94-<-c]\n\
             b 127.0.0.1:7001@17001 slave,fail? a 1 2 3 disconnected\nc :0@0 master,noaddr - 0 0 2 disconnected\n\
             d :7003@17003,named master - 0 0 2 connected 9-5 99999 x-y\nnonsense\n";
        let state = "cluster_state:ok\r\ncluster_slots_assigned:16384\r\ncluster_current_epoch:6\r\n";
        let cluster = Cluster::read(&Reply::Bulk(nodes.into()), &Reply::Bulk(state.into()));
        assert!(cluster.is_ok && cluster.epoch == 6 && cluster.members.len() == 4 && cluster.has_gaps);
        assert_eq!(place_of("::1:7000@17000"), Address::parse("[::1]:7000"));
        let [a, b, c, d] = &cluster.members[..] else { panic!() };
        assert_eq!((a.slot_count(), a.is_myself(), a.address.clone()), (5462, true, Address::parse("127.0.0.1:7000")));
        assert_eq!((b.primary.as_deref(), b.has("fail?")), (Some("a"), true));
        assert_eq!([a, b, c, d].map(|member| member.bus), [Some(17_000), Some(17_001), None, Some(17_003)]);
        assert_eq!((c.address.clone(), d.address.clone(), d.slots.len()), (None, Address::parse("named:7003"), 0));
        assert_eq!(
            cluster.moving.iter().map(|open| (open.slot, open.leaves)).collect::<Vec<_>>(),
            [(93, true), (94, false)]
        );
        assert_eq!(cluster.members.iter().map(Member::slot_count).sum::<u32>(), 5462);
    }

    #[test]
    fn the_balance_is_told_with_addresses() {
        let nodes = "a1 10.0.0.1:7000@17000 myself,master - 0 0 1 connected 0-5460\n";
        let state = "cluster_balance_state:changing\r\ncluster_balance_change:a1 gives slots to b1\r\n";
        let cluster = Cluster::read(&Reply::Bulk(nodes.into()), &Reply::Bulk(state.into()));
        let balance = cluster.balance.expect("it is on");
        assert_eq!((&*balance.state, &*balance.change), ("changing", "10.0.0.1:7000 gives slots to b1"));
    }

    #[test]
    fn an_error_is_an_empty_cluster() {
        let error = Reply::Error(b"ERR This instance has cluster support disabled".to_vec());
        assert_eq!(Cluster { has_gaps: false, ..Cluster::read(&error, &error) }, Cluster::default());
    }
}
