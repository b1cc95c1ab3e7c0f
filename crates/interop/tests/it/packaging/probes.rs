//! Tests that the probes answer wherever and whenever an orchestrator sends them.

use std::io::Write as _;
use std::net::{Ipv6Addr, TcpStream};

use quorate_interop::harness::{Lan, are_possible};
use quorate_interop::{Make, Server, TIMEOUT, Wire, await_that, http, localhost, metrics, skip_unless};

fn is_live(port: u16) -> bool {
    http::get_within(TIMEOUT, port, "/live").is_some_and(|(status, _)| status == 200)
}

#[test]
fn idle_connections_delay_no_probe() {
    let server = metrics::server("");
    let port = server.metrics_port();
    await_that("the port answers", || is_live(port));
    // If each had to time out before the next ones get their turn, the probe would wait for minutes.
    let idle: Vec<TcpStream> = (0..100).map(|_| TcpStream::connect(localhost(port)).unwrap()).collect();
    for mut begun in idle.iter().step_by(2) {
        // The server may have closed it already.
        let _ = begun.write_all(b"GET /li");
    }
    assert!(is_live(port));
}

#[test]
fn the_address_for_all_includes_both_families() {
    skip_unless!(are_possible());
    let check = || {
        // With this setting, a plain socket for IPv6 would not accept IPv4.
        std::fs::write("/proc/sys/net/ipv6/bindv6only", "1").unwrap();
        let _server = Server::configured(Make::Ours, "metrics-port 9121\nmetrics-bind ::");
        await_that("the port answers over IPv4", || is_live(9121));
        Wire::to((Ipv6Addr::LOCALHOST, 9121).into()).ask("GET /live HTTP/1.1\r\nHost: localhost\r\n", "HTTP/1.1 200");
    };
    Lan::create(2).unwrap().within(0, check);
}
