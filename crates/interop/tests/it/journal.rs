//! `quorate backup` and `quorate link`, between three shards and one server.

use std::path::Path;
use std::process::{Child, Command};

use quorate_interop::{Nodes, Server, Talk as _, await_data, await_that, binary, crash, free_port, signal};

fn command(folder: &Path, words: &str) -> Command {
    let mut command = Command::new(binary());
    command.args(words.split(' ')).current_dir(folder).env("QUORATE_LINK_SECRET", "a secret of the test");
    command
}

/// The output of a command, as an error if it has failed.
fn run(folder: &Path, words: &str) -> Result<String, String> {
    let output = command(folder, words).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

struct Service(Child);

impl Service {
    fn start(folder: &Path, words: &str) -> Service {
        Service(command(folder, words).spawn().unwrap())
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        crash::stop(&mut self.0, "a backup or link", String::new);
    }
}

#[test]
fn a_killed_backup_resumes_and_undoes_a_flush_and_a_damaged_one_is_refused() {
    let (folder, source, target) = (tempfile::tempdir().unwrap(), Nodes::cluster(3, 0, &[]), Server::start(&[]));
    let (folder, mut client) = (folder.path(), source.connect(0));
    let line = format!("backup run {} archive --dir spool", source.plain_address(0));
    assert_eq!(client.ask("MSET a 1 b 2 c 3; ACL SETUSER app on"), "OK; OK");
    let backup = Service::start(folder, &line);
    await_that("the first copy is complete", || run(folder, "backup check archive").is_ok());
    let copied = run(folder, "backup list archive --json");
    drop(backup);
    assert_eq!(client.ask("MULTI; INCR a; DECR b; EXEC; RPUSH list x"), "OK; QUEUED; QUEUED; [2 1]; 1");
    let mut backup = Service::start(folder, &format!("{line} --upload-every 100ms"));
    await_that("the backup goes on", || {
        source.running().all(|node| node.figure("sync_partial_ok") > 0)
            && run(folder, "backup list archive --json") != copied
    });
    assert_eq!(client.ask("FLUSHALL"), "OK");
    signal(backup.0.id(), "-TERM");
    assert!(backup.0.wait().unwrap().success());

    let restore = format!("backup restore archive {} --before-flush", target.address());
    run(folder, &restore).unwrap();
    assert_eq!(target.ask("MGET a b c; LPOP list; ACL USERS"), "[2 1 3]; x; [app default]");
    assert!(run(folder, &restore).unwrap_err().contains("must be empty"));

    let first_in = |folder: &Path| folder.read_dir().unwrap().map(|entry| entry.unwrap().path()).min().unwrap();
    let object = first_in(&first_in(&folder.join("archive")));
    std::fs::write(&object, &std::fs::read(&object).unwrap()[..40]).unwrap();
    assert_eq!(target.ask("FLUSHALL"), "OK");
    for words in ["backup check archive", &restore] {
        assert!(run(folder, words).unwrap_err().contains(object.file_name().unwrap().to_str().unwrap()));
    }
    assert_eq!(target.ask("DBSIZE; SET a 1"), "0; OK");
}

#[test]
fn a_standby_takes_over_by_a_switch_and_a_promotion_sets_the_other_writes_aside() {
    let (folder, east, west) = (tempfile::tempdir().unwrap(), Nodes::cluster(3, 0, &[]), Server::start(&[]));
    let (folder, mut client) = (folder.path(), east.connect(0));
    let [at_east, at_west] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let east_line = format!("link serve {} --dir east --listen {at_east} --peer {at_west}", east.plain_address(0));
    let west_line = format!("link serve {} --dir west --listen {at_west} --peer {at_east} --standby", west.address());
    let (_east_link, west_link) = (Service::start(folder, &east_line), Service::start(folder, &west_line));
    let status = || run(folder, &format!("link status {at_west}"));
    await_that("the standby follows", || status().is_ok());
    assert_eq!(client.ask("MSET a 1 b 2 c 3"), "OK");
    assert!(west.ask("SET a 0").starts_with("READONLY"));

    run(folder, &format!("link switch {at_west}")).unwrap();
    assert!(client.ask("SET a 0").starts_with("READONLY"));
    assert_eq!(west.ask("MGET a b c; RENAME a b"), "[1 2 3]; OK");
    await_data("the write flows back", || client.ask("MGET a b c") == "[nil 1 3]");

    drop(west_link);
    assert_eq!(west.ask("SET late 1"), "OK");
    run(folder, &format!("link promote {at_east} --yes")).unwrap();
    await_that("the old servers are fenced without their link", || west.ask("DEL none").starts_with("READONLY"));
    let _west_link = Service::start(folder, &west_line);
    await_that("the old link knows", || status().is_err_and(|text| text.contains("fenced, in term")));
    let file = folder.join("west/set-aside").read_dir().unwrap().next().unwrap().unwrap().path();
    assert!(std::fs::read_to_string(file).unwrap().contains("late"));
    run(folder, &format!("link rejoin {at_west}")).unwrap();
    await_that("the old site follows", || status().is_ok());
    assert!(run(folder, &format!("link verify {at_west}")).unwrap().contains("2 keys are equal"));
}
