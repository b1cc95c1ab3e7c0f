//! Runs a real Prometheus with the configuration and the rules of `deploy/prometheus`.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::{Process, await_that, free_port, http, repository};

/// The time between two questions. Prometheus evaluates the rules only every few seconds.
pub const POLL: Duration = Duration::from_millis(500);

const TARGETS: &str = "targets.json";

/// A name, and the addresses of its targets.
pub type Job = (String, Vec<String>);

/// It ends with the test.
#[derive(Debug)]
pub struct Prometheus {
    _process: Process,
    port: u16,
    place: tempfile::TempDir,
}

impl Prometheus {
    /// Starts it without targets.
    ///
    /// # Panics
    /// If it is not installed.
    pub fn start() -> Prometheus {
        let place = tempfile::tempdir().expect("a temporary directory can be created");
        let example = std::fs::read_to_string(repository("deploy/prometheus/prometheus.yml")).expect("it is there");
        let (settings, _) = example.split_once("scrape_configs:").expect("the example has a job");
        let jobs =
            json!([{ "job_name": "all", "file_sd_configs": [{ "files": [TARGETS], "refresh_interval": "2s" }] }]);
        let config = format!("{settings}scrape_configs: {jobs}\n");
        std::fs::write(place.path().join("prometheus.yml"), config).expect("the file can be written");
        std::fs::copy(repository("deploy/prometheus/alerts.yml"), place.path().join("alerts.yml"))
            .expect("it is there");
        let port = free_port();
        let mut command = Command::new("prometheus");
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]).current_dir(place.path());
        command.arg(format!("--web.listen-address=127.0.0.1:{port}")).stderr(Stdio::null());
        Prometheus { _process: Process::start(&mut command), port, place }
    }

    /// Starts it with these jobs in the place of the example's, and waits until it has scraped each target.
    ///
    /// # Panics
    /// If it is not installed, or a target doesn't answer.
    pub fn watch(jobs: &[Job]) -> Prometheus {
        let prometheus = Prometheus::start();
        prometheus.set_jobs(jobs);
        let count: usize = jobs.iter().map(|(_, targets)| targets.len()).sum();
        await_that("Prometheus has scraped each target", || {
            std::thread::park_timeout(POLL);
            prometheus.answering_count() == count
        });
        prometheus
    }

    /// Replaces all targets.
    ///
    /// # Panics
    /// If the file can't be written.
    pub fn set_jobs(&self, jobs: &[Job]) {
        let group = |(name, targets): &Job| json!({ "labels": { "job": name }, "targets": targets });
        let new = self.place.path().join("new-targets");
        std::fs::write(&new, json!(Vec::from_iter(jobs.iter().map(group))).to_string())
            .and_then(|()| std::fs::rename(&new, self.place.path().join(TARGETS)))
            .expect("the file can be written");
    }

    /// The labels of each present series of a metric. There are none while Prometheus starts.
    fn series(&self, metric: &str) -> Vec<Value> {
        let answer = http::json(self.port, &format!("/api/v1/query?query={metric}")).unwrap_or_default();
        answer["data"]["result"].as_array().into_iter().flatten().map(|series| series["metric"].clone()).collect()
    }

    /// The number of targets that have answered their last scrape.
    pub fn answering_count(&self) -> usize {
        self.series("redis_up").len()
    }

    /// A target that was removed still counts for two scrapes.
    pub fn target_count(&self) -> usize {
        self.series("up").len()
    }

    /// The kinds of the problems with the verdict `down`.
    pub fn kinds_of_outages(&self) -> BTreeSet<String> {
        let outages = self.series("quorate_problem").into_iter().filter(|labels| labels["verdict"] == "down");
        outages.filter_map(|labels| labels["kind"].as_str().map(str::to_owned)).collect()
    }

    /// The names of the critical alerts that fire for a job.
    pub fn pages(&self, job: &str) -> BTreeSet<String> {
        self.critical_alerts(job, &["firing"])
    }

    /// Also those that will fire if their condition lasts.
    pub fn coming_pages(&self, job: &str) -> BTreeSet<String> {
        self.critical_alerts(job, &["firing", "pending"])
    }

    fn critical_alerts(&self, job: &str, states: &[&str]) -> BTreeSet<String> {
        let answer = http::json(self.port, "/api/v1/alerts").expect("Prometheus answers");
        let mut names = BTreeSet::new();
        for alert in answer["data"]["alerts"].as_array().expect("the answer has a list") {
            let labels = &alert["labels"];
            let is_in_state = states.iter().any(|state| alert["state"] == *state);
            if is_in_state && labels["job"] == job && labels["severity"] == "critical" {
                names.extend(labels["alertname"].as_str().map(str::to_owned));
            }
        }
        names
    }
}
