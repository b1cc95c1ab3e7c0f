//! Lets a real Prometheus with the shipped rules watch the hosts and two proxies, and compares its alerts with `quorate status`.

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, Instant};

use super::dataset::TAGS;
use super::day::Setting;
use super::directives::ADMIN;
use super::oracles::{Oracle, Violation};
use super::services::SOURCE;
use super::shared_faults::write;
use super::site::{Done, Site};
use crate::prometheus::Prometheus;
use crate::router::Directory;
use crate::{localhost, peers};

const JOB: &str = "quorate";
/// The ports of each proxy, for clients and for metrics.
const PROXIES: [(u16, u16); 2] = [(7200, 9122), (7201, 9123)];
const PAGE_WITHIN: Duration = Duration::from_secs(60);
/// After this time, Prometheus has scraped each target and has evaluated the rules.
const ROUND: Duration = Duration::from_secs(16);

/// The states that Prometheus has watched.
#[derive(Debug, Clone, Default)]
pub struct Census {
    pub healthy_count: usize,
    /// The time until a critical alert fired, for each state that was down.
    pub page_times: Vec<Duration>,
    /// The kinds of the problems that were `down` then, and the alerts that fired.
    pub kinds: BTreeSet<String>,
    pub alerts: BTreeSet<String>,
}

impl Census {
    pub(super) fn add(&mut self, other: Census) {
        self.healthy_count += other.healthy_count;
        self.page_times.extend(other.page_times);
        self.kinds.extend(other.kinds);
        self.alerts.extend(other.alerts);
    }
}

impl fmt::Display for Census {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let longest = self.page_times.iter().max().map_or(0, Duration::as_secs);
        writeln!(f, "healthy states without a critical alert: {}", self.healthy_count)?;
        writeln!(f, "states that were down and paged: {}, after at most {longest} s", self.page_times.len())?;
        writeln!(f, "{} kinds: {:?}", self.kinds.len(), self.kinds)?;
        writeln!(f, "{} alerts: {:?}", self.alerts.len(), self.alerts)
    }
}

impl Site {
    /// Starts the proxies and Prometheus on the clients' host, if the day has them.
    pub(super) fn open_monitoring(&mut self) -> Done {
        if !self.model.has(Setting::Prometheus) {
            return Ok(());
        }
        if !peers::has_program("prometheus") {
            return Err("this day needs prometheus".to_owned().into());
        }
        for (port, metrics) in PROXIES {
            let options = format!("--listen 127.0.0.1:{port} --metrics 127.0.0.1:{metrics}{}", self.access(ADMIN));
            self.serve(&format!("proxy{port}"), &format!("proxy {SOURCE} {options}"));
        }
        self.note("# Left out: Prometheus watches the hosts and the proxies.");
        self.prometheus = Some(self.deployment.as_client(Prometheus::start));
        self.judge_silence()
    }

    /// Tells Prometheus the present targets first, as an operator does after each change of the hosts.
    fn ask_prometheus<R: Send>(&self, ask: impl FnOnce(&Prometheus) -> R + Send) -> Result<R, String> {
        let prometheus = self.prometheus.as_ref().ok_or("the day has no Prometheus")?;
        let hosts = self.deployment.servers().into_iter().map(|host| self.deployment.metrics_address(host));
        let targets = hosts.chain(PROXIES.map(|(_, metrics)| localhost(metrics)));
        prometheus.set_jobs(&[(JOB.to_owned(), targets.map(|target| target.to_string()).collect())]);
        Ok(self.deployment.as_client(|| ask(prometheus)))
    }

    fn check_proxies(&self) -> Result<(), String> {
        let seeds = PROXIES.map(|(port, _)| localhost(port)).into();
        let proxies = Directory { seeds, tls: None, ..self.deployment.directory.get() };
        let writes = Vec::from_iter((0..TAGS.len()).map(write));
        for proxy in 0..PROXIES.len() {
            self.ask_at(&proxies, proxy, &writes)?;
        }
        Ok(())
    }

    /// `quorate status` says healthy. So the proxies must serve, and no critical alert may fire or be about to.
    pub(super) fn judge_silence(&mut self) -> Done {
        if self.prometheus.is_none() {
            return Ok(());
        }
        self.wait("the proxies serve", Site::check_proxies)?;
        let target_count = self.deployment.servers().len() + PROXIES.len();
        self.wait("Prometheus has scraped each target", |site| {
            let count = site.ask_prometheus(Prometheus::answering_count)?;
            if count == target_count { Ok(()) } else { Err(format!("{count} of {target_count} answer")) }
        })?;
        self.wait("Prometheus has dropped the removed hosts", |site| {
            let count = site.ask_prometheus(Prometheus::target_count)?;
            if count == target_count { Ok(()) } else { Err(format!("it has {count} targets, not {target_count}")) }
        })?;
        self.sleep(ROUND)?;
        let alerts = self.ask_prometheus(|prometheus| prometheus.coming_pages(JOB))?;
        if alerts.is_empty() {
            self.census.healthy_count += 1;
        } else if self.status_code()? == Some(0) {
            let text = format!("status says healthy, but these alerts fire or are pending: {alerts:?}");
            self.violations.push(Violation { oracle: Oracle::Alerts, text });
        }
        Ok(())
    }

    pub(super) fn status_code(&mut self) -> Done<Option<i32>> {
        let entries = self.deployment.endpoints(&self.deployment.servers());
        Ok(self.run_tool(&format!("status {entries}"))?.0)
    }

    /// Whether `quorate status` says down, or reaches no host.
    pub(super) fn is_down(&mut self) -> Done<bool> {
        Ok(matches!(self.status_code()?, Some(2 | 3)))
    }

    /// While `quorate status` says down, the operator does nothing until a critical alert fires.
    pub(super) fn judge_page(&mut self, since: Instant) -> Done {
        if self.prometheus.is_none() {
            return Ok(());
        }
        while self.is_down()? {
            let waited = since.elapsed();
            let alerts = self.ask_prometheus(|prometheus| prometheus.pages(JOB))?;
            if !alerts.is_empty() {
                let kinds = self.ask_prometheus(Prometheus::kinds_of_outages)?;
                self.census.add(Census { healthy_count: 0, page_times: vec![waited], kinds, alerts });
                break;
            }
            if waited > PAGE_WITHIN {
                let text = format!("status says down, but no critical alert fires within {PAGE_WITHIN:?}");
                self.violations.push(Violation { oracle: Oracle::Alerts, text });
                break;
            }
            self.sleep(Duration::from_secs(2))?;
        }
        Ok(())
    }
}
