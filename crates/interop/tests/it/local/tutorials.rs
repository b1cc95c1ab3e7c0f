//! Runs the tutorials and the page about RDB files as they are written: every indented line that begins with `$`, in one shell that
//! stops at the first error. A command must print the lines that the page shows directly below it.

use std::process::Command;

use quorate_interop::harness::runs::in_parallel;
use quorate_interop::{Hosts, Ran, binary, is_redis_installed, localhost, repository, try_ask};

/// The pages use the ports 7000 to 7009 and 8000 to 8009.
const FIRST: u16 = 7000;

/// The text of a page, unless the tests can't follow it here.
fn read(page: &str) -> Option<String> {
    is_redis_installed().then(|| std::fs::read_to_string(repository("docs").join(page)).unwrap())
}

struct Step {
    command: String,
    output: Vec<String>,
}

impl Step {
    /// Only a command that the page marks with "after a moment" is repeated until its output is right.
    fn script(&self) -> String {
        if self.output.is_empty() {
            return self.command.clone();
        }
        // The pages show replies as a terminal does.
        let command = self.command.replace("redis-cli ", "redis-cli --no-raw ");
        let output = self.output.join("\n");
        let is_right = format!("[ \"$(set +e; {{ {command}\n}} | tr -d '\\r')\" = '{output}' ]");
        match command.ends_with("# after a moment") {
            true => format!("until {is_right}; do sleep 0.1; done"),
            false => is_right,
        }
    }
}

/// Lines that begin with `>` continue a command.
fn steps(text: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let blocks = text.split("\n\n").filter(|block| block.starts_with("    ") && block.trim_start().starts_with("$ "));
    for line in blocks.flat_map(str::lines).map(str::trim_start) {
        if let Some(command) = line.strip_prefix("$ ") {
            steps.push(Step { command: command.to_owned(), output: Vec::new() });
            continue;
        }
        let step = steps.last_mut().unwrap();
        match line.strip_prefix("> ") {
            Some(more) => step.command += &format!("\n{more}"),
            None => step.output.push(line.to_owned()),
        }
    }
    assert!(steps.iter().any(|step| !step.output.is_empty()), "the page shows no output:\n{text}");
    steps
}

/// Runs the commands of a page, and `check` after each of them. All must succeed.
fn follow(text: &str, check: &str) {
    let local = Hosts::for_trial();
    std::os::unix::fs::symlink(binary(), local.place().join("quorate")).unwrap();
    let base = local.first_port();
    let mut script = "set -ex\n".to_owned();
    for step in steps(text) {
        let mut command = step.script();
        for number in 0..10 {
            for (from, to) in [(FIRST + number, base + number), (FIRST + 1000 + number, base + 1000 + number)] {
                command = command.replace(&from.to_string(), &to.to_string());
            }
        }
        script += &format!("{command}\n{check}\n");
    }
    let path = format!("{}:{}", local.place().display(), std::env::var("PATH").unwrap());
    let mut command = Command::new("timeout");
    command.args(["150", "sh", "-c", &script]).env("PATH", path).env_remove("REDISCLI_AUTH");
    let ran = Ran::of(command.current_dir(local.place()));
    // Servers outside of the trial must end even if a command has failed.
    for port in [base, base + 1000] {
        drop(try_ask(localhost(port), "SHUTDOWN NOSAVE"));
    }
    ran.must();
}

/// They mostly wait, and each has its own ports.
#[test]
fn the_tutorials_work_as_they_are_written() {
    let pages = ["cluster", "sentinels", "replicas", "locks"];
    let texts = pages.iter().map_while(|page| read(&format!("howto/{page}.md")));
    in_parallel(3, texts.collect(), |text| follow(&text, ":"));
}

#[test]
fn backups_are_restored_with_and_without_an_append_only_file_and_never_lost() {
    // Keeps a copy of the backup as soon as there is one, and compares the two from then on.
    const UNCHANGED: &str = "if [ -f kept ]; then cmp kept backup/dump.rdb; \
        elif [ -f backup/dump.rdb ]; then cp backup/dump.rdb kept; fi";
    let Some(text) = read("snapshots.md") else { return };
    follow(&text, UNCHANGED);
    let (of_server, _) = text.split_once("\n## A cluster").unwrap();
    let without = of_server.replace("appendonly yes", "appendonly no");
    assert_ne!(without, of_server);
    follow(&without, UNCHANGED);
}
