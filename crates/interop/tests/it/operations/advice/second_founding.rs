//! Two clusters that one `cluster-join` has founded, because most nodes had lost their directories while the last one was down.

use quorate_interop::{Hosts, await_data, await_that, tool};
use quorate_topology::recovery::Trouble;

const OPTIONS: &str = "--cluster-shards 1 --cluster-replicas 2 --cluster-vote always --appendonly yes";

pub(super) fn two_foundings_are_reported_and_keep_both_datasets() -> Trouble {
    let mut cluster = Hosts::joined(3, OPTIONS);
    cluster.write(0..10);
    let (primaries, emptied) = cluster.owners_and_others();
    let old = primaries[0];
    assert!(cluster[old].ask("REJOIN NEWCLUSTER").starts_with("ERR No node of a second cluster"));
    cluster[old].order("CLUSTER SAVECONFIG");
    cluster.kill_together(&[0, 1, 2]);
    for host in &emptied {
        cluster.lose_directory(*host);
        cluster.start(*host);
    }
    cluster.await_agreement();
    cluster.write(10..15);
    cluster.start(old);
    await_that("the new cluster reports it", || {
        cluster[emptied[0]].tool("status @").said().contains("a second cluster")
    });

    let node = &cluster[old];
    let step = format!("at {}: REJOIN NEWCLUSTER", node.address());
    await_that("status names the step", || {
        cluster[emptied[0]].tool(&format!("status @ {}", node.address())).out.contains(&step)
    });
    assert!(super::download(node.address()).contains(" 10 keys"));
    node.order("REJOIN NEWCLUSTER");
    cluster.await_agreement();
    await_data("the old node has the new keys", || node.info("db0").starts_with("keys=5,"));
    let file = std::fs::read_dir(node.directory().join("set-aside")).unwrap().next().unwrap().unwrap().path();
    let shown = tool(&format!("set-aside show {}", file.display())).must();
    assert!((0..10).all(|number| shown.contains(&format!("key:{number}"))), "{shown}");
    tool(&format!("set-aside remove {}", file.display())).must();
    await_that("the cluster is healthy", || cluster[old].tool("status @").is_ok());
    Trouble::SecondFounding
}
