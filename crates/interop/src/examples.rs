//! Builds and runs the programs in `examples/`, and reads the results of their steps. `examples/README.md` describes both.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quorate_stdx::skip_without;

use crate::peers::{has_program, installed};
use crate::{Process, Ran, crash, repository};

/// The examples that work with one store.
pub const ALL: [&str; 5] = ["spring", "redisson", "jedis", "goredis", "rueidis"];

/// These make a JVM start with less processor time.
const CHEAP_JVM: [&str; 2] = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"];
/// Lettuce waits 60 s for a reply, and a step waits 20 s for its result.
const TIMEOUT: Duration = Duration::from_secs(100);
/// The JVMs start at once, and need about 30 s of processor time for that.
const START_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Compiles an example into `directory`, and prepares its start. If its libraries are not installed, prints a line and returns `None`.
///
/// # Panics
/// If it does not compile.
pub fn build(name: &str, directory: &Path) -> Option<Command> {
    match name {
        "spring" => java("SpringExample", directory),
        "redisson" => java("RedissonExample", directory),
        "redisson-redlock" => java("RedLockExample", directory),
        "jedis" => java("JedisExample", directory),
        _ => go(Path::new(&format!("./{name}")), &directory.join(name)),
    }
}

fn java(class: &str, directory: &Path) -> Option<Command> {
    let libraries = java_libraries()?;
    let sources = repository("examples/java/src/main");
    let classes = directory.join("classes");
    let class_path = format!("{}:{}/resources:{}/*", classes.display(), sources.display(), libraries.display());
    if !classes.exists() {
        let files = std::fs::read_dir(sources.join("java/example")).expect("the sources are there").flatten();
        let mut javac = Command::new("javac");
        javac.args(CHEAP_JVM.map(|option| format!("-J{option}"))).args(["-proc:none", "-cp", &class_path]);
        Ran::of(javac.arg("-d").arg(&classes).args(files.map(|file| file.path()))).must();
    }
    let mut java = Command::new("java");
    java.args(CHEAP_JVM).args(["-cp", &class_path, &format!("example.{class}")]);
    Some(java)
}

/// Prepares a Java program of one file, with the libraries of the examples. Without them, prints a line and returns `None`.
pub fn java_file(source: &Path) -> Option<Command> {
    let libraries = java_libraries()?;
    let mut java = Command::new("java");
    java.args(CHEAP_JVM).arg("-cp").arg(libraries.join("*")).arg(source);
    Some(java)
}

fn java_libraries() -> Option<PathBuf> {
    let libraries = installed("java/lib");
    if !libraries.is_dir() {
        skip_without("the libraries of examples/java");
        return None;
    }
    has_program("javac").then_some(libraries)
}

/// Compiles a Go package or file into `program`, with the libraries of the examples. Without them, prints a line and returns `None`.
///
/// # Panics
/// If it does not compile.
pub fn go(source: &Path, program: &Path) -> Option<Command> {
    let modules = installed("go-modules");
    if !modules.join("go.sum").is_file() {
        skip_without("the modules of examples/go");
        return None;
    }
    let mut go = Command::new("go");
    // With the settings of `cargo xtask peers`, its cache has all libraries compiled.
    go.env("GOMODCACHE", modules.join("sources")).env("GOCACHE", modules.join("cache"));
    go.env("GOFLAGS", "-modcacherw -trimpath -buildvcs=false").env("CGO_ENABLED", "0");
    go.current_dir(repository("examples/go")).args(["build", "-o"]).arg(program).arg(source);
    Ran::of(&mut go).must();
    Some(Command::new(program))
}

/// A running example. It ends with the test.
pub struct Example {
    name: String,
    process: Process,
    output: BufReader<File>,
    /// The beginning of a line that the program is still writing.
    line: String,
    log: tempfile::NamedTempFile,
    is_ready: bool,
    /// For each step, how often it has succeeded.
    done: BTreeMap<String, u64>,
    findings: Vec<String>,
}

impl Example {
    /// # Panics
    /// If the program can't be started.
    pub fn start(name: &str, program: &mut Command) -> Example {
        let create = || tempfile::NamedTempFile::new().expect("a temporary file can be created");
        let open = |file: &tempfile::NamedTempFile| file.reopen().expect("the file exists");
        let output = create();
        let log = create();
        Example {
            name: name.to_owned(),
            process: Process::start(program.stdin(Stdio::piped()).stdout(open(&output)).stderr(open(&log))),
            output: BufReader::new(open(&output)),
            line: String::new(),
            log,
            is_ready: false,
            done: BTreeMap::new(),
            findings: Vec::new(),
        }
    }

    /// The program's name, and how often each step has succeeded.
    pub fn summary(&self) -> String {
        format!("{}: {:?}", self.name, self.done)
    }

    fn read(&mut self) {
        assert!(!self.process.has_ended(), "{} has ended", self.name);
        while self.output.read_line(&mut self.line).is_ok() && self.line.ends_with('\n') {
            let line = std::mem::take(&mut self.line);
            let line = line.trim_end();
            match line.split_once(' ').unwrap_or((line, "")) {
                ("ready", _) => self.is_ready = true,
                ("step", step) => drop(self.done.insert(step.to_owned(), 0)),
                ("done", step) => *self.done.entry(step.to_owned()).or_default() += 1,
                _ => self.findings.push(format!("{}: {line}", self.name)),
            }
        }
    }

    /// The steps that have not run from their beginning to their end since `before`.
    fn stuck_steps(&mut self, before: &BTreeMap<String, u64>) -> Vec<String> {
        self.read();
        if !self.is_ready {
            return vec![format!("{} start", self.name)];
        }
        let stuck = self.done.iter().filter(|(step, done)| **done < before.get(*step).unwrap_or(&0) + 2);
        stuck.map(|(step, _)| format!("{} {step}", self.name)).collect()
    }
}

impl Drop for Example {
    fn drop(&mut self) {
        if std::thread::panicking() {
            crash::show_log(&self.name, &std::fs::read_to_string(self.log.path()).unwrap_or_default());
            println!("its last findings: {:#?}", Vec::from_iter(self.findings.iter().rev().take(5)));
        }
    }
}

/// Waits until each step has succeeded anew. Returns those that have not, such as `spring sessions`.
///
/// # Panics
/// If a program has ended.
pub fn await_steps(examples: &mut [Example]) -> Vec<String> {
    let mut before = Vec::new();
    for example in examples.iter_mut() {
        example.read();
        before.push(example.done.clone());
    }
    let have_started = examples.iter().all(|example| example.is_ready);
    let deadline = Instant::now() + if have_started { TIMEOUT } else { START_TIMEOUT };
    loop {
        let mut stuck = Vec::new();
        for (example, before) in examples.iter_mut().zip(&before) {
            stuck.extend(example.stuck_steps(before));
        }
        if stuck.is_empty() || Instant::now() > deadline {
            return stuck;
        }
        std::thread::park_timeout(POLL_INTERVAL);
    }
}

/// The errors and broken promises since the last call.
pub fn take_findings(examples: &mut [Example]) -> Vec<String> {
    examples.iter_mut().flat_map(|example| std::mem::take(&mut example.findings)).collect()
}
