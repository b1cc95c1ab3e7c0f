//! A proxy follows its store through new passwords, new hosts and new addresses.

use std::fs;
use std::process::Command;

use quorate_interop::harness::{Lan, are_possible};
use quorate_interop::{Ran, Talk, await_that, binary};

use super::{Proxy, connect};
use crate::production::Shop;

impl Shop {
    /// Returns the path of a new copy of the directory for applications.
    fn copy_application(&self, name: &str) -> String {
        self.run("cp", &format!("-r shop/application {name}")).must();
        self.path(name).display().to_string()
    }
}

#[test]
fn a_new_password_strands_only_the_proxies_that_are_named() {
    let mut shop = Shop::unencrypted();
    let lasting = Proxy::start(&shop.copy_application("new"));
    let of_earlier_release = shop.copy_application("old");
    fs::remove_file(shop.path("old/proxy-password")).unwrap();
    let stranded = Proxy::start(&of_earlier_release);
    await_that("status lists both", || shop.run(binary(), "status shop").out.matches("  ok\n").count() == 2);
    for line in ["password shop", "password shop --end-old"] {
        let said = shop.run(binary(), line).out;
        let is_named = |proxy: &Proxy| said.contains(&format!("{} on ", proxy.address));
        assert!(is_named(&stranded) && !is_named(&lasting), "{said}");
    }
    shop.run(binary(), "status shop").require(1, "has no valid password");
    shop.run("cp", "shop/application/proxy-password old").must();
    shop.unencrypted_roles();

    shop.servers.clear();
    shop.start_all();
    for proxy in [&lasting, &stranded] {
        let mut client = connect(proxy.address);
        await_that("the proxy has new links", || client.ask(&format!("AUTH {}", shop.password())) == "OK");
    }
    let own_password = fs::read_to_string(shop.path("new/proxy-password")).unwrap();
    assert!(connect(lasting.address).ask(&format!("AUTH {}", own_password.trim())).starts_with("WRONGPASS"));
}

#[test]
fn a_restarted_proxy_finds_the_hosts_that_it_has_learned() {
    let mut shop = Shop::unencrypted();
    let directory = shop.copy_application("application");
    fs::write(shop.path("application/addresses"), format!("redis://{}\n", shop.socket_address(1, 6380))).unwrap();
    let first = Proxy::start(&directory);
    await_that("it has stored the hosts", || {
        fs::read_to_string(shop.path("application/learned-hosts")).is_ok_and(|text| text.lines().count() == 4)
    });
    drop(first);
    shop.kill(1);
    Proxy::start(&directory).log_in(&shop.password());
}

/// Replaces the address of a host while its programs run.
fn renumber(lan: &Lan, moved: usize, host_count: usize, new: &str) {
    let old = Lan::ip(moved);
    for host in 0..host_count {
        let script = if host == moved {
            format!(
                "ip address add {new}/32 dev lo; \
                 ip route show | while read to _ cable _; do ip route replace $to dev $cable src {new}; done; \
                 ip address del {old}/32 dev lo"
            )
        } else {
            format!("ip route add {new}/32 dev $(ip route show {old} | cut -d' ' -f3) src {}", Lan::ip(host))
        };
        lan.within(host, || Ran::of(Command::new("sh").args(["-ec", &script]))).unwrap().must();
    }
}

#[test]
fn proxies_and_sentinel_clients_follow_a_host_whose_address_changes() {
    if !are_possible() {
        return;
    }
    let lan = Lan::create(4).unwrap();
    let mut shop = Shop::new();
    shop.network = Lan::ip(0).to_string().rsplit_once('.').unwrap().0.to_owned();
    shop.init("--no-tls --hosts #.1 #.2 #.3");
    for host in 1..=3 {
        lan.within(usize::from(host) - 1, || shop.start(host)).unwrap();
    }
    let as_application = || {
        let [primary, ..] = shop.unencrypted_roles();
        let proxy = shop.proxy("--wait-limit 20s");
        let mut client = proxy.log_in(&shop.password());
        let moved = shop.socket_address(9, 26379);
        renumber(&lan, usize::from(primary) - 1, 4, &moved.ip().to_string());
        await_that("the host names its new address", || {
            let nodes = shop.client_at(9, 6380).ask("CLUSTER NODES");
            nodes.lines().any(|line| line.contains("myself") && line.contains(&format!(" {}:", moved.ip())))
        });
        await_that("its Sentinel port does, too", || {
            let Ok(mut sentinel) = quorate_client::Client::connect(moved, quorate_interop::TIMEOUT) else {
                return false;
            };
            sentinel
                .ask("SENTINEL MASTER mymaster; SENTINEL REPLICAS mymaster")
                .contains(&format!("ip {} ", moved.ip()))
        });
        await_that("the proxy writes", || client.ask("SET a 1") == "OK");
    };
    lan.within(3, as_application).unwrap();
}
