//! Runs a real Prometheus with the configuration and the rules of `deploy/prometheus`.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::json;

use crate::{Process, await_that, free_port, http, repository};

/// The time between two questions. Prometheus evaluates the rules only every few seconds.
pub const POLL: Duration = Duration::from_millis(500);

/// A name, and the addresses of its targets.
pub type Job = (String, Vec<String>);

/// It ends with the test.
#[derive(Debug)]
pub struct Prometheus {
    _process: Process,
    port: u16,
    _place: tempfile::TempDir,
}

impl Prometheus {
    /// Starts it with these jobs in the place of the example's, and waits until it has scraped each target.
    ///
    /// # Panics
    /// If it is not installed, or a target doesn't answer.
    pub fn watch(jobs: &[Job]) -> Prometheus {
        let place = tempfile::tempdir().expect("a temporary directory can be created");
        let example = std::fs::read_to_string(repository("deploy/prometheus/prometheus.yml")).expect("it is there");
        let (settings, _) = example.split_once("scrape_configs:").expect("the example has a job");
        let job = |(name, targets): &Job| json!({ "job_name": name, "static_configs": [{ "targets": targets }] });
        let config = format!("{settings}scrape_configs: {}\n", json!(Vec::from_iter(jobs.iter().map(job))));
        std::fs::write(place.path().join("prometheus.yml"), config).expect("the file can be written");
        std::fs::copy(repository("deploy/prometheus/alerts.yml"), place.path().join("alerts.yml"))
            .expect("it is there");
        let port = free_port();
        let mut command = Command::new("prometheus");
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]).current_dir(place.path());
        command.arg(format!("--web.listen-address=127.0.0.1:{port}")).stderr(Stdio::null());
        let prometheus = Prometheus { _process: Process::start(&mut command), port, _place: place };
        let count: usize = jobs.iter().map(|(_, targets)| targets.len()).sum();
        await_that("Prometheus has scraped each target", || {
            std::thread::park_timeout(POLL);
            let answer = http::json(port, "/api/v1/query?query=redis_up").unwrap_or_default();
            answer["data"]["result"].as_array().is_some_and(|series| series.len() == count)
        });
        prometheus
    }

    /// The names of the critical alerts that fire for a job.
    ///
    /// # Panics
    /// If Prometheus does not answer.
    pub fn pages(&self, job: &str) -> BTreeSet<String> {
        let answer = http::json(self.port, "/api/v1/alerts").expect("Prometheus answers");
        let mut names = BTreeSet::new();
        for alert in answer["data"]["alerts"].as_array().expect("the answer has a list") {
            let labels = &alert["labels"];
            if alert["state"] == "firing" && labels["job"] == job && labels["severity"] == "critical" {
                names.extend(labels["alertname"].as_str().map(str::to_owned));
            }
        }
        names
    }
}
