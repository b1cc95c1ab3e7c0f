//! The nemesis: causes faults, one after the other, and undoes each.
//!
//! The promise of durable writes needs one member of the sync set that keeps its data. So servers lose their memory
//! only while the deployment is whole, and one at a time. Other faults may come together with a partition.

use std::time::{Duration, Instant};

use quorate_stdx::Rng;

use super::operator::Operator;
use super::workload::name_of;
use crate::cluster::slot;
use crate::deployment::NAME;
use crate::faults::Topology;
use crate::faults::deployment::{Deployment, Program};
use crate::faults::fault::{self, partition};
use crate::router::{Discovery, text};

/// The deployment must have been whole for this time before the next fault. Otherwise a fault could hit a server whose
/// replicas are linked, but not yet in the sync set. Then the loss of its memory may lose writes.
const SETTLED: Duration = Duration::from_millis(500);
/// The longest time that a fault lasts.
const LONGEST: Duration = Duration::from_secs(5);
/// A clock jumps by at most 2 to this power, in seconds: three days.
const JUMP_BITS: u64 = 18;

/// The kinds of faults that the nemesis draws from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// kill -9 of a process. It starts again later.
    Kill,
    /// SIGSTOP of a process, and SIGCONT later.
    Pause,
    /// Lost packets between hosts.
    Partition,
    /// A server's host disappears with its memory, and comes back later.
    PowerOff,
    /// All servers lose power at once. They need disks.
    PowerOffAll,
    /// A planned failover, or another primary although the present one works.
    Failover,
    /// The wall clock of a host jumps. It stays wrong during the next faults.
    Clock,
    /// The slots of the lists move to other shards of a cluster.
    Migration,
}

impl Fault {
    pub const ALL: [Fault; 8] = [
        Fault::Kill,
        Fault::Pause,
        Fault::Partition,
        Fault::PowerOff,
        Fault::PowerOffAll,
        Fault::Failover,
        Fault::Clock,
        Fault::Migration,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Fault::Kill => "kill",
            Fault::Pause => "pause",
            Fault::Partition => "partition",
            Fault::PowerOff => "power-off",
            Fault::PowerOffAll => "power-off-all",
            Fault::Failover => "failover",
            Fault::Clock => "clock",
            Fault::Migration => "migration",
        }
    }

    /// Finds a fault by its name.
    ///
    /// # Errors
    /// The reason if there is none of this name.
    pub fn named(name: &str) -> Result<Fault, String> {
        let found = Fault::ALL.into_iter().find(|fault| fault.name() == name);
        found.ok_or_else(|| format!("choose from {}", Fault::ALL.map(Fault::name).join(", ")))
    }
}

/// Causes faults for this time, and at least each one once. `played` gets a line about each, with the seconds since the
/// start.
///
/// # Errors
/// The reason if a fault can't be caused, or the deployment does not recover within 60 s.
pub(super) fn play(
    deployment: &mut Deployment,
    operator: Option<&Operator>,
    faults: &[Fault],
    length: Duration,
    rng: &mut Rng,
    played: &mut Vec<String>,
) -> Result<(), String> {
    if faults.is_empty() {
        std::thread::sleep(length);
        return Ok(());
    }
    let begun = Instant::now();
    let longest = (length / 6).clamp(Duration::from_millis(1500), LONGEST);
    let mut next: Vec<Fault> = Vec::new();
    while begun.elapsed() < length || played.len() < faults.len() {
        // Clients need some time to write what the fault may lose.
        std::thread::sleep(longest.mul_f64((25 + rng.below(75)) as f64 / 200.0));
        if next.is_empty() {
            next = faults.to_vec();
        }
        let fault = next.swap_remove(rng.below(next.len() as u64) as usize);
        // The first fault hits a primary, so that even a short run has a failover.
        let target = if played.is_empty() || rng.below(2) == 0 { deployment.primaries() } else { vec![] };
        let mut damage = Vec::new();
        let seconds = begun.elapsed().as_secs_f64();
        let mut what = cause(fault, deployment, operator, &target, &mut damage, rng)?;
        let may_join = matches!(fault, Fault::Pause | Fault::Failover | Fault::Clock | Fault::Migration);
        if may_join && faults.contains(&Fault::Partition) && rng.below(3) == 0 {
            what += &format!(", and {}", cause(Fault::Partition, deployment, operator, &target, &mut damage, rng)?);
        }
        let lasts = longest.mul_f64((25 + rng.below(75)) as f64 / 100.0);
        played.push(format!("{seconds:.1} s: {what}, for {:.1} s", lasts.as_secs_f64()));
        std::thread::sleep(lasts);
        damage.iter().rev().try_for_each(|fault| fault.undo(deployment))?;
        await_whole(deployment)?;
    }
    Ok(())
}

/// Waits until one server leads all others in each shard, everyone agrees on it, and it accepts writes.
pub(super) fn await_whole(deployment: &Deployment) -> Result<(), String> {
    let accepts = |host| deployment.ask(host, &["SET", "test", "works"]).and_then(text).is_some();
    let takes_writes = || deployment.layout.topology.is_cluster() || deployment.primaries().into_iter().all(accepts);
    let mut since = None;
    deployment.hosts.await_that("one server leads all others and takes writes", || {
        // The questions must not take the processor from the servers.
        std::thread::sleep(Duration::from_millis(100));
        if deployment.check_roles().and_then(|_| deployment.check_members()).is_err() || !takes_writes() {
            since = None;
            return false;
        }
        since.get_or_insert_with(Instant::now).elapsed() >= SETTLED
    })
}

/// Causes a fault at one of the hosts in `target`, or anywhere if there is none. Adds it to `damage` if it has to be
/// undone, and returns its description.
fn cause(
    kind: Fault,
    deployment: &mut Deployment,
    operator: Option<&Operator>,
    target: &[usize],
    damage: &mut Vec<fault::Fault>,
    rng: &mut Rng,
) -> Result<String, String> {
    let (everywhere, servers): (Vec<usize>, _) = ((0..deployment.client_host()).collect(), deployment.servers());
    let has_our_sentinels = matches!(deployment.layout.program, Program::Quorate(_))
        && deployment.layout.topology != Topology::RedisSentinel;
    let hosts = match kind {
        _ if !target.is_empty() => target,
        Fault::PowerOff => &servers,
        // A Sentinel of Redis does nothing for 30 s after a jump, and for as long as its timers are in the future.
        Fault::Clock if !has_our_sentinels => &servers,
        _ => &everywhere,
    };
    let mut pick = || hosts[rng.below(hosts.len() as u64) as usize];
    let (what, fault) = match kind {
        Fault::Failover => return Ok(fail_over(deployment, operator, rng)),
        Fault::Migration => return Ok(migrate(deployment, rng)),
        Fault::PowerOffAll => ("power-off of all servers".to_owned(), fault::Fault::PowerOff(servers.clone())),
        Fault::Partition => partition(pick(), deployment.client_host(), rng),
        Fault::Clock => {
            let (host, seconds) = (pick(), [1, -1][rng.below(2) as usize] << rng.below(JUMP_BITS + 1));
            (format!("clock of host {host} at {seconds:+} s"), fault::Fault::Clock(host, seconds))
        }
        Fault::Kill | Fault::Pause | Fault::PowerOff => {
            let host = pick();
            let fault = match kind {
                Fault::Kill => fault::Fault::Kill(host),
                Fault::Pause => fault::Fault::Pause(host),
                _ => fault::Fault::PowerOff(vec![host]),
            };
            (format!("{} of host {host}", kind.name()), fault)
        }
    };
    fault.cause(deployment)?;
    damage.push(fault);
    Ok(what)
}

/// Moves the slot of each hash tag to a random primary. All nodes but its owner refuse the order.
fn migrate(deployment: &Deployment, rng: &mut Rng) -> String {
    let ask = |host: usize, words: &[&str]| deployment.ask(host, words).and_then(text);
    let (primaries, mut moves) = (deployment.primaries(), 0);
    for key in 0..3 {
        let slot = slot(name_of(key).as_bytes()).to_string();
        let target = primaries.get(rng.below(3) as usize).and_then(|host| ask(*host, &["CLUSTER", "MYID"]));
        let order = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", &slot, &slot, "NODE", &target.unwrap_or_default()];
        moves += usize::from(primaries.iter().any(|host| ask(*host, &order).is_some()));
    }
    format!("migration of {moves} slots")
}

/// Asks for another primary. A refusal does not matter.
fn fail_over(deployment: &Deployment, operator: Option<&Operator>, rng: &mut Rng) -> String {
    if let Some(operator) = operator {
        operator.replace_primary();
        return "promotion of another server".to_owned();
    }
    if deployment.layout.topology.discovery() == Discovery::Sentinels {
        let _ = deployment.ask(deployment.sentinels()[0], &["SENTINEL", "FAILOVER", NAME]);
        return "SENTINEL FAILOVER".to_owned();
    }
    let primaries = deployment.primaries();
    let replicas: Vec<usize> = deployment.servers().into_iter().filter(|host| !primaries.contains(host)).collect();
    let Some(host) = replicas.get(rng.below(replicas.len() as u64) as usize) else {
        return "no failover, for lack of a replica".to_owned();
    };
    let words = [&["CLUSTER", "FAILOVER"][..], &["CLUSTER", "FAILOVER", "FORCE"], &["CLUSTER", "FAILOVER", "TAKEOVER"]];
    let words = words[rng.below(3) as usize];
    let _ = deployment.ask(*host, words);
    format!("{} at host {host}", words.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_are_known_by_their_names() {
        for fault in Fault::ALL {
            assert_eq!(Fault::named(fault.name()), Ok(fault));
        }
        assert!(Fault::named("flood").unwrap_err().contains("power-off"));
    }
}
