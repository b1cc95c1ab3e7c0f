//! Judges each failover by what a user expects of it. The checks read the servers' true data and settings, and nothing that a
//! Sentinel believes.
//!
//! The writes *at stake* are the acknowledged ones that the replaced primary has had since its promotion, even if it has lost
//! them in a restart. A server is *reachable* if it has served the leader without a break, from the candidacy to the choice.
//!
//! The *rivals* of the winner are the reachable replicas that Redis' Sentinel could promote.
//!
//! 1. No rival that Redis' Sentinel would prefer had all the winner's writes at stake and more. Nor had a reachable primary.
//! 2. If servers state their lineages, the same holds for each rival with the winner's priority and with all its writes.
//! 3. No rival with a better priority had all the winner's writes, and the primary's stream up to its end.
//! 4. The winner's priority is not 0.

use std::collections::BTreeMap;

use quorate_replication::Config;
use quorate_sentinel::info::{self, Info, Role};
use quorate_sim::End;
use quorate_stdx::RedisRank;

use crate::elections::{Elections, Step};
use crate::env::Purpose;
use crate::keys::{Key, Keys};
use crate::server::Server;
use crate::world::World;

#[derive(Default)]
pub(super) struct Successors {
    /// For each host, the writes that it has had as a primary since its last promotion.
    reigns: BTreeMap<usize, Keys>,
    /// For each replica, the host whose stream it gets, or has got until that process ended.
    sources: BTreeMap<usize, usize>,
    /// The number of writes that clients had tried when `reigns` was updated.
    attempts: Key,
    /// The unfinished failover of each Sentinel, by its host.
    failovers: BTreeMap<usize, Failover>,
}

struct Failover {
    primary: usize,
    /// The reachable servers. The primary may be one of them.
    rivals: Vec<Rival>,
    /// `None` until the leader has chosen.
    winner: Option<Winner>,
}

struct Rival {
    host: usize,
    /// The leader's connection to it.
    conn: u64,
    priority: u32,
    /// Its INFO at the candidacy.
    info: Info,
    /// The writes that it had at the candidacy, and has kept until the choice.
    writes: Keys,
}

impl Rival {
    /// Whether Redis' Sentinel would keep it as the primary, or could promote it.
    fn could_lead(&self, primary: usize, down_after: u64) -> bool {
        let Role::Replica(following) = &self.info.role else { return self.host == primary };
        let is_recent = following.down_for.is_none_or(|time| time.as_micros() < u128::from(10 * down_after));
        self.host != primary && self.priority > 0 && is_recent
    }
}

struct Winner {
    host: usize,
    priority: u32,
    offset: RedisRank,
}

impl Successors {
    /// Must follow each event of the world. The first `servers` hosts have the servers, and one that has not answered PING for
    /// `down_after` microseconds is unreachable.
    pub(super) fn observe(&mut self, world: &mut World, servers: usize, down_after: u64) -> Result<(), String> {
        if self.attempts != world.env.ledger.attempts {
            self.attempts = world.env.ledger.attempts;
            self.record_roles(world, servers);
        }
        self.record_sources(world, servers);
        for (sentinel, failover) in &mut self.failovers {
            if failover.winner.is_none() {
                failover.rivals.retain(|rival| serves(world, *sentinel, rival));
            }
        }
        let elections = world.env.elections.as_mut().expect("this world checks elections");
        for step in std::mem::take(&mut elections.steps) {
            self.on_step(world, step, down_after)?;
        }
        Ok(())
    }

    fn record_roles(&mut self, world: &World, servers: usize) {
        for host in 0..servers {
            let Some(server) = world.server(host) else { continue };
            if server.primary().is_none() {
                add(self.reigns.entry(host).or_default(), &writes_of(world, host));
            }
        }
    }

    fn record_sources(&mut self, world: &World, servers: usize) {
        for host in 0..servers {
            let server = world.server(host);
            let ended = self.sources.remove(&host).filter(|source| !world.is_up(*source));
            let Some(source) = server.and_then(|server| server.source().or(ended)) else { continue };
            if !world.env.net.paths.is_blocked(source, host) && server.and_then(Server::primary) == Some(source) {
                self.sources.insert(host, source);
            }
        }
    }

    fn on_step(&mut self, world: &World, step: Step, down_after: u64) -> Result<(), String> {
        match step {
            Step::Began { sentinel, primary } => {
                let mut rivals = reachable_servers(world, sentinel, down_after);
                rivals.retain(|rival| rival.could_lead(primary, down_after));
                self.failovers.insert(sentinel, Failover { primary, rivals, winner: None });
            }
            Step::Chose { sentinel, winner } => {
                let failover = self.failovers.get_mut(&sentinel).expect("it has stood for election");
                for rival in &mut failover.rivals {
                    rival.writes = common(&rival.writes, &writes_of(world, rival.host));
                }
                failover.winner = Some(Winner {
                    host: winner,
                    priority: priority_of(world, winner),
                    offset: info_of(world, winner).log_end.redis_rank(),
                });
            }
            Step::Obeyed { server } => {
                self.reigns.insert(server, writes_of(world, server));
            }
            Step::Succeeded { sentinel } => {
                let failover = self.failovers.remove(&sentinel).expect("it has stood for election");
                self.judge(world, &failover).map_err(|why| format!("host {sentinel}: {why}"))?;
            }
            Step::Aborted { sentinel } => {
                self.failovers.remove(&sentinel);
            }
        }
        Ok(())
    }

    fn reign(&self, host: usize) -> Keys {
        self.reigns.get(&host).cloned().unwrap_or_default()
    }

    fn judge(&self, world: &World, failover: &Failover) -> Result<(), String> {
        let winner = failover.winner.as_ref().expect("it has chosen a replica");
        if winner.priority == 0 {
            return Err(format!("it promotes host {}, whose priority is 0", winner.host));
        }
        let at_stake = common(&self.reign(failover.primary), &world.env.ledger.acknowledged);
        let winners_writes = self.reign(winner.host);
        let kept = common(&winners_writes, &at_stake);
        for rival in failover.rivals.iter().filter(|rival| rival.host != winner.host) {
            let offered = common(&rival.writes, &at_stake);
            if !offered.covers(&kept) {
                continue;
            }
            let has_more = offered.len() > kept.len();
            let is_primary = rival.host == failover.primary;
            let has_streamed = self.sources.get(&rival.host) == Some(&failover.primary);
            let is_further = rival.info.offset.redis_rank() > winner.offset;
            let is_provable = rival.info.states_lineage && !kept.is_empty() && rival.writes.covers(&winners_writes);
            let is_preferred =
                rival.priority < winner.priority || (rival.priority == winner.priority && (is_further || is_provable));
            let fault = if has_more && (is_primary || is_preferred) {
                "more writes"
            } else if has_streamed && !kept.is_empty() && rival.priority < winner.priority {
                "a better priority"
            } else {
                continue;
            };
            return Err(format!(
                "it replaces host {} by host {} ({kept:?}), although host {} ({offered:?}) has {fault}",
                failover.primary, winner.host, rival.host
            ));
        }
        Ok(())
    }
}

/// The servers that have answered the Sentinel's PING within `down_after`, and still serve it.
fn reachable_servers(world: &World, sentinel: usize, down_after: u64) -> Vec<Rival> {
    let Some(Elections { pongs, .. }) = &world.env.elections else { return Vec::new() };
    let mut rivals = Vec::new();
    for (conn, connection) in &world.env.net.conns {
        let is_own = connection.client == sentinel && matches!(connection.state, Purpose::Watch(..));
        let has_answered = pongs.get(conn).is_some_and(|at| world.env.now - at < down_after);
        if is_own && has_answered {
            let host = connection.server;
            rivals.push(Rival {
                host,
                conn: *conn,
                priority: priority_of(world, host),
                info: info_of(world, host),
                writes: writes_of(world, host),
            });
        }
    }
    rivals.retain(|rival| serves(world, sentinel, rival));
    rivals
}

/// Whether the Sentinel could read the rival's data now.
fn serves(world: &World, sentinel: usize, rival: &Rival) -> bool {
    let net = &world.env.net;
    let is_open = net.conns.get(&rival.conn).is_some_and(|conn| conn.is_open(End::Client) && conn.is_open(End::Server));
    let is_cut = net.paths.is_blocked(sentinel, rival.host) || net.paths.is_blocked(rival.host, sentinel);
    let is_frozen = world.is_frozen(sentinel) || world.is_frozen(rival.host);
    let has_data = world.server(rival.host).is_some_and(|server| !server.state().is_loading);
    is_open && !is_cut && !is_frozen && has_data
}

fn info_of(world: &World, host: usize) -> Info {
    let Some(server) = world.server(host) else { return Info::default() };
    info::parse(server.info_at(world.clock_of(host)).as_bytes()).expect("a server writes a valid INFO")
}

/// The writes in the memory of a host.
fn writes_of(world: &World, host: usize) -> Keys {
    match world.server(host).and_then(|server| server.copy()) {
        Some((_, writes)) => writes.clone(),
        None => Keys::default(),
    }
}

/// The `replica-priority` that is in force at a host. It is a setting of replicas, so a server that leads has the default.
fn priority_of(world: &World, host: usize) -> u32 {
    let settings = &world.files(host).settings;
    match &settings.replication {
        Some(config) if settings.replica_of.is_some() => config.priority,
        _ => Config::default().priority,
    }
}

fn add(all: &mut Keys, more: &Keys) {
    let new = Vec::from_iter(more.without(all));
    for key in new {
        all.set(key, true);
    }
}

fn common(left: &Keys, right: &Keys) -> Keys {
    let mut both = left.clone();
    for key in left.without(right) {
        both.set(key, false);
    }
    both
}
