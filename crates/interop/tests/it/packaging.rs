//! Tests the Debian package, the alert rules and the book. The package is built, installed and started, and its units are
//! verified.

pub(crate) mod containers;
mod helm;
mod kubernetes;
mod probes;
mod systemd;

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_interop::peers::has_program;
use quorate_interop::{Process, Ran, await_that, build_package, free_port, localhost, peers, repository, try_ask};
use serde_json::Value;

fn must(command: &mut Command) -> String {
    Ran::of(command).must()
}

#[test]
fn the_debian_package_is_built_installed_and_started() {
    if !has_program("dpkg-deb") {
        return;
    }
    let place = tempfile::tempdir().unwrap();
    build_package(place.path());
    let packages: Vec<PathBuf> = std::fs::read_dir(place.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
    let [package] = &packages[..] else { panic!("{packages:?}") };
    let said = must(Command::new("dpkg-deb").arg("--info").arg(package));
    let expected_lines =
        ["Package: quorate", "Version: ", "Depends: libc6", "Recommends: redis-tools", "conffiles", "postinst"];
    for line in expected_lines {
        assert!(said.contains(line), "{line}: {said}");
    }
    let manual = std::fs::read_to_string(repository("docs/install.md")).unwrap();
    let glibc = manual.split_once("glibc ").unwrap().1.split(' ').next().unwrap();
    assert!(said.contains(&format!("libc6 (>= {glibc}),")), "the manual promises glibc {glibc}: {said}");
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
    let server = free_port();
    let sentinel = free_port();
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
        Process::start(&mut command)
    };
    let ask = |port: u16, request: &str| try_ask(localhost(port), &format!("AUTH SECRET; {request}"));
    let _running = [start("server", server), start("sentinel", sentinel)];
    let id = || quorate_interop::field(&ask(server, "INFO server"), "run_id").to_owned();
    await_that("the server answers to its password", || !id().is_empty());
    await_that("the Sentinel has logged in to the server", || {
        ask(sentinel, "SENTINEL MASTER mymaster").contains(&id())
    });
}

/// The package is installed in an overlay over the root of this machine, so the machine itself does not change. The
/// overlay ends with the process. The trigger of man-db would index all manual pages of this machine.
const INSTALL: &str = r#"
set -e
mount -t tmpfs none "$2"
mkdir "$2/upper" "$2/work" "$2/root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$2/upper,workdir=$2/work" "$2/root"
echo layered
cd "$2/root"
mount --bind /dev dev
cp "$1" quorate.deb
chroot . dpkg --no-triggers --install /quorate.deb
echo installed
chroot . setpriv --reuid quorate --regid quorate --clear-groups \
    quorate server /etc/quorate/main.conf --dir /var/lib/quorate --port "$3" --metrics-port "$4"
wants=etc/systemd/system/multi-user.target.wants
mkdir -p $wants
ln -s /lib/systemd/system/quorate@.service $wants/quorate@main.service
ln -s /etc/systemd/system/quorate-own.service $wants
chroot . dpkg --no-triggers --purge quorate
[ ! -e usr/bin/quorate ]
[ ! -e etc/quorate ]
[ -s var/lib/quorate/dump.rdb ]
[ ! -L $wants/quorate@main.service ]
[ -L $wants/quorate-own.service ]
echo purged
"#;

fn install(package: &Path, layer: &Path) {
    if !["unshare", "setpriv", "adduser"].into_iter().all(has_program) {
        return;
    }
    std::fs::create_dir(layer).unwrap();
    let [port, metrics] = [free_port(), free_port()].map(|port| port.to_string());
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", INSTALL, "sh"]).args([package, layer]).args([&port, &metrics]);
    command.env("DEBIAN_FRONTEND", "noninteractive").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut running = Process::start(&mut command);
    let address = localhost(port.parse().unwrap());
    await_that("the installed server answers, or it can't be installed", || {
        try_ask(address, "SET key value") == "OK" || running.has_ended()
    });
    assert_eq!(try_ask(address, "SHUTDOWN SAVE"), "", "the server did not shut down");
    let status = running.await_end();
    let said = std::io::read_to_string(running.stdout.take().unwrap()).unwrap();
    let errors = std::io::read_to_string(running.stderr.take().unwrap()).unwrap();
    if !said.contains("layered") {
        return println!("SKIPPED dpkg --install: can't mount an overlay over this machine: {}", errors.trim());
    }
    assert!(status == Some(0) && said.ends_with("purged\n"), "{status:?}: {said}\n{errors}");
    assert!(
        said.contains("systemctl enable --now quorate@main"),
        "the package must tell how to start a server: {said}"
    );
}

fn verify_units(root: &Path) {
    if !has_program("systemd-analyze") {
        return;
    }
    // The package lacks this file, because operators have to write it.
    std::fs::write(root.join("etc/quorate/dashboard.env"), "WATCH=127.0.0.1:6379\n").unwrap();
    for name in
        ["quorate@", "quorate-sentinel@", "quorate-backup@", "quorate-link@", "quorate-proxy@", "quorate-dashboard"]
    {
        let template = format!("{name}.service");
        let unit = &template.replace('@', "@main");
        let mut verify = Command::new("systemd-analyze");
        verify.args(["verify", "--man=no", "--recursive-errors=no"]);
        let file = root.join("lib/systemd/system").join(&template);
        // `systemd-analyze` needs the program at the path in the unit.
        let text = std::fs::read_to_string(&file).unwrap();
        let here = text.replace("/usr/bin/quorate", root.join("usr/bin/quorate").to_str().unwrap());
        assert_ne!(text, here, "{unit} starts no program of the package");
        let copy = root.join(unit);
        std::fs::write(&copy, here).unwrap();
        let verified = Ran::of(verify.arg(&copy));
        assert!(verified.is_ok() && !verified.said().contains(unit), "{verified}");
    }
}

#[test]
fn every_page_of_docs_is_in_a_table_of_contents() {
    let docs = repository("docs");
    let summary = std::fs::read_to_string(docs.join("SUMMARY.md")).unwrap();
    let for_developers = std::fs::read_to_string(docs.join("internals/README.md")).unwrap();
    let found = must(Command::new("find").arg(docs).args(["-name", "*.md", "-printf", "%P\\n"]));
    let found = Vec::from_iter(found.lines().filter(|page| !["SUMMARY.md", "internals/README.md"].contains(page)));
    assert!(found.len() > 15, "{found:?}");
    for page in found {
        match page.strip_prefix("internals/") {
            Some(page) => {
                assert!(for_developers.contains(&format!("({page})")), "docs/internals/README.md leaves {page} out")
            }
            None => assert!(summary.contains(&format!("({page})")), "docs/SUMMARY.md leaves {page} out"),
        }
    }
}

/// The code that words the problems of `quorate status`, without comments and tests. Each string is on one line.
fn code_of_problems() -> String {
    let directories =
        ["topology", "cluster", "server", "console"].map(|name| repository(&format!("crates/{name}/src")));
    let files = must(Command::new("find").args(directories).args(["-name", "*.rs", "-not", "-name", "tests.rs"]));
    let mut code = String::new();
    for file in files.lines() {
        let text = std::fs::read_to_string(file).unwrap();
        let before_tests = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        for line in before_tests.lines().map(str::trim_start).filter(|line| !line.starts_with("//")) {
            match line.strip_suffix('\\') {
                Some(continued) => code += continued,
                None => code += &format!("{line}\n"),
            }
        }
    }
    code
}

/// The first cells of all tables whose first column has this title.
fn first_cells<'p>(page: &'p str, title: &str) -> Vec<&'p str> {
    let tables = page.split("\n\n").filter(|block| block.starts_with(&format!("| {title} |")));
    let rows = tables.flat_map(|table| table.lines().skip(2));
    rows.map(|row| row.split('|').nth(1).unwrap().trim()).collect()
}

#[test]
fn the_page_of_alerts_quotes_the_words_of_the_program() {
    let page = std::fs::read_to_string(repository("docs/alerts.md")).unwrap();
    let mut quotes = first_cells(&page, "`quorate status` says");
    assert!(quotes.len() > 30, "{quotes:?}");
    quotes.extend(page.split('"').skip(1).step_by(2));
    let code = code_of_problems();
    // The program puts a message together at these signs.
    let parts = quotes.iter().flat_map(|quote| quote.split(['…', ':', ';'])).map(str::trim);
    let unknown = Vec::from_iter(parts.filter(|part| !code.contains(part)));
    assert!(unknown.is_empty(), "docs/alerts.md quotes {unknown:?}, which the program never says");
}

#[test]
fn the_page_of_alerts_has_each_reason_for_which_a_primary_takes_no_writes() {
    let code = std::fs::read_to_string(repository("crates/topology/src/refusal.rs")).unwrap();
    let arms = code.lines().filter_map(|line| line.trim_start().strip_prefix("Refusal::"));
    let mut reasons = vec!["does not answer"];
    reasons.extend(arms.filter_map(|arm| arm.split('"').nth(1)));
    let page = std::fs::read_to_string(repository("docs/alerts.md")).unwrap();
    assert_eq!(first_cells(&page, "the primary"), reasons);
}

#[test]
fn every_alert_says_what_to_do_about_it() {
    let Some(all) = peers::manifests() else { return };
    let rules = all["prometheus/alerts.yml"][0]["groups"][0]["rules"].as_array().unwrap();
    assert!(rules.len() > 10, "{rules:?}");
    let guide = std::fs::read_to_string(repository("docs/alerts.md")).unwrap();
    let lists = guide.lines().filter_map(|line| line.strip_prefix("Alerts: "));
    let told = Vec::from_iter(lists.flat_map(|list| list.split(", ")).map(|name| name.trim_matches('`')));
    for rule in rules {
        let name = rule["alert"].as_str().unwrap();
        for part in ["expr", "for", "labels/severity", "annotations/summary", "annotations/description"] {
            let value = rule.pointer(&format!("/{part}")).unwrap_or(&Value::Null);
            assert!(value.as_str().is_some_and(|text| !text.is_empty()), "{name} has no {part}");
        }
        assert!(told.contains(&name), "docs/alerts.md has no section for {name}");
    }
    assert_eq!(told.len(), rules.len(), "docs/alerts.md has sections for alerts that do not exist");
    assert!(all["docker/compose.yml"][0]["services"].as_object().unwrap().len() == 7);
    assert_eq!(all["prometheus/prometheus.yml"][0]["rule_files"][0], "alerts.yml");
}
