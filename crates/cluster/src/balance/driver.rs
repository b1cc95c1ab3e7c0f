//! Connects the balancer with the machine: tells it the state of the cluster, and carries its changes out.

use std::sync::Arc;
use std::time::Duration;

use quorate_stdx::Mono;

use super::affinity::{LARGE, share_of};
use super::balancer::{Balancer, BalancerOutput};
use super::change::{Change, ChangeKind, Measure, SavedBalance, Steering};
use super::message::{Message, Report};
use super::plan::{self, Table};
use super::{BalanceSettings, Known, NodeLoad, Own, Scene, choice};
use crate::bus::packet::Body;
use crate::cluster::Cluster;
use crate::event::Event;
use crate::interface::Output;
use crate::node::Node;
use crate::timers::{ABANDONED_AFTER, LONGEST_STALL, LONGEST_SYNC, MEASUREMENT_PERIOD};
use crate::{Answer, MemoryUse, NodeId, Order, Problems, SLOTS, Slots};

/// One move from a cache takes about this part of its `maxmemory` at most. The target can't evict these keys until the move has ended.
const CACHE_PART: u64 = 8;
/// The plan fills a node up to this part of its `maxmemory`, in percent. The rest is for its own clients.
const FILL: u64 = 85;

/// The part of the machine that belongs to the balancer.
#[derive(Default)]
pub(crate) struct Balance {
    pub(crate) balancer: Balancer,
    /// When the change that this node carries out has begun.
    begun: Mono,
    /// When this node was last seen to copy the data of its new primary.
    synced_at: Mono,
    /// Why its last change has failed; empty if it has not.
    failure: Arc<str>,
    /// The slots that it moves.
    moving: Slots,
    /// How long its present or last change has copied the keys of slots.
    copy_time: Duration,
    /// When it last looked at its change.
    looked_at: Mono,
    /// The slots that move key by key, and since when they are the same.
    open_slots: Slots,
    open_since: Mono,
    load: NodeLoad,
    next_measurement: Mono,
}

/// The reply of CLUSTER BALANCE.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BalanceView {
    /// `off`, `no-coordinator`, `coordinated` by another node, or the state of this coordinator: `starting`, `changing`, `paused`,
    /// `waiting` or `balanced`.
    pub state: &'static str,
    pub coordinator: Option<NodeId>,
    /// Unix milliseconds; 0 if there is no pause, and the greatest number until an operator ends it.
    pub paused_until: i64,
    pub forbidden: Vec<&'static str>,
    /// `no`; `announced`, while others still need this node; or `ready`, if it may stop.
    pub departure: &'static str,
    /// The change that is under way. Only the coordinator tells this, and the fields below.
    pub change: Option<String>,
    /// The next changes.
    pub plan: Vec<String>,
    /// What the cluster lacks.
    pub lacks: Vec<String>,
}

impl Balance {
    pub(crate) fn new(saved: SavedBalance, now: Mono) -> Balance {
        Balance { balancer: Balancer::new(saved, now), next_measurement: now, ..Balance::default() }
    }
}

impl Cluster {
    /// The settings, if the balancer is switched on.
    fn balance_settings(&mut self) -> Option<BalanceSettings> {
        let settings = self.config.balance.clone();
        let balancer = &mut self.balance.balancer;
        match settings.is_some() {
            true if balancer.run == 0 => balancer.run = self.rng.next_u64().max(1),
            false if balancer.run != 0 => {
                balancer.run = 0;
                balancer.rest();
                self.perform_outputs();
            }
            _ => {}
        }
        settings
    }

    /// Runs at each tick.
    pub(crate) fn tend_balance(&mut self) {
        let Some(settings) = self.balance_settings() else { return };
        let now = self.now;
        if now.mono >= self.balance.next_measurement {
            self.balance.next_measurement = now.mono + MEASUREMENT_PERIOD;
            let grouped = self.grouped_slots().intersection(&self.myself().slots);
            self.push(Output::MeasureLoad(settings.measure, grouped.iter().collect()));
        }
        let open_slots = self.open_slots();
        if open_slots != self.balance.open_slots {
            self.balance.open_slots = open_slots;
            self.balance.open_since = now.mono;
        }
        self.look_at_change();
        let own = self.own_state(&settings);
        let scene = self.scene();
        self.balance.balancer.tick(now, &own, &scene, &settings);
        self.perform_outputs();
    }

    /// Another node has sent the message of a module.
    pub(crate) fn on_module(&mut self, sender: NodeId, data: &[u8]) {
        let Some(settings) = self.balance_settings() else { return };
        let now = self.now.mono;
        let before = self.balance.balancer.to_saved();
        match Message::decode(data) {
            Some(Message::Heartbeat(heartbeat)) => {
                let own = self.own_state(&settings);
                self.balance.balancer.on_heartbeat(now, &own, sender, &heartbeat);
            }
            Some(Message::StatusReport(status)) => self.balance.balancer.on_status_report(now, sender, &status),
            None => return,
        }
        self.is_conf_dirty |= self.balance.balancer.to_saved() != before;
        self.perform_outputs();
    }

    pub(crate) fn on_load(&mut self, load: NodeLoad) {
        if load.is_syncing {
            self.balance.synced_at = self.now.mono;
        }
        self.balance.load = load;
    }

    /// CLUSTER SETBALANCE and CLUSTER LEAVE.
    pub(crate) fn steer(&mut self, order: Steering) -> Result<(), &'static str> {
        if self.config.balance.is_none() {
            return Err("The balancer is off at this node. Run CONFIG SET cluster-balance yes at all nodes first");
        }
        self.balance.balancer.steer(self.now, order);
        self.is_conf_dirty = true;
        if matches!(order, Steering::Leave(_)) {
            // The process may end before its next heartbeat.
            self.tell(|_| true);
        }
        Ok(())
    }

    /// Whether this node has announced its departure.
    pub(crate) fn leaves(&self) -> bool {
        self.config.balance.is_some() && self.balance.balancer.leaves
    }

    /// The cluster has forgotten this node, so its departure is over.
    pub(crate) fn end_departure(&mut self) {
        self.balance.balancer.steer(self.now, Steering::Leave(false));
        self.is_conf_dirty = true;
    }

    /// Whether the balancer is on, and no operator has paused it.
    pub(crate) fn is_balancing(&self) -> bool {
        self.config.balance.is_some() && !self.balance.balancer.limits.is_paused(self.now.unix)
    }

    /// Whether a coordinator decides which primary each replica follows.
    pub(crate) fn has_coordinator(&self) -> bool {
        self.config.balance.is_some() && self.balance.balancer.coordinator(self.now.mono).is_some()
    }

    /// Whether this node needs no other work after its shard's last slots have moved to `owner`, because it leaves. If `owner` has
    /// replaced its primary or itself, it is still needed as a replica.
    pub(crate) fn is_done_without_slots(&self, owner: NodeId) -> bool {
        let lead = self.shard_primary().id;
        let owner = &self.nodes[owner];
        let is_successor = owner.replaces == Some(lead) || owner.shard() == self.myself().shard();
        self.leaves() && !is_successor
    }

    // ---- facts for the balancer -------------------------------------------------------------------------

    fn open_slots(&self) -> Slots {
        self.migrating.keys().chain(self.importing.keys()).copied().collect()
    }

    /// Whether an operator has left a migration by hand unfinished. Its slots stay as they are, and the others may move.
    pub(crate) fn has_abandoned_migration(&self) -> bool {
        let Balance { open_slots, open_since, .. } = &self.balance;
        let has_lasted = !open_slots.is_empty() && self.now.mono.since(*open_since) >= ABANDONED_AFTER;
        self.config.balance.is_some() && has_lasted && *open_slots == self.open_slots()
    }

    fn grouped_slots(&self) -> Slots {
        self.balance.balancer.groups.iter().flatten().copied().collect()
    }

    fn own_state(&self, settings: &BalanceSettings) -> Own {
        let me = self.myself();
        let Balance { balancer, load, failure, copy_time, .. } = &self.balance;
        let MemoryUse { used, dataset, limit, evicts } = self.status.memory;
        let has_open_slots = !self.migrating.is_empty() || !self.importing.is_empty();
        let moves_some = !self.exports.is_empty() || (has_open_slots && !self.has_abandoned_migration());
        let is_measured = settings.measure != Measure::Slots && load.weights.len() == usize::from(SLOTS);
        let weigh = |slot: u16| load.weights[usize::from(slot)].max(1);
        let grouped = self.grouped_slots();
        let lightest = || me.slots.iter().filter(|slot| !grouped.has(*slot)).map(weigh).min().unwrap_or(u64::MAX);
        let (weight, lightest) = match is_measured {
            true => (me.slots.iter().map(weigh).sum(), if me.slots.is_empty() { 0 } else { lightest() }),
            false => (me.slots.len() as u64, u64::from(!me.slots.is_empty())),
        };
        let report = Report {
            zone: settings.zone.clone(),
            is_durable: Some(settings.is_durable),
            is_empty: load.is_empty && self.is_ok(),
            is_synced: me.is_primary() || self.has_all_data(),
            is_busy: moves_some && balancer.doing.is_none(),
            can_detach: true,
            strain: load.strain,
            measure: if is_measured { settings.measure } else { Measure::Slots },
            weight,
            lightest,
            bytes: dataset,
            room: if limit == 0 || evicts { u64::MAX } else { (limit / 100 * FILL).saturating_sub(used) },
            failure: Arc::clone(failure),
            copy_time: Some(*copy_time),
            pairs: load.pairs.clone(),
            shares: balancer.groups.iter().filter_map(|group| share_of(group, &me.slots, &load.sizes)).collect(),
        };
        Own { id: self.me, is_voter: me.leads_shard(), report }
    }

    /// Whether this replica has all data of its primary.
    fn has_all_data(&self) -> bool {
        self.has_history() && self.status.is_linked
    }

    fn scene(&self) -> Scene {
        // A node with an unknown role could be mistaken for one without work. A failed one gets none, and may have to be forgotten
        // after its primary.
        let has_role = |node: &&Node| {
            !node.is_in_handshake() && (node.is_primary() || node.primary().is_some() || node.is_failed())
        };
        let zones = self.zones();
        let known = |node: &Node| Known {
            zone: zones[&node.id].clone(),
            id: node.id,
            of: node.primary(),
            slots: node.slots.len() as u64,
            is_up: node.is_fine(),
            has_failed: node.is_failed(),
            leaves: if node.id == self.me { self.leaves() } else { node.leaves() },
        };
        let are_fine = self.nodes.iter().all(|node| node.is_fine() || !node.leads_shard());
        Scene {
            is_whole: self.is_ok() && self.nodes.own_all() && are_fine,
            replicas_vote: self.myself().has_vote && !self.nodes.iter().any(Node::is_witness),
            nodes: self.nodes.iter().filter(has_role).filter(|node| !node.is_witness()).map(known).collect(),
        }
    }

    // ---- changes ----------------------------------------------------------------------------------------

    fn perform_outputs(&mut self) {
        while let Some(output) = self.balance.balancer.outputs.pop_front() {
            match output {
                BalancerOutput::Tell(to, message) if self.nodes.has(to) => {
                    self.send(to, Body::Module(message.encode()))
                }
                BalancerOutput::Tell(..) => {}
                BalancerOutput::Begin(change) => {
                    self.balance.begun = self.now.mono;
                    self.balance.synced_at = self.now.mono;
                    self.balance.looked_at = self.now.mono;
                    self.balance.copy_time = Duration::ZERO;
                    if let Err(why) = self.begin_change(&change) {
                        self.announce(Event::Balance(format!("Balance: {change}: {why}")));
                        self.end_change(Err(why));
                    }
                    self.is_conf_dirty |= self.has_unsaved_news;
                }
                BalancerOutput::Cancel(Change::Move { .. } | Change::Join { .. }) => {
                    let moving = self.balance.moving.clone();
                    self.cancel_exports_where(|slots| !slots.intersection(&moving).is_empty());
                }
                // A replica goes on with its copy, and a failover with its election. Neither does harm.
                BalancerOutput::Cancel(_) => {}
                BalancerOutput::Log(line) => self.announce(Event::Balance(line)),
            }
        }
    }

    fn begin_change(&mut self, change: &Change) -> Result<(), String> {
        let order = match *change {
            Change::Follow { .. } | Change::Detach { .. } if self.myself().is_replica() && !self.has_spare_copy() => {
                return Err("this replica may have the last copy of its shard".into());
            }
            Change::Follow { of, .. } => Order::Replicate { primary: of, is_empty: self.balance.load.is_empty },
            Change::Detach { .. } if !self.myself().is_replica() => return Err("the node has got another role".into()),
            Change::Detach { .. } => {
                self.leave_vote();
                Order::Detach
            }
            Change::Promote { .. } => Order::Failover,
            Change::Forget { node } => Order::Forget(node),
            Change::Move { to, mut amount, .. } => {
                let weights = &self.balance.load.weights;
                let weigh = |slot: u16| match amount.measure {
                    Measure::Slots => 1,
                    _ => weights.get(usize::from(slot)).copied().unwrap_or(1),
                };
                let MemoryUse { dataset, limit, evicts, .. } = self.status.memory;
                if evicts && limit > 0 {
                    let moves = (dataset.saturating_mul(CACHE_PART) / limit).max(1);
                    amount.enough =
                        amount.enough.min(self.myself().slots.iter().map(weigh).sum::<u64>() / moves).max(1);
                }
                let movable = self.myself().slots.without(&self.open_slots());
                if movable.is_empty() && !self.migrating.is_empty() {
                    return Err("a migration by hand is unfinished. Run quorate cluster fix".into());
                }
                let slots = choice::choose(&movable, &self.grouped_slots(), weigh, &amount);
                if slots.is_empty() {
                    return Err("each slot has too much weight to move".into());
                }
                self.balance.moving = slots.clone();
                Order::ExportSlots(vec![(slots, to)])
            }
            Change::Join { to, group, .. } => {
                let own = &self.myself().slots;
                let sizes = &self.balance.load.sizes;
                let may_move = |slots: &&Vec<u16>| {
                    share_of(slots, own, sizes).is_some_and(|share| {
                        share.group == group && share.size < LARGE && usize::from(share.slots) < own.len()
                    })
                };
                let slots =
                    self.balance.balancer.groups.iter().find(may_move).ok_or("the slots have changed or grown")?;
                self.balance.moving = slots.iter().copied().filter(|slot| own.has(*slot)).collect();
                Order::ExportSlots(vec![(self.balance.moving.clone(), to)])
            }
        };
        match self.on_ordered(order) {
            Answer::Refused(why) => Err(why),
            Answer::Ok | Answer::Word(_) | Answer::Outdated(_) => Ok(()),
        }
    }

    /// Looks whether the change that this node carries out has ended.
    fn look_at_change(&mut self) {
        let Some(task) = self.balance.balancer.doing else { return };
        if self.exports.values().any(|export| export.is_copying()) {
            self.balance.copy_time += self.now.mono.since(self.balance.looked_at);
        }
        self.balance.looked_at = self.now.mono;
        let moving = &self.balance.moving;
        let end = match task.change {
            Change::Follow { of, .. } => self.end_of_sync(of),
            Change::Detach { .. } => Some(Ok(())),
            Change::Promote { .. } if self.myself().is_primary() => Some(Ok(())),
            Change::Promote { .. } => {
                (!self.is_taking_over_manually()).then(|| Err("the failover has timed out".to_owned()))
            }
            Change::Move { to, .. } | Change::Join { to, .. } if self.owns(to, moving) => Some(Ok(())),
            Change::Move { .. } | Change::Join { .. } => {
                let is_over = self.exports.values().all(|export| export.slots.intersection(moving).is_empty());
                let ended = self.ended.iter().find(|ended| ended.exports && ended.slots == *moving);
                is_over.then(|| Err(ended.map(|ended| ended.message.clone()).unwrap_or_default()))
            }
            Change::Forget { node } => Some(if self.nodes.has(node) { Err(String::new()) } else { Ok(()) }),
        };
        if let Some(outcome) = end {
            self.end_change(outcome);
        }
    }

    /// The outcome of this node's move to the primary `of`; `None` while it copies the data. A replica that is stuck keeps trying,
    /// but other changes don't wait for it.
    fn end_of_sync(&self, of: NodeId) -> Option<Result<(), String>> {
        let Balance { begun, synced_at, load, .. } = &self.balance;
        if self.myself().primary() != Some(of) {
            return Some(Err("the node has got another role".to_owned()));
        }
        if self.has_all_data() {
            return Some(Ok(()));
        }
        let is_stuck = self.now.mono.since(*synced_at) > LONGEST_STALL || self.now.mono.since(*begun) > LONGEST_SYNC;
        is_stuck
            .then(|| Err(load.link_error.clone().unwrap_or_else(|| "the node has not got the data in time".to_owned())))
    }

    fn end_change(&mut self, outcome: Result<(), String>) {
        self.balance.balancer.finish(outcome.is_ok());
        self.balance.failure = outcome.err().unwrap_or_default().into();
    }

    // ---- operators --------------------------------------------------------------------------------------

    /// The change that has failed last, with the reason. Only the coordinator knows it.
    fn failed_change(&self) -> Option<String> {
        let coordinating = self.balance.balancer.coordinating.as_ref()?;
        let task = coordinating.failed?;
        let told = coordinating.members.get(&task.by).map(|member| &member.report.failure);
        let why = if task.by == self.me { Some(&self.balance.failure) } else { told };
        let why = why.filter(|why| !why.is_empty()).map_or("see the log of its node", |why| why);
        Some(format!("the change \"{}\" has failed: {why}", task.change))
    }

    /// Adds the reasons why the balancer that this node coordinates doesn't get on.
    pub(crate) fn add_balance_problems(&self, found: &mut Problems) {
        let balancer = &self.balance.balancer;
        let Some(settings) = &self.config.balance else { return };
        if balancer.leaves {
            found.warnings.push(String::from(match balancer.is_released {
                true => "has left the cluster. Stop its process",
                false => "has announced its departure, but is still needed. quorate cluster balance shows why",
            }));
        }
        let Some(coordinating) = balancer.leading() else { return };
        let wishes = coordinating.wishes(settings, &balancer.limits);
        let memory = Table::new(&coordinating.planned, &wishes).lack_of_memory();
        for text in self.failed_change().into_iter().chain(memory) {
            let named = |text: String, node: &Node| text.replace(&node.id.to_string(), &self.name_of(node.id));
            found.problems.push(format!("can't balance the cluster: {}", self.nodes.iter().fold(text, named)));
        }
    }

    fn balance_state(&self) -> &'static str {
        let Some(settings) = &self.config.balance else { return "off" };
        let now = self.now;
        let balancer = &self.balance.balancer;
        let Some(coordinating) = balancer.leading() else {
            return if balancer.coordinator(now.mono).is_some() { "coordinated" } else { "no-coordinator" };
        };
        let wishes = coordinating.wishes(settings, &balancer.limits);
        let table = Table::new(&coordinating.planned, &wishes);
        if coordinating.is_new(now.mono) {
            "starting"
        } else if coordinating.task.is_some() {
            "changing"
        } else if balancer.limits.is_paused(now.unix) {
            "paused"
        } else if table.hindrance().is_none() && !table.has_settling_node() && table.next_change().is_none() {
            "balanced"
        } else {
            "waiting"
        }
    }

    /// CLUSTER BALANCE, or its part in CLUSTER INFO, which has only the first change of the plan.
    pub fn balance_view(&self, has_plan: bool) -> BalanceView {
        let now = self.now;
        let balancer = &self.balance.balancer;
        let limits = &balancer.limits;
        let forbidden = ChangeKind::ALL.into_iter().filter(|kind| limits.forbids(*kind)).map(ChangeKind::word);
        let coordinating = balancer.leading();
        let mut view = BalanceView {
            state: self.balance_state(),
            coordinator: balancer.coordinator(now.mono).filter(|_| self.config.balance.is_some()),
            paused_until: if limits.is_paused(now.unix) { limits.paused_until.0 } else { 0 },
            forbidden: forbidden.collect(),
            departure: match (balancer.leaves, balancer.is_released) {
                (false, _) => "no",
                (true, false) => "announced",
                (true, true) => "ready",
            },
            change: coordinating.and_then(|it| it.task.as_ref()).map(|ordered| ordered.task.change.to_string()),
            plan: Vec::new(),
            lacks: Vec::new(),
        };
        let Some((coordinating, settings)) = coordinating.zip(self.config.balance.as_ref()) else { return view };
        if !has_plan && !matches!(view.state, "paused" | "waiting") {
            return view;
        }
        let wishes = coordinating.wishes(settings, limits);
        let table = Table::new(&coordinating.planned, &wishes);
        if has_plan {
            view.plan = plan::outlook(coordinating.planned.clone(), &wishes).iter().map(Change::to_string).collect();
            // Slots move in several steps.
            view.plan.dedup();
            view.lacks = self.failed_change().into_iter().chain(table.lacks()).collect();
            if coordinating.measure != settings.measure && !coordinating.planned.is_empty() {
                let word = settings.measure.word();
                view.lacks.push(format!(
                    "each slot counts the same, because not all primaries measure the {word} of their slots. Set \
                     cluster-balance-by and cluster-slot-stats-enabled alike at all nodes"
                ));
            }
        } else {
            view.plan.extend(table.next_change().map(|change| change.to_string()));
        }
        view
    }
}
