//! Tests that the probes answer wherever and whenever an orchestrator sends them.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpStream};

use quorate_interop::faults::{Lan, are_possible};
use quorate_interop::{Make, Server, TIMEOUT, await_that, free_port};

fn is_live(host: IpAddr, port: u16) -> bool {
    let Ok(mut stream) = TcpStream::connect((host, port)) else { return false };
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut status = [0; 12];
    stream.write_all(b"GET /live HTTP/1.1\r\nHost: localhost\r\n\r\n").is_ok()
        && stream.read_exact(&mut status).is_ok()
        && status == *b"HTTP/1.1 200"
}

#[test]
fn idle_connections_delay_no_probe() {
    let host = Ipv4Addr::LOCALHOST.into();
    let port = free_port();
    let _server = Server::configured(Make::Ours, &format!("metrics-port {port}"));
    await_that("the port answers", || is_live(host, port));
    // If each had to time out before the next ones get their turn, the probe would wait for minutes.
    let idle: Vec<TcpStream> = (0..100).map(|_| TcpStream::connect((host, port)).unwrap()).collect();
    for mut begun in idle.iter().step_by(2) {
        // The server may have closed it already.
        let _ = begun.write_all(b"GET /li");
    }
    assert!(is_live(host, port));
}

#[test]
fn the_address_for_all_includes_both_families() {
    if !are_possible() {
        return;
    }
    let check = || {
        // With this setting, a plain socket for IPv6 would not accept IPv4.
        std::fs::write("/proc/sys/net/ipv6/bindv6only", "1").unwrap();
        let _server = Server::configured(Make::Ours, "metrics-port 9121\nmetrics-bind ::");
        await_that("the port answers over IPv6", || is_live(Ipv6Addr::LOCALHOST.into(), 9121));
        assert!(is_live(Ipv4Addr::LOCALHOST.into(), 9121));
    };
    Lan::create(2).unwrap().within(0, check).unwrap();
}
