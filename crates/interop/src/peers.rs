//! Finds what `cargo xtask peers` installs: newer servers, and libraries for scripts in other languages.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, ExitStatus, Stdio};

use quorate_stdx::skip_without;

use crate::{Process, Ran, crash, repository};

pub(crate) fn installed(what: &str) -> PathBuf {
    repository("target/peers").join(what)
}

/// Whether a program is on the `PATH`. If not, the test is skipped.
pub fn has_program(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_there = std::env::split_paths(&path).any(|directory| directory.join(name).is_file());
    if !is_there {
        skip_without(name);
    }
    is_there
}

/// A program from conda-forge, in the environment of this name. If it is not installed, the test is skipped.
pub(crate) fn conda_program(environment: &str, name: &str) -> Option<PathBuf> {
    let program = Some(installed(environment).join("bin").join(name)).filter(|path| path.is_file());
    if program.is_none() {
        skip_without(&format!("{name} ({environment})"));
    }
    program
}

pub(crate) fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(name)
}

/// Prepares a Python script in `tests/`. If its module is not installed, prints a line and returns `None`.
pub fn python(module: &str, name: &str) -> Option<Command> {
    python_in("py", module, name)
}

/// Like [`python`], with the modules in this directory of `target/peers`.
pub fn python_in(directory: &str, module: &str, name: &str) -> Option<Command> {
    let python = installed(&format!("{directory}/bin/python"));
    let search = format!("from importlib.util import find_spec; assert find_spec('{module}')");
    let found = Command::new(&python).args(["-c", &search]).stderr(Stdio::null()).status();
    if !found.is_ok_and(|status| status.success()) {
        skip_without(&format!("{module} (Python)"));
        return None;
    }
    let mut program = Command::new(python);
    program.arg(script(name));
    Some(program)
}

/// The documents of all YAML files in `deploy/`, by path. Without PyYAML, prints a line and returns `None`.
///
/// # Panics
/// If a file is no YAML.
pub fn manifests() -> Option<serde_json::Value> {
    let printed = Ran::of(python("yaml", "deploy_yaml.py")?.arg(repository("deploy"))).must();
    Some(serde_json::from_str(&printed).expect("the script prints JSON"))
}

/// Prepares `helm template RELEASE`, which also checks the manifests. Without Helm or the schemas of Kubernetes, prints a line
/// and returns `None`.
pub fn helm(release: &str) -> Option<Command> {
    let helm = conda_program("tools", "helm")?;
    let mut template = python("kubernetes_validate", "helm_template.py")?;
    template.arg(helm).args(["template", release]);
    Some(template)
}

/// Prepares a Node.js script in `tests/`. If its module is not installed, prints a line and returns `None`.
pub fn node(module: &str, name: &str) -> Option<Command> {
    node_in("node", module, name)
}

/// Like [`node`], with the modules in this directory of `target/peers`.
pub fn node_in(directory: &str, module: &str, name: &str) -> Option<Command> {
    let modules = installed(&format!("{directory}/node_modules"));
    if !modules.join(module).exists() {
        skip_without(&format!("{module} (npm)"));
        return None;
    }
    let mut program = Command::new("node");
    program.env("NODE_PATH", modules).arg(script(name));
    Some(program)
}

/// A program that writes until it is told to end, even if servers fail meanwhile. A failed test shows its errors.
///
/// # Panics
/// If the program can't be started, or fails.
#[derive(Debug)]
pub struct BackgroundWriter {
    name: String,
    child: Process,
    output: BufReader<ChildStdout>,
    /// Has the program's errors, and later the file that ends it.
    directory: tempfile::TempDir,
}

impl BackgroundWriter {
    /// Starts the program, and waits until it writes. Its last arguments are the path of a file that tells it to end, and the ports.
    pub fn start(program: Command, ports: impl Iterator<Item = u16>) -> BackgroundWriter {
        let mut writer = BackgroundWriter::spawn(program, ports);
        writer.await_line("writing");
        writer
    }

    pub(crate) fn spawn(mut program: Command, ports: impl Iterator<Item = u16>) -> BackgroundWriter {
        let name = format!("{:?}", Vec::from_iter(program.get_args()));
        let directory = tempfile::tempdir().expect("a temporary directory can be created");
        let errors = std::fs::File::create(directory.path().join("errors")).expect("the file can be created");
        program.arg(directory.path().join("stop")).args(ports.map(|port| port.to_string()));
        let mut child = Process::start(program.stdout(Stdio::piped()).stderr(errors));
        let output = BufReader::new(child.stdout.take().expect("its output is a pipe"));
        BackgroundWriter { name, child, output, directory }
    }

    /// Returns the rest of the next line with this start. The program limits the wait.
    pub(crate) fn await_line(&mut self, start: &str) -> String {
        let mut lines = (&mut self.output).lines().map_while(Result::ok);
        let rest = lines.find_map(|line| line.strip_prefix(start).map(str::to_owned));
        rest.unwrap_or_else(|| panic!("{} has ended before {start:?}", self.name))
    }

    /// Tells the program to end, and waits until it has made its last checks. Returns the rest of its output.
    pub fn end(mut self) -> String {
        let (status, output) = self.stop().expect("the program can be ended");
        assert!(status.success() && output.ends_with("all is well\n"), "{} ended with {status}: {output}", self.name);
        output
    }

    pub(crate) fn stop(&mut self) -> std::io::Result<(ExitStatus, String)> {
        std::fs::write(self.directory.path().join("stop"), "")?;
        let output = std::io::read_to_string(&mut self.output)?;
        Ok((self.child.wait()?, output))
    }
}

impl Drop for BackgroundWriter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let errors = std::fs::read_to_string(self.directory.path().join("errors"));
            crash::show_log(&self.name, &errors.unwrap_or_default());
        }
    }
}
