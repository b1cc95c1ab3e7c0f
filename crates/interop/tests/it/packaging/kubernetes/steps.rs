//! The steps of an operator, as the chart's README describes them. After each one, the deployment must be healthy, and have all
//! acknowledged writes.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use quorate_interop::kubernetes::Kubernetes;
use quorate_interop::kubernetes::release::{KEYS, NAME, Release};
use quorate_interop::router::{Discovery, error_code, text, texts};
use quorate_interop::writers::{Notice, Writers};
use quorate_interop::{Ran, assert_in_time, await_data, chart, field, is_measurement, repository};
use serde_json::{Value, json};

/// The default of the chart.
pub(super) const IMAGE: &str = "quorate:0.6.0";
pub(super) const RELEASED_IMAGE: &str = "quorate:582cc95";
const PLAIN: &str = "db-plain";
const FIRST_CONFIG: &str = "maxmemory-policy allkeys-lru\nuser intern on >secret ~* +@all\n";
/// The longest time without writes in a planned step, if another server can take over.
const LONGEST_WAIT: Duration = Duration::from_secs(8);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Store,
    Cluster,
    Sentinel,
    Replication,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Step {
    Install,
    InstallReleased,
    Upgrade,
    /// The client port takes the place of HAProxy.
    RemoveRouter,
    /// Of a primary.
    Evict,
    ScaleUp,
    /// Under Sentinels, the primary is among the pods that leave.
    ScaleDown,
    /// A primary dies together with its volume.
    LoseVolume,
    /// Each pod is deleted with its volume as soon as the one before it is replaced.
    ReplaceVolumes,
    ChangeSetting,
    ChangePassword,
    AddZone,
    RemoveZone,
    /// A primary and its replica are deleted at once.
    DeleteShard,
    /// All pods die, and get new addresses.
    PowerFailure,
    /// After `kubectl scale`, onto the volume of a pod that has left.
    ScaleWithHelm,
    SwitchDurable,
    /// A backup, and a second release behind a link. Their pods are killed once. The standby is removed again.
    AddStandby,
    Uninstall,
}

impl Step {
    /// All steps in the order above, except those that have runs of their own.
    pub(super) fn usual() -> Vec<Step> {
        let special = [Step::InstallReleased, Step::Upgrade, Step::RemoveRouter, Step::AddStandby];
        Step::value_variants().iter().copied().filter(|step| !special.contains(step)).collect()
    }
}

#[derive(Debug, Clone)]
pub(super) struct Run {
    pub(super) name: String,
    pub(super) mode: Mode,
    pub(super) has_volumes: bool,
    pub(super) is_durable: bool,
    pub(super) has_tls: bool,
    /// With as few servers as the mode allows, and without the dashboard.
    pub(super) is_small: bool,
    pub(super) steps: Vec<Step>,
}

struct Operator<'a> {
    run: &'a Run,
    release: Release<'a>,
    values: Value,
    /// The number of servers that should run.
    servers: usize,
    /// A client of each Service.
    loads: Vec<(&'static str, Writers)>,
    /// The end of the last check.
    checked_at: Instant,
}

impl Run {
    pub(super) fn play(&self, kubernetes: &Kubernetes, dns_seconds: u64) {
        let release = Release::prepare(kubernetes, &self.name, self.has_tls);
        let servers = self.servers();
        let values = json!({
            "mode": format!("{:?}", self.mode).to_lowercase(),
            "replicas": servers,
            "cluster": { "replicas": self.replicas_of_a_shard() },
            "durable": self.is_durable,
            "persistence": { "enabled": self.has_volumes },
            "tls": { "secret": if self.has_tls { "tls" } else { "" } },
            "dashboard": { "enabled": !self.is_small },
            "dnsCacheSeconds": dns_seconds,
            "config": FIRST_CONFIG,
        });
        let mut operator =
            Operator { run: self, release, values, servers, loads: Vec::new(), checked_at: Instant::now() };
        for step in self.steps.iter().filter(|step| self.allows(**step)) {
            let begun = Instant::now();
            operator.take(*step);
            let outcome = if *step == Step::Uninstall { String::new() } else { operator.check(*step) };
            println!("{} {step:?}: {:.0?} {outcome}", self.name, begun.elapsed());
        }
    }

    fn servers(&self) -> usize {
        match self.mode {
            Mode::Cluster => 3 * (1 + self.replicas_of_a_shard()),
            _ => 3 - usize::from(self.is_small),
        }
    }

    fn replicas_of_a_shard(&self) -> usize {
        if self.mode == Mode::Store { 2 } else { usize::from(!self.is_small) }
    }

    fn allows(&self, step: Step) -> bool {
        match step {
            Step::AddZone | Step::RemoveZone => matches!(self.mode, Mode::Cluster | Mode::Store),
            Step::SwitchDurable => self.mode != Mode::Store,
            Step::ReplaceVolumes => self.mode == Mode::Store,
            Step::PowerFailure => self.has_volumes,
            Step::RemoveRouter => self.mode == Mode::Sentinel,
            _ => true,
        }
    }
}

impl Operator<'_> {
    fn take(&mut self, step: Step) {
        match step {
            Step::Install => {
                self.helm("install", NAME, &chart::directory(), &self.values, &["--wait"]);
                self.require_fixed_mode();
            }
            Step::InstallReleased => self.install_released(),
            Step::Upgrade => self.upgrade(),
            Step::RemoveRouter => {
                assert_eq!(self.release.names("router").len(), 2, "an upgrade keeps HAProxy");
                self.values["router"] = json!("plain");
                self.upgrade();
                self.release.await_that("HAProxy has ended", || none(&self.release.names("router")));
            }
            Step::Evict => self.evict(),
            Step::ScaleUp => self.scale(self.servers + 2),
            Step::ScaleDown => self.scale_down(),
            Step::LoseVolume => self.lose_volume(),
            Step::ReplaceVolumes => self.replace_volumes(),
            Step::ChangeSetting => self.change_setting(),
            Step::ChangePassword => self.change_password(),
            Step::AddZone => {
                let mut values = self.values.clone();
                values["joins"] = json!(NAME);
                // All nodes of a store vote, so one zone must not get most of them.
                if self.run.mode != Mode::Store {
                    values["zone"] = json!(1);
                }
                self.helm("install", "db-b", &chart::directory(), &values, &[]);
                self.servers += self.run.servers();
            }
            Step::RemoveZone => {
                self.release.helm(&["uninstall", "db-b"]);
                self.servers -= self.run.servers();
            }
            Step::AddStandby => self.add_standby(),
            Step::DeleteShard => self.delete(&self.shard(), None),
            Step::PowerFailure => {
                let pods = [self.release.names("server"), self.release.names("sentinel")].concat();
                self.crash(&pods);
            }
            Step::ScaleWithHelm => {
                self.servers += 1;
                self.values["replicas"] = json!(self.servers);
                self.upgrade();
            }
            Step::SwitchDurable => {
                self.values["durable"] = json!(!self.run.is_durable);
                self.upgrade();
            }
            Step::Uninstall => {
                self.loads.clear();
                self.release.helm(&["uninstall", NAME]);
                self.release.await_that("all pods have ended", || none(&self.release.names("")));
                assert_eq!(self.release.warnings(), [""; 0]);
            }
        }
    }

    /// Waits for a healthy deployment, and judges what the client has seen.
    fn check(&mut self, step: Step) -> String {
        self.await_health();
        let discovery = if self.run.mode == Mode::Cluster { Discovery::Nodes } else { Discovery::Pinned };
        if self.loads.is_empty() {
            self.loads.push((NAME, self.release.load(NAME, discovery)));
        }
        if self.loads.len() == 1 && step != Step::InstallReleased {
            self.loads.push((PLAIN, self.release.load(PLAIN, Discovery::Pinned)));
        }
        let reports: Vec<String> = self.loads.iter().map(|(service, load)| self.judge(step, service, load)).collect();
        self.checked_at = Instant::now();
        let name = &self.run.name;
        let warnings = self.release.warnings();
        // The pods of the old chart have its hooks.
        assert!(warnings.is_empty() || step == Step::Upgrade, "{name} {step:?}: {warnings:?}");
        reports.join("; ")
    }

    fn judge(&self, step: Step, service: &str, load: &Writers) -> String {
        let name = format!("{} at {service}", self.run.name);
        // The client writes each key once more, so that it notices each loss.
        load.begin_round();
        await_data("the client has written all keys", || load.have_written(KEYS));
        let notices = load.take_notices();
        assert!(!notices.contains_key(&Notice::StaleRead), "{name} {step:?} has lost acknowledged writes: {notices:?}");
        let wait = load.longest_wait(self.checked_at);
        let rough = [Step::Upgrade, Step::LoseVolume, Step::PowerFailure, Step::SwitchDurable, Step::AddStandby];
        let is_smooth = !rough.contains(&step);
        if is_smooth && self.run.mode != Mode::Replication && is_measurement() {
            assert_in_time!(wait < LONGEST_WAIT, "{name} {step:?} has held writes back for {wait:?}: {notices:?}");
        }
        let writes = load.acknowledged();
        format!("{service}: {writes} writes so far, longest wait or pause {wait:.1?}, repeated {notices:?}")
    }

    fn await_health(&self) {
        self.release.await_that("the deployment is healthy", || {
            self.release.is_rolled_out()?;
            let servers = self.release.names("server");
            expect("servers", servers.len(), self.servers)?;
            if matches!(self.run.mode, Mode::Cluster | Mode::Store) {
                for server in &servers {
                    let shards = self.servers / (1 + self.run.replicas_of_a_shard());
                    expect("nodes", self.number(server, &["CLUSTER", "INFO"], "cluster_known_nodes"), self.servers)?;
                    expect("shards", self.number(server, &["CLUSTER", "INFO"], "cluster_size"), shards)?;
                }
            } else {
                let replicas = servers.iter().map(|server| self.number(server, &["INFO"], "connected_slaves"));
                expect("direct replicas", replicas.max().unwrap_or(0), self.servers - 1)?;
            }
            for sentinel in self.release.names("sentinel") {
                let known = self.release.ask(&sentinel, &["SENTINEL", "REPLICAS", "mymaster"]);
                let count = known.map_or(0, |replicas| replicas.items().len());
                expect("replicas that a Sentinel knows", count, self.servers - 1)?;
            }
            match self.run.mode {
                Mode::Sentinel => self.release.quorate("db-sentinel-0", "status", 26379),
                // Without replicas, a cluster always counts as degraded.
                Mode::Cluster if self.run.is_small => {
                    expect("slots", self.number("db-0", &["CLUSTER", "INFO"], "cluster_slots_ok"), 16384)
                }
                _ => self.release.quorate("db-0", "status", 6379),
            }
        });
    }

    // ---- looks ------------------------------------------------------------------------------------------

    fn field(&self, pod: &str, words: &[&str], name: &str) -> String {
        let info = self.release.ask(pod, words).and_then(text).unwrap_or_default();
        field(&info, name).to_owned()
    }

    fn number(&self, pod: &str, words: &[&str], name: &str) -> usize {
        self.field(pod, words, name).parse().unwrap_or(0)
    }

    /// A primary with keys, and one of its replicas.
    fn shard(&self) -> Vec<String> {
        let servers = self.release.names("server");
        let mut shard = Vec::new();
        let field = |pod: &String, name: &str| self.field(pod, &["INFO", "replication"], name);
        self.release.await_that("a primary has a replica", || {
            let has_replica = |pod: &&String| field(pod, "role") == "master" && field(pod, "slave0").contains("online");
            let primary = servers.iter().find(has_replica).ok_or("there is no such primary")?;
            let follows =
                |pod: &&String| *pod != primary && field(pod, "master_replid") == field(primary, "master_replid");
            shard = vec![primary.clone(), servers.iter().find(follows).ok_or("it has no replica")?.clone()];
            Ok(())
        });
        shard
    }

    fn uids(&self, component: &str) -> Vec<Value> {
        self.release.pods(component).iter().map(|pod| pod["metadata"]["uid"].clone()).collect()
    }

    // ---- steps ------------------------------------------------------------------------------------------

    fn helm(&self, verb: &str, name: &str, chart: &Path, values: &Value, options: &[&str]) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, values.to_string()).unwrap();
        let words =
            [verb, name, chart.to_str().unwrap(), "--timeout", "150s", "--values", file.path().to_str().unwrap()];
        self.release.helm(&[&words, options].concat());
    }

    fn upgrade(&self) {
        self.helm("upgrade", NAME, &chart::directory(), &self.values, &[]);
    }

    fn require_fixed_mode(&self) {
        let mode = self.values["mode"].as_str().unwrap();
        let other = if mode == "cluster" { "mode=sentinel" } else { "mode=cluster,replicas=6" };
        let chart = chart::directory();
        let upgrade =
            self.release.try_helm(&["upgrade", NAME, chart.to_str().unwrap(), "--reuse-values", "--set", other]);
        upgrade.require(1, &format!("this release runs with mode={mode}"));
    }

    fn install_released(&mut self) {
        let place = tempfile::tempdir().unwrap();
        let extract = "git archive 582cc95:deploy/helm/quorate | tar -x -C \"$0\"";
        Ran::of(Command::new("sh").args(["-c", extract]).arg(place.path()).current_dir(repository(""))).must();
        let mut values = self.values.clone();
        values.as_object_mut().unwrap().retain(|name, _| !["durable", "dnsCacheSeconds"].contains(&name.as_str()));
        values["image"] = json!(RELEASED_IMAGE);
        if self.run.is_durable {
            values["config"] = json!(format!("{FIRST_CONFIG}sync-replication yes\nappendfsync always\n"));
        }
        self.helm("install", NAME, place.path(), &values, &[]);
    }

    fn add_standby(&mut self) {
        self.release.kubectl(&["create", "secret", "generic", "link", "--from-literal=QUORATE_LINK_SECRET=shared"]);
        let spec = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } });
        let claim = json!({ "metadata": { "name": "shelf" }, "spec": spec });
        self.release.send("POST", "api/v1", "persistentvolumeclaims", Some(claim)).unwrap();
        self.values["networkPolicy"] = json!({ "links": [{ "podSelector": {} }] });
        self.values["link"] = json!({ "enabled": true, "secret": "link", "peer": "db-link:7400", "standby": true });
        self.helm("install", "west", &chart::directory(), &self.values, &["--wait"]);
        self.values["link"] = json!({ "enabled": true, "secret": "link", "peer": "west-link:7400" });
        self.values["backup"] = json!({ "enabled": true, "claim": "shelf", "location": "/backup/db" });
        self.upgrade();
        let run = |pod: &str, line: &str| {
            self.release.await_that(line, || self.release.exec(pod, &Vec::from_iter(line.split(' '))));
        };
        let link = |verb: &str| format!("quorate link {verb} 127.0.0.1:7400 --tls --cacert /etc/quorate-link/ca.crt");
        run("west-link-0", &link("status"));
        run("db-backup-0", "quorate backup check /backup/db");
        self.kill(&["db-backup-0", "db-link-0", "west-link-0"].map(str::to_owned));
        run("west-link-0", &link("status"));
        let _pauses: Vec<_> = self.loads.iter().map(|(_, load)| load.pause()).collect();
        run("west-link-0", &link("verify"));
        run("db-link-0", &link("end"));
        self.helm("upgrade", NAME, &chart::directory(), &self.values, &["--set", "link.enabled=false"]);
        self.release.helm(&["uninstall", "west"]);
        self.release.await_that("the links have ended", || none(&self.release.names("link")));
        // A link exits until its servers are ready, and after its end.
        let warnings = self.release.warnings();
        assert!(warnings.iter().all(|warning| warning.contains("-link-0")), "{warnings:?}");
    }

    fn evict(&self) {
        let primary = self.shard().remove(0);
        let before = self.uids("server");
        let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": primary } });
        let path = format!("pods/{primary}/eviction");
        let evict = || self.release.send("POST", "api/v1", &path, Some(eviction.clone())).map(drop);
        self.release.await_that("the budget allows an eviction", evict);
        self.await_replaced(&before, 1);
    }

    /// Waits until this number of the servers in `before` is gone.
    fn await_replaced(&self, before: &[Value], count: usize) {
        self.release.await_that("the pods have ended", || {
            let now = self.uids("server");
            expect("pods that are gone", before.iter().filter(|uid| !now.contains(uid)).count(), count)
        });
    }

    fn scale(&mut self, servers: usize) {
        self.release.kubectl(&["scale", "statefulset", NAME, &format!("--replicas={servers}")]);
        self.servers = servers;
    }

    fn scale_down(&mut self) {
        let primary = self.shard().remove(0);
        let last = format!("db-{}", self.servers - 1);
        if self.run.mode == Mode::Sentinel && primary != last {
            // Otherwise the others may not find the last pod yet.
            let seconds = self.values["dnsCacheSeconds"].as_u64().unwrap() as usize + 3;
            let is_known = || self.number(&last, &["INFO"], "uptime_in_seconds") > seconds;
            self.release.await_that("DNS has the last pod", || is_known().then_some(()).ok_or_else(String::new));
            self.release.ask(&last, &["CONFIG", "SET", "replica-priority", "1"]).unwrap();
            self.release.await_that("the last pod leads", || self.release.quorate(&primary, "handover", 6379));
        }
        self.scale(self.run.servers());
    }

    fn delete(&self, pods: &[String], grace: Option<u64>) {
        let before = self.uids("server");
        let servers = self.release.names("server");
        for pod in pods {
            let options = json!({ "gracePeriodSeconds": grace });
            self.release.send("DELETE", "api/v1", &format!("pods/{pod}"), Some(options)).unwrap();
        }
        self.await_replaced(&before, pods.iter().filter(|pod| servers.contains(pod)).count());
    }

    /// Kills pods. Without durable writes, only those writes are safe that have reached the replicas, so the client waits for that.
    fn crash(&self, pods: &[String]) {
        if self.run.is_durable {
            return self.kill(pods);
        }
        let is_behind = |pod: &String| {
            let info = self.release.ask(pod, &["INFO", "replication"]).and_then(text).unwrap_or_default();
            let offset = field(&info, "master_repl_offset");
            info.lines().any(|line| line.contains("state=") && !line.contains(&format!(",offset={offset},")))
        };
        let _pauses: Vec<_> = self.loads.iter().map(|(_, load)| load.pause()).collect();
        let behind = || self.release.names("server").into_iter().filter(is_behind).collect::<Vec<_>>();
        self.release.await_that("the replicas have all writes", || none(&behind()));
        self.kill(pods);
    }

    fn kill(&self, pods: &[String]) {
        // Our kubelet notices the deletion a moment later.
        for pod in pods {
            self.release.freeze(pod);
        }
        self.delete(pods, Some(0));
    }

    fn lose_volume(&self) {
        let primary = self.shard().remove(0);
        if self.run.has_volumes {
            self.release.send("DELETE", "api/v1", &format!("persistentvolumeclaims/data-{primary}"), None).unwrap();
        }
        self.crash(&[primary]);
    }

    fn replace_volumes(&self) {
        for pod in self.release.names("server").into_iter().rev() {
            self.release.send("DELETE", "api/v1", &format!("persistentvolumeclaims/data-{pod}"), None).unwrap();
            self.delete(&[pod], None);
        }
    }

    fn change_setting(&mut self) {
        let before = self.uids("sentinel");
        // Each failover does this.
        for server in self.release.names("server") {
            self.release.ask(&server, &["CONFIG", "REWRITE"]).unwrap();
        }
        self.values["config"] = json!("maxmemory-samples 7");
        self.upgrade();
        self.await_health();
        for server in self.release.names("server") {
            let get = |name: &str| texts(self.release.ask(&server, &["CONFIG", "GET", name]).unwrap()).pop().unwrap();
            assert_eq!([get("maxmemory-policy"), get("maxmemory-samples")], ["noeviction", "7"], "{server}");
            self.assert_refused(&server, &["AUTH", "intern", "secret"]);
        }
        assert_eq!(self.uids("sentinel"), before, "only servers have this setting");
    }

    fn change_password(&self) {
        // The configuration has to quote these characters.
        let old = self.release.password();
        let new = "a \"new\" pass\\word";
        for (_, load) in &self.loads {
            load.add_password(new);
        }
        let patch = json!({ "stringData": { "password": new } }).to_string();
        self.release.kubectl(&["patch", "secret", NAME, "--patch", &patch]);
        self.release.helm(&["upgrade", NAME, chart::directory().to_str().unwrap(), "--reuse-values"]);
        let chosen = format!("app.kubernetes.io/part-of={NAME},app.kubernetes.io/component!=router");
        self.release.kubectl(&["rollout", "restart", "statefulset,deployment", "--selector", &chosen]);
        self.await_health();
        for pod in [self.release.names("server"), self.release.names("sentinel")].concat() {
            self.assert_refused(&pod, &["AUTH", &old]);
        }
        self.upgrade();
        self.release.helm(&["rollback", NAME, "--force-conflicts"]);
        assert_eq!(self.release.password(), new, "the rollback of a later upgrade keeps the password");
    }

    fn assert_refused(&self, pod: &str, login: &[&str]) {
        assert_eq!(error_code(&self.release.ask(pod, login).unwrap()), Some("WRONGPASS"), "{pod}");
    }
}

fn expect(what: &str, found: usize, wanted: usize) -> Result<(), String> {
    if found == wanted { Ok(()) } else { Err(format!("{found} {what} instead of {wanted}")) }
}

fn none(names: &[String]) -> Result<(), String> {
    if names.is_empty() { Ok(()) } else { Err(format!("{names:?}")) }
}
