//! Clients at the client ports of a store, through faults. Each request must run once, and get its true reply.
//! A client sees what one server would show on one unbroken connection, or it is closed.
//!
//! Even seeds have one fault in a healthy cluster, which only the clients of its host may notice. Odd seeds have a storm: several
//! faults that overlap, often with a small backlog. There a gateway may close a client, but it must never guess.
//! With a proxy, all clients are there, so none may notice a single fault.

pub(crate) mod clients;
mod faults;
mod idle;
mod oracles;
mod session_oracles;
mod tests;

use std::ops::Range;
use std::time::Duration;

use quorate_cluster::{Announce, Config, VotePolicy};
use quorate_gateway::{LinkVersion, PipelineOrder};
use quorate_sim::{MS, Outcome, SECOND};
use quorate_stdx::Rng;
use quorate_syncset::Policy;

use crate::Bug;
use crate::directory::{Directory, Persistence, Settings};
use crate::env::{PORT, Pace, Purpose, SEEDS};
use crate::keys::Keys;
use crate::server::{Proxy, Server};
use crate::world::{PROXY_HOST, World};
use clients::{Command, Fate, TOPICS};
use oracles::Replay;

const COPIES: usize = 3;
const CLIENTS: usize = 20;
/// These clients only pop, subscribe, watch or cache. The others send pipelines.
const WORKERS: Range<usize> = 0..4;
const SUBSCRIBERS: Range<usize> = 4..8;
const WATCHERS: Range<usize> = 8..10;
const CACHERS: Range<usize> = 18..20;
/// Time for the cluster to become whole, and for all requests to end.
const RECOVERY: u64 = 90 * SECOND;
/// The longest time between two pipelines: around a fault, and otherwise.
const RUSH: u64 = MS;
const LULL: u64 = 200 * MS;
/// A backlog that holds all that a replica or a subscriber can miss in a run.
const FULL_BACKLOG: u64 = 1000;

struct Store {
    world: World,
    hosts: usize,
    /// Clients use only a few topics, so that they meet.
    topics: [usize; 2],
    /// The present connection of each client.
    connections: Vec<usize>,
    is_storm: bool,
    backlog: u64,
    way: Way,
    /// The first topic was told to move to another shard.
    has_moved: bool,
    /// The proxy speaks as one of the last release.
    has_old_proxy: bool,
    /// So many of ten pipelines are a transaction on both topics.
    transaction_tenths: usize,
}

#[derive(Clone, Copy, PartialEq)]
enum Way {
    Hosts,
    Proxy,
    /// The first fault meets a proxy that has had no request yet.
    IdleProxy,
}

fn play(seed: u64, shards: usize, bug: Option<Bug>, is_traced: bool) -> Outcome {
    play_by(Way::Hosts, seed, shards, bug, is_traced)
}

fn play_by(way: Way, seed: u64, shards: usize, bug: Option<Bug>, is_traced: bool) -> Outcome {
    let mut world = World::new(Rng::new(seed), RECOVERY, bug, is_traced);
    world.quiet_until = u64::MAX;
    world.env.pace = Pace::QUICK;
    let is_storm = seed % 2 == 1;
    let cluster = Config {
        node_timeout: Duration::from_secs(2),
        seeds: SEEDS,
        founds_with_all: true,
        shards,
        replicas: COPIES - 1,
        quick_failover: true,
        // In a store, the balancer's coordinator prevents this. The balancer is off here, because the faults move the slots.
        replica_migration: false,
        vote_policy: VotePolicy::Always,
        announce: Announce { port: PORT, bus_port: PORT, ..Config::default().announce },
        ..Config::default()
    };
    let backlog = if is_storm { world.pick(&[8, 40, FULL_BACKLOG, FULL_BACKLOG]) } else { FULL_BACKLOG };
    let settings = Settings {
        persistence: Persistence::Always,
        is_durable: true,
        policy: Policy { min_replicas: 0, requires_second_copy: true, accepts_loss: false },
        backlog,
        cluster: Some(cluster),
        ..Settings::default()
    };
    let hosts = shards * COPIES;
    for host in 0..hosts {
        *world.directory(host) = Directory::new(settings.clone());
        world.start(host);
    }
    let mut topics = [world.draw(TOPICS), world.draw(TOPICS)];
    let has_old_proxy = way == Way::Proxy && world.one_in(4);
    if shards > 1 && !world.one_in(5) {
        world.env.clients.order = PipelineOrder::Causal;
    }
    let is_causal = world.env.clients.order == PipelineOrder::Causal;
    let transaction_tenths = if is_causal { [0, 3, 7][(seed / 2 % 3) as usize] } else { 0 };
    if transaction_tenths > 0 {
        topics[1] = (topics[0] + TOPICS / shards) % TOPICS;
    }
    let mut store = Store {
        world,
        hosts,
        topics,
        connections: Vec::new(),
        is_storm,
        backlog,
        way,
        has_moved: false,
        has_old_proxy,
        transaction_tenths,
    };
    for client in 0..CLIENTS {
        let connection = store.connect(client);
        store.connections.push(connection);
    }
    let result = store.play();
    store.world.end(result)
}

impl Store {
    fn play(&mut self) -> Result<(), String> {
        self.await_ok(Store::check_whole)?;
        self.world.narrate(|| "the cluster is whole".to_owned());
        for host in 0..self.hosts {
            self.world.at_server(host, |server, env| server.open_client_port(env));
        }
        if self.way != Way::Hosts {
            let version = if self.has_old_proxy { LinkVersion::FEEDS } else { LinkVersion::NEWEST };
            let seed = self.world.draw(self.hosts);
            self.world.proxy = Some(Proxy::new(&self.world.env, seed, version));
            self.world.at_proxy(|_, _| ());
            // Until its seed has answered, that host is the only one that it knows.
            self.world.pass(50 * MS)?;
        }
        if self.way == Way::IdleProxy {
            self.idle()?;
        } else {
            self.work_some(300 * MS, LULL)?;
            self.work(30 * MS, RUSH / 4)?;
        }
        let calm_until = self.world.env.now;
        let stalled_hosts = self.world.hosts_stalled_after(calm_until - session_oracles::DELIVERY_TIME);
        let first_syncs = self.full_syncs();
        let victim = self.suffer()?;
        if self.is_storm {
            for _ in 0..1 + self.world.draw(3) {
                self.suffer()?;
            }
        }
        self.repair();
        self.work(10 * MS, RUSH)?;
        let mut ending = self.await_ok(Store::check_rest);
        if ending.is_ok() && self.is_storm && self.transaction_tenths > 0 {
            self.delay_withdrawal()?;
            ending = self.await_ok(Store::check_rest);
        }
        if self.full_syncs() > first_syncs {
            self.world.narrate(|| "a replica has needed a full sync".to_owned());
        }
        self.replay()?.check()?;
        ending?;
        self.replay()?.check_sessions(self.has_moved.then_some(self.topics[0]), self.is_storm)?;
        self.replay()?.check_starts(calm_until)?;
        if !self.has_old_proxy {
            self.replay()?.check_counts()?;
        }
        // A short backlog is a fault from the start: a subscriber that falls behind it is closed, as on Redis at its buffer's limit.
        if !self.has_old_proxy && self.backlog == FULL_BACKLOG {
            self.replay()?.check_edges(calm_until, &stalled_hosts)?;
        }
        if self.is_storm { Ok(()) } else { oracles::check_unnoticed(&self.world.env.clients, victim) }
    }

    // ---- clients ----------------------------------------------------------------------------------------

    /// Lets time pass while clients send requests, at most `gap` apart.
    fn work(&mut self, time: u64, gap: u64) -> Result<(), String> {
        let until = self.world.env.now + time;
        while self.world.env.now < until {
            let client = self.world.draw(CLIENTS);
            self.send(client);
            // Workers are quicker than producers, so most of them are blocked.
            let worker = self.world.draw(WORKERS.end);
            self.send(worker);
            let pause = 1 + self.world.draw_time(gap);
            self.world.pass(pause.min(until - self.world.env.now))?;
        }
        Ok(())
    }

    fn work_some(&mut self, longest: u64, gap: u64) -> Result<(), String> {
        let time = self.world.draw_time(longest);
        self.work(time, gap)
    }

    fn host_of(&self, client: usize) -> usize {
        if self.way != Way::Hosts { PROXY_HOST } else { client % self.hosts }
    }

    fn connect(&mut self, client: usize) -> usize {
        let host = self.host_of(client);
        let clients = &mut self.world.env.clients;
        let connection = clients.connect(host);
        clients.connections[connection].cache = CACHERS.contains(&client).then(Default::default);
        connection
    }

    fn clients_at(&self, host: usize) -> Vec<usize> {
        (0..CLIENTS).filter(|client| self.host_of(*client) == host).collect()
    }

    fn is_idle(&self, client: usize) -> bool {
        self.awaited_count(client) == 0
    }

    fn awaited_count(&self, client: usize) -> usize {
        self.world.env.clients.connections[self.connections[client]].awaited.len()
    }

    /// An idle client sends its next pipeline.
    fn send(&mut self, client: usize) {
        let host = self.host_of(client);
        // Subscribers don't wait for their confirmations.
        let may_send = self.is_idle(client) || (SUBSCRIBERS.contains(&client) && self.awaited_count(client) < 4);
        if !may_send || (host != PROXY_HOST && !self.world.is_up(host)) {
            return;
        }
        if self.world.env.clients.connections[self.connections[client]].is_closed {
            self.connections[client] = self.connect(client);
        }
        let now = self.world.env.now;
        let may_send_transaction = self.transaction_tenths > 0 && (WATCHERS.end..CACHERS.start).contains(&client);
        if may_send_transaction && self.world.one_in(3) {
            self.delay_share(host);
        }
        if may_send_transaction && self.world.draw(10) < self.transaction_tenths {
            let topics = self.world.pick(&[self.topics, [self.topics[1], self.topics[0]]]);
            self.world.env.clients.send_transaction(now, self.connections[client], topics);
        } else {
            for (topic, command) in self.draw_pipeline(client) {
                self.world.env.clients.send(now, self.connections[client], topic, command);
            }
        }
        self.wake(host);
    }

    /// Lets a gateway read what its clients have sent.
    fn wake(&mut self, host: usize) {
        self.world.at_proxy(|_, _| ());
        if !self.world.is_frozen(host) {
            self.world.at_server(host, |_, _| ());
        }
    }

    /// Lets a client's next share reach one shard a few commits later than the other one, or in a storm much later.
    fn delay_share(&mut self, host: usize) {
        let topic = self.world.pick(&self.topics);
        let longest = if self.is_storm && self.world.one_in(20) { 800 * MS } else { 30 * MS };
        let time = self.world.draw_time(longest);
        self.stall_link(host, topic, time);
    }

    /// The gateway doesn't hear of one share of a transaction. It withdraws the other one while the owners finish both.
    fn delay_withdrawal(&mut self) -> Result<(), String> {
        let client = WATCHERS.end;
        let host = self.host_of(client);
        let [withdrawn, unheard] = self.topics;
        self.connections[client] = self.connect(client);
        let lead = 10 * MS + self.world.draw_time(100 * MS);
        self.stall_link(host, withdrawn, lead);
        self.world.env.clients.send_transaction(self.world.env.now, self.connections[client], self.topics);
        self.wake(host);
        let flight = self.world.draw_time(3 * MS);
        self.world.pass(flight)?;
        self.stall_link(host, unheard, 800 * MS);
        self.world.pass(lead + 20 * MS)?;
        let delay = 200 * MS + self.world.draw_time(300 * MS);
        self.stall_link(host, withdrawn, delay);
        self.world.pass(800 * MS)
    }

    fn stall_link(&mut self, host: usize, topic: usize, time: u64) {
        if let Some(owner) = self.owner(topic).filter(|owner| *owner != host) {
            self.world.stall_from(host, owner, time, |purpose| purpose == Purpose::Gateway);
        }
    }

    fn draw_pipeline(&mut self, client: usize) -> Vec<(usize, Command)> {
        use Command::{Exec, Get, Incr, Pop, Push, Script, Subscribe, Unsubscribe, Wait, Watch};
        let world = &mut self.world;
        let connection = self.connections[client];
        let mut topic = if world.one_in(4) { self.topics[1] } else { self.topics[0] };
        if WORKERS.contains(&client) {
            return vec![(topic, Pop)];
        }
        if CACHERS.contains(&client) {
            let cache = &world.env.clients.connections[connection].cache;
            let is_cached = cache.as_ref().is_some_and(|cache| cache.contains_key(&topic));
            return if is_cached { Vec::new() } else { vec![(topic, Get)] };
        }
        if SUBSCRIBERS.contains(&client) {
            let mut calls = world.env.clients.calls.iter();
            let last = calls.rfind(|call| call.connection == connection && call.request.topic == topic);
            if last.is_none_or(|call| call.request.command == Unsubscribe) {
                let is_idle = world.env.clients.connections[connection].awaited.is_empty();
                let before: &[Command] = if is_idle { world.pick(&[&[][..], &[], &[Get]]) } else { &[] };
                return before.iter().chain(&[Subscribe]).map(|command| (topic, *command)).collect();
            }
            let ending: &[Command] =
                world.pick(&[&[][..], &[], &[], &[Unsubscribe], &[Unsubscribe], &[Unsubscribe, Subscribe]]);
            return ending.iter().map(|command| (topic, *command)).collect();
        }
        if WATCHERS.contains(&client) {
            // This topic shares the shard of the first one, and mostly has no other writers.
            let topic = self.topics[0] ^ 1;
            let last = world.env.clients.calls.iter().rfind(|call| call.connection == connection);
            let watches = last.is_some_and(|call| call.request.command == Watch && call.fate == Fate::Answered(0));
            return vec![(topic, if watches { Exec } else { Watch })];
        }
        if self.hosts > COPIES && world.one_in(3) {
            let topics = world.shuffled(self.topics.to_vec());
            return topics.into_iter().map(|topic| (topic, Get)).collect();
        }
        if self.hosts > COPIES && world.one_in(2) {
            let topics = world.shuffled(self.topics.to_vec()).into_iter().cycle().take(3 + world.draw(3));
            return topics.map(|topic| (topic, world.pick(&[Get, Incr, Incr, Incr, Incr, Incr, Push, Push]))).collect();
        }
        let mut pipeline = Vec::new();
        for _ in 0..world.pick(&[1, 1, 3, 5]) {
            pipeline.push((topic, world.pick(&[Get, Get, Get, Incr, Incr, Push, Exec, Exec, Script, Script])));
            if world.one_in(2) {
                topic = world.pick(&self.topics);
            }
        }
        if world.one_in(8) {
            pipeline.push((topic, Wait));
        }
        pipeline
    }

    // ---- checks -----------------------------------------------------------------------------------------

    /// The primary of a topic. Of several, the one with the latest term.
    fn owner(&self, topic: usize) -> Option<usize> {
        let term = |host: usize| {
            let (term, _) = self.world.server(host).filter(|server| server.serves_topic(topic))?.rule()?;
            Some((term, host))
        };
        (0..self.hosts).filter_map(term).max().map(|(_, host)| host)
    }

    fn full_syncs(&self) -> u64 {
        (0..self.hosts).filter_map(|host| self.world.server(host)).map(Server::full_syncs).sum()
    }

    fn replay(&self) -> Result<Replay<'_>, String> {
        let dataset = |topic| Some(self.world.server(self.owner(topic)?)?.keys());
        let datasets: Option<Vec<&Keys>> = (0..TOPICS).map(dataset).collect();
        Ok(Replay::new(&self.world.env.clients, &datasets.ok_or("a topic has no primary")?))
    }

    fn check_whole(&self) -> Result<(), String> {
        for host in 0..self.hosts {
            let server = self.world.server(host).expect("all hosts run");
            let followers = self.replicas_of(host).len();
            let leads_all =
                server.rule().is_some_and(|(_, replicas)| followers == COPIES - 1 && replicas.len() == followers);
            let has_role = if server.state().leads() {
                leads_all && server.has_committed_all()
            } else {
                server.source().is_some()
            };
            let is_member = has_role && server.has_all_writes() && !self.world.is_frozen(host);
            if !is_member || !server.cluster().is_some_and(|node| node.is_ok() && node.info().voters == self.hosts) {
                return Err(format!("host {host} has no part in the cluster"));
            }
        }
        Ok(())
    }

    fn check_rest(&self) -> Result<(), String> {
        self.check_whole()?;
        if self.world.stalled.values().any(|until| *until + 20 * MS > self.world.env.now) {
            return Err("old messages are on their way".to_owned());
        }
        let mut servers = (0..self.hosts).filter_map(|host| self.world.server(host));
        if servers.any(|server| server.has_prepared_share()) {
            return Err("a share never runs".to_owned());
        }
        let replay = self.replay()?;
        replay.check_last_messages()?;
        replay.check_caches()?;
        replay.find_stuck().map_or(Ok(()), |call| Err(format!("a request never ends: {call:?}")))
    }

    fn await_ok(&mut self, check: fn(&Store) -> Result<(), String>) -> Result<(), String> {
        let deadline = self.world.env.now + RECOVERY;
        loop {
            self.world.pass(100 * MS)?;
            let result = check(self);
            if result.is_ok() || self.world.env.now > deadline {
                return result;
            }
        }
    }
}
