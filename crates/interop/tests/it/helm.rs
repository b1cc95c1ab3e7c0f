//! Tests the Helm chart without Kubernetes: checks its manifests, and runs its pods on hosts of their own.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quorate_client::Reply;
use quorate_interop::certificates::Authority;
use quorate_interop::cluster::Router;
use quorate_interop::faults::{Lan, are_possible};
use quorate_interop::pods::{Pods, render};
use quorate_interop::steady::{Plan, Steady};
use quorate_interop::{TIMEOUT, await_data, await_that, http, is_measurement};
use serde_json::{Value, json};

/// The manifests of a release. `None` if Helm is not installed.
fn manifests(release: &str, options: &[&str]) -> Option<Vec<Value>> {
    Some(render(release, options)?.unwrap_or_else(|why| panic!("{release} {options:?}: {why}")))
}

/// The templates of all pods.
fn pods(documents: &[Value]) -> impl Iterator<Item = &Value> {
    documents.iter().map(|document| &document["spec"]["template"]).filter(|template| template.is_object())
}

/// Whether a selector chooses an object by its labels.
fn chooses(selector: &Value, object: &Value) -> bool {
    let labels = &object["metadata"]["labels"];
    selector.as_object().unwrap().iter().all(|(name, value)| labels[name] == *value)
}

#[test]
fn all_examples_fit_kubernetes_and_restrict_their_pods() {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/helm/quorate/ci");
    let mut seen = 0;
    for file in std::fs::read_dir(examples).unwrap() {
        let file = file.unwrap().path();
        let Some(documents) = manifests("quorate", &["--values", file.to_str().unwrap()]) else { return };
        for pod in pods(&documents) {
            let settings = &pod["spec"]["securityContext"];
            assert!(settings["runAsUser"].as_u64() > Some(0), "{pod}");
            assert_eq!(settings["runAsNonRoot"], true, "{pod}");
            assert_eq!(settings["seccompProfile"]["type"], "RuntimeDefault", "{pod}");
            for container in pod["spec"]["containers"].as_array().unwrap() {
                let expected = json!({
                    "allowPrivilegeEscalation": false,
                    "readOnlyRootFilesystem": true,
                    "capabilities": { "drop": ["ALL"] },
                });
                assert_eq!(container["securityContext"], expected, "{pod}");
                assert!(container["resources"]["limits"]["memory"].is_string(), "{pod}");
                assert!(container["livenessProbe"].is_object() && container["readinessProbe"].is_object(), "{pod}");
            }
            seen += 1;
        }
    }
    assert!(seen >= 10, "{seen}");
}

#[test]
fn services_and_policies_also_apply_to_a_second_zone() {
    let Some(mut documents) = manifests("quorate", &["--set", "serviceMonitor.enabled=true"]) else { return };
    documents.extend(manifests("quorate-b", &["--set", "joins=quorate,zone=b"]).unwrap());
    let of_kind = |kind: &'static str| documents.iter().filter(move |document| document["kind"] == kind);
    let servers: Vec<&Value> = of_kind("StatefulSet").map(|set| &set["spec"]["template"]).collect();
    assert_eq!(servers.len(), 2);
    assert_eq!(servers[1]["spec"]["nodeSelector"]["topology.kubernetes.io/zone"], "b");
    // Kubernetes evicts no pod that two budgets choose.
    let [budget] = of_kind("PodDisruptionBudget").collect::<Vec<_>>()[..] else { panic!("{documents:?}") };
    let [policy] = of_kind("NetworkPolicy").collect::<Vec<_>>()[..] else { panic!("{documents:?}") };
    let services: Vec<&Value> = of_kind("Service").collect();
    for (set, pod) in of_kind("StatefulSet").zip(&servers) {
        assert!(chooses(&budget["spec"]["selector"]["matchLabels"], pod));
        assert!(chooses(&set["spec"]["selector"]["matchLabels"], pod));
        for name in [&json!("quorate"), &set["spec"]["serviceName"]] {
            let service = services.iter().find(|service| service["metadata"]["name"] == *name).unwrap();
            assert!(chooses(&service["spec"]["selector"], pod), "{service}");
        }
        let account = &pod["spec"]["serviceAccountName"];
        assert!(of_kind("ServiceAccount").any(|other| other["metadata"]["name"] == *account), "{account}");
    }
    for pod in pods(&documents) {
        assert!(chooses(&policy["spec"]["podSelector"]["matchLabels"], pod), "{pod}");
        assert!(services.iter().any(|service| chooses(&service["spec"]["selector"], pod)), "{pod}");
    }
    let monitor = &of_kind("ServiceMonitor").next().unwrap()["spec"];
    let is_scraped = |service: &&&Value| {
        let mut ports = service["spec"]["ports"].as_array().unwrap().iter();
        let has_port = ports.any(|port| port["name"] == monitor["endpoints"][0]["port"]);
        has_port && chooses(&monitor["selector"]["matchLabels"], service)
    };
    assert_eq!(services.iter().filter(is_scraped).count(), 1, "each pod must be scraped once");
}

#[test]
fn values_that_can_not_work_are_refused_with_a_reason() {
    for (options, reason) in [
        ("mode=clustre", "'cluster', 'sentinel', 'replication'"),
        ("replica=3", "'replica' not allowed"),
        ("replicas=4", "needs 6 pods"),
        ("mode=sentinel,persistence.enabled=false", "a primary would restart empty"),
        ("durable=true,cluster.replicas=0", "a replica for each primary"),
        ("mode=replication,joins=quorate", "set mode to cluster"),
    ] {
        let Some(rendered) = render("quorate", &["--set", options]) else { return };
        let refusal = rendered.unwrap_err();
        assert!(refusal.contains(reason), "{options}: {refusal}");
    }
}

/// Sends a request about each of some keys, which are in slots of all shards.
fn for_all_keys(pods: &Pods, command: &str) -> Vec<Reply> {
    let password = pods.password();
    pods.within("quorate-0", || {
        let mut router = Router::new(([127, 0, 0, 1], 6379).into(), Some(password));
        let ask = |number: u32| {
            let key = format!("key:{number}");
            let words = [command.as_bytes(), key.as_bytes(), b"value"];
            router.call(key.as_bytes(), &words[..if command == "SET" { 3 } else { 2 }])
        };
        (0..200).map(ask).collect()
    })
}

/// Writes all keys, and waits until the replicas have them.
fn write_all_keys(pods: &Pods) {
    let replies = for_all_keys(pods, "SET");
    assert!(replies.iter().all(|reply| *reply == Reply::Simple(b"OK".to_vec())), "{replies:?}");
    await_data("each replica has all keys of its primary", || {
        names(0..6).iter().all(|pod| {
            let info = pods.text(pod, &["INFO", "replication"]);
            let offset = info.lines().find_map(|line| line.strip_prefix("master_repl_offset:"));
            let is_copied = |offset: &str| info.contains(&format!(",offset={offset},"));
            info.contains("role:slave") || offset.is_some_and(is_copied)
        })
    });
}

fn assert_all_keys(pods: &Pods) {
    let replies = for_all_keys(pods, "GET");
    assert!(replies.iter().all(|reply| *reply == Reply::Bulk(b"value".to_vec())), "{replies:?}");
}

fn names(ordinals: std::ops::Range<usize>) -> Vec<String> {
    ordinals.map(|ordinal| format!("quorate-{ordinal}")).collect()
}

/// Waits until the first pods are a cluster that works, with this number of primaries.
fn await_cluster(pods: &Pods, count: usize, shards: usize) {
    let expected = [
        "cluster_state:ok".to_owned(),
        "cluster_slots_ok:16384".to_owned(),
        format!("cluster_known_nodes:{count}"),
        format!("cluster_size:{shards}"),
    ];
    await_that(&format!("{count} pods form {shards} shards"), || {
        names(0..count).iter().all(|pod| {
            let info = pods.text(pod, &["CLUSTER", "INFO"]);
            expected.iter().all(|line| info.lines().any(|other| other == line)) && pods.is_fine(pod, "readinessProbe")
        })
    });
}

#[test]
fn a_cluster_forms_moves_grows_and_shrinks() {
    let Some(documents) = manifests("quorate", &[]) else { return };
    if !are_possible() {
        return;
    }
    let mut pods = Pods::new(documents, 8).unwrap();
    pods.scale("quorate", 6);
    for (host, pod) in names(0..6).iter().enumerate() {
        pods.start(pod, host);
    }
    await_cluster(&pods, 6, 3);
    write_all_keys(&pods);
    assert!(pods.exec("quorate-0", &["quorate", "status", "--live", "--quiet", "127.0.0.1:6379"]));

    // All pods get the address of another one.
    let first = names(0..6);
    let first: Vec<&str> = first.iter().map(String::as_str).collect();
    pods.kill(&first);
    let begun = Instant::now();
    for (host, pod) in first.iter().enumerate() {
        pods.start(pod, (host + 1) % 6);
    }
    await_cluster(&pods, 6, 3);
    assert_all_keys(&pods);
    println!("with new addresses, the cluster has all keys after {:.1?}", begun.elapsed());
    assert!(!is_measurement() || begun.elapsed() <= Duration::from_secs(10));

    pods.scale("quorate", 8);
    pods.start("quorate-6", 6);
    pods.start("quorate-7", 7);
    await_cluster(&pods, 8, 4);
    assert_all_keys(&pods);

    pods.scale("quorate", 6);
    pods.stop(&["quorate-7", "quorate-6"]);
    await_cluster(&pods, 6, 3);
    assert_all_keys(&pods);

    pods.start("quorate-dashboard", 7);
    await_that("the dashboard shows all nodes", || {
        let Some((200, text)) = pods.within("quorate-dashboard", || http::get(7379, "/api/state")) else {
            return false;
        };
        let state: Value = serde_json::from_str(&text).unwrap_or_default();
        state["nodes"].as_array().is_some_and(|nodes| nodes.len() == 6)
    });
    assert!(pods.is_fine("quorate-dashboard", "readinessProbe"));
}

#[test]
fn a_shard_without_volumes_restarts_pod_by_pod_and_keeps_its_keys() {
    let Some(documents) = manifests("quorate", &["--set", "persistence.enabled=false"]) else { return };
    if !are_possible() {
        return;
    }
    let mut pods = Pods::new(documents, 6).unwrap();
    pods.scale("quorate", 6);
    for (host, pod) in names(0..6).iter().enumerate() {
        pods.start(pod, host);
    }
    await_cluster(&pods, 6, 3);
    write_all_keys(&pods);
    let follows = |replica: &String, primary: usize| {
        let line = format!("master_host:{}", Lan::ip(primary));
        pods.text(replica, &["INFO", "replication"]).lines().any(|other| other == line)
    };
    let shard = names(0..6).into_iter().enumerate().find_map(|(host, replica)| {
        let primary = (0..6).find(|primary| follows(&replica, *primary))?;
        Some([(host, replica), (primary, format!("quorate-{primary}"))])
    });
    let seeds = (0..6).map(|host| (Lan::ip(host), 6379).into()).collect();
    let plan = Plan { seeds, rate: 2000, timeout: TIMEOUT, password: Some(pods.password()) };
    let client = pods.within("quorate-0", || Steady::start(plan));
    let mut order = shard.unwrap().to_vec();
    if is_measurement() {
        let others: Vec<_> = names(0..6).into_iter().enumerate().filter(|pod| !order.contains(pod)).collect();
        order.extend(others);
    }
    // The second pod ends while the first one may still be without its copy.
    for (host, pod) in order {
        pods.stop(&[&pod]);
        pods.start(&pod, host);
        await_that("the new pod is ready", || pods.is_fine(&pod, "readinessProbe"));
    }
    await_cluster(&pods, 6, 3);
    assert_all_keys(&pods);
    let report = client.finish();
    println!("{report}");
    assert!(report.lost == 0 && report.errors.is_empty());
}

/// A Secret with a certificate, as cert-manager writes it.
fn certificate(authority: &Authority) -> Value {
    authority.issue("server");
    let read = |name: &str| std::fs::read_to_string(authority.file(name)).unwrap();
    let texts = json!({ "tls.crt": read("server.crt"), "tls.key": read("server.key"), "ca.crt": read("ca.crt") });
    json!({ "kind": "Secret", "metadata": { "name": "quorate-tls" }, "stringData": texts })
}

#[test]
fn clients_find_the_primary_that_sentinels_promote_over_tls() {
    let options = ["--set", "mode=sentinel,replicas=2,tls.secret=quorate-tls"];
    let Some(mut documents) = manifests("quorate", &options) else { return };
    if Command::new("haproxy").arg("-v").stdout(Stdio::null()).status().is_err() {
        return quorate_stdx::skip_without("haproxy");
    }
    if !are_possible() {
        return;
    }
    let authority = Authority::new();
    documents.push(certificate(&authority));
    let mut pods = Pods::new(documents, 6).unwrap();
    pods.tls = Some(authority.client(None));
    let all = ["quorate-0", "quorate-1", "quorate-sentinel-0", "quorate-sentinel-1", "quorate-sentinel-2"];
    for (host, pod) in all.into_iter().chain(["quorate-router"]).enumerate() {
        pods.start(pod, host);
    }
    await_that("each Sentinel knows the others and the replica", || {
        all[2..].iter().all(|pod| {
            let Some(Reply::Array(fields)) = pods.ask(pod, &["SENTINEL", "MASTER", "mymaster"]) else { return false };
            let bulk = |text: &str| Reply::Bulk(text.as_bytes().to_vec());
            let has = |name: &str, value: &str| fields.chunks(2).any(|pair| *pair == [bulk(name), bulk(value)]);
            has("num-slaves", "1") && has("num-other-sentinels", "2")
        })
    });
    await_that("all pods are ready", || all.iter().all(|pod| pods.is_fine(pod, "readinessProbe")));
    let leads_to = |pods: &Pods, pod: &str| {
        let process = |pod: &str| {
            let info = pods.text(pod, &["INFO", "server"]);
            info.lines().find(|line| line.starts_with("run_id:")).map(str::to_owned)
        };
        process(pod).is_some_and(|id| process("quorate-router") == Some(id))
    };
    await_that("the Service leads to the primary", || leads_to(&pods, "quorate-0"));
    assert_eq!(pods.ask("quorate-router", &["SET", "key", "value"]), Some(Reply::Simple(b"OK".to_vec())));

    // An update replaces the pod of the primary.
    pods.stop(&["quorate-0"]);
    await_that("the Service leads to the new primary", || leads_to(&pods, "quorate-1"));
    assert_eq!(pods.ask("quorate-router", &["GET", "key"]), Some(Reply::Bulk(b"value".to_vec())));
    pods.start("quorate-0", 0);
    await_that("the old primary is a replica", || {
        pods.text("quorate-0", &["INFO", "replication"]).contains("master_link_status:up")
    });
    assert!(leads_to(&pods, "quorate-1"));
}

#[test]
fn the_first_pod_stays_the_primary_without_sentinels() {
    let options = ["--set", "mode=replication,replicas=2"];
    let Some(documents) = manifests("quorate", &options) else { return };
    if !are_possible() {
        return;
    }
    let mut pods = Pods::new(documents, 3).unwrap();
    pods.start("quorate-1", 1);
    pods.start("quorate-0", 0);
    let is_linked = |pods: &Pods| pods.text("quorate-1", &["INFO", "replication"]).contains("master_link_status:up");
    await_that("the replica is linked", || is_linked(&pods));
    assert_eq!(pods.ask("quorate-0", &["SET", "key", "value"]), Some(Reply::Simple(b"OK".to_vec())));
    pods.stop(&["quorate-0"]);
    pods.start("quorate-0", 2);
    await_that("the replica has found the primary at its new address", || {
        is_linked(&pods) && pods.ask("quorate-1", &["GET", "key"]) == Some(Reply::Bulk(b"value".to_vec()))
    });
    assert!(pods.text("quorate-0", &["INFO", "replication"]).contains("role:master"));
}
