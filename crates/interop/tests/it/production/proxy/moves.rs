//! A proxy follows its store through new passwords, new hosts and new addresses.

use std::fs;
use std::process::Command;

use quorate_interop::harness::are_possible;
use quorate_interop::{Hosts, Ran, Server, Talk, await_that, skip_unless, try_ask};

/// Returns the path of a new copy of the directory for applications.
fn copy_application(shop: &Hosts, name: &str) -> String {
    shop.run("cp", &format!("-r shop/application {name}")).must();
    shop.path(name).display().to_string()
}

#[test]
fn a_new_password_strands_only_the_proxies_that_are_named() {
    let mut shop = Hosts::unencrypted();
    let lasting = Server::proxy(&copy_application(&shop, "new"));
    let of_earlier_release = copy_application(&shop, "old");
    fs::remove_file(shop.path("old/proxy-password")).unwrap();
    let stranded = Server::proxy(&of_earlier_release);
    await_that("status lists both", || shop.tool("status shop").out.matches("  ok\n").count() == 2);
    for line in ["password shop", "password shop --end-old"] {
        let said = shop.tool(line).out;
        let is_named = |proxy: &Server| said.contains(&format!("{} on ", proxy.address()));
        assert!(is_named(&stranded) && !is_named(&lasting), "{said}");
    }
    shop.tool("status shop").require(1, "has no valid password");
    shop.run("cp", "shop/application/proxy-password old").must();
    shop.roles();

    shop.restart_all();
    shop.roles();
    for proxy in [&lasting, &stranded] {
        let mut client = proxy.connect();
        await_that("the proxy has new links", || client.ask(&format!("AUTH {}", shop.password())) == "OK");
    }
    let own_password = shop.read("new/proxy-password");
    assert!(lasting.connect().ask(&format!("AUTH {}", own_password.trim())).starts_with("WRONGPASS"));
}

#[test]
fn a_restarted_proxy_finds_the_hosts_that_it_has_learned() {
    let mut shop = Hosts::unencrypted();
    let directory = copy_application(&shop, "application");
    fs::write(shop.path("application/addresses"), format!("redis://{}\n", shop.socket_address(1, 6380))).unwrap();
    let first = Server::proxy(&directory);
    await_that("it has stored the hosts", || {
        fs::read_to_string(shop.path("application/learned-hosts")).is_ok_and(|text| text.lines().count() == 4)
    });
    drop(first);
    shop.kill(1);
    Server::proxy(&directory).log_in(&shop.password());
}

/// Replaces the address of a host while its programs run.
fn renumber(shop: &Hosts, moved: usize, new: &str) {
    for host in 0..=3 {
        let script = if host == moved {
            format!(
                "ip address add {new}/32 dev lo; \
                 ip route show | while read to _ cable _; do ip route replace $to dev $cable src {new}; done; \
                 ip address del #.{moved}/32 dev lo"
            )
        } else {
            // The route to the old address has the cable and the own address.
            format!("ip route add {new}/32 $(ip route show #.{moved} | cut -d' ' -f2-)")
        };
        shop.within(host, || Ran::of(Command::new("sh").args(["-ec", &shop.expand(&script)]))).must();
    }
}

#[test]
fn proxies_and_sentinel_clients_follow_a_host_whose_address_changes() {
    skip_unless!(are_possible());
    let shop = Hosts::apart(3).found(3, "--no-tls");
    let as_application = || {
        let [primary, ..] = shop.roles();
        let proxy = shop.proxy("--wait-limit 20s");
        let mut client = proxy.log_in(&shop.password());
        let moved = shop.socket_address(9, 26379);
        renumber(&shop, primary, &moved.ip().to_string());
        await_that("the host names its new address", || {
            let nodes = shop.client_at(9, 6380).ask("CLUSTER NODES");
            nodes.lines().any(|line| line.contains("myself") && line.contains(&format!(" {}:", moved.ip())))
        });
        await_that("its Sentinel port does, too", || {
            let replies = try_ask(moved, "SENTINEL MASTER mymaster; SENTINEL REPLICAS mymaster");
            replies.contains(&format!("ip {} ", moved.ip()))
        });
        await_that("the proxy writes", || client.ask("SET a 1") == "OK");
    };
    shop.within(0, as_application);
}
