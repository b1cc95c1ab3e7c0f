//! Hosts that can't be reached, or under several addresses. A host that can't serve lets its clients go, and the load balancer of
//! `quorate init` sends them to the others.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use quorate_interop::harness::are_possible;
use quorate_interop::{Hosts, Process, Talk, await_that, binary, is_redis_installed, peers, skip_unless};

use super::operator::{await_said, shell};

/// The last number of the load balancer's address.
const BALANCER: usize = 9;
const BALANCER_PORT: u16 = 6379;

fn listens(shop: &Hosts, host: usize, port: u16) -> bool {
    TcpStream::connect(shop.socket_address(host, port)).is_ok()
}

/// The process ends with its connection.
fn subscribe(shop: &Hosts, host: usize) -> Process {
    let heard = shop.path("heard");
    fs::write(&heard, "").unwrap();
    let line = format!("exec redis-cli --tls --cacert shop/ca.crt -h #.{host} subscribe news > heard");
    let subscriber = Process::start(shell(shop, &line).env("REDISCLI_AUTH", shop.password()));
    await_that("the client has subscribed", || fs::read_to_string(&heard).unwrap().contains("news"));
    subscriber
}

#[test]
fn a_host_that_is_cut_off_or_loads_refuses_applications_and_admits_the_tools() {
    let Some(mut shop) = Hosts::store("--set enable-debug-command=yes") else { return };
    let [third, second, lonely] = shop.roles();
    let [mut left, mut kept] = [lonely, second].map(|host| subscribe(&shop, host));
    // The first round misses a connection that waits at a listener.
    for _ in 0..2 {
        shop.ask(lonely, 6380, &format!("debug drop-from #.{second} #.{third}"));
        for host in [second, third] {
            shop.ask(host, 6380, &format!("debug drop-from #.{lonely}"));
        }
    }
    await_that("the subscriber is let go", || left.has_ended());
    await_that("its ports are closed", || [6379, 26379, 26380].iter().all(|port| !listens(&shop, lonely, *port)));
    for target in [format!("shop/#.{lonely}"), format!("rediss://:{}@#.{lonely}:6379", shop.password())] {
        await_said(&shop, &format!("cli {target} info gateway"), "plain_obstacle:cut_off");
    }
    // A tool prefers a host that serves.
    await_said(&shop, &format!("cli --login shop #.{lonely}:6379,#.{second}:6379 set a 1"), "OK");
    assert!(!kept.has_ended());
    for host in 1..=3 {
        shop.ask(host, 6380, "debug drop-from");
    }
    await_that("the host serves again", || {
        shop.ask(lonely, 6379, "get a") == "1" && listens(&shop, lonely, 26379) && listens(&shop, lonely, 26380)
    });

    let [primary, ..] = shop.roles();
    shop.ask(primary, 6379, "-r 100 incr a");
    shop.kill(primary);
    shop.configure(&format!("host{primary}"), "key-load-delay 1000000\nplain-wait-limit 600000");
    shop.start(primary);
    await_that("the host says that it loads", || shop.ask(primary, 6379, "ping").starts_with("LOADING This host"));
    assert!(shop.ask(primary, 6379, "info").contains("\nloading:1"));
}

#[test]
fn a_primary_that_is_cut_off_closes_a_writer_instead_of_answering_uncommitted() {
    let shop = Hosts::unencrypted();
    let [primary, second, third] = shop.roles();
    let mut writer = shop.client_at(primary, 6379);
    for replica in [second, third] {
        shop[replica].signal("-STOP");
    }
    // A primary that has already missed its replicas answers LOADING.
    let reply = writer.ask("SET a 1");
    assert!(!reply.starts_with("UNCOMMITTED"), "{reply}");
}

#[test]
fn the_load_balancer_takes_its_clients_from_a_frozen_host() {
    skip_unless!(peers::has_program("haproxy"));
    let Some(shop) = Hosts::store("") else { return };
    let [_, frozen, _] = shop.roles();
    let path = shop.path("shop/haproxy.cfg");
    let address = format!("{}.{BALANCER}:{BALANCER_PORT}", shop.network);
    fs::write(&path, fs::read_to_string(&path).unwrap().replace("127.0.0.1:7000", &address)).unwrap();
    let _haproxy = Process::start(Command::new("haproxy").args(["-db", "-n", "100", "-f"]).arg(path));
    let serves = || (0..3).all(|_| shop.ask(BALANCER, BALANCER_PORT, "set a 1") == "OK");
    await_that("the load balancer serves", serves);
    let mut subscribers = Vec::new();
    await_that("the host has a subscriber", || {
        subscribers.push(subscribe(&shop, BALANCER));
        shop.ask(frozen, 6380, "client list").contains("cmd=subscribe")
    });
    shop[frozen].signal("-STOP");
    await_that("that subscriber is let go", || subscribers.iter_mut().any(Process::has_ended));
    await_that("the other hosts serve", serves);
}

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
    skip_unless!(are_possible() && is_redis_installed());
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
    skip_unless!(are_possible());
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
