//! Lets accidents happen to a deployment, and recovers from each with the steps that the manual names.

use std::time::{Duration, Instant};

use quorate_stdx::Rng;

use super::clients::LIMITS;
use super::day::{Action, Setting, Step};
use super::oracles::Truth;
use super::site::{Done, Interruption, NODE_TIMEOUT, Site};
use crate::drawing::one_of;
use crate::harness::deployment::{Role, SERVER_PORT};
use crate::harness::fault::{Fault, partition};
use crate::router::Discovery;

/// How long a quick accident lasts. It is too short for a failover.
const MOMENT: Duration = Duration::from_millis(300);
/// The additional time of an fsync on a slow disk.
const SLOW_SYNC: Duration = Duration::from_millis(200);
/// The error of a wrong clock in seconds. It is longer than the life of each key with an expiry.
const CLOCK_ERROR: i64 = 2 * 86_400;

impl Site {
    /// Schedules the accident in the middle of a planned step, at most 315 ms after its beginning.
    pub(super) fn schedule(&mut self, step: Step, accident: Action) {
        let mut rng = Rng::new(step.pick.into());
        let host = one_of(&mut rng, &self.deployment.all());
        let fault = match accident {
            Action::Kill => Fault::Kill(host),
            Action::Pause => Fault::Pause(host),
            Action::Partition => self.deployment.isolation(host),
            _ => return,
        };
        let begins = Instant::now() + Duration::from_millis(5 * rng.below(64));
        self.interruption = Some(Interruption { host, fault, begins, ends: None });
    }

    /// Causes a fault that needs no operator, and undoes it after a moment or after the time of a failover.
    pub(super) fn disturb(&mut self, step: Step) -> Done {
        let host = self.target(step, step.action == Action::FullDisk)?;
        let fault = match step.action {
            Action::CpuLimit => Fault::Throttle(host),
            Action::FullDisk => Fault::FullDisk(host),
            _ => {
                let (_, fault) = partition(host, self.deployment.client_host(), &mut Rng::new(step.pick.into()));
                fault
            }
        };
        self.deployment.cause(&fault);
        self.hold(if step.is_quick() { 2 * MOMENT } else { 2 * NODE_TIMEOUT })?;
        self.deployment.mend();
        // persistence.md: after repeated failures, the next automatic rewrite comes only after a minute or more.
        let has_failed = self.deployment.info(host, "INFO persistence").get("aof_last_bgrewrite_status") == Some("err");
        // A store needs nothing but room.
        if has_failed && !self.model.topology.has_profile() {
            self.await_persistence(host)?;
            self.deployment.say(host, "BGREWRITEAOF")?;
        }
        Ok(())
    }

    /// snapshots.md: a server takes a snapshot, which the operator moves away. Meanwhile its disk is slow, or all are.
    pub(super) fn slow_disk(&mut self, step: Step) -> Done {
        let server = self.target(step, true)?;
        let hosts = if step.is_quick() { vec![server] } else { self.deployment.all() };
        self.deployment.cause_all(hosts.into_iter().map(|host| Fault::SlowDisk(host, SLOW_SYNC)));
        self.wait("a server begins a snapshot", |site| site.deployment.order(server, "BGSAVE"))?;
        self.hold(NODE_TIMEOUT)?;
        // On a slow disk, automatic rewrites may follow each other without a pause.
        self.await_none_of(server, &["rdb_bgsave_in_progress"])?;
        self.deployment.mend();
        self.await_persistence(server)?;
        self.deployment.remove_files(server, |name| name == "dump.rdb" && !self.model.has(Setting::Rdb));
        Ok(())
    }

    pub(super) fn hang_disk(&mut self, step: Step) -> Done {
        if self.model.is_about_sentinels(step) {
            return self.hang_disks_of_sentinels();
        }
        let host = self.target(step, false)?;
        let replicas = self.heal()?.remove(&host);
        self.deployment.cause(&Fault::HungDisk(host));
        self.hold(NODE_TIMEOUT)?;
        // Such a primary can't answer writes.
        if let Some(replicas) = replicas.filter(|_| self.model.has(Setting::Always)) {
            let flaw = format!("the disk of the primary on host {host} hangs");
            self.demand_status(Truth::Broken(&flaw), &self.entry(host))?;
            if self.model.topology.discovery() != Discovery::Configured {
                self.await_successor(&replicas)?;
            }
        }
        self.deployment.mend();
        Ok(())
    }

    /// The Sentinels try to save their state for longer than a client waits. Their primary is healthy, and must go on.
    fn hang_disks_of_sentinels(&mut self) -> Done {
        let sentinels = self.deployment.sentinels();
        self.deployment.cause_all(sentinels.iter().copied().map(Fault::HungDisk));
        for host in sentinels {
            // The reply may wait for the disk.
            self.deployment.with_client(host, |client| {
                client.push(&["SENTINEL", "FLUSHCONFIG"]);
                client.flush().and_then(|()| client.receive_within(MOMENT))
            });
        }
        self.hold(LIMITS.reply + NODE_TIMEOUT / 2)?;
        self.deployment.mend();
        Ok(())
    }

    /// The clock of a host jumps, or the host boots with a wrong one. Some seconds later it is corrected.
    pub(super) fn wrong_clock(&mut self, step: Step) -> Done {
        let host = self.target(step, false)?;
        let boots = !step.is_quick();
        if boots {
            self.deployment.reboot(host);
        }
        self.deployment.set_clock(host, step.choose(&[CLOCK_ERROR, -CLOCK_ERROR]).unwrap_or_default());
        if boots {
            self.start(&[host])?;
        }
        self.hold(2 * NODE_TIMEOUT)?;
        if self.deployment.role(host) == Role::Server {
            let flaw = format!("the clock of host {host} is wrong");
            self.demand_status(Truth::Broken(&flaw), &self.entry(host))?;
        }
        self.deployment.set_clock(host, 0);
        Ok(())
    }

    /// Stops one process by accident. Unless it is back at once, a replica takes over first.
    pub(super) fn strike(&mut self, step: Step) -> Done {
        let host = self.target(step, !matches!(step.action, Action::Kill | Action::Pause))?;
        let replicas = self.heal()?.remove(&host);
        let mut primary = self.primary_of(host)?;
        let is_lost = step.action == Action::LoseDirectory && self.model.topology.is_cluster();
        let id = if is_lost { Some(self.id(host)?) } else { None };
        let fault = if step.action == Action::Pause { Fault::Pause(host) } else { Fault::Kill(host) };
        self.deployment.cause(&fault);
        if step.is_quick() && matches!(step.action, Action::Kill | Action::Pause) {
            self.hold(if step.action == Action::Pause { MOMENT } else { Duration::ZERO })?;
            self.deployment.mend();
            return Ok(());
        }
        match &replicas {
            Some(replicas) => primary = self.await_successor(replicas)?,
            None => self.hold(NODE_TIMEOUT / 2)?,
        }
        let is_by_hand = self.model.topology.discovery() == Discovery::Configured && replicas.is_some();
        if step.action == Action::Pause {
            self.deployment.mend();
            return if is_by_hand { self.follow(host, primary) } else { Ok(()) };
        }
        // The old primary of a pair without a coordinator is unknown to its successor.
        if self.deployment.role(host) != Role::Separate && self.model.topology.discovery() != Discovery::Configured {
            let address = self.deployment.address(host).to_string();
            let name = self.deployment.name(host);
            // alerts.md: only other Sentinels remember a dead one.
            let only =
                if self.deployment.sentinels() == [host] { self.deployment.endpoint(host) } else { String::new() };
            let entries = format!("{} {only}", self.entry(host));
            self.demand_status(Truth::Lacks([&address, &name]), entries.trim_end())?;
        }
        // The operator who has promoted a replica also changes the file of the old primary.
        if is_by_hand {
            self.edit(host, "replicaof", &format!("{} {SERVER_PORT}", self.deployment.name(primary)))?;
        }
        // The operator starts the process, after the changes to its files.
        self.deployment.damage.clear();
        self.bring_back(step.action, host, primary, id)
    }

    /// Starts a killed server with what the accident has left of it. `id` is the one that it has lost.
    fn bring_back(&mut self, accident: Action, host: usize, primary: usize, id: Option<String>) -> Done {
        match accident {
            Action::LoseData => self.lose_data(host),
            Action::LoseDirectory => self.deployment.remove_files(host, |_| true),
            Action::OldDirectory => self.put_old_directory_back(host)?,
            Action::NewAddress => self.renumber(&[host])?,
            _ => {}
        }
        if let Some(id) = &id {
            self.old_directories.clear();
            // protocols/cluster.md: remove a node that is lost for good. The day goes on if the other tool can do it.
            let entry = self.entry(host);
            if let Err(violation) = self.tool(&format!("cluster del-node {entry} {id}")) {
                self.violations.push(violation);
                self.tool(&format!("cluster forget {entry} {id}"))?;
            }
        }
        self.start(&[host])?;
        match accident {
            Action::LoseDirectory => self.introduce(host, primary),
            Action::NewAddress if !self.model.has(Setting::Names) => self.reset_sentinels(),
            _ => Ok(()),
        }
    }

    pub(super) fn lose_data(&self, host: usize) {
        self.deployment.remove_files(host, |name| name != "nodes.conf");
    }

    /// Waits until one of the replicas leads, and returns it. Without a coordinator, the operator promotes it.
    fn await_successor(&mut self, replicas: &[usize]) -> Done<usize> {
        if self.model.topology.discovery() == Discovery::Configured {
            self.hold(MOMENT)?;
            return self.promote(replicas);
        }
        self.note("sleep 6");
        self.wait("a replica takes over", |site| {
            let successor = replicas.iter().copied().find(|host| site.deployment.leads(*host));
            let sentinels = site.deployment.sentinels();
            let is_known =
                |host: &usize| sentinels.iter().all(|sentinel| site.deployment.named_by(*sentinel) == Some(*host));
            successor.filter(is_known).ok_or_else(|| format!("none of the hosts {replicas:?} does"))
        })
    }

    /// Promotes the replica with the most data, and lets the others follow it.
    fn promote(&mut self, replicas: &[usize]) -> Done<usize> {
        let best = replicas.iter().copied().max_by_key(|host| self.deployment.offset(*host));
        let best = best.ok_or_else(|| "there is no replica".to_owned())?;
        self.order(best, "REPLICAOF NO ONE")?;
        self.order(best, "CONFIG REWRITE")?;
        for host in replicas.iter().filter(|host| **host != best) {
            self.follow(*host, best)?;
        }
        self.deployment.tell_clients(best);
        Ok(best)
    }

    pub(super) fn follow(&mut self, host: usize, primary: usize) -> Done {
        self.order(host, &format!("REPLICAOF {} {SERVER_PORT}", self.deployment.name(primary)))?;
        self.order(host, "CONFIG REWRITE")
    }

    /// All servers lose power, or all processes are killed. Then the server `victim` loses its data, too.
    pub(super) fn black_out(&mut self, step: Step, victim: Option<usize>) -> Done {
        if step.action == Action::PowerLoss {
            let servers = self.deployment.servers();
            self.deployment.strike(&Fault::PowerOff(servers));
            return Ok(());
        }
        let hosts = step.rotate(self.deployment.all());
        self.deployment.kill_together(&hosts);
        if let Some(host) = victim {
            self.lose_data(host);
        }
        self.deployment.start_processes(&hosts);
        Ok(())
    }

    /// Gives hosts new addresses. The operator replaces the old ones in the files that no running Sentinel rewrites.
    pub(super) fn renumber(&mut self, hosts: &[usize]) -> Done {
        let primary = self.deployment.directory.get().seeds.first().copied();
        let primary =
            self.deployment.servers().into_iter().find(|host| Some(self.deployment.address(*host)) == primary);
        for host in hosts {
            let old = self.deployment.address(*host).ip();
            self.deployment.renumber(*host)?;
            let new = self.deployment.address(*host).ip();
            let is_editable = |other: &&usize| hosts.contains(other) || self.deployment.role(**other) != Role::Sentinel;
            for other in self.deployment.nodes.keys().filter(is_editable) {
                let file = self.deployment.file(*other);
                let script = format!("s/{}\\b/{new}/g", old.to_string().replace('.', "\\."));
                self.shell(&["sed", "-i", &script, &file.to_string_lossy()])?;
            }
        }
        self.deployment.tell_clients(primary.unwrap_or(0));
        Ok(())
    }

    /// Copies the directory of each server that has no copy yet.
    pub(super) fn copy_directories(&mut self) -> Done {
        for host in self.deployment.servers() {
            if self.old_directories.contains_key(&host) {
                continue;
            }
            let copy = self.path(&format!("old{host}"));
            self.await_persistence(host)?;
            self.shell(&["rm", "-rf", &copy])?;
            // A server may replace a file meanwhile. Such a copy is what an operator has, too.
            let _ = self.shell(&["cp", "-a", &self.deployment[host].directory().to_string_lossy(), &copy]);
            self.old_directories.insert(host, copy);
        }
        Ok(())
    }

    pub(super) fn put_old_directory_back(&mut self, host: usize) -> Done {
        let copy = self.old_directories.get(&host).ok_or_else(|| format!("host {host} has no old directory"))?;
        self.deployment.remove_files(host, |_| true);
        self.shell(&["cp", "-a", &format!("{copy}/."), &self.deployment[host].directory().to_string_lossy()])?;
        // durable.md: never restore an old sync-set.conf.
        self.deployment.remove_files(host, |name| name == "sync-set.conf");
        Ok(())
    }
}
