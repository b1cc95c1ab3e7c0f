//! Single faults at the worst moment: right after the start, in the middle of an election, or at all processes at once.

use std::time::Duration;

use quorate_replication::{Authority, Config, Order};
use quorate_sim::{Delay, MS, SECOND};

use super::Deployment;
use crate::env::primary_at;
use crate::sentinel::NAME;
use crate::world::Stop;

/// Number of events at the beginning of an election after each of which a disk is lost, in one of as many runs.
const STEPS: u64 = 200;
/// The time in which the Sentinels of a new deployment meet.
const MET: u64 = 200 * MS;
/// Maximum time until a silent primary is found down. The phase of the PINGs is random.
const SILENCE_MAX: u64 = 1400 * MS;
/// Maximum time from this until all Sentinels name another primary.
const ELECTION_MAX: u64 = 100 * MS;
/// Additional time if another Sentinel has not reported to a new one.
const REPORTS_MAX: u64 = 1300 * MS;
/// After an outage, all servers are back within this time, which is less than the Sentinels wait for a replica.
const RETURN: u64 = 6 * SECOND;
/// A replica may load for longer than that wait.
const LOADING_MAX: u64 = 25 * SECOND;
/// Sentinels may come much later, so that the first ones can't elect a leader for a long time.
const SENTINELS_RETURN: u64 = 40 * SECOND;
/// Interval between two looks at the deployment. A lease lasts longer.
const LOOK: u64 = 10 * MS;

impl Deployment {
    /// Plays a fault in the first moments of a deployment, or later. A failover must always be fast.
    pub(super) fn fail_early(&mut self) -> Result<(), String> {
        self.found(4)?;
        // In some seeds, two Sentinels never reach each other. Then one of them is missing to the other, if it is new.
        let first = self.sentinel_hosts().start;
        let is_cut = self.one_in(4);
        let is_spread = self.one_in(3);
        if is_cut {
            self.cut(first, first + 1);
        }
        for host in self.sentinel_hosts() {
            self.start_newcomer(host);
            if is_spread && self.one_in(2) {
                self.pass_some(5 * SECOND)?;
            }
        }
        let wait = match self.draw(4) {
            0 => self.draw_time(20 * MS),
            1 => 11 * SECOND + self.draw_time(SECOND),
            _ => MET + self.draw_time(3 * SECOND),
        };
        self.pass(wait)?;
        let are_complete = wait >= MET && !is_cut;
        let have_met = self.have_met();
        if are_complete && !self.files(0).settings.hides_lease && !self.is_confirmed(0) {
            return Err(format!("no majority renews the lease after {} ms", wait / MS));
        }
        if are_complete && !have_met {
            return Err(format!("the Sentinels have not met after {} ms", wait / MS));
        }
        if self.one_in(2) {
            // It runs on the machine of the primary. The others are a majority that can reach each other.
            let host = if is_cut { first } else { self.any_sentinel() };
            self.stop(host, Stop::Kill);
        }
        let limit = self.strike() + ELECTION_MAX + if are_complete { 0 } else { REPORTS_MAX };
        if wait >= MET || have_met {
            self.await_successor(limit)?;
        }
        self.recover()
    }

    /// Whether each Sentinel knows all others and the replicas. Before that, a failover may be impossible.
    fn have_met(&self) -> bool {
        self.watchers().all(|watcher| {
            watcher.machine.peers(NAME).is_some_and(|peers| peers.len() == self.sentinels - 1)
                && watcher.machine.replicas(NAME).is_some_and(|replicas| !replicas.is_empty())
        })
    }

    /// Stops the first primary in one of three ways. Returns the maximum time until the Sentinels notice it.
    fn strike(&mut self) -> u64 {
        let how = self.pick(&[Some(Stop::Kill), Some(Stop::Power), None]);
        match how {
            Some(how) => self.stop(0, how),
            None => self.isolate(&[0]),
        }
        if how == Some(Stop::Kill) { 5 * MS } else { SILENCE_MAX }
    }

    fn await_successor(&mut self, limit: u64) -> Result<(), String> {
        for _ in 0..limit / LOOK {
            self.pass(LOOK)?;
            if self.watchers().all(|watcher| watcher.primary().is_some_and(|host| host != 0)) {
                return Ok(());
            }
        }
        Err(format!("the primary is not replaced within {} ms", limit / MS))
    }

    /// The primary fails while the network splits an even number of Sentinels. Each half has a replica and the quorum.
    pub(super) fn fail_between_halves(&mut self) -> Result<(), String> {
        let half = self.pick(&[1, 2]);
        self.sentinels = 2 * half;
        self.watch.quorum = 1 + self.draw(half) as u32;
        self.found(4)?;
        self.start_sentinels();
        self.pass(4 * SECOND)?;
        let mut side = vec![1];
        side.extend(self.sentinel_hosts().take(half));
        self.isolate(&side);
        self.strike();
        self.pass(10 * SECOND)?;
        if let Some((host, _)) = self.primaries().find(|(host, _)| *host != 0) {
            return Err(format!("{half} of {} Sentinels have promoted host {host}", self.sentinels));
        }
        self.recover()
    }

    /// Plays the crash of a primary just after the disks of all Sentinels have become slow.
    pub(super) fn fail_with_slow_disks(&mut self) -> Result<(), String> {
        self.found(0)?;
        self.start_sentinels();
        self.pass(4 * SECOND)?;
        let write = 100 * MS + self.draw_time(300 * MS);
        self.env.sentinel_disk = Some(Delay { least: write, jitter: 0 });
        self.stop(0, Stop::Kill);
        self.await_successor(12 * SECOND)?;
        // All may stand before they are asked. After that split, they must wait for each other.
        let candidacies = self.elections().candidacies.len();
        if candidacies > self.sentinels + 1 {
            return Err(format!("a failover needs {candidacies} candidacies if a write takes {} ms", write / MS));
        }
        Ok(())
    }

    /// Replaces a Sentinel by one without its disk during an election. Successive seeds do so at successive events.
    pub(super) fn lose_disk(&mut self, seed: u64) -> Result<(), String> {
        self.found(8)?;
        self.start_sentinels();
        self.pass(2 * SECOND)?;
        // The Sentinel with the greatest id is never the first candidate, so it often votes for another one.
        let last = self.sentinel_hosts().max_by_key(|host| self.sentinel(*host).map(|it| it.machine.id()));
        let lost = last.filter(|_| self.one_in(2)).unwrap_or_else(|| self.any_sentinel());
        let others = Vec::from_iter(self.sentinel_hosts().filter(|host| *host != lost));
        if !self.one_in(4) {
            // Each half of the others gets a candidate for the next election.
            for (index, one) in others.iter().enumerate() {
                for other in others.iter().skip(index + 1).step_by(2) {
                    self.cut(*one, *other);
                }
            }
            self.pass(3 * SECOND)?;
        }
        self.strike();
        let limit = self.env.now + 10 * SECOND;
        while self.elections().candidacies.is_empty() && self.step(limit)? {}
        if !self.one_in(4) {
            // The replicas answer late. So the leader can't end the election of another candidate by a promotion.
            for host in 1..self.servers {
                self.freeze(host, 400 * MS);
            }
        }
        for _ in 0..seed % STEPS {
            self.step(u64::MAX)?;
        }
        self.start_newcomer(lost);
        match self.draw(4) {
            // The new Sentinel can't hear one of the others, so it has to wait.
            0 => self.isolate(&others[..1]),
            // Another one is replaced when the first one takes part again.
            1 => {
                self.pass(12 * SECOND)?;
                self.start_newcomer(others[0]);
            }
            _ => {}
        }
        self.pass_some(15 * SECOND)?;
        self.recover()
    }

    /// All processes stop and return in any order, but the primary has lost its data. It must never get the leases that it needs
    /// for a write, and a server with the keys must lead in the end.
    pub(super) fn lose_data(&mut self) -> Result<(), String> {
        self.found(1)?;
        for host in self.sentinel_hosts() {
            self.start_newcomer(host);
        }
        self.pass(3 * SECOND)?;
        for host in 0..self.sentinel_hosts().end {
            self.stop(host, Stop::Kill);
        }
        self.elections().end_leases(0);
        self.quiet_until = u64::MAX;
        // One of the replicas may have lost its data too.
        let also_empty = self.world.draw(2 * self.servers);
        let mut loaded = 0;
        for (at, host) in self.draw_returns(also_empty) {
            self.watch_until(at)?;
            if host < self.servers && [0, also_empty].contains(&host) {
                self.wipe(host);
            } else if host < self.servers {
                let longest = self.pick(&[MS, SECOND, LOADING_MAX]);
                self.env.hardware[host].load = self.draw_time(longest);
            }
            loaded = loaded.max(at + self.env.hardware[host].load);
            self.start(host);
        }
        self.watch_until(loaded + 3 * SECOND)?;
        self.recover()?;
        self.empty_primaries().next().map_or(Ok(()), |host| Err(format!("host {host} leads without the data")))
    }

    /// The replicas miss writes, each for a reason of its own. Then the primary restarts within its timeout, and must stay.
    pub(super) fn restart_beside_stale_replicas(&mut self) -> Result<(), String> {
        self.found(2)?;
        self.watch.down_after = Duration::from_secs(10);
        self.start_sentinels();
        self.pass(2 * SECOND)?;
        // After its first seconds, a Sentinel seldom reads INFO.
        self.pass_some(15 * SECOND)?;
        for replica in 1..self.servers {
            match self.draw(3) {
                0 => self.stop(replica, Stop::Kill),
                1 => self.cut(0, replica),
                _ => {
                    self.cut(replica, 0);
                    self.at_server(replica, |server, env| server.command(env, Order::Lead));
                }
            }
        }
        self.write();
        self.pass_some(2 * SECOND)?;
        self.stop(0, Stop::Kill);
        self.quiet_until = u64::MAX;
        for replica in 1..self.servers {
            self.start(replica);
        }
        self.pass_some(6 * SECOND)?;
        self.boot(0)?;
        self.pass(4 * SECOND)?;
        let is_kept = self.watchers().all(|watcher| watcher.primary() == Some(0));
        if is_kept { Ok(()) } else { Err("the primary is not kept".to_owned()) }
    }

    pub(super) fn fail_beside_foreign(&mut self) -> Result<(), String> {
        self.found(0)?;
        self.start_sentinels();
        self.pass(2 * SECOND)?;
        self.bring_foreign_data(1)?;
        self.pass(2 * SECOND)?;
        self.strike();
        self.await_successor(12 * SECOND)?;
        let is_right = self.watchers().all(|watcher| watcher.primary() == Some(2));
        if is_right { Ok(()) } else { Err("the foreign data lead".to_owned()) }
    }

    /// The primary restarts empty while one replica has foreign data. The other replica must take over.
    pub(super) fn lose_data_beside_foreign(&mut self) -> Result<(), String> {
        self.found(1)?;
        self.start_sentinels();
        self.pass(2 * SECOND)?;
        self.bring_foreign_data(1)?;
        self.pass(2 * SECOND)?;
        self.quiet_until = u64::MAX;
        self.stop(0, Stop::Kill);
        self.start_server(0, false);
        self.await_successor(12 * SECOND)?;
        let is_right = self.watchers().all(|watcher| watcher.primary() == Some(2));
        if is_right { self.recover() } else { Err("the foreign data lead".to_owned()) }
    }

    /// The same, but the other replica has priority 0. None may take over, however long the primary stays empty.
    pub(super) fn lose_data_beside_excluded(&mut self) -> Result<(), String> {
        self.found(0)?;
        self.directory(2).settings.replication = Some(Config { priority: 0, ..Config::default() });
        self.at_server(2, |server, env| server.reconfigure(env));
        self.start_sentinels();
        self.pass(2 * SECOND)?;
        self.bring_foreign_data(1)?;
        self.quiet_until = u64::MAX;
        self.pass(2 * SECOND)?;
        self.stop(0, Stop::Kill);
        self.start_server(0, false);
        self.pass(35 * SECOND)?;
        let is_right = self.watchers().all(|watcher| watcher.primary() == Some(0));
        if is_right { Ok(()) } else { Err("the empty primary is not kept".to_owned()) }
    }

    /// The primary restarts with old files, just after a promotion that was no part of a failover.
    pub(super) fn lose_writes_beside_stray(&mut self) -> Result<(), String> {
        self.servers = 2;
        self.found(0)?;
        self.start_sentinels();
        self.pass(2 * SECOND)?;
        let old = self.copy_directory(0);
        self.pass(4 * SECOND)?;
        self.at_server(1, |server, env| server.command(env, Order::Lead));
        // With new links, the Sentinels see its role at once.
        for host in self.sentinel_hosts() {
            self.reset_links(host, 1);
        }
        self.pass(SECOND)?;
        self.stop(0, Stop::Kill);
        *self.directory(0) = old;
        self.quiet_until = u64::MAX;
        self.boot(0)?;
        if self.files(0).settings.mimics_redis {
            // Hellos count as writes on both sides, so nothing is proven.
            return self.recover();
        }
        self.await_successor(3 * SECOND)
    }

    /// The primary takes writes that its replica misses, and restarts twice while nobody reaches it. It must stay the primary.
    pub(super) fn restart_twice_unseen(&mut self) -> Result<(), String> {
        self.servers = 2;
        self.found(0)?;
        self.start_sentinels();
        self.pass(2 * SECOND)?;
        self.isolate(&[0]);
        for _ in 0..2 {
            self.write();
            self.stop(0, Stop::Kill);
            self.boot(0)?;
            self.pass(LOOK)?;
        }
        // The Sentinels are quicker than the replica, which would catch up otherwise.
        self.heal();
        self.cut(0, 1);
        self.pass(4 * SECOND)?;
        let is_kept = self.watchers().all(|watcher| watcher.primary() == Some(0));
        if is_kept { self.recover() } else { Err("the primary is not kept".to_owned()) }
    }

    /// The primary has a write that its replicas lack, and then follows one of them. The cycle has two or three servers.
    pub(super) fn follow_in_cycle(&mut self) -> Result<(), String> {
        self.found(0)?;
        self.start_sentinels();
        self.pass(2 * SECOND)?;
        self.quiet_until = u64::MAX;
        for replica in 1..self.servers {
            self.reset_links(0, replica);
            self.cut(0, replica);
        }
        self.write();
        self.order_to_follow(0, 1);
        if self.one_in(2) {
            self.order_to_follow(1, 2);
        }
        self.pass(25 * SECOND)?;
        self.recover()
    }

    /// The primary begins another dataset, which only one replica gets. That one is promoted by hand before the primary fails.
    pub(super) fn fail_beside_abandoned_data(&mut self) -> Result<(), String> {
        self.found(0)?;
        self.start_sentinels();
        self.pass(2 * SECOND)?;
        for host in 0..self.servers {
            self.stop(host, Stop::Kill);
        }
        self.start_server(0, false);
        self.pass(15 * SECOND)?;
        self.cut(0, 2);
        self.start_server(1, false);
        self.start_server(2, true);
        self.order_to_follow(1, 0);
        self.pass(3 * SECOND)?;
        self.at_server(1, |server, env| server.command(env, Order::Lead));
        self.stop(0, Stop::Kill);
        self.await_successor(12 * SECOND)?;
        let is_right = self.watchers().all(|watcher| watcher.primary() == Some(1));
        if is_right { Ok(()) } else { Err("the abandoned data lead".to_owned()) }
    }

    /// The only replica is promoted by hand and takes writes. Then the primary restarts empty.
    pub(super) fn lose_data_beside_stray(&mut self) -> Result<(), String> {
        self.servers = 2;
        self.found(0)?;
        self.start_sentinels();
        self.pass(2 * SECOND)?;
        self.at_server(1, |server, env| server.command(env, Order::Lead));
        for host in self.sentinel_hosts() {
            self.reset_links(host, 1);
        }
        self.pass(3 * SECOND)?;
        self.quiet_until = u64::MAX;
        self.stop(0, Stop::Kill);
        self.start_server(0, false);
        self.await_successor(12 * SECOND)
    }

    fn order_to_follow(&mut self, host: usize, source: usize) {
        let order = Order::Follow { to: primary_at(source), by: Authority::Operator };
        self.at_server(host, |server, env| server.command(env, order));
    }

    /// The time at which each host returns, in their order.
    fn draw_returns(&mut self, also_empty: usize) -> Vec<(u64, usize)> {
        let of_servers = self.pick(&[20 * MS, SECOND, RETURN]);
        let of_sentinels = self.pick(&[of_servers, SENTINELS_RETURN]);
        let mut returns = Vec::new();
        for host in 0..self.sentinel_hosts().end {
            let spread = if host < self.servers { of_servers } else { of_sentinels };
            returns.push((self.env.now + self.draw_time(spread), host));
        }
        if (1..self.servers).contains(&also_empty) {
            // While it is the only server that the Sentinels reach, they would rightly promote it.
            let others = (1..self.servers).filter(|host| *host != also_empty).map(|host| returns[host].0);
            returns[also_empty].0 = returns[also_empty].0.max(others.min().unwrap_or(0) + SECOND);
        }
        returns.sort_unstable();
        returns
    }

    fn empty_primaries(&self) -> impl Iterator<Item = usize> {
        self.primaries().filter(|(_, server)| server.keys().is_empty()).map(|(host, _)| host)
    }

    /// Lets time pass, and fails as soon as a server without the data has the leases of a majority.
    fn watch_until(&mut self, end: u64) -> Result<(), String> {
        while self.env.now < end {
            self.pass(LOOK.min(end - self.env.now))?;
            if let Some(host) = self.empty_primaries().find(|host| self.is_confirmed(*host)) {
                return Err(format!("host {host} may take writes without the data"));
            }
        }
        Ok(())
    }
}
