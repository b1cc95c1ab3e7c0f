//! Runs the container of a pod: a process with the command, variables, volumes and user of its manifest, in namespaces of its own.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::api::{CLAIMS, CONFIG_MAPS, SECRETS};
use super::pod::Worker;
use super::{dns, key, list, text};

/// The files of a volume, by path.
type Files = BTreeMap<String, Vec<u8>>;

/// The means to run further commands in a container.
#[derive(Clone)]
pub(super) struct Entrance {
    /// The process that waits for the container's first one.
    parent: u32,
    user: String,
    variables: Vec<(String, String)>,
}

impl Entrance {
    fn first_process(&self) -> Option<Pid> {
        let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.parent)).ok()?;
        Pid::from_raw(children.trim().parse().ok()?)
    }

    /// Whether the command of the container has begun, so that it can get signals and company.
    pub(super) fn is_open(&self) -> bool {
        let status = self.first_process().and_then(|pid| fs::read_to_string(format!("/proc/{pid}/status")).ok());
        status.is_some_and(|status| status.contains(&format!("\nUid:\t{}\t", self.user)))
    }

    pub(super) fn signal(&self, signal: Signal) {
        // The process may have ended already.
        let _ = self.first_process().map(|pid| kill_process(pid, signal));
    }

    /// Prepares a command in the container; `None` if that does not run.
    pub(super) fn command(&self, words: &[&str]) -> Option<Command> {
        let target = self.first_process().filter(|_| self.is_open())?.to_string();
        let mut command = Command::new("nsenter");
        command.args(["--target", &target, "--net", "--mount", "--pid", "--root", "--wd"]);
        self.finish(&mut command, words);
        Some(command)
    }

    fn finish(&self, command: &mut Command, words: &[&str]) {
        command.args(["setpriv", "--reuid", &self.user, "--regid", &self.user, "--clear-groups", "--no-new-privs"]);
        command.args(["--pdeathsig", "KILL"]).args(words).env_clear().envs(self.variables.clone()).stdin(Stdio::null());
    }
}

impl Worker<'_> {
    /// Starts the container. `None` if an object that it needs is missing.
    pub(super) fn launch(&self) -> Option<(Child, Entrance)> {
        let container = &self.pod["spec"]["containers"][0];
        let user = self.pod["spec"]["securityContext"]["runAsUser"].to_string();
        let variables = self.variables()?;
        let mut entrance = Entrance { parent: 0, user, variables };
        let root = self.home().join("root");
        let resolver = self.home().join("resolv.conf");
        fs::create_dir_all(&root).expect("the directory can be created");
        let node = self.kubernetes.network.node();
        let namespace = key(&self.pod).0;
        let domain = dns::DOMAIN;
        let search = format!("search {namespace}.{domain} {domain} cluster.local");
        fs::write(&resolver, format!("nameserver {node}\n{search}\noptions ndots:5\n"))
            .expect("the file can be written");

        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "nsenter", &format!("--net={}", self.sandbox.path())]);
        command.args(["unshare", "--mount", "--pid", "--kill-child", "sh", "-c", include_str!("container.sh"), "sh"]);
        command.arg(root).arg(resolver).args(["/etc/resolv.conf", "ro"]);
        if let Some(binary) = self.kubernetes.plan.images.get(text(&container["image"])) {
            command.arg(binary).args(["/app/quorate", "ro"]);
        }
        for mount in list(&container["volumeMounts"]) {
            let volume = list(&self.pod["spec"]["volumes"]).iter().find(|volume| volume["name"] == mount["name"])?;
            let (directory, access) = self.prepare(volume)?;
            command.arg(directory).args([text(&mount["mountPath"]), access]);
        }
        entrance.finish(command.arg("--"), &list(&container["command"]).iter().map(text).collect::<Vec<_>>());
        let child = command.stdout(self.log()).stderr(self.log()).spawn().expect("setpriv can be started");
        entrance.parent = child.id();
        Some((child, entrance))
    }

    /// Opens the log of all pods of this name. A hook may open it again, like the pipe of a real container.
    pub(super) fn log(&self) -> File {
        let (namespace, name) = key(&self.pod);
        let directory = self.kubernetes.logs(&namespace);
        fs::create_dir_all(&directory).expect("the directory can be created");
        let log = File::options().create(true).append(true).open(directory.join(name)).expect("the log can be opened");
        log.set_permissions(fs::Permissions::from_mode(0o666)).expect("the file is ours");
        log
    }

    fn home(&self) -> PathBuf {
        self.kubernetes.place.path().join(text(&self.pod["metadata"]["uid"]))
    }

    fn variables(&self) -> Option<Vec<(String, String)>> {
        let container = &self.pod["spec"]["containers"][0];
        let api = self.kubernetes.network.api_service().to_string();
        let fixed = [
            ("PATH", "/app:/usr/sbin:/usr/bin"),
            ("KUBERNETES_SERVICE_HOST", &api),
            ("KUBERNETES_SERVICE_PORT", "443"),
        ];
        let mut variables: Vec<(String, String)> = fixed.map(|(name, value)| (name.into(), value.into())).into();
        for source in list(&container["envFrom"]) {
            for (name, value) in self.files(SECRETS, &source["secretRef"])? {
                variables.push((name, String::from_utf8(value).ok()?));
            }
        }
        for variable in list(&container["env"]) {
            let from = &variable["valueFrom"];
            let value = if from.is_null() {
                let expand =
                    |text: String, (name, value): &(String, String)| text.replace(&format!("$({name})"), value);
                variables.iter().fold(text(&variable["value"]).to_owned(), expand)
            } else if let Some(name) = from["secretKeyRef"]["key"].as_str() {
                String::from_utf8(self.files(SECRETS, &from["secretKeyRef"])?.remove(name)?).ok()?
            } else if from["resourceFieldRef"]["resource"] == "limits.memory" {
                let gibibytes = text(&container["resources"]["limits"]["memory"]).strip_suffix("Gi")?;
                (gibibytes.parse::<u64>().ok()? << 30).to_string()
            } else {
                self.field(&from["fieldRef"])
            };
            variables.push((text(&variable["name"]).to_owned(), value));
        }
        Some(variables)
    }

    fn field(&self, reference: &Value) -> String {
        let path = text(&reference["fieldPath"]);
        match path.strip_prefix("metadata.labels['").and_then(|rest| rest.strip_suffix("']")) {
            Some(label) => text(&self.pod["metadata"]["labels"][label]).to_owned(),
            None if path == "status.podIP" => self.sandbox.ip.to_string(),
            None => text(path.split('.').fold(&*self.pod, |object, name| &object[name])).to_owned(),
        }
    }

    /// Returns the directory of a volume, and how it is mounted.
    fn prepare(&self, volume: &Value) -> Option<(PathBuf, &'static str)> {
        let directory = match volume["persistentVolumeClaim"]["claimName"].as_str() {
            Some(claim) => {
                let claim = self.kubernetes.api.get(CLAIMS, &key(&self.pod).0, claim)?;
                self.kubernetes.place.path().join(text(&claim["metadata"]["uid"]))
            }
            None => self.home().join(text(&volume["name"])),
        };
        if volume["persistentVolumeClaim"].is_null() && volume["emptyDir"].is_null() {
            // A volume that was mounted once stays, also if its source is deleted.
            let is_filled = self.fill(volume, &directory).is_some() || directory.exists();
            return is_filled.then_some((directory, "ro"));
        }
        fs::create_dir_all(&directory).expect("the directory can be created");
        let group = self.pod["spec"]["securityContext"]["fsGroup"].as_u64().and_then(|id| id.try_into().ok());
        chown(&directory, None, group).expect("root may give directories away");
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o2770)).expect("the directory is ours");
        Some((directory, "rw"))
    }

    /// Brings the files from ConfigMaps and Secrets up to date, as a kubelet does while the container runs.
    pub(super) fn refresh(&self) {
        for volume in list(&self.pod["spec"]["volumes"]) {
            if volume["projected"].is_object() || volume["configMap"].is_object() {
                self.fill(volume, &self.home().join(text(&volume["name"])));
            }
        }
    }

    fn fill(&self, volume: &Value, directory: &Path) -> Option<()> {
        let sources = volume["projected"]["sources"].as_array().map_or(std::slice::from_ref(volume), Vec::as_slice);
        let mut files = Files::new();
        for source in sources {
            if let Some(path) = source["serviceAccountToken"]["path"].as_str() {
                files.insert(path.to_owned(), fs::read(directory.join(path)).ok().or_else(|| self.token())?);
            }
            for item in list(&source["downwardAPI"]["items"]) {
                files.insert(text(&item["path"]).to_owned(), self.field(&item["fieldRef"]).into());
            }
            for (resource, reference) in [(CONFIG_MAPS, &source["configMap"]), (SECRETS, &source["secret"])] {
                files.extend(if reference.is_null() { Files::new() } else { self.files(resource, reference)? });
            }
        }
        for old in fs::read_dir(directory).into_iter().flatten().flatten().filter(|old| old.path().is_file()) {
            if !files.contains_key(&*old.file_name().to_string_lossy()) {
                fs::remove_file(old.path()).expect("the file is ours");
            }
        }
        for (name, content) in files {
            let path = directory.join(name);
            if fs::read(&path).ok().as_ref() != Some(&content) {
                fs::create_dir_all(path.parent()?).expect("the directory can be created");
                let new = path.with_extension("new");
                fs::write(&new, content).and_then(|()| fs::rename(new, path)).expect("the file can be written");
            }
        }
        Some(())
    }

    /// The texts of a ConfigMap or a Secret, under the paths that the reference gives them.
    fn files(&self, resource: &str, reference: &Value) -> Option<Files> {
        let object = self.kubernetes.api.get(resource, &key(&self.pod).0, text(&reference["name"]))?;
        let items = list(&reference["items"]);
        let file = |(name, content): (&String, &Value)| {
            let item = items.iter().find(|item| item["key"] == **name);
            let path = if items.is_empty() { name } else { text(&item?["path"]) };
            let content = if resource == SECRETS { STANDARD.decode(text(content)).ok()? } else { text(content).into() };
            Some((path.to_owned(), content))
        };
        Some(object["data"].as_object()?.iter().filter_map(file).collect())
    }

    /// A token that is valid while both the pod and its service account exist.
    fn token(&self) -> Option<Vec<u8>> {
        let (namespace, name) = key(&self.pod);
        let account = text(&self.pod["spec"]["serviceAccountName"]);
        let pod = json!({ "apiVersion": "v1", "kind": "Pod", "name": name, "uid": self.pod["metadata"]["uid"] });
        let request = json!({ "spec": { "boundObjectRef": pod, "expirationSeconds": 86400 } });
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token");
        Some(text(&self.kubernetes.api.send("POST", &path, Some(request)).ok()?["status"]["token"]).into())
    }
}
