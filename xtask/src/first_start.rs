//! `cargo xtask first-start`: installs and starts Quorate as a new user does, with an empty home folder.
//!
//! | way | steps |
//! | --- | --- |
//! | README | runs the commands of README's first screen in a clean clone, word for word, and looks at the dashboard |
//! | git | runs `cargo install` with the URL of this repository, and starts a cluster with the installed program |
//!
//! Both ways download and compile everything. They see only commits. The ports of `quorate up` must be free.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::workspace::root;

/// Install and start Quorate as a new user does: from a clean clone with an empty home folder
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Also run the checks that README names (half an hour more)
    #[arg(long)]
    ci: bool,
}

/// The variables that a new user has, too. Everything else, such as cargo's own settings, is left out.
const KEPT: &[&str] =
    &["PATH", "LANG", "TERM", "RUSTUP_TOOLCHAIN", "http_proxy", "https_proxy", "no_proxy", "SSL_CERT_FILE"];
/// The port at which README shows the dashboard.
const DASHBOARD: u16 = 7379;
/// Number of nodes that `quorate up cluster` starts.
const NODES: usize = 6;
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    let place = tempfile::tempdir().context("can't create a temporary folder")?;
    let user = NewUser { home: place.path().join("home") };
    fs::create_dir(&user.home).context("can't create a home folder")?;
    let source = format!("file://{}", root().display());
    user.follow_readme(&source, options.ci)?;
    user.install_from_git(&source)?;
    Ok(ExitCode::SUCCESS)
}

/// The commands of README's first screen, in order.
fn first_screen(readme: &str) -> Vec<&str> {
    let screen = readme.split("\n## Limits").next().unwrap_or_default();
    screen.lines().filter_map(|line| line.strip_prefix("    ")).collect()
}

struct NewUser {
    home: PathBuf,
}

/// Ends the nodes that `quorate up` has started in a folder, also after an error.
struct Nodes<'a> {
    user: &'a NewUser,
    folder: &'a Path,
}

impl Drop for Nodes<'_> {
    fn drop(&mut self) {
        if self.folder.join("quorate-local").exists() {
            let _ = self.user.shell("quorate down --delete", self.folder).status();
        }
    }
}

impl NewUser {
    /// A shell of this user, which ends at the first error.
    fn shell(&self, line: &str, folder: &Path) -> Command {
        let path = std::env::var("PATH").unwrap_or_default();
        let own = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".rustup"));
        let rustup = std::env::var_os("RUSTUP_HOME").map(PathBuf::from).or(own);
        let mut shell = Command::new("sh");
        shell.args(["-ec", line]).current_dir(folder).env_clear();
        shell.envs(std::env::vars_os().filter(|(name, _)| KEPT.iter().any(|kept| name == kept)));
        // The toolchain is installed already. Cargo's folder of programs is on the PATH then, too.
        shell.envs(rustup.filter(|rustup| rustup.is_dir()).map(|rustup| ("RUSTUP_HOME", rustup)));
        shell.env("HOME", &self.home).env("PATH", format!("{}/.cargo/bin:{path}", self.home.display()));
        shell
    }

    /// Runs a line, and prints how long it took.
    fn run(&self, line: &str, folder: &Path) -> Result<()> {
        println!("$ {line}");
        let start = Instant::now();
        let status = self.shell(line, folder).status().context("can't start sh")?;
        println!("== {:.0} s", start.elapsed().as_secs_f64());
        ensure!(status.success(), "'{line}' failed: {status}");
        Ok(())
    }

    fn follow_readme(&self, source: &str, runs_checks: bool) -> Result<()> {
        self.run(&format!("git clone --quiet '{source}' quorate"), &self.home)?;
        let clone = self.home.join("quorate");
        let readme = fs::read_to_string(clone.join("README.md")).context("can't read README.md")?;
        let _nodes = Nodes { user: self, folder: &clone };
        let lines = first_screen(&readme);
        ensure!(lines.iter().any(|line| line.contains("--dashboard")), "README.md shows no command for the dashboard");
        for line in lines {
            if line == "cargo xtask ci" && !runs_checks {
                println!("$ {line}\n== left out; --ci runs it");
                continue;
            }
            self.run(line, &clone)?;
            if line.contains("--dashboard") {
                await_healthy_page()?;
            }
        }
        Ok(())
    }

    fn install_from_git(&self, source: &str) -> Result<()> {
        let place = self.home.join("installed");
        self.run(&format!("cargo install --locked --git '{source}' quorate --root installed"), &self.home)?;
        let programs = fs::read_dir(place.join("bin")).context("nothing was installed")?;
        let programs = programs.map(|entry| Ok(entry?.file_name())).collect::<Result<Vec<_>>>()?;
        ensure!(programs == ["quorate"], "cargo install has installed {programs:?}, not only quorate");
        let _nodes = Nodes { user: self, folder: &self.home };
        // This command fails unless the cluster becomes healthy.
        self.run("installed/bin/quorate up cluster", &self.home)?;
        self.run("installed/bin/quorate down --delete", &self.home)
    }
}

fn await_healthy_page() -> Result<()> {
    ensure!(fetch("/")?.contains("<title>Quorate</title>"), "port {DASHBOARD} does not serve the dashboard");
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let state: Value = serde_json::from_str(&fetch("/api/state")?).unwrap_or_default();
        let up = state["nodes"].as_array().into_iter().flatten().filter(|node| node["state"] == "up").count();
        if state["verdict"] == "healthy" && up == NODES {
            println!("== the page shows a healthy cluster of {up} nodes");
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "the page shows no healthy cluster of {NODES} nodes: {state}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// The body of a page of the dashboard.
fn fetch(path: &str) -> Result<String> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, DASHBOARD)).context("the dashboard does not answer")?;
    stream.set_read_timeout(Some(TIMEOUT))?;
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
    fn the_first_screen_installs_runs_and_tests() {
        let readme = fs::read_to_string(root().join("README.md")).unwrap();
        let expected = [
            "cargo install --locked --path crates/server",
            "quorate up cluster --dashboard",
            "quorate chaos kill server-1",
            "quorate down --delete",
            "cargo xtask ci",
        ];
        assert_eq!(first_screen(&readme), expected);
        assert!(readme.contains(&format!("http://127.0.0.1:{DASHBOARD}")) && readme.contains("\n!["), "{readme}");
    }

    #[test]
    fn the_first_build_compiles_no_debug_information_of_c_code_and_no_unused_allocator() {
        let config: toml::Table = fs::read_to_string(root().join(".cargo/config.toml")).unwrap().parse().unwrap();
        let manual = fs::read_to_string(root().join("docs/install.md")).unwrap();
        for (name, value) in [("CFLAGS", "-g0"), ("CXXFLAGS", "-g0"), ("MAKEFLAGS", "C_OBJS= CPP_OBJS=")] {
            assert_eq!(config["env"][name].as_str(), Some(value), "{name}");
            let is_told =
                [format!("{name}={value} "), format!("{name}='{value}' ")].iter().any(|it| manual.contains(it));
            assert!(is_told, "docs/install.md does not pass {name} to an installation without a clone");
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
    fn git_ignores_the_folder_of_a_first_cluster() {
        let ignored = fs::read_to_string(root().join(".gitignore")).unwrap();
        assert!(ignored.lines().any(|line| line == "quorate-local/"), "{ignored}");
    }

    #[test]
    fn the_figures_of_the_first_screen_are_measured_ones() {
        let readme = fs::read_to_string(root().join("README.md")).unwrap();
        let measured = fs::read_to_string(root().join("docs/performance.md")).unwrap().replace("**", "");
        let (_, figures) = readme.split_once("\n## Figures").unwrap();
        let rows: Vec<&str> = figures.lines().filter(|line| line.starts_with("| ")).skip(2).take(3).collect();
        assert_eq!(rows.len(), 3, "{figures}");
        for cell in rows.iter().flat_map(|row| row.split('|').skip(2).take(2)) {
            let figure = cell.rsplit(": ").next().unwrap().trim().trim_end_matches(" bytes");
            assert!(measured.contains(&format!(" {figure}")), "docs/performance.md has no figure {figure}");
        }
    }
}
