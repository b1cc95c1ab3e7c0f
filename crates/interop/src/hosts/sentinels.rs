//! Founds a deployment with Sentinels, ours or Redis', and asks them.

use quorate_client::Reply;

use crate::{Hosts, Make, Server, await_that, shown};

/// The name by which the Sentinels know the primary.
pub const NAME: &str = "mymaster";
/// Lines with which Sentinels fail over within seconds. Those of Redis would take half a minute.
pub const QUICK: &str = "sentinel down-after-milliseconds mymaster 1000\nsentinel failover-timeout mymaster 10000";

/// Questions to a Sentinel.
impl Server {
    /// The port of the primary that this Sentinel names.
    pub fn named_primary(&self) -> Option<u16> {
        let reply = self.call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME])?;
        let [_, port @ Reply::Bulk(_)] = reply.items() else { return None };
        port.text().parse().ok()
    }

    /// Reads a field of this Sentinel's reply to SENTINEL MASTER.
    pub fn field(&self, name: &str) -> Option<String> {
        self.call(&["SENTINEL", "MASTER", NAME])?.field(name).map(shown)
    }
}

impl Hosts {
    /// Starts a primary, its replicas and Sentinels, and waits until they agree. Each Sentinel gets `lines` in its configuration. If a
    /// make is not installed, prints a line and returns `None`.
    pub fn watched(servers: &[Make], sentinels: &[Make], lines: &str) -> Option<Hosts> {
        Hosts::watched_with(servers, "", sentinels, lines)
    }

    /// Like [`Hosts::watched`], with `server_lines` in the configuration of each server.
    pub fn watched_with(servers: &[Make], server_lines: &str, sentinels: &[Make], lines: &str) -> Option<Hosts> {
        if servers.iter().chain(sentinels).any(|make| make.program().is_none()) {
            return None;
        }
        let options = format!("repl-diskless-sync-delay 0\nenable-debug-command yes\n{server_lines}");
        let mut all: Vec<Server> = vec![Server::configured(servers[0], &options)];
        let port = all[0].port();
        for make in &servers[1..] {
            all.push(Server::configured(*make, &format!("{options}\nreplicaof 127.0.0.1 {port}")));
        }
        let quorum = sentinels.len() / 2 + 1;
        let text = format!("sentinel monitor {NAME} 127.0.0.1 {port} {quorum}\n{lines}");
        // A Sentinel of ours that starts without an ID abstains from elections for a while, because it may have lost
        // its state.
        let id = |number: usize| format!("{:040x}", u128::from(port) << 8 | number as u128);
        let start =
            |(number, make): (usize, &Make)| Server::sentinel(*make, &format!("sentinel myid {}\n{text}", id(number)));
        Some(Hosts::under(sentinels.iter().enumerate().map(start).collect(), all))
    }

    /// Takes over running Sentinels and their servers, and waits until they agree.
    pub fn under(sentinels: Vec<Server>, servers: Vec<Server>) -> Hosts {
        Hosts { sentinels, ..Hosts::of(servers) }.agreed()
    }

    /// Waits until all Sentinels name the same new primary, and that server leads. `old` is the port of the old one.
    /// Returns the new one's host.
    #[track_caller]
    pub fn await_successor(&self, old: u16) -> usize {
        let mut found = None;
        await_that("all Sentinels name the same new primary", || {
            let mut named: Vec<Option<u16>> = self.sentinels.iter().map(Server::named_primary).collect();
            named.dedup();
            found = self.servers.iter().position(|server| named == [Some(server.port())]);
            found.is_some_and(|host| self.servers[host].port() != old && self.servers[host].is_primary())
        });
        found.expect("the primary was found")
    }

    /// Starts all Sentinels again, with their files.
    pub fn start_sentinels(&mut self) {
        for sentinel in &mut self.sentinels {
            sentinel.restart();
        }
    }

    /// Kills the first server, and returns the host of its successor.
    pub fn kill_primary(&mut self) -> usize {
        self.kill(0);
        self.await_successor(self.servers[0].port())
    }
}
