//! Runs the jobs of unchanged libraries in rounds, through the programs `tests/plain_libraries.*`.

use std::io::{BufRead as _, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, Stdio};

use crate::peers::{has_program, node_in, python_in};

pub const ALL: [&str; 10] = [
    "celery",
    "django_redis",
    "dramatiq",
    "huey",
    "limits",
    "rq",
    "bullmq",
    "rate-limiter-flexible",
    "socket.io",
    "sidekiq",
];
const NODE: [&str; 3] = ["bullmq", "rate-limiter-flexible", "socket.io"];

/// The libraries that `QUORATE_LIBRARIES` names, which may be `all`. Without it, the `usual` ones.
pub fn chosen(usual: &[&str]) -> Vec<String> {
    let names = std::env::var("QUORATE_LIBRARIES").unwrap_or_else(|_| usual.join(","));
    let names = if names == "all" { ALL.join(",") } else { names };
    names.split(',').map(str::to_owned).collect()
}

/// A producer that makes round after round of jobs, and checks their results.
///
/// # Panics
/// If the program can't be started, or fails. The message has its errors.
pub struct Rounds {
    library: String,
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    /// Has the program's errors, and later the file that ends it.
    directory: tempfile::TempDir,
}

impl Rounds {
    /// `ports` are those of the producer and of the workers. With `expects_faults`, the producer repeats a call whose connection has
    /// broken, as an application must. `None` if the library is not installed.
    pub fn start(library: &str, ports: [u16; 2], jobs: usize, expects_faults: bool) -> Option<Rounds> {
        let mut program = match library {
            "sidekiq" => {
                let mut ruby = has_program("sidekiq").then(|| Command::new("ruby"))?;
                ruby.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/plain_libraries.rb"));
                ruby
            }
            _ if NODE.contains(&library) => node_in("node-jobs", library, "plain_libraries.js")?,
            _ => python_in("py-jobs", "huey", "plain_libraries.py")?,
        };
        let directory = tempfile::tempdir().expect("a temporary directory can be created");
        let errors = std::fs::File::create(directory.path().join("errors")).expect("the file can be created");
        program.arg(library).args(ports.map(|port| port.to_string())).arg(jobs.to_string());
        program.env("PYTHONDONTWRITEBYTECODE", "1").env("STOP_FILE", directory.path().join("stop"));
        program.env("EXPECTS_FAULTS", if expects_faults { "yes" } else { "" });
        let mut child = program.stdout(Stdio::piped()).stderr(errors).spawn().expect("the program can be started");
        let lines = BufReader::new(child.stdout.take().expect("its output is a pipe")).lines();
        Some(Rounds { library: library.to_owned(), child, lines, directory })
    }

    /// Waits for the end of a round, and returns the seconds that it took. The program limits that time.
    pub fn next_round(&mut self) -> f64 {
        let seconds =
            self.lines.by_ref().map_while(Result::ok).find_map(|line| line.strip_prefix("round ")?.parse().ok());
        seconds.unwrap_or_else(|| panic!("{}", self.errors()))
    }

    /// Lets the program complete its round, and make its last checks.
    pub fn finish(mut self) {
        assert!(self.stop(), "{}", self.errors());
    }

    fn stop(&mut self) -> bool {
        // A killed program would leave its workers behind.
        std::fs::write(self.directory.path().join("stop"), "").is_ok()
            && self.child.wait().is_ok_and(|end| end.success())
    }

    fn errors(&self) -> String {
        let text = std::fs::read_to_string(self.directory.path().join("errors")).unwrap_or_default();
        let lines = Vec::from_iter(text.lines());
        format!("{}:\n{}\n", self.library, lines[lines.len().saturating_sub(60)..].join("\n"))
    }
}

impl Drop for Rounds {
    fn drop(&mut self) {
        self.stop();
    }
}
