//! SYNCSET FORCE either makes a primary lead, or is refused.

use super::*;
use quorate_interop::{Make, Server};

#[test]
fn a_replica_refuses_and_its_primary_goes_on() {
    let [primary, replica] = shard("");
    assert_eq!(ask(&replica, "SYNCSET FORCE"), "ERR Only a primary can be forced to lead. Promote this replica first");
    set(&primary, "key", "1");
}

#[test]
fn a_server_that_loads_refuses() {
    let mut server = Server::configured(Make::Ours, "enable-debug-command yes");
    assert_eq!([ask(&server, "DEBUG POPULATE 10000"), ask(&server, "SAVE")], ["OK", "OK"]);
    server.kill();
    configure(&server, &format!("{DURABLE}\nkey-load-delay 10000"));
    server.spawn();
    await_that("the server loads", || server.info("loading") == "1");
    let reply = ask(&server, "SYNCSET FORCE");
    assert!(reply.starts_with("LOADING"), "{reply}");
}

#[test]
fn it_holds_as_the_first_request_to_a_new_server() {
    let mut server = durable("");
    server.kill();
    std::fs::remove_file(folder(&server).join("log")).unwrap();
    // The start looks through the folder before it takes its role.
    for number in 0..30_000 {
        std::fs::hard_link(server.file(), folder(&server).join(number.to_string())).unwrap();
    }
    server.spawn();
    await_that("the server answers", || ask(&server, "SYNCSET FORCE") == "OK");
    await_that("the server is ready", || server.log().contains("Ready to accept"));
    await_data("the server takes writes", || ask(&server, "SET key 1") == "OK" && is_complete(&server));
}
