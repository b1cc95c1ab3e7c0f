//! Tests the container image and the compose file without a container engine: a plain shell runs their scripts.

use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::{Command, Stdio};

use quorate_interop::{
    Hosts, Make, Process, Ran, Server, assert_begins, await_that, binary, free_port, localhost, peers, quorate,
    repository, signal, tool, try_ask,
};

use super::read;

/// A shell in a directory that stands for the container: it has the image's programs, and receives the data.
pub(crate) fn shell(directory: &Path) -> Command {
    for name in ["quorate", "redis-server"] {
        // The link may be there already.
        let _ = symlink(binary(), directory.join(name));
    }
    let path = format!("{}:{}", directory.display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("sh");
    shell.current_dir(directory).env("PATH", path).env_remove("REDISCLI_AUTH").stdin(Stdio::null());
    shell
}

/// Prepares `docker run quorate WORDS`.
fn docker_run(directory: &Path, words: &str) -> Command {
    let mut shell = shell(directory);
    shell.arg(repository("deploy/docker/entrypoint.sh")).args(words.split(' '));
    shell
}

#[test]
fn the_image_runs_every_command() {
    let place = tempfile::tempdir().unwrap();
    let pages = place.path().join("pages");
    std::fs::create_dir(&pages).unwrap();
    Ran::of(quorate("manual").arg(&pages)).must();
    let mut seen = 0;
    for page in std::fs::read_dir(pages).unwrap() {
        let page = page.unwrap().file_name().into_string().unwrap();
        let Some(name) = page.strip_prefix("quorate-").and_then(|name| name.strip_suffix(".1")) else { continue };
        let help = tool(&format!("{name} --help"));
        // There are pages for subcommands, too, such as quorate-cluster-check.
        if help.is_ok() {
            assert_eq!(Ran::of(&mut docker_run(place.path(), &format!("{name} --help"))).must(), help.out, "{name}");
            seen += 1;
        }
    }
    assert!(seen > 15, "{seen}");
    assert_begins(&Ran::of(&mut docker_run(place.path(), "--version")).must(), "Redis server v=");
}

/// Prepares the health check of a container with this volume.
pub(crate) fn health_check(directory: &Path) -> Command {
    let file = read("deploy/docker/Dockerfile");
    let line = file.lines().find(|line| line.starts_with("HEALTHCHECK")).unwrap();
    let words: Vec<String> = serde_json::from_str(line.split_once(" CMD ").unwrap().1).unwrap();
    let [sh, option, script] = &words[..] else { panic!("{words:?}") };
    assert_eq!((sh.as_str(), option.as_str()), ("sh", "-c"));
    let mut check = shell(directory);
    check.args([option, script]).env_remove("PORT");
    check
}

#[test]
fn the_health_check_tests_only_its_own_process() {
    let place = tempfile::tempdir().unwrap();
    let is_healthy = |port: u16| health_check(place.path()).env("PORT", port.to_string()).status().unwrap().success();
    // The primary of this replica is gone.
    let server = Server::configured(Make::Ours, &format!("replicaof 127.0.0.1 {}", free_port()));
    assert!(is_healthy(server.port()));
    assert!(server.call(&["CONFIG", "SET", "requirepass", "secret"]).is_some());
    assert!(is_healthy(server.port()), "a password must not make it unhealthy");
    Ran::of(quorate("init shop --hosts db1 db2 db3").current_dir(place.path())).must();
    let files = place.path().join("shop/db1").display().to_string();
    let tls_port = free_port();
    let tls = format!("tls-cert-file {files}/node.crt tls-key-file {files}/node.key tls-ca-cert-file {files}/ca.crt");
    assert_eq!(server.ask(&format!("AUTH secret; CONFIG SET {tls} tls-port {tls_port}")), "OK; OK");
    assert!(is_healthy(tls_port), "TLS must not make it unhealthy");
    server.signal("-STOP");
    assert!(!is_healthy(server.port()), "it hangs");
    assert!(!is_healthy(free_port()), "there is no process");
}

/// The children of a process, with those that it has not reaped.
fn children(pid: u32) -> Vec<u32> {
    let listed = Ran::of(Command::new("ps").args(["-o", "pid=", "--ppid", &pid.to_string()])).out;
    listed.split_whitespace().map(|child| child.parse().unwrap()).collect()
}

/// Runs a script as the first process of a namespace. Returns its parent.
fn start_in_namespace(directory: &Path, script: &str) -> Process {
    let mut unshare = shell(directory);
    unshare.args(["-c", "exec unshare --pid --kill-child sh -c \"$0\"", script]);
    Process::start(unshare.stdin(Stdio::piped()))
}

/// The same, until the script has become `quorate`. Also returns the ID that the process has outside.
fn first_process(directory: &Path, script: &str) -> (Process, u32) {
    let parent = start_in_namespace(directory, script);
    let is_waiting = |pid: &u32| std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap().contains("(quorate) S");
    await_that("the program waits", || children(parent.id()).iter().any(is_waiting));
    let pid = children(parent.id())[0];
    (parent, pid)
}

#[test]
fn the_first_process_ends_at_a_signal_before_it_has_its_configuration_or_its_allocator() {
    let place = tempfile::tempdir().unwrap();
    let reading = "exec quorate server -";
    // The allocator complains of the unknown option, and waits for room in the pipe.
    let fill = "mkfifo pipe; exec 2<>pipe; dd if=/dev/zero of=pipe oflag=nonblock 2>/dev/null";
    let complaining = format!("{fill}; _RJEM_MALLOC_CONF=unknown:1 exec quorate --version");
    for (script, name, status) in [(reading, "-TERM", 143), (reading, "-INT", 130), (&complaining, "-TERM", 143)] {
        let (mut parent, pid) = first_process(place.path(), script);
        signal(pid, name);
        assert_eq!(parent.await_end(), Some(status), "{script}");
    }
}

#[test]
fn each_lasting_command_reaps_orphans_as_the_first_process_and_a_server_saves_at_a_signal() {
    let place = tempfile::tempdir().unwrap();
    let start = |command: &str| first_process(place.path(), &format!("tail -f /dev/null & exec quorate {command}"));
    let reap_and_end = |command: &str, (mut parent, pid): (Process, u32)| {
        signal(children(pid)[0], "-KILL");
        await_that(&format!("{command} reaps the orphan"), || children(pid).is_empty());
        signal(pid, "-TERM");
        parent.await_end()
    };
    let address = localhost(free_port());
    let server = start(&format!("server --port {}", address.port()));
    await_that("the server takes a write", || try_ask(address, "SET a 1") == "OK");
    std::fs::write(place.path().join("sentinel.conf"), format!("port {}\n", free_port())).unwrap();
    for command in [
        "sentinel sentinel.conf".to_owned(),
        format!("dashboard --watch {address} --listen 127.0.0.1:{}", free_port()),
        format!("backup run {address} backup --dir spool"),
    ] {
        assert!(matches!(reap_and_end(&command, start(&command)), Some(0 | 143)), "{command}");
    }
    assert!(!place.path().join("dump.rdb").exists());
    assert_eq!(reap_and_end("the server", server), Some(0));
    assert!(place.path().join("dump.rdb").exists());
}

#[test]
fn a_container_with_a_deployment_reaps_a_node_that_was_killed_and_lasts_until_it_is_stopped() {
    let local = Hosts::for_trial();
    let mut run = docker_run(local.place(), &format!("up redlock --nodes 2 --port {}", local.first_port()));
    crate::local::require_end_by_signal(&local, &mut run, "-TERM", |up| {
        signal(children(up.id())[0], "-KILL");
        await_that("the node is reaped", || children(up.id()).len() == 1);
    });
}

#[test]
fn a_first_process_that_reaps_orphans_still_learns_the_status_of_its_own_child() {
    let server = Server::configured(Make::Ours, "");
    let place = tempfile::tempdir().unwrap();
    // `kill` also finds a process that has ended, until it is reaped.
    let job = "orphan=$(tail -f /dev/null >&2 & echo $!); while kill -9 $orphan; do :; done; exit 7";
    let lock = format!("exec quorate lock --nodes {} report -- sh -c '{job}'", server.address());
    assert_eq!(start_in_namespace(place.path(), &lock).await_end(), Some(7));
}

#[test]
fn a_sentinel_that_restarts_keeps_its_identity_and_its_vote() {
    let Some(all) = peers::manifests() else { return };
    let script = all["docker/compose.yml"][0]["services"]["sentinel-1"]["command"][0].as_str().unwrap();
    let server = Server::configured(Make::Ours, "");
    let port = free_port();
    let script = script.replace("26379", &port.to_string()).replace("$$(hostname)", "127.0.0.1");
    // A new Sentinel votes only when it knows a quorum.
    let script = script.replace("primary 6379 2", &format!("127.0.0.1 {} 1", server.port()));
    let place = tempfile::tempdir().unwrap();
    symlink(binary(), place.path().join("quorate")).unwrap();
    let script = format!("cd {}; PATH=$PWD:$PATH\n{script}", place.path().display());
    let votes_for = |sentinel: &Server, candidate: &str| {
        let id = candidate.repeat(40);
        let request = format!("SENTINEL IS-MASTER-DOWN-BY-ADDR 127.0.0.1 {} 5 {id}", server.port());
        sentinel.ask(&request).ends_with(&format!(" {id} 5]"))
    };
    let mut sentinel = Server::launch(port, &["sh", "-ec", &script]);
    let id = sentinel.ask("SENTINEL MYID");
    await_that("the Sentinel votes", || votes_for(&sentinel, "a"));
    sentinel.restart();
    assert!(id.len() == 40 && sentinel.ask("SENTINEL MYID") == id, "{id}");
    assert!(!votes_for(&sentinel, "b"), "it has voted twice in one epoch");
}

/// No container engine runs here. So the programs that the build step calls only print their arguments.
#[test]
fn the_build_step_chooses_the_tools_for_each_processor() {
    let file = read("deploy/docker/Dockerfile");
    let (script, _) = file.split_once("<<END\n").unwrap().1.split_once("\nEND\n").unwrap();
    let place = tempfile::tempdir().unwrap();
    for name in ["apt-get", "rustup", "cargo", "x86_64-linux-gnu-strip", "aarch64-linux-gnu-strip"] {
        let program = place.path().join(name);
        std::fs::write(&program, format!("#!/bin/sh\necho \"{name} $* \"\n")).unwrap();
        std::fs::set_permissions(program, std::fs::Permissions::from_mode(0o755)).unwrap();
    }
    let build = |processor: &str| {
        let mut shell = Command::new("/bin/sh");
        Ran::of(shell.args(["-c", script]).env_clear().env("PATH", place.path()).env("TARGETARCH", processor))
    };
    for (processor, cpu, package) in [("amd64", "x86_64", "x86-64"), ("arm64", "aarch64", "aarch64")] {
        let calls = build(processor).must();
        for call in [
            format!(" g++-{package}-linux-gnu "),
            format!("rustup target add {cpu}-unknown-linux-gnu "),
            format!("--profile dist --locked -p quorate --target {cpu}-unknown-linux-gnu "),
            format!("{cpu}-linux-gnu-strip -o /quorate target/{cpu}-unknown-linux-gnu/dist/quorate "),
        ] {
            assert!(calls.contains(&call), "{call}: {calls}");
        }
    }
    let refused = build("riscv64");
    assert!(!refused.is_ok() && refused.out.is_empty(), "{refused}");
}

#[test]
fn the_context_of_the_build_has_neither_builds_nor_data() {
    let ignored = read(".dockerignore");
    for pattern in [".git", "**/target", "**/quorate-local", "**/appendonlydir", "**/*.rdb"] {
        assert!(ignored.lines().any(|line| line == pattern), "{pattern}");
    }
}
