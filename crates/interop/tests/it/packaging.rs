//! Tests the files of the Debian package, the alert rules and the book. `systemd.rs` installs the package.

pub(crate) mod containers;
mod helm;
mod kubernetes;
mod probes;
mod systemd;

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_interop::peers::has_program;
use quorate_interop::{
    Process, Ran, assert_contains, await_that, build_package, free_port, localhost, peers, repository, skip_unless,
    try_ask,
};
use serde_json::Value;

fn must(command: &mut Command) -> String {
    Ran::of(command).must()
}

/// The text of a file. A relative path begins at the repository.
fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(repository("").join(path)).unwrap()
}

#[test]
fn the_debian_package_has_its_files_and_its_samples_start() {
    skip_unless!(has_program("dpkg-deb"));
    let place = tempfile::tempdir().unwrap();
    build_package(place.path());
    let packages: Vec<PathBuf> = std::fs::read_dir(place.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
    let [package] = &packages[..] else { panic!("{packages:?}") };
    let said = must(Command::new("dpkg-deb").arg("--info").arg(package));
    assert_contains(&said, &["Package: quorate", "Version: ", "Depends: libc6", "Recommends: redis-tools"]);
    assert_contains(&said, &["conffiles", "postinst"]);
    let manual = read("docs/install.md");
    let glibc = manual.split_once("glibc ").unwrap().1.split(' ').next().unwrap();
    assert!(said.contains(&format!("libc6 (>= {glibc}),")), "the manual promises glibc {glibc}: {said}");
    let root = place.path().join("root");
    must(Command::new("dpkg-deb").arg("-x").arg(package).arg(&root));
    let program = root.join("usr/bin/quorate");
    let sections = must(Command::new("readelf").args(["--sections", "--wide"]).arg(&program));
    assert_eq!([".text", ".symtab", ".debug_info"].map(|name| sections.contains(name)), [true, false, false]);
    let doc = root.join("usr/share/doc/quorate");
    assert!(read(doc.join("copyright")).contains("License: Expat or Apache-2.0"));
    try_samples(&program, &doc.join("examples"), place.path());
    let scripts = place.path().join("scripts");
    must(Command::new("dpkg-deb").arg("-e").arg(package).arg(&scripts));
    for script in ["postinst", "prerm", "postrm"] {
        let script = scripts.join(script);
        assert_eq!(script.metadata().unwrap().permissions().mode() & 0o777, 0o755);
        must(Command::new("sh").arg("-n").arg(script));
    }
    let completions = root.join("usr/share/bash-completion/completions/quorate");
    assert_eq!(must(Command::new(&program).args(["completions", "bash"])).trim_end(), read(&completions).trim_end());
    let page = must(Command::new("gzip").args(["-dc"]).arg(root.join("usr/share/man/man1/quorate-status.1.gz")));
    assert!(page.contains("quorate status \\-\\-json"), "{page}");
    must(Command::new("bash").arg("-n").arg(completions));
    verify_units(&root);
}

/// Starts a server and a Sentinel with the sample configurations, at free ports of this machine.
fn try_samples(program: &Path, examples: &Path, place: &Path) {
    let server = free_port();
    let sentinel = free_port();
    let start = |name: &str, port: u16| {
        let text = read(examples.join(format!("{name}.conf")));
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

fn verify_units(root: &Path) {
    skip_unless!(has_program("systemd-analyze"));
    // The package lacks this file, because operators have to write it.
    std::fs::write(root.join("etc/quorate/dashboard.env"), "WATCH=127.0.0.1:6379\n").unwrap();
    for name in
        ["quorate@", "quorate-sentinel@", "quorate-backup@", "quorate-link@", "quorate-proxy@", "quorate-dashboard"]
    {
        let template = format!("{name}.service");
        let unit = &template.replace('@', "@main");
        // `systemd-analyze` needs the program at the path in the unit.
        let text = read(root.join("lib/systemd/system").join(&template));
        let here = text.replace("/usr/bin/quorate", root.join("usr/bin/quorate").to_str().unwrap());
        assert_ne!(text, here, "{unit} starts no program of the package");
        let copy = root.join(unit);
        std::fs::write(&copy, here).unwrap();
        let options = ["verify", "--man=no", "--recursive-errors=no"];
        let verified = Ran::of(Command::new("systemd-analyze").args(options).arg(&copy));
        assert!(verified.is_ok() && !verified.said().contains(unit), "{verified}");
    }
}

#[test]
fn every_page_of_docs_is_in_a_table_of_contents() {
    let found = must(Command::new("find").arg(repository("docs")).args(["-name", "*.md", "-printf", "%P\\n"]));
    let found = Vec::from_iter(found.lines().filter(|page| !["SUMMARY.md", "internals/README.md"].contains(page)));
    assert!(found.len() > 15, "{found:?}");
    for page in found {
        let table = if page.starts_with("internals/") { "internals/README.md" } else { "SUMMARY.md" };
        let name = page.trim_start_matches("internals/");
        assert!(read(format!("docs/{table}")).contains(&format!("({name})")), "docs/{table} leaves {name} out");
    }
}

/// The code that words the problems of `quorate status`, without comments and tests. Each string is on one line.
fn code_of_problems() -> String {
    let directories =
        ["topology", "cluster", "server", "console"].map(|name| repository(&format!("crates/{name}/src")));
    let files = must(Command::new("find").args(directories).args(["-name", "*.rs", "-not", "-name", "tests.rs"]));
    let mut code = String::new();
    for file in files.lines() {
        let text = read(file);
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
    let page = read("docs/alerts.md");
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
    let code = read("crates/topology/src/refusal.rs");
    let arms = code.lines().filter_map(|line| line.trim_start().strip_prefix("Refusal::"));
    let mut reasons = vec!["does not answer"];
    reasons.extend(arms.filter_map(|arm| arm.split('"').nth(1)));
    let page = read("docs/alerts.md");
    assert_eq!(first_cells(&page, "the primary"), reasons);
}

#[test]
fn every_alert_says_what_to_do_about_it() {
    let Some(all) = peers::manifests() else { return };
    let rules = all["prometheus/alerts.yml"][0]["groups"][0]["rules"].as_array().unwrap();
    assert!(rules.len() > 10, "{rules:?}");
    let guide = read("docs/alerts.md");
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
