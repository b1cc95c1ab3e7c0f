//! `cargo xtask peers`: installs the programs and client libraries that the tests talk to.
//!
//! | manager | packages | place |
//! | --- | --- | --- |
//! | apt | Debian's Redis 7.0.15, Tcl, HAProxy, valgrind, Chromium, promtool, systemd-nspawn, Java, Maven, Go | the system |
//! | debootstrap | a minimal Debian with systemd | `target/peers/debian` |
//! | micromamba | newer servers, Kubernetes, Helm, SeaweedFS, cargo-deny, nextest, oxlint, actionlint | `target/peers/<environment>` |
//! | pip | client libraries, Prometheus' parser, PyYAML, the schemas of Kubernetes, Ruff | `target/peers/py` |
//! | npm | client libraries, axe-core, the schemas of the Prometheus Operator | `target/peers/node` |
//! | Maven, Go | the libraries that `examples/` pins | `target/peers/java`, `target/peers/go-modules` |
//!
//! A missing peer is reported as SKIPPED, and so are the tests that need it. Debian's packages normally start services when they are
//! installed. This is prevented, because the tests start their own.

use std::fs;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail, ensure};

use self::Manager::{Conda, Debootstrap, Go, Maven, Npm, Pip};
use crate::workspace::{self, output, program};

/// Install the programs and client libraries that the tests need
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Install nothing; fail if a program or library is missing or has the wrong version
    #[arg(long)]
    check: bool,
}

/// The version of Debian's Redis, from which the tests' expectations come.
const REDIS: &str = "7.0.15";

/// Names of packages, with their versions.
type Packages = &'static [(&'static str, &'static str)];

/// The directories below `target/peers`, each with the manager that fills it and with its packages.
const ENVIRONMENTS: &[(&str, Manager, Packages)] = &[
    // Each server needs an environment of its own, because the names of their programs collide.
    ("redis-8.6", Conda, &[("redis-server", "8.6.2")]),
    ("redis-8.8", Conda, &[("redis-server", "8.8.0")]),
    ("valkey-9.1", Conda, &[("valkey-server", "9.1.0")]),
    ("kubernetes", Conda, &[("etcd", "3.4.16"), ("kubernetes-client", "1.34.3"), ("kubernetes-server", "1.34.3")]),
    ("seaweedfs", Conda, &[("seaweedfs", "4.18")]),
    (
        "tools",
        Conda,
        &[
            ("actionlint", "1.7.12"),
            ("cargo-deny", "0.19.0"),
            ("cargo-nextest", "0.9.132"),
            ("kubernetes-helm", "4.2.0"),
            ("oxlint", "1.2.0"),
        ],
    ),
    ("debian", Debootstrap, &[]),
    ("py", Pip, PYTHON),
    ("node", Npm, NODE),
    // These libraries run unchanged through the client port. They choose their own clients.
    ("py-jobs", Pip, PYTHON_JOBS),
    ("node-jobs", Npm, NODE_JOBS),
    // Applications keep old libraries for years.
    ("py-old", Pip, &[("redis", "4.6.0")]),
    ("node-old", Npm, &[("redis", "4.7.1")]),
    ("go-modules", Go, &[]),
    ("java", Maven, &[]),
];
const PYTHON: Packages = &[
    ("redis", "8.2.1"),
    ("redlock-py", "1.0.8"),
    ("prometheus-client", "0.27.0"),
    ("ruff", "0.17.9"),
    ("PyYAML", "6.0.5"),
    // It has the schemas of Kubernetes 1.25 to 1.37.
    ("kubernetes-validate", "1.37.0"),
];
const NODE: Packages = &[
    ("ioredis", "6.2.0"),
    ("@redis/client", "6.4.0"),
    ("redlock", "5.0.0-beta.2"),
    ("axe-core", "4.14.2"),
    ("@kubernetes-models/prometheus-operator", "6.0.0"),
];
const PYTHON_JOBS: Packages = &[
    ("celery", "5.7.0"),
    ("Django", "6.1.4"),
    ("django-redis", "7.0.0"),
    ("dramatiq", "2.2.1"),
    ("huey", "3.6.3"),
    ("limits", "5.8.0"),
    ("redis", "8.2.1"),
    ("rq", "3.1.0"),
];
const NODE_JOBS: Packages = &[
    ("@socket.io/redis-adapter", "8.3.0"),
    ("bullmq", "6.9.14"),
    ("ioredis", "6.2.0"),
    ("rate-limiter-flexible", "11.10.0"),
    ("socket.io", "4.8.4"),
    ("socket.io-client", "4.8.4"),
];

/// Programs on the PATH, each with its Debian package.
const PROGRAMS: &[(&str, &str)] = &[
    ("redis-server", "redis-server"),
    ("redis-sentinel", "redis-sentinel"),
    ("redis-cli", "redis-tools"),
    ("tclsh", "tcl"),
    ("dpkg-source", "dpkg-dev"),
    ("python3", "python3-venv"),
    ("haproxy", "haproxy"),
    ("ip", "iproute2"),
    ("valgrind", "valgrind"),
    ("promtool", "prometheus"),
    ("systemd-nspawn", "systemd-container"),
    ("debootstrap", "debootstrap"),
    ("node", "nodejs"),
    ("npm", "npm"),
    ("chromium", "chromium"),
    ("chromedriver", "chromium-driver"),
    ("javac", "default-jdk-headless"),
    ("mvn", "maven"),
    ("go", "golang-go"),
];

/// These files pin the libraries of the examples. A complete environment has a copy.
const POM: &str = "examples/java/pom.xml";
const GO_SUM: &str = "examples/go/go.sum";

const NO_MICROMAMBA: &str = "micromamba is not on the PATH; install it as https://mamba.readthedocs.io describes, and run \
    cargo xtask peers again";

/// Debian's packages ask this program whether they may start a service.
const POLICY: &str = "/usr/sbin/policy-rc.d";

#[derive(Clone, Copy, PartialEq)]
enum Manager {
    Conda,
    /// It makes the root directory of the container in which the systemd units run.
    Debootstrap,
    Pip,
    Npm,
    Maven,
    /// It also compiles the libraries, so that no test has to.
    Go,
}

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    let skipped = provide(!options.check)?;
    Ok(if options.check && !skipped.is_empty() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Installs the missing peers if `install` is set, and prints all that are there. Returns a line for each missing one.
pub(crate) fn provide(install: bool) -> Result<Vec<String>> {
    let place = workspace::scratch("peers")?;
    let mut refusals = Vec::new();
    if install {
        let missing = PROGRAMS.iter().filter(|(name, _)| find_program(name).is_err());
        refusals.extend(install_packages(&Vec::from_iter(missing.map(|(_, package)| *package))).err());
        for &(directory, manager, packages) in ENVIRONMENTS {
            if manager.find(&place.join(directory), packages).is_err() {
                refusals.extend(manager.install(&place.join(directory), packages).err());
            }
        }
    }
    let programs = PROGRAMS.iter().map(|&(name, _)| (name, find_program(name)));
    let environments = ENVIRONMENTS
        .iter()
        .map(|&(directory, manager, packages)| (directory, manager.find(&place.join(directory), packages)));
    let mut skipped = Vec::new();
    for (name, found) in programs.chain(environments) {
        match found {
            Ok(versions) => println!("{name:<15} {versions}"),
            Err(error) => skipped.push(format!("SKIPPED {name}: {error:#}")),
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

/// Returns the version and the path of a program, or the reason why the tests can't use it.
fn find_program(name: &str) -> Result<String> {
    let path = program(name).context("not installed")?;
    let printed = match name {
        "ip" | "systemd-nspawn" | "debootstrap" | "mvn" => return Ok(path.display().to_string()),
        // tclsh has no option that prints its version, but it runs scripts from its standard input.
        "tclsh" => output(Command::new("sh").args(["-c", "echo 'puts [info patchlevel]' | tclsh"]))?,
        "go" => output(Command::new(&path).arg("version"))?.replace("go", ""),
        "haproxy" => output(Command::new(&path).arg("-v"))?,
        _ => output(Command::new(&path).arg("--version"))?.replace("valgrind-", ""),
    };
    let version = first_version(&printed).context("prints no version number")?;
    let path = path.display();
    ensure!(
        !name.starts_with("redis-") || version == REDIS,
        "{path} has version {version}, but the tests need {REDIS}"
    );
    Ok(format!("{version} {path}"))
}

/// The first word that begins with a digit and has a dot, without a leading `v=` or `v`.
fn first_version(text: &str) -> Option<String> {
    let words = text.split_whitespace().map(|word| word.trim_start_matches("v=").trim_start_matches('v'));
    let is_version = |word: &&str| word.starts_with(|c: char| c.is_ascii_digit()) && word.contains('.');
    words.into_iter().find(is_version).map(str::to_owned)
}

/// Prepares the program `go` in the directory of the examples. `crates/interop/src/examples.rs` has the same settings.
pub(crate) fn go() -> Result<Command> {
    let modules = workspace::scratch("peers")?.join("go-modules");
    let mut go = Command::new("go");
    go.env("GOMODCACHE", modules.join("sources")).env("GOCACHE", modules.join("cache"));
    go.env("GOFLAGS", "-modcacherw -trimpath -buildvcs=false").env("CGO_ENABLED", "0");
    go.current_dir(workspace::root().join("examples/go"));
    Ok(go)
}

fn copy_of(pins: &str, place: &Path) -> PathBuf {
    place.join(pins.rsplit('/').next().unwrap_or(pins))
}

impl Manager {
    fn pins(self) -> Option<&'static str> {
        match self {
            Maven => Some(POM),
            Go => Some(GO_SUM),
            Conda | Debootstrap | Pip | Npm => None,
        }
    }

    /// Returns the versions in the environment at `place`, which must be exactly the wanted ones.
    fn find(self, place: &Path, packages: Packages) -> Result<String> {
        ensure!(place.exists(), "not installed in {}", place.display());
        if self == Debootstrap {
            // debootstrap removes its own directory when it has finished.
            ensure!(
                place.join("lib/systemd/systemd").is_file() && !place.join("debootstrap").exists(),
                "not installed"
            );
            return Ok(fs::read_to_string(place.join("etc/debian_version"))?.trim().to_owned());
        }
        if let Some(pins) = self.pins() {
            let wanted = fs::read(workspace::root().join(pins))?;
            let is_current = fs::read(copy_of(pins, place)).is_ok_and(|installed| installed == wanted);
            ensure!(is_current, "the libraries of {pins} are not installed");
            return Ok(format!("as in {pins}"));
        }
        for (package, wanted) in packages {
            let version = self.version(place, package).with_context(|| format!("{package} is not installed"))?;
            ensure!(version == *wanted, "{package} {version} is installed, but the tests need {wanted}");
        }
        Ok(pinned(packages, " ").join(", "))
    }

    fn version(self, place: &Path, package: &str) -> Option<String> {
        match self {
            Conda => {
                // The record of a package has the name NAME-VERSION-BUILD.json.
                let records = fs::read_dir(place.join("conda-meta")).ok()?.flatten();
                records.filter_map(|record| record.file_name().into_string().ok()).find_map(|record| {
                    let (name, version) = record.rsplit_once('-')?.0.rsplit_once('-')?;
                    (name == package).then(|| version.to_owned())
                })
            }
            Pip => {
                let script = format!("import importlib.metadata as m; print(m.version('{package}'))");
                Some(output(Command::new(place.join("bin/python")).args(["-c", &script])).ok()?.trim().to_owned())
            }
            Npm => {
                let manifest = fs::read(place.join("node_modules").join(package).join("package.json")).ok()?;
                let manifest: serde_json::Value = serde_json::from_slice(&manifest).ok()?;
                Some(manifest["version"].as_str()?.trim_start_matches('v').to_owned())
            }
            Debootstrap | Maven | Go => None,
        }
    }

    fn install(self, place: &Path, packages: Packages) -> Result<()> {
        let wanted = pinned(packages, if self == Npm { "@" } else { "==" });
        println!("installing {} {}", place.display(), wanted.join(" "));
        let clear = || match place.exists() {
            true => fs::remove_dir_all(place).with_context(|| format!("can't remove {}", place.display())),
            false => Ok(()),
        };
        match self {
            Conda => {
                let mut create = Command::new(program("micromamba").context(NO_MICROMAMBA)?);
                clear()?;
                create.args([
                    "create",
                    "--yes",
                    "--quiet",
                    "--override-channels",
                    "--channel",
                    "conda-forge",
                    "--prefix",
                ]);
                output(create.arg(place).args(wanted))?;
            }
            Debootstrap => {
                let debootstrap =
                    program("debootstrap").context("can't install a Debian for containers without debootstrap")?;
                clear()?;
                // In a namespace of their own, its mounts also end if it is interrupted.
                let mut install = Command::new("unshare");
                install.arg("--mount").arg(debootstrap).args([
                    "--variant=minbase",
                    "--include=systemd,adduser",
                    "bookworm",
                ]);
                output(install.arg(place))?;
            }
            Pip => {
                output(Command::new("python3").args(["-m", "venv"]).arg(place))?;
                output(Command::new(place.join("bin/python")).args(["-m", "pip", "install", "--quiet"]).args(wanted))?;
            }
            Npm => {
                fs::create_dir_all(place)?;
                let mut install = Command::new("npm");
                output(install.args(["install", "--no-save", "--omit=peer", "--prefix"]).arg(place).args(wanted))?;
            }
            Maven => {
                clear()?;
                let mut install = Command::new("mvn");
                install.args(["--batch-mode", "--quiet", "dependency:copy-dependencies", "--file"]);
                install.arg(workspace::root().join(POM)).arg(format!("-DoutputDirectory={}/lib", place.display()));
                // Maven prints its errors to the standard output.
                workspace::succeed(&mut install)?;
            }
            Go => {
                output(go()?.args(["build", "./..."]))?;
            }
        }
        if let Some(pins) = self.pins() {
            fs::copy(workspace::root().join(pins), copy_of(pins, place))?;
        }
        Ok(())
    }
}

/// The name and the version of each package, joined by `sign`.
fn pinned(packages: Packages, sign: &str) -> Vec<String> {
    packages.iter().map(|(name, version)| format!("{name}{sign}{version}")).collect()
}

pub(crate) fn install_packages(packages: &[&str]) -> Result<()> {
    if packages.is_empty() {
        return Ok(());
    }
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
