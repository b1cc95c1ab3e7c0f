//! Renders the Helm chart, and runs its pods without Kubernetes. Each pod has a host of its own, which is a network namespace. Its
//! container is a process with the command, variables, files, names and user that the manifest gives it. Only `/data` can be written.

mod dns;

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};

use quorate_client::{Client, Reply};
use quorate_tls::Outgoing;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::faults::Lan;
use crate::server::{TIMEOUT, await_that, binary};
use crate::{crash, http};

/// Makes the file system of a container, which only this process sees, and runs the command there. Arguments: an empty folder, the
/// user ID, pairs of a file or folder and its path in the container, `--`, and the command.
const CONTAINER: &str = r#"
set -e
root=$1 user=$2
shift 2
mount -t tmpfs none "$root"
for path in /usr /bin /sbin /lib /lib64 /proc /sys /dev; do
    if [ -L "$path" ]; then
        cp -P "$path" "$root"
    elif [ -e "$path" ]; then
        mkdir "$root$path"
        mount --rbind "$path" "$root$path"
    fi
done
mkdir "$root/etc" "$root/tmp"
cp /etc/nsswitch.conf /etc/host.conf /etc/ld.so.cache "$root/etc"
while [ "$1" != -- ]; do
    if [ -d "$1" ]; then
        mkdir -p "$root$2"
    else
        mkdir -p "$root${2%/*}"
        : > "$root$2"
    fi
    mount --bind "$1" "$root$2"
    shift 2
done
shift
mount -o remount,ro "$root"
exec chroot "$root" setpriv --reuid "$user" --regid "$user" --clear-groups --no-new-privs "$@"
"#;
const PATH: &str = "/app:/usr/sbin:/usr/bin:/sbin:/bin";

/// Stands for `curl` and for the API of Kubernetes. It knows how many pods each StatefulSet should have.
const CURL: &str = r#"#!/bin/sh
for url; do :; done
case "$*" in
    *"--oauth2-bearer a-token "*https://kubernetes.default.svc/apis/apps/v1/namespaces/default/statefulsets/*)
        cat "/app/api/${url#*/statefulsets/}" || exit 22 ;;
    *) exit 22 ;;
esac
"#;
/// The files with which a pod logs in to Kubernetes.
const ACCOUNT: [(&str, &str); 3] = [("namespace", "default"), ("token", "a-token"), ("ca.crt", "")];

/// Runs `helm template RELEASE OPTIONS` with our chart, and checks the result against the schemas of Kubernetes and of the Prometheus
/// Operator. Without Helm or the schemas, prints a line and returns `None`.
///
/// # Errors
/// Helm refuses the options, or a manifest does not fit its schema.
///
/// # Panics
/// If Python or Node.js can't be started.
pub fn render(release: &str, options: &[&str]) -> Option<Result<Vec<Value>, String>> {
    let chart = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/helm/quorate");
    let mut template = crate::peers::helm(release)?;
    let output = template.arg(chart).args(options).output().expect("Python can be started");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    if !output.status.success() {
        return Some(Err(said));
    }
    let documents: Vec<Value> = serde_json::from_slice(&output.stdout).expect("the script prints JSON");
    for monitor in documents.iter().filter(|document| document["kind"] == "ServiceMonitor") {
        let mut check = crate::peers::node("@kubernetes-models/prometheus-operator", "service_monitor.js")?;
        let output = check.arg(monitor.to_string()).output().expect("Node.js can be started");
        if !output.status.success() {
            return Some(Err(String::from_utf8_lossy(&output.stderr).into_owned()));
        }
    }
    Some(Ok(documents))
}

/// The pods of a release, in the namespace `default`.
pub struct Pods {
    lan: Lan,
    place: tempfile::TempDir,
    documents: Vec<Value>,
    names: Arc<Mutex<dns::Names>>,
    /// The hosts of the running pods.
    hosts: BTreeMap<String, usize>,
    processes: BTreeMap<String, Child>,
    /// The TLS settings of [`Pods::ask`]. `None` for connections without TLS.
    pub tls: Option<Outgoing>,
}

impl Pods {
    /// Creates hosts for the pods in these manifests, which include all Secrets.
    ///
    /// # Errors
    /// The reason if this system does not allow it.
    ///
    /// # Panics
    /// If there is no room for files.
    pub fn new(documents: Vec<Value>, hosts: usize) -> Result<Pods, String> {
        let lan = Lan::create(hosts)?;
        let place = tempfile::tempdir().expect("a temporary directory can be created");
        fs::create_dir(place.path().join("root")).expect("the folder can be created");
        fs::write(place.path().join("hosts"), "127.0.0.1 localhost\n").expect("the file can be written");
        let resolver = format!("nameserver {}\noptions timeout:1\n", Lan::ip(0));
        fs::write(place.path().join("resolv.conf"), resolver).expect("the file can be written");
        fs::write(place.path().join("curl"), CURL).expect("the file can be written");
        fs::set_permissions(place.path().join("curl"), fs::Permissions::from_mode(0o755)).expect("the file is ours");
        fs::create_dir(place.path().join("api")).expect("the folder can be created");
        fs::create_dir(place.path().join("account")).expect("the folder can be created");
        for (file, text) in ACCOUNT {
            fs::write(place.path().join("account").join(file), text).expect("the file can be written");
        }
        let names = Arc::default();
        let socket = lan.within(0, || UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 53)))?;
        socket.and_then(|socket| dns::serve(socket, &names)).map_err(|error| format!("can't serve DNS: {error}"))?;
        let (hosts, processes) = (BTreeMap::new(), BTreeMap::new());
        Ok(Pods { lan, place, documents, names, hosts, processes, tls: None })
    }

    /// Sets the number of pods that a StatefulSet should have. Pods ask for it when they end. Unless it is set, the StatefulSet does
    /// not exist any more.
    ///
    /// # Panics
    /// If there is no room for files.
    pub fn scale(&self, set: &str, pods: usize) {
        let metadata = json!({ "name": set, "annotations": { "quorate/replicas": "99" } });
        let answer = json!({ "metadata": metadata, "spec": { "replicas": pods }, "status": { "replicas": 99 } });
        fs::write(self.place.path().join("api").join(set), format!("{answer:#}")).expect("the file can be written");
    }

    /// Creates a pod at a host, and starts its container. Its persistent volumes are kept from the last pod of this name.
    ///
    /// # Panics
    /// If no manifest describes the pod, or it can't be started.
    pub fn start(&mut self, pod: &str, host: usize) {
        self.create_volumes(pod);
        self.hosts.insert(pod.to_owned(), host);
        self.publish();
        let command = self.container(pod)["command"].clone();
        let process = self.run(pod, &command);
        self.processes.insert(pod.to_owned(), process);
    }

    /// Deletes pods as Kubernetes does: their hooks run first, at the same time, and then they get SIGTERM.
    ///
    /// # Panics
    /// If a pod does not run, or does not end within 60 s.
    pub fn stop(&mut self, pods: &[&str]) {
        let mut hooks = Vec::new();
        for pod in pods {
            let hook = self.container(pod)["lifecycle"]["preStop"]["exec"]["command"].clone();
            hooks.push((*pod, hook.is_array().then(|| self.run(pod, &hook))));
        }
        await_that("the hooks have ended, and then the pods", || {
            hooks.retain_mut(|(pod, hook)| {
                let runs = hook.as_mut().is_some_and(|hook| matches!(hook.try_wait(), Ok(None)));
                if !runs {
                    // The process may have ended already.
                    let _ = kill_process(Pid::from_child(&self.processes[*pod]), Signal::TERM);
                }
                runs
            });
            let has_ended = |pod: &str| {
                let process = self.processes.get_mut(pod);
                process.is_none_or(|process| matches!(process.try_wait(), Ok(Some(_))))
            };
            hooks.is_empty() && pods.iter().copied().all(has_ended)
        });
        for pod in pods {
            self.processes.remove(*pod);
            self.hosts.remove(*pod);
        }
        self.publish();
    }

    /// Kills pods without a warning, as if their machines had lost power.
    pub fn kill(&mut self, pods: &[&str]) {
        for pod in pods {
            self.hosts.remove(*pod);
            if let Some(mut process) = self.processes.remove(*pod) {
                crash::stop(&mut process, pod, || fs::read_to_string(self.home(pod).join("log")).unwrap_or_default());
            }
        }
        self.publish();
    }

    /// Runs a command in a pod, as `kubectl exec` does. Returns whether it succeeds.
    ///
    /// # Panics
    /// If the pod does not run.
    pub fn exec(&self, pod: &str, words: &[&str]) -> bool {
        self.run(pod, &json!(words)).wait().is_ok_and(|status| status.success())
    }

    /// Whether a probe of the container succeeds, such as `readinessProbe`.
    ///
    /// # Panics
    /// If the pod does not run, or has no such probe.
    pub fn is_fine(&self, pod: &str, probe: &str) -> bool {
        let container = self.container(pod);
        let get = &container[probe]["httpGet"];
        let port = list(&container["ports"]).iter().find(|port| port["name"] == get["port"]);
        let port = port.unwrap_or_else(|| panic!("{pod}: the port of {probe} is missing"))["containerPort"].as_u64();
        let port = port.and_then(|port| u16::try_from(port).ok()).expect("a port is a small number");
        let answer = self.lan.within(self.hosts[pod], || http::get(port, text(&get["path"])));
        matches!(answer, Ok(Some((200, _))))
    }

    /// Sends a request to the first port of a pod, and logs in before. `None` if there is no answer.
    ///
    /// # Panics
    /// If the pod does not run.
    pub fn ask(&self, pod: &str, words: &[&str]) -> Option<Reply> {
        let container = self.container(pod);
        let port = container["ports"][0]["containerPort"].as_u64().and_then(|port| u16::try_from(port).ok())?;
        let password = self.password();
        let ask = || {
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
            let mut client = Client::connect_over(address, self.tls.as_ref(), TIMEOUT).ok()?;
            client.call(&["AUTH", password.as_str()]).ok()?;
            client.call(words).ok()
        };
        self.lan.within(self.hosts[pod], ask).ok()?
    }

    /// Like [`Pods::ask`], for replies that are texts.
    ///
    /// # Panics
    /// If the pod does not run.
    pub fn text(&self, pod: &str, words: &[&str]) -> String {
        match self.ask(pod, words) {
            Some(Reply::Bulk(text) | Reply::Simple(text) | Reply::Error(text)) => {
                String::from_utf8_lossy(&text).into_owned()
            }
            _ => String::new(),
        }
    }

    /// The password for clients.
    ///
    /// # Panics
    /// If no Secret has one.
    pub fn password(&self) -> String {
        let mut passwords = self.documents.iter().filter_map(|document| document["stringData"]["password"].as_str());
        passwords.next().expect("a Secret has the password").to_owned()
    }

    /// Runs `work` at the host of a pod.
    ///
    /// # Panics
    /// If the pod does not run, or the host is gone.
    pub fn within<R: Send>(&self, pod: &str, work: impl FnOnce() -> R + Send) -> R {
        self.lan.within(self.hosts[pod], work).expect("the host exists")
    }

    // ---- manifests --------------------------------------------------------------------------------------

    fn document(&self, kind: &str, name: &Value) -> &Value {
        let found = self.documents.iter().find(|other| other["kind"] == kind && other["metadata"]["name"] == *name);
        found.unwrap_or_else(|| panic!("there is no {kind} {name}"))
    }

    /// The StatefulSet or Deployment of a pod. A pod of a Deployment has its name here.
    fn set(&self, pod: &str) -> &Value {
        let is_its_set = |document: &&Value| {
            let name = document["metadata"]["name"].as_str().unwrap_or_default();
            let ordinal = pod.strip_prefix(name).and_then(|rest| rest.strip_prefix('-'));
            match document["kind"].as_str() {
                Some("StatefulSet") => ordinal.is_some_and(|ordinal| ordinal.parse::<u32>().is_ok()),
                Some("Deployment") => pod == name,
                _ => false,
            }
        };
        self.documents.iter().find(is_its_set).unwrap_or_else(|| panic!("no manifest describes the pod {pod}"))
    }

    fn container(&self, pod: &str) -> &Value {
        &self.set(pod)["spec"]["template"]["spec"]["containers"][0]
    }

    /// The environment of a pod's container.
    fn variables(&self, pod: &str) -> Vec<(String, String)> {
        let container = self.container(pod);
        let mut variables: Vec<(String, String)> = Vec::new();
        for variable in list(&container["env"]) {
            let from = &variable["valueFrom"];
            let value = if let Some(value) = variable["value"].as_str() {
                let expand =
                    |text: String, (name, value): &(String, String)| text.replace(&format!("$({name})"), value);
                variables.iter().fold(value.to_owned(), expand)
            } else if let Some(key) = from["secretKeyRef"]["key"].as_str() {
                text(&self.document("Secret", &from["secretKeyRef"]["name"])["stringData"][key]).to_owned()
            } else if from["resourceFieldRef"]["resource"] == "limits.memory" {
                bytes(text(&container["resources"]["limits"]["memory"])).to_string()
            } else {
                match text(&from["fieldRef"]["fieldPath"]) {
                    "metadata.name" => pod.to_owned(),
                    "spec.nodeName" => format!("machine-{}", self.hosts[pod]),
                    "metadata.labels['topology.kubernetes.io/zone']" => format!("zone-{}", self.hosts[pod] % 3),
                    other => panic!("{pod}: unknown field {other}"),
                }
            };
            variables.push((text(&variable["name"]).to_owned(), value));
        }
        variables
    }

    // ---- files and processes ----------------------------------------------------------------------------

    fn home(&self, pod: &str) -> PathBuf {
        self.place.path().join(pod)
    }

    /// Creates the folders of the volumes. Only persistent ones may exist already.
    fn create_volumes(&self, pod: &str) {
        let set = self.set(pod);
        let spec = &set["spec"]["template"]["spec"];
        let user = spec["securityContext"]["runAsUser"].as_u64().and_then(|user| u32::try_from(user).ok());
        let create = |name: &Value| {
            let folder = self.home(pod).join(text(name));
            fs::create_dir_all(&folder).expect("the folder can be created");
            chown(&folder, user, user).expect("root may give folders away");
            folder
        };
        for volume in list(&spec["volumes"]) {
            // It may not exist yet.
            let _ = fs::remove_dir_all(self.home(pod).join(text(&volume["name"])));
            let folder = create(&volume["name"]);
            let sources = list(&volume["projected"]["sources"]);
            let sources = if sources.is_empty() { std::slice::from_ref(volume) } else { sources };
            sources.iter().for_each(|source| self.fill(&folder, source));
        }
        for claim in list(&set["spec"]["volumeClaimTemplates"]) {
            create(&claim["metadata"]["name"]);
        }
    }

    /// Writes the texts of a ConfigMap or a Secret into a folder.
    fn fill(&self, folder: &Path, source: &Value) {
        let (from, texts) = if source["configMap"].is_object() {
            (&source["configMap"], &self.document("ConfigMap", &source["configMap"]["name"])["data"])
        } else if source["secret"].is_object() {
            (&source["secret"], &self.document("Secret", &source["secret"]["name"])["stringData"])
        } else {
            return;
        };
        let items = list(&from["items"]);
        for (key, content) in texts.as_object().into_iter().flatten() {
            let path = match items.iter().find(|item| item["key"] == **key) {
                Some(item) => text(&item["path"]),
                None if items.is_empty() => key,
                None => continue,
            };
            let path = folder.join(path);
            fs::create_dir_all(path.parent().expect("it is in a folder")).expect("the folder can be created");
            fs::write(path, text(content)).expect("the file can be written");
        }
    }

    /// Publishes the names of the running pods. A headless Service has the addresses of all its pods.
    fn publish(&self) {
        let mut names = dns::Names::new();
        for (pod, host) in &self.hosts {
            if let Some(service) = self.set(pod)["spec"]["serviceName"].as_str() {
                let service = format!("{service}.default.svc.cluster.local");
                names.entry(format!("{pod}.{service}")).or_default().push(Lan::ip(*host));
                names.entry(service).or_default().push(Lan::ip(*host));
            }
        }
        *self.names.lock().expect("no thread panics while it holds the names") = names;
    }

    /// Starts a command in the container of a pod.
    fn run(&self, pod: &str, words: &Value) -> Child {
        let place = self.place.path();
        let (spec, container) = (&self.set(pod)["spec"]["template"]["spec"], self.container(pod));
        let log = fs::File::options().create(true).append(true).open(self.home(pod).join("log"));
        let log = log.expect("the log can be opened");
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", CONTAINER, "sh"]).arg(place.join("root"));
        command.arg(spec["securityContext"]["runAsUser"].to_string());
        command.arg(binary()).arg("/app/quorate");
        command.arg(place.join("curl")).arg("/app/curl").arg(place.join("api")).arg("/app/api");
        for file in ["hosts", "resolv.conf"] {
            command.arg(place.join(file)).arg(format!("/etc/{file}"));
        }
        if spec["automountServiceAccountToken"] != false {
            command.arg(place.join("account")).arg("/var/run/secrets/kubernetes.io/serviceaccount");
        }
        for mount in list(&container["volumeMounts"]) {
            command.arg(self.home(pod).join(text(&mount["name"]))).arg(text(&mount["mountPath"]));
        }
        command.arg("--").args(list(words).iter().map(text));
        command.env_clear().env("PATH", PATH).envs(self.variables(pod));
        command.stdin(Stdio::null()).stdout(log.try_clone().expect("a descriptor can be duplicated")).stderr(log);
        let child = self.lan.within(self.hosts[pod], || command.spawn());
        child.expect("the host exists").expect("unshare can be started")
    }
}

impl Drop for Pods {
    fn drop(&mut self) {
        // A crash ends the loop below, and no process may outlive the test.
        self.processes.values_mut().for_each(|process| drop(process.kill()));
        for (pod, process) in &mut self.processes {
            let log = self.place.path().join(pod).join("log");
            crash::stop(process, pod, || fs::read_to_string(log).unwrap_or_default());
        }
    }
}

/// The elements of an array; none if the field is missing.
fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("a text is expected here: {value}"))
}

/// Reads a quantity of memory, such as `1Gi`.
fn bytes(quantity: &str) -> u64 {
    let (digits, shift) = match quantity.strip_suffix("Gi") {
        Some(digits) => (digits, 30),
        None => (quantity.strip_suffix("Mi").expect("the chart uses Gi and Mi"), 20),
    };
    digits.parse::<u64>().expect("it is a number") << shift
}
