//! Simulates the balance of whole clusters: real balancers and plans on nodes that are only roles and numbers. So thousands of clusters
//! with joins, departures, deaths, cuts and standstills take seconds. `sim/balance.rs` plays a few with complete machines.
//!
//! Time advances in rounds. In each round, a node gets the messages of the last one. The checks are:
//!
//! - never two changes at once;
//! - no change leaves a shard with fewer copies than it should have, unless it had as few before;
//! - a node that may stop is not needed, and in the end each node that is not needed may stop;
//! - the cluster forgets no node that answers;
//! - in the end, the cluster rests.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_stdx::{Mono, Now, Rng, UnixMs};

use super::balancer::{Balancer, BalancerOutput};
use super::change::{Change, Measure, SavedBalance, Steering};
use super::message::{Message, Report};
use super::plan::{PlannedNode, Presence, Table, WHOLE, Wishes, apply};
use super::{BalanceSettings, Known, Own, Planted, Scene};
use crate::NodeId;

/// The length of a round, and the delay of a message.
const STEP: Duration = Duration::from_millis(200);
/// Time after which a silent primary is replaced.
const FAILOVER: Duration = Duration::from_secs(1);
/// The coordinator may not know for this long that a copy is gone.
const IGNORANCE: Duration = Duration::from_secs(4);
/// Rounds before the first fault. By then, there is a coordinator.
const PRELUDE: u64 = 50;
/// Rounds with faults.
const TROUBLE: u64 = 100;
/// Time for the cluster to come to rest, in seconds.
const CALM: u64 = 900;
/// A node learns in this time that it may stop.
const NOTICE: Duration = Duration::from_secs(30);
/// How long no change may have been under way in the end.
const REST: Duration = Duration::from_secs(8);

/// An event in the life of a cluster. Nodes are drawn when it happens.
#[derive(Debug, Clone, Copy)]
enum Fault {
    Join,
    Leave,
    /// A process dies, and returns after this time.
    Die(Duration),
    /// Less than half of the primaries are cut off. With `true`, the coordinator and the executor of a change are among them.
    Cut(Duration, bool),
    /// A process stands still.
    Freeze(Duration),
    /// A node without slots counts as failed for this time, although it works.
    FalseFailure(Duration),
    Pause,
}

#[derive(Default)]
struct Host {
    balancer: Balancer,
    /// It has left for good.
    is_gone: bool,
    /// The process does not run before.
    down_until: Mono,
    frozen_until: Mono,
    /// Since when the others have not reached it.
    silent_since: Option<Mono>,
    /// When the others last did not reach it.
    silent_at: Mono,
    /// The others take it for failed until then, even if they reach it.
    seems_failed_until: Mono,
    /// Since when it may stop.
    released_since: Option<Mono>,
    inbox: VecDeque<(NodeId, Message)>,
    /// The change that it carries out, and when that ends.
    running: Option<(Change, Mono)>,
    /// When its copy of the data will be complete.
    synced_at: Mono,
    /// When it last was a complete copy, and could be reached.
    sound_at: Mono,
}

impl Host {
    fn finish(&mut self, succeeded: bool) {
        self.running = None;
        self.balancer.finish(succeeded);
    }
}

pub(crate) struct World {
    now: Mono,
    rng: Rng,
    settings: BalanceSettings,
    /// The roles of all nodes, as the majority sees them.
    planned: Vec<PlannedNode>,
    hosts: BTreeMap<NodeId, Host>,
    cut: BTreeSet<NodeId>,
    heals_at: Mono,
    /// What the majority sees, and what the nodes see that are cut off.
    scenes: [Scene; 2],
    /// When a change was last under way.
    busy_at: Mono,
    /// When the number of replicas that each shard should have may have changed. The coordinator may not know that yet.
    told_at: Mono,
    /// Number of changes that have begun.
    pub(crate) changes: usize,
}

pub(super) const WISHES: Wishes = Wishes {
    measure: Measure::Slots,
    replicas: None,
    fewest_shards: None,
    replicas_vote: false,
    pace: WHOLE,
    may_move: true,
    may_place: true,
    planted: None,
};

/// A primary with these slots; or, without any, a new node.
pub(super) fn planned_primary(id: NodeId, slots: u64) -> PlannedNode {
    PlannedNode {
        id,
        slots,
        weight: slots,
        lightest: slots.min(1),
        room: u64::MAX,
        takes_part: true,
        can_detach: true,
        is_settled: true,
        is_synced: true,
        is_empty: slots == 0,
        ..PlannedNode::default()
    }
}

/// One word for each node: its ID, its work, and everything unusual.
pub(super) fn sketch(planned: &[PlannedNode]) -> String {
    let short = |id: NodeId| id.to_string().trim_start_matches('0').chars().take(4).collect::<String>();
    let word = |entry: &PlannedNode| {
        let work = entry.of.map_or(format!("={}", entry.weight), |of| format!(">{}", short(of)));
        let signs = [
            (entry.leaves, "leaves"),
            (!entry.takes_part, "stranger"),
            (!entry.is_synced, "unsynced"),
            (entry.presence != Presence::Up, "down"),
        ];
        let signs: String = signs.iter().filter(|(is_so, _)| *is_so).map(|(_, sign)| format!(" {sign}")).collect();
        format!("[{}{work} {}{signs}]", short(entry.id), entry.zone)
    };
    planned.iter().map(word).collect::<Vec<_>>().join(" ")
}

/// Whether all shards have as many copies after a change as before, or as many as they should. Of three or more copies, one may leave
/// a zone that has another.
pub(super) fn check_copies(
    before: &[PlannedNode],
    after: &[PlannedNode],
    change: &Change,
    wanted: usize,
) -> Result<(), String> {
    let copies = |planned: &[PlannedNode], lead: NodeId| {
        planned.iter().filter(|entry| entry.of == Some(lead) && entry.is_copy()).count()
    };
    for entry in after.iter().filter(|entry| entry.of.is_none() && entry.slots > 0) {
        // The primary that had its slots, or those that it has got.
        let former = match *change {
            Change::Promote { node, of } if node == entry.id => of,
            Change::Move { from, to, .. } if to == entry.id => from,
            _ => entry.id,
        };
        let had = copies(before, former);
        let has = copies(after, entry.id);
        let zones = |planned: &[PlannedNode]| {
            let nodes = planned.iter().filter(|node| node.id == entry.id || node.of == Some(entry.id));
            BTreeSet::from_iter(nodes.map(|node| node.zone.clone()))
        };
        let is_exchange = matches!(change, Change::Follow { .. }) && wanted >= 2 && has + 1 == wanted;
        if has < had.min(wanted) && !(is_exchange && zones(before) == zones(after)) {
            return Err(format!("{change}: {:?} has {has} copies, and had {had}", entry.id));
        }
    }
    Ok(())
}

impl World {
    /// A cluster of shards with equal numbers of slots and of replicas.
    pub(crate) fn new(seed: u64, shards: usize, replicas: usize, zones: &[&str], planted: Option<Planted>) -> World {
        let mut world = World {
            // No balancer promises anything right after its start.
            now: Mono(10_000_000),
            rng: Rng::new(seed),
            settings: BalanceSettings { planted, ..BalanceSettings::default() },
            planned: Vec::new(),
            hosts: BTreeMap::new(),
            cut: BTreeSet::new(),
            heals_at: Mono(0),
            scenes: Default::default(),
            busy_at: Mono(0),
            told_at: Mono(0),
            changes: 0,
        };
        for shard in 0..shards {
            let lead = world.add(zones[shard % zones.len()]);
            world.entry(lead).slots = (16384 / shards) as u64;
            for replica in 1..=replicas {
                let node = world.add(zones[(shard + replica) % zones.len()]);
                world.entry(node).of = Some(lead);
            }
        }
        for entry in &mut world.planned {
            entry.weight = entry.slots;
            entry.lightest = entry.slots.min(1);
            entry.is_empty = false;
        }
        world
    }

    fn add(&mut self, zone: &str) -> NodeId {
        let id = NodeId::random(&mut self.rng);
        let entry = PlannedNode { zone: zone.into(), ..planned_primary(id, 0) };
        let place = self.planned.partition_point(|other| other.id < id);
        self.planned.insert(place, entry);
        let host = Host { balancer: self.start(SavedBalance::default()), sound_at: self.now, ..Host::default() };
        self.hosts.insert(id, host);
        id
    }

    fn clock(&self) -> Now {
        Now { mono: self.now, unix: UnixMs((self.now.0 / 1000) as i64) }
    }

    fn start(&mut self, saved: SavedBalance) -> Balancer {
        let mut balancer = Balancer::new(saved, self.now);
        balancer.run = self.rng.next_u64().max(1);
        balancer
    }

    fn place(&self, id: NodeId) -> usize {
        self.planned.binary_search_by_key(&id, |entry| entry.id).expect("each host has a seat")
    }

    fn entry(&mut self, id: NodeId) -> &mut PlannedNode {
        let place = self.place(id);
        &mut self.planned[place]
    }

    /// Whether a node is a primary, with slots or without.
    fn leads(&self, id: NodeId) -> bool {
        self.hosts.contains_key(&id) && self.planned[self.place(id)].of.is_none()
    }

    fn host(&mut self, id: NodeId) -> &mut Host {
        self.hosts.get_mut(&id).expect("the caller knows it")
    }

    fn runs(&self, id: NodeId) -> bool {
        self.hosts.get(&id).is_some_and(|host| !host.is_gone && host.down_until <= self.now)
    }

    fn is_awake(&self, id: NodeId) -> bool {
        self.runs(id) && self.hosts[&id].frozen_until <= self.now
    }

    /// Whether the majority can reach a node.
    fn is_reachable(&self, id: NodeId) -> bool {
        self.is_awake(id) && !self.cut.contains(&id)
    }

    // ---- a round ----------------------------------------------------------------------------------------

    pub(crate) fn round(&mut self) -> Result<(), String> {
        self.now = self.now + STEP;
        if self.heals_at <= self.now {
            self.cut.clear();
        }
        self.age_nodes();
        self.fail_over();
        for id in self.hosts.keys().copied().collect::<Vec<_>>() {
            self.end_change(id)?;
        }
        self.look_around();
        for id in self.hosts.keys().copied().collect::<Vec<_>>() {
            self.run(id)?;
        }
        let is_at_work = |id: &NodeId| self.hosts[id].running.is_some() && self.is_awake(*id);
        let working: Vec<NodeId> = self.hosts.keys().copied().filter(is_at_work).collect();
        if !working.is_empty() {
            self.busy_at = self.now;
        }
        if working.len() > 1 {
            return Err(format!("two changes at once, at {working:?}"));
        }
        self.stop_the_released()
    }

    /// Updates which nodes are silent, and which replicas have all data.
    fn age_nodes(&mut self) {
        let now = self.now;
        for place in 0..self.planned.len() {
            let PlannedNode { id, of, is_synced, .. } = self.planned[place];
            let is_reachable = self.is_reachable(id);
            let gets_data = is_reachable && of.is_none_or(|of| self.is_reachable(of));
            let delay = match self.rng.below(8) {
                0 => Duration::from_secs(20),
                _ => Duration::from_millis(self.rng.below(2000)),
            };
            let host = self.hosts.get_mut(&id).expect("each seat has a host");
            host.silent_since = if is_reachable { None } else { host.silent_since.or(Some(now)) };
            if !is_reachable {
                host.silent_at = now;
            }
            if is_synced || !gets_data {
                host.synced_at = now + delay;
            } else if host.synced_at <= now {
                self.planned[place].is_synced = true;
            }
            if is_reachable && self.planned[place].is_synced {
                host.sound_at = now;
            }
        }
    }

    /// Replaces primaries that have been silent for long.
    fn fail_over(&mut self) {
        let now = self.now;
        let has_failed = |entry: &&PlannedNode| {
            let since = self.hosts[&entry.id].silent_since;
            entry.of.is_none() && entry.slots > 0 && since.is_some_and(|since| now.since(since) > FAILOVER)
        };
        let failed: Vec<NodeId> = self.planned.iter().filter(has_failed).map(|entry| entry.id).collect();
        for of in failed {
            let may_lead =
                |entry: &&PlannedNode| entry.of == Some(of) && entry.is_synced && self.is_reachable(entry.id);
            if let Some(node) = self.planned.iter().find(may_lead).map(|entry| entry.id) {
                apply(&mut self.planned, &Change::Promote { node, of });
                self.entry(of).is_synced = false;
            }
        }
    }

    /// The nodes as both sides of a cut see them.
    fn look_around(&mut self) {
        let seems_failed =
            |entry: &PlannedNode| entry.slots == 0 && self.now < self.hosts[&entry.id].seems_failed_until;
        let has_failed =
            |id: NodeId| self.hosts[&id].silent_since.is_some_and(|since| self.now.since(since) > FAILOVER);
        let known = |entry: &PlannedNode| Known {
            id: entry.id,
            of: entry.of,
            slots: entry.slots,
            is_up: self.is_reachable(entry.id) && !seems_failed(entry),
            has_failed: has_failed(entry.id) || seems_failed(entry),
            leaves: entry.leaves,
            zone: entry.zone.clone(),
        };
        let nodes: Vec<Known> = self.planned.iter().map(known).collect();
        let is_whole = nodes.iter().all(|known| known.is_up || !known.is_voter());
        self.scenes[0] = Scene { is_whole, replicas_vote: false, nodes };
        if self.cut.is_empty() {
            self.scenes[1] = self.scenes[0].clone();
        }
        // The nodes that are cut off hear nothing new of the others.
        for known in &mut self.scenes[1].nodes {
            known.is_up = self.cut.contains(&known.id) && self.hosts.get(&known.id).is_some_and(|host| !host.is_gone);
        }
        self.scenes[1].is_whole = false;
    }

    /// Lets a node process its messages and tick.
    fn run(&mut self, id: NodeId) -> Result<(), String> {
        if !self.is_awake(id) {
            return Ok(());
        }
        let side = usize::from(self.cut.contains(&id));
        let now = self.clock();
        let own = self.own(id, side);
        let host = self.hosts.get_mut(&id).expect("it runs");
        for (from, message) in host.inbox.drain(..) {
            match message {
                Message::Heartbeat(heartbeat) => host.balancer.on_heartbeat(now.mono, &own, from, &heartbeat),
                Message::StatusReport(status) => host.balancer.on_status_report(now.mono, from, &status),
            }
        }
        host.balancer.tick(now, &own, &self.scenes[side], &self.settings);
        while let Some(output) = self.host(id).balancer.outputs.pop_front() {
            match output {
                BalancerOutput::Tell(to, message) => {
                    let arrives = self.cut.contains(&id) == self.cut.contains(&to) && self.runs(to);
                    if arrives {
                        self.host(to).inbox.push_back((id, *message));
                    }
                }
                BalancerOutput::Begin(change) => self.begin_change(id, change)?,
                BalancerOutput::Cancel(_) => self.host(id).running = None,
                BalancerOutput::Log(_) => {}
            }
        }
        Ok(())
    }

    fn own(&self, id: NodeId, side: usize) -> Own {
        let nodes = &self.scenes[side].nodes;
        let known = nodes.binary_search_by_key(&id, |known| known.id).ok().map(|place| &nodes[place]);
        let entry = &self.planned[self.place(id)];
        let report = Report {
            is_empty: entry.is_empty,
            is_synced: entry.is_synced,
            weight: entry.slots,
            lightest: entry.slots.min(1),
            bytes: entry.bytes,
            room: entry.room,
            can_detach: true,
            ..Report::default()
        };
        Own { id, is_voter: known.is_some_and(|known| known.is_voter()), report }
    }

    // ---- changes ----------------------------------------------------------------------------------------

    /// The planned nodes for the checks. A copy counts as one until the coordinator must have heard of its loss.
    fn judged(&self) -> Vec<PlannedNode> {
        let mut planned = self.planned.clone();
        for entry in &mut planned {
            let host = &self.hosts[&entry.id];
            let is_sound = !host.is_gone && self.now.since(host.sound_at) <= IGNORANCE;
            entry.presence = if is_sound { Presence::Up } else { Presence::Away };
            entry.is_synced = is_sound;
        }
        planned
    }

    fn wishes(&self) -> Wishes {
        Wishes { replicas: self.settings.replicas, ..WISHES }
    }

    fn begin_change(&mut self, id: NodeId, change: Change) -> Result<(), String> {
        self.changes += 1;
        let takes = match change {
            Change::Forget { .. } | Change::Detach { .. } => 0,
            Change::Promote { .. } => 200,
            Change::Move { .. } | Change::Join { .. } | Change::Follow { .. } => 100 + self.rng.below(1500),
        };
        let ends_at = self.now + Duration::from_millis(takes);
        self.host(id).running = Some((change, ends_at));
        if let Change::Follow { of, .. } = change {
            // The roles may have changed since the coordinator has decided.
            if self.entry(id).slots > 0 || !self.leads(of) {
                self.host(id).finish(false);
                return Ok(());
            }
            // The node leaves its former primary at once.
            self.carry_out(&change)?;
            self.entry(id).is_synced = false;
            self.host(id).sound_at = Mono(0);
        }
        Ok(())
    }

    /// Changes the roles, and checks the copies.
    fn carry_out(&mut self, change: &Change) -> Result<(), String> {
        let before = self.judged();
        let wishes = self.wishes();
        let wanted = Table::new(&before, &wishes).wanted;
        apply(&mut self.planned, change);
        if let Change::Forget { node } = change {
            let host = self.hosts.remove(node).expect("the caller has looked it up");
            if self.now.since(host.silent_at) > IGNORANCE {
                return Err(format!("{node:?} is forgotten, but answers: {}", sketch(&before)));
            }
        }
        let after = self.judged();
        let is_known = self.now.since(self.told_at) > IGNORANCE;
        if Table::new(&after, &wishes).wanted != wanted {
            self.told_at = self.now;
        }
        match check_copies(&before, &after, change, wanted) {
            Err(why) if is_known => Err(format!("{why}, of {wanted}: {}\nbefore: {}", self.picture(), sketch(&before))),
            _ => Ok(()),
        }
    }

    /// The nodes as they are, and as each coordinator and candidate knows them.
    fn picture(&self) -> String {
        let states = self.hosts.iter().filter_map(|(id, host)| Some((id, host.balancer.coordinating.as_ref()?)));
        let seen = states.map(|(id, state)| format!("\n{id:?} sees {}", sketch(&state.planned)));
        sketch(&self.judged()) + &seen.collect::<String>()
    }

    /// Ends the change of a node if its time has come.
    fn end_change(&mut self, id: NodeId) -> Result<(), String> {
        let Some((change, ends_at)) = self.hosts.get(&id).and_then(|host| host.running) else { return Ok(()) };
        if !self.runs(id) {
            self.host(id).running = None;
        }
        // A process that has just stood still first learns the time.
        if !self.runs(id) || self.now < ends_at || self.hosts[&id].frozen_until + STEP > self.now {
            return Ok(());
        }
        let PlannedNode { of, slots, is_synced, .. } = self.planned[self.place(id)];
        let succeeds = match change {
            Change::Follow { .. } if !is_synced => return Ok(()),
            Change::Follow { .. } | Change::Detach { .. } => true,
            Change::Promote { of: old, .. } => of == Some(old) && self.is_reachable(id) && self.is_reachable(old),
            Change::Move { to, .. } | Change::Join { to, .. } => {
                slots > 0 && of.is_none() && self.leads(to) && self.is_reachable(id) && self.is_reachable(to)
            }
            Change::Forget { node } => self.hosts.contains_key(&node) && self.is_reachable(id),
        };
        if succeeds && !matches!(change, Change::Follow { .. }) {
            self.carry_out(&change)?;
        }
        self.host(id).finish(succeeds);
        Ok(())
    }

    /// An operator ends the processes that may stop, a few seconds later.
    fn stop_the_released(&mut self) -> Result<(), String> {
        let mut released = Vec::new();
        for (id, host) in self.hosts.iter_mut().filter(|(_, host)| !host.is_gone) {
            let since = host.released_since.unwrap_or(self.now);
            host.released_since = host.balancer.is_released.then_some(since);
            if host.released_since.is_some_and(|since| self.now.since(since) > IGNORANCE) {
                released.push(*id);
            }
        }
        for id in released {
            let judged = self.judged();
            let wishes = self.wishes();
            let wanted = Table::new(&judged, &wishes).wanted;
            let PlannedNode { of, slots, .. } = *self.entry(id);
            let leads = |of: NodeId| judged.iter().any(|entry| entry.id == of && entry.slots > 0);
            let others = judged.iter().filter(|entry| entry.id != id && entry.of == of && entry.is_copy()).count();
            let is_needed = slots > 0 || (of.is_some_and(leads) && others < wanted);
            if is_needed && self.now.since(self.told_at) > IGNORANCE {
                return Err(format!("{id:?} may stop, but is needed, of {wanted}: {}", self.picture()));
            }
            self.host(id).is_gone = true;
        }
        Ok(())
    }

    // ---- faults -----------------------------------------------------------------------------------------

    fn pick(&mut self) -> NodeId {
        self.planned[self.rng.below(self.planned.len() as u64) as usize].id
    }

    fn suffer(&mut self, fault: Fault) {
        let now = self.now;
        let clock = self.clock();
        let id = self.pick();
        match fault {
            Fault::Join => {
                let zone = ["a", "b", "c"][self.rng.below(3) as usize];
                self.add(zone);
            }
            Fault::Leave if self.runs(id) => {
                self.host(id).balancer.steer(clock, Steering::Leave(true));
                self.entry(id).leaves = true;
                self.told_at = now;
            }
            Fault::Die(time) if self.runs(id) => {
                let saved = self.hosts[&id].balancer.to_saved();
                let balancer = self.start(saved);
                let host = self.host(id);
                host.balancer = balancer;
                host.down_until = now + time;
                host.running = None;
                host.inbox.clear();
            }
            Fault::Cut(time, is_at_work) if self.cut.is_empty() => {
                let works = |id: &NodeId| {
                    let host = &self.hosts[id];
                    is_at_work && (host.running.is_some() || host.balancer.coordinator(now) == Some(*id))
                };
                let mut cut: BTreeSet<NodeId> = self.hosts.keys().copied().filter(works).collect();
                cut.insert(id);
                let votes = |entry: &&PlannedNode| entry.of.is_none() && entry.slots > 0;
                let lost = self.planned.iter().filter(votes).filter(|entry| cut.contains(&entry.id)).count();
                if lost * 2 < self.planned.iter().filter(votes).count() {
                    self.cut = cut;
                    self.heals_at = now + time;
                }
            }
            Fault::Freeze(time) => self.host(id).frozen_until = now + time,
            Fault::FalseFailure(time) => self.host(id).seems_failed_until = now + time,
            Fault::Pause => self.host(id).balancer.steer(clock, Steering::Pause(None)),
            Fault::Leave | Fault::Die(_) | Fault::Cut(..) => {}
        }
    }

    /// The next change, as a planner without any delay sees it.
    fn next_change(&self) -> Option<Change> {
        Table::new(&self.judged(), &self.wishes()).next_change()
    }

    /// Runs until no change has been under way for a while and the plan is empty. Returns the time that it took.
    pub(crate) fn settle(&mut self, limit: u64) -> Result<Duration, String> {
        let begun = self.now;
        while self.now.since(begun) < Duration::from_secs(limit) {
            self.round()?;
            let rests = self.now.since(self.busy_at.max(begun)) > REST;
            if rests && self.next_change().is_none() {
                return Ok(self.busy_at.since(begun));
            }
        }
        let next = self.next_change();
        Err(format!("no rest after {limit} s, next is {next:?} of {}", self.picture()))
    }

    /// Waits until each node that no other one needs has learned that it may stop.
    fn await_departures(&mut self) -> Result<(), String> {
        let begun = self.now;
        while let Some(id) = self.uninformed() {
            if self.now.since(begun) > NOTICE {
                return Err(format!("{id:?} does not learn that it may stop: {}", self.picture()));
            }
            self.round()?;
        }
        Ok(())
    }

    /// A node that may stop and does not know it.
    fn uninformed(&self) -> Option<NodeId> {
        let judged = self.judged();
        let wishes = self.wishes();
        let is_uninformed = |id: &NodeId| self.runs(*id) && !self.hosts[id].balancer.is_released;
        Table::new(&judged, &wishes).released().find(is_uninformed)
    }
}

/// Plays the cluster and the faults of a seed.
pub(crate) fn run(seed: u64, planted: Option<Planted>) -> Result<usize, String> {
    let mut rng = Rng::new(seed ^ 0xBA1A);
    let shards = 1 + rng.below(5) as usize;
    let replicas = rng.below(3) as usize;
    let zones: &[&str] = if rng.below(2) == 0 { &["a", "b", "c"] } else { &["a"] };
    let mut world = World::new(seed, shards, replicas, zones, planted);
    world.settings.replicas = (rng.below(2) == 0).then_some(replicas);
    let mut faults: Vec<(u64, Fault)> = Vec::new();
    for _ in 0..2 + rng.below(6) {
        let time = Duration::from_millis(500 + rng.below(12_000));
        let fault = match rng.below(13) {
            0..4 => Fault::Join,
            4..6 => Fault::Leave,
            6..8 => Fault::Die(time),
            8 => Fault::Cut(time, false),
            9 => Fault::Cut(time, true),
            10 => Fault::Freeze(time),
            11 => Fault::FalseFailure(time),
            _ => Fault::Pause,
        };
        faults.push((PRELUDE + rng.below(TROUBLE), fault));
    }
    faults.sort_by_key(|(round, _)| std::cmp::Reverse(*round));
    for round in 0..PRELUDE + TROUBLE {
        while let Some((_, fault)) = faults.pop_if(|(at, _)| *at <= round) {
            world.suffer(fault);
        }
        world.round()?;
    }
    let now = world.clock();
    for host in world.hosts.values_mut() {
        host.balancer.steer(now, Steering::Resume);
    }
    world.settle(CALM)?;
    world.await_departures()?;
    Ok(world.changes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_come_to_rest_and_never_make_two_changes_at_once_or_lose_a_copy() {
        let outcomes = quorate_sim::play_all(quorate_stdx::seeds(1000), |seed| run(seed, None));
        let count = outcomes.len();
        let changes = outcomes.iter().sum::<usize>();
        println!("{changes} changes in {count} clusters");
        assert!(count < 100 || changes > count / 2, "{changes} changes are too few for a test");
    }

    /// Proves that the checkers work.
    #[test]
    fn each_planted_bug_is_caught() {
        for (bug, property) in [
            (Planted::TakesLastReplica, "copies, and had"),
            (Planted::IgnoresSilence, "two changes at once"),
            (Planted::ReleasesAtOnce, "may stop, but is needed"),
        ] {
            quorate_sim::assert_caught(bug, 20_000, property, |seed, bug| run(seed, bug).map(drop));
        }
    }

    /// `cargo xtask cluster grow` plays it with a thousand nodes.
    #[test]
    fn a_cluster_settles_after_many_nodes_have_joined() {
        let number = |name: &str, otherwise: usize| {
            std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(otherwise)
        };
        let nodes = number("SIM_NODES", 40);
        let more = number("SIM_MORE", 8);
        let mut world = World::new(1, nodes / 2, 1, &["a", "b", "c"], None);
        world.settle(CALM).expect("nothing is to be done");
        for _ in 0..more {
            world.suffer(Fault::Join);
        }
        let begun = world.changes;
        let took = world.settle(24 * 3600).expect("it settles");
        println!("{nodes} nodes, {more} more join: at rest after {took:.1?} and {} changes", world.changes - begun);
        let shards: Vec<u64> = world.planned.iter().map(|entry| entry.slots).filter(|slots| *slots > 0).collect();
        assert_eq!(shards.len(), (nodes + more) / 2);
        let share = 16384 / shards.len() as u64;
        assert!(shards.iter().all(|slots| slots.abs_diff(share) <= share / 10 + 1), "{shards:?}");
    }
}
