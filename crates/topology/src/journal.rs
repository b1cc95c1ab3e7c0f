//! The backups and links of a deployment, as its servers report them in INFO.
//!
//! Each of these processes reports to all servers every second. The servers keep expecting it, so they also show one that has died.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_advice::Advice;

use crate::info::{Info, part};
use crate::node::Topology;

/// The limits above which a backup or a link has stalled.
const OLDEST_BACKUP: Duration = Duration::from_secs(60);
const LONGEST_LAG: Duration = Duration::from_secs(30);
const LONGEST_SILENCE: Duration = Duration::from_secs(15);
/// The most entries that are read from one server, and the most characters of each text.
const MOST: usize = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JournalKind {
    Backup,
    /// A link at the site that takes writes.
    Link,
    /// A link at the site that follows.
    Standby,
}

impl JournalKind {
    /// The word in INFO, JSON and metrics.
    pub fn word(self) -> &'static str {
        match self {
            JournalKind::Backup => "backup",
            JournalKind::Link => "link",
            JournalKind::Standby => "standby",
        }
    }
}

/// A backup or a link, as one server knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Journal {
    /// The location of a backup, or the ID of a link.
    pub name: String,
    pub kind: JournalKind,
    /// The age of the newest instant that the backup or the standby has. None if the server has had no report since its start.
    pub lag: Option<Duration>,
    /// The time since the last report, or since the server's start.
    pub silence: Duration,
    /// The reason why the lag grows, as of the last report.
    pub problem: Option<String>,
}

impl Journal {
    /// Begins a problem that lasts although the lag doesn't grow. An alert looks for these words.
    pub const NEEDS_ATTENTION: &str = "needs attention: ";

    /// Reads fields such as `journal0:name=/backups,kind=backup,lag_ms=900,silent_ms=20,problem=`.
    pub fn list(info: &Info) -> Vec<Journal> {
        info.numbered("journal").filter_map(|(_, value)| Journal::read(value)).take(MOST).collect()
    }

    fn read(value: &str) -> Option<Journal> {
        let (value, problem) = value.split_once(",problem=")?;
        let time = |name| part(value, name)?.parse().ok().map(Duration::from_millis);
        let kinds = [JournalKind::Backup, JournalKind::Link, JournalKind::Standby];
        Some(Journal {
            name: part(value, "name")?.chars().take(MOST).collect(),
            kind: kinds.into_iter().find(|kind| part(value, "kind") == Some(kind.word()))?,
            lag: time("lag_ms"),
            silence: time("silent_ms")?,
            problem: (!problem.is_empty()).then(|| problem.chars().take(MOST).collect()),
        })
    }

    pub fn is_silent(&self) -> bool {
        self.silence > LONGEST_SILENCE
    }

    /// `None` if the server has had no report since its start.
    pub fn is_late(&self) -> Option<bool> {
        let limit = if self.kind == JournalKind::Backup { OLDEST_BACKUP } else { LONGEST_LAG };
        Some(self.lag? > limit)
    }

    pub fn is_stalled(&self) -> bool {
        self.is_silent() || self.is_late() == Some(true)
    }

    /// The age or the lag, and why it grows.
    pub fn summary(&self) -> String {
        let lag = match (self.lag, self.kind) {
            (None, _) => "in an unknown state".to_owned(),
            (Some(lag), JournalKind::Backup) => format!("{:.1} s old", lag.as_secs_f64()),
            (Some(lag), _) => format!("{:.1} s behind", lag.as_secs_f64()),
        };
        let silence = format!("its process has not reported for {} s", self.silence.as_secs());
        match (self.is_silent() || self.lag.is_none(), self.problem.as_ref().map(|text| text.trim_end_matches('.'))) {
            (true, Some(problem)) => format!("{lag}: {silence}. Its last report: {problem}"),
            (true, None) => format!("{lag}: {silence}"),
            (false, Some(problem)) => format!("{lag}: {problem}"),
            (false, None) => lag,
        }
    }

    /// The problem and its remedy. None unless it has stalled, or needs attention.
    pub(crate) fn complaint(&self, primaries: &[String]) -> Option<String> {
        let needs_attention = self.problem.as_ref().is_some_and(|text| text.starts_with(Journal::NEEDS_ATTENTION));
        if !self.is_stalled() && !needs_attention {
            return None;
        }
        let (subject, remedy) = match (self.kind, self.is_silent()) {
            (JournalKind::Backup, true) => ("the backup", "Start quorate backup run"),
            (JournalKind::Backup, false) => ("the backup", "Read the log of quorate backup run"),
            (_, true) => ("the standby of", "Start quorate link serve"),
            (_, false) => ("the standby of", "Run quorate link status at both sites"),
        };
        let text = format!("{subject} {} is {}. {remedy}", self.name, self.summary());
        if primaries.is_empty() || !self.is_silent() {
            return Some(text);
        }
        let primaries = primaries.to_vec();
        let name = self.name.clone();
        let advice = match self.kind {
            JournalKind::Backup => Advice::ForgetBackup { primaries, name },
            JournalKind::Link | JournalKind::Standby => Advice::ForgetLink { primaries, name },
        };
        Some(format!("{text}. {advice}"))
    }
}

/// The reason why a link or a restore keeps clients from writing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadOnly {
    Standby,
    /// The site was a link's source, and is no standby yet.
    Fenced,
    /// Also a former standby that was not opened.
    Restore,
}

impl ReadOnly {
    /// None if clients may write.
    pub fn of(info: &Info) -> Option<ReadOnly> {
        let reason = |journal: &Journal| match journal.kind {
            JournalKind::Standby => ReadOnly::Standby,
            JournalKind::Link => ReadOnly::Fenced,
            JournalKind::Backup => ReadOnly::Restore,
        };
        info.flag("journal_read_only")
            .then(|| Journal::list(info).iter().map(reason).min().unwrap_or(ReadOnly::Restore))
    }

    /// The word in JSON and metrics.
    pub fn word(self) -> &'static str {
        match self {
            ReadOnly::Standby => "standby",
            ReadOnly::Fenced => "fenced",
            ReadOnly::Restore => "restore",
        }
    }

    /// The problem and its remedy. None for a standby, which is meant to be read-only.
    pub(crate) fn complaint(self, primaries: &[String]) -> Option<String> {
        let reason = match self {
            ReadOnly::Standby => return None,
            ReadOnly::Fenced => "the other site takes over. Send clients there, and run quorate link status",
            ReadOnly::Restore => {
                "a restore is unfinished, or it was the standby of a link that has ended. Repeat an unfinished restore"
            }
        };
        let text = format!("the deployment is read-only: {reason}");
        if self == ReadOnly::Fenced || primaries.is_empty() {
            return Some(text);
        }
        Some(format!("{text}. {}", Advice::OpenDeployment { primaries: primaries.to_vec() }))
    }
}

impl Topology {
    /// Each backup and link by its newest report, in the order of their names.
    pub fn journals(&self) -> Vec<&Journal> {
        // A server that has just started has a short silence, but knows nothing.
        let staleness = |journal: &Journal| (journal.lag.is_none(), journal.silence);
        let mut newest = BTreeMap::new();
        for journal in self.live().flat_map(|(_, facts)| &facts.journals) {
            let known = newest.entry(&journal.name).or_insert(journal);
            if staleness(journal) < staleness(known) {
                *known = journal;
            }
        }
        newest.into_values().collect()
    }

    /// None unless a link or a restore keeps clients from writing to some primary.
    pub fn read_only(&self) -> Option<ReadOnly> {
        self.live().filter(|(_, facts)| facts.is_primary()).filter_map(|(_, facts)| facts.read_only).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::HealthVerdict::{Degraded, Down, Healthy};
    use crate::sample::{bulk, node, topology};
    use crate::{Node, Question};

    /// Independent servers with these fields.
    fn servers(infos: &[String]) -> Topology {
        topology((1..).zip(infos).map(|(port, info)| {
            let answers = [(Question::Info, bulk(&format!("role:master\r\n{info}")))];
            Node { is_seed: true, ..node(&format!("h:{port}"), answers) }
        }))
    }

    fn entry(kind: &str, lag: i64, silent: u64, problem: &str) -> String {
        format!("journal0:name=s3://b,kind={kind},lag_ms={lag},silent_ms={silent},problem={problem}\r\n")
    }

    #[test]
    fn a_stall_is_a_problem_of_the_deployment_but_not_of_its_nodes() {
        let read_only = |entry: String| vec![entry + "journal_read_only:1"];
        for (infos, verdict, text) in [
            (vec![entry("backup", 60_000, 15_000, "slow")], Healthy, ""),
            (vec![entry("backup", 60_100, 0, "a,kind=link,problem=b")], Degraded, "60.1 s old: a,kind=link,problem=b"),
            (vec![entry("backup", 900, 0, "needs attention: no copy")], Degraded, "no copy"),
            (vec![entry("backup", -1, 15_000, "")], Healthy, ""),
            (vec![entry("backup", -1, 16_000, "")], Degraded, "for 16 s. Start quorate backup run"),
            (vec![entry("link", 30_000, 0, "")], Healthy, ""),
            (vec![entry("link", 30_100, 0, "")], Degraded, "30.1 s behind"),
            (vec![entry("link", 99_000, 98_000, ""), entry("link", 900, 800, "")], Healthy, ""),
            (vec![entry("link", 99_000, 98_000, ""), entry("link", -1, 800, "")], Degraded, "for 98 s"),
            (read_only(entry("standby", 900, 0, "")), Healthy, ""),
            (read_only(entry("link", 900, 0, "")), Down, "the other site"),
            (read_only(entry("backup", 900, 0, "")), Down, "a restore"),
            (read_only(String::new()), Down, "a restore"),
        ] {
            let topology = servers(&infos);
            let health = topology.health();
            assert_eq!((health.verdict, topology.health_of_nodes().verdict), (verdict, Healthy), "{infos:?}");
            assert!(health.problems.iter().all(|problem| problem.text.contains(text)), "{health:?}");
        }
    }

    #[test]
    fn a_full_memory_holds_up_no_restart() {
        for (used, verdict) in [(950, Degraded), (1001, Down)] {
            let topology = servers(&[format!("used_memory:{used}\nmaxmemory:1000\nmaxmemory_policy:noeviction\n")]);
            assert_eq!((topology.health().verdict, topology.health_of_nodes().verdict), (verdict, Healthy));
        }
    }
}
