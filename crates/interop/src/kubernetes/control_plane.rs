//! Starts etcd, the API server, the controller manager and the scheduler on the node.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::json;

use super::api::{Api, TOKEN};
use super::network::Network;
use crate::certificates::Authority;
use crate::{await_that, crash, peers};

/// Those that act on the objects of the chart. The controller of nodes is left out, because our kubelet sends no heartbeats.
const CONTROLLERS: &str = "statefulset,deployment,replicaset,job,endpointslice,disruption,garbagecollector,serviceaccount,\
    root-ca-cert-publisher,persistentvolume-binder,pvc-protection";

pub(super) struct ControlPlane {
    place: PathBuf,
    processes: Vec<(&'static str, Child)>,
}

impl ControlPlane {
    /// Writes `kubeconfig` into `place`, and returns when the API server is ready.
    pub(super) fn start(network: &Network, place: &Path) -> (ControlPlane, Api) {
        let authority = Authority::new();
        let node = network.node();
        let names = [node.to_string(), network.api_service().to_string(), "kubernetes.default.svc".to_owned()];
        authority.issue_for("api", names.into());
        for name in ["ca.crt", "api.crt", "api.key"] {
            fs::copy(authority.file(name), place.join(name)).expect("the file can be copied");
        }
        let url = format!("https://{}", SocketAddr::new(node, 6443));
        let kubeconfig = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{ "name": "test", "cluster": { "server": url, "certificate-authority": "ca.crt" } }],
            "users": [{ "name": "test", "user": { "token": TOKEN } }],
            "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "test" } }],
        });
        fs::write(place.join("kubeconfig"), kubeconfig.to_string()).expect("the file can be written");
        fs::write(place.join("tokens"), format!("{TOKEN},admin,admin,system:masters\n"))
            .expect("the file can be written");

        let mut plane = ControlPlane { place: place.to_owned(), processes: Vec::new() };
        plane.spawn(
            "etcd",
            "--data-dir=etcd-data --logger=zap --log-level=warn --heartbeat-interval=50 --election-timeout=250",
        );
        plane.spawn(
            "kube-apiserver",
            &format!(
                "--etcd-servers=http://127.0.0.1:2379 --bind-address={node} --advertise-address={node} \
                 --service-cluster-ip-range={} --tls-cert-file=api.crt --tls-private-key-file=api.key --token-auth-file=tokens \
                 --authorization-mode=RBAC --service-account-issuer=https://kubernetes.default.svc \
                 --service-account-key-file=api.crt --service-account-signing-key-file=api.key \
                 --disable-admission-plugins=TaintNodesByCondition --enable-priority-and-fairness=false",
                network.service_range()
            ),
        );
        let api = Api::new(url, &place.join("ca.crt"));
        await_that("the API server is ready", || {
            // Each question costs the server dozens of checks.
            std::thread::park_timeout(super::TICK);
            api.send("GET", "/readyz", None).is_ok()
        });
        let shared = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0";
        plane.spawn("kube-scheduler", shared);
        let own = format!("--controllers={CONTROLLERS} --root-ca-file=ca.crt --pvclaimbinder-sync-period=2s");
        plane.spawn("kube-controller-manager", &format!("{shared} {own}"));
        (plane, api)
    }

    /// Starts a program that ends with this thread at the latest.
    fn spawn(&mut self, name: &'static str, options: &str) {
        let log = File::create(self.place.join(name).with_extension("log")).expect("the log can be created");
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).arg(peers::installed("kubernetes/bin").join(name));
        // Fewer garbage collections save a third of the processor time.
        command.args(options.split_whitespace()).env_clear().env("GOGC", "400").current_dir(&self.place);
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        self.processes.push((name, child.expect("setpriv can be started")));
    }

    pub(super) fn stop(&mut self) {
        for (name, mut process) in self.processes.drain(..).rev() {
            let has_ended = !matches!(process.try_wait(), Ok(None));
            crash::stop(&mut process, name, || if has_ended { log(&self.place, name) } else { String::new() });
        }
    }
}

/// Prints the end of the logs of the programs that place pods and bind their volumes.
pub(super) fn show_logs(place: &Path) {
    for name in ["kube-scheduler", "kube-controller-manager"] {
        crash::show_log(name, &log(place, name));
    }
}

fn log(place: &Path, name: &str) -> String {
    fs::read_to_string(place.join(name).with_extension("log")).unwrap_or_default()
}

impl Drop for ControlPlane {
    fn drop(&mut self) {
        self.stop();
    }
}
