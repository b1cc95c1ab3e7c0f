//! Compares `quorate events` after each step with the processes and roles that the day has seen, and with their logs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;

use super::oracles::{Oracle, Violation};
use super::site::{Done, Site};

/// A failover may be under way during a look, and a busy server may answer late.
const LOOKS: usize = 4;

/// The state after the last step.
#[derive(Default)]
pub(super) struct Timeline {
    known_events: BTreeSet<String>,
    hosts: BTreeMap<usize, Seen>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Seen {
    run_id: String,
    leads: bool,
    /// In the host's log, which outlasts its processes and its directory.
    logged: Counts,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Counts {
    starts: usize,
    failovers: usize,
}

/// `told` has the new events of one host. Its earlier processes may have lost theirs together with their disk.
fn flaw(before: &Seen, after: &Seen, told: Counts, is_cluster: bool) -> Option<String> {
    let starts = after.logged.starts - before.logged.starts;
    let failovers = after.logged.failovers - before.logged.failovers;
    let has_restarted = before.run_id != after.run_id;
    // A cluster's replica also becomes a primary for a new shard. Elsewhere, the log also has handovers that were given up.
    let sure_failovers = if is_cluster { failovers } else { usize::from(after.leads && !before.leads) };
    let least_failovers = if has_restarted { 0 } else { sure_failovers };
    let is_right = (usize::from(has_restarted)..=starts).contains(&told.starts)
        && (least_failovers..=failovers).contains(&told.failovers);
    (!is_right).then(|| format!("had {starts} starts and {failovers} failovers, but its events have {told:?}"))
}

impl Site {
    fn recording_hosts(&self) -> BTreeMap<usize, Seen> {
        let promotions: &[&str] = if self.model.topology.is_cluster() {
            &["Failover election won", "Taking over the master"]
        } else {
            &["MASTER MODE enabled"]
        };
        let mut hosts = BTreeMap::new();
        for host in
            self.deployment.servers().into_iter().filter(|host| self.is_quorate(*host) && !self.is_released(*host))
        {
            let info = self.deployment.info(host, "INFO");
            let Some(run_id) = info.get("run_id").map(str::to_owned) else { continue };
            let log = self.deployment[host].log();
            let failovers = promotions.iter().map(|line| log.matches(line).count()).sum();
            let logged = Counts { starts: log.matches("just started").count(), failovers };
            hosts.insert(host, Seen { run_id, leads: info.get("role") == Some("master"), logged });
        }
        hosts
    }

    fn read_events(&mut self) -> Done<Vec<Value>> {
        let entries = self.deployment.endpoints(&self.deployment.all());
        // A wrong clock is off by two days.
        let (_, output) = self.run_tool(&format!("events --json --since 7d {entries}"))?;
        let report: Value = serde_json::from_str(&output).unwrap_or_default();
        Ok(report["events"].as_array().cloned().unwrap_or_default())
    }

    fn flaw_of_host(&self, host: usize, after: &Seen, events: &[Value]) -> Option<String> {
        let names = [self.deployment.endpoint(host), self.deployment.address(host).to_string()];
        let mut own = Vec::from_iter(events.iter().filter(|event| names.iter().any(|name| event["node"] == **name)));
        if own.is_empty() {
            return Some(format!("host {host} has no events"));
        }
        own.retain(|event| !self.timeline.known_events.contains(&event["id"].to_string()));
        let count = |kind: &str| own.iter().filter(|event| event["kind"] == kind).count();
        let told = Counts { starts: count("start") + count("crash"), failovers: count("failover") };
        let flaw = flaw(self.timeline.hosts.get(&host)?, after, told, self.model.topology.is_cluster())?;
        Some(format!("host {host} {flaw}"))
    }

    pub(super) fn judge_events(&mut self) -> Done {
        for look in 1..=LOOKS {
            let hosts = self.recording_hosts();
            let events = self.read_events()?;
            let flaw = hosts.iter().find_map(|(host, seen)| self.flaw_of_host(*host, seen, &events));
            if look == LOOKS || flaw.is_none() && hosts == self.recording_hosts() {
                self.violations.extend(flaw.map(|text| Violation { oracle: Oracle::Events, text }));
                self.timeline.known_events.extend(events.iter().map(|event| event["id"].to_string()));
                self.timeline.hosts = hosts;
                break;
            }
            self.sleep(Duration::from_millis(500))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_and_an_invented_event_are_violations() {
        let counts = |starts, failovers| Counts { starts, failovers };
        let before = Seen { run_id: "a".to_owned(), leads: false, logged: counts(1, 0) };
        let restarted = Seen { run_id: "b".to_owned(), logged: counts(2, 0), ..before };
        let promoted = Seen { leads: true, logged: counts(1, 1), ..before.clone() };
        for is_cluster in [false, true] {
            for told in [counts(0, 0), counts(1, 0), counts(0, 1), counts(1, 1), counts(2, 0)] {
                assert_eq!(flaw(&before, &restarted, told, is_cluster).is_none(), told == counts(1, 0));
                assert_eq!(flaw(&before, &promoted, told, is_cluster).is_none(), told == counts(0, 1));
            }
        }
    }
}
