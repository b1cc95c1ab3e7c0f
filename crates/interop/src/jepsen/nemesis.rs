//! The nemesis: causes faults, one after the other, and undoes each.
//!
//! The promise of durable writes needs one member of the sync set that keeps its data. So servers lose their memory
//! only while the deployment is whole, and one at a time. Other faults may come together with a partition.

use std::time::{Duration, Instant};

use quorate_stdx::Rng;

use super::operator::Operator;
use super::workload::name_of;
use crate::cluster::slot;
use crate::crash::show_log;
use crate::deadline::{MISSED_DEADLINE, comes_true};
use crate::drawing::{one_of, take_one};
use crate::harness::Topology;
use crate::harness::deployment::{Deployment, Program};
use crate::harness::fault::{Fault, partition};
use crate::harness::runs::name;
use crate::router::Discovery;
use crate::sentinels::NAME;

/// The deployment must have been whole for this time before the next fault. Otherwise a fault could hit a server whose
/// replicas are linked, but not yet in the sync set. Then the loss of its memory may lose writes.
const WHOLE_MIN: Duration = Duration::from_millis(500);
/// The longest time that a fault lasts. That is enough for several elections.
const FAULT_LENGTH_MAX: Duration = Duration::from_secs(5);
/// A clock jumps by at most 2 to this power, in seconds: three days.
const JUMP_BITS: u64 = 18;

/// The kinds of faults that the nemesis draws from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Kind {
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

/// Waits until one server leads all others in each shard, everyone agrees on it, and it accepts writes.
pub(super) fn await_whole(deployment: &Deployment) -> Result<(), String> {
    let accepts = |host| deployment.say(host, "SET test works").is_ok();
    let takes_writes = || deployment.layout.topology.is_cluster() || deployment.primaries().into_iter().all(accepts);
    let check = || deployment.check_roles().and_then(|_| deployment.check_sync_sets());
    let mut since = None;
    let is_whole = comes_true(|| {
        // The questions must not take the processor from the servers.
        std::thread::sleep(Duration::from_millis(100));
        if check().is_err() || !takes_writes() {
            since = None;
            return false;
        }
        since.get_or_insert_with(Instant::now).elapsed() >= WHOLE_MIN
    });
    if is_whole {
        return Ok(());
    }
    for server in deployment.iter() {
        show_log(&server.address().to_string(), &server.log());
    }
    Err(format!("{MISSED_DEADLINE}no server leads all others and takes writes: {:?}", check()))
}

pub(super) struct Nemesis<'a> {
    pub(super) deployment: &'a mut Deployment,
    pub(super) operator: Option<&'a Operator>,
    pub(super) rng: Rng,
}

impl Nemesis<'_> {
    /// Causes faults for this time, and at least one of each kind. `played` gets a line about each, with the seconds since the start.
    ///
    /// # Errors
    /// The reason if the deployment does not recover within 60 s.
    pub(super) fn play(&mut self, kinds: &[Kind], length: Duration, played: &mut Vec<String>) -> Result<(), String> {
        let begun = Instant::now();
        let mut next = Vec::new();
        let longest = (length / 6).clamp(Duration::from_millis(1500), FAULT_LENGTH_MAX);
        while begun.elapsed() < length || played.len() < kinds.len() {
            // Clients need some time to write what the fault may lose.
            std::thread::sleep(longest.mul_f64((25 + self.rng.below(75)) as f64 / 200.0));
            if next.is_empty() {
                next = kinds.to_vec();
            }
            let kind = take_one(&mut self.rng, &mut next);
            // The first fault hits a primary, so that even a short run has a failover.
            let target = if played.is_empty() || self.rng.below(2) == 0 { self.deployment.primaries() } else { vec![] };
            let seconds = begun.elapsed().as_secs_f64();
            let mut what = self.cause(kind, &target);
            let may_join = matches!(kind, Kind::Pause | Kind::Failover | Kind::Clock | Kind::Migration);
            if may_join && kinds.contains(&Kind::Partition) && self.rng.below(3) == 0 {
                what += &format!(", and {}", self.cause(Kind::Partition, &target));
            }
            let lasts = longest.mul_f64((25 + self.rng.below(75)) as f64 / 100.0);
            played.push(format!("{seconds:.1} s: {what}, for {:.1} s", lasts.as_secs_f64()));
            std::thread::sleep(lasts);
            self.deployment.mend();
            await_whole(self.deployment)?;
        }
        Ok(())
    }

    /// Causes a fault at one of the hosts in `target`, or anywhere if there is none. Returns its description.
    fn cause(&mut self, kind: Kind, target: &[usize]) -> String {
        let layout = &self.deployment.layout;
        let rng = &mut self.rng;
        let has_our_sentinels =
            matches!(layout.program, Program::Quorate(_)) && layout.topology != Topology::RedisSentinel;
        let hosts = match kind {
            _ if !target.is_empty() => target.to_vec(),
            Kind::PowerOff => self.deployment.servers(),
            // A Sentinel of Redis does nothing for 30 s after a jump, and for as long as its timers are in the future.
            Kind::Clock if !has_our_sentinels => self.deployment.servers(),
            _ => self.deployment.all(),
        };
        let mut at_one_host = |fault: fn(usize) -> Fault| {
            let host = one_of(rng, &hosts);
            (format!("{} of host {host}", name(kind)), fault(host))
        };
        let (what, fault) = match kind {
            Kind::Failover => return self.fail_over(),
            Kind::Migration => return self.migrate(),
            Kind::Kill => at_one_host(Fault::Kill),
            Kind::Pause => at_one_host(Fault::Pause),
            Kind::PowerOff => at_one_host(|host| Fault::PowerOff(vec![host])),
            Kind::PowerOffAll => ("power-off of all servers".to_owned(), Fault::PowerOff(self.deployment.servers())),
            Kind::Partition => partition(one_of(rng, &hosts), self.deployment.client_host(), rng),
            Kind::Clock => {
                let host = one_of(rng, &hosts);
                let seconds = one_of(rng, &[1_i64, -1]) << rng.below(JUMP_BITS + 1);
                (format!("clock of host {host} at {seconds:+} s"), Fault::Clock(host, seconds))
            }
        };
        self.deployment.cause(&fault);
        what
    }

    /// Moves the slot of each hash tag to another primary. Only its owner accepts the order, and not with itself as the target.
    fn migrate(&mut self) -> String {
        let deployment = &*self.deployment;
        let primaries = self.deployment.primaries();
        let mut moves = 0;
        for slot in (0..3).map(|key| slot(name_of(key).as_bytes())) {
            let moves_to = |target: &usize| {
                let id = deployment.say(*target, "CLUSTER MYID").unwrap_or_default();
                let order = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {id}");
                primaries.iter().any(|host| deployment.say(*host, &order).is_ok())
            };
            moves += usize::from(primaries.iter().cycle().skip(self.rng.below(3) as usize).take(2).any(moves_to));
        }
        format!("migration of {moves} slots")
    }

    /// Asks for another primary. A refusal does not matter.
    fn fail_over(&mut self) -> String {
        if let Some(operator) = self.operator {
            operator.replace_primary();
            return "promotion of another server".to_owned();
        }
        if self.deployment.layout.topology.discovery() == Discovery::Sentinels {
            let _ = self.deployment.call(self.deployment.sentinels()[0], &["SENTINEL", "FAILOVER", NAME]);
            return "SENTINEL FAILOVER".to_owned();
        }
        let replicas = self.deployment.replicas();
        let Some(host) = replicas.get(self.rng.below(replicas.len() as u64) as usize) else {
            return "no failover, for lack of a replica".to_owned();
        };
        let line = one_of(&mut self.rng, &["CLUSTER FAILOVER", "CLUSTER FAILOVER FORCE", "CLUSTER FAILOVER TAKEOVER"]);
        let _ = self.deployment.say(*host, line);
        format!("{line} at host {host}")
    }
}

#[cfg(test)]
mod tests {
    use clap::{Parser as _, ValueEnum as _};

    use super::*;

    #[test]
    fn faults_are_known_by_their_names() {
        let parse =
            |names| super::super::Options::try_parse_from(["jepsen", "--faults", names]).map(|options| options.faults);
        let all = parse("kill,pause,partition,power-off,power-off-all,failover,clock,migration");
        assert_eq!(all.unwrap(), Kind::value_variants());
        assert!(parse("flood").unwrap_err().to_string().contains("power-off"));
    }
}
