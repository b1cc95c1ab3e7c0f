//! Hosts whose names have several addresses, or lead to another host.

use std::fs::{self};
use std::process::Command;

use quorate_interop::faults::are_possible;
use quorate_interop::{Hosts, await_that, binary, is_redis_installed};

/// The server listens at two of its three addresses.
fn start(shop: &mut Hosts, host: usize) {
    let script = format!(
        "mount --bind ../hosts /etc/hosts; exec \"$0\" server quorate.conf --network-threads 1 \
         --bind #.{host} #.1{host} --bind-source-addr #.{host} --metrics-bind #.{host}"
    );
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-ec", &shop.expand(&script)]).arg(binary());
    shop.start_as(host, command.env("RESOLV_MULTI", "on").current_dir(shop.home(host)));
}

#[test]
fn a_host_counts_once_whether_its_further_addresses_answer_or_not() {
    if !are_possible() || !is_redis_installed() {
        return;
    }
    let mut shop = Hosts::empty();
    shop.init("--hosts db1 db2 db3");
    let names = [1, 2, 3].map(|host| format!("#.{host} db{host}\n#.1{host} db{host}\n#.2{host} db{host}\n"));
    fs::write(shop.path("hosts"), shop.expand(&names.concat())).unwrap();
    for host in 1..=3 {
        start(&mut shop, host);
    }
    shop.await_health("3 nodes");
    let primary = shop.primary();
    let known = shop.ask(primary % 3 + 1, 6380, "syncset info");
    assert!(known.contains(&format!("{}.{primary}:6380", shop.network)), "the leader has a wrong address: {known}");
    shop.kill(primary);
    shop.await_write(primary % 3 + 1, "set key 1");
}

#[test]
fn hosts_with_the_directories_of_others_are_named_until_they_get_their_own_files() {
    if !are_possible() {
        return;
    }
    let mut shop = Hosts::empty();
    shop.init("--hosts db1 db2 db3");
    fs::write(shop.path("hosts"), shop.expand("#.1 db1\n#.2 db2\n#.3 db3\n")).unwrap();
    for (host, directory) in [(1, "db1"), (2, "db1"), (3, "db2")] {
        shop.run("cp", &format!("-a shop/{directory} host{host}")).must();
        start(&mut shop, host);
    }

    await_that("status names both hosts", || {
        let said = shop.status().out;
        let are_named = said.contains("has the name db1") && said.contains("has the name db2");
        are_named
            && said.contains("sync set of 3")
            && said.ends_with("2 problems. Not every host serves applications\n")
    });
    for host in [2, 3] {
        shop.run("cp", &format!("-a shop/db{host}/. host{host}")).must();
        shop.kill(host);
        start(&mut shop, host);
    }
    shop.await_health("3 nodes");
}
