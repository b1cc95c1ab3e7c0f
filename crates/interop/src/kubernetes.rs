//! Runs the real control plane of Kubernetes, and the pods that it schedules.
//!
//! Helm, kubectl, etcd, the API server, the controller manager and the scheduler are real (`control_plane`). The kubelet (`kubelet`,
//! `pod`, `container`), the `network`, a `dns` with a cache and the `proxy` for Services are ours.
//!
//! Everything listens within network namespaces without names, which end with the last thread and process that use them. `release`
//! operates the chart there, and starts its clients.

mod api;
mod container;
mod control_plane;
mod dns;
mod kubelet;
mod network;
mod pod;
mod proxy;
pub mod release;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use self::api::Api;
use self::container::Entrance;
pub use self::network::Family;
use self::network::Network;
pub use self::proxy::relay;
use crate::{Ran, Shared, Traffic, crash, peers};

/// The time between two looks of our controllers at the objects.
const TICK: Duration = Duration::from_millis(200);

pub struct Plan {
    pub family: Family,
    /// The time for which DNS repeats an answer, also that a name does not exist.
    pub dns_cache: Duration,
    /// The binary of Quorate in each image. All other programs are those of this machine.
    pub images: BTreeMap<String, PathBuf>,
}

pub struct Kubernetes {
    plan: Plan,
    place: tempfile::TempDir,
    helm: PathBuf,
    kubectl: PathBuf,
    network: Network,
    api: Api,
    /// The running containers, by namespace and name of their pods.
    containers: Shared<BTreeMap<(String, String), Entrance>>,
    /// The warnings that a kubelet would give, each with its namespace.
    warnings: Shared<Vec<(String, String)>>,
}

/// Starts Kubernetes, and runs `work` on its node. If a program or a privilege is missing, prints a line instead.
///
/// # Panics
/// If the control plane does not come up, if a container has panicked, or if `work` does.
pub fn run(plan: Plan, work: impl FnOnce(&Kubernetes) + Send) {
    let programs = (peers::conda_program("kubernetes", "kubectl"), peers::conda_program("tools", "helm"));
    let (Some(kubectl), Some(helm)) = programs else { return };
    if !peers::has_program("haproxy") || !crate::harness::are_possible() {
        return;
    }
    let on_node = move || {
        let network = Network::enter(plan.family);
        let place = tempfile::tempdir().expect("a directory can be created");
        let (control_plane, api) = control_plane::start(&network, place.path());
        let (containers, warnings) = Default::default();
        let kubernetes = &Kubernetes { plan, place, helm, kubectl, network, api, containers, warnings };
        let controllers = [api::watch_all, kubelet::run, dns::serve, proxy::serve];
        let test = |_: &Traffic| {
            // Its end ends the watches, also after a panic.
            let _control_plane = control_plane;
            work(kubernetes);
        };
        Traffic::during(controllers, |controller, traffic| controller(kubernetes, traffic), test);
    };
    std::thread::scope(|scope| scope.spawn(on_node).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

impl Kubernetes {
    fn warn(&self, namespace: &str, warning: String) {
        self.warnings.lock().push((namespace.to_owned(), warning));
    }

    /// The directory with a log for each name of a pod.
    fn logs(&self, namespace: &str) -> PathBuf {
        self.place.path().join("logs").join(namespace)
    }

    /// Shows the logs of a namespace if the test is failing, and fails it if a process has panicked.
    fn check_logs(&self, namespace: &str) {
        for entry in std::fs::read_dir(self.logs(namespace)).into_iter().flatten().flatten() {
            let name = format!("{namespace}/{}", entry.file_name().display());
            let log = std::fs::read_to_string(entry.path()).unwrap_or_default();
            if std::thread::panicking() {
                crash::show_log(&name, &log);
            }
            crash::check_log(&name, &log);
        }
    }

    /// Runs Helm or kubectl as an administrator.
    fn tool(&self, program: &PathBuf, namespace: &str, words: &[&str]) -> Ran {
        let mut command = Command::new(program);
        command.env_clear().env("HOME", self.place.path()).env("KUBECONFIG", self.place.path().join("kubeconfig"));
        Ran::of(command.args(["--namespace", namespace]).args(words).stdin(Stdio::null()))
    }
}

/// The elements of an array; none if the field is missing.
fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// A string; empty if the field is missing.
fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The namespace and the name of an object.
fn key(object: &Value) -> (String, String) {
    (text(&object["metadata"]["namespace"]).to_owned(), text(&object["metadata"]["name"]).to_owned())
}
