//! Tests the files that servers and Sentinels rewrite, and the files that a killed process leaves behind.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_interop::Make::Ours;
use quorate_interop::sentinels::NAME;
use quorate_interop::{Process, Server, Talk, await_that, free_port, quorate, skip_unless};

/// Mounts each text file on itself, as containers do. It can then be written but not replaced.
const MOUNT: &str = "for file in *conf; do mount --bind $file $file; done";

/// Restarts a process in a mount namespace of its own, after `script` has run in its directory.
fn behind(script: &str, process: Server) -> Server {
    let script = format!("cd {}; {script}; exec \"$@\"", process.directory().display());
    process.under(["unshare", "-rm", "sh", "-ec", &script, "sh"].map(Into::into).into())
}

fn can_mount() -> bool {
    let file = tempfile::NamedTempFile::new().unwrap();
    let tried = Command::new("unshare").args(["-rm", "mount", "--bind"]).args([file.path(); 2]).status();
    let can = tried.is_ok_and(|status| status.success());
    if !can {
        println!("SKIPPED mount: this system does not allow a test to mount a file");
    }
    can
}

fn names(directory: &Path) -> Vec<String> {
    let mut names: Vec<String> =
        fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.retain(|name| !name.starts_with("events-"));
    names.sort();
    names
}

fn temporary(directory: &Path) -> Vec<String> {
    names(directory).into_iter().filter(|name| name.starts_with("temp-")).collect()
}

/// A Sentinel must store its vote and fail over, although `script` and `hinder` have changed its directory.
fn fail_over(script: &str, hinder: impl FnOnce(&Path)) -> Server {
    let [mut primary, replica] = Server::pair(Ours, &[]).unwrap();
    let mut sentinel = Server::sentinel(Ours, "");
    // The file is as an operator writes it, so it has to grow.
    let text = format!(
        "port {}\nbind 127.0.0.1\nsentinel myid {}\nsentinel monitor {NAME} 127.0.0.1 {} 1\n\
         sentinel down-after-milliseconds {NAME} 1000\n",
        sentinel.port(),
        "ab".repeat(20),
        primary.port()
    );
    sentinel.kill();
    sentinel.edit(|_| text);
    let sentinel = behind(script, sentinel);
    // Only the Sentinel sees the mounts.
    let directory = PathBuf::from(format!("/proc/{}/root{}", sentinel.pid(), sentinel.directory().display()));
    hinder(&directory);
    await_that("the Sentinel knows the replica", || sentinel.field("num-slaves").as_deref() == Some("1"));
    primary.kill();
    replica.await_info("role", "master");
    let text = fs::read_to_string(directory.join("conf")).unwrap();
    assert!(text.contains(&format!("sentinel leader-epoch {NAME} 1\n")), "the vote is not on disk:\n{text}");
    sentinel
}

#[test]
fn a_sentinel_fails_over_with_a_mounted_file_and_on_a_full_disk() {
    skip_unless!(can_mount());
    fail_over(MOUNT, |_| ()).restart();
    // The shell stays in the directory that the new disk hides.
    fail_over("mount -t tmpfs -o size=256k none $PWD; cp conf $PWD", |disk| {
        let mut fill = fs::File::create(disk.join("fill")).unwrap();
        while fill.write_all(&[0; 512]).is_ok() {}
    });
}

/// A server that becomes a node of a cluster at its next start. Its files for users and nodes are empty.
fn new_node(lines: &str) -> Server {
    let server = Server::configured(Ours, "");
    for name in &["users.conf", "nodes.conf"] {
        fs::write(server.directory().join(name), "").unwrap();
    }
    server.configure(&format!("aclfile users.conf\ncluster-enabled yes\ncluster-port {}\n{lines}", free_port()));
    server
}

#[test]
fn mounted_files_of_a_server_hold_what_was_saved() {
    skip_unless!(can_mount());
    let mut server = behind(MOUNT, new_node(""));
    server.order("CONFIG SET maxmemory 123mb; CONFIG REWRITE; ACL SETUSER alice on nopass +get; ACL SAVE");
    server.order("CLUSTER SET-CONFIG-EPOCH 7; CLUSTER ADDSLOTS 1 2 3");
    let before = server.ask("CLUSTER MYID; ACL LIST");
    await_that("the slots are on disk", || server.read("nodes.conf").contains(" 1-3"));
    server.kill();
    assert_eq!(names(server.directory()), ["conf", "log", "nodes.conf", "users.conf"]);

    server.restart();
    assert_eq!(server.ask("CLUSTER MYID; ACL LIST"), before);
    assert_eq!(server.ask("CONFIG GET maxmemory"), format!("[maxmemory {}]", 123 << 20));
}

#[test]
fn a_promoted_server_with_included_files_starts_again_as_it_was() {
    let directory = tempfile::tempdir().unwrap();
    let included = |name: &str, text: &str| {
        let path = directory.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        format!("include {}\n", path.display())
    };
    let users = included("users.conf", "# ours\r\nuser alice on >secret ~* +@all\r\nrequirepass \"\"\r\n");
    let replication = included("replica.conf", "replicaof 127.0.0.1 1\nsave 900 1\nmaxclients 100");
    let mut server = Server::configured(Ours, &format!("{users}maxclients 200\n{replication}"));
    server.order("REPLICAOF NO ONE");
    for change in ["CONFIG SET maxclients 300", "ACL SETUSER alice -get", "PING"] {
        server.connect().must(change);
        // Sentinels send this after they have promoted a server.
        server.order("CONFIG REWRITE");
        let state = "CONFIG GET *; ACL LIST; ROLE";
        let before = server.ask(state);
        server.restart();
        assert_eq!(server.ask(state), before, "after {change}:\n{}", server.read("conf"));
    }
    let mode = fs::metadata(server.file()).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode, 0o600, "other users can read the file, which has passwords now");
}

#[test]
fn a_sentinel_with_included_files_starts_again_as_it_was() {
    let server = Server::configured(Ours, "");
    let path = server.directory().join("common.conf");
    let text = format!(
        "sentinel monitor {NAME} 127.0.0.1 {} 1\nsentinel down-after-milliseconds {NAME} 7000\nuser alice on >s +@all\n",
        server.port()
    );
    fs::write(&path, text).unwrap();
    let mut sentinel = Server::sentinel(Ours, &format!("include {}", path.display()));
    for change in [
        "SENTINEL SET mymaster failover-timeout 5000",
        "SENTINEL CONFIG SET loglevel verbose",
        "ACL SETUSER alice -ping",
    ] {
        sentinel.order(&format!("{change}; SENTINEL FLUSHCONFIG"));
        let state = |sentinel: &Server| {
            let settings = ["down-after-milliseconds", "failover-timeout", "quorum"].map(|name| sentinel.field(name));
            (sentinel.ask("SENTINEL MYID; SENTINEL CONFIG GET *; ACL LIST"), settings)
        };
        let before = state(&sentinel);
        sentinel.restart();
        assert_eq!(state(&sentinel), before, "after {change}:\n{}", sentinel.read("conf"));
    }
}

#[test]
fn a_second_start_on_the_same_port_leaves_the_pid_file_of_the_first() {
    let cases =
        [("server", Server::configured(Ours, "pidfile pid")), ("sentinel", Server::sentinel(Ours, "pidfile pid"))];
    for (kind, first) in cases {
        let pid = format!("{}\n", first.pid());
        assert_eq!(first.read("pid"), pid);
        Process::start(quorate(kind).arg(first.file()).stdout(Stdio::null())).await_end();
        assert_eq!(first.read("pid"), pid, "{kind}");
        first.try_ask("SHUTDOWN NOSAVE");
        await_that("the first process removes its PID file", || !first.directory().join("pid").exists());
    }
}

fn save_slowly(server: &Server, directory: &Path, files: usize) {
    server.order("DEBUG POPULATE 1000; CONFIG SET rdb-key-save-delay 10000000");
    server.connect().must("BGSAVE");
    await_that("the save begins", || temporary(directory).len() == files);
}

#[test]
fn a_start_removes_half_written_snapshots_of_killed_servers_only() {
    let directory = tempfile::tempdir().unwrap();
    let place = directory.path();
    let start = |name: &str| {
        Server::start(&["--dir", place.to_str().unwrap(), "--dbfilename", name, "--enable-debug-command", "yes"])
    };
    let mut killed = start("a.rdb");
    let living = start("b.rdb");
    killed.order("SET key value; SAVE");
    save_slowly(&living, place, 1);
    let of_living = temporary(place);
    save_slowly(&killed, place, 2);
    killed.restart();
    assert_eq!(temporary(place), of_living);
    assert_eq!(killed.ask("GET key"), "value");
}

#[test]
fn the_only_copy_of_data_is_left_until_there_is_another() {
    let mut server = Server::start(&["--enable-debug-command", "yes", "--save", "3600 1"]);
    save_slowly(&server, server.directory(), 1);
    server.restart();
    assert_eq!(temporary(server.directory()).len(), 1, "the only file with the dataset was deleted");
    server.order("SET key value; SAVE");
    server.restart();
    assert_eq!(temporary(server.directory()), [""; 0]);
    assert_eq!(server.ask("GET key"), "value");
}

#[test]
fn a_start_removes_what_is_left_of_text_files_and_of_the_append_only_file() {
    let mut server = new_node("appendonly yes");
    let place = server.directory().to_owned();
    server.restart();
    server.kill();
    let kept = ["conf.tmp", "conf.tmp-x", "nodes.conf.old", "appendonlydir/temp-1-x.rdb"];
    let left = [
        "conf.1.tmp",
        "conf.tmp-12",
        "users.conf.tmp-3",
        "nodes.conf.tmp-1",
        "appendonlydir/temp-77.0.rdb",
        "appendonlydir/temp-appendonly.aof.manifest",
        "appendonlydir/appendonly.aof.manifest.tmp-5",
    ];
    for name in kept.iter().chain(&left) {
        fs::write(place.join(name), "x").unwrap();
    }
    // A process that still writes to its file has it open, so the file must stay.
    let _open = fs::File::options().append(true).open(place.join("conf.tmp-12")).unwrap();
    server.restart();
    let found: Vec<&str> = kept.iter().chain(&left).copied().filter(|name| place.join(name).exists()).collect();
    assert_eq!(found, [&kept[..], &["conf.tmp-12"]].concat());
}

#[test]
fn the_threads_and_the_limits_follow_the_memory_of_the_machine() {
    skip_unless!(can_mount());
    let server =
        Server::configured(Ours, &format!("profile cache\nplain-port 0\nmetrics-port 0\ncluster-port {}", free_port()));
    let meminfo = server.directory().join("meminfo");
    // The file keeps its length, so the server never finds it empty.
    let set_megabytes = |count: u64| {
        let mut file = fs::File::options().create(true).truncate(false).write(true).open(&meminfo).unwrap();
        file.write_all(format!("MemTotal: {} kB\n", count << 10).as_bytes()).unwrap();
    };
    set_megabytes(100);
    let server = behind("mount --bind meminfo /proc/meminfo", server);
    let tasks = fs::read_dir(format!("/proc/{}/task", server.pid())).unwrap();
    let names = tasks.filter_map(|task| fs::read_to_string(task.unwrap().path().join("comm")).ok());
    assert!(names.filter(|name| name.starts_with("net-")).count() <= 1);
    for megabytes in [100, 200, 150] {
        set_megabytes(megabytes);
        await_that("the limit follows", || server.figure("memory_limit") == megabytes << 20);
        assert_eq!(server.figure("maxmemory"), (megabytes << 20) / 100 * 60);
    }
}
