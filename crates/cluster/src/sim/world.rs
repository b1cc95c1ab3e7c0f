//! The queue of events, the network, and the driver of each node.
//!
//! Connections keep the order of messages and have delays. Between hosts that are cut off from each other, no message arrives and
//! no connection is refused. If a process dies, its connections close and its host refuses new ones. If a host loses power, neither
//! happens. A node finds only its persisted state again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_sim::{Queue, Trace};
use quorate_stdx::{Machine as _, Mono, Now, Rng, UnixMs};

use super::checks::{Witness, check_slot};
use super::isolation::Ledger;
use super::joining::Sites;
use super::keys::{Keys, Sync};
use super::transfers::{Export, Parcel, Party};
use crate::bus::packet::{Body, Packet};
use crate::slots::export::TAKEN_BACK;
use crate::{
    Announce, Answer, CloseReason, Cluster, Config, Epoch, Event, Input, LinkId, Map, MemberEvent, NodeId, NodeLoad,
    NodesConf, Order, OrderId, Output, TransferId,
};

const PORT: u16 = 7000;
const BUS: u16 = 17000;
/// Longest interval between two steps of a node, even if its machine has no earlier timeout.
const BEAT: Duration = Duration::from_millis(100);
/// Slots whose owners are watched.
const WATCHED: [u16; 8] = [0, 2048, 4096, 6144, 8192, 10240, 12288, 14336];

/// One end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct End {
    host: usize,
    incarnation: u64,
    link: LinkId,
}

/// The state of a connection at one end.
#[derive(Debug, Clone, Copy)]
struct Line {
    far: End,
    /// Arrival time of the last message at the other end. The next one must not overtake it.
    last: Mono,
}

pub(super) enum What {
    Wake {
        host: usize,
        incarnation: u64,
    },
    Handed {
        to: End,
        input: Box<Input>,
    },
    Connecting {
        from: End,
        to: usize,
    },
    Fault(Fault),
    Carried(Box<Parcel>),
    Copied {
        source: Party,
        id: TransferId,
    },
    Lost {
        source: Party,
        id: TransferId,
    },
    ImportClosed {
        peer: Party,
        id: TransferId,
    },
    /// A replica acknowledges this number of writes to a process.
    Acked {
        host: usize,
        incarnation: u64,
        replica: usize,
        count: usize,
    },
}

/// An event that happens to a host.
#[derive(Debug, Clone)]
pub(crate) enum Fault {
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

/// A running node.
pub(crate) struct Process {
    pub(crate) machine: Cluster,
    pub(super) incarnation: u64,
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
}

pub(crate) struct World {
    pub(crate) now: Mono,
    pub(crate) rng: Rng,
    pub(crate) processes: Vec<Option<Process>>,
    pub(super) disks: Vec<Option<NodesConf>>,
    config: Config,
    queue: Queue<What>,
    pub(super) sequence: u64,
    cut_off: BTreeSet<usize>,
    /// Hosts without power, which do not even refuse connections.
    dark: BTreeSet<usize>,
    witness: Witness,
    violation: Option<String>,
    /// Whether processes may die between two outputs.
    pub(crate) dooms: bool,
    stakes: Stakes,
    /// The next persisted state contains a claim.
    pub(super) claims: bool,
    /// The next persisted state takes slots back.
    takes_back: bool,
    pub(crate) trace: Trace,
    pub(crate) sent: u64,
    /// The cluster is too large to read each file back and to watch the owners of slots.
    pub(crate) is_large: bool,
    /// Numbers of sent packets and bytes; `None` while they are not counted.
    pub(crate) traffic: Option<(u64, u64)>,
    /// Number of writes that each host holds, by slot. They survive a crash if the data do.
    pub(super) data: Vec<BTreeMap<u16, u64>>,
    /// The single keys of each host. They survive a crash if the data do.
    pub(super) keys: Vec<Keys>,
    /// The replication history of each host's data. A replica with another history than its primary needs a full sync.
    pub(super) histories: Vec<u64>,
    /// Longest duration of a full sync.
    pub(super) longest_sync: Duration,
    /// Numbers of successful and other ends of migrations, counted on both sides.
    pub(crate) endings: (usize, usize),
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
    pub(crate) fn new(hosts: usize, config: Config, seed: u64) -> World {
        World {
            now: Mono(1_000_000),
            rng: Rng::new(seed),
            processes: (0..hosts).map(|_| None).collect(),
            disks: vec![None; hosts],
            config,
            queue: Queue::default(),
            sequence: 0,
            cut_off: BTreeSet::new(),
            dark: BTreeSet::new(),
            witness: Witness::default(),
            violation: None,
            dooms: false,
            stakes: Stakes::Nothing,
            claims: false,
            takes_back: false,
            trace: Trace::default(),
            sent: 0,
            is_large: false,
            traffic: None,
            data: vec![BTreeMap::new(); hosts],
            keys: vec![Keys::new(); hosts],
            histories: (0..hosts as u64).collect(),
            longest_sync: Duration::ZERO,
            endings: (0, 0),
            acknowledged: BTreeMap::new(),
            members: BTreeSet::new(),
            left: Vec::new(),
            ledger: Ledger::default(),
            sites: Sites::default(),
            old: BTreeSet::new(),
        }
    }

    fn clock(&self) -> Now {
        Now { mono: self.now, unix: UnixMs(1_700_000_000_000 + (self.now.0 / 1000) as i64) }
    }

    fn note(&mut self, line: impl FnOnce() -> String) {
        self.trace.note(self.now.0, line);
    }

    pub(super) fn at(&mut self, at: Mono, what: What) {
        self.sequence += 1;
        self.queue.put(at.0, what);
    }

    pub(crate) fn fault_at(&mut self, at: Mono, fault: Fault) {
        self.at(at, What::Fault(fault));
    }

    pub(super) fn delay(&mut self) -> Duration {
        Duration::from_micros(100 + self.rng.below(900))
    }

    pub(super) fn can_talk(&self, a: usize, b: usize) -> bool {
        self.cut_off.contains(&a) == self.cut_off.contains(&b)
    }

    /// Runs until `end`, or until an invariant is violated.
    pub(crate) fn run_until(&mut self, end: Mono) -> Result<(), String> {
        while let Some((at, what)) = self.queue.pop(end.0) {
            self.now = self.now.max(Mono(at));
            self.happen(what);
            if let Some(violation) = self.violation.take() {
                return Err(violation);
            }
        }
        self.now = end;
        Ok(())
    }

    /// Until when the process stands still that an event is for.
    fn stands_still_until(&self, what: &What) -> Option<Mono> {
        let host = match what {
            What::Wake { host, .. } | What::Acked { host, .. } => *host,
            What::Handed { to, .. } => to.host,
            _ => return None,
        };
        self.ledger.frozen.get(&host).copied().filter(|until| *until > self.now)
    }

    fn happen(&mut self, what: What) {
        if let Some(until) = self.stands_still_until(&what) {
            return self.at(until, what);
        }
        match what {
            What::Wake { host, incarnation } => {
                let Some(process) = self.processes[host].as_ref() else { return };
                if process.incarnation == incarnation {
                    self.replicate(host);
                    if self.processes[host].is_some() {
                        self.write(host);
                    }
                    self.hand(host, Input::Timeout);
                    self.wake_later(host);
                }
            }
            What::Handed { to, input } => {
                let alive =
                    |process: &Process| process.incarnation == to.incarnation && process.links.contains_key(&to.link);
                if !self.processes[to.host].as_ref().is_some_and(alive) {
                    return;
                }
                if let Input::Closed { link, .. } = &*input {
                    self.process(to.host).links.remove(link);
                }
                self.hand(to.host, *input);
            }
            What::Connecting { from, to } => self.connect(from, to),
            What::Fault(fault) => self.suffer(fault),
            What::Carried(parcel) => self.arrive(*parcel),
            What::Copied { source, id } => self.on_copied(source, id),
            What::Lost { source, id } => self.on_lost(source, id),
            What::ImportClosed { peer, id } => self.on_import_closed(peer, id),
            What::Acked { host, incarnation, replica, count } => self.on_acked(host, incarnation, replica, count),
        }
    }

    pub(super) fn process(&mut self, host: usize) -> &mut Process {
        self.processes[host].as_mut().expect("the caller has looked")
    }

    fn wake_later(&mut self, host: usize) {
        let Some(process) = &self.processes[host] else { return };
        let incarnation = process.incarnation;
        if let Some((at, _)) = process.machine.poll_timeout() {
            // Replication and writes continue in any case.
            let at = at.min(self.now + BEAT).max(self.now + Duration::from_micros(1));
            self.at(at, What::Wake { host, incarnation });
        }
    }

    // ---- hosts ------------------------------------------------------------------------------------------

    pub(crate) fn start(&mut self, host: usize, keeps_data: bool) {
        if !keeps_data {
            self.lose_data(host);
        }
        let announce = Announce { port: PORT, bus_port: BUS, ..self.config.announce.clone() };
        let config = Config { announce, ..self.config.clone() };
        let saved = self.disks[host].clone();
        let seed = self.rng.next_u64();
        self.sequence += 1;
        let incarnation = self.sequence;
        let process = Process {
            machine: Cluster::new(config, saved, seed, self.clock()),
            incarnation,
            next_inbound: 0,
            links: BTreeMap::new(),
            following: None,
            leader: None,
            offset: u64::from(keeps_data),
            has_data: keeps_data,
            linked_at: None,
            sync: Sync::None,
            syncs: 0,
            is_paused: false,
            hangs_since: None,
            disk: crate::DiskHealth::Works,
            map: None,
            exports: BTreeMap::new(),
            answer: None,
        };
        self.processes[host] = Some(process);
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
            Fault::Start { .. } => {}
            Fault::Partition(hosts) => self.cut_off = hosts,
            Fault::Heal => self.cut_off.clear(),
            Fault::Join(host) => self.join(host),
            Fault::Adopt(host) => self.adopt(host),
            Fault::Leave(host) => self.leave(host),
            Fault::SettleMembership => self.settle_membership(),
            Fault::Migrate { host, to, share } => self.migrate(host, to, share),
            Fault::Hang { host, hangs } => {
                let now = self.now;
                if let Some(process) = &mut self.processes[host] {
                    process.hangs_since = hangs.then(|| process.hangs_since.unwrap_or(now));
                }
            }
            Fault::Failover(host) => {
                if self.processes[host].is_some() {
                    self.order(host, Order::Failover);
                }
            }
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
        self.close_all(process.exports, Duration::from_millis(if closes { 1 } else { 2000 }));
        if !closes {
            self.dark.insert(host);
            return;
        }
        for line in process.links.into_values() {
            self.close_far_end(host, line);
        }
    }

    pub(crate) fn order(&mut self, host: usize, order: Order) {
        self.note(|| format!("{host} ORDER {order:?}"));
        self.hand(host, Input::Ordered { by: OrderId(0), order });
    }

    // ---- the network ------------------------------------------------------------------------------------

    pub(super) fn host_of(ip: &str) -> usize {
        ip.rsplit('.').next().and_then(|last| last.parse().ok()).expect("addresses are of this world")
    }

    fn address(host: usize) -> String {
        format!("10.0.0.{host}")
    }

    /// Hands an input to the other end of a connection, not before `earliest`. Returns the time of arrival.
    fn deliver(&mut self, to: End, earliest: Mono, input: Input) -> Mono {
        let at = (self.now + self.delay()).max(earliest);
        self.at(at, What::Handed { to, input: Box::new(input) });
        at
    }

    /// One end of a connection is closed. The other end hears of it, unless the hosts are cut off from each other.
    fn close_far_end(&mut self, host: usize, Line { far, last }: Line) {
        if self.can_talk(host, far.host) {
            self.deliver(far, last, Input::Closed { link: far.link, why: CloseReason::Broken });
        }
    }

    fn connect(&mut self, from: End, to: usize) {
        let is_there =
            self.processes[from.host].as_ref().is_some_and(|process| process.incarnation == from.incarnation);
        if !is_there || !self.can_talk(from.host, to) || self.dark.contains(&to) {
            return;
        }
        let Some(process) = self.processes[to].as_mut() else {
            let last = self.now;
            self.process(from.host).links.insert(from.link, Line { far: from, last });
            self.deliver(from, last, Input::Closed { link: from.link, why: CloseReason::Refused });
            return;
        };
        process.next_inbound += 1;
        let link = LinkId::From(process.next_inbound);
        let far = End { host: to, incarnation: process.incarnation, link };
        let [here, there] = [from.host, to].map(|host| World::address(self.number_of(host)));
        // Neither end gets packets before it knows of the connection.
        let last = self.deliver(from, self.now, Input::Connected { link: from.link, local: here.clone() });
        self.process(to).links.insert(link, Line { far: from, last });
        let last = self.deliver(far, self.now, Input::Accepted { link, from: here, local: there });
        self.process(from.host).links.insert(from.link, Line { far, last });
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
        if self.processes[host].is_none() {
            return; // The node died while it performed earlier outputs.
        }
        let now = self.clock();
        // No other input has news of the owners.
        let tells_owners = matches!(input, Input::Received { .. } | Input::Ordered { .. }) && !self.is_large;
        // An operator may name any owner. A better claim corrects this.
        let tells_owners = tells_owners && !matches!(input, Input::Ordered { order: Order::SetSlot { .. }, .. });
        let before = tells_owners.then(|| self.owners(host));
        self.process(host).machine.handle(now, input);
        if let Some(before) = before {
            self.check_owners(host, &before);
        }
        self.perform(host);
    }

    /// The epochs of the owners of the watched slots.
    fn owners(&self, host: usize) -> [Option<Epoch>; WATCHED.len()] {
        let machine = &self.processes[host].as_ref().expect("the caller has looked").machine;
        // An unclaimed slot may go to any node.
        let owner = |slot: u16| machine.owner(slot).filter(|_| !machine.unclaimed.has(slot));
        let epoch = |slot: u16| owner(slot).map(|owner| machine.nodes[owner].config_epoch);
        WATCHED.map(epoch)
    }

    fn check_owners(&mut self, host: usize, before: &[Option<Epoch>]) {
        let after = self.owners(host);
        for (slot, (before, after)) in WATCHED.into_iter().zip(before.iter().zip(after)) {
            if let Err(violation) = check_slot(slot, *before, after) {
                self.violation.get_or_insert(violation);
            }
        }
    }

    fn perform(&mut self, host: usize) {
        loop {
            let stakes = std::mem::take(&mut self.stakes);
            let odds = if stakes == Stakes::Nothing { 20_000 } else { 3 };
            if self.dooms && self.processes[host].is_some() && self.rng.below(odds) == 0 {
                return self.die(host, stakes);
            }
            let Some(process) = self.processes[host].as_mut() else { return };
            let Some(output) = process.machine.poll_output() else { return };
            self.perform_one(host, output);
        }
    }

    /// Ends a process between two outputs. A source that has granted it slots may end, too, because it could do harm with what it
    /// does not know.
    fn die(&mut self, host: usize, stakes: Stakes) {
        self.note(|| format!("{host} DIES between two outputs, over {stakes:?}"));
        let me = self.id(host);
        let soon = Duration::from_millis(1 + self.rng.below(100) * self.rng.below(30));
        let late = Duration::from_millis(1000 + self.rng.below(7000));
        let joins_in = stakes == Stakes::Claim && self.rng.below(2) == 0;
        let back = self.now + if joins_in || stakes == Stakes::TakeBack { late } else { soon };
        self.fault_at(back, Fault::Start { host, keeps_data: true });
        let exports_to_us = |source: &usize| {
            let machine = self.machine(*source);
            machine.is_some_and(|machine| machine.exports.values().any(|export| export.is_granted() && export.to == me))
        };
        let sources: Vec<usize> = (0..self.processes.len()).filter(exports_to_us).filter(|_| joins_in).collect();
        for source in sources {
            let at = self.now + Duration::from_millis(self.rng.below(300));
            self.fault_at(at, Fault::Crash(source));
            let back = at + Duration::from_millis(20 + self.rng.below(500));
            self.fault_at(back, Fault::Start { host: source, keeps_data: true });
        }
        self.stop(host, true);
    }

    fn note_stakes_of_file(&mut self) {
        if std::mem::take(&mut self.claims) {
            self.stakes = Stakes::Claim;
        } else if std::mem::take(&mut self.takes_back) {
            self.stakes = Stakes::TakeBack;
        }
    }

    fn perform_one(&mut self, host: usize, output: Output) {
        let incarnation = self.process(host).incarnation;
        match output {
            // Reading a file back takes time, and other tests check the content, too.
            Output::Persist(conf) if self.is_large || !self.sequence.is_multiple_of(8) => {
                self.disks[host] = Some(*conf);
                self.note_stakes_of_file();
            }
            Output::Persist(conf) => {
                let text = conf.to_text(false);
                let read = NodesConf::parse(text.as_bytes()).expect("a node can read its own file");
                let read = read.expect("it is not empty");
                assert_eq!(read.to_text(false), text);
                self.disks[host] = Some(read);
                self.note_stakes_of_file();
            }
            Output::Connect { link, ip, .. } => {
                let (at, to) = (self.now + self.delay(), self.host_at(&ip));
                self.at(at, What::Connecting { from: End { host, incarnation, link }, to });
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
            Output::DropEverything => {
                self.process(host).has_data = false;
                self.keys[host].clear();
            }
            Output::ShareSlotStates(states) => self.share(host, &states),
            Output::FindOccupied => self.find_occupied(host),
            Output::Announce(event) => self.witness(host, &event),
            Output::Publish(map) => self.process(host).map = Some(map),
            Output::AskReplicas => self.ask_replicas(host),
            Output::MeasureLoad(..) => {
                let load = NodeLoad {
                    is_empty: self.data[host].is_empty() && self.keys[host].is_empty(),
                    ..NodeLoad::default()
                };
                self.hand(host, Input::Load(load));
            }
            Output::Answer { by: OrderId(1), answer } => self.process(host).answer = Some(answer),
            Output::Deliver(_) | Output::Answer { .. } | Output::ReleaseWrites => {}
            transfer => self.perform_transfer(host, transfer),
        }
    }

    fn send(&mut self, host: usize, link: LinkId, packet: Arc<Packet>) {
        self.sent += 1;
        if let Some((packets, sum)) = &mut self.traffic {
            let mut bytes = Vec::new();
            packet.encode(&mut bytes);
            (*packets, *sum) = (*packets + 1, *sum + bytes.len() as u64);
        }
        let Some(&Line { far, last }) = self.process(host).links.get(&link) else { return };
        if matches!(packet.body, Body::AuthAck) {
            self.stakes = Stakes::Promise;
            let header = packet.header.as_ref().expect("a vote has a full header");
            let machine = &self.process(host).machine;
            let candidate = machine.speaker(link).expect("a vote goes to the candidate");
            let voted = self.witness.voted(header.sender, header.current_epoch, candidate);
            if let Err(violation) = voted {
                self.violation.get_or_insert(violation);
            }
        }
        if self.can_talk(host, far.host) {
            let mut packet = Arc::unwrap_or_clone(packet);
            self.simplify(host, far.host, &mut packet);
            let last = self.deliver(far, last, Input::Received { link: far.link, packet });
            self.process(host).links.insert(link, Line { far, last });
        }
    }

    fn witness(&mut self, host: usize, event: &Event) {
        self.note(|| format!("{host} * {event:?}"));
        if let Event::TransferEnded { how, why, .. } = event {
            match *how {
                "success" => self.endings.0 += 1,
                _ => self.endings.1 += 1,
            }
            self.takes_back |= why == TAKEN_BACK;
        }
        if let Event::Member(MemberEvent::Founded { cluster, .. }) = event
            && let Err(violation) = self.sites.note_founded(host, *cluster)
        {
            self.violation.get_or_insert(violation);
        }
        // A candidate's own vote is in no packet.
        if let Event::VoteGranted { to, epoch } = event
            && *to == self.id(host)
        {
            self.witness.stood(*to, *epoch);
        }
        if let Event::ElectionWon(epoch) = event {
            let machine = &self.process(host).machine;
            let (id, majority) = (machine.id(), machine.majority());
            if let Err(violation) = self.witness.won(self.sites.of(host), *epoch, id, majority) {
                self.violation.get_or_insert(violation);
            }
        }
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    // ---- queries of the swarm ---------------------------------------------------------------------------

    pub(crate) fn machine(&self, host: usize) -> Option<&Cluster> {
        self.processes[host].as_ref().map(|process| &process.machine)
    }

    pub(crate) fn id(&self, host: usize) -> NodeId {
        self.machine(host).expect("it runs").id()
    }

    pub(crate) fn address_for_meet(host: usize) -> crate::Address {
        crate::Address { ip: Some(World::address(host).into()), port: PORT, second_port: 0, bus_port: BUS }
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
