//! A command that is given a server also asks the Sentinels of that server.

use quorate_interop::deployment::Deployment;
use quorate_interop::{Make, Server, await_that, tool};

#[test]
fn a_restore_leaves_a_deposed_primary_alone() {
    let Some(Deployment { servers, sentinels }) = Deployment::start(&[Make::Ours; 2], &[Make::Redis], "") else {
        return;
    };
    let place = tempfile::tempdir().unwrap();
    let location = place.path().join("backup");
    let source = Server::start(&[]);
    source.order("SET hello world");
    tool(&format!("backup take {} {}", source.address(), location.display())).must();
    await_that("the failover begins", || sentinels[0].ask("SENTINEL FAILOVER mymaster") == "OK");
    let [old, new] = [&servers[0], &servers[1]];
    await_that("the failover ends", || sentinels[0].field("port") == Some(new.port().to_string()));
    await_that("the Sentinel has connected again", || old.ask("PUBSUB CHANNELS").contains("hello"));
    tool(&format!("backup restore {} {}", location.display(), old.address())).must();
    assert_eq!(new.ask("GET hello"), "world");
}
