//! Tests that a server works under valgrind, which the counts of instructions and the search for memory errors need.

use quorate_interop::peers::has_program;
use quorate_interop::{Server, Talk};

/// valgrind unmaps the vDSO. The kernel's copy of the auxiliary vector, which also has the size of a page, still points to it.
#[test]
fn a_server_under_valgrind_reports_its_memory() {
    if !has_program("valgrind") {
        return;
    }
    let server = Server::start(&["--network-threads", "1", "--io-uring", "no"]);
    let server = server.under(["valgrind", "--quiet", "--tool=none"].map(Into::into).to_vec());
    let mut client = server.connect();
    assert!(client.figure("used_memory_rss") > 0);
    assert_eq!(client.ask("PING"), "PONG");
}
