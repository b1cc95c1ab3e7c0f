//! Starts etcd, the API server, the controller manager and the scheduler on the node.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use serde_json::json;

use super::api::{Api, TOKEN};
use super::network::Network;
use crate::certificates::Authority;
use crate::{Process, await_that, peers};

/// Those that act on the objects of the chart. The controller of nodes is left out, because our kubelet sends no heartbeats.
const CONTROLLERS: &str = "statefulset,deployment,replicaset,job,endpointslice,disruption,garbagecollector,serviceaccount,\
    root-ca-cert-publisher,persistentvolume-binder,pvc-protection";

/// Writes `kubeconfig` into `place`, and returns the processes when the API server is ready.
pub(super) fn start(network: &Network, place: &Path) -> (Vec<Process>, Api) {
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
    fs::write(place.join("tokens"), format!("{TOKEN},admin,admin,system:masters\n")).expect("the file can be written");

    let timing = "--heartbeat-interval=50 --election-timeout=250";
    let etcd = spawn(place, "etcd", &format!("--data-dir=etcd-data --logger=zap --log-level=warn {timing}"));
    let options = format!(
        "--etcd-servers=http://127.0.0.1:2379 --bind-address={node} --advertise-address={node} \
         --service-cluster-ip-range={} --tls-cert-file=api.crt --tls-private-key-file=api.key --token-auth-file=tokens \
         --authorization-mode=RBAC --service-account-issuer=https://kubernetes.default.svc \
         --service-account-key-file=api.crt --service-account-signing-key-file=api.key \
         --disable-admission-plugins=TaintNodesByCondition --enable-priority-and-fairness=false",
        network.service_range()
    );
    let server = spawn(place, "kube-apiserver", &options);
    let api = Api::new(url, &place.join("ca.crt"));
    await_that("the API server is ready", || {
        // Each question costs the server dozens of checks.
        std::thread::park_timeout(super::TICK);
        api.send("GET", "/readyz", None).is_ok()
    });
    let shared = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0";
    let scheduler = spawn(place, "kube-scheduler", shared);
    let own = format!("--controllers={CONTROLLERS} --root-ca-file=ca.crt --pvclaimbinder-sync-period=2s");
    let controllers = spawn(place, "kube-controller-manager", &format!("{shared} {own}"));
    (vec![controllers, scheduler, server, etcd], api)
}

/// Starts a program that ends with this thread at the latest.
fn spawn(place: &Path, name: &str, options: &str) -> Process {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]).arg(peers::installed("kubernetes/bin").join(name));
    // Fewer garbage collections save a third of the processor time.
    command.args(options.split_whitespace()).env_clear().env("GOGC", "400").current_dir(place);
    Process::logged(&mut command, place.join(name).with_extension("log"))
}
