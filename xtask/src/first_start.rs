//! `cargo xtask first-start`: installs and starts Quorate as a new user does, with an empty home directory.
//!
//! | way | steps |
//! | --- | --- |
//! | `readme` | runs the commands of README's first screen in a clean clone, word for word |
//! | `git` | runs the manual's `cargo install` with the URL of this repository |
//! | `debian` | builds the Debian package, and unpacks it. A test of `cargo xtask ci` covers `dpkg --install` |
//! | `release` | checks and unpacks the archive and the package that `cargo xtask release` has written |
//!
//! The last three then run the first screen with the installed program, in an empty directory. Each way checks what the dashboard
//! shows, and that the key survives the kill. The first two download and compile everything, and see only commits. The ports of
//! `quorate up` must be free.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::git::git;
use crate::workspace::{self, output, root};

/// Install and start Quorate as a new user does, with an empty home directory
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Source of the program
    way: Way,
    /// With readme: also run the tests that README names (12 minutes more)
    #[arg(long)]
    ci: bool,
    /// With debian: binary to package (default: a new build with the profile release)
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Way {
    /// A clean clone, with README's commands
    Readme,
    /// cargo install, with the URL of this repository
    Git,
    /// The Debian package
    Debian,
    /// The archive and the package in target/packages
    Release,
}

/// README's command for the tests.
const CHECKS: &str = "cargo xtask test";
/// The ways in which README calls the program of a clone.
const IN_A_CLONE: [&str; 2] = ["cargo run --release -- ", "target/release/quorate "];
/// The variables that a new user has, too. Everything else, such as cargo's own settings, is left out.
const KEPT: &[&str] =
    &["PATH", "LANG", "TERM", "RUSTUP_TOOLCHAIN", "http_proxy", "https_proxy", "no_proxy", "SSL_CERT_FILE"];
/// The port at which README shows the dashboard.
const DASHBOARD: u16 = 7379;
/// Number of nodes that `quorate up` starts.
const NODES: usize = 3;
/// Time until the dashboard shows a change. It takes a few seconds, unless the machine is overloaded.
const SHOWN_WITHIN: Duration = Duration::from_secs(60);

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    let place = tempfile::tempdir().context("can't create a temporary directory")?;
    let home = place.path().join("home");
    fs::create_dir(&home).context("can't create a home directory")?;
    let user = NewUser { home };
    let source = format!("file://{}", root().display());
    match options.way {
        Way::Readme => user.follow_readme(&source, options.ci)?,
        Way::Git => user.try_installed(&user.install_from_git(&source)?)?,
        Way::Debian => user.try_installed(&user.unpack_package(options.binary.as_deref())?)?,
        Way::Release => user.try_release()?,
    }
    Ok(ExitCode::SUCCESS)
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("can't read {}", path.display()))
}

/// The manual's command that installs Quorate without a clone. It has the word `URL` in the place of the repository.
fn install_command(manual: &str) -> Option<&str> {
    manual.split('`').find(|code| code.contains("cargo install") && code.contains(" --git URL "))
}

/// A line of README, with `program` in the place of the clone's own.
fn with_program(line: &str, program: &Path) -> String {
    let arguments = IN_A_CLONE.iter().find_map(|call| line.strip_prefix(call));
    arguments.map_or_else(|| line.to_owned(), |arguments| format!("'{}' {arguments}", program.display()))
}

/// The commands of README's first screen, in order.
fn first_screen(readme: &str) -> Vec<&str> {
    let screen = readme.split("\n## Limits").next().unwrap_or_default();
    screen.lines().filter_map(|line| line.strip_prefix("    ")).collect()
}

struct NewUser {
    home: PathBuf,
}

/// Ends the nodes that `quorate up` has started in a directory, also after an error.
struct Nodes<'a> {
    user: &'a NewUser,
    directory: &'a Path,
    program: &'a Path,
}

impl Drop for Nodes<'_> {
    fn drop(&mut self) {
        if self.directory.join("quorate-local").exists() {
            let _ = self.user.shell(&format!("'{}' down --delete", self.program.display()), self.directory).status();
        }
    }
}

impl NewUser {
    /// A shell of this user, which ends at the first error.
    fn shell(&self, line: &str, directory: &Path) -> Command {
        let path = std::env::var("PATH").unwrap_or_default();
        let own = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".rustup"));
        let rustup = std::env::var_os("RUSTUP_HOME").map(PathBuf::from).or(own);
        let mut shell = Command::new("sh");
        shell.args(["-ec", line]).current_dir(directory).env_clear();
        shell.envs(std::env::vars_os().filter(|(name, _)| KEPT.iter().any(|kept| name == kept)));
        // The toolchain is installed already. Cargo's directory of programs is on the PATH then, too.
        shell.envs(rustup.filter(|rustup| rustup.is_dir()).map(|rustup| ("RUSTUP_HOME", rustup)));
        shell.env("HOME", &self.home).env("PATH", format!("{}/.cargo/bin:{path}", self.home.display()));
        shell
    }

    /// Runs a line, and prints how long it took.
    fn run(&self, line: &str, directory: &Path) -> Result<()> {
        println!("$ {line}");
        let start = Instant::now();
        let status = self.shell(line, directory).status().context("can't start sh")?;
        println!("== {:.0} s", start.elapsed().as_secs_f64());
        ensure!(status.success(), "'{line}' failed: {status}");
        Ok(())
    }

    fn follow_readme(&self, source: &str, runs_checks: bool) -> Result<()> {
        self.run(&format!("git clone --quiet '{source}' quorate"), &self.home)?;
        let clone = self.home.join("quorate");
        let readme = read(&clone.join("README.md"))?;
        let lines = first_screen(&readme).into_iter().filter(|line| runs_checks || *line != CHECKS);
        self.play(&lines.map(str::to_owned).collect::<Vec<_>>(), &clone, &clone.join("target/release/quorate"))
    }

    /// Returns the path of the program.
    fn install_from_git(&self, source: &str) -> Result<PathBuf> {
        let manual = read(&root().join("docs/install.md"))?;
        let command = install_command(&manual).context("docs/install.md has no cargo install with --git URL")?;
        self.run(&command.replace(" URL ", &format!(" '{source}' ")), &self.home)?;
        let cargo = self.home.join(".cargo");
        let programs = fs::read_dir(cargo.join("bin")).context("nothing was installed")?;
        let programs = programs.map(|entry| Ok(entry?.file_name())).collect::<Result<Vec<_>>>()?;
        ensure!(programs == ["quorate"], "cargo install has installed {programs:?}, not only quorate");
        // The program must need none of its sources.
        fs::remove_dir_all(cargo.join("git")).context("can't delete cargo's checkout")?;
        let version = output(&mut self.shell("quorate --version", &self.home))?;
        let commit = git(&["rev-parse", "HEAD"])?;
        let named = version.split_whitespace().find_map(|field| field.strip_prefix("commit="));
        ensure!(named.is_some_and(|named| commit.starts_with(named)), "'{version}' does not name the commit {commit}");
        Ok(cargo.join("bin/quorate"))
    }

    /// Returns the path of the program.
    fn unpack_package(&self, binary: Option<&Path>) -> Result<PathBuf> {
        let binary = match binary {
            Some(binary) => binary.to_owned(),
            None => workspace::server("release")?,
        };
        let mut package = Command::new(std::env::current_exe()?);
        workspace::succeed(package.args(["package", "--binary"]).arg(binary).arg("--out").arg(&self.home))?;
        self.run("dpkg-deb --extract quorate_*.deb package", &self.home)?;
        Ok(self.home.join("package/usr/bin/quorate"))
    }

    fn try_release(&self) -> Result<()> {
        let version = env!("CARGO_PKG_VERSION");
        let processor = "$(dpkg --print-architecture)";
        let files = workspace::scratch("packages")?;
        self.run("sha256sum --check SHA256SUMS", &files)?;
        self.run(&format!("tar -xf quorate-{version}-linux-{processor}.tar.gz --strip-components=1 -C ~"), &files)?;
        self.try_installed(&self.home.join("bin/quorate"))?;
        self.run(&format!("dpkg-deb --extract quorate_{version}_{processor}.deb ~/package"), &files)?;
        self.try_installed(&self.home.join("package/usr/bin/quorate"))
    }

    /// Runs the first screen with an installed program, far from any checkout.
    fn try_installed(&self, program: &Path) -> Result<()> {
        let directory = self.home.join("empty");
        fs::create_dir_all(&directory).context("can't create a directory")?;
        let readme = read(&root().join("README.md"))?;
        let lines = first_screen(&readme).into_iter().filter(|line| *line != CHECKS);
        self.play(&lines.map(|line| with_program(line, program)).collect::<Vec<_>>(), &directory, program)
    }

    /// Runs the lines of the first screen, and checks what a reader would see after each one.
    fn play(&self, lines: &[String], directory: &Path, program: &Path) -> Result<()> {
        let _nodes = Nodes { user: self, directory, program };
        for line in lines {
            // redis-cli succeeds even if the reply is an error.
            if line.starts_with("redis-cli") {
                let reply = output(&mut self.shell(line, directory))?;
                println!("$ {line}\n{}", reply.trim());
                let expected = if line.contains(" set ") { "OK" } else { "world" };
                ensure!(reply.trim() == expected, "'{line}' did not print {expected}");
                if line.contains(" get ") {
                    await_page("degraded", NODES - 1, true)?;
                }
                continue;
            }
            self.run(line, directory)?;
            if line.contains("--dashboard") {
                await_page("healthy", NODES, false)?;
            }
        }
        Ok(())
    }
}

/// Waits until the dashboard shows this verdict and this number of nodes that are up, and explains a failover if there was one.
fn await_page(verdict: &str, nodes: usize, has_failed_over: bool) -> Result<()> {
    ensure!(fetch("/")?.contains("<title>Quorate</title>"), "port {DASHBOARD} does not serve the dashboard");
    let deadline = Instant::now() + SHOWN_WITHIN;
    loop {
        let state: Value = serde_json::from_str(&fetch("/api/state")?).unwrap_or_default();
        let up = state["nodes"].as_array().into_iter().flatten().filter(|node| node["state"] == "up").count();
        if state["verdict"] == verdict && up == nodes && (!has_failed_over || state["stories"][0].is_object()) {
            println!("== the page shows a {verdict} cluster with {up} nodes");
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "the page shows no {verdict} cluster with {nodes} nodes: {state}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// The body of a page of the dashboard.
fn fetch(path: &str) -> Result<String> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, DASHBOARD)).context("the dashboard does not answer")?;
    stream.set_read_timeout(Some(SHOWN_WITHIN))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).context("the dashboard sends no whole answer")?;
    let (_, body) = answer.split_once("\r\n\r\n").context("the dashboard does not answer in HTTP")?;
    Ok(body.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_screen_fails_over_and_runs_tests() {
        let readme = fs::read_to_string(root().join("README.md")).unwrap();
        let expected = [
            "cargo run --release -- up --dashboard",
            "redis-cli set hello world",
            "target/release/quorate chaos kill primary",
            "redis-cli get hello",
            "target/release/quorate down --delete",
            CHECKS,
        ];
        assert_eq!(first_screen(&readme), expected);
        assert!(readme.contains(&format!("http://127.0.0.1:{DASHBOARD}")) && readme.contains("\n!["), "{readme}");
    }

    #[test]
    fn the_first_build_compiles_no_debug_information_of_c_code_and_no_unused_allocator() {
        let config: toml::Table = fs::read_to_string(root().join(".cargo/config.toml")).unwrap().parse().unwrap();
        let manual = fs::read_to_string(root().join("docs/install.md")).unwrap();
        assert_eq!(install_command(&manual), Some("cargo install --locked --git URL quorate"));
        for (name, value) in [("CFLAGS", "-g0"), ("CXXFLAGS", "-g0"), ("MAKEFLAGS", "C_OBJS= CPP_OBJS= C_SYMS=")] {
            assert_eq!(config["env"][name].as_str(), Some(value), "{name}");
        }
    }

    #[test]
    fn the_name_quorate_installs_one_program_and_shows_no_placeholder() {
        let metadata = crate::workspace::metadata().unwrap();
        let own = || metadata["packages"].as_array().unwrap().iter().filter(|package| package["source"].is_null());
        let package = own().find(|package| package["name"] == "quorate").unwrap();
        let programs = package["targets"].as_array().unwrap().iter().filter(|target| target["kind"][0] == "bin");
        assert_eq!(programs.map(|target| &target["name"]).collect::<Vec<_>>(), ["quorate"]);
        for address in own().filter_map(|package| package["repository"].as_str()) {
            assert!(!address.contains("example") && !address.contains(".invalid"), "{address} is a placeholder");
        }
    }

    #[test]
    fn git_ignores_the_directory_of_a_first_cluster() {
        let ignored = fs::read_to_string(root().join(".gitignore")).unwrap();
        assert!(ignored.lines().any(|line| line == "quorate-local/"), "{ignored}");
    }

    #[test]
    fn each_figure_of_the_first_screen_is_in_the_section_that_it_links_to() {
        let readme = fs::read_to_string(root().join("README.md")).unwrap();
        let measured = fs::read_to_string(root().join("docs/performance.md")).unwrap();
        let figures = readme.split("\n## ").find(|section| section.starts_with("Figures")).unwrap();
        let rows: Vec<&str> = figures.lines().filter(|line| line.starts_with("| ")).skip(2).collect();
        assert!(!rows.is_empty(), "{figures}");
        for row in rows {
            let anchor = row.split_once("docs/performance.md#").unwrap().1.split(')').next().unwrap();
            let is_linked = |section: &&str| section.to_lowercase().replace(' ', "-").starts_with(anchor);
            let section = measured.split("\n## ").find(is_linked).unwrap();
            let figure = row.split('|').nth(2).unwrap().trim();
            let number = figure.split(' ').next().unwrap();
            let is_given = section.split('|').any(|cell| [figure, number].contains(&cell.trim()));
            assert!(is_given, "the section {anchor} of docs/performance.md must give {figure}");
        }
    }
}
