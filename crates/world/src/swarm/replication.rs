//! Plain replication between servers that behave like Redis: they state no lineage, and set nothing aside.
//!
//! Orders, crashes and broken links meet slow and failing snapshots. `server/audit.rs` checks each decision, and in the end
//! all servers must have the same data.

use std::time::Duration;

use quorate_replication::{Authority, Config, Order, Planted};
use quorate_sim::{Delay, MS, Mix, Outcome, SECOND, assert_all_pass, assert_caught, assert_reached, assert_replays};
use quorate_stdx::{Rng, seeds};

use crate::Bug;
use crate::directory::{Persistence, Settings};
use crate::env::{Pace, primary_at};
use crate::server::{Audit, Server};
use crate::world::{Stop, World};

/// The servers are the first hosts.
struct Swarm {
    world: World,
    servers: usize,
}

fn play(seed: u64, planted: Option<Planted>, is_traced: bool) -> Outcome {
    // The faults have all the writes.
    let mut world = World::new(Rng::new(seed), 100 * SECOND, planted.map(Bug::Replication), is_traced);
    world.quiet_until = u64::MAX;
    world.env.audit = Some(Audit::default());
    let mut swarm = Swarm { servers: 2 + world.draw(3), world };
    let result = swarm.deploy().and_then(|()| swarm.disturb()).and_then(|()| swarm.heal());
    swarm.world.end(result)
}

/// Each gets a random server.
type Fault = fn(&mut Swarm, usize);

/// The faults and orders, each with the maximum of its weight.
const FAULTS: [(u64, Fault); 15] = [
    (60, |swarm, host| {
        for _ in 0..1 + swarm.world.draw(4) {
            swarm.write(host, 0, 0);
        }
    }),
    (20, |swarm, host| {
        let replicas = 1 + swarm.world.draw(2);
        let timeout = 100 * MS + swarm.world.draw_time(2 * SECOND);
        swarm.write(host, replicas, timeout);
    }),
    (10, |swarm, host| {
        let other = swarm.any();
        swarm.world.reset_links(host, other);
    }),
    (5, |swarm, host| {
        let other = swarm.any();
        swarm.world.cut(host, other);
    }),
    (8, |swarm, _| swarm.world.heal()),
    (6, |swarm, host| swarm.stop(host, Stop::Kill)),
    (12, |swarm, _| swarm.start_all()),
    (4, |swarm, host| _ = swarm.world.at_server(host, |server, _| server.save())),
    (4, |swarm, host| {
        swarm.stop(host, Stop::Clean);
        swarm.world.start(host);
    }),
    (6, Swarm::fail_over),
    (20, |swarm, _| swarm.interrupt()),
    (2, |swarm, host| swarm.order(host, Order::AbortFailover)),
    (4, |swarm, host| swarm.order(host, Order::Lead)),
    (6, |swarm, host| {
        let to = swarm.any();
        let by = swarm.world.pick(&[Authority::Operator, Authority::Standing, Authority::Standing]);
        if to != host {
            swarm.follow(host, to, by);
        }
    }),
    (6, |swarm, host| swarm.hold_writes(host, swarm.world.server(host).is_some_and(|server| !server.holds_writes()))),
];

impl Swarm {
    fn deploy(&mut self) -> Result<(), String> {
        let world = &mut self.world;
        world.env.net.delay = Delay { least: 100 + world.draw_time(3 * MS), jitter: world.pick(&[0, MS, 30 * MS]) };
        let mut duration = || world.pick(&[MS, MS, 50 * MS, 50 * MS, 2 * SECOND, 2 * SECOND, 2 * SECOND, 8 * SECOND]);
        world.env.pace = Pace { snapshot: duration(), transfer: duration(), load: duration(), ..Pace::QUICK };
        world.env.odds.failed_snapshot = world.pick(&[0, 0, 5]);
        world.env.odds.unapplied = world.pick(&[0, 0, 0, 30]);
        let mut config = Config {
            timeout: Duration::from_secs(world.pick(&[3, 4, 5, 6])),
            ping_period: Duration::from_secs(1),
            diskless: world.one_in(2),
            diskless_delay: world.one_in(3).then(|| Duration::from_micros(world.draw_time(1500 * MS))),
            diskless_max_replicas: world.draw(3),
            backlog_ttl: Duration::from_secs(world.pick(&[0, 2, 3600])),
            min_replicas: world.draw(2),
            max_lag: Duration::from_secs(2),
            ..Config::default()
        };
        let strictness = world.draw(8);
        config.refuse_empty_primary = strictness > 0;
        config.keeps_refusing = strictness > 3;
        let settings = Settings {
            persistence: world.pick(&[Persistence::Snapshot, Persistence::Always]),
            backlog: world.pick(&[0, 6, 30, 600]),
            hides_lineage: true,
            replication: Some(config),
            ..Settings::default()
        };
        world.narrate(|| format!("{settings:?}"));
        for host in 0..self.servers {
            self.world.directory(host).settings = settings.clone();
            self.world.boot(host)?;
        }
        for host in 1..self.servers {
            let to = if self.world.one_in(4) { host - 1 } else { 0 };
            self.follow(host, to, Authority::Operator);
        }
        Ok(())
    }

    fn disturb(&mut self) -> Result<(), String> {
        let mix = Mix::draw(&mut self.world.env.dice, &FAULTS.map(|(most, _)| most), 20);
        for _ in 0..30 + self.world.draw(50) {
            let pause = self.world.pick(&[2 * MS, 20 * MS, 300 * MS, SECOND]);
            // A server that has just started must load its files first.
            self.world.pass(Pace::QUICK.start)?;
            self.world.pass_some(pause)?;
            let (_, fault) = FAULTS[mix.pick(&mut self.world.env.dice)];
            let host = self.any();
            fault(self, host);
        }
        Ok(())
    }

    fn any(&mut self) -> usize {
        self.world.draw(self.servers)
    }

    fn failover_state(&self, host: usize) -> Option<&'static str> {
        Some(self.world.server(host)?.replication().view(self.world.clock_at(host)).failover)
    }

    /// Writes a new key. With `replicas`, a WAIT follows.
    fn write(&mut self, host: usize, replicas: usize, timeout: u64) {
        self.world.at_server(host, |server, env| {
            env.ledger.attempts += 1;
            let key = env.ledger.attempts;
            if server.serves(key) {
                server.write(env, key);
            }
            if replicas > 0 && server.keys().has(key) {
                server.wait(env, key, replicas, timeout);
            }
        });
    }

    fn order(&mut self, host: usize, order: Order) {
        self.world.at_server(host, |server, env| server.order(env, order));
    }

    fn follow(&mut self, host: usize, to: usize, by: Authority) {
        self.order(host, Order::Follow { to: primary_at(to), by });
    }

    /// A server never has both kinds of handover.
    fn fail_over(&mut self, host: usize) {
        let target = self.world.one_in(2).then(|| primary_at(self.any()));
        let timeout = (!self.world.one_in(3)).then(|| Duration::from_micros(MS + self.world.draw_time(3 * SECOND)));
        let force = self.world.one_in(3);
        if self.world.server(host).is_some_and(|server| !server.holds_writes()) {
            self.order(host, Order::Failover { target, force, timeout });
        }
    }

    fn hold_writes(&mut self, host: usize, held: bool) {
        if self.failover_state(host) == Some("no-failover") {
            self.world.at_server(host, |server, _| server.hold_writes(held));
        }
    }

    /// Resets the link of a server that hands over, or crashes its target, when the answer may be on its way.
    fn interrupt(&mut self) {
        let hands_over = |host: &usize| self.failover_state(*host) == Some("failover-in-progress");
        let Some(host) = (0..self.servers).find(hands_over) else { return self.fail_over(0) };
        let target = self.world.server(host).and_then(Server::primary).expect("it follows its target");
        if self.world.one_in(3) { self.stop(target, Stop::Kill) } else { self.world.reset_links(host, target) }
    }

    fn stop(&mut self, host: usize, how: Stop) {
        self.world.at_server(host, |server, _| server.rewrite_config());
        self.world.stop(host, how);
    }

    /// Starts the servers with their files, with files that state no offset, or without any.
    fn start_all(&mut self) {
        let damage = self.world.draw(3);
        for host in 0..self.servers {
            if let Some(mut image) = self.world.resting_directory(host).map(|directory| directory.data.read().clone()) {
                if damage == 1
                    && let Some(image) = &mut image
                {
                    image.position = None;
                }
                self.world.directory(host).save(image.filter(|_| damage != 2));
                self.world.start(host);
            }
        }
    }

    /// Ends all faults, and chooses a primary as an operator would.
    fn heal(&mut self) -> Result<(), String> {
        self.world.heal();
        self.world.env.odds.unapplied = 0;
        self.world.env.pace = Pace::QUICK;
        self.start_all();
        self.world.pass(Pace::QUICK.start)?;
        for host in 0..self.servers {
            self.hold_writes(host, false);
            self.order(host, Order::AbortFailover);
        }
        // A PSYNC FAILOVER that is on its way promotes the server that it reaches, whatever was ordered before.
        self.world.pass(SECOND)?;
        let primary = self.any();
        self.order(primary, Order::Lead);
        for host in (0..self.servers).filter(|host| *host != primary) {
            // A repeated order to follow the same primary gives no new consent. So let the server lead first.
            if self.world.server(host).and_then(Server::primary) == Some(primary) {
                self.order(host, Order::Lead);
            }
            self.follow(host, primary, Authority::Operator);
        }
        self.converge(primary)?;
        self.write(primary, self.servers - 1, 5 * SECOND);
        self.converge(primary)
    }

    fn converge(&mut self, primary: usize) -> Result<(), String> {
        for _ in 0..60 {
            self.world.pass(777 * MS)?;
            // The operator reads in the log that a dataset was refused, and repeats the order to accept it.
            for host in 0..self.servers {
                if self.world.server(host).is_some_and(|server| server.replication().refuses()) {
                    self.follow(host, primary, Authority::Operator);
                }
            }
            let state = |host| self.world.server(host).map(|it| (it.offset(), it.digest(), it.keys().len()));
            let leads = |host| self.world.server(host).is_some_and(|server| server.state().leads());
            if (0..self.servers).all(|host| state(host) == state(primary) && leads(host) == (host == primary)) {
                return Ok(());
            }
        }
        Err(format!("the servers don't converge to host {primary}"))
    }
}

#[test]
fn replicas_keep_a_prefix_under_faults_and_converge_when_they_end() {
    assert_all_pass(seeds(250), |seed, is_traced| play(seed, None, is_traced));
}

#[test]
fn a_primary_that_restarts_from_an_empty_snapshot_of_the_same_history_replaces_nothing() {
    assert_all_pass(93_002_389..93_002_390, |seed, is_traced| play(seed, None, is_traced));
}

#[test]
fn each_planted_bug_is_caught() {
    for (bug, property) in [
        (Planted::KeepsIdOnPromotion, "prefix"),
        (Planted::ForgetsTheLimit, "prefix"),
        (Planted::CountsUnacknowledged, "WAIT"),
        (Planted::ClaimsForeignHistory, "claims the history"),
        (Planted::TakesOverForAnybody, "never had"),
        (Planted::GoesOnAfterHalf, "prefix"),
        (Planted::IgnoresHold, "while writes are held"),
        (Planted::LoadsEmptiness, "empty"),
    ] {
        assert_caught(bug, 3000, property, |seed, bug| play(seed, bug, false).0);
    }
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    assert_replays([1, 2, 3, 500, 1_000_000], 100, |seed| play(seed, None, true).1);
}

#[test]
fn the_seeds_reach_every_corner_that_has_a_name() {
    let corners = [
        "Diverged",
        "ForeignHistory",
        "Trimmed",
        "Ahead",
        "Continues",
        "Refuse",
        "KeepAlive",
        "HistoryChanged",
        "DataReplaced",
        "RoleChanged",
        "Silent",
        "Stuck",
        "SnapshotFailed",
        "TimedOut",
        "Met",
        "BacklogReleased",
        "GoodReplicas",
        "OfferRefused",
        "Unapplied",
        "Empty",
        "StartedEmpty",
        "AbortLoad",
        "Failover(Synced",
        "Failover(Forced",
        "Failover(Aborted",
        "Failover(Unanswered",
        "Failover(Done",
        "Failover(Received",
        "rejected psync",
        "Continued { renamed: Some",
        "Continued { renamed: None",
        "phase: Loading",
        "phase: Receiving",
        "phase: Handshake",
        "phase: Awaiting",
        "phase: Connecting",
    ];
    assert_reached(0..1100, &corners, |seed| play(seed, None, true).1);
}
