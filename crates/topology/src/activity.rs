//! The work of a server between two of its answers: commands with their durations, lookups of keys, and CPU time.
//!
//! Servers report totals since their start, so two answers are needed for a rate. A total that has become smaller was reset.

use std::time::Duration;

use quorate_resp::Reply;
use quorate_stdx::Mono;

use crate::info::Info;

/// The number of buckets for durations.
const BUCKETS: usize = 24;
/// The shortest period over which a rate is computed. With less, a single command would look like a peak.
const SHORTEST_RATE_PERIOD: Duration = Duration::from_secs(1);

/// Commands that are no work for clients. Nodes and observers send them: to move slots, to replicate, and to watch each other.
const OVERHEAD: &str = "asking auth client cluster command config eventlog function gateway hello hotkeys info journal latency \
                        migrate ping psync pubsub readonly replconf restore restore-asking role select slowlog sync syncset";

/// Commands that a replica gets from its primary. They are work for clients of the primary. This crate knows no table of
/// commands, so the list is generated with the reference.
const REPLICATED: &str = include_str!("activity/replicated.txt");

/// `command` is a name in lower case, such as `get` or `client|list`.
pub fn is_work_for_clients(command: &str, is_replica: bool) -> bool {
    let name = command.split('|').next().unwrap_or_default();
    let is_in = |list: &str| list.split_ascii_whitespace().any(|other| other == name);
    !(is_in(OVERHEAD) || is_replica && is_in(REPLICATED))
}

/// Numbers of commands by their duration. Bucket `n` has those that took at most 2^n µs, but more than half of that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Durations([u64; BUCKETS]);

impl Durations {
    /// Reads the reply to LATENCY HISTOGRAM, without the commands that are no work for clients of this server. None if the server
    /// doesn't measure durations.
    fn read(reply: &Reply, is_replica: bool) -> Option<Durations> {
        // A server that measures nothing lists no commands.
        reply.pairs().next()?;
        let mut durations = Durations::default();
        for (name, fields) in reply.pairs() {
            if !is_work_for_clients(&name.text(), is_replica) {
                continue;
            }
            let Some(histogram) = fields.field("histogram_usec") else { continue };
            // Each count includes the commands with shorter durations.
            let mut shorter = 0;
            for (limit, count) in histogram.pairs() {
                let (Reply::Int(limit), Reply::Int(count)) = (limit, count) else { continue };
                let [limit, count] = [limit, count].map(|number| u64::try_from(*number).unwrap_or(0));
                let bucket = &mut durations.0[bucket(limit)];
                *bucket = bucket.saturating_add(count.saturating_sub(shorter));
                shorter = shorter.max(count);
            }
        }
        Some(durations)
    }

    /// Reads a value such as `512=90,1024=7`.
    fn parse(text: &str) -> Durations {
        let mut durations = Durations::default();
        for (limit, count) in text.split(',').filter_map(|part| part.split_once('=')) {
            if let (Ok(limit), Ok(count)) = (limit.parse(), count.parse()) {
                durations.0[bucket(limit)] = count;
            }
        }
        durations
    }

    /// The number of commands.
    pub fn total(&self) -> u64 {
        self.0.iter().fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// The duration in microseconds that this share of the commands did not exceed. None if there were no commands.
    ///
    /// Servers report powers of two only. Between them, the commands are taken as spread evenly on a logarithmic scale.
    pub fn percentile(&self, share: f64) -> Option<f64> {
        let wanted = self.total() as f64 * share;
        let mut shorter = 0.0;
        for (bucket, count) in self.0.iter().enumerate().filter(|(_, count)| **count > 0) {
            let count = *count as f64;
            if shorter + count >= wanted {
                let part = ((wanted - shorter) / count).clamp(0.0, 1.0);
                return Some((bucket as f64 - 1.0 + part).exp2());
            }
            shorter += count;
        }
        None
    }

    fn add(&mut self, other: &Durations) {
        for (sum, count) in self.0.iter_mut().zip(&other.0) {
            *sum = sum.saturating_add(*count);
        }
    }

    fn since(&self, earlier: &Durations) -> Durations {
        if self.total() < earlier.total() {
            return *self;
        }
        Durations(std::array::from_fn(|bucket| self.0[bucket].saturating_sub(earlier.0[bucket])))
    }
}

/// The bucket for a limit in microseconds. Servers round their limits: 2^15 ns is 33 µs.
fn bucket(limit: u64) -> usize {
    let limit = limit.max(1);
    (limit.saturating_add(limit / 2).ilog2() as usize).min(BUCKETS - 1)
}

/// The totals of a server since its start.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Totals {
    /// The time of the answer, by the clock of the explorer.
    pub at: Mono,
    /// Whether the server measures the durations of commands.
    pub has_durations: bool,
    /// Whether the server was a replica. Then the writes are missing in the durations.
    pub is_replica: bool,
    /// It has no period, and its commands include those of other nodes.
    pub work: Work,
}

impl Totals {
    pub(crate) fn read(info: &Info, histogram: Option<&Reply>) -> Totals {
        let seconds = |name| info.parsed::<f64>(name).unwrap_or(0.0);
        let is_replica = matches!(info.get("role"), Some("slave" | "replica"));
        let durations = histogram.and_then(|reply| Durations::read(reply, is_replica));
        let work = Work {
            period: Duration::ZERO,
            commands: info.number("total_commands_processed"),
            durations: durations.unwrap_or_default(),
            hits: info.number("keyspace_hits"),
            misses: info.number("keyspace_misses"),
            // The cast saturates.
            cpu: ((seconds("used_cpu_sys") + seconds("used_cpu_user")) * 1e6) as u64,
            commit_waits: Durations::parse(info.get("sync_repl_commands_by_wait_usec").unwrap_or_default()),
            waits: info.number("sync_repl_waits"),
            waited: info.number("sync_repl_wait_usec"),
        };
        Totals { at: Mono::default(), has_durations: durations.is_some(), is_replica, work }
    }

    /// The work between an earlier answer and this one. If the role has changed in between, it is unknown: its period is zero.
    pub fn since(&self, earlier: &Totals) -> Work {
        if self.is_replica != earlier.is_replica {
            return Work::default();
        }
        let grown = |now: u64, before: u64| if now < before { now } else { now - before };
        let now = &self.work;
        let before = &earlier.work;
        let durations = (self.has_durations && earlier.has_durations).then(|| now.durations.since(&before.durations));
        Work {
            period: self.at.since(earlier.at),
            commands: durations.map_or_else(|| grown(now.commands, before.commands), |durations| durations.total()),
            durations: durations.unwrap_or_default(),
            hits: grown(now.hits, before.hits),
            misses: grown(now.misses, before.misses),
            cpu: grown(now.cpu, before.cpu),
            commit_waits: now.commit_waits.since(&before.commit_waits),
            waits: grown(now.waits, before.waits),
            waited: grown(now.waited, before.waited),
        }
    }
}

/// The work of a server in a period.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Work {
    pub period: Duration,
    /// Commands of clients. If the server doesn't measure durations, these are all commands.
    pub commands: u64,
    pub durations: Durations,
    /// Successful lookups of keys.
    pub hits: u64,
    /// Failed lookups of keys.
    pub misses: u64,
    /// CPU time in microseconds.
    pub cpu: u64,
    /// Commands by the time that their replies have waited for the commit.
    pub commit_waits: Durations,
    /// Times that replies have waited for the sync set.
    pub waits: u64,
    /// The duration of these waits, in microseconds.
    pub waited: u64,
}

impl Work {
    /// Adds the work of another period.
    pub fn add(&mut self, other: &Work) {
        self.period = self.period.saturating_add(other.period);
        self.durations.add(&other.durations);
        self.commit_waits.add(&other.commit_waits);
        self.commands = self.commands.saturating_add(other.commands);
        self.hits = self.hits.saturating_add(other.hits);
        self.misses = self.misses.saturating_add(other.misses);
        self.cpu = self.cpu.saturating_add(other.cpu);
        self.waits = self.waits.saturating_add(other.waits);
        self.waited = self.waited.saturating_add(other.waited);
    }

    /// The times from the start of a command until its reply may leave.
    ///
    /// The server doesn't tell which commands have waited. So the shortest durations are paired with the waits, in order, and the
    /// longer time of each pair counts.
    pub fn latencies(&self) -> Durations {
        let mut unpaired = self.durations;
        let mut latencies = Durations::default();
        for (wait, mut left) in self.commit_waits.0.into_iter().enumerate() {
            for (duration, count) in unpaired.0.iter_mut().enumerate() {
                let pairs = left.min(*count);
                *count -= pairs;
                left -= pairs;
                let longer = &mut latencies.0[wait.max(duration)];
                *longer = longer.saturating_add(pairs);
            }
            // These commands ran in an earlier period.
            latencies.0[wait] = latencies.0[wait].saturating_add(left);
        }
        latencies.add(&unpaired);
        latencies
    }

    /// Commands per second. None without a period.
    pub fn ops(&self) -> Option<f64> {
        self.a_second(self.commands)
    }

    /// Used CPU cores: 1.5 means that one and a half were busy. None without a period.
    pub fn cores(&self) -> Option<f64> {
        self.a_second(self.cpu).map(|micros| micros / 1e6)
    }

    /// The share of lookups that found their key, from 0 to 1. None without lookups.
    pub fn hit_rate(&self) -> Option<f64> {
        let lookups = self.hits.saturating_add(self.misses);
        (lookups > 0).then(|| self.hits as f64 / lookups as f64)
    }

    /// The average wait of a reply for the sync set, in microseconds. None if no reply has waited.
    pub fn reply_delay(&self) -> Option<u64> {
        self.waited.checked_div(self.waits)
    }

    fn a_second(&self, count: u64) -> Option<f64> {
        (!self.period.is_zero()).then(|| count as f64 / self.period.as_secs_f64())
    }
}

/// Two earlier totals of a server, from which its current rates are computed.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    older: Option<Totals>,
    newer: Option<Totals>,
}

impl Meter {
    /// Takes the totals of a new answer. Returns the work since an answer that is at least [`SHORTEST_RATE_PERIOD`] older, if there is one.
    pub(crate) fn take(&mut self, totals: &Totals) -> Option<Work> {
        if self.newer.is_none_or(|newer| totals.at.since(newer.at) >= SHORTEST_RATE_PERIOD) {
            self.older = self.newer.replace(*totals);
        }
        self.older.map(|older| totals.since(&older))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::histogram;

    fn totals(seconds: u64, hits: u64, histogram: &Reply) -> Totals {
        let info = Info::of(&format!("keyspace_hits:{hits}\r\nused_cpu_sys:{seconds}.25\r\nused_cpu_user:0.5\r\n"));
        Totals { at: Mono(seconds * 1_000_000), ..Totals::read(&info, Some(histogram)) }
    }

    #[test]
    fn the_limits_that_servers_report_are_powers_of_two() {
        for (limit, power) in [(0, 0), (1, 0), (2, 1), (4, 2), (16, 4), (33, 5), (66, 6), (1056, 10), (1_082_130, 20)] {
            assert_eq!(bucket(limit), power, "{limit} µs");
        }
        assert_eq!(bucket(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn only_commands_of_clients_are_work() {
        let before = histogram(&[("get", &[(1, 10)]), ("restore", &[(8, 5)])]);
        let after =
            histogram(&[("get", &[(1, 10), (33, 110)]), ("restore", &[(8, 905)]), ("cluster|nodes", &[(66, 9)])]);
        let work = totals(4, 7, &after).since(&totals(2, 5, &before));
        assert_eq!((work.commands, work.ops(), work.hits), (100, Some(50.0), 2));
        assert_eq!((work.cores(), work.hit_rate()), (Some(1.0), Some(1.0)));
        let median = work.durations.percentile(0.5).unwrap();
        assert!((16.0..=32.0).contains(&median), "{median}");
    }

    #[test]
    fn a_replica_works_only_for_its_own_clients() {
        let reply = histogram(&[("get", &[(1, 10)]), ("set", &[(1, 70)]), ("xgroup|create", &[(1, 1)])]);
        let total = |is_replica| Durations::read(&reply, is_replica).unwrap().total();
        assert_eq!((total(false), total(true)), (81, 10));
        // After a failover, the totals of before can't be compared.
        let replica = Totals { is_replica: true, ..Totals::default() };
        let primary = totals(9, 9, &reply);
        assert_eq!(primary.since(&replica), Work::default());
    }

    #[test]
    fn a_percentile_lies_in_the_bucket_of_its_command() {
        let reply = histogram(&[("get", &[(1, 98), (1056, 99), (2113, 100)])]);
        let durations = Durations::read(&reply, false).unwrap();
        let at = |share| durations.percentile(share).unwrap();
        assert!(at(0.5) < 1.1 && at(0.985) > 512.0 && at(0.99) < 1100.0 && at(1.0) > 2000.0, "{durations:?}");
        assert_eq!(Durations::default().percentile(0.99), None);
    }

    #[test]
    fn a_server_that_measures_nothing_still_has_a_rate_of_all_its_commands() {
        let totals = |seconds: u64, commands: u64| {
            let info = Info::of(&format!("total_commands_processed:{commands}\r\n"));
            Totals { at: Mono(seconds * 1_000_000), ..Totals::read(&info, Some(&Reply::Array(Vec::new()))) }
        };
        let work = totals(3, 40).since(&totals(1, 20));
        assert_eq!((work.ops(), work.durations.total()), (Some(10.0), 0));
        // After a restart, the totals begin again.
        assert_eq!(totals(3, 4).since(&totals(1, 20)).commands, 4);
    }

    #[test]
    fn rates_are_computed_over_at_least_a_second() {
        let mut meter = Meter::default();
        let periods: Vec<Option<u128>> = (0..7)
            .map(|round| {
                let totals = Totals { at: Mono(round * 500_000), ..Totals::default() };
                meter.take(&totals).map(|work| work.period.as_millis())
            })
            .collect();
        assert_eq!(periods, [None, None, Some(1000), Some(1500), Some(1000), Some(1500), Some(1000)]);
    }

    #[test]
    fn latency_includes_the_wait_for_the_commit_and_keeps_slow_commands() {
        for (durations, waits, latencies) in [
            ("2=100", "", "2=100"),
            ("2=100", "1024=10", "2=90,1024=10"),
            ("2=98,65536=2", "1024=100", "1024=98,65536=2"),
            ("", "1048576=1", "1048576=1"),
        ] {
            let work = Work {
                durations: Durations::parse(durations),
                commit_waits: Durations::parse(waits),
                ..Work::default()
            };
            assert_eq!(work.latencies(), Durations::parse(latencies), "{durations} with {waits}");
        }
    }
}
