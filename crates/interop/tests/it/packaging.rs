//! Tests the Debian package, the alert rules and the book. The package is built, installed and started, and its units are
//! verified.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use quorate_client::{Client, Reply};
use quorate_interop::{TIMEOUT, await_that, binary, free_port, peers};
use serde_json::Value;

fn deploy() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy").canonicalize().unwrap()
}

fn must(command: &mut Command) -> String {
    let output = command.stdin(Stdio::null()).output().unwrap();
    let [out, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text).into_owned());
    assert!(output.status.success(), "{command:?}: {}\n{out}\n{errors}", output.status);
    out
}

fn is_there(program: &str, option: &str) -> bool {
    let there = Command::new(program).arg(option).stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok();
    if !there {
        quorate_stdx::skip_without(program);
    }
    there
}

pub(crate) struct Running(pub(crate) Child);

impl Drop for Running {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_debian_package_is_built_installed_and_started() {
    if !is_there("dpkg-deb", "--version") {
        return;
    }
    let place = tempfile::tempdir().unwrap();
    let mut build = Command::new(deploy().join("debian/build.sh"));
    // The package of a debug build is large, and it is deleted soon, so compression would only take time.
    must(build.arg(binary()).arg(place.path()).env("COMPRESSION", "none"));
    let packages: Vec<PathBuf> = std::fs::read_dir(place.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
    let [package] = &packages[..] else { panic!("{packages:?}") };
    let said = must(Command::new("dpkg-deb").arg("--info").arg(package));
    for line in ["Package: quorate", "Version: ", "Depends: libc6", "Recommends: redis-tools", "conffiles", "postinst"]
    {
        assert!(said.contains(line), "{line}: {said}");
    }
    let root = place.path().join("root");
    must(Command::new("dpkg-deb").arg("-x").arg(package).arg(&root));
    let program = root.join("usr/bin/quorate");
    let sections = must(Command::new("readelf").args(["--sections", "--wide"]).arg(&program));
    assert!(
        sections.contains(".text") && !sections.contains(".symtab") && !sections.contains(".debug_info"),
        "{sections}"
    );
    let doc = root.join("usr/share/doc/quorate");
    assert!(std::fs::read_to_string(doc.join("copyright")).unwrap().contains("License: Expat or Apache-2.0"));
    try_samples(&program, &doc.join("examples"), place.path());
    let scripts = place.path().join("scripts");
    must(Command::new("dpkg-deb").arg("-e").arg(package).arg(&scripts));
    for script in ["postinst", "prerm", "postrm"] {
        let script = scripts.join(script);
        assert_eq!(script.metadata().unwrap().permissions().mode() & 0o777, 0o755);
        must(Command::new("sh").arg("-n").arg(script));
    }
    assert_eq!(
        must(Command::new(&program).args(["completions", "bash"])).trim_end(),
        std::fs::read_to_string(root.join("usr/share/bash-completion/completions/quorate")).unwrap().trim_end()
    );
    let page = must(Command::new("gzip").args(["-dc"]).arg(root.join("usr/share/man/man1/quorate-status.1.gz")));
    assert!(page.contains("quorate status \\-\\-json"), "{page}");
    must(Command::new("bash").arg("-n").arg(root.join("usr/share/bash-completion/completions/quorate")));
    verify_units(&root);
    install(package, &place.path().join("layer"));
}

/// Starts a server and a Sentinel with the sample configurations, at free ports of this machine.
fn try_samples(program: &Path, examples: &Path, place: &Path) {
    let [server, sentinel] = [(); 2].map(|()| free_port());
    let start = |name: &str, port: u16| {
        let text = std::fs::read_to_string(examples.join(format!("{name}.conf"))).unwrap();
        let here = |line: &str| match line.split(' ').next() {
            Some("port") => format!("port {port}\n"),
            Some("bind") => "bind 127.0.0.1\n".to_owned(),
            Some("metrics-port") => format!("metrics-port {}\n", free_port()),
            _ => line.replace("10.0.0.1 6379", &format!("127.0.0.1 {server}")) + "\n",
        };
        let home = place.join(name);
        std::fs::create_dir(&home).unwrap();
        std::fs::write(home.join("conf"), text.lines().map(here).collect::<String>()).unwrap();
        let mut command = Command::new(program);
        command.args([name, "conf"]).current_dir(&home).stdin(Stdio::null()).stdout(Stdio::null());
        Running(command.spawn().unwrap())
    };
    let ask = |port: u16, words: &[&str]| {
        let mut client = Client::connect(([127, 0, 0, 1], port).into(), TIMEOUT).ok()?;
        client.call(&["AUTH", "SECRET"]).ok()?;
        client.call(words).ok()
    };
    let _running = [start("server", server), start("sentinel", sentinel)];
    let mut id = None;
    await_that("the server answers to its password", || {
        let Some(Reply::Bulk(info)) = ask(server, &["INFO", "server"]) else { return false };
        let info = String::from_utf8(info).unwrap();
        id = info.lines().find_map(|line| Some(Reply::Bulk(line.strip_prefix("run_id:")?.as_bytes().to_vec())));
        id.is_some()
    });
    await_that("the Sentinel has logged in to the server", || {
        let reply = ask(sentinel, &["SENTINEL", "MASTER", "mymaster"]);
        matches!(reply, Some(Reply::Array(fields)) if id.as_ref().is_some_and(|id| fields.contains(id)))
    });
}

/// The package is installed in an overlay over the root of this machine, so the machine itself does not change. The
/// overlay ends with the process.
const INSTALL: &str = r#"
set -e
mount -t tmpfs none "$2"
mkdir "$2/upper" "$2/work" "$2/root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$2/upper,workdir=$2/work" "$2/root"
echo layered
cd "$2/root"
mount --bind /dev dev
cp "$1" quorate.deb
chroot . dpkg --install /quorate.deb
echo installed
chroot . setpriv --reuid quorate --regid quorate --clear-groups \
    quorate server /etc/quorate/main.conf --dir /var/lib/quorate --port "$3" --metrics-port "$4"
chroot . dpkg --purge quorate
[ ! -e usr/bin/quorate ] && [ ! -e etc/quorate ] && [ -s var/lib/quorate/dump.rdb ]
echo purged
"#;

fn install(package: &Path, layer: &Path) {
    if !["unshare", "setpriv", "adduser"].iter().all(|program| is_there(program, "--version")) {
        return;
    }
    std::fs::create_dir(layer).unwrap();
    let [port, metrics] = [free_port(), free_port()].map(|port| port.to_string());
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", INSTALL, "sh"]).args([package, layer]).args([&port, &metrics]);
    command.env("DEBIAN_FRONTEND", "noninteractive").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut running = Running(command.spawn().unwrap());
    let address = ([127, 0, 0, 1], port.parse().unwrap()).into();
    await_that("the installed server answers, or it can't be installed", || {
        let ask = |mut client: Client| client.call(&["SET", "key", "value"]).ok();
        Client::connect(address, TIMEOUT).ok().and_then(ask) == Some(Reply::Simple(b"OK".to_vec()))
            || running.0.try_wait().unwrap().is_some()
    });
    if let Ok(mut client) = Client::connect(address, TIMEOUT) {
        let reply = client.call(&["SHUTDOWN", "SAVE"]);
        assert!(reply.is_err(), "the server did not shut down: {reply:?}");
    }
    await_that("the server has stopped, and the package is removed", || running.0.try_wait().unwrap().is_some());
    let status = running.0.wait().unwrap();
    let read = |mut from: Box<dyn std::io::Read>| {
        let mut text = String::new();
        from.read_to_string(&mut text).unwrap();
        text
    };
    let said = read(Box::new(running.0.stdout.take().unwrap()));
    let errors = read(Box::new(running.0.stderr.take().unwrap()));
    if !said.contains("layered") {
        return println!("SKIPPED dpkg --install: can't mount an overlay over this machine: {}", errors.trim());
    }
    assert!(status.success() && said.ends_with("purged\n"), "{status}: {said}\n{errors}");
    assert!(
        said.contains("systemctl enable --now quorate@main"),
        "the package must tell how to start a server: {said}"
    );
}

fn verify_units(root: &Path) {
    if !is_there("systemd-analyze", "--version") {
        return;
    }
    // The package lacks this file, because operators have to write it.
    std::fs::write(root.join("etc/quorate/dashboard.env"), "WATCH=127.0.0.1:6379\n").unwrap();
    for unit in [
        "quorate@main.service",
        "quorate-sentinel@main.service",
        "quorate-backup@main.service",
        "quorate-link@main.service",
        "quorate-dashboard.service",
    ] {
        let template = unit.replace("main", "");
        let mut verify = Command::new("systemd-analyze");
        verify.args(["verify", "--man=no", "--recursive-errors=no"]);
        let file = root.join("lib/systemd/system").join(&template);
        // `systemd-analyze` needs the program at the path in the unit.
        let text = std::fs::read_to_string(&file).unwrap();
        let here = text.replace("/usr/bin/quorate", root.join("usr/bin/quorate").to_str().unwrap());
        assert_ne!(text, here, "{unit} starts no program of the package");
        let copy = root.join(unit);
        std::fs::write(&copy, here).unwrap();
        let output = verify.arg(&copy).stdin(Stdio::null()).output().unwrap();
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success() && !said.contains(unit), "{unit}: {said}");
    }
}

fn pages(folder: &Path, below: &str, found: &mut Vec<String>) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let (path, name) = entry.map(|entry| (entry.path(), entry.file_name().into_string().unwrap())).unwrap();
        if path.is_dir() {
            pages(&path, &format!("{below}{name}/"), found);
        } else if name.ends_with(".md") {
            found.push(format!("{below}{name}"));
        }
    }
}

#[test]
fn every_page_of_docs_is_in_the_book() {
    let docs = deploy().join("../docs");
    let summary = std::fs::read_to_string(docs.join("SUMMARY.md")).unwrap();
    let mut found = Vec::new();
    pages(&docs, "", &mut found);
    found.retain(|page| page != "SUMMARY.md");
    assert!(found.len() > 15, "{found:?}");
    for page in found {
        assert!(summary.contains(&format!("({page})")), "docs/SUMMARY.md leaves {page} out");
    }
}

#[test]
fn every_alert_says_what_to_do_about_it() {
    let Some(all) = peers::manifests() else { return };
    let rules = all["prometheus/alerts.yml"][0]["groups"][0]["rules"].as_array().unwrap();
    assert!(rules.len() > 10, "{rules:?}");
    let guide = std::fs::read_to_string(deploy().join("../docs/alerts.md")).unwrap();
    for rule in rules {
        let name = rule["alert"].as_str().unwrap();
        for part in ["expr", "for", "labels/severity", "annotations/summary", "annotations/description"] {
            let value = rule.pointer(&format!("/{part}")).unwrap_or(&Value::Null);
            assert!(value.as_str().is_some_and(|text| !text.is_empty()), "{name} has no {part}");
        }
        assert!(guide.contains(&format!("\n## {name}\n")), "docs/alerts.md has no section {name}");
    }
    let told = guide.lines().filter(|line| line.starts_with("## ")).count();
    assert_eq!(told, rules.len(), "docs/alerts.md has sections for alerts that do not exist");
    assert!(all["docker/compose.yml"][0]["services"].as_object().unwrap().len() == 7);
    assert_eq!(all["prometheus/prometheus.yml"][0]["rule_files"][0], "alerts.yml");
}
