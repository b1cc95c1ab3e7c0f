//! Tests that a snapshot survives a start that does not load it, and that the log says how to load it.

use quorate_client::Reply;
use quorate_interop::{Make, Server, await_that};

#[test]
fn a_snapshot_beside_a_new_append_only_file_is_kept_and_can_be_loaded() {
    let first = Server::start(&[]);
    first.order("SET a 1; SAVE");
    let snapshot = first.directory().join("dump.rdb");
    let mut server = Server::start_with(&["--appendonly", "yes"], &snapshot);
    assert_eq!(server.connect().call(&["GET", "a"]).unwrap(), Reply::Null);
    server.order("SAVE");
    let log = server.log();
    let name = log.split("'dbfilename ").nth(1).and_then(|rest| rest.split('\'').next()).unwrap();
    server.restart_as(Make::Ours, &["--appendonly", "no", "--dbfilename", name]);
    assert_eq!(server.ask("GET a"), "1");
    server.order("CONFIG SET appendonly yes");
    await_that("the append-only file is complete", || {
        let info = server.ask("INFO persistence");
        ["aof_enabled:1", "aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"].iter().all(|line| info.contains(line))
    });
    server.restart_as(Make::Ours, &["--appendonly", "yes"]);
    assert_eq!(server.ask("GET a"), "1");
}
