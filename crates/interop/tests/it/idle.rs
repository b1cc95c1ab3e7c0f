//! Tests that an idle server sleeps. `cargo xtask cluster idle` measures how much that saves.

use std::fs;
use std::time::Duration;

use quorate_interop::{Server, await_that};

fn sleeps(pid: u32) -> u64 {
    let of_thread = |status: String| {
        let line = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:").map(str::to_owned));
        line.and_then(|count| count.trim().parse().ok()).unwrap_or(0)
    };
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    tasks.map(|task| of_thread(fs::read_to_string(task.path().join("status")).unwrap_or_default())).sum()
}

#[test]
fn a_server_of_which_nobody_wants_anything_is_seldom_awake() {
    const SECOND: Duration = Duration::from_secs(1);
    let server = Server::start(&["--network-threads", "2"]);
    // Each thread would wake ten times a second if it polled without backing off.
    await_that("the server wakes fewer than 25 times per second", || {
        let before = sleeps(server.pid());
        std::thread::park_timeout(SECOND);
        sleeps(server.pid()) - before < 25
    });
}
