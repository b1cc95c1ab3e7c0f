//! Lists all faults that can hit a deployment, and causes and undoes each.
//!
//! The faults of cables need hosts in namespaces. Those of disks and clocks need the machines of `machines.rs`.

use std::time::{Duration, Instant, UNIX_EPOCH};

use quorate_stdx::Rng;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::hardware::HUNG_SYNC;
use crate::{Hosts, await_that};

/// Pairs of a sending and a receiving host.
pub type Ends = Vec<(usize, usize)>;

/// A fault, with the hosts that it hits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// kill -9. The process starts again when the fault is undone.
    Kill(usize),
    /// kill -9, and a start at once.
    Restart(usize),
    /// SIGTERM, and a start at once.
    CleanRestart(usize),
    /// Like [`Fault::Kill`], and the host gets an empty directory.
    LostDirectory(usize),
    /// Like [`Fault::Kill`], and the host gets other ports.
    NewAddress(usize),
    /// Both of these: a new node takes the place of a dead one.
    Replacement(usize),
    /// The hosts disappear with all that is not safe on a disk.
    PowerOff(Vec<usize>),
    /// SIGSTOP, and SIGCONT later.
    Pause(usize),
    /// A command blocks the server for 5 s.
    Block(usize),
    /// All packets are lost.
    Cut(Ends),
    /// This percentage of the packets is lost.
    Lossy(Ends, u32),
    /// The packets for this TCP port are lost.
    BlockedPort(Ends, u16),
    /// Of the packets from or for this port, only those of at most 1,400 bytes arrive, as with a smaller MTU.
    SmallPackets(Ends, u16),
    /// Each fsync takes this much longer.
    SlowDisk(usize, Duration),
    /// No fsync ends.
    HungDisk(usize),
    /// The process stands still for 80 ms of every 100 ms, as under the CPU limit of a container.
    Throttle(usize),
    /// The server's disk has no free space. It needs a disk of its own.
    FullDisk(usize),
    /// The wall clock is this many seconds ahead from now on.
    Clock(usize, i64),
    /// CLUSTER FAILOVER at this replica.
    Failover(usize),
}

impl Hosts {
    /// Causes a fault until [`Hosts::heal`].
    pub fn cause(&mut self, fault: &Fault) {
        self.cause_timed(fault);
    }

    /// The same, and returns the time at which the fault took effect.
    pub(crate) fn cause_timed(&mut self, fault: &Fault) -> Instant {
        if !matches!(fault, Fault::Restart(_) | Fault::CleanRestart(_) | Fault::Clock(..) | Fault::Failover(_)) {
            self.damage.push(fault.clone());
        }
        let begun = Instant::now();
        match *fault {
            Fault::Kill(host) => self.kill(host),
            Fault::Restart(host) => self.start(host),
            Fault::CleanRestart(host) => {
                assert!(self[host].shut_down());
                self.start(host);
            }
            Fault::LostDirectory(host) => self.lose_directory(host),
            Fault::NewAddress(host) => self.lose_address(host),
            Fault::Replacement(host) => {
                self.lose_directory(host);
                self.lose_address(host);
            }
            Fault::PowerOff(ref hosts) => {
                self.switch_off(hosts);
                for host in hosts {
                    self.lose_power(*host);
                }
            }
            Fault::Pause(host) => self.signal(host, "STOP"),
            Fault::Block(host) => drop(self.within(host, || self[host].begin("DEBUG SLEEP 5"))),
            Fault::HungDisk(host) => self.delay_syncs(host, HUNG_SYNC),
            Fault::SlowDisk(host, delay) => self.delay_syncs(host, delay),
            Fault::Throttle(host) => self.throttle(host),
            Fault::FullDisk(host) => self.set_disk_full(host, true),
            Fault::Clock(host, seconds) => self.jump(host, seconds),
            Fault::Failover(host) => self.within(host, || self[host].order("CLUSTER FAILOVER")),
            _ => return self.lan().cause(fault),
        }
        begun
    }

    pub(crate) fn cause_all(&mut self, faults: impl IntoIterator<Item = Fault>) {
        for fault in faults {
            self.cause(&fault);
        }
    }

    pub fn heal(&mut self, fault: &Fault) {
        use Fault::{Kill, LostDirectory, NewAddress, Replacement};
        self.damage.retain(|other| other != fault);
        match *fault {
            Kill(host) | LostDirectory(host) | NewAddress(host) | Replacement(host) => self.start(host),
            Fault::Restart(_) | Fault::CleanRestart(_) | Fault::Block(_) | Fault::Clock(..) | Fault::Failover(_) => {}
            Fault::PowerOff(ref hosts) => {
                self.reconnect(hosts);
                self.start_all(hosts.iter().copied());
            }
            Fault::Pause(host) => self.signal(host, "CONT"),
            Fault::Throttle(host) => {
                self.note("kill $throttle");
                self.throttle.finish();
                self.signal(host, "CONT");
            }
            Fault::FullDisk(host) => self.set_disk_full(host, false),
            Fault::SlowDisk(host, _) | Fault::HungDisk(host) => self.delay_syncs(host, Duration::ZERO),
            _ => self.lan().heal(fault),
        }
    }

    /// Heals all faults, the cuts first.
    pub(crate) fn mend(&mut self) {
        self.damage.sort_by_key(|fault| !matches!(fault, Fault::Cut(_)));
        for fault in std::mem::take(&mut self.damage) {
            self.heal(&fault);
        }
    }

    /// Causes a fault until `meanwhile` returns.
    pub fn suffer(&mut self, fault: &Fault, meanwhile: impl FnOnce()) {
        self.cause(fault);
        meanwhile();
        self.heal(fault);
    }

    /// Causes a fault, and undoes it at once.
    pub fn strike(&mut self, fault: &Fault) {
        self.suffer(fault, || {});
    }

    /// The fault of a store's host that a word of `QUORATE_FAULT_KINDS` names.
    ///
    /// # Panics
    /// If there is none.
    pub fn fault(&self, kind: &str, host: usize) -> Fault {
        match kind {
            "kill" => Fault::Kill(host),
            "restart" => Fault::CleanRestart(host),
            "freeze" => Fault::Pause(host),
            "cut" => Fault::Cut(between(host, 0..self.len())),
            "peers" => Fault::Cut(between(host, self.hosts())),
            "clients" => Fault::Cut(between(host, [0])),
            "none" => Fault::Cut(Ends::new()),
            _ => panic!("QUORATE_FAULT_KINDS has the unknown kind {kind}"),
        }
    }

    /// The fault that cuts a host off from all others, and from its clients.
    pub(crate) fn isolation(&self, host: usize) -> Fault {
        Fault::Cut(around(&[host], self.len() - 1))
    }

    /// Lets hosts vanish with their disks. `mend` does not undo this.
    pub(crate) fn destroy(&mut self, hosts: &[usize]) {
        self.switch_off(hosts);
        for host in hosts {
            self.remove_files(*host, |_| true);
            self.damage.retain(|fault| *fault != Fault::FullDisk(*host));
        }
    }

    /// Ends the processes of these hosts, which boot before their next start.
    fn switch_off(&mut self, hosts: &[usize]) {
        // The cables go one by one. Meanwhile a primary could go on without its replica, and have the only copy.
        self.signal_all(&Vec::from_iter(hosts.iter().copied().filter(|host| self[*host].is_started())), "STOP");
        // They are cut before the kill, so that no peer sees how the connections close.
        self.lan().cause(&Fault::Cut(cables(hosts, self.len() - 1)));
        for host in hosts {
            self.reboot(*host);
        }
    }

    /// Mends the cables of hosts that were destroyed or switched off.
    pub(crate) fn reconnect(&self, hosts: &[usize]) {
        self.lan().heal(&Fault::Cut(cables(hosts, self.len() - 1)));
    }

    fn throttle(&mut self, host: usize) {
        let pid = Pid::from_raw(self[host].pid().cast_signed()).expect("a child has an ID");
        // The thread may outlive the process, whose ID is then free again.
        let process = pidfd_open(pid, PidfdFlags::empty()).expect("it is our child");
        let turn = format!("signal STOP {host}; sleep 0.08; signal CONT {host}; sleep 0.02");
        self.note(format!("while :; do {turn}; done & throttle=$!"));
        let mut runs = true;
        self.throttle.repeat(move |traffic| {
            runs = !runs;
            if pidfd_send_signal(&process, if runs { Signal::CONT } else { Signal::STOP }).is_err() {
                traffic.end();
            }
            Duration::from_millis(if runs { 20 } else { 80 })
        });
    }

    /// Sets the wall clock of a host, and checks that its server sees that.
    fn jump(&self, host: usize, seconds: i64) {
        self.set_clock(host, seconds);
        await_that("a server reads its new clock", || {
            let expected = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() as i64 + seconds;
            let info = self.within(host, || self[host].try_ask("INFO server"));
            let read = crate::field(&info, "server_time_usec").parse::<i64>();
            info.contains("_mode:sentinel") || read.is_ok_and(|read| (read / 1_000_000 - expected).abs() <= 1)
        });
    }
}

/// Both directions of every cable between these hosts and the others, of which `clients` is the last. The cable to the
/// clients comes first, so that no client gets the acknowledgement of a write that the replicas can't receive any more.
pub(crate) fn around(hosts: &[usize], clients: usize) -> Ends {
    let others = (0..=clients).rev().filter(|other| !hosts.contains(other));
    others.flat_map(|other| hosts.iter().flat_map(move |host| [(*host, other), (other, *host)])).collect()
}

/// Both directions of the cables between one host and these others.
pub fn between(host: usize, others: impl IntoIterator<Item = usize>) -> Ends {
    others.into_iter().filter(|other| *other != host).flat_map(|other| [(host, other), (other, host)]).collect()
}

/// Like [`around`], with the cables between these hosts.
fn cables(hosts: &[usize], clients: usize) -> Ends {
    let among = hosts.iter().flat_map(|from| hosts.iter().map(move |to| (*from, *to))).filter(|(from, to)| from != to);
    around(hosts, clients).into_iter().chain(among).collect()
}

/// Draws the shape of a partition. Returns its description, and the fault. In the first
/// shape, the host loses its clients on other hosts, too.
pub(crate) fn partition(host: usize, clients: usize, rng: &mut Rng) -> (String, Fault) {
    // The others in random order, after the host.
    let mut order: Vec<usize> = (0..clients).collect();
    order.swap(0, host);
    for place in 2..clients {
        order.swap(place, 1 + rng.below(place as u64) as usize);
    }
    let pairs = |is_cut: &dyn Fn(usize, usize) -> bool| -> Vec<(usize, usize)> {
        let all = (0..clients).flat_map(|from| (0..clients).map(move |to| (from, to)));
        all.filter(|(from, to)| from != to && is_cut(*from, *to)).map(|(from, to)| (order[from], order[to])).collect()
    };
    let half = clients / 2;
    let (what, ends) = match rng.below(5) {
        0 => (format!("partition: host {host} is cut off"), around(&[host], clients)),
        1 => (
            format!("partition: {:?} and {:?}", &order[..half], &order[half..]),
            pairs(&|from, to| (from < half) != (to < half)),
        ),
        2 => (format!("partition: packets from host {host} are lost"), pairs(&|from, _| from == 0)),
        3 => (format!("partition: packets to host {host} are lost"), pairs(&|_, to| to == 0)),
        // Each host hears a majority, and no two hosts hear the same one.
        _ => (
            format!("partition: a ring of majorities, {order:?}"),
            pairs(&|from, to| (from + clients - to) % clients > half),
        ),
    };
    (what, Fault::Cut(ends))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_cut_other_hosts_off_in_all_shapes() {
        let mut shapes = std::collections::BTreeSet::new();
        for seed in 0..100 {
            let mut rng = Rng::new(seed);
            let clients = 3 + rng.below(4) as usize;
            let host = rng.below(3) as usize;
            let (what, Fault::Cut(cut)) = partition(host, clients, &mut rng) else { panic!("seed {seed}") };
            assert!(!cut.is_empty() && cut.iter().all(|(from, to)| from != to), "{what}: {cut:?}");
            let hears = |to: usize| (0..clients).filter(|from| !cut.contains(&(*from, to))).count();
            if what.contains("ring") {
                assert!((0..clients).all(|host| hears(host) == clients / 2 + 1), "{what}: {cut:?}");
            } else if what.contains("to host") || what.contains("is cut off") {
                assert_eq!(hears(host), 1, "{what}: {cut:?}");
            }
            let words = what.split(|c: char| !c.is_alphabetic()).filter(|word| !word.is_empty());
            shapes.insert(words.collect::<Vec<_>>().join(" "));
        }
        assert_eq!(shapes.len(), 5, "{shapes:?}");
    }
}
