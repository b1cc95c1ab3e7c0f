//! Stands for the kubelets of three machines in three zones, and for a provisioner of volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::ScopedJoinHandle;

use serde_json::{Value, json};

use super::api::{CLAIMS, PODS};
use super::{Kubernetes, TICK, key, pod, text};
use crate::Traffic;

pub(super) fn run(kubernetes: &Kubernetes, traffic: &Traffic) {
    for zone in ["1", "2", "3"] {
        register(kubernetes, zone);
    }
    let mut seen = BTreeSet::new();
    let mut is_new = |object: &Value| seen.insert(text(&object["metadata"]["uid"]).to_owned());
    std::thread::scope(|scope| {
        let mut workers: BTreeMap<(String, String), ScopedJoinHandle<'_, ()>> = BTreeMap::new();
        while traffic.goes_on() {
            for claim in kubernetes.api.all(CLAIMS).iter().filter(|claim| is_new(claim)) {
                provision(kubernetes, claim);
            }
            for object in kubernetes.api.all(PODS).into_iter().filter(|pod| pod["spec"]["nodeName"].is_string()) {
                // An earlier pod of this name may still have the volume.
                let is_free = workers.get(&key(&object)).is_none_or(ScopedJoinHandle::is_finished);
                if is_free && is_new(&object) {
                    workers.insert(key(&object), scope.spawn(move || pod::run(kubernetes, traffic, object)));
                }
            }
            std::thread::park_timeout(TICK);
        }
    });
}

fn register(kubernetes: &Kubernetes, zone: &str) {
    let name = format!("machine-{zone}");
    let labels = json!({ "kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone });
    let resources = json!({ "cpu": "1000", "memory": "1Ti", "pods": "1000" });
    let status = json!({ "capacity": resources, "conditions": [{ "type": "Ready", "status": "True" }] });
    let node = json!({ "metadata": { "name": name, "labels": labels }, "status": status });
    kubernetes.api.send("POST", "/api/v1/nodes", Some(node)).expect("the node is new");
}

/// Offers a volume to one claim. Its directory is named by the UID of the claim, so a new claim gets an empty one.
fn provision(kubernetes: &Kubernetes, claim: &Value) {
    let (namespace, name) = key(claim);
    let uid = text(&claim["metadata"]["uid"]);
    let spec = json!({
        "capacity": claim["spec"]["resources"]["requests"],
        "accessModes": claim["spec"]["accessModes"],
        "claimRef": { "namespace": namespace, "name": name, "uid": uid },
        "hostPath": { "path": kubernetes.place.path().join(uid) },
    });
    let volume = json!({ "metadata": { "name": uid }, "spec": spec });
    if let Err(error) = kubernetes.api.send("POST", "/api/v1/persistentvolumes", Some(volume)) {
        kubernetes.warn(&namespace, error);
    }
}
