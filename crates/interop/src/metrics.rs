//! Runs servers and Sentinels with an endpoint for metrics and probes.

use crate::sentinels::NAME;
use crate::{Make, Server, free_port, http};

/// Starts a server of ours with a free `metrics-port`, with DEBUG, and with `lines` in its configuration file.
pub fn server(lines: &str) -> Server {
    Server::configured(Make::Ours, &format!("metrics-port {}\nenable-debug-command yes\n{lines}", free_port()))
}

/// Like [`server`], for a Sentinel that watches `primary`.
pub fn sentinel(primary: &Server, quorum: usize, lines: &str) -> Server {
    let watch = format!("sentinel monitor {NAME} 127.0.0.1 {} {quorum}", primary.port());
    Server::sentinel(Make::Ours, &format!("metrics-port {}\n{watch}\n{lines}", free_port()))
}

impl Server {
    /// The `metrics-port` in its configuration file, so the process need not answer.
    pub fn metrics_port(&self) -> u16 {
        let port = |line: &str| line.strip_prefix("metrics-port ")?.parse().ok();
        self.read("conf").lines().find_map(port).expect("the file names the port")
    }

    /// Its page of metrics in the older format.
    pub fn metrics(&self) -> String {
        let (status, page) = http::get(self.metrics_port(), "/metrics").expect("the endpoint answers");
        assert_eq!(status, 200, "{page}");
        page
    }
}
