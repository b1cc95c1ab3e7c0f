//! The queue of events, the network, and the driver of each node.
//!
//! Connections keep the order of messages and have delays. Between hosts that are cut off from each other, no message arrives and
//! no connection is refused. If a process dies, its connections close and its host refuses new ones. If a host loses power, neither
//! happens. A node finds only its persisted state again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quorate_sim::{Queue, Trace};
use quorate_stdx::{Machine as _, Mono, Now, Rng, UnixMs};

use super::checks::{Witness, check_owners, owners};
use super::dice::Dice;
use super::isolation::Ledger;
use super::joining::Sites;
use super::keys::{Keys, Sync};
use super::transfers::{Export, Transfer};
use crate::bus::packet::{Body, Packet};
use crate::slots::export::TAKEN_BACK;
use crate::{
    Announce, Answer, CloseReason, Cluster, Config, Event, Input, LinkId, Map, MemberEvent, NodeId, NodeLoad,
    NodesConf, Order, OrderId, Output, TransferId,
};

const PORT: u16 = 7000;
const BUS: u16 = 17000;
/// Longest interval between two steps of a node, even if its machine has no earlier timeout.
const BEAT: Duration = Duration::from_millis(100);

/// A process. The incarnation tells it from a later process on the same host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Party {
    pub(super) host: usize,
    incarnation: u64,
}

/// The state of a connection at one end.
#[derive(Debug, Clone, Copy)]
struct Line {
    far: Party,
    /// The name of the connection at the other end.
    link: LinkId,
    /// Arrival time of the last message at the other end. The next one must not overtake it.
    last: Mono,
}

enum Planned {
    Fault(Fault),
    /// It is dropped if the process has ended.
    For(Party, What),
}

/// An event for a process.
pub(super) enum What {
    Wake,
    Handed(LinkId, Box<Input>),
    Connecting { link: LinkId, to: usize },
    Transfer(TransferId, Box<Transfer>),
    Acked { replica: usize, writes: usize },
}

/// An event that happens to a host.
#[derive(Debug, Clone)]
pub(super) enum Fault {
    Crash(usize),
    PowerOff(usize),
    Start {
        host: usize,
        keeps_data: bool,
    },
    /// The hosts in the set can't reach the others.
    Partition(BTreeSet<usize>),
    Heal,
    Failover(usize),
    /// From now on no command makes progress, or commands make progress again.
    Hang {
        host: usize,
        hangs: bool,
    },
    /// A new node joins on this host.
    Join(usize),
    /// The node becomes a replica, if it has no other task.
    Adopt(usize),
    /// The node leaves for good, if it is not needed.
    Leave(usize),
    /// Repeats the joins and leaves that failed.
    SettleMembership,
    /// A quarter of a host's slots moves to another host.
    Migrate {
        host: usize,
        to: usize,
        share: usize,
    },
}

/// The most harmful moments for a crash: a node has just promised or persisted something that no other node knows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Stakes {
    #[default]
    Nothing,
    Promise,
    /// A claim to granted slots.
    Claim,
    /// The source has taken granted slots back.
    TakeBack,
}

/// The state of a running node besides its machine.
#[derive(Default)]
pub(super) struct Process {
    incarnation: u64,
    next_inbound: u64,
    links: BTreeMap<LinkId, Line>,
    pub(super) following: Option<usize>,
    /// The ID of the node that must be there. Another one refuses this replica.
    pub(super) leader: Option<NodeId>,
    pub(super) offset: u64,
    pub(super) has_data: bool,
    pub(super) linked_at: Option<Mono>,
    pub(super) sync: Sync,
    /// Number of syncs of replicas with this node.
    pub(super) syncs: u64,
    pub(super) is_paused: bool,
    /// Since when no command has made progress.
    pub(super) hangs_since: Option<Mono>,
    pub(super) disk: crate::DiskHealth,
    pub(super) map: Option<Arc<Map>>,
    pub(super) exports: BTreeMap<TransferId, Export>,
    pub(super) answer: Option<Answer>,
}

impl Process {
    /// Whether the node accepts clients' writes.
    pub(super) fn takes_writes(&self) -> bool {
        !self.is_paused && self.hangs_since.is_none()
    }

    pub(super) fn takes_writes_to(&self, slot: u16) -> bool {
        self.takes_writes() && self.map.as_ref().is_some_and(|map| map.is_ok && map.is_ours(slot) && !map.is_held(slot))
    }
}

/// The packets that all nodes have sent.
#[derive(Default)]
pub(super) struct Traffic {
    pub(super) packets: u64,
    pub(super) bytes: u64,
}

#[derive(Default)]
pub(super) struct World {
    pub(super) now: Mono,
    pub(super) seed: u64,
    /// Draws the scenario.
    pub(super) dice: Dice,
    /// Draws delays and all else that follows from the outputs of the machines.
    pub(super) rng: Dice,
    pub(super) primaries: usize,
    /// For each primary.
    pub(super) replicas: usize,
    /// The last primary has only the last slot.
    pub(super) is_lopsided: bool,
    pub(super) machines: Vec<Option<Cluster>>,
    pub(super) processes: Vec<Option<Process>>,
    pub(super) disks: Vec<Option<NodesConf>>,
    pub(super) config: Config,
    queue: Queue<Planned>,
    pub(super) sequence: u64,
    cut_off: BTreeSet<usize>,
    /// Hosts without power, which do not even refuse connections.
    dark: BTreeSet<usize>,
    witness: Witness,
    violation: Option<String>,
    /// Whether processes may die between two outputs.
    pub(super) dooms: bool,
    stakes: Stakes,
    /// The next persisted state contains a claim.
    pub(super) claims: bool,
    /// The next persisted state takes slots back.
    takes_back: bool,
    pub(super) trace: Trace,
    pub(super) sent: u64,
    /// The cluster is too large to read each file back and to watch the owners of slots.
    pub(super) is_large: bool,
    /// `None` while packets are not counted.
    pub(super) traffic: Option<Traffic>,
    /// Number of writes that each host holds, by slot. They survive a crash if the data do.
    pub(super) data: Vec<BTreeMap<u16, u64>>,
    /// The single keys of each host. They survive a crash if the data do.
    pub(super) keys: Vec<Keys>,
    /// The replication history of each host's data. A replica with another history than its primary needs a full sync.
    pub(super) histories: Vec<u64>,
    /// Time that each message takes in addition to its random delay.
    pub(super) distance: Duration,
    /// Time that a migration needs for the keys of each slot. If `None`, the time of the whole copy is random.
    pub(super) slot_copy_time: Option<Duration>,
    /// Longest duration of a full sync.
    pub(super) longest_sync: Duration,
    /// Has `true` if a migration has succeeded, and `false` if one has ended otherwise.
    pub(super) endings: BTreeSet<bool>,
    /// Number of acknowledged writes, by slot.
    pub(super) acknowledged: BTreeMap<u16, u64>,
    /// Hosts whose nodes belong to the cluster, whether they run or not.
    pub(super) members: BTreeSet<usize>,
    /// Nodes that have left the cluster.
    pub(super) left: Vec<NodeId>,
    /// Single writes and their replication, in some simulations.
    pub(super) ledger: Ledger,
    pub(super) sites: Sites,
    /// Hosts with the first release, which knows no ID of a cluster.
    pub(super) old: BTreeSet<usize>,
}

impl World {
    /// A world without hosts.
    pub(super) fn new(seed: u64, config: Config) -> World {
        World { now: Mono(1_000_000), seed, dice: Dice(Rng::new(seed)), config, ..World::default() }
    }

    /// Sets up the hosts: the primaries, then rows of replicas, and then spares without a node. No node may run yet.
    pub(super) fn lay_out(&mut self, primaries: usize, replicas: usize, spares: usize) {
        self.primaries = primaries;
        self.replicas = replicas;
        self.rng = Dice(Rng::new(self.dice.0.next_u64()));
        let hosts = self.hosts() + spares;
        self.machines.resize_with(hosts, || None);
        self.processes.resize_with(hosts, || None);
        self.disks = vec![None; hosts];
        self.data = vec![BTreeMap::new(); hosts];
        self.keys = vec![Keys::new(); hosts];
        self.histories = (0..hosts as u64).collect();
    }

    fn clock(&self) -> Now {
        Now { mono: self.now, unix: UnixMs(1_700_000_000_000 + (self.now.0 / 1000) as i64) }
    }

    fn note(&mut self, line: impl FnOnce() -> String) {
        self.trace.note(self.now.0, line);
    }

    fn plan(&mut self, at: Mono, event: Planned) {
        self.sequence += 1;
        self.queue.put(at.0, event);
    }

    pub(super) fn after(&mut self, delay: Duration, party: Party, what: What) {
        self.plan(self.now + delay, Planned::For(party, what));
    }

    pub(super) fn fault_at(&mut self, at: Mono, fault: Fault) {
        self.plan(at, Planned::Fault(fault));
    }

    pub(super) fn fault_now(&mut self, fault: Fault) {
        self.fault_at(self.now, fault);
    }

    /// Keeps the first violation.
    fn check(&mut self, checked: Result<(), String>) {
        self.violation = self.violation.take().or(checked.err());
    }

    pub(super) fn delay(&mut self) -> Duration {
        self.distance + self.rng.micros(100..1000)
    }

    pub(super) fn can_talk(&self, a: usize, b: usize) -> bool {
        self.cut_off.contains(&a) == self.cut_off.contains(&b)
    }

    /// Runs for this time, or until an invariant is violated.
    pub(super) fn pass(&mut self, time: Duration) -> Result<(), String> {
        let end = self.now + time;
        while let Some((at, event)) = self.queue.pop(end.0) {
            self.now = self.now.max(Mono(at));
            match event {
                Planned::Fault(fault) => self.suffer(fault),
                Planned::For(party, what) => self.happen(party, what),
            }
            if let Some(violation) = self.violation.take() {
                return Err(violation);
            }
        }
        self.now = end;
        Ok(())
    }

    fn happen(&mut self, party: Party, what: What) {
        let host = party.host;
        let standstill = self.standstill(host);
        match what {
            _ if !self.lives(party) => {}
            What::Connecting { link, to } => self.connect(party, link, to),
            _ if !standstill.is_zero() => self.after(standstill, party, what),
            What::Wake => {
                self.replicate(host);
                self.write(host);
                self.hand(host, Input::Timeout);
                self.wake_later(host);
            }
            What::Handed(link, _) if !self.process(host).links.contains_key(&link) => {}
            What::Handed(link, input) => {
                if matches!(*input, Input::Closed { .. }) {
                    self.process(host).links.remove(&link);
                }
                self.hand(host, *input);
            }
            What::Transfer(id, event) => self.on_transfer(party, id, *event),
            What::Acked { replica, writes } => self.on_acked(host, replica, writes),
        }
    }

    pub(super) fn process(&mut self, host: usize) -> &mut Process {
        self.processes[host].as_mut().expect("the caller has looked")
    }

    fn wake_later(&mut self, host: usize) {
        let Some(party) = self.party(host) else { return };
        if let Some((at, _)) = self.node(host).poll_timeout() {
            // Replication and writes continue in any case.
            self.after(at.since(self.now).clamp(Duration::from_micros(1), BEAT), party, What::Wake);
        }
    }

    // ---- hosts ------------------------------------------------------------------------------------------

    pub(super) fn start(&mut self, host: usize, keeps_data: bool) {
        if !keeps_data {
            self.lose_data(host);
        }
        let announce = Announce { port: PORT, bus_port: BUS, ..self.config.announce.clone() };
        let config = Config { announce, ..self.config.clone() };
        let saved = self.disks[host].clone();
        self.machines[host] = Some(Cluster::new(config, saved, self.rng.0.next_u64(), self.clock()));
        self.sequence += 1;
        let incarnation = self.sequence;
        let offset = u64::from(keeps_data);
        self.processes[host] = Some(Process { incarnation, offset, has_data: keeps_data, ..Process::default() });
        self.members.insert(host);
        self.dark.remove(&host);
        self.perform(host);
        self.wake_later(host);
    }

    fn suffer(&mut self, fault: Fault) {
        self.note(|| format!("FAULT {fault:?}"));
        match fault {
            Fault::Crash(host) => self.stop(host, true),
            Fault::PowerOff(host) => self.stop(host, false),
            Fault::Start { host, keeps_data } if self.processes[host].is_none() && self.members.contains(&host) => {
                self.start(host, keeps_data);
            }
            Fault::Partition(hosts) => self.cut_off = hosts,
            Fault::Heal => self.cut_off.clear(),
            Fault::Join(host) => self.join(host),
            Fault::Adopt(host) => self.adopt(host),
            Fault::Leave(host) => self.leave(host),
            Fault::SettleMembership => self.settle_membership(),
            Fault::Migrate { host, to, share } => self.migrate(host, to, share),
            Fault::Hang { host, hangs } => {
                if let Some(process) = &mut self.processes[host] {
                    process.hangs_since = hangs.then(|| process.hangs_since.unwrap_or(self.now));
                }
            }
            Fault::Failover(host) if self.processes[host].is_some() => self.order(host, Order::Failover),
            Fault::Start { .. } | Fault::Failover(_) => {}
        }
    }

    /// Ends the process of a host and deletes its data.
    pub(super) fn end(&mut self, host: usize) {
        self.stop(host, true);
        self.disks[host] = None;
        self.lose_data(host);
    }

    fn stop(&mut self, host: usize, closes: bool) {
        let Some(process) = self.processes[host].take() else { return };
        self.machines[host] = None;
        for (id, export) in process.exports {
            self.close_import(id, export, Duration::from_millis(if closes { 1 } else { 2000 }));
        }
        if !closes {
            self.dark.insert(host);
            return;
        }
        for line in process.links.into_values() {
            self.close_far_end(host, line);
        }
    }

    pub(super) fn order(&mut self, host: usize, order: Order) {
        self.note(|| format!("{host} ORDER {order:?}"));
        self.hand(host, Input::Ordered { by: OrderId(0), order });
    }

    // ---- the network ------------------------------------------------------------------------------------

    /// The host that has an address now.
    pub(super) fn host_at(&self, ip: &str) -> usize {
        let number = ip.rsplit('.').next().and_then(|last| last.parse::<usize>().ok());
        let hosts = self.all().len();
        (number.expect("addresses are of this world") + hosts - self.sites.shift) % hosts
    }

    fn ip(&self, host: usize) -> String {
        format!("10.0.0.{}", (host + self.sites.shift) % self.all().len())
    }

    pub(super) fn address(&self, host: usize) -> crate::Address {
        crate::Address { ip: Some(self.ip(host).into()), port: PORT, second_port: 0, bus_port: BUS }
    }

    /// Hands an input to the other end of a connection. Returns the new state of this end.
    fn deliver(&mut self, line: Line, input: Input) -> Line {
        let last = (self.now + self.delay()).max(line.last);
        self.plan(last, Planned::For(line.far, What::Handed(line.link, Box::new(input))));
        Line { last, ..line }
    }

    /// One end of a connection is closed. The other end hears of it, unless the hosts are cut off from each other.
    fn close_far_end(&mut self, host: usize, line: Line) {
        if self.can_talk(host, line.far.host) {
            self.deliver(line, Input::Closed { link: line.link, why: CloseReason::Broken });
        }
    }

    fn connect(&mut self, from: Party, link: LinkId, to: usize) {
        if !self.can_talk(from.host, to) || self.dark.contains(&to) {
            return;
        }
        let back = Line { far: from, link, last: self.now };
        let Some(far) = self.party(to) else {
            self.process(from.host).links.insert(link, back);
            self.deliver(back, Input::Closed { link, why: CloseReason::Refused });
            return;
        };
        self.process(to).next_inbound += 1;
        let forth = Line { far, link: LinkId::From(self.process(to).next_inbound), last: self.now };
        let [here, there] = [from.host, to].map(|host| self.ip(host));
        // Neither end gets packets before it knows of the connection.
        let back = self.deliver(back, Input::Connected { link, local: here.clone() });
        let forth = self.deliver(forth, Input::Accepted { link: forth.link, from: here, local: there });
        self.process(to).links.insert(forth.link, back);
        self.process(from.host).links.insert(link, forth);
    }

    // ---- the driver -------------------------------------------------------------------------------------

    pub(super) fn hand(&mut self, host: usize, input: Input) {
        if self.trace.is_on() && !matches!(input, Input::Timeout | Input::Replication(_)) {
            let shown = match &input {
                Input::Received { link, packet } => format!("{link:?} {}", summary(packet)),
                other => format!("{other:?}"),
            };
            self.note(|| format!("{host} < {shown}"));
        }
        let now = self.clock();
        let Some(machine) = &mut self.machines[host] else {
            return; // The node died while it performed earlier outputs.
        };
        // No other input has news of the owners.
        let tells_owners = matches!(input, Input::Received { .. } | Input::Ordered { .. }) && !self.is_large;
        // An operator may name any owner. A better claim corrects this.
        let tells_owners = tells_owners && !matches!(input, Input::Ordered { order: Order::SetSlot { .. }, .. });
        let before = tells_owners.then(|| owners(machine));
        if machine.myself().is_replica() {
            self.witness.needs(machine.me, machine.majority());
        }
        machine.handle(now, input);
        if let Some(before) = before {
            self.check(check_owners(before, owners(self.node(host))));
        }
        self.perform(host);
    }

    fn perform(&mut self, host: usize) {
        loop {
            let stakes = std::mem::take(&mut self.stakes);
            let odds = if stakes == Stakes::Nothing { 20_000 } else { 3 };
            if self.dooms && self.processes[host].is_some() && self.rng.one_in(odds) {
                return self.die(host, stakes);
            }
            let Some(output) = self.machines[host].as_mut().and_then(Cluster::poll_output) else { return };
            self.perform_one(host, output);
        }
    }

    /// Ends a process between two outputs. A source that has granted it slots may end, too, because it could do harm with what it
    /// does not know.
    fn die(&mut self, host: usize, stakes: Stakes) {
        self.note(|| format!("{host} DIES between two outputs, over {stakes:?}"));
        let me = self.id(host);
        let soon = Duration::from_millis(1 + self.rng.0.below(100) * self.rng.0.below(30));
        let late = self.rng.millis(1000..8000);
        let joins_in = stakes == Stakes::Claim && self.rng.one_in(2);
        let back = self.now + if joins_in || stakes == Stakes::TakeBack { late } else { soon };
        self.fault_at(back, Fault::Start { host, keeps_data: true });
        let has_granted = |node: &Cluster| node.exports.values().any(|export| export.is_granted() && export.to == me);
        for source in self.hosts_where(|node| joins_in && has_granted(node)) {
            let at = self.now + self.rng.millis(0..300);
            self.fault_at(at, Fault::Crash(source));
            let back = at + self.rng.millis(20..520);
            self.fault_at(back, Fault::Start { host: source, keeps_data: true });
        }
        self.stop(host, true);
    }

    fn persist(&mut self, host: usize, mut conf: NodesConf) {
        // Reading a file back takes time, and other tests check the content, too.
        if !self.is_large && self.sequence.is_multiple_of(8) {
            let text = conf.to_text(false);
            conf = NodesConf::parse(text.as_bytes()).expect("a node can read its own file").expect("it is not empty");
            assert_eq!(conf.to_text(false), text);
        }
        self.disks[host] = Some(conf);
        if std::mem::take(&mut self.claims) {
            self.stakes = Stakes::Claim;
        } else if std::mem::take(&mut self.takes_back) {
            self.stakes = Stakes::TakeBack;
        }
    }

    fn perform_one(&mut self, host: usize, output: Output) {
        let party = self.party(host).expect("it has just said so");
        match output {
            Output::Persist(conf) => self.persist(host, *conf),
            Output::Connect { link, ip, .. } => {
                let delay = self.delay();
                self.after(delay, party, What::Connecting { link, to: self.host_at(&ip) });
            }
            Output::Disconnect { link } => {
                if let Some(line) = self.process(host).links.remove(&link) {
                    self.close_far_end(host, line);
                }
            }
            Output::Send { link, packet } => self.send(host, link, packet),
            Output::Follow { node, ip, .. } => {
                self.process(host).leader = Some(node);
                self.replicate_from(host, Some(self.host_at(&ip)));
            }
            Output::FindSeeds => self.find_seeds(host),
            Output::Lead { .. } => self.replicate_from(host, None),
            Output::PauseWrites => {
                let process = self.process(host);
                process.is_paused = true;
                let offset = process.offset;
                self.hand(host, Input::WritesPaused { offset });
            }
            Output::ResumeWrites => self.process(host).is_paused = false,
            Output::LeaveSyncSet => {}
            Output::DropEverything => {
                self.process(host).has_data = false;
                self.keys[host].clear();
            }
            Output::ShareSlotStates(states) => self.share(host, &states),
            Output::FindOccupied => self.find_occupied(host),
            Output::Announce(event) => {
                let seen = self.witness(host, &event);
                self.check(seen);
            }
            Output::Publish(map) => self.process(host).map = Some(map),
            Output::AskReplicas => self.ask_replicas(host),
            Output::MeasureLoad(..) => {
                let is_empty = self.data[host].is_empty() && self.keys[host].is_empty();
                self.hand(host, Input::Load(NodeLoad { is_empty, ..NodeLoad::default() }));
            }
            Output::Answer { by: OrderId(1), answer } => self.process(host).answer = Some(answer),
            Output::Deliver { .. } | Output::Answer { .. } | Output::ReleaseWrites => {}
            transfer => self.perform_transfer(party, transfer),
        }
    }

    fn send(&mut self, host: usize, link: LinkId, packet: Arc<Packet>) {
        self.sent += 1;
        if let Some(Traffic { packets, bytes: sum }) = &mut self.traffic {
            let mut bytes = Vec::new();
            packet.encode(&mut bytes);
            *packets += 1;
            *sum += bytes.len() as u64;
        }
        let Some(&line) = self.process(host).links.get(&link) else { return };
        if matches!(packet.body, Body::AuthAck) {
            self.stakes = Stakes::Promise;
            let header = packet.header.as_ref().expect("a vote has a full header");
            let candidate = self.node(host).speaker(link).expect("a vote goes to the candidate");
            let voted = self.witness.voted(header.sender, header.current_epoch, candidate);
            self.check(voted);
        }
        if self.can_talk(host, line.far.host) {
            let mut packet = Arc::unwrap_or_clone(packet);
            self.simplify(host, line.far.host, &mut packet);
            let line = self.deliver(line, Input::Received { link: line.link, packet });
            self.process(host).links.insert(link, line);
        }
    }

    fn witness(&mut self, host: usize, event: &Event) -> Result<(), String> {
        self.note(|| format!("{host} * {event:?}"));
        let id = self.id(host);
        let site = self.sites.of(host);
        match event {
            Event::TransferEnded { how, why, .. } => {
                self.endings.insert(*how == "success");
                self.takes_back |= why == TAKEN_BACK;
            }
            Event::Member(MemberEvent::Founded { cluster, .. }) => self.witness.founded(site, *cluster)?,
            // A candidate's own vote is in no packet.
            Event::VoteGranted { to, epoch } if *to == id => self.witness.stood(id, *epoch),
            Event::ElectionWon(epoch) => self.witness.won(site, *epoch, id)?,
            _ => {}
        }
        Ok(())
    }

    // ---- queries ----------------------------------------------------------------------------------------

    /// Number of hosts with a node at the start.
    pub(super) fn hosts(&self) -> usize {
        self.primaries * (1 + self.replicas)
    }

    /// All hosts, including the spares.
    pub(super) fn all(&self) -> Range<usize> {
        0..self.processes.len()
    }

    pub(super) fn party(&self, host: usize) -> Option<Party> {
        self.processes[host].as_ref().map(|process| Party { host, incarnation: process.incarnation })
    }

    pub(super) fn lives(&self, party: Party) -> bool {
        self.party(party.host) == Some(party)
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &Cluster> {
        self.machines.iter().flatten()
    }

    pub(super) fn node(&self, host: usize) -> &Cluster {
        self.machines[host].as_ref().expect("it runs")
    }

    /// Whether a node runs on the host and meets the condition.
    pub(super) fn is(&self, host: usize, is_so: impl Fn(&Cluster) -> bool) -> bool {
        self.machines[host].as_ref().is_some_and(is_so)
    }

    pub(super) fn hosts_where(&self, is_so: impl Fn(&Cluster) -> bool) -> Vec<usize> {
        self.all().filter(|host| self.is(*host, &is_so)).collect()
    }

    /// The first host whose node counts the slot as its own.
    pub(super) fn owner(&self, slot: u16) -> Result<usize, String> {
        let owners = self.hosts_where(|node| node.owner(slot) == Some(node.id()));
        owners.first().copied().ok_or(format!("slot {slot} has no owner"))
    }

    pub(super) fn id(&self, host: usize) -> NodeId {
        self.node(host).id()
    }
}

fn summary(packet: &Packet) -> String {
    let header = packet.header.as_ref();
    let from = header.map(|header| (header.sender, header.current_epoch, header.config_epoch));
    match &packet.body {
        Body::Heartbeat { kind, entries, .. } => format!("{kind:?} {from:?} of {}", entries.len()),
        other => format!("{other:?} {from:?}"),
    }
}
