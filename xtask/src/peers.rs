//! `cargo xtask peers`: installs the programs and client libraries that the tests talk to.
//!
//! | manager | packages | place |
//! | --- | --- | --- |
//! | apt | Debian's Redis 7.0.15, Tcl, HAProxy, valgrind, Chromium, promtool, systemd-nspawn | the system |
//! | debootstrap | a minimal Debian with systemd | `target/peers/debian` |
//! | micromamba | [`ENVIRONMENTS`]: newer servers, Kubernetes, Helm, SeaweedFS, cargo-deny, oxlint | `target/peers/<environment>` |
//! | pip | client libraries, Prometheus' parser, PyYAML, the schemas of Kubernetes, Ruff | `target/peers/py` |
//! | npm | client libraries, axe-core, the schemas of the Prometheus Operator | `target/peers/node` |
//!
//! A missing peer is reported as SKIPPED, and so are the tests that need it. Debian's packages normally start services when they are
//! installed. This is prevented, because the tests start their own.

use std::fs;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail, ensure};

use crate::workspace::{self, output, program};

/// Install the programs and client libraries that the tests need
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Install nothing; fail if a program or library is missing or has the wrong version
    #[arg(long)]
    check: bool,
}

const REDIS: &str = "7.0.15";
const REDIS_PY: &str = "8.1.0";
const IOREDIS: &str = "6.2.0";
const NODE_REDIS: &str = "6.4.0";
/// Applications keep old libraries for years. These are installed in `py-old` and `node-old`.
const OLD_REDIS_PY: &str = "4.6.0";
const OLD_NODE_REDIS: &str = "4.7.1";
/// Libraries that run unchanged through the plain port. They choose their own clients, so they are in `py-jobs` and `node-jobs`.
const PYTHON_JOBS: &[(&str, &str)] = &[
    ("celery", "5.7.0"),
    ("Django", "5.2.20"),
    ("django-redis", "7.0.0"),
    ("dramatiq", "2.2.1"),
    ("huey", "3.5.5"),
    ("limits", "5.8.0"),
    ("redis", "8.2.1"),
    ("rq", "3.1.0"),
];
const NODE_JOBS: &[(&str, &str)] = &[
    ("@socket.io/redis-adapter", "8.3.0"),
    ("bullmq", "6.9.0"),
    ("ioredis", IOREDIS),
    ("rate-limiter-flexible", "11.7.1"),
    ("socket.io", "4.8.4"),
    ("socket.io-client", "4.8.4"),
];
const AXE_CORE: &str = "4.14.1";
const PROMETHEUS_CLIENT: &str = "0.26.0";
const PYYAML: &str = "6.0.3";
const REDLOCK_PY: &str = "1.0.8";
const RUFF: &str = "0.16.9";
const REDLOCK_JS: &str = "5.0.0-beta.2";
/// It has the schemas of Kubernetes 1.25 to 1.37.
const KUBERNETES_VALIDATE: &str = "1.37.0";
const PROMETHEUS_OPERATOR: &str = "6.0.0";

/// The packages from conda-forge with their versions, by environment. Each server needs an environment of its own, because the names
/// of their programs collide.
const ENVIRONMENTS: &[(&str, &[(&str, &str)])] = &[
    ("redis-8.6", &[("redis-server", "8.6.2")]),
    ("redis-8.8", &[("redis-server", "8.8.0")]),
    ("valkey-9.1", &[("valkey-server", "9.1.0")]),
    ("kubernetes", &[("etcd", "3.4.16"), ("kubernetes-client", "1.34.3"), ("kubernetes-server", "1.34.3")]),
    ("seaweedfs", &[("seaweedfs", "4.18")]),
    (TOOLS, &[("cargo-deny", "0.19.0"), ("kubernetes-helm", "4.1.3"), ("oxlint", "1.2.0")]),
];
const TOOLS: &str = "tools";
const NO_MICROMAMBA: &str = "micromamba is not on the PATH; install it as https://mamba.readthedocs.io describes, and run \
    cargo xtask peers again";

/// Debian's packages ask this program whether they may start a service.
const POLICY: &str = "/usr/sbin/policy-rc.d";

/// A program or a library that the tests talk to.
struct Peer {
    name: &'static str,
    /// Returns its version and path, or the reason why the tests can't use it.
    find: fn(&Peer) -> Result<(String, PathBuf)>,
    from: Origin,
}

#[derive(Clone, Copy, PartialEq)]
enum Origin {
    /// Debian's package of this name.
    Debian(&'static str),
    /// The environment of this name.
    Conda(&'static str),
    Debootstrap,
    Pip,
    Npm,
    /// pip and npm, into the folders for old versions.
    Old,
    /// pip and npm, into the folders for job queues and the like.
    Jobs,
}

const PEERS: &[Peer] = &[
    Peer { name: "redis-server", find: redis, from: Origin::Debian("redis-server") },
    Peer { name: "redis-sentinel", find: redis, from: Origin::Debian("redis-sentinel") },
    Peer { name: "redis-cli", find: redis, from: Origin::Debian("redis-tools") },
    Peer { name: "tclsh", find: any_version, from: Origin::Debian("tcl") },
    Peer { name: "dpkg-source", find: any_version, from: Origin::Debian("dpkg-dev") },
    Peer { name: "python3", find: any_version, from: Origin::Debian("python3-venv") },
    Peer { name: "haproxy", find: haproxy, from: Origin::Debian("haproxy") },
    Peer { name: "ip", find: on_the_path, from: Origin::Debian("iproute2") },
    Peer { name: "valgrind", find: valgrind, from: Origin::Debian("valgrind") },
    Peer { name: "promtool", find: any_version, from: Origin::Debian("prometheus") },
    Peer { name: "systemd-nspawn", find: on_the_path, from: Origin::Debian("systemd-container") },
    Peer { name: "debootstrap", find: on_the_path, from: Origin::Debian("debootstrap") },
    Peer { name: "Debian", find: debian, from: Origin::Debootstrap },
    Peer { name: "redis-py", find: redis_py, from: Origin::Pip },
    Peer { name: "redlock-py", find: redlock_py, from: Origin::Pip },
    Peer { name: "prometheus (py)", find: prometheus_client, from: Origin::Pip },
    Peer { name: "PyYAML", find: pyyaml, from: Origin::Pip },
    Peer { name: "kubernetes", find: kubernetes_validate, from: Origin::Pip },
    Peer { name: "ruff", find: |_| of_python("ruff", RUFF), from: Origin::Pip },
    Peer { name: "node", find: any_version, from: Origin::Debian("nodejs") },
    Peer { name: "npm", find: any_version, from: Origin::Debian("npm") },
    Peer { name: "chromium", find: any_version, from: Origin::Debian("chromium") },
    Peer { name: "chromedriver", find: any_version, from: Origin::Debian("chromium-driver") },
    Peer { name: "axe-core", find: axe_core, from: Origin::Npm },
    Peer { name: "ioredis", find: ioredis, from: Origin::Npm },
    Peer { name: "node-redis", find: node_redis, from: Origin::Npm },
    Peer { name: "node-redis 4", find: |_| of_node_in("node-old", "redis", OLD_NODE_REDIS), from: Origin::Old },
    Peer { name: "redis-py 4", find: |_| of_python_in("py-old", "redis", OLD_REDIS_PY), from: Origin::Old },
    Peer { name: "jobs (py)", find: |_| all_of(PYTHON_JOBS, "py-jobs", of_python_in), from: Origin::Jobs },
    Peer { name: "jobs (npm)", find: |_| all_of(NODE_JOBS, "node-jobs", of_node_in), from: Origin::Jobs },
    Peer { name: "redlock (npm)", find: redlock_js, from: Origin::Npm },
    Peer { name: "ServiceMonitor", find: prometheus_operator, from: Origin::Npm },
    Peer { name: "redis-server", find: of_conda, from: Origin::Conda("redis-8.6") },
    Peer { name: "redis-server", find: of_conda, from: Origin::Conda("redis-8.8") },
    Peer { name: "valkey-server", find: of_conda, from: Origin::Conda("valkey-9.1") },
    Peer { name: "kube-apiserver", find: of_conda, from: Origin::Conda("kubernetes") },
    Peer { name: "weed", find: of_conda, from: Origin::Conda("seaweedfs") },
    Peer { name: "cargo-deny", find: of_conda, from: Origin::Conda(TOOLS) },
    Peer { name: "helm", find: of_conda, from: Origin::Conda(TOOLS) },
    Peer { name: "oxlint", find: of_conda, from: Origin::Conda(TOOLS) },
];

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    let skipped = provide(!options.check)?;
    Ok(if options.check && !skipped.is_empty() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Installs the missing peers if `install` is set, and prints all that are there. Returns a line for each missing one.
pub(crate) fn provide(install: bool) -> Result<Vec<String>> {
    let mut refusals = Vec::new();
    if install {
        let packages = missing_packages();
        if !packages.is_empty() {
            refusals.extend(install_packages(&packages).err());
        }
        for (environment, packages) in ENVIRONMENTS {
            if lacks(Origin::Conda(environment)) {
                refusals.extend(install_environment(environment, packages).err());
            }
        }
        if lacks(Origin::Debootstrap) {
            refusals.extend(install_debian().err());
        }
        if lacks(Origin::Pip) {
            refusals.extend(install_for_python().err());
        }
        if lacks(Origin::Npm) {
            refusals.extend(install_for_node().err());
        }
        if lacks(Origin::Jobs) {
            let pinned = |all: &[(&str, &str)], sign| {
                Vec::from_iter(all.iter().map(|(name, version)| format!("{name}{sign}{version}")))
            };
            refusals.extend(pip_install("py-jobs", &pinned(PYTHON_JOBS, "==")).err());
            refusals.extend(npm_install("node-jobs", &pinned(NODE_JOBS, "@")).err());
        }
        if lacks(Origin::Old) {
            refusals.extend(pip_install("py-old", &[format!("redis=={OLD_REDIS_PY}")]).err());
            refusals.extend(npm_install("node-old", &[format!("redis@{OLD_NODE_REDIS}")]).err());
        }
    }
    let mut skipped = Vec::new();
    for peer in PEERS {
        match (peer.find)(peer) {
            Ok((version, place)) => println!("{:<15} {version:<12} {}", peer.name, place.display()),
            Err(error) => skipped.push(format!("SKIPPED {}: {error:#}", peer.name)),
        }
    }
    for line in &skipped {
        println!("{line}");
    }
    let mut refusals: Vec<String> = refusals.iter().map(|refusal| format!("{refusal:#}")).collect();
    refusals.dedup();
    for refusal in refusals {
        println!("    {refusal}");
    }
    Ok(skipped)
}

fn lacks(origin: Origin) -> bool {
    PEERS.iter().any(|peer| peer.from == origin && (peer.find)(peer).is_err())
}

fn missing_packages() -> Vec<&'static str> {
    let package = |peer: &Peer| match peer.from {
        Origin::Debian(package) if (peer.find)(peer).is_err() => Some(package),
        _ => None,
    };
    PEERS.iter().filter_map(package).collect()
}

/// Finds a program that must have the version that the tests' expectations come from.
fn redis(peer: &Peer) -> Result<(String, PathBuf)> {
    let (path, printed) = version_of(peer.name)?;
    let version = first_version(&printed).context("--version prints no version number")?;
    ensure!(version == REDIS, "{} has version {version}, but the tests need {REDIS}", path.display());
    Ok((version, path))
}

fn any_version(peer: &Peer) -> Result<(String, PathBuf)> {
    if peer.name == "tclsh" {
        // tclsh has no option that prints its version, but it runs scripts from its standard input.
        let path = program(peer.name).context("not installed")?;
        let script = "echo 'puts [info patchlevel]' | tclsh";
        return Ok((output(Command::new("sh").args(["-c", script]))?.trim().to_owned(), path));
    }
    let (path, printed) = version_of(peer.name)?;
    Ok((first_version(&printed).context("--version prints no version number")?, path))
}

fn on_the_path(peer: &Peer) -> Result<(String, PathBuf)> {
    Ok((String::new(), program(peer.name).context("not installed")?))
}

/// Finds the root folder of the container in which the systemd units run.
fn debian(_: &Peer) -> Result<(String, PathBuf)> {
    let root = workspace::scratch("peers")?.join("debian");
    // debootstrap removes its own folder when it has finished.
    ensure!(root.join("lib/systemd/systemd").is_file() && !root.join("debootstrap").exists(), "not installed");
    Ok((fs::read_to_string(root.join("etc/debian_version"))?.trim().to_owned(), root))
}

fn haproxy(peer: &Peer) -> Result<(String, PathBuf)> {
    let path = program(peer.name).context("not installed")?;
    let printed = output(Command::new(&path).arg("-v"))?;
    Ok((first_version(&printed).context("-v prints no version number")?, path))
}

fn valgrind(peer: &Peer) -> Result<(String, PathBuf)> {
    let (path, printed) = version_of(peer.name)?;
    Ok((printed.trim().trim_start_matches("valgrind-").to_owned(), path))
}

fn version_of(name: &str) -> Result<(PathBuf, String)> {
    let path = program(name).context("not installed")?;
    let printed = output(Command::new(&path).arg("--version"))?;
    Ok((path, printed))
}

/// The first word that begins with a digit and has a dot, without a leading `v=` or `v`.
fn first_version(text: &str) -> Option<String> {
    let words = text.split_whitespace().map(|word| word.trim_start_matches("v=").trim_start_matches('v'));
    let is_version = |word: &&str| word.starts_with(|c: char| c.is_ascii_digit()) && word.contains('.');
    words.into_iter().find(is_version).map(str::to_owned)
}

fn redis_py(_: &Peer) -> Result<(String, PathBuf)> {
    of_python("redis", REDIS_PY)
}

fn redlock_py(_: &Peer) -> Result<(String, PathBuf)> {
    of_python("redlock-py", REDLOCK_PY)
}

fn prometheus_client(_: &Peer) -> Result<(String, PathBuf)> {
    of_python("prometheus-client", PROMETHEUS_CLIENT)
}

fn pyyaml(_: &Peer) -> Result<(String, PathBuf)> {
    of_python("PyYAML", PYYAML)
}

fn kubernetes_validate(_: &Peer) -> Result<(String, PathBuf)> {
    of_python("kubernetes-validate", KUBERNETES_VALIDATE)
}

fn ioredis(_: &Peer) -> Result<(String, PathBuf)> {
    of_node("ioredis", IOREDIS)
}

fn node_redis(_: &Peer) -> Result<(String, PathBuf)> {
    of_node("@redis/client", NODE_REDIS)
}

fn axe_core(_: &Peer) -> Result<(String, PathBuf)> {
    of_node("axe-core", AXE_CORE)
}

fn redlock_js(_: &Peer) -> Result<(String, PathBuf)> {
    of_node("redlock", REDLOCK_JS)
}

fn prometheus_operator(_: &Peer) -> Result<(String, PathBuf)> {
    of_node("@kubernetes-models/prometheus-operator", PROMETHEUS_OPERATOR)
}

/// The path of a program from conda-forge, whether it is installed or not.
fn conda_path(environment: &str, program: &str) -> PathBuf {
    workspace::root().join("target/peers").join(environment).join("bin").join(program)
}

/// Finds a program in its environment, which must have exactly the wanted versions.
fn of_conda(peer: &Peer) -> Result<(String, PathBuf)> {
    let is_its = |(name, _): &&(&str, _)| matches!(peer.from, Origin::Conda(own) if own == *name);
    let (environment, packages) = ENVIRONMENTS.iter().find(is_its).context("has no environment")?;
    let path = conda_path(environment, peer.name);
    ensure!(path.is_file(), "not installed in target/peers/{environment}");
    // The record of a package has the name NAME-VERSION-BUILD.json.
    let records = fs::read_dir(workspace::scratch("peers")?.join(environment).join("conda-meta"))?.flatten();
    let records: Vec<String> = records.map(|record| record.file_name().to_string_lossy().into_owned()).collect();
    for (package, version) in *packages {
        let is_there = records.iter().any(|record| record.starts_with(&format!("{package}-{version}-")));
        ensure!(is_there, "target/peers/{environment} lacks {package} {version}");
    }
    Ok(("conda-forge".to_owned(), path))
}

/// Finds each of these packages with `find`.
fn all_of(
    packages: &[(&str, &str)],
    folder: &str,
    find: fn(&str, &str, &str) -> Result<(String, PathBuf)>,
) -> Result<(String, PathBuf)> {
    let mut place = PathBuf::new();
    for (package, version) in packages {
        place = find(folder, package, version).with_context(|| (*package).to_owned())?.1;
    }
    Ok((format!("{} packages", packages.len()), place))
}

/// Finds a package of exactly this version that pip has installed.
fn of_python(package: &str, wanted: &str) -> Result<(String, PathBuf)> {
    of_python_in("py", package, wanted)
}

fn of_python_in(folder: &str, package: &str, wanted: &str) -> Result<(String, PathBuf)> {
    let place = workspace::scratch("peers")?.join(folder);
    let python = place.join("bin/python");
    ensure!(python.exists(), "not installed");
    let script = format!("import importlib.metadata as m; print(m.version('{package}'))");
    let version = output(Command::new(python).args(["-c", &script]))?.trim().to_owned();
    ensure!(version == wanted, "version {version} is installed, but the tests need {wanted}");
    Ok((version, place))
}

/// Finds a package of exactly this version that npm has installed.
fn of_node(package: &str, wanted: &str) -> Result<(String, PathBuf)> {
    of_node_in("node", package, wanted)
}

fn of_node_in(folder: &str, package: &str, wanted: &str) -> Result<(String, PathBuf)> {
    let place = workspace::scratch(&format!("peers/{folder}"))?;
    let manifest = place.join("node_modules").join(package).join("package.json");
    ensure!(manifest.exists(), "not installed");
    let script = "console.log(JSON.parse(require('fs').readFileSync(process.argv[1])).version)";
    let printed = output(Command::new("node").args(["-e", script]).arg(manifest))?;
    let version = printed.trim().trim_start_matches('v').to_owned();
    ensure!(version == wanted, "version {version} is installed, but the tests need {wanted}");
    Ok((version, place))
}

fn install_packages(packages: &[&str]) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "can't install Debian packages; run cargo xtask peers as root");
    let apt = program("apt-get").context("can't install Debian packages: this system has no apt-get")?;
    println!("apt-get install {}", packages.join(" "));
    let _policy = NoServices::declare(Path::new(POLICY))?;
    let mut update = Command::new(&apt);
    output(update.args(["-q", "update"]))?;
    let mut install = Command::new(&apt);
    install.env("DEBIAN_FRONTEND", "noninteractive").args(["-q", "-y", "--no-install-recommends", "install"]);
    output(install.args(packages))?;
    Ok(())
}

/// Prevents packages from starting their services, until it is dropped. An existing policy stays as it is.
struct NoServices<'a>(Option<&'a Path>);

impl<'a> NoServices<'a> {
    fn declare(path: &'a Path) -> Result<NoServices<'a>> {
        match fs::OpenOptions::new().write(true).create_new(true).mode(0o755).open(path) {
            Ok(mut file) => {
                let policy = NoServices(Some(path));
                file.write_all(b"#!/bin/sh\nexit 101\n")?;
                Ok(policy)
            }
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Ok(NoServices(None)),
            Err(error) => bail!("can't write {}, which keeps packages from starting services: {error}", path.display()),
        }
    }
}

impl Drop for NoServices<'_> {
    fn drop(&mut self) {
        if let Some(path) = self.0 {
            let _ = fs::remove_file(path);
        }
    }
}

fn install_environment(environment: &str, packages: &[(&str, &str)]) -> Result<()> {
    let mut create = Command::new(program("micromamba").context(NO_MICROMAMBA)?);
    let place = workspace::scratch("peers")?.join(environment);
    let wanted: Vec<String> = packages.iter().map(|(package, version)| format!("{package}=={version}")).collect();
    println!("micromamba create {} into {}", wanted.join(" "), place.display());
    if place.exists() {
        fs::remove_dir_all(&place).with_context(|| format!("can't remove {}", place.display()))?;
    }
    create.args(["create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge", "--prefix"]);
    output(create.arg(place).args(wanted)).map(drop)
}

fn install_debian() -> Result<()> {
    let debootstrap = program("debootstrap").context("can't install a Debian for containers without debootstrap")?;
    let root = workspace::scratch("peers")?.join("debian");
    println!("debootstrap into {}", root.display());
    if root.exists() {
        fs::remove_dir_all(&root).with_context(|| format!("can't remove {}", root.display()))?;
    }
    // In a namespace of their own, its mounts also end if it is interrupted.
    let mut install = Command::new("unshare");
    install.arg("--mount").arg(debootstrap).args(["--variant=minbase", "--include=systemd,adduser", "bookworm"]);
    output(install.arg(root)).map(drop)
}

fn install_for_python() -> Result<()> {
    let wanted = [
        format!("redis=={REDIS_PY}"),
        format!("redlock-py=={REDLOCK_PY}"),
        format!("prometheus-client=={PROMETHEUS_CLIENT}"),
        format!("ruff=={RUFF}"),
        format!("PyYAML=={PYYAML}"),
        format!("kubernetes-validate=={KUBERNETES_VALIDATE}"),
    ];
    pip_install("py", &wanted)
}

fn pip_install(folder: &str, wanted: &[String]) -> Result<()> {
    let place = workspace::scratch("peers")?.join(folder);
    println!("pip install {} into {}", wanted.join(" "), place.display());
    output(Command::new("python3").args(["-m", "venv"]).arg(&place))?;
    output(Command::new(place.join("bin/python")).args(["-m", "pip", "install", "--quiet"]).args(wanted))?;
    Ok(())
}

fn install_for_node() -> Result<()> {
    let wanted = [
        format!("ioredis@{IOREDIS}"),
        format!("@redis/client@{NODE_REDIS}"),
        format!("redlock@{REDLOCK_JS}"),
        format!("axe-core@{AXE_CORE}"),
        format!("@kubernetes-models/prometheus-operator@{PROMETHEUS_OPERATOR}"),
    ];
    npm_install("node", &wanted)
}

fn npm_install(folder: &str, wanted: &[String]) -> Result<()> {
    let place = workspace::scratch(&format!("peers/{folder}"))?;
    println!("npm install {} into {}", wanted.join(" "), place.display());
    let mut install = Command::new("npm");
    output(install.args(["install", "--no-save", "--omit=peer", "--prefix"]).arg(&place).args(wanted))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_from_what_programs_print() {
        for (printed, version) in [
            ("Redis server v=7.0.15 sha=00000000:0 malloc=jemalloc-5.2.1 bits=64", Some("7.0.15")),
            ("redis-cli 7.0.15", Some("7.0.15")),
            ("HAProxy version 2.6.12-1+deb12u1 2023/12/16 - https://haproxy.org/", Some("2.6.12-1+deb12u1")),
            ("Python 3.11.7\n", Some("3.11.7")),
            ("v20.20.2", Some("20.20.2")),
            ("no version here", None),
        ] {
            assert_eq!(first_version(printed).as_deref(), version, "{printed}");
        }
    }

    #[test]
    fn a_policy_against_services_is_taken_back_and_one_that_was_there_stays() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("policy-rc.d");
        let policy = NoServices::declare(&path).unwrap();
        assert_eq!(Command::new(&path).status().unwrap().code(), Some(101));
        drop(policy);
        assert!(!path.exists());
        fs::write(&path, "theirs").unwrap();
        drop(NoServices::declare(&path).unwrap());
        assert_eq!(fs::read_to_string(&path).unwrap(), "theirs");
        assert!(NoServices::declare(Path::new("/nowhere/policy-rc.d")).is_err());
    }
}
