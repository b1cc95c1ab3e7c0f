//! The first year of a cluster that forms and balances itself, under load. It grows and shrinks by single nodes between 3 and 12,
//! loses disks and addresses, and loses power. The operator only starts, stops and retires nodes.
//!
//! After each incident the cluster must become whole again: with every promised key, work for each node, and no dead node in any
//! table. With durable writes, each acknowledged key is promised. Otherwise all are but those that were written around an accident.

mod hosts;
mod moved_replica;
mod old_disks;
mod outage;
mod quick;
mod successor;
pub(crate) mod zones;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_cluster::{Announce, BalanceSettings, Cluster, Config, Order, SLOTS, Steering, View, VotePolicy};
use quorate_sim::{MS, Outcome, SECOND};
use quorate_stdx::Rng;
use quorate_syncset::Policy;

use crate::Bug;
use crate::directory::{Directory, Image, Persistence, Settings};
use crate::env::{PORT, SEEDS, host_at};
use crate::keys::slot_of;
use crate::server::Server;
use crate::world::{Stop, World};

const FEWEST_NODES: usize = 3;
const MOST_NODES: usize = 12;
/// Time for the cluster to become whole after an incident.
const RECOVERY: u64 = 200 * SECOND;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Incident {
    Grow,
    Shrink,
    /// A node returns at its address without its directory.
    LoseDisk,
    /// A node returns with its directory at another address.
    NewAddress,
    /// A new node at another address replaces one that has died.
    Replace,
    /// The same, but then the dead one returns.
    Return,
    /// All seeds lose their directories at once.
    LoseSeeds,
    LosePower,
    /// CLUSTER FAILOVER. It is an operator's step, like the next one, and no part of a year.
    HandOver,
    /// `quorate cluster del-node` of a replica. A new node takes its place.
    DeleteReplica,
    /// See `copies.rs`.
    Copies,
    /// See `outage.rs`.
    Outage,
    /// A primary loses power, freezes, or is cut off in one direction or both. See `quick.rs` for this and the rest.
    Silence,
    /// A replica fails after its primary has paused writes for it, and returns later.
    BreakHandover,
    /// The primary of a shard stands still several times.
    Stutter,
    /// Each primary is cut off until it is replaced, and returns at once.
    SilenceInTurn,
    /// All nodes stand still together.
    FreezeAll,
    /// The links between a primary and its replicas fail in turn.
    FlapReplicas,
    /// Any links fail and return.
    FlapAll,
    /// The data port of a host is blocked in one direction or both. See `hosts.rs` for this and the next two.
    BlockPort,
    /// A primary is cut off from its replicas, and from no other node.
    CutFromReplicas,
    /// All hosts lose power, and one stays away.
    ReturnWithoutOne,
    /// See `old_disks.rs`.
    OldDisk,
    /// All hosts lose power during writes, and a replica may not take over. See `old_disks.rs`.
    ReturnWithBarred,
    /// The same, and a member stays away.
    ReturnWithOutsider,
    /// See `successor.rs`.
    LoseSuccessor,
    /// See `moved_replica.rs`.
    PromoteMovedReplica,
}

use Incident::*;

pub(crate) struct Plan {
    nodes: usize,
    is_durable: bool,
    profile: Option<Profile>,
    incidents: Vec<Incident>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Profile {
    Store,
    Cache,
}

impl Plan {
    /// Twelve incidents. Large clusters and durable writes cost the most, so only some seeds have them.
    pub(crate) fn year(seed: u64) -> Plan {
        let mut dice = Rng::new(!seed);
        let kinds =
            [Grow, Grow, Grow, Shrink, Shrink, LoseDisk, NewAddress, Replace, Return, LoseSeeds, LosePower, LosePower];
        let incidents = (0..12).map(|_| kinds[dice.below(kinds.len() as u64) as usize]).collect();
        let nodes = if seed % 16 == 7 { 6 + dice.below(7) as usize } else { FEWEST_NODES };
        Plan { nodes, is_durable: seed % 32 == 9, profile: None, incidents }
    }

    /// Copied directories of a store with one or two shards.
    pub(crate) fn copied(seed: u64) -> Plan {
        let nodes = if seed % 16 == 7 { 6 } else { 3 };
        Plan { nodes, is_durable: true, profile: Some(Profile::Store), incidents: vec![Copies] }
    }

    /// An operator's steps in a cluster with durable writes.
    pub(crate) fn maintenance(seed: u64) -> Plan {
        let mut dice = Rng::new(!seed);
        let incidents = (0..3).map(|_| [HandOver, DeleteReplica, Grow][dice.below(3) as usize]).collect();
        Plan { nodes: 4 + dice.below(3) as usize, is_durable: true, profile: None, incidents }
    }

    /// Silent primaries and flapping links in one or two shards of three copies.
    pub(crate) fn profile(seed: u64) -> Plan {
        let mut dice = Rng::new(!seed);
        let kinds = [Silence, Silence, Stutter, FreezeAll, FlapReplicas, FlapAll, FlapAll, HandOver];
        let incidents = (0..4).map(|_| kinds[dice.below(kinds.len() as u64) as usize]).collect();
        Plan { nodes: if seed % 4 == 3 { 6 } else { 3 }, is_durable: true, profile: Some(Profile::Store), incidents }
    }

    pub(crate) fn silence_in_turn(seed: u64) -> Plan {
        Plan { incidents: vec![SilenceInTurn], ..Plan::profile(seed) }
    }

    pub(crate) fn broken_handover(seed: u64) -> Plan {
        Plan { incidents: vec![BreakHandover], ..Plan::profile(seed) }
    }

    /// Partial and shared faults of a store or a cache, which also grows and shrinks.
    pub(crate) fn hosts(seed: u64) -> Plan {
        let mut dice = Rng::new(!seed);
        let kinds = [BlockPort, BlockPort, ReturnWithoutOne, ReturnWithoutOne, LoseDisk, Shrink, Grow];
        let incidents = (0..3).map(|_| kinds[dice.below(kinds.len() as u64) as usize]).collect();
        let profile = if seed.is_multiple_of(2) { Profile::Store } else { Profile::Cache };
        Plan { nodes: if seed % 8 >= 6 { 6 } else { 3 }, is_durable: true, profile: Some(profile), incidents }
    }

    /// Two shards, so that a primary without its replicas still reaches a majority.
    pub(crate) fn cut_primary(seed: u64) -> Plan {
        Plan { nodes: 6, incidents: vec![CutFromReplicas], ..Plan::hosts(seed) }
    }

    /// An outage of one or two shards. Half of them have durable writes, and half of these the profile.
    pub(crate) fn outage(seed: u64) -> Plan {
        let is_durable = seed % 2 == 1;
        let has_profile = seed % 4 == 3;
        let nodes = FEWEST_NODES
            + Rng::new(!seed).below(if has_profile { 2 } else { 3 }) as usize * if has_profile { 3 } else { 1 };
        Plan { nodes, is_durable, profile: has_profile.then_some(Profile::Store), incidents: vec![Outage] }
    }

    /// A store in which one host after the other gets an old disk.
    pub(crate) fn old_disks(seed: u64) -> Plan {
        Plan {
            nodes: if seed % 8 == 7 { 6 } else { 3 },
            is_durable: true,
            profile: Some(Profile::Store),
            incidents: vec![OldDisk; 2],
        }
    }

    pub(crate) fn barred_replica(seed: u64) -> Plan {
        Plan { incidents: vec![ReturnWithBarred], ..Plan::old_disks(seed) }
    }

    pub(crate) fn outsider(seed: u64) -> Plan {
        Plan { nodes: 3, incidents: vec![ReturnWithOutsider], ..Plan::old_disks(seed) }
    }

    /// Two or three shards of two copies, without durable writes.
    pub(crate) fn lost_successor(seed: u64) -> Plan {
        Plan {
            nodes: if seed % 4 == 3 { 6 } else { 4 },
            is_durable: false,
            profile: None,
            incidents: vec![LoseSuccessor],
        }
    }

    /// Two or three shards of two copies, with durable writes.
    pub(crate) fn moved_replica(seed: u64) -> Plan {
        Plan { is_durable: true, incidents: vec![PromoteMovedReplica], ..Plan::lost_successor(seed) }
    }

    fn copies(&self) -> usize {
        if self.profile.is_some() { 3 } else { 2 }
    }
}

struct Year {
    world: World,
    settings: Settings,
    /// The hosts of the nodes. Between two incidents, all of them run.
    members: Vec<usize>,
    /// The dataset of each member before the last keys were written.
    backups: Vec<Option<Image>>,
    /// A dead node has returned as a spare replica. Only an empty node founds a shard, so there may be one too few.
    has_returned: bool,
    /// The copies that each shard should have.
    copies: usize,
}

pub(crate) fn play(seed: u64, plan: &Plan, bug: Option<Bug>, is_traced: bool) -> Outcome {
    let mut year = Year::new(seed, plan, bug, is_traced);
    let result = year.play(plan);
    year.world.end(result)
}

impl Year {
    fn new(seed: u64, plan: &Plan, bug: Option<Bug>, is_traced: bool) -> Year {
        let mut world = World::new(Rng::new(seed), 4 * SECOND, bug, is_traced);
        let cluster = Config {
            node_timeout: Duration::from_secs(world.pick(&[2, 3, 5])),
            seeds: SEEDS,
            founds_with_all: plan.profile.is_some(),
            shards: 1,
            replicas: plan.copies() - 1,
            quick_failover: plan.profile.is_some(),
            vote_policy: VotePolicy::Always,
            balance: Some(BalanceSettings {
                replicas: Some(plan.copies() - 1),
                fewest_shards: Some(1),
                is_durable: plan.is_durable,
                ..BalanceSettings::default()
            }),
            announce: Announce { port: PORT, bus_port: PORT, ..Config::default().announce },
            ..Config::default()
        };
        let is_cache = plan.profile == Some(Profile::Cache);
        let policy = Policy { min_replicas: 0, requires_second_copy: plan.profile.is_some(), accepts_loss: is_cache };
        let persistence = if is_cache {
            Persistence::None
        } else if plan.is_durable {
            Persistence::Always
        } else {
            world.pick(&[Persistence::EverySecond, Persistence::Always])
        };
        let is_durable = plan.is_durable;
        let backlog = world.pick(&[4, 1000]);
        let settings =
            Settings { persistence, is_durable, policy, backlog, cluster: Some(cluster), ..Settings::default() };
        Year { world, settings, members: Vec::new(), backups: Vec::new(), has_returned: false, copies: plan.copies() }
    }

    fn play(&mut self, plan: &Plan) -> Result<(), String> {
        for host in 0..plan.nodes {
            self.start_new(host);
        }
        self.world.env.ledger.is_promising = plan.is_durable;
        self.await_whole()?;
        for (number, incident) in plan.incidents.iter().enumerate() {
            self.write_keys();
            if *incident == PromoteMovedReplica {
                // The operator gives up a shard, so the cluster does not become whole again.
                return self.suffer(*incident);
            }
            let outcome = self.suffer(*incident).and_then(|()| self.await_whole());
            outcome
                .and_then(|()| self.check_keys())
                .map_err(|why| format!("incident {number}, {incident:?}: {why}"))?;
        }
        Ok(())
    }

    fn server(&self, host: usize) -> &Server {
        self.world.server(host).expect("all members run between two incidents")
    }

    fn machine(&self, host: usize) -> &Cluster {
        self.server(host).cluster().expect("each member is a node")
    }

    fn start_new(&mut self, host: usize) {
        *self.world.directory(host) = Directory::new(self.settings.clone());
        self.start(host);
    }

    fn start(&mut self, host: usize) {
        self.members.push(host);
        self.members.sort_unstable();
        self.world.start(host);
    }

    fn stop(&mut self, host: usize, how: Stop) {
        self.members.retain(|member| *member != host);
        self.world.stop(host, how);
    }

    fn write_keys(&mut self) {
        self.backups = self.members.iter().map(|host| self.world.directory(*host).data.read().clone()).collect();
        self.world.env.ledger.is_promising = true;
        for _ in 0..16 {
            self.world.write();
        }
    }

    /// Gives the promised keys the time to reach all copies, and all disks if the power is going to fail.
    fn before_accident(&mut self, time: u64) -> Result<(), String> {
        self.world.env.ledger.is_promising = self.settings.is_durable;
        if self.settings.is_durable { self.world.pass_some(10 * MS) } else { self.world.pass(time) }
    }

    // ---- incidents --------------------------------------------------------------------------------------

    /// Does nothing if the cluster is too small or too large for the incident.
    fn suffer(&mut self, incident: Incident) -> Result<(), String> {
        let members = self.members.clone();
        let any = self.world.pick(&members);
        let other = self.world.pick(&members[SEEDS..]);
        let free = self.world.free_host(&[]);
        let has_room = members.len() < MOST_NODES;
        let how = self.world.pick(&[Stop::Kill, Stop::Power]);
        self.world.narrate(|| format!("{incident:?} in {members:?}, with {any} or {other}, and {free}"));
        if !matches!(incident, Grow | Shrink | HandOver) {
            self.before_accident(if incident == LosePower { 1100 * MS } else { 20 * MS })?;
        }
        match incident {
            Grow if has_room => self.start_new(free),
            Shrink if members.len() > FEWEST_NODES => return self.shrink(other),
            LoseDisk => {
                self.stop(any, Stop::Kill);
                self.start_new(any);
            }
            NewAddress => {
                self.stop(other, how);
                *self.world.directory(free) = std::mem::take(self.world.directory(other));
                self.start(free);
            }
            Replace | Return => {
                self.stop(other, how);
                self.start_new(free);
                if incident == Return && has_room {
                    self.await_whole()?;
                    self.start(other);
                    self.has_returned = true;
                }
            }
            LoseSeeds if members.len() > 4 && self.machine(0).shard_id() != self.machine(1).shard_id() => {
                for host in 0..SEEDS {
                    self.stop(host, Stop::Kill);
                }
                for host in 0..SEEDS {
                    self.start_new(host);
                }
            }
            LosePower => return self.lose_power(any),
            BlockPort => return self.block_port(any),
            CutFromReplicas => return self.cut_from_replicas(),
            ReturnWithoutOne => return self.return_without(any),
            Copies => return crate::copies::suffer(&mut self.world, &members),
            Outage => return self.suffer_outage(),
            LoseSuccessor => return self.lose_successor(),
            ReturnWithBarred => return self.return_with_barred(),
            ReturnWithOutsider => return self.return_with_outsider(),
            PromoteMovedReplica => return self.promote_moved_replica(),
            OldDisk => return self.return_with_old_disk(any),
            HandOver | DeleteReplica => return self.maintain(incident, free),
            Silence | SilenceInTurn | BreakHandover | Stutter | FreezeAll | FlapReplicas | FlapAll => {
                return self.suffer_quickly(incident);
            }
            Grow | Shrink | LoseSeeds => {}
        }
        Ok(())
    }

    fn order(&mut self, host: usize, order: Order) {
        self.world.at_server(host, |server, env| server.order_cluster(env, order));
    }

    fn shrink(&mut self, host: usize) -> Result<(), String> {
        self.order(host, Order::Steer(Steering::Leave(true)));
        let is_needed = |year: &Year| year.machine(host).balance_view(false).departure != "ready";
        self.await_none(0, |year| is_needed(year).then_some("a node that is not released"))?;
        self.stop(host, Stop::Clean);
        Ok(())
    }

    /// All hosts stop at once. `victim` returns with old data, without data, or without its directory.
    fn lose_power(&mut self, victim: usize) -> Result<(), String> {
        let members = self.members.clone();
        let shard = self.machine(victim).shard_id();
        let leads = !self.machine(victim).is_replica();
        let own_view = self.machine(victim).views().into_iter().find(|view| host_of(view) == victim);
        let slots = own_view.map(|view| view.slots).unwrap_or_default();
        let siblings: Vec<usize> =
            members.iter().copied().filter(|host| self.machine(*host).shard_id() == shard).collect();
        for host in &members {
            self.world.stop(*host, Stop::Power);
        }
        let damage = self.world.draw(3);
        let backup = self.backups[members.partition_point(|host| *host < victim)].take();
        let may_be_restore = damage == 0 && leads && !self.world.directory(victim).settings.is_durable;
        // No replica has seen the crash, so the old data stay. The replicas must set the later keys aside.
        if may_be_restore && let Some(old) = backup.as_ref().filter(|old| !old.writes.is_empty()) {
            let ledger = &mut self.world.env.ledger;
            for key in ledger.promised.in_slots(&slots) {
                ledger.promised.set(key, old.keys.has(key));
            }
        }
        match damage {
            0 => self.world.directory(victim).save(backup),
            1 => self.world.directory(victim).save(None),
            _ => self.world.wipe(victim),
        }
        self.world.narrate(|| format!("host {victim} has damage {damage}"));
        let spread = self.world.pick(&[100, 900]);
        let delay = |host: usize| {
            // Only an empty primary waits for its replicas without a limit.
            let is_late = damage == 1 && leads && host != victim && siblings.contains(&host);
            (self.world.draw(if is_late { 20_000 } else { spread }) as u64 * MS, host)
        };
        let mut passed = 0;
        for (delay, host) in members.into_iter().map(delay).collect::<BTreeSet<_>>() {
            self.world.pass(delay - std::mem::replace(&mut passed, delay))?;
            self.world.start(host);
        }
        Ok(())
    }

    fn maintain(&mut self, incident: Incident, free: usize) -> Result<(), String> {
        let Some(replica) = self.members[SEEDS..].iter().copied().find(|host| self.machine(*host).is_replica()) else {
            return Ok(());
        };
        if incident == HandOver {
            self.order(replica, Order::Failover);
            return Ok(());
        }
        let id = self.machine(replica).id();
        let primary = self.server(replica).source().expect("the cluster is whole");
        self.members.retain(|host| *host != replica);
        for host in self.members.clone() {
            self.order(host, Order::Forget(id));
        }
        self.order(replica, Order::Reset { hard: false, is_empty: false });
        self.world.pass(2 * SECOND)?;
        if self.server(primary).sync_set().is_none_or(|(_, view)| view.closed.is_some()) {
            return Err("the reset of its replica has deposed a primary".to_owned());
        }
        self.world.stop(replica, Stop::Clean);
        self.start_new(free);
        Ok(())
    }

    // ---- checks -----------------------------------------------------------------------------------------

    /// Each promised key is at the owner of its slot and at all its replicas. The newest ones may be on their way.
    fn check_keys(&mut self) -> Result<(), String> {
        self.world.quiet_until = self.world.env.now + 50 * MS;
        self.world.pass(50 * MS)?;
        let promised = &self.world.env.ledger.promised;
        let views = self.machine(0).views();
        for view in &views {
            let lead = views.iter().find(|lead| lead.id == view.primary.unwrap_or(view.id)).unwrap_or(view);
            let lost =
                promised.without(self.server(host_of(view)).keys()).filter(|key| lead.slots.has(slot_of(*key))).count();
            if lost > 0 {
                return Err(format!("{lost} of {} promised keys are lost at host {}", promised.len(), host_of(view)));
            }
        }
        Ok(())
    }

    /// The first thing that keeps the cluster from being whole.
    fn defect(&self) -> Option<&'static str> {
        let count = self.members.len();
        let any = |is_so: &dyn Fn(usize) -> bool| self.members.iter().any(|host| is_so(*host));
        if any(&|host| !self.machine(host).is_ok()) {
            return Some("a cluster that is down");
        }
        if any(&|host| self.machine(host).is_replica() && self.server(host).source().is_none()) {
            return Some("a replica without its primary's stream");
        }
        if any(&|host| !matches!(self.machine(host).balance_view(false).state, "balanced" | "coordinated")) {
            return Some("a balance that doesn't rest");
        }
        let views = self.machine(0).views();
        let is_dead =
            |view: &View| !self.members.contains(&host_of(view)) || self.machine(host_of(view)).id() != view.id;
        if views.iter().any(is_dead) || any(&|host| self.machine(host).info().known != count) {
            return Some("a dead node in a table, or a missing one");
        }
        let differs = |(ours, theirs): (&View, &View)| {
            (ours.id, ours.primary, &ours.slots) != (theirs.id, theirs.primary, &theirs.slots)
        };
        if any(&|host| views.iter().zip(&self.machine(host).views()).any(differs)) {
            return Some("nodes that disagree");
        }
        let primaries = || views.iter().filter(|view| !view.is_replica);
        let is_shard = |lead: &View| !lead.slots.is_empty() && views.iter().any(|view| view.primary == Some(lead.id));
        let share = usize::from(SLOTS) / primaries().count();
        let defects = [
            (!primaries().all(is_shard), "a node without work, or a shard without a copy"),
            (primaries().any(|lead| lead.slots.len().abs_diff(share) > share / 5), "uneven shards"),
            (!self.has_returned && primaries().count() < count / self.copies, "too few shards"),
            (any(&|host| self.machine(host).info().voters != count), "a wrong number of voters"),
            (
                self.settings.is_durable && any(&|host| !self.server(host).has_all_writes()),
                "a node outside of its sync set",
            ),
        ];
        defects.into_iter().find_map(|(is_so, defect)| is_so.then_some(defect))
    }

    fn await_whole(&mut self) -> Result<(), String> {
        self.await_none(SECOND, Year::defect)
    }

    /// Waits until there has been no defect for the time `lasting`.
    fn await_none(&mut self, lasting: u64, defect: impl Fn(&Year) -> Option<&'static str>) -> Result<(), String> {
        let begun = self.world.env.now;
        let mut since = None;
        while since.is_none_or(|since| self.world.env.now - since < lasting) {
            self.world.pass(500 * MS)?;
            since = match defect(self) {
                Some(defect) if self.world.env.now - begun > RECOVERY => {
                    return Err(format!("{defect}\n{}", self.picture()));
                }
                Some(_) => None,
                None => since.or(Some(self.world.env.now)),
            };
        }
        Ok(())
    }

    /// The nodes as the first one sees them, and the problems of each.
    fn picture(&self) -> String {
        let lines = self.machine(0).lines().into_iter().map(|node| node.to_line().chars().take(200).collect());
        let problems = self.members.iter().map(|host| {
            let machine = self.machine(*host);
            format!("{host}: {:?} {:?}", machine.problems(), machine.balance_view(true))
        });
        lines.chain(problems).collect::<Vec<String>>().join("\n")
    }
}

fn host_of(view: &View) -> usize {
    view.address.ip.as_deref().map_or(usize::MAX, host_at)
}
