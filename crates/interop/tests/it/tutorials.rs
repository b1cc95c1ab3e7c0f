//! Runs the tutorials and the page about backups as they are written: every line that begins with `$`, in one shell that stops at
//! the first error.

use std::process::Command;

use quorate_interop::harness::runs::in_parallel;
use quorate_interop::local::Local;
use quorate_interop::{Ran, binary, is_redis_installed, localhost, repository, try_ask};

/// The pages use the ports 7000 to 7009 and 8000 to 8009.
const FIRST: u16 = 7000;

/// The text of a page, unless the tests can't follow it here.
fn read(page: &str) -> Option<String> {
    is_redis_installed().then(|| std::fs::read_to_string(repository("docs").join(page)).unwrap())
}

/// The commands of a page. Lines that begin with `>` continue a command.
fn commands(text: &str) -> Vec<String> {
    let mut commands: Vec<String> = Vec::new();
    for line in text.lines().filter(|line| line.starts_with("    ")).map(str::trim_start) {
        if let Some(command) = line.strip_prefix("$ ") {
            commands.push(command.to_owned());
        } else if let (Some(more), Some(command)) = (line.strip_prefix("> "), commands.last_mut()) {
            *command += &format!("\n{more}");
        }
    }
    commands
}

/// Runs the commands of a page, and `check` after each of them. Returns the folder in which they ran, and their output. No server
/// runs any more.
fn follow(text: &str, check: &str) -> (Local, Ran) {
    let local = Local::empty();
    std::os::unix::fs::symlink(binary(), local.place().join("quorate")).unwrap();
    let base = local.ports.base;
    let mut script = "set -ex\n".to_owned();
    for mut command in commands(text) {
        for number in 0..10 {
            for (from, to) in [(FIRST + number, base + number), (FIRST + 1000 + number, base + 1000 + number)] {
                command = command.replace(&from.to_string(), &to.to_string());
            }
        }
        // A line with `test $?` expects an error, which must not end the shell.
        script += &match command.contains("; test $?") {
            true => format!("set +e; {command} || exit 1; set -e\n{check}\n"),
            false => format!("{command}\n{check}\n"),
        };
    }
    let path = format!("{}:{}", local.place().display(), std::env::var("PATH").unwrap());
    let mut command = Command::new("timeout");
    command.args(["150", "sh", "-c", &script]).env("PATH", path).env_remove("REDISCLI_AUTH");
    let ran = Ran::of(command.current_dir(local.place()));
    // The servers must end even if a command has failed.
    local.run("down --delete");
    for port in [base, base + 1000] {
        drop(try_ask(localhost(port), "SHUTDOWN NOSAVE"));
    }
    (local, ran)
}

/// They mostly wait, and each has its own ports.
#[test]
fn the_tutorials_work_as_they_are_written() {
    let pages = ["cluster", "plain", "sentinel", "redlock", "durable", "replication"];
    let texts = pages.iter().map_while(|page| read(&format!("tutorials/{page}.md")));
    in_parallel(3, texts.collect(), |text| follow(&text, ":").1.must());
}

#[test]
fn backups_are_restored_with_and_without_an_append_only_file_and_never_lost() {
    // Keeps a copy of the backup as soon as there is one, and compares the two from then on.
    const UNCHANGED: &str = "if [ -f kept ]; then cmp kept backup/dump.rdb; \
        elif [ -f backup/dump.rdb ]; then cp backup/dump.rdb kept; fi";
    let Some(text) = read("snapshots.md") else { return };
    follow(&text, UNCHANGED).1.must();
    let (of_server, _) = text.split_once("\n## A cluster").unwrap();
    let without = of_server.replace("appendonly yes", "appendonly no");
    assert_ne!(without, of_server);
    follow(&without, UNCHANGED).1.must();
    // The operator forgets an option. The server starts empty, and keeps what it did not load.
    let forgotten = of_server.replace(" --appendonly no", "");
    assert_ne!(forgotten, of_server);
    let (local, ran) = follow(&forgotten, UNCHANGED);
    // The shell traces both ends of a pipe at once, word by word.
    assert!(!ran.is_ok() && ran.errors.lines().rev().take(2).any(|line| line.contains("hello")), "{ran}");
    let read = |name: &str| std::fs::read(local.place().join(name)).unwrap();
    assert_eq!(read("db/dump.rdb.unloaded-1"), read("backup/dump.rdb"));
}
