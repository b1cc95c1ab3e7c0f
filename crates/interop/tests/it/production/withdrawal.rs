//! A host that can't serve lets its clients go, and the load balancer of `quorate init` sends them to the others.

use std::fs::File;
use std::net::TcpStream;
use std::process::Command;

use quorate_interop::{Hosts, Process, Talk, await_that, peers};

/// The last number of the load balancer's address.
const BALANCER: usize = 9;
const BALANCER_PORT: u16 = 6379;

fn listens(shop: &Hosts, host: usize, port: u16) -> bool {
    TcpStream::connect(shop.socket_address(host, port)).is_ok()
}

/// The process ends with its connection.
fn subscribe(shop: &Hosts, host: usize) -> Process {
    let heard = shop.path("heard");
    let mut command = Command::new("redis-cli");
    command.args(format!("--tls --cacert ca.crt -h {}.{host} subscribe news", shop.network).split(' '));
    command.current_dir(shop.path("shop")).env("REDISCLI_AUTH", shop.password());
    let subscriber = Process::start(command.stdout(File::create(&heard).unwrap()));
    await_that("the client has subscribed", || std::fs::read_to_string(&heard).unwrap().contains("news"));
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
        await_that("the tools reach the host", || {
            shop.tool(&format!("cli {target} info gateway")).out.contains("plain_obstacle:cut_off")
        });
    }
    let write = format!("cli --login shop #.{lonely}:6379,#.{second}:6379 set a 1");
    await_that("a tool prefers a host that serves", || shop.tool(&write).out.contains("OK"));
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
    if !peers::has_program("haproxy") {
        return;
    }
    let Some(shop) = Hosts::store("") else { return };
    let [_, frozen, _] = shop.roles();
    let path = shop.path("shop/haproxy.cfg");
    let address = format!("{}.{BALANCER}:{BALANCER_PORT}", shop.network);
    std::fs::write(&path, std::fs::read_to_string(&path).unwrap().replace("127.0.0.1:7000", &address)).unwrap();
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
