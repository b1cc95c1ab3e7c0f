//! Runs the jobs of unchanged libraries in rounds, through the programs `tests/plain_libraries.*`.

use std::process::Command;

use crate::peers::{BackgroundWriter, has_program, node_in, python_in, script};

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
/// If the program can't be started, or fails.
pub struct Rounds(BackgroundWriter);

impl Rounds {
    /// `ports` are those of the producer and of the workers. With `expects_faults`, the producer repeats a call whose connection has
    /// broken, as an application must. `None` if the library is not installed.
    pub fn start(library: &str, ports: [u16; 2], jobs: usize, expects_faults: bool) -> Option<Rounds> {
        let mut program = match library {
            "sidekiq" => {
                let mut ruby = has_program("sidekiq").then(|| Command::new("ruby"))?;
                ruby.arg(script("plain_libraries.rb"));
                ruby
            }
            _ if NODE.contains(&library) => node_in("node-jobs", library, "plain_libraries.js")?,
            _ => python_in("py-jobs", "huey", "plain_libraries.py")?,
        };
        program.arg(library).arg(jobs.to_string()).env("PYTHONDONTWRITEBYTECODE", "1");
        program.env("EXPECTS_FAULTS", if expects_faults { "yes" } else { "" });
        Some(Rounds(BackgroundWriter::spawn(program, ports.into_iter())))
    }

    /// Waits for the end of a round, and returns the seconds that it took. The program limits that time.
    pub fn next_round(&mut self) -> f64 {
        self.0.await_line("round ").parse().expect("the program prints a number")
    }

    /// Lets the program complete its round, and make its last checks.
    pub fn finish(mut self) {
        let (status, _) = self.0.stop().expect("the program can be ended");
        assert!(status.success(), "the jobs ended with {status}");
    }
}

impl Drop for Rounds {
    fn drop(&mut self) {
        // A killed program would leave its workers behind.
        drop(self.0.stop());
    }
}
