//! Looks after one pod as a kubelet does: it restarts the container, sends its probes, reports its state, and ends it. The end begins
//! with the preStop hook, goes on with SIGTERM, and comes at the end of the grace period at the latest.
//!
//! A failed probe for startup or liveness is only a warning here. `tests/engines` has real kubelets, which restart the container then.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::process::Child;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::api::PODS;
use super::container::Entrance;
use super::network::Sandbox;
use super::{Kubernetes, TICK, key, list, text};
use crate::Traffic;

/// The delay before a container restarts, and between two updates of its files. A real kubelet takes 10 s and more.
const KUBELET_DELAY: Duration = Duration::from_secs(2);

pub(super) struct Worker<'a> {
    pub(super) kubernetes: &'a Kubernetes,
    pub(super) pod: Arc<Value>,
    container: Option<Container>,
    pub(super) sandbox: Sandbox,
    phase: &'static str,
    starts: u32,
    /// The time of the next start, or of the next update of the files.
    due: Instant,
    /// The status that the API server knows, without its conditions. It is null at first.
    reported: Value,
}

struct Container {
    process: Child,
    entrance: Entrance,
    /// The probes for startup, liveness and readiness.
    probes: [Probe; 3],
    end: Option<End>,
}

struct Probe {
    spec: Value,
    due: Instant,
    /// Failures in a row.
    failures: u64,
    has_succeeded: bool,
}

struct End {
    deadline: Instant,
    hook: Option<Child>,
    is_signalled: bool,
}

/// Returns when the pod is gone.
pub(super) fn run(kubernetes: &Kubernetes, traffic: &Traffic, pod: Arc<Value>) {
    let (namespace, name) = key(&pod);
    let sandbox = kubernetes.network.add_pod();
    let due = Instant::now();
    let uid = pod["metadata"]["uid"].clone();
    let mut worker =
        Worker { kubernetes, pod, container: None, sandbox, phase: "Pending", starts: 0, due, reported: Value::Null };
    while traffic.goes_on()
        && let Some(pod) = kubernetes.api.get(PODS, &namespace, &name).filter(|pod| pod["metadata"]["uid"] == uid)
    {
        worker.pod = pod;
        worker.tend();
        worker.report();
        if worker.container.is_none() && worker.is_deleted() {
            let options = json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": uid } });
            // The next round repeats a request that has failed.
            let _ = kubernetes.api.send("DELETE", &worker.path(), Some(options));
        }
        std::thread::park_timeout(TICK);
    }
    kubernetes.containers.lock().remove(&(namespace, name));
}

impl Worker<'_> {
    fn path(&self) -> String {
        let (namespace, name) = key(&self.pod);
        format!("/api/v1/namespaces/{namespace}/pods/{name}")
    }

    fn is_deleted(&self) -> bool {
        self.pod["metadata"]["deletionTimestamp"].is_string()
    }

    fn warn(&self, warning: &str) {
        let (namespace, name) = key(&self.pod);
        self.kubernetes.warn(&namespace, format!("{name}: {warning}"));
    }

    fn tend(&mut self) {
        let Some(mut container) = self.container.take() else { return self.start() };
        if let Ok(Some(status)) = container.process.try_wait() {
            self.kubernetes.containers.lock().remove(&key(&self.pod));
            if self.is_deleted() || self.pod["spec"]["restartPolicy"] == "Never" {
                self.phase = if status.success() { "Succeeded" } else { "Failed" };
            } else if container.end.is_none() {
                self.warn(&format!("the container has ended with {status}"));
            }
            self.due = Instant::now() + KUBELET_DELAY;
            return;
        }
        if container.entrance.is_open() {
            container.probe(&self.pod["spec"]["containers"][0], self.sandbox.ip);
            if container.end.is_none() {
                if !container.is_live() {
                    self.warn("a probe has failed");
                }
                container.end = self.begin_end(&container.entrance);
            }
            self.continue_end(&mut container);
        }
        if Instant::now() >= self.due {
            self.refresh();
            self.due = Instant::now() + KUBELET_DELAY;
        }
        self.container = Some(container);
    }

    fn start(&mut self) {
        if self.is_deleted() || Instant::now() < self.due || !["Pending", "Running"].contains(&self.phase) {
            return;
        }
        let Some((process, entrance)) = self.launch() else { return };
        self.kubernetes.containers.lock().insert(key(&self.pod), entrance.clone());
        let probe = |name: &str| {
            let spec = self.pod["spec"]["containers"][0][name].clone();
            Probe { has_succeeded: spec.is_null(), spec, due: Instant::now() + 2 * TICK, failures: 0 }
        };
        let probes = ["startupProbe", "livenessProbe", "readinessProbe"].map(probe);
        self.container = Some(Container { process, entrance, probes, end: None });
        self.phase = "Running";
        self.starts += 1;
    }

    /// Starts the hook if the pod is deleted.
    fn begin_end(&self, entrance: &Entrance) -> Option<End> {
        // Without a grace period, the pod is about to vanish, and its container with it.
        let grace = self.pod["metadata"]["deletionGracePeriodSeconds"].as_u64().filter(|grace| *grace > 0)?;
        let words = list(&self.pod["spec"]["containers"][0]["lifecycle"]["preStop"]["exec"]["command"]);
        let command = entrance.command(&words.iter().map(text).collect::<Vec<_>>()).filter(|_| !words.is_empty());
        let hook = command.and_then(|mut command| command.stdout(self.log()).stderr(self.log()).spawn().ok());
        Some(End { deadline: Instant::now() + Duration::from_secs(grace), hook, is_signalled: false })
    }

    fn continue_end(&self, container: &mut Container) {
        let Some(end) = &mut container.end else { return };
        if let Some(Ok(Some(status))) = end.hook.as_mut().map(Child::try_wait) {
            end.hook = None;
            if !status.success() {
                self.warn(&format!("the hook has ended with {status}"));
            }
        }
        if Instant::now() >= end.deadline {
            self.warn("the grace period is over");
            container.entrance.signal(Signal::KILL);
        } else if end.hook.is_none() && !std::mem::replace(&mut end.is_signalled, true) {
            container.entrance.signal(Signal::TERM);
        }
    }

    fn report(&mut self) {
        let is_ready = self.container.as_ref().is_some_and(Container::is_ready);
        let spec = &self.pod["spec"]["containers"][0];
        let container = json!({ "name": spec["name"], "image": spec["image"], "ready": is_ready, "restartCount": self.starts.max(1) - 1 });
        let ip = self.sandbox.ip.to_string();
        let status =
            json!({ "phase": self.phase, "podIP": ip, "podIPs": [{ "ip": ip }], "containerStatuses": [container] });
        if self.reported == status {
            return;
        }
        let mut patch = json!({ "metadata": { "uid": self.pod["metadata"]["uid"] }, "status": status });
        if self.reported["containerStatuses"][0]["ready"] != is_ready {
            let now = format!("{:.0}", jiff::Timestamp::now());
            let ready = if is_ready { "True" } else { "False" };
            patch["status"]["conditions"] = json!([{ "type": "Ready", "status": ready, "lastTransitionTime": now }]);
        }
        if self.kubernetes.api.send("PATCH", &format!("{}/status", self.path()), Some(patch)).is_ok() {
            self.reported = status;
        }
    }
}

impl Container {
    /// Sends the probes that are due.
    fn probe(&mut self, spec: &Value, ip: IpAddr) {
        let [startup, liveness, readiness] = &mut self.probes;
        if !startup.has_succeeded {
            startup.send(spec, ip);
        }
        if startup.has_succeeded {
            readiness.send(spec, ip);
            liveness.send(spec, ip);
        }
    }

    fn is_live(&self) -> bool {
        let [startup, liveness, _] = &self.probes;
        !startup.has_failed() && !liveness.has_failed()
    }

    fn is_ready(&self) -> bool {
        let [startup, _, readiness] = &self.probes;
        startup.has_succeeded && readiness.has_succeeded && !readiness.has_failed()
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        // The end of the first process ends all others in the container. Each may have ended already.
        if matches!(self.process.try_wait(), Ok(None)) {
            self.entrance.signal(Signal::KILL);
            let _ = self.process.kill();
        }
        let _ = self.process.wait();
        let _ = self.end.as_mut().and_then(|end| end.hook.as_mut()).map(Child::wait);
    }
}

impl Probe {
    fn has_failed(&self) -> bool {
        self.spec["failureThreshold"].as_u64().is_some_and(|threshold| self.failures >= threshold)
    }

    fn send(&mut self, container: &Value, ip: IpAddr) {
        if self.spec.is_null() || Instant::now() < self.due {
            return;
        }
        let seconds =
            |name: &str| Duration::from_secs(self.spec[name].as_u64().expect("the API server sets a default"));
        self.due = Instant::now() + seconds("periodSeconds");
        let get = &self.spec["httpGet"];
        let name = if get.is_null() { &self.spec["tcpSocket"]["port"] } else { &get["port"] };
        let port = list(&container["ports"]).iter().find(|port| port["name"] == *name).expect("the port has this name");
        let address = SocketAddr::new(ip, port["containerPort"].as_u64().unwrap_or_default() as u16);
        let succeeds = answers(address, get["path"].as_str(), seconds("timeoutSeconds")).unwrap_or(false);
        self.failures = if succeeds { 0 } else { self.failures + 1 };
        self.has_succeeded |= succeeds;
    }
}

/// Whether a connection succeeds, and a request for `path` if there is one.
fn answers(address: SocketAddr, path: Option<&str>, timeout: Duration) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    let Some(path) = path else { return Ok(true) };
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").as_bytes())?;
    let mut status = [0; 12];
    stream.read_exact(&mut status)?;
    Ok(status.ends_with(b" 200"))
}
