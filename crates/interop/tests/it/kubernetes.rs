//! Tests the Kubernetes manifests without Kubernetes. A plain shell runs the scripts of the pods, at ports of this machine.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use quorate_client::{Client, Reply};
use quorate_interop::deployment::{Make, Process};
use quorate_interop::{TIMEOUT, await_that, binary, free_port, http, peers};
use serde_json::Value;

/// The configuration has to quote these characters.
const PASSWORD: &str = "a \"pass\\word\"";

fn documents() -> Option<Vec<Value>> {
    Some(peers::manifests()?["kubernetes/quorate.yaml"].as_array().unwrap().clone())
}

fn of_kind<'a>(documents: &'a [Value], kind: &'static str) -> impl Iterator<Item = &'a Value> {
    documents.iter().filter(move |document| document["kind"] == kind)
}

#[test]
fn pods_are_probed_and_found_by_their_services() {
    let Some(documents) = documents() else { return };
    let port = free_port();
    let _server = Process::server(Make::Ours, &format!("metrics-port {port}"));
    let mut probes = 0;
    for set in of_kind(&documents, "StatefulSet") {
        let container = &set["spec"]["template"]["spec"]["containers"][0];
        let ports = container["ports"].as_array().unwrap();
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
            let get = &container[probe]["httpGet"];
            assert!(ports.iter().any(|port| port["name"] == get["port"]), "{probe}: {get}");
            assert_eq!(http::get(port, get["path"].as_str().unwrap()).unwrap().0, 200, "{get}");
            probes += 1;
        }
        assert!(container["resources"]["limits"]["memory"].is_string(), "{container}");
        let password = container["env"].as_array().unwrap().iter().find(|variable| variable["name"] == "QUORATE_AUTH");
        assert!(password.unwrap()["valueFrom"]["secretKeyRef"]["key"].is_string(), "{container}");
        let labels = &set["spec"]["template"]["metadata"]["labels"];
        assert_eq!(&set["spec"]["selector"]["matchLabels"], labels);
        let mut services = of_kind(&documents, "Service");
        let service = services.find(|service| service["metadata"]["name"] == set["spec"]["serviceName"]);
        assert_eq!(&service.unwrap()["spec"]["selector"], labels);
    }
    assert_eq!(probes, 6);
    let router = &of_kind(&documents, "Deployment").next().unwrap()["spec"]["template"]["metadata"]["labels"];
    assert!(of_kind(&documents, "Service").any(|service| service["spec"]["selector"] == *router));
    // The policy applies to all pods.
    let chosen = &of_kind(&documents, "NetworkPolicy").next().unwrap()["spec"]["podSelector"]["matchLabels"];
    assert_eq!(chosen["app.kubernetes.io/name"], router["app.kubernetes.io/name"]);
}

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a program in a pod, which has the password and finds `quorate` on its PATH.
fn in_pod(place: &Path, program: &str) -> Command {
    // The link may be there already.
    let _ = symlink(binary(), place.join("quorate"));
    let path = format!("{}:{}", place.display(), std::env::var("PATH").unwrap());
    let mut command = Command::new(program);
    command.env("PATH", path).env("QUORATE_AUTH", PASSWORD).env("MEMORY_LIMIT", "1073741824");
    command.env("NAMESPACE", "default").env_remove("REDISCLI_AUTH").stdin(Stdio::null()).stdout(Stdio::null());
    command
}

struct Pod {
    _process: Running,
    port: u16,
    metrics: u16,
}

impl Pod {
    /// Runs the script of a pod. `first` is the port of the server quorate-0; `None` if this is that server.
    fn start(script: &Value, name: &str, place: &Path, first: Option<u16>) -> Pod {
        let [port, metrics] = [(); 2].map(|()| free_port());
        let home = place.join(name);
        std::fs::create_dir(&home).unwrap();
        // The ports in other texts may contain this one.
        let mut script = script.as_str().unwrap().replace("9121", &metrics.to_string());
        for (from, to) in [
            ("/data", home.display().to_string()),
            ("0.0.0.0", "127.0.0.1".to_owned()),
            ("$(hostname).quorate-sentinel", "127.0.0.1".to_owned()),
            ("$(hostname).quorate", "127.0.0.1".to_owned()),
            ("$(hostname)", name.to_owned()),
            ("quorate-0.quorate 6379", format!("127.0.0.1 {}", first.unwrap_or(port))),
            ("\"$conf\" -", format!("\"$conf\" --port {port} --bind 127.0.0.1 -")),
        ] {
            script = script.replace(from, &to);
        }
        let process = in_pod(place, "sh").args(["-c", &script]).spawn().unwrap();
        Pod { _process: Running(process), port, metrics }
    }
}

fn ask(port: u16, words: &[&str]) -> Option<Reply> {
    let mut client = Client::connect(([127, 0, 0, 1], port).into(), TIMEOUT).ok()?;
    client.call(&["AUTH", PASSWORD]).ok()?;
    client.call(words).ok()
}

fn has_line(port: u16, line: &str) -> bool {
    let Some(Reply::Bulk(info)) = ask(port, &["INFO"]) else { return false };
    String::from_utf8_lossy(&info).lines().any(|other| other == line)
}

fn bulks(words: [&str; 2]) -> [Reply; 2] {
    words.map(|word| Reply::Bulk(word.as_bytes().to_vec()))
}

#[test]
fn pods_log_in_to_each_other_and_the_primary_is_found_after_a_handover() {
    let Some(documents) = documents() else { return };
    let data = &of_kind(&documents, "ConfigMap").next().unwrap()["data"];
    let place = tempfile::tempdir().unwrap();
    let first = Pod::start(&data["server.sh"], "quorate-0", place.path(), None);
    let second = Pod::start(&data["server.sh"], "quorate-1", place.path(), Some(first.port));
    await_that("the replica is linked", || has_line(second.port, "master_link_status:up"));
    // Three quarters of the limit.
    let limit = ask(first.port, &["CONFIG", "GET", "maxmemory"]);
    assert_eq!(limit, Some(Reply::Array(bulks(["maxmemory", "805306368"]).to_vec())));
    let sentinel = Pod::start(&data["sentinel.sh"], "quorate-sentinel-0", place.path(), Some(first.port));
    await_that("the Sentinel has logged in to the primary, and knows the replica", || {
        let Some(Reply::Array(fields)) = ask(sentinel.port, &["SENTINEL", "MASTER", "mymaster"]) else { return false };
        fields.chunks(2).any(|pair| pair == bulks(["num-slaves", "1"]))
    });
    drop(sentinel);
    let Some((_router, front)) = route(data["haproxy.cfg"].as_str().unwrap(), place.path(), [&first, &second]) else {
        return;
    };
    let leads_to = |pod: &Pod| {
        has_line(front, &format!("tcp_port:{}", pod.port))
            && ask(front, &["SET", "key", "value"]) == Some(Reply::Simple(b"OK".to_vec()))
    };
    await_that("the Service leads to the primary", || leads_to(&first));
    let mut hooks = of_kind(&documents, "StatefulSet")
        .map(|set| &set["spec"]["template"]["spec"]["containers"][0]["lifecycle"]["preStop"]["exec"]["command"]);
    let hook = hooks.find_map(Value::as_array).unwrap();
    let here = format!("127.0.0.1:{}", first.port);
    let words: Vec<String> = hook.iter().map(|word| word.as_str().unwrap().replace("127.0.0.1:6379", &here)).collect();
    assert!(in_pod(place.path(), &words[0]).args(&words[1..]).status().unwrap().success());
    await_that("the Service leads to the new primary", || leads_to(&second));
}

/// Starts HAProxy with the configuration of the manifest, but with the addresses of these pods. Returns its port. If it is not
/// installed, prints a line and returns `None`.
fn route(config: &str, place: &Path, pods: [&Pod; 2]) -> Option<(Running, u16)> {
    if Command::new("haproxy").arg("-v").stdout(Stdio::null()).status().is_err() {
        quorate_stdx::skip_without("haproxy");
        return None;
    }
    let file = place.join("haproxy.cfg");
    std::fs::write(&file, config).unwrap();
    assert!(in_pod(place, "haproxy").arg("-c").arg("-f").arg(&file).status().unwrap().success(), "{config}");
    // Here the addresses need no DNS.
    let (config, _) = config.split_once("\nresolvers ").unwrap();
    let front = free_port();
    let config = config.replace(" resolvers cluster init-addr none", "");
    let mut config = config.replace("bind :6379", &format!("bind 127.0.0.1:{front}")) + "\n";
    // The third server is gone.
    let addresses = pods.map(|pod| (pod.port, pod.metrics)).into_iter().chain([(free_port(), free_port())]);
    for (index, (port, metrics)) in addresses.enumerate() {
        let name = format!("\"quorate-{index}.quorate.${{NAMESPACE}}.svc.cluster.local:6379\" check port 9121");
        assert!(config.contains(&name), "{config}");
        config = config.replace(&name, &format!("127.0.0.1:{port} check port {metrics}"));
    }
    std::fs::write(&file, config).unwrap();
    let router = in_pod(place, "haproxy").arg("-db").arg("-f").arg(&file).spawn().unwrap();
    Some((Running(router), front))
}
