//! An outage of one shard: all processes stop, and return in any order, some with a lost or an old directory.
//!
//! The operator runs only the commands that `quorate status` prints, and the shard must become whole again. Meanwhile, no server may
//! drop an acknowledged write (`server/lineage.rs`), and no lineage may claim writes that its copy lacks.

use quorate_replication::{Authority, Order};
use quorate_sim::{MS, Outcome, SECOND};
use quorate_stdx::{Relation, Rng};
use quorate_topology::recovery::{self, Copy, Plan, Step, Watch};
use quorate_topology::{Address, Info};

use super::Day;
use crate::Bug;
use crate::directory::{Directory, Image, Persistence, Settings};
use crate::env::{PORT, host_at, ip_of, primary_at};
use crate::keys::Keys;
use crate::sentinel::NAME;
use crate::world::{Stop, World};

/// Interval between two runs of `quorate status`.
const LOOK: u64 = 500 * MS;
/// The operator acts when the outage has lasted for this time, and again after as much more.
const TIMEOUT: u64 = 12 * SECOND;
/// Time for the shard to become whole, with all that the operator does.
const RECOVERY: u64 = 150 * SECOND;

pub(crate) fn play(seed: u64, bug: Option<Bug>, is_traced: bool) -> Outcome {
    let mut world = World::new(Rng::new(seed), 200 * MS, bug, is_traced);
    let has_sentinels = world.draw(6) == 0;
    let mut day = Day::deploy(world, has_sentinels);
    let result = day.play_outage();
    day.world.end(result)
}

pub(crate) fn address(host: usize) -> Address {
    Address { host: ip_of(host), port: PORT }
}

/// The host of a step, and its command. A backup has none.
pub(crate) fn words_of(step: &Step) -> (usize, Vec<&str>) {
    match step {
        Step::BackUp(at) => (host_at(&at.host), Vec::new()),
        Step::Command(at, words) => (host_at(&at.host), words.iter().map(String::as_str).collect()),
    }
}

impl Day {
    fn processes(&self) -> Vec<usize> {
        [&self.servers[..], &self.sentinels, &self.settings.witnesses].concat()
    }

    fn directories(&mut self) -> Vec<Directory> {
        self.processes().into_iter().map(|host| self.world.copy_directory(host)).collect()
    }

    fn play_outage(&mut self) -> Result<(), String> {
        let first: Vec<Directory> = self.directories().into_iter().map(|directory| directory.emptied()).collect();
        self.await_whole().map_err(|why| format!("at the start: {why}"))?;
        self.world.pass_some(500 * MS)?;
        let old = self.directories();
        self.world.env.ledger.is_promising = self.settings.is_durable;
        let events = self.world.draw(3);
        for _ in 0..events {
            self.precede()?;
        }
        self.world.narrate(|| "the outage begins".to_owned());
        // Only such disks have every acknowledged write after a power failure.
        if self.settings.persistence != Persistence::Always {
            self.world.env.ledger.end_promise();
        }
        self.world.pass_some(500 * MS)?;
        let how = self.any_stop();
        let gap = self.world.pick(&[1, 1, 700 * MS]);
        let hosts = self.processes();
        for host in self.world.shuffled(hosts.clone()) {
            self.world.stop(host, how);
            self.world.pass_some(gap)?;
        }
        let rate = self.world.pick(&[0, 2, 2, 4]);
        for (index, host) in hosts.iter().enumerate() {
            if self.world.draw(8) < rate {
                self.damage(*host, &first[index], &old[index]);
            }
        }
        let stranger = self.reuse_address()?;
        let gap = self.world.pick(&[10 * MS, 10 * MS, SECOND, 4 * SECOND, 14 * SECOND]);
        let copies = if events == 0 && gap < SECOND { self.compared_copies(&old) } else { Vec::new() };
        for host in self.world.shuffled(self.processes()) {
            self.world.start(host);
            self.world.pass_some(gap)?;
            self.check_lineages()?;
        }
        self.recover()?;
        let (_, leader) = self.leader().and_then(|host| self.world.server(host)?.copy()).expect("the shard is whole");
        if !copies.iter().all(|copy| leader.covers(copy)) {
            return Err("a worse copy leads, although the best one has returned in time".to_owned());
        }
        stranger.map_or(Ok(()), |host| self.check_stranger(host))
    }

    /// The writes in the files of all servers, if the Sentinels must compare them before the primary leads again.
    fn compared_copies(&mut self, old: &[Directory]) -> Vec<Keys> {
        let known =
            |directory: &Directory| directory.sentinel.as_ref().map(|saved| saved.primaries[NAME].replicas.len());
        let replicas = Some(old.len() - self.sentinels.len() - 1);
        let are_intact = self.sentinels.clone().into_iter().all(|host| known(self.world.directory(host)) == replicas);
        let is_watched = self.sentinels.iter().all(|host| self.named_in_file(*host) == Some(self.primary));
        let primary = self.world.directory(self.primary);
        let waits = primary.was_confirmed && primary.votes.is_some() == self.settings.is_durable;
        let has_data = primary.data.read().as_ref().is_some_and(|image| !image.writes.is_empty());
        // A member with the proof of its files waits only briefly for the others. `swarm/sync_set/old_disks.rs` checks that.
        let has_proof = self.servers.clone().into_iter().any(|host| self.world.directory(host).is_intact());
        if has_proof || !self.has_sentinels() || !are_intact || !is_watched || !waits {
            return Vec::new();
        }
        let writes = |host| self.world.directory(host).data.read().clone().unwrap_or_default().writes;
        // No Sentinel has seen the primary's end. So its data may be a restore, and they must stay.
        let is_kept = has_data && !self.settings.is_durable;
        let compared = if is_kept { vec![self.primary] } else { self.servers.clone() };
        compared.into_iter().map(writes).collect()
    }

    fn named_in_file(&self, sentinel: usize) -> Option<usize> {
        Some(host_at(&self.world.resting_directory(sentinel)?.sentinel.as_ref()?.primaries[NAME].addr.host))
    }

    /// Sometimes a replica is lost for good, and its address goes to the primary of another deployment. Returns that host.
    fn reuse_address(&mut self) -> Result<Option<usize>, String> {
        let host = self.servers[self.servers.len() - 1];
        let is_named = self.sentinels.iter().any(|sentinel| self.named_in_file(*sentinel) == Some(host));
        let is_followed = self
            .servers
            .iter()
            .any(|other| self.world.resting_directory(*other).is_some_and(|it| it.settings.replica_of == Some(host)));
        let may_go =
            self.has_sentinels() && !self.settings.is_durable && self.servers.len() > 2 && !is_named && !is_followed;
        if !may_go || self.world.draw(2) == 0 {
            return Ok(None);
        }
        self.world.narrate(|| format!("a stranger gets the address of host {host}"));
        let replica = self.world.free_host(&self.processes());
        let mut keys = Keys::default();
        self.servers.pop();
        self.world.heal();
        self.world.env.ledger.attempts += 2;
        keys.set(self.world.env.ledger.attempts - 1, true);
        for (at, replica_of) in [(host, None), (replica, Some(host))] {
            *self.world.directory(at) = Directory::new(Settings { replica_of, backlog: 10, ..Settings::default() });
            self.world.bystanders.push(at);
        }
        self.world.directory(host).save(Some(Image { writes: keys.clone(), keys, ..Image::default() }));
        for at in [host, replica] {
            self.world.start(at);
        }
        self.await_none(|day| day.world.server(replica)?.source().is_none().then_some("the stranger has no replica"))?;
        Ok(Some(host))
    }

    fn check_stranger(&mut self, host: usize) -> Result<(), String> {
        // Sentinels correct a server after 8 s.
        self.world.pass(10 * SECOND)?;
        let is_spared =
            self.world.server(host).is_some_and(|server| server.state().leads() && server.keys().len() == 1);
        if is_spared { Ok(()) } else { Err("the primary of another deployment was demoted".to_owned()) }
    }

    /// Draws something that happens shortly before the outage.
    fn precede(&mut self) -> Result<(), String> {
        let primary = self.leader().unwrap_or(self.primary);
        let replica = self.any_replica();
        let event = self.world.draw(9);
        let is_by_hand = !self.has_sentinels();
        self.world.narrate(|| format!("before the outage: event {event} with host {replica}"));
        match event {
            0 | 1 => {
                self.world.env.ledger.end_promise();
                self.world.at_server(primary, |server, env| server.remove(env, event == 0));
            }
            2 => self.world.stop(replica, Stop::Kill),
            3 => self.world.at_server(replica, |server, _| server.save()).unwrap_or_default(),
            4 if is_by_hand => {
                let others: Vec<usize> = self.servers.iter().copied().filter(|host| *host != replica).collect();
                let other = self.world.pick(&others);
                self.command(replica, Order::Follow { to: primary_at(other), by: Authority::Standing });
                self.world.at_server(replica, |server, _| server.rewrite_config());
            }
            5 => self.world.directory(replica).settings.hides_lineage = true,
            // With two of these, a partition has two promotions.
            6 | 7 => {
                let apart = if event == 6 { replica } else { primary };
                self.world.isolate(&[apart]);
                if is_by_hand {
                    self.command(replica, Order::Lead);
                }
                self.world.pass_some(3 * SECOND)?;
                if self.world.draw(3) == 0 {
                    self.world.env.ledger.end_promise();
                    self.world.at_server(replica, |server, _| server.force());
                    self.world.pass_some(3 * SECOND)?;
                }
            }
            _ => self.world.directory(replica).is_full = true,
        }
        self.world.pass_some(500 * MS)?;
        self.check_lineages()
    }

    fn damage(&mut self, host: usize, first: &Directory, old: &Directory) {
        let kind = self.world.draw(4);
        self.world.narrate(|| {
            format!(
                "host {host} {}",
                ["loses its directory", "gets an old directory", "gets an old file", "loses its data file"][kind]
            )
        });
        let directory = self.world.directory(host);
        match kind {
            0 => *directory = first.clone(),
            1 => *directory = old.clone(),
            2 => directory.data = old.data.clone(),
            _ => directory.save(None),
        }
        self.world.env.ledger.end_promise();
    }

    fn check_lineages(&self) -> Result<(), String> {
        let copies: Vec<_> = self.running().filter_map(|(host, server)| Some((host, server.copy()?))).collect();
        for (host, (lineage, writes)) in &copies {
            for (other, (other_lineage, other_writes)) in &copies {
                if lineage.compare(other_lineage) == Relation::Covered && !other_writes.covers(writes) {
                    return Err(format!("host {host} is covered by host {other}, which lacks one of its writes"));
                }
            }
        }
        Ok(())
    }

    fn recover(&mut self) -> Result<(), String> {
        self.world.heal();
        let began = self.world.env.now;
        let mut since = self.world.env.now;
        loop {
            let before = self.world.env.now;
            self.world.pass(LOOK)?;
            self.check_lineages()?;
            let Some(defect) = self.defect(before) else { return Ok(()) };
            let now = self.world.env.now;
            if now - began > TIMEOUT {
                for host in self.servers.clone() {
                    self.world.directory(host).is_full = false;
                }
            }
            let latest = self.status();
            if now - began > RECOVERY {
                self.narrate_servers();
                return Err(format!("no recovery: {defect}; status says {:?}", latest.first().map(Plan::to_string)));
            }
            if now - since >= TIMEOUT && !latest.is_empty() {
                for step in latest.iter().flat_map(|plan| &plan.steps) {
                    self.obey(step)?;
                }
                since = self.world.env.now;
            }
        }
    }

    /// The plans of `quorate status`, which is given all servers.
    fn status(&mut self) -> Vec<Plan> {
        let views = self.sentinels.iter().filter_map(|host| Some((*host, self.world.sentinel(*host)?.view()?)));
        let watch = views.max_by_key(|(_, (epoch, _))| *epoch).map(|(host, (_, primary))| Watch {
            name: NAME.to_owned(),
            sentinel: address(host),
            primary: address(primary),
            takes_target: true,
        });
        let mut servers = Vec::new();
        for host in self.servers.clone() {
            let info = self.world.at_server(host, |server, env| server.info(env)).expect("all servers run");
            servers.push(recovery::Server {
                address: address(host),
                copy: Copy::read(&Info::of(&info)),
                watch: watch.clone(),
            });
        }
        recovery::plans(&servers, true)
    }

    fn narrate_servers(&mut self) {
        const FIELDS: [&str; 8] = [
            "master_host",
            "master_link_error",
            "db0",
            "tenure",
            "master_repl_offset",
            "sync_repl_wait_reason",
            "sync_repl_complete",
            "sync_repl_shard",
        ];
        for host in self.servers.clone() {
            let info = Info::of(&self.world.at_server(host, |server, env| server.info(env)).unwrap_or_default());
            self.world
                .narrate(|| format!("host {host}: {}", FIELDS.map(|name| info.get(name).unwrap_or("-")).join(" | ")));
        }
    }

    fn obey(&mut self, step: &Step) -> Result<(), String> {
        self.world.narrate(|| format!("the operator: {step}"));
        let (host, words) = words_of(step);
        if let ["SENTINEL", "FAILOVER", name, "TO", to, _] = words[..] {
            let name = name.to_owned();
            let replica = Address::new(to, PORT);
            self.world.at_sentinel(host, quorate_sentinel::Order::FailoverTo { name, replica });
        } else {
            self.world.at_server(host, |server, env| server.obey(env, &words));
        }
        self.world.pass_some(SECOND)
    }
}
