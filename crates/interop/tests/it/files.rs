//! Tests the files that servers and Sentinels rewrite, and the files that a killed process leaves behind.

use std::ffi::OsString;
use std::fs;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use quorate_client::{Client, Reply};
use quorate_interop::Make::Ours;
use quorate_interop::deployment::NAME;
use quorate_interop::{Server, TIMEOUT, await_that, binary, free_port};

/// Mounts each file before `--` on itself, as containers do. It can then be written but not replaced.
const MOUNT: &str = "while [ \"$1\" != -- ]; do mount --bind \"$1\" \"$1\" || exit 9; shift; done; shift; exec \"$@\"";

struct Node {
    child: Child,
    port: u16,
}

impl Node {
    fn spawn(port: u16, folder: &Path, mounted: &[PathBuf], words: &[&str]) -> Node {
        let log = fs::File::options().create(true).append(true).open(folder.join(format!("log-{port}"))).unwrap();
        let mut argv: Vec<OsString> = Vec::new();
        if !mounted.is_empty() {
            argv.extend(["unshare", "-rm", "sh", "-c", MOUNT, "sh"].map(OsString::from));
            argv.extend(mounted.iter().map(|path| path.clone().into_os_string()));
            argv.push("--".into());
        }
        argv.push(binary());
        argv.extend(words.iter().map(OsString::from));
        let mut command = Command::new(&argv[0]);
        command.args(&argv[1..]).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        Node { child: command.spawn().unwrap(), port }
    }

    fn start(port: u16, folder: &Path, mounted: &[PathBuf], words: &[&str]) -> Node {
        let mut node = Node::spawn(port, folder, mounted, words);
        await_that("the process answers", || {
            assert!(matches!(node.child.try_wait(), Ok(None)), "the process has ended");
            node.ask(&["PING"]) == Some(Reply::Simple(b"PONG".to_vec()))
        });
        node
    }

    fn ask(&self, words: &[&str]) -> Option<Reply> {
        Client::connect(SocketAddr::from((Ipv4Addr::LOCALHOST, self.port)), TIMEOUT).ok()?.call(words).ok()
    }

    fn must(&self, words: &[&str]) -> Reply {
        match self.ask(words) {
            Some(Reply::Error(error)) => panic!("{words:?}: {}", String::from_utf8_lossy(&error)),
            reply => reply.unwrap_or_else(|| panic!("{words:?}: no answer")),
        }
    }

    fn kill(&mut self) {
        // The process may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

fn can_mount() -> bool {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("a");
    fs::write(&file, "").unwrap();
    let tried = Command::new("unshare").args(["-rm", "sh", "-c", MOUNT, "sh"]).arg(file).args(["--", "true"]).status();
    let can = tried.is_ok_and(|status| status.success());
    if !can {
        println!("SKIPPED mount: this system does not allow a test to mount a file");
    }
    can
}

fn names(folder: &Path) -> Vec<String> {
    let mut names: Vec<String> =
        fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn has_temporary(folder: &Path) -> bool {
    names(folder).iter().any(|name| name.starts_with("temp-"))
}

fn watched(folder: &Path) -> (Server, Server, u16, PathBuf) {
    let primary = Server::configured(Ours, "");
    let replica = Server::configured(Ours, &format!("replicaof 127.0.0.1 {}", primary.port()));
    replica.await_link();
    let (port, file) = (free_port(), folder.join("sentinel.conf"));
    let id = "ab".repeat(20);
    let text = format!(
        "port {port}\nbind 127.0.0.1\nsentinel myid {id}\nsentinel monitor {NAME} 127.0.0.1 {} 1\n\
         sentinel down-after-milliseconds {NAME} 1000\n",
        primary.port()
    );
    fs::write(&file, text).unwrap();
    (primary, replica, port, file)
}

fn fail_over(sentinel: &Node, mut primary: Server, replica: &Server, file: &Path) {
    await_that(
        "the Sentinel knows the replica",
        || matches!(sentinel.ask(&["SENTINEL", "REPLICAS", NAME]), Some(Reply::Array(replicas)) if replicas.len() == 1),
    );
    primary.kill();
    await_that("the replica leads", || replica.info("role") == "master");
    let text = fs::read_to_string(file).unwrap();
    assert!(text.contains(&format!("sentinel leader-epoch {NAME} 1\n")), "the vote is not on disk:\n{text}");
}

#[test]
fn a_sentinel_whose_file_is_mounted_fails_over() {
    if !can_mount() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (primary, replica, port, file) = watched(folder.path());
    let words = ["sentinel", file.to_str().unwrap()];
    let mut sentinel = Node::start(port, folder.path(), std::slice::from_ref(&file), &words);
    fail_over(&sentinel, primary, &replica, &file);
    sentinel.kill();
    Node::start(port, folder.path(), std::slice::from_ref(&file), &words);
}

#[test]
fn a_sentinel_on_a_full_disk_fails_over() {
    if !can_mount() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (primary, replica, port, file) = watched(folder.path());
    let disk = folder.path().join("disk");
    fs::create_dir(&disk).unwrap();
    let script =
        "mount -t tmpfs -o size=256k none \"$1\" && cp \"$2\" \"$1\" && exec \"$3\" sentinel \"$1/sentinel.conf\"";
    let mut command = Command::new("unshare");
    command.args(["-rm", "sh", "-c", script, "sh"]).args([&disk, &file]).arg(binary()).stdout(Stdio::null());
    let sentinel = Node { child: command.spawn().unwrap(), port };
    await_that("the Sentinel answers", || sentinel.ask(&["PING"]).is_some());
    // Only the Sentinel sees this disk, in its own mount namespace.
    let disk = PathBuf::from(format!("/proc/{}/root{}", sentinel.child.id(), disk.display()));
    let mut fill = fs::File::create(disk.join("fill")).unwrap();
    while fill.write_all(&[0; 512]).is_ok() {}
    fail_over(&sentinel, primary, &replica, &disk.join("sentinel.conf"));
}

#[test]
fn mounted_files_of_a_server_hold_what_was_saved() {
    if !can_mount() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let port = free_port();
    let path = |name: &str| folder.path().join(name);
    let files = ["redis.conf", "users.acl", "nodes.conf"].map(path);
    let text = format!(
        "port {port}\nbind 127.0.0.1\nsave \"\"\ndir {}\naclfile users.acl\ncluster-enabled yes\ncluster-port {}\n",
        folder.path().display(),
        free_port()
    );
    fs::write(&files[0], text).unwrap();
    fs::write(&files[1], "").unwrap();
    fs::write(&files[2], "").unwrap();
    let words = ["server", files[0].to_str().unwrap()];
    let mut server = Node::start(port, folder.path(), &files, &words);
    server.must(&["CONFIG", "SET", "maxmemory", "123mb"]);
    server.must(&["CONFIG", "REWRITE"]);
    server.must(&["ACL", "SETUSER", "alice", "on", "nopass", "+get"]);
    server.must(&["ACL", "SAVE"]);
    server.must(&["CLUSTER", "SET-CONFIG-EPOCH", "7"]);
    server.must(&["CLUSTER", "ADDSLOTS", "1", "2", "3"]);
    let (id, users) = (server.must(&["CLUSTER", "MYID"]), server.must(&["ACL", "LIST"]));
    await_that("the slots are on disk", || fs::read_to_string(&files[2]).unwrap().contains(" 1-3"));
    server.kill();
    assert_eq!(names(folder.path()).len(), files.len() + 1, "{:?}", names(folder.path()));

    let server = Node::start(port, folder.path(), &files, &words);
    assert_eq!(server.must(&["CLUSTER", "MYID"]), id);
    assert_eq!(server.must(&["ACL", "LIST"]), users);
    let Reply::Array(found) = server.must(&["CONFIG", "GET", "maxmemory"]) else { panic!("no array") };
    assert_eq!(found[1], Reply::Bulk((123 << 20).to_string().into_bytes()));
}

fn state(process: &Server) -> [Option<Reply>; 3] {
    [&["CONFIG", "GET", "*"][..], &["ACL", "LIST"], &["ROLE"]].map(|words| process.call(words))
}

#[test]
fn a_promoted_server_with_included_files_starts_again_as_it_was() {
    let folder = tempfile::tempdir().unwrap();
    let included = |name: &str, text: &str| {
        let path = folder.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        format!("include {}\n", path.display())
    };
    let users = included("users.conf", "# ours\r\nuser alice on >secret ~* +@all\r\nrequirepass \"\"\r\n");
    let replication = included("replica.conf", "replicaof 127.0.0.1 1\nsave 900 1\nmaxclients 100");
    let mut server = Server::configured(Ours, &format!("{users}maxclients 200\n{replication}"));
    assert_eq!(server.call(&["REPLICAOF", "NO", "ONE"]), Some(Reply::Simple(b"OK".to_vec())));
    for change in [&["CONFIG", "SET", "maxclients", "300"][..], &["ACL", "SETUSER", "alice", "-get"], &["PING"]] {
        assert!(matches!(server.call(change), Some(Reply::Simple(_))), "{change:?}");
        // Sentinels send this after they have promoted a server.
        assert_eq!(server.call(&["CONFIG", "REWRITE"]), Some(Reply::Simple(b"OK".to_vec())));
        let before = state(&server);
        server.kill();
        server.restart();
        assert_eq!(state(&server), before, "after {change:?}:\n{}", fs::read_to_string(server.file()).unwrap());
    }
    let mode = fs::metadata(server.file()).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode, 0o600, "other users can read the file, which has passwords now");
}

#[test]
fn a_sentinel_with_included_files_starts_again_as_it_was() {
    let server = Server::configured(Ours, "");
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("common.conf");
    let text = format!(
        "sentinel monitor {NAME} 127.0.0.1 {} 1\nsentinel down-after-milliseconds {NAME} 7000\nuser alice on >s +@all\n",
        server.port()
    );
    fs::write(&path, text).unwrap();
    let mut sentinel = Server::sentinel(Ours, &format!("include {}", path.display()));
    for change in [
        &["SENTINEL", "SET", NAME, "failover-timeout", "5000"][..],
        &["SENTINEL", "CONFIG", "SET", "loglevel", "verbose"],
        &["ACL", "SETUSER", "alice", "-ping"],
    ] {
        for words in [change, &["SENTINEL", "FLUSHCONFIG"]] {
            assert_eq!(sentinel.call(words), Some(Reply::Simple(b"OK".to_vec())), "{words:?}");
        }
        let state = |sentinel: &Server| {
            let level = sentinel.call(&["SENTINEL", "CONFIG", "GET", "*"]);
            let fields = ["down-after-milliseconds", "failover-timeout", "quorum"].map(|name| sentinel.field(name));
            (sentinel.call(&["SENTINEL", "MYID"]), level, fields, sentinel.call(&["ACL", "LIST"]))
        };
        let before = state(&sentinel);
        sentinel.kill();
        sentinel.restart();
        assert_eq!(state(&sentinel), before, "after {change:?}:\n{}", fs::read_to_string(sentinel.file()).unwrap());
    }
}

#[test]
fn a_second_start_on_the_same_port_leaves_the_pid_file_of_the_first() {
    for kind in ["server", "sentinel"] {
        let folder = tempfile::tempdir().unwrap();
        let (port, pid_file) = (free_port(), folder.path().join("pid"));
        let conf = folder.path().join("conf");
        let text =
            format!("port {port}\nbind 127.0.0.1\npidfile {}\ndir {}\n", pid_file.display(), folder.path().display());
        fs::write(&conf, text).unwrap();
        let words = [kind, conf.to_str().unwrap()];
        let first = Node::start(port, folder.path(), &[], &words);
        let pid = format!("{}\n", first.child.id());
        assert_eq!(fs::read_to_string(&pid_file).unwrap(), pid);
        let mut second = Node::spawn(port, folder.path(), &[], &words);
        await_that("the second process gives up", || !matches!(second.child.try_wait(), Ok(None)));
        assert_eq!(fs::read_to_string(&pid_file).unwrap(), pid, "{kind}");
        let _ = first.ask(&["SHUTDOWN", "NOSAVE"]);
        await_that("the first process removes its PID file", || !pid_file.exists());
    }
}

fn save_slowly(server: &Node, folder: &Path, files: usize) {
    server.must(&["DEBUG", "POPULATE", "1000"]);
    server.must(&["CONFIG", "SET", "rdb-key-save-delay", "10000000"]);
    server.must(&["BGSAVE"]);
    let is_snapshot = |name: &&String| name.starts_with("temp-");
    await_that("the save begins", || names(folder).iter().filter(is_snapshot).count() == files);
}

#[test]
fn a_start_removes_half_written_snapshots_of_killed_servers_only() {
    let folder = tempfile::tempdir().unwrap();
    let place = folder.path();
    let start = |port: u16, name: &str| {
        let options = ["--port", &port.to_string(), "--dir", place.to_str().unwrap(), "--dbfilename", name];
        let more = ["--enable-debug-command", "yes", "--save", ""];
        Node::start(port, place, &[], &[&["server"], &options[..], &more].concat())
    };
    let (mut killed, living) = (start(free_port(), "a.rdb"), start(free_port(), "b.rdb"));
    killed.must(&["SET", "key", "value"]);
    killed.must(&["SAVE"]);
    save_slowly(&living, place, 1);
    let of_living = names(place).into_iter().find(|name| name.starts_with("temp-")).unwrap();
    save_slowly(&killed, place, 2);
    killed.kill();
    let again = start(killed.port, "a.rdb");
    let left: Vec<String> = names(place).into_iter().filter(|name| name.starts_with("temp-")).collect();
    assert_eq!(left, [of_living]);
    assert_eq!(again.must(&["GET", "key"]), Reply::Bulk(b"value".to_vec()));
}

#[test]
fn the_only_copy_of_data_is_left_until_there_is_another() {
    let folder = tempfile::tempdir().unwrap();
    let place = folder.path();
    let port = free_port().to_string();
    let start = || {
        let options = ["server", "--port", &port, "--dir", place.to_str().unwrap(), "--enable-debug-command", "yes"];
        Node::start(port.parse().unwrap(), place, &[], &options)
    };
    let mut first = start();
    save_slowly(&first, place, 1);
    first.kill();
    let mut second = start();
    assert!(has_temporary(place), "the only file with the dataset was deleted");
    second.must(&["SET", "key", "value"]);
    second.must(&["SAVE"]);
    second.kill();
    let third = start();
    assert!(!has_temporary(place));
    assert_eq!(third.must(&["GET", "key"]), Reply::Bulk(b"value".to_vec()));
}

#[test]
fn a_start_removes_what_is_left_of_text_files_and_of_the_append_only_file() {
    let folder = tempfile::tempdir().unwrap();
    let place = folder.path();
    let port = free_port();
    let conf = place.join("conf");
    let text = format!(
        "port {port}\nbind 127.0.0.1\ndir {}\nappendonly yes\ncluster-enabled yes\ncluster-port {}\naclfile users\n",
        place.display(),
        free_port()
    );
    fs::write(&conf, text).unwrap();
    fs::write(place.join("users"), "").unwrap();
    let words = ["server", conf.to_str().unwrap()];
    let mut server = Node::start(port, place, &[], &words);
    server.kill();
    let kept = ["conf.tmp", "conf.tmp-x", "nodes.conf.old", "appendonlydir/temp-1-x.rdb"];
    let left = [
        "conf.1.tmp",
        "conf.tmp-12",
        "users.tmp-3",
        "nodes.conf.tmp-1",
        "appendonlydir/temp-77.0.rdb",
        "appendonlydir/temp-appendonly.aof.manifest",
        "appendonlydir/appendonly.aof.manifest.tmp-5",
    ];
    kept.iter().chain(&left).for_each(|name| fs::write(place.join(name), "x").unwrap());
    // A process that still writes to its file has it open, so the file must stay.
    let _open = fs::File::options().append(true).open(place.join("conf.tmp-12")).unwrap();
    let _server = Node::start(port, place, &[], &words);
    let found: Vec<&str> = kept.iter().chain(&left).copied().filter(|name| place.join(name).exists()).collect();
    assert_eq!(found, [&kept[..], &["conf.tmp-12"]].concat());
}
