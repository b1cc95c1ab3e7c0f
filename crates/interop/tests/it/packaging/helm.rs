//! Checks the manifests of the Helm chart, and the alerts for its pods. `kubernetes.rs` runs them.

use std::process::Command;

use quorate_interop::certificates::Authority;
use quorate_interop::chart::{self, render};
use quorate_interop::s3::S3;
use quorate_interop::{
    Process, Ran, Server, Talk as _, alerts, assert_contains, await_data, await_that, binary, free_port, peers,
    quorate, skip_unless,
};
use serde_json::{Value, json};

/// The manifests of a release. `None` if Helm is not installed.
fn manifests(release: &str, options: &[&str]) -> Option<Vec<Value>> {
    Some(render(release, options)?.unwrap_or_else(|why| panic!("{release} {options:?}: {why}")))
}

fn of_kind<'d>(documents: &'d [Value], kind: &str) -> Vec<&'d Value> {
    documents.iter().filter(|document| document["kind"] == kind).collect()
}

fn named<'d>(documents: &'d [Value], kind: &str, name: &str) -> Option<&'d Value> {
    of_kind(documents, kind).into_iter().find(|document| document["metadata"]["name"] == name)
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
    let examples = chart::directory().join("ci");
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
                assert_eq!(container["imagePullPolicy"], "IfNotPresent", "{pod}");
                // A backup has no port. The servers report its age.
                if container["name"] == "backup" {
                    continue;
                }
                assert!(container["livenessProbe"].is_object() && container["readinessProbe"].is_object(), "{pod}");
                // A hung process would get the grace period of its pod, which may be an hour.
                assert_eq!(container["livenessProbe"]["terminationGracePeriodSeconds"], 10, "{pod}");
            }
            seen += 1;
        }
    }
    assert!(seen >= 10, "{seen}");
}

#[test]
fn all_pods_take_labels_and_annotations_as_text_keep_those_of_the_chart_and_name_no_assigned_user() {
    let own = r"podLabels.team=7,podLabels.app\.kubernetes\.io/name=other,podAnnotations.inject=false,podAnnotations.note=a: #b";
    for example in ["haproxy.yaml", "standby.yaml"] {
        let file = chart::directory().join("ci").join(example);
        let options = ["--values", file.to_str().unwrap(), "--set", own, "--set", "assignedUser=true"];
        let Some(mut documents) = manifests("db", &options) else { return };
        assert!(pods(&documents).count() >= 3, "{example}");
        for pod in pods(&documents) {
            assert!(chooses(&json!({ "team": "7", "app.kubernetes.io/name": "quorate" }), pod), "{pod}");
            assert_eq!(pod["metadata"]["annotations"]["inject"], "false", "{pod}");
            assert_eq!(pod["metadata"]["annotations"]["note"], "a: #b", "{pod}");
        }
        let Some(files) = peers::manifests() else { return };
        documents.push(files["helm/application.yaml"][0].clone());
        for pod in pods(&documents) {
            let settings = &pod["spec"]["securityContext"];
            assert!(["runAsUser", "runAsGroup", "fsGroup"].iter().all(|name| settings[name].is_null()), "{pod}");
            assert_eq!(settings["runAsNonRoot"], true, "{pod}");
        }
    }
}

#[test]
fn the_command_of_the_manual_starts_a_store_of_one_shard_with_the_profile_behind_the_plain_port() {
    let page = super::read("docs/install.md");
    let command = page.lines().find_map(|line| line.strip_prefix("    helm install quorate deploy/helm/quorate "));
    let options = Vec::from_iter(command.unwrap().split(' ').filter(|word| *word != "--wait"));
    let Some(documents) = manifests("quorate", &options) else { return };
    let named = |kind, name| named(&documents, kind, name).unwrap();
    assert_eq!(named("Service", "quorate")["spec"]["ports"][0]["targetPort"], "plain");
    let settings = &named("ConfigMap", "quorate-settings")["data"]["server.conf"];
    assert!(settings.as_str().unwrap().contains("\nprofile store"));
    let set = &named("StatefulSet", "quorate")["spec"];
    assert_eq!(set["replicas"], 3);
    let command = set["template"]["spec"]["containers"][0]["command"].to_string();
    assert_contains(&command, &[r#""--mode","cluster""#, r#""--shards","1","--replicas","2""#]);
}

/// The scheduler ignores all spreading at a machine that lacks one of the keys, and a demand can leave a pod without a place.
#[test]
fn servers_avoid_each_others_machines_also_without_zone_labels() {
    let Some(documents) = manifests("quorate", &["--set", "mode=store,replicas=3"]) else { return };
    let pod = &named(&documents, "StatefulSet", "quorate").unwrap()["spec"]["template"];
    let avoided = &pod["spec"]["affinity"]["podAntiAffinity"];
    let term = &avoided["preferredDuringSchedulingIgnoredDuringExecution"][0]["podAffinityTerm"];
    assert_eq!(term["topologyKey"], "kubernetes.io/hostname");
    assert!(chooses(&term["labelSelector"]["matchLabels"], pod));
    assert!(avoided["requiredDuringSchedulingIgnoredDuringExecution"].is_null());
    let [zones] = &pod["spec"]["topologySpreadConstraints"].as_array().unwrap()[..] else { panic!("{pod}") };
    assert_eq!(zones["topologyKey"], "topology.kubernetes.io/zone");
    assert_eq!(zones["whenUnsatisfiable"], "ScheduleAnyway");
}

#[test]
fn services_and_policies_also_apply_to_a_second_zone() {
    let Some(mut documents) = manifests("quorate", &["--set", "serviceMonitor.enabled=true"]) else { return };
    documents.extend(manifests("quorate-b", &["--set", "joins=quorate,zone=b"]).unwrap());
    let of_kind = |kind| of_kind(&documents, kind);
    let servers: Vec<&Value> = of_kind("StatefulSet").iter().map(|set| &set["spec"]["template"]).collect();
    assert_eq!(servers.len(), 2);
    assert_eq!(servers[1]["spec"]["nodeSelector"]["topology.kubernetes.io/zone"], "b");
    // Kubernetes evicts no pod that two budgets choose.
    let [budget] = of_kind("PodDisruptionBudget")[..] else { panic!("{documents:?}") };
    let [policy] = of_kind("NetworkPolicy")[..] else { panic!("{documents:?}") };
    let services = of_kind("Service");
    for (set, pod) in of_kind("StatefulSet").iter().zip(&servers) {
        assert!(chooses(&budget["spec"]["selector"]["matchLabels"], pod));
        assert!(chooses(&set["spec"]["selector"]["matchLabels"], pod));
        for name in [&json!("quorate"), &set["spec"]["serviceName"]] {
            let service = services.iter().find(|service| service["metadata"]["name"] == *name).unwrap();
            assert!(chooses(&service["spec"]["selector"], pod), "{service}");
        }
        let account = &pod["spec"]["serviceAccountName"];
        assert!(of_kind("ServiceAccount").iter().any(|other| other["metadata"]["name"] == *account), "{account}");
    }
    for pod in pods(&documents) {
        assert!(chooses(&policy["spec"]["podSelector"]["matchLabels"], pod), "{pod}");
        assert!(services.iter().any(|service| chooses(&service["spec"]["selector"], pod)), "{pod}");
    }
    let monitor = &of_kind("ServiceMonitor")[0]["spec"];
    let is_scraped = |service: &&&Value| {
        let mut ports = service["spec"]["ports"].as_array().unwrap().iter();
        let has_port = ports.any(|port| port["name"] == monitor["endpoints"][0]["port"]);
        has_port && chooses(&monitor["selector"]["matchLabels"], service)
    };
    assert_eq!(services.iter().filter(is_scraped).count(), 1, "each pod must be scraped once");
}

#[test]
fn clients_of_sentinels_reach_the_plain_port_unless_the_values_ask_for_haproxy() {
    for (options, has_router) in [
        ("", false),
        (",router=haproxy", true),
        (",routerImage=own:1", true),
        (",routerImage=own:1,router=plain", false),
    ] {
        let Some(documents) = manifests("db", &["--set", &format!("mode=sentinel{options}")]) else { return };
        let find = |kind, name| named(&documents, kind, name);
        let service = &find("Service", "db").unwrap()["spec"];
        let router = find("Deployment", "db-router");
        assert_eq!(router.is_some(), has_router, "{options}");
        let pod = &router.or(find("StatefulSet", "db")).unwrap()["spec"]["template"];
        assert!(chooses(&service["selector"], pod), "{options}");
        assert_eq!(service["ports"][0]["targetPort"], if has_router { json!(6379) } else { json!("plain") });
    }
}

#[test]
fn values_that_can_not_work_are_refused_with_a_reason() {
    for (options, reason) in [
        ("mode=clustre", "'cluster', 'sentinel', 'replication'"),
        ("replica=3", "'replica' not allowed"),
        ("replicas=4", "needs 6 pods"),
        ("durable=true,cluster.replicas=0", "a replica for each primary"),
        ("networkPolicy.clients=null", "everyone could connect"),
        ("config=Plain-Port 0", "remove it from config"),
        ("joins=my.db", "use no dots"),
        ("mode=replication,joins=quorate", "set mode to cluster"),
        ("backup.enabled=true,backup.location=/backup/db", "with backup.claim"),
        ("link.enabled=true", "either link.peer or link.from"),
        ("link.enabled=true,link.from=old:6379", "link.secret"),
        ("link.enabled=true,link.peer=west:7400,link.secret=link", "networkPolicy.links"),
    ] {
        let Some(rendered) = render("quorate", &["--set", options]) else { return };
        assert_contains(&rendered.expect_err(options), &[reason]);
    }
}

#[test]
fn texts_that_look_like_other_values_stay_texts_and_the_volume_grows_with_the_memory() {
    let values = "zone=1,resources.limits.memory=5.5Gi,image=registry:5000/quorate";
    let texts = "joins=no,auth.secret=123,tls.secret=1e3,persistence.storageClass=true,imagePullSecrets={7}";
    let Some(documents) = manifests("on", &["--set", values, "--set-string", texts]) else { return };
    let set = &of_kind(&documents, "StatefulSet")[0]["spec"];
    assert_eq!(set["template"]["spec"]["nodeSelector"]["topology.kubernetes.io/zone"], "1");
    assert_eq!(set["template"]["spec"]["containers"][0]["imagePullPolicy"], "Always", "the image has no tag");
    assert_eq!(set["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"], "22Gi");
    manifests("on", &["--set", "mode=sentinel,serviceMonitor.enabled=true"]).unwrap();
}

#[test]
fn a_backup_has_the_memory_of_a_server_and_at_least_that_of_its_buffers() {
    for (of_server, of_backup) in [("128Mi", "256Mi"), ("2Gi", "2Gi")] {
        let values = format!("backup.enabled=true,backup.location=s3://bucket,resources.limits.memory={of_server}");
        let Some(documents) = manifests("shop", &["--set", &values]) else { return };
        for (name, limit) in [("shop", of_server), ("shop-backup", of_backup)] {
            let pod = &named(&documents, "StatefulSet", name).unwrap()["spec"]["template"]["spec"];
            assert_eq!(pod["containers"][0]["resources"]["limits"]["memory"], limit, "{name}");
        }
    }
}

/// Starts the command of a pod on this machine. `places` replaces the beginnings of its words, and `secrets` has the Secrets by name.
fn start_pod(documents: &[Value], name: &str, places: &[(&str, String)], secrets: &Value) -> Process {
    let container = pods(documents).map(|pod| &pod["spec"]["containers"][0]).find(|it| it["name"] == name).unwrap();
    let mut command = Command::new(binary());
    for word in container["command"].as_array().unwrap()[1..].iter().map(|word| word.as_str().unwrap()) {
        let moved = places.iter().find_map(|(old, new)| Some(format!("{new}{}", word.strip_prefix(old)?)));
        let mut mounts = container["volumeMounts"].as_array().unwrap().iter();
        let is_mounted = mounts.any(|mount| word.starts_with(&format!("{}/", mount["mountPath"].as_str().unwrap())));
        assert!(!(word.starts_with('/') || word.contains(".svc.")) || moved.is_some(), "{word} has no place here");
        assert!(!word.starts_with('/') || is_mounted, "{word} is on no volume");
        command.arg(moved.as_deref().unwrap_or(word));
    }
    let secret = |reference: &Value| secrets[reference["name"].as_str().unwrap()].as_object().unwrap();
    let variables = secret(&container["envFrom"][0]["secretRef"]);
    command.env_clear().envs(variables.iter().map(|(name, value)| (name, value.as_str().unwrap())));
    for variable in container["env"].as_array().unwrap() {
        let from = &variable["valueFrom"]["secretKeyRef"];
        command.env(variable["name"].as_str().unwrap(), secret(from)[from["key"].as_str().unwrap()].as_str().unwrap());
    }
    Process::start(&mut command)
}

#[test]
fn the_pods_of_a_backup_and_of_links_work_with_the_password_tls_and_secrets_of_their_release() {
    let Some(s3) = S3::start() else { return };
    let authority = Authority::new();
    let place = tempfile::tempdir().unwrap();
    let links = [free_port(), free_port()];
    authority.issue("tls");
    let keys = Value::from_iter(s3.environment());
    let secrets = json!({ "db": { "password": "word" }, "link": { "QUORATE_LINK_SECRET": "shared" }, "s3": keys });
    let mut servers = Vec::new();
    let mut clients = Vec::new();
    let mut running = Vec::new();
    let example = chart::directory().join("ci/standby.yaml");
    for (site, names) in [&["backup", "link"][..], &["link"]].into_iter().enumerate() {
        let values =
            format!("mode=replication,replicas=1,link.standby={},link.peer=127.0.0.1:{}", site == 1, links[1 - site]);
        let options = ["-n", "shop", "--values", example.to_str().unwrap(), "--set", &values];
        let Some(documents) = manifests("db", &options) else { return };
        let policy = of_kind(&documents, "NetworkPolicy")[0];
        assert_eq!(policy["spec"]["ingress"][2]["ports"], json!([{ "port": 7400 }]));
        let port = free_port();
        let server = Server::start(&Vec::from_iter(authority.options("tls", Some(port)).iter().map(String::as_str)));
        server.order("CONFIG SET tls-replication yes requirepass word");
        clients.push(server.log_in("word"));
        servers.push(server);
        for name in names {
            let places = [
                ("db-0.db-nodes.shop.svc.cluster.local:6379", format!("127.0.0.1:{port}")),
                ("[::]:7400", format!("127.0.0.1:{}", links[site])),
                ("/data/", format!("{}/{name}-{site}-", place.path().display())),
                ("/etc/quorate/tls/", authority.path("")),
                ("/etc/quorate-link/", authority.path("")),
            ];
            running.push(start_pod(&documents, name, &places, &secrets));
        }
    }
    await_that("the servers know the backup", || clients[0].ask("INFO replication").contains("kind=backup"));
    clients[0].order("SET key value");
    await_data("the standby has the write", || clients[1].ask("GET key") == "value");
    running[0].signal("-TERM");
    assert_eq!(running[0].await_end(), Some(0));
    let new = Server::start(&[]);
    Ran::of(quorate(&format!("backup restore {} {}", s3.location("shop"), new.address())).envs(s3.environment()))
        .must();
    assert_eq!(new.ask("GET key"), "value");
}

/// The labels that the Prometheus Operator gives the target of a pod behind this Service.
fn target_labels(documents: &[Value], service: &str, namespace: &str, instance: u32) -> String {
    let labels = &named(documents, "Service", service).unwrap()["metadata"]["labels"];
    let names = of_kind(documents, "ServiceMonitor")[0]["spec"]["targetLabels"].as_array().unwrap();
    let copy = |name: &str| format!(",{}={}", name.replace(['.', '/'], "_"), labels[name]);
    let copied = names.iter().map(|name| copy(name.as_str().unwrap()));
    format!("job={service:?},namespace={namespace:?},instance=\"{instance}\"{}", copied.collect::<String>())
}

#[test]
fn alerts_find_a_dead_pod_of_any_release_and_keep_releases_apart() {
    let Some(documents) = manifests("cache", &["--set", "mode=sentinel,serviceMonitor.enabled=true"]) else { return };
    skip_unless!(peers::has_program("promtool"));
    let sentinel = |namespace: &str, instance: u32, primary: &str| {
        let labels = target_labels(&documents, "cache-sentinel", namespace, instance);
        format!("redis_sentinel_master_slaves{{{labels},master_name=\"mymaster\",master_address={primary:?}}} 2")
    };
    let dead = format!("up{{{}}} 0", target_labels(&documents, "cache-nodes", "a", 1));
    let foreign = "up{job=\"web\",namespace=\"a\",instance=\"9\"} 0".to_owned();
    for (lines, firing) in [
        (vec![sentinel("a", 1, "one:6379"), sentinel("b", 2, "other:6379"), foreign], &[][..]),
        (
            vec![dead, sentinel("a", 2, "one:6379"), sentinel("a", 3, "other:6379")],
            &["RedisTargetGone", "SentinelsDisagree"],
        ),
    ] {
        alerts::check_series(&lines, firing, false).unwrap_or_else(|report| panic!("{lines:?}: {report}"));
    }
}
