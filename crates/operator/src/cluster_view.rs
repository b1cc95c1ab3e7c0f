//! The state of a cluster as its nodes report it. Each node reports on all of them, and the reports may differ.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use quorate_access::discovery::{self, ips_of};
use quorate_access::{Connection, Login, Target};
use quorate_cluster::{NodeId, Slots};
use quorate_topology::{Cluster, Member as Line};

use crate::node::{address, label, place};
use crate::terminal::await_within;

/// How long to wait until all nodes know of a change; gossip takes a few seconds.
pub(crate) const GOSSIP_WAIT: Duration = Duration::from_secs(20);
/// The beginning of an ID is not taken for a host name if it has this many digits.
const LONG_ID: usize = 6;

/// A node's line about itself in CLUSTER NODES.
pub(crate) struct Reported {
    pub(crate) id: NodeId,
    hostname: Option<String>,
    pub(crate) bus_port: u16,
    is_primary: bool,
    pub(crate) primary: Option<NodeId>,
    pub(crate) epoch: u64,
    pub(crate) slots: Slots,
    /// Each slot with the node to which it goes.
    migrating: Vec<(u16, NodeId)>,
    importing: Vec<u16>,
}

impl Reported {
    fn of(cluster: &Cluster) -> Result<Reported> {
        let own = cluster.myself().context("it marks no node as myself")?;
        let mut reported = Reported {
            id: id_of(&own.id)?,
            hostname: own.hostname.clone(),
            bus_port: own.bus.unwrap_or(0),
            is_primary: own.has("master"),
            primary: own.primary.as_deref().map(id_of).transpose()?,
            epoch: own.epoch,
            slots: own.slot_set(),
            migrating: Vec::new(),
            importing: Vec::new(),
        };
        for open in &cluster.moving {
            if open.leaves {
                reported.migrating.push((open.slot, id_of(&open.other)?));
            } else {
                reported.importing.push(open.slot);
            }
        }
        Ok(reported)
    }
}

fn id_of(text: &str) -> Result<NodeId> {
    NodeId::parse(text.as_bytes()).context("a node ID is invalid")
}

/// A node of the cluster.
pub(crate) struct Member {
    pub(crate) reported: Reported,
    /// The address at which we reach it.
    pub(crate) address: SocketAddr,
    pub(crate) node: Connection,
    /// The slots of each node, as this node sees them. Nodes without slots are left out.
    pub(crate) view: BTreeMap<NodeId, Slots>,
    /// The nodes that it knows, except those in handshake.
    pub(crate) known: BTreeSet<NodeId>,
    /// The nodes that it can't reach.
    pub(crate) suspected: BTreeSet<NodeId>,
    /// The nodes to which it has no connection. Redis and Valkey suspect a dead one only after `cluster-node-timeout`.
    pub(crate) unlinked: BTreeSet<NodeId>,
    /// Whether it supports atomic slot migration.
    pub(crate) is_atomic: bool,
    /// It only votes, and refuses slots.
    pub(crate) is_witness: bool,
}

/// A node that others know and we can't reach.
pub(crate) struct Unreachable {
    pub(crate) id: NodeId,
    /// Its address, as text for messages.
    pub(crate) place: String,
    /// The same with the name of its host.
    pub(crate) label: String,
    pub(crate) why: String,
    pub(crate) is_primary: bool,
}

/// The place of a node whose address belongs to another node now.
pub(crate) const NO_ADDRESS: &str = "an unknown address";

pub(crate) struct ClusterView {
    /// The node that has named the others.
    pub(crate) entry: SocketAddr,
    /// The nodes that we reach, by address.
    pub(crate) members: Vec<Member>,
    pub(crate) unreachable: Vec<Unreachable>,
    pub(crate) login: Login,
}

impl Member {
    pub(crate) fn id(&self) -> NodeId {
        self.reported.id
    }

    pub(crate) fn label(&self) -> String {
        label(self.address.to_string(), self.reported.hostname.as_deref())
    }

    pub(crate) fn is_primary(&self) -> bool {
        self.reported.is_primary
    }

    /// Connects to a node, and returns it with its lines of CLUSTER NODES.
    ///
    /// # Errors
    /// The node doesn't answer, or isn't part of a cluster.
    pub(crate) fn connect(address: SocketAddr, login: &Login) -> Result<(Member, BTreeMap<NodeId, Line>)> {
        let mut node = Connection::open_patient(address, login)?;
        let cluster = discovery::read_cluster(&mut node)?;
        let invalid = || format!("{address} answers CLUSTER NODES with an invalid line");
        // A repair would give the slots of such a line to another node.
        ensure!(!cluster.has_gaps, invalid());
        let reported = Reported::of(&cluster).with_context(invalid)?;
        let mut lines = BTreeMap::new();
        for line in cluster.members {
            lines.insert(id_of(&line.id).with_context(invalid)?, line);
        }
        let owners = lines.iter().filter(|(_, line)| !line.slots.is_empty());
        let view = owners.map(|(id, line)| (*id, line.slot_set())).collect();
        let ids = |fits: fn(&Line) -> bool| lines.iter().filter(|(_, line)| fits(line)).map(|(id, _)| *id).collect();
        let known = ids(|line| !line.has("handshake"));
        let suspected = ids(Line::is_suspected);
        let unlinked = ids(|line| !line.is_linked);
        let is_atomic = node.say("CLUSTER GETSLOTMIGRATIONS").is_ok();
        let is_witness =
            reported.slots.is_empty() && node.info("CLUSTER INFO").is_ok_and(|info| info.flag("cluster_witness"));
        Ok((Member { reported, address, node, view, known, suspected, unlinked, is_atomic, is_witness }, lines))
    }

    /// Connects to a node that another one describes.
    ///
    /// # Errors
    /// It can't be reached.
    fn reach(id: NodeId, line: &Line, login: &Login) -> Result<Member, Unreachable> {
        let is_primary = line.has("master");
        let unreachable = |place: String, why: String| Unreachable {
            id,
            label: label(place.clone(), line.hostname.as_deref()),
            place,
            why,
            is_primary,
        };
        let Some(place) = place(line) else {
            return Err(unreachable(NO_ADDRESS.into(), "no address in CLUSTER NODES".into()));
        };
        let reached = address(&place).and_then(|address| Member::connect(address, login));
        match reached {
            // The ID of a node in handshake is made up.
            Ok((member, _)) if member.id() == id || line.has("handshake") => Ok(member),
            Ok((member, _)) => Err(unreachable(place, format!("node {} has its address now", member.id()))),
            Err(error) => Err(unreachable(place, format!("{error:#}"))),
        }
    }
}

impl ClusterView {
    /// Asks a node of the cluster, then all nodes that it knows.
    ///
    /// # Errors
    /// The first node doesn't answer, or isn't part of a cluster.
    pub(crate) fn read(entry: SocketAddr, login: &Login) -> Result<ClusterView> {
        let (first, lines) = Member::connect(entry, login)?;
        let first_id = first.id();
        let mut cluster = ClusterView { entry, members: vec![first], unreachable: Vec::new(), login: login.clone() };
        let reach = |id: &NodeId| Member::reach(*id, &lines[id], login);
        discovery::walk(&first_id, lines.keys().copied().collect(), reach, |_, attempt| {
            match attempt {
                Ok(member) => cluster.members.push(member),
                Err(gone) => cluster.unreachable.push(gone),
            }
            // Only the entry's list counts, as in redis-cli. Another node may still name one that was just removed.
            Vec::new()
        });
        cluster.members.sort_by_key(|member| member.address);
        Ok(cluster)
    }

    /// As [`ClusterView::read`], but waits until all nodes that we reach agree. After 20 s it returns the state as it is.
    ///
    /// # Errors
    /// As [`ClusterView::read`].
    pub(crate) fn settled(entry: SocketAddr, login: &Login) -> Result<ClusterView> {
        let mut last = None;
        await_within(GOSSIP_WAIT, "the nodes to agree", || Ok(last.insert(ClusterView::read(entry, login)?).agrees()))?;
        Ok(last.expect("the wait has looked at least once"))
    }

    /// Reads the state again, as [`ClusterView::settled`] does.
    ///
    /// # Errors
    /// As [`ClusterView::read`].
    pub(crate) fn refresh(&mut self) -> Result<()> {
        *self = ClusterView::settled(self.members[0].address, &self.login)?;
        Ok(())
    }

    /// Finds a node by its name.
    pub(crate) fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id() == id)
    }

    /// The address of a node for people; its name if we don't reach it.
    pub(crate) fn label(&self, id: NodeId) -> String {
        self.member(id).map_or_else(|| id.to_string(), Member::label)
    }

    /// As [`ClusterView::member`], for sending requests.
    ///
    /// # Errors
    /// No reachable node has this name.
    pub(crate) fn node(&mut self, id: NodeId) -> Result<&mut Member> {
        let found = self.members.iter_mut().find(|member| member.id() == id);
        found.with_context(|| format!("node {id} can't be reached"))
    }

    pub(crate) fn primaries(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.is_primary())
    }

    pub(crate) fn primaries_mut(&mut self) -> impl Iterator<Item = &mut Member> {
        self.members.iter_mut().filter(|member| member.is_primary())
    }

    /// The primary that claims a slot.
    pub(crate) fn owner(&self, slot: u16) -> Option<&Member> {
        self.primaries().find(|member| member.reported.slots.has(slot))
    }

    pub(crate) fn replicas(&self, primary: NodeId) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(move |member| member.reported.primary == Some(primary))
    }

    /// Finds a node by its name, the beginning of its name, or its address.
    ///
    /// # Errors
    /// No node matches, or several do.
    pub(crate) fn named(&self, name: &str) -> Result<NodeId> {
        let meant = self.meant_by(name);
        let is_it = |member: &&Member| meant.contains(&member.id());
        let found: Vec<&Member> = self.members.iter().filter(is_it).collect();
        match &found[..] {
            [one] if meant.len() == 1 || address(name).is_ok() => Ok(one.id()),
            [] => bail!("no reachable node has the ID or address {name}; quorate cluster check lists them"),
            _ => bail!("several nodes match {name}; give more digits of the ID"),
        }
    }

    /// Finds a node that we can't reach by the beginning of its name, or by its address.
    pub(crate) fn named_unreachable(&self, name: &str) -> Option<NodeId> {
        let meant = self.meant_by(name);
        match Vec::from_iter(self.unreachable.iter().filter(|node| meant.contains(&node.id)))[..] {
            [node] if meant.len() == 1 || address(name).is_ok() => Some(node.id),
            _ => None,
        }
    }

    /// The nodes with this address or host, or whose ID begins like this. A name such as db1 can be both.
    fn meant_by(&self, name: &str) -> BTreeSet<NodeId> {
        let reached = self.members.iter().map(|member| (member.id(), Some(member.address)));
        let unreached = self.unreachable.iter().map(|node| (node.id, address(&node.place).ok()));
        let nodes = Vec::from_iter(reached.chain(unreached));
        let at = |fits: &dyn Fn(SocketAddr) -> bool| {
            BTreeSet::from_iter(nodes.iter().filter(|(_, place)| place.is_some_and(fits)).map(|(id, _)| *id))
        };
        let target = name.parse::<Target>().ok().and_then(|target| target.one_node());
        let Some(named) = target.as_ref().map(|target| &target.addresses[0]) else {
            let mut meant =
                BTreeSet::from_iter(nodes.iter().map(|(id, _)| *id).filter(|id| id.to_string().starts_with(name)));
            if name.len() < LONG_ID || meant.is_empty() {
                let ips = ips_of(name);
                meant.extend(at(&|place| ips.contains(&place.ip())));
            }
            return meant;
        };
        let ips = ips_of(&named.host);
        let exact = at(&|place| ips.contains(&place.ip()) && place.port() == named.port);
        if !exact.is_empty() {
            return exact;
        }
        let own = crate::node::locate(&Target::at(vec![named.clone()]), &self.login).ok();
        at(&|place| Some(place) == own)
    }

    /// Waits until the members without a link to a node suspect it, or until the view `suffices` without that.
    pub(crate) fn await_suspicion(&mut self, id: NodeId, suffices: impl Fn(&ClusterView) -> bool) -> Result<()> {
        let will_suspect = |member: &Member| member.unlinked.contains(&id) && !member.suspected.contains(&id);
        let is_settled = |cluster: &ClusterView| suffices(cluster) || !cluster.members.iter().any(will_suspect);
        if !is_settled(self) {
            crate::terminal::await_that(&format!("cluster-node-timeout to pass for {id}"), || {
                self.refresh()?;
                Ok(is_settled(self))
            })?;
        }
        Ok(())
    }

    /// Fails if a member still reaches a node that we don't.
    pub(crate) fn ensure_down(&mut self, id: NodeId) -> Result<()> {
        // A crashed primary without a complete replica is suspected only after the node timeout.
        self.await_suspicion(id, |_| false)?;
        match self.members.iter().find(|member| member.known.contains(&id) && !member.suspected.contains(&id)) {
            Some(member) => bail!(
                "{} still reaches {id}, but this command doesn't; if that node has just failed, wait for \
                 cluster-node-timeout",
                member.address
            ),
            None => Ok(()),
        }
    }

    /// Slots that no primary claims.
    pub(crate) fn uncovered(&self) -> Slots {
        Slots::all().without(&self.primaries().map(|member| &member.reported.slots).sum())
    }

    /// The primaries that we can't reach, with those of their slots that no other primary claims.
    pub(crate) fn lost(&self) -> BTreeMap<NodeId, Slots> {
        let uncovered = self.uncovered();
        let mut lost: BTreeMap<NodeId, Slots> = BTreeMap::new();
        for (id, slots) in self.members.iter().flat_map(|member| &member.view) {
            let left = slots.intersection(&uncovered);
            if !left.is_empty() && self.member(*id).is_none() {
                let known = lost.entry(*id).or_default();
                *known = known.union(&left);
            }
        }
        lost
    }

    /// Slots that are marked as migrating or importing.
    pub(crate) fn open_slots(&self) -> BTreeMap<u16, OpenSlot> {
        let mut open: BTreeMap<u16, OpenSlot> = BTreeMap::new();
        for member in self.primaries() {
            for (slot, to) in &member.reported.migrating {
                let slot = open.entry(*slot).or_default();
                slot.migrating = Some(member.id());
                slot.to = Some(*to);
            }
            for slot in &member.reported.importing {
                open.entry(*slot).or_default().importing.push(member.id());
            }
        }
        open
    }

    /// Whether all nodes know each other and see the same slot owners.
    pub(crate) fn agrees(&self) -> bool {
        let know = |member: &Member| self.members.iter().all(|other| member.known.contains(&other.id()));
        self.members.windows(2).all(|pair| pair[0].view == pair[1].view) && self.members.iter().all(know)
    }
}

/// A slot that is marked as migrating or importing (CLUSTER SETSLOT).
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct OpenSlot {
    /// The node that marks it as migrating.
    pub(crate) migrating: Option<NodeId>,
    /// The target that this node names.
    pub(crate) to: Option<NodeId>,
    /// The nodes that mark it as importing.
    pub(crate) importing: Vec<NodeId>,
}
