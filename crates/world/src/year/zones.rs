//! A store in three to five zones grows to between two and twelve shards, while primaries fail. Then hosts are replaced, and each
//! zone fails in turn.
//!
//! A zone fails at the first moment at which `quorate status` says healthy, and no shard may stop then. The store must become healthy
//! by itself, unless a zone has more hosts than there are shards.

use quorate_resp::Reply;
use quorate_sim::{MS, Outcome, SECOND};
use quorate_stdx::Rng;
use quorate_topology::{Facts, HealthVerdict, Node, Question, State, Topology};

use super::{Plan, Profile, Year};
use crate::Bug;
use crate::day::outage::address;
use crate::directory::Directory;
use crate::env::SEEDS;
use crate::world::Stop;

/// The time between two runs of `quorate status`, and between two looks at the writes.
const STEP: u64 = 500 * MS;
/// All shards must take writes within this time after the loss of a zone. Slots that were moving wait for two node timeouts.
const PAUSE_MAX: u64 = 20 * SECOND;
/// The time for each shard that the balancer has to build or repair.
const TIME_PER_SHARD: u64 = 120 * SECOND;

/// The balancer has made up its mind about hosts that have returned after this time.
const SETTLING: u64 = 10 * SECOND;

struct Store {
    year: Year,
    /// The zone of each host that has ever started, or will.
    zones: Vec<usize>,
    zone_count: usize,
}

pub(crate) fn play(seed: u64, bug: Option<Bug>, is_traced: bool) -> Outcome {
    let mut dice = Rng::new(!seed);
    // The cost grows with the square of the hosts.
    let shards = 2 + dice.below(if seed % 16 == 15 { 11 } else { 3 }) as usize;
    let zone_count = 3 + dice.below(3) as usize;
    let hosts = 3 * shards + dice.below(3) as usize;
    let hosts_per_zone = if seed % 8 == 5 { hosts } else { shards };
    let mut room = Vec::from_iter((0..zone_count * hosts_per_zone).map(|place| place % zone_count));
    let mut zones = Vec::new();
    for _ in 0..hosts {
        if room.is_empty() {
            room.extend(0..zone_count);
        }
        zones.push(room.swap_remove(dice.below(room.len() as u64) as usize));
    }
    let founded_shards = 1 + dice.below(shards as u64) as usize;
    if dice.below(2) == 0 {
        zones[3 * founded_shards..].sort_unstable();
    }
    let plan = Plan { nodes: 0, is_durable: true, profile: Some(Profile::Store), incidents: Vec::new() };
    let mut store = Store { year: Year::new(seed, &plan, bug, is_traced), zones, zone_count };
    let result = store.play(founded_shards).map_err(|why| format!("{why}\nzones {:?}", store.zones));
    store.year.world.end(result)
}

impl Store {
    fn play(&mut self, founded_shards: usize) -> Result<(), String> {
        self.year.settings.cluster.as_mut().expect("each member is a node").shards = founded_shards;
        self.year.world.env.ledger.is_promising = true;
        for host in 0..3 * founded_shards {
            self.start_new(host);
        }
        self.await_rest()?;
        self.grow()?;
        let zones = self.year.world.shuffled((0..self.zone_count).collect());
        for zone in zones {
            if self.year.world.one_in(4) {
                self.replace_host()?;
            }
            if self.await_health()? {
                self.lose_zone(zone)?;
            }
        }
        self.await_health()?;
        // Spares get work only when they have answered for a while, and then lack the keys for a moment.
        self.year.world.pass(SETTLING)?;
        self.await_rest()?;
        self.year.check_keys()
    }

    fn start_new(&mut self, host: usize) {
        let mut settings = self.year.settings.clone();
        settings.cluster.as_mut().expect("each member is a node").announce.zone = self.zones[host].to_string();
        *self.year.world.directory(host) = Directory::new(settings);
        self.year.start(host);
    }

    fn grow(&mut self) -> Result<(), String> {
        self.year.write_keys();
        for host in self.year.members.len()..self.zones.len() {
            self.start_new(host);
            let gap = self.year.world.pick(&[MS, MS, 8 * SECOND]);
            self.year.world.pass_some(gap)?;
        }
        for _ in 0..self.year.world.draw(4) {
            self.interrupt_move()?;
        }
        Ok(())
    }

    /// Kills the source or the target of the next migration, if one begins soon.
    fn interrupt_move(&mut self) -> Result<(), String> {
        for _ in 0..20 * SECOND / (20 * MS) {
            self.year.world.pass(20 * MS)?;
            let is_moving = |host: &usize| self.year.machine(*host).transfers().iter().any(|it| it.outcome().is_none());
            let movers = Vec::from_iter(self.year.members.iter().copied().filter(is_moving));
            if movers.is_empty() {
                continue;
            }
            let victim = self.year.world.pick(&movers);
            self.year.write_keys();
            self.year.world.pass_some(200 * MS)?;
            self.year.world.stop(victim, Stop::Kill);
            self.year.world.pass_some(3 * SECOND)?;
            self.year.world.start(victim);
            break;
        }
        Ok(())
    }

    /// A new host, mostly in the same zone, takes the place of one that has died.
    fn replace_host(&mut self) -> Result<(), String> {
        self.await_rest()?;
        let members = self.year.members.clone();
        let dead = self.year.world.pick(&members[SEEDS..]);
        let zone = if self.year.world.one_in(4) { self.year.world.draw(self.zone_count) } else { self.zones[dead] };
        self.year.stop(dead, Stop::Power);
        self.zones.push(zone);
        self.start_new(self.zones.len() - 1);
        self.await_rest()
    }

    fn lose_zone(&mut self, zone: usize) -> Result<(), String> {
        let lost = Vec::from_iter(self.year.members.iter().copied().filter(|host| self.zones[*host] == zone));
        let world = &mut self.year.world;
        world.narrate(|| format!("the zone {zone} fails, with the hosts {lost:?}"));
        match world.pick(&[Some(Stop::Kill), Some(Stop::Power), None]) {
            Some(how) => {
                for host in &lost {
                    world.stop(*host, how);
                }
            }
            None => world.isolate(&lost),
        }
        world.bystanders.clone_from(&lost);
        if !self.takes_writes()? {
            return Err(format!("status has said healthy, but the loss of the zone {zone} stops a shard"));
        }
        let world = &mut self.year.world;
        // After 30 s, spares take the places of the lost replicas.
        let outage = world.pick(&[SECOND, 5 * SECOND, 5 * SECOND, 45 * SECOND]);
        world.pass(outage)?;
        world.bystanders.clear();
        world.heal();
        for host in lost {
            world.start(host);
        }
        Ok(())
    }

    /// Whether successive keys, which spread over all shards, are all acknowledged within [`PAUSE_MAX`].
    fn takes_writes(&mut self) -> Result<bool, String> {
        let count = 2 * self.year.members.len();
        let world = &mut self.year.world;
        for _ in 0..PAUSE_MAX / STEP {
            let first = world.env.ledger.attempts + 1;
            for _ in 0..count {
                world.write();
            }
            let keys = first..=world.env.ledger.attempts;
            world.pass(STEP)?;
            if keys.filter(|key| world.env.ledger.acknowledged.has(*key)).count() >= count {
                return Ok(true);
            }
        }
        Ok(false)
    }

    // ---- status -----------------------------------------------------------------------------------------

    /// Returns false if the hosts allow no healthy store, and the balancer rests without one.
    fn await_health(&mut self) -> Result<bool, String> {
        let shards = self.year.members.len() / 3;
        let hosts_in = |zone: usize| self.year.members.iter().filter(|host| self.zones[**host] == zone).count();
        let usable_hosts: usize = (0..self.zone_count).map(|zone| hosts_in(zone).min(shards)).sum();
        if usable_hosts < 3 * shards {
            self.await_rest()?;
        } else {
            self.await_that("a healthy store", Store::is_healthy)?;
        }
        Ok(self.is_healthy())
    }

    /// Waits until the store has all its shards, knows only living hosts, and plans no change.
    fn await_rest(&mut self) -> Result<(), String> {
        self.await_that("the balancer to rest", |store| {
            let members = &store.year.members;
            let machines = || members.iter().map(|host| store.year.machine(*host));
            let has_all_writes =
                |host: &usize| !store.year.machine(*host).is_replica() || store.year.server(*host).has_all_writes();
            let mut infos = machines().map(|machine| machine.info());
            machines().any(|machine| machine.balance_view(false).state == "balanced")
                && infos.all(|info| info.is_ok && info.known == members.len() && info.size == members.len() / 3)
                && members.iter().all(has_all_writes)
        })
    }

    fn await_that(&mut self, goal: &str, is_reached: impl Fn(&Store) -> bool) -> Result<(), String> {
        for _ in 0..TIME_PER_SHARD * self.zones.len() as u64 / 3 / STEP {
            self.year.world.pass(STEP)?;
            if is_reached(self) {
                return Ok(());
            }
        }
        Err(format!("waited in vain for {goal}: {:?}\n{}", self.topology().health().problems, self.year.picture()))
    }

    fn is_healthy(&self) -> bool {
        self.topology().health().verdict == HealthVerdict::Healthy
    }

    fn topology(&self) -> Topology {
        let mut topology = Topology::default();
        for &host in &self.year.members {
            let ask = |questions: &[Question]| Some(questions.iter().map(|it| self.answer(host, it)).collect());
            let facts = Facts::ask(ask).map(|(_, facts)| facts);
            topology
                .nodes
                .insert(address(host), Node { address: address(host), state: State::Up, facts, is_seed: true });
        }
        topology
    }

    fn answer(&self, host: usize, question: &Question) -> Reply {
        let machine = self.year.machine(host);
        let text = match question {
            Question::Info => self.info(host),
            Question::ClusterNodes => Vec::from_iter(machine.lines().iter().map(|node| node.to_line())).join("\n"),
            Question::ClusterInfo => {
                let state = if machine.is_ok() { "ok" } else { "fail" };
                format!("cluster_state:{state}\r\ncluster_balance_state:{}", machine.balance_view(false).state)
            }
            _ => return Reply::Null,
        };
        Reply::Bulk(text.into_bytes())
    }

    fn info(&self, host: usize) -> String {
        let server = self.year.server(host);
        let mut lines = vec![
            server.info_at(self.year.world.clock_at(host)),
            "redis_mode:cluster\r\ncluster_vote:always\r\ncluster_profile:1".to_owned(),
            format!("availability_zone:{}", self.zones[host]),
        ];
        if let Some((_, view)) = server.sync_set().filter(|_| !self.year.machine(host).is_replica()) {
            lines.push(format!("sync_repl_members:{}", view.sync.len()));
            let (members, witnesses): (Vec<_>, Vec<_>) = view.voters.iter().partition(|it| view.has_member(it.id));
            for (field, voters) in [("member", members), ("witness", witnesses)] {
                for (index, voter) in voters.iter().enumerate() {
                    lines.push(format!("sync_repl_{field}{index}:ip={},port={}", voter.addr.host, voter.addr.port));
                }
            }
        }
        lines.join("\r\n")
    }
}
