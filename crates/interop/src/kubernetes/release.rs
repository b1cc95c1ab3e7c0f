//! A release of the chart in a namespace of its own, with the means of its operator.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_client::{Client, Reply};
use quorate_tls::Outgoing;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::api::{PODS, SECRETS, SERVICES};
use super::{Kubernetes, list, text};
use crate::certificates::Authority;
use crate::router::{Directory, Discovery, Limits};
use crate::writers::{Pace, Plan, Writers};
use crate::{Ran, assert_in_time, await_that, crash};

/// The sets of a client.
pub const KEYS: usize = 24;
/// The pause between two writes. The control plane and the pods need the processors.
const WRITE_PAUSE: Duration = Duration::from_millis(40);
const LIMITS: Limits = Limits { connect: Duration::from_secs(1), reply: Duration::from_secs(3) };

/// The name of each release.
pub const NAME: &str = "db";
/// The time limit for an answer of a pod.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// The time between two looks at the release. A look may ask every pod.
const LOOK_PAUSE: Duration = Duration::from_millis(500);

pub struct Release<'a> {
    kubernetes: &'a Kubernetes,
    namespace: String,
    tls: Option<Outgoing>,
}

impl<'a> Release<'a> {
    /// Creates a namespace that admits only pods of the restricted policy. With `has_tls`, it has a certificate in the Secret `tls`.
    ///
    /// # Panics
    /// If the namespace exists.
    pub fn prepare(kubernetes: &'a Kubernetes, namespace: &str, has_tls: bool) -> Release<'a> {
        let labels = json!({ "pod-security.kubernetes.io/enforce": "restricted" });
        let object = json!({ "metadata": { "name": namespace, "labels": labels } });
        kubernetes.api.send("POST", "/api/v1/namespaces", Some(object)).expect("the namespace is new");
        let mut release = Release { kubernetes, namespace: namespace.to_owned(), tls: None };
        if has_tls {
            let authority = Authority::new();
            authority.issue("tls");
            let read = |name: &str| std::fs::read_to_string(authority.file(name)).expect("the file was written");
            let texts = json!({ "tls.crt": read("tls.crt"), "tls.key": read("tls.key"), "ca.crt": read("ca.crt") });
            let secret = json!({ "metadata": { "name": "tls" }, "stringData": texts });
            release.send("POST", "api/v1", "secrets", Some(secret)).expect("the Secret is new");
            release.tls = Some(authority.client(None));
        }
        release
    }

    #[track_caller]
    pub fn helm(&self, words: &[&str]) -> String {
        self.try_helm(words).must()
    }

    pub fn try_helm(&self, words: &[&str]) -> Ran {
        self.kubernetes.tool(&self.kubernetes.helm, &self.namespace, words)
    }

    #[track_caller]
    pub fn kubectl(&self, words: &[&str]) -> String {
        self.kubernetes.tool(&self.kubernetes.kubectl, &self.namespace, words).must()
    }

    /// Sends a request about an object of this namespace to the API server.
    ///
    /// # Errors
    /// The answer, unless it is a success.
    pub fn send(&self, method: &str, group: &str, path: &str, body: Option<Value>) -> Result<Value, String> {
        self.kubernetes.api.send(method, &format!("/{group}/namespaces/{}/{path}", self.namespace), body)
    }

    /// The pods of a component, such as `server`, by name. An empty text chooses all.
    pub fn pods(&self, component: &str) -> Vec<Arc<Value>> {
        let is_chosen = |pod: &Arc<Value>| {
            let metadata = &pod["metadata"];
            metadata["namespace"] == self.namespace
                && (component.is_empty() || metadata["labels"]["app.kubernetes.io/component"] == component)
        };
        self.kubernetes.api.all(PODS).into_iter().filter(is_chosen).collect()
    }

    pub fn names(&self, component: &str) -> Vec<String> {
        self.pods(component).iter().map(|pod| name_of(pod).to_owned()).collect()
    }

    /// The password in the Secret.
    pub fn password(&self) -> String {
        let secret = self.kubernetes.api.get(SECRETS, &self.namespace, NAME);
        let decoded = secret.and_then(|secret| STANDARD.decode(text(&secret["data"]["password"])).ok());
        String::from_utf8_lossy(&decoded.unwrap_or_default()).into_owned()
    }

    /// Sends a request to the first port of a pod, after a login with the Secret's password. `None` if there is no answer.
    pub fn ask(&self, pod: &str, words: &[&str]) -> Option<Reply> {
        let pod = self.kubernetes.api.get(PODS, &self.namespace, pod)?;
        let port = pod["spec"]["containers"][0]["ports"][0]["containerPort"].as_u64()?.try_into().ok()?;
        let address = SocketAddr::new(text(&pod["status"]["podIP"]).parse().ok()?, port);
        let mut client = Client::connect_over(address, self.tls.as_ref(), ANSWER_MAX).ok()?;
        client.call(&["AUTH", &self.password()]).ok()?;
        client.call(words).ok()
    }

    /// Runs `quorate COMMAND 127.0.0.1:PORT` in a pod, as `kubectl exec` would.
    ///
    /// # Errors
    /// The output, if the command fails.
    pub fn quorate(&self, pod: &str, command: &str, port: u16) -> Result<(), String> {
        let tls: &[&str] = if self.tls.is_some() { &["--tls", "--cacert", "/etc/quorate/tls/ca.crt"] } else { &[] };
        let address = format!("127.0.0.1:{port}");
        self.exec(pod, &[&["quorate", command, &address], tls].concat())
    }

    /// Runs any command in a pod.
    ///
    /// # Errors
    /// The output, if the command fails.
    pub fn exec(&self, pod: &str, words: &[&str]) -> Result<(), String> {
        let entrance = self.kubernetes.containers.lock().get(&(self.namespace.clone(), pod.to_owned())).cloned();
        let command = entrance.and_then(|entrance| entrance.command(words));
        Ran::of(&mut command.ok_or_else(|| format!("{pod} does not run"))?).result().map(drop)
    }

    /// Stops the process of a pod, as if it hung.
    pub fn freeze(&self, pod: &str) {
        self.kubernetes.containers.lock()[&(self.namespace.clone(), pod.to_owned())].signal(Signal::STOP);
    }

    /// Starts a client of the Service that has the name of the release.
    ///
    /// # Panics
    /// If there is no such Service.
    pub fn load(&self, service: &str, discovery: Discovery) -> Writers {
        let ip =
            || text(&self.kubernetes.api.get(SERVICES, &self.namespace, service)?["spec"]["clusterIP"]).parse().ok();
        await_that("the Service and the Secret exist", || ip().is_some() && !self.password().is_empty());
        let seeds = ip().map(|ip| SocketAddr::new(ip, 6379)).into_iter().collect();
        let login = vec![self.password()];
        let tls = self.tls.clone();
        let plan = Plan::new(Directory { login, tls, ..Directory::new(discovery, seeds) }, service).spread(KEYS);
        let pace = Pace::Pause(WRITE_PAUSE);
        Writers::start([Plan { limits: LIMITS, pace, insists: true, reads_back: true, ..plan }])
    }

    /// Takes the kubelet's warnings: crashes, failed probes and hooks, and pods that it had to kill.
    pub fn warnings(&self) -> Vec<String> {
        let mut all = self.kubernetes.warnings.lock();
        all.extract_if(.., |(namespace, _)| *namespace == self.namespace).map(|(_, warning)| warning).collect()
    }

    /// Checks that the controllers have finished, and that all pods are ready.
    ///
    /// # Errors
    /// The first object of which that is not true.
    pub fn is_rolled_out(&self) -> Result<(), String> {
        let is_steady = |pod: &Value| {
            pod["metadata"]["deletionTimestamp"].is_null() && pod["status"]["containerStatuses"][0]["ready"] == true
        };
        let pods = self.pods("");
        if let Some(pod) = pods.iter().find(|pod| !is_steady(pod) && pod["spec"]["restartPolicy"] != "Never") {
            return Err(format!("{} ends, or is not ready: {}", name_of(pod), pod["status"]));
        }
        for kind in ["statefulsets", "deployments"] {
            for set in list(&self.send("GET", "apis/apps/v1", kind, None)?["items"]) {
                let status = &set["status"];
                let wanted = set["spec"]["replicas"].as_u64().unwrap_or(0);
                let counts =
                    ["replicas", "readyReplicas", "updatedReplicas"].map(|name| status[name].as_u64().unwrap_or(0));
                if status["observedGeneration"] != set["metadata"]["generation"] || counts != [wanted; 3] {
                    return Err(format!("{} wants {wanted} pods: {status}", name_of(set)));
                }
            }
        }
        Ok(())
    }

    /// Waits until `check` succeeds. The limit grows with the cache of DNS, because each pod of an update may wait for that.
    ///
    /// # Panics
    /// If that takes too long.
    #[track_caller]
    pub fn await_that(&self, what: &str, mut check: impl FnMut() -> Result<(), String>) {
        let deadline = Instant::now() + Duration::from_secs(150) + 12 * self.kubernetes.plan.dns_cache;
        while let Err(why) = check() {
            assert_in_time!(Instant::now() < deadline, "{}: timed out waiting until {what}: {why}", self.namespace);
            std::thread::park_timeout(LOOK_PAUSE);
        }
    }

    /// Prints why pods may not run. A pod that has never started has no log.
    fn show_state(&self) {
        let pod = |pod: &Arc<Value>| format!("{} on {}: {}\n", name_of(pod), pod["spec"]["nodeName"], pod["status"]);
        crash::show_log(&format!("{}/pods", self.namespace), &self.pods("").iter().map(pod).collect::<String>());
        let events = self.send("GET", "api/v1", "events", None).unwrap_or_default();
        let event = |event: &Value| format!("{}: {}\n", event["involvedObject"]["name"], event["message"]);
        let events: String = list(&events["items"]).iter().map(event).collect();
        crash::show_log(&format!("{}/events", self.namespace), &events);
    }
}

impl Drop for Release<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.show_state();
        }
        self.kubernetes.check_logs(&self.namespace);
        // Other releases need the processors. Nothing depends on the result.
        for kind in ["statefulsets", "deployments"] {
            let _ = self.send("DELETE", "apis/apps/v1", kind, None);
        }
        let _ = self.send("DELETE", "api/v1", "pods", Some(json!({ "gracePeriodSeconds": 0 })));
    }
}

fn name_of(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}
